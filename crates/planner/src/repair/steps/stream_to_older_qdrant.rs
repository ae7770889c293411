//! Step: restart snapshot transfers to an older Qdrant version with `stream_records`. Qdrant starts such transfers by
//! itself when a replica has to catch up (conformance.rs). The older version may fail to open the files and retry
//! forever.

use crate::names::ShardRef;
use crate::repair::action::{RepairAction, RepairReason};
use crate::repair::plan_builder::PlanBuilder;
use crate::repair::transfer_method::is_snapshot_to_older_version;

pub(crate) fn stream_to_older_qdrant(builder: &mut PlanBuilder<'_>) -> bool {
    let view = builder.view;
    for (name, collection) in view.readable_collections() {
        let too_new = collection.transfers.iter();
        for transfer in too_new.filter(|transfer| is_snapshot_to_older_version(view, transfer)) {
            let action = RepairAction::RestartTransferAsStream {
                shard: ShardRef {
                    collection: name.clone(),
                    shard: transfer.shard,
                },
                from: transfer.from,
                to: transfer.to,
            };
            if builder.add_if_allowed(action, RepairReason::TargetRunsOlderQdrant) {
                return true;
            }
        }
    }
    false
}

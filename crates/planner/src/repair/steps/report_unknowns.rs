//! Reports unreadable collections, unresponsive peers and other unknowns in every iteration. It never acts.

use crate::cluster::liveness::Liveness;
use crate::observed::Observed;
use crate::repair::plan_builder::PlanBuilder;
use crate::repair::wait_reason::WaitReason;

pub(crate) fn report_unknowns(builder: &mut PlanBuilder<'_>) {
    let view = builder.view;
    match &view.collections {
        Observed::Unknown(why) => {
            builder.add_wait_reason(WaitReason::CollectionUnreadable(None, why.clone()))
        }
        Observed::Known(all) => {
            for (name, collection) in all {
                match collection {
                    Observed::Unknown(why) => {
                        builder.add_wait_reason(WaitReason::CollectionUnreadable(
                            Some(name.clone()),
                            why.clone(),
                        ));
                    }
                    Observed::Known(known) if known.running_operation.is_some() => {
                        builder.add_wait_reason(WaitReason::CollectionBusy(name.clone()));
                    }
                    Observed::Known(_) => {}
                }
            }
        }
    }
    let zones = view.peers.values().any(|peer| peer.zone.is_some());
    for (peer, member) in &view.peers {
        match &member.liveness {
            Liveness::Alive if member.zone.is_none() && zones => {
                builder.add_wait_reason(WaitReason::ZoneUnknown(*peer))
            }
            Liveness::Alive | Liveness::Dead { .. } => {}
            liveness => {
                let replicas = builder
                    .replica_distribution
                    .replicas_on_ineligible_peers
                    .get(peer)
                    .map_or(0, Vec::len);
                builder.add_wait_reason(WaitReason::PeerUnresponsive {
                    peer: *peer,
                    liveness: liveness.clone(),
                    replicas,
                });
            }
        }
    }
    let unlisted = builder
        .replica_distribution
        .replicas_on_ineligible_peers
        .iter();
    let unlisted: Vec<WaitReason> = unlisted
        .filter(|(peer, _)| !view.peers.contains_key(peer))
        .map(|(peer, shards)| WaitReason::ReplicasOutsideRaft {
            peer: *peer,
            replicas: shards.len(),
        })
        .collect();
    builder.wait_reasons.extend(unlisted);
}

//! Reports unreadable collections, unresponsive peers and other unknowns in every iteration. It never acts.

use crate::observed::Observed;
use crate::repair::liveness::Liveness;
use crate::repair::plan_builder::PlanBuilder;
use crate::repair::wait_reason::WaitReason;

pub(crate) fn report_unknowns(builder: &mut PlanBuilder<'_>) {
    let view = builder.view;
    match &view.collections {
        Observed::Unknown(why) => builder.wait(WaitReason::Unreadable(None, why.clone())),
        Observed::Known(all) => {
            for (name, collection) in all {
                match collection {
                    Observed::Unknown(why) => {
                        builder.wait(WaitReason::Unreadable(Some(name.clone()), why.clone()));
                    }
                    Observed::Known(known) if known.busy_with.is_some() => {
                        builder.wait(WaitReason::CollectionBusy(name.clone()));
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
                builder.wait(WaitReason::ZoneUnknown(*peer))
            }
            Liveness::Alive | Liveness::Dead { .. } => {}
            liveness => {
                let replicas = builder.counts.on_other_peers.get(peer).map_or(0, Vec::len);
                builder.wait(WaitReason::PeerUnresponsive {
                    peer: *peer,
                    liveness: liveness.clone(),
                    replicas,
                });
            }
        }
    }
    let unlisted = builder.counts.on_other_peers.iter();
    let unlisted: Vec<WaitReason> = unlisted
        .filter(|(peer, _)| !view.peers.contains_key(peer))
        .map(|(peer, shards)| WaitReason::Unlisted {
            peer: *peer,
            replicas: shards.len(),
        })
        .collect();
    builder.waiting.extend(unlisted);
}

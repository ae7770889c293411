//! Reports unreadable collections, unresponsive peers and other unknowns in every iteration. It never acts.

use crate::observed::Observed;
use crate::repair::liveness::Liveness;
use crate::repair::plan_builder::PlanBuilder;
use crate::repair::waiting::Waiting;

pub(crate) fn report_unknowns(round: &mut PlanBuilder<'_>) {
    let view = round.view;
    match &view.collections {
        Observed::Unknown(why) => round.wait(Waiting::Unread(None, why.clone())),
        Observed::Known(all) => {
            for (name, collection) in all {
                match collection {
                    Observed::Unknown(why) => {
                        round.wait(Waiting::Unread(Some(name.clone()), why.clone()));
                    }
                    Observed::Known(there) if there.resharding => {
                        round.wait(Waiting::Resharding(name.clone()));
                    }
                    Observed::Known(_) => {}
                }
            }
        }
    }
    let zones = view.peers.values().any(|peer| peer.zone.is_some());
    for (peer, there) in &view.peers {
        match &there.liveness {
            Liveness::Alive if there.zone.is_none() && zones => {
                round.wait(Waiting::ZoneUnknown(*peer))
            }
            Liveness::Alive | Liveness::Dead { .. } => {}
            liveness => {
                let copies = round.facts.elsewhere.get(peer).map_or(0, Vec::len);
                round.wait(Waiting::Peer {
                    peer: *peer,
                    liveness: liveness.clone(),
                    copies,
                });
            }
        }
    }
    let unlisted = round.facts.elsewhere.iter();
    let unlisted: Vec<Waiting> = unlisted
        .filter(|(peer, _)| !view.peers.contains_key(peer))
        .map(|(peer, shards)| Waiting::Unlisted {
            peer: *peer,
            copies: shards.len(),
        })
        .collect();
    round.waiting.extend(unlisted);
}

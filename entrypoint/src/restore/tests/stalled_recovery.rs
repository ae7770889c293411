//! Tests when a stalled disaster recovery asks for a decision, and when it stops asking.

use planner::ids::PeerId;
use tokio::sync::watch;
use tokio::time::timeout;

use crate::restore::progress::Progress;
use crate::restore::tests::accepting_loss::{Recovery, leader};
use crate::restore::{PAUSE, Restorer, STALL_TIMEOUT};
use crate::runtime::leader::LeaderJob;

fn needs_decision(restorer: &Restorer) -> bool {
    let shared = restorer.context.shared_state.borrow();
    shared.status.restore.operator_wait_reason.is_some()
}

#[tokio::test]
async fn a_stall_asks_for_a_decision_until_loading_advances() {
    let (recovery, mut restorer) = Recovery::begun().await;
    recovery.fail_next_read();
    restorer.step().await;
    assert!(!needs_decision(&restorer));
    *restorer.failing_since.as_mut().unwrap() -= STALL_TIMEOUT;
    recovery.fail_next_read();
    restorer.step().await;
    assert!(needs_decision(&restorer));

    let having_served = |bytes| {
        let mut leader = leader();
        let mut peer = leader.local_peer.clone();
        peer.details.backup_bytes_served = Some(bytes);
        leader.other_peers.insert(PeerId(2), peer);
        Some(leader)
    };
    let (observations, leadership) = watch::channel(having_served(100));
    restorer.context.leadership = leadership;
    let progress = Progress::new(&restorer.context, 0, 0);
    let mut counting = std::pin::pin!(progress.track_loaded_bytes());
    tokio::time::pause();
    timeout(PAUSE * 2, &mut counting).await.unwrap_err();
    assert!(needs_decision(&restorer));
    observations.send_replace(having_served(101));
    timeout(PAUSE * 2, &mut counting).await.unwrap_err();
    assert!(!needs_decision(&restorer));
}

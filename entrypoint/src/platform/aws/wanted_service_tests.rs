//! Tests how often ECS is polled and how long a response stays valid.

use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Mutex};

use tokio::time::sleep;

use super::*;

const POLL: Duration = Duration::from_secs(15);

#[derive(Clone)]
struct Script {
    answer: Arc<Mutex<Result<DesiredServiceState, ApiError>>>,
    asked: Arc<AtomicUsize>,
}

impl DesiredStateSource for Script {
    async fn wanted(&self) -> Result<DesiredServiceState, ApiError> {
        self.asked.fetch_add(1, Ordering::SeqCst);
        self.answer
            .lock()
            .unwrap_or_else(|poisoned| poisoned.into_inner())
            .clone()
    }
}

fn wants(task_count: u32) -> DesiredServiceState {
    DesiredServiceState {
        revision: "qdrant:1".to_owned(),
        task_count,
        is_blocked_by_maximum_percent: false,
        keeps_unready_tasks: false,
        deployments: None,
    }
}

fn start() -> (ServicePoller, Script) {
    let script = Script {
        answer: Arc::new(Mutex::new(Ok(wants(6)))),
        asked: Arc::default(),
    };
    (ServicePoller::start(script.clone(), POLL), script)
}

#[tokio::test(start_paused = true)]
async fn the_leader_polls_more_often_and_a_leadership_change_polls_immediately() {
    let (desired, script) = start();
    sleep(POLL * 10).await;
    let asked = || script.asked.load(Ordering::SeqCst);
    assert_eq!(asked(), 3, "at 0, 4 and 8 intervals");
    assert_eq!(desired.latest(), Some(wants(6)));
    desired.set_leader(true);
    sleep(POLL * 3 + POLL / 2).await;
    assert_eq!(asked(), 7, "one immediate poll and three periodic ones");
}

#[tokio::test(start_paused = true)]
async fn an_old_response_expires() {
    let (desired, script) = start();
    desired.set_leader(true);
    // Offset the checks by half an interval, so that they never coincide with a poll.
    sleep(POLL * 2 + POLL / 2).await;
    assert_eq!(desired.latest(), Some(wants(6)));
    *script.answer.lock().unwrap() = Err(ApiError::Refused("AccessDeniedException".to_owned()));
    sleep(POLL * 2).await;
    assert_eq!(desired.latest(), Some(wants(6)), "one or two may be missed");
    sleep(POLL * 2).await;
    assert_eq!(desired.latest(), None);
    *script.answer.lock().unwrap() = Ok(wants(0));
    sleep(POLL * 2).await;
    assert_eq!(desired.latest(), Some(wants(0)));
}

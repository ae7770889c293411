//! Asks ECS in the background which silent tasks have stopped. Without an answer the timeouts apply, so a failure raises
//! no alarm.

use std::collections::BTreeSet;
use std::time::Duration;

use planner::ids::TaskId;
use tokio::sync::watch;
use tokio_util::task::AbortOnDropHandle;

use super::service_api::EcsApi;
use crate::events;

#[derive(Debug)]
pub(crate) struct StoppedTasks {
    silent: watch::Sender<BTreeSet<TaskId>>,
    stopped: watch::Receiver<BTreeSet<TaskId>>,
    _work: AbortOnDropHandle<()>,
}

impl StoppedTasks {
    pub(crate) fn start(api: EcsApi, pause: Duration) -> Self {
        let (silent, asked) = watch::channel(BTreeSet::new());
        let (answer, stopped) = watch::channel(BTreeSet::new());
        let _work = AbortOnDropHandle::new(tokio::spawn(poll(api, pause, asked, answer)));
        Self {
            silent,
            stopped,
            _work,
        }
    }

    /// Returns those of the `silent` tasks that are known to have stopped, and asks about the others. An answer is kept
    /// only while its task stays silent.
    pub(crate) fn among(&self, silent: BTreeSet<TaskId>) -> BTreeSet<TaskId> {
        let stopped = &*self.stopped.borrow() & &silent;
        self.silent.send_replace(silent);
        stopped
    }
}

async fn poll(
    api: EcsApi,
    pause: Duration,
    mut asked: watch::Receiver<BTreeSet<TaskId>>,
    answer: watch::Sender<BTreeSet<TaskId>>,
) {
    let mut has_failed = false;
    while asked.changed().await.is_ok() {
        let silent = asked.borrow_and_update().clone();
        answer.send_modify(|stopped| stopped.retain(|task| silent.contains(task)));
        let unknown = &silent - &*answer.borrow();
        if unknown.is_empty() {
            continue;
        }
        let found = api.stopped_among(&unknown).await;
        let has_failed_before = std::mem::replace(&mut has_failed, found.is_err());
        match found {
            Ok(found) => {
                for task in &found {
                    tracing::info!(
                        event = events::TASK_STOPPED,
                        "ECS reports the unreachable task {task} as stopped"
                    );
                }
                answer.send_modify(|stopped| stopped.extend(found));
            }
            Err(_) if has_failed_before => {}
            Err(why) => tracing::info!(
                event = events::WANTED_UNKNOWN,
                "Cannot ask ECS about the unreachable tasks, so the loss timeout applies: {why}"
            ),
        }
        tokio::time::sleep(pause).await;
    }
}

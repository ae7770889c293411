//! Reads the end of the write log, or of the backups, beside the reconcile loop, which must not wait for many calls to the store.

use futures::FutureExt as _;
use planner::ids::TaskId;
use planner::observation::LogPosition;
use planner::observed::Observed;
use tokio_util::task::AbortOnDropHandle;

use crate::backup::BackupStore;
use crate::backup::write_log::end::{backups_end, log_end};

pub(crate) struct LogEndReader {
    store: BackupStore,
    /// Without it, a recovery would restore the backups alone.
    has_write_log: bool,
    task: TaskId,
    question: Option<LogPosition>,
    running: Option<AbortOnDropHandle<anyhow::Result<LogPosition>>>,
    answer: Option<Observed<LogPosition>>,
}

impl LogEndReader {
    pub(super) fn new(store: BackupStore, has_write_log: bool, task: TaskId) -> Self {
        Self {
            store,
            has_write_log,
            task,
            question: None,
            running: None,
            answer: None,
        }
    }

    /// Follows the latest decision. An answer holds for as long as each one asks the same, and a failed read is repeated.
    pub(super) fn ask(&mut self, question: Option<&LogPosition>) {
        if self.question.as_ref() != question {
            (self.question, self.running, self.answer) = (question.cloned(), None, None);
        }
        let is_open = self.running.is_none() && !matches!(self.answer, Some(Observed::Known(_)));
        let Some(own) = self.question.clone().filter(|_| is_open) else {
            return;
        };
        let (store, task) = (self.store.clone(), self.task.clone());
        let read = match self.has_write_log {
            true => tokio::spawn(async move { log_end(&store, &task, own).await }),
            false => tokio::spawn(async move { backups_end(&store, own).await }),
        };
        self.running = Some(AbortOnDropHandle::new(read));
    }

    pub(super) fn answer(&mut self) -> Option<Observed<LogPosition>> {
        if let Some(ended) = self.running.as_mut().and_then(|it| it.now_or_never()) {
            self.running = None;
            self.answer = Some(match ended.unwrap_or_else(|panic| Err(panic.into())) {
                Ok(end) => Observed::Known(end),
                Err(why) => Observed::Unknown(format!("{why:#}")),
            });
        }
        self.answer.clone()
    }
}

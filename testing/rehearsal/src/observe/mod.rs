//! Samples every task continuously, without side effects, and records state changes.

pub(crate) mod ask;
pub(crate) mod copies;
pub(crate) mod logs;
pub(crate) mod pace;
pub(crate) mod sample;
pub(crate) mod story;
pub(crate) mod watcher;

use std::collections::BTreeSet;
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use anyhow::{Context, Result};
use futures::future::join_all;
use tokio::sync::watch;
use tokio_util::task::AbortOnDropHandle;

use self::logs::{Line, Tails};
use self::sample::Sample;
use self::story::Story;
use crate::ecs::Ecs;
use crate::ecs::task::Task;
use crate::lock;
use crate::timeline::Timeline;
use crate::timing;
use crate::verdict::Judge;

/// Samples the state and logs of all tasks in the background during one run.
pub(crate) struct Observer {
    latest: watch::Receiver<Arc<Sample>>,
    story: Arc<Mutex<Story>>,
    logs: Arc<Mutex<Logs>>,
    looks: AbortOnDropHandle<()>,
    interval: Arc<Mutex<Duration>>,
}

/// How far the tasks' logs have been read.
#[derive(Default)]
struct Logs {
    tails: Tails,
    /// The tasks that have exited, and whose logs have been read to the end.
    finished: BTreeSet<usize>,
}

impl Logs {
    fn new_lines(&mut self, tasks: &[Arc<Task>]) -> Vec<Line> {
        let mut lines = Vec::new();
        for task in tasks {
            // Check for exit before reading the log, so that the final read includes the task's last lines.
            let over = task.ended().is_some();
            if self.finished.contains(&task.number) {
                continue;
            }
            lines.extend(self.tails.read(task.number, &task.log));
            if over {
                self.finished.insert(task.number);
            }
        }
        lines
    }
}

impl Observer {
    /// Starts sampling and passes every sample to `judge`.
    ///
    /// # Errors
    /// When the HTTP client cannot be built.
    pub(crate) fn start(ecs: Arc<Ecs>, timeline: Arc<Timeline>, judge: Arc<Judge>) -> Result<Self> {
        let client = ask::client().context("build the observers' client")?;
        let (publish, latest) = watch::channel(Arc::new(Sample::default()));
        let story = Arc::new(Mutex::new(Story::default()));
        let keep = story.clone();
        let interval = Arc::new(Mutex::new(timing::LOOK));
        let longer = interval.clone();
        let logs = Arc::new(Mutex::new(Logs::default()));
        let read = logs.clone();
        let looks = tokio::spawn(async move {
            loop {
                let began = Instant::now();
                let at = timeline.now();
                let tasks = ecs.tasks();
                let views = join_all(tasks.iter().map(|task| ask::look(&client, task))).await;
                let sample = Arc::new(Sample { at, views });
                {
                    // Hold the lock until the lines are judged, so that `judge_last_lines` cannot overtake them.
                    let mut logs = lock(&read);
                    let lines = logs.new_lines(&tasks);
                    lock(&keep).add(&sample, &lines, &timeline);
                    judge.sample(&sample, &timeline);
                    judge.lines(&lines, &timeline);
                }
                if publish.send(sample).is_err() {
                    return;
                }
                let interval = *lock(&longer);
                tokio::time::sleep(pace::pause_after(began.elapsed(), interval)).await;
            }
        });
        Ok(Self {
            latest,
            story,
            logs,
            interval,
            looks: AbortOnDropHandle::new(looks),
        })
    }

    /// Passes the lines that were logged since the latest sample to `judge`.
    pub(crate) fn judge_last_lines(&self, ecs: &Ecs, judge: &Judge, timeline: &Timeline) {
        let tasks = ecs.tasks();
        let lines = lock(&self.logs).new_lines(&tasks);
        judge.lines(&lines, timeline);
    }

    /// Stops sampling so that it does not distort a measurement: twenty samples a second use more CPU than an idle
    /// task.
    pub(crate) fn stop(&self) {
        self.looks.abort();
    }

    /// Samples once a second from now on, for measurements that still need to know the leader.
    pub(crate) fn slow_down(&self) {
        self.sample_every(timing::STILL * 2);
    }

    /// Sets the interval between two samples.
    pub(crate) fn sample_every(&self, interval: Duration) {
        *lock(&self.interval) = interval;
    }

    /// Subscribes to new samples of the tasks' state.
    pub(crate) fn samples(&self) -> watch::Receiver<Arc<Sample>> {
        self.latest.clone()
    }

    /// The newest sample of the tasks' state.
    pub(crate) fn latest(&self) -> Arc<Sample> {
        self.latest.borrow().clone()
    }

    /// The state changes recorded so far.
    pub(crate) fn story(&self) -> Story {
        lock(&self.story).clone()
    }
}

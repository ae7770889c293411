//! Runs the jobs that only the leader runs.
//!
//! A job is built when a term begins and dropped when it ends, so its state cannot outlive the term. A term here is an
//! uninterrupted period in which the reconcile loop reports a healthy leader.

use std::collections::BTreeMap;
use std::pin::pin;
use std::time::{Duration, Instant};

use planner::ids::{PeerId, TaskId};
use planner::repair::cluster_view::{Peer, WaitingTask};
use tokio::sync::watch;
use tokio::time::{sleep, timeout};
use tokio_util::task::AbortOnDropHandle;

/// What the reconcile loop passes to the leader jobs while the local Qdrant is a healthy Raft leader.
#[derive(Clone, Debug)]
pub(crate) struct LeaderContext {
    pub local_peer: Peer,
    /// All peers except the local one.
    pub peers: BTreeMap<PeerId, Peer>,
    /// The service's tasks that are not Raft peers.
    pub waiting_tasks: BTreeMap<TaskId, WaitingTask>,
    /// The desired task definition as `family:revision`, if known.
    pub wanted_revision: Option<String>,
    /// The id of the primary deployment.
    pub deployment: Option<String>,
    /// The service's desired task count.
    pub wanted_tasks: usize,
    /// Whether the service's desired state comes from the ECS API.
    pub from_ecs: bool,
    /// Whether ECS has no room to start a task of the desired revision until another task stops.
    pub at_capacity: bool,
    /// Whether the generation began with a restore that may still be running.
    pub restoring: bool,
    /// When this context was observed.
    pub at: Instant,
    /// How long after `at` jobs may act on this context.
    pub fresh_for: Duration,
}

/// The latest context from the reconcile loop; `None` while this task is not the leader.
pub(crate) type Leadership = watch::Receiver<Option<LeaderContext>>;

/// When a job takes its next step.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Next {
    Now,
    After(Duration),
    /// After the next iteration of the reconcile loop.
    OnUpdate,
}

/// A background job that runs for one term of this task as leader.
pub(crate) trait LeaderJob: Send + 'static {
    /// A gap in leadership that is shorter than this does not end the term.
    const GRACE: Duration = Duration::ZERO;
    /// Whether losing the leadership cancels a running step. Otherwise the step must check the leadership itself.
    const CANCELS: bool = false;

    /// Called once, before the first step.
    fn begin(&mut self) -> Next {
        Next::Now
    }

    fn step(&mut self) -> impl Future<Output = Next> + Send;

    /// Called when the term ends, to clear the status that the job has published.
    fn end(&mut self) {}
}

/// Runs a new job each time this task becomes the leader, until the reconcile loop ends or the handle is dropped.
pub(crate) fn spawn<J: LeaderJob, T: Send + Sync + 'static>(
    leadership: &watch::Receiver<Option<T>>,
    mut new_job: impl FnMut() -> J + Send + 'static,
) -> AbortOnDropHandle<()> {
    let mut leadership = leadership.clone();
    AbortOnDropHandle::new(tokio::spawn(async move {
        while leadership.wait_for(Option::is_some).await.is_ok() && leadership.has_changed().is_ok()
        {
            let mut job = new_job();
            run_term(&mut job, leadership.clone()).await;
            job.end();
        }
    }))
}

async fn run_term<J: LeaderJob, T>(job: &mut J, mut updates: watch::Receiver<Option<T>>) {
    let mut ended = pin!(term_ended(updates.clone(), J::GRACE));
    let mut next = job.begin();
    loop {
        let due = async {
            match next {
                Next::Now => tokio::task::yield_now().await,
                Next::After(pause) => sleep(pause).await,
                // The error is ignored because `term_ended` also detects a closed channel.
                Next::OnUpdate => drop(updates.changed().await),
            }
        };
        tokio::select! {
            biased;
            () = &mut ended => return,
            () = due => updates.mark_unchanged(),
        }
        next = tokio::select! {
            biased;
            () = &mut ended, if J::CANCELS => return,
            next = job.step() => next,
        };
    }
}

async fn term_ended<T>(mut leadership: watch::Receiver<Option<T>>, grace: Duration) {
    while leadership.wait_for(Option::is_none).await.is_ok() && !grace.is_zero() {
        if !matches!(
            timeout(grace, leadership.wait_for(Option::is_some)).await,
            Ok(Ok(_))
        ) {
            return;
        }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::{Arc, Mutex};

    use super::*;

    const SECOND: Duration = Duration::from_secs(1);

    type Log = Arc<Mutex<Vec<String>>>;

    /// A test job. Each step takes ten seconds, then waits for the next reconcile iteration.
    struct Job<const GRACE: u64, const CANCELS: bool> {
        log: Log,
        steps: u32,
    }

    impl<const GRACE: u64, const CANCELS: bool> LeaderJob for Job<GRACE, CANCELS> {
        const GRACE: Duration = Duration::from_secs(GRACE);
        const CANCELS: bool = CANCELS;

        async fn step(&mut self) -> Next {
            sleep(SECOND * 10).await;
            self.steps += 1;
            self.log
                .lock()
                .unwrap()
                .push(format!("step {}", self.steps));
            Next::OnUpdate
        }

        fn end(&mut self) {
            self.log.lock().unwrap().push("end".to_owned());
        }
    }

    /// Runs the driver through `phases` of (is leader, seconds), then closes the channel. Returns the jobs' log.
    async fn run<const GRACE: u64, const CANCELS: bool>(phases: &[(bool, u32)]) -> String {
        let (sender, leadership) = watch::channel(None);
        let log = Log::default();
        let shared = log.clone();
        let driver = spawn(&leadership, move || Job::<GRACE, CANCELS> {
            log: shared.clone(),
            steps: 0,
        });
        for (leads, seconds) in phases {
            sender.send_replace(leads.then_some(()));
            sleep(SECOND * *seconds).await;
        }
        drop(sender);
        timeout(SECOND * 60, driver).await.unwrap().unwrap();
        log.lock().unwrap().join(", ")
    }

    #[tokio::test(start_paused = true)]
    async fn a_follower_runs_no_job() {
        assert_eq!(run::<0, false>(&[(false, 60)]).await, "");
    }

    #[tokio::test(start_paused = true)]
    async fn each_term_has_its_own_state() {
        let phases = [(true, 30), (true, 30), (false, 1), (true, 30)];
        assert_eq!(
            run::<0, false>(&phases).await,
            "step 1, step 2, end, step 1, end"
        );
    }

    #[tokio::test(start_paused = true)]
    async fn the_end_of_a_term_cancels_a_step_only_if_the_job_opts_in() {
        let phases = [(true, 1), (false, 30)];
        assert_eq!(run::<0, true>(&phases).await, "end");
        assert_eq!(run::<0, false>(&phases).await, "step 1, end");
    }

    #[tokio::test(start_paused = true)]
    async fn a_gap_shorter_than_the_grace_period_does_not_end_the_term() {
        let gap = |seconds| [(true, 1), (false, seconds), (true, 30)];
        assert_eq!(run::<5, true>(&gap(4)).await, "step 1, step 2, end");
        assert_eq!(run::<5, true>(&gap(6)).await, "end, step 1, end");
    }

    #[tokio::test(start_paused = true)]
    async fn a_closed_channel_ends_the_driver_during_a_gap() {
        assert_eq!(run::<500, true>(&[(true, 1), (false, 1)]).await, "end");
    }
}

//! Runs the jobs that only the leader runs.
//!
//! A job is built when a term begins and dropped when it ends, so its state cannot outlive the term. A term here is an
//! uninterrupted period in which the reconcile loop reports a healthy leader.
//!
//! The driver also collects the work that the jobs list as due, so that `planner::alarms::stalls` can raise an alarm
//! for any job that fails, waits, hangs or has panicked.

use std::collections::BTreeMap;
use std::panic::AssertUnwindSafe;
use std::pin::pin;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use futures::FutureExt as _;
use planner::alarms::ActiveAlarm;
use planner::alarms::stalls::{JobRunnerRole, StallTracker};
use planner::cluster::view::{NonMemberTask, Peer, SilentPeer};
use planner::ids::{PeerId, TaskId};
use tokio::sync::watch;
use tokio::time::{sleep, timeout};
use tokio_util::task::AbortOnDropHandle;

pub(crate) use super::due::ProgressDeadline;

/// What the reconcile loop passes to the leader jobs while the local Qdrant is a healthy Raft leader.
#[derive(Clone, Debug)]
pub(crate) struct LeaderContext {
    pub local_peer: Peer,
    pub other_peers: BTreeMap<PeerId, Peer>,
    pub silent_peers: BTreeMap<PeerId, SilentPeer>,
    /// The service's tasks that are not Raft peers.
    pub waiting_tasks: BTreeMap<TaskId, NonMemberTask>,
    /// The desired task definition as `family:revision`, if known.
    pub desired_revision: Option<String>,
    pub primary_deployment_id: Option<String>,
    /// The service's desired task count.
    pub desired_tasks: usize,
    pub is_desired_state_from_ecs: bool,
    /// Whether ECS has no room to start a task of the desired revision until another task stops.
    pub is_at_ecs_task_limit: bool,
    /// Whether the generation began with a restore that may still be running.
    pub may_be_restoring: bool,
    pub observed_at: Instant,
    /// How long after `at` jobs may act on this context.
    pub fresh_for: Duration,
}

/// The latest context from the reconcile loop; `None` while this task is not the leader.
pub(crate) type Leadership = watch::Receiver<Option<LeaderContext>>;

/// When a job takes its next step.
#[derive(Clone, Copy, Debug)]
pub(crate) enum NextStep {
    Now,
    AfterDelay(Duration),
    /// After the next iteration of the reconcile loop.
    AfterNextIteration,
}

/// A background job that runs for one term of this task as leader.
pub(crate) trait LeaderJob: Send + 'static {
    /// A gap in leadership that is shorter than this does not end the term.
    const GRACE: Duration = Duration::ZERO;
    /// Whether losing the leadership cancels a running step. Otherwise the step must check the leadership itself.
    const CANCELS: bool = false;

    /// Called once, before the first step.
    fn begin(&mut self) -> NextStep {
        NextStep::Now
    }

    fn step(&mut self) -> impl Future<Output = NextStep> + Send;

    /// The work that this job is expected to advance. Called after `begin` and after every step.
    fn due(&self) -> Vec<ProgressDeadline> {
        Vec::new()
    }

    /// Called when the term ends, to clear the status that the job has published.
    fn end(&mut self) {}
}

/// Runs the leader jobs of one task, and notices those that stall.
pub(crate) struct JobDriver<T = LeaderContext> {
    leadership: watch::Receiver<Option<T>>,
    board: Arc<Mutex<Board>>,
}

/// The work that the running jobs have listed, and its clocks.
#[derive(Default)]
struct Board {
    due: BTreeMap<&'static str, Vec<ProgressDeadline>>,
    stalls: StallTracker,
    observed: Option<Instant>,
}

/// A job's entry on the board for one term. Dropping it removes the entry.
struct BoardEntry {
    job: &'static str,
    board: Arc<Mutex<Board>>,
}

impl BoardEntry {
    fn list(&self, due: Vec<ProgressDeadline>) {
        lock(&self.board).due.insert(self.job, due);
    }

    fn add(&self, due: ProgressDeadline) {
        lock(&self.board).due.entry(self.job).or_default().push(due);
    }
}

impl Drop for BoardEntry {
    fn drop(&mut self) {
        lock(&self.board).due.remove(self.job);
    }
}

fn lock(board: &Mutex<Board>) -> MutexGuard<'_, Board> {
    board.lock().unwrap_or_else(PoisonError::into_inner)
}

/// Reads tokio's clock, which the jobs' delays follow too.
fn now() -> Instant {
    tokio::time::Instant::now().into_std()
}

impl<T: Send + Sync + 'static> JobDriver<T> {
    pub(crate) fn new(leadership: watch::Receiver<Option<T>>) -> Self {
        Self {
            leadership,
            board: Arc::default(),
        }
    }

    /// Runs a new job each time this task becomes the leader, until the reconcile loop ends or the handle is dropped.
    /// `name` must be unique; it appears in the alarm.
    pub(crate) fn spawn<J: LeaderJob>(
        &self,
        name: &'static str,
        mut new_job: impl FnMut() -> J + Send + 'static,
    ) -> AbortOnDropHandle<()> {
        let (mut leadership, board) = (self.leadership.clone(), Arc::clone(&self.board));
        AbortOnDropHandle::new(tokio::spawn(async move {
            while leadership.wait_for(Option::is_some).await.is_ok()
                && leadership.has_changed().is_ok()
            {
                let entry = BoardEntry {
                    job: name,
                    board: Arc::clone(&board),
                };
                let term = async {
                    let mut job = new_job();
                    let completed =
                        catch_panic(run_term(&mut job, leadership.clone(), &entry)).await;
                    // Also after a panic, so that no outdated status stays published.
                    job.end();
                    completed
                };
                if catch_panic(term).await.flatten().is_none() {
                    let reason =
                        "it has panicked; please report the `entrypoint.failed` log event as a bug";
                    entry.list(vec![
                        ProgressDeadline::new("all its work", None, reason).expiring_immediately(),
                    ]);
                    term_ended(leadership.clone(), Duration::ZERO).await;
                }
            }
        }))
    }

    /// Returns `job_stalled` if a job has stalled. The reconcile loop calls this in every iteration, so it does not
    /// depend on any job. No time counts while the jobs are `excused`.
    pub(crate) fn stalled_job_alarm(&self, excused: bool) -> Option<ActiveAlarm> {
        let duty = match (self.leadership.borrow().is_some(), excused) {
            (false, _) => JobRunnerRole::Follower,
            (true, true) => JobRunnerRole::LeaderWithJobsPaused,
            (true, false) => JobRunnerRole::Leader,
        };
        let (board, now) = (&mut *lock(&self.board), now());
        let passed = now.saturating_duration_since(board.observed.replace(now).unwrap_or(now));
        let jobs = board.due.iter();
        let due: Vec<_> = jobs
            .flat_map(|(job, all)| all.iter().map(move |due| due.to_due_work(job, now)))
            .collect();
        board.stalls.observe(passed, duty, &due)
    }
}

/// Returns `None` if `work` panics. The panic hook logs the message.
async fn catch_panic<T>(work: impl Future<Output = T>) -> Option<T> {
    AssertUnwindSafe(work).catch_unwind().await.ok()
}

async fn run_term<J: LeaderJob, T>(
    job: &mut J,
    mut updates: watch::Receiver<Option<T>>,
    entry: &BoardEntry,
) {
    let mut ended = pin!(term_ended(updates.clone(), J::GRACE));
    let mut next = job.begin();
    loop {
        entry.list(job.due());
        let due = async {
            match next {
                NextStep::Now => tokio::task::yield_now().await,
                NextStep::AfterDelay(pause) => sleep(pause).await,
                // The error is ignored because `term_ended` also detects a closed channel.
                NextStep::AfterNextIteration => drop(updates.changed().await),
            }
        };
        tokio::select! {
            biased;
            () = &mut ended => return,
            () = due => updates.mark_unchanged(),
        }
        entry.add(ProgressDeadline::new(
            "its current step",
            Some(now()),
            "the step hangs",
        ));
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
pub(crate) mod tests {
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

        async fn step(&mut self) -> NextStep {
            sleep(SECOND * 10).await;
            self.steps += 1;
            self.log
                .lock()
                .unwrap()
                .push(format!("step {}", self.steps));
            NextStep::AfterNextIteration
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
        let driver = JobDriver::new(leadership).spawn("test", move || Job::<GRACE, CANCELS> {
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

    /// Runs `job` for one term of `minutes`, and returns the alarm at the end.
    pub(crate) async fn alarm_after_running(job: impl LeaderJob, minutes: u32) -> Option<String> {
        let mut job = Some(job);
        alarm_with(move || job.take().unwrap(), &[(true, minutes)]).await
    }

    #[derive(Clone, Copy)]
    enum Outcome {
        Advances,
        Fails,
        Hangs,
        Panics,
    }

    /// A job that works every five minutes.
    struct Periodic {
        outcome: Outcome,
        advanced: Option<Instant>,
        reason: &'static str,
    }

    const PERIOD: Duration = Duration::from_secs(300);

    impl LeaderJob for Periodic {
        fn begin(&mut self) -> NextStep {
            NextStep::AfterDelay(PERIOD)
        }

        async fn step(&mut self) -> NextStep {
            match self.outcome {
                Outcome::Advances => self.advanced = Some(now()),
                Outcome::Fails => self.reason = "the store is full",
                Outcome::Hangs => std::future::pending().await,
                Outcome::Panics => panic!("a bug in the job"),
            }
            NextStep::AfterDelay(PERIOD)
        }

        fn due(&self) -> Vec<ProgressDeadline> {
            vec![
                ProgressDeadline::new("the work", self.advanced, self.reason)
                    .extended_by(PERIOD * 2),
            ]
        }
    }

    async fn alarm_after(outcome: Outcome, phases: &[(bool, u32)]) -> Option<String> {
        let new_job = move || Periodic {
            outcome,
            advanced: None,
            reason: "",
        };
        alarm_with(new_job, phases).await
    }

    /// Runs the driver through `phases` of (is leader, minutes). Returns the alarm at the end.
    async fn alarm_with<J: LeaderJob>(
        new_job: impl FnMut() -> J + Send + 'static,
        phases: &[(bool, u32)],
    ) -> Option<String> {
        let (sender, leadership) = watch::channel(None);
        let driver = JobDriver::new(leadership);
        let _job = driver.spawn("test", new_job);
        let mut alarm = driver.stalled_job_alarm(false);
        for (leads, minutes) in phases {
            sender.send_replace(leads.then_some(()));
            for _ in 0..*minutes {
                sleep(SECOND * 60).await;
                alarm = driver.stalled_job_alarm(false);
            }
        }
        alarm.map(|alarm| alarm.message)
    }

    #[tokio::test(start_paused = true)]
    async fn a_job_that_advances_raises_no_alarm() {
        assert_eq!(alarm_after(Outcome::Advances, &[(true, 600)]).await, None);
        let terms = [(true, 9), (false, 1)].repeat(50);
        assert_eq!(alarm_after(Outcome::Advances, &terms[..99]).await, None);
    }

    #[tokio::test(start_paused = true)]
    async fn a_job_that_fails_hangs_or_panics_raises_the_alarm_with_its_reason() {
        for (outcome, minutes, reason) in [
            (Outcome::Fails, 41, "the work: the store is full"),
            (Outcome::Hangs, 36, "its current step: the step hangs"),
            (Outcome::Panics, 6, "all its work: it has panicked"),
        ] {
            assert_eq!(alarm_after(outcome, &[(true, minutes - 2)]).await, None);
            let text = alarm_after(outcome, &[(true, minutes)]).await.unwrap();
            let expected = format!("the test job has stalled on {reason}");
            assert!(text.starts_with(&expected), "{text}");
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_job_that_has_panicked_starts_again_in_the_next_term() {
        let second_term = |minutes| [(true, 10), (false, 1), (true, minutes)];
        assert_eq!(alarm_after(Outcome::Panics, &second_term(4)).await, None);
        assert!(
            alarm_after(Outcome::Panics, &second_term(6))
                .await
                .is_some()
        );
    }

    #[tokio::test(start_paused = true)]
    async fn terms_that_are_too_short_for_the_work_raise_the_alarm() {
        let terms = [(false, 8), (true, 4)].repeat(11);
        let text = alarm_after(Outcome::Advances, &terms).await.unwrap();
        assert!(text.contains("the leader changes"), "{text}");
    }
}

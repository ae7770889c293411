//! Runs store I/O, which may block forever, on behalf of async code.
//!
//! EFS is a hard NFS mount: while it is unreachable, system calls block and their thread cannot be killed. A caller
//! that times out therefore only stops waiting for the result, and a [`Pool`] limits how many threads can hang. The
//! threads are detached, so the process can exit without them, which tokio's blocking pool does not guarantee.

use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, mpsc};
use std::time::{Duration, Instant};

use tokio::sync::{OwnedSemaphorePermit, Semaphore, oneshot};
use tokio::time::timeout;

use super::{Op, StoreError};

/// The stack size of I/O threads. Store calls need little, and the default would count against PID 1's memory budget.
const STACK: usize = 512 * 1024;

/// A store operation that has not returned yet, reported in the status and in alarms.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct HungCall {
    /// The operation in progress.
    pub op: Op,
    /// The key or prefix.
    pub path: String,
    pub running_for: Duration,
}

/// Describes a store call and the timeout for each of its steps.
#[derive(Debug, Clone)]
pub(crate) struct Call {
    pub(super) op: Op,
    pub(super) path: String,
    pub(super) requested_at: Instant,
    timeout: Duration,
    /// The maximum wait for a free thread. If `None`, that wait counts toward the timeout of the first step.
    queue: Option<Duration>,
}

impl Call {
    pub(crate) fn new(op: Op, path: &str, timeout: Duration) -> Self {
        Self {
            op,
            path: path.to_owned(),
            requested_at: Instant::now(),
            timeout,
            queue: None,
        }
    }

    /// Lets the call wait up to `longest` for a free thread before the timeout of its first step starts.
    pub(crate) fn with_queue_timeout(self, longest: Duration) -> Self {
        Self {
            queue: Some(longest),
            ..self
        }
    }

    pub(super) fn time_left(&self) -> Duration {
        self.timeout.saturating_sub(self.requested_at.elapsed())
    }

    pub(super) fn panic_error(&self) -> StoreError {
        StoreError::Panicked {
            op: self.op,
            path: self.path.clone(),
        }
    }

    fn no_answer(&self) -> StoreError {
        StoreError::Timeout {
            op: self.op,
            path: self.path.clone(),
            after: self.requested_at.elapsed(),
        }
    }

    pub(crate) fn not_started_error(&self, why: NotStartedReason) -> StoreError {
        match why {
            NotStartedReason::OtherJobHung(other) | NotStartedReason::NoFreeThread(Some(other)) => {
                StoreError::EarlierCallHung {
                    op: self.op,
                    path: self.path.clone(),
                    hung: other.op,
                    since: other.running_for,
                }
            }
            NotStartedReason::NoFreeThread(None) => self.no_answer(),
            NotStartedReason::ThreadSpawnFailed(source) => StoreError::ThreadSpawnFailed { source },
        }
    }
}

#[derive(Debug)]
pub(crate) enum NotStartedReason {
    /// Another job is past its deadline.
    OtherJobHung(HungCall),
    /// No thread became free in time. Holds one of the running jobs, or `None` if all jobs have just finished.
    NoFreeThread(Option<HungCall>),
    ThreadSpawnFailed(std::io::Error),
}

/// Tracks a job's current step to detect hangs. A job that never calls `enter` is timed as a single step.
#[derive(Debug)]
pub(crate) struct StepWatchdog {
    call: Call,
    step: Mutex<Option<(Op, Instant)>>,
}

impl StepWatchdog {
    /// Restarts the timeout for the next step.
    pub(crate) fn begin_step(&self, op: Op) {
        *lock(&self.step) = Some((op, Instant::now()));
    }

    /// Suspends the timeout while the job waits for its caller rather than for the store.
    pub(crate) fn suspend_timeout(&self) {
        *lock(&self.step) = None;
    }

    pub(crate) fn path(&self) -> &str {
        &self.call.path
    }

    pub(crate) fn panic_error(&self) -> StoreError {
        self.call.panic_error()
    }

    /// The current step. Its duration is zero while the timeout is suspended.
    pub(crate) fn current_step(&self) -> HungCall {
        let step = *lock(&self.step);
        HungCall {
            op: step.map_or(self.call.op, |(op, _)| op),
            path: self.call.path.clone(),
            running_for: step.map_or(Duration::ZERO, |(_, began)| began.elapsed()),
        }
    }

    fn hung_calls(&self) -> Option<HungCall> {
        Some(self.current_step()).filter(|step| step.running_for >= self.call.timeout)
    }

    /// Awaits `event`, but fails as soon as one step of the job exceeds the timeout.
    pub(crate) async fn await_unless_hung<T>(
        &self,
        event: impl Future<Output = T>,
    ) -> Result<T, HungCall> {
        let event = from_thread(event);
        tokio::pin!(event);
        loop {
            let left = self
                .call
                .timeout
                .saturating_sub(self.current_step().running_for);
            if let Ok(done) = timeout(left, &mut event).await {
                return Ok(done);
            }
            if let Some(stuck) = self.hung_calls() {
                return Err(stuck);
            }
        }
    }
}

/// Awaits what a job's thread is about to deliver. A simulation blocks for it, because paused time would run ahead.
pub(super) async fn from_thread<T>(event: impl Future<Output = T>) -> T {
    #[cfg(test)]
    if crate::clock::simulated::now().is_some() {
        return futures::executor::block_on(tokio::task::coop::unconstrained(event));
    }
    event.await
}

/// A started job. Dropping it discards the result but does not cancel the work.
#[derive(Debug)]
pub(crate) struct Job<T> {
    pub(crate) watchdog: Arc<StepWatchdog>,
    /// Receives the job's result. The channel is closed without a value if the job panics.
    pub(crate) result_receiver: oneshot::Receiver<T>,
}

type Run = Box<dyn FnOnce() + Send>;

/// Runs a bounded number of jobs concurrently, in FIFO order.
#[derive(Debug)]
pub(crate) struct Pool {
    name: &'static str,
    size: usize,
    free: Arc<Semaphore>,
    running: Arc<Mutex<Vec<Arc<StepWatchdog>>>>,
    /// The queue of the long-lived worker thread, which starts on first use. If `None`, each job gets a new thread.
    resident: Option<Mutex<Option<mpsc::Sender<Run>>>>,
}

impl Pool {
    /// Creates a pool that spawns a thread per job, so that a job can lower its own priority.
    pub(crate) fn new(name: &'static str, size: usize) -> Self {
        Self {
            name,
            size,
            free: Arc::new(Semaphore::new(size)),
            running: Arc::default(),
            resident: None,
        }
    }

    /// Creates a pool with one long-lived thread, so that records can be written even when spawning threads fails.
    pub(crate) fn with_permanent_thread(name: &'static str) -> Self {
        Self {
            resident: Some(Mutex::default()),
            ..Self::new(name, 1)
        }
    }

    /// The jobs that are past their deadline now.
    pub(crate) fn hung_calls(&self) -> Vec<HungCall> {
        let running = lock(&self.running);
        running.iter().filter_map(|job| job.hung_calls()).collect()
    }

    /// Starts `work` once a thread is free. Fails immediately if all threads are hung.
    pub(crate) async fn start<T: Send + 'static>(
        &self,
        call: &Call,
        work: impl FnOnce(&StepWatchdog) -> T + Send + 'static,
    ) -> Result<Job<T>, NotStartedReason> {
        let slot = self.slot(call).await?;
        let watchdog = Arc::clone(&slot.progress);
        let (sender, result_receiver) = oneshot::channel();
        self.spawn(Box::new(move || {
            let result = work(&slot.progress);
            // Release the slot first, so that the caller can start its next job as soon as it has the result.
            drop(slot);
            // Fails only if the caller has stopped waiting.
            let _ = sender.send(result);
        }))?;
        Ok(Job {
            watchdog,
            result_receiver,
        })
    }

    /// Runs the read-only `work` and returns its result within the deadline.
    ///
    /// # Errors
    /// Any error from `work`, [`StoreError::Timeout`] on timeout, or [`StoreError::EarlierCallHung`] if an earlier call is hung.
    pub(crate) async fn read<T: Send + 'static>(
        &self,
        call: Call,
        work: impl FnOnce() -> Result<T, StoreError> + Send + 'static,
    ) -> Result<T, StoreError> {
        let answer = self.answer(&call, Box::new(work)).await;
        answer.unwrap_or_else(|| Err(call.no_answer()))
    }

    /// Like [`Pool::read`], but for writes: one that starts and then times out returns [`StoreError::WriteOutcomeUnknown`].
    pub(crate) async fn write<T: Send + 'static>(
        &self,
        call: Call,
        work: impl FnOnce() -> Result<T, StoreError> + Send + 'static,
    ) -> Result<T, StoreError> {
        let answer = self.answer(&call, Box::new(work)).await;
        answer.unwrap_or_else(|| Err(call.no_answer().into_outcome_unknown(call.op, &call.path)))
    }

    /// Runs `work` and returns its result, or `None` if the job started and then timed out.
    async fn answer<T: Send + 'static>(
        &self,
        call: &Call,
        work: Box<dyn FnOnce() -> Result<T, StoreError> + Send>,
    ) -> Option<Result<T, StoreError>> {
        let job = match self.start(call, |_| work()).await {
            Ok(job) => job,
            Err(why) => return Some(Err(call.not_started_error(why))),
        };
        let answer = job
            .watchdog
            .await_unless_hung(job.result_receiver)
            .await
            .ok()?;
        Some(answer.unwrap_or_else(|_| Err(call.panic_error())))
    }

    /// The oldest job, if every thread is taken by one that is past its deadline.
    fn first_if_all_hung(&self) -> Option<HungCall> {
        let running = lock(&self.running);
        let is_stuck = running.iter().all(|job| job.hung_calls().is_some());
        (running
            .first()
            .filter(|_| is_stuck && running.len() >= self.size))
        .map(|job| job.current_step())
    }

    async fn slot(&self, call: &Call) -> Result<Slot, NotStartedReason> {
        if let Some(hung) = self.first_if_all_hung() {
            return Err(NotStartedReason::OtherJobHung(hung));
        }
        let longest = call.queue.unwrap_or_else(|| call.time_left());
        let Ok(Ok(permit)) = timeout(longest, Arc::clone(&self.free).acquire_owned()).await else {
            return Err(match self.hung_calls().into_iter().next() {
                Some(hung) => NotStartedReason::OtherJobHung(hung),
                None => NotStartedReason::NoFreeThread(
                    lock(&self.running).first().map(|job| job.current_step()),
                ),
            });
        };
        // Start the clock before spawning, so that a thread that is never scheduled counts as hung.
        let began = call.queue.map_or(call.requested_at, |_| Instant::now());
        let progress = Arc::new(StepWatchdog {
            call: call.clone(),
            step: Mutex::new(Some((call.op, began))),
        });
        lock(&self.running).push(Arc::clone(&progress));
        Ok(Slot {
            progress,
            running: Arc::clone(&self.running),
            _permit: permit,
        })
    }

    fn spawn(&self, run: Run) -> Result<(), NotStartedReason> {
        let Some(resident) = &self.resident else {
            return self.new_thread(run);
        };
        let mut resident = lock(resident);
        if resident.is_none() {
            let (jobs, queue) = mpsc::channel::<Run>();
            // A panic closes the job's result channel, which the caller reports as a crash.
            let run_all = move || {
                queue
                    .iter()
                    .for_each(|run| drop(catch_unwind(AssertUnwindSafe(run))))
            };
            self.new_thread(Box::new(run_all))?;
            *resident = Some(jobs);
        }
        // The thread lives as long as this sender. If it had died, the caller would see a closed result channel.
        let _ = resident.as_ref().map(|jobs| jobs.send(run));
        Ok(())
    }

    fn new_thread(&self, run: Run) -> Result<(), NotStartedReason> {
        let thread = std::thread::Builder::new().name(self.name.to_owned());
        let started = thread.stack_size(STACK).spawn(run);
        started
            .map(drop)
            .map_err(NotStartedReason::ThreadSpawnFailed)
    }
}

/// One unit of a pool's capacity. The job's thread holds it until it finishes or panics.
struct Slot {
    progress: Arc<StepWatchdog>,
    running: Arc<Mutex<Vec<Arc<StepWatchdog>>>>,
    _permit: OwnedSemaphorePermit,
}

impl Drop for Slot {
    fn drop(&mut self) {
        lock(&self.running).retain(|job| !Arc::ptr_eq(job, &self.progress));
    }
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

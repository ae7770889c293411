//! The one bridge from async code to store I/O that may block for ever.
//!
//! An EFS mount is hard: while it is unreachable, a system call on it sleeps and its thread cannot be ended. So a
//! caller gives up the answer, never the thread, and a [`Pool`] bounds how many threads can hang. They are detached:
//! the process exits without waiting for them, which tokio's blocking pool does not promise.

use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, mpsc};
use std::time::{Duration, Instant};

use tokio::sync::{OwnedSemaphorePermit, Semaphore, oneshot};
use tokio::time::timeout;

use super::{Op, StoreError};

/// Store calls need little; default stacks would count in the budget of PID 1.
const STACK: usize = 512 * 1024;

/// A step of a job that has not returned, for status and alarms.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Stuck {
    /// What it does.
    pub op: Op,
    /// The key or prefix.
    pub path: String,
    /// How long it has been running.
    pub since: Duration,
}

/// What a job is about, and how long one step of it may take.
#[derive(Debug, Clone)]
pub(crate) struct Call {
    pub(super) op: Op,
    pub(super) path: String,
    pub(super) asked: Instant,
    patience: Duration,
    /// How long it may wait for a thread. `None`: that wait counts as part of its first step.
    queue: Option<Duration>,
}

impl Call {
    pub(crate) fn new(op: Op, path: &str, patience: Duration) -> Self {
        Self {
            op,
            path: path.to_owned(),
            asked: Instant::now(),
            patience,
            queue: None,
        }
    }

    /// Lets it wait this long for a thread before its first step is timed.
    pub(crate) fn queued_for(self, longest: Duration) -> Self {
        Self {
            queue: Some(longest),
            ..self
        }
    }

    pub(super) fn left(&self) -> Duration {
        self.patience.saturating_sub(self.asked.elapsed())
    }

    pub(super) fn crashed(&self) -> StoreError {
        StoreError::Crashed {
            op: self.op,
            path: self.path.clone(),
        }
    }

    fn no_answer(&self) -> StoreError {
        StoreError::NoAnswer {
            op: self.op,
            path: self.path.clone(),
            after: self.asked.elapsed(),
        }
    }

    pub(crate) fn not_begun(&self, why: NotBegun) -> StoreError {
        match why {
            NotBegun::Hung(other) | NotBegun::Occupied(Some(other)) => StoreError::Busy {
                op: self.op,
                path: self.path.clone(),
                hung: other.op,
                since: other.since,
            },
            NotBegun::Occupied(None) => self.no_answer(),
            NotBegun::Thread(source) => StoreError::Thread { source },
        }
    }
}

/// Why a job has done nothing.
#[derive(Debug)]
pub(crate) enum NotBegun {
    /// Another job is past its deadline.
    Hung(Stuck),
    /// No thread became free in time. One of the jobs that run, unless they have just ended.
    Occupied(Option<Stuck>),
    Thread(std::io::Error),
}

/// Tells whether a job is moving. One that never reports is a single step.
#[derive(Debug)]
pub(crate) struct Progress {
    call: Call,
    step: Mutex<Option<(Op, Instant)>>,
}

impl Progress {
    /// Starts the deadline of the next step.
    pub(crate) fn enter(&self, op: Op) {
        *lock(&self.step) = Some((op, Instant::now()));
    }

    /// The job waits for its caller, not for the store: no deadline runs.
    pub(crate) fn rest(&self) {
        *lock(&self.step) = None;
    }

    pub(crate) fn path(&self) -> &str {
        &self.call.path
    }

    pub(crate) fn crashed(&self) -> StoreError {
        self.call.crashed()
    }

    /// The step that it is in; it has lasted zero while the job rests.
    pub(crate) fn step(&self) -> Stuck {
        let step = *lock(&self.step);
        Stuck {
            op: step.map_or(self.call.op, |(op, _)| op),
            path: self.call.path.clone(),
            since: step.map_or(Duration::ZERO, |(_, began)| began.elapsed()),
        }
    }

    fn stuck(&self) -> Option<Stuck> {
        Some(self.step()).filter(|step| step.since >= self.call.patience)
    }

    /// Waits for something that the job does, for as long as the job moves.
    pub(crate) async fn watch<T>(&self, event: impl Future<Output = T>) -> Result<T, Stuck> {
        tokio::pin!(event);
        loop {
            let left = self.call.patience.saturating_sub(self.step().since);
            if let Ok(done) = timeout(left, &mut event).await {
                return Ok(done);
            }
            if let Some(stuck) = self.stuck() {
                return Err(stuck);
            }
        }
    }
}

/// Work that has begun. Dropping this gives up the answer; the work goes on.
#[derive(Debug)]
pub(crate) struct Job<T> {
    pub(crate) progress: Arc<Progress>,
    /// Closed without a value if the work panics.
    pub(crate) answer: oneshot::Receiver<T>,
}

type Run = Box<dyn FnOnce() + Send>;

/// Runs a bounded number of jobs at a time, in the order asked.
#[derive(Debug)]
pub(crate) struct Pool {
    name: &'static str,
    size: usize,
    free: Arc<Semaphore>,
    running: Arc<Mutex<Vec<Arc<Progress>>>>,
    /// The queue of the thread that stays, once it has started. `None`: each job has a new thread.
    resident: Option<Mutex<Option<mpsc::Sender<Run>>>>,
}

impl Pool {
    /// Each job has a new thread, so it may lower its priority.
    pub(crate) fn new(name: &'static str, size: usize) -> Self {
        Self {
            name,
            size,
            free: Arc::new(Semaphore::new(size)),
            running: Arc::default(),
            resident: None,
        }
    }

    /// One job at a time on one thread that stays, so that records are written even when no thread can be started.
    pub(crate) fn resident(name: &'static str) -> Self {
        Self {
            resident: Some(Mutex::default()),
            ..Self::new(name, 1)
        }
    }

    /// The jobs that are past their deadline now.
    pub(crate) fn stuck(&self) -> Vec<Stuck> {
        let running = lock(&self.running);
        running.iter().filter_map(|job| job.stuck()).collect()
    }

    /// Begins `work` once a thread is free. Fails at once while all threads hang.
    pub(crate) async fn start<T: Send + 'static>(
        &self,
        call: &Call,
        work: impl FnOnce(&Progress) -> T + Send + 'static,
    ) -> Result<Job<T>, NotBegun> {
        let slot = self.slot(call).await?;
        let progress = Arc::clone(&slot.progress);
        let (tell, answer) = oneshot::channel();
        self.spawn(Box::new(move || {
            let result = work(&slot.progress);
            // First the slot, so that whoever gets the answer can go on at once.
            drop(slot);
            // Fails only if the caller has given up.
            let _ = tell.send(result);
        }))?;
        Ok(Job { progress, answer })
    }

    /// Does `work`, which writes nothing, and gives its answer within the deadline.
    ///
    /// # Errors
    /// Those of `work`, [`StoreError::NoAnswer`] after the deadline, and [`StoreError::Busy`] when an earlier call
    /// hangs.
    pub(crate) async fn read<T: Send + 'static>(
        &self,
        call: Call,
        work: impl FnOnce() -> Result<T, StoreError> + Send + 'static,
    ) -> Result<T, StoreError> {
        let answer = self.answer(&call, Box::new(work)).await;
        answer.unwrap_or_else(|| Err(call.no_answer()))
    }

    /// As [`Pool::read`], for what writes: one that has begun and does not answer is [`StoreError::Unclear`].
    pub(crate) async fn write<T: Send + 'static>(
        &self,
        call: Call,
        work: impl FnOnce() -> Result<T, StoreError> + Send + 'static,
    ) -> Result<T, StoreError> {
        let answer = self.answer(&call, Box::new(work)).await;
        answer.unwrap_or_else(|| Err(call.no_answer().unclear(call.op, &call.path)))
    }

    /// `None`: it has begun and is past its deadline.
    async fn answer<T: Send + 'static>(
        &self,
        call: &Call,
        work: Box<dyn FnOnce() -> Result<T, StoreError> + Send>,
    ) -> Option<Result<T, StoreError>> {
        let job = match self.start(call, |_| work()).await {
            Ok(job) => job,
            Err(why) => return Some(Err(call.not_begun(why))),
        };
        let answer = job.progress.watch(job.answer).await.ok()?;
        Some(answer.unwrap_or_else(|_| Err(call.crashed())))
    }

    async fn slot(&self, call: &Call) -> Result<Slot, NotBegun> {
        let mut hung = self.stuck();
        if hung.len() >= self.size {
            return Err(NotBegun::Hung(hung.swap_remove(0)));
        }
        let longest = call.queue.unwrap_or_else(|| call.left());
        let Ok(Ok(permit)) = timeout(longest, Arc::clone(&self.free).acquire_owned()).await else {
            return Err(match self.stuck().into_iter().next() {
                Some(hung) => NotBegun::Hung(hung),
                None => NotBegun::Occupied(lock(&self.running).first().map(|job| job.step())),
            });
        };
        // Timed before the thread starts, so that one that never comes to run counts as hung.
        let began = call.queue.map_or(call.asked, |_| Instant::now());
        let progress = Arc::new(Progress {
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

    fn spawn(&self, run: Run) -> Result<(), NotBegun> {
        let Some(resident) = &self.resident else {
            return self.new_thread(run);
        };
        let mut resident = lock(resident);
        if resident.is_none() {
            let (jobs, queue) = mpsc::channel::<Run>();
            // A panic closes its job's answer, which the caller reports.
            let run_all = move || {
                queue
                    .iter()
                    .for_each(|run| drop(catch_unwind(AssertUnwindSafe(run))))
            };
            self.new_thread(Box::new(run_all))?;
            *resident = Some(jobs);
        }
        // The thread lives as long as this sender. If it did not, the job's closed answer would say so.
        let _ = resident.as_ref().map(|jobs| jobs.send(run));
        Ok(())
    }

    fn new_thread(&self, run: Run) -> Result<(), NotBegun> {
        let thread = std::thread::Builder::new().name(self.name.to_owned());
        let started = thread.stack_size(STACK).spawn(run);
        started.map(drop).map_err(NotBegun::Thread)
    }
}

/// A place in a pool, held by a job's thread until it ends, also by a panic.
struct Slot {
    progress: Arc<Progress>,
    running: Arc<Mutex<Vec<Arc<Progress>>>>,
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

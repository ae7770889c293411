//! A store decorator that forwards calls to a real store and injects faults on request.

use std::collections::VecDeque;
use std::io;
use std::ops::ControlFlow;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::sync::{Arc, Condvar, Mutex};
use std::time::Duration;

use crate::{
    BlobReader, BlobWriter, CreateOutcome, Key, ListedBlob, Op, Prefix, Store, StoreError,
    UnfinishedBlob,
};

/// How long a test waits at a gate before it fails and prints the gate's state.
const GATE_TIMEOUT: Duration = Duration::from_secs(20);

/// A fault to inject into one call.
#[derive(Debug, Clone)]
pub enum Fault {
    /// No fault. Use it to defer the next queued fault to a later call.
    Pass,
    /// The call fails without taking effect.
    ErrorBefore,
    /// The call takes effect but returns an error.
    ErrorAfter,
    /// The call runs after a delay.
    Delay(Duration),
    /// The call blocks until the gate opens, then runs normally.
    Hang(Gate),
    /// The call returns an error immediately but takes effect when the gate opens (writes only).
    LandsLate(Gate),
    /// The call fails because the store is out of space.
    Full,
    Panic,
}

/// A latch that blocks store calls until the test opens it.
#[derive(Debug, Clone, Default)]
pub struct Gate(Arc<(Mutex<GateState>, Condvar)>);

#[derive(Debug, Default)]
struct GateState {
    open: bool,
    arrived: usize,
    passed: usize,
}

impl Gate {
    /// Releases all current and future calls.
    pub fn open(&self) {
        self.0.0.lock().unwrap().open = true;
        self.0.1.notify_all();
    }

    /// Blocks until a call has reached the gate.
    pub fn wait_for_arrival(&self) {
        self.wait_until("a call arrives", |state| state.arrived > 0);
    }

    /// Blocks until a call that was held at the gate has completed.
    pub fn wait_for_passage(&self) {
        self.wait_until("a call has passed the gate", |state| state.passed > 0);
    }

    fn wait_until(&self, what: &str, done: impl Fn(&GateState) -> bool) {
        let state = self.0.0.lock().unwrap();
        let (state, late) = self
            .0
            .1
            .wait_timeout_while(state, GATE_TIMEOUT, |s| !done(s))
            .unwrap();
        assert!(
            !late.timed_out(),
            "timed out waiting until {what}; last state: {state:?}"
        );
    }

    fn pass(&self) {
        let mut state = self.0.0.lock().unwrap();
        state.arrived += 1;
        self.0.1.notify_all();
        drop(self.0.1.wait_while(state, |state| !state.open).unwrap());
    }

    fn passed(&self) {
        self.0.0.lock().unwrap().passed += 1;
        self.0.1.notify_all();
    }
}

/// A store that injects queued faults in order, each into the next call of the matching operation. Every blob write
/// counts as a call, as does opening a blob for reading. Chunk reads from shard files have a separate fault queue.
#[derive(Clone)]
pub struct FaultyStore {
    real: Arc<dyn Store>,
    state: Arc<State>,
}

/// Chooses the fault of a call from its operation and path.
pub type Chooser = Box<dyn Fn(Op, &str) -> Option<Fault> + Send + Sync>;

struct State {
    chooser: Chooser,
    faults: Mutex<VecDeque<(Op, Fault)>>,
    pieces: Mutex<VecDeque<Fault>>,
    read_only: AtomicBool,
    hidden: Mutex<Option<&'static str>>,
    inside: AtomicUsize,
    most_inside: AtomicUsize,
}

impl FaultyStore {
    pub fn new(real: Arc<dyn Store>) -> Arc<Self> {
        Self::choosing(real, Box::new(|_, _| None))
    }

    /// `chooser` is asked about every call that has no queued fault.
    pub fn choosing(real: Arc<dyn Store>, chooser: Chooser) -> Arc<Self> {
        let state = State {
            chooser,
            faults: Mutex::default(),
            pieces: Mutex::default(),
            hidden: Mutex::default(),
            read_only: AtomicBool::new(false),
            inside: AtomicUsize::new(0),
            most_inside: AtomicUsize::new(0),
        };
        Arc::new(Self {
            real,
            state: Arc::new(state),
        })
    }

    /// Queues `fault` for the next call of kind `op` that has no fault yet.
    pub fn inject(&self, op: Op, fault: Fault) {
        self.state.faults.lock().unwrap().push_back((op, fault));
    }

    /// Queues `fault` for the next chunk read from a shard file that has no fault yet.
    pub fn inject_piece(&self, fault: Fault) {
        self.state.pieces.lock().unwrap().push_back(fault);
    }

    /// Makes records whose key ends in `suffix` read as absent while they remain listed.
    pub fn hide(&self, suffix: &'static str) {
        *self.state.hidden.lock().unwrap() = Some(suffix);
    }

    /// Sets whether all writes fail as on a read-only file system.
    pub fn set_read_only(&self, yes: bool) {
        self.state.read_only.store(yes, Ordering::SeqCst);
    }

    /// The peak number of concurrent calls.
    pub fn most_inside(&self) -> usize {
        self.state.most_inside.load(Ordering::SeqCst)
    }

    fn hides(&self, key: &Key) -> bool {
        let hidden = *self.state.hidden.lock().unwrap();
        hidden.is_some_and(|suffix| key.as_str().ends_with(suffix))
    }

    fn fault_for(&self, op: Op) -> Option<Fault> {
        let mut faults = self.state.faults.lock().unwrap();
        let at = faults.iter().position(|(of, _)| *of == op)?;
        faults.remove(at).map(|(_, fault)| fault)
    }

    fn run<T>(
        &self,
        op: Op,
        path: &str,
        call: impl FnOnce(&dyn Store) -> Result<T, StoreError> + Send + 'static,
    ) -> Result<T, StoreError> {
        let fault = || {
            self.fault_for(op)
                .or_else(|| (self.state.chooser)(op, path))
        };
        self.run_with(fault, op, path, call)
    }

    fn run_with<T>(
        &self,
        fault: impl FnOnce() -> Option<Fault>,
        op: Op,
        path: &str,
        call: impl FnOnce(&dyn Store) -> Result<T, StoreError> + Send + 'static,
    ) -> Result<T, StoreError> {
        let now = self.state.inside.fetch_add(1, Ordering::SeqCst) + 1;
        self.state.most_inside.fetch_max(now, Ordering::SeqCst);
        let _leave = Leave(&self.state.inside);
        let writes = matches!(
            op,
            Op::Create | Op::Put | Op::Remove | Op::WriteBlob | Op::PublishBlob
        );
        if writes && self.state.read_only.load(Ordering::SeqCst) {
            return Err(StoreError::MountedReadOnly {
                op,
                path: path.to_owned(),
            });
        }
        let broken = || StoreError::Io {
            op,
            path: path.to_owned(),
            source: io::Error::other("injected"),
        };
        let unclear = || broken().classify_after_write_sent(op);
        match fault() {
            None | Some(Fault::Pass) => call(self.real.as_ref()),
            Some(Fault::Full) => Err(StoreError::Full {
                op,
                path: path.to_owned(),
            }),
            Some(Fault::ErrorBefore) => Err(broken()),
            Some(Fault::ErrorAfter) => {
                let _ = call(self.real.as_ref());
                Err(if writes { unclear() } else { broken() })
            }
            Some(Fault::Delay(by)) => {
                std::thread::sleep(by);
                call(self.real.as_ref())
            }
            Some(Fault::Hang(gate)) => {
                gate.pass();
                let result = call(self.real.as_ref());
                gate.passed();
                result
            }
            Some(Fault::LandsLate(gate)) => {
                let real = Arc::clone(&self.real);
                std::thread::spawn(move || {
                    gate.pass();
                    let _ = call(real.as_ref());
                    gate.passed();
                });
                Err(unclear())
            }
            Some(Fault::Panic) => panic!("injected"),
        }
    }
}

struct Leave<'a>(&'a AtomicUsize);

impl Drop for Leave<'_> {
    fn drop(&mut self) {
        self.0.fetch_sub(1, Ordering::SeqCst);
    }
}

impl Store for FaultyStore {
    fn describe(&self) -> String {
        format!("faulty {}", self.real.describe())
    }

    fn read(&self, key: &Key) -> Result<Option<Vec<u8>>, StoreError> {
        if self.hides(key) {
            return Ok(None);
        }
        let owned = key.clone();
        self.run(Op::Read, key.as_str(), move |real| real.read(&owned))
    }

    fn create(&self, key: &Key, value: &[u8]) -> Result<CreateOutcome, StoreError> {
        let (owned, value) = (key.clone(), value.to_vec());
        self.run(Op::Create, key.as_str(), move |real| {
            real.create(&owned, &value)
        })
    }

    fn put(&self, key: &Key, value: &[u8]) -> Result<(), StoreError> {
        let (owned, value) = (key.clone(), value.to_vec());
        self.run(Op::Put, key.as_str(), move |real| real.put(&owned, &value))
    }

    fn list(&self, prefix: &Prefix) -> Result<Vec<Key>, StoreError> {
        let owned = prefix.clone();
        self.run(Op::List, prefix.as_str(), move |real| real.list(&owned))
    }

    fn is_listed(&self, key: &Key) -> Result<bool, StoreError> {
        let owned = key.clone();
        self.run(Op::List, key.as_str(), move |real| real.is_listed(&owned))
    }

    fn folders(&self, prefix: &Prefix) -> Result<Vec<String>, StoreError> {
        let owned = prefix.clone();
        self.run(Op::List, prefix.as_str(), move |real| real.folders(&owned))
    }

    fn remove(&self, key: &Key) -> Result<bool, StoreError> {
        let owned = key.clone();
        self.run(Op::Remove, key.as_str(), move |real| real.remove(&owned))
    }

    fn begin(&self, key: &Key) -> Result<Box<dyn BlobWriter>, StoreError> {
        let owned = key.clone();
        let real = self.run(Op::WriteBlob, key.as_str(), move |real| real.begin(&owned))?;
        Ok(Box::new(FaultyWriter {
            real: Some(real),
            key: key.clone(),
            store: self.clone(),
        }))
    }

    fn blob(&self, key: &Key) -> Result<Option<Box<dyn BlobReader>>, StoreError> {
        let owned = key.clone();
        let real = self.run(Op::Read, key.as_str(), move |real| real.blob(&owned))?;
        Ok(real.map(|real| {
            Box::new(FaultyReader {
                size: real.size(),
                real: Some(real),
                key: key.clone(),
                store: self.clone(),
            }) as Box<dyn BlobReader>
        }))
    }

    fn piece(&self, key: &Key, offset: u64, length: usize) -> Result<Option<Vec<u8>>, StoreError> {
        let owned = key.clone();
        self.run(Op::Read, key.as_str(), move |real| {
            real.piece(&owned, offset, length)
        })
    }

    fn blobs(
        &self,
        prefix: &Prefix,
        each: &mut dyn FnMut(ListedBlob) -> ControlFlow<()>,
    ) -> Result<(), StoreError> {
        let owned = prefix.clone();
        let found = self.run(Op::List, prefix.as_str(), move |real| {
            let mut found = Vec::new();
            let collect = &mut |listed| {
                found.push(listed);
                ControlFlow::Continue(())
            };
            real.blobs(&owned, collect)?;
            Ok(found)
        })?;
        let _ = found.into_iter().try_for_each(each);
        Ok(())
    }

    fn settle(&self, key: &Key) -> Result<(), StoreError> {
        let owned = key.clone();
        self.run(Op::PublishBlob, key.as_str(), move |real| {
            real.settle(&owned)
        })
    }

    fn prune(&self, prefix: &Prefix) {
        self.real.prune(prefix);
    }

    fn remove_blob(&self, key: &Key) -> Result<bool, StoreError> {
        let owned = key.clone();
        self.run(Op::Remove, key.as_str(), move |real| {
            real.remove_blob(&owned)
        })
    }

    fn leftovers(&self, prefix: &Prefix) -> Result<Vec<UnfinishedBlob>, StoreError> {
        let owned = prefix.clone();
        self.run(Op::List, prefix.as_str(), move |real| {
            real.leftovers(&owned)
        })
    }

    fn remove_leftover(
        &self,
        leftover: &UnfinishedBlob,
        older: Duration,
    ) -> Result<bool, StoreError> {
        let owned = leftover.clone();
        self.run(Op::Remove, leftover.key.as_str(), move |real| {
            real.remove_leftover(&owned, older)
        })
    }
}

struct FaultyReader {
    size: u64,
    /// The wrapped reader, or `None` after a failed read.
    real: Option<Box<dyn BlobReader>>,
    key: Key,
    store: FaultyStore,
}

impl BlobReader for FaultyReader {
    fn size(&self) -> u64 {
        self.size
    }

    fn read(&mut self, buffer: &mut [u8]) -> Result<usize, StoreError> {
        let mut real = self.real.take().expect("read from after an error");
        let mut bytes = vec![0; buffer.len()];
        let is_shard = self.key.as_str().ends_with(".shard");
        let fault = || {
            let mut faults = self.store.state.pieces.lock().unwrap();
            is_shard.then(|| faults.pop_front()).flatten()
        };
        let read = self
            .store
            .run_with(fault, Op::Read, self.key.as_str(), move |_| {
                let length = real.read(&mut bytes)?;
                bytes.truncate(length);
                Ok((real, bytes))
            });
        let (real, bytes) = read?;
        buffer[..bytes.len()].copy_from_slice(&bytes);
        self.real = Some(real);
        Ok(bytes.len())
    }
}

struct FaultyWriter {
    /// The wrapped writer, or `None` after a failed write.
    real: Option<Box<dyn BlobWriter>>,
    key: Key,
    store: FaultyStore,
}

impl FaultyWriter {
    fn take(&mut self) -> Box<dyn BlobWriter> {
        self.real.take().expect("written to after an error")
    }
}

impl BlobWriter for FaultyWriter {
    fn write(&mut self, bytes: &[u8]) -> Result<(), StoreError> {
        let (mut real, bytes) = (self.take(), bytes.to_vec());
        let written = self.store.run(Op::WriteBlob, self.key.as_str(), move |_| {
            real.write(&bytes)?;
            Ok(real)
        });
        self.real = Some(written?);
        Ok(())
    }

    fn finish(mut self: Box<Self>) -> Result<(), StoreError> {
        let real = self.take();
        self.store
            .run(Op::PublishBlob, self.key.as_str(), move |_| real.finish())
    }
}

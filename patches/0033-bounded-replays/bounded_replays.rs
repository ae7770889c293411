//! Stops the replay of a snapshot's log to optimize segments whenever it has taken much of the free memory.

use std::sync::OnceLock;
use std::sync::atomic::AtomicBool;
use std::time::{Duration, Instant};

use common::budget::ResourceBudget;
use common::progress_tracker::new_progress_tracker;
use segment::common::operation_error::OperationResult;
use segment::types::SeqNumberType;
use shard::segment_holder::FlushMode;

use super::LocalShard;
use crate::collection_manager::optimizers::segment_optimizer::plan_optimizations;

const MEASUREMENT_INTERVAL: Duration = Duration::from_millis(20);

/// Reads the allocated bytes. Resident memory would include what the allocator keeps for reuse.
static HEAP: OnceLock<fn() -> Option<usize>> = OnceLock::new();
/// Shards replay side by side, and an optimization needs memory of its own.
static OPTIMIZING: parking_lot::Mutex<()> = parking_lot::Mutex::new(());

pub fn enable(heap: fn() -> Option<usize>) {
    HEAP.get_or_init(|| heap);
}

fn heap() -> Option<usize> {
    HEAP.get()?()
}

/// The lowest limit that a container can see.
fn memory_limit() -> usize {
    let sources = [
        ("/sys/fs/cgroup/memory.max", "", 1),
        ("/sys/fs/cgroup/memory/memory.stat", "hierarchical_memory_limit", 1),
        ("/proc/meminfo", "MemTotal:", 1024),
    ];
    let limits = sources.into_iter().filter_map(|(path, label, unit)| {
        let text = fs_err::read_to_string(path).ok()?;
        let value = text.lines().find_map(|line| line.strip_prefix(label))?;
        let number: usize = value.split_whitespace().next()?.parse().ok()?;
        number.checked_mul(unit)
    });
    limits.min().unwrap_or(usize::MAX)
}

pub(super) struct HeapWatch {
    limit: usize,
    /// The smallest heap since the last optimization.
    floor: usize,
    measured: Instant,
    /// Up to this entry, the segments mix earlier and later states.
    newest_applied: SeqNumberType,
}

impl HeapWatch {
    pub(super) fn new(shard: &LocalShard) -> Self {
        let segments = shard.segments.read();
        let newest_applied = segments.iter().map(|(_, segment)| segment.get().read().version()).max();
        Self {
            limit: memory_limit(),
            floor: heap().unwrap_or(usize::MAX),
            measured: Instant::now(),
            newest_applied: newest_applied.unwrap_or(0),
        }
    }

    pub(super) fn after_entry(&mut self, shard: &LocalShard, entry: SeqNumberType) -> OperationResult<()> {
        if entry < self.newest_applied || self.measured.elapsed() < MEASUREMENT_INTERVAL {
            return Ok(());
        }
        self.measured = Instant::now();
        let Some(used) = heap() else {
            return Ok(());
        };
        self.floor = self.floor.min(used);
        let allowance = (self.limit.saturating_sub(self.floor) / 4).max(self.limit / 64);
        if used - self.floor > allowance {
            tokio::task::block_in_place(|| optimize(shard))?;
            self.floor = heap().unwrap_or(used);
            log::info!(
                "Optimized shard {} during its replay: {} MiB of memory were in use, and now {} MiB",
                shard.path.display(),
                used >> 20,
                self.floor >> 20,
            );
        }
        Ok(())
    }
}

/// Runs the optimizations that are due, one after another. If one fails, the replay may still fit.
fn optimize(shard: &LocalShard) -> OperationResult<()> {
    let _alone = OPTIMIZING.lock();
    shard.segments.read().flush_all(FlushMode::Sync, true)?;
    let optimizers = shard.optimizers.load_full();
    let due = plan_optimizations(&shard.segments.read(), &optimizers);
    for (optimizer, inputs) in due {
        // Other shards can hold the shared budget for longer than a load may take.
        let threads = optimizer.num_indexing_threads().max(1);
        let budget = ResourceBudget::new(threads, threads);
        let Some(permit) = budget.try_acquire(0, threads) else {
            break;
        };
        let (_view, progress) = new_progress_tracker();
        let result = optimizer.optimize(
            shard.segments.clone(),
            inputs,
            uuid::Uuid::new_v4(),
            permit,
            budget,
            &AtomicBool::new(false),
            progress,
            Box::new(|| ()),
        );
        // The inputs stay in memory until a flush.
        shard.segments.read().flush_all(FlushMode::Sync, true)?;
        if let Err(error) = result {
            log::warn!("Cannot optimize shard {} during its replay: {error}", shard.path.display());
            break;
        }
    }
    Ok(())
}

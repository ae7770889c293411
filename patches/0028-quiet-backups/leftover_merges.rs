//! The only optimization of a shard whose optimizers are off: it merges the small segments that snapshots leave behind.

use std::path::Path;
use std::sync::Arc;

use parking_lot::Mutex;
use segment::common::operation_time_statistics::OperationDurationsAggregator;
use segment::entry::ReadSegmentEntry as _;
use segment::types::HnswGlobalConfig;

use crate::operations::optimization::OptimizerThresholds;
use crate::optimizers::config::SegmentOptimizerConfig;
use crate::optimizers::segment_optimizer::{OptimizationPlanner, Optimizer, SegmentOptimizer};

/// A segment with more vector data stays as it is, so a merge is short, and segments grow in number only with the data.
const SMALL_BYTES: usize = 32 << 20;
/// A merge creates a segment for new writes too, so fewer would gain nothing.
const SEGMENTS: usize = 3;

struct LeftoverMerges {
    merge: Arc<Optimizer>,
    thresholds: OptimizerThresholds,
}

pub fn instead_of(optimizers: &[Arc<Optimizer>]) -> Vec<Arc<Optimizer>> {
    let without_index = |merge: &Arc<Optimizer>| -> Arc<Optimizer> {
        let thresholds = OptimizerThresholds {
            memmap_threshold_kb: usize::MAX,
            indexing_threshold_kb: usize::MAX,
            ..*merge.threshold_config()
        };
        Arc::new(LeftoverMerges { merge: merge.clone(), thresholds })
    };
    optimizers.iter().filter(|it| it.name() == "merge").map(without_index).collect()
}

impl LeftoverMerges {
    /// Whether Qdrant's own optimizer would merge something.
    fn has_too_many_segments(&self, planner: &OptimizationPlanner) -> bool {
        let mut trial = OptimizationPlanner::new(0, planner.remaining().iter().map(|(id, segment)| (*id, *segment)));
        self.merge.plan_optimizations(&mut trial);
        trial.remaining().len() < planner.remaining().len()
    }
}

impl SegmentOptimizer for LeftoverMerges {
    fn plan_optimizations(&self, planner: &mut OptimizationPlanner) {
        let mut small = Vec::new();
        for (id, segment) in planner.remaining() {
            let segment = segment.read();
            let bytes = segment.max_available_vectors_size_in_bytes().unwrap_or(usize::MAX);
            if segment.is_appendable() && bytes < SMALL_BYTES {
                small.push((bytes, *id));
            }
        }
        small.sort_unstable();
        if small.len() >= SEGMENTS && self.has_too_many_segments(planner) {
            planner.plan(small.into_iter().take(SEGMENTS).map(|(_, id)| id).collect());
        }
    }

    fn threshold_config(&self) -> &OptimizerThresholds {
        &self.thresholds
    }

    fn name(&self) -> &'static str {
        self.merge.name()
    }

    fn segments_path(&self) -> &Path {
        self.merge.segments_path()
    }

    fn temp_path(&self) -> &Path {
        self.merge.temp_path()
    }

    fn segment_optimizer_config(&self) -> &SegmentOptimizerConfig {
        self.merge.segment_optimizer_config()
    }

    fn hnsw_global_config(&self) -> &HnswGlobalConfig {
        self.merge.hnsw_global_config()
    }

    fn get_telemetry_counter(&self) -> &Mutex<OperationDurationsAggregator> {
        self.merge.get_telemetry_counter()
    }
}

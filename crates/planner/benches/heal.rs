//! Measures the planning time for 1,000 nodes with 10,000 replicas, and for 30 nodes with many collections. The target
//! is 100 ms; `tests/repair/speed.rs` guards against regressions in CI.
#![allow(
    clippy::indexing_slicing,
    clippy::panic,
    missing_docs,
    reason = "the cluster has a known shape, and a panic only fails the benchmark"
)]

#[path = "../tests/repair/large.rs"]
mod large;

use std::hint::black_box;
use std::time::Duration;

use criterion::{Criterion, criterion_group, criterion_main};
use planner::cluster::view::ClusterView;
use planner::repair::memory::ControllerMemory;
use planner::repair::plan_repairs;
use planner::repair::settings::ControllerSettings;

/// A benchmark name and its cluster view.
type Situation = (&'static str, ClusterView);

fn after(change: impl FnOnce(&mut ClusterView)) -> ClusterView {
    let mut view = large::large();
    change(&mut view);
    view
}

fn situations() -> Vec<Situation> {
    vec![
        ("at rest", large::at_rest()),
        ("one node empty", large::large()),
        ("one node gone", after(|view| large::kill(view, 1))),
        ("100 nodes gone", after(|view| large::kill(view, 100))),
        ("unbalanced", after(large::unbalance)),
        ("scale-out, 1,000 collections", large::scaled_out(1000)),
        ("scale-out, 4,000 collections", large::scaled_out(4000)),
        (
            "every shard short and no room",
            after(|view| {
                large::kill(view, 100);
                large::starve(view);
            }),
        ),
    ]
}

fn plans(criterion: &mut Criterion) {
    let (settings, memory) = (ControllerSettings::default(), ControllerMemory::default());
    let mut group = criterion.benchmark_group("plan");
    group
        .sample_size(20)
        .warm_up_time(Duration::from_secs(1))
        .measurement_time(Duration::from_secs(5));
    for (name, view) in situations() {
        group.bench_function(name, |bencher| {
            bencher.iter(|| plan_repairs(&settings, &memory, black_box(&view)));
        });
    }
    group.finish();
}

criterion_group!(benches, plans);
criterion_main!(benches);

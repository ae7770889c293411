//! Plans on a large cluster. The tests check the plans, and the benchmark times the same ones.

use std::time::{Duration, Instant};

use planner::cluster::view::ClusterView;
use planner::repair::memory::ControllerMemory;
use planner::repair::settings::ControllerSettings;
use planner::repair::{RepairPlan, plan_repairs};

use super::large::{at_rest, kill, large, scaled_out, starve, unbalance};

type Planner = fn(&str, &ClusterView) -> RepairPlan;

fn planned(what: &str, view: &ClusterView) -> RepairPlan {
    let plan = plan_repairs(
        &ControllerSettings::default(),
        &ControllerMemory::default(),
        view,
    );
    println!("{what}: {} actions", plan.actions.len());
    plan
}

/// The target is 100 ms.
fn timed(what: &str, view: &ClusterView) -> RepairPlan {
    let began = Instant::now();
    let plan = planned(what, view);
    let took = began.elapsed();
    println!("  in {took:.1?}");
    assert!(took < Duration::from_secs(1), "{what} took {took:?}");
    plan
}

#[test]
#[ignore = "a benchmark, which needs an idle machine"]
fn bench_plans_for_large_clusters() {
    with_a_thousand_nodes(timed);
    with_many_moves(timed);
}

#[test]
fn a_plan_for_a_thousand_nodes() {
    with_a_thousand_nodes(planned);
}

#[test]
fn plans_with_many_moves_fill_every_slot() {
    with_many_moves(planned);
}

fn with_a_thousand_nodes(plan: Planner) {
    let mut view = large();
    let copies: usize = view
        .readable_collections()
        .flat_map(|(_, c)| c.shards.values())
        .map(|s| s.replicas.len())
        .sum();
    assert!(copies >= 10_000, "{copies}");
    plan("one node empty, the rest even", &view);

    assert_eq!(plan("converged", &at_rest()).actions, []);

    let mut crowded = view.clone();
    unbalance(&mut crowded);
    assert_ne!(plan("unbalanced", &crowded).actions, []);

    kill(&mut view, 1);
    plan("one node dead", &view);
    kill(&mut view, 100);
    plan("a hundred nodes dead", &view);

    starve(&mut view);
    let plan = plan("every shard under-replicated, all disks full", &view);
    assert_eq!(plan.actions, []);
}

fn with_many_moves(plan: Planner) {
    for collections in [1000, 4000] {
        let mut view = scaled_out(collections);
        let mut moves = 0;
        loop {
            let plan = plan(&format!("{collections} collections, {moves} moves"), &view);
            if plan.actions.is_empty() {
                break;
            }
            moves += plan.actions.len();
            plan.actions
                .iter()
                .for_each(|it| view.apply_planned(&it.action));
        }
        // Fifteen sources and fifteen targets take part in up to 16 transfers each.
        assert!((200..=240).contains(&moves), "{moves}");
    }
}

//! Guards in CI against slow planning on a large cluster.

use std::time::{Duration, Instant};

use planner::cluster::view::ClusterView;
use planner::repair::memory::ControllerMemory;
use planner::repair::settings::ControllerSettings;
use planner::repair::{RepairPlan, plan_repairs};

use super::large::{at_rest, kill, large, scaled_out, starve, unbalance};

fn timed(what: &str, view: &ClusterView) -> RepairPlan {
    let (settings, memory) = (ControllerSettings::default(), ControllerMemory::default());
    let mut fastest = Duration::MAX;
    let mut made = None;
    for _ in 0..3 {
        let began = Instant::now();
        made = Some(plan_repairs(&settings, &memory, view));
        fastest = fastest.min(began.elapsed());
    }
    let plan = made.unwrap();
    let action = plan.actions.first().map(ToString::to_string);
    println!(
        "{what}: {fastest:.1?}, {}",
        action.as_deref().unwrap_or("nothing to do")
    );
    // The target is 100 ms. The limit allows for a slow machine that runs other tests at the same time.
    assert!(fastest < Duration::from_secs(1), "{what} took {fastest:?}");
    plan
}

#[test]
fn a_plan_for_a_thousand_nodes() {
    let mut view = large();
    let copies: usize = view
        .readable_collections()
        .flat_map(|(_, c)| c.shards.values())
        .map(|s| s.replicas.len())
        .sum();
    assert!(copies >= 10_000, "{copies}");
    timed("one node empty, the rest even", &view);

    assert_eq!(timed("converged", &at_rest()).actions, []);

    let mut crowded = view.clone();
    unbalance(&mut crowded);
    assert_ne!(timed("unbalanced", &crowded).actions, []);

    kill(&mut view, 1);
    timed("one node dead", &view);
    kill(&mut view, 100);
    timed("a hundred nodes dead", &view);

    starve(&mut view);
    let plan = timed("every shard under-replicated, all disks full", &view);
    assert_eq!(plan.actions, []);
}

#[test]
fn plans_with_many_moves_fill_every_slot_in_time() {
    for collections in [1000, 4000] {
        let mut view = scaled_out(collections);
        let mut moves = 0;
        loop {
            let plan = timed(&format!("{collections} collections, {moves} moves"), &view);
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

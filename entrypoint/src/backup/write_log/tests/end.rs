//! How far the log goes in Raft's log.

use planner::ids::TaskId;
use planner::observation::LogPosition;

use super::Task;
use crate::backup::tests::sample;
use crate::backup::write_log::end::log_end;

#[tokio::test]
async fn a_task_that_ships_on_does_not_hide_how_far_the_others_had_come() {
    let mut survivor = Task::new();
    let mut other = Task::of_peer(8, tempfile::tempdir().unwrap(), survivor.store.clone());
    for (task, index, quarters) in [(&mut other, 7, 1), (&mut survivor, 5, 4)] {
        task.commit(index);
        for _ in 0..quarters {
            task.now += 900_000;
            task.poll();
        }
    }
    let ours = sample::manifest().provenance.generation;
    let mut another = ours.clone();
    another.claim_token = "another".into();
    for (generation, index, end) in [(&ours, 5, 7), (&ours, 7, 7), (&another, 5, 5)] {
        let own = LogPosition {
            generation: generation.clone(),
            index,
        };
        let found = log_end(&survivor.store, &TaskId::from("survivor"), own).await;
        assert_eq!(found.unwrap().index, end);
    }
}

//! Stopping a task: scale-in protection while it holds data, the hand-over of its replicas, and the final backup.

pub mod drained_task;
pub mod final_backup;
pub mod hand_over;
pub mod protection;

//! Tests restores against a backup store on a real directory.

pub(crate) mod accepting_loss;
mod job_end;
mod other_store;
mod serving_files;
mod stalled_recovery;

//! Tests restores against a backup store on a real directory.

pub(crate) mod accepting_loss;
mod other_store;
mod serving_files;
mod stalled_recovery;

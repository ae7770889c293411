//! Creating a backup: the plan, the manifest, and whether to finish or abort an unfinished backup.

pub mod beside_restore;
pub mod manifest;
pub mod plan;
pub mod resume;

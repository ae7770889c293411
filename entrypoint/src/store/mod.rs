//! The records that tasks share, and async access to a backend of the crate [`store`].
//!
//! A call on a hard NFS mount can hang forever, so async code must go through [`StoreHandle`], or
//! [`crate::backup::BackupStore`] for large files.

pub(crate) mod authority;
pub(crate) mod blocking;
mod handle;
mod open;
pub(crate) mod records;
#[cfg(test)]
pub(crate) mod testing;

pub(crate) use blocking::HungCall;
pub(crate) use handle::{StoreHandle, WriteState};
pub(crate) use open::{open, open_read_only};
pub(crate) use store::*;

//! Rules that hold for every kind of store: what a write achieved is read back, and sizes are bounded.

use super::{Op, StoreError};

/// What is stored after an attempt to create something exclusively; the caller tells whether that is its own. The
/// result of the attempt only explains why nothing is there: over NFS and HTTP an error may hide a success.
pub(crate) fn decide<T>(
    op: Op,
    place: &str,
    attempt: Result<(), StoreError>,
    seen: Result<Option<T>, StoreError>,
) -> Result<T, StoreError> {
    seen.map_err(|error| error.unclear(op, place))?
        .ok_or_else(|| {
            let vanished = || StoreError::Vanished { path: place.into() };
            attempt.err().unwrap_or_else(vanished).after_sending(op)
        })
}

pub(crate) fn fits(place: &str, size: u64, limit: usize) -> Result<(), StoreError> {
    let limit = limit as u64;
    if size > limit {
        let path = place.into();
        return Err(StoreError::TooLarge { path, size, limit });
    }
    Ok(())
}

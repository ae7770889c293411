//! Rules shared by all store backends: writes are verified by reading them back, and sizes are bounded.

use super::{Op, StoreError};

/// Returns the value that was read back after an exclusive create; the caller checks whether it wrote that value.
/// `attempt` is used only to explain a missing value, because over NFS and HTTP a write can succeed and still report
/// an error.
pub(crate) fn stored_value_after_create<T>(
    op: Op,
    place: &str,
    attempt: Result<(), StoreError>,
    seen: Result<Option<T>, StoreError>,
) -> Result<T, StoreError> {
    seen.map_err(|error| error.into_outcome_unknown(op, place))?
        .ok_or_else(|| {
            let vanished = || StoreError::MissingAfterCreate { path: place.into() };
            attempt
                .err()
                .unwrap_or_else(vanished)
                .classify_after_write_sent(op)
        })
}

pub fn check_size(place: &str, size: u64, limit: usize) -> Result<(), StoreError> {
    let limit = limit as u64;
    if size > limit {
        let path = place.into();
        return Err(StoreError::TooLarge { path, size, limit });
    }
    Ok(())
}

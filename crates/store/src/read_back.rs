//! Rules shared by all store backends: writes are verified by reading them back, and sizes are bounded.

use super::{Key, Op, Store, StoreError};

/// The maximum size of one read, which is the largest NFS request (`rsize`). Without read-ahead each read is a round
/// trip, so smaller reads would make reading a pack back the slowest part of its upload.
const BUFFER: usize = 1024 * 1024;

pub(crate) enum Comparison {
    Equal,
    Differs { found: u64 },
}

/// Passes a blob's bytes to `each`. Returns `false` if it does not exist.
pub(crate) fn stream(
    store: &(impl Store + ?Sized),
    key: &Key,
    mut each: impl FnMut(&[u8]),
) -> Result<bool, StoreError> {
    let Some(mut reader) = store.blob(key)? else {
        return Ok(false);
    };
    // The buffer is never empty, so that the reader can detect data beyond the expected size.
    let size = usize::try_from(reader.size()).unwrap_or(BUFFER);
    let mut buffer = vec![0; size.clamp(1, BUFFER)];
    loop {
        match reader.read(&mut buffer)? {
            0 => return Ok(true),
            length => each(buffer.get(..length).unwrap_or_default()),
        }
    }
}

/// Compares a blob with `bytes`. Returns `None` if it does not exist.
pub(crate) fn compare(
    store: &(impl Store + ?Sized),
    key: &Key,
    bytes: &[u8],
) -> Result<Option<Comparison>, StoreError> {
    let (mut unread, mut found) = (Some(bytes), 0);
    let exists = stream(store, key, |read| {
        unread = unread.and_then(|unread| unread.strip_prefix(read));
        found += read.len() as u64;
    })?;
    Ok(exists.then_some(match unread {
        Some([]) => Comparison::Equal,
        _ => Comparison::Differs { found },
    }))
}

/// Writes a blob, and verifies it by reading it back.
pub(crate) fn write_and_compare(
    store: &(impl Store + ?Sized),
    key: &Key,
    bytes: &[u8],
) -> Result<(), StoreError> {
    let mut writer = store.begin(key)?;
    writer.write(bytes)?;
    writer.finish()?;
    let (path, size) = (key.to_string(), bytes.len() as u64);
    match compare(store, key, bytes)? {
        None => Err(StoreError::MissingAfterCreate { path }),
        Some(Comparison::Equal) => Ok(()),
        Some(Comparison::Differs { found }) => {
            Err(StoreError::BlobSizeMismatch { path, size, found })
        }
    }
}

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

//! Reads and writes large records of a backup.

use crate::store::{CreateOutcome, Key, Op, Store, StoreError, check_size, read_and_checksum};

/// The maximum size of a record, for writing and reading. It bounds the memory use of PID 1. A plan needs a few
/// kilobytes per collection, mostly for the collection's configuration.
pub(super) const MAX_BLOB_BYTES: usize = 16 * 1024 * 1024;

/// Reads a record, or returns `None` if the store confirms that it does not exist.
pub(super) fn load(store: &dyn Store, key: &Key) -> Result<Option<Vec<u8>>, StoreError> {
    let Some(mut reader) = store.blob(key)? else {
        return Ok(None);
    };
    // The reader never returns more bytes than its reported size.
    check_size(key.as_str(), reader.size(), MAX_BLOB_BYTES)?;
    let mut bytes = Vec::new();
    read_and_checksum(reader.as_mut(), |part| {
        bytes.extend_from_slice(part);
        Ok::<_, StoreError>(())
    })?;
    Ok(Some(bytes))
}

/// Creates a record unless it exists. After a conflict or an ambiguous error, the record is read back to see whose
/// write succeeded. [`CreateOutcome::OursStored`] is returned only once the record is durable, even if an earlier attempt wrote it.
pub(super) fn create(
    store: &dyn Store,
    key: &Key,
    bytes: &[u8],
) -> Result<CreateOutcome, StoreError> {
    check_size(key.as_str(), bytes.len() as u64, MAX_BLOB_BYTES)?;
    let Err(failed) = write(store, key, bytes) else {
        return Ok(CreateOutcome::OursStored);
    };
    let taken = matches!(failed, StoreError::AlreadyExists { .. });
    if !taken && !failed.may_have_succeeded() {
        return Err(failed);
    }
    let unclear = |error: StoreError| error.into_outcome_unknown(Op::Create, key.as_str());
    match load(store, key) {
        Ok(Some(seen)) if seen == bytes => {
            store.settle(key).map_err(unclear)?;
            Ok(CreateOutcome::OursStored)
        }
        Ok(Some(seen)) => Ok(CreateOutcome::OtherExists(seen)),
        // The write failed because the record existed, but the record has disappeared since.
        Ok(None) if taken => Err(StoreError::MissingAfterCreate {
            path: key.to_string(),
        }),
        // The write may still take effect later.
        Ok(None) => Err(failed),
        // The existing record is from another writer or an earlier attempt. A retry will show which.
        Err(error) if taken => Err(error),
        Err(error) => Err(unclear(error)),
    }
}

fn write(store: &dyn Store, key: &Key, bytes: &[u8]) -> Result<(), StoreError> {
    let mut writer = store.begin(key)?;
    writer.write(bytes)?;
    writer.finish()?;
    Ok(())
}

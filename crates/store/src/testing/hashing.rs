//! Lets a test compare what it has written with what it reads, without holding either in memory.

use crate::{BlobWriter, StoreError, StoredBlob, StreamDigest};

/// A [`BlobWriter`] for a blob whose checksum is recorded.
pub(crate) struct HashingWriter {
    writer: Box<dyn BlobWriter>,
    sum: StreamDigest,
}

impl HashingWriter {
    pub(crate) fn new(writer: Box<dyn BlobWriter>) -> Self {
        let sum = StreamDigest::default();
        Self { writer, sum }
    }

    /// As [`BlobWriter::write`].
    pub(crate) fn write(&mut self, bytes: &[u8]) -> Result<(), StoreError> {
        self.sum.add(bytes);
        self.writer.write(bytes)
    }

    /// As [`BlobWriter::finish`].
    pub(crate) fn finish(self) -> Result<StoredBlob, StoreError> {
        self.writer.finish()?;
        Ok(self.sum.finish())
    }
}

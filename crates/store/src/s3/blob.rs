//! Blobs in the S3 store. One that is streamed is written as a multipart upload.
//!
//! Each writer puts a unique token in the object's metadata and reads it back to learn whether the object is its own
//! upload. This stays correct when responses are lost or requests are retried.
//!
//! This client cannot list the incomplete uploads of killed writers, and they are billed until removed. The bucket
//! therefore needs an `AbortIncompleteMultipartUpload` lifecycle rule.

use bytes::Bytes;
use futures::StreamExt as _;
use futures::stream::BoxStream;
use object_store::multipart::{MultipartStore as _, PartId};
use object_store::path::Path;
use object_store::{
    Attribute, Attributes, GetOptions, MultipartId, ObjectStore as _, ObjectStoreExt as _, PutMode,
    PutMultipartOptions, PutOptions, PutPayload,
};
use uuid::Uuid;

use super::error::{is_absent, is_unanswered, to_store_error};
use super::http::NetworkThread;
use super::{RETRY_DELAY, S3Store, TRIES};
use crate::read_back::Comparison;
use crate::{BlobReader, BlobWriter, Key, Op, StoreError, read_back};

/// S3 allows 10,000 parts, each at least 5 MiB except the last (S3 User Guide, "Amazon S3 multipart upload limits").
/// One part is buffered in memory, so the part size starts at 5 MiB and doubles every 2,500 parts. That allows 183 GiB
/// in total, and only blobs above 12 GiB need a buffer larger than 5 MiB.
const PARTS: usize = 10_000;
const PART: usize = 5 * 1024 * 1024;
const QUARTER: usize = PARTS / 4;

/// The object metadata key that holds the writer's token.
const WRITER: &str = "entrypoint-writer";

impl S3Store {
    pub(super) fn upload(&self, key: &Key) -> Result<Box<dyn BlobWriter>, StoreError> {
        let path = self.path(key.as_str());
        let place = self.place(key.as_str());
        if let Some(other) =
            self.network
                .block_on(head_writer(self, &path, Op::WriteBlob, &place))?
        {
            tracing::debug!("{place} already exists (writer and size: {other:?})");
            return Err(StoreError::AlreadyExists { path: place });
        }
        Ok(Box::new(Upload {
            store: self.clone(),
            path,
            place,
            token: Uuid::new_v4().simple().to_string(),
            id: None,
            parts: Vec::new(),
            buffer: Vec::new(),
            size: 0,
            broken: false,
        }))
    }

    /// Creates a blob with one conditional request. S3 checks its SHA-256, so it is read back only if that request fails,
    /// which its own repetition after a lost response does.
    pub(super) fn put_blob(&self, key: &Key, bytes: Bytes) -> Result<(), StoreError> {
        const OP: Op = Op::PublishBlob;
        let (path, place) = (self.path(key.as_str()), self.place(key.as_str()));
        let put = self.put_if_absent(&path, bytes.clone().into(), Attributes::new());
        let Err(error) = self.network.block_on(put) else {
            return Ok(());
        };
        let sent = Err(to_store_error(OP, place.clone(), error));
        let seen = read_back::compare(self, key, &bytes);
        match read_back::stored_value_after_create(OP, &place, sent, seen)? {
            Comparison::Equal => Ok(()),
            Comparison::Differs { .. } => Err(StoreError::AlreadyExists { path: place }),
        }
    }

    /// Sends a conditional PUT, and repeats it if it gets no response, which the client does only for idempotent
    /// requests. A repetition fails if an earlier attempt has succeeded, so the caller reads the object back.
    async fn put_if_absent(
        &self,
        path: &Path,
        payload: PutPayload,
        attributes: Attributes,
    ) -> object_store::Result<()> {
        let options = PutOptions {
            mode: PutMode::Create,
            attributes,
            ..PutOptions::default()
        };
        let send = || self.s3.put_opts(path, payload.clone(), options.clone());
        let unanswered = match send().await {
            Err(error) if is_unanswered(&error) => error,
            answered => return answered.map(drop),
        };
        for tried in 1..TRIES {
            tracing::debug!("Repeating the upload of {path}: {unanswered}");
            tokio::time::sleep(RETRY_DELAY * tried).await;
            match send().await {
                Ok(_) => return Ok(()),
                Err(error) if is_unanswered(&error) => {}
                Err(_) => break,
            }
        }
        // Even after a refusal, the first attempt may still take effect.
        Err(unanswered)
    }

    pub(super) fn download(&self, key: &Key) -> Result<Option<Box<dyn BlobReader>>, StoreError> {
        let place = self.place(key.as_str());
        let found = match self.network.block_on(self.s3.get(&self.path(key.as_str()))) {
            Ok(found) => found,
            Err(error) if is_absent(&error) => return Ok(None),
            Err(error) => return Err(to_store_error(Op::Read, place, error)),
        };
        Ok(Some(Box::new(Download {
            place,
            size: found.meta.size,
            read: 0,
            rest: Bytes::new(),
            pieces: found.into_stream(),
            network: self.network.clone(),
        })))
    }
}

/// Returns the object's writer token and size, if it exists. The token is empty if another program wrote the object.
async fn head_writer(
    store: &S3Store,
    path: &Path,
    op: Op,
    place: &str,
) -> Result<Option<(String, u64)>, StoreError> {
    match store
        .s3
        .get_opts(path, GetOptions::new().with_head(true))
        .await
    {
        Ok(found) => {
            let writer = found.attributes.get(&Attribute::Metadata(WRITER.into()));
            let writer = writer.map(|writer| writer.as_ref().to_owned());
            Ok(Some((writer.unwrap_or_default(), found.meta.size)))
        }
        Err(error) if is_absent(&error) => Ok(None),
        Err(error) => Err(to_store_error(op, place.to_owned(), error)),
    }
}

struct Upload {
    store: S3Store,
    path: Path,
    place: String,
    token: String,
    /// The multipart upload, started once there is more than one part. It must be completed or aborted.
    id: Option<MultipartId>,
    parts: Vec<PartId>,
    buffer: Vec<u8>,
    size: u64,
    broken: bool,
}

impl Upload {
    fn attributes(&self) -> Attributes {
        let writer = Attribute::Metadata(WRITER.into());
        Attributes::from_iter([(writer, self.token.clone())])
    }

    /// Size of the next part.
    fn part(&self) -> usize {
        PART << (self.parts.len() / QUARTER).min(3)
    }

    /// Uploads the buffer as the next part.
    fn send(&mut self, op: Op) -> Result<(), StoreError> {
        if self.parts.len() >= PARTS {
            return Err(StoreError::BlobTooLarge {
                path: self.place.clone(),
                limit: (QUARTER * (1 + 2 + 4 + 8) * PART) as u64,
            });
        }
        let payload = PutPayload::from(std::mem::take(&mut self.buffer));
        let (s3, path) = (&self.store.s3, &self.path);
        let fail = |e| to_store_error(op, self.place.clone(), e);
        let id = match &self.id {
            Some(id) => id,
            None => {
                let options = PutMultipartOptions::from(self.attributes());
                let id = self
                    .store
                    .network
                    .block_on(s3.create_multipart_opts(path, options))
                    .map_err(fail)?;
                self.id.insert(id)
            }
        };
        let part = self
            .store
            .network
            .block_on(s3.put_part(path, id, self.parts.len(), payload))
            .map_err(fail)?;
        self.parts.push(part);
        Ok(())
    }

    fn fill(&mut self, mut bytes: &[u8]) -> Result<(), StoreError> {
        while !bytes.is_empty() {
            if self.buffer.len() >= self.part() {
                self.send(Op::WriteBlob)?;
            }
            let size = self.part();
            let capacity = size.saturating_sub(self.buffer.len()).min(bytes.len());
            let (now, later) = bytes.split_at_checked(capacity).unwrap_or((bytes, &[]));
            self.buffer.reserve_exact(size - self.buffer.len());
            self.buffer.extend_from_slice(now);
            bytes = later;
        }
        Ok(())
    }

    /// Tries to publish the object. The caller determines the outcome by reading it back.
    fn publish(&mut self) -> Result<(), StoreError> {
        const OP: Op = Op::PublishBlob;
        if self.id.is_some() && !self.buffer.is_empty() {
            self.send(OP)?;
        }
        let (s3, path) = (&self.store.s3, &self.path);
        let Some(id) = &self.id else {
            let payload = PutPayload::from(std::mem::take(&mut self.buffer));
            let put = self.store.put_if_absent(path, payload, self.attributes());
            let sent = self.store.network.block_on(put);
            return sent.map_err(|e| to_store_error(OP, self.place.clone(), e));
        };
        // Check that the key is unused, because some S3-compatible servers ignore our If-None-Match header.
        if self
            .store
            .network
            .block_on(head_writer(&self.store, path, OP, &self.place))?
            .is_some()
        {
            return Ok(());
        }
        let parts = std::mem::take(&mut self.parts);
        let sent = self
            .store
            .network
            .block_on(s3.complete_multipart(path, id, parts));
        sent.map(drop)
            .map_err(|e| to_store_error(OP, self.place.clone(), e))
    }
}

impl BlobWriter for Upload {
    fn write(&mut self, bytes: &[u8]) -> Result<(), StoreError> {
        self.usable(Op::WriteBlob)?;
        // `broken` stays set if `fill` fails, so that the writer cannot be used again.
        self.broken = true;
        self.fill(bytes)?;
        self.size += bytes.len() as u64;
        self.broken = false;
        Ok(())
    }

    fn finish(mut self: Box<Self>) -> Result<(), StoreError> {
        const OP: Op = Op::PublishBlob;
        self.usable(OP)?;
        let published = self.publish();
        let place = self.place.clone();
        let seen = self
            .store
            .network
            .block_on(head_writer(&self.store, &self.path, OP, &place));
        let (writer, found) = read_back::stored_value_after_create(OP, &place, published, seen)?;
        if writer != self.token {
            return Err(StoreError::AlreadyExists { path: place });
        }
        // The upload is complete, so `drop` must not abort it.
        self.id = None;
        if found != self.size {
            return Err(StoreError::BlobSizeMismatch {
                path: place,
                size: self.size,
                found,
            });
        }
        Ok(())
    }
}

impl Upload {
    fn usable(&self, op: Op) -> Result<(), StoreError> {
        if self.broken {
            let error = std::io::Error::other("an earlier write to this file failed");
            return Err(StoreError::from_os_error(op, &self.place, error));
        }
        Ok(())
    }
}

impl Drop for Upload {
    fn drop(&mut self) {
        let Some(id) = self.id.take() else { return };
        let (s3, path) = (self.store.s3.clone(), self.path.clone());
        // If the abort fails, the bucket's lifecycle rule removes the upload.
        self.store.network.block_on_from_any_thread(async move {
            if let Err(error) = s3.abort_multipart(&path, &id).await {
                tracing::debug!("Cannot abort the multipart upload of {path}: {error}");
            }
        });
    }
}

struct Download {
    place: String,
    size: u64,
    read: u64,
    rest: Bytes,
    pieces: BoxStream<'static, object_store::Result<Bytes>>,
    network: NetworkThread,
}

impl BlobReader for Download {
    fn size(&self) -> u64 {
        self.size
    }

    fn read(&mut self, buffer: &mut [u8]) -> Result<usize, StoreError> {
        let fail = |e| to_store_error(Op::Read, self.place.clone(), e);
        while self.rest.is_empty() {
            match self.network.block_on(self.pieces.next()) {
                Some(piece) => self.rest = piece.map_err(fail)?,
                None if self.read == self.size => return Ok(0),
                None => return Err(self.incomplete()),
            }
        }
        let length = self.rest.len().min(buffer.len());
        let piece = self.rest.split_to(length);
        if let Some(capacity) = buffer.get_mut(..length) {
            capacity.copy_from_slice(&piece);
        }
        self.read += length as u64;
        if self.read > self.size {
            return Err(self.incomplete());
        }
        Ok(length)
    }
}

impl Download {
    fn incomplete(&self) -> StoreError {
        StoreError::BlobSizeMismatch {
            path: self.place.clone(),
            size: self.size,
            found: self.read,
        }
    }
}

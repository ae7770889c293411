//! A store backed by a prefix of an S3 bucket.
//!
//! Exclusive creation uses `If-None-Match: *` (Amazon S3 User Guide, "Conditional writes"). S3 is strongly consistent
//! (same guide, "Amazon S3 data consistency model"), so reading a key back determines the outcome of a write, as in
//! the directory store. Credentials come from the task role or the standard AWS environment variables.
//!
//! The task role needs `s3:GetObject`, `s3:PutObject`, `s3:DeleteObject` and `s3:AbortMultipartUpload` under the
//! prefix. It also needs `s3:ListBucket`, without which S3 returns 403 instead of 404 for a missing object.

mod blob;
mod error;
mod http;
#[cfg(test)]
mod retry_tests;
#[cfg(test)]
mod tests;

use std::collections::BTreeSet;
use std::ops::ControlFlow;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use futures::TryStreamExt as _;
use object_store::aws::{AmazonS3, AmazonS3Builder, AmazonS3ConfigKey, Checksum};
use object_store::list::{PaginatedListOptions, PaginatedListStore as _};
use object_store::path::Path;
use object_store::{
    BackoffConfig, ObjectMeta, ObjectStore as _, ObjectStoreExt as _, PutMode, PutOptions,
    PutPayload, RetryConfig,
};
use uuid::Uuid;

use self::error::{is_absent, is_range_past_end, to_store_error};
use self::http::NetworkThread;
use super::read_back::{self, check_size};
use super::{
    BlobReader, BlobWriter, CreateOutcome, Key, ListedBlob, MAX_LISTED_FOLDERS, MAX_LISTED_KEYS,
    MAX_RECORD_BYTES, Op, Prefix, Store, StoreError, UnfinishedBlob,
};
use crate::key::is_valid_segment;

/// The maximum number of attempts when a create gets no response, or is rejected although the key does not exist. S3
/// returns 409 if another request for the key is in flight, and expects a retry (Amazon S3 User Guide, "Conditional
/// writes").
const TRIES: u32 = 4;
/// The delay before the second attempt. It grows by this much with each later one.
const RETRY_DELAY: Duration = Duration::from_millis(50);

/// The maximum number of objects scanned by one listing of records, including unrelated objects.
const MAX_OBJECTS: usize = 4 * MAX_LISTED_KEYS;

/// How long a blob transfer may stall. It is long, because S3 can take minutes to complete a multipart upload.
const BLOB_TIMEOUT: Duration = Duration::from_secs(120);

/// The prefix of the temporary objects that test the server's support for conditional writes.
const PROBES: &str = ".probe";

/// A prefix in a bucket that holds one object for each key.
#[derive(Debug, Clone)]
pub struct S3Store {
    s3: AmazonS3,
    network: NetworkThread,
    bucket: String,
    root: Prefix,
    /// Set once the server has been verified to reject a second create of the same key.
    exclusive: Arc<OnceLock<()>>,
}

impl S3Store {
    /// Creates the client without sending a request, so it is safe to call from async code. Region, endpoint and
    /// credentials are taken from the standard `AWS_*` entries of `variables`, including those that ECS sets for a task
    /// role.
    ///
    /// # Errors
    /// [`StoreError::InvalidS3Settings`] if the variables are invalid or inconsistent.
    pub fn new(
        bucket: &str,
        root: Prefix,
        variables: impl IntoIterator<Item = (String, String)>,
    ) -> Result<Self, StoreError> {
        let retries = RetryConfig {
            backoff: BackoffConfig {
                init_backoff: Duration::from_millis(100),
                max_backoff: Duration::from_secs(3),
                ..BackoffConfig::default()
            },
            max_retries: 4,
            retry_timeout: Duration::from_secs(30),
        };
        let builder = AmazonS3Builder::new()
            .with_http_connector(http::Connector)
            .with_retry(retries)
            // Objects are only ever deleted one at a time, so the bulk API is not needed.
            .with_config(AmazonS3ConfigKey::DisableBulkDelete, "true")
            // A bucket with Object Lock rejects uploads that have no checksum.
            .with_checksum_algorithm(Checksum::SHA256);
        let builder = variables
            .into_iter()
            .filter(|(name, _)| name.starts_with("AWS_"))
            .filter_map(|(name, value)| Some((name.to_ascii_lowercase().parse().ok()?, value)))
            .fold(builder, |builder, (name, value)| {
                builder.with_config(name, value)
            });
        let place = format!("s3://{bucket}/{}", root.as_str());
        let s3 = builder.with_bucket_name(bucket).build().map_err(|source| {
            StoreError::InvalidS3Settings {
                place,
                source: Box::new(source),
            }
        })?;
        Ok(Self {
            s3,
            network: NetworkThread::start()
                .map_err(|source| StoreError::ThreadSpawnFailed { source })?,
            bucket: bucket.to_owned(),
            root,
            exclusive: Arc::default(),
        })
    }

    /// Verifies, before the first create, that the server honors conditional writes. Otherwise two tasks could both
    /// win the same claim and bootstrap separate clusters.
    async fn check_conditional_writes(&self) -> Result<(), StoreError> {
        const OP: Op = Op::Create;
        if self.exclusive.get().is_some() {
            return Ok(());
        }
        // The leading dot makes this an invalid key, so it never appears in listings.
        let below = format!("{PROBES}/{}", Uuid::new_v4().simple());
        let (path, place) = (self.path(&below), self.place(&below));
        let fail = |e| to_store_error(OP, place.clone(), e);
        let create = || {
            let options = PutOptions::from(PutMode::Create);
            self.s3
                .put_opts(&path, PutPayload::from_static(b"x"), options)
        };
        create().await.map_err(fail)?;
        let again = create().await;
        let removed = self.s3.delete(&path).await;
        match again {
            Err(object_store::Error::AlreadyExists { .. }) => {}
            Ok(_) => return Err(StoreError::ConditionalWriteIgnored { path: place }),
            Err(error) => return Err(fail(error)),
        }
        // Report a missing delete permission now, before much data has accumulated.
        removed.map_err(|e| to_store_error(Op::Remove, place.clone(), e))?;
        // A concurrent check may have set `exclusive` already, which is fine.
        let _ = self.exclusive.set(());
        Ok(())
    }

    fn path(&self, below: &str) -> Path {
        Path::from(format!("{}/{below}", self.root.as_str()))
    }

    fn place(&self, below: &str) -> String {
        format!("s3://{}/{}", self.bucket, self.path(below))
    }

    /// The key of an S3 object relative to the store root, or `None` if the object's name is not a valid key there.
    fn key_of(&self, object: &ObjectMeta) -> Option<Key> {
        let path = object.location.as_ref();
        let below = match self.root.as_str() {
            "" => path,
            root => path.strip_prefix(root)?.strip_prefix('/')?,
        };
        Key::new(below).ok()
    }

    /// Reads the value of `key`, checking the record size limit before downloading it.
    async fn load(&self, op: Op, key: &Key) -> Result<Option<Vec<u8>>, StoreError> {
        let place = || self.place(key.as_str());
        let found = match self.s3.get(&self.path(key.as_str())).await {
            Ok(found) => found,
            Err(error) if is_absent(&error) => return Ok(None),
            Err(error) => return Err(to_store_error(op, place(), error)),
        };
        check_size(&place(), found.meta.size, MAX_RECORD_BYTES)?;
        let value = found
            .bytes()
            .await
            .map_err(|e| to_store_error(op, place(), e))?;
        check_size(&place(), value.len() as u64, MAX_RECORD_BYTES)?;
        Ok(Some(value.into()))
    }

    async fn objects(
        &self,
        prefix: &Prefix,
        each: &mut dyn FnMut(ObjectMeta) -> Result<ControlFlow<()>, StoreError>,
    ) -> Result<(), StoreError> {
        let path = self.path(prefix.as_str());
        let mut objects = self.s3.list(Some(&path));
        let fail = |e| to_store_error(Op::List, self.place(prefix.as_str()), e);
        while let Some(object) = objects.try_next().await.map_err(fail)? {
            if each(object)?.is_break() {
                break;
            }
        }
        Ok(())
    }
}

impl Store for S3Store {
    fn describe(&self) -> String {
        format!("s3://{}/{}", self.bucket, self.root.as_str())
    }

    fn read(&self, key: &Key) -> Result<Option<Vec<u8>>, StoreError> {
        self.network.block_on(self.load(Op::Read, key))
    }

    fn create(&self, key: &Key, value: &[u8]) -> Result<CreateOutcome, StoreError> {
        const OP: Op = Op::Create;
        let place = self.place(key.as_str());
        check_size(&place, value.len() as u64, MAX_RECORD_BYTES)?;
        self.network.block_on(async {
            if let Some(seen) = self.load(OP, key).await? {
                return create_outcome(&place, value, Ok(()), Ok(Some(seen)));
            }
            self.check_conditional_writes().await?;
            let mut tried = 1;
            loop {
                let options = PutOptions::from(PutMode::Create);
                let sent = self
                    .s3
                    .put_opts(&self.path(key.as_str()), value.to_vec().into(), options)
                    .await;
                let refused = matches!(sent, Err(object_store::Error::AlreadyExists { .. }));
                let seen = self.load(OP, key).await;
                if refused && matches!(seen, Ok(None)) && tried < TRIES {
                    tokio::time::sleep(RETRY_DELAY * tried).await;
                    tried += 1;
                    continue;
                }
                let sent = sent
                    .map(drop)
                    .map_err(|e| to_store_error(OP, place.clone(), e));
                return create_outcome(&place, value, sent, seen);
            }
        })
    }

    fn put(&self, key: &Key, value: &[u8]) -> Result<(), StoreError> {
        const OP: Op = Op::Put;
        let place = self.place(key.as_str());
        check_size(&place, value.len() as u64, MAX_RECORD_BYTES)?;
        self.network.block_on(async {
            let path = self.path(key.as_str());
            match self.s3.put(&path, value.to_vec().into()).await {
                Ok(_) => Ok(()),
                Err(error) => match self.load(OP, key).await {
                    Ok(Some(seen)) if seen == value => Ok(()),
                    _ => Err(to_store_error(OP, place, error).classify_after_write_sent(OP)),
                },
            }
        })
    }

    fn list(&self, prefix: &Prefix) -> Result<Vec<Key>, StoreError> {
        let mut keys = Vec::new();
        let mut seen = 0;
        self.network.block_on(self.objects(prefix, &mut |object| {
            seen += 1;
            keys.extend(self.key_of(&object));
            if keys.len() > MAX_LISTED_KEYS || seen > MAX_OBJECTS {
                return Err(StoreError::ListingTooLong {
                    path: self.place(prefix.as_str()),
                });
            }
            Ok(ControlFlow::Continue(()))
        }))?;
        keys.sort();
        Ok(keys)
    }

    fn is_listed(&self, key: &Key) -> Result<bool, StoreError> {
        let path = self.path(key.as_str());
        // The key itself sorts first among all names that start with it, so one result is enough.
        let options = PaginatedListOptions {
            max_keys: Some(1),
            ..PaginatedListOptions::default()
        };
        let page = self
            .network
            .block_on(self.s3.list_paginated(Some(path.as_ref()), options));
        let page = page.map_err(|e| to_store_error(Op::List, self.place(key.as_str()), e))?;
        let mut objects = page.result.objects.iter();
        Ok(objects.any(|object| object.location == path))
    }

    fn folders(&self, prefix: &Prefix) -> Result<Vec<String>, StoreError> {
        self.network.block_on(folders(self, prefix))
    }

    /// Takes two requests, because S3 does not report whether a deleted object existed. Two concurrent removals of the
    /// same key may both return `true`.
    fn remove(&self, key: &Key) -> Result<bool, StoreError> {
        const OP: Op = Op::Remove;
        let path = self.path(key.as_str());
        let fail = |e| to_store_error(OP, self.place(key.as_str()), e);
        self.network.block_on(async {
            match self.s3.head(&path).await {
                Ok(_) => {}
                Err(error) if is_absent(&error) => return Ok(false),
                Err(error) => return Err(fail(error)),
            }
            match self.s3.delete(&path).await {
                Ok(()) => Ok(true),
                Err(error) if is_absent(&error) => Ok(false),
                Err(error) => Err(fail(error).classify_after_write_sent(OP)),
            }
        })
    }

    fn blob_timeout(&self) -> Duration {
        BLOB_TIMEOUT
    }

    fn begin(&self, key: &Key) -> Result<Box<dyn BlobWriter>, StoreError> {
        self.upload(key)
    }

    fn create_blob(&self, key: &Key, bytes: Vec<u8>) -> Result<(), StoreError> {
        self.put_blob(key, bytes.into())
    }

    fn blob(&self, key: &Key) -> Result<Option<Box<dyn BlobReader>>, StoreError> {
        self.download(key)
    }

    fn piece(&self, key: &Key, offset: u64, length: usize) -> Result<Option<Vec<u8>>, StoreError> {
        let place = self.place(key.as_str());
        let range = offset..offset.saturating_add(length as u64);
        match self
            .network
            .block_on(self.s3.get_range(&self.path(key.as_str()), range))
        {
            Ok(piece) if piece.len() == length => Ok(Some(piece.into())),
            Ok(_) => Ok(None),
            Err(error) if is_absent(&error) || is_range_past_end(&error) => Ok(None),
            Err(error) => Err(to_store_error(Op::Read, place, error)),
        }
    }

    fn blobs(
        &self,
        prefix: &Prefix,
        each: &mut dyn FnMut(ListedBlob) -> ControlFlow<()>,
    ) -> Result<(), StoreError> {
        self.network.block_on(self.objects(prefix, &mut |object| {
            let size = object.size;
            Ok(match self.key_of(&object) {
                Some(key) => each(ListedBlob { key, size }),
                None => ControlFlow::Continue(()),
            })
        }))
    }

    fn settle(&self, _: &Key) -> Result<(), StoreError> {
        // In S3, a visible object is already durable.
        Ok(())
    }

    fn prune(&self, _: &Prefix) {
        // S3 has no directories, only object names with slashes.
    }

    fn remove_blob(&self, key: &Key) -> Result<bool, StoreError> {
        self.remove(key)
    }

    fn leftovers(&self, _: &Prefix) -> Result<Vec<UnfinishedBlob>, StoreError> {
        Ok(Vec::new())
    }

    fn remove_leftover(&self, _: &UnfinishedBlob, _: Duration) -> Result<bool, StoreError> {
        Ok(false)
    }
}

/// Determines the outcome of an exclusive create from the stored bytes.
fn create_outcome(
    place: &str,
    value: &[u8],
    sent: Result<(), StoreError>,
    seen: Result<Option<Vec<u8>>, StoreError>,
) -> Result<CreateOutcome, StoreError> {
    let seen = read_back::stored_value_after_create(Op::Create, place, sent, seen)?;
    Ok(match seen == value {
        true => CreateOutcome::OursStored,
        false => CreateOutcome::OtherExists(seen),
    })
}

/// Implements [`Store::folders`] page by page, so that large numbers of unrelated objects are never held in memory.
async fn folders(store: &S3Store, prefix: &Prefix) -> Result<Vec<String>, StoreError> {
    let place = || store.place(prefix.as_str());
    let below = match store.path(prefix.as_str()).as_ref() {
        "" => None,
        path => Some(format!("{path}/")),
    };
    let mut names = BTreeSet::new();
    let mut seen = 0;
    let mut next = None;
    loop {
        let options = PaginatedListOptions {
            delimiter: Some("/".into()),
            page_token: next,
            ..PaginatedListOptions::default()
        };
        let page = store.s3.list_paginated(below.as_deref(), options).await;
        let page = page.map_err(|e| to_store_error(Op::List, place(), e))?;
        let (folders, files) = (page.result.common_prefixes, page.result.objects);
        seen += folders.len() + files.len();
        let ours = folders.iter().filter_map(Path::filename);
        names.extend(
            ours.filter(|name| is_valid_segment(name))
                .map(str::to_owned),
        );
        if seen > MAX_LISTED_FOLDERS {
            return Err(StoreError::ListingTooLong { path: place() });
        }
        next = page.page_token;
        if next.is_none() {
            return Ok(names.into_iter().collect());
        }
    }
}

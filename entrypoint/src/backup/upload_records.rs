//! The records of accepted uploads, in the store's folder `uploads/`. Only the leader reads and writes them.

use anyhow::{Result, ensure};
use planner::ids::Token;
use planner::records::{FORMAT, QueuedUpload, check_required_fields};

use super::BackupStore;
use crate::store::{CreateOutcome, Key, Op, Prefix};

const FOLDER: &str = "uploads";

#[derive(Default)]
pub(crate) struct UploadRecords {
    pub readable: Vec<QueuedUpload>,
    /// Why this version cannot read each of the others.
    pub invalid: Vec<String>,
}

fn key(token: &Token) -> Result<Key> {
    Ok(Key::new(format!("{FOLDER}/{token}.json"))?)
}

fn parse(bytes: &[u8]) -> Result<QueuedUpload> {
    let value = serde_json::from_slice(bytes)?;
    check_required_fields(&value).map_err(anyhow::Error::msg)?;
    let upload: QueuedUpload = serde_json::from_value(value)?;
    ensure!(upload.format == FORMAT, "it has format {}", upload.format);
    Ok(upload)
}

impl BackupStore {
    pub(crate) async fn upload_records(&self) -> Result<UploadRecords> {
        let (prefix, mut all) = (Prefix::new(FOLDER)?, UploadRecords::default());
        let list = self.call_store(Op::List, FOLDER.to_owned(), move |it| it.list(&prefix));
        for key in list.await? {
            let path = key.to_string();
            let read = self.call_store(Op::Read, path.clone(), move |store| store.read(&key));
            match read.await?.as_deref().map(parse) {
                Some(Ok(upload)) => all.readable.push(upload),
                Some(Err(why)) => all.invalid.push(format!("{path} is invalid: {why:#}")),
                None => {}
            }
        }
        Ok(all)
    }

    /// A deposed leader's late call finds the record of its successor, and leaves it.
    pub(crate) async fn create_upload_record(
        &self,
        upload: &QueuedUpload,
    ) -> Result<CreateOutcome> {
        let (key, record) = (key(&upload.token)?, serde_json::to_vec(upload)?);
        let created = self.call_store(Op::Create, key.to_string(), move |store| {
            store.create(&key, &record)
        });
        Ok(created.await?)
    }

    pub(crate) async fn update_upload_record(&self, upload: &QueuedUpload) -> Result<()> {
        let (key, record) = (key(&upload.token)?, serde_json::to_vec(upload)?);
        let written = self.call_store(Op::Put, key.to_string(), move |it| it.put(&key, &record));
        Ok(written.await?)
    }

    pub(crate) async fn remove_upload_record(&self, token: &Token) -> Result<()> {
        let key = key(token)?;
        let removed = self.call_store(Op::Remove, key.to_string(), move |it| it.remove(&key));
        Ok(removed.await.map(drop)?)
    }
}

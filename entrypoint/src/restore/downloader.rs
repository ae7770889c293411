//! On every task: has Qdrant download the shards of a restore before their collection exists, and discard what is left of
//! them when that restore no longer runs.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Result, bail, ensure};
use planner::ids::{PeerId, Token};
use planner::records::RestoreJobState;
use planner::restore::preparation::{DownloadState, Downloads};
use qdrant_api::{Client, Cluster};
use serde::{Deserialize, Serialize};
use tokio::sync::{Mutex, Semaphore, watch};
use tokio_util::sync::CancellationToken;

use super::batch::concurrency;
use super::loader::{BackupFile, LONG_POLL_TIMEOUT};
use super::outcome::is_out_of_capacity;
use crate::config::Secret;
use crate::log::error_chain;
use crate::qdrant::metadata;
use crate::qdrant::other_qdrant::host_of_peer;

pub(crate) const ROUTE: &str = "/v1/replica-downloads";
/// The seconds between the attempts to download a file. They outlast a short outage of the store.
const RETRY_DELAYS: [u64; 4] = [3, 8, 20, 60];
const JOB_POLL: Duration = Duration::from_secs(2);

/// Starts the downloads that have not begun, and asks for the state of all.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct DownloadRequest {
    pub recipient: PeerId,
    pub job: Token,
    pub files: Vec<BackupFile>,
}

#[derive(Clone)]
pub(crate) struct Downloader {
    qdrant: Client,
    control_port: u16,
    key: Option<Secret>,
    current: Arc<Mutex<Option<Arc<JobDownloads>>>>,
}

struct JobDownloads {
    job: Token,
    states: watch::Sender<Downloads>,
    slots: Semaphore,
    ended: CancellationToken,
}

impl Downloader {
    pub(super) fn new(qdrant: Client, control_port: u16, key: Option<Secret>) -> Self {
        Self {
            qdrant,
            control_port,
            key,
            current: Arc::default(),
        }
    }

    pub(crate) async fn handle(&self, request: DownloadRequest) -> Result<Downloads> {
        let Some(downloads) = self.start(request).await? else {
            return Ok(Downloads::new());
        };
        let mut updates = downloads.states.subscribe();
        let ended = updates.wait_for(|all| all.values().all(|it| *it != DownloadState::Running));
        // After a timeout the response reports a download as running.
        drop(tokio::time::timeout(LONG_POLL_TIMEOUT, ended).await);
        Ok(downloads.states.borrow().clone())
    }

    async fn start(&self, request: DownloadRequest) -> Result<Option<Arc<JobDownloads>>> {
        let DownloadRequest {
            recipient,
            job,
            mut files,
        } = request;
        let mut current = self.current.lock().await;
        let known = current
            .clone()
            .filter(|it| it.job == job && !it.ended.is_cancelled());
        if let Some(known) = &known {
            files.retain(|file| !known.states.borrow().contains_key(&file.url_path));
        }
        if files.is_empty() {
            return Ok(known);
        }
        files.iter().try_for_each(BackupFile::check_path)?;
        let Cluster::Enabled(info) = self.qdrant.cluster().await? else {
            bail!("Qdrant is not in cluster mode");
        };
        let control_port = SocketAddr::new(host_of_peer(&info, recipient)?, self.control_port);
        let downloads = match known {
            Some(known) => known,
            None => {
                ensure!(
                    self.is_running(&job).await?,
                    "this node does not know of the restore"
                );
                self.discard(&mut current).await?;
                let new = Arc::new(JobDownloads {
                    job,
                    states: watch::Sender::default(),
                    slots: Semaphore::new(concurrency()),
                    ended: CancellationToken::new(),
                });
                tokio::spawn(self.clone().discard_at_end(Arc::clone(&new)));
                Arc::clone(current.insert(new))
            }
        };
        for file in files {
            downloads.set(&file, DownloadState::Running);
            let (downloader, downloads) = (self.clone(), Arc::clone(&downloads));
            tokio::spawn(async move {
                let download = downloader.download(&downloads, &file, control_port);
                downloads.ended.run_until_cancelled(download).await
            });
        }
        Ok(Some(downloads))
    }

    async fn download(
        &self,
        downloads: &JobDownloads,
        file: &BackupFile,
        control_port: SocketAddr,
    ) {
        let _slot = downloads.slots.acquire().await;
        let (from, mut delays) = (
            file.recovery(control_port, self.key.as_ref()),
            RETRY_DELAYS.into_iter(),
        );
        loop {
            let why = match self
                .qdrant
                .download_shard_ahead(&from, file.timeout())
                .await
            {
                Ok(()) => return downloads.set(file, DownloadState::Done),
                Err(error) => error_chain(&error),
            };
            let delay = delays.next().filter(|_| !is_out_of_capacity(&why));
            let is_final = delay.is_none();
            downloads.set(file, DownloadState::Failed { why, is_final });
            let Some(seconds) = delay else { return };
            tokio::time::sleep(Duration::from_secs(seconds)).await;
            downloads.set(file, DownloadState::Running);
        }
    }

    async fn is_running(&self, job: &Token) -> Result<bool> {
        let latest = metadata::MANUAL_RESTORE_JOB.read(&self.qdrant).await?;
        Ok(latest.is_some_and(|it| it.token == *job && it.state == RestoreJobState::Running))
    }

    /// Ends once the downloads are discarded. While Qdrant does not respond, it may still have them.
    async fn discard_at_end(self, downloads: Arc<JobDownloads>) {
        loop {
            tokio::time::sleep(JOB_POLL).await;
            let attempt = async {
                let is_running = self.is_running(&downloads.job).await?;
                let mut current = self.current.lock().await;
                match current
                    .as_ref()
                    .is_some_and(|it| Arc::ptr_eq(it, &downloads))
                {
                    true if is_running => Ok(false),
                    true => self.discard(&mut current).await.map(|()| true),
                    false => Ok(true),
                }
            };
            match attempt.await {
                Ok(true) => return,
                Ok(false) => {}
                Err(why) => {
                    tracing::debug!("Cannot discard the downloads of a restore yet: {why:#}")
                }
            }
        }
    }

    async fn discard(&self, current: &mut Option<Arc<JobDownloads>>) -> Result<()> {
        if let Some(downloads) = current {
            downloads.ended.cancel();
            match self.qdrant.discard_downloads().await {
                // An unpatched Qdrant has neither the route nor any download.
                Err(error) if error.code() != Some(404) => return Err(error.into()),
                _ => *current = None,
            }
        }
        Ok(())
    }
}

impl JobDownloads {
    fn set(&self, file: &BackupFile, state: DownloadState) {
        self.states
            .send_modify(|all| drop(all.insert(file.url_path.clone(), state)));
    }
}

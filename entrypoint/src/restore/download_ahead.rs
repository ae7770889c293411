//! Has the future holders of a job's collections download their shards while the names are still open, and later finds
//! those holders again. `planner::restore::preparation` gives the reasons.

use std::collections::BTreeMap;

use futures::future::join_all;
use planner::cluster::view::ClusterView;
use planner::ids::PeerId;
use planner::records::RestoreJob;
use planner::records::backup::{BackupManifest, ManifestSnapshotEntry};
use planner::restore::disaster_recovery::ReplicaHolders;
use planner::restore::preparation::{DownloadState, Downloads, choose_holders, present_holders};
use planner::restore::protection::check_peers_respond;
use planner::restore::wait_reason::WaitReason;
use qdrant_api::ClusterInfo;

use super::batch::CollectionToRestore;
use super::downloader::{DownloadRequest, ROUTE};
use super::driver::Restore;
use super::loader::BackupFile;
use super::outcome::{StepError, StepResult, is_out_of_capacity};
use super::retry::retry_briefly;

pub(super) enum DownloadsAhead {
    Running,
    /// Every file has been read and found intact.
    Done,
    /// The job must be rolled back for this reason.
    Failed(String),
}

/// A file, and the peers that are to have it.
struct Wanted<'a> {
    source: CollectionToRestore<'a>,
    entry: &'a ManifestSnapshotEntry,
    file: BackupFile,
    holders: Vec<PeerId>,
}

impl Restore<'_, RestoreJob> {
    /// Starts the downloads that are missing, and waits for them for a moment.
    pub(super) async fn download_ahead(
        &self,
        manifest: &BackupManifest,
    ) -> StepResult<DownloadsAhead> {
        let view = self
            .context
            .read_cluster(&self.store_and_generation)
            .await?;
        let wanted = self.wanted_downloads(&view, manifest);
        let mut orders = BTreeMap::<_, Vec<_>>::new();
        for (peer, file) in wanted
            .iter()
            .flat_map(|it| it.holders.iter().map(|peer| (*peer, &it.file)))
        {
            orders.entry(peer).or_default().push(file.clone());
        }
        let reports = self.ask_for_downloads(orders).await?;
        let reports: BTreeMap<_, _> =
            (reports.into_iter().map(|(peer, it)| Ok((peer, it?)))).collect::<StepResult<_>>()?;
        let (mut done, mut total, mut is_running, mut unverified) = (0, 0, false, Vec::new());
        for wanted in &wanted {
            let mut is_verified = false;
            for peer in &wanted.holders {
                let report = reports.get(peer);
                total += wanted.file.bytes;
                match report.and_then(|it| it.get(&wanted.file.url_path)) {
                    Some(DownloadState::Done) => {
                        (done, is_verified) = (done + wanted.file.bytes, true)
                    }
                    Some(DownloadState::Running) => is_running = true,
                    Some(DownloadState::Failed { why, is_final }) => {
                        return self.failed_download(wanted, *peer, why, *is_final).await;
                    }
                    None => {}
                }
            }
            unverified.extend((!is_verified).then_some(wanted));
        }
        let backup = manifest.backup;
        self.context
            .publish_loaded_bytes(is_running.then_some((done, total)));
        if is_running {
            let activity =
                format!("Downloading backup {backup}, while the live collections still serve");
            self.context.publish_activity(&activity);
            return Ok(DownloadsAhead::Running);
        }
        for Wanted { source, entry, .. } in unverified {
            self.context
                .publish_activity(&format!("Verifying backup {backup}"));
            self.context
                .verify_file(manifest, source.manifest_entry, entry)
                .await?;
        }
        Ok(DownloadsAhead::Done)
    }

    /// Each shard goes where the replaced collection has it, which the controller has found a good place.
    fn wanted_downloads<'m>(
        &'m self,
        view: &ClusterView,
        manifest: &'m BackupManifest,
    ) -> Vec<Wanted<'m>> {
        let mut wanted = Vec::new();
        for (target_name, target) in &self.record.collections {
            let mut entries = manifest.collections.iter();
            let Some(manifest_entry) = entries.find(|it| it.name == target.name_in_backup) else {
                continue;
            };
            let source = CollectionToRestore {
                manifest,
                manifest_entry,
                target_name,
                kept_from: &[],
                holders: None,
                is_temporary: false,
            };
            let present = present_holders(view, target.existing_name());
            let description = manifest_entry.description.as_ref();
            let holders = description
                .and_then(|it| choose_holders(view, it, &present))
                .unwrap_or_default();
            wanted.extend(manifest_entry.files.iter().map(|entry| {
                Wanted {
                    source,
                    entry,
                    file: source.backup_file(self.context, entry),
                    holders: holders
                        .get(&entry.shard)
                        .into_iter()
                        .flatten()
                        .copied()
                        .collect(),
                }
            }));
        }
        wanted
    }

    async fn failed_download(
        &self,
        wanted: &Wanted<'_>,
        peer: PeerId,
        why: &str,
        is_final: bool,
    ) -> StepResult<DownloadsAhead> {
        let Wanted { source, entry, .. } = wanted;
        // Qdrant returns the same error for a corrupt file and for a failed download.
        if !is_out_of_capacity(why) {
            self.context
                .verify_file(source.manifest, source.manifest_entry, entry)
                .await?;
        }
        let why = WaitReason::LoadFailed {
            name: source.target_name.clone(),
            shard: entry.shard,
            peer,
            why: why.to_owned(),
        };
        match is_final {
            true => Ok(DownloadsAhead::Failed(why.to_string())),
            false => Err(why.into()),
        }
    }

    /// For each collection, the peers on which to create it, if any has downloaded a shard of it.
    pub(super) async fn holders_of_downloads(
        &self,
        sources: &[CollectionToRestore<'_>],
    ) -> StepResult<Vec<Option<ReplicaHolders>>> {
        let view = self
            .context
            .read_cluster(&self.store_and_generation)
            .await?;
        // Without a silent peer, the collection could get too few replicas.
        if check_peers_respond(&view).is_err() {
            return Ok(Vec::new());
        }
        let peers = view
            .peers
            .iter()
            .filter(|(_, it)| it.is_eligible_for_replicas());
        let mut reports = BTreeMap::new();
        for (peer, report) in self
            .ask_for_downloads(peers.map(|(id, _)| (*id, Vec::new())).collect())
            .await?
        {
            match report {
                Ok(downloads) => drop(reports.insert(peer, downloads)),
                // Its replicas are then downloaded while they are loaded.
                Err(why) => tracing::debug!(
                    "Cannot ask peer {peer} for its downloads: {}",
                    why.into_message()
                ),
            }
        }
        let holders = sources.iter().map(|source| {
            let have_it = |file| {
                let path = source.file_url_path(self.context, file);
                let done = reports
                    .iter()
                    .filter(|(_, it)| it.get(&path) == Some(&DownloadState::Done));
                done.map(|(peer, _)| *peer).collect()
            };
            let files = source.manifest_entry.files.iter();
            let downloaded: ReplicaHolders =
                files.map(|file| (file.shard, have_it(file))).collect();
            let has_any = downloaded.values().any(|it| !it.is_empty());
            let description = source
                .manifest_entry
                .description
                .as_ref()
                .filter(|_| has_any)?;
            choose_holders(&view, description, &downloaded)
        });
        Ok(holders.collect())
    }

    async fn ask_for_downloads(
        &self,
        orders: BTreeMap<PeerId, Vec<BackupFile>>,
    ) -> StepResult<Vec<(PeerId, StepResult<Downloads>)>> {
        let info = &self.context.cluster_info().await?;
        let asked = orders.into_iter().map(|(recipient, files)| async move {
            let job = self.record.token.clone();
            (
                recipient,
                self.ask_holder(
                    info,
                    DownloadRequest {
                        recipient,
                        job,
                        files,
                    },
                )
                .await,
            )
        });
        Ok(join_all(asked).await)
    }

    async fn ask_holder(
        &self,
        info: &ClusterInfo,
        request: DownloadRequest,
    ) -> StepResult<Downloads> {
        let ask = || async {
            let asked = self
                .context
                .call_holder(info, request.recipient, ROUTE, &request);
            asked.await.map_err(StepError::from)
        };
        // A holder may not have applied the job's record yet. A mere question is not worth a wait behind closed names.
        match request.files.is_empty() {
            true => ask().await,
            false => retry_briefly(ask).await,
        }
    }
}

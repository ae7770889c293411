//! The stable names of log events. A test generates `docs/events.md` from this list. A name is never reused for a
//! different event.

macro_rules! events {
    ($($(#[$doc:meta])* $name:ident = $text:literal : $meaning:literal;)*) => {
        $(
            #[doc = $meaning]
            pub const $name: &str = $text;
        )*

        /// Every event name with its description, in documentation order.
        pub const ALL: &[(&str, &str)] = &[$(($text, $meaning)),*];
    };
}

events! {
    STARTED = "entrypoint.started": "The entrypoint has loaded its configuration and determined the task's identity.";
    SUMMARY = "entrypoint.summary": "The enabled and disabled features, and the URLs of the dashboard and the status page.";
    WARNING = "entrypoint.warning": "The configuration or the environment is valid but likely to cause problems.";
    FAILED = "entrypoint.failed": "The entrypoint hit a fatal error and exits.";
    DECISION = "decision": "The reconcile loop's decision changed. Includes the phase, action and reason. With an \
        alarm or at debug level, it also includes the observed state.";
    ALARM = "alarm": "A critical alarm was raised and needs an operator.";
    ALARM_WARNING = "alarm.warning": "A warning was raised for a problem that resolves itself or is not yet urgent.";
    ALARM_OVER = "alarm.over": "An alarm or a warning has cleared.";
    ACTION_FAILED = "action.failed": "An action failed or was rejected. The next iteration of the reconcile loop decides again.";
    CLAIMED = "generation.claimed": "This node has claimed the next cluster generation.";
    ABANDONED = "generation.abandoned": "This node has marked a claim as abandoned.";
    FORMED = "generation.formed": "This node has bootstrapped a new cluster generation.";
    PUBLISHED = "generation.published": "The cluster identity was written to the cluster metadata.";
    RECOVERY_CLAIMED = "requorum.claimed": "Quorum recovery: this node has claimed the next generation on behalf of the survivors.";
    RECOVERY_FORMED = "requorum.formed": "Quorum recovery: the new generation is formed. The latest changes to collections and aliases may be lost.";
    RECOVERY_RESUMED = "requorum.resumed": "Quorum recovery: the claim failed early, so this node resumes in its current generation.";
    RECOVERY_RESTS = "requorum.rests": "Quorum recovery: this node stops its Qdrant while another survivor claims the next generation.";
    RECOVERY_REJOINS = "requorum.rejoins": "Quorum recovery: this node resets its Raft state to join the new generation with its data.";
    RECOVERY_SHED = "requorum.shed": "Quorum recovery: this node drops a replica because a stable member has a newer one.";
    RECOVERY_REJOINED = "requorum.rejoined": "Quorum recovery: this node has joined the new generation with its data.";
    RECREATED = "generation.recreated": "This member has rewritten records of its generation that were missing from the store.";
    JOINED = "peer.joined": "This node's Qdrant has joined the cluster as a Raft voter.";
    DISCARDED = "disk.discarded": "Qdrant's files were deleted from this disk, because their data was never served to \
        clients or they contained no collections.";
    FREED_LATE = "disk.freed_late": "An interrupted deletion of Qdrant's files was completed.";
    QUARANTINED = "disk.set_aside": "The data on this disk was quarantined.";
    RESCUED = "disk.rescued": "This node has applied an operator's `entrypoint rescue` order.";
    NODE_ORDERED = "node.ordered": "This node has accepted an operator's `entrypoint node` order.";
    RESERVE_RELEASED = "disk.reserve_released": "The disk is full, so the space that was held back for a restart is released.";
    READY = "ready": "This node is ready for traffic from the load balancer.";
    READS_REFUSED = "reads.refused": "This node answers reads with 503, because its data may be outdated. Includes the reason.";
    READS_RESUMED = "reads.resumed": "This node serves reads again.";
    QDRANT_BUILD = "qdrant.build": "The Qdrant version and which of our patches it includes.";
    QDRANT_STARTED = "qdrant.started": "Qdrant was started.";
    QDRANT_EXITED = "qdrant.exited": "Qdrant exited unexpectedly. Includes the exit status and the restart delay.";
    QDRANT_KILLED = "qdrant.killed": "Qdrant was killed to prevent it from serving.";
    SUSPENDED = "qdrant.stands_still": "Qdrant was suspended because its peer may have been removed from the cluster.";
    WENT_ON = "qdrant.went_on": "Qdrant was resumed because its peer is still in the cluster.";
    QDRANT_STOPPED = "qdrant.stopped": "Qdrant has exited as part of the task's shutdown.";
    JOIN_FAILED = "join.failed": "Qdrant failed to join the cluster and will retry. The data on disk is kept.";
    STORE_LOST = "store.lost": "The store cannot be read or written.";
    STORE_BACK = "store.back": "The store is available again.";
    PEER_GONE = "peer.gone": "A node is considered dead: it is unreachable, and a second signal such as its heartbeat or DNS confirms it.";
    PEER_BACK = "peer.back": "A node that was considered dead became reachable before it was removed.";
    PEER_REMOVED = "peer.removed": "A dead node was removed from Raft.";
    CHANGE = "api.change": "An operator made a change through a command, the status page or the API. Includes the owner, the credential and the client's address.";
    CHANGE_LOG_FAILED = "api.change_log_failed": "An entry of the change log in the store could not be written, read or deleted. The change itself has taken effect.";
    PAUSED = "steward.paused": "An operator paused repairs and backups.";
    RESUMED = "steward.resumed": "An operator resumed repairs and backups.";
    GRANT_GIVEN = "grant.given": "The leader allowed a node to join or to become ready.";
    GRANT_WITHDRAWN = "grant.withdrawn": "The leader cleared a node's admission, because it was used or is no longer needed.";
    DRAIN_BEGUN = "evacuation.begun": "The leader started to drain a task so that ECS can stop it.";
    DRAIN_ENDED = "evacuation.ended": "The leader cleared the drain request for a node.";
    PEER_RELEASED = "peer.released": "A drained task has no replicas left and is waiting for ECS to stop it.";
    REPAIR_PLAN = "heal.plan": "The repair plan changed. Includes the next action and what the leader is waiting for.";
    REPAIR_ACTION = "heal.action": "The leader sent a change request to Qdrant.";
    REPAIR_REFUSED = "heal.refused": "The leader skipped a change because its final precondition check failed.";
    REPAIR_FAILED = "heal.failed": "Qdrant rejected a change or did not respond. The leader retries later.";
    DIVERGENCE_SUSPECT = "divergence.suspect": "The logical clocks of an Active replica lag behind those of the other \
        replicas. Their content is compared next.";
    DIVERGENCE_FOUND = "divergence.found": "Active replicas differ in their logical clocks or points. The leader \
        overwrites the points on which independent replicas outvote another; points without a majority need an operator.";
    DIVERGENCE_REWRITTEN = "divergence.rewritten": "Points on which a replica disagreed with the majority were \
        overwritten with the majority's values.";
    DIVERGENCE_SAVED = "divergence.saved": "One replica's values were saved in the store, because they are about to be \
        overwritten or have no majority. `entrypoint saved-points list` shows them.";
    DIVERGENCE_OVER = "divergence.over": "The replicas no longer differ.";
    WANTED = "service.wanted": "The ECS service's desired revision or task count changed.";
    WANTED_UNKNOWN = "service.unknown": "The desired revision and task count, or the states of tasks, are unknown, because the ECS API is disabled or failing.";
    TASK_STOPPED = "service.task_stopped": "ECS reports an unreachable task as stopped, so no recovery waits for it to return.";
    PROTECTION_HELD = "protection.held": "ECS has enabled task protection.";
    PROTECTION_OFF = "protection.off": "This task has released its task protection.";
    PROTECTION_REFUSED = "protection.refused": "A task protection request failed and will be retried.";
    PROTECTION_LOST = "protection.lost": "Task protection has expired.";
    MEMBER_FORGOTTEN = "member.forgotten": "The leader removed the member record of a long-dead node from the \
        store.";
    MEMBER_STOPPED = "member.stopped": "The leader asked ECS to stop an unreachable task, in case it is still running.";
    MEMBER_KEPT = "member.kept": "A node has been unreachable for a long time, but its member record is kept in the \
        store for now.";
    BACKUP_ASKED = "set.asked": "A manual backup was requested and is queued for the leader.";
    BACKUP_REQUEST_DROPPED = "set.request_dropped": "A backup request was dropped.";
    BACKUP_BEGUN = "set.begun": "A backup has started, and each shard is assigned to a node.";
    BACKUP_PART = "set.part": "This node has backed up a shard and read it back.";
    BACKUP_ADDED = "set.added": "How many bytes of a shard were read from Qdrant, and how many were new to the backup repository.";
    LOG_WAITS = "log.waits": "Why the write log is not being shipped or checked, has a corrupt object, or needs a new backup.";
    LOG_FOLDED = "log.folded": "Backups and the write log were folded into a new backup, for a restore.";
    REPOSITORY_UNCHECKED = "store.unchecked": "A backup is starting although the check for missing repository files did not succeed.";
    REPOSITORY_MENDED = "set.mended": "A file in the backup repository was missing or corrupt, and its recoverable \
        content was rewritten. At info level, it means that a new password was added to the repository.";
    REPOSITORY_PRUNED = "set.pruned": "Pack files that no backup needs were deleted from the backup repository, or \
        marked for deletion.";
    BACKUP_PART_FAILED = "set.part_failed": "This node failed to back up a shard.";
    BACKUP_NOT_TAKEN = "set.not_taken": "This node is not taking part in a backup, or has stopped taking part.";
    BACKUP_WAITS = "set.waits": "A backup is waiting, for the given reason.";
    BACKUP_MADE = "set.made": "A backup has finished and is complete.";
    BACKUP_INCOMPLETE = "set.incomplete": "A backup has finished, but some collections in it are incomplete.";
    BACKUP_GIVEN_UP = "set.given_up": "A backup was abandoned.";
    BACKUP_MISSED = "set.missed": "One or more scheduled backups were missed.";
    FINAL_BACKUP = "set.last": "Client access is blocked and the final backup is starting.";
    FINAL_BACKUP_WAITS = "set.last_waits": "The final backup of a multi-node cluster is waiting, for the given reason.";
    FINAL_BACKUP_ABSENT = "set.last_absent": "The final backup proceeds without some nodes, so it misses any writes that only they have.";
    FINAL_BACKUP_MADE = "set.last_made": "The final backup of a multi-node cluster has finished.";
    FINAL_BACKUP_SKIPPED = "set.last_skipped": "The whole cluster is shutting down without a final backup.";
    FINAL_BACKUP_TIGHT = "set.last_tight": "The final backup will probably not finish within the stop timeout. Increase stopTimeout and ENTRYPOINT_STOP_TIMEOUT, or back up more often.";
    FINAL_BACKUP_FAILED = "set.last_failed": "The final backup failed. Without the write log, writes since the latest backup are lost with this node's disk.";
    ENDED = "generation.ended": "The final backup contains every acknowledged write. The next task restores it without waiting.";
    ENDED_UNSAID = "generation.ended_unsaid": "The final backup has finished, but no clean shutdown was recorded. The next task waits for the loss timeout.";
    RESTORE_BEGUN = "restore.begun": "Disaster recovery has started. No node becomes ready until the backup is restored.";
    RESTORE_SKIPPED = "restore.skipped": "A restore skipped something, such as a newer backup, for the given reason.";
    RESTORE_WAITS = "restore.waits": "The restore is waiting, for the given reason.";
    RESTORE_CLEARED = "restore.cleared": "A restore deleted a partly restored collection, or an empty one that had the name of an alias in the backup.";
    RESTORE_COLLECTION = "restore.collection": "A collection was restored, and all replicas of each shard have the same point count.";
    RESTORE_COUNTS = "restore.counts": "A restored shard's point count differs from the count at the time of the backup.";
    RESTORE_FAILED = "restore.failed": "A backup could not be restored.";
    RESTORE_ACCEPTED = "restore.accepted": "An operator accepted the loss of the data that could not be restored.";
    RESTORE_ASKED = "restore.asked": "An operator requested or cancelled a restore, or made a decision about disaster recovery; or the leader restores lost shards.";
    RESTORE_REPLACED = "restore.replaced": "A collection was deleted and replaced by a restored one, as requested.";
    RESTORE_DONE = "restore.done": "A manual restore, or that of lost shards, has finished.";
    RESTORE_UNDONE = "restore.undone": "A manual restore failed or was cancelled, and was rolled back.";
    RESTORE_FINISHED = "restore.finished": "Disaster recovery has finished, and the cluster can serve.";
    BACKUP_LENT = "set.lent": "This node served a backup file to a Qdrant that is restoring it.";
    BACKUP_NOT_LENT = "set.not_lent": "This node failed to serve a backup file.";
    VERIFICATION_BEGUN = "proof.begun": "A backup verification has started. Includes the files and the node that verifies them.";
    VERIFICATION_DONE = "proof.done": "A backup verification has finished. Includes the level and the number of files that passed.";
    VERIFICATION_FAILED = "proof.failed": "A backup file failed verification, so the backup no longer counts as good.";
    VERIFICATION_WAITS = "proof.waits": "Backup verification is waiting. The message gives the reason.";
    VERIFICATION_SCRATCH = "proof.scratch": "The result of cleaning up the directory of a temporary Qdrant used for test restores.";
    BACKUP_DELETED = "set.deleted": "A backup that is no longer needed was deleted.";
    BACKUP_KEPT = "set.kept": "A backup that was due for deletion was not deleted.";
    CANARY_FAILED = "canary.failed": "The canary failed. Includes the step, the node and the error.";
    CANARY_WELL = "canary.well": "The canary passed on every node again.";
    STOPPING = "stopping": "The task is shutting down: after a signal, because its Qdrant is hung, or to be replaced.";
    HANDED_OVER = "handover.done": "A stopping task has left the cluster, which no longer needs any of its data.";
    HANDOVER_SHORT = "handover.short": "A node is stopping without having left the cluster. The listed shards are now under-replicated.";
    STOPPED = "stopped": "The task is exiting. Includes the exit code.";
}

#[cfg(test)]
mod tests {
    use super::ALL;

    #[test]
    fn names_are_unique() {
        let mut names: Vec<_> = ALL.iter().map(|(name, _)| name).collect();
        names.sort();
        names.dedup();
        assert_eq!(names.len(), ALL.len());
    }

    /// `UPDATE_DOCS=1` regenerates `docs/events.md`.
    #[test]
    fn the_page_lists_every_event() {
        let path = concat!(env!("CARGO_MANIFEST_DIR"), "/../docs/events.md");
        let mut page = String::from(
            "# Events\n\nThe entrypoint logs one JSON object per line to standard output. The `event` field has one of the values below, and the message gives the details and the reason. Event names are stable, so some use older terms: `set` is a backup, `proof` a verification, `steward` the leader, `heal` a repair and `requorum` quorum recovery.\n\n<!-- Generated from entrypoint/src/events.rs: UPDATE_DOCS=1 cargo test -p entrypoint --lib events -->\n\n| Event | Description |\n|---|---|\n",
        );
        for (name, meaning) in ALL {
            page.push_str(&format!("| `{name}` | {meaning} |\n"));
        }
        if std::env::var_os("UPDATE_DOCS").is_some() {
            std::fs::write(path, &page).unwrap();
        }
        assert_eq!(
            std::fs::read_to_string(path).unwrap(),
            page,
            "run with UPDATE_DOCS=1"
        );
    }
}

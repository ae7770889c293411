//! The stable names of everything that is logged. `docs/events.md` explains them; a test holds the
//! two together. A name is never reused for something else.

macro_rules! events {
    ($($(#[$doc:meta])* $name:ident = $text:literal : $meaning:literal;)*) => {
        $(
            #[doc = $meaning]
            pub const $name: &str = $text;
        )*

        /// Every event with its meaning, in the order of the documentation.
        pub const ALL: &[(&str, &str)] = &[$(($text, $meaning)),*];
    };
}

events! {
    STARTED = "entrypoint.started": "The entrypoint has read its configuration and knows who it is.";
    SUMMARY = "entrypoint.summary": "What is on, what is off, and where the dashboard is.";
    WARNING = "entrypoint.warning": "The configuration or the environment is unwise.";
    FAILED = "entrypoint.failed": "The entrypoint cannot go on and exits.";
    DECISION = "decision": "A round decided something new: phase, action, reason, observations.";
    ALARM = "alarm": "A person must look: what is wrong, and what to do.";
    ALARM_WARNING = "alarm.warning": "Something mends itself, or leaves a person time.";
    ALARM_OVER = "alarm.over": "An alarm or a warning no longer holds.";
    ACTION_FAILED = "action.failed": "An action failed or was refused; the next round decides again.";
    CLAIMED = "generation.claimed": "This task has claimed a generation.";
    ABANDONED = "generation.abandoned": "This task has abandoned a claim.";
    FORMED = "generation.formed": "This task has formed a generation.";
    PUBLISHED = "generation.published": "The cluster identity is in Qdrant's key map.";
    RECOVERY_CLAIMED = "requorum.claimed": "Quorum recovery: this task claims the next generation for the survivors.";
    RECOVERY_FORMED = "requorum.formed": "The survivors' generation is formed; the last changes to collections and aliases may be lost.";
    RECOVERY_RESUMED = "requorum.resumed": "A claim for the survivors failed early: this task goes on in its generation.";
    RECOVERY_RESTS = "requorum.rests": "Another survivor claims the next generation: this task stops its Qdrant meanwhile.";
    RECOVERY_REJOINS = "requorum.rejoins": "This survivor starts Raft anew to join with its data.";
    RECOVERY_SHED = "requorum.shed": "This survivor drops its copy of a shard: a settled member has a newer one.";
    RECOVERY_REJOINED = "requorum.rejoined": "This survivor has joined with its data.";
    RECREATED = "generation.recreated": "This member has restored lost records of its generation in the store.";
    JOINED = "peer.joined": "Qdrant on this task votes in the cluster.";
    DISCARDED = "disk.discarded": "Qdrant's files on this disk were removed: they were never served, or held no collection.";
    FREED_LATE = "disk.freed_late": "An interrupted removal of Qdrant's files was finished.";
    QUARANTINED = "disk.set_aside": "The data on this disk is quarantined, and why.";
    READY = "ready": "The load balancer may send traffic to this task.";
    QDRANT_BUILD = "qdrant.build": "The release of Qdrant, and our patches that are in it.";
    QDRANT_STARTED = "qdrant.started": "Qdrant was started.";
    QDRANT_EXITED = "qdrant.exited": "Qdrant ended by itself: how, and when it is started again.";
    QDRANT_KILLED = "qdrant.killed": "Qdrant was killed because it must not serve.";
    SUSPENDED = "qdrant.stands_still": "Qdrant is suspended: the others may have removed its peer.";
    WENT_ON = "qdrant.went_on": "Qdrant goes on: the others list its peer.";
    QDRANT_STOPPED = "qdrant.stopped": "Qdrant has ended because the task is stopped.";
    JOIN_FAILED = "join.failed": "Qdrant could not join and tries again; the disk is kept.";
    STORE_LOST = "store.lost": "The store cannot be read or written.";
    STORE_BACK = "store.back": "The store answers again.";
    PEER_GONE = "peer.gone": "A peer is dead: it is silent, and a second witness says so.";
    PEER_BACK = "peer.back": "A dead peer answers again, before it was removed.";
    PEER_REMOVED = "peer.removed": "A dead peer was taken out of Raft.";
    PAUSED = "steward.paused": "An operator has paused the controller: until when, and why.";
    RESUMED = "steward.resumed": "An operator has ended the pause.";
    GRANT_GIVEN = "grant.given": "The controller lets a task join, or become ready.";
    GRANT_WITHDRAWN = "grant.withdrawn": "The controller has taken a permission back: it was used, or is no longer needed.";
    DRAIN_BEGUN = "evacuation.begun": "The controller drains a task so that ECS can end it, and why.";
    DRAIN_ENDED = "evacuation.ended": "No task is being drained any more.";
    PEER_RELEASED = "peer.released": "A drained task holds no copy any more and waits for its end.";
    REPAIR_PLAN = "heal.plan": "The repair plan has changed: what is next, and why everything else waits.";
    REPAIR_ACTION = "heal.action": "The controller has asked Qdrant for a change.";
    REPAIR_REFUSED = "heal.refused": "The last look before a change spoke against it.";
    REPAIR_FAILED = "heal.failed": "Qdrant refused a change, or did not answer; it is tried again later.";
    DIVERGENCE_SUSPECT = "divergence.suspect": "An Active replica is behind the others by its clocks; they are compared again.";
    DIVERGENCE_FOUND = "divergence.found": "Active replicas differ in their clocks or points. The controller repairs a replica that is behind or outvoted; points without a majority need an operator.";
    DIVERGENCE_REWRITTEN = "divergence.rewritten": "The outvoted points of a replica were overwritten with the majority's values.";
    DIVERGENCE_OVER = "divergence.over": "The replicas no longer differ.";
    WANTED = "service.wanted": "The revision and number of tasks that ECS wants, when they change.";
    WANTED_UNKNOWN = "service.unknown": "The ECS API does not say what is wanted, and why.";
    PROTECTION_HELD = "protection.held": "ECS has confirmed the task protection.";
    PROTECTION_OFF = "protection.off": "This task has given its protection back, and why.";
    PROTECTION_REFUSED = "protection.refused": "ECS did not do what was asked about protection; it is asked again.";
    PROTECTION_LOST = "protection.lost": "Task protection has run out.";
    MEMBER_FORGOTTEN = "member.forgotten": "The controller has removed the store's record of a long dead task.";
    MEMBER_STOPPED = "member.stopped": "The controller has told ECS to stop an unreachable task, in case it still runs.";
    MEMBER_KEPT = "member.kept": "The record of a long silent task stays in the store, and why.";
    BACKUP_ASKED = "set.asked": "Somebody has asked for a backup; the request waits for the controller.";
    BACKUP_REQUEST_DROPPED = "set.request_dropped": "A request for a backup was dropped, and why.";
    BACKUP_BEGUN = "set.begun": "A backup is planned: which task copies which shard.";
    BACKUP_PART = "set.part": "This task has copied a shard for a backup and read it back.";
    BACKUP_ADDED = "set.added": "So many bytes of a shard were read from Qdrant, and were new in the backup repository.";
    REPOSITORY_UNCHECKED = "store.unchecked": "A backup begins though the search for lost files of the repository has not ended well, and why.";
    REPOSITORY_MENDED = "set.mended": "A file of the backup repository was lost or damaged; what still exists of its content is written again. At level info: a new password opens the repository.";
    REPOSITORY_PRUNED = "set.pruned": "What no backup needs was taken out of the backup repository, or marked to go: in packs.";
    BACKUP_PART_FAILED = "set.part_failed": "This task could not copy a shard for a backup, and why.";
    BACKUP_NOT_TAKEN = "set.not_taken": "This task copies nothing (more) for a backup, and why.";
    BACKUP_WAITS = "set.waits": "What a backup waits for.";
    BACKUP_MADE = "set.made": "A backup is finished and complete.";
    BACKUP_INCOMPLETE = "set.incomplete": "A backup is finished, but lacks parts of some collections: which, and why.";
    BACKUP_GIVEN_UP = "set.given_up": "A backup will never be finished, and why.";
    BACKUP_MISSED = "set.missed": "Scheduled times have passed without a backup.";
    FINAL_BACKUP = "set.last": "Clients are shut out and the final backup begins.";
    FINAL_BACKUP_WAITS = "set.last_waits": "What the final backup of several tasks waits for.";
    FINAL_BACKUP_ABSENT = "set.last_absent": "The final backup is made without these peers; writes that only they have are missing.";
    FINAL_BACKUP_MADE = "set.last_made": "The final backup of several tasks is there.";
    FINAL_BACKUP_SKIPPED = "set.last_skipped": "Everything ends with this task without a final backup, and why.";
    FINAL_BACKUP_TIGHT = "set.last_tight": "The final backup will probably not fit into the stop time: raise stopTimeout and ENTRYPOINT_STOP_TIMEOUT, or back up more often.";
    FINAL_BACKUP_FAILED = "set.last_failed": "There is no final backup: what was written since the newest backup is lost with this disk.";
    ENDED = "generation.ended": "The final backup has every acknowledged write; the next task restores it without waiting.";
    ENDED_UNSAID = "generation.ended_unsaid": "The final backup is made, but not on record as the last, and why; the next task waits for the loss time-out.";
    RESTORE_BEGUN = "restore.begun": "Everything was lost: this backup is restored before any task is ready.";
    RESTORE_SKIPPED = "restore.skipped": "A newer backup is not restored, and why.";
    RESTORE_WAITS = "restore.waits": "Why the restore does not go on now.";
    RESTORE_CLEARED = "restore.cleared": "A half restored collection was deleted, to be made again or because the chosen backup lacks it.";
    RESTORE_COLLECTION = "restore.collection": "A collection is restored: every copy of each shard counts the same.";
    RESTORE_COUNTS = "restore.counts": "A restored shard has another number of points than was counted around its backup.";
    RESTORE_FAILED = "restore.failed": "A backup could not be restored, and why.";
    RESTORE_ACCEPTED = "restore.accepted": "A person has decided that what is not restored stays lost.";
    RESTORE_ASKED = "restore.asked": "Somebody asked for a restore, or decided about the restore of everything.";
    RESTORE_REPLACED = "restore.replaced": "A collection was deleted because a restored one takes its place, as asked.";
    RESTORE_DONE = "restore.done": "A restore by hand is finished.";
    RESTORE_UNDONE = "restore.undone": "A restore by hand was given up or called off, and what it had made is deleted.";
    RESTORE_FINISHED = "restore.finished": "Everything is restored and the cluster may serve.";
    BACKUP_LENT = "set.lent": "This task has served a file of a backup for a recovery.";
    BACKUP_NOT_LENT = "set.not_lent": "This task could not serve a file of a backup, and why.";
    VERIFICATION_BEGUN = "proof.begun": "A verification begins: which files, and on which task.";
    VERIFICATION_DONE = "proof.done": "A verification is finished: how many files are good, and at which level.";
    VERIFICATION_FAILED = "proof.failed": "A file of a backup is bad, and why. The backup no longer counts as good.";
    VERIFICATION_WAITS = "proof.waits": "Why nothing is verified now.";
    VERIFICATION_SCRATCH = "proof.scratch": "What became of a scratch Qdrant's folder.";
    BACKUP_DELETED = "set.deleted": "A backup that is no longer needed was deleted, and why.";
    BACKUP_KEPT = "set.kept": "A backup that was to be deleted is still there, and why.";
    CANARY_FAILED = "canary.failed": "The canary failed: which step, on which node, and why.";
    CANARY_WELL = "canary.well": "The canary went well on every node again.";
    STOPPING = "stopping": "The task stops, after a signal or because its Qdrant hangs.";
    HANDED_OVER = "handover.done": "A stopping task is out of the cluster: nothing on it is missed.";
    HANDOVER_SHORT = "handover.short": "A task ends as a member of the cluster, and why; these shards are short of copies now.";
    STOPPED = "stopped": "The task ends, with this exit code.";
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

    /// `UPDATE_DOCS=1` writes the page anew.
    #[test]
    fn the_page_lists_every_event() {
        let path = concat!(env!("CARGO_MANIFEST_DIR"), "/../docs/events.md");
        let mut page = String::from(
            "# Events\n\nOne JSON object a line on standard output; `event` is one of these. Generated from `entrypoint/src/events.rs`.\n\n| event | meaning |\n|---|---|\n",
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

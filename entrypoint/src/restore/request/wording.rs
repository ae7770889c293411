//! Words what a restore does and costs. The command and the status page print these sentences as they are.

use std::collections::BTreeSet;

use planner::backup::write_log::fold::covers;
use planner::names::{CollectionName, ShardId};
use planner::records::write_log::may_be_unshipped;
use planner::records::{JobCollection, NameTakeover, RestoreJob};
use planner::restore::decision::{OperatorRestoreDecision, RestoreChoice};
use planner::time::Utc;

use super::{AcceptedRequest, RestoreRequest, RestoreResponse};

/// The shards that have had no write since the time that they reach, by the name of the restored collection.
pub(super) type IdleShards = BTreeSet<(CollectionName, ShardId)>;

/// What a job that has not begun restores from.
pub(crate) fn describe_source(job: &RestoreJob) -> String {
    match job.until {
        Some(until) => format!("the write log up to {until}"),
        None => format!("backup {}{}", job.backup, job.source_store_message_suffix()),
    }
}

fn listed(items: impl IntoIterator<Item = impl ToString>) -> String {
    Vec::from_iter(items.into_iter().map(|it| it.to_string())).join(", ")
}

impl RestoreResponse {
    /// Adds `does` and `costs`, which follow from the other fields.
    pub(crate) fn worded(mut self, request: &RestoreRequest, idle: &IdleShards) -> Self {
        self.until = request.until;
        match self.accepted.clone() {
            AcceptedRequest::ManualRestore(job) => self.word_job(&job, idle),
            AcceptedRequest::OperatorDecision(decision) => self.word_decision(&decision),
        }
        self
    }

    fn word_job(&mut self, job: &RestoreJob, idle: &IdleShards) {
        let until = self.until.or(job.until);
        for (name, collection) in &job.collections {
            let shards = self.reaches.get(name).cloned().unwrap_or_default();
            let reach = shards.iter().map(|(_, time)| *time).min();
            let as_of = reach.unwrap_or(job.backup.time());
            if let Some(lost) = &job.lost_shards {
                self.does.push(format!(
                    "Only the lost shards of {name} are restored: {}. Its other shards keep their writes, and keep serving.",
                    listed(&lost.shards)
                ));
                self.costs.push(format!(
                    "Any writes to the lost shards after {as_of} stay lost."
                ));
            } else if let Some(put_back) = &job.put_back {
                self.word_put_back(job, &put_back.into, name);
            } else {
                self.word_collection(job, name, collection, as_of);
            }
            let idle = idle.iter().filter(|(of, _)| of == name);
            let idle = BTreeSet::from_iter(idle.map(|(_, shard)| *shard));
            let name = job.put_back.as_ref().map_or(name, |it| &it.into);
            self.does
                .extend(reach.map(|time| {
                    format!("Every restored shard of {name} reaches {time} or later.")
                }));
            if let Some(until) = until {
                self.word_gap(name, shards, until, &idle);
            }
        }
        if self
            .until
            .is_some_and(|it| may_be_unshipped(it, job.requested_at))
        {
            self.does
                .push("Writes of the last few seconds may not be in the write log yet.".to_owned());
        }
        if job.replaced_collections().next().is_some() {
            match job.undo_backup {
                Some(_) => self.does.push(
                    "Each collection that has all its shards is backed up before it is deleted, so you can undo this.".to_owned(),
                ),
                None => self.costs.push("NO backup is made before the deletion.".to_owned()),
            }
        }
    }

    fn word_put_back(
        &mut self,
        job: &RestoreJob,
        live: &CollectionName,
        temporary: &CollectionName,
    ) {
        let then = match self.until {
            Some(until) => format!("at {until}"),
            None => format!("in {}", describe_source(job)),
        };
        self.does.push(format!(
            "The points that {live} had {then}, and lacks now, are put back. That includes any that were deleted on purpose."
        ));
        self.does.push(match self.deleted_since {
            Some(0) => {
                "Probably none returns: the write log shows no deletion since then.".to_owned()
            }
            Some(1) => "Up to 1 point returns: the write log shows one deletion since then.".to_owned(),
            Some(count) => format!(
                "Up to {count} points return: the write log shows that many deletions since then. Fewer return if some exist again, or did not exist then."
            ),
            None => "They are counted before the first one is written.".to_owned(),
        });
        self.does.push(format!(
            "No point is overwritten, and clients keep reading and writing. The temporary collection {temporary} is deleted at the end."
        ));
        if self.until.is_none() {
            self.costs.push(format!(
                "Changes to those points after {} do not return. To get them too, restore to the time just before the deletion instead.",
                job.backup.time()
            ));
        }
    }

    fn word_collection(
        &mut self,
        job: &RestoreJob,
        name: &CollectionName,
        collection: &JobCollection,
        as_of: Utc,
    ) {
        let (original, live) = (&collection.name_in_backup, collection.existing_name());
        let points = self
            .points
            .get(name)
            .map(|it| format!(", with about {it} points"));
        self.does.push(format!(
            "Collection {original} is restored as {name} from {}{}.",
            describe_source(job),
            points.unwrap_or_default()
        ));
        self.does.push(match collection.name_takeover {
            // A copy beside the original costs nothing.
            NameTakeover::NoTakeover if name != original => return,
            NameTakeover::NoTakeover => format!("Clients get 503 for {name} until it is restored."),
            NameTakeover::SwitchAlias => format!("Then the aliases of {live} are switched to it."),
            NameTakeover::ReplaceExisting { .. } if job.keeps_names => {
                format!("First {live} is deleted, and clients get 503 for it until it is restored.")
            }
            NameTakeover::ReplaceExisting { .. } | NameTakeover::AliasUnusedOriginalName => {
                format!("Then {live} becomes its alias, so clients need no change.")
            }
        });
        let is_last_state = job.until.is_some() && self.until.is_none();
        if collection.replaces() {
            let deletion = self.describe_deletion(live);
            self.costs
                .push(format!("{deletion} Its writes after {as_of} are lost."));
        } else if !is_last_state {
            self.costs.push(format!(
                "Any writes to {live} after {as_of} are not restored."
            ));
        }
    }

    fn word_gap(
        &mut self,
        name: &CollectionName,
        mut shards: Vec<(ShardId, Utc)>,
        until: Utc,
        idle: &BTreeSet<ShardId>,
    ) {
        shards.retain(|(_, time)| !covers(*time, until));
        if shards.is_empty() {
            return;
        }
        shards.retain(|(shard, _)| !idle.contains(shard));
        match shards.iter().map(|(_, time)| until.since(*time)).max() {
            Some(gap) => self.costs.push(format!(
                "Any writes of the last {} before {until} are MISSING from {name}, in shard {}.",
                humantime::format_duration(gap),
                listed(shards.iter().map(|(shard, _)| shard))
            )),
            None => self.does.push(
                "The shards that end before the requested time have been idle since.".to_owned(),
            ),
        }
    }

    fn word_decision(&mut self, decision: &OperatorRestoreDecision) {
        let (does, cost) = match decision.choice {
            RestoreChoice::UseBackup(backup) => (
                format!(
                    "The cluster restores all collections from backup {backup}, and then starts serving."
                ),
                format!("All writes after {} are lost.", backup.time()),
            ),
            RestoreChoice::AcceptLoss => (
                "The cluster serves the remaining collections.".to_owned(),
                "Everything that has not been restored stays lost.".to_owned(),
            ),
        };
        self.does.push(does);
        let lost = &decision.collections_accepted_as_lost;
        if !lost.is_empty() {
            self.costs.push(format!(
                "These collections are fully or partly LOST: {}.",
                listed(lost)
            ));
        }
        let deletions = self
            .would_delete
            .iter()
            .map(|it| self.describe_deletion(&it.name));
        let deletions: Vec<_> = deletions.collect();
        self.costs.extend(deletions);
        self.costs.push(cost);
    }

    /// Only a dry run counts the points.
    fn describe_deletion(&self, name: &CollectionName) -> String {
        let counted = self.would_delete.iter().find(|it| it.name == *name);
        let points = match counted.map(|it| it.points) {
            Some(Some(points)) => format!(", with about {points} points"),
            Some(None) => "; its points cannot be counted".to_owned(),
            None => String::new(),
        };
        format!("The live collection {name} is DELETED{points}.")
    }
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;

    fn worded(response: &Value, until: Option<u64>, idle: &[u32]) -> RestoreResponse {
        let request = RestoreRequest {
            until: until.and_then(Utc::from_unix),
            ..RestoreRequest::default()
        };
        let idle = idle
            .iter()
            .map(|it| (CollectionName("copy".to_owned()), ShardId(*it)));
        let mut unworded = response.clone();
        unworded["does"] = json!([]);
        unworded["costs"] = json!([]);
        let response: RestoreResponse = serde_json::from_str(&unworded.to_string()).unwrap();
        response.worded(&request, &idle.collect())
    }

    fn job(name: &str) -> Value {
        json!({"format": 1, "token": "t", "by": "ann", "at": "2026-03-02T00:00:00Z", "set": "20260301T000000Z",
            "state": "running", "pieces": {name: {"from": "notes", "at": "waiting", "then": "nothing"}}})
    }

    #[test]
    fn a_shard_that_falls_short_of_the_time_says_so_unless_it_is_idle() {
        let plan = |reached, idle: &[u32]| {
            let shards = [(0, Utc::from_unix(99)), (1, Utc::from_unix(reached))];
            worded(
                &json!({"job": job("copy"), "reaches": {"copy": shards}}),
                Some(100),
                idle,
            )
        };
        let whole = plan(99, &[]);
        assert_eq!(
            whole.does[1],
            "Every restored shard of copy reaches 1970-01-01T00:01:39Z or later."
        );
        assert_eq!(whole.until, Utc::from_unix(100));
        for complete in [whole, plan(98, &[]), plan(50, &[1])] {
            assert_eq!(complete.costs, [""; 0]);
        }
        assert_eq!(
            plan(30, &[0]).costs,
            [
                "Any writes of the last 1m 10s before 1970-01-01T00:01:40Z are MISSING from copy, in shard 1."
            ]
        );
    }

    #[test]
    fn a_backup_of_a_deleted_collection_costs_the_later_writes() {
        assert_eq!(
            worded(&json!({"job": job("notes")}), None, &[]).costs,
            ["Any writes to notes after 2026-03-01T00:00:00Z are not restored."]
        );
    }

    #[test]
    fn a_plan_names_the_loss_and_does_not_claim_that_it_is_accepted() {
        let decision = json!({"wish": {"format": 1, "generation": {"number": 3, "token": "t"}, "by": "ann",
            "at": "2026-03-02T00:00:00Z", "what": "accept_loss", "lost": ["notes"]}});
        let plan = worded(&decision, None, &[]);
        assert_eq!(plan.does, ["The cluster serves the remaining collections."]);
        assert_eq!(
            plan.costs[0],
            "These collections are fully or partly LOST: notes."
        );
    }
}

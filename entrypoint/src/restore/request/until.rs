//! Reads the time of a restore to a point in time, and plans the backup that it would fold.

use std::collections::BTreeSet;

use jiff::Timestamp;
use planner::backup::catalog::BackupContents;
use planner::backup::write_log::upkeep::newest_full_backup_by;
use planner::names::CollectionName;
use planner::release::UNKNOWN_VERSION;
use planner::restore::fold::point_in_time_id;
use planner::restore::protection::RestoreSupport;
use planner::restore::request::{ExistingCollections, check_qdrant_version, resolve_collection};
use planner::time::Utc;

use super::{
    LocalView, RequestError, RestoreRequest, RestoreRequests, STORE_ID_UNKNOWN, Source, bad,
    conflict,
};
use crate::backup::write_log::fold::{FoldBuilder, FoldRequest};

const EXAMPLES: &str = "such as 2027-01-05T14:02:59Z, \"2027-01-05 15:02:59+01:00\" or \"10m ago\"";

/// Reads a time as people type it. Fractions of a second are dropped, so the result is never later.
pub(crate) fn parse_time(text: &str, now: Timestamp) -> Result<Utc, String> {
    let text = text.trim();
    let time = match text.strip_suffix("ago") {
        Some(span) => humantime::parse_duration(span.trim())
            .ok()
            .and_then(|span| now.checked_sub(span).ok()),
        None => {
            let zone = text
                .strip_suffix("UTC")
                .map(|it| format!("{}Z", it.trim_end()));
            let joined = zone.as_deref().unwrap_or(text);
            let joined = joined
                .replace(" +", "+")
                .replace(" -", "-")
                .replace(" Z", "Z");
            joined.parse::<Timestamp>().ok()
        }
    };
    let is_local = text.parse::<jiff::civil::DateTime>().is_ok();
    match time {
        Some(time) if time > now => Err(format!("{time} is in the future; it is {now:.0} now")),
        Some(time) => (u64::try_from(time.as_second())
            .ok()
            .and_then(Utc::from_unix))
        .ok_or_else(|| format!("{time} is before 1970")),
        None if is_local => Err(format!(
            "the time has no zone, and yours may differ from the cluster's: add Z for UTC or an offset, {EXAMPLES}"
        )),
        None => Err(format!(
            "expected a date with a time and a zone, {EXAMPLES}"
        )),
    }
}

impl RestoreRequests {
    /// The backup with the state at `until`. See [`FoldRequest::deleted`].
    pub(super) async fn source_until(
        &self,
        (until, deleted): (Utc, Option<String>),
        request: &RestoreRequest,
        here: &LocalView,
        existing: &ExistingCollections,
    ) -> Result<Source, RequestError> {
        if here.support == RestoreSupport::Basic {
            return conflict(
                "--until needs this version on every task: retry after the rolling update",
            );
        }
        let unreadable = |why: anyhow::Error| RequestError::StateUnreadable(format!("{why:#}"));
        let catalog = self.backups(here).await?;
        if let Some(why) = catalog.first_read_error() {
            return Err(RequestError::StateUnreadable(why));
        }
        let (backups, store_id) = (catalog.backups(), here.store_id.as_ref());
        let store_id =
            store_id.ok_or(RequestError::StateUnreadable(STORE_ID_UNKNOWN.to_owned()))?;
        let Some(id) = point_in_time_id(backups, self.backup_interval, until) else {
            return bad(format!("no backup id before {until} is free"));
        };
        let is_wanted = |name: &CollectionName, aliases: &BTreeSet<String>| {
            request.collection.as_ref().is_none_or(|wanted| {
                name == wanted
                    || name == existing.resolve_alias(wanted)
                    || aliases.contains(&wanted.0)
            })
        };
        let order = FoldRequest {
            store_id,
            id: &|_| id,
            requester: None,
            selection: Some(&is_wanted),
            deleted: deleted.as_deref(),
        };
        let mut fold = FoldBuilder::preview(&self.backup_store, backups, until, &order).await;
        let mut reference = newest_full_backup_by(backups, until);
        // Retention may have deleted a base while the log was being read.
        if fold.is_err() {
            let fresh = self.backups(here).await?;
            if fresh.first_read_error().is_none() && fresh.backups() != backups {
                fold =
                    FoldBuilder::preview(&self.backup_store, fresh.backups(), until, &order).await;
                reference = newest_full_backup_by(fresh.backups(), until);
            }
        }
        let (manifest, is_fold) = match (fold.map_err(unreadable)?, reference) {
            (Some(fold), _) => (fold, true),
            (None, Some(reference)) => (self.read(reference).await?, false),
            (None, None) => {
                return Err(RequestError::NotFound(format!(
                    "neither a backup nor the write log goes back to {until}: `entrypoint backup list` shows the oldest backup"
                )));
            }
        };
        if let Some(name) = request
            .collection
            .as_ref()
            .filter(|_| manifest.collections.is_empty())
        {
            return Err(RequestError::NotFound(format!(
                "there was no collection {name} at {until}: check the name, or choose a time before it was deleted"
            )));
        }
        let chosen = (request.collection.as_ref())
            .and_then(|name| resolve_collection(name, &manifest, existing));
        let mut collections = manifest
            .collections
            .iter()
            .filter(|it| chosen.is_none_or(|one| one.name == it.name));
        if let Some(lost) = collections.find(|it| is_fold && !it.has_all_shards) {
            return Err(RequestError::NotFound(format!(
                "no backup and log lead to {} at {until}: choose another time, or one of `entrypoint backup list` with --backup",
                lost.name
            )));
        }
        if !request.allow_newer_qdrant_backup {
            let running = here.oldest_qdrant_version.known();
            let running = running.map_or(UNKNOWN_VERSION, String::as_str);
            let contents = BackupContents::from_manifest(&manifest, &[], running);
            check_qdrant_version(manifest.backup, &contents, request)?;
        }
        Ok(Source {
            until: is_fold.then_some(until),
            deleted,
            ..Source::from(manifest)
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn now() -> Timestamp {
        "2027-01-05T14:12:59.5Z".parse().unwrap()
    }

    fn parse(text: &str) -> Result<String, String> {
        parse_time(text, now()).map(|time| time.to_string())
    }

    #[test]
    fn a_time_is_read_as_people_type_it() {
        for text in [
            "2027-01-05T14:02:59Z",
            "2027-01-05 14:02:59z",
            "2027-01-05 14:02:59 UTC",
            "2027-01-05T15:02:59+01:00",
            "2027-01-05 09:02:59 -0500",
            "2027-01-05T14:02:59.999Z",
            "20270105T140259Z",
            "10m ago",
            " 9min 60s ago ",
        ] {
            assert_eq!(parse(text).as_deref(), Ok("2027-01-05T14:02:59Z"), "{text}");
        }
    }

    #[test]
    fn a_time_that_is_not_certain_is_refused_with_the_reason() {
        for (text, reason) in [
            ("2027-01-05 14:02:59", "no zone"),
            ("2027-01-05", "no zone"),
            ("14:02:59", "expected a date"),
            ("ago", "expected a date"),
            ("99999y ago", "expected a date"),
            ("1969-01-01T00:00:00Z", "before 1970"),
            ("2027-01-05T14:13:00Z", "in the future"),
        ] {
            assert!(parse(text).unwrap_err().contains(reason), "{text}");
        }
    }
}

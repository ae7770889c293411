//! What a backup records of the names that a manual restore is changing. After a recovery from that backup, each of them
//! must serve the former or the restored data.

use std::collections::BTreeSet;

use super::plan::CollectionDescriptions;
use crate::cluster::view::ClusterView;
use crate::names::CollectionName;
use crate::observed::Observed;
use crate::records::backup::ManifestCollection;
use crate::records::backup::missing::MissingReason;
use crate::records::{NameTakeover, RestoreJob, RestoreJobState};

/// Stored in manifests as the text of [`MissingReason::CollectionUnreadable`], so it never changes.
pub const BEING_REPLACED: &str = "a manual restore is replacing it";

/// Lists the collections that `job` may have deleted for their names as unreadable, and returns them. The backup is then
/// incomplete in those, so a recovery takes them from the undo backup instead of counting them as deleted.
pub fn mark_names_given_up(
    job: &RestoreJob,
    view: &mut ClusterView,
    described: &mut CollectionDescriptions,
) -> BTreeSet<CollectionName> {
    let begun = job.unfinished_collections();
    let given_up: BTreeSet<_> = begun
        .filter_map(|name| job.gives_up_its_name_for(name))
        .cloned()
        .collect();
    if let Observed::Known(all) = &mut view.collections {
        for name in &given_up {
            all.insert(name.clone(), Observed::Unknown(BEING_REPLACED.to_owned()));
            described.insert(name.clone(), Observed::Unknown(BEING_REPLACED.to_owned()));
        }
    }
    given_up
}

/// Whether [`mark_names_given_up`] has kept the collection out of its backup.
pub fn was_being_replaced(entry: &ManifestCollection) -> bool {
    let mut reasons = entry.missing_data.iter().map(|it| &it.why);
    reasons
        .any(|it| matches!(it, MissingReason::CollectionUnreadable(why) if why == BEING_REPLACED))
}

/// Gives the restored collections the aliases that `job` is about to create for names which lead nowhere now.
pub fn add_pending_aliases(job: &RestoreJob, described: &mut CollectionDescriptions) {
    if job.state != RestoreJobState::AssigningAliases {
        return;
    }
    let aliases = described
        .values()
        .filter_map(Observed::known)
        .flat_map(|it| &it.aliases);
    let in_use: BTreeSet<_> = aliases
        .chain(described.keys().map(|it| &it.0))
        .cloned()
        .collect();
    for (name, target) in &job.collections {
        let takes_the_name = (target.replaces() && !job.keeps_names)
            || target.name_takeover == NameTakeover::AliasUnusedOriginalName;
        let pending = target
            .aliases
            .iter()
            .chain(takes_the_name.then(|| target.existing_name()));
        if let Some(Observed::Known(restored)) = described.get_mut(name) {
            restored.aliases.extend(
                pending
                    .filter(|it| !in_use.contains(&it.0))
                    .map(|it| it.0.clone()),
            );
        }
    }
}

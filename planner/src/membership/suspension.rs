//! Decides when Qdrant must be suspended: the others may have removed its peer, and it does not know
//! that.
//!
//! Qdrant takes writes from whoever sends them, and passes them on to the holders that it knows
//! (v1.19.0: `replica_set/update.rs`, `update_impl`). One whose peer was removed meanwhile knows the
//! holders of old: two of them still take the write, it is acknowledged, and the copy that was made in
//! its place never hears of it. So after a sleep that may have been a removal's time, and as soon as a
//! majority does not list us, Qdrant is stopped where it stands, until a majority lists us again, or
//! the verdict (R9) kills it.
//!
//! A sleep alone is no reason to load all data again, so Qdrant is not killed. The patch
//! `write-fence` does not replace this: it cannot help a node that knows no holder but itself, and
//! an image may lack it.

use core::time::Duration;

use crate::membership::memory::{TaskMemory, count};
use crate::membership::own_removal::{ListingReports, listing_reports};
use crate::observation::Observation;
use crate::records::DataLabel;
use crate::settings::Settings;

/// Whether the Qdrant of this member may not go on in this round.
pub(crate) fn must_suspend(
    settings: &Settings,
    memory: &mut TaskMemory,
    seen: &Observation,
    label: &DataLabel,
) -> bool {
    // Nobody can have removed who was never in.
    let Some(us) = seen.disk.peer_id.filter(|_| seen.disk.joined) else {
        memory.doubt = None;
        return false;
    };
    let voices = listing_reports(settings, seen, label, us);
    if voices.go_on_without_us() && memory.was_listed(seen) {
        memory.doubt.get_or_insert_default();
    }
    let step = memory.step;
    let Some(doubt) = &mut memory.doubt else {
        return false;
    };
    doubt.lasted = count(doubt.lasted, step, settings.loss_timeout);
    // What they say may be a heartbeat old, and so older than our removal.
    doubt.listed = match lists_us(&voices, seen) {
        true => count(doubt.listed, step, settings.heartbeat),
        false => Duration::ZERO,
    };
    // Where no majority is to be heard, nobody can tell, and there is nothing to wait for: this is what
    // a lost majority looks like, whose survivors are needed (R8).
    let nobody_says = voices.without.is_empty() && doubt.lasted >= settings.loss_timeout;
    if doubt.listed >= settings.heartbeat || nobody_says {
        memory.doubt = None;
    }
    memory.doubt.is_some()
}

/// Those who list us are, with us, a majority of those whom they list; or we are the only voter.
fn lists_us(voices: &ListingReports<'_>, seen: &Observation) -> bool {
    match voices.with.iter().map(|report| report.peers.len()).max() {
        Some(listed) => (1 + voices.with.len()) * 2 > listed,
        None => voices.without.is_empty() && seen.disk.voters.len() <= 1,
    }
}

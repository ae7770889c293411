//! Gives new segments and proxies the vectors that the shard has after the updates applied so far.
//!
//! The collection's settings cannot tell them: they are ahead of the shard's queue, and a copy of them is behind.

use segment::common::operation_error::OperationResult;
use segment::entry::entry_point::ReadSegmentEntry as _;
use segment::types::{SegmentConfig, SeqNumberType, VectorName};
use segment::vector_schema::{self, VectorSchema};

use super::{IntendedVector, ProxySegment};
use crate::locked_segment::LockedSegment;
use crate::segment_holder::SegmentHolder;

/// The vectors of a segment, with the pending changes of its proxies.
fn vectors(segment: &LockedSegment) -> VectorSchema {
    match segment {
        LockedSegment::Original(segment) => vector_schema::of(segment.read().config()),
        LockedSegment::Proxy(proxy) => proxy.read().current_vectors(),
    }
}

/// The configuration of the segment inside all proxies.
fn stored_config(segment: &LockedSegment) -> SegmentConfig {
    match segment {
        LockedSegment::Original(segment) => segment.read().config().clone(),
        LockedSegment::Proxy(proxy) => stored_config(&proxy.read().wrapped_segment),
    }
}

impl ProxySegment {
    fn current_vectors(&self) -> VectorSchema {
        let mut all = vectors(&self.wrapped_segment);
        for (name, change) in self.changed_vector_names.iter_ordered() {
            match change {
                IntendedVector::Present { config, .. } => all.insert(name.clone(), config.clone()),
                IntendedVector::Absent { .. } => all.remove(name),
            };
        }
        all
    }

    /// Returns `false` if the vector exists, in which case a segment keeps it as it is.
    pub(super) fn prepare_new_vector(&mut self, name: &VectorName, operation: SeqNumberType) -> bool {
        let is_new = !self.current_vectors().contains_key(name);
        if is_new {
            // Reads skip the wrapped segment for a vector that was deleted and created again.
            self.changed_vector_names.record_delete(name.to_owned(), operation);
        }
        is_new
    }
}

/// Prepares an empty segment that is about to join `holder`, and the proxies that were installed with it.
///
/// Both were configured before the caller locked out the updates. An error makes the collection red.
pub(crate) fn adopt(holder: &mut SegmentHolder, new: &LockedSegment) {
    for (_, segment) in holder.iter() {
        let LockedSegment::Proxy(proxy) = segment else { continue };
        let stored = stored_config(segment);
        let is_outdated = vector_schema::of(&proxy.read().wrapped_config) != vector_schema::of(&stored);
        if is_outdated {
            proxy.write().wrapped_config = stored;
        }
    }
    let current = holder.iter().next().map(|(_, segment)| vectors(segment));
    if let Some(Err(error)) = current.map(|current| set_vectors(new, &current)) {
        log::error!("Failed to give a new segment the vectors of its shard: {error}");
        holder.report_optimizer_error(error);
    }
}

fn set_vectors(segment: &LockedSegment, wanted: &VectorSchema) -> OperationResult<()> {
    let existing = vectors(segment);
    let mut segment = segment.get().write();
    let version = segment.version();
    for (name, vector) in &existing {
        if !wanted.get(name).is_some_and(|wanted| vector_schema::are_alike(wanted, vector)) {
            segment.delete_vector_name(version, name)?;
        }
    }
    for (name, vector) in wanted {
        if !existing.get(name).is_some_and(|existing| vector_schema::are_alike(existing, vector)) {
            segment.create_vector_name(version, name, vector)?;
        }
    }
    Ok(())
}

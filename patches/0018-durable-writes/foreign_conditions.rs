//! Keeps a numeric index from answering a condition on values that it does not hold.

use std::sync::OnceLock;

use crate::index::field_index::FieldIndex;
use crate::types::{FieldCondition, RangeInterface};

/// The condition, or one that every numeric index declines, so that the payloads decide.
pub(crate) fn answerable<'a>(index: &FieldIndex, condition: &'a FieldCondition) -> &'a FieldCondition {
    static DECLINED: OnceLock<FieldCondition> = OnceLock::new();
    let holds_numbers = matches!(index, FieldIndex::IntIndex(_) | FieldIndex::FloatIndex(_));
    let holds_times = matches!(index, FieldIndex::DatetimeIndex(_));
    let is_foreign = match &condition.range {
        // The only value that they match is a UUID, which they take for a number.
        None => holds_numbers || holds_times,
        Some(range) => holds_numbers && matches!(range, RangeInterface::DateTime(_)),
    };
    if is_foreign {
        return DECLINED.get_or_init(|| FieldCondition::new_is_null(condition.key.clone(), true));
    }
    condition
}

//! Lets a later release add a field to a record.
//!
//! Readers ignore unknown fields, and drop them if they write the record again. A writer lists each field for which that
//! would be wrong in `required`, at the top of the record. This release writes no such field, so it knows none.

use derive_more::Display;
use serde_json::Value;

/// Holds the record's list, as JSON.
#[derive(Clone, Debug, Display, PartialEq, Eq)]
#[display("requires the fields {_0}, which this version does not know")]
pub struct UnknownRequiredFields(String);

/// Checks that this version may act on `record`.
///
/// # Errors
/// The record has required fields.
pub fn check_required_fields(record: &Value) -> Result<(), UnknownRequiredFields> {
    match record.get("required") {
        None => Ok(()),
        Some(Value::Array(fields)) if fields.is_empty() => Ok(()),
        Some(fields) => Err(UnknownRequiredFields(fields.to_string())),
    }
}

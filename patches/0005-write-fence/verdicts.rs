//! The errors that tell the sender of a write what to do next, and how they travel between nodes.
//!
//! Within a process, a verdict is an error of a certain kind with a fixed phrase, because upstream's error types have no
//! room for more. Between nodes, it is gRPC metadata, so the message may be reworded or cut on the way.

use tonic::metadata::AsciiMetadataValue;
use tonic::{Code, Status};

use crate::operations::types::CollectionError;
use crate::shards::shard::ShardId;

/// The metadata with the Raft entry that the sender has to apply before it retries.
const APPLY_FIRST: &str = "x-apply-first";
const REFUSED: &str = "Refused: the sender has to apply Raft entry ";

/// The metadata that marks the failure of a write that the responding node has ordered (patch `ordered-writes`).
const ORDERED: &str = "x-write-incomplete";
const INCOMPLETE: &str = "The write was not completed on all replicas";

/// Builds the error that tells a sender to apply Raft entry `wanted` and retry. It does not indicate a replica failure.
pub fn refusal(wanted: u64, collection: &str, shard: ShardId) -> CollectionError {
    CollectionError::pre_condition_failed(format!(
        "{REFUSED}{wanted} before it writes to shard {collection}:{shard}",
    ))
}

/// If `error` comes from [`refusal`], returns the Raft entry that the sender has to apply before it retries.
pub fn refused_until(error: &CollectionError) -> Option<u64> {
    match error {
        CollectionError::PreConditionFailed { description } => entry_in(description),
        CollectionError::ForwardProxyError { error, .. } => refused_until(error),
        // Other errors can quote a client's input.
        _ => None,
    }
}

fn entry_in(text: &str) -> Option<u64> {
    text.split_once(REFUSED)?.1.split(' ').next()?.parse().ok()
}

/// Builds the error of a node that has ordered a write, so that the sender does not take it for a failure to reach it.
pub fn incomplete(collection: &str, shard: ShardId, cause: &CollectionError) -> CollectionError {
    CollectionError::service_error(format!(
        "{INCOMPLETE} of shard {collection}:{shard} and is not acknowledged. Please retry. Cause: {cause}",
    ))
}

/// Whether `error` comes from [`incomplete`].
pub fn is_incomplete(error: &CollectionError) -> bool {
    match error {
        CollectionError::ServiceError { error, .. } => error.contains(INCOMPLETE),
        _ => false,
    }
}

/// Adds the verdict of an outgoing error, if it has one, to its metadata.
pub fn send(status: &mut Status) {
    let verdict = match status.code() {
        Code::FailedPrecondition => entry_in(status.message()).map(|entry| (APPLY_FIRST, entry)),
        Code::Internal => status.message().contains(INCOMPLETE).then_some((ORDERED, 1)),
        _ => None,
    };
    if let Some((key, value)) = verdict {
        status.metadata_mut().insert(key, AsciiMetadataValue::from(value));
    }
}

/// Returns the error for a response with a verdict in its metadata, whatever its message.
pub fn receive(status: &Status) -> Option<CollectionError> {
    let number = |key| status.metadata().get(key)?.to_str().ok()?.parse::<u64>().ok();
    let message = status.message();
    if let Some(entry) = number(APPLY_FIRST) {
        return Some(CollectionError::pre_condition_failed(match entry_in(message) == Some(entry) {
            true => message.to_owned(),
            false => format!("{REFUSED}{entry} ({message})"),
        }));
    }
    number(ORDERED)?;
    Some(CollectionError::service_error(match message.contains(INCOMPLETE) {
        true => message.to_owned(),
        false => format!("{INCOMPLETE} ({message})"),
    }))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Sends an error, and replaces its message on the way.
    fn reworded(code: Code, error: &CollectionError) -> Option<CollectionError> {
        let mut status = Status::new(code, error.to_string());
        send(&mut status);
        receive(&Status::with_metadata(code, "other words", status.metadata().clone()))
    }

    #[test]
    fn a_verdict_does_not_depend_on_the_message() {
        let refused = reworded(Code::FailedPrecondition, &refusal(7, "c", 0)).unwrap();
        assert_eq!((refused_until(&refused), is_incomplete(&refused)), (Some(7), false));
        let failed = reworded(Code::Internal, &incomplete("c", 0, &refused)).unwrap();
        assert_eq!((refused_until(&failed), is_incomplete(&failed)), (None, true));
        assert!(reworded(Code::Internal, &CollectionError::service_error("disk")).is_none());
    }

    #[test]
    fn quoted_input_is_no_verdict() {
        let quoted = CollectionError::bad_input(format!("no vector {REFUSED}7 {INCOMPLETE}"));
        assert_eq!((refused_until(&quoted), is_incomplete(&quoted)), (None, false));
        assert!(reworded(Code::InvalidArgument, &quoted).is_none());
    }
}

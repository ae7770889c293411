//! The default ordering for client writes that do not specify one.

use std::sync::OnceLock;

use api::grpc::qdrant;
use collection::operations::conversions::write_ordering_to_proto;
use collection::operations::point_ops::WriteOrdering;

use crate::common::update::InternalUpdateParams;

const VARIABLE: &str = "QDRANT_WRITE_ORDERING";

static DEFAULT: OnceLock<WriteOrdering> = OnceLock::new();

/// Reads `QDRANT_WRITE_ORDERING` at startup.
pub fn init() -> anyhow::Result<()> {
    let ordering = parse(&std::env::var_os(VARIABLE).unwrap_or_default().to_string_lossy())?;
    DEFAULT.get_or_init(|| ordering);
    Ok(())
}

fn parse(value: &str) -> anyhow::Result<WriteOrdering> {
    match value.trim().to_lowercase().as_str() {
        "" | "medium" => Ok(WriteOrdering::Medium),
        "weak" => Ok(WriteOrdering::Weak),
        _ => anyhow::bail!("Invalid {VARIABLE} value {value:?}: set it to medium or weak"),
    }
}

/// Provides the defaults for the query parameters of a REST write. It also covers `wait`, because the patch replaces
/// the serde attribute that `wait` and `ordering` both have.
pub trait RestDefault {
    fn get() -> Self;
}

impl RestDefault for bool {
    fn get() -> Self {
        false
    }
}

impl RestDefault for WriteOrdering {
    fn get() -> Self {
        DEFAULT.get().copied().unwrap_or_default()
    }
}

/// Applies the default ordering to client writes only. A write replicated by a peer has no ordering either, but can be
/// recognized by its shard id.
pub fn for_grpc(named: Option<qdrant::WriteOrdering>, internal: InternalUpdateParams) -> Option<qdrant::WriteOrdering> {
    named.or_else(|| internal.shard_id.is_none().then(|| write_ordering_to_proto(WriteOrdering::get())))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_client_gets_the_default() {
        DEFAULT.get_or_init(|| parse("").unwrap());
        let client = InternalUpdateParams::default();
        let peer = InternalUpdateParams {
            shard_id: Some(0),
            ..client
        };
        let [weak, medium] = [WriteOrdering::Weak, WriteOrdering::Medium].map(write_ordering_to_proto);
        assert_eq!(for_grpc(None, client), Some(medium));
        assert_eq!(for_grpc(Some(weak), client), Some(weak));
        assert_eq!(for_grpc(None, peer), None);
        assert!(matches!(parse(" Weak"), Ok(WriteOrdering::Weak)) && parse("off").is_err());
    }
}

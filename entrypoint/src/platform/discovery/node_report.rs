//! Parses the body of `GET /v1/hello`, the node report in which a task describes itself. The contents are not verified
//! here.

use anyhow::{Result, anyhow, bail};
use planner::records::{FORMAT, NodeReport};

/// Parses a node report, with a one-line error on failure. A state or format from a newer version is an error, which
/// tells the caller only that something is alive at that address.
pub(super) fn parse_report(body: &[u8]) -> Result<NodeReport> {
    let value: serde_json::Value = serde_json::from_slice(body)
        .map_err(|error| anyhow!("its node report is not JSON: {error:#}"))?;
    match value.get("format").and_then(serde_json::Value::as_u64) {
        Some(format) if format == u64::from(FORMAT) => {}
        Some(format) => {
            bail!("its node report has format {format}, but this version reads format {FORMAT}");
        }
        None => bail!("its node report has no format number"),
    }
    serde_json::from_value(value).map_err(|error| anyhow!("its node report is invalid: {error:#}"))
}

#[cfg(test)]
mod tests {
    use super::*;
    use planner::records::NodeState;
    use proptest::prelude::*;

    const MEMBER: &str = r#"{"format":1,"service":"vectors","store_id":"s-1","task":"t-1",
        "uri":"http://127.0.1.1:6335/","state":"member","aside":false,"peers":[7,8],
        "generation":{"number":1,"token":"abc"},"later":true}"#;

    #[test]
    fn a_member_report_round_trips() {
        let report = parse_report(MEMBER.as_bytes()).unwrap();
        assert_eq!(report.state, NodeState::Member);
        assert_eq!(report.generation.as_ref().unwrap().number, 1);
        assert_eq!(report.details.qdrant_version, None);
        let again = serde_json::to_vec(&report).unwrap();
        assert_eq!(parse_report(&again).unwrap(), report);
    }

    #[test]
    fn nulls_are_read() {
        let body = MEMBER
            .replace(r#""s-1""#, "null")
            .replace(r#"{"number":1,"token":"abc"}"#, "null");
        let report = parse_report(body.as_bytes()).unwrap();
        assert_eq!((report.store_id, report.generation), (None, None));
    }

    #[test]
    fn unknown_formats_unknown_states_and_truncated_bodies_are_rejected() {
        let newer = MEMBER.replace(r#""format":1"#, r#""format":2"#);
        assert!(
            parse_report(newer.as_bytes())
                .unwrap_err()
                .to_string()
                .contains("format 2")
        );
        assert!(
            parse_report(b"{}")
                .unwrap_err()
                .to_string()
                .contains("no format")
        );
        assert!(
            parse_report(b"<html>")
                .unwrap_err()
                .to_string()
                .contains("not JSON")
        );
        let unknown = MEMBER.replace(r#""member""#, r#""hibernating""#);
        assert!(
            parse_report(unknown.as_bytes())
                .unwrap_err()
                .to_string()
                .contains("hibernating")
        );
        let error = parse_report(br#"{"format":1,"service":"vectors"}"#)
            .unwrap_err()
            .to_string();
        assert!(error.contains("missing field"), "{error}");
        for end in 0..MEMBER.len() {
            assert!(
                parse_report(&MEMBER.as_bytes()[..end]).is_err(),
                "cut at {end}"
            );
        }
    }

    proptest! {
        #[test]
        fn arbitrary_bytes_never_panic(body in proptest::collection::vec(any::<u8>(), 0..400)) {
            let _ = parse_report(&body);
        }
    }
}

//! Finds the known name closest to a misspelled one, for "did you mean" hints.

/// Only this many characters are compared, which bounds the work on a huge name. All known names are shorter.
const COMPARED: usize = 80;

/// Returns the candidate with the smallest case-insensitive Damerau-Levenshtein distance to `name`; the first one wins
/// a tie. Returns `None` only if there are no candidates.
pub(super) fn most_similar_name(
    name: &str,
    candidates: impl IntoIterator<Item = &'static str>,
) -> Option<&'static str> {
    let name: String = name
        .chars()
        .take(COMPARED)
        .collect::<String>()
        .to_ascii_uppercase();
    candidates
        .into_iter()
        .min_by_key(|known| strsim::damerau_levenshtein(&name, known))
}

#[cfg(test)]
mod tests {
    use super::*;

    const KNOWN: [&str; 3] = [
        "ENTRYPOINT_HEARTBEAT",
        "ENTRYPOINT_BIND",
        "ENTRYPOINT_CLUSTER_SIZE",
    ];

    #[test]
    fn the_closest_name_is_found() {
        assert_eq!(
            most_similar_name("ENTRYPOINT_CLUSTERSIZE", KNOWN),
            Some("ENTRYPOINT_CLUSTER_SIZE")
        );
        assert_eq!(
            most_similar_name("ENTRYPOINT_HEARTBAET", KNOWN),
            Some("ENTRYPOINT_HEARTBEAT")
        );
        assert_eq!(
            most_similar_name("entrypoint_bind", KNOWN),
            Some("ENTRYPOINT_BIND")
        );
        assert_eq!(most_similar_name("ENTRYPOINT_BIND", []), None);
    }

    #[test]
    fn a_huge_name_is_compared_by_its_prefix() {
        let huge = format!("ENTRYPOINT_CLUSTER_SIZE{}", "S".repeat(1_000_000));
        assert_eq!(
            most_similar_name(&huge, KNOWN),
            Some("ENTRYPOINT_CLUSTER_SIZE")
        );
    }
}

//! The output of `--version`. The placeholders are filled in when the patches are applied.

/// The Qdrant version, the names of the applied patches, and a fingerprint of their contents.
pub const VERSION: &str = concat!(
    env!("CARGO_PKG_VERSION"),
    " (qdrant-ecs patches: @patches@; @fingerprint@)"
);

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_names_were_filled_in() {
        assert!(VERSION.starts_with(env!("CARGO_PKG_VERSION")));
        assert!(VERSION.contains("build-marker"), "{VERSION}");
        assert!(!VERSION.contains('@'), "{VERSION}");
    }
}

//! Checks and updates the Dockerfile's base images, in lines such as `FROM rust:1.100.1-bookworm@sha256:… AS rust`.

use std::fs;
use std::path::Path;
use std::process::Command;

use anyhow::{Context as _, bail, ensure};
use semver::{Version, VersionReq};

use crate::run;

/// Reads the Dockerfile of the workspace at `root`.
///
/// # Errors
/// The file cannot be read.
pub fn read(root: &Path) -> anyhow::Result<String> {
    let path = root.join("Dockerfile");
    fs::read_to_string(&path).with_context(|| format!("read {}", path.display()))
}

/// Every image reference, including its digest. Build stages are skipped, because they have no tag.
fn named(dockerfile: &str) -> Vec<&str> {
    dockerfile
        .lines()
        .filter_map(|line| line.strip_prefix("FROM ")?.split(' ').next())
        .filter(|name| name.contains(':'))
        .collect()
}

/// The version of the first `rust:` or `cargo-chef:…-rust-` image of a Dockerfile. A missing patch number counts as 0.
pub fn compiler(dockerfile: &str) -> Option<Version> {
    let mut images = dockerfile.lines().filter(|line| line.starts_with("FROM "));
    images.find_map(|line| {
        let (_, after) = line
            .split_once("rust:")
            .or_else(|| line.split_once("rust-"))?;
        let version = after
            .split(|c: char| !c.is_ascii_digit() && c != '.')
            .next()?;
        let complete = Version::parse(version);
        complete.or(Version::parse(&format!("{version}.0"))).ok()
    })
}

/// Reports a Qdrant image that does not match `tag`, a Rust image that cannot compile this workspace and, with
/// `release`, every image without a digest.
pub fn findings(dockerfile: &str, tag: &str, release: bool) -> Vec<String> {
    let (mut found, names) = (Vec::new(), named(dockerfile));
    let official = format!("qdrant/qdrant:{tag}");
    if !names
        .iter()
        .any(|name| name.split('@').next() == Some(official.as_str()))
    {
        found.push(format!(
            "Dockerfile: no FROM {official}, the release in pin.toml: run `cargo ci pin set TAG` to update both"
        ));
    }
    let least = env!("CARGO_PKG_RUST_VERSION");
    let compiles = |rust| VersionReq::parse(least).is_ok_and(|wanted| wanted.matches(&rust));
    if !compiler(dockerfile).is_some_and(compiles) {
        found.push(format!(
            "Dockerfile: no FROM rust:{least} or newer, the rust-version in Cargo.toml: change the image's tag"
        ));
    }
    found.extend(
        names
            .iter()
            .filter(|name| release && !name.contains("@sha256:"))
            .map(|name| {
                format!(
                    "Dockerfile: FROM {name} has no digest: run `cargo ci pin resolve` to add it"
                )
            }),
    );
    found
}

/// The Dockerfile with a new tag for the image `repository`. The old digest is removed if the tag changes.
pub fn with_tag(dockerfile: &str, repository: &str, tag: &str) -> anyhow::Result<String> {
    let old = named(dockerfile)
        .into_iter()
        .find(|name| name.split(':').next() == Some(repository))
        .with_context(|| format!("the Dockerfile has no FROM {repository}:…"))?;
    let new = format!("{repository}:{tag}");
    if old.split('@').next() == Some(new.as_str()) {
        return Ok(dockerfile.to_owned());
    }
    Ok(dockerfile.replace(old, &new))
}

/// Looks up the missing digests and writes them to the Dockerfile.
///
/// # Errors
/// A digest could not be resolved; the error has one line for each.
pub fn resolve(root: &Path) -> anyhow::Result<()> {
    let mut dockerfile = read(root)?;
    let mut unknown = Vec::new();
    let missing: Vec<String> = named(&dockerfile)
        .into_iter()
        .filter(|name| !name.contains('@'))
        .map(str::to_owned)
        .collect();
    for name in missing {
        match digest(&name) {
            Ok(digest) => {
                println!("{name}@{digest}");
                dockerfile =
                    dockerfile.replace(&format!("FROM {name} "), &format!("FROM {name}@{digest} "));
            }
            Err(error) => unknown.push(format!("digest of {name}: {error:#}")),
        }
    }
    fs::write(root.join("Dockerfile"), dockerfile).context("write the Dockerfile")?;
    if !unknown.is_empty() {
        bail!("{}", unknown.join("\n       "));
    }
    Ok(())
}

/// The digest of an image's multi-platform index.
fn digest(name: &str) -> anyhow::Result<String> {
    let mut docker = Command::new("docker");
    docker.args(["buildx", "imagetools", "inspect"]);
    // Without `json`, buildx before 0.33 prints a table.
    let output = run::output(docker.args(["--format", "{{json .Manifest.Digest}}", name]))?;
    let output = output.trim_matches('"').to_owned();
    ensure!(
        output.starts_with("sha256:"),
        "the registry returned {output:?} instead of a digest"
    );
    Ok(output)
}

#[cfg(test)]
mod tests {
    use super::*;

    const DOCKERFILE: &str = "ARG BASE=debian\nFROM rust:1.900.1-bookworm@sha256:00 AS rust\nFROM debian:13-slim AS debian\n\
                              FROM qdrant/qdrant:v9.8.7 AS official\nFROM ${BASE}\n";

    #[test]
    fn the_dockerfile_of_this_repository_matches_its_pin() {
        let root = Path::new(env!("CARGO_MANIFEST_DIR")).join("..");
        let pin = super::super::read(&root).unwrap();
        assert_eq!(
            findings(&read(&root).unwrap(), &pin.tag, false),
            Vec::<String>::new()
        );
    }

    #[test]
    fn a_mismatched_image_is_reported_and_a_release_requires_digests() {
        assert_eq!(findings(DOCKERFILE, "v9.8.7", false), Vec::<String>::new());
        let found = findings(DOCKERFILE, "v9.9.0", true);
        assert_eq!(found.len(), 3, "{found:?}");
        assert!(found[0].contains("no FROM qdrant/qdrant:v9.9.0"));
        assert!(found[1].contains("FROM debian:13-slim has no digest"));
    }

    #[test]
    fn a_compiler_that_is_too_old_for_the_workspace_is_reported() {
        let with = |rust| findings(&DOCKERFILE.replace("1.900.1", rust), "v9.8.7", false);
        assert_eq!(with(env!("CARGO_PKG_RUST_VERSION")), Vec::<String>::new());
        for rust in ["1.99.1", "latest"] {
            let found = with(rust);
            assert_eq!(found.len(), 1, "{rust}: {found:?}");
            assert!(found[0].contains("the rust-version in Cargo.toml"));
        }
    }

    #[test]
    fn changing_the_tag_removes_the_old_digest() {
        let new = with_tag(DOCKERFILE, "rust", "1.901.0-bookworm").unwrap();
        assert!(
            new.contains("FROM rust:1.901.0-bookworm AS rust\n"),
            "{new}"
        );
        assert_eq!(
            with_tag(DOCKERFILE, "rust", "1.900.1-bookworm").unwrap(),
            DOCKERFILE
        );
        assert!(with_tag(DOCKERFILE, "alpine", "3").is_err());
    }
}

//! `cargo ci pin set TAG`: reads a tag's commit, tree hash and Rust version from upstream, and pins them.

use std::fs;
use std::path::Path;

use anyhow::Context as _;

use super::{Pin, images};
use crate::run;

/// Fetches the tag and updates pin.toml and the Dockerfile of the workspace at `root`.
///
/// # Errors
/// The tag cannot be fetched or has no usable Dockerfile. Both files are then unchanged.
pub fn run(root: &Path, old: &Pin, tag: &str, from: Option<&str>) -> anyhow::Result<()> {
    let from = from.unwrap_or(&old.repository);
    let folder = tempfile::tempdir().context("create a temporary directory")?;
    let git = |arguments: &[&str]| {
        run::output(
            run::git()
                .arg("--git-dir")
                .arg(folder.path())
                .args(arguments),
        )
    };
    git(&["init", "--quiet", "--bare"])?;
    let reference = format!("refs/tags/{tag}");
    git(&["fetch", "--quiet", "--depth", "1", from, &reference])
        .with_context(|| format!("cannot fetch {tag} from {from}: no network, or no such tag"))?;
    let commit = git(&["rev-parse", "FETCH_HEAD^{commit}"])?;
    let tree = git(&["rev-parse", "FETCH_HEAD^{tree}"])?;
    let theirs = git(&["show", "FETCH_HEAD:Dockerfile"])?;
    let theirs = images::compiler(&theirs)
        .with_context(|| format!("the Dockerfile of {tag} names no rust image"))?;
    let dockerfile = images::read(root)?;
    let ours = images::compiler(&dockerfile).context("the Dockerfile names no rust image")?;
    // The same image compiles the entrypoint, so it never gets older.
    let rust = ours.max(theirs);

    let path = root.join("qdrant-src/pin.toml");
    let mut pin = fs::read_to_string(&path).with_context(|| format!("read {}", path.display()))?;
    for (old, new) in [
        (&old.tag, tag),
        (&old.commit, commit.as_str()),
        (&old.tree, tree.as_str()),
    ] {
        pin = pin.replace(&format!("\"{old}\""), &format!("\"{new}\""));
    }
    let dockerfile = images::with_tag(&dockerfile, "qdrant/qdrant", tag)?;
    let dockerfile = images::with_tag(&dockerfile, "rust", &format!("{rust}-bookworm"))?;
    fs::write(&path, pin).with_context(|| format!("write {}", path.display()))?;
    fs::write(root.join("Dockerfile"), dockerfile).context("write the Dockerfile")?;
    println!(
        "{tag} at {commit}, built with Rust {rust}; run `cargo ci pin resolve` to add the image digests"
    );
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_new_tag_updates_the_pin_and_images_and_an_unknown_tag_changes_nothing() {
        let (root, upstream) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
        let git = |arguments: &[&str]| {
            let mut git = run::git();
            git.args(["-c", "user.name=t", "-c", "user.email=t@localhost"]);
            git.args(["-c", "commit.gpgsign=false"]).args(arguments);
            run::output(git.current_dir(upstream.path())).unwrap()
        };
        let dockerfile = "ARG X\nFROM --platform=x some/cargo-chef:latest-rust-1.98.2 AS chef\n";
        fs::write(upstream.path().join("Dockerfile"), dockerfile).unwrap();
        git(&["init", "--quiet"]);
        git(&["add", "."]);
        git(&["commit", "--quiet", "--message", "one"]);
        git(&["tag", "v9.9.0"]);

        fs::create_dir(root.path().join("qdrant-src")).unwrap();
        let pin = include_str!("fixture.toml");
        fs::write(root.path().join("qdrant-src/pin.toml"), pin).unwrap();
        let ours = "FROM rust:1.97.1-bookworm@sha256:00 AS rust\nFROM qdrant/qdrant:v9.8.7@sha256:01 AS official\n";
        fs::write(root.path().join("Dockerfile"), ours).unwrap();
        let from = upstream.path().to_str();
        let old = super::super::read(root.path()).unwrap();

        let error = run(root.path(), &old, "v9.9.1", from).unwrap_err();
        assert!(error.to_string().contains("no such tag"), "{error:#}");
        assert_eq!(images::read(root.path()).unwrap(), ours);

        run(root.path(), &old, "v9.9.0", from).unwrap();
        let new = super::super::read(root.path()).unwrap();
        assert_eq!(new.tag, "v9.9.0");
        assert_eq!(new.commit, git(&["rev-parse", "HEAD"]));
        assert_eq!(new.tree, git(&["rev-parse", "HEAD^{tree}"]));
        assert_eq!(
            images::read(root.path()).unwrap(),
            "FROM rust:1.98.2-bookworm AS rust\nFROM qdrant/qdrant:v9.9.0 AS official\n"
        );

        let newer = ours.replace("1.97.1", "1.100.1");
        fs::write(root.path().join("Dockerfile"), newer).unwrap();
        run(root.path(), &new, "v9.9.0", from).unwrap();
        assert_eq!(
            images::read(root.path()).unwrap(),
            "FROM rust:1.100.1-bookworm@sha256:00 AS rust\nFROM qdrant/qdrant:v9.9.0 AS official\n"
        );
    }
}

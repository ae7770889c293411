//! Checks that `.dockerignore` lets every workspace crate into the build context. No step of `.ci/run` compiles inside
//! the image, so a missing crate would otherwise go unnoticed.

use std::path::Path;

#[test]
fn every_crate_reaches_the_build_of_the_image() {
    let manifest: toml::Table = include_str!("../../../Cargo.toml").parse().unwrap();
    let passed = include_str!("../../../.dockerignore").lines();
    let passed: Vec<_> = passed.filter_map(|line| line.strip_prefix('!')).collect();
    for member in manifest["workspace"]["members"].as_array().unwrap() {
        let member = Path::new(member.as_str().unwrap());
        let is_passed = passed.iter().any(|folder| member.starts_with(folder));
        assert!(is_passed, "{}", member.display());
    }
}

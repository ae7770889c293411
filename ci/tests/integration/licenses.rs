//! Compares the license of every crate in the image with the list in `ci/notices.toml`, as the image's build does.

use std::collections::{BTreeMap, BTreeSet};
use std::process::Command;

use serde::Deserialize;
use spdx::{Expression, Licensee, ParseMode};

/// License expressions, each with something that has it.
type Licenses = BTreeMap<String, String>;

#[derive(Deserialize)]
struct Notices {
    accepted: BTreeSet<String>,
}

#[derive(Deserialize)]
struct Pin {
    tag: String,
}

fn accepted() -> BTreeSet<String> {
    let notices: Notices = toml::from_str(include_str!("../../notices.toml")).unwrap();
    notices.accepted
}

/// For this machine's architecture.
fn of_entrypoint() -> Licenses {
    let output = Command::new(env!("CARGO"))
        .args(["tree", "--locked", "--package=entrypoint", "--edges=normal"])
        .args(["--prefix=none", "--format={l}|{p}"])
        .output()
        .unwrap();
    assert!(output.status.success(), "{output:?}");
    let text = String::from_utf8(output.stdout).unwrap();
    let crates = text.lines().map(|line| line.split_once('|').unwrap());
    Licenses::from_iter(crates.map(|(license, name)| (license.into(), name.into())))
}

fn of_qdrant() -> Licenses {
    let Pin { tag } = toml::from_str(include_str!("../../../qdrant-src/pin.toml")).unwrap();
    let mut recorded: BTreeMap<String, Vec<String>> =
        toml::from_str(include_str!("../../../qdrant-src/licenses.toml")).unwrap();
    let missing = format!("add {tag} to qdrant-src/licenses.toml, as its comment says");
    assert!(recorded.contains_key(&tag), "{missing}");
    let expressions = recorded.remove(&tag).into_iter().flatten();
    Licenses::from_iter(expressions.map(|license| (license, format!("a crate of Qdrant {tag}"))))
}

/// The licenses that `accepted` does not satisfy.
fn refused(licenses: &Licenses, accepted: &BTreeSet<String>) -> Licenses {
    let accepted = Vec::from_iter(accepted.iter().map(|name| Licensee::parse(name).unwrap()));
    let mut refused = licenses.clone();
    refused.retain(|license, _| {
        // Older crates write `/` for `OR`.
        !Expression::parse_mode(license, ParseMode::LAX).is_ok_and(|expression| {
            expression.evaluate(|required| accepted.iter().any(|one| one.satisfies(required)))
        })
    });
    refused
}

#[test]
fn every_crate_has_an_accepted_license() {
    for licenses in [of_entrypoint(), of_qdrant()] {
        let refused = refused(&licenses, &accepted());
        assert!(
            refused.is_empty(),
            "`docker build .` fails unless ci/notices.toml accepts these: {refused:#?}"
        );
    }
}

/// Otherwise a new crate could bring in a license that was never needed, and so never read.
#[test]
fn every_accepted_license_is_needed() {
    let licenses = Licenses::from_iter(of_entrypoint().into_iter().chain(of_qdrant()));
    let mut unused = accepted();
    unused.retain(|license| {
        let mut others = accepted();
        others.remove(license);
        refused(&licenses, &others).is_empty()
    });
    assert!(unused.is_empty(), "remove from ci/notices.toml: {unused:?}");
}

//! Checks that the manual stays short enough to read, and that its links resolve.

use std::fs;
use std::path::{Path, PathBuf};

const GUIDES: [&str; 4] = [
    "README.md",
    "deploy/README.md",
    "deploy/cdk/README.md",
    "patches/README.md",
];
/// The pages that an operator looks things up in, instead of reading them.
const REFERENCES: [&str; 4] = ["runbook.md", "configuration.md", "events.md", "metrics.md"];

fn at(path: &str) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("..").join(path)
}

fn pages_under(folder: &Path) -> Vec<PathBuf> {
    let mut pages = Vec::new();
    for entry in fs::read_dir(folder).unwrap() {
        let path = entry.unwrap().path();
        if path.is_dir() {
            pages.extend(pages_under(&path));
        } else if path.extension().is_some_and(|extension| extension == "md") {
            pages.push(path);
        }
    }
    pages
}

fn manual() -> Vec<PathBuf> {
    [pages_under(&at("docs")), GUIDES.map(at).to_vec()].concat()
}

/// Counts as `wc -w` does.
fn words(pages: &[PathBuf]) -> usize {
    let texts = pages.iter().map(|page| fs::read_to_string(page).unwrap());
    texts.map(|text| text.split_whitespace().count()).sum()
}

/// Whether GitHub gives one of the page's headings this anchor.
fn has_anchor(page: &Path, anchor: &str) -> bool {
    let text = fs::read_to_string(page).unwrap();
    text.lines()
        .filter(|line| line.starts_with('#'))
        .any(|heading| {
            let mut title = heading.to_lowercase();
            title.retain(|c| c.is_alphanumeric() || " -_".contains(c));
            title.trim().replace(' ', "-") == anchor
        })
}

#[test]
fn the_operators_pages_read_in_an_hour() {
    let mut pages = pages_under(&at("docs"));
    pages.retain(|page| {
        !page.starts_with(at("docs/development"))
            && !REFERENCES.iter().any(|name| page.ends_with(name))
    });
    let words = words(&pages);
    assert!((1..=15_000).contains(&words), "{words} words");
}

#[test]
fn the_whole_manual_has_at_most_40_000_words() {
    let words = words(&manual());
    assert!(words <= 40_000, "{words} words");
}

#[test]
fn every_link_and_anchor_resolves() {
    let mut broken = Vec::new();
    for page in manual().into_iter().chain([at("CHANGELOG.md")]) {
        let text = fs::read_to_string(&page).unwrap();
        let links = text
            .split("](")
            .skip(1)
            .filter_map(|rest| rest.split(')').next());
        for link in links.filter(|link| !link.contains("://")) {
            let (file, anchor) = link.split_once('#').unwrap_or((link, ""));
            let target = match file {
                "" => page.clone(),
                _ => page.parent().unwrap().join(file),
            };
            let resolves = target.exists() && (anchor.is_empty() || has_anchor(&target, anchor));
            if !resolves {
                broken.push(format!("{}: {link}", page.display()));
            }
        }
    }
    assert!(broken.is_empty(), "{broken:#?}");
}

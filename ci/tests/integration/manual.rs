//! Checks that the manual's links resolve, and that the output in it is real.

use std::fs;
use std::path::{Path, PathBuf};

const GUIDES: [&str; 4] = [
    "README.md",
    "deploy/README.md",
    "deploy/cdk/README.md",
    "patches/README.md",
];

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

/// The acceptance test compares the output on the pages that it pastes.
#[test]
fn the_output_on_the_other_pages_for_operators_is_that_of_the_commands() {
    const PASTED: [&str; 2] = ["getting-started.md", "restore.md"];
    let recorded = at("entrypoint/tests/integration/cli/golden/commands.txt");
    let recorded = fs::read_to_string(recorded).unwrap();
    let mut pages = pages_under(&at("docs"));
    pages.retain(|it| !it.starts_with(at("docs/development")));
    pages.retain(|it| !PASTED.iter().any(|pasted| it.ends_with(pasted)));
    let mut compared = 0;
    for page in pages {
        let text = fs::read_to_string(&page).unwrap();
        let blocks = text.split("```text\n").skip(1);
        for block in blocks.filter_map(|rest| rest.split("```").next()) {
            assert!(recorded.contains(block), "{}: {block}", page.display());
            compared += 1;
        }
    }
    assert_ne!(compared, 0);
}

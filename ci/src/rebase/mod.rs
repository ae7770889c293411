//! `cargo ci rebase TAG`: checks our patches and probes against another Qdrant release. `surface` compares the public
//! interface of the two releases, and `report` formats the results.

mod report;
mod surface;

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context as _, anyhow, bail};
use clap::Args;
use tempfile::TempDir;

use crate::patch::manifest::{self, Patch};
use crate::patch::plan::{self, Parts, Plan};
use crate::patch::tree::Tree;
use crate::patch::workshop::{PROFILE, Workshop};
use crate::patch::{proof, unit_tests};
use crate::{pin, probe, run};

use report::{Failure, Report, Tests};
use surface::Surface;

/// The options of `cargo ci rebase`.
#[derive(Args)]
pub struct Options {
    /// The upstream tag or branch to check.
    tag: String,
    /// A checkout of that release, or a clone or mirror that contains it.
    #[arg(long, value_name = "DIR")]
    tree: PathBuf,
    /// The file for the JSON report. The Markdown report goes to standard output.
    #[arg(long, value_name = "FILE")]
    json: PathBuf,
    /// A checkout of the pinned release, to compare settings, arguments and endpoints. Defaults to the --tree clone.
    #[arg(long, value_name = "DIR")]
    pinned: Option<PathBuf>,
    /// Also build a copy of the source without and with the patches, and run their unit tests and proofs.
    #[arg(long)]
    test: bool,
}

/// Writes the report and returns whether all checks passed.
///
/// # Errors
/// Some or all of the checks could not run.
pub fn run(root: &Path, options: &Options) -> anyhow::Result<bool> {
    let pin = pin::read(root)?;
    let pinned_tag = &pin.tag;
    let wanted = Source::new(&options.tree, &options.tag)?;
    let tree = Tree::open(wanted.path())?;
    let pinned = match (&options.pinned, &wanted) {
        (Some(folder), _) => Ok(Source::Given(folder.clone())),
        (None, Source::Extracted(..)) => Source::new(&options.tree, pinned_tag),
        // Using this checkout as the pinned release too would compare it with itself and never find a difference.
        (None, Source::Given(folder)) => Err(anyhow!(
            "{} has no history to extract {pinned_tag} from: pass --pinned DIR, or use a clone",
            folder.display()
        )),
    };

    let patches = manifest::read_all(&root.join("patches"))?;
    let plan = plan::plan(&patches, &tree, Parts::All)?;
    let findings = probe::check_all(&probe::read_all(&root.join("patches/probes"))?, &tree)?;
    // If the interface cannot be read, the report still contains the results for hooks and probes.
    let now = Surface::of(&tree).with_context(|| format!("read {}", options.tag));
    let differences = now
        .and_then(|now| Ok(now.against(&Surface::of(&Tree::open(pinned?.path())?)?)))
        .map_err(Failure::from);
    let mut report = Report {
        tag: match &wanted {
            Source::Extracted(_, commit) => format!("{} ({commit:.10})", options.tag),
            Source::Given(_) => options.tag.clone(),
        },
        pinned: pinned_tag.clone(),
        patches: plan.outcomes.clone(),
        hooks: plan.assessments.clone(),
        probes: findings,
        differences,
        tests: None,
    };
    if options.test && plan.applies() {
        // The tests take hours. If they are interrupted, the log has the other results.
        eprint!("{}", report.markdown());
        report.tests = Some(test(root, &tree, &patches, &plan).map_err(Failure::from));
    }
    print!("{}", report.markdown());
    let json = report.json().context("write the report as JSON")?;
    fs::write(&options.json, json).with_context(|| format!("write {}", options.json.display()))?;
    match (report.passed(), report.differences) {
        // If the interfaces could not be compared, return an error, unless a check has already failed.
        (true, Err(Failure(why))) => bail!("not compared with {pinned_tag}: {why}"),
        (passed, _) => Ok(passed),
    }
}

/// The source of one release: a checkout given by the user, or a tree extracted from a clone.
enum Source {
    Given(PathBuf),
    /// The tree and its commit.
    Extracted(TempDir, String),
}

impl Source {
    fn new(folder: &Path, tag: &str) -> anyhow::Result<Self> {
        let git = || {
            let mut git = run::git();
            git.arg("-C").arg(folder);
            git
        };
        if !folder.join(".git").exists() && !folder.join("objects").is_dir() {
            // Without git history the tag cannot be verified, so trust that the checkout is that release.
            if folder.join("Cargo.toml").is_file() {
                return Ok(Self::Given(folder.to_path_buf()));
            }
            bail!("{} is neither a checkout nor a clone", folder.display());
        }
        let commit = run::output(
            git()
                .args(["rev-parse", "--verify", "--quiet"])
                .arg(format!("{tag}^{{commit}}")),
        )
        .with_context(|| {
            format!(
                "{} does not contain {tag}: fetch it first",
                folder.display()
            )
        })?;
        let taken = tempfile::tempdir().context("create a temporary directory")?;
        let archive = taken.path().join("source.tar");
        run::output(
            git()
                .args(["archive", "--format=tar", "--output"])
                .arg(&archive)
                .arg(&commit),
        )
        .with_context(|| format!("extract {tag} from {}", folder.display()))?;
        run::output(
            Command::new("tar")
                .arg("--extract")
                .arg("--file")
                .arg(&archive)
                .arg("--directory")
                .arg(taken.path()),
        )
        .context("unpack the source")?;
        fs::remove_file(&archive).context("remove the archive")?;
        Ok(Self::Extracted(taken, commit))
    }

    fn path(&self) -> &Path {
        match self {
            Self::Given(path) => path,
            Self::Extracted(folder, _) => folder.path(),
        }
    }
}

/// Builds the tree without and with the patches in a temporary copy, and runs their unit tests and proofs.
fn test(root: &Path, tree: &Tree, patches: &[Patch], plan: &Plan) -> anyhow::Result<Tests> {
    let mut workshop = Workshop::new(tree)?;
    let plain = workshop.must_build("plain")?;
    workshop.write(plan)?;
    let patched = workshop.must_build("patched")?;
    let profile = PROFILE.map(str::to_owned);
    let unit_tests =
        unit_tests::run(&plan.applied, &workshop.copy, &profile).map_err(Failure::from);
    // The proofs of a retired patch must pass too.
    let run = |binary: &Path, test: &str| proof::run_one(root, binary, test);
    let proofs = proof::assess(patches, [&patched, &plain], run)?;
    Ok(Tests { unit_tests, proofs })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn write(folder: &Path, files: &[(&str, &str)]) {
        for (path, text) in files {
            let path = folder.join(path);
            fs::create_dir_all(path.parent().unwrap()).unwrap();
            fs::write(path, text).unwrap();
        }
    }

    /// A workspace with one patch and one probe, and an upstream checkout without git history.
    fn ours_and_theirs() -> (TempDir, TempDir) {
        let (ours, theirs) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
        write(
            ours.path(),
            &[
                ("qdrant-src/pin.toml", include_str!("../pin/fixture.toml")),
                (
                    "patches/0001-one/patch.toml",
                    "name = \"one\"\nsummary = \"s\"\nwhy = \"w\"\nwithout = \"o\"\nupstream = \"u\"\n\
                     drop_when = \"d\"\n\
                     [[hook]]\nid = \"h\"\nfile = \"src/main.rs\"\nfind = \"start()\"\nbefore = \"ours();\"\n",
                ),
                (
                    "patches/probes/p.toml",
                    "[[probe]]\nid = \"p\"\nrelied_on = \"r\"\nfile = \"src/main.rs\"\ntext = [\"start\"]\n",
                ),
            ],
        );
        write(
            theirs.path(),
            &[
                ("Cargo.toml", "[package]\nrust-version = \"1.97\"\n"),
                ("Cargo.lock", ""),
                ("config/config.yaml", "log_level: INFO\n"),
                ("src/main.rs", "fn main() { start(); }\n"),
            ],
        );
        (ours, theirs)
    }

    /// Runs the command and returns its result and the `differences` field of the JSON report.
    fn rebase(
        ours: &TempDir,
        theirs: &TempDir,
        pinned: Option<&Path>,
    ) -> (anyhow::Result<bool>, serde_json::Value) {
        let options = Options {
            tag: "v9.9.9".to_owned(),
            tree: theirs.path().to_path_buf(),
            json: ours.path().join("report.json"),
            pinned: pinned.map(Path::to_path_buf),
            test: false,
        };
        let result = run(ours.path(), &options);
        let text = fs::read_to_string(&options.json).unwrap();
        let report: serde_json::Value = serde_json::from_str(&text).unwrap();
        (result, report["differences"].clone())
    }

    #[test]
    fn a_tree_without_history_is_not_compared_with_itself() {
        let (ours, theirs) = ours_and_theirs();
        let (result, differences) = rebase(&ours, &theirs, None);
        let error = format!("{:#}", result.unwrap_err());
        assert!(
            error.contains("has no history") && error.contains("--pinned"),
            "{error}"
        );
        let why = differences["Err"].as_str().unwrap();
        assert!(why.contains("has no history"), "{why}");

        let (_, pinned) = ours_and_theirs();
        write(
            pinned.path(),
            &[("config/config.yaml", "log_level: INFO\nhost: a\n")],
        );
        let (result, differences) = rebase(&ours, &theirs, Some(pinned.path()));
        assert!(result.unwrap());
        assert_eq!(differences["Ok"][0]["removed"][0], "host");
    }

    #[test]
    fn the_report_is_written_even_if_the_pinned_tree_is_unreadable() {
        let (ours, theirs) = ours_and_theirs();
        let (result, differences) = rebase(&ours, &theirs, Some(&ours.path().join("none")));
        assert!(format!("{:#}", result.unwrap_err()).starts_with("not compared"));
        assert!(differences["Err"].is_string(), "{differences}");
    }

    /// This test reruns itself in a child process, because environment variables are shared by all test threads.
    #[test]
    fn git_uses_the_given_clone_even_inside_a_git_hook() {
        const INSIDE: &str = "CI_TEST_IN_A_HOOK";
        if let Some(folder) = std::env::var_os(INSIDE) {
            let folder = Path::new(&folder);
            assert_eq!(
                Tree::open(folder).unwrap().changed().unwrap(),
                ["Cargo.toml"]
            );
            assert!(matches!(
                Source::new(folder, "HEAD").unwrap(),
                Source::Extracted(..)
            ));
            return;
        }
        let (_, theirs) = ours_and_theirs();
        for arguments in [
            "init --quiet",
            "add .",
            "-c user.name=t -c user.email=t@localhost -c commit.gpgsign=false commit --quiet -m one",
        ] {
            run::output(
                run::git()
                    .args(arguments.split(' '))
                    .current_dir(theirs.path()),
            )
            .unwrap();
        }
        write(theirs.path(), &[("Cargo.toml", "[package]\n")]);
        let elsewhere = tempfile::tempdir().unwrap();
        let name = "rebase::tests::git_uses_the_given_clone_even_inside_a_git_hook";
        let output = run::output(
            Command::new(std::env::current_exe().unwrap())
                .args(["--exact", name])
                .env(INSIDE, theirs.path())
                .env("GIT_DIR", elsewhere.path().join(".git"))
                .env("GIT_WORK_TREE", elsewhere.path())
                .env("GIT_INDEX_FILE", elsewhere.path().join("index")),
        )
        .unwrap();
        assert!(output.contains("1 passed"), "{output}");
    }

    #[test]
    fn a_surface_that_cannot_be_read_does_not_empty_the_report() {
        let (ours, theirs) = ours_and_theirs();
        let (_, pinned) = ours_and_theirs();
        write(theirs.path(), &[("Cargo.toml", "# head\n[package\n")]);
        let (result, differences) = rebase(&ours, &theirs, Some(pinned.path()));
        let why = differences["Err"].as_str().unwrap();
        assert!(
            why.starts_with("read v9.9.9: Cargo.toml, line 2: "),
            "{why}"
        );
        assert_eq!(why.lines().count(), 1, "{why}");
        assert!(format!("{:#}", result.unwrap_err()).contains(why));
    }

    #[test]
    fn a_failed_check_is_reported_even_without_a_comparison() {
        let (ours, theirs) = ours_and_theirs();
        write(
            theirs.path(),
            &[("src/main.rs", "fn main() { begin(); } // start\n")],
        );
        assert!(!rebase(&ours, &theirs, None).0.unwrap());
    }
}

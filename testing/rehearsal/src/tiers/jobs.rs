//! What each tier runs. The cases declare their tiers themselves; the other checks are listed here.

use std::ffi::OsString;
use std::path::Path;

use super::programs::Programs;
use super::schedule::{Job, Load};
use crate::older::{self, NEWEST_RELEASE, OLDER_RELEASES};
use crate::scenario::{Case, Setup, Tier};
use crate::scenarios::ALL;
use crate::tools;
use crate::world::Plan;

/// How many faults each case of `chaos` injects.
const FAULTS: &str = "20";

/// Selects the tests of the sweep and of the models that tier 1 ignores because they take long.
const LONG_SEARCHES: &str = "--ignored sweep:: model:: writes:: repair:: --skip repair::speed::";

/// The scenarios that also run with a template's variables, timeouts and ports.
const WITH_TEMPLATE: [(&str, &str, Tier); 6] = [
    ("cold-start", "deploy/cluster-full.yaml", Tier::Gate),
    ("rollout", "deploy/cluster-full.yaml", Tier::Full),
    ("rollback", "deploy/cluster-full.yaml", Tier::Full),
    ("scale-to-zero", "deploy/cluster-full.yaml", Tier::Full),
    ("zone-loss", "deploy/cluster-full.yaml", Tier::Full),
    ("daily-shutdown", "deploy/single.yaml", Tier::Full),
];

/// Benchmarks that expect a recovery to take a certain course, with arguments that keep them short. They run so that
/// they follow the product; their figures are not judged.
const BENCHMARKS: [(&str, &str); 3] = [
    ("bench-restore", "--points 2000 --dim 16 --runs 2"),
    ("bench-small", "--times 3 --runs 1"),
    ("bench-large", "--points 200 --runs 1"),
];

/// The jobs of `tier`, which include those of the tiers below it.
pub(super) fn of_tier(tier: Tier, plan: &Plan, programs: &Programs, target: &Path) -> Vec<Job> {
    let maker = JobMaker {
        tier,
        plan,
        programs,
        target,
    };
    let cases = maker.cases();
    let mut jobs = maker.releases_for(&cases);
    jobs.extend(maker.tests());
    jobs.extend(maker.scripts());
    jobs.extend(cases);
    jobs.extend(maker.benchmarks());
    jobs
}

/// The jobs whose name contains one of the texts, and those that they need.
pub(super) fn matching(mut jobs: Vec<Job>, texts: &[String]) -> Vec<Job> {
    let matches = |job: &Job| texts.iter().any(|text| job.name.contains(text));
    let chosen = jobs.iter().filter(|job| matches(job));
    let needed: Vec<_> = chosen.filter_map(|job| job.after.clone()).collect();
    jobs.retain(|job| matches(job) || needed.contains(&job.name));
    jobs
}

impl Job {
    /// `words` are separated by spaces.
    fn new(name: &str, load: Load, words: &str) -> Self {
        Self {
            name: name.to_owned(),
            load,
            command: words.split_whitespace().map(OsString::from).collect(),
            env: Vec::new(),
            after: None,
        }
    }

    fn arg(mut self, argument: impl Into<OsString>) -> Self {
        self.command.push(argument.into());
        self
    }

    fn env(mut self, name: &'static str, value: impl Into<OsString>) -> Self {
        self.env.push((name, value.into()));
        self
    }
}

struct JobMaker<'a> {
    tier: Tier,
    plan: &'a Plan,
    programs: &'a Programs,
    target: &'a Path,
}

impl JobMaker<'_> {
    fn tests(&self) -> Vec<Job> {
        // A test that lacks a prerequisite passes and says so in its output, which Cargo shows only on request.
        let test = |name, load, selection, filter| {
            let words =
                format!("cargo test --locked --no-fail-fast {selection} -- --show-output {filter}");
            self.with_real_qdrant(Job::new(name, load, &words))
        };
        let two_tasks = "--package planner --test models two_tasks_and_one_fault";
        let mut jobs = vec![
            test("tier 1", Load::Machine, "", ""),
            test(
                "the long searches",
                Load::Machine,
                "--lib --test models",
                LONG_SEARCHES,
            ),
            test(
                "conformance and the harness",
                Load::Core,
                "--package rehearsal",
                "",
            ),
            test("the repository's files", Load::Core, "--package ci", ""),
            test(
                "exhaustive search with two tasks",
                Load::Core,
                two_tasks,
                "",
            )
            .env("MODEL_LONG", "1"),
        ];
        if self.tier == Tier::Full {
            // It runs far longer than it compiles, so it is optimised, which `.cargo/rustc` would prevent. Without
            // `--package`, it shares all dependencies with tier 1.
            let optimised = "--config profile.dev.package.entrypoint.opt-level=1 --lib sweep::";
            let sweep = test(
                "the whole sweep",
                Load::Machine,
                optimised,
                "--include-ignored",
            );
            jobs.push(sweep.env("SWEEP", "").env("RUSTC_WRAPPER", ""));
            let ageing = "cargo test --locked --package entrypoint --lib ageing -- --ignored";
            jobs.push(Job::new("fifteen months of backups", Load::Core, ageing));
        }
        jobs
    }

    fn scripts(&self) -> Vec<Job> {
        let qdrant = match self.plan.qdrant.standin {
            true => self.programs.standin.clone(),
            false => self.plan.qdrant.program.clone(),
        };
        let in_containers = |name, load, script| {
            let job = self.with_real_qdrant(Job::new(name, load, script));
            job.arg(&self.programs.entrypoint).arg(&qdrant)
        };
        let templates = Job::new("templates", Load::Idle, "deploy/check.sh");
        let mut jobs = vec![
            match self.tier {
                Tier::Gate => templates,
                Tier::Full => templates.env("SCENARIOS", "all"),
            },
            self.notices(),
            // Seven containers and four clients, none of whose requests may fail.
            in_containers("image", Load::TwoCores, "ci/image.sh"),
            Job::new("the store on NFS", Load::Core, "ci/nfs.sh"),
        ];
        if self.tier == Tier::Full {
            let browser = in_containers("browser and manual", Load::Machine, "ci/acceptance.sh");
            jobs.push(browser.arg(self.target.join("screenshots")));
            jobs.push(in_containers(
                "extreme requests",
                Load::Machine,
                "ci/extremes.sh",
            ));
        }
        jobs
    }

    /// Collects the entrypoint's license notices as the image's build does.
    fn notices(&self) -> Job {
        let job = |words| Job::new("license notices", Load::Idle, words);
        if !tools::is_installed("cargo-about") || !tools::is_installed("jq") {
            return job("echo skipped: cargo-about or jq is not installed");
        }
        let job = job("ci/notices.sh crates").arg(self.target.join("notices"));
        job.arg("entrypoint/Cargo.toml")
    }

    /// Tests and scripts find the real Qdrant by its variable, also if `--qdrant` has named it.
    fn with_real_qdrant(&self, job: Job) -> Job {
        match self.plan.qdrant.standin {
            true => job,
            false => job.env("QDRANT_BIN", &self.plan.qdrant.program),
        }
    }

    fn cases(&self) -> Vec<Job> {
        let mut jobs = Vec::new();
        for scenario in ALL {
            for case in scenario.cases.iter().filter(|case| case.tier <= self.tier) {
                jobs.push(self.case(&format!("{}/{}", scenario.name, case.name), case));
            }
        }
        for (name, template, _) in WITH_TEMPLATE.iter().filter(|it| it.2 <= self.tier) {
            let job = self.rehearse(&format!("{name} with {template}"), name, false);
            jobs.push(job.arg("--template").arg(template));
        }
        jobs
    }

    /// They compare with plain Qdrant, so they need the real one.
    fn benchmarks(&self) -> Vec<Job> {
        let job = |(name, arguments): (&str, &str)| {
            if self.plan.qdrant.standin {
                return Job::new(name, Load::Idle, "echo skipped: it requires a real Qdrant");
            }
            let job = self.rehearse(name, name, false);
            arguments.split_whitespace().fold(job, Job::arg)
        };
        match self.tier {
            Tier::Gate => Vec::new(),
            Tier::Full => BENCHMARKS.map(job).into(),
        }
    }

    fn lacks_older_qdrant(&self) -> bool {
        older::missing(&self.plan.qdrant).is_some()
    }

    fn case(&self, name: &str, case: &Case) -> Job {
        let setup = setup_of(case);
        // The stand-in can play an older Qdrant.
        let lacks_older = setup.needs_older_qdrant() && self.lacks_older_qdrant();
        let needs_standin = setup.standin || lacks_older;
        let job = self.rehearse(name, name, needs_standin);
        match setup.released {
            Some(release) => self.with_release(job, release),
            None => job,
        }
    }

    fn rehearse(&self, name: &str, selection: &str, needs_standin: bool) -> Job {
        let (name, qdrant) = match (self.plan.qdrant.standin, needs_standin) {
            (true, _) => (name.to_owned(), "standin".into()),
            (false, true) => (format!("{name} on the stand-in"), "standin".into()),
            (false, false) => (name.to_owned(), self.plan.qdrant.program.clone()),
        };
        let is_real = !self.plan.qdrant.standin && !needs_standin;
        let job = Job::new(&name, load_of(selection, is_real), "")
            .arg(&self.programs.rehearsal)
            .arg(selection);
        let job = job.arg("--entrypoint").arg(&self.programs.entrypoint);
        let job = job.arg("--qdrant").arg(qdrant);
        let job = job.arg("--seed").arg(self.plan.seed.to_string());
        job.arg("--faults").arg(FAULTS)
    }

    fn with_release(&self, mut job: Job, release: &str) -> Job {
        job.name = format!("{} with {release}", job.name);
        job.after = Some(build_name(release));
        job.env(older::RELEASED, self.target.join("released").join(release))
    }

    /// Builds the releases that `cases` need.
    fn releases_for(&self, cases: &[Job]) -> Vec<Job> {
        let mut builds: Vec<Job> = Vec::new();
        for release in [NEWEST_RELEASE].iter().chain(&OLDER_RELEASES) {
            let name = build_name(release);
            if cases.iter().any(|case| case.after.as_ref() == Some(&name)) {
                let build = Job::new(&name, Load::Idle, "ci/released.sh").arg(release);
                builds.push(build.arg(self.target.join("released")));
            }
        }
        builds
    }
}

fn setup_of(case: &Case) -> Setup {
    let mut setup = Setup::new(6);
    (case.setup)(&mut setup);
    setup
}

/// The load of the heaviest case in `selection`, which is a scenario or one of its cases.
fn load_of(selection: &str, on_real_qdrant: bool) -> Load {
    let mut heaviest = Load::Core;
    for scenario in ALL {
        for case in scenario.cases {
            let name = format!("{}/{}", scenario.name, case.name);
            if selection != scenario.name && selection != name {
                continue;
            }
            let setup = setup_of(case);
            if setup.alone {
                return Load::Machine;
            }
            if setup.heavy && on_real_qdrant {
                heaviest = Load::TwoCores;
            }
        }
    }
    heaviest
}

fn build_name(release: &str) -> String {
    format!("build {release}")
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;
    use crate::tools::Qdrant;

    fn on_a_real_qdrant(tier: Tier) -> Vec<Job> {
        let qdrant = Qdrant {
            program: "/qdrant".into(),
            standin: false,
            label: "qdrant 1.19.0".into(),
        };
        let args = clap::Parser::parse_from(["rehearse"]);
        let plan = crate::cli::plan(&args, qdrant, "/entrypoint".into(), None);
        let programs = Programs {
            entrypoint: "/entrypoint".into(),
            rehearsal: "/rehearsal".into(),
            standin: "/standin".into(),
        };
        of_tier(tier, &plan, &programs, Path::new("/target"))
    }

    fn names(jobs: &[Job]) -> BTreeSet<&str> {
        jobs.iter().map(|job| job.name.as_str()).collect()
    }

    #[test]
    fn the_last_tier_has_every_case_and_the_whole_gate() {
        let (gate, full) = (on_a_real_qdrant(Tier::Gate), on_a_real_qdrant(Tier::Full));
        assert_eq!(names(&full).len(), full.len(), "two jobs have one name");
        assert!(names(&gate).is_subset(&names(&full)));
        let selections: Vec<_> = full.iter().filter_map(|job| job.command.get(1)).collect();
        for scenario in ALL {
            for case in scenario.cases {
                let name = OsString::from(format!("{}/{}", scenario.name, case.name));
                assert!(selections.contains(&&name), "{name:?}");
            }
        }
        for (name, _, _) in WITH_TEMPLATE {
            assert!(crate::cli::chosen(name).is_ok(), "{name}");
        }
    }

    #[test]
    fn the_gate_updates_from_the_newest_release_and_recovers_a_store_of_each() {
        let gate = on_a_real_qdrant(Tier::Gate);
        let mut expected =
            Vec::from(OLDER_RELEASES.map(|it| format!("recorded/{it} on the stand-in")));
        expected.push(format!("released/ on the stand-in with {NEWEST_RELEASE}"));
        expected.push(format!(
            "released/total-loss on the stand-in with {NEWEST_RELEASE}"
        ));
        for name in expected {
            assert!(names(&gate).contains(name.as_str()), "{name}");
        }
    }

    #[test]
    fn a_case_takes_as_many_cores_with_a_template() {
        let full = on_a_real_qdrant(Tier::Full);
        for name in ["rollback/100-117", "rollback with deploy/cluster-full.yaml"] {
            let job = full.iter().find(|job| job.name == name).unwrap();
            assert_eq!(job.load, Load::TwoCores, "{name}");
        }
    }

    #[test]
    fn a_chosen_case_brings_the_release_that_it_needs() {
        let chosen = matching(on_a_real_qdrant(Tier::Gate), &["of-release".to_owned()]);
        let case = format!("write-log/of-release on the stand-in with {NEWEST_RELEASE}");
        let build = build_name(NEWEST_RELEASE);
        assert_eq!(names(&chosen), BTreeSet::from([case.as_str(), &build]));
    }
}

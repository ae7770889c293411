//! Runs cases one after another, each in a fresh simulated environment, and collects the data for the report.

use futures::FutureExt;
use serde::Serialize;
use std::panic::AssertUnwindSafe;

use crate::ecs::cut::Cut;
use crate::ecs::disks;
use crate::efs::Efs;
use crate::observe::story::Story;
use crate::older;
use crate::report::figures::{Figures, figures};
use crate::scenario::{Case, Scenario, Setup};
use crate::timeline::{Event, Kind};
use crate::tools::is_installed;
use crate::verdict::{Failure, FailureKind, visible};
use crate::world::balancer::Balancer;
use crate::world::{Plan, World};

/// Maximum attempts for a case, which is retried when its fault was not injected within the intended timing window.
const TRIES: usize = 5;

/// How a case ended.
#[derive(Debug, Clone, Serialize, PartialEq)]
#[serde(rename_all = "lowercase", tag = "verdict", content = "why")]
pub(crate) enum Outcome {
    /// No invariant was violated.
    Pass,
    /// The case failed, for these reasons. Violations come first.
    Fail(Vec<Failure>),
    /// The case cannot run on this machine or at this cluster size.
    Skipped(String),
}

/// The result of one run of a case.
#[derive(Debug, Clone, Serialize)]
pub(crate) struct CaseReport {
    /// Scenario and case: `founder-dies/after-claim`.
    pub name: String,
    /// What the scenario tests.
    pub about: String,
    /// Which repetition of the case this is, counting from 1.
    pub repetition: usize,
    /// Cluster size.
    pub size: usize,
    pub outcome: Outcome,
    pub figures: Figures,
    /// State changes that the observer recorded.
    pub story: Story,
    /// The timeline's events.
    pub events: Vec<Event>,
    /// The allowed events and alarms that were logged at WARN or ERROR, with their counts.
    pub excused: std::collections::BTreeMap<String, usize>,
}

/// Runs all cases of a scenario, or the one named `only`.
pub(crate) async fn scenario(
    plan: &Plan,
    scenario: &Scenario,
    only: Option<&str>,
    size: usize,
    repeat: usize,
) -> Vec<CaseReport> {
    let mut reports = Vec::new();
    let cases = chosen(plan, scenario, only, size);
    for repetition in 1..=repeat {
        for case in &cases {
            let seed = plan.seed.wrapping_add(repetition as u64 - 1);
            let plan = Plan {
                seed,
                ..plan.clone()
            };
            let mut report = one(&plan, scenario, case, size).await;
            report.repetition = repetition;
            if repeat > 1 {
                println!("{}", summary(&report));
            }
            reports.push(report);
        }
    }
    reports
}

/// Selects the case named `only`, or all cases. When a deployment template is under test, selects a single case,
/// preferably one with the same deployment settings, because the template overrides the settings that the cases vary.
fn chosen<'s>(
    plan: &Plan,
    scenario: &'s Scenario,
    only: Option<&str>,
    size: usize,
) -> Vec<&'s Case> {
    let mut cases: Vec<&Case> = scenario.cases.iter().collect();
    if let Some(only) = only {
        cases.retain(|case| case.name == only);
    } else if let Some(template) = &plan.template {
        let matches_template = |case: &&Case| {
            let mut setup = Setup::new(size);
            (case.setup)(&mut setup);
            template.deploys_as(&setup)
        };
        let first = cases.iter().copied().find(matches_template);
        cases = first.or(cases.first().copied()).into_iter().collect();
    }
    cases
}

/// Formats the result of a case as one line.
pub(crate) fn summary(report: &CaseReport) -> String {
    let result = match &report.outcome {
        Outcome::Pass => "pass".to_owned(),
        Outcome::Fail(failures) => failures
            .first()
            .map_or("fail".into(), |f| format!("fail: {f}")),
        Outcome::Skipped(why) => format!("skipped: {why}"),
    };
    let formed = report
        .figures
        .all_voters_s
        .map_or(String::new(), |seconds| {
            format!(" · all voters after {seconds:.2} s")
        });
    format!(
        "{:<34} #{:<3} {result}{formed}",
        report.name, report.repetition
    )
}

async fn one(plan: &Plan, scenario: &Scenario, case: &Case, size: usize) -> CaseReport {
    let mut setup = Setup::new(size);
    (case.setup)(&mut setup);
    setup.longest += plan.lasting.unwrap_or_default();
    if let Some(template) = &plan.template {
        template.apply(&mut setup);
    }
    let name = match case.name {
        "" => scenario.name.to_owned(),
        case => format!("{}/{case}", scenario.name),
    };
    let mut report = CaseReport {
        name: name.clone(),
        about: scenario.about.into(),
        repetition: 1,
        size: setup.size,
        outcome: Outcome::Pass,
        figures: Figures::default(),
        story: Story::default(),
        events: Vec::new(),
        excused: Default::default(),
    };
    if setup.size < setup.at_least {
        let why = format!("requires at least {} tasks", setup.at_least);
        report.outcome = Outcome::Skipped(why);
        return report;
    }
    if let Some(template) = &plan.template
        && usize::from(template.tasks) != setup.size
    {
        let (its, ours) = (template.tasks, setup.size);
        report.outcome =
            Outcome::Skipped(format!("requires {ours} tasks, but the template has {its}"));
        return report;
    }
    if setup.real && plan.qdrant.standin {
        report.outcome = Outcome::Skipped("requires a real Qdrant: pass --qdrant PATH".into());
        return report;
    }
    if let Some(patch) = setup.patch.filter(|patch| !plan.qdrant.has_patch(patch)) {
        report.outcome = Outcome::Skipped(format!("requires the patch {patch}"));
        return report;
    }
    if setup.standin && !plan.qdrant.standin {
        report.outcome = Outcome::Skipped("requires the stand-in: pass --qdrant standin".into());
        return report;
    }
    if let Some(name) = setup.programs.iter().find(|name| !is_installed(name)) {
        report.outcome = Outcome::Skipped(format!("requires {name} on PATH"));
        return report;
    }
    if setup.needs_older_qdrant()
        && let Some(why) = older::missing(&plan.qdrant)
    {
        report.outcome = Outcome::Skipped(why);
        return report;
    }
    if setup.released.is_some()
        && let Err(why) = older::entrypoint()
    {
        report.outcome = Outcome::Skipped(format!("{why:#}"));
        return report;
    }
    if setup.breakable_store
        && let Some(why) = Efs::cannot_break()
    {
        report.outcome =
            Outcome::Skipped(format!("cannot inject store faults on this machine: {why}"));
        return report;
    }
    if setup.bucket
        && let Some(why) = Efs::no_bucket()
    {
        report.outcome = Outcome::Skipped(format!("no S3 server is available: {why}"));
        return report;
    }
    if setup.balancer
        && let Some(why) = Balancer::missing()
    {
        report.outcome = Outcome::Skipped(why.to_owned());
        return report;
    }
    if setup.breakable_network
        && let Some(why) = Cut::cannot()
    {
        report.outcome = Outcome::Skipped(format!(
            "cannot partition the network on this machine: {why}"
        ));
        return report;
    }
    let is_disk_size = |name| [disks::SIZE, disks::SCRATCH_SIZE].contains(name);
    if setup.env.iter().any(|(name, _)| is_disk_size(name))
        && let Some(why) = disks::cannot_limit()
    {
        report.outcome = Outcome::Skipped(format!("cannot limit disks on this machine: {why}"));
        return report;
    }
    if !plan.quiet {
        println!("── {name}: {}", scenario.about);
    }
    for try_number in 1..=TRIES {
        let world = match World::build(plan, setup.clone()).await {
            Ok(world) => world,
            Err(error) => {
                report.outcome = Outcome::Fail(vec![error.into()]);
                return report;
            }
        };
        // With a deployment template's production timeouts, detecting a total loss takes minutes, so skip the check
        // that the fault shows in the metrics.
        let sign = visible::sign_of(scenario.name, case.name).filter(|_| plan.template.is_none());
        play(&world, case, sign).await;
        let mut broken = world.judge.broken();
        if only_missed_its_window(&broken) && try_number < TRIES {
            world
                .timeline
                .push(Kind::Step, &[], "the fault missed its window: retrying");
            world.end().await;
            continue;
        }
        report.story = world.observer.story();
        report.figures = figures(&world, &report.story);
        broken.sort_by_key(|failure| !failure.is_violation());
        report.outcome = if broken.is_empty() {
            Outcome::Pass
        } else {
            Outcome::Fail(broken)
        };
        report.excused = world.judge.excused();
        report.events = world.timeline.events();
        world.end().await;
        if plan.keep {
            println!("disks and logs are in {}", world.folder().display());
        }
        break;
    }
    report
}

/// Whether the case starts again. That would discard any other failure.
fn only_missed_its_window(failures: &[Failure]) -> bool {
    matches!(failures, [only] if only.kind == FailureKind::MissedWindow)
}

/// Runs a case and reports any failure to the judge.
async fn play(world: &World, case: &Case, sign: Option<&str>) {
    let shown = async {
        match sign {
            Some(figure) => visible::shows(world, figure).await,
            None => Ok(()),
        }
    };
    let both = futures::future::try_join((case.run)(world), shown);
    let longest = world
        .setup
        .longest
        .saturating_add(world.lasting.unwrap_or_default());
    let playing = AssertUnwindSafe(both).catch_unwind();
    let result = tokio::select! {
        result = tokio::time::timeout(longest, playing) => result,
        _ = tokio::signal::ctrl_c() => {
            let failure = Failure::new("the rehearsal runs to completion", "interrupted");
            world.judge.fail(failure, &[], &world.timeline);
            return;
        }
    };
    let failure = match result {
        Ok(Ok(Ok(_))) => None,
        Ok(Ok(Err(failure))) => Some(failure),
        Ok(Err(_)) => Some(Failure::new("harness error", "the scenario panicked")),
        Err(_) => {
            let state = world.observer.latest().describe();
            // It is unknown what the case was waiting for, so this is no missed deadline.
            Some(Failure::new("the case ends", state))
        }
    };
    if let Some(failure) = failure {
        world.judge.fail(failure, &[], &world.timeline);
    }
    world.finish().await;
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_missed_window_does_not_discard_another_failure() {
        let missed = || Failure::missed("the claim");
        assert!(only_missed_its_window(&[missed()]));
        assert!(!only_missed_its_window(&[]));
        assert!(!only_missed_its_window(&[Failure::late("in time", "")]));
        assert!(!only_missed_its_window(&[
            Failure::new("one generation serves", ""),
            missed()
        ]));
    }
}

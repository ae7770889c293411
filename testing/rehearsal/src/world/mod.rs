//! The simulated environment of a scenario: the ECS scheduler, DNS, the store, and helpers that wait for conditions.

pub(crate) mod absence;
pub(crate) mod backups;
pub(crate) mod balancer;
pub(crate) mod carried;
pub(crate) mod damage;
mod described;
mod keys;
pub(crate) mod points;
pub(crate) mod qdrants;
pub(crate) mod repair;
pub(crate) mod restores;
pub(crate) mod rollout;
pub(crate) mod tried;
pub(crate) mod uploads;

use std::collections::BTreeMap;
use std::net::Ipv4Addr;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, anyhow, bail};
use tempfile::TempDir;

use self::qdrants::Breakable;
use crate::ecs::network::Network;
use crate::ecs::process;
use crate::ecs::task::Task;
use crate::ecs::{Definition, Ecs, Names};
use crate::efs::Efs;
use crate::observe::sample::Sample;
use crate::observe::{Observer, ask, pace, story};
use crate::scenario::Setup;
use crate::template::stack::Stack;
use crate::template::{TIMEOUT_FACTOR, Template};
use crate::timeline::{Kind, Timeline};
use crate::timing;
use crate::tools::Qdrant;
use crate::verdict::{Failure, Judge, at_rest};
use cloud_map::{Registry, Server};

/// Qdrant's API key in every rehearsal.
pub(crate) const API_KEY: &str = "rehearsal-key";
/// The service's name in DNS.
const DNS_NAME: &str = "qdrant.rehearsal.local";

/// The settings shared by all scenarios of one command.
#[derive(Debug, Clone)]
pub(crate) struct Plan {
    /// The entrypoint under test.
    pub entrypoint: PathBuf,
    /// The Qdrant that the entrypoint runs.
    pub qdrant: Qdrant,
    /// The number of Availability Zones.
    pub zones: usize,
    /// The seed of all random choices.
    pub seed: u64,
    /// Print only verdicts.
    pub quiet: bool,
    /// Keep the tasks' disks and logs after the run.
    pub keep: bool,
    /// The directory in which to create the store; by default, next to the tasks' disks.
    pub store_in: Option<PathBuf>,
    /// Overrides the repetition count of scenarios that have one.
    pub times: Option<usize>,
    /// How many faults `chaos` injects.
    pub faults: usize,
    /// Restricts `chaos` to faults whose name contains this text.
    pub fault_filter: Option<String>,
    /// Runs `chaos` for this long instead of for a number of faults.
    pub lasting: Option<Duration>,
    /// Write requests per second, if the command overrides the scenario's rate.
    pub rate: Option<u32>,
    /// Environment variables for every task, overriding the scenario's.
    pub env: Vec<(String, String)>,
    /// The CloudFormation template that defines the service.
    pub template: Option<Arc<Template>>,
}

/// The environment of one scenario run.
pub(crate) struct World {
    pub setup: Setup,
    /// The simulated ECS scheduler.
    pub ecs: Arc<Ecs>,
    /// The simulated Cloud Map service discovery.
    pub dns: Registry,
    /// The shared store.
    pub efs: Efs,
    pub timeline: Arc<Timeline>,
    /// Checks the invariants.
    pub judge: Arc<Judge>,
    /// Samples the state of the tasks.
    pub observer: Observer,
    /// Allocates loopback addresses.
    pub network: Arc<Network>,
    /// Whether the entrypoints run the stand-in instead of a real Qdrant.
    pub standin: bool,
    pub qdrant: Qdrant,
    breakable: Option<Breakable>,
    /// Overrides the repetition count of scenarios that have one.
    pub times: Option<usize>,
    /// How many faults `chaos` injects.
    pub faults: usize,
    /// Restricts `chaos` to faults whose name contains this text.
    pub fault_filter: Option<String>,
    /// Runs `chaos` for this long instead of for a number of faults.
    pub lasting: Option<Duration>,
    /// Write requests per second, if the command overrides the scenario's rate.
    pub rate: Option<u32>,
    /// The seed of all random choices.
    pub seed: u64,
    /// Extra state for repair scenarios.
    pub repairing: repair::Repairing,
    /// The workloads whose writes have not been audited yet.
    unaudited: points::Unaudited,
    pub template: Option<Arc<Template>>,
    client: reqwest::Client,
    _server: Server,
    // Declared last, so that the disks are deleted after everything that writes to them is dropped.
    folder: TempDir,
    _store_folder: Option<TempDir>,
}

impl Drop for World {
    fn drop(&mut self) {
        // Close the scheduler explicitly, because the observers keep it alive a little longer.
        self.ecs.close();
    }
}

impl Names for Registry {
    fn register(&self, task: &str, address: Ipv4Addr) {
        // This fails only for ids that are not valid DNS labels, and task ids are hexadecimal.
        let _ = Registry::register(self, task, address.into());
    }

    fn deregister(&self, task: &str) {
        Registry::deregister(self, task);
    }
}

impl World {
    /// Builds an environment with no tasks running.
    ///
    /// # Errors
    /// An address is in use, a directory cannot be created, or FUSE is required but unavailable.
    pub(crate) async fn build(plan: &Plan, setup: Setup) -> Result<Self> {
        let mut folder = tempfile::Builder::new()
            .prefix("rehearsal-")
            .tempdir()
            .context("make the folder of this rehearsal")?;
        folder.disable_cleanup(plan.keep);
        let network = Arc::new(Network::claim(setup.network)?);
        let timeline = Arc::new(Timeline::new(plan.quiet));
        let judge = Arc::new(Judge::new(setup.allowed.clone()));
        let dns = Registry::new(DNS_NAME, 6335, plan.seed).context("make the DNS zone")?;
        let server = Server::bind(network.dns(), dns.clone(), "vpc")
            .await
            .context("start DNS")?;
        let store_folder = plan.store_in.as_ref().map(tempfile::tempdir_in).transpose();
        let store_folder = store_folder.context("create the store's folder")?;
        let store_in = store_folder.as_ref().unwrap_or(&folder).path();
        let efs = match (setup.bucket, setup.breakable_store) {
            (true, _) => Efs::bucket(store_in)?,
            (false, true) => Efs::breakable(store_in)?,
            (false, false) => Efs::plain(store_in)?,
        };
        let breakable = match setup.breakable_qdrant {
            true => Some(Breakable::new(folder.path(), &plan.qdrant.program)?),
            false => None,
        };
        let program = breakable
            .as_ref()
            .map_or(&plan.qdrant.program, |b| &b.program);
        let template = plan.template.as_deref();
        let mut env: BTreeMap<String, String> = match template {
            Some(template) => template.environment.clone(),
            None => timing::ENTRYPOINT
                .iter()
                .map(|(name, value)| ((*name).into(), (*value).into()))
                .collect(),
        };
        // Never override a template's value, even a wrong one.
        env.entry("ENTRYPOINT_CLUSTER_SIZE".into())
            .or_insert_with(|| setup.size.to_string());
        for (name, value) in [
            ("ENTRYPOINT_DNS_NAME", DNS_NAME.into()),
            ("ENTRYPOINT_DNS_SERVER", network.dns().to_string()),
            ("ENTRYPOINT_STORE", efs.url()),
            ("ENTRYPOINT_QDRANT_BIN", program.display().to_string()),
            ("QDRANT__SERVICE__API_KEY", API_KEY.into()),
            ("QDRANT__SERVICE__ENFORCE_INTERNAL_AUTH", "true".into()),
            ("QDRANT__LOG_LEVEL", "INFO".into()),
            ("QDRANT__TELEMETRY_DISABLED", "true".into()),
            ("PATH", std::env::var("PATH").unwrap_or_default()),
        ] {
            env.insert(name.into(), value);
        }
        env.extend(efs.env());
        if setup.repairs && template.is_none() {
            env.extend(
                timing::REPAIR
                    .iter()
                    .map(|(name, value)| ((*name).into(), (*value).into())),
            );
        }
        env.extend(
            setup
                .env
                .iter()
                .map(|(name, value)| ((*name).into(), value.clone())),
        );
        env.extend(plan.env.iter().cloned());
        let zones = (0..plan.zones)
            .map(|zone| char::from(b'a' + zone as u8).to_string())
            .collect();
        let definition = Definition {
            entrypoint: plan.entrypoint.clone(),
            service: "qdrant".into(),
            zones,
            folder: folder.path().to_owned(),
            keep: plan.keep,
            env,
            groups: setup.breakable_network,
            policy: setup.policy,
            checks: template
                .map(|template| template.checks.clone())
                .unwrap_or_default(),
            seed: plan.seed,
        };
        let names = Arc::new(dns.clone());
        let ecs = Ecs::start(definition, network.clone(), names, timeline.clone()).await?;
        let ecs = Arc::new(ecs);
        let observer = Observer::start(ecs.clone(), timeline.clone(), judge.clone())?;
        let watched = (ecs.clone(), timeline.clone(), judge.clone());
        let repairing = repair::Repairing::start(setup.repairs.then_some(watched), plan.seed)?;
        let client = ask::client().context("build a client")?;
        let _server = server;
        Ok(Self {
            setup,
            ecs,
            dns,
            efs,
            timeline,
            judge,
            observer,
            network,
            standin: plan.qdrant.standin,
            qdrant: plan.qdrant.clone(),
            times: plan.times,
            breakable,
            faults: plan.faults,
            fault_filter: plan.fault_filter.clone(),
            lasting: plan.lasting,
            rate: plan.rate,
            seed: plan.seed,
            repairing,
            unaudited: points::Unaudited::default(),
            template: plan.template.clone(),
            client,
            _server,
            folder,
            _store_folder: store_folder,
        })
    }

    /// The configured cluster size of this case.
    pub(crate) fn size(&self) -> usize {
        self.setup.size
    }

    /// The directory with the tasks' disks and logs.
    pub(crate) fn folder(&self) -> &std::path::Path {
        self.folder.path()
    }

    /// The wrapper that lets a scenario inject faults into Qdrant.
    ///
    /// # Errors
    /// The case's setup did not set `breakable_qdrant`.
    pub(crate) fn breakable(&self) -> Result<&Breakable, Failure> {
        let breakable = self.breakable.as_ref();
        breakable.ok_or_else(|| anyhow::anyhow!("this case cannot break Qdrant").into())
    }

    /// Adds a step to the timeline.
    pub(crate) fn step(&self, text: impl Into<String>) {
        self.timeline.push(Kind::Step, &[], text);
    }

    /// Adds a fault to the timeline.
    pub(crate) fn fault(&self, tasks: &[&Arc<Task>], text: impl Into<String>) {
        let numbers: Vec<usize> = tasks.iter().map(|task| task.number).collect();
        self.timeline.push(Kind::Fault, &numbers, text);
    }

    /// Sends SIGKILL to the entrypoint only, and checks that no process of the task survives.
    ///
    /// # Errors
    /// The task's Qdrant is still running shortly afterwards.
    pub(crate) async fn kill(&self, task: &Arc<Task>, why: &str) -> Result<(), Failure> {
        self.repairing.harm(task);
        self.fault(&[task], format!("kill -9: {why}"));
        let below = task.below();
        task.kill();
        let killed = Instant::now();
        while let Some(pid) = below.iter().find(|pid| process::alive(**pid)) {
            let limit = match process::is_exiting(*pid) {
                true => timing::EXITING,
                false => timing::ORPHAN,
            };
            // Check again, because a process that has just ended is not exiting either.
            if killed.elapsed() > limit && process::alive(*pid) {
                let detail = format!(
                    "{} was killed, but its Qdrant {below:?} is still running",
                    task.name()
                );
                return Err(Failure::new("the child dies with its parent", detail));
            }
            tokio::time::sleep(timing::AIM).await;
        }
        Ok(())
    }

    /// Extends a timeout when the run uses a template, whose production settings make everything slower.
    pub(crate) fn patience(&self, usual: Duration) -> Duration {
        usual * self.template.as_ref().map_or(1, |_| TIMEOUT_FACTOR)
    }

    /// The stack from `--template`, or the default stack if none was given.
    ///
    /// # Errors
    /// When `deploy/cluster-full.yaml` is invalid.
    pub(crate) fn stack(&self) -> Result<Stack> {
        match &self.template {
            Some(template) => Ok(template.stack.clone()),
            None => Stack::default_cluster(),
        }
    }

    /// Waits until a sample of the tasks' state meets a condition.
    ///
    /// # Errors
    /// `bound` has elapsed. The error includes the condition's last failure.
    pub(crate) async fn until(
        &self,
        what: &str,
        bound: Duration,
        mut condition: impl FnMut(&Sample) -> Result<()>,
    ) -> Result<Arc<Sample>, Failure> {
        self.wait_for_sample(what, bound, &mut condition).await
    }

    /// The loop of [`Self::until`]. It is not generic, so that it is compiled once instead of once per condition.
    async fn wait_for_sample(
        &self,
        what: &str,
        bound: Duration,
        condition: &mut dyn FnMut(&Sample) -> Result<()>,
    ) -> Result<Arc<Sample>, Failure> {
        let (started, bound) = (Instant::now(), self.patience(bound));
        let mut samples = self.observer.samples();
        let mut last = anyhow!("no sample was taken");
        loop {
            let left = bound.saturating_sub(started.elapsed());
            if tokio::time::timeout(left, samples.changed()).await.is_err() {
                let detail = format!(
                    "timed out after {:.0} s waiting for `{what}`: {last:#}",
                    bound.as_secs_f64()
                );
                return Err(Failure::timed_out(detail, &last));
            }
            let sample = samples.borrow_and_update().clone();
            match condition(&sample) {
                Ok(()) => return Ok(sample),
                Err(complaint) => last = complaint,
            }
            self.check()?;
        }
    }

    /// Waits until `members` tasks form one cluster and stay stable for a moment.
    ///
    /// # Errors
    /// The wait timed out. The error names the unmet condition.
    pub(crate) async fn rest(&self, members: usize) -> Result<Arc<Sample>, Failure> {
        let mut since: Option<f64> = None;
        let still = timing::STILL.as_secs_f64();
        let what = format!("a stable cluster of {members} members");
        // Qdrant promotes one learner at a time, so a large cluster needs longer.
        let bound = timing::REST.mul_f64((members as f64 / 10.0).max(1.0));
        let sample = self
            .until(&what, bound, |sample| match at_rest(sample, members) {
                Ok(()) if sample.at - *since.get_or_insert(sample.at) >= still => Ok(()),
                Ok(()) => bail!("the cluster is not stable for long enough yet"),
                Err(complaint) => {
                    since = None;
                    Err(complaint)
                }
            })
            .await?;
        self.step(format!("stable: {members} members form one cluster"));
        Ok(sample)
    }

    /// Checks for a while that a condition never holds.
    ///
    /// # Errors
    /// The condition held at least once.
    pub(crate) async fn never(
        &self,
        invariant: &str,
        during: Duration,
        mut condition: impl FnMut(&Sample) -> Option<String>,
    ) -> Result<(), Failure> {
        self.watch_samples(invariant, during, &mut condition).await
    }

    /// The loop of [`Self::never`]. It is not generic, so that it is compiled once instead of once per condition.
    async fn watch_samples(
        &self,
        invariant: &str,
        during: Duration,
        condition: &mut dyn FnMut(&Sample) -> Option<String>,
    ) -> Result<(), Failure> {
        let started = Instant::now();
        let mut samples = self.observer.samples();
        while let Some(left) = during.checked_sub(started.elapsed()) {
            if tokio::time::timeout(left, samples.changed()).await.is_ok() {
                let sample = samples.borrow_and_update().clone();
                if let Some(seen) = condition(&sample) {
                    return Err(Failure::new(invariant, seen));
                }
            }
            self.check()?;
        }
        Ok(())
    }

    /// Polls rapidly until a value is available, to catch short-lived states.
    ///
    /// # Errors
    /// `bound` has elapsed.
    pub(crate) async fn aim<T>(
        &self,
        what: &str,
        bound: Duration,
        mut find: impl FnMut() -> Option<T>,
    ) -> Result<T, Failure> {
        let (started, bound) = (Instant::now(), self.patience(bound));
        loop {
            let attempt = Instant::now();
            if let Some(found) = find() {
                return Ok(found);
            }
            if started.elapsed() > bound {
                let state = self.observer.latest().describe();
                let detail = format!(
                    "timed out after {:.0} s waiting for `{what}` [{state}]",
                    bound.as_secs_f64()
                );
                return Err(Failure::late("the cluster stabilizes in time", detail));
            }
            tokio::time::sleep(pace::pause_after(attempt.elapsed(), timing::AIM)).await;
        }
    }

    /// Fails with the first violated invariant, unless the scenario collects violations itself.
    pub(crate) fn check(&self) -> Result<(), Failure> {
        if self.setup.collects_violations {
            return Ok(());
        }
        self.judge.broken().into_iter().next().map_or(Ok(()), Err)
    }

    /// The task that claimed a generation.
    pub(crate) fn claimant(&self, generation: u64) -> Option<Arc<Task>> {
        self.efs
            .claim(generation)
            .and_then(|claim| self.ecs.task(&claim.task))
    }

    /// The task that bootstrapped the newest formed generation.
    ///
    /// # Errors
    /// When no generation has formed, or its claim names no task of this run.
    pub(crate) fn founder(&self) -> Result<Arc<Task>, Failure> {
        let newest = self.efs.all_formed().last().copied();
        newest
            .and_then(|generation| self.claimant(generation))
            .ok_or_else(|| {
                Failure::new(
                    "records are readable",
                    "no formed claim names a task of this rehearsal",
                )
            })
    }

    /// The current leader, or any running task if there is no leader.
    ///
    /// # Errors
    /// No task is running.
    pub(crate) fn leader(&self) -> Result<Arc<Task>, Failure> {
        let leader = story::leader(&self.observer.latest());
        let by_number = leader.and_then(|number| self.ecs.task(&format!("t{number}")));
        by_number
            .or_else(|| self.ecs.running().into_iter().next())
            .ok_or_else(|| Failure::new("a task is running", "none is"))
    }

    /// The running tasks that have a Raft state, oldest first, each with its peer id.
    pub(crate) fn tasks_by_peer(&self) -> Vec<(u64, Arc<Task>)> {
        let sample = self.observer.latest();
        let known = sample
            .running()
            .filter_map(|it| Some((it.raft.as_ref()?.peer_id, self.ecs.task(&it.id)?)));
        known.collect()
    }

    /// Whether a task's Qdrant is the leader with `commit ≥ 2`, which is all that a bootstrapping task waits for.
    pub(crate) async fn leads_itself(&self, task: &Task) -> bool {
        let raft = ask::raft(&self.client, &task.address.to_string(), &task.api_key).await;
        raft.is_some_and(|raft| raft.leader == Some(raft.peer_id) && raft.commit >= 2)
    }

    /// Kills every process and waits until they are gone.
    pub(crate) async fn end(&self) {
        self.repairing.over();
        // A process that is blocked on store I/O cannot exit until the store responds.
        self.efs.set(crate::efs::Fault::None);
        self.ecs.end().await;
    }

    /// Checks the final invariants after the scenario has run.
    pub(crate) async fn finish(&self) {
        let formed = self.efs.all_formed();
        if formed.len() > self.setup.generations {
            let detail = format!("{formed:?} were formed, {} allowed", self.setup.generations);
            let failure = Failure::new("no needless generation", detail);
            self.judge.fail(failure, &[], &self.timeline);
        }
        // A missed deadline ends the scenario before its audit, and may be retried, so it must not hide a lost write.
        let failures = self.judge.broken();
        if !failures.is_empty()
            && !failures.iter().any(Failure::is_violation)
            && let Err(lost) = self.unaudited.audit().await
        {
            self.judge.fail(lost, &[], &self.timeline);
        }
        self.observer
            .judge_last_lines(&self.ecs, &self.judge, &self.timeline);
    }
}

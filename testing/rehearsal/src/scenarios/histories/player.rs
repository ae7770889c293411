//! Plays the steps of a history, one after another, until the cluster differs from the model.

use jiff::Timestamp;

use super::disturbances::{Disturbances, ballast};
use super::held::has_write_log;
use super::older_file::OlderFile;
use super::partition::Partition;
use super::put_back::BackedUp;
use super::reader::Reader;
use super::recoveries::{Recoveries, delete_backup};
use crate::efs::Fault;
use crate::histories::application::{Answer, Application};
use crate::histories::check::unserved;
use crate::histories::model::request::{Change, Request};
use crate::histories::step::{Ending, Step, Via};
use crate::lock;
use crate::scenarios::prelude::*;

/// A stream that lasts this long gets enough data to stall.
const STALLING_MILLIS: u64 = 500;

pub(super) struct Player<'w> {
    pub(super) application: Application<'w>,
    pub(super) tally: Tally,
    disturbances: Disturbances,
    reader: Reader,
    recoveries: Recoveries,
    backed_up: Option<BackedUp>,
}

/// The failure that ended a history, and the number of steps until then.
pub(super) struct Stop {
    pub(super) played: usize,
    pub(super) failure: Failure,
}

/// What all histories so far have exercised.
#[derive(Debug, Default)]
pub(super) struct Tally {
    pub(super) requests: usize,
    unanswered: usize,
    pub(super) reads: usize,
    checks: usize,
    /// Points that a write without an answer left different, and that were written again.
    rewritten: usize,
    pub(super) backups: usize,
    pub(super) uploads: usize,
    pub(super) streams: usize,
    pub(super) transfers: usize,
    pub(super) crashes: usize,
    pub(super) restores: usize,
    /// Points that restores have put back.
    put_back: usize,
    pub(super) recoveries: usize,
    /// Restores and recoveries that lacked more than the last seconds, or were refused, and said so.
    pub(super) short: usize,
}

impl std::fmt::Display for Tally {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let Self {
            requests,
            unanswered,
            reads,
            checks,
            rewritten,
            backups,
            uploads,
            streams,
            transfers,
            crashes,
            restores,
            put_back,
            recoveries,
            short,
        } = self;
        write!(
            f,
            "{requests} requests, {unanswered} without an answer, {rewritten} points written again; {reads} reads, {checks} checks; \
             {backups} backups, {uploads} uploads, {streams} streams, {transfers} transfers, {crashes} crashes; \
             {restores} restores, {put_back} points put back, {recoveries} recoveries, {short} short"
        )
    }
}

impl<'w> Player<'w> {
    pub(super) fn new(world: &'w World) -> anyhow::Result<Self> {
        Ok(Self {
            application: Application::new(world, "")?,
            tally: Tally::default(),
            disturbances: Disturbances::default(),
            reader: Reader::default(),
            recoveries: Recoveries::default(),
            backed_up: None,
        })
    }

    /// Empties the cluster, plays the steps and checks the result. Fails only if the cluster cannot be emptied.
    pub(super) async fn play(&mut self, steps: &[Step]) -> Result<Option<Stop>, Failure> {
        self.recoveries.heal(self.application.world).await?;
        self.disturbances.end(&self.application).await?;
        let began = Timestamp::now();
        self.application.reset().await?;
        self.backed_up = None;
        self.recoveries.timeline.found(Default::default(), began);
        for (played, step) in (1..).zip(steps.iter().chain([&Step::Check])) {
            let result = self.step(step).await;
            // A crash explains what follows from it, so it comes first.
            let logged = self.application.world.judge.take().into_iter().next();
            if let Some(failure) = logged.or(result.err()) {
                return Ok(Some(Stop { played, failure }));
            }
        }
        Ok(None)
    }

    pub(super) async fn step(&mut self, step: &Step) -> Result<(), Failure> {
        let world = self.application.world;
        if !matches!(
            step,
            Step::Send(Request::Change(_, Change::Points(_)), _) | Step::End(Ending::OthersKilled)
        ) {
            self.recoveries.heal(world).await?;
        }
        // These steps, and a Qdrant that starts, wait for the store.
        let needs_store = !matches!(step, Step::Send(..) | Step::Stream { .. } | Step::End(_));
        if needs_store || self.recoveries.is_outage_over() {
            self.recoveries.mend_store(world);
        }
        if matches!(
            step,
            Step::Restore { .. } | Step::DeleteBackup(_) | Step::StoreOutage { .. } | Step::End(_)
        ) {
            self.disturbances.recover(&self.application).await?;
        }
        match step {
            // Only the log leads to a time.
            Step::Restore { .. } if !has_write_log(world) => {}
            Step::Restore { name, seconds_ago } => {
                let replacements = &self.disturbances.replacements;
                self.recoveries
                    .restore(
                        &self.application,
                        (name, *seconds_ago),
                        replacements,
                        &mut self.tally,
                    )
                    .await?;
            }
            Step::DeleteBackup(age) => delete_backup(world, *age).await?,
            Step::Idle(seconds) => tokio::time::sleep(Duration::from_secs(*seconds)).await,
            Step::StoreOutage { is_full, millis } => {
                let fault = if *is_full { Fault::Full } else { Fault::Hang };
                self.recoveries
                    .break_store(world, fault, Duration::from_millis(*millis));
            }
            Step::Partition(node) => {
                self.disturbances.end(&self.application).await?;
                self.check().await?;
                self.recoveries.partition = Partition::begin(&self.application, *node).await?;
            }
            Step::End(ending) => {
                let crashes = self.disturbances.past_crashes.as_slice();
                self.recoveries
                    .end_all(&self.application, (ending, crashes), &mut self.tally)
                    .await?;
                return self.check().await;
            }
            Step::Send(request, via) => {
                self.tally.requests += 1;
                return match &self.recoveries.partition {
                    Some(partition) => self.send(request, &partition.avoid(world, via)).await,
                    None => self.send(request, via).await,
                };
            }
            Step::Read(read, via) => {
                let read = self
                    .reader
                    .read(&self.application, &self.disturbances, (read, via));
                self.tally.reads += usize::from(read.await?);
                return Ok(());
            }
            Step::Check => return self.check().await,
            Step::PutBack(name) => {
                self.disturbances.end(&self.application).await?;
                self.check().await?;
                if let Some(earlier) = self.backed_up.take() {
                    self.tally.put_back += earlier.put_back(&self.application, name).await?;
                    self.check().await?;
                }
                self.backed_up = Some(BackedUp::now(&self.application).await?);
            }
            // The snapshot must have every write, whichever replica it comes from.
            Step::Upload { .. } | Step::Snapshot(_) => {
                self.disturbances.end(&self.application).await?;
                self.check().await?;
                if let Step::Snapshot(name) = step {
                    self.recoveries.older_file = OlderFile::take(&self.application, name).await?;
                }
            }
            Step::Stream { replica, millis } if *millis >= STALLING_MILLIS => {
                let request = ballast(lock(&self.application.history).model(), &replica.collection);
                if let Some(request) = request {
                    self.send(&request, &Via::default()).await?;
                }
            }
            _ => {}
        }
        let (application, tally) = (&self.application, &mut self.tally);
        self.disturbances.begin(application, step, tally).await
    }

    async fn send(&mut self, request: &Request, via: &Via) -> Result<(), Failure> {
        if matches!(request, Request::Change(_, Change::Promote(_))) {
            self.recoveries.mend_store(self.application.world);
            self.disturbances.recover(&self.application).await?;
        }
        self.reader
            .note(lock(&self.application.history).model(), request);
        let began = Timestamp::now();
        let answer = self.application.send(request, via).await?;
        let applied = match &answer {
            Answer::EndedEarly(applied) => applied,
            _ => request,
        };
        self.recoveries
            .timeline
            .sent(applied, began, lock(&self.application.history).is_certain());
        match answer {
            Answer::AsExpected | Answer::EndedEarly(_) => Ok(()),
            Answer::Unknown(_) if self.disturbances.is_crashing() => {
                self.tally.unanswered += 1;
                self.check().await
            }
            Answer::Unknown(error) => Err(unserved(error)),
        }
    }

    /// Only a write without an answer may leave replicas different, each with a value that the model allows.
    async fn check(&mut self) -> Result<(), Failure> {
        let (application, began) = (&self.application, Timestamp::now());
        let is_known = lock(&application.history).is_certain();
        self.disturbances.recover(application).await?;
        loop {
            self.tally.checks += 1;
            let was_certain = lock(&application.history).is_certain();
            let findings = application.compare().await?;
            let mut points = findings.points.iter();
            let wrong = points.find(|point| was_certain || point.wrong.is_some());
            let failure = findings.failures.into_iter().next();
            if let Some(failure) = failure.or(wrong.map(|point| point.failure())) {
                return Err(failure);
            }
            application.settle(findings.found);
            if findings.points.is_empty() {
                if !is_known {
                    let model = lock(&application.history).model().clone();
                    self.recoveries.timeline.found(model, began);
                }
                return Ok(());
            }
            self.tally.rewritten += findings.points.len();
            application.write_again(&findings.points).await?;
            // The points have the values that the model holds already, so the next check accepts no difference.
            let model = lock(&application.history).model().clone();
            application.settle(model);
        }
    }
}

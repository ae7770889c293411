//! Plays the steps of a history, one after another, until the cluster differs from the model.

use super::disturbances::{Disturbances, ballast};
use crate::histories::application::{Answer, Application};
use crate::histories::check::unserved;
use crate::histories::model::request::{Change, Request};
use crate::histories::step::{Step, Via};
use crate::lock;
use crate::scenarios::prelude::*;

/// A stream that lasts this long gets enough data to stall.
const STALLING_MILLIS: u64 = 500;

pub(super) struct Player<'w> {
    pub(super) application: Application<'w>,
    pub(super) tally: Tally,
    disturbances: Disturbances,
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
    checks: usize,
    /// Points that a write without an answer left different, and that were written again.
    rewritten: usize,
    pub(super) backups: usize,
    pub(super) streams: usize,
    pub(super) transfers: usize,
    pub(super) crashes: usize,
}

impl std::fmt::Display for Tally {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let Self {
            requests,
            unanswered,
            checks,
            rewritten,
            backups,
            streams,
            transfers,
            crashes,
        } = self;
        write!(
            f,
            "{requests} requests, {unanswered} without an answer, {rewritten} points written again; {checks} checks; \
             {backups} backups, {streams} streams, {transfers} transfers, {crashes} crashes"
        )
    }
}

impl<'w> Player<'w> {
    pub(super) fn new(world: &'w World) -> anyhow::Result<Self> {
        Ok(Self {
            application: Application::new(world, "")?,
            tally: Tally::default(),
            disturbances: Disturbances::default(),
        })
    }

    /// Empties the cluster, plays the steps and checks the result. Fails only if the cluster cannot be emptied.
    pub(super) async fn play(&mut self, steps: &[Step]) -> Result<Option<Stop>, Failure> {
        self.disturbances.end(&self.application).await?;
        self.application.reset().await?;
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

    async fn step(&mut self, step: &Step) -> Result<(), Failure> {
        match step {
            Step::Send(request, via) => {
                self.tally.requests += 1;
                return self.send(request, via).await;
            }
            Step::Check => return self.check().await,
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
            self.disturbances.recover(&self.application).await?;
        }
        match self.application.send(request, via).await? {
            Answer::AsExpected => Ok(()),
            Answer::Unknown(_) if self.disturbances.is_crashing() => {
                self.tally.unanswered += 1;
                self.check().await
            }
            Answer::Unknown(error) => Err(unserved(error)),
        }
    }

    /// Only a write without an answer may leave replicas different, each with a value that the model allows.
    async fn check(&mut self) -> Result<(), Failure> {
        let application = &self.application;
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

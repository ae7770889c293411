//! A client that owns the collections and aliases with one prefix, and keeps the history of its requests.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use serde_json::json;

use super::check::content::BadPoint;
use super::check::layout::Layout;
use super::check::{self, Findings, unserved};
use super::history::History;
use super::model::request::{Change, Edit, Keys, Request, Selector, Write};
use super::model::{Expected, Model};
use super::promotion;
use super::step::Via;
use super::wire::client::{self, Client, Error};
use crate::ecs::task::Task;
use crate::verdict::Failure;
use crate::world::World;
use crate::{lock, timing};

const ACCEPTS: &str = "a valid request is accepted";
const REFUSES: &str = "an invalid request is refused";
/// Longer than Qdrant waits for Raft and then for a peer that is down.
const TIMEOUT: Duration = Duration::from_secs(30);

pub(crate) struct Application<'w> {
    pub world: &'w World,
    pub client: Client,
    pub prefix: String,
    pub history: Mutex<History>,
}

/// How a request ended that the model has no objection to.
#[must_use]
pub(crate) enum Answer {
    AsExpected,
    /// It has no `wait`, but was refused for a missing point, because a transfer's source applies every write before it
    /// answers. Other shards report none. This part of it took effect.
    EndedEarly(Box<Request>),
    /// The request may or may not take effect. Only a check can make the state certain again.
    Unknown(Error),
}

impl<'w> Application<'w> {
    pub(crate) fn new(world: &'w World, prefix: &str) -> anyhow::Result<Self> {
        Ok(Self {
            world,
            client: Client::new()?,
            prefix: prefix.into(),
            history: Mutex::default(),
        })
    }

    /// Sends a request while the state is certain, and fails if it is not answered as the model expects.
    pub(crate) async fn send(&self, request: &Request, via: &Via) -> Result<Answer, Failure> {
        let is_valid = lock(&self.history).model().schema.after(request).is_some();
        if let Request::Change(name, Change::Promote(promotion)) = request {
            if is_valid {
                promotion::run(self, name, promotion, via).await?;
                lock(&self.history).apply(request);
            }
            return Ok(Answer::AsExpected);
        }
        let (task, answer) = self.deliver(request, via).await?;
        let mut history = lock(&self.history);
        let missing = answer.as_ref().err().and_then(Error::missing_point);
        let missing = missing.filter(|_| self.world.size() > 1);
        if let Some(applied) = missing.and_then(|id| history.model().until_missing(request, id)) {
            history.apply(&applied);
            return Ok(Answer::EndedEarly(applied.into()));
        }
        let (invariant, answer) = match answer {
            Ok(()) => match history.apply(request) {
                Expected::Accepted => return Ok(Answer::AsExpected),
                Expected::Refused | Expected::MissingPoint => {
                    (REFUSES, "it was acknowledged".into())
                }
            },
            Err(error @ Error::Refused(..)) => match history.apply(request) {
                Expected::Accepted => (ACCEPTS, error.to_string()),
                Expected::Refused | Expected::MissingPoint => return Ok(Answer::AsExpected),
            },
            Err(error) => {
                if is_valid {
                    let now = self.world.timeline.now();
                    let call = history.begin(request.clone(), &task.name(), now);
                    history.end(call, now, Err(error.to_string()));
                }
                return Ok(Answer::Unknown(error));
            }
        };
        let request = json!(request).to_string();
        let detail = format!("{answer}\n  via {}, {via:?}: {request:.900}", task.name());
        Err(Failure::new(invariant, detail))
    }

    /// Sends a request to the chosen node, or to the next one that accepts a connection.
    pub(crate) async fn deliver(
        &self,
        request: &Request,
        via: &Via,
    ) -> Result<(Arc<Task>, Result<(), Error>), Failure> {
        let deadline = Instant::now() + self.world.patience(timing::REPAIRED);
        while Instant::now() < deadline {
            let nodes = client::serving(self.world);
            for task in nodes.iter().cycle().skip(via.node).take(nodes.len()) {
                match self.client.send(task, request, via, TIMEOUT).await {
                    Err(Error::NotSent(_)) => {}
                    answer => return Ok((task.clone(), answer)),
                }
            }
            tokio::time::sleep(timing::LOOK).await;
        }
        let state = self.world.observer.latest().describe();
        Err(Failure::late("a node accepts requests", state))
    }

    /// Sends a valid request that may overlap with others. Whatever the error, it may still take effect.
    pub(crate) async fn record(
        &self,
        task: &Task,
        request: &Request,
        timeout: Duration,
    ) -> Result<(), Error> {
        let timeline = &self.world.timeline;
        let call = lock(&self.history).begin(request.clone(), &task.name(), timeline.now());
        let answer = self
            .client
            .send(task, request, &Via::default(), timeout)
            .await;
        let recorded = answer.clone().map_err(|error| error.to_string());
        lock(&self.history).end(call, timeline.now(), recorded);
        answer
    }

    /// Waits until the collections are healthy, and compares them with the history.
    pub(crate) async fn compare(&self) -> Result<Findings, Failure> {
        let (history, prefix) = (Arc::new(lock(&self.history).clone()), &self.prefix);
        check::compare(
            self.world,
            &self.client,
            &|name| name.starts_with(prefix),
            &history,
        )
        .await
    }

    /// Waits until the collections are healthy.
    pub(crate) async fn settled_layout(&self) -> Result<Layout, Failure> {
        let prefix = &self.prefix;
        check::settled_layout(self.world, &self.client, &|name| name.starts_with(prefix)).await
    }

    /// Continues the history from the state that a comparison has found.
    pub(crate) fn settle(&self, found: Model) {
        lock(&self.history).settle(found, self.world.timeline.now());
    }

    /// Writes or deletes points again, as the runbook asks if replicas differ. Call [`Self::settle`] first.
    pub(crate) async fn write_again(&self, points: &[BadPoint]) -> Result<(), Failure> {
        let model = lock(&self.history).model().clone();
        let mut writes: BTreeMap<_, (Vec<_>, Vec<_>)> = BTreeMap::new();
        for BadPoint { target, id, .. } in points {
            let (present, absent) = writes.entry(target).or_default();
            match model.points.get(target).and_then(|points| points.get(id)) {
                Some(point) => present.push((*id, point.clone())),
                None => absent.push(*id),
            }
        }
        for (target, (present, absent)) in writes {
            let upsert = (!present.is_empty()).then(|| Write::upsert(present));
            let delete =
                (!absent.is_empty()).then_some(Write::Edit(Selector::Ids(absent), Edit::Delete));
            for write in upsert.into_iter().chain(delete) {
                let keys = target.key.clone().map(Keys::One);
                let request = Request::write(&target.collection, keys, true, write);
                let leader = self.world.leader()?;
                self.record(&leader, &request, TIMEOUT)
                    .await
                    .map_err(unserved)?;
            }
        }
        Ok(())
    }

    /// Deletes all collections, and starts an empty history.
    pub(crate) async fn reset(&self) -> Result<(), Failure> {
        let delete_all = async || {
            let task = self.world.leader()?;
            let layout =
                Layout::read(&self.client, &task, &|name| name.starts_with(&self.prefix)).await?;
            for name in layout.collections.into_keys() {
                let request = Request::DeleteCollection(name);
                self.client
                    .send(&task, &request, &Via::default(), TIMEOUT)
                    .await?;
            }
            Ok(())
        };
        self.world
            .eventually("collections can be deleted", delete_all)
            .await?;
        *lock(&self.history) = History::default();
        self.settled_layout().await.map(drop)
    }
}

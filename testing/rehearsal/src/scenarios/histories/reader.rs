//! Plays the reads of a history, which do not wait for transfers or for new replicas.

use std::collections::BTreeSet;

use serde_json::json;

use super::disturbances::Disturbances;
use crate::histories::application::Application;
use crate::histories::check::{self, reads};
use crate::histories::model::read::Read;
use crate::histories::model::request::{Change, Request};
use crate::histories::model::{Expected, Model};
use crate::histories::step::Via;
use crate::histories::wire::client::{self, Error};
use crate::lock;
use crate::scenarios::prelude::*;

const ANSWERED: &str = "a read is answered while no node has crashed";
const RIGHT: &str = "a read is answered as the model says";

#[derive(Default)]
pub(super) struct Reader {
    /// The collections with writes that are acknowledged, but need not be visible yet.
    unfinished: BTreeSet<String>,
}

impl Reader {
    /// Call it with the state before the request.
    pub(super) fn note(&mut self, model: &Model, request: &Request) {
        let Request::Change(name, Change::Points(writes)) = request else {
            return;
        };
        // The first replica that lacks a point ends the wait for the others.
        if !writes.wait || model.clone().apply(request) == Expected::MissingPoint {
            self.unfinished
                .insert(model.schema.resolve(name).to_owned());
        }
    }

    /// Returns whether an answer was compared. A crash excuses a missing answer, but no wrong one.
    pub(super) async fn read(
        &mut self,
        application: &Application<'_>,
        disturbances: &Disturbances,
        (read, via): (&Read, &Via),
    ) -> Result<bool, Failure> {
        let model = lock(&application.history).model().clone();
        // Without `QDRANT_FRESH_READS`, a node that has just started may serve a replica that it does not know to be Dead.
        let mut nodes = client::serving(application.world);
        nodes.retain(|task| !disturbances.has_crashed(task));
        let (Some(subject), Some(task)) = (model.subject(read), nodes.iter().cycle().nth(via.node))
        else {
            return Ok(false);
        };
        let ask = async || application.client.read(task, read, via.protocol).await;
        let once_indexed = async || match ask().await {
            Err(error) if lacks_a_new_index(&error) => Err(error.into()),
            answer => Ok(answer),
        };
        let answer = match self.finish_writes(application, task, &model).await {
            Ok(()) => (application.world.eventually(ANSWERED, once_indexed)).await?,
            Err(error) => Err(error),
        };
        let (invariant, why) = match answer {
            Ok(rows) => match reads::compare(&subject, &read.question, &rows) {
                Ok(()) => return Ok(true),
                Err(why) => (RIGHT, format!("{why:#}")),
            },
            Err(_) if disturbances.is_crashing() => return Ok(false),
            Err(error) => (ANSWERED, error.to_string()),
        };
        let detail = format!(
            "{why:.1500}\n  via {}, {via:?}: {:.900}",
            task.name(),
            json!(read).to_string()
        );
        Err(Failure::new(invariant, detail))
    }

    async fn finish_writes(
        &mut self,
        application: &Application<'_>,
        task: &Task,
        model: &Model,
    ) -> Result<(), Error> {
        for (name, collection) in &model.schema.collections {
            if self.unfinished.contains(name) && !collection.shards.is_empty() {
                let keys = collection.shards.keys().flatten().cloned().collect();
                check::finish_writes(&application.client, task, name, keys).await?;
            }
        }
        self.unfinished.clear();
        Ok(())
    }
}

/// A segment gets a new index only once its snapshot or optimization has ended. docs/development/upstream.md lists that
/// among the known faults, and tells clients to retry.
fn lacks_a_new_index(error: &Error) -> bool {
    let signs = ["No range index for", "No appropriate index for faceting"];
    matches!(error, Error::Refused(_, why) if signs.iter().any(|it| why.contains(it)))
}

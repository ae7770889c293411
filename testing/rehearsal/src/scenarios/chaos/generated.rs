//! A client that sends generated requests of every kind to collections of its own, one after another.

use std::sync::Mutex;

use tokio_util::sync::CancellationToken;

use super::clients::pace;
use crate::histories::application::{Answer, Application};
use crate::histories::generate::{COLLECTIONS, Generator, Scope};
use crate::histories::step::{Step, Via};
use crate::histories::wire::client::{nodes, serving};
use crate::lock;
use crate::scenarios::prelude::*;

const INTERVAL: Duration = Duration::from_millis(100);

pub(super) struct Generated<'w> {
    pub(super) application: Application<'w>,
    requests: Mutex<Generator>,
}

impl<'w> Generated<'w> {
    pub(super) fn new(world: &'w World, number: u64) -> anyhow::Result<Self> {
        let prefix = format!("client{number}_");
        // The Initializing replicas of a new collection or shard key would count as missing.
        for name in COLLECTIONS {
            world.repairing.unpromised(&format!("{prefix}{name}"));
        }
        Ok(Self {
            application: Application::new(world, &prefix)?,
            requests: Mutex::new(Generator::new(
                world.seed << 16 | number,
                &prefix,
                Scope::Requests,
            )),
        })
    }

    /// Sends requests until `pause`, or until one gets no answer. They all go to one node, because another one may
    /// not have applied the client's last change to the schema.
    pub(super) async fn run(&self, pause: &CancellationToken) -> Result<(), Failure> {
        let world = self.application.world;
        let chosen = nodes(world).pop().map(|task| task.number);
        while lock(&self.application.history).is_certain() && pace(pause, INTERVAL).await {
            let node = serving(world)
                .iter()
                .position(|task| Some(task.number) == chosen);
            let step = node.and_then(|node| Some((node, lock(&self.requests).next()?)));
            if let Some((node, Step::Send(request, via))) = step
                && let Answer::Unknown(_) = self
                    .application
                    .send(&request, &Via { node, ..via })
                    .await?
            {
                break;
            }
        }
        Ok(())
    }
}

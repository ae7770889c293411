//! Scenario steps for collections with custom sharding, whose shards are created per shard key.

use std::sync::Arc;
use std::time::Instant;

use anyhow::Context;

use super::World;
use super::points::rest::{Rest, Target};
use crate::ecs::task::Task;
use crate::http::RestError;
use crate::timing;
use crate::verdict::Failure;
use crate::verdict::repaired::Wanted;

impl World {
    /// Creates a collection with custom sharding through a task, with retries.
    ///
    /// # Errors
    /// The last error, if the timeout expires.
    pub(crate) async fn create_custom(
        &self,
        through: &Arc<Task>,
        name: &str,
        copies: usize,
    ) -> Result<(), Failure> {
        let rest = Rest::new().context("build the HTTP client")?;
        let limit = Instant::now() + timing::REST;
        while !was_created(name, limit, rest.create_custom(through, name, copies).await)? {
            tokio::time::sleep(timing::LOOK).await;
        }
        self.repairing.want(name, Wanted { shards: 0, copies });
        self.step(format!(
            "created {name} with custom sharding and replication factor {copies}"
        ));
        Ok(())
    }

    /// Creates a shard key with the requested number of replicas. Once the cluster is stable, its shards must have the
    /// collection's replication factor.
    ///
    /// # Errors
    /// The last error, if the timeout expires.
    pub(crate) async fn create_key(
        &self,
        through: &Arc<Task>,
        target: &Target,
        shards: usize,
        copies: Option<usize>,
    ) -> Result<(), Failure> {
        let rest = Rest::new().context("build the HTTP client")?;
        // While a dead peer is still a member, Qdrant may place a replica on it. Then either the key is created but the
        // request times out (408), or the peer is removed in the meantime and the key is not created (400).
        let (limit, name) = (Instant::now() + timing::REST, target.to_string());
        loop {
            let answer = rest.create_key(through, target, shards, copies).await;
            if was_created(&name, limit, answer)? {
                break;
            }
            tokio::time::sleep(timing::LOOK).await;
        }
        let before = self.repairing.wanted();
        let before = before.get(&target.collection);
        let before = before.with_context(|| format!("{target} has no collection"))?;
        let wanted = Wanted {
            shards: before.shards + shards,
            ..*before
        };
        self.repairing.want(&target.collection, wanted);
        let copies = copies.unwrap_or(wanted.copies);
        self.step(format!(
            "created {target} with {shards} shards of {copies} replicas each"
        ));
        Ok(())
    }
}

/// Whether a create request succeeded or failed with "already exists". Other errors are fatal only after `limit`.
fn was_created(what: &str, limit: Instant, answer: Result<(), RestError>) -> Result<bool, Failure> {
    match answer {
        Ok(()) => Ok(true),
        Err(RestError::Refused(_, why)) if why.contains("already exists") => Ok(true),
        Err(error) if Instant::now() > limit => {
            let why = anyhow::Error::from(error);
            let detail = format!("{what}: {why:#}");
            Err(Failure::late("shards can be created", detail))
        }
        Err(_) => Ok(false),
    }
}

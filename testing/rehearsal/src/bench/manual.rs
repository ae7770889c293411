//! The baseline of the placement benchmarks: a script that scales out plain Qdrant, replaces a dead node or drains a
//! live one, in as few steps as Qdrant allows and with a given number of concurrent transfers.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::net::Ipv4Addr;
use std::time::Instant;

use anyhow::{Context, Result, ensure};
use futures::{StreamExt as _, TryStreamExt as _, stream};
use nix::sys::signal::Signal;
use serde_json::json;
use tokio::sync::watch;

use super::placement::{Collections, FACTOR, LIMIT};
use super::raw::{Bench, Node};
use crate::timing;
use crate::world::Plan;

/// The replicas of one collection: shard, peer, and whether the replica is Active.
type Replicas = [(u64, u64, bool)];

#[derive(Clone, Copy, Debug)]
struct Transfer {
    shard: u64,
    from: u64,
    to: u64,
    keeps_source: bool,
}

/// A cluster without the entrypoint, and its collections. The first node is never replaced.
pub(super) struct Manual<'a> {
    bench: Bench<'a>,
    first: Ipv4Addr,
    collections: &'a Collections,
    /// The addresses to which a load balancer would send requests.
    pub serving: watch::Sender<Vec<String>>,
}

impl<'a> Manual<'a> {
    pub(super) async fn start(
        plan: &'a Plan,
        nodes: usize,
        collections: &'a Collections,
    ) -> Result<Self> {
        let mut bench = Bench::new(&plan.qdrant, plan.zones)?;
        let first = bench.form(1).await?;
        let serving = watch::Sender::default();
        let mut manual = Self {
            bench,
            first,
            collections,
            serving,
        };
        for _ in 1..nodes {
            manual.add().await?;
        }
        collections.create(&first.to_string()).await?;
        collections
            .until_placed(&first.to_string(), |_| true)
            .await?;
        manual.serving.send_replace(manual.bench.hosts());
        Ok(manual)
    }

    /// Doubles the number of nodes, and moves every second replica of each old node to a new one. Returns the seconds.
    pub(super) async fn grow(&mut self, at_once: usize) -> Result<f64> {
        let begun = Instant::now();
        let mut partners = BTreeMap::new();
        for host in self.bench.hosts() {
            let old = self.collections.cluster(&host, "/peer_id").await?;
            partners.insert(old, (self.add().await?, false));
        }
        let halve = |replicas: &Replicas| {
            let moves = replicas.iter().filter_map(|&(shard, from, _)| {
                let (to, moves) = partners.get_mut(&from)?;
                *moves = !*moves;
                moves.then_some(Transfer {
                    shard,
                    from,
                    to: *to,
                    keeps_source: false,
                })
            });
            moves.collect()
        };
        self.transfer_all(at_once, halve).await?;
        Ok(begun.elapsed().as_secs_f64())
    }

    /// Kills a follower, removes it by force and replicates its shards to a new node. Returns the seconds.
    pub(super) async fn replace(&mut self, at_once: usize) -> Result<f64> {
        let (victim, dead) = self.take_follower().await?;
        let begun = Instant::now();
        victim.process.signal(Signal::SIGKILL);
        self.remove_peer(dead, true).await?;
        let to = self.add().await?;
        let mut turn = 0;
        let rebuild = |replicas: &Replicas| {
            let shards = replicas.chunk_by(|one, other| one.0 == other.0);
            let transfers = shards
                .filter(|holders| holders.len() < FACTOR)
                .filter_map(|holders| {
                    turn += 1;
                    let &(shard, from, _) = holders.get(turn % holders.len())?;
                    Some(Transfer {
                        shard,
                        from,
                        to,
                        keeps_source: true,
                    })
                });
            transfers.collect()
        };
        self.transfer_all(at_once, rebuild).await?;
        Ok(begun.elapsed().as_secs_f64())
    }

    /// Moves a follower's replicas to a new node, and then removes and stops the follower. Returns the seconds.
    pub(super) async fn roll(&mut self, at_once: usize) -> Result<f64> {
        let begun = Instant::now();
        let to = self.add().await?;
        let (old, from) = self.take_follower().await?;
        let drain = |replicas: &Replicas| {
            let held = replicas.iter().filter(|(_, peer, _)| *peer == from);
            held.map(|&(shard, ..)| Transfer {
                shard,
                from,
                to,
                keeps_source: false,
            })
            .collect()
        };
        self.transfer_all(at_once, drain).await?;
        self.serving.send_replace(self.bench.hosts());
        // The load balancer's deregistration delay, as in the simulated ECS.
        tokio::time::sleep(timing::DRAIN).await;
        self.remove_peer(from, false).await?;
        old.process.signal(Signal::SIGKILL);
        old.process.wait().await;
        Ok(begun.elapsed().as_secs_f64())
    }

    /// Checks that no point is lost, and stops the nodes.
    pub(super) async fn end(self) -> Result<()> {
        let checked = self.collections.check_points(&self.first.to_string()).await;
        self.bench.end().await;
        checked
    }

    /// Starts a node and returns its peer id once it votes. Qdrant drops a join that overlaps with another.
    async fn add(&mut self) -> Result<u64> {
        let at = self.bench.nodes.len();
        self.bench.start(Some(self.first)).await?;
        let votes = async |bench: &Bench<'_>| bench.votes(at).await;
        self.bench
            .until("the new node to become a voter", votes)
            .await?;
        let host = self
            .bench
            .hosts()
            .pop()
            .context("the new node is missing")?;
        self.collections.cluster(&host, "/peer_id").await
    }

    /// Takes the oldest follower off the list of nodes, and returns it with its peer id.
    async fn take_follower(&mut self) -> Result<(Node, u64)> {
        ensure!(self.bench.nodes.len() > 1, "there is no follower");
        let node = self.bench.nodes.remove(1);
        let peer = self
            .collections
            .cluster(&node.address.to_string(), "/peer_id")
            .await?;
        Ok((node, peer))
    }

    async fn remove_peer(&self, peer: u64, force: bool) -> Result<()> {
        let path = format!("/cluster/peer/{peer}?force={force}&timeout=600");
        self.collections
            .direct
            .delete(&self.first.to_string(), &path)
            .await
            .map(drop)
    }

    /// Runs the transfers that `choose` returns for each collection, in `at_once` collections at a time.
    async fn transfer_all(
        &self,
        at_once: usize,
        choose: impl FnMut(&Replicas) -> Vec<Transfer>,
    ) -> Result<()> {
        let (host, choose) = (&self.first.to_string(), &RefCell::new(choose));
        let all = stream::iter(&self.collections.names).map(|name| async move {
            let replicas = self.collections.direct.copies(host, name).await?.all;
            let transfers = choose.borrow_mut()(&replicas);
            for transfer in transfers {
                self.transfer(host, name, transfer).await?;
            }
            anyhow::Ok(())
        });
        all.buffer_unordered(at_once).try_collect().await
    }

    /// Runs one transfer to its end. Repeats it if Qdrant aborts it, which happens when a node lags behind in Raft.
    async fn transfer(&self, host: &str, name: &str, transfer: Transfer) -> Result<()> {
        let Transfer {
            shard,
            from,
            to,
            keeps_source,
        } = transfer;
        let operation = if keeps_source {
            "replicate_shard"
        } else {
            "move_shard"
        };
        let body = json!({operation: {"shard_id": shard, "from_peer_id": from, "to_peer_id": to}});
        let path = format!("/collections/{name}/cluster?timeout=60");
        let (direct, begun) = (&self.collections.direct, Instant::now());
        direct.post(host, &path, &body).await?;
        loop {
            tokio::time::sleep(timing::LOOK_AT_COPIES).await;
            let copies = direct.copies(host, name).await?;
            ensure!(
                begun.elapsed() < LIMIT,
                "{transfer:?} of {name} does not end: {copies:?}"
            );
            let source_remains = copies.all.iter().any(|it| (it.0, it.1) == (shard, from));
            match (copies.moving, copies.all.contains(&(shard, to, true))) {
                (false, true) if source_remains == keeps_source => return Ok(()),
                (false, false) => {
                    // Qdrant may restart the transfer first, and then rejects this request.
                    if let Err(error) = direct.post(host, &path, &body).await {
                        println!("raw: cannot repeat {transfer:?} of {name}: {error:#}");
                    }
                }
                _ => {}
            }
        }
    }
}

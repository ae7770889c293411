//! Tests each Qdrant cluster behavior that the entrypoint relies on. The tests always run against the stand-in, and
//! against the real binary when `QDRANT_BIN` is set. Where the two differ, the stand-in is wrong.
//!
//! Every test in `real::` prints `skipped:` on stderr when there is no real binary.
//!
//! Tests must pass on a busy machine. They wait only for stable states, and hold transient states in place (with
//! `Spec::without_recovery` or a stopped peer). They call `Node::catch_up` before asserting on a change made by another
//! node, and check durations with `assert_took`.
//!
//! The behaviors below hold for v1.19.0. Those marked † have no test, and come from Qdrant's source or a manual
//! measurement.
//!
//! # Bootstrapping and joining
//!
//! Tests: `founding`, `joining`, `consensus`, `restart`.
//!
//! * The first peer becomes leader within a second (before that, `leader` is null, then 0). So we write *formed* after
//!   `leader == peer_id` and `commit >= 2`.
//! * A failed join exits with 101 and keeps the peer ID. So we retry on the same disk.
//! * A join hangs for 10 s through a cluster without a leader, and for 15 s through a dead address. So we join through
//!   a member that is or knows the leader.
//! * A join that arrives while a learner is being promoted is dropped, and fails after 10 s. So we retry; after the
//!   initial formation, admit one task at a time.
//! * `--bootstrap` takes effect only while the term in `raft_state.json` is 0. So we omit it afterwards.
//! * A known peer ID with an empty disk never catches up. So we give every empty disk a new ID.
//! * A peer exits at startup if its address has changed and it cannot tell the others. So we recover the quorum if half
//!   of the voters have moved.
//!
//! # Raft
//!
//! Tests: `consensus`, `reinit`, `removal`.
//!
//! * An isolated leader keeps its role and its `leader` field forever. So we trust only a committed write.
//! * A second membership change, including a join or promotion, is silently dropped if the first has not been applied.
//!   So we make one at a time and read it back; retry the removal of a stopping peer after 1 s.
//! * Messages carry no cluster ID, and an election takes 2 to 4 s. So we give each generation its own range of terms.
//! * A write forwarded to a dead leader stays pending for 10 s, and an identical write is merged with it†. So we never
//!   send the same probe write twice.
//! * Raft may drop a proposal, for example during an election. A replica's activation is proposed again only once Raft
//!   is idle, so a creation among many others can take 20 s or more†. So we limit optional moves meanwhile, because a
//!   burst of them can cause an election.
//! * Any unreachable peer in the address book delays each transfer by 10 s†. So we remove dead peers before
//!   replicating.
//! * A removed peer may not learn of its removal, and campaigns forever. So we kill it.
//! * Removing the last voter breaks all nodes permanently, and Qdrant allows it. So we refuse it.
//! * A peer that holds a shard cannot be removed; with `force`, even last replicas are deleted. So we use `force` only
//!   for a recorded loss.
//! * A leader that removes itself deletes its points, and the others hold an election. So we remove it last.
//!
//! # Replicas and writes
//!
//! Tests: `replicas`, `transfers`, `removal`, `one_replica`, `recovery_points`.
//!
//! * Missing replicas are never created, placement counts dead peers, and changing `replication_factor` changes only
//!   the number. So we create each replica explicitly.
//! * A write goes to the replicas that the receiving node lists, and a replica accepts it from any sender†. So we
//!   suspend a node that may have been removed.
//! * A write that fails on a replica marks it Dead, unless it is the last one. So we drop dead replicas promptly.
//! * A write that reaches fewer replicas than `write_consistency_factor` is rejected every time (at once with
//!   `ordering=weak`, otherwise at its `timeout`, after 30 to 60 s of retries, or sooner without a quorum); replicas
//!   that are already Dead do not count. So we require one acknowledgement fewer than there are replicas.
//! * A node recovers its own Dead replica, from the write-ahead log or else by snapshot. So we leave it alone, and do
//!   not set `storage.shard_transfer_method`.
//! * During a move, source and target are both Active. So we wait until the source is gone.
//! * A transfer whose target died ends after several attempts and leaves that replica Dead; one whose source died never
//!   ends†. So we abort it.
//! * A transfer's comment names its stage, and keeps its record counter in stages that send no records†. So we abort a
//!   transfer only if the counter stands still for 10 minutes while records are being sent.
//! * `restart_transfer` changes a transfer's method; it returns 400 if the method is the same, and 404 if the transfer
//!   is over. So we switch transfers to an older Qdrant from snapshot to streaming.
//! * Every peer has a directory for every collection. So we assume that a disk without one holds no collection.
//! * `/collections/…/cluster` reads the local replica's state first, so at the end of a move the source can be gone and
//!   the target not yet Active†. So we read again before changing anything.
//! * With `prevent_unoptimized`, a visible point can be hidden again for a while†. So we disable it where a restored
//!   shard is compared.
//! * The point count in `/collections/…/cluster` is an estimate†. So we compare replicas point by point in tests.
//! * The internal port reads and writes the points of a single replica; a write without a clock tag advances no clock.
//!   So we overwrite outvoted points there.
//! * Setting a replica's cutoff point advances its clocks, and never moves one backward. So we close the gaps between
//!   replicas that are equal.
//! * Strict mode's `max_query_limit` does not apply to a scroll on the internal port. So we compare replicas there.
//!
//! # Reading state
//!
//! Tests: `observation`, `describing`.
//!
//! * `/readyz` stays 200 once it is 200, and each request advances its check by one step. So we poll continuously until
//!   it is 200, then stop.
//! * `GET /collections/{c}` waits for a replica of every shard, even dead ones; `/telemetry` is answered locally. So we
//!   read parameters, and the replicas of many collections, from telemetry.
//! * A collection's description cannot be used to create it: fields have other names and positions, and unknown ones
//!   are silently dropped. So we translate field by field (`qdrant_api::Recreation`).
//! * A replica that is not loaded, like all replicas in recovery mode, stays Active with 0 points; only `/telemetry`
//!   shows this†. So we inspect each node's own telemetry.
//! * Only the recovering node's telemetry shows a snapshot recovery; meanwhile the collection is empty and Active†. So
//!   we ask every node before a repair.
//! * `payload_schema` may lack an index that is being built†. So we read the indexes while none is being built.
//! * An index is applied to every replica, including later ones. So we create indexes before points and shard keys.
//! * A multi-alias change is atomic for readers, but steps before a rejected one stay applied. So we send one request
//!   and read the result back.
//!
//! # Custom shard keys
//!
//! Tests: `shard_keys`.
//!
//! * Keys create shards at any time, and the numbers of deleted shards are reused. So we reread the shards in every
//!   iteration.
//! * A key placed on a dead peer is created, but the request fails with 408; a retry gets 400 `already exists`. So we
//!   expect users to retry until they get that.
//! * Until all peers have published their version, the replicas of a new key are Active even on a dead peer†. So we
//!   count a replica only on a live peer.
//! * Reads without a key silently skip shards that have no Active replica. So we raise an alarm for the loss; deleting
//!   the key clears it.
//!
//! # Reinitializing Raft (`--reinit`)
//!
//! Tests: `reinit`.
//!
//! * On its own, the peer keeps its ID, cluster metadata, collections and points, and becomes leader immediately;
//!   repeating it changes nothing. So we begin a generation from one survivor.
//! * With `--bootstrap`, it keeps its ID and points and takes the Raft state from that peer; once it is a voter, the
//!   flag causes exit 101. So we pass the flag until the peer has a term.
//! * A peer that joins this way marks **all** its replicas Active, whatever they missed. So we patch that (`0005`), and
//!   drop those that a member that stopped later also holds.
//! * Replicas of vanished peers stay listed; force-removing such a peer deletes just those, even a last replica. So we
//!   do that only if another live replica exists.
//! * A shard without any replica can be neither read nor replicated. So we keep the last replica's peer until the loss
//!   is recorded.
//! * A survivor that missed entries has a lower `commit`. So we let the survivor with the highest one claim.
//!
//! # Process and snapshots
//!
//! Tests: `process`, `snapshots`.
//!
//! * SIGTERM waits up to 30 s for busy connections and SIGINT does not; neither loses an acknowledged point. So we send
//!   SIGTERM only if 32 s remain.
//! * Every start deletes `tmp` in the storage, snapshots and temporary directories. So we keep `tmp` on the task's own
//!   disk.
//! * A collection snapshot taken under inserts lacks acknowledged points; a shard's snapshot stream is exactly its
//!   state at the start†. So we make backups from streams.

#![allow(
    clippy::expect_used,
    clippy::indexing_slicing,
    clippy::panic,
    clippy::unwrap_in_result,
    clippy::unwrap_used,
    reason = "a test may fail loudly; clippy only knows this of functions marked as tests"
)]

#[path = "conformance/subject.rs"]
mod subject;

#[path = "conformance/cluster.rs"]
mod cluster;

#[path = "conformance/auth.rs"]
mod auth;
#[path = "conformance/consensus.rs"]
mod consensus;
#[path = "conformance/describing.rs"]
mod describing;
#[path = "conformance/founding.rs"]
mod founding;
#[path = "conformance/joining.rs"]
mod joining;
#[path = "conformance/observation.rs"]
mod observation;
#[path = "conformance/one_replica.rs"]
mod one_replica;
#[path = "conformance/patches/mod.rs"]
mod patches;
#[path = "conformance/process.rs"]
mod process;
#[path = "conformance/recovery_points.rs"]
mod recovery_points;
#[path = "conformance/reinit.rs"]
mod reinit;
#[path = "conformance/removal.rs"]
mod removal;
#[path = "conformance/replicas.rs"]
mod replicas;
#[path = "conformance/restart.rs"]
mod restart;
#[path = "conformance/shard_keys.rs"]
mod shard_keys;
#[path = "conformance/snapshots.rs"]
mod snapshots;
#[path = "conformance/transfers.rs"]
mod transfers;

/// Generates a stand-in test and a real-binary test for each behavior (an `async fn(Lab)`).
macro_rules! behaviours {
    ($($name:ident),* $(,)?) => {
        mod standin {
            $(#[tokio::test]
            async fn $name() {
                let lab = crate::subject::Lab::standin(stringify!($name)).await;
                super::$name(lab).await;
            })*
        }
        mod real {
            $(#[tokio::test]
            async fn $name() {
                if let Some(lab) = crate::subject::Lab::real(stringify!($name)).await {
                    super::$name(lab).await;
                }
            })*
        }
    };
}
pub(crate) use behaviours;

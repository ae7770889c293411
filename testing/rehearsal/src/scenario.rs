//! The types that define a scenario.

use std::time::Duration;

use futures::future::LocalBoxFuture;

use crate::ecs::deployment::Percent;
use crate::ecs::rollback::Rollback;
use crate::ecs::{Policy, agent, api};
use crate::timing;
use crate::verdict::{Allowed, Failure};
use crate::world::World;

/// A failure scenario with one or more cases, each of which starts from an empty environment.
#[derive(Debug)]
pub(crate) struct Scenario {
    /// The scenario's name on the command line.
    pub name: &'static str,
    /// What the scenario tests, in one line.
    pub about: &'static str,
    /// The scenario's cases. Most scenarios have a single, unnamed case.
    pub cases: &'static [Case],
}

/// The first tier of `docs/development/testing.md` that runs a case. Tier 1 runs none.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, clap::ValueEnum)]
pub(crate) enum Tier {
    /// Before every merge. Between them, these cases run every job of the entrypoint.
    #[value(name = "2")]
    Gate,
    /// Everything, meant for the real Qdrant.
    #[value(name = "3")]
    Full,
}

impl Tier {
    pub(crate) fn number(self) -> &'static str {
        match self {
            Self::Gate => "2",
            Self::Full => "3",
        }
    }
}

pub(crate) struct Case {
    /// The part after the slash in `scenario/case`; empty for an unnamed case.
    pub name: &'static str,
    pub tier: Tier,
    /// Adjusts the default setup.
    pub setup: fn(&mut Setup),
    /// The test body. The case passes if this succeeds and no invariant was violated.
    pub run: for<'w> fn(&'w World) -> LocalBoxFuture<'w, Result<(), Failure>>,
}

impl Case {
    pub(crate) const fn in_the_gate(self) -> Self {
        Self {
            tier: Tier::Gate,
            ..self
        }
    }
}

impl std::fmt::Debug for Case {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Case")
            .field("name", &self.name)
            .finish_non_exhaustive()
    }
}

/// The environment that a case requires.
#[derive(Debug, Clone)]
pub(crate) struct Setup {
    /// The cluster size that every task is configured with.
    pub size: usize,
    /// The minimum cluster size. The case is skipped on smaller clusters.
    pub at_least: usize,
    /// Exceptions to the invariants that this case permits.
    pub allowed: Allowed,
    /// Maximum number of generations that may be created.
    pub generations: usize,
    /// Whether the case injects store latency, hangs or errors.
    pub breakable_store: bool,
    /// Whether the store is an S3 bucket instead of a directory.
    pub bucket: bool,
    /// Whether the case needs a real load balancer.
    pub balancer: bool,
    /// Whether the case partitions the network.
    pub breakable_network: bool,
    /// Whether the case makes Qdrant fail on every start.
    pub breakable_qdrant: bool,
    /// The `write_consistency_factor` of new collections.
    pub least: usize,
    /// Whether the case requires a real Qdrant.
    pub real: bool,
    /// A patch that the real Qdrant must have.
    pub patch: Option<&'static str>,
    /// Whether the case requires behavior that only the stand-in can simulate.
    pub standin: bool,
    /// External programs that must be on `PATH`.
    pub programs: &'static [&'static str],
    /// Whether the case needs a second, older Qdrant.
    pub older: bool,
    /// The commit of the released entrypoint that the case needs, unless `ENTRYPOINT_BIN_OLD` names another.
    pub released: Option<&'static str>,
    /// Whether the case needs an otherwise idle machine.
    pub alone: bool,
    /// Whether the case takes two cores on a real Qdrant, as rolling a cluster under heavy writes does.
    pub heavy: bool,
    /// The second byte of the case's addresses, if a recorded store names them.
    pub network: Option<u8>,
    /// Whether the case tests repair: replicas are monitored and the controller's timeouts are shortened.
    pub repairs: bool,
    /// Whether the scenario keeps running after an invariant violation, so that it can report all of them at the end.
    pub collects_violations: bool,
    /// How ECS runs the service.
    pub policy: Policy,
    /// Overall timeout of the case.
    pub longest: Duration,
    /// Additional environment variables for every task.
    pub env: Vec<(&'static str, String)>,
}

/// The default service configuration: ECS's own defaults, except that zone rebalancing is off unless a scenario tests
/// it.
const POLICY: Policy = Policy {
    percent: Percent {
        minimum: 100,
        maximum: 200,
    },
    rebalancing: false,
    grace: timing::GRACE,
    stop: timing::STOP,
    leaves_tasks_running: false,
    rollback: Rollback {
        failures: None,
        unready: None,
    },
    agent: agent::Mode::Ecs,
    api: api::Mode::Answers,
};

impl Setup {
    /// A released entrypoint needs the Qdrant of its own release, because ours would take it for a client.
    pub(crate) fn needs_older_qdrant(&self) -> bool {
        self.older || self.released.is_some()
    }

    /// Turns the write log off, for a case that checks what disaster recovery makes of the backups alone.
    pub(crate) fn without_write_log(&mut self) {
        self.env
            .push(("ENTRYPOINT_WRITE_LOG_KEEP", "off".to_owned()));
    }

    /// Tells the tasks the templates' stop timeout. The rehearsal's default leaves a final backup so little time that a
    /// few slow backups would rightly raise the alarm that it will not finish.
    pub(crate) fn usual_stop_timeout(&mut self) {
        self.env
            .push(("ENTRYPOINT_STOP_TIMEOUT", "120s".to_owned()));
    }

    /// The default setup for a cluster of `size` tasks.
    pub(crate) fn new(size: usize) -> Self {
        Self {
            size,
            at_least: 1,
            allowed: Allowed::default(),
            generations: 1,
            breakable_store: false,
            bucket: false,
            balancer: false,
            breakable_network: false,
            breakable_qdrant: false,
            least: 2,
            real: false,
            patch: None,
            standin: false,
            programs: &[],
            older: false,
            released: None,
            alone: false,
            network: None,
            repairs: false,
            heavy: false,
            collects_violations: false,
            policy: POLICY,
            longest: Duration::from_secs(300),
            env: Vec::new(),
        }
    }
}

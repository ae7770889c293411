//! The rules that span several variables. A rule looks at a configuration whose single values are all well formed.

mod places;
mod times;

use std::collections::BTreeSet;

use super::{
    Config,
    declaration::Declared,
    error::{ConfigError, Printable},
    vars,
};

/// What the rules found.
#[derive(Default)]
pub(super) struct Findings {
    pub(super) errors: Vec<ConfigError>,
    pub(super) warnings: Vec<String>,
}

/// One rule.
pub(super) struct Rule {
    /// The variables it looks at. It is left out when one of them could not be read.
    uses: &'static [&'static str],
    check: fn(&Config, &mut Findings),
}

/// Applies every rule whose variables are not among the `broken`.
pub(super) fn check(config: &Config, broken: &BTreeSet<&'static str>) -> Findings {
    let mut findings = Findings::default();
    for rule in all().filter(|rule| !rule.uses.iter().any(|name| broken.contains(name))) {
        (rule.check)(config, &mut findings);
    }
    findings
}

fn all() -> impl Iterator<Item = &'static Rule> {
    RULES.iter().chain(times::RULES).chain(places::RULES)
}

static RULES: &[Rule] = &[
    // More than one task needs `ENTRYPOINT_DNS_NAME`.
    Rule {
        uses: &[vars::CLUSTER_SIZE.name, vars::DNS_NAME.name],
        check: |config, findings| {
            if config.cluster_size > 1 && config.dns_name.is_none() {
                findings.errors.push(ConfigError::Missing {
                    variable: vars::DNS_NAME.name,
                    problem: format!(
                        "{} tasks can find each other only by a DNS name",
                        config.cluster_size
                    ),
                    advice: "give the name under which the service registers its tasks".to_owned(),
                });
            }
        },
    },
    // `ENTRYPOINT_READY_PEERS` is at most `ENTRYPOINT_CLUSTER_SIZE`.
    Rule {
        uses: &[vars::CLUSTER_SIZE.name, vars::READY_PEERS.name],
        check: |config, findings| {
            if config.ready_peers > config.cluster_size {
                findings.reject(
                    &vars::READY_PEERS,
                    config,
                    format!("more than the {} tasks of the cluster", config.cluster_size),
                    format!("give 1 to {}", config.cluster_size),
                );
            }
        },
    },
    // `ENTRYPOINT_CONTROL_PORT` and Qdrant's HTTP, gRPC and p2p ports all differ.
    Rule {
        uses: &[
            vars::CONTROL_PORT.name,
            vars::QDRANT_HTTP_PORT.name,
            vars::QDRANT_GRPC_PORT.name,
            vars::QDRANT_P2P_PORT.name,
        ],
        check: |config, findings| {
            let qdrant = &config.qdrant;
            let mut earlier = vec![(&vars::QDRANT_HTTP_PORT, qdrant.http_port)];
            for (var, port) in [
                (&vars::QDRANT_GRPC_PORT, qdrant.grpc_port),
                (&vars::QDRANT_P2P_PORT, qdrant.p2p_port),
                (&vars::CONTROL_PORT, config.control_port),
            ] {
                if let Some((other, _)) = earlier.iter().find(|(_, taken)| *taken == port) {
                    let problem = format!("the same port as {}", other.name);
                    findings.reject(var, config, problem, "give each its own port");
                }
                earlier.push((var, port));
            }
        },
    },
    // `ENTRYPOINT_ADDRESS` is the address of one machine: neither unspecified (`0.0.0.0`, `::`) nor multicast.
    Rule {
        uses: &[vars::ADDRESS.name],
        check: |config, findings| {
            if config
                .address
                .is_some_and(|a| a.is_unspecified() || a.is_multicast())
            {
                findings.reject(
                    &vars::ADDRESS,
                    config,
                    "other tasks cannot reach this one there",
                    "give the address of this task's network interface",
                );
            }
        },
    },
    // `ENTRYPOINT_COPIES` above `QDRANT__STORAGE__COLLECTION__REPLICATION_FACTOR` is a warning: every new collection
    // is created with fewer copies and raised afterwards.
    Rule {
        uses: &[vars::COPIES.name, vars::QDRANT_REPLICATION_FACTOR.name],
        check: |config, findings| {
            if let (Some(wanted), Some(factor)) = (config.copies.wanted(), config.qdrant.new_copies)
                && factor < wanted.min(config.cluster_size)
            {
                findings.warnings.push(format!(
                    "{}={factor} is below {} ({wanted}): new collections begin with too few copies \
                     and are raised afterwards",
                    vars::QDRANT_REPLICATION_FACTOR.name,
                    vars::COPIES.name,
                ));
            }
        },
    },
    // `QDRANT__CLUSTER__ENABLED` is not false.
    Rule {
        uses: &[vars::QDRANT_CLUSTER_ENABLED.name],
        check: |config, findings| {
            if !config.qdrant.cluster_enabled {
                findings.reject(
                    &vars::QDRANT_CLUSTER_ENABLED,
                    config,
                    "the entrypoint orders a cluster, and one node is a cluster of one",
                    "remove it; it is set to true",
                );
            }
        },
    },
    // `QDRANT__SERVICE__READ_ONLY_API_KEY` needs `QDRANT__SERVICE__API_KEY` beside it.
    Rule {
        uses: &[
            vars::QDRANT_API_KEY.name,
            vars::QDRANT_ALT_API_KEY.name,
            vars::QDRANT_READ_ONLY_KEY.name,
        ],
        check: |config, findings| {
            if config.qdrant.read_only_api_key.is_some() && config.qdrant.api_key.is_none() {
                findings.errors.push(ConfigError::Missing {
                    variable: vars::QDRANT_API_KEY.name,
                    problem: format!(
                        "with {} alone nobody may write, not even to form the cluster",
                        vars::QDRANT_READ_ONLY_KEY.name
                    ),
                    advice: "give a key that may write as well".to_owned(),
                });
            }
        },
    },
    // With TLS, `QDRANT__TLS__CERT`, `QDRANT__TLS__KEY` and `QDRANT__TLS__CA_CERT` are given together or not at all.
    Rule {
        uses: &[
            vars::QDRANT_ENABLE_TLS.name,
            vars::QDRANT_P2P_TLS.name,
            vars::QDRANT_TLS_CERT.name,
            vars::QDRANT_TLS_KEY.name,
            vars::QDRANT_TLS_CA.name,
        ],
        check: |config, findings| {
            let files = &config.qdrant.certificates;
            let files = [
                (&vars::QDRANT_TLS_CERT, &files.cert),
                (&vars::QDRANT_TLS_KEY, &files.key),
                (&vars::QDRANT_TLS_CA, &files.ca),
            ];
            let speaks = config.qdrant.tls || config.qdrant.p2p_tls || config.mixed_tls;
            let given = files.iter().find(|(_, file)| file.is_some());
            let missing = files.iter().find(|(_, file)| file.is_none());
            if let (true, Some((given, _)), Some((missing, _))) = (speaks, given, missing) {
                findings.errors.push(ConfigError::Missing {
                    variable: missing.name,
                    problem: format!("{} is, and TLS needs all three files", given.name),
                    advice: "give it, or none of them and each task makes its own".to_owned(),
                });
            }
        },
    },
];

impl Findings {
    /// Notes an error about the effective value of `var`.
    fn reject(
        &mut self,
        var: &'static dyn Declared,
        config: &Config,
        problem: impl Into<String>,
        advice: impl Into<String>,
    ) {
        let value = config
            .effective
            .iter()
            .find(|effective| effective.name == var.name());
        let file = value.and_then(|effective| effective.file.as_deref());
        let value = value
            .and_then(|effective| effective.value.as_deref())
            .unwrap_or_default();
        let problem: String = problem.into();
        let error = ConfigError::Invalid {
            variable: var.name(),
            value: Printable::quoted(value),
            problem: match file {
                Some(file) => format!("{problem} (in {file})"),
                None => problem,
            },
            advice: advice.into(),
        };
        // Images that did not read Qdrant's files have run with it.
        match file.is_some() && var.name() == vars::QDRANT_SNAPSHOTS_PATH.name {
            true => self.warnings.push(error.to_string()),
            false => self.errors.push(error),
        }
    }
}

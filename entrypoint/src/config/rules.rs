//! Cross-variable validation. A rule runs only if all the variables that it uses were parsed successfully.

mod places;
mod times;

use std::collections::BTreeSet;

use super::{
    Config,
    declaration::ErasedVar,
    error::{ConfigError, LogSafeText},
    vars,
};

#[derive(Default)]
pub(super) struct Findings {
    pub(super) errors: Vec<ConfigError>,
    pub(super) warnings: Vec<String>,
}

pub(super) struct Rule {
    /// The variables that the rule reads. The rule is skipped if any of them failed to parse.
    uses: &'static [&'static str],
    check: fn(&Config, &mut Findings),
}

/// Applies every rule that uses no variable in `broken`.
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
    // A cluster with more than one task requires `ENTRYPOINT_DNS_NAME`.
    Rule {
        uses: &[vars::CLUSTER_SIZE.name, vars::DNS_NAME.name],
        check: |config, findings| {
            if config.cluster_size > 1 && config.dns_name.is_none() {
                findings.errors.push(ConfigError::Missing {
                    variable: vars::DNS_NAME.name,
                    problem: format!(
                        "{} tasks need a DNS name to discover each other",
                        config.cluster_size
                    ),
                    advice: "set it to the service's discovery name".to_owned(),
                });
            }
        },
    },
    // `ENTRYPOINT_READY_PEERS` must not exceed `ENTRYPOINT_CLUSTER_SIZE`.
    Rule {
        uses: &[vars::CLUSTER_SIZE.name, vars::READY_PEERS.name],
        check: |config, findings| {
            if config.ready_peers > config.cluster_size {
                findings.reject(
                    &vars::READY_PEERS,
                    config,
                    format!("more than the {} tasks of the cluster", config.cluster_size),
                    format!("use a value from 1 to {}", config.cluster_size),
                );
            }
        },
    },
    // `ENTRYPOINT_CONTROL_PORT` and Qdrant's HTTP, gRPC, p2p and metrics ports must all differ.
    Rule {
        uses: &[
            vars::CONTROL_PORT.name,
            vars::QDRANT_HTTP_PORT.name,
            vars::QDRANT_GRPC_PORT.name,
            vars::QDRANT_P2P_PORT.name,
            vars::QDRANT_METRICS_PORT.name,
        ],
        check: |config, findings| {
            let qdrant = &config.qdrant;
            let ports: [(&dyn ErasedVar, _); 5] = [
                (&vars::QDRANT_HTTP_PORT, Some(qdrant.http_port)),
                (&vars::QDRANT_GRPC_PORT, Some(qdrant.grpc_port)),
                (&vars::QDRANT_P2P_PORT, Some(qdrant.p2p_port)),
                (&vars::CONTROL_PORT, Some(config.control_port)),
                (
                    &vars::QDRANT_METRICS_PORT,
                    qdrant.metrics_port.map(|it| it.0),
                ),
            ];
            let mut earlier: Vec<(&dyn ErasedVar, _)> = Vec::new();
            for (var, port) in ports {
                if let Some((other, _)) = earlier.iter().find(|(_, taken)| *taken == port) {
                    let problem = format!("the same port as {}", other.name());
                    findings.reject(var, config, problem, "use a different port for each");
                }
                earlier.push((var, port));
            }
        },
    },
    // `ENTRYPOINT_ADDRESS` must be a unicast address: neither unspecified (`0.0.0.0`, `::`) nor multicast.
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
                    "other tasks cannot connect to this address",
                    "use the address of this task's network interface",
                );
            }
        },
    },
    // Warn if `ENTRYPOINT_REPLICATION_FACTOR` exceeds Qdrant's default replication factor: every new collection
    // would start under-replicated until the controller raises its factor.
    Rule {
        uses: &[vars::COPIES.name, vars::QDRANT_REPLICATION_FACTOR.name],
        check: |config, findings| {
            if let (Some(wanted), Some(factor)) = (
                config.min_replication_factor.enforced(),
                config.qdrant.replication_factor,
            ) && factor < wanted.min(config.cluster_size)
            {
                findings.warnings.push(format!(
                    "{}={factor} is below {} ({wanted}): new collections start with too few replicas \
                     until the leader adds more",
                    vars::QDRANT_REPLICATION_FACTOR.name,
                    vars::COPIES.name,
                ));
            }
        },
    },
    // `QDRANT__CLUSTER__ENABLED` must not be false.
    Rule {
        uses: &[vars::QDRANT_CLUSTER_ENABLED.name],
        check: |config, findings| {
            if !config.qdrant.cluster_enabled {
                findings.reject(
                    &vars::QDRANT_CLUSTER_ENABLED,
                    config,
                    "the entrypoint requires distributed mode, even for a single node",
                    "remove the variable",
                );
            }
        },
    },
    // `QDRANT__SERVICE__READ_ONLY_API_KEY` requires `QDRANT__SERVICE__API_KEY`.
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
                        "with only {} all writes are rejected and the cluster cannot form",
                        vars::QDRANT_READ_ONLY_KEY.name
                    ),
                    advice: "set a read-write key as well".to_owned(),
                });
            }
        },
    },
    // With TLS, either all or none of `QDRANT__TLS__CERT`, `QDRANT__TLS__KEY` and `QDRANT__TLS__CA_CERT` must be set.
    Rule {
        uses: &[
            vars::QDRANT_ENABLE_TLS.name,
            vars::QDRANT_P2P_TLS.name,
            vars::QDRANT_TLS_CERT.name,
            vars::QDRANT_TLS_KEY.name,
            vars::QDRANT_TLS_CA.name,
        ],
        check: |config, findings| {
            let files = config.qdrant.certificates.files();
            let given = files.iter().find(|(_, file)| file.is_some());
            let missing = files.iter().find(|(_, file)| file.is_none());
            if let (true, Some((given, _)), Some((missing, _))) =
                (config.uses_tls(), given, missing)
            {
                findings.errors.push(ConfigError::Missing {
                    variable: missing.name,
                    problem: format!("{} is set, and TLS needs all three files", given.name),
                    advice: "set all three, or none to use generated certificates".to_owned(),
                });
            }
        },
    },
];

impl Findings {
    /// Records an error about the effective value of `var`.
    fn reject(
        &mut self,
        var: &'static dyn ErasedVar,
        config: &Config,
        problem: impl Into<String>,
        advice: impl Into<String>,
    ) {
        let value = config
            .effective
            .iter()
            .find(|effective| effective.name == var.name());
        let file = value.and_then(|effective| effective.qdrant_config_file.as_deref());
        let value = value
            .and_then(|effective| effective.value.as_deref())
            .unwrap_or_default();
        let problem: String = problem.into();
        self.errors.push(ConfigError::Invalid {
            variable: var.name(),
            value: LogSafeText::quoted(value),
            problem: match file {
                Some(file) => format!("{problem} (in {file})"),
                None => problem,
            },
            advice: advice.into(),
        });
    }
}

//! `--template`: reads the service configuration from a CloudFormation template, so that a rehearsal can use the same
//! configuration.
//!
//! The container's environment is used unchanged, and unset variables keep the product's defaults instead of the
//! shortened timeouts of other rehearsals. Only references to stack resources are replaced (see [`PLACES`]).

pub(crate) mod resolve;
pub(crate) mod stack;
pub(crate) mod yaml;

use std::collections::BTreeMap;
use std::path::Path;
use std::time::Duration;

use anyhow::{Context, Result, bail, ensure};
use serde_json::Value;

use self::resolve::{Resolver, resource_of, text};
use self::stack::Stack;
use crate::ecs::Policy;
use crate::ecs::deployment::Percent;
use crate::ecs::health::{Ask, HealthCheck, HealthChecks};
use crate::ecs::rollback::Rollback;
use crate::scenario::Setup;

/// Variables that refer to a stack's resources or secrets. The rehearsal substitutes its own values.
pub(crate) const PLACES: [&str; 3] = [
    "ENTRYPOINT_DNS_NAME",
    "ENTRYPOINT_STORE",
    "QDRANT__SERVICE__API_KEY",
];
/// The ports that the template must use. They need no remapping, because each task has its own address.
const PORTS: [u64; 4] = [6333, 6334, 6335, 6336];
/// Factor by which the harness's timeouts are extended for a template's production settings.
pub(crate) const TIMEOUT_FACTOR: u32 = 8;

/// The service configuration in a template.
#[derive(Debug, Clone)]
pub(crate) struct Template {
    /// Desired task count.
    pub tasks: u16,
    /// The container's environment.
    pub environment: BTreeMap<String, String>,
    /// How ECS and the load balancer check a task.
    pub checks: HealthChecks,
    /// The container definition from the template's task definition.
    pub container: Value,
    /// The template's resources, for scenarios that update or delete the stack.
    pub stack: Stack,
    percent: Percent,
    rebalancing: bool,
    grace: Duration,
    stop: Duration,
    rollback: Rollback,
}

impl Template {
    /// Reads a template, with `given` overriding the parameter defaults.
    ///
    /// # Errors
    /// When the template cannot be read, or configures its service in a way that the simulator does not support.
    pub(crate) fn read(file: &Path, given: &[(String, String)]) -> Result<Self> {
        let read = || Self::parse(&std::fs::read_to_string(file)?, given);
        read().with_context(|| format!("--template {}", file.display()))
    }

    fn parse(template: &str, given: &[(String, String)]) -> Result<Self> {
        let resolver = Resolver::new(yaml::read(template)?, given)?;
        let service = resolver.properties("Service")?;
        let task = resolver.properties("TaskDefinition")?;
        let container = &with_secrets(&resolver, at(&task, "/ContainerDefinitions/0")?)?;
        let mut environment = BTreeMap::new();
        for variable in list(container, "/Environment").chain(list(container, "/Secrets")) {
            let value = variable.get("Value").or(variable.get("ValueFrom"));
            let value = value.and_then(text).context("a variable without a value")?;
            environment.insert(string(variable, "/Name")?, value);
        }
        // The container's `EntryPoint` may set further variables, as `NAME=VALUE` arguments of `env`.
        for argument in list(container, "/EntryPoint").filter_map(Value::as_str) {
            environment.extend(
                argument
                    .split_once('=')
                    .map(|(name, value)| (name.into(), value.into())),
            );
        }
        for place in PLACES {
            ensure!(
                environment.contains_key(place),
                "the container has no {place}"
            );
        }
        let ports = list(container, "/PortMappings").map(|port| number(port, "/ContainerPort"));
        let ports = ports.collect::<Result<Vec<_>>>()?;
        ensure!(
            ports == PORTS,
            "the container's ports are {ports:?} instead of {PORTS:?}"
        );
        let health = at(container, "/HealthCheck")?;
        let start = seconds(health, "/StartPeriod")?;
        let grace = match service.get("HealthCheckGracePeriodSeconds") {
            Some(_) => seconds(&service, "/HealthCheckGracePeriodSeconds")?,
            None => Duration::ZERO,
        };
        let (target, drain) = target(&resolver, &service)?;
        Ok(Self {
            tasks: match service.get("DesiredCount") {
                Some(_) => u16::try_from(number(&service, "/DesiredCount")?)?,
                // CloudFormation's default desired count.
                None => 1,
            },
            environment,
            container: container.clone(),
            checks: HealthChecks {
                target,
                container: HealthCheck {
                    ask: Ask::Run(command(health)?),
                    every: seconds(health, "/Interval")?,
                    timeout: seconds(health, "/Timeout")?,
                    healthy: 1,
                    unhealthy: u32::try_from(number(health, "/Retries")?)?,
                },
                drain,
            },
            percent: Percent {
                minimum: percent(&service, "MinimumHealthyPercent")?,
                maximum: percent(&service, "MaximumPercent")?,
            },
            rebalancing: string(&service, "/AvailabilityZoneRebalancing")? == "ENABLED",
            // Health check failures are ignored during both the grace period and the start period.
            grace: grace.max(start),
            stop: seconds(container, "/StopTimeout")?,
            rollback: rollback(&resolver, &service)?,
            stack: Stack(resolver),
        })
    }

    /// Whether the test case uses the same minimum healthy percent and maximum percent as the template.
    pub(crate) fn deploys_as(&self, setup: &Setup) -> bool {
        self.percent == setup.policy.percent
    }

    /// Replaces a scenario case's settings with the template's. The faults that the case injects are unchanged.
    pub(crate) fn apply(&self, setup: &mut Setup) {
        setup.policy = Policy {
            percent: self.percent,
            rebalancing: self.rebalancing,
            grace: self.grace,
            stop: self.stop,
            rollback: self.rollback,
            ..setup.policy
        };
        setup.env.clear();
        // Backups are on in the templates, and any fault can interrupt one.
        let interrupted = ["set.given_up", "set.part_failed", "set.not_taken"];
        setup.allowed.events.extend(interrupted);
        let store = self.environment.get("ENTRYPOINT_STORE");
        setup.bucket = store.is_some_and(|store| store.starts_with("s3://"));
        setup.longest *= TIMEOUT_FACTOR;
    }
}

/// The container definition, with a `Value` for each secret that is not in [`PLACES`].
fn with_secrets(resolver: &Resolver, container: &Value) -> Result<Value> {
    let mut container = container.clone();
    let secrets = container.get_mut("Secrets").and_then(Value::as_array_mut);
    for secret in secrets.into_iter().flatten() {
        if !PLACES.contains(&string(secret, "/Name")?.as_str()) {
            let value = string(
                &resolver.properties(resource_of(&string(secret, "/ValueFrom")?))?,
                "/SecretString",
            )?;
            let fields = secret
                .as_object_mut()
                .context("a secret is not a mapping")?;
            fields.insert("Value".into(), value.into());
        }
    }
    Ok(container)
}

/// Reads the rollback triggers. Of the deployment alarms, only the unhealthy targets alarm is modeled.
fn rollback(resolver: &Resolver, service: &Value) -> Result<Rollback> {
    let breaker = "/DeploymentConfiguration/DeploymentCircuitBreaker/ThresholdConfiguration/Value";
    let mut unready = None;
    for name in list(service, "/DeploymentConfiguration/Alarms/AlarmNames").filter_map(text) {
        let alarm = resolver.properties(&name)?;
        let targets = list(&alarm, "/Metrics").find(|metric| {
            string(metric, "/MetricStat/Metric/MetricName")
                .is_ok_and(|name| name == "UnHealthyHostCount")
        });
        if let Some(metric) = targets {
            // An "M out of N" alarm fires after M periods.
            let breaching = match alarm.get("DatapointsToAlarm") {
                Some(_) => "/DatapointsToAlarm",
                None => "/EvaluationPeriods",
            };
            let periods = u32::try_from(number(&alarm, breaching)?)?;
            unready = Some(seconds(metric, "/MetricStat/Period")? * periods);
        }
    }
    Ok(Rollback {
        failures: Some(usize::try_from(number(service, breaker)?)?),
        unready,
    })
}

/// The target group health check, if there is a load balancer, and the deregistration delay.
fn target(resolver: &Resolver, service: &Value) -> Result<(Option<HealthCheck>, Duration)> {
    let mut found: Option<HealthCheck> = None;
    let mut drain = Duration::ZERO;
    for balancer in list(service, "/LoadBalancers") {
        let name = string(balancer, "/TargetGroupArn")?;
        let group = resolver.properties(&name)?;
        ensure!(
            group.get("ProtocolVersion").is_none(),
            "{name}: gRPC targets are not rehearsed"
        );
        let check = HealthCheck {
            ask: Ask::Get {
                port: u16::try_from(number(&group, "/HealthCheckPort")?)?,
                path: string(&group, "/HealthCheckPath")?,
            },
            every: seconds(&group, "/HealthCheckIntervalSeconds")?,
            timeout: seconds(&group, "/HealthCheckTimeoutSeconds")?,
            healthy: u32::try_from(number(&group, "/HealthyThresholdCount")?)?,
            unhealthy: u32::try_from(number(&group, "/UnhealthyThresholdCount")?)?,
        };
        if found.as_ref().is_some_and(|other| *other != check) {
            bail!("{name} has a different health check from the other target groups");
        }
        found = Some(check);
        let delay = list(&group, "/TargetGroupAttributes").find(|one| {
            one.get("Key").and_then(Value::as_str) == Some("deregistration_delay.timeout_seconds")
        });
        let delay = delay.with_context(|| format!("{name} has no deregistration delay"))?;
        drain = drain.max(seconds(delay, "/Value")?);
    }
    Ok((found, drain))
}

/// The entrypoint arguments of the container health check.
fn command(health: &Value) -> Result<Vec<String>> {
    let words: Vec<String> = list(health, "/Command").filter_map(text).collect();
    match words.as_slice() {
        [kind, program, arguments @ ..] if kind == "CMD" && program == "/qdrant/entrypoint" => {
            Ok(arguments.to_vec())
        }
        other => bail!("the container check is {other:?}, expected CMD /qdrant/entrypoint …"),
    }
}

fn percent(service: &Value, name: &str) -> Result<usize> {
    Ok(usize::try_from(number(
        service,
        &format!("/DeploymentConfiguration/{name}"),
    )?)?)
}

fn at<'v>(value: &'v Value, path: &str) -> Result<&'v Value> {
    value
        .pointer(path)
        .with_context(|| format!("{path} is missing"))
}

fn list<'v>(value: &'v Value, path: &str) -> impl Iterator<Item = &'v Value> + use<'v> {
    value
        .pointer(path)
        .and_then(Value::as_array)
        .into_iter()
        .flatten()
}

fn string(value: &Value, path: &str) -> Result<String> {
    text(at(value, path)?).with_context(|| format!("{path} is not a string"))
}

fn number(value: &Value, path: &str) -> Result<u64> {
    let found = string(value, path)?;
    found
        .parse()
        .with_context(|| format!("{path} is {found}, expected a number"))
}

fn seconds(value: &Value, path: &str) -> Result<Duration> {
    number(value, path).map(Duration::from_secs)
}

#[cfg(test)]
mod tests {
    use super::*;

    const CLUSTER: &str = include_str!("../../../../deploy/cluster-full.yaml");
    const SINGLE: &str = include_str!("../../../../deploy/single.yaml");

    #[test]
    fn a_cluster_starts_new_tasks_before_stopping_old_ones() {
        for tasks in [
            "3", "5", "6", "7", "9", "12", "15", "18", "21", "24", "27", "30",
        ] {
            let template = Template::parse(CLUSTER, &[("Tasks".into(), tasks.into())]).unwrap();
            assert_eq!(template.tasks.to_string(), tasks);
            assert_eq!(template.environment["ENTRYPOINT_CLUSTER_SIZE"], tasks);
            let tasks = usize::from(template.tasks);
            let ceiling = tasks * template.percent.maximum / 100;
            assert_eq!((template.percent.minimum, ceiling), (100, tasks + 1));
        }
    }

    #[test]
    fn a_bad_image_is_rolled_back_in_minutes_and_no_health_check_ends_a_task() {
        let template = Template::parse(CLUSTER, &[]).unwrap();
        assert!(template.rollback.unready.unwrap() <= Duration::from_secs(10 * 60));
        assert!(template.rollback.failures.unwrap() <= 5);
        assert_eq!(template.grace.as_secs(), u64::try_from(i32::MAX).unwrap());
    }

    #[test]
    fn further_variables_override_those_of_the_template() {
        let given = (
            "Variables".into(),
            "ENTRYPOINT_BACKUP_INTERVAL=1h QDRANT__A=b=c".into(),
        );
        let environment = Template::parse(CLUSTER, &[given]).unwrap().environment;
        assert_eq!(environment["ENTRYPOINT_BACKUP_INTERVAL"], "1h");
        assert_eq!(environment["QDRANT__A"], "b=c");
    }

    #[test]
    fn the_entrypoint_knows_when_ecs_kills_it() {
        for template in [CLUSTER, SINGLE] {
            let template = Template::parse(template, &[]).unwrap();
            let told = &template.environment["ENTRYPOINT_STOP_TIMEOUT"];
            assert_eq!(humantime::parse_duration(told).unwrap(), template.stop);
        }
    }

    #[test]
    fn only_a_cluster_has_a_load_balancer() {
        let cluster = Template::parse(CLUSTER, &[]).unwrap();
        let ready = Ask::Get {
            port: 6336,
            path: "/readyz".into(),
        };
        assert_eq!(cluster.checks.target.map(|check| check.ask), Some(ready));
        let single = Template::parse(SINGLE, &[]).unwrap();
        assert_eq!((single.tasks, single.checks.target), (1, None));
        assert_eq!(single.checks.container.ask, Ask::Run(vec!["health".into()]));
    }

    #[test]
    fn unsupported_templates_are_rejected() {
        let refused = |old: &str, new: &str| {
            let changed = CLUSTER.replace(old, new);
            assert_ne!(changed, CLUSTER);
            format!("{:#}", Template::parse(&changed, &[]).unwrap_err())
        };
        assert!(refused("- ContainerPort: 6336", "- ContainerPort: 6337").contains("ports"));
        assert!(refused("[CMD, /qdrant/entrypoint, health]", "[CMD, curl]").contains("curl"));
        let grpc = Template::parse(CLUSTER, &[("Grpc".into(), "on".into())]).unwrap_err();
        assert!(format!("{grpc:#}").contains("gRPC"), "{grpc:#}");
    }
}

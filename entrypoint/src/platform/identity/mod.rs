//! Determines this task's identity: ID, address, zone, revision and service.
//!
//! The source is the ECS task metadata or, outside ECS, the network interfaces and host name. `ENTRYPOINT_*` variables
//! override both. Incomplete metadata is retried until a deadline, and an address that is not local is rejected. The
//! address is never guessed, because peers would record it permanently.

mod fetch_metadata;
pub(crate) mod interface;
mod metadata;

use std::{net::IpAddr, time::Duration};

use qdrant_api::wire::Wire;

use crate::config::{Config, SafeName};
use crate::platform::discovery::Resolver;

pub(crate) use self::interface::{Interface, InterfaceError};
pub(crate) use crate::platform::identity::metadata::{MetadataError, TaskMetadata};

/// The service name to use if neither the configuration nor the metadata has one.
const DEFAULT_SERVICE: &str = "qdrant";

const DNS_RETRY_INTERVAL: Duration = Duration::from_secs(1);

/// This task's identity, which is fixed for the life of the process.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Identity {
    /// Task id: the last part of the task's ARN, or the host name. Safe as a file name.
    pub task: String,
    /// The address at which other tasks reach this one.
    pub address: IpAddr,
    /// Availability Zone, such as `eu-central-1a`.
    pub zone: Option<String>,
    /// The task definition as `family:revision`.
    pub revision: Option<String>,
    /// When ECS created the task, in Unix milliseconds by ECS's clock.
    pub created_at_unix_ms: Option<u64>,
    /// The service name that identifies the cluster. It comes from the configuration, from ECS or from the default, in
    /// that order.
    pub service: String,
    /// The actual ECS service name, ignoring overrides. `None` if the task is not part of a service.
    pub ecs_service: Option<String>,
    /// ARN of the task; `None` outside ECS.
    pub task_arn: Option<String>,
    /// ARN (on Fargate) or name of the ECS cluster; `None` outside ECS.
    pub ecs_cluster: Option<String>,
    /// How `address` was determined.
    pub address_source: AddressSource,
}

/// How this task's IP address was determined.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum AddressSource {
    /// ECS task metadata.
    Metadata,
    /// `ENTRYPOINT_ADDRESS`.
    Environment,
    /// The address of the only network interface.
    Interface,
    /// The local address that appears in the service's DNS records, if there are several interfaces.
    Dns,
}

/// Why the task's identity cannot be determined. Every variant prints as one line that says what to do.
#[derive(Debug, thiserror::Error)]
pub(crate) enum IdentityError {
    /// The metadata endpoint returned no usable response before the deadline.
    #[error(
        "no usable task metadata from {url} after {tries} attempts: {last}; let ECS replace the task, \
         or outside ECS unset ECS_CONTAINER_METADATA_URI_V4"
    )]
    Metadata {
        url: String,
        tries: u32,
        /// The error from the last attempt.
        last: MetadataError,
    },
    #[error(transparent)]
    Interface(#[from] InterfaceError),
}

/// The machine's interfaces and host name, passed as a value so that tests do not depend on the real machine.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct HostNetworkInfo {
    /// Every network interface that is up, once for each of its addresses.
    pub interfaces: Vec<Interface>,
    /// The host name, if it is a valid task ID.
    pub hostname: Option<SafeName>,
}

impl HostNetworkInfo {
    pub(crate) fn observe() -> Result<Self, InterfaceError> {
        Ok(Self {
            interfaces: interface::list()?,
            hostname: interface::hostname(),
        })
    }
}

/// Determines this task's identity, retrying incomplete metadata for up to `limit`.
///
/// The metadata endpoint has a link-local address, so `http` must bypass any proxy.
pub(crate) async fn discover(
    config: &Config,
    http: &Wire,
    limit: Duration,
) -> Result<Identity, IdentityError> {
    match &config.aws.metadata_uri {
        // List the interfaces on every attempt, because the task's interface may come up late.
        Some(uri) => {
            crate::platform::identity::fetch_metadata::fetch_until_usable(
                http,
                uri,
                limit,
                |answer| from_metadata(config, answer, &HostNetworkInfo::observe()?),
            )
            .await
        }
        None => {
            let machine = HostNetworkInfo::observe()?;
            match from_machine(config, &machine) {
                Err(IdentityError::Interface(
                    several @ InterfaceError::SeveralAddresses { .. },
                )) => {
                    let address = listed_address(config, &machine, limit).await;
                    let address = address.ok_or(IdentityError::Interface(several))?;
                    Ok(of_machine(config, &machine, address, AddressSource::Dns))
                }
                known => known,
            }
        }
    }
}

/// Finds the local address that appears in the service's DNS records. In a container with several networks, this
/// selects the one that the tasks share. Retries for up to `limit`, because registration may be delayed.
async fn listed_address(
    config: &Config,
    machine: &HostNetworkInfo,
    limit: Duration,
) -> Option<IpAddr> {
    let resolver = Resolver::from_config(config).ok()??;
    let began = tokio::time::Instant::now();
    loop {
        let answer = resolver.lookup().await;
        let found = interface::sole_address_in_dns(&machine.interfaces, answer.addresses());
        if found.is_some() || began.elapsed() >= limit {
            return found;
        }
        tokio::time::sleep(DNS_RETRY_INTERVAL).await;
    }
}

/// Builds the identity from task metadata, checking that its address is local to `machine`.
pub(crate) fn from_metadata(
    config: &Config,
    metadata: &TaskMetadata,
    machine: &HostNetworkInfo,
) -> Result<Identity, MetadataError> {
    let (address, address_source) = match config.address {
        Some(address) => (address, AddressSource::Environment),
        None => (own_address(metadata, machine)?, AddressSource::Metadata),
    };
    let task = match &config.task_id {
        Some(task) => task.clone(),
        None => metadata.task_id()?,
    };
    let service = config.service.as_ref().or(metadata.service.as_ref());
    Ok(Identity {
        task: task.to_string(),
        address,
        zone: config
            .zone
            .as_ref()
            .or(metadata.zone.as_ref())
            .map(|zone| zone.as_str().to_owned()),
        revision: match &config.revision {
            Some(revision) => Some(revision.as_str().to_owned()),
            None => metadata.revision(),
        },
        created_at_unix_ms: metadata.created_at_unix_ms(),
        service: service.map_or(DEFAULT_SERVICE, SafeName::as_str).to_owned(),
        ecs_service: metadata.service.as_ref().map(SafeName::to_string),
        task_arn: metadata.task_arn.clone(),
        ecs_cluster: metadata.cluster.clone(),
        address_source,
    })
}

/// The identity of a process that runs outside ECS.
pub(crate) fn from_machine(
    config: &Config,
    machine: &HostNetworkInfo,
) -> Result<Identity, IdentityError> {
    let (address, source) = match config.address {
        Some(address) => (address, AddressSource::Environment),
        None => (
            interface::sole_routable_address(&machine.interfaces)?,
            AddressSource::Interface,
        ),
    };
    Ok(of_machine(config, machine, address, source))
}

fn of_machine(
    config: &Config,
    machine: &HostNetworkInfo,
    address: IpAddr,
    address_source: AddressSource,
) -> Identity {
    let task = config
        .task_id
        .as_ref()
        .or(machine.hostname.as_ref())
        .map_or_else(
            || format!("task-{}", uuid::Uuid::new_v4().simple()),
            SafeName::to_string,
        );
    Identity {
        task,
        address,
        zone: config.zone.as_ref().map(|zone| zone.as_str().to_owned()),
        revision: config
            .revision
            .as_ref()
            .map(|revision| revision.as_str().to_owned()),
        created_at_unix_ms: None,
        service: config
            .service
            .as_ref()
            .map_or(DEFAULT_SERVICE, SafeName::as_str)
            .to_owned(),
        ecs_service: None,
        task_arn: None,
        ecs_cluster: None,
        address_source,
    }
}

/// The first of the task's addresses that is local to this machine, preferring IPv4.
fn own_address(
    metadata: &TaskMetadata,
    machine: &HostNetworkInfo,
) -> Result<IpAddr, MetadataError> {
    let addresses = metadata.own_addresses()?;
    addresses
        .iter()
        .find(|address| interface::is_local_address(&machine.interfaces, **address))
        .copied()
        .ok_or(MetadataError::AddressNotLocal { addresses })
}

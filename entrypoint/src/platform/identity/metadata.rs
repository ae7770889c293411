//! Parses ECS task metadata v4. AWS adds fields over time but never removes any (ECS Developer Guide, "task metadata
//! endpoint version 4 for Fargate").

use std::net::IpAddr;

use jiff::Timestamp;
use serde::Deserialize;

use crate::config::{AsciiWord, SafeName};
use crate::platform::identity::interface::InterfaceError;

/// The task metadata fields that the entrypoint uses. They are optional because early responses are incomplete.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct TaskMetadata {
    pub task_arn: Option<String>,
    /// ARN (on Fargate) or name of the ECS cluster.
    pub cluster: Option<String>,
    /// Name of the ECS service.
    pub service: Option<SafeName>,
    /// Family of the task definition.
    pub family: Option<AsciiWord>,
    /// Revision of the task definition.
    pub revision_number: Option<AsciiWord>,
    /// Availability Zone.
    pub zone: Option<AsciiWord>,
    /// When the task started pulling its images. `None` if the field is missing or not a valid timestamp.
    pub image_pull_started_at: Option<Timestamp>,
    /// All containers, including those that ECS adds.
    pub containers: Vec<ContainerMetadata>,
    /// The `DockerId` of this process's container. Fetched only if the containers have different addresses.
    pub own_docker_id: Option<String>,
}

/// One container of a task.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct ContainerMetadata {
    /// The container's ID, which is unique within the task.
    pub docker_id: Option<String>,
    /// Whether the container comes from the task definition (`Type` is `NORMAL`) rather than being added by ECS.
    pub is_from_task_definition: bool,
    pub created: Option<Timestamp>,
    /// The container's addresses, IPv4 first, excluding link-local ones.
    pub addresses: Vec<IpAddr>,
}

/// Why a response from the metadata endpoint is unusable.
#[derive(Debug, thiserror::Error)]
pub(crate) enum MetadataError {
    #[error("the request failed ({0})")]
    Request(String),
    #[error("the endpoint returned HTTP {0}")]
    HttpStatus(u16),
    #[error("the response is longer than {limit} bytes")]
    TooLarge { limit: usize },
    #[error("the response is truncated (JSON ends at line {line} column {column})")]
    Truncated { line: usize, column: usize },
    #[error("the response is not JSON (line {line} column {column})")]
    NotJson { line: usize, column: usize },
    /// The response is valid JSON but has an unexpected structure or value.
    #[error("the response is not valid task metadata v4: {what}")]
    UnexpectedStructure { what: String },
    /// A field that appears once the task is running is still missing.
    #[error("the response has no {what} yet")]
    Incomplete { what: &'static str },
    #[error("no local network interface has the address in the task metadata ({})", list(.addresses))]
    AddressNotLocal { addresses: Vec<IpAddr> },
    /// The local interfaces could not be listed, so the address could not be checked.
    #[error(transparent)]
    InterfaceListingFailed(#[from] InterfaceError),
}

impl MetadataError {
    /// Whether a retry may succeed. While a task starts, responses are incomplete and may list another container's
    /// address before ours. An invalid structure is permanent.
    pub(crate) fn is_transient(&self) -> bool {
        match self {
            Self::Request(_)
            | Self::HttpStatus(_)
            | Self::Truncated { .. }
            | Self::NotJson { .. }
            | Self::Incomplete { .. }
            | Self::AddressNotLocal { .. }
            | Self::InterfaceListingFailed(_) => true,
            Self::TooLarge { .. } | Self::UnexpectedStructure { .. } => false,
        }
    }
}

fn list(addresses: &[IpAddr]) -> String {
    addresses
        .iter()
        .map(IpAddr::to_string)
        .collect::<Vec<_>>()
        .join(", ")
}

impl TaskMetadata {
    /// The task ID, which is the last path segment of the task ARN.
    pub(crate) fn task_id(&self) -> Result<SafeName, MetadataError> {
        let arn = self
            .task_arn
            .as_deref()
            .ok_or(MetadataError::Incomplete { what: "TaskARN" })?;
        let (_, resource) = arn
            .split_once(":task/")
            .ok_or_else(|| shape("TaskARN", arn))?;
        let id = resource.rsplit('/').next().and_then(SafeName::new);
        id.filter(|_| arn.starts_with("arn:"))
            .ok_or_else(|| shape("TaskARN", arn))
    }

    /// The task definition as `family:revision`, when both are known.
    pub(crate) fn revision(&self) -> Option<String> {
        let (family, number) = (self.family.as_ref()?, self.revision_number.as_ref()?);
        Some(format!("{}:{}", family.as_str(), number.as_str()))
    }

    /// Whether the task's containers have different addresses, in which case this container must be identified by ID.
    pub(crate) fn container_addresses_differ(&self) -> bool {
        let mut addressed = self.addressed();
        let first = addressed.next();
        addressed.any(|other| Some(&other.addresses) != first.map(|first| &first.addresses))
    }

    /// The container's creation time, or else the start of the image pull, in Unix milliseconds. It is used to order
    /// tasks by age. Both timestamps come from ECS's clock.
    pub(crate) fn created_at_unix_ms(&self) -> Option<u64> {
        let own = self.own().and_then(|own| own.created);
        let created = own.or(self.image_pull_started_at)?;
        u64::try_from(created.as_millisecond()).ok()
    }

    /// The addresses of this process's container. If all containers have the same addresses, as in `awsvpc` network
    /// mode, any container's entry is used.
    pub(crate) fn own_addresses(&self) -> Result<Vec<IpAddr>, MetadataError> {
        let own = self.own().ok_or(MetadataError::Incomplete {
            what: "address for this container",
        })?;
        Ok(own.addresses.clone())
    }

    fn own(&self) -> Option<&ContainerMetadata> {
        match &self.own_docker_id {
            Some(id) => self
                .addressed()
                .find(|other| other.docker_id.as_ref() == Some(id)),
            None if self.container_addresses_differ() => None,
            None => self.addressed().next(),
        }
    }

    /// The containers from the task definition that have an address. ECS inserts its own containers, such as the
    /// supervisor that mounts EFS, at any position in the list.
    fn addressed(&self) -> impl Iterator<Item = &ContainerMetadata> {
        self.containers
            .iter()
            .filter(|one| one.is_from_task_definition && !one.addresses.is_empty())
    }
}

/// Parses the response from `/task`.
pub(crate) fn parse_task_metadata(body: &[u8]) -> Result<TaskMetadata, MetadataError> {
    let raw: RawTask = parse(body)?;
    let containers: Result<_, _> = raw
        .containers
        .unwrap_or_default()
        .into_iter()
        .map(RawContainer::read)
        .collect();
    Ok(TaskMetadata {
        task_arn: present(raw.task_arn),
        cluster: present(raw.cluster),
        service: checked("ServiceName", raw.service_name, SafeName::new)?,
        family: checked("Family", raw.family, AsciiWord::new)?,
        revision_number: checked("Revision", raw.revision, AsciiWord::new)?,
        zone: checked("AvailabilityZone", raw.availability_zone, AsciiWord::new)?,
        image_pull_started_at: time(raw.pull_started_at.as_deref()),
        containers: containers?,
        own_docker_id: None,
    })
}

/// Extracts the `DockerId` from the response of the base URI, which describes the calling container.
pub(crate) fn parse_own_docker_id(body: &[u8]) -> Result<String, MetadataError> {
    let raw: RawContainer = parse(body)?;
    present(raw.docker_id).ok_or(MetadataError::Incomplete { what: "DockerId" })
}

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct RawTask {
    #[serde(rename = "TaskARN")]
    task_arn: Option<String>,
    cluster: Option<String>,
    service_name: Option<String>,
    family: Option<String>,
    revision: Option<String>,
    availability_zone: Option<String>,
    pull_started_at: Option<String>,
    containers: Option<Vec<RawContainer>>,
}

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct RawContainer {
    docker_id: Option<String>,
    r#type: Option<String>,
    created_at: Option<String>,
    networks: Option<Vec<RawNetwork>>,
}

#[derive(Deserialize)]
struct RawNetwork {
    #[serde(rename = "IPv4Addresses")]
    ipv4: Option<Vec<String>>,
    #[serde(rename = "IPv6Addresses")]
    ipv6: Option<Vec<String>>,
}

impl RawContainer {
    fn read(self) -> Result<ContainerMetadata, MetadataError> {
        let mut addresses = Vec::new();
        for network in self.networks.unwrap_or_default() {
            let texts = [network.ipv4, network.ipv6].into_iter().flatten().flatten();
            for text in texts.filter(|text| !text.is_empty()) {
                let address: IpAddr = text.parse().map_err(|_| shape("address", &text))?;
                if !is_unusable(address) {
                    addresses.push(address);
                }
            }
        }
        // The sort is stable, so addresses of the same family stay in interface order.
        addresses.sort_by_key(IpAddr::is_ipv6);
        let is_from_task_definition = self.r#type.as_deref() == Some("NORMAL");
        Ok(ContainerMetadata {
            docker_id: present(self.docker_id),
            is_from_task_definition,
            created: time(self.created_at.as_deref()),
            addresses,
        })
    }
}

/// Whether other machines cannot reach us at this address. Loopback is allowed, because clusters on a single machine
/// use it.
fn is_unusable(address: IpAddr) -> bool {
    let link_local = match address {
        IpAddr::V4(address) => address.is_link_local() || address.is_broadcast(),
        IpAddr::V6(address) => address.is_unicast_link_local(),
    };
    link_local || address.is_unspecified() || address.is_multicast()
}

fn parse<'a, T: Deserialize<'a>>(body: &'a [u8]) -> Result<T, MetadataError> {
    use serde_json::error::Category;

    serde_json::from_slice(body).map_err(|error| {
        let (line, column) = (error.line(), error.column());
        match error.classify() {
            Category::Eof => MetadataError::Truncated { line, column },
            Category::Syntax | Category::Io => MetadataError::NotJson { line, column },
            // serde's message quotes the offending value, which may contain line breaks.
            Category::Data => MetadataError::UnexpectedStructure {
                what: one_line(&error.to_string()),
            },
        }
    })
}

/// Treats an invalid timestamp as absent, because it is no reason to fail startup.
fn time(text: Option<&str>) -> Option<Timestamp> {
    text?.parse().ok()
}

fn present(text: Option<String>) -> Option<String> {
    text.filter(|text| !text.is_empty())
}

fn checked<T>(
    field: &str,
    text: Option<String>,
    read: fn(&str) -> Option<T>,
) -> Result<Option<T>, MetadataError> {
    present(text)
        .map(|text| read(&text).ok_or_else(|| shape(field, &text)))
        .transpose()
}

fn shape(field: &str, value: &str) -> MetadataError {
    MetadataError::UnexpectedStructure {
        what: format!("{field} is \"{}\"", one_line(value)),
    }
}

/// Escapes and truncates untrusted text for a one-line message.
fn one_line(text: &str) -> String {
    crate::config::LogSafeText::new(text).as_str().to_owned()
}

#[cfg(test)]
#[path = "metadata_tests.rs"]
pub(crate) mod tests;

//! The result of a DNS lookup, and how the resolver library's errors map to it.

use std::collections::BTreeSet;
use std::fmt;
use std::net::IpAddr;

use hickory_resolver::net::{DnsError, NetError};
use hickory_resolver::proto::op::ResponseCode;

/// The result of one DNS lookup. Failures are variants rather than errors, because each supports a different
/// conclusion.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum DnsAnswer {
    /// The name's addresses, sorted and deduplicated. Cloud Map returns an arbitrary subset of at most 8 registered
    /// instances (`MULTIVALUE` routing; see `DnsConfig` in the Cloud Map API).
    Addresses(Vec<IpAddr>),
    /// An incomplete answer, because an SRV target could not be resolved. The listed addresses are usable, but an
    /// address's absence proves nothing.
    Partial {
        /// The resolved addresses, sorted and deduplicated. May be empty.
        addresses: Vec<IpAddr>,
        /// Which targets are missing, and why.
        why: String,
    },
    /// The name does not exist.
    NxDomain,
    /// The name exists and has no address (NODATA).
    NoRecords,
    /// The server failed (SERVFAIL).
    ServFail,
    /// The server refused the query (REFUSED).
    Refused,
    Timeout,
    /// The server is unreachable, for the given reason.
    Unreachable(String),
    /// Any other unusable response, with a description.
    Other(String),
}

impl DnsAnswer {
    /// Whether this is a complete answer. Only a complete answer with fewer than 8 addresses can prove that a task is
    /// absent.
    pub fn is_complete(&self) -> bool {
        matches!(self, Self::Addresses(_) | Self::NxDomain | Self::NoRecords)
    }

    /// The addresses in a complete or partial answer. Empty for all other results.
    pub fn addresses(&self) -> &[IpAddr] {
        match self {
            Self::Addresses(addresses) | Self::Partial { addresses, .. } => addresses,
            _ => &[],
        }
    }

    /// Builds an answer from `addresses`, converting IPv4-mapped IPv6 addresses to IPv4. Returns `NoRecords` if empty.
    pub(super) fn from_addresses(addresses: impl IntoIterator<Item = IpAddr>) -> Self {
        let set: BTreeSet<IpAddr> = addresses.into_iter().map(|ip| ip.to_canonical()).collect();
        if set.is_empty() {
            Self::NoRecords
        } else {
            Self::Addresses(set.into_iter().collect())
        }
    }

    /// Maps an error from the resolver library.
    pub(super) fn from_error(error: &NetError) -> Self {
        match error {
            NetError::Timeout => Self::Timeout,
            NetError::NoConnections => Self::Unreachable("no connection to the server".into()),
            NetError::Io(error) => match error.kind() {
                std::io::ErrorKind::TimedOut => Self::Timeout,
                _ => Self::Unreachable(error.to_string()),
            },
            NetError::Dns(DnsError::ResponseCode(ResponseCode::ServFail)) => Self::ServFail,
            NetError::Dns(DnsError::ResponseCode(ResponseCode::Refused)) => Self::Refused,
            NetError::Dns(DnsError::NoRecordsFound(none)) => match none.response_code {
                ResponseCode::NXDomain => Self::NxDomain,
                // A referral only points to other servers and does not mean that the name has no records.
                ResponseCode::NoError if none.ns.is_some() && none.soa.is_none() => {
                    Self::Other("the server returned a referral to other name servers".into())
                }
                ResponseCode::NoError => Self::NoRecords,
                ResponseCode::ServFail => Self::ServFail,
                ResponseCode::Refused => Self::Refused,
                code => Self::Other(format!("response code {code}")),
            },
            other => Self::Other(other.to_string()),
        }
    }

    /// Merges the answers for several SRV targets into one answer for the service.
    pub(super) fn merge_srv_targets(targets: Vec<(String, DnsAnswer)>) -> Self {
        let mut addresses = Vec::new();
        let mut missing = Vec::new();
        for (target, answer) in targets {
            match answer {
                Self::Addresses(found) => addresses.extend(found),
                // NXDOMAIN and NODATA also count as missing targets: the SRV record shows that a task is registered,
                // but a concurrent deregistration or negative caching hides its address.
                answer => missing.push((target, answer)),
            }
        }
        if missing.is_empty() {
            return Self::from_addresses(addresses);
        }
        if addresses.is_empty()
            && let Some((_, first)) = missing.first()
            && !first.is_complete()
            && missing.iter().all(|(_, answer)| answer == first)
        {
            return first.clone();
        }
        let why = missing
            .iter()
            .map(|(target, answer)| format!("SRV target {target}: {answer}"))
            .collect::<Vec<_>>()
            .join("; ");
        let addresses = match Self::from_addresses(addresses) {
            Self::Addresses(addresses) => addresses,
            _ => Vec::new(),
        };
        Self::Partial { addresses, why }
    }

    /// Removes and returns the addresses that cannot belong to a task. If none remain, the answer becomes unusable
    /// rather than empty, because an invalid record does not prove that the service has no tasks.
    pub(super) fn split_off_non_unicast(self) -> (Self, BTreeSet<IpAddr>) {
        let (answer, impossible) = match self {
            Self::Addresses(addresses) => {
                let (bad, good): (BTreeSet<_>, Vec<_>) = split(addresses);
                let answer = if good.is_empty() {
                    Self::Other(format!(
                        "the response contains only non-unicast addresses: {}",
                        format_addresses(&bad)
                    ))
                } else {
                    Self::Addresses(good)
                };
                (answer, bad)
            }
            Self::Partial { addresses, why } => {
                let (bad, good): (BTreeSet<_>, Vec<_>) = split(addresses);
                (
                    Self::Partial {
                        addresses: good,
                        why,
                    },
                    bad,
                )
            }
            other => (other, BTreeSet::new()),
        };
        (answer, impossible)
    }
}

fn split(addresses: Vec<IpAddr>) -> (BTreeSet<IpAddr>, Vec<IpAddr>) {
    let (bad, good): (Vec<_>, Vec<_>) = addresses.into_iter().partition(|ip| impossible(*ip));
    (bad.into_iter().collect(), good)
}

/// Whether the address is unspecified, multicast or broadcast, and so cannot belong to a task.
fn impossible(ip: IpAddr) -> bool {
    ip.is_unspecified() || ip.is_multicast() || matches!(ip, IpAddr::V4(v4) if v4.is_broadcast())
}

/// Formats addresses as a comma-separated list for messages.
pub(super) fn format_addresses<'a>(addresses: impl IntoIterator<Item = &'a IpAddr>) -> String {
    addresses
        .into_iter()
        .map(ToString::to_string)
        .collect::<Vec<_>>()
        .join(", ")
}

impl fmt::Display for DnsAnswer {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Addresses(addresses) => write!(f, "{}", format_addresses(addresses)),
            Self::Partial { addresses, why } if addresses.is_empty() => {
                write!(f, "incomplete: {why}")
            }
            Self::Partial { addresses, why } => {
                write!(f, "{} (incomplete: {why})", format_addresses(addresses))
            }
            Self::NxDomain => f.write_str("the name does not exist (NXDOMAIN)"),
            Self::NoRecords => f.write_str("the name has no address records"),
            Self::ServFail => f.write_str("the DNS server failed (SERVFAIL)"),
            Self::Refused => f.write_str("the DNS server refused the query (REFUSED)"),
            Self::Timeout => f.write_str("the DNS query timed out"),
            Self::Unreachable(why) => write!(f, "the DNS server is unreachable: {why}"),
            Self::Other(what) => write!(f, "unusable DNS answer: {what}"),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn ips(list: &[&str]) -> Vec<IpAddr> {
        list.iter().map(|ip| ip.parse().unwrap()).collect()
    }

    #[test]
    fn addresses_are_sorted_deduplicated_and_canonical() {
        assert_eq!(
            DnsAnswer::from_addresses(ips(&["10.0.0.9", "::ffff:10.0.0.2", "10.0.0.2", "fd00::1"])),
            DnsAnswer::Addresses(ips(&["10.0.0.2", "10.0.0.9", "fd00::1"]))
        );
        assert_eq!(DnsAnswer::from_addresses([]), DnsAnswer::NoRecords);
    }

    #[test]
    fn only_complete_answers_count_as_arrived() {
        assert!(DnsAnswer::NxDomain.is_complete());
        assert!(DnsAnswer::NoRecords.is_complete());
        assert!(DnsAnswer::Addresses(ips(&["10.0.0.1"])).is_complete());
        for answer in [
            DnsAnswer::ServFail,
            DnsAnswer::Refused,
            DnsAnswer::Timeout,
            DnsAnswer::Unreachable(String::new()),
            DnsAnswer::Other(String::new()),
            DnsAnswer::Partial {
                addresses: ips(&["10.0.0.1"]),
                why: String::new(),
            },
        ] {
            assert!(!answer.is_complete(), "{answer:?}");
        }
    }

    #[test]
    fn non_unicast_addresses_are_removed_and_returned() {
        let (answer, bad) = DnsAnswer::from_addresses(ips(&[
            "0.0.0.0",
            "255.255.255.255",
            "224.0.0.1",
            "::",
            "ff02::1",
            "10.0.0.1",
        ]))
        .split_off_non_unicast();
        assert_eq!(answer, DnsAnswer::Addresses(ips(&["10.0.0.1"])));
        assert_eq!(bad.len(), 5);

        let (answer, bad) = DnsAnswer::from_addresses(ips(&["0.0.0.0"])).split_off_non_unicast();
        assert!(
            !answer.is_complete(),
            "an invalid record does not prove absence"
        );
        assert_eq!(bad.len(), 1);
    }

    #[test]
    fn a_target_without_address_makes_the_answer_incomplete() {
        let found = || ("a.".to_owned(), DnsAnswer::Addresses(ips(&["10.0.0.1"])));
        assert_eq!(
            DnsAnswer::merge_srv_targets(vec![found()]),
            DnsAnswer::Addresses(ips(&["10.0.0.1"]))
        );
        for missing in [
            DnsAnswer::NxDomain,
            DnsAnswer::NoRecords,
            DnsAnswer::Timeout,
        ] {
            let answer = DnsAnswer::merge_srv_targets(vec![found(), ("b.".to_owned(), missing)]);
            assert!(!answer.is_complete(), "{answer:?}");
            assert_eq!(answer.addresses(), ips(&["10.0.0.1"]));
            assert!(answer.to_string().contains("b."), "{answer}");
        }
        let none = DnsAnswer::merge_srv_targets(vec![("b.".to_owned(), DnsAnswer::NxDomain)]);
        assert!(
            !none.is_complete() && none.addresses().is_empty(),
            "{none:?}"
        );
        assert_eq!(
            DnsAnswer::merge_srv_targets(vec![
                ("a.".to_owned(), DnsAnswer::Timeout),
                ("b.".to_owned(), DnsAnswer::Timeout)
            ]),
            DnsAnswer::Timeout
        );
        assert_eq!(
            DnsAnswer::merge_srv_targets(Vec::new()),
            DnsAnswer::NoRecords
        );
    }
}

//! Reads this machine's network interfaces and host name, to choose the task's address and to check whether an address
//! is local.

use std::net::IpAddr;

use crate::config::SafeName;

/// One address of one network interface that is up.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Interface {
    /// The interface name, such as `eth0`.
    pub name: String,
    pub address: IpAddr,
    pub netmask: Option<IpAddr>,
    pub loopback: bool,
}

/// Why the task's address cannot be determined from the network interfaces.
#[derive(Debug, thiserror::Error)]
pub(crate) enum InterfaceError {
    #[error("cannot list the network interfaces of this machine; set ENTRYPOINT_ADDRESS")]
    ListingFailed(#[source] nix::Error),
    #[error("this machine has only loopback or link-local addresses; set ENTRYPOINT_ADDRESS")]
    NoUsableAddress,
    #[error(
        "this machine has several addresses ({found}); set ENTRYPOINT_ADDRESS to the one at \
             which the other tasks reach this one"
    )]
    SeveralAddresses {
        /// `interface address` pairs, separated by commas.
        found: String,
    },
}

/// Every address of every interface that is up.
pub(super) fn list() -> Result<Vec<Interface>, InterfaceError> {
    use nix::net::if_::InterfaceFlags;

    let all = nix::ifaddrs::getifaddrs().map_err(InterfaceError::ListingFailed)?;
    Ok(all
        .filter(|entry| entry.flags.contains(InterfaceFlags::IFF_UP))
        .filter_map(|entry| {
            Some(Interface {
                address: ip(entry.address.as_ref()?)?,
                netmask: entry.netmask.as_ref().and_then(ip),
                loopback: entry.flags.contains(InterfaceFlags::IFF_LOOPBACK),
                name: entry.interface_name,
            })
        })
        .collect())
}

fn ip(address: &nix::sys::socket::SockaddrStorage) -> Option<IpAddr> {
    let v4 = address
        .as_sockaddr_in()
        .map(|address| IpAddr::V4(address.ip()));
    v4.or_else(|| {
        address
            .as_sockaddr_in6()
            .map(|address| IpAddr::V6(address.ip()))
    })
}

/// Whether the address is local to this machine. Linux treats the loopback interface's whole IPv4 network
/// (127.0.0.0/8) as local, not only the listed address.
pub(super) fn is_local_address(interfaces: &[Interface], address: IpAddr) -> bool {
    interfaces.iter().any(|interface| {
        interface.address == address
            || (interface.loopback
                && match (interface.address, interface.netmask, address) {
                    (IpAddr::V4(own), Some(IpAddr::V4(mask)), IpAddr::V4(address)) => {
                        own.to_bits() & mask.to_bits() == address.to_bits() & mask.to_bits()
                    }
                    _ => false,
                })
    })
}

/// The addresses at which other machines can reach this one.
fn usable(interfaces: &[Interface]) -> impl Iterator<Item = &Interface> + Clone {
    let others = interfaces.iter().filter(|interface| !interface.loopback);
    others.filter(|interface| match interface.address {
        IpAddr::V4(address) => !address.is_loopback() && !address.is_link_local(),
        IpAddr::V6(address) => !address.is_loopback() && !address.is_unicast_link_local(),
    })
}

/// Returns the local address that appears in the service's DNS records, if there is exactly one.
pub(super) fn sole_address_in_dns(interfaces: &[Interface], listed: &[IpAddr]) -> Option<IpAddr> {
    let mut ours = usable(interfaces).filter(|interface| listed.contains(&interface.address));
    match (ours.next(), ours.next()) {
        (Some(only), None) => Some(only.address),
        _ => None,
    }
}

/// Returns the only IPv4 address that is not loopback or link-local, or if there is none, the only such IPv6 address.
pub(super) fn sole_routable_address(interfaces: &[Interface]) -> Result<IpAddr, InterfaceError> {
    let usable = usable(interfaces);
    let with_ipv4 = usable.clone().any(|interface| interface.address.is_ipv4());
    let mut usable = usable.filter(|interface| interface.address.is_ipv4() == with_ipv4);
    match (usable.next(), usable.next()) {
        (None, _) => Err(InterfaceError::NoUsableAddress),
        (Some(only), None) => Ok(only.address),
        (Some(first), Some(second)) => {
            let found: Vec<_> = [first, second]
                .into_iter()
                .chain(usable)
                .map(|interface| format!("{} {}", interface.name, interface.address))
                .collect();
            Err(InterfaceError::SeveralAddresses {
                found: found.join(", "),
            })
        }
    }
}

/// The host name, unless it is generic (such as `localhost`) or not a valid task ID.
pub(super) fn hostname() -> Option<SafeName> {
    let text = std::fs::read_to_string("/proc/sys/kernel/hostname").ok()?;
    task_name(&text)
}

fn task_name(hostname: &str) -> Option<SafeName> {
    let name = SafeName::new(hostname.trim())?;
    let common = ["localhost", "localhost.localdomain"].contains(&name.as_str());
    (!common).then_some(name)
}

#[cfg(test)]
mod tests {
    use std::assert_matches;

    use super::*;

    fn interface(name: &str, address: &str, netmask: &str) -> Interface {
        Interface {
            name: name.to_owned(),
            address: address.parse().unwrap(),
            netmask: Some(netmask.parse().unwrap()),
            loopback: name == "lo",
        }
    }

    fn lo() -> Interface {
        interface("lo", "127.0.0.1", "255.0.0.0")
    }

    #[test]
    fn an_address_is_ours_when_listed_or_loopback() {
        let own = [lo(), interface("eth0", "10.0.1.5", "255.255.255.0")];
        for (address, expected) in [
            ("10.0.1.5", true),
            ("127.0.3.4", true),
            ("10.0.1.6", false), // A neighbour in our network.
            ("128.0.0.1", false),
            ("::1", false),
        ] {
            assert_eq!(
                is_local_address(&own, address.parse().unwrap()),
                expected,
                "{address}"
            );
        }
    }

    #[test]
    fn only_one_address_can_be_chosen() {
        let eth0 = interface("eth0", "10.0.1.5", "255.255.255.0");
        let local = interface("eth9", "169.254.172.2", "255.255.252.0");
        assert_eq!(
            sole_routable_address(&[lo(), local, eth0.clone()]).unwrap(),
            eth0.address
        );
        assert_matches!(
            sole_routable_address(&[lo()]),
            Err(InterfaceError::NoUsableAddress)
        );
        let error =
            sole_routable_address(&[eth0, lo(), interface("eth1", "10.0.2.5", "255.255.255.0")]);
        assert_eq!(
            error.unwrap_err().to_string(),
            "this machine has several addresses (eth0 10.0.1.5, eth1 10.0.2.5); set \
             ENTRYPOINT_ADDRESS to the one at which the other tasks reach this one"
        );
    }

    #[test]
    fn an_ipv6_address_is_chosen_if_there_is_no_ipv4() {
        let eth0 = interface("eth0", "fd00::5", "ffff:ffff:ffff:ffff::");
        let local = interface("eth0", "fe80::5", "ffff:ffff:ffff:ffff::");
        let own = [lo(), local, eth0.clone()];
        assert_eq!(sole_routable_address(&own).unwrap(), eth0.address);
        let both = [eth0, interface("eth0", "10.0.1.5", "255.255.255.0")];
        assert_eq!(sole_routable_address(&both).unwrap(), both[1].address);
    }

    #[test]
    fn dns_selects_the_address_among_several_networks() {
        let [front, back] = ["10.0.1.5", "10.0.2.5"].map(|ip| interface("e", ip, "255.255.255.0"));
        let own = [lo(), front.clone(), back.clone()];
        let listed = |all: &[&str]| {
            let all: Vec<IpAddr> = all.iter().map(|one| one.parse().unwrap()).collect();
            sole_address_in_dns(&own, &all)
        };
        assert_eq!(listed(&["10.0.2.4", "10.0.2.5"]), Some(back.address));
        assert_eq!(listed(&["10.0.1.5", "10.0.2.5"]), None);
        assert_eq!(listed(&["127.0.0.1", "10.0.2.4"]), None);
    }

    #[test]
    fn the_real_interfaces_can_be_listed() {
        let own = list().unwrap();
        assert!(
            is_local_address(&own, "127.0.0.1".parse().unwrap()),
            "{own:?}"
        );
        assert!(
            !is_local_address(&own, "192.0.2.1".parse().unwrap()),
            "{own:?}"
        );
    }

    #[test]
    fn host_names() {
        assert_eq!(task_name("c0ffee123456\n"), SafeName::new("c0ffee123456"));
        for bad in ["localhost\n", "", "\n", "a b", "../x"] {
            assert_eq!(task_name(bad), None, "{bad:?}");
        }
    }
}

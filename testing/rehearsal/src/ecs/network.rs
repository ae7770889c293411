//! Allocates loopback addresses. Each rehearsal has its own /16 within 127.0.0.0/8.

use std::fs::{File, OpenOptions};
use std::net::{Ipv4Addr, SocketAddr, TcpListener};
use std::sync::Mutex;

use anyhow::{Context, Result, bail};
use nix::fcntl::{Flock, FlockArg};

use crate::lock;

/// Task addresses per /24, starting at .11.
const HOSTS: u16 = 240;
/// Number of /24 blocks per zone.
const BLOCKS: u8 = 16;

/// A range 127.R.0.0/16, locked until dropped so that rehearsals can run concurrently.
#[derive(Debug)]
pub(crate) struct Network {
    second: u8,
    used: Mutex<[u16; 8]>,
    _lock: Flock<File>,
}

impl Network {
    /// Locks the first loopback range that no other rehearsal is using, or else only the `wanted` one.
    ///
    /// # Errors
    /// When all ranges are taken or the lock directory cannot be made.
    pub(crate) fn claim(wanted: Option<u8>) -> Result<Self> {
        let folder = std::env::temp_dir().join("qdrant-rehearsal-networks");
        std::fs::create_dir_all(&folder).with_context(|| format!("create {}", folder.display()))?;
        let (first, last) = wanted.map_or((64, 250), |second| (second, second));
        for second in first..=last {
            let path = folder.join(second.to_string());
            let Ok(file) = OpenOptions::new()
                .create(true)
                .truncate(false)
                .write(true)
                .open(&path)
            else {
                continue; // another user's file
            };
            if let Ok(lock) = Flock::lock(file, FlockArg::LockExclusiveNonblock) {
                let network = Self {
                    second,
                    used: Mutex::new([0; 8]),
                    _lock: lock,
                };
                // The previous rehearsal's servers may briefly outlive its lock on the range.
                let servers = [network.metadata(), network.agent(), network.api()];
                if servers.iter().all(|at| TcpListener::bind(at).is_ok()) {
                    return Ok(network);
                }
            }
        }
        bail!(
            "every range 127.{first}.0.0/16 to 127.{last}.0.0/16 is taken: see {}",
            folder.display()
        )
    }

    /// Where the DNS server listens.
    pub(crate) fn dns(&self) -> SocketAddr {
        (self.address(0, 2), 5353).into()
    }

    /// Where the task metadata server listens.
    pub(crate) fn metadata(&self) -> SocketAddr {
        (self.address(0, 170), 8051).into()
    }

    /// Where the agent endpoint of all tasks listens.
    pub(crate) fn agent(&self) -> SocketAddr {
        (self.address(0, 170), 8052).into()
    }

    /// Where the ECS API listens.
    pub(crate) fn api(&self) -> SocketAddr {
        (self.address(0, 171), 8053).into()
    }

    /// Where a load balancer listens.
    pub(crate) fn balancer(&self) -> SocketAddr {
        (self.address(0, 172), 8054).into()
    }

    /// An unused address in the zone's /20 subnet; `None` when the subnet is full.
    pub(crate) fn fresh(&self, zone: usize) -> Option<Ipv4Addr> {
        let mut used = lock(&self.used);
        let last = used.get_mut(zone)?;
        let (block, host) = (*last / HOSTS, *last % HOSTS);
        let block = u8::try_from(block).ok().filter(|block| *block < BLOCKS)?;
        let subnet = u8::try_from(zone + 1).ok()?.checked_mul(BLOCKS)? + block;
        *last += 1;
        let host = u8::try_from(host).ok()?;
        Some(self.address(subnet, 11 + host))
    }

    /// An address in this range that is never assigned to a task.
    pub(crate) fn stranger(&self) -> Ipv4Addr {
        self.address(240, 7)
    }

    pub(crate) fn contains(&self, address: Ipv4Addr) -> bool {
        address.octets().starts_with(&[127, self.second])
    }

    fn address(&self, third: u8, fourth: u8) -> Ipv4Addr {
        Ipv4Addr::new(127, self.second, third, fourth)
    }
}

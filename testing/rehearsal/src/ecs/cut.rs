//! Network partitions, implemented with nftables. Packets to and from isolated tasks are dropped silently, as by a
//! security group or a dead host. SIGSTOP cannot simulate this, because the kernel still accepts connections.
//!
//! On loopback every request comes from 127.0.0.1, so the rules identify the receiver by destination address and the
//! sender by the group id of its process.

use std::collections::BTreeSet;
use std::io::Write;
use std::net::{IpAddr, Ipv4Addr};
use std::os::unix::process::CommandExt;
use std::process::{Command, Output, Stdio};
use std::sync::Arc;

use anyhow::{Context, Result, bail};

use super::network::Network;
use super::task::{GROUPS, Task};

/// A network partition that heals when dropped.
#[derive(Debug)]
pub(crate) struct Cut {
    table: String,
}

impl Cut {
    /// Isolates these tasks from other tasks, DNS and the ECS API. They can still reach each other and the host-local
    /// metadata and agent endpoints.
    ///
    /// # Errors
    /// When nftables rejects the rules.
    pub(crate) fn off(tasks: &[Arc<Task>], network: &Network) -> Result<Self> {
        let who: Vec<_> = tasks.iter().map(|t| (t.address, t.group())).collect();
        Self::between(&who, network.metadata().ip())
    }

    /// Drops new connections from one task to another at these ports, as a deleted security group rule does.
    ///
    /// # Errors
    /// When nftables rejects the rules.
    pub(crate) fn ports(tasks: &[Arc<Task>], ports: &BTreeSet<u64>) -> Result<Self> {
        let first = tasks.first().context("no tasks to isolate")?;
        let table = format!("rehearsal_ports_{}", first.address.to_bits());
        let mut rules = String::new();
        for (from, to) in tasks
            .iter()
            .flat_map(|from| tasks.iter().map(move |to| (from, to)))
        {
            for port in ports.iter().filter(|_| from.number != to.number) {
                let (group, address) = (from.group(), to.address);
                rules += &format!(
                    "meta skgid {group} ip daddr {address} tcp dport {port} tcp flags == syn drop\n"
                );
            }
        }
        nft(&format!(
            "table ip {table} {{\nchain cut {{\ntype filter hook output priority 0; policy accept;\n{rules}}}\n}}\n"
        ))?;
        Ok(Self { table })
    }

    fn between(who: &[(Ipv4Addr, u32)], host: IpAddr) -> Result<Self> {
        let Some((first, _)) = who.first() else {
            bail!("no tasks to isolate");
        };
        let [net, range, third, fourth] = first.octets();
        // Rehearsals may run concurrently, each in its own address range.
        let table = format!("rehearsal_{net}_{range}_{third}_{fourth}");
        let list = |each: fn(&(Ipv4Addr, u32)) -> String| {
            let all: Vec<String> = who.iter().map(each).collect();
            all.join(", ")
        };
        let (addresses, groups) = (list(|(at, _)| at.to_string()), list(|(_, g)| g.to_string()));
        let (theirs, all) = (
            format!("meta skgid {{ {groups} }}"),
            "meta skgid 0-4294967295",
        );
        // The last rule drops packets that the kernel sends for closed sockets, because those packets have no group id.
        // Tasks that are not isolated lose only the final packets of their closed connections.
        nft(&format!(
            "table ip {table} {{\nchain cut {{\ntype filter hook output priority 0; policy accept;\n\
             ip daddr {{ {addresses} }} {theirs} accept\n\
             ip daddr {{ {addresses} }} drop\n\
             ip daddr {host} accept\n\
             ip daddr {net}.{range}.0.0/16 {theirs} drop\n\
             ip daddr {net}.{range}.0.0/16 {all} accept\n\
             ip daddr {net}.{range}.0.0/16 drop\n\
             }}\n}}\n"
        ))?;
        Ok(Self { table })
    }

    /// The reason why this machine cannot simulate partitions, if any.
    pub(crate) fn cannot() -> Option<String> {
        let at = Ipv4Addr::new(127, 255, 0, 1);
        let probe = || {
            Self::between(&[(at, GROUPS.start)], at.into())?;
            let mut harmless = Command::new("true");
            let ended = harmless.gid(GROUPS.start).status();
            ended.context("run a program as another group").map(drop)
        };
        probe().err().map(|why| format!("{why:#}"))
    }
}

impl Drop for Cut {
    fn drop(&mut self) {
        // A failure cannot be handled here, and leftover rules only affect this rehearsal's addresses.
        let _gone = nft(&format!("delete table ip {}\n", self.table));
    }
}

fn nft(rules: &str) -> Result<()> {
    let mut child = Command::new("nft")
        .args(["-f", "-"])
        .stdin(Stdio::piped())
        .stdout(Stdio::null())
        .stderr(Stdio::piped())
        .spawn()
        .context("run nft")?;
    if let Some(mut stdin) = child.stdin.take() {
        stdin
            .write_all(rules.as_bytes())
            .context("write the rules to nft")?;
    }
    let Output { status, stderr, .. } = child.wait_with_output().context("wait for nft")?;
    if !status.success() {
        bail!("nft: {}", String::from_utf8_lossy(&stderr).trim());
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use std::io::Read;
    use std::net::TcpListener;
    use std::time::Duration;

    use super::*;

    /// Whether a shell script succeeds when run with this group id.
    fn runs(group: u32, script: &str) -> bool {
        let mut shell = Command::new("bash");
        let ended = shell.args(["-c", script]).gid(group).stderr(Stdio::null());
        ended.status().unwrap().success()
    }

    /// The first two of three tasks are isolated together.
    #[test]
    fn a_partition_blocks_traffic_in_both_directions() {
        if let Some(why) = Cut::cannot() {
            eprintln!("skipped: {why}");
            return;
        }
        let at = |last| Ipv4Addr::new(127, 254, 7, last);
        let who = [1, 2, 3].map(|n| (at(n), GROUPS.start + u32::from(n)));
        let listen = |(at, _): (Ipv4Addr, u32)| TcpListener::bind((at, 0)).unwrap();
        let servers = who.map(listen);
        let connects = |from: usize, to: usize, seconds: f32| {
            let to = servers[to].local_addr().unwrap();
            let (ip, port) = (to.ip(), to.port());
            let script = format!("timeout {seconds} bash -c 'exec 3<>/dev/tcp/{ip}/{port}'");
            runs(who[from].1, &script)
        };
        let asks = |from, to| connects(from, to, 20.0);
        let blocked = |from, to| !connects(from, to, 0.5);
        assert!(asks(0, 2) && asks(2, 0));
        // Data sent during the partition on an existing connection must not arrive, even after the sender closes it.
        let to = servers[2].local_addr().unwrap();
        let (ip, port) = (to.ip(), to.port());
        let script = format!(
            "exec 3<>/dev/tcp/{ip}/{port}; echo begun >&3; read -r; echo late >&3; exec 3>&-"
        );
        let mut speaker = Command::new("bash");
        speaker.args(["-c", &script]).gid(GROUPS.start + 1);
        let mut speaker = speaker.stdin(Stdio::piped()).spawn().unwrap();
        let mut heard = loop {
            let (mut stream, _) = servers[2].accept().unwrap();
            let mut begun = [0; 6];
            if stream.read_exact(&mut begun).is_ok() {
                break stream;
            }
        };
        let cut = Cut::between(&who[..2], at(9).into()).unwrap();
        // `wait` closes the script's stdin, which lets it continue.
        assert!(speaker.wait().unwrap().success());
        heard
            .set_read_timeout(Some(Duration::from_secs(1)))
            .unwrap();
        assert!(
            heard.read(&mut [0; 6]).is_err(),
            "data crossed the partition"
        );
        assert!(blocked(0, 2) && blocked(2, 0) && asks(0, 1) && asks(0, 0));
        drop(cut);
        assert!(asks(0, 2) && asks(2, 0));
        let mut late = [0; 5];
        heard
            .set_read_timeout(Some(Duration::from_secs(20)))
            .unwrap();
        heard.read_exact(&mut late).unwrap();
        assert_eq!(&late, b"late\n");
    }
}

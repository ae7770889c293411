//! Shows how many bytes of a restore have arrived, how fast, and how long the rest will take.

use std::collections::BTreeMap;
use std::convert::Infallible;
use std::time::{Duration, Instant};

use planner::backup::restore::everything::Holders;
use planner::ids::PeerId;

use super::PAUSE;
use super::collection::Making;

impl Making<'_> {
    /// Keeps the restore's activity up to date while `holders` are filled.
    pub(super) async fn show_bytes(&self, activity: &str, holders: &Holders) -> Infallible {
        let replicas = |shard| holders.get(shard).map_or(0, |peers| peers.len() as u64);
        let total = self
            .entry
            .files
            .iter()
            .map(|file| file.bytes.saturating_mul(replicas(&file.shard)))
            .sum();
        // The collections to come are taken to have as many replicas as this one.
        let later = self
            .later
            .saturating_mul(holders.keys().map(replicas).max().unwrap_or(1));
        let (began, mut before, mut done) = (Instant::now(), self.served(), 0_u64);
        loop {
            tokio::time::sleep(PAUSE).await;
            for (peer, now) in self.served() {
                let since = before
                    .insert(peer, now)
                    .map_or(0, |then| now.saturating_sub(then));
                done = done.saturating_add(since);
            }
            if let Some(figures) = figures(done, total, later, began.elapsed()) {
                self.site.show(&format!("{activity}: {figures}"));
            }
        }
    }

    /// What each task says that it has served.
    fn served(&self) -> BTreeMap<PeerId, u64> {
        let posts = self.site.posts.borrow();
        let others = posts.iter().flat_map(|post| &post.peers);
        let mut served: BTreeMap<_, _> = others
            .map(|(id, peer)| (*id, peer.details.served.unwrap_or(0)))
            .collect();
        let us = self.site.board.borrow().status.peer_id;
        served.extend(us.map(|us| (us, self.site.backup_store.served())));
        served
    }
}

/// `None` until something has arrived.
fn figures(done: u64, total: u64, later: u64, elapsed: Duration) -> Option<String> {
    // A replica that is tried again is counted twice.
    let done = done.min(total);
    let rate = done as f64 / elapsed.as_secs_f64();
    let left =
        Duration::try_from_secs_f64((total - done).saturating_add(later) as f64 / rate).ok()?;
    let left = humantime::format_duration(Duration::from_secs(left.as_secs()));
    let (done, total, rate) = (done as f64 / 1e6, total as f64 / 1e6, rate / 1e6);
    Some(format!(
        "{done:.0} of {total:.0} MB at {rate:.1} MB/s; the restore needs about {left} more"
    ))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_time_left_includes_the_collections_to_come() {
        const MB: u64 = 1_000_000;
        let shown = |done| figures(done * MB, 3_000 * MB, 6_000 * MB, Duration::from_secs(10));
        assert_eq!(shown(0), None);
        assert_eq!(
            shown(1_000).unwrap(),
            "1000 of 3000 MB at 100.0 MB/s; the restore needs about 1m 20s more"
        );
        assert!(shown(4_000).unwrap().starts_with("3000 of 3000 MB"));
    }
}

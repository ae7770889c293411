//! Keeps a write of an earlier term from reaching a replica after a write of a later one.
//!
//! Point locks order the writes of one term. A request that outlives its lock, because the first replica has changed or
//! has stopped waiting for it, belongs to an earlier term.

use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use api::grpc::raft_position::Term;
use tokio::sync::{OwnedRwLockReadGuard, RwLock};

/// The terms of one shard on one node.
#[derive(Default)]
pub struct Terms {
    latest: parking_lot::Mutex<Latest>,
    /// The term whose writes may enter the write-ahead log. Each holds the read lock until it has.
    open: std::sync::Arc<RwLock<Term>>,
}

#[derive(Default)]
struct Latest {
    term: Term,
    /// Whether this process orders the writes of this term.
    own: bool,
    /// When this process began it.
    began: Option<Instant>,
    /// The Raft entry of the latest term of another process.
    foreign_entry: u64,
}

/// While it is held, no write of a later term enters the write-ahead log.
pub type InTerm = OwnedRwLockReadGuard<Term>;

impl Terms {
    /// The term in which this process orders writes, unless it is superseded or has ended.
    pub fn own(&self) -> Option<Term> {
        let latest = self.latest.lock();
        latest.own.then_some(latest.term)
    }

    /// How long ago this process began the latest term; zero if another did.
    pub fn age(&self) -> Duration {
        self.latest.lock().began.map_or(Duration::ZERO, |began| began.elapsed())
    }

    /// The Raft entry of the latest term in which another process has written here.
    pub fn foreign_entry(&self) -> u64 {
        self.latest.lock().foreign_entry
    }

    /// Returns a term of this process, which holds the first replica after Raft entry `entry`.
    ///
    /// # Errors
    /// The later term that it has seen.
    pub fn begin(&self, entry: u64) -> Result<Term, Term> {
        let mut latest = self.latest.lock();
        if entry < latest.term.entry {
            return Err(latest.term);
        }
        if !latest.own {
            // The time makes the rounds of a restarted process later than those that the replicas remember.
            let now = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
            let round = (now.as_millis() as u64).max(latest.term.round + 1);
            (latest.term, latest.own, latest.began) = (Term { entry, round }, true, Some(Instant::now()));
        }
        Ok(latest.term)
    }

    /// Ends a term of this process, so that the next write fences off its requests that are still in flight.
    pub fn end(&self, term: Term) {
        let mut latest = self.latest.lock();
        if latest.term == term {
            latest.own = false;
        }
    }

    /// Admits a write of `term`, once the admitted writes of earlier terms are in the log.
    ///
    /// # Errors
    /// The later term that supersedes it.
    pub async fn enter(&self, term: Term) -> Result<InTerm, Term> {
        {
            let mut latest = self.latest.lock();
            if term < latest.term {
                return Err(latest.term);
            }
            if term > latest.term {
                *latest = Latest {
                    term,
                    own: false,
                    began: None,
                    foreign_entry: term.entry,
                };
            }
        }
        let mut open = self.open.clone().read_owned().await;
        if *open < term {
            drop(open);
            let mut raised = self.open.clone().write_owned().await;
            *raised = term.max(*raised);
            open = raised.downgrade();
        }
        if *open == term { Ok(open) } else { Err(*open) }
    }
}

#[cfg(test)]
mod tests {
    use futures::FutureExt as _;

    use super::*;

    fn term(entry: u64) -> Term {
        Term { entry, round: 1 }
    }

    #[tokio::test]
    async fn a_later_term_waits_for_admitted_writes_and_refuses_the_rest() {
        let terms = Terms::default();
        let admitted = terms.enter(term(5)).await.unwrap();
        let mut later = Box::pin(terms.enter(term(6)));
        assert!(later.as_mut().now_or_never().is_none());
        assert_eq!(terms.enter(term(5)).await.unwrap_err(), term(6));
        drop(admitted);
        assert!(later.await.is_ok());
    }

    #[tokio::test]
    async fn an_own_term_lasts_until_it_ends_or_is_superseded() {
        let terms = Terms::default();
        let first = terms.begin(5).unwrap();
        assert_eq!((terms.begin(6), terms.own()), (Ok(first), Some(first)));
        terms.end(first);
        let second = terms.begin(5).unwrap();
        assert!(second > first && terms.enter(first).await.is_err());
        terms.end(first);
        assert_eq!(terms.own(), Some(second));
        drop(terms.enter(term(7)).await.unwrap());
        assert_eq!((terms.own(), terms.begin(6)), (None, Err(term(7))));
        assert_eq!(terms.foreign_entry(), 7);
    }
}

//! Prevents a write from an earlier term from reaching a replica after a write from a later term. A term is a period in
//! which one process orders a shard's writes.
//!
//! Point locks order the writes within a term. A request that outlives its lock, because the first replica has changed
//! or has stopped waiting for it, belongs to an earlier term.

use std::time::{Duration, Instant};

use api::grpc::raft_position::Term;
use tokio::sync::{OwnedRwLockReadGuard, RwLock};

/// One node's record of the terms (periods in which one process orders the writes) of a shard.
#[derive(Default)]
pub struct Terms {
    latest: parking_lot::Mutex<Latest>,
    /// The term whose writes may enter the write-ahead log. Each write holds the read lock until it is in the log.
    open: std::sync::Arc<RwLock<Term>>,
}

#[derive(Default)]
struct Latest {
    term: Term,
    /// Whether this process orders the writes of this term.
    own: bool,
    /// When this process started the term; `None` if another process did.
    began: Option<Instant>,
    /// The Raft index before which another process may have ordered writes.
    foreign_entry: u64,
}

/// Guard that keeps writes of later terms out of the write-ahead log until it is dropped.
pub type InTerm = OwnedRwLockReadGuard<Term>;

impl Terms {
    /// The term in which this process orders writes, unless it is superseded or has ended.
    pub fn own(&self) -> Option<Term> {
        let latest = self.latest.lock();
        latest.own.then_some(latest.term)
    }

    /// How long ago this process started the latest term; zero if another process started it.
    pub fn age(&self) -> Duration {
        self.latest.lock().began.map_or(Duration::ZERO, |began| began.elapsed())
    }

    /// Returns the Raft index before which another process may have ordered writes.
    pub fn foreign_entry(&self) -> u64 {
        self.latest.lock().foreign_entry
    }

    /// Records that a sender has turned from another first replica to this one at Raft index `entry`. Its request to
    /// the other one may still arrive, and only a term from `entry` on is sure to supersede the term that it gets there.
    pub fn take_over(&self, entry: u64) {
        let mut latest = self.latest.lock();
        latest.foreign_entry = latest.foreign_entry.max(entry);
        latest.own &= latest.term.entry >= entry;
    }

    /// Returns this process's term, starting one if necessary. The process must hold the first replica at Raft index
    /// `entry`.
    ///
    /// # Errors
    /// Returns the Raft index that this node has to apply first, if it has heard of a later one.
    pub fn begin(&self, entry: u64) -> Result<Term, u64> {
        let mut latest = self.latest.lock();
        let wanted = latest.term.entry.max(latest.foreign_entry);
        if entry < wanted {
            return Err(wanted);
        }
        if !latest.own {
            // Derive `round` from the clock, so that after a restart it still exceeds the values that replicas have
            // seen.
            let round = super::unix_millis().max(latest.term.round + 1);
            (latest.term, latest.own, latest.began) = (Term { entry, round }, true, Some(Instant::now()));
        }
        Ok(latest.term)
    }

    /// Ends one of this process's terms. The next write starts a new term, which fences off any requests from the old
    /// term that are still in flight.
    pub fn end(&self, term: Term) {
        let mut latest = self.latest.lock();
        if latest.term == term {
            latest.own = false;
        }
    }

    /// Admits a write from `term` once all admitted writes from earlier terms are in the write-ahead log.
    ///
    /// # Errors
    /// Returns the later term if `term` has been superseded.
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
                    foreign_entry: latest.foreign_entry.max(term.entry),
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
        assert_eq!((terms.own(), terms.begin(6)), (None, Err(7)));
        assert_eq!(terms.foreign_entry(), 7);
    }

    #[test]
    fn a_rerouted_write_ends_only_an_earlier_term() {
        let terms = Terms::default();
        let own = terms.begin(5).unwrap();
        terms.take_over(5);
        assert_eq!(terms.own(), Some(own));
        terms.take_over(7);
        assert_eq!((terms.own(), terms.begin(6), terms.foreign_entry()), (None, Err(7), 7));
        assert_eq!(terms.begin(7).unwrap().entry, 7);
    }
}

//! Keeps the last look at the store until something changes it.

use std::time::{Duration, Instant};

use super::catalog::BackupCatalog;

/// So long, and then the store is looked at anew: nothing else would bring that look, for no backup
/// is begun before.
const UNREAD: Duration = Duration::from_secs(15);

/// What was seen, and since when a part of it has not been read.
#[derive(Debug, Default)]
pub struct CachedCatalog {
    last: Option<(BackupCatalog, Instant)>,
    unread: Option<Instant>,
}

impl CachedCatalog {
    /// Something has changed: what was seen counts no more.
    pub fn forget(&mut self) {
        self.last = None;
    }

    /// Whether the last look counts at this moment.
    pub fn counts(&self, now: Instant) -> bool {
        match &self.last {
            None => false,
            Some((_, at)) => self.unread.is_none() || now.duration_since(*at) < UNREAD,
        }
    }

    /// What was seen last.
    pub fn last(&self) -> Option<&BackupCatalog> {
        self.last.as_ref().map(|(there, _)| there)
    }

    /// This was seen.
    pub fn saw(&mut self, there: BackupCatalog, now: Instant) {
        self.unread = there.unread().map(|_| self.unread.unwrap_or(now));
        self.last = Some((there, now));
    }

    /// Since when some of it could not be read, look after look.
    pub fn unread_since(&self) -> Option<Instant> {
        self.unread
    }
}

//! Caches the most frequently requested JSON responses, so that each is serialised at most once per snapshot.

use std::sync::{Arc, OnceLock, Weak};

use bytes::Bytes;
use tokio::sync::watch;

use crate::snapshot::Snapshot;

/// The response cache for the newest version of the agent's state that a client has requested.
#[derive(Debug)]
pub(crate) struct ApiResponseCache(watch::Sender<Arc<CachedResponseBodies>>);

/// The cached response bodies for one version of the agent's state, each serialised on first use.
#[derive(Debug, Default)]
pub(crate) struct CachedResponseBodies {
    /// The snapshot of the agent's state from which these bodies are serialised. Snapshots are compared by address. The
    /// weak reference stops that address from being reused, without keeping the snapshot's contents in memory.
    for_snapshot: Weak<Snapshot>,
    /// The body of `GET /v1/members` without filters.
    pub(crate) members: OnceLock<Bytes>,
    /// The body of `GET /v1/quorum`.
    pub(crate) quorum: OnceLock<Bytes>,
    /// The body of `GET /v1/bootstrap`.
    pub(crate) bootstrap: OnceLock<Bytes>,
}

impl CachedResponseBodies {
    fn for_snapshot(snapshot: &Arc<Snapshot>) -> Self {
        Self {
            for_snapshot: Arc::downgrade(snapshot),
            ..Self::default()
        }
    }

    fn is_for(&self, snapshot: &Arc<Snapshot>) -> bool {
        self.for_snapshot.as_ptr() == Arc::as_ptr(snapshot)
    }
}

impl ApiResponseCache {
    pub(crate) fn new() -> Self {
        Self(watch::Sender::default())
    }

    /// Returns the cached response bodies for `snapshot`, creating an empty set if needed. The cache holds the bodies
    /// of only the newest snapshot requested so far. A request for an older snapshot gets a temporary set that is not
    /// stored, unless the cached snapshot has been dropped and its age is thus unknown.
    pub(crate) fn entry(&self, snapshot: &Arc<Snapshot>) -> Arc<CachedResponseBodies> {
        let known = self.0.borrow().clone();
        if known.is_for(snapshot) {
            return known;
        }

        // `send_if_modified` serves as a write lock. There are no receivers to notify.
        let mut entry = Arc::new(CachedResponseBodies::for_snapshot(snapshot));
        self.0.send_if_modified(|latest| {
            if latest.is_for(snapshot) {
                // A concurrent request has already created the entry.
                entry = latest.clone();
                return false;
            }

            let cached_snapshot = latest.for_snapshot.upgrade();
            let is_newest = cached_snapshot.is_none_or(|cached| cached.taken <= snapshot.taken);
            if is_newest {
                *latest = entry.clone();
            }
            false
        });
        entry
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::http::fixture;

    #[test]
    fn serialises_body_once_per_snapshot() {
        let cache = ApiResponseCache::new();
        let [old, new] = [7, 8].map(|index| Arc::new(fixture::snapshot(index)));

        // Returns the snapshot's cached body, or `text` if there is none yet.
        let render = |snapshot, text: &'static str| {
            cache
                .entry(snapshot)
                .members
                .get_or_init(|| Bytes::from_static(text.as_bytes()))
                .clone()
        };

        assert_eq!(render(&old, "old"), "old");
        assert_eq!(render(&old, "again"), "old");

        assert_eq!(render(&new, "new"), "new");
        assert_eq!(
            render(&old, "late"),
            "late",
            "an older snapshot is not cached"
        );
        assert_eq!(render(&new, "again"), "new");
    }
}

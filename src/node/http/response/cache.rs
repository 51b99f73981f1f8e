//! Caches response bodies, so that equal requests share one rendering for as long as its inputs stay the same.
//!
//! Handlers use the cache after the access checks. A key must name all that its body depends on, and a body must not
//! depend on the caller.

use std::{
    collections::VecDeque,
    sync::{Arc, OnceLock, Weak},
};

use bytes::Bytes;
use tokio::sync::watch;

use super::{problem::Problem, shared_body::SharedBody};
use crate::{
    http::{
        limits::{MAX_CACHED_BYTES, MAX_CACHED_RESPONSES},
        request::query::Query,
    },
    snapshot::Snapshot,
};

/// The entries, oldest first. The sender serves as a lock, and has no receivers.
#[derive(Debug, Default)]
pub(crate) struct ApiResponseCache(watch::Sender<VecDeque<Arc<Entry>>>);

/// Names a response, and the state from which it is rendered.
#[derive(Debug)]
pub(crate) struct CacheKey {
    route: &'static str,
    variant: String,
    /// Snapshots are compared by address. A weak reference keeps that from being reused, but not the contents in memory.
    snapshot: Option<Weak<Snapshot>>,
    versions: Vec<u64>,
}

#[derive(Debug)]
struct Entry {
    key: CacheKey,
    outcome: OnceLock<Result<SharedBody, Problem>>,
}

impl CacheKey {
    pub(crate) fn new(route: &'static str) -> Self {
        Self {
            route,
            variant: String::new(),
            snapshot: None,
            versions: Vec::new(),
        }
    }

    pub(crate) fn with_query(self, query: &Query) -> Self {
        self.with_variant(query.selection())
    }

    /// Selects one of the responses that the route has at the same time.
    pub(crate) fn with_variant(self, variant: impl Into<String>) -> Self {
        Self {
            variant: variant.into(),
            ..self
        }
    }

    /// Limits the response to one snapshot.
    pub(crate) fn with_snapshot(self, snapshot: &Arc<Snapshot>) -> Self {
        Self {
            snapshot: Some(Arc::downgrade(snapshot)),
            ..self
        }
    }

    /// Limits the response to one version of an input.
    pub(crate) fn with_version(mut self, version: impl Into<u64>) -> Self {
        self.versions.push(version.into());
        self
    }

    fn has_same_request(&self, other: &Self) -> bool {
        self.route == other.route && self.variant == other.variant
    }

    fn has_same_state(&self, other: &Self) -> bool {
        let address = |key: &Self| key.snapshot.as_ref().map(Weak::as_ptr);
        self.versions == other.versions && address(self) == address(other)
    }

    /// Returns true if no request can have this key any more.
    fn has_expired(&self) -> bool {
        let snapshot = self.snapshot.as_ref();
        snapshot.is_some_and(|snapshot| snapshot.strong_count() == 0)
    }
}

impl ApiResponseCache {
    /// Returns the body for `key`, which only the first of any concurrent callers renders.
    pub(crate) fn get(&self, key: CacheKey, render: impl FnOnce() -> Bytes) -> SharedBody {
        let outcome = self.try_get(key, || Ok(render()));
        outcome.expect("a route has one renderer, and this one does not fail")
    }

    /// Like [`Self::get`], for a response that may be an error. That is cached too.
    pub(crate) fn try_get(
        &self,
        key: CacheKey,
        render: impl FnOnce() -> Result<Bytes, Problem>,
    ) -> Result<SharedBody, Problem> {
        let entry = self.entry(key);
        if let Some(outcome) = entry.outcome.get() {
            return outcome.clone();
        }

        let outcome = entry.outcome.get_or_init(|| render().map(SharedBody::from));
        self.0.send_modify(trim);
        outcome.clone()
    }

    /// Finds the entry for `key`, or adds an empty one in place of that for another state.
    fn entry(&self, key: CacheKey) -> Arc<Entry> {
        let mut entry = Arc::new(Entry {
            key,
            outcome: OnceLock::new(),
        });

        self.0.send_modify(|entries| {
            let key = &entry.key;
            let position = entries.iter().position(|it| it.key.has_same_request(key));
            match position {
                Some(at) if entries[at].key.has_same_state(key) => entry = entries[at].clone(),
                Some(at) => {
                    entries.remove(at);
                    entries.push_back(entry.clone());
                }
                None => entries.push_back(entry.clone()),
            }
        });
        entry
    }
}

/// Drops the expired entries, and then the oldest until the rest is within the limits.
fn trim(entries: &mut VecDeque<Arc<Entry>>) {
    entries.retain(|entry| !entry.key.has_expired());

    let size = |entries: &VecDeque<Arc<Entry>>| entries.iter().map(|it| it.size()).sum::<usize>();
    while entries.len() > MAX_CACHED_RESPONSES || size(entries) > MAX_CACHED_BYTES {
        entries.pop_front();
    }
}

impl Entry {
    fn size(&self) -> usize {
        let body = self.outcome.get().and_then(|outcome| outcome.as_ref().ok());
        self.key.variant.len() + body.map_or(0, SharedBody::size)
    }
}

#[cfg(test)]
mod tests {
    use std::{
        sync::{
            Barrier,
            atomic::{AtomicUsize, Ordering},
        },
        thread,
    };

    use super::*;
    use crate::http::fixture;

    #[test]
    fn renders_once_for_each_route_query_and_state() {
        let cache = ApiResponseCache::default();
        let [old, new] = [7, 8].map(|index| Arc::new(fixture::snapshot(index)));

        for (route, query, snapshot, version, is_rendered) in [
            ("/a", "tag=a", &old, 1_u64, true),
            ("/a", "tag=a", &old, 1, false),
            ("/a", "index=7&tag=%61&wait=1s", &old, 1, false),
            ("/b", "tag=a", &old, 1, true),
            ("/a", "tag=a&tag=b", &old, 1, true),
            ("/a", "tag=a%26tag%3Db", &old, 1, true),
            ("/a", "tag=a", &old, 1, false),
            ("/a", "tag=a", &old, 2, true),
            ("/a", "tag=a", &new, 2, true),
            ("/a", "tag=a", &new, 2, false),
        ] {
            let parsed = Query::parse(&format!("/?{query}").parse().unwrap(), &["tag"]).unwrap();
            let key = CacheKey::new(route)
                .with_query(&parsed)
                .with_snapshot(snapshot)
                .with_version(version);

            assert_eq!(
                renders(&cache, key, 1),
                is_rendered,
                "{route}?{query} at {version}"
            );
        }
        assert_eq!(cache.0.borrow().len(), 4);
    }

    #[test]
    fn concurrent_requests_render_once() {
        const THREADS: usize = 8;
        let cache = ApiResponseCache::default();
        let start = Barrier::new(THREADS);
        let renderings = AtomicUsize::new(0);

        thread::scope(|scope| {
            for _ in 0..THREADS {
                scope.spawn(|| {
                    start.wait();
                    cache.get(CacheKey::new("/a"), || {
                        renderings.fetch_add(1, Ordering::Relaxed);
                        thread::yield_now();
                        Bytes::new()
                    })
                });
            }
        });

        assert_eq!(renderings.into_inner(), 1);
    }

    #[test]
    fn oldest_entries_make_room_within_both_limits() {
        let key = |number: usize| CacheKey::new("/a").with_variant(number.to_string());

        for (size, kept) in [(1, MAX_CACHED_RESPONSES), (MAX_CACHED_BYTES / 4, 3)] {
            let cache = ApiResponseCache::default();
            for number in 0..=kept {
                assert!(renders(&cache, key(number), size));
            }

            assert_eq!(cache.0.borrow().len(), kept);
            assert!(!renders(&cache, key(1), size));
            assert!(renders(&cache, key(0), size));
        }
    }

    #[test]
    fn entries_of_a_dropped_snapshot_are_removed() {
        let cache = ApiResponseCache::default();
        let snapshot = Arc::new(fixture::snapshot(7));
        renders(&cache, CacheKey::new("/a").with_snapshot(&snapshot), 1);

        drop(snapshot);
        renders(&cache, CacheKey::new("/b"), 1);

        assert_eq!(cache.0.borrow().len(), 1);
    }

    /// Requests a body of `size` bytes, and returns true if it had to be rendered.
    fn renders(cache: &ApiResponseCache, key: CacheKey, size: usize) -> bool {
        let mut is_rendered = false;
        cache.get(key, || {
            is_rendered = true;
            vec![0; size].into()
        });
        is_rendered
    }
}

//! Reads each server's version and partitions in the background, because a long list takes longer than a poll may.

use std::{
    collections::BTreeMap,
    sync::Arc,
    time::{Duration, Instant},
};

use chronik_os::clock::now;
use tokio::{sync::watch, task::JoinSet, time::timeout};

use super::{
    admin_api::{AdminApi, STATUS_TIMEOUT, Status, pause_after},
    in_sync::InSyncTracker,
};
use crate::driver::{PROBE_TIMEOUT, ServerRequestError};

/// How long a server may keep a view that the majority contradicts. An election takes two to four seconds.
const STALL_TIMEOUT: Duration = Duration::from_secs(10);

/// The latest replies of each server, and the requests in progress.
#[derive(Debug, Default)]
pub(super) struct ServerLists {
    servers: watch::Sender<Servers>,
    requests: watch::Sender<JoinSet<()>>,
}

/// What is known about each server, by node id.
#[derive(Debug, Default)]
pub(super) struct Servers(BTreeMap<u16, Server>);

#[derive(Debug, Default)]
struct Server {
    /// The version that it reported last, which still counts while it is down.
    version: Option<String>,
    list: List,
    is_request_running: bool,
    /// The earliest time for the next request.
    due: Option<Instant>,
    in_sync: InSyncTracker,
    /// The API at which it was last asked, if it is a peer.
    peer: Option<AdminApi>,
    /// Its latest view, and the time of the first of the consecutive lists that showed it.
    view: Option<(RaftView, Instant)>,
    /// The time since which a majority has contradicted that view.
    outvoted_since: Option<Instant>,
    /// True if its Raft has stopped, or it is cut off from the leader. The process answers in both cases.
    is_stalled: bool,
}

/// What a list shows of a server's Raft state. The API has no term or index, and a stopped Raft keeps its last state.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct RaftView {
    leader: Option<u16>,
    /// See [`Status::hash_assignments`].
    assignments: u64,
}

/// The result of the latest request for a server's partitions.
#[derive(Debug, Clone, Default)]
pub(super) enum List {
    /// No request has finished.
    #[default]
    Unknown,
    /// The server does not answer at its address.
    Absent,
    /// The server runs, but the request failed.
    Failed(ServerRequestError),
    Finished {
        began: Instant,
        status: Arc<Status>,
    },
}

/// A server to ask.
#[derive(Debug)]
pub(super) enum Source {
    Local(AdminApi),
    Peer(AdminApi),
}

/// What one request has found.
#[derive(Debug)]
struct Reply {
    version: Option<String>,
    list: List,
    pause: Duration,
}

impl ServerLists {
    pub(super) fn get(&self) -> watch::Ref<'_, Servers> {
        self.servers.borrow()
    }

    /// Starts the requests that are due, and waits for them for up to `within`. They continue after that.
    pub(super) async fn refresh(&self, sources: Vec<(u16, Source)>, within: Duration) {
        let mut started = Vec::new();
        for (id, source) in sources {
            // The poll of a stalled local server ends early, but only the peers' lists can show that it agrees again.
            if matches!(source, Source::Local(_)) && self.get().is_stalled(id) {
                self.start_known_peers();
            }
            if self.start_if_due(id, source) {
                started.push(id);
            }
        }

        let mut changes = self.servers.subscribe();
        let finished =
            changes.wait_for(|servers| !started.iter().any(|id| servers.is_request_running(*id)));
        timeout(within, finished).await.ok();
    }

    pub(super) fn record_version(&self, id: u16, version: &str) {
        self.servers.send_modify(|servers| {
            servers.0.entry(id).or_default().version = Some(version.to_owned())
        });
    }

    /// Forgets the servers that are no longer members, and finds the stalled ones among the rest.
    pub(super) fn review(&self, voters: &[u16]) {
        self.servers.send_modify(|servers| servers.review(voters));
    }

    /// Discards the lists, because a server has stopped or started since they were read.
    pub(super) fn discard(&self) {
        self.requests.send_replace(JoinSet::new());
        self.servers.send_modify(|servers| {
            for server in servers.0.values_mut() {
                server.list = List::Unknown;
                server.is_request_running = false;
                server.due = None;
            }
        });
    }

    fn start_known_peers(&self) {
        let peers: Vec<_> = self
            .get()
            .0
            .iter()
            .filter_map(|(id, server)| Some((*id, server.peer.clone()?)))
            .collect();
        for (id, peer) in peers {
            self.start_if_due(id, Source::Peer(peer));
        }
    }

    /// Starts a background request to server `id`, unless one is running or the pause after the last one has not ended.
    /// Returns true if it has started one.
    fn start_if_due(&self, id: u16, source: Source) -> bool {
        let is_waiting = |server: &Server| {
            server.is_request_running || server.due.is_some_and(|due| now() < due)
        };
        if self.get().0.get(&id).is_some_and(is_waiting) {
            return false;
        }
        self.servers.send_modify(|servers| {
            let server = servers.0.entry(id).or_default();
            server.is_request_running = true;
            server.peer = match &source {
                Source::Local(_) => None,
                Source::Peer(peer) => Some(peer.clone()),
            };
        });

        let servers = self.servers.clone();
        self.requests.send_modify(|requests| {
            // Reap the finished requests.
            while requests.try_join_next().is_some() {}
            requests.spawn(async move {
                let reply = source.query(id).await;
                servers.send_modify(|servers| {
                    let server = servers.0.entry(id).or_default();
                    server.record(id, reply, now());
                });
            });
        });
        true
    }
}

impl Servers {
    pub(super) fn list(&self, id: u16) -> List {
        self.0
            .get(&id)
            .map(|server| server.list.clone())
            .unwrap_or_default()
    }

    pub(super) fn version(&self, id: u16) -> Option<&str> {
        self.0.get(&id)?.version.as_deref()
    }

    pub(super) fn versions(&self) -> Vec<&str> {
        self.0
            .values()
            .filter_map(|server| server.version.as_deref())
            .collect()
    }

    pub(super) fn is_stalled(&self, id: u16) -> bool {
        self.0.get(&id).is_some_and(|server| server.is_stalled)
    }

    /// Describes a stalled server that hears the leader, but replies to another address. See `first_start`.
    pub(super) fn stale_snapshot(&self) -> Option<String> {
        let mut stalled = self.0.iter().filter(|(_, server)| server.is_stalled);

        stalled.find_map(|(id, server)| {
            let status = server.status()?;
            let leader = status.leader_id?;
            let used = status.address_of(leader)?;
            let current = self.0.get(&leader)?.status()?.address_of(leader)?;

            (used != current).then(|| format!(
                "node {id} cannot catch up, because it replies to its leader at {used} instead of \
                 {current}; waiting does not help, so follow \"A stale snapshot\" in chronik.md"
            ))
        })
    }

    fn is_request_running(&self, id: u16) -> bool {
        self.0
            .get(&id)
            .is_some_and(|server| server.is_request_running)
    }

    /// Forgets the servers that are not among `voters`. Marks a server as stalled if it has kept a view for
    /// `STALL_TIMEOUT` that a majority of the voters contradicts. The driver treats a stalled server as down, and
    /// ignores its list.
    fn review(&mut self, voters: &[u16]) {
        self.0.retain(|id, _| voters.contains(id));

        let views = Vec::from_iter(self.0.values().filter_map(Server::listed_view));
        let majority = voters.len() / 2 + 1;
        for server in self.0.values_mut() {
            server.compare(&views, majority);
        }
    }
}

impl RaftView {
    /// Returns true if `majority` of the `views` follow one leader, and agree on something that this view lacks: that
    /// leader, or the assignments.
    fn is_outvoted(self, views: &[Self], majority: usize) -> bool {
        let mut rivals = views
            .iter()
            .filter(|view| view.leader.is_some() && **view != self);
        rivals.any(|rival| {
            let supporters = if rival.leader == self.leader {
                views.iter().filter(|view| *view == rival).count()
            } else {
                views
                    .iter()
                    .filter(|view| view.leader == rival.leader)
                    .count()
            };
            supporters >= majority
        })
    }
}

impl Server {
    fn status(&self) -> Option<&Status> {
        match &self.list {
            List::Finished { status, .. } => Some(status),
            List::Unknown | List::Absent | List::Failed(_) => None,
        }
    }

    /// Stores the result of a request to this server, which is node `id`. A successful list also updates the confirmed
    /// in-sync replicas, and the server's view.
    fn record(&mut self, id: u16, reply: Reply, now: Instant) {
        self.is_request_running = false;
        self.due = Some(now + reply.pause);
        self.list = reply.list;
        if reply.version.is_some() {
            self.version = reply.version;
        }

        // An absent server comes back as a new process, so its view is timed afresh. A stalled one stays stalled
        // until it names a leader.
        if matches!(self.list, List::Absent) {
            self.view = None;
        }

        let List::Finished { began, status } = &mut self.list else {
            return;
        };
        // This edits the stored list. In each partition that this server leads, a follower stays among the in-sync
        // replicas only once it has shown no lag, or has been listed for a grace period.
        self.in_sync
            .confirm(id, &mut Arc::make_mut(status).partitions, *began);

        let view = RaftView {
            leader: status.leader_id,
            assignments: status.hash_assignments(),
        };
        if self.view.is_some_and(|(last, _)| last == view) {
            return;
        }

        // A view that changes under a leader shows that Raft runs.
        self.view = Some((view, *began));
        self.outvoted_since = None;
        if view.leader.is_some() {
            self.is_stalled = false;
        }
    }

    /// Returns the view in the latest list, and when that list was requested.
    fn listed_view(&self) -> Option<(RaftView, Instant)> {
        let List::Finished { began, .. } = self.list else {
            return None;
        };
        let (view, _) = self.view?;
        Some((view, began))
    }

    /// Decides from the latest `views` of all servers whether this one is stalled.
    fn compare(&mut self, views: &[(RaftView, Instant)], majority: usize) {
        let Some((view, first_seen)) = self.view else {
            return;
        };
        let List::Finished {
            began: listed_at, ..
        } = self.list
        else {
            return;
        };
        // Long lists are read minutes apart, and an older one says nothing about a newer view.
        let views_since = |since: Instant| -> Vec<RaftView> {
            let recent = views.iter().filter(|(_, at)| *at >= since);
            recent.map(|(view, _)| *view).collect()
        };

        let recent = views_since(first_seen);
        let agreeing = recent.iter().filter(|other| **other == view).count();
        if view.leader.is_some() && agreeing >= majority {
            self.outvoted_since = None;
            self.is_stalled = false;
            return;
        }

        let Some(outvoted_since) = self.outvoted_since else {
            if view.is_outvoted(&recent, majority) {
                self.outvoted_since = views.iter().map(|(_, at)| *at).max();
            }
            return;
        };
        let deadline = outvoted_since + STALL_TIMEOUT;
        if listed_at >= deadline && view.is_outvoted(&views_since(deadline), majority) {
            self.is_stalled = true;
        }
    }
}

impl Source {
    /// Reads the list of the server with node id `id`. A peer is first asked for its id and its version.
    async fn query(&self, id: u16) -> Reply {
        let peer = match self {
            Self::Local(api) => return read_list(api).await,
            Self::Peer(peer) => peer,
        };

        let api = match peer.identify(id).await {
            Ok(api) => api,
            Err(error) => return Reply::failed(error),
        };
        let version = match peer.version(PROBE_TIMEOUT).await {
            Ok(version) => version,
            Err(error) => return Reply::failed(error),
        };

        let mut reply = read_list(&api).await;
        reply.version = Some(version);
        reply
    }
}

impl Reply {
    /// Returns the result for a peer that has not reported its id or version. After an inconclusive error, such as a
    /// reply that is not understood, the peer may be running, so it is not marked as absent.
    fn failed(error: ServerRequestError) -> Self {
        let list = if error.fault.is_inconclusive() {
            List::Failed(error)
        } else {
            List::Absent
        };
        Self {
            version: None,
            list,
            pause: Duration::ZERO,
        }
    }
}

/// Requests a server's partitions, and works out the pause before the next request. The version is not read.
async fn read_list(api: &AdminApi) -> Reply {
    let began = now();
    let result = api.status(STATUS_TIMEOUT).await;
    // The pause is zero, unless the list was long or the request timed out. Then it grows with the time taken.
    let pause = pause_after(now() - began, &result);

    let list = match result {
        Ok(status) => List::Finished {
            began,
            status: Arc::new(status),
        },
        Err(error) => List::Failed(error),
    };
    Reply {
        version: None,
        list,
        pause,
    }
}

#[cfg(test)]
mod tests {
    use super::{super::admin_api::Partition, *};

    #[test]
    fn server_is_stalled_once_it_has_long_missed_the_leader_of_a_majority() {
        let start = now();
        let mut servers = Servers::default();
        let mut stalled_after = |seconds, leaders: [Option<u16>; 3]| {
            let began = start + Duration::from_secs(seconds);
            for (id, leader_id) in (1..).zip(leaders) {
                let status = Arc::new(Status {
                    nodes: Vec::new(),
                    leader_id,
                    partitions: Vec::new(),
                });
                let version = Some("2.20.7".to_owned());
                let reply = Reply {
                    version,
                    list: List::Finished { began, status },
                    pause: Duration::ZERO,
                };
                servers.0.entry(id).or_default().record(id, reply, began);
            }
            servers.review(&[1, 2, 3]);
            Vec::from_iter((1..=3).filter(|id| servers.is_stalled(*id)))
        };

        assert!(stalled_after(0, [Some(1), Some(1), None]).is_empty());
        assert!(stalled_after(9, [Some(1), Some(1), None]).is_empty());
        assert_eq!(stalled_after(10, [Some(1), Some(1), None]), [3]);
        assert_eq!(
            stalled_after(11, [None, None, None]),
            [3],
            "an election does not revive it"
        );
        assert_eq!(
            stalled_after(60, [None, None, None]),
            [3],
            "the others have no leader to miss"
        );
        assert!(stalled_after(61, [Some(2), Some(2), Some(2)]).is_empty());
    }

    #[test]
    fn server_that_misses_a_failover_is_stalled_until_it_agrees() {
        let mut cluster = Cluster::new();

        cluster.list(0, &[(1, 1), (2, 1), (3, 3)]);
        cluster.list(9, &[(1, 1), (2, 1), (3, 3)]);
        assert!(cluster.stalled().is_empty());

        cluster.list(10, &[(1, 1), (2, 1), (3, 3)]);
        assert_eq!(cluster.stalled(), [3]);

        cluster.list(11, &[(1, 3), (2, 3), (3, 3)]);
        assert!(cluster.stalled().is_empty());
    }

    #[test]
    fn lists_of_different_ages_stall_no_server() {
        let mut cluster = Cluster::new();
        cluster.list(0, &[(1, 1), (2, 1), (3, 1)]);

        cluster.list(60, &[(3, 2)]);
        cluster.list(120, &[(3, 2)]);
        assert!(cluster.stalled().is_empty(), "node 3 has the newest list");

        cluster.list(180, &[(1, 3), (2, 3)]);
        cluster.list(240, &[(1, 3), (2, 3)]);
        assert!(cluster.stalled().is_empty(), "node 3 has the oldest list");
    }

    /// Three servers that name node 1 as their Raft leader, and have one partition.
    struct Cluster {
        start: Instant,
        servers: Servers,
    }

    impl Cluster {
        fn new() -> Self {
            Self {
                start: now(),
                servers: Servers::default(),
            }
        }

        /// Records a list for each pair of a node id and the partition's leader according to that node.
        fn list(&mut self, seconds: u64, lists: &[(u16, u16)]) {
            let began = self.start + Duration::from_secs(seconds);
            for &(id, leader) in lists {
                let partition = Partition {
                    leader: Some(leader),
                    ..Partition::default()
                };
                let status = Arc::new(Status {
                    nodes: Vec::new(),
                    leader_id: Some(1),
                    partitions: vec![partition],
                });
                let reply = Reply {
                    version: Some("2.20.7".to_owned()),
                    list: List::Finished { began, status },
                    pause: Duration::ZERO,
                };
                self.servers
                    .0
                    .entry(id)
                    .or_default()
                    .record(id, reply, began);
            }
            self.servers.review(&[1, 2, 3]);
        }

        fn stalled(&self) -> Vec<u16> {
            (1..=3).filter(|id| self.servers.is_stalled(*id)).collect()
        }
    }
}

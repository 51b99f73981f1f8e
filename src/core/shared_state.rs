//! The state that the agents' planners share: the verdict on the cluster, the history of its membership, and each
//! host's own report. It travels in the survey messages.

pub mod comparison;
pub mod history;
mod repair_cause;
pub mod server_start;
pub mod verdict;

use std::{
    collections::BTreeMap,
    time::{Duration, Instant},
};

use minicbor::{Decode, Encode};

pub use self::repair_cause::RepairCause;
use self::{
    comparison::Comparison,
    history::History,
    server_start::ServerStart,
    verdict::{Finding, Verdict},
};
use crate::{
    bootstrap::ClusterId, membership::Membership, node::NodeId, problem_code::Code,
    server_version::MinorVersion, turn,
};

/// Lifetime of a verdict on the members' agents, which get every one. It covers a slow poll and a slow change.
const MEMBER_TTL: Duration = Duration::from_secs(15);
/// Lifetime of a verdict on other agents, which are told in turns. One turn through 1,000 agents takes about a minute.
const NON_MEMBER_TTL: Duration = Duration::from_secs(120);
/// Time by which a relayed verdict must be newer than the known one. Its age omits the time in transit, which is
/// long if the relaying agent was paused, so it must not displace one that has just come from the author.
const RELAY_MARGIN: Duration = Duration::from_secs(5);
/// Time for which checks that time out prove nothing. With the rounds before and after it, a server that hangs still
/// shows within 25 s.
pub const TIMEOUT_GRACE: Duration = Duration::from_secs(15);
/// Maximum number of peers whose history digest is remembered.
const MAX_PEERS: usize = 4_096;

/// One agent's copy of the shared state.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct SharedState {
    /// The latest verdict, and the time of its observation.
    pub latest: Option<(Verdict, Instant)>,
    /// The recent membership changes.
    pub history: History,
    /// The last comparison of the members' data.
    pub comparison: Option<Comparison>,
    /// The maintenance turns. They belong to the hosts, and so outlast a change of cluster.
    pub turns: turn::Ledger,
}

impl SharedState {
    fn merge_comparison(&mut self, new: Option<&Comparison>) {
        if new.is_some_and(|new| new.supersedes(self.comparison.as_ref())) {
            self.comparison = new.cloned();
        }
    }

    /// Returns when writes were last known to commit, unless the server has refused one since.
    pub fn committed_at(&self) -> Option<Instant> {
        let (verdict, at) = self.latest.as_ref()?;
        if verdict.is_writable {
            return Some(*at);
        }
        at.checked_sub(Duration::from_millis(verdict.commit_age_ms?))
    }

    /// Returns true if the other voters may have no quorum without `node`. Gossip shows a crash before a verdict does.
    pub fn depends_on(&self, node: NodeId, agents: &Membership) -> bool {
        let Some((verdict, _)) = &self.latest else {
            return true;
        };

        let dependable_others = verdict
            .voters()
            .filter(|voter| voter.node != Some(node) && voter.is_dependable(agents))
            .count();
        dependable_others <= verdict.voters().count() / 2
    }

    /// Returns the finding that another host's restart has failed or is overdue, if that turn is still in the ledger.
    /// Such a finding cancels the request of `me` to restart, which would otherwise apply the same update as soon as
    /// that host is rolled back. `own` is the local host's ledger, which may be newer than the shared one.
    pub fn failed_turn(&self, me: NodeId, own: &turn::Ledger) -> Option<&Finding> {
        let (verdict, _) = self.latest.as_ref()?;
        let newest_ledger = own.max(&self.turns);

        let is_about_other_restart = |finding: &Finding| {
            newest_ledger
                .turns()
                .filter(|turn| turn.node != me && turn.request.purpose == turn::Purpose::Restart)
                .any(|turn| finding.node.as_ref() == Some(&turn.name))
        };
        verdict.findings.iter().find(|finding| {
            let code = Code::named(&finding.code);
            matches!(code, Code::TurnFailed | Code::TurnOverdue) && is_about_other_restart(finding)
        })
    }

    /// Returns the verdict that the agent `me` may show, with the time of its observation. There is none if it is too
    /// old, if its author is gone, or if its author announces that its own server is down.
    pub fn verdict(
        &self,
        me: NodeId,
        agents: &Membership,
        now: Instant,
    ) -> Option<(&Verdict, Instant)> {
        let (verdict, at) = self.latest.as_ref()?;
        let ttl = if verdict.member(me).is_some() {
            MEMBER_TTL
        } else {
            NON_MEMBER_TTL
        };
        let is_fresh = now.saturating_duration_since(*at) <= ttl;

        let author = agents.members.get(&verdict.author)?;
        let can_observe = author.status.is_active() && author.bootstrap.server_up != Some(false);
        if is_fresh && can_observe {
            Some((verdict, *at))
        } else {
            None
        }
    }
}

/// What an agent reports about its own host.
#[derive(Debug, Clone, Default, PartialEq, Eq, Encode, Decode)]
#[cbor(map)]
pub struct HostReport {
    /// The local server, if it answered the last poll.
    #[n(0)]
    pub server: Option<LocalServer>,
    /// The free space for the server's data, if a launcher has measured it.
    #[n(1)]
    pub free_bytes: Option<u64>,
    /// True if the server waits for its data volume to be mounted.
    #[n(2)]
    pub is_volume_missing: bool,
    /// True if the server keeps failing on its data, and the launcher can move that aside and has room for a new copy.
    #[n(3)]
    pub can_rebuild: bool,
    /// The time until the host is terminated, if that has been announced.
    #[n(4)]
    pub deadline_in_ms: Option<u64>,
    /// The size of the server's data directory, if a launcher measures it.
    #[n(9)]
    pub stored_bytes: Option<u64>,
    /// `None` from an agent that has no driver, or does not support maintenance turns.
    #[n(10)]
    pub turn: Option<turn::Report>,
    /// Whether the database is well below its quota. Set only while writes fail.
    #[n(20)]
    pub has_room: Option<bool>,
    /// The version of the server that answered the last poll.
    #[n(30)]
    pub running_version: Option<String>,
    /// The version of the server that a launcher is about to start, or has just started.
    #[n(31)]
    pub installed_version: Option<MinorVersion>,
    /// Set while a server runs that reads its peers' addresses only at startup.
    #[n(40)]
    pub start: Option<Box<ServerStart>>,
    /// Set if the agent runs with `--auto-replace`.
    #[n(50)]
    pub auto_replace: Option<AutoReplaceReport>,
}

/// What an agent with `--auto-replace` reports.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Encode, Decode)]
#[cbor(map)]
pub struct AutoReplaceReport {
    /// True if the server was started with the settings that an automatic replacement relies on.
    #[n(0)]
    pub has_safe_settings: bool,
    /// True if the server is new, and would be stopped if another one failed.
    #[n(1)]
    pub is_copy_unconfirmed: bool,
}

/// A server's state according to its own agent.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Encode, Decode)]
#[cbor(map)]
pub struct LocalServer {
    /// The applied log index.
    #[n(0)]
    pub applied: Option<u64>,
    /// True if the server considers itself the leader.
    #[n(1)]
    pub is_leader: bool,
    /// True if the server has a leader, and requests through it do not time out.
    #[n(2)]
    pub reaches_quorum: bool,
    /// True if the server is a learner that is not known to keep up.
    #[n(3)]
    pub is_lagging_learner: bool,
    /// The number of groups that the server knows, if its placement is pinned.
    #[n(4)]
    pub data_groups: Option<usize>,
    /// Set if it may also have data that it does not list.
    #[n(5)]
    pub has_unlisted_data: Option<bool>,
}

impl LocalServer {
    /// Returns the number of groups that the server knows, if it lists them all.
    pub fn all_groups(self) -> Option<usize> {
        if self.has_unlisted_data.is_some() {
            return None;
        }
        self.data_groups
    }
}

/// The local planner's contribution to the shared state.
#[derive(Debug, Clone, Default)]
pub struct Update {
    /// The report to give to other agents from now on.
    pub host: HostReport,
    /// A new verdict, if this agent speaks for the cluster.
    pub verdict: Option<Verdict>,
    /// Records to merge.
    pub history: History,
    /// The last comparison of the members' data that the planner knows.
    pub comparison: Option<Comparison>,
}

/// The shared state in a survey request or response.
#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
#[cbor(map)]
pub(crate) struct Attachment {
    #[n(0)]
    cluster_id: Option<ClusterId>,
    #[n(1)]
    pub(crate) host: HostReport,
    /// The sender's latest verdict, and its age in milliseconds. It is relayed for agents that cannot reach its author.
    #[n(2)]
    verdict: Option<(Verdict, u64)>,
    #[n(3)]
    history_digest: u32,
    /// Left out if the receiver is known to have the same.
    #[n(4)]
    history: Option<History>,
    #[n(5)]
    comparison: Option<Comparison>,
}

/// Keeps one agent's copy of the shared state in step with the others.
#[derive(Debug, Default)]
pub struct Replica {
    state: SharedState,
    host: HostReport,
    /// The digest of the history that each peer is known to have.
    peer_digests: BTreeMap<NodeId, u32>,
}

impl Replica {
    /// Returns this agent's copy.
    pub fn state(&self) -> &SharedState {
        &self.state
    }

    /// Takes the local planner's results. Also restores a stored history.
    pub fn update(&mut self, update: Update, now: Instant) {
        let Update {
            host,
            verdict,
            history,
            comparison,
        } = update;
        // An update about another cluster first discards the old verdict, history and comparison, but not the turns.
        self.set_cluster(history.cluster_id);

        self.state.history.merge(history);
        self.state.merge_comparison(comparison.as_ref());
        if let Some(report) = &host.turn {
            self.state.turns.merge(&report.ledger);
        }

        self.host = host;
        // The local planner's verdict is always the newest. An update without one leaves the known verdict in place.
        if let Some(verdict) = verdict {
            self.state.latest = Some((verdict, now));
        }
    }

    /// Updates [`HostReport::installed_version`] between two rounds.
    pub fn set_installed_version(&mut self, version: Option<MinorVersion>) {
        self.host.installed_version = version;
    }

    /// Discards the state of any other cluster.
    pub(crate) fn set_cluster(&mut self, cluster_id: Option<ClusterId>) {
        if cluster_id.is_some() && cluster_id != self.state.history.cluster_id {
            self.state.latest = None;
            self.state.history = History {
                cluster_id,
                ..History::default()
            };
            self.state.comparison = None;
        }
    }

    /// Returns the state to send to `peer`, without the verdict if it is the peer's own, or the history if the peer has it.
    pub(crate) fn attachment_for(&self, peer: NodeId, now: Instant) -> Box<Attachment> {
        let verdict = match &self.state.latest {
            Some((verdict, observed_at)) if verdict.author != peer => {
                let age = now.saturating_duration_since(*observed_at);
                Some((verdict.clone(), millis(age)))
            }
            Some(_) | None => None,
        };

        let history = &self.state.history;
        let history_digest = history.digest();
        let lacks_history = self.peer_digests.get(&peer) != Some(&history_digest);

        Box::new(Attachment {
            cluster_id: history.cluster_id,
            host: self.host.clone(),
            verdict,
            history_digest,
            comparison: self.state.comparison.clone(),
            history: lacks_history.then(|| history.clone()),
        })
    }

    /// Merges the state that the peer `from` has sent, if it is trusted and belongs to the same cluster. Without a
    /// gossip key, only voters' agents are trusted. In any case, notes which history the peer has, so that it is not
    /// sent again.
    pub(crate) fn receive(
        &mut self,
        from: NodeId,
        sent: Option<&Attachment>,
        is_trusted: bool,
        now: Instant,
    ) {
        // Forgetting the digests bounds the memory, and only causes the history to be sent again.
        if self.peer_digests.len() >= MAX_PEERS {
            self.peer_digests.clear();
        }

        let Some(sent) = sent else {
            return;
        };
        self.peer_digests.insert(from, sent.history_digest);
        if !is_trusted || sent.cluster_id != self.state.history.cluster_id {
            return;
        }

        // A peer omits a history that this agent already has. Merging the empty default changes nothing.
        let history = sent.history.clone().unwrap_or_default();
        self.state.history.merge(history);
        self.state.merge_comparison(sent.comparison.as_ref());
        if let Some(report) = &sent.host.turn {
            self.state.turns.merge(&report.ledger);
        }
        if let Some((verdict, age_ms)) = &sent.verdict {
            self.receive_verdict(from, verdict, Duration::from_millis(*age_ms), now);
        }
    }

    /// Stores a peer's verdict unless the known one is newer. A relayed one must be newer by [`RELAY_MARGIN`].
    fn receive_verdict(&mut self, from: NodeId, verdict: &Verdict, age: Duration, now: Instant) {
        // An age that the local clock cannot represent is too old to be of use.
        let Some(observed_at) = now.checked_sub(age) else {
            return;
        };

        let is_relayed = verdict.author != from;
        let margin = if is_relayed {
            RELAY_MARGIN
        } else {
            Duration::ZERO
        };
        let known = self.state.latest.as_ref();
        if known.is_none_or(|(_, known_at)| *known_at + margin <= observed_at) {
            self.state.latest = Some((verdict.clone(), observed_at));
        }
    }
}

pub fn millis(duration: Duration) -> u64 {
    u64::try_from(duration.as_millis()).unwrap_or(u64::MAX)
}

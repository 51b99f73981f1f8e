//! Defines everything that one agent knows about the cluster's health.

use std::{
    collections::BTreeSet,
    net::SocketAddr,
    ops::Range,
    time::{Duration, Instant},
};

use chronik_core::{
    bootstrap,
    membership::Membership,
    mode::{ServerSigns, VoterSource},
    node::NodeId,
    problem_code::Code,
    quorum::Quorum,
    roster::Roster,
    seats::{Departure, RenewalRefused},
    shared_state::verdict::Verdict,
    trust,
    view::View,
    wire::{EncryptionStatus, ForeignSender},
};

use super::{advice::Platform, problem::Problem};
use crate::{
    disaster_recovery::ControllerState,
    launch::Obstacle,
    survivors::{Support, Unmanaged, UnmanagedMajority},
};

/// How long a packet with another gossip key is reported. An agent that cannot join tries again sooner.
const FOREIGN_KEY_TTL: Duration = Duration::from_secs(60);

#[derive(Debug)]
pub struct Facts<'a> {
    pub me: NodeId,
    pub now: Instant,
    pub membership: &'a Membership,
    pub bootstrap: &'a bootstrap::Status,
    pub quorum: &'a Quorum,
    pub roster: &'a Roster,
    pub encryption: &'a EncryptionStatus,
    /// The planners' verdict, unless it is outdated.
    pub verdict: Option<&'a Verdict>,
    pub leadership: Leadership,
    /// The voters whose agents have confirmed that their data is lost.
    pub data_lost: BTreeSet<NodeId>,
    /// `None` without a driver.
    pub server: Option<LocalServer>,
    pub launcher: Launcher,
    pub backups: Option<Backups<'a>>,
    pub contact: Contact<'a>,
    pub settings: Settings,
    /// The problems that depend on no other fact, such as a failing provider.
    pub standalone: Vec<Problem>,
}

/// What this agent knows about its contact with the others, beyond the member list.
#[derive(Debug)]
pub struct Contact<'a> {
    /// The members and endpoints that clients are offered.
    pub view: &'a View,
    /// The seeds, as long as this agent has reached no other agent.
    pub silent_seeds: Vec<SocketAddr>,
    /// The members whose messages arrive, but that nothing reaches at their advertised address, sorted by id.
    pub unreachable: &'a [NodeId],
    /// True if no provider lists this agent's address, and no peer on another host has reached it there.
    pub is_unreached: bool,
    /// Why `voters renew` would be refused now.
    pub renewal_refusal: Option<RenewalRefused>,
    pub trust: trust::Findings,
}

impl<'a> Contact<'a> {
    /// Returns the facts of an agent that knows of no trouble beyond `view`.
    pub fn new(view: &'a View) -> Self {
        Self {
            view,
            silent_seeds: Vec::new(),
            unreachable: &[],
            is_unreached: false,
            renewal_refusal: None,
            trust: trust::Findings::default(),
        }
    }

    pub(super) fn is_unreachable(&self, id: NodeId) -> bool {
        self.unreachable.binary_search(&id).is_ok()
    }
}

/// What `exec` has reported.
#[derive(Debug)]
pub struct Launcher {
    pub obstacle: Option<Obstacle>,
    /// True if it is about to start the local server, or has just done so.
    pub is_launching: bool,
}

/// The signs of a working leader that need no current verdict.
#[derive(Debug)]
pub struct Leadership {
    /// When writes were last known to commit, unless the server has refused one since.
    pub committed_at: Option<Instant>,
    /// The only live agent that says that its server leads.
    pub claimed_leader: Option<NodeId>,
}

#[derive(Debug, Clone, Default)]
pub struct Settings {
    pub platform: Platform,
    pub has_providers: bool,
    /// False for `--replace-failed never`.
    pub repairs: bool,
    /// The name of the StatefulSet, and the last known ordinals of its desired pods.
    pub statefulset: Option<(String, Range<u32>)>,
}

/// The kind of the local server, and the result of its latest poll.
#[derive(Debug, Clone, Default)]
pub struct LocalServer {
    /// How `voters recover` supports it, and whether that then takes a restart.
    pub recovery: Support,
    pub recovers_on_start: bool,
    /// True if `exec` reads its data, instead of counting its starts.
    pub has_readable_data: bool,
    /// True if a replacement needs consent or `--auto-replace`, whatever `--replace-failed` says.
    pub has_pinned_data: bool,
    /// The names under which agents announce its peer address.
    pub peer_endpoints: &'static [&'static str],
    pub probe: Probe,
    pub responds: bool,
    pub has_leader: bool,
    pub leader: Option<NodeId>,
    pub members: Vec<ProbedMember>,
    /// The poll's error or the server's own, each with its fix.
    pub errors: Vec<String>,
    pub replication_pending: Option<String>,
    /// The servers that wait for a membership change: name, code and message. Only the leader's agent knows them.
    pub waits: Vec<(String, &'static str, String)>,
    /// What is known of the other servers without their agents.
    pub unmanaged: Unmanaged,
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum Probe {
    Up,
    Down,
    /// The poll has timed out, but the server has answered recently.
    Slow,
    /// The polls keep timing out.
    Hung,
    /// The server responds, but does not follow the cluster's leader.
    Stalled,
    WrongCluster,
    LoginRefused,
    #[default]
    Inconclusive,
}

/// A member, as seen from this host.
#[derive(Debug, Clone)]
pub struct ProbedMember {
    pub id: Option<NodeId>,
    pub name: String,
    pub address: Option<String>,
    pub is_up: Option<bool>,
    pub is_leader: bool,
}

#[derive(Debug)]
pub struct Backups<'a> {
    pub state: &'a ControllerState,
    /// False if the store only records the cluster.
    pub has_snapshots: bool,
    pub unix_ms: u64,
}

impl Facts<'_> {
    /// Returns the local server, if its last poll succeeded.
    pub(super) fn server_view(&self) -> Option<&LocalServer> {
        self.server.as_ref().filter(|server| server.responds)
    }

    /// Returns true if the local server names a leader, or has only just stopped answering in time.
    pub(super) fn may_follow_leader(&self) -> bool {
        self.server
            .as_ref()
            .is_some_and(|server| server.has_leader || server.probe == Probe::Slow)
    }

    /// Returns the voters that a recovery could not stop, if they are a majority.
    pub(super) fn unmanaged_majority(&self) -> Option<UnmanagedMajority> {
        let voters = &self.bootstrap.cluster.as_ref()?.voters;
        self.server
            .as_ref()?
            .unmanaged
            .majority(voters, self.membership)
    }

    pub(super) fn store(&self) -> Option<&ControllerState> {
        self.backups.as_ref().map(|backups| backups.state)
    }

    /// Returns true if `backup restore` would be accepted, which needs a usable store and a gossip key.
    pub(super) fn can_restore(&self) -> bool {
        self.store().is_some_and(|store| store.can_restore) && self.has_key()
    }

    pub(super) fn is_established(&self) -> bool {
        self.bootstrap
            .cluster
            .as_ref()
            .is_some_and(|cluster| cluster.established)
    }

    /// Returns the cluster, if the agents keep its voters themselves.
    pub(super) fn cluster_of_agents(&self) -> Option<&bootstrap::Cluster> {
        let has_driver = self.server.is_some() || self.verdict.is_some();
        if has_driver || self.roster.source != VoterSource::Agents {
            return None;
        }
        self.bootstrap.cluster.as_ref()
    }

    /// Returns the evidence that the voter with this id will not return.
    pub(super) fn departure_of(&self, id: Option<NodeId>) -> Option<Departure> {
        self.roster.list.gone.get(&id?).copied()
    }

    pub(super) fn has_only_agents(&self) -> bool {
        // Only the agent of a leader that has a driver makes a verdict.
        self.verdict.is_none() && self.server_signs().has_only_agents()
    }

    pub(super) fn server_signs(&self) -> ServerSigns<'_> {
        ServerSigns {
            membership: self.membership,
            bootstrap: self.bootstrap,
            has_driver: self.server.is_some(),
        }
    }

    pub(super) fn is_voter(&self) -> bool {
        self.bootstrap
            .cluster
            .as_ref()
            .is_some_and(|cluster| cluster.has_voter(self.me))
    }

    pub(super) fn is_writable(&self) -> Option<bool> {
        self.verdict.map(|verdict| verdict.is_writable)
    }

    pub(super) fn is_in_maintenance(&self) -> bool {
        let mut problems = self.standalone.iter();
        problems.any(|problem| problem.code == Code::Maintenance)
    }

    pub(super) fn has_key(&self) -> bool {
        !self.encryption.keys.is_empty()
    }

    /// Returns true if this agent should have a verdict, but has none. Only an agent with a driver expects one. A
    /// non-voter does not if the leader's agent has contacted it (`admits`) without sending one.
    pub(super) fn lacks_verdict(&self) -> bool {
        self.verdict.is_none()
            && self.server.is_some()
            && (self.is_voter() || self.bootstrap.admits.is_none())
    }

    /// Returns the latest sender of gossip with another key, unless it has since joined or fallen silent.
    pub(super) fn foreign_sender(&self) -> Option<&ForeignSender> {
        let sender = self.encryption.stranger.as_ref()?;
        if self.now >= sender.at + FOREIGN_KEY_TTL {
            return None;
        }

        // A sender over TCP has another port than its member.
        let has_joined = self.membership.active().any(|member| {
            let is_newcomer = member.addr.ip() == sender.from.ip() && member.since >= sender.at;
            is_newcomer || member.addr == sender.from
        });
        // It may also have joined, and stopped again.
        let had_joined = self.membership.members.values().any(|member| {
            let was_heard = member.last_heard > Some(sender.at);
            member.addr.ip() == sender.from.ip() && was_heard && !member.status.is_active()
        });
        if has_joined || had_joined {
            None
        } else {
            Some(sender)
        }
    }

    pub fn own_name(&self) -> String {
        self.membership
            .members
            .get(&self.me)
            .map_or_else(|| self.me.to_string(), |me| me.name.to_string())
    }
}

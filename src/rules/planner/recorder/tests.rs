//! Checks what the history says after a takeover, and after the additions that resemble one.

use std::collections::BTreeSet;

use chronik_core::{bootstrap::Cluster, membership::Membership};

use super::*;
use crate::{
    admission::{
        ObservedHealth, Removal,
        fixture::{self, CHRONIK, id, letter, member, member_entry},
    },
    planner::{Abilities, Desired, HostReport, ServerView, SharedState, Takeover},
};

#[test]
fn failed_takeover_by_the_voters_own_agent_is_not_confirmed() {
    let mut cluster = TestCluster::new(3);
    cluster.begin(admission(2, 3), Some(2));

    assert_eq!(cluster.confirm(), []);
}

#[test]
fn takeover_by_the_voters_own_agent_is_confirmed_after_its_removal() {
    let mut cluster = TestCluster::new(3);
    cluster.begin(admission(2, 3), Some(2));

    cluster.observation.list.members.remove(&member(2));
    assert_eq!(cluster.confirm(), [ChangeAction::Remove]);

    cluster.list(2, 2);
    assert_eq!(cluster.confirm(), [ChangeAction::AddVoter]);
}

#[test]
fn takeover_by_another_agent_is_confirmed_once_that_agent_is_listed() {
    let mut cluster = TestCluster::new(3);
    cluster.begin(admission(3, 3), Some(3));
    assert_eq!(cluster.confirm(), []);

    cluster.list(2, 3);
    assert_eq!(cluster.confirm(), [ChangeAction::AddVoter]);
}

#[test]
fn takeover_keeps_the_intended_size() {
    for successor in [2, 5] {
        let mut cluster = TestCluster::new(5);
        assert_eq!(cluster.record_size(), 3);

        cluster.begin(admission(successor, 3), Some(successor));
        cluster.list(2, successor);
        cluster.complete();

        assert_eq!(cluster.record_size(), 3, "successor {successor}");
    }
}

#[test]
fn takeover_that_is_retried_with_another_successor_keeps_the_intended_size() {
    let mut cluster = TestCluster::new(5);
    assert_eq!(cluster.record_size(), 3);

    cluster.begin(admission(5, 3), Some(5));
    cluster.begin(admission(6, 3), Some(6));
    cluster.list(2, 6);
    assert_eq!(cluster.confirm(), [ChangeAction::AddVoter]);

    assert_eq!(cluster.record_size(), 3);
}

#[test]
fn takeover_that_is_retried_with_the_same_successor_keeps_its_records() {
    let mut cluster = TestCluster::new(3);
    cluster.begin(admission(3, 3), Some(3));
    let first_attempt = cluster.history.changes.clone();

    cluster.begin(admission(3, 3), Some(3));

    assert_eq!(cluster.history.changes, first_attempt);
}

#[test]
fn addition_after_a_removal_restores_the_intended_size() {
    let mut cluster = TestCluster::new(3);
    assert_eq!(cluster.record_size(), 3);

    cluster.begin(admission(3, 4), None);
    cluster.list(3, 3);
    cluster.complete();
    assert_eq!(cluster.record_size(), 4);

    let voter = NamedMember {
        id: member(3),
        name: letter(3),
    };
    cluster.begin(Change::Remove(voter, Removal::Asked), Some(4));
    cluster.observation.list.members.remove(&member(3));
    cluster.complete();
    assert_eq!(cluster.record_size(), 3);

    cluster.begin(admission(4, 5), None);
    cluster.list(4, 4);
    cluster.complete();
    assert_eq!(cluster.record_size(), 4);
}

/// A cluster with `--voters 3`, whose members have ordinals from 1.
struct TestCluster {
    observation: ClusterObservation,
    history: History,
    unix_ms: u64,
}

impl TestCluster {
    fn new(voters: usize) -> Self {
        let mut cluster = Self {
            observation: fixture::look(CHRONIK, voters, 2),
            history: History::default(),
            unix_ms: 0,
        };
        for server in 0..voters {
            cluster.list(server, server);
        }
        cluster
    }

    /// Lists the member `server` as a voter that belongs to `agent`.
    fn list(&mut self, server: usize, agent: usize) {
        let entry = ClusterMemberEntry {
            node: Some(id(agent)),
            number: u16::try_from(server + 1).ok(),
            ..member_entry(server, true, ObservedHealth::CaughtUp)
        };
        self.observation.list.members.insert(member(server), entry);
    }

    /// Records the intent to make a requested change.
    fn begin(&mut self, change: Change, replacement: Option<usize>) {
        let intended = Intended {
            change,
            cause: ChangeRecord::REQUESTED,
            requester: None,
            replacement: replacement.map(letter),
            replaces: None,
        };
        self.round(|recorder| recorder.begin(&intended));
    }

    /// Marks every record as done, as a reply from the server does.
    fn complete(&mut self) {
        for record in &mut self.history.changes {
            record.is_done = true;
        }
    }

    fn confirm(&mut self) -> Vec<ChangeAction> {
        let confirmed = self.round(|recorder| recorder.confirm());
        confirmed.iter().map(|record| record.action).collect()
    }

    fn record_size(&mut self) -> usize {
        self.round(|recorder| recorder.record_size());
        self.history.size.unwrap().voters
    }

    /// Runs `record` one second after the previous round.
    fn round<T>(&mut self, record: impl FnOnce(&mut Recorder<'_>) -> T) -> T {
        self.unix_ms += 1000;

        let cluster = Cluster {
            id: [1_u8; 16].into(),
            initial_config: None,
            voters: Vec::new(),
            config_index: 0,
            established: true,
        };
        let desired = Desired {
            voters: VoterCount::try_from(3_u16).ok(),
            replace_failed: None,
            is_timeout_explicit: false,
            has_gossip_key: true,
            is_in_maintenance: false,
            skips_periodic_comparison: false,
        };
        let inputs = Inputs {
            me: id(0),
            desired,
            server: &server_view(),
            cluster: &cluster,
            agents: &Membership::default(),
            terminated: &BTreeSet::new(),
            unhealthy: &BTreeSet::new(),
            host: &HostReport::default(),
            shared: &SharedState::default(),
            request: None,
            now: fixture::start(),
            unix_ms: self.unix_ms,
        };

        record(&mut Recorder {
            inputs: &inputs,
            observation: &self.observation,
            history: &mut self.history,
        })
    }
}

fn admission(agent: usize, ordinal: u16) -> Change {
    Change::AdmitVoter(JoiningServer {
        node: id(agent),
        name: letter(agent),
        number: Some(ordinal),
    })
}

/// Returns a view without members, because the recorder takes those from the observation.
fn server_view() -> ServerView {
    ServerView {
        abilities: Abilities {
            changes: Some(CHRONIK),
            has_comparable_index: false,
            can_move_learner: false,
            can_move_voter: false,
            is_leader_optional: false,
            is_status_optional: false,
            joins_itself: false,
            can_hand_over: false,
            has_hashes: false,
            takeover: Takeover::Unsupported,
        },
        me: member(0),
        leader: Some(member(0)),
        index: None,
        version: None,
        software_version: None,
        data_bytes: None,
        members: BTreeMap::new(),
        peer_endpoints: Vec::new(),
    }
}

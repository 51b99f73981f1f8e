//! Tests which events a series of snapshots causes, and when.

use chronik_core::{
    bootstrap::{Attestation, Cluster, Voter},
    membership::{Member, Metadata, ReservedTag},
    node::Role,
    string_enum::StringEnum as _,
};
use chronik_rules::status::{self, Contact, Facts, Launcher, Leadership, Settings};

use super::*;
use crate::http::fixture;

const NOTHING: [&str; 0] = [];

#[test]
fn failed_voter_is_named_once_its_failure_has_settled() {
    let mut agent = Agent::new();

    assert_eq!(agent.set_status(3, MemberStatus::Failed), NOTHING);
    assert_eq!(agent.wait(999), NOTHING);
    assert_eq!(
        agent.wait(1),
        [
            "DEBUG member-failed, 1s ago: node-3 failed",
            "WARN voter-failed (agent_down), 1s ago: voter unavailable: node-3; 2 of 3 voters are alive, and 2 are needed"
        ]
    );
    assert_eq!(agent.wait(60_000), NOTHING);

    agent.set_status(3, MemberStatus::Alive);
    assert_eq!(
        agent.wait(1_000),
        ["INFO member-joined, 1s ago: node-3 joined"]
    );
}

#[test]
fn members_that_fail_together_share_an_event_dated_to_the_first() {
    let mut agent = Agent::new();

    agent.set_status(5, MemberStatus::Failed);
    agent.wait(300);
    agent.set_status(4, MemberStatus::Failed);
    agent.wait(300);
    agent.set_status(3, MemberStatus::Failed);

    assert_eq!(
        agent.wait(1_000),
        [
            "INFO member-failed, 1.6s ago: node-3, node-4, node-5 failed",
            "WARN voter-failed (agent_down), 1s ago: voter unavailable: node-3; 2 of 3 voters are alive, and 2 are needed"
        ]
    );
}

#[test]
fn changes_that_never_settle_are_reported_after_five_seconds() {
    let mut agent = Agent::new();
    agent.set_status(4, MemberStatus::Left);

    for step in 0..9 {
        assert_eq!(agent.wait(500), NOTHING);
        agent.announce(5, |it| {
            _ = it.tags.insert("step".parse().unwrap(), step.to_string())
        });
    }

    assert_eq!(
        agent.wait(500),
        [
            "INFO member-left, 5s ago: node-4 left",
            "DEBUG member-updated, 5s ago: the tags, endpoints or checks of node-5 changed"
        ]
    );
}

#[test]
fn voter_that_leaves_has_not_failed() {
    let mut agent = Agent::new();

    agent.set_status(3, MemberStatus::Left);

    assert_eq!(agent.wait(1_000), ["INFO member-left, 1s ago: node-3 left"]);
}

#[test]
fn lost_quorum_is_reported_once_and_its_return_says_how_long_it_lasted() {
    let mut agent = Agent::new();

    agent.set_status(2, MemberStatus::Failed);
    agent.set_status(3, MemberStatus::Failed);
    assert_eq!(
        agent.wait(1_000),
        [
            "DEBUG member-failed, 1s ago: node-2, node-3 failed",
            "ERROR quorum-lost (agent_down), 1s ago: quorum is lost without node-2, node-3: 1 of 3 voters are alive, and 2 are needed"
        ]
    );
    assert_eq!(agent.wait(60_000), NOTHING);

    agent.set_status(2, MemberStatus::Alive);
    assert_eq!(
        agent.wait(1_000),
        [
            "INFO member-joined, 1s ago: node-2 joined",
            "INFO quorum-back, 0ns ago: quorum is back after 1m 2s: 2 of 3 voters are alive"
        ]
    );
}

#[test]
fn missing_quorum_is_not_reported_just_after_the_start() {
    let mut agent = Agent::new();
    agent.differ = SnapshotDiffer::new(&agent.snapshot);

    agent.set_status(2, MemberStatus::Failed);
    agent.set_status(3, MemberStatus::Failed);

    assert_eq!(agent.wait(4_999), NOTHING);
    assert_eq!(
        agent.wait(1),
        [
            "DEBUG member-failed, 5s ago: node-2, node-3 failed",
            "ERROR quorum-lost (agent_down), 5s ago: quorum is lost without node-2, node-3: 1 of 3 voters are alive, and 2 are needed"
        ]
    );
}

#[test]
fn stopped_servers_are_told_from_failed_hosts() {
    let mut agent = Agent::new();

    agent.announce(3, |it| it.bootstrap.server_up = Some(false));
    assert_eq!(
        agent.wait(1_000),
        [
            "WARN voter-failed (server_down), 1s ago: voter unavailable: node-3 (its server is unresponsive); 2 of 3 voters are alive, and 2 are needed"
        ]
    );

    agent.announce(2, |it| it.bootstrap.server_up = Some(false));
    assert_eq!(
        agent.wait(1_000),
        [
            "ERROR quorum-lost (server_down), 1s ago: quorum is lost without node-2 (its server is unresponsive), node-3 (its server is unresponsive): 1 of 3 voters are alive, and 2 are needed"
        ]
    );
}

#[test]
fn lost_data_has_one_event_of_its_own_once_it_is_confirmed() {
    let mut agent = Agent::new();
    agent.announce(3, lose_data);
    assert_eq!(agent.wait(1_000), NOTHING);

    agent.confirmed_losses.insert(fixture::id(3));

    assert_eq!(
        agent.wait(1_000),
        ["WARN voter-failed (data_lost), 0ns ago: the server of node-3 has lost its data"]
    );
    assert_eq!(agent.wait(60_000), NOTHING);
}

#[test]
fn voter_is_reported_each_time_that_it_is_held_back() {
    let mut agent = Agent::new();
    let hold = |reason: Option<&'static str>| {
        move |it: &mut Metadata| {
            it.bootstrap.server_up = Some(reason.is_none());
            ReservedTag::Held.write(&mut it.tags, reason);
        }
    };

    for _ in 0..2 {
        assert_eq!(
            agent.announce(3, hold(Some("server_state_old"))),
            [
                "WARN voter-failed (held_back), 0ns ago: the server of node-3 is held back: it has outdated data"
            ]
        );
        assert_eq!(agent.wait(1_000), NOTHING);

        agent.announce(3, hold(None));
        agent.wait(1_000);
    }
}

#[test]
fn datacenter_has_one_event_for_its_outage_and_one_for_its_return() {
    let mut agent = Agent::new();
    for (node, name) in [(1, "a"), (2, "a"), (3, "b"), (4, "b"), (5, "a")] {
        agent.announce(node, |it| {
            ReservedTag::Datacenter.write(&mut it.tags, Some(name))
        });
    }
    agent.wait(1_000);

    agent.set_status(3, MemberStatus::Failed);
    agent.set_status(4, MemberStatus::Suspect);
    assert_eq!(agent.wait(1_000), NOTHING);
    agent.set_status(4, MemberStatus::Failed);
    assert_eq!(
        agent.wait(1_000),
        [
            "WARN member-failed (datacenter_unreachable), 2s ago: datacenter b is unreachable: node-3, node-4 failed",
            "INFO voter-failed (datacenter_unreachable), 2s ago: voter unavailable: node-3; 2 of 3 voters are alive, and 2 are needed"
        ]
    );

    agent.set_status(3, MemberStatus::Alive);
    assert_eq!(agent.wait(1_000), NOTHING);
    agent.set_status(4, MemberStatus::Alive);
    assert_eq!(
        agent.wait(1_000),
        [
            "INFO member-joined (datacenter_recovered), 2s ago: datacenter b is reachable again: node-3, node-4 joined"
        ]
    );
}

#[test]
fn provider_is_reported_from_its_third_failure_until_it_answers() {
    let mut agent = Agent::new();

    assert_eq!(agent.fail_polls(2), NOTHING);
    assert_eq!(
        agent.fail_polls(3),
        [
            "WARN provider-failed, 62s ago: provider dns has failed 3 times in a row, so its 1 previously discovered seeds are used: timed out"
        ]
    );
    assert_eq!(agent.fail_polls(4), NOTHING);
    assert_eq!(
        agent.fail_polls(0),
        ["INFO provider-back, 0ns ago: provider dns answers again after 1m 2s"]
    );
    assert_eq!(agent.fail_polls(0), NOTHING);
}

/// Node-1 in an established cluster of three voters, beside node-4 and node-5. Each step returns the events that it causes.
struct Agent {
    confirmed_losses: BTreeSet<NodeId>,
    differ: SnapshotDiffer,
    snapshot: Snapshot,
}

impl Agent {
    fn new() -> Self {
        let mut snapshot = fixture::snapshot(7);
        let members = &mut Arc::make_mut(&mut snapshot.membership).members;
        let first = members[&fixture::id(1)].clone();
        for node in 1..=5 {
            let mut metadata = Metadata::clone(&first.metadata);
            metadata.name = format!("node-{node}").parse().unwrap();
            metadata.role = Role::Server;
            metadata.endpoints.clear();
            metadata.bootstrap.server_up = (node <= 3).then_some(true);

            let member = Member {
                id: fixture::id(node),
                addr: ([10, 0, 0, node], 7946).into(),
                metadata: metadata.into(),
                ..first.clone()
            };
            members.insert(member.id, member);
        }

        let voter = |node| Voter {
            id: Some(fixture::id(node)),
            ordinal: None,
            name: None,
            endpoints: [].into(),
        };
        Arc::make_mut(&mut snapshot.founding).cluster = Some(Cluster {
            id: [7; 16].into(),
            initial_config: None,
            voters: (1..=3).map(voter).collect(),
            config_index: 1,
            established: true,
        });

        let mut agent = Self {
            confirmed_losses: BTreeSet::new(),
            differ: SnapshotDiffer::new(&snapshot),
            snapshot,
        };
        agent.wait(0);
        agent.wait(60_000);
        agent
    }

    fn wait(&mut self, milliseconds: u64) -> Vec<String> {
        self.step(|it| it.taken += Duration::from_millis(milliseconds))
    }

    fn set_status(&mut self, node: u8, status: MemberStatus) -> Vec<String> {
        let now = self.snapshot.taken;
        self.edit(node, |it| {
            it.status = status;
            it.since = now;
        })
    }

    fn announce(&mut self, node: u8, edit: impl FnOnce(&mut Metadata)) -> Vec<String> {
        self.edit(node, |it| edit(Arc::make_mut(&mut it.metadata)))
    }

    fn fail_polls(&mut self, failures: u32) -> Vec<String> {
        self.step(|it| {
            let discovery = Arc::make_mut(&mut it.discovery);
            discovery.index += 1;
            discovery.providers[0].failures = failures;
            discovery.providers[0].error = (failures > 0).then(|| "timed out".to_owned());
        })
    }

    fn edit(&mut self, node: u8, edit: impl FnOnce(&mut Member)) -> Vec<String> {
        self.step(|it| {
            let membership = Arc::make_mut(&mut it.membership);
            membership.index += 1;
            edit(membership.members.get_mut(&fixture::id(node)).unwrap());
        })
    }

    fn step(&mut self, change: impl FnOnce(&mut Snapshot)) -> Vec<String> {
        let mut next = Snapshot {
            membership: self.snapshot.membership.clone(),
            founding: self.snapshot.founding.clone(),
            discovery: self.snapshot.discovery.clone(),
            taken: self.snapshot.taken,
            ..fixture::snapshot(7)
        };
        change(&mut next);
        next.quorum = Arc::new(Quorum {
            index: self.snapshot.quorum.index + 1,
            ..Quorum::assess(&next.membership, &next.founding, None, None, None)
        });

        let status = self.assess(&next);
        let events = self.differ.diff(&self.snapshot, &next, &status);
        self.snapshot = next;
        events.iter().map(describe).collect()
    }

    fn assess(&self, snapshot: &Snapshot) -> Status {
        status::assess(&Facts {
            me: snapshot.about.id,
            now: snapshot.taken,
            membership: &snapshot.membership,
            bootstrap: &snapshot.founding,
            quorum: &snapshot.quorum,
            roster: &snapshot.roster,
            encryption: &snapshot.encryption,
            verdict: None,
            leadership: Leadership {
                committed_at: None,
                claimed_leader: None,
            },
            data_lost: self.confirmed_losses.clone(),
            server: None,
            launcher: Launcher {
                obstacle: None,
                is_launching: false,
            },
            backups: None,
            contact: Contact::new(&snapshot.view),
            settings: Settings::default(),
            standalone: Vec::new(),
        })
    }
}

fn lose_data(metadata: &mut Metadata) {
    metadata.bootstrap.attestation = Attestation::Empty;
    metadata.bootstrap.server_up = Some(false);
}

fn describe(event: &Event) -> String {
    let cause = event.cause.as_ref().map(|cause| format!(" ({cause})"));
    format!(
        "{} {}{}, {:?} ago: {}",
        event.level,
        event.kind.word(),
        cause.unwrap_or_default(),
        event.at - event.since,
        event.sentence
    )
}

//! Unit tests of one bootstrap state machine: each decision, each reason to wait, and the order of disk writes and
//! messages.

mod ballots;
mod clusters;
mod data_identity;
mod directives;
mod forgery;
mod overrides;
mod persistence;
mod recovery;
mod rollback;
mod server_reports;
mod voters;
mod write_failure;

use std::{
    collections::{BTreeMap, BTreeSet},
    net::SocketAddr,
    time::{Duration, Instant},
};

use rand::{SeedableRng, rngs::StdRng};

use super::{
    fixture::{acceptance, certify, electorate_of, founder, id, key, name, peer_entry, signed},
    *,
};
use crate::{node::Role, signing::Signed};

const SECOND: Duration = Duration::from_secs(1);

/// The state machine under test (server 0), with its simulated disk and clock.
struct Host {
    machine: Bootstrap,
    disk: BootstrapRecord,
    now: Instant,
}

fn config(expect: u16) -> Config {
    Config {
        terms: expect.try_into().ok().map(FounderExpectation::Count),
        ..fixture::config(0)
    }
}

/// Returns a gossip view in which servers 1 to `others` are alive.
fn view_with_peers(others: usize) -> PeerView {
    let nodes = (1..=others)
        .map(|server| (id(server), peer_entry(server)))
        .collect();
    PeerView {
        nodes,
        counted: electorate_of(others + 1),
        seeds: 2,
        ..PeerView::default()
    }
}

/// Returns a gossip view of servers 1 to `others`, which all advertise the same `--founders` list as `expectation`.
fn view_with_named_founders(others: usize, expectation: &FounderExpectation) -> PeerView {
    let mut peer_view = view_with_peers(others);
    peer_view
        .nodes
        .values_mut()
        .for_each(|node| node.named = expectation.named_digest());
    peer_view
}

fn initial_config_of(founders: impl IntoIterator<Item = usize>, round: u64) -> InitialConfig {
    let ballot = Ballot { round, node: id(1) };
    InitialConfig::new(
        &name(),
        ballot,
        founders.into_iter().map(founder).collect(),
        None,
    )
}

/// Returns a message that announces a certified initial configuration.
fn config_push(initial_config: &InitialConfig) -> Body {
    let certificates = [(initial_config.id(), certify(initial_config))].into();
    Body::Known(Box::new(ReplicatedState {
        foundings: certificates,
        ..ReplicatedState::default()
    }))
}

/// Returns a message that announces a three-founder configuration, certified by the given servers.
fn config_push_signed_by(initial_config: &InitialConfig, servers: [usize; 3]) -> Body {
    let expectation = FounderExpectation::Count(3.try_into().unwrap());
    let accepted = servers.map(|server| {
        acceptance(
            server,
            initial_config.ballot(),
            &expectation,
            initial_config,
        )
    });
    let certificates = [(
        initial_config.id(),
        Certificate::new(initial_config.clone(), accepted).unwrap(),
    )]
    .into();
    Body::Known(Box::new(ReplicatedState {
        foundings: certificates,
        ..ReplicatedState::default()
    }))
}

/// Returns a message with `reporter`'s signed report of its server's cluster.
fn group_report_push(reporter: usize, number: u64, group: GroupReport) -> Body {
    report_push(
        reporter,
        Report {
            number,
            group: Some(group),
            ..Report::default()
        },
    )
}

/// Returns a message that carries `report`, signed by `reporter`.
fn report_push(reporter: usize, report: Report) -> Body {
    let reports = [(id(reporter), signed(reporter, report))].into();
    Body::Known(Box::new(ReplicatedState {
        reports,
        ..ReplicatedState::default()
    }))
}

/// Returns an anonymous author for an operator directive.
fn anonymous_author() -> Author {
    Author::default()
}

/// Returns signed statements in which these servers retire their node ids.
fn retired_ids<const N: usize>(servers: [usize; N]) -> BTreeMap<NodeId, Signed<Retirement>> {
    servers
        .map(|server| {
            (
                id(server),
                signed(
                    server,
                    Retirement {
                        id: id(server),
                        by: anonymous_author(),
                    },
                ),
            )
        })
        .into()
}

/// Returns a server's `Accepted` message for a configuration, with `--bootstrap-expect 3`.
fn accepted(server: usize, ballot: Ballot, initial_config: &InitialConfig) -> Body {
    Body::Accepted(
        acceptance(
            server,
            ballot,
            &FounderExpectation::Count(3.try_into().unwrap()),
            initial_config,
        )
        .into(),
    )
}

/// Returns a cluster report that lists these servers as voters at configuration index `index`.
fn group(
    cluster_id: ClusterId,
    index: u64,
    voters: impl IntoIterator<Item = usize>,
) -> GroupReport {
    let voter = |server: usize| Voter {
        ordinal: None,
        ..Voter::founder(1, &founder(server))
    };
    let index = ListIndex {
        is_given: true,
        value: index,
    };
    GroupReport {
        cluster_id,
        index,
        voters: voters.into_iter().map(voter).collect(),
        heard: None,
        generation: VoterListGeneration::default(),
        highest_number: None,
    }
}

fn prepare(round: u64, expect: u16) -> Prepare {
    let ballot = Ballot { round, node: id(1) };
    Prepare {
        ballot,
        terms: FounderExpectation::Count(expect.try_into().unwrap()),
        counted: electorate_of(3),
    }
}

fn empty_server(server_id: &str) -> ServerReport {
    ServerReport::blank(server_id.to_owned().try_into().unwrap())
}

fn server_with_data(server_id: &str) -> ServerReport {
    ServerReport {
        has_state: true,
        ..empty_server(server_id)
    }
}

fn report(cluster_id: ClusterId, config_index: u64, voters: &[VoterRef]) -> EstablishedReport {
    let voters = voters.iter().cloned().map(VoterReport::from).collect();
    EstablishedReport {
        cluster_id,
        config_index: Some(config_index),
        voters,
        highest_number: None,
        adopt: false,
    }
}

impl Host {
    fn new(config: Config) -> Self {
        Self::restarted(config, BootstrapRecord::blank(key(0)))
    }

    fn restarted(config: Config, disk: BootstrapRecord) -> Self {
        #[expect(
            clippy::disallowed_methods,
            reason = "only differences between instants matter"
        )]
        let now = Instant::now();
        let machine = Bootstrap::new(config, disk.clone(), now, StdRng::seed_from_u64(7));
        Self { machine, disk, now }
    }

    /// Creates a host that has already learnt the given initial configuration.
    fn with_initial_config(config: Config, initial_config: &InitialConfig) -> Self {
        let mut host = Self::new(config);
        host.receive(1, config_push(initial_config));
        host
    }

    fn drain(&mut self) -> Vec<(NodeId, Body)> {
        while let Some(unsaved) = self.machine.poll_save() {
            self.disk = unsaved.record().clone();
            self.machine.saved(unsaved, self.now);
        }
        std::iter::from_fn(|| self.machine.poll_message())
            .map(|outgoing| (outgoing.to, outgoing.message.body))
            .collect()
    }

    fn receive(&mut self, from: usize, body: Body) -> Vec<(NodeId, Body)> {
        let message = Message {
            cluster_name: name(),
            body,
        };
        self.machine.handle_message(id(from), &message, self.now);
        let sent = self.drain();
        // Announced state is trusted only after it is requested from the sender, so answer that request.
        let is_ask = |(to, body): &(NodeId, Body)| {
            if *to == id(from)
                && let Body::Ask(number) = body
            {
                Some(*number)
            } else {
                None
            }
        };
        match (&message.body, sent.iter().find_map(is_ask)) {
            (Body::Known(state), Some(number)) => {
                let response = ReplicatedStateResponse {
                    number,
                    knowledge: (**state).clone(),
                };
                self.receive(from, Body::Answer(Box::new(response)))
            }
            _ => sent,
        }
    }

    /// Satisfies the rollback guard with an empty response from one peer.
    fn pass_rollback_guard(&mut self) {
        let number = self.machine.timers.state_request_nonce(id(1));
        self.receive(
            1,
            Body::Answer(Box::new(ReplicatedStateResponse {
                number,
                knowledge: ReplicatedState::default(),
            })),
        );
    }

    fn set_peer_view(&mut self, peer_view: PeerView) -> Vec<(NodeId, Body)> {
        self.machine.handle_sightings(peer_view, self.now);
        self.drain()
    }

    /// Advances the clock, firing every timeout that falls due, and returns the messages sent.
    fn wait(&mut self, time: Duration) -> Vec<(NodeId, Body)> {
        let end = self.now + time;
        let mut sent = Vec::new();
        while let Some(at) = self.machine.poll_timeout().filter(|at| *at <= end) {
            self.now = at;
            self.machine.handle_timeout(at);
            sent.extend(self.drain());
        }
        self.now = end;
        sent
    }

    fn decision(&self) -> &'static str {
        match self.machine.decision() {
            Decision::Wait { .. } => "wait",
            Decision::Bootstrap(_) => "bootstrap",
            Decision::Resume(_) => "resume",
            Decision::Join(_) => "join",
            Decision::Conflict(_) => "conflict",
        }
    }

    fn reasons(&self) -> Vec<&'static str> {
        let Decision::Wait { reasons } = self.machine.decision() else {
            panic!("{:?}", self.machine.decision())
        };
        assert!(
            reasons
                .iter()
                .all(|reason| reason.to_string().contains(": ")),
            "no remedy: {reasons:?}"
        );
        reasons.iter().map(Reason::code).collect()
    }
}

/// Returns the ballot of the first `Prepare` among the sent messages.
fn first_prepare_ballot(sent: &[(NodeId, Body)]) -> Ballot {
    let ballot = sent.iter().find_map(|(_, body)| {
        let Body::Prepare(prepare) = body else {
            return None;
        };
        Some(prepare.ballot)
    });
    ballot.unwrap_or_else(|| panic!("no ballot in {sent:?}"))
}

fn promise(server: usize, ballot: Ballot, accepted: Option<(Ballot, &InitialConfig)>) -> Body {
    let accepted = accepted.map(|(ballot, initial_config)| AcceptedBefore {
        ballot,
        founding: initial_config.clone(),
    });
    Body::Promise(Box::new(Promise {
        ballot,
        accepted,
        founder: founder(server),
        zone: None,
    }))
}

fn accepts(sent: &[(NodeId, Body)]) -> Vec<(NodeId, InitialConfig)> {
    let accept = |(to, body): &(NodeId, Body)| {
        let Body::Accept(accept) = body else {
            return None;
        };
        Some((*to, accept.founding.clone()))
    };
    sent.iter().filter_map(accept).collect()
}

/// Returns a message that announces the host's entire replicated state.
fn full_state_push(host: &Host) -> Body {
    Body::Known(Box::new(host.disk.knowledge.clone()))
}

//! Unit tests of one bootstrap state machine: each decision, each reason to wait, and the order of disk writes and
//! messages.

mod ballots;
mod clusters;
mod data_identity;
mod directives;
mod forgery;
mod moved_data;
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
use crate::{node::Role, signing::Signed, start::fixture::Agent};

const SECOND: Duration = Duration::from_secs(1);

/// The server under test, named `a`. Its peers are named `b`, `c` and so on, in the order of their node ids.
const LOCAL: usize = 0;
const PEER_B: usize = 1;
const PEER_C: usize = 2;
const PEER_D: usize = 3;
const PEER_E: usize = 4;
const PEER_F: usize = 5;
const PEER_G: usize = 6;
/// The identity that the host takes when it gives up its node id.
const NEW_IDENTITY: usize = 9;

/// The largest number of servers that a ballot may count.
const SERVER_LIMIT: usize = 128;

/// The round of a Paxos ballot.
struct Round(u64);

/// The configuration index of a voter list.
struct Index(u64);

/// The position of a report in the sequence of its reporter's reports.
struct ReportNumber(u64);

/// The state machine under test, with its simulated disk and clock.
struct Host {
    machine: Agent,
    disk: BootstrapRecord,
    now: Instant,
}

/// Returns the local configuration with this value of `--bootstrap-expect`.
fn config_expecting(expect: u16) -> Config {
    Config {
        terms: expect.try_into().ok().map(FounderExpectation::Count),
        ..fixture::config(LOCAL)
    }
}

fn config_without_expect() -> Config {
    Config {
        terms: None,
        ..fixture::config(LOCAL)
    }
}

fn without_gossip_key(config: Config) -> Config {
    Config {
        directive_scope: DirectiveScope::Here,
        ..config
    }
}

fn three_founders() -> FounderExpectation {
    FounderExpectation::Count(3.try_into().unwrap())
}

/// Returns the id of a cluster that has no initial configuration.
fn foreign_cluster_id() -> ClusterId {
    ClusterId::from([9; 16])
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
    for node in peer_view.nodes.values_mut() {
        node.named = expectation.named_digest();
    }
    peer_view
}

fn mark_down(view: &mut PeerView, peer: usize) {
    view.nodes.get_mut(&id(peer)).unwrap().contact = Contact::Remembered;
}

fn founded_by(founders: impl IntoIterator<Item = usize>) -> InitialConfig {
    founded_in(Round(1), founders)
}

/// Returns an initial configuration that `PEER_B` proposed in the given round.
fn founded_in(Round(round): Round, founders: impl IntoIterator<Item = usize>) -> InitialConfig {
    let ballot = Ballot {
        round,
        node: id(PEER_B),
    };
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
        initial_configs: certificates,
        ..ReplicatedState::default()
    }))
}

/// Returns a message that announces a three-founder configuration, certified by the given servers.
fn config_push_signed_by(initial_config: &InitialConfig, servers: [usize; 3]) -> Body {
    let expectation = three_founders();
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
        initial_configs: certificates,
        ..ReplicatedState::default()
    }))
}

/// Returns a message with `reporter`'s signed report of its server's cluster.
fn voter_list_push(
    reporter: usize,
    ReportNumber(number): ReportNumber,
    group: GroupReport,
) -> Body {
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

fn retirement_push(retired: BTreeMap<NodeId, Signed<Retirement>>) -> Body {
    Body::Known(Box::new(ReplicatedState {
        retired,
        ..ReplicatedState::default()
    }))
}

fn message_with(body: Body) -> Message {
    Message {
        cluster_name: name(),
        body,
    }
}

/// Returns a server's `Accepted` message for a configuration, with `--bootstrap-expect 3`.
fn accepted(server: usize, ballot: Ballot, initial_config: &InitialConfig) -> Body {
    Body::Accepted(acceptance(server, ballot, &three_founders(), initial_config).into())
}

/// Returns a cluster report that lists these servers as voters at configuration index `index`.
fn voter_list(
    cluster_id: ClusterId,
    Index(index): Index,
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

/// Returns `PEER_B`'s request for a promise, with `--bootstrap-expect 3`.
fn prepare(round: Round) -> Prepare {
    prepare_expecting(3, round)
}

fn prepare_expecting(expect: u16, Round(round): Round) -> Prepare {
    let ballot = Ballot {
        round,
        node: id(PEER_B),
    };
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

/// Marks a report as that of a launcher, which reports once instead of sending heartbeats.
fn one_off(report: ServerReport) -> ServerReport {
    ServerReport {
        once: true,
        ..report
    }
}

/// Returns the local server's report that its cluster is running. `voters` is empty if the server does not list them.
fn cluster_report(
    cluster_id: ClusterId,
    Index(config_index): Index,
    voters: &[VoterRef],
) -> EstablishedReport {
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
        Self::restarted(config, BootstrapRecord::empty(key(LOCAL)))
    }

    fn restarted(config: Config, disk: BootstrapRecord) -> Self {
        #[expect(
            clippy::disallowed_methods,
            reason = "only differences between instants matter"
        )]
        let now = Instant::now();
        let machine = Agent::new(config, disk.clone(), now, StdRng::seed_from_u64(7));
        Self { machine, disk, now }
    }

    /// Creates a host that has already learnt the given initial configuration.
    fn with_initial_config(config: Config, initial_config: &InitialConfig) -> Self {
        let mut host = Self::new(config);
        host.receive(PEER_B, config_push(initial_config));
        host
    }

    fn server_reports(&mut self, report: ServerReport) {
        self.machine.server_attests(report, self.now);
    }

    fn server_reports_cluster(&mut self, report: &EstablishedReport) -> Result<(), ReportRefused> {
        self.machine.established(report, self.now)
    }

    fn server_asks_for_decision(&mut self, server_id: Option<&ServerId>) -> Decision {
        self.machine.server_asks(server_id, self.now)
    }

    fn server_requests_start(&mut self, report: ServerReport) -> Decision {
        self.machine.server_begins(report, self.now)
    }

    /// Completes all pending writes, and returns the messages sent.
    fn save_and_send(&mut self) -> Vec<(NodeId, Body)> {
        while let Some(unsaved) = self.machine.poll_save() {
            self.disk = unsaved.record().clone();
            self.machine.saved(unsaved, self.now);
        }
        std::iter::from_fn(|| self.machine.poll_message())
            .map(|outgoing| (outgoing.to, outgoing.message.body))
            .collect()
    }

    fn receive(&mut self, from: usize, body: Body) -> Vec<(NodeId, Body)> {
        let message = message_with(body);
        self.machine.handle_message(id(from), &message, self.now);
        let sent = self.save_and_send();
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
                    replicated_state: (**state).clone(),
                };
                self.receive(from, Body::Answer(Box::new(response)))
            }
            _ => sent,
        }
    }

    fn receive_voter_list(&mut self, reporter: usize, number: ReportNumber, list: GroupReport) {
        self.receive(reporter, voter_list_push(reporter, number, list));
    }

    /// Satisfies the rollback guard with an empty response from one peer.
    fn pass_rollback_guard(&mut self) {
        let number = self.machine.timers.state_request_nonce(id(PEER_B));
        self.receive(
            PEER_B,
            Body::Answer(Box::new(ReplicatedStateResponse {
                number,
                replicated_state: ReplicatedState::default(),
            })),
        );
    }

    fn set_peer_view(&mut self, peer_view: PeerView) -> Vec<(NodeId, Body)> {
        self.machine.handle_sightings(peer_view, self.now);
        self.save_and_send()
    }

    /// Advances the clock, firing every timeout that falls due, and returns the messages sent.
    fn wait(&mut self, time: Duration) -> Vec<(NodeId, Body)> {
        let end = self.now + time;
        let mut sent = Vec::new();
        while let Some(at) = self.machine.poll_timeout().filter(|at| *at <= end) {
            self.now = at;
            self.machine.handle_timeout(at);
            sent.extend(self.save_and_send());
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

    fn warnings(&self) -> Vec<&'static str> {
        self.machine.remarks().iter().map(Reason::code).collect()
    }

    /// Returns the codes of the reasons to wait. Panics if the host is not waiting.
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
        initial_config: initial_config.clone(),
    });
    Body::Promise(Box::new(Promise {
        ballot,
        accepted,
        founder: founder(server),
        zone: None,
    }))
}

/// Returns the reason for the refusal, if the first sent message is a `Nack`.
fn refusal_in(sent: &[(NodeId, Body)]) -> Option<Refusal> {
    let (_, Body::Nack(nack)) = &sent[0] else {
        return None;
    };
    Some(nack.refusal)
}

/// Returns the recipient and the proposed configuration of each `Accept` among the sent messages.
fn accept_requests(sent: &[(NodeId, Body)]) -> Vec<(NodeId, InitialConfig)> {
    let accept = |(to, body): &(NodeId, Body)| {
        let Body::Accept(accept) = body else {
            return None;
        };
        Some((*to, accept.initial_config.clone()))
    };
    sent.iter().filter_map(accept).collect()
}

/// Returns a message that announces the host's entire replicated state.
fn full_state_push(host: &Host) -> Body {
    Body::Known(Box::new(host.disk.replicated_state.clone()))
}

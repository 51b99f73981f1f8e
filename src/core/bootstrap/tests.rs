//! Unit tests of one bootstrap state machine: each decision, each reason to wait, and the order of disk writes and
//! messages.

mod ballots;
mod clusters;
mod lies;
mod overrides;
mod record;
mod rollback;
mod servers;
mod voters;
mod words;

use std::{
    collections::{BTreeMap, BTreeSet},
    net::SocketAddr,
    time::{Duration, Instant},
};

use rand::{SeedableRng, rngs::StdRng};

use super::{
    fixture::{acceptance, counted, founder, id, key, name, proven, signed},
    *,
};
use crate::{node::Role, signing::Signed};

const SECOND: Duration = Duration::from_secs(1);

/// The state machine under test (server 0), with its simulated disk and clock.
struct Host {
    machine: Bootstrap,
    disk: FoundingRecord,
    now: Instant,
}

fn config(expect: u16) -> Config {
    Config { terms: expect.try_into().ok().map(Terms::Count), ..fixture::config(0) }
}

fn sighting(server: usize) -> Sighting {
    Sighting {
        founder: founder(server),
        zone: None,
        role: Role::Server,
        contact: Contact::Direct,
        expect: Some(3),
        named: None,
        cluster_id: None,
        attestation: Attestation::Silent,
        knowledge: None,
    }
}

/// Returns a gossip view in which servers 1 to `others` are alive.
fn sightings(others: usize) -> Sightings {
    let nodes = (1..=others).map(|server| (id(server), sighting(server))).collect();
    Sightings { nodes, counted: counted(others + 1), seeds: 2, ..Sightings::default() }
}

/// Returns a gossip view of servers 1 to `others`, which all advertise the same `--founders` list as `terms`.
fn sightings_of(others: usize, terms: &Terms) -> Sightings {
    let mut sightings = sightings(others);
    sightings.nodes.values_mut().for_each(|node| node.named = terms.named_digest());
    sightings
}

fn founding(founders: impl IntoIterator<Item = usize>, round: u64) -> Founding {
    let ballot = Ballot { round, node: id(1) };
    Founding::new(&name(), ballot, founders.into_iter().map(founder).collect(), None)
}

/// Returns a message that announces a certified initial configuration.
fn founded(founding: &Founding) -> Body {
    let foundings = [(founding.id(), proven(founding))].into();
    Body::Known(Box::new(Knowledge { foundings, ..Knowledge::default() }))
}

/// Returns a message that announces a three-founder configuration, certified by the given servers.
fn founded_by(founding: &Founding, servers: [usize; 3]) -> Body {
    let terms = Terms::Count(3.try_into().unwrap());
    let accepted = servers.map(|server| acceptance(server, founding.ballot(), &terms, founding));
    let foundings = [(founding.id(), Certificate::new(founding.clone(), accepted).unwrap())].into();
    Body::Known(Box::new(Knowledge { foundings, ..Knowledge::default() }))
}

/// Returns a message with `reporter`'s signed report of its server's cluster.
fn reported(reporter: usize, number: u64, group: GroupReport) -> Body {
    told(reporter, Report { number, group: Some(group), ..Report::default() })
}

/// Returns a message that carries `report`, signed by `reporter`.
fn told(reporter: usize, report: Report) -> Body {
    let reports = [(id(reporter), signed(reporter, report))].into();
    Body::Known(Box::new(Knowledge { reports, ..Knowledge::default() }))
}

/// Returns an anonymous author for an operator directive.
fn nobody() -> Speaker {
    Speaker::default()
}

/// Returns signed statements in which these servers retire their node ids.
fn retired_ids<const N: usize>(servers: [usize; N]) -> BTreeMap<NodeId, Signed<Retirement>> {
    servers.map(|server| (id(server), signed(server, Retirement { id: id(server), by: nobody() }))).into()
}

/// Returns a server's `Accepted` message for a configuration, with `--bootstrap-expect 3`.
fn accepted(server: usize, ballot: Ballot, founding: &Founding) -> Body {
    Body::Accepted(acceptance(server, ballot, &Terms::Count(3.try_into().unwrap()), founding).into())
}

/// Returns a cluster report that lists these servers as voters at configuration index `index`.
fn group(cluster_id: ClusterId, index: u64, voters: impl IntoIterator<Item = usize>) -> GroupReport {
    let voter = |server: usize| Voter { ordinal: None, ..Voter::founder(1, &founder(server)) };
    let index = ListIndex { is_given: true, value: index };
    GroupReport {
        cluster_id,
        index,
        voters: voters.into_iter().map(voter).collect(),
        heard: None,
        generation: Generation::default(),
        highest_number: None,
    }
}

fn prepare(round: u64, expect: u16) -> Prepare {
    let ballot = Ballot { round, node: id(1) };
    Prepare { ballot, terms: Terms::Count(expect.try_into().unwrap()), counted: counted(3) }
}

fn blank_server(server_id: &str) -> ServerReport {
    ServerReport::blank(server_id.to_owned().try_into().unwrap())
}

fn server_with_data(server_id: &str) -> ServerReport {
    ServerReport { has_state: true, ..blank_server(server_id) }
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
        Self::restarted(config, FoundingRecord::blank(key(0)))
    }

    fn restarted(config: Config, disk: FoundingRecord) -> Self {
        #[expect(clippy::disallowed_methods, reason = "some instant to start from; only differences matter")]
        let now = Instant::now();
        let machine = Bootstrap::new(config, disk.clone(), now, StdRng::seed_from_u64(7));
        Self { machine, disk, now }
    }

    /// Creates a host that has already learnt the given initial configuration.
    fn knowing(config: Config, founding: &Founding) -> Self {
        let mut host = Self::new(config);
        host.hear(1, founded(founding));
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

    fn hear(&mut self, from: usize, body: Body) -> Vec<(NodeId, Body)> {
        let message = Message { cluster_name: name(), body };
        self.machine.handle_message(id(from), &message, self.now);
        let said = self.drain();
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
        match (&message.body, said.iter().find_map(is_ask)) {
            (Body::Known(knowledge), Some(number)) => {
                let answer = Answer { number, knowledge: (**knowledge).clone() };
                self.hear(from, Body::Answer(Box::new(answer)))
            }
            _ => said,
        }
    }

    /// Satisfies the rollback guard with an empty response from one peer.
    fn pass_guard(&mut self) {
        let number = self.machine.pace.number_question(id(1));
        self.hear(1, Body::Answer(Box::new(Answer { number, knowledge: Knowledge::default() })));
    }

    fn see(&mut self, sightings: Sightings) -> Vec<(NodeId, Body)> {
        self.machine.handle_sightings(sightings, self.now);
        self.drain()
    }

    /// Advances the clock, firing every timeout that falls due, and returns the messages sent.
    fn wait(&mut self, time: Duration) -> Vec<(NodeId, Body)> {
        let end = self.now + time;
        let mut said = Vec::new();
        while let Some(at) = self.machine.poll_timeout().filter(|at| *at <= end) {
            self.now = at;
            self.machine.handle_timeout(at);
            said.extend(self.drain());
        }
        self.now = end;
        said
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
        assert!(reasons.iter().all(|reason| reason.to_string().contains(": ")), "no remedy: {reasons:?}");
        reasons.iter().map(Reason::code).collect()
    }
}

/// Returns the ballot of the first `Prepare` among the sent messages.
fn prepared(said: &[(NodeId, Body)]) -> Ballot {
    let ballot = said.iter().find_map(|(_, body)| {
        let Body::Prepare(prepare) = body else { return None };
        Some(prepare.ballot)
    });
    ballot.unwrap_or_else(|| panic!("no ballot in {said:?}"))
}

fn promise(server: usize, ballot: Ballot, accepted: Option<(Ballot, &Founding)>) -> Body {
    let accepted = accepted.map(|(ballot, founding)| AcceptedBefore { ballot, founding: founding.clone() });
    Body::Promise(Box::new(Promise { ballot, accepted, founder: founder(server), zone: None }))
}

fn accepts(said: &[(NodeId, Body)]) -> Vec<(NodeId, Founding)> {
    let accept = |(to, body): &(NodeId, Body)| {
        let Body::Accept(accept) = body else { return None };
        Some((*to, accept.founding.clone()))
    };
    said.iter().filter_map(accept).collect()
}

/// Returns a message that announces the host's entire replicated state.
fn known(host: &Host) -> Body {
    Body::Known(Box::new(host.disk.knowledge.clone()))
}

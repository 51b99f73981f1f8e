//! One machine, step by step: each row of the decision, each reason to wait, and the order of disk and network.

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

/// Server 0, its disk and its clock.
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

/// Sightings of servers 1 to `others`.
fn sightings(others: usize) -> Sightings {
    let nodes = (1..=others).map(|server| (id(server), sighting(server))).collect();
    Sightings { nodes, counted: counted(others + 1), seeds: 2, ..Sightings::default() }
}

/// Sightings of servers 1 to `others`, which all name the founders as `terms` do.
fn sightings_of(others: usize, terms: &Terms) -> Sightings {
    let mut sightings = sightings(others);
    sightings.nodes.values_mut().for_each(|node| node.named = terms.named_digest());
    sightings
}

fn founding(founders: impl IntoIterator<Item = usize>, round: u64) -> Founding {
    let ballot = Ballot { round, node: id(1) };
    Founding::new(&name(), ballot, founders.into_iter().map(founder).collect(), None)
}

/// Word of a founding.
fn founded(founding: &Founding) -> Body {
    let foundings = [(founding.id(), proven(founding))].into();
    Body::Known(Box::new(Knowledge { foundings, ..Knowledge::default() }))
}

/// Word of a founding of three that these servers have accepted.
fn founded_by(founding: &Founding, servers: [usize; 3]) -> Body {
    let terms = Terms::Count(3.try_into().unwrap());
    let accepted = servers.map(|server| acceptance(server, founding.ballot(), &terms, founding));
    let foundings = [(founding.id(), Certificate::new(founding.clone(), accepted).unwrap())].into();
    Body::Known(Box::new(Knowledge { foundings, ..Knowledge::default() }))
}

/// Word of a reporter about its server.
fn reported(reporter: usize, number: u64, group: GroupReport) -> Body {
    told(reporter, Report { number, group: Some(group), ..Report::default() })
}

/// A report, as it travels.
fn told(reporter: usize, report: Report) -> Body {
    let reports = [(id(reporter), signed(reporter, report))].into();
    Body::Known(Box::new(Knowledge { reports, ..Knowledge::default() }))
}

/// The speaker of a word, who gives no name.
fn nobody() -> Speaker {
    Speaker::default()
}

/// The ends of the ids of these servers.
fn retired_ids<const N: usize>(servers: [usize; N]) -> BTreeMap<NodeId, Signed<Retirement>> {
    servers.map(|server| (id(server), signed(server, Retirement { id: id(server), by: nobody() }))).into()
}

/// The acceptance of a founding by a server, on terms of three.
fn accepted(server: usize, ballot: Ballot, founding: &Founding) -> Body {
    Body::Accepted(acceptance(server, ballot, &Terms::Count(3.try_into().unwrap()), founding).into())
}

/// A list of these servers.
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

    /// A host that was told of a founding.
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
        // A node that tells what it knows is asked, and answers.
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

    /// Lets a peer answer the rollback guard with no news.
    fn pass_guard(&mut self) {
        let number = self.machine.pace.number_question(id(1));
        self.hear(1, Body::Answer(Box::new(Answer { number, knowledge: Knowledge::default() })));
    }

    fn see(&mut self, sightings: Sightings) -> Vec<(NodeId, Body)> {
        self.machine.handle_sightings(sightings, self.now);
        self.drain()
    }

    /// Lets time pass, with every timeout served.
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

/// The ballot of the first `Prepare` that was sent.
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

/// All that a host knows, as it tells it.
fn known(host: &Host) -> Body {
    Body::Known(Box::new(host.disk.knowledge.clone()))
}

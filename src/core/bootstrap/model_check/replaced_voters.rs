//! Model check of the decision under the agents' own list of voters, with the production state machine.
//!
//! Three initial members and two later hosts run servers that report their data, but never their members. One host is
//! examined after a restart, with each history of its disks, under every list of two or three voters and every set of
//! live hosts. Any order of replacements, and any outdated view, leads to one of these states.

use std::{collections::BTreeSet, sync::LazyLock, time::Instant};

use rand::{SeedableRng as _, rngs::StdRng};

use crate::{
    bootstrap::{
        Ballot, BootstrapRecord, Certificate, Decision, DirectiveScope, InitialConfig, PeerView,
        ServerReport, Successors, Voter,
        fixture::{certify, config, founder, id, key, name, peer_entry},
    },
    start::fixture::Agent,
};

const FOUNDERS: usize = 3;
const HOSTS: usize = 5;
/// An initial member and a later host. The others are alike.
const EXAMINED_HOSTS: [usize; 2] = [0, FOUNDERS];

type Hosts = BTreeSet<usize>;

static CERTIFICATE: LazyLock<Certificate> = LazyLock::new(|| {
    let founders = (0..FOUNDERS).map(founder).collect();
    let ballot = Ballot {
        round: 1,
        node: id(0),
    };
    certify(&InitialConfig::new(&name(), ballot, founders, None))
});

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum History {
    NeverStarted,
    HasData,
    LostData,
    /// The server's data and the agent's state are lost, and the endpoint is the same.
    Reinstalled,
    /// The same, but the old agent has first reported the loss of the data.
    ReinstalledAfterLoss,
}

const HISTORIES: [History; 5] = [
    History::NeverStarted,
    History::HasData,
    History::LostData,
    History::Reinstalled,
    History::ReinstalledAfterLoss,
];

/// An injected bug.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Mutant {
    /// Only the initial members can confirm that the data is current.
    AsksOnlyFounders,
    /// Only the voters on the agents' list can.
    AsksOnlySuccessors,
    /// The agents' list counts as proof that the servers have removed a member.
    TakesListForServers,
    /// A later voter is treated like an initial member.
    SuccessorBootstraps,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Violation {
    DataHeldBack,
    NewServerWaits,
    SecondBootstrap,
    EmptyStartAsOldMember,
}

#[derive(Debug, Clone)]
struct State {
    host: usize,
    history: History,
    list: Hosts,
    alive: Hosts,
}

#[test]
fn agents_list_neither_holds_data_back_nor_allows_an_unsafe_start() {
    let found = find_violation(None);

    assert!(found.is_none(), "{found:?}");
}

#[test]
fn each_mutant_is_caught() {
    for (mutant, expected) in [
        (Mutant::AsksOnlyFounders, Violation::DataHeldBack),
        (Mutant::AsksOnlySuccessors, Violation::DataHeldBack),
        (
            Mutant::TakesListForServers,
            Violation::EmptyStartAsOldMember,
        ),
        (Mutant::SuccessorBootstraps, Violation::SecondBootstrap),
    ] {
        let found = find_violation(Some(mutant));

        assert_eq!(
            found.map(|(violation, _)| violation),
            Some(expected),
            "{mutant:?}"
        );
    }
}

fn find_violation(mutant: Option<Mutant>) -> Option<(Violation, State)> {
    #[expect(
        clippy::disallowed_methods,
        reason = "the model needs one fixed instant"
    )]
    let now = Instant::now();

    for host in EXAMINED_HOSTS {
        for history in HISTORIES {
            let record = record_after(host, history, now);
            for state in states(host, history) {
                let decision = decide(&state, record.clone(), mutant, now);
                if let Err(violation) = check(&state, &decision) {
                    return Some((violation, state));
                }
            }
        }
    }
    None
}

fn states(host: usize, history: History) -> Vec<State> {
    let subset = |bits: u32| Hosts::from_iter((0..HOSTS).filter(|host| bits & (1 << host) != 0));
    let subsets = || (0..1 << HOSTS).map(subset);

    let mut states = Vec::new();
    for list in subsets().filter(|list| (2..=3).contains(&list.len())) {
        for alive in subsets().filter(|alive| alive.contains(&host)) {
            let list = list.clone();
            states.push(State {
                host,
                history,
                list,
                alive,
            });
        }
    }
    states
}

fn check(state: &State, decision: &Decision) -> Result<(), Violation> {
    if let Decision::Bootstrap(group) = decision {
        let voters: BTreeSet<_> = group.voters.iter().filter_map(|voter| voter.id).collect();
        let is_initial_config = voters == (0..FOUNDERS).map(id).collect();
        let initialises = state.history != History::HasData;
        if state.host >= FOUNDERS || (initialises && !is_initial_config) {
            return Err(Violation::SecondBootstrap);
        }
    }

    let has_majority = |voters: &Hosts| (voters & &state.alive).len() > voters.len() / 2;
    let may_have_quorum = has_majority(&state.list) || has_majority(&(0..FOUNDERS).collect());
    let starts = decision.group().is_some();
    match state.history {
        History::HasData if may_have_quorum && !starts => Err(Violation::DataHeldBack),
        History::NeverStarted if may_have_quorum && !starts => Err(Violation::NewServerWaits),
        History::LostData | History::Reinstalled | History::ReinstalledAfterLoss if starts => {
            Err(Violation::EmptyStartAsOldMember)
        }
        History::NeverStarted
        | History::HasData
        | History::LostData
        | History::Reinstalled
        | History::ReinstalledAfterLoss => Ok(()),
    }
}

fn decide(
    state: &State,
    record: BootstrapRecord,
    mutant: Option<Mutant>,
    now: Instant,
) -> Decision {
    let has_data = state.history == History::HasData;
    let mut answering = state.alive.clone();
    if has_data && mutant == Some(Mutant::AsksOnlyFounders) {
        answering.retain(|host| *host < FOUNDERS);
    }
    if has_data && mutant == Some(Mutant::AsksOnlySuccessors) {
        answering.retain(|host| state.list.contains(host));
    }

    let voter = |host: &usize| Voter {
        id: Some(id(*host)),
        ordinal: None,
        name: None,
        endpoints: founder(*host).endpoints,
    };
    let successors = Successors {
        has_creator: false,
        is_restarted: false,
        cluster_id: CERTIFICATE.id(),
        voters: state.list.iter().map(voter).collect(),
        config_index: (mutant == Some(Mutant::TakesListForServers)).then_some(1),
    };

    let mut agent = start_agent(state.host, record, now);
    agent.roster.successors = Some(successors);
    hear_from(&mut agent, &answering, state.host, now);
    if has_data {
        agent.server_attests(running_server(state.host), now);
    } else {
        agent.server_attests(empty_server(), now);
    }
    complete_writes(&mut agent, now);

    let decision = agent.decision().clone();
    if let Decision::Join(group) = &decision
        && group.me.voter
        && mutant == Some(Mutant::SuccessorBootstraps)
    {
        return Decision::Bootstrap(group.clone());
    }
    decision
}

/// Returns the state directory of `host`. It includes the reports of all servers that have run.
fn record_after(host: usize, history: History, now: Instant) -> BootstrapRecord {
    let mut agent = match history {
        History::NeverStarted => start_agent(host, new_record(host), now),
        History::HasData | History::LostData => run_server(host, now),
        History::Reinstalled | History::ReinstalledAfterLoss => {
            start_agent(host, new_record(HOSTS), now)
        }
    };

    let me = agent.paxos.me();
    for other in (0..HOSTS).filter(|other| id(*other) != me) {
        let mut peer = run_server(other, now);
        if other == host && history == History::ReinstalledAfterLoss {
            peer.server_attests(empty_server(), now);
        }
        agent.paxos.learn(
            peer.paxos.replicated_state(),
            &name(),
            DirectiveScope::Everywhere,
        );
    }
    agent.paxos.record().clone()
}

fn run_server(host: usize, now: Instant) -> Agent {
    let mut agent = start_agent(host, new_record(host), now);
    hear_from(&mut agent, &(0..HOSTS).collect(), host, now);

    let running = running_server(host);
    let decision = agent.server_begins(ServerReport::blank(running.server_id.clone()), now);
    assert!(decision.group().is_some(), "{decision:?}");
    complete_writes(&mut agent, now);

    agent.server_attests(running, now);
    complete_writes(&mut agent, now);
    agent
}

fn empty_server() -> ServerReport {
    ServerReport::blank("new".to_owned().try_into().unwrap())
}

fn running_server(host: usize) -> ServerReport {
    let server_id = format!("s{host}").try_into().unwrap();
    ServerReport::running(server_id, Some(CERTIFICATE.id()), Some(1))
}

fn new_record(node: usize) -> BootstrapRecord {
    let mut record = BootstrapRecord::empty(key(node));
    record
        .replicated_state
        .initial_configs
        .insert(CERTIFICATE.id(), CERTIFICATE.clone());
    record
}

fn start_agent(host: usize, record: BootstrapRecord, now: Instant) -> Agent {
    Agent::new(config(host), record, now, StdRng::seed_from_u64(7))
}

fn hear_from(agent: &mut Agent, alive: &Hosts, own_host: usize, now: Instant) {
    let mut view = PeerView::default();
    for &host in alive.iter().filter(|host| **host != own_host) {
        view.nodes.insert(id(host), peer_entry(host));
        agent.rollback_guard.record_response(id(host));
    }

    agent.handle_sightings(view, now);
    complete_writes(agent, now);
}

fn complete_writes(agent: &mut Agent, now: Instant) {
    while let Some(unsaved) = agent.poll_save() {
        agent.saved(unsaved, now);
    }
}

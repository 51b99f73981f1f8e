//! Model check of operator overrides (`bootstrap override`), using the production code. It explores every order in
//! which three agents issue, receive, accept and act on two overrides.
//!
//! An agent may receive another's replicated state at any time, or never. Its server may request the decision at any
//! time. A server that was told to bootstrap may start at any later time, even if its agent's decision has changed
//! since.
#![expect(
    clippy::disallowed_types,
    reason = "hash order is irrelevant: states are visited in queue order"
)]

use std::collections::{BTreeSet, HashMap};

use super::Interner;
use crate::{
    bootstrap::{
        cluster::initial_config::InitialConfig,
        config::Config,
        decision::Decision,
        fixture::{certify, config, founder, id, key, name, signed},
        inputs::DecisionInputs,
        operator::{
            self, DataLoss, LocalServerDataState, author::Author, override_reply::OverrideReply,
        },
        paxos::{certificate::Certificate, instance::PaxosInstance},
        replicated::state::DirectiveScope,
        server_report::ServerReport,
        storage::record::BootstrapRecord,
    },
    cluster_id::ClusterId,
    node::NodeId,
    start::fixture::decide_from,
    state_search::StateSearch,
};

const AGENTS: usize = 3;

/// The two overrides, each as the agent at which it is issued and the founders that it names.
const OVERRIDES: [(usize, &[usize]); 2] = [(0, &[0, 1, 2]), (2, &[1, 2])];

/// A deliberately introduced bug that the model check must detect.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Mutant {
    /// An override takes effect when only some of its founders have accepted it.
    TakesEffectWithoutAllFounders,
    /// A founder accepts every override without checking its server's state or the clusters that it knows.
    AcceptsAll,
}

/// Model state of one agent and its local server.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
struct Host {
    record: BootstrapRecord,
    /// The cluster that the server's latest request told it to initialise, if it has not started yet.
    pending_start: Option<ClusterId>,
    /// The cluster that the server has initialised.
    started: Option<ClusterId>,
}

type World = [u16; AGENTS];

struct Search {
    hosts: Interner<Host>,
    decisions: HashMap<u16, Decision>,
    mutant: Option<Mutant>,
}

impl Host {
    fn server_data_state(&self) -> LocalServerDataState {
        let waits = self.pending_start.is_none() && self.started.is_none();
        LocalServerDataState {
            holds_data: self.started.is_some(),
            is_empty_and_waiting: waits,
        }
    }

    fn decide(&self, agent: usize) -> Decision {
        let mut inputs = DecisionInputs::new(
            Config {
                terms: None,
                ..config(agent)
            },
            id(agent),
        );
        inputs.set_server(ServerReport {
            has_state: self.started.is_some(),
            cluster_id: self.started,
            once: true,
            ..ServerReport::blank("s".to_owned().try_into().unwrap())
        });
        decide_from(&self.record, &inputs)
    }

    /// Accepts or refuses the overrides known to `paxos`, and stores the resulting persistent state.
    fn evaluate_overrides(mut self, mut paxos: PaxosInstance, mutant: Option<Mutant>) -> Self {
        match mutant {
            Some(Mutant::AcceptsAll) => {
                let me = paxos.me();
                let mine = |initial_config: &&InitialConfig| {
                    initial_config.operator().is_some() && initial_config.founder(me).is_some()
                };
                let known = paxos
                    .replicated_state()
                    .initial_configs
                    .values()
                    .map(Certificate::initial_config);
                let ids: Vec<_> = known.filter(mine).map(InitialConfig::id).collect();
                paxos.update_report(|own| {
                    own.consents
                        .extend(ids.into_iter().map(|id| (id, OverrideReply::Accepted)))
                });
            }
            Some(Mutant::TakesEffectWithoutAllFounders) | None => {
                _ = paxos.evaluate_overrides(self.server_data_state())
            }
        }
        self.record = paxos.record().clone();
        if mutant == Some(Mutant::TakesEffectWithoutAllFounders) {
            let own = self
                .record
                .own_report()
                .map(|own| own.consents.clone())
                .unwrap_or_default();
            for (offer, _) in own
                .iter()
                .filter(|(_, reply)| **reply == OverrideReply::Accepted)
            {
                let founders: Vec<NodeId> = self.record.replicated_state.initial_configs[offer]
                    .ids()
                    .collect();
                for founder in founders {
                    let reports = &mut self.record.replicated_state.reports;
                    let mut report = reports
                        .get(&founder)
                        .map(|report| (**report).clone())
                        .unwrap_or_default();
                    report.consents.insert(*offer, OverrideReply::Accepted);
                    let server = (0..AGENTS).find(|server| id(*server) == founder).unwrap();
                    reports.insert(founder, signed(server, report));
                }
            }
        }
        self
    }
}

impl Search {
    fn host(&self, number: u16) -> Host {
        self.hosts.values[usize::from(number)].clone()
    }

    fn decision(&mut self, agent: usize, number: u16) -> Decision {
        // The state number alone is a sufficient cache key, because the state includes the node id.
        if let Some(known) = self.decisions.get(&number) {
            return known.clone();
        }
        let decision = self.host(number).decide(agent);
        self.decisions.insert(number, decision.clone());
        decision
    }

    fn steps(&mut self, world: &World) -> Vec<(String, World)> {
        let mut steps = Vec::new();
        for agent in 0..AGENTS {
            for (step, host) in self.steps_of(world, agent) {
                let mut next = *world;
                next[agent] = self.hosts.intern(host);
                steps.push((format!("{} {step}", agent + 1), next));
            }
        }
        steps
    }

    fn steps_of(&mut self, world: &World, agent: usize) -> Vec<(String, Host)> {
        let host = self.host(world[agent]);
        let mut steps = Vec::new();
        for other in (0..AGENTS).filter(|other| *other != agent) {
            let theirs = self.host(world[other]).record.replicated_state;
            let mut paxos = PaxosInstance::new(host.record.clone());
            if paxos.learn(&theirs, &name(), DirectiveScope::Everywhere) {
                let learnt = host.clone().evaluate_overrides(paxos, self.mutant);
                steps.push((format!("syncs from {}", other + 1), learnt));
            }
        }
        for (number, (_, founders)) in (1..).zip(OVERRIDES).filter(|(_, (at, _))| *at == agent) {
            let founders: BTreeSet<NodeId> = founders.iter().copied().map(id).collect();
            let has_issued =
                host.record
                    .replicated_state
                    .initial_configs
                    .values()
                    .any(|certificate| {
                        certificate.operator().is_some() && certificate.ballot().node == id(agent)
                    });
            let known: Vec<_> = (0..AGENTS).map(founder).collect();
            let known: Vec<_> = known.iter().collect();
            let built = operator::build_override(
                &host.record,
                &founders,
                &known,
                0,
                DataLoss::Refused,
                Author::default(),
                host.server_data_state(),
            );
            if !has_issued && let Ok(certificate) = built {
                let mut paxos = PaxosInstance::new(host.record.clone());
                paxos.store_certificate(certificate);
                steps.push((
                    format!("issues override {number}"),
                    host.clone().evaluate_overrides(paxos, self.mutant),
                ));
            }
        }
        let decision = self.decision(agent, world[agent]);
        if host.started.is_none() {
            let mut asked = host.clone();
            asked.pending_start = None;
            if let Decision::Bootstrap(group) = &decision {
                asked.pending_start = Some(group.cluster_id);
                let server = "s".to_owned().try_into().unwrap();
                asked
                    .record
                    .start_history_mut(group.cluster_id)
                    .record_recipient(Some(&server));
            }
            let paxos = PaxosInstance::new(asked.record.clone());
            steps.push((
                "asks".to_owned(),
                asked.evaluate_overrides(paxos, self.mutant),
            ));
        }
        if let Some(cluster_id) = host.pending_start
            && host.started.is_none()
        {
            let mut started = Host {
                pending_start: None,
                started: Some(cluster_id),
                ..host
            };
            started.record.start_history_mut(cluster_id).begun = true;
            let paxos = PaxosInstance::new(started.record.clone());
            steps.push((
                "starts".to_owned(),
                started.evaluate_overrides(paxos, self.mutant),
            ));
        }
        steps
    }

    fn check(&mut self, world: &World) -> Result<(), String> {
        let hosts: Vec<Host> = world.iter().map(|number| self.host(*number)).collect();
        for (agent, host) in hosts.iter().enumerate() {
            let decision = self.decision(agent, world[agent]);
            let (Decision::Bootstrap(group) | Decision::Resume(group)) = &decision else {
                continue;
            };
            if let Some(other) = host
                .pending_start
                .or(host.started)
                .filter(|other| *other != group.cluster_id)
            {
                return Err(format!(
                    "server {} of cluster {other} is sent to {}",
                    agent + 1,
                    group.cluster_id
                ));
            }
        }
        let known = hosts
            .iter()
            .flat_map(|host| host.record.replicated_state.initial_configs.values());
        let initial_configs: HashMap<ClusterId, InitialConfig> = known
            .map(|known| (known.id(), known.initial_config().clone()))
            .collect();
        let has_begun = |initial_config: &InitialConfig| {
            hosts
                .iter()
                .any(|host| host.started == Some(initial_config.id()))
        };
        let names = |one: &InitialConfig, other: &InitialConfig| {
            one.operator()
                .is_some_and(|operator| operator.overrides.contains(&other.id()))
        };
        let overrides = initial_configs
            .values()
            .filter(|initial_config| initial_config.operator().is_some());
        let begun: Vec<&InitialConfig> = overrides
            .filter(|initial_config| has_begun(initial_config))
            .collect();
        for (at, one) in begun.iter().enumerate() {
            for other in &begun[at + 1..] {
                let are_rivals = !names(one, other) && !names(other, one);
                if are_rivals && one.ids().any(|id| other.founder(id).is_some()) {
                    return Err(format!(
                        "{} and {} have started, and neither replaces the other",
                        one.id(),
                        other.id()
                    ));
                }
            }
        }
        Ok(())
    }
}

/// Explores every order of events. Initially, the agents in `knows` know of an agreed configuration that no server has
/// been told about. Returns the number of states, and a trace if an invariant is violated.
fn explore(knows: &[usize], mutant: Option<Mutant>) -> (usize, Option<String>) {
    let mut search = Search {
        hosts: Interner::new(),
        decisions: HashMap::new(),
        mutant,
    };
    let ballot = crate::bootstrap::Ballot {
        round: 1,
        node: id(0),
    };
    let agreed = InitialConfig::new(&name(), ballot, (0..3).map(founder).collect(), None);
    let mut start = [0; AGENTS];
    for (agent, number) in start.iter_mut().enumerate() {
        let mut record = BootstrapRecord::empty(key(agent))
            .with_cluster_name(&name(), DirectiveScope::Everywhere);
        if knows.contains(&agent) {
            record
                .replicated_state
                .initial_configs
                .insert(agreed.id(), certify(&agreed));
        }
        *number = search.hosts.intern(Host {
            record,
            pending_start: None,
            started: None,
        });
    }
    let mut worlds = StateSearch::<World, String>::new(start);
    while let Some(world) = worlds.pop() {
        if let Err(violation) = search.check(&world) {
            return (
                worlds.states().len(),
                Some(format!("{}\n{violation}", worlds.trace().join("\n"))),
            );
        }
        for (step, next) in search.steps(&world) {
            worlds.push(next, step);
        }
    }
    (worlds.states().len(), None)
}

/// Three agents issue, receive and accept two operator overrides in every order. It is a violation if servers start
/// under both, or if a server is sent from one cluster to another.
#[test]
fn overrides_sharing_founder_never_both_take_effect() {
    let no_mutant = None;
    let agents_that_know_a_cluster = [];

    let (states, violation) = explore(&agents_that_know_a_cluster, no_mutant);

    println!("{states} states");
    assert_eq!(violation, None);
    assert!(states > 1_000, "the search is too small: {states}");
}

/// Three agents handle two rival overrides in every order, after a ballot whose result no server has been told.
#[test]
fn overrides_stay_exclusive_when_one_agent_knows_agreed_config() {
    let no_mutant = None;
    let informed_agent = 1;

    // Only this agent knows the ballot's result. It is a violation if servers start under both overrides, or if a
    // server is sent from one cluster to another.
    let (states, violation) = explore(&[informed_agent], no_mutant);

    println!("{states} states");
    assert_eq!(violation, None);
}

/// Two rival overrides share a founder. If they did not need its acceptance, both could take effect.
#[test]
fn catches_override_taking_effect_before_all_founders_accept() {
    let agents_that_know_a_cluster = [];

    let (states, violation) = explore(
        &agents_that_know_a_cluster,
        Some(Mutant::TakesEffectWithoutAllFounders),
    );

    let trace = violation.expect("the mutant was not caught");
    println!("caught after {states} states:\n{trace}");
}

/// Two rival overrides share a founder. If it accepted both, both could take effect.
#[test]
fn catches_founder_that_accepts_every_override() {
    let agents_that_know_a_cluster = [];

    let (states, violation) = explore(&agents_that_know_a_cluster, Some(Mutant::AcceptsAll));

    let trace = violation.expect("the mutant was not caught");
    println!("caught after {states} states:\n{trace}");
}

//! Model check of a host without a driver that is reinstalled at the same address, up to twice. Its agent and the
//! leader's are the production state machine. The other voters' agents know only the initial configuration.
//!
//! An empty server never starts as a member that has run, and a new member is not kept waiting. The leader reports each
//! change at once, and gossip remembers failed agents while a voter is listed without an id. A new agent may hear of
//! them only after it has heard the voters.

mod same_agent;

use std::{
    collections::{BTreeSet, VecDeque},
    sync::LazyLock,
    time::Instant,
};

use rand::{SeedableRng, rngs::StdRng};

use crate::{
    bootstrap::{
        Ballot, BootstrapRecord, Certificate, Config, Contact, DirectiveScope, EstablishedReport,
        Founder, InitialConfig, PeerView, PeerViewEntry, ServerReport, VoterRef, VoterReport,
        fixture::{certify, config, founder, id, key, name, peer_entry},
        replicated::reported_endpoints::ReportedEndpoints,
    },
    start::fixture::Agent,
};

const FOUNDERS: usize = 3;
const NEW_AGENTS: usize = 2;

static CERTIFICATE: LazyLock<Certificate> = LazyLock::new(|| {
    let founders = (0..FOUNDERS).map(founder).collect();
    certify(&InitialConfig::new(
        &name(),
        Ballot {
            round: 1,
            node: id(0),
        },
        founders,
        None,
    ))
});

#[derive(Debug, Clone, Copy)]
enum Step {
    Add,
    Remove,
    ReportAgain,
    /// The host loses both its agent and its server.
    Destroy,
    Install,
    /// Gossip forgets the host's earlier agents.
    Reap,
    HearLeader,
    HearFollowers,
    /// Gossip tells the new agent of the host's earlier ones.
    HearOfFailed,
    Start,
}

const STEPS: [Step; 10] = {
    use Step::{
        Add, Destroy, HearFollowers, HearLeader, HearOfFailed, Install, Reap, Remove, ReportAgain,
        Start,
    };
    [
        Add,
        Remove,
        ReportAgain,
        Destroy,
        Install,
        Reap,
        HearLeader,
        HearFollowers,
        HearOfFailed,
        Start,
    ]
};

/// How the leader refers to the host's member.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Naming {
    Id,
    Endpoint,
    Number,
}

/// An injected bug.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Mutant {
    /// The new agent does not compare its endpoints with the voters'.
    IgnoresVoterAtOwnEndpoint,
    /// The new agent does not ask the voters for the current list.
    TrustsOutdatedList,
    /// A reported endpoint always stands for the live agent that announces it.
    AlwaysMapsEndpointToLiveAgent,
    /// A voter without an id is always taken for a new one.
    IgnoresEarlierAgentsAtEndpoint,
    /// The new agent ignores the reports of agents that gossip has not shown to it.
    IgnoresReportsOfUnseenAgents,
    /// The report of a server that has run names another endpoint than its own.
    OldServerReportsWrongEndpoint,
    /// A reported endpoint always stands for the first agent that announced it.
    AlwaysMapsEndpointToFirstAgent,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Violation {
    StartedEmptyAsOldMember,
    NewServerWaits,
}

#[derive(Debug, Clone, Copy)]
struct Case {
    /// The test server whose address the host has: the last founder, or the one after it.
    address: usize,
    naming: Naming,
    mutant: Option<Mutant>,
}

/// The host's entry in the leader's member list.
#[derive(Debug, Clone, Copy)]
struct Member {
    /// The agent that the host had when the member was added.
    agent: Option<usize>,
    has_run: bool,
}

#[derive(Debug, Clone, Default)]
struct Truth {
    member: Option<Member>,
    installs: usize,
    /// The host's earlier agents that gossip still shows.
    failed: Vec<usize>,
    /// True once gossip has shown them to the host's present agent.
    knows_failed: bool,
    is_running: bool,
    has_heard: BTreeSet<usize>,
    is_list_current: bool,
}

struct World {
    case: Case,
    truth: Truth,
    leader: Agent,
    agent: Option<Agent>,
    config_index: u64,
    now: Instant,
}

impl World {
    /// Returns a cluster in which the host is a destroyed founder, or has never existed.
    fn new(case: Case) -> Self {
        #[expect(
            clippy::disallowed_methods,
            reason = "the model needs one fixed instant"
        )]
        let now = Instant::now();
        let former = Some(case.address).filter(|address| *address < FOUNDERS);
        let member = former.map(|_| Member {
            agent: former,
            has_run: true,
        });
        let truth = Truth {
            member,
            failed: former.into_iter().collect(),
            ..Truth::default()
        };
        let mut world = Self {
            case,
            truth,
            leader: agent(0, config(0), now),
            agent: None,
            config_index: 0,
            now,
        };
        world.gossip();
        world
    }

    fn fork(&self) -> Self {
        let copy = |it: &Agent| {
            let record = it.paxos.record().clone();
            let mut copy = Agent::new(
                it.config().clone(),
                record,
                self.now,
                StdRng::seed_from_u64(7),
            );
            copy.inputs = it.inputs.clone();
            copy.rollback_guard = it.rollback_guard.clone();
            copy.selection = it.selection.clone();
            copy.start = it.start.clone();
            copy
        };
        Self {
            truth: self.truth.clone(),
            leader: copy(&self.leader),
            agent: self.agent.as_ref().map(copy),
            ..*self
        }
    }

    fn live_agent(&self) -> Option<usize> {
        self.agent.as_ref().map(|_| FOUNDERS + self.truth.installs)
    }

    fn allows(&self, step: Step) -> bool {
        let Truth {
            member,
            installs,
            failed,
            is_running,
            ..
        } = &self.truth;
        match step {
            Step::Add => {
                member.is_none() && (self.agent.is_some() || self.case.naming != Naming::Id)
            }
            Step::Remove | Step::ReportAgain => member.is_some(),
            Step::Destroy => self.agent.is_some() && *installs < NEW_AGENTS,
            Step::Install => self.agent.is_none(),
            Step::Reap => {
                let clusters = self
                    .agent
                    .iter()
                    .chain([&self.leader])
                    .filter_map(|agent| agent.cluster());
                !failed.is_empty()
                    && clusters
                        .flat_map(|it| &it.voters)
                        .all(|voter| voter.id.is_some())
            }
            Step::HearLeader | Step::HearFollowers | Step::HearOfFailed | Step::Start => {
                self.agent.is_some() && !is_running
            }
        }
    }

    fn apply(&mut self, step: Step) -> Result<(), Violation> {
        match step {
            Step::Add => self.report(Some(Member {
                agent: self.live_agent(),
                has_run: self.truth.is_running,
            })),
            Step::Remove => self.report(None),
            Step::ReportAgain => self.report(self.truth.member),
            Step::Destroy => {
                self.truth.failed.extend(self.live_agent());
                (
                    self.agent,
                    self.truth.is_running,
                    self.truth.is_list_current,
                ) = (None, false, false);
                self.truth.has_heard.clear();
                self.truth.knows_failed = false;
            }
            Step::Install => self.install(),
            Step::Reap => self.truth.failed.clear(),
            Step::HearLeader => self.hear_leader(),
            Step::HearOfFailed => self.truth.knows_failed = true,
            Step::HearFollowers => self.truth.has_heard.extend(1..self.case.address),
            Step::Start => self.start()?,
        }
        self.gossip();
        Ok(())
    }

    fn hear_leader(&mut self) {
        let mut state = self.leader.paxos.replicated_state().clone();
        if self.case.mutant == Some(Mutant::IgnoresReportsOfUnseenAgents)
            && !self.truth.knows_failed
        {
            for agent in &self.truth.failed {
                state.reports.remove(&id(*agent));
            }
        }

        let agent = self.agent.as_mut().unwrap();
        agent
            .paxos
            .learn(&state, &name(), DirectiveScope::Everywhere);
        self.truth.is_list_current = true;
        self.truth.has_heard.insert(0);
    }

    fn install(&mut self) {
        self.truth.installs += 1;
        let mut config = config(self.case.address);
        config
            .endpoints
            .retain(|_, _| self.case.mutant != Some(Mutant::IgnoresVoterAtOwnEndpoint));
        let mut agent = agent(FOUNDERS + self.truth.installs, config, self.now);
        if self.case.mutant == Some(Mutant::TrustsOutdatedList) {
            agent.rollback_guard.waive(CERTIFICATE.id());
        }
        self.agent = Some(agent);
    }

    fn start(&mut self) -> Result<(), Violation> {
        let live = self.live_agent();
        let truth = &mut self.truth;
        let Some(agent) = &mut self.agent else {
            return Ok(());
        };
        let report = empty_server(truth.installs);
        truth.is_running = agent.server_begins(report, self.now).group().is_some();
        if !truth.is_running {
            let is_new = |it: Member| !it.has_run && (it.agent == live || truth.installs == 1);
            let knows = truth.is_list_current && truth.has_heard.len() == self.case.address;
            return if knows && truth.member.is_none_or(is_new) {
                Err(Violation::NewServerWaits)
            } else {
                Ok(())
            };
        }
        if self.case.mutant == Some(Mutant::OldServerReportsWrongEndpoint) {
            agent
                .paxos
                .report_endpoints(&ReportedEndpoints(founder(9).endpoints));
        }
        learn(&mut self.leader, agent);
        let had_run = truth
            .member
            .as_mut()
            .is_some_and(|it| std::mem::replace(&mut it.has_run, true));
        if had_run {
            Err(Violation::StartedEmptyAsOldMember)
        } else {
            Ok(())
        }
    }

    fn report(&mut self, member: Option<Member>) {
        let Case {
            address,
            naming,
            mutant,
        } = self.case;
        let is_added = std::mem::replace(&mut self.truth.member, member).is_none();
        let number = u16::try_from(address + 1).unwrap();
        let (name, endpoint) = founder(address).endpoints.pop_first().unwrap();
        let host = member.map(|member| {
            let voter = match (naming, mutant, self.live_agent()) {
                (_, Some(Mutant::AlwaysMapsEndpointToLiveAgent), Some(live)) => {
                    VoterRef::Id(id(live))
                }
                (_, Some(Mutant::AlwaysMapsEndpointToFirstAgent), _) => VoterRef::Id(id(address)),
                (Naming::Id, ..) => VoterRef::Id(id(member.agent.unwrap())),
                (Naming::Number, ..) if !is_added => VoterRef::Ordinal(number),
                (Naming::Number | Naming::Endpoint, ..) => VoterRef::Endpoint(name, endpoint),
            };
            VoterReport {
                voter,
                number: (naming == Naming::Number).then_some(number),
            }
        });
        self.config_index += 1;
        self.truth.is_list_current = false;
        let report = EstablishedReport {
            cluster_id: CERTIFICATE.id(),
            config_index: Some(self.config_index),
            voters: (0..address)
                .map(|voter| VoterRef::Id(id(voter)).into())
                .chain(host)
                .collect(),
            highest_number: None,
            adopt: false,
        };
        self.leader.established(&report, self.now).unwrap();
    }

    /// Gives both agents the current members, and completes their writes.
    fn gossip(&mut self) {
        let Case {
            address, mutant, ..
        } = self.case;
        let on_host = |agent, contact| PeerViewEntry {
            founder: Founder {
                id: id(agent),
                ..founder(address)
            },
            contact,
            ..peer_entry(address)
        };
        let mut failed = Vec::new();
        if mutant != Some(Mutant::IgnoresEarlierAgentsAtEndpoint) {
            for agent in &self.truth.failed {
                failed.push(on_host(*agent, Contact::Remembered));
            }
        }
        let live = self
            .live_agent()
            .map(|agent| on_host(agent, Contact::Direct));
        let nodes = (0..address)
            .map(peer_entry)
            .chain(failed)
            .chain(live)
            .map(|it| (it.founder.id, it));
        let view = PeerView {
            nodes: nodes.collect(),
            ..PeerView::default()
        };

        let mut host_view = view.clone();
        if !self.truth.knows_failed {
            for agent in &self.truth.failed {
                host_view.nodes.remove(&id(*agent));
            }
        }

        let host = self.agent.as_mut().map(|agent| (agent, host_view));
        for (agent, view) in host.into_iter().chain([(&mut self.leader, view)]) {
            self.truth
                .has_heard
                .iter()
                .for_each(|voter| agent.rollback_guard.record_response(id(*voter)));
            agent.handle_sightings(view, self.now);
            while let Some(unsaved) = agent.poll_save() {
                agent.saved(unsaved, self.now);
            }
        }
    }

    /// Describes the state without its sequence numbers, which grow forever.
    fn fingerprint(&self) -> String {
        let describe = |agent: &Agent| {
            let BootstrapRecord {
                replicated_state,
                notes,
                ..
            } = agent.paxos.record();
            let voters = &agent.cluster().unwrap().voters;
            format!(
                "{voters:?} {:?} {notes:?} {:?}",
                replicated_state.reports.keys(),
                agent.decision()
            )
        };
        format!(
            "{:?} {} {:?}",
            self.truth,
            describe(&self.leader),
            self.agent.as_ref().map(describe)
        )
    }
}

fn agent(number: usize, config: Config, now: Instant) -> Agent {
    let mut record = BootstrapRecord::empty(key(number));
    record
        .replicated_state
        .initial_configs
        .insert(CERTIFICATE.id(), CERTIFICATE.clone());
    Agent::new(config, record, now, StdRng::seed_from_u64(7))
}

fn empty_server(number: usize) -> ServerReport {
    ServerReport::blank(format!("s{number}").try_into().unwrap())
}

fn learn(agent: &mut Agent, from: &Agent) {
    agent.paxos.learn(
        from.paxos.replicated_state(),
        &name(),
        DirectiveScope::Everywhere,
    );
}

/// Returns the first violation and the steps that lead to it.
fn find_violation(case: Case) -> Option<(Violation, Vec<Step>)> {
    let mut pending = VecDeque::from([(World::new(case), Vec::new())]);
    let mut seen = BTreeSet::new();
    while let Some((world, steps)) = pending.pop_front() {
        for step in STEPS.into_iter().filter(|step| world.allows(*step)) {
            let mut next = world.fork();
            let steps = [&steps[..], &[step]].concat();
            if let Err(violation) = next.apply(step) {
                return Some((violation, steps));
            }
            if seen.insert(next.fingerprint()) {
                pending.push_back((next, steps));
            }
        }
    }
    None
}

const FOUNDER_ADDRESS: usize = FOUNDERS - 1;
const LATER_MEMBER_ADDRESS: usize = FOUNDERS;

/// A host is reinstalled at the same address. However the leader names its voters, the empty server never starts as
/// the member that ran there, and does start once it is added as a new one.
#[test]
fn empty_server_never_takes_an_old_vote_and_new_member_starts() {
    for address in [FOUNDER_ADDRESS, LATER_MEMBER_ADDRESS] {
        for naming in [Naming::Id, Naming::Endpoint, Naming::Number] {
            let case = Case {
                address,
                naming,
                mutant: None,
            };

            let found = find_violation(case);

            assert!(found.is_none(), "{case:?}: {found:?}");
        }
    }
}

/// The host of a founder or of a later member is reinstalled at the same address, and the leader lists voters by
/// endpoint only. The empty server must not start as the old member, and must start once it is added as a new one.
/// With each injected bug, some order of events breaks one of the two rules.
#[test]
fn each_mutant_is_caught() {
    for (mutant, address, expected) in [
        (
            Mutant::IgnoresVoterAtOwnEndpoint,
            FOUNDER_ADDRESS,
            Violation::StartedEmptyAsOldMember,
        ),
        (
            Mutant::TrustsOutdatedList,
            LATER_MEMBER_ADDRESS,
            Violation::StartedEmptyAsOldMember,
        ),
        (
            Mutant::AlwaysMapsEndpointToLiveAgent,
            FOUNDER_ADDRESS,
            Violation::StartedEmptyAsOldMember,
        ),
        (
            Mutant::IgnoresEarlierAgentsAtEndpoint,
            LATER_MEMBER_ADDRESS,
            Violation::StartedEmptyAsOldMember,
        ),
        (
            Mutant::IgnoresReportsOfUnseenAgents,
            LATER_MEMBER_ADDRESS,
            Violation::StartedEmptyAsOldMember,
        ),
        (
            Mutant::OldServerReportsWrongEndpoint,
            LATER_MEMBER_ADDRESS,
            Violation::StartedEmptyAsOldMember,
        ),
        (
            Mutant::AlwaysMapsEndpointToFirstAgent,
            FOUNDER_ADDRESS,
            Violation::NewServerWaits,
        ),
    ] {
        let found = find_violation(Case {
            address,
            naming: Naming::Endpoint,
            mutant: Some(mutant),
        });

        assert_eq!(
            found.map(|(violation, _steps)| violation),
            Some(expected),
            "{mutant:?}"
        );
    }
}

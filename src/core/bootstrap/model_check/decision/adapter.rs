//! Translates between a founder's model state and the production bootstrap state machine, in both directions.

use std::{
    collections::BTreeSet,
    sync::{LazyLock, OnceLock},
    time::Instant,
};

use rand::{SeedableRng, rngs::StdRng};

use super::state::{FounderModelState, Kind, ModelEmptyCheckProgress, ModelRecipient, Process};
use crate::{
    bootstrap::{
        Ballot, Body, BootstrapRecipient, BootstrapRecord, Decision, DirectiveScope,
        EmptyDataProbe, EstablishedReport, GroupReport, InitialConfig, Message, ReplicatedState,
        Report, ServerId, ServerReport, StartHistory,
        fixture::{certify, config, founder, id, key, name, signed},
        local_server::all_founders_empty_check::EmptyDataCheck,
        paxos::certificate::Certificate,
    },
    node::NodeId,
    start::fixture::Agent as AgentState,
};

/// The kind of bootstrap decision given to a server, without its payload.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum ModelDecisionKind {
    Wait,
    Bootstrap,
    Resume,
}

impl ModelDecisionKind {
    fn of(decision: &Decision) -> Self {
        match decision {
            Decision::Wait { .. } => Self::Wait,
            Decision::Bootstrap(_) => Self::Bootstrap,
            Decision::Resume(_) => Self::Resume,
            Decision::Join(_) | Decision::Conflict(_) => {
                panic!("unexpected decision for a founder: {decision:?}")
            }
        }
    }
}

/// One founder's production state machine, with a clock that never advances.
pub(super) struct Agent {
    pub(super) machine: AgentState,
    pub(super) me: usize,
    pub(super) now: Instant,
}

/// Returns the initial configuration with the model's three founders.
pub(super) fn model_config() -> InitialConfig {
    let ballot = Ballot {
        round: 1,
        node: id(0),
    };
    InitialConfig::new(&name(), ballot, (0..3).map(founder).collect(), None)
}

/// Certificate of the initial configuration. It is signed only once, because the search builds many state machines.
static CERTIFICATE: LazyLock<Certificate> = LazyLock::new(|| certify(&model_config()));

/// Returns `reporter`'s signed report that the cluster is established. Each report is signed once and cached.
fn established_by(reporter: usize) -> ReplicatedState {
    static REPORTS: [OnceLock<ReplicatedState>; 3] = [const { OnceLock::new() }; 3];
    REPORTS[reporter]
        .get_or_init(|| established(reporter))
        .clone()
}

fn established(reporter: usize) -> ReplicatedState {
    let group = GroupReport {
        cluster_id: model_config().id(),
        index: Default::default(),
        voters: Vec::new(),
        heard: None,
        generation: Default::default(),
        highest_number: None,
    };
    let report = Report {
        number: 1,
        group: Some(group),
        ..Report::default()
    };
    ReplicatedState {
        reports: [(id(reporter), signed(reporter, report))].into(),
        ..ReplicatedState::default()
    }
}

/// Returns the server id that is currently stored in the data directory.
fn this_server() -> ServerId {
    "this".to_owned().try_into().unwrap()
}

fn others(me: usize) -> BTreeSet<NodeId> {
    (0..3).filter(|other| *other != me).map(id).collect()
}

/// Builds the persistent state that corresponds to a founder's model state.
fn record(me: usize, of: &FounderModelState) -> BootstrapRecord {
    let initial_config = model_config();
    let mut history = StartHistory {
        begun: of.started,
        named: true,
        ..StartHistory::new(initial_config.id())
    };
    history.told = match of.recipient {
        ModelRecipient::Nobody => BootstrapRecipient::Nobody,
        ModelRecipient::Anonymous => BootstrapRecipient::anonymous(),
        ModelRecipient::This => BootstrapRecipient::Server(this_server()),
        ModelRecipient::Former => {
            BootstrapRecipient::Server("former".to_owned().try_into().unwrap())
        }
        ModelRecipient::Anybody => BootstrapRecipient::Anybody,
    };
    let mut state = if of.established {
        established_by((me + 1) % 3)
    } else {
        ReplicatedState::default()
    };
    state
        .initial_configs
        .insert(initial_config.id(), CERTIFICATE.clone());
    BootstrapRecord {
        cluster_name: Some(name()),
        replicated_state: state,
        notes: Some(history),
        ..BootstrapRecord::empty(key(me))
    }
}

impl Agent {
    /// Creates an agent that has just started from its persistent state.
    pub(super) fn restarted(me: usize, of: &FounderModelState) -> Self {
        #[expect(
            clippy::disallowed_methods,
            reason = "only differences between instants matter"
        )]
        let now = Instant::now();
        let machine = AgentState::new(config(me), record(me, of), now, StdRng::seed_from_u64(7));
        let mut agent = Self { machine, me, now };
        agent.skip_rollback_guard();
        agent.save();
        agent
    }

    /// Restarts the agent, keeping only its persistent state.
    pub(super) fn restart(&mut self) {
        let record = self.machine.outbox.record().clone();
        self.machine = AgentState::new(config(self.me), record, self.now, StdRng::seed_from_u64(8));
        self.skip_rollback_guard();
        self.save();
    }

    /// Bypasses the rollback guard, which has its own model. Persistent state is never rolled back here, so the guard
    /// could only delay steps.
    fn skip_rollback_guard(&mut self) {
        self.machine.rollback_guard.waive(CERTIFICATE.id());
        self.machine.rollback_guard.mark_durable();
    }

    /// Creates an agent whose server has just reported that it is waiting to start, and restores the progress of the
    /// check that all founders are empty.
    pub(super) fn with_waiting_server(me: usize, kind: Kind, of: &FounderModelState) -> Self {
        let mut agent = Self::restarted(me, of);
        if of.disk.is_none() {
            agent.machine.inputs.set_server(report(kind, false));
            agent.machine.inputs.record_waiting(agent.now);
        }
        if let Some(ModelEmptyCheckProgress {
            rounds,
            confirmed: seen,
        }) = of.empty_check
        {
            let others = others(me);
            let seen = others.iter().copied().filter(|other| {
                rounds >= 2
                    || (0..3).any(|founder| seen & (1 << founder) != 0 && *other == id(founder))
            });
            agent.machine.empty_data_check = EmptyDataCheck::from_progress(
                model_config().id(),
                others.clone(),
                seen.collect(),
                rounds,
            );
        }
        agent.machine.finish_input(agent.now);
        agent.save();
        agent
    }

    /// Completes all pending writes, and returns the messages that the agent then sends.
    pub(super) fn save(&mut self) -> Vec<(NodeId, Body)> {
        while let Some(unsaved) = self.machine.poll_save() {
            self.machine.saved(unsaved, self.now);
        }
        std::iter::from_fn(|| self.machine.poll_message())
            .map(|outgoing| (outgoing.to, outgoing.message.body))
            .collect()
    }

    /// Translates the agent back into a model state. The server process and disk are copied from `of`.
    pub(super) fn to_model_state(&self, of: &FounderModelState) -> FounderModelState {
        let record = self.machine.outbox.record();
        let history = record.notes.as_ref().unwrap();
        let recipient = match &history.told {
            BootstrapRecipient::Nobody => ModelRecipient::Nobody,
            recipient if *recipient == BootstrapRecipient::anonymous() => ModelRecipient::Anonymous,
            BootstrapRecipient::Server(id) if *id == this_server() => ModelRecipient::This,
            BootstrapRecipient::Server(_) => ModelRecipient::Former,
            BootstrapRecipient::Anybody => ModelRecipient::Anybody,
        };
        let progress =
            self.machine
                .empty_data_check
                .progress()
                .map(|(rounds, seen)| match rounds {
                    2.. => ModelEmptyCheckProgress::PASSED,
                    rounds => {
                        let seen = (0..3)
                            .filter(|founder| seen.contains(&id(*founder)))
                            .map(|founder| 1 << founder)
                            .sum();
                        ModelEmptyCheckProgress {
                            rounds,
                            confirmed: seen,
                        }
                    }
                });
        let established = self.machine.cluster().unwrap().established;
        FounderModelState {
            recipient,
            started: history.begun,
            established,
            empty_check: progress,
            ..*of
        }
    }

    pub(super) fn decision(&self) -> ModelDecisionKind {
        ModelDecisionKind::of(self.machine.decision())
    }

    /// Reports to the agent whether its server has data, as the server or its launcher would.
    pub(super) fn attest(&mut self, kind: Kind, has_state: bool) {
        self.machine
            .handle_server_report(report(kind, has_state), self.now);
        self.save();
    }

    /// Requests the decision, with the server's id if `names` is set, and persists the record of that request.
    pub(super) fn request_decision(&mut self, names: bool) -> ModelDecisionKind {
        let this = this_server();
        let decision = self.machine.server_asks(names.then_some(&this), self.now);
        self.save();
        ModelDecisionKind::of(&decision)
    }

    /// Reports that `exec` is about to start the server, and returns the decision.
    pub(super) fn report_starting(&mut self, has_state: bool) -> ModelDecisionKind {
        let decision = self
            .machine
            .server_begins(report(Kind::Exec, has_state), self.now);
        self.save();
        ModelDecisionKind::of(&decision)
    }

    /// Reports to the agent that its server's cluster is established.
    pub(super) fn establish(&mut self) {
        let report = EstablishedReport {
            cluster_id: model_config().id(),
            config_index: Some(1),
            voters: Vec::new(),
            highest_number: None,
            adopt: false,
        };
        self.machine.established(&report, self.now).unwrap();
        self.save();
    }

    /// Delivers another founder's report that the cluster is established.
    pub(super) fn learn_established(&mut self, reporter: usize) {
        self.machine.paxos.learn(
            &established_by(reporter),
            &name(),
            DirectiveScope::Everywhere,
        );
        // The check that all founders are empty is cancelled one input after it becomes unnecessary, so run two.
        for _ in 0..2 {
            self.machine.finish_input(self.now);
            self.save();
        }
    }

    pub(super) fn receive(&mut self, from: usize, body: Body) -> Vec<(NodeId, Body)> {
        self.machine.handle_message(
            id(from),
            &Message {
                cluster_name: name(),
                body,
            },
            self.now,
        );
        self.save()
    }

    /// Returns true if this agent tells another founder that its server is empty and waiting.
    pub(super) fn responds_empty(&mut self) -> bool {
        let probe = EmptyDataProbe {
            cluster_id: model_config().id(),
            number: 1,
            holds: false,
        };
        let sent = self.receive((self.me + 1) % 3, Body::Look(probe));
        sent.iter().any(|(_, body)| matches!(body, Body::Empty(_)))
    }

    /// Delivers a response from founder `other` that its server is empty and waiting.
    pub(super) fn receive_empty_response(&mut self, other: usize) {
        let probe = EmptyDataProbe {
            cluster_id: model_config().id(),
            number: self.machine.empty_data_check.number(),
            holds: false,
        };
        self.receive(other, Body::Empty(probe));
    }
}

fn report(kind: Kind, has_state: bool) -> ServerReport {
    ServerReport {
        has_state,
        once: kind == Kind::Exec,
        ..ServerReport::blank(this_server())
    }
}

/// Returns true if other founders would see this founder's server as empty. Just before `exec` starts the server, it
/// may still appear empty for a few seconds; `lingers` selects whether it does.
pub(super) fn appears_empty(me: usize, kind: Kind, of: &FounderModelState, lingers: bool) -> bool {
    let waits = match of.process {
        Process::Waiting => true,
        Process::Told => kind == Kind::Exec && lingers,
        Process::ToldWithData
        | Process::ToldToResume
        | Process::Starting
        | Process::Up
        | Process::Leader => false,
    };
    let mut agent = if waits {
        Agent::with_waiting_server(me, kind, of)
    } else {
        Agent::restarted(me, of)
    };
    agent.responds_empty()
}

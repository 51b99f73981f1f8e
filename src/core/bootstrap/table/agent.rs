//! Translates between a founder's model state and the production bootstrap state machine, in both directions.

use std::{
    collections::BTreeSet,
    sync::{LazyLock, OnceLock},
    time::Instant,
};

use rand::{SeedableRng, rngs::StdRng};

use super::founder::{Founder, Kind, Process, Progress, Told};
use crate::bootstrap::{
    Ballot, Body, Bootstrap, Decision, EstablishedReport, Founding, FoundingRecord, GroupReport, Knowledge,
    Looked, Message, Notes, Report, ServerId, ServerReport, Told as Noted, Words,
    certificate::Certificate,
    fixture::{config, founder, id, key, name, proven, signed},
    look::Look,
};
use crate::node::NodeId;

/// The kind of bootstrap decision given to a server, without its payload.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Answer {
    Wait,
    Bootstrap,
    Resume,
}

impl Answer {
    fn of(decision: &Decision) -> Self {
        match decision {
            Decision::Wait { .. } => Self::Wait,
            Decision::Bootstrap(_) => Self::Bootstrap,
            Decision::Resume(_) => Self::Resume,
            Decision::Join(_) | Decision::Conflict(_) => panic!("a founder is told {decision:?}"),
        }
    }
}

/// One founder's production state machine, with a clock that never advances.
pub(super) struct Agent {
    pub(super) machine: Bootstrap,
    pub(super) me: usize,
    pub(super) now: Instant,
}

/// Returns the initial configuration with the model's three founders.
pub(super) fn founding() -> Founding {
    let ballot = Ballot { round: 1, node: id(0) };
    Founding::new(&name(), ballot, (0..3).map(founder).collect(), None)
}

/// Certificate of the initial configuration. It is signed only once, because the search builds many state machines.
static PROOF: LazyLock<Certificate> = LazyLock::new(|| proven(&founding()));

/// Returns `reporter`'s signed report that the cluster is established. Each report is signed once and cached.
fn established_by(reporter: usize) -> Knowledge {
    static REPORTS: [OnceLock<Knowledge>; 3] = [const { OnceLock::new() }; 3];
    REPORTS[reporter].get_or_init(|| established(reporter)).clone()
}

fn established(reporter: usize) -> Knowledge {
    let group = GroupReport {
        cluster_id: founding().id(),
        index: Default::default(),
        voters: Vec::new(),
        heard: None,
        generation: Default::default(),
        highest_number: None,
    };
    let report = Report { number: 1, group: Some(group), ..Report::default() };
    Knowledge { reports: [(id(reporter), signed(reporter, report))].into(), ..Knowledge::default() }
}

/// Returns the server id that is currently stored in the data directory.
fn this_server() -> ServerId {
    "this".to_owned().try_into().unwrap()
}

fn others(me: usize) -> BTreeSet<NodeId> {
    (0..3).filter(|other| *other != me).map(id).collect()
}

/// Builds the persistent state that corresponds to a founder's model state.
fn record(me: usize, of: &Founder) -> FoundingRecord {
    let founding = founding();
    let mut notes = Notes { begun: of.begun, named: true, ..Notes::new(founding.id()) };
    notes.told = match of.told {
        Told::Nobody => Noted::Nobody,
        Told::Anonymous => Noted::anonymous(),
        Told::This => Noted::Server(this_server()),
        Told::Former => Noted::Server("former".to_owned().try_into().unwrap()),
        Told::Anybody => Noted::Anybody,
    };
    let mut knowledge = if of.established { established_by((me + 1) % 3) } else { Knowledge::default() };
    knowledge.foundings.insert(founding.id(), PROOF.clone());
    FoundingRecord {
        cluster_name: Some(name()),
        knowledge,
        notes: Some(notes),
        ..FoundingRecord::blank(key(me))
    }
}

impl Agent {
    /// Creates an agent that has just started from its persistent state.
    pub(super) fn restarted(me: usize, of: &Founder) -> Self {
        #[expect(clippy::disallowed_methods, reason = "some instant to start from; only differences matter")]
        let now = Instant::now();
        let machine = Bootstrap::new(config(me), record(me, of), now, StdRng::seed_from_u64(7));
        let mut agent = Self { machine, me, now };
        agent.skip_rollback_guard();
        agent.save();
        agent
    }

    /// Restarts the agent, keeping only its persistent state.
    pub(super) fn restart(&mut self) {
        let record = self.machine.outbox.record().clone();
        self.machine = Bootstrap::new(config(self.me), record, self.now, StdRng::seed_from_u64(8));
        self.skip_rollback_guard();
        self.save();
    }

    /// Bypasses the rollback guard, which has its own model. Persistent state is never rolled back here, so the guard
    /// could only delay steps.
    fn skip_rollback_guard(&mut self) {
        self.machine.guard.waive(PROOF.id());
        self.machine.guard.note_durable();
    }

    /// Creates an agent whose server has just reported that it is waiting to start, and restores the progress of the
    /// check that all founders are empty.
    pub(super) fn beside_waiting(me: usize, kind: Kind, of: &Founder) -> Self {
        let mut agent = Self::restarted(me, of);
        if of.disk.is_none() {
            agent.machine.situation.set_server(report(kind, false));
            agent.machine.situation.note_wait(agent.now);
        }
        if let Some(Progress { rounds, seen }) = of.look {
            let others = others(me);
            let seen = others.iter().copied().filter(|other| {
                rounds >= 2 || (0..3).any(|founder| seen & (1 << founder) != 0 && *other == id(founder))
            });
            agent.machine.look = Look::at(founding().id(), others.clone(), seen.collect(), rounds);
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
    pub(super) fn founder(&self, of: &Founder) -> Founder {
        let record = self.machine.outbox.record();
        let notes = record.notes.as_ref().unwrap();
        let told = match &notes.told {
            Noted::Nobody => Told::Nobody,
            told if *told == Noted::anonymous() => Told::Anonymous,
            Noted::Server(id) if *id == this_server() => Told::This,
            Noted::Server(_) => Told::Former,
            Noted::Anybody => Told::Anybody,
        };
        let look = self.machine.look.progress().map(|(rounds, seen)| match rounds {
            2.. => Progress::PASSED,
            rounds => {
                let seen =
                    (0..3).filter(|founder| seen.contains(&id(*founder))).map(|founder| 1 << founder).sum();
                Progress { rounds, seen }
            }
        });
        let established = self.machine.cluster().unwrap().established;
        Founder { told, begun: notes.begun, established, look, ..*of }
    }

    pub(super) fn answer(&self) -> Answer {
        Answer::of(self.machine.decision())
    }

    /// Reports to the agent whether its server has data, as the server or its launcher would.
    pub(super) fn attest(&mut self, kind: Kind, has_state: bool) {
        self.machine.server_reports(report(kind, has_state), self.now);
        self.save();
    }

    /// Requests the decision, with the server's id if `names` is set, and persists the record of that request.
    pub(super) fn ask(&mut self, names: bool) -> Answer {
        let this = this_server();
        let decision = self.machine.server_asks(names.then_some(&this), self.now);
        self.save();
        Answer::of(&decision)
    }

    /// Reports that `exec` is about to start the server, and returns the decision.
    pub(super) fn begin(&mut self, has_state: bool) -> Answer {
        let decision = self.machine.server_begins(report(Kind::Exec, has_state), self.now);
        self.save();
        Answer::of(&decision)
    }

    /// Reports to the agent that its server's cluster is established.
    pub(super) fn establish(&mut self) {
        let report = EstablishedReport {
            cluster_id: founding().id(),
            config_index: Some(1),
            voters: Vec::new(),
            highest_number: None,
            adopt: false,
        };
        self.machine.established(&report, self.now).unwrap();
        self.save();
    }

    /// Delivers another founder's report that the cluster is established.
    pub(super) fn hear(&mut self, reporter: usize) {
        self.machine.agreement.learn(&established_by(reporter), &name(), Words::Everywhere);
        // The check that all founders are empty is cancelled one input after it becomes unnecessary, so run two.
        for _ in 0..2 {
            self.machine.finish_input(self.now);
            self.save();
        }
    }

    pub(super) fn receive(&mut self, from: usize, body: Body) -> Vec<(NodeId, Body)> {
        self.machine.handle_message(id(from), &Message { cluster_name: name(), body }, self.now);
        self.save()
    }

    /// Returns true if this agent tells another founder that its server is empty and waiting.
    pub(super) fn says_blank(&mut self) -> bool {
        let looked = Looked { cluster_id: founding().id(), number: 1, holds: false };
        let said = self.receive((self.me + 1) % 3, Body::Look(looked));
        said.iter().any(|(_, body)| matches!(body, Body::Blank(_)))
    }

    /// Delivers a response from founder `other` that its server is empty and waiting.
    pub(super) fn see_blank(&mut self, other: usize) {
        let looked = Looked { cluster_id: founding().id(), number: self.machine.look.number(), holds: false };
        self.receive(other, Body::Blank(looked));
    }
}

fn report(kind: Kind, has_state: bool) -> ServerReport {
    ServerReport { has_state, once: kind == Kind::Exec, ..ServerReport::blank(this_server()) }
}

/// Returns true if other founders would see this founder's server as empty. Just before `exec` starts the server, it
/// may still appear empty for a few seconds; `lingers` selects whether it does.
pub(super) fn is_seen(me: usize, kind: Kind, of: &Founder, lingers: bool) -> bool {
    let waits = match of.process {
        Process::Waits => true,
        Process::Told => kind == Kind::Exec && lingers,
        Process::ToldWithData | Process::ToldToResume | Process::Begun | Process::Up | Process::Leads => {
            false
        }
    };
    let mut agent = if waits { Agent::beside_waiting(me, kind, of) } else { Agent::restarted(me, of) };
    agent.says_blank()
}

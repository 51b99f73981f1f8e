//! Computes the local transitions of one founder by running the production state machine.

use super::{
    adapter::{Agent, ModelDecisionKind},
    state::{
        Disk, FounderModelState, Instance, Kind, ModelEmptyCheckProgress, ModelRecipient, Mutant,
        Process, Step,
    },
};

/// The label of an anonymous request by a person or a monitor.
pub(super) const READ: &str = "is read anonymously";

/// Returns every transition that founder `me` can make without the other founders.
pub(super) fn steps(me: usize, of: &FounderModelState, instance: &Instance) -> Vec<Step> {
    let mut steps = Steps {
        me,
        of: *of,
        kind: instance.kinds[me],
        mutant: instance.mutant,
        steps: Vec::new(),
    };
    steps.fail();
    if instance.readers {
        steps.read();
    }
    match of.process {
        Process::Waiting => steps.request_decision(),
        Process::Told if steps.kind == Kind::Exec => steps.report_starting(),
        Process::Told | Process::Starting => steps.start(),
        Process::ToldWithData | Process::ToldToResume => steps.start_with_data(),
        Process::Up | Process::Leader => steps.attest_data(),
    }
    steps.steps.retain(|step| step.next != *of);
    steps.steps
}

struct Steps {
    me: usize,
    of: FounderModelState,
    kind: Kind,
    mutant: Option<Mutant>,
    steps: Vec<Step>,
}

impl Steps {
    fn add(&mut self, next: FounderModelState, label: &'static str) {
        self.steps.push(Step {
            next,
            label,
            loses_data: false,
            is_progress: true,
        });
    }

    fn add_failure(&mut self, next: FounderModelState, label: &'static str, loses: bool) {
        self.steps.push(Step {
            next,
            label,
            loses_data: loses,
            is_progress: false,
        });
    }

    /// Returns the progress of the check for empty founders after the server stops waiting. It is discarded, except by
    /// the `ReusesEmptyCheck` mutant.
    fn empty_check_after_wait(&self) -> Option<ModelEmptyCheckProgress> {
        self.of
            .empty_check
            .filter(|_| self.mutant == Some(Mutant::ReusesEmptyCheck))
    }

    /// Adds the failure transitions: the process is killed, or the disk is lost.
    fn fail(&mut self) {
        let of = self.of;
        let (killed, label) = if of.process.is_up() {
            (
                FounderModelState {
                    process: Process::Waiting,
                    ..of
                },
                "server killed",
            )
        } else {
            (
                FounderModelState {
                    process: Process::Waiting,
                    empty_check: self.empty_check_after_wait(),
                    ..of
                },
                "killed before it starts",
            )
        };
        self.add_failure(killed, label, false);
        let label = if of.disk.is_some() {
            "DISK LOST"
        } else {
            "its unused directory is wiped"
        };
        self.add_failure(of.wiped(self.kind), label, of.disk.is_some());
    }

    /// Adds the transitions for an anonymous request. The agent has either had no report since it started, or has one
    /// from a waiting server.
    fn read(&mut self) {
        let of = self.of;
        let mut agents = vec![Agent::restarted(self.me, &of)];
        if of.process == Process::Waiting && self.kind != Kind::Unknown {
            agents.push(Agent::with_waiting_server(self.me, self.kind, &of));
        }
        for mut agent in agents {
            let is_told = agent.request_decision(false) == ModelDecisionKind::Bootstrap;
            let mut next = agent.to_model_state(&of);
            match self.mutant {
                Some(Mutant::ReadClaims) if next.recipient == ModelRecipient::Anonymous => {
                    next.recipient = ModelRecipient::Anybody
                }
                Some(Mutant::ReadReleases) if is_told => next.recipient = ModelRecipient::Anonymous,
                _ => {}
            }
            self.add_failure(next, READ, false);
        }
    }

    /// Adds the transitions in which the server or its launcher requests the decision, in the way that its kind does.
    fn request_decision(&mut self) {
        if matches!(self.kind, Kind::AsksFirst | Kind::ReportsLate) && !self.of.has_start_history()
        {
            self.request_decision_with(false, false);
        }
        let attests = self.kind != Kind::Unknown;
        self.request_decision_with(attests, attests);
    }

    fn request_decision_with(&mut self, attests: bool, names: bool) {
        let has_data = self.of.disk.is_some();
        let mut asked = self.of;
        // The mutant lets an earlier successful check for empty founders override the fact that the cluster is
        // established.
        if self.mutant == Some(Mutant::BootstrapsAfterEstablished)
            && asked.empty_check == Some(ModelEmptyCheckProgress::PASSED)
        {
            asked.established = false;
        }
        let mut agent = if attests {
            Agent::with_waiting_server(self.me, self.kind, &asked)
        } else {
            Agent::restarted(self.me, &asked)
        };
        if attests {
            agent.attest(self.kind, has_data);
        }
        let asks = !matches!(self.kind, Kind::Exec | Kind::Heartbeats);
        let answer = if asks {
            agent.request_decision(names)
        } else {
            agent.decision()
        };
        let process = match (answer, has_data) {
            (ModelDecisionKind::Wait, _) => Process::Waiting,
            (ModelDecisionKind::Bootstrap, false) => Process::Told,
            (ModelDecisionKind::Bootstrap, true) => Process::ToldWithData,
            // A server without data cannot resume, so it asks again.
            (ModelDecisionKind::Resume, false) if !attests => Process::Waiting,
            (ModelDecisionKind::Resume, _) => Process::ToldToResume,
        };
        let mut next = self.apply_ignores_data_mutant(
            agent.to_model_state(&FounderModelState { process, ..self.of }),
        );
        next.established |= self.of.established;
        if self.mutant == Some(Mutant::ReusesEmptyCheck) {
            next.empty_check = next.empty_check.max(self.of.empty_check);
        }
        let unrecorded = FounderModelState {
            recipient: self.of.recipient,
            ..next
        };
        if self.mutant == Some(Mutant::PersistsDecisionLate)
            && answer == ModelDecisionKind::Bootstrap
            && self.kind != Kind::Exec
        {
            self.add_failure(
                unrecorded,
                "is told to bootstrap, agent killed before saving",
                false,
            );
        }
        match self.mutant {
            Some(Mutant::StaysAnonymous) if self.of.recipient == ModelRecipient::Anonymous => {
                next = unrecorded
            }
            Some(Mutant::IgnoresHeartbeat) if !asks => next = unrecorded,
            _ => {}
        }
        let label = match (process, attests) {
            (Process::Told, true) => "is told to bootstrap",
            (Process::Told, false) => "is told to bootstrap before its first report",
            (Process::ToldWithData, _) => "has data and is told to bootstrap",
            (Process::ToldToResume, _) => "is told to resume",
            _ => "is told to wait",
        };
        self.add(next, label);
    }

    /// Returns `next`, but drops a newly recorded start if the `IgnoresData` mutant is active.
    fn apply_ignores_data_mutant(&self, mut next: FounderModelState) -> FounderModelState {
        if self.mutant == Some(Mutant::IgnoresData) && self.kind != Kind::Exec {
            next.started = self.of.started;
        }
        next
    }

    /// Adds the transition in which `exec` reports the imminent start. It proceeds only if the decision is still
    /// `bootstrap`.
    fn report_starting(&mut self) {
        let mut begins = self.of;
        if self.mutant == Some(Mutant::BootstrapsAfterEstablished)
            && begins.empty_check == Some(ModelEmptyCheckProgress::PASSED)
        {
            begins.established = false;
        }
        let mut agent = Agent::with_waiting_server(self.me, self.kind, &begins);
        let answer = agent.report_starting(false);
        let process = if answer == ModelDecisionKind::Bootstrap {
            Process::Starting
        } else {
            Process::Waiting
        };
        let mut next = agent.to_model_state(&FounderModelState { process, ..self.of });
        next.established |= self.of.established;
        if self.mutant == Some(Mutant::PersistsStartLate) {
            next.started = self.of.started;
        }
        self.add(next, "reports its start");
    }

    fn start(&mut self) {
        let of = self.of;
        let disk = Some(of.disk.unwrap_or_default());
        let up = FounderModelState {
            process: Process::Up,
            disk,
            empty_check: self.empty_check_after_wait(),
            ..of
        };
        let started = match (self.kind, self.mutant) {
            (Kind::KeepsIdAttests | Kind::AsksFirst, mutant)
                if mutant != Some(Mutant::IgnoresData) =>
            {
                self.attested(&up)
            }
            (Kind::Exec, Some(Mutant::PersistsStartLate)) => up,
            _ => up,
        };
        self.add(started, "starts empty");
        let failed = FounderModelState {
            process: Process::Waiting,
            empty_check: self.empty_check_after_wait(),
            ..of
        };
        self.add_failure(failed, "its start FAILS, nothing written", false);
    }

    /// Adds the transitions for a server that had data when it received its decision. It starts only if the data is
    /// still there.
    fn start_with_data(&mut self) {
        let of = self.of;
        let up = FounderModelState {
            process: Process::Up,
            empty_check: self.empty_check_after_wait(),
            ..of
        };
        let again = FounderModelState {
            process: Process::Waiting,
            ..of
        };
        let told = if of.process == Process::ToldToResume {
            ModelDecisionKind::Resume
        } else {
            ModelDecisionKind::Bootstrap
        };
        if of.disk.is_none()
            && self.mutant == Some(Mutant::StartsAfterDataLoss)
            && told == ModelDecisionKind::Bootstrap
        {
            self.add(
                FounderModelState {
                    disk: Some(Disk::default()),
                    ..up
                },
                "starts empty on a decision made while it had data",
            );
            return;
        }
        if self.kind != Kind::Exec {
            let (next, label) = if of.disk.is_some() {
                (up, "starts with its data")
            } else {
                (again, "finds no data, asks again")
            };
            self.add(next, label);
            return;
        }
        let mut agent = Agent::restarted(self.me, &of);
        if agent.report_starting(of.disk.is_some()) == told {
            let disk = Some(of.disk.unwrap_or_default());
            self.add(
                agent.to_model_state(&FounderModelState { disk, ..up }),
                "is started with its data",
            );
        } else {
            self.add(
                agent.to_model_state(&again),
                "gets a new decision, asks again",
            );
        }
    }

    fn attest_data(&mut self) {
        let attests = !matches!(self.kind, Kind::Exec | Kind::Unknown);
        if attests && self.mutant != Some(Mutant::IgnoresData) {
            let attested = self.attested(&self.of);
            self.add(attested, "reports its data");
        }
    }

    fn attested(&self, of: &FounderModelState) -> FounderModelState {
        let mut agent = Agent::restarted(self.me, of);
        agent.attest(self.kind, true);
        agent.to_model_state(of)
    }
}

/// Returns the founder's state after its server reports that the cluster is established.
pub(super) fn establish(
    me: usize,
    of: &FounderModelState,
    instance: &Instance,
) -> FounderModelState {
    let mut agent = Agent::restarted(me, of);
    agent.establish();
    let mut next = agent.to_model_state(of);
    if instance.mutant == Some(Mutant::IgnoresData) {
        next.started = of.started;
    }
    next
}

/// Returns the founder's state after it learns from a peer that the cluster is established.
pub(super) fn learn_established(
    me: usize,
    of: &FounderModelState,
    instance: &Instance,
) -> FounderModelState {
    let mut agent = Agent::with_waiting_server(me, instance.kinds[me], of);
    agent.learn_established((me + 1) % 3);
    let next = agent.to_model_state(of);
    match instance.mutant {
        Some(Mutant::ReusesEmptyCheck | Mutant::BootstrapsAfterEstablished) => FounderModelState {
            empty_check: of.empty_check,
            ..next
        },
        _ => next,
    }
}

/// Returns the founder's state after it sees each server in `others` as empty, in that order.
pub(super) fn confirm_empty(
    me: usize,
    of: &FounderModelState,
    others: &[usize],
    instance: &Instance,
) -> FounderModelState {
    let mut agent = Agent::with_waiting_server(me, instance.kinds[me], of);
    others
        .iter()
        .for_each(|other| agent.receive_empty_response(*other));
    let next = agent.to_model_state(of);
    match (instance.mutant, next.empty_check) {
        (Some(Mutant::OneRound), Some(ModelEmptyCheckProgress { rounds: 1.., .. })) => {
            FounderModelState {
                empty_check: Some(ModelEmptyCheckProgress::PASSED),
                ..next
            }
        }
        _ => next,
    }
}

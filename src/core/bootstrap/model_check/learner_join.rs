//! Model check of an etcd learner that crashes, loses its data or is removed. The learner's agent is the production
//! state machine, and every sequence of up to [`DEPTH`] steps is explored.
//!
//! A server without data never starts as a member that has run, because the leader relies on that member's log and etcd
//! would crash in a loop. An interrupted join is never reported as a restored snapshot, which would wait for an operator.

use std::{collections::BTreeSet, time::Instant};

use rand::{SeedableRng, rngs::StdRng};

use crate::{
    bootstrap::{
        AdmissionDelay, AdmissionStatus, Attestation, Ballot, BootstrapRecord, ClusterId, Config,
        InitialConfig, PeerView, Reason, ServerId, ServerJoinMethod, ServerReport,
        fixture::{certify, config, founder, id, key, name, peer_entry},
    },
    membership_rpc::{MembershipRpc, ReportedServerState, RpcContext, RpcDispatch},
    start::fixture::Agent,
};

const DEPTH: usize = 6;
const VOTERS: usize = 3;
/// The length of the leader's log.
const LEADER_INDEX: u64 = 10;

#[derive(Debug, Clone, Copy)]
enum Step {
    /// The leader's agent asks for the server's state, and adds the server if it is empty. It sends nothing yet, because
    /// it is waiting for another agent.
    Survey,
    /// The leader's agent sends the admission status, after a `Survey` unless one is in progress.
    LeaderPoll,
    /// `exec` reports the data directory, and starts the server if it may.
    Exec,
    /// As `Exec`, but an empty server reads the member list from a lagging voter. It takes the id of the removed
    /// member, writes an empty log and exits.
    ExecWithOutdatedList,
    /// The server receives the log and publishes its name.
    CatchUp,
    Crash,
    Wipe,
    Remove,
}

const STEPS: [Step; 8] = {
    use Step::{CatchUp, Crash, Exec, ExecWithOutdatedList, LeaderPoll, Remove, Survey, Wipe};
    [
        Survey,
        LeaderPoll,
        Exec,
        ExecWithOutdatedList,
        CatchUp,
        Crash,
        Wipe,
        Remove,
    ]
};

/// An injected bug.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Mutant {
    /// The admission status outlives the data that it was given for.
    KeepsAdmissionAfterDataLoss,
    /// An admission status is accepted although the data was lost after the survey.
    AcceptsAdmissionFromBeforeDataLoss,
    /// An empty log is not told from a restored one.
    TakesEmptyLogForRestore,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Violation {
    StartedEmptyAsOldMember,
    ReportedAsRestored,
}

/// The learner's entry in the leader's member list.
#[derive(Debug, Clone, Copy)]
struct Member {
    id: u8,
    has_run: bool,
}

#[derive(Debug, Clone, Copy)]
struct Log {
    member: u8,
    last_index: u64,
}

struct World {
    agent: Agent,
    agent_rpc: MembershipRpc,
    leader_rpc: MembershipRpc,
    cluster_id: ClusterId,
    member: Option<Member>,
    removed: Option<u8>,
    log: Option<Log>,
    is_running: bool,
    /// The result of the survey in progress.
    unsent_status: Option<AdmissionStatus>,
    last_status: Option<AdmissionStatus>,
    mutant: Option<Mutant>,
    now: Instant,
}

impl World {
    /// Returns a cluster with a learner that has caught up.
    fn new(
        initial_config: &InitialConfig,
        record: BootstrapRecord,
        mutant: Option<Mutant>,
    ) -> Self {
        #[expect(
            clippy::disallowed_methods,
            reason = "the model needs one fixed instant"
        )]
        let now = Instant::now();
        let config = Config {
            entry: ServerJoinMethod::Admitted,
            ..config(VOTERS)
        };
        let mut agent = Agent::new(config, record, now, StdRng::seed_from_u64(7));
        let nodes = (0..VOTERS)
            .map(|voter| (id(voter), peer_entry(voter)))
            .collect();
        agent.handle_sightings(
            PeerView {
                nodes,
                ..PeerView::default()
            },
            now,
        );
        (0..VOTERS).for_each(|voter| agent.rollback_guard.record_response(id(voter)));
        let mut world = Self {
            agent,
            agent_rpc: MembershipRpc::new(StdRng::seed_from_u64(8)),
            leader_rpc: MembershipRpc::new(StdRng::seed_from_u64(9)),
            cluster_id: initial_config.id(),
            member: None,
            removed: None,
            log: None,
            is_running: false,
            unsent_status: None,
            last_status: None,
            mutant,
            now,
        };
        for step in [Step::Exec, Step::LeaderPoll, Step::Exec, Step::CatchUp] {
            assert!(
                world.allows(step),
                "the learner could not join: {:?}",
                world.agent.decision()
            );
            world.apply(step).unwrap();
        }
        world
    }

    fn allows(&self, step: Step) -> bool {
        match step {
            Step::Survey => self.unsent_status.is_none(),
            Step::LeaderPoll => true,
            Step::Exec => !self.is_running,
            Step::ExecWithOutdatedList => self.log.is_none() && self.removed.is_some(),
            Step::CatchUp => self.is_running && self.member.is_some_and(|member| !member.has_run),
            Step::Crash => self.is_running,
            Step::Wipe => self.log.is_some(),
            Step::Remove => self.member.is_some(),
        }
    }

    fn apply(&mut self, step: Step) -> Result<(), Violation> {
        match step {
            Step::Survey => self.unsent_status = Some(self.survey()),
            Step::LeaderPoll => self.send_status(),
            Step::Exec => self.exec(self.member)?,
            Step::ExecWithOutdatedList => {
                self.exec(self.removed.map(|id| Member { id, has_run: false }))?
            }
            Step::CatchUp => {
                self.member = self.member.map(|member| Member {
                    has_run: true,
                    ..member
                });
                self.log = self.log.map(|log| Log {
                    last_index: LEADER_INDEX,
                    ..log
                });
                let cluster_id = Some(self.cluster_id);
                self.attest(ServerReport {
                    once: false,
                    cluster_id,
                    ..self.data_report()
                });
            }
            Step::Crash => self.is_running = false,
            Step::Wipe => (self.is_running, self.log) = (false, None),
            Step::Remove => {
                (self.is_running, self.removed) = (false, self.member.take().map(|it| it.id))
            }
        }
        let is_restore = |reason: &Reason| reason.to_string().contains("restored from a snapshot");
        if self.agent.decision().reasons().iter().any(is_restore) {
            return Err(Violation::ReportedAsRestored);
        }
        Ok(())
    }

    /// Follows the reconciler, which lists a member that has run only while its agent reports data.
    fn survey(&mut self) -> AdmissionStatus {
        let has_data = self.has_data();
        self.leader_rpc
            .survey([id(VOTERS)].into(), &BTreeSet::new(), self.now);
        self.deliver(has_data);
        if self.member.is_none() && !has_data {
            self.member = Some(Member {
                id: self.removed.map_or(0, |id| id + 1),
                has_run: false,
            });
        }
        let is_listed = self
            .member
            .is_some_and(|member| has_data || !member.has_run);
        let wait = self.member.is_none().then_some(AdmissionDelay::Removed);
        AdmissionStatus {
            cluster_id: self.cluster_id,
            is_listed,
            wait,
            members: Vec::new(),
        }
    }

    fn send_status(&mut self) {
        let status = self.unsent_status.take().unwrap_or_else(|| self.survey());
        self.leader_rpc.tell(id(VOTERS), status);
        let has_data =
            self.has_data() || self.mutant == Some(Mutant::AcceptsAdmissionFromBeforeDataLoss);
        if let RpcDispatch::AdmissionStatus(status) = self.deliver(has_data) {
            self.agent
                .hear_admittance(id(0), (*status).clone(), self.now);
            self.last_status = Some(*status);
        }
    }

    fn has_data(&self) -> bool {
        self.agent.attestation() == Attestation::HoldsData
    }

    /// Passes the leader's next message to the learner's agent.
    fn deliver(&mut self, has_data: bool) -> RpcDispatch {
        let server = if has_data {
            ReportedServerState::Begun
        } else {
            ReportedServerState::Waiting
        };
        let context = RpcContext {
            server,
            number: None,
            is_active: &|_| true,
            way: &|_| None,
            may_wish: &|_| true,
            ignores_sender: false,
        };
        let (_, message) = self.leader_rpc.poll_talk().unwrap();
        self.agent_rpc.handle(id(0), &message, &context, self.now)
    }

    /// Runs `exec` once. A server without data starts as the member `listed`, and fails if there is none.
    fn exec(&mut self, listed: Option<Member>) -> Result<(), Violation> {
        let report = self.data_report();
        self.attest(report.clone());
        if self.mutant == Some(Mutant::KeepsAdmissionAfterDataLoss)
            && let Some(status) = self.last_status.clone()
        {
            self.agent.hear_admittance(id(0), status, self.now);
        }
        if self.agent.decision().group().is_none()
            || self.agent.server_begins(report, self.now).group().is_none()
        {
            return Ok(());
        }
        self.save();
        if self.log.is_none() && listed.is_some_and(|member| member.has_run) {
            return Err(Violation::StartedEmptyAsOldMember);
        }
        self.log = self.log.or(listed.map(|member| Log {
            member: member.id,
            last_index: 0,
        }));
        self.is_running = self
            .log
            .zip(self.member)
            .is_some_and(|(log, member)| log.member == member.id);
        Ok(())
    }

    /// Returns what `exec` finds in the data directory.
    fn data_report(&self) -> ServerReport {
        let server_id = |text: String| ServerId::try_from(text).unwrap();
        let report = self.log.map_or_else(
            || ServerReport::blank(server_id("etcd:blank/0".to_owned())),
            |log| {
                let shortest = u64::from(self.mutant == Some(Mutant::TakesEmptyLogForRestore));
                let last_index = Some(log.last_index.max(shortest));
                ServerReport::running(
                    server_id(format!("etcd:a/{}", log.member)),
                    None,
                    last_index,
                )
            },
        );
        ServerReport {
            once: true,
            ..report
        }
    }

    fn attest(&mut self, report: ServerReport) {
        self.agent.server_attests(report, self.now);
        self.save();
    }

    fn save(&mut self) {
        while let Some(unsaved) = self.agent.poll_save() {
            self.agent.saved(unsaved, self.now);
        }
    }
}

/// Returns the first violation and the steps that lead to it. A state machine cannot be cloned, so each sequence is
/// replayed from the start.
fn find_violation(mutant: Option<Mutant>) -> Option<(Violation, Vec<Step>)> {
    let ballot = Ballot {
        round: 1,
        node: id(0),
    };
    let initial_config =
        InitialConfig::new(&name(), ballot, (0..VOTERS).map(founder).collect(), None);
    let mut record = BootstrapRecord::empty(key(VOTERS));
    record
        .replicated_state
        .initial_configs
        .insert(initial_config.id(), certify(&initial_config));
    let mut pending = vec![Vec::new()];
    while let Some(steps) = pending.pop() {
        let mut world = World::new(&initial_config, record.clone(), mutant);
        if let Err(violation) = steps.iter().try_for_each(|step| world.apply(*step)) {
            return Some((violation, steps));
        }
        let next = STEPS
            .into_iter()
            .filter(|step| steps.len() < DEPTH && world.allows(*step));
        pending.extend(next.map(|step| [&steps[..], &[step]].concat()));
    }
    None
}

/// An etcd learner crashes, loses its data or is removed, in every order. An empty start as a member that has run
/// would crash etcd, and an interrupted join must not be taken for a restored snapshot.
#[test]
fn learner_neither_starts_empty_as_an_old_member_nor_waits_for_an_operator() {
    let no_mutant = None;
    let found = find_violation(no_mutant);

    assert!(found.is_none(), "{found:?}");
}

/// An etcd learner that the leader has admitted crashes, loses its data or is removed, in every order. It must not
/// start empty as a member that has run, or be reported as restored from a snapshot. Each injected bug causes one of
/// the two.
#[test]
fn each_mutant_is_caught() {
    for (mutant, expected) in [
        (
            Mutant::KeepsAdmissionAfterDataLoss,
            Violation::StartedEmptyAsOldMember,
        ),
        (
            Mutant::AcceptsAdmissionFromBeforeDataLoss,
            Violation::StartedEmptyAsOldMember,
        ),
        (
            Mutant::TakesEmptyLogForRestore,
            Violation::ReportedAsRestored,
        ),
    ] {
        let violation = find_violation(Some(mutant)).map(|(violation, _steps)| violation);

        assert_eq!(violation, Some(expected), "{mutant:?}");
    }
}

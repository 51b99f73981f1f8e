//! Runs the servers that have no agent: `exec` restarts them alone by the shipped rules, or they are ejected. It also
//! checks their ports for the agents, as `repair/unmanaged_ports` does.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use chronik_core::{bootstrap::Decision, membership::ReservedTag};
use chronik_rules::{
    launch::{
        self, Answer, Facts, Instruction, Obstacle, ObstacleKind, Reply,
        successors::{AGENT_GRACE, SuccessorWatch, Successors, VoterAnswer},
        without_agent::{Assessment, Findings, RemovalTimer},
    },
    survivors::{self, Listener, MajorityWatch, PortCheck, Unmanaged},
};

use super::{Deployment, Recovery, faults::FaultKind, operator::Mutant};
use crate::world::{HostIndex, Simulation};

/// `--agent-timeout`.
const AGENT_TIMEOUT: Duration = Duration::from_secs(20);
/// How long an agent that is being ejected waits for the others.
const ANNOUNCEMENT_TIMEOUT: Duration = Duration::from_secs(8);
const CHECK_INTERVAL_S: u64 = 2;
const BLOCKERS: [FaultKind; 3] = [
    FaultKind::PowerCut,
    FaultKind::Shutdown,
    FaultKind::ServerStop,
];

#[derive(Default)]
pub(super) struct WithoutAgent {
    /// The other voters, as the agent last listed them.
    voters: Vec<HostIndex>,
    /// The files in the data directory.
    has_resume_record: bool,
    successors: Successors,
    /// The memory of `exec`.
    successor_watch: SuccessorWatch,
    removal: RemovalTimer,
    waiting_since: Option<Duration>,
    supervised_at: Option<Duration>,
    /// The memory of the agent, of which the ejections are on disk.
    pub(super) unmanaged: Unmanaged,
    majority: MajorityWatch,
}

impl WithoutAgent {
    pub(super) fn restart_agent(&mut self) {
        self.unmanaged.listening.clear();
        self.unmanaged.last_check = PortCheck::default();
        self.majority = MajorityWatch::default();
    }

    pub(super) fn clear_data_dir(&mut self) {
        self.has_resume_record = false;
        self.successors = Successors::default();
    }

    pub(super) fn start_server(&mut self) {
        self.successor_watch = SuccessorWatch::default();
        self.removal = RemovalTimer::default();
        self.waiting_since = None;
        self.supervised_at = None;
    }
}

impl Deployment {
    pub(super) fn run_without_agent(&mut self, host: HostIndex) {
        if self.setup.recovery == Recovery::Off || self.now.subsec_nanos() != 0 {
            return;
        }
        if self.has_agent(host) {
            self.watch_absent_voters(host);
            self.keep_resume_record(host);
        }

        let is_ejected = self.suffers(host, &[FaultKind::Ejected]);
        if self.has_server(host) {
            if !is_ejected && self.now.as_secs().is_multiple_of(CHECK_INTERVAL_S) {
                self.look_for_successor(host);
            }
        } else if self.suffers(host, &BLOCKERS) {
            self.hosts[host].alone.removal = RemovalTimer::default();
            self.hosts[host].alone.waiting_since = None;
        } else if is_ejected {
            self.raft.start(host);
        } else if self.suffers(host, &[FaultKind::BrokenAgent]) {
            self.restart_alone(host);
        }
    }

    /// Runs `eject`. Returns true if every other agent has stored that.
    pub(crate) fn eject(&mut self, host: HostIndex) -> bool {
        self.set_tag(host, ReservedTag::Ejected, Some("true".to_owned()));
        let is_stored = |run: &mut Self| {
            let machine = run.world.machine(host);
            let ejected = &run.hosts[host].alone.unmanaged.ejected;
            ejected
                .unaware_hosts(
                    machine.me().id,
                    machine.membership(),
                    &machine.voters_before_recovery(),
                )
                .is_empty()
        };

        let is_known = self.run_until(ANNOUNCEMENT_TIMEOUT, is_stored).is_some();
        self.inject(FaultKind::Ejected, host, Duration::from_secs(1 << 30));
        is_known
    }

    /// Brings the agent's knowledge of the other servers up to date.
    pub(super) fn watch_absent_voters(&mut self, host: HostIndex) {
        self.check_ports(host);

        let machine = self.world.machine(host);
        let mut state = std::mem::take(&mut self.hosts[host].alone);
        if !self.is_mutant(Mutant::UnstoredEjections) {
            state.unmanaged.ejected.observe(
                machine.me().id,
                machine.membership(),
                machine.bootstrap_status(),
            );
        }
        let is_pending = machine.pending_recovery().is_some();
        let acknowledgement = state
            .unmanaged
            .ejected
            .acknowledgement(machine.membership());
        self.set_tag(host, ReservedTag::KnownEjections, acknowledgement);

        // A recovery in place is modelled as one step, which has already been taken.
        if is_pending && !self.recovers_in_place() && !self.is_mutant(Mutant::NoCancellation) {
            self.world.drive_machine(host, |machine, now| {
                state.majority.review(machine, &state.unmanaged, now)
            });
        }
        self.hosts[host].alone = state;
    }

    fn check_ports(&mut self, host: HostIndex) {
        let machine = self.world.machine(host);
        let status = machine.bootstrap_status();
        let controller = self.hosts[host].recovery.controller.as_ref();
        let record = controller.and_then(|it| it.state().record.as_ref());
        let recorded = record.and_then(|it| it.generations.last());

        let mut listening = BTreeMap::new();
        for (address, reply) in self.replies_to_agent(host) {
            let Some(mut listener) =
                Listener::of(reply, &"chronik".parse().unwrap(), status, recorded)
            else {
                continue;
            };
            if self.is_mutant(Mutant::TrustedPorts) {
                listener = Listener::Identified;
            }
            listening.insert(address, listener);
        }
        let check = PortCheck {
            order: record.filter(|it| it.order.is_some()).map(|it| it.token),
            cluster: status.cluster.as_ref().map(|it| it.id),
            lacks_seeds: self.suffers(host, &[FaultKind::ProviderOutage])
                && !self.is_mutant(Mutant::IgnoredProviderFailure),
        };

        // An agent that is alone does not ask the cloud, except in the census of a recovery.
        let agents = machine.membership();
        let mut terminated = BTreeSet::new();
        if agents.active().count() > 1 {
            let ended: Vec<_> = self.terminated().map(Simulation::addr_of).collect();
            let gone = agents
                .members
                .values()
                .filter(|it| !it.status.is_active() && ended.contains(&it.addr));
            terminated.extend(gone.map(|it| it.id));
        }

        let unmanaged = &mut self.hosts[host].alone.unmanaged;
        unmanaged.listening = listening;
        unmanaged.last_check = check;
        unmanaged.terminated = terminated;
    }

    /// Returns the reply from each address that the agent checks.
    fn replies_to_agent(&self, host: HostIndex) -> BTreeMap<String, Reply> {
        let mut replies = BTreeMap::new();
        if self.is_mutant(Mutant::NoPortChecks) {
            return replies;
        }

        let machine = self.world.machine(host);
        let servers =
            survivors::servers_to_check(&machine.voters_before_recovery(), machine.membership());
        for address in servers.iter().flat_map(|endpoints| endpoints.values()) {
            let peer = (0..self.hosts.len())
                .find(|peer| Simulation::addr_of(*peer).to_string() == *address);
            if let Some(peer) = peer {
                replies.insert(address.clone(), self.reply_to_agent(host, peer));
            }
        }

        // An agent that knows no cluster checks its seeds instead.
        if !self.knows_cluster(host) && !self.suffers(host, &[FaultKind::ProviderOutage]) {
            let servers = self.site.foreign_servers.get(&host);
            replies.extend(servers.cloned().unwrap_or_default());
        }
        replies
    }

    fn assessment(&self, host: HostIndex) -> Assessment {
        let status = self.world.machine(host).bootstrap_status();
        match &status.decision {
            Decision::Resume(group) if group.established && !group.recovers => {
                Assessment::Confirmed
            }
            Decision::Wait { reasons } => {
                let causes: Vec<&str> = reasons.iter().map(|reason| reason.cause()).collect();
                Assessment::of_wait(&causes, status.cluster.is_some())
            }
            Decision::Resume(_)
            | Decision::Bootstrap(_)
            | Decision::Join(_)
            | Decision::Conflict(_) => Assessment::Rejected,
        }
    }

    fn keep_resume_record(&mut self, host: HostIndex) {
        let assessment = self.assessment(host);
        let status = self.world.machine(host).bootstrap_status();
        if let Some(group) = status.decision.group() {
            let is_voter = |peer: &HostIndex| {
                !self.world.never_ran(*peer)
                    && group
                        .voters
                        .iter()
                        .any(|it| it.id == Some(self.node_id(*peer)))
            };
            self.hosts[host].alone.voters = (0..self.hosts.len())
                .filter(|peer| *peer != host)
                .filter(is_voter)
                .collect();
        }

        if assessment.revokes_record() {
            self.hosts[host].alone.has_resume_record = false;
        } else if assessment == Assessment::Confirmed && self.has_server(host) {
            self.hosts[host].alone.has_resume_record = true;
        }
    }

    fn restart_alone(&mut self, host: HostIndex) {
        let since = *self.hosts[host].alone.waiting_since.get_or_insert(self.now);
        if !self.hosts[host].alone.has_resume_record || self.now < since + AGENT_TIMEOUT / 2 {
            return;
        }

        let findings = Findings {
            is_due: self.now >= since + AGENT_TIMEOUT,
            ..Findings::of_voters(&self.ask_voters(host))
        };
        let is_removal_confirmed = self.hosts[host].alone.removal.observe(findings, self.now);
        if is_removal_confirmed {
            self.hosts[host].alone.has_resume_record = false;
        }
        let is_held = self.check_successors(host).is_err();

        let facts = Facts {
            is_agent_unusable: true,
            record: Some(findings),
            ..Facts::default()
        };
        if !is_held && launch::decide(&facts) == Instruction::StartFromRecord {
            self.note(format_args!("n{host} restarts without its agent"));
            self.hosts[host].alone.start_server();
            self.raft.start(host);
        }
    }

    /// Makes the last check before a restart, with or without an agent.
    pub(super) fn check_successors(&mut self, host: HostIndex) -> Result<(), Obstacle> {
        if self.setup.recovery == Recovery::Off || !self.has_data(host) {
            return Ok(());
        }
        let answers = self.ask_voters(host);
        let is_forgetful = self.is_mutant(Mutant::ForgottenSuccessors);
        let is_agreeing = |peer: &&HostIndex| self.agents_connect(host, **peer);
        let agreeing: BTreeSet<String> = self.hosts[host]
            .alone
            .voters
            .iter()
            .filter(is_agreeing)
            .map(|peer| format!("n{peer}"))
            .collect();

        let state = &mut self.hosts[host].alone;
        if is_forgetful {
            state.successors = Successors::default();
        }
        state.successors.observe(&answers, &agreeing);

        let Some(name) = state.successors.first() else {
            return Ok(());
        };
        state.has_resume_record &= is_forgetful;
        Err(ObstacleKind::Refused.because(format!("{name} runs another cluster")))
    }

    fn look_for_successor(&mut self, host: HostIndex) {
        if self.has_agent(host) && self.assessment(host) != Assessment::Unknown {
            self.hosts[host].alone.supervised_at = Some(self.now);
        }
        let is_supervised = self.hosts[host]
            .alone
            .supervised_at
            .is_some_and(|at| self.now < at + AGENT_GRACE);

        let answers = self.ask_voters(host);
        let successor_watch = &self.hosts[host].alone.successor_watch;
        if self.is_mutant(Mutant::NoSuccessorWatch)
            || !successor_watch.is_due(answers.iter().map(|it| &*it.name), is_supervised)
        {
            return;
        }

        if let Some(successor) = self.hosts[host]
            .alone
            .successor_watch
            .observe(&answers, is_supervised)
        {
            self.note(format_args!("n{host} stops its server for {successor}"));
            self.check_successors(host).unwrap_err();
            self.raft.servers[host].process = None;
        }
    }

    fn ask_voters(&self, host: HostIndex) -> Vec<VoterAnswer> {
        let voters = self.hosts[host].alone.voters.iter();
        voters
            .map(|peer| VoterAnswer {
                name: format!("n{peer}"),
                answer: self.ask_voter(host, *peer),
            })
            .collect()
    }

    fn ask_voter(&self, host: HostIndex, peer: HostIndex) -> Answer {
        let answer = self.reply(host, peer).classify(self.etcd_cluster(host));
        if answer == Answer::Namesake && self.is_mutant(Mutant::TrustedNames) {
            return Answer::Successor;
        }
        answer
    }

    /// Returns true if the two hosts can reach each other's ports.
    pub(super) fn hosts_connect(&self, host: HostIndex, peer: HostIndex) -> bool {
        !self.is_cut(host, peer) && !self.is_cut(peer, host)
    }

    pub(super) fn has_other_secrets(&self, host: HostIndex, peer: HostIndex) -> bool {
        self.suffers(host, &[FaultKind::OldSecrets]) != self.suffers(peer, &[FaultKind::OldSecrets])
    }

    pub(super) fn is_mutant(&self, mutant: Mutant) -> bool {
        self.operator.mutant == Some(mutant)
    }
}

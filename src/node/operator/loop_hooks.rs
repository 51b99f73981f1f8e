//! The operator's part of the event loop. It runs on the loop's task, so its results are published in step with the snapshot.

use std::{collections::BTreeSet, sync::Arc, time::Instant};

use chronik_core::{
    bootstrap::Author, held_back::HeldBack, machine::Machine, membership::ReservedTag,
    node::NodeId, view::View, wire::EncryptionStatus,
};
use chronik_rules::{
    disaster_recovery::direct_launcher,
    planner::SharedState,
    status::Status,
    survivors::{MajorityWatch, Position},
};
use chronik_servers::{LocalServerState, PolledServerStatus, pki::fingerprints::Secret};
use tokio::sync::watch;

use super::{
    backup::task::host_update,
    clients::{own_claim::own_claim, usable_servers::UsableServers},
    repair::{change_events::ChangeEvents, survivor},
    state::OperatorState,
    status::{
        assessed::StatusReport, finding_log::FindingLog, report::Sources, tracker::StatusTracker,
    },
    turns::window_relay::MaintenanceRelay,
};
use crate::{
    handle::recovery_command::RecoveryCommand,
    notice::Event,
    services::server_list::{ServerList, ServersUnknown},
    snapshot::Snapshot,
};

pub(crate) struct LoopHooks {
    state: Arc<OperatorState>,
    state_changes: watch::Receiver<u64>,
    status: StatusTracker,
    findings: FindingLog,
    maintenance: MaintenanceRelay,
    servers: UsableServers,
    change_events: ChangeEvents,
    majority: MajorityWatch,
}

/// What the operator adds to a snapshot.
pub(crate) struct Assessment {
    pub(crate) report: StatusReport,
    pub(crate) notices: Vec<Event>,
    /// True if the status has changed.
    pub(crate) has_changed: bool,
}

impl LoopHooks {
    pub(super) fn new(state: Arc<OperatorState>) -> Self {
        Self {
            state_changes: state.subscribe(),
            state,
            status: StatusTracker::default(),
            findings: FindingLog::default(),
            maintenance: MaintenanceRelay::default(),
            servers: UsableServers::default(),
            change_events: ChangeEvents::default(),
            majority: MajorityWatch::default(),
        }
    }

    pub(crate) fn handle_recovery(
        &mut self,
        command: RecoveryCommand,
        machine: &mut Machine,
        by: &Author,
        now: Instant,
    ) {
        match command {
            RecoveryCommand::Launcher { launcher, reply } => {
                // This gives `exec` its next task in a recovery without the store, and records the new cluster in place
                // of the old one once `exec` has installed it.
                let instruction = direct_launcher(machine, &launcher, by, now);
                reply.send(instruction).ok();
            }
            RecoveryCommand::Cancel(reply) => {
                let outcome = machine.cancel_recovery("an operator has cancelled it", now);
                reply.send(outcome).ok();
            }
            RecoveryCommand::Update(update) => {
                // This applies the backup task's state: it holds or releases the local server's start, abandons
                // replaced clusters, and gossips the host's report. Any event is emitted by the next `assess`.
                if let Some(event) = host_update::apply(*update, machine, by, now) {
                    self.change_events.recovery = Some(event);
                }
            }
        }
    }

    /// Stores the planners' shared state. Returns true if it has changed.
    pub(crate) fn record_shared(&self, latest: &SharedState) -> bool {
        self.state.repair.record_shared(latest)
    }

    pub(crate) fn announce_installed_version(&self, machine: &mut Machine, now: Instant) {
        machine
            .membership_rpc()
            .replica()
            .set_installed_version(self.state.launch.host().facts(now).installed_version);
    }

    /// Tells the status whether the peers fail to reach this agent at its advertised address.
    pub(crate) fn set_unreached(&self, is_unreached: bool) {
        self.state.status.set_unreached(is_unreached);
    }

    /// Returns true if the last poll could not tell whether the server is up, for another reason than a timeout.
    pub(crate) fn is_poll_inconclusive(&self) -> bool {
        let health = &self.state.repair.get().server_health;
        health.state == LocalServerState::Unknown && !health.has_timed_out
    }

    /// Returns true if a feature's state has changed since the last call, or the state machine waits for the cloud.
    pub(crate) fn take_news(&mut self, machine: &Machine) -> bool {
        let has_changed = self.state_changes.borrow_and_update().has_changed();
        has_changed || machine.inventory_request().is_some()
    }

    /// Publishes the features' results in gossip, and reaps terminated members.
    pub(crate) fn announce(
        &mut self,
        machine: &mut Machine,
        server: Option<&PolledServerStatus>,
        encryption: &EncryptionStatus,
        now: Instant,
    ) {
        let state = &*self.state;
        state.repair.observe_contact(machine, now);

        // These two merge the maintenance window from gossip, and follow the voters whose agents are missing. The
        // second may cancel a pending recovery, if those voters turn out to be running.
        self.maintenance.sync(machine, &state.turns, now);
        let cloud = state.cloud.get();
        let terminated = cloud.terminations.current(machine.membership());
        state
            .repair
            .observe_absent(machine, &mut self.majority, terminated, now);

        // `ejection` says that `eject` is taking this host's server from its agent, and `known_ejections` confirms that
        // this agent has stored the ejections of others.
        let absent = &state.repair.get().absent;
        let ejection = absent.is_ejecting.then(|| "true".to_owned());
        let known_ejections = absent
            .stored
            .as_ref()
            .and_then(|stored| stored.acknowledgement(machine.membership()));

        let health = &state.repair.get().server_health;
        let terminations = &state.cloud.get().terminations;
        // `held` tells the others why the local server is held back, `claim` whether it leads or clients should avoid
        // it, and `position` how far its data has got, for a recovery.
        let held = HeldBack::of_reasons(machine.bootstrap_status().decision.reasons())
            .map(|held| held.code.to_owned());
        let claim = server.and_then(|seen| own_claim(machine, seen, state, now));
        let position = server.and_then(|seen| survivor::position(machine, seen, state, now));

        let mut secrets = state.tls.get().fingerprints.clone();
        secrets.set(
            Secret::Gossip,
            encryption.keys.iter().map(ToString::to_string),
        );

        let tags = [
            (ReservedTag::Secrets, &secrets.encode()),
            (ReservedTag::Position, &position.map(Position::encode)),
            (
                ReservedTag::Server,
                &claim.map(|claim| claim.word().to_owned()),
            ),
            (
                ReservedTag::Voters,
                &health.shrink_target.map(|voters| voters.to_string()),
            ),
            (ReservedTag::Settings, &health.settings),
            (ReservedTag::Condition, &self.status.condition),
            (ReservedTag::Held, &held),
            (ReservedTag::Ejected, &ejection),
            (ReservedTag::KnownEjections, &known_ejections),
            (ReservedTag::Instance, &terminations.instance),
            (ReservedTag::Scope, &terminations.scope),
            (ReservedTag::Terminated, &terminations.confirmations),
        ];
        machine.set_tags(tags.map(|(tag, value)| (tag, value.as_deref())), now);

        state
            .status
            .set_unreachable(machine.gossip().unreachable_members());
        state.status.set_trust(machine.trust_findings());
        state.status.set_roster(machine.roster());
        state
            .status
            .set_renewal_refusal(machine.renewal_refusal(now));

        state.cloud.exchange_inventory(machine, now);

        // A member whose instance the cloud confirms as terminated is dropped from the member list without waiting for
        // `--reap-failed`. `reap` keeps a voter, and a member that may have voted in an unfinished bootstrap.
        for id in terminations.current(machine.membership()) {
            machine.reap(id, now);
        }
    }

    /// Updates the planner's verdict to show and the status, before `next` is
    /// published. The notices report completed membership changes and a recovery.
    pub(crate) fn assess(&mut self, next: &Snapshot, view: &View, now: Instant) -> Assessment {
        self.state.repair.refresh_verdict(next);
        let report = self.status.assess(&self.state, next, view, now);

        let changes = self.change_events.update(
            &self.state.repair.get().shared.history,
            &next.membership,
            next.about.started,
            now,
        );

        Assessment {
            report,
            notices: Vec::from_iter(changes),
            has_changed: self.status.has_changed,
        }
    }

    /// Returns the voters' servers that clients should use. Call it after `assess`.
    pub(crate) fn usable_servers(
        &mut self,
        next: &Snapshot,
        view: &View,
    ) -> Result<ServerList, ServersUnknown> {
        let sources = Sources {
            snapshot: next,
            view,
            state: &self.state,
            repair: &self.state.repair.get(),
        };
        self.servers.list(sources, view)
    }

    /// Returns the members whose servers the view must keep while their ports are open.
    pub(crate) fn confirmed_servers(&self) -> BTreeSet<NodeId> {
        self.servers.confirmed(&self.state.repair.get())
    }

    pub(crate) fn log_findings(&mut self, status: &Status, now: Instant) {
        let repair = self.state.repair.get();
        let verdict = repair.verdict.current.as_ref().map(|(verdict, _)| verdict);
        self.findings.update(status, verdict, now);
    }

    /// Gives readers the result of `assess`, once its snapshot has been published.
    pub(crate) fn publish_status(&self, snapshot: &Arc<Snapshot>, report: StatusReport) {
        self.status.publish(&self.state.status, snapshot, report);
    }
}

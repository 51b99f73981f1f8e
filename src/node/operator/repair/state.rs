//! Holds what is known about the server's cluster, and about the local copy of its data.

use std::{
    collections::{BTreeMap, BTreeSet},
    io,
    sync::Arc,
    time::Instant,
};

use chronik_core::{
    machine::Machine,
    node::{Endpoints, NodeId},
    shared_state::RepairCause,
};
use chronik_rules::{
    catch_up::CatchUp,
    planner::SharedState,
    survivors::{self, Ejected, MajorityWatch, Outlived, Support, Unmanaged},
};
use chronik_servers::{Kind, PolledServerStatus, ServerHealth};

use super::own_contact::OwnContact;
use crate::{
    operator::published::{Changes, Published},
    snapshot::{LostVoters, ShownVerdict, Snapshot},
};

#[derive(Debug)]
pub(crate) struct Repair {
    pub(super) state: Published<RepairState>,
}

impl Repair {
    pub(crate) fn new(changes: &Changes) -> Self {
        Self {
            state: Published::new(changes),
        }
    }

    pub(crate) fn get(&self) -> Arc<RepairState> {
        self.state.get()
    }

    /// Stores the planners' latest state. Returns true if it has changed.
    pub(crate) fn record_shared(&self, latest: &SharedState) -> bool {
        if self.get().shared == *latest {
            return false;
        }
        self.state.update(|state| state.shared.clone_from(latest))
    }

    /// Chooses the verdict to show with `snapshot`.
    pub(crate) fn refresh_verdict(&self, snapshot: &Snapshot) {
        let last = self.get();
        let next = last.verdict.next(&last.shared, snapshot);
        if next != last.verdict {
            self.state.update(|state| state.verdict = next);
        }
    }

    pub(crate) fn observe_contact(&self, machine: &Machine, now: Instant) {
        let gossip = machine.gossip();
        let last = self.get().contact;
        let next = last.next(gossip.is_stale(now), &gossip.counters(), now);
        if next != last {
            self.state.update(|state| state.contact = next);
        }
    }

    pub(crate) fn handle_poll(&self, seen: &PolledServerStatus) {
        self.state.update(|state| state.copy.handle_poll(seen));
    }

    /// Notes that the local server has stopped or is about to start, so that it has to catch up again.
    pub(crate) fn reset_catch_up(&self) {
        self.state
            .update(|state| state.catch_up = CatchUp::default());
    }

    /// Stores the committed index that `exec` has read from the stopped server's data.
    pub(crate) fn record_committed(&self, index: u64) {
        self.state
            .update(|state| state.copy.committed = Some(index));
    }

    /// Reports a failed write of `subject` in the status, until one succeeds.
    pub(crate) fn record_write(&self, subject: &'static str, result: &io::Result<()>) {
        let was_failing = self.get().unsaved.contains_key(subject);
        match result {
            Ok(()) if was_failing => {
                self.state.update(|state| {
                    state.unsaved.remove(subject);
                });
            }
            Ok(()) => {}
            Err(error) => {
                if !was_failing {
                    tracing::warn!(%error, "the agent cannot store {subject}");
                }
                self.state.update(|state| {
                    state.unsaved.insert(subject, error.to_string());
                });
            }
        }
    }

    /// Follows the voters whose agents are missing, and cancels a pending recovery that their return refutes.
    pub(crate) fn observe_absent(
        &self,
        machine: &mut Machine,
        watch: &mut MajorityWatch,
        terminated: BTreeSet<NodeId>,
        now: Instant,
    ) {
        let last = self.get();
        // This cancels a pending recovery if most voters run without an agent, or if a majority that was missing is
        // back.
        watch.review(machine, &last.absent.unmanaged, now);

        // While most voters lack an agent, the ports of these servers show whether they still run.
        let servers =
            survivors::servers_to_check(&machine.voters_before_recovery(), machine.membership());
        // Ejected members are those that `eject` has made independent of their agents. The set follows gossip, and
        // loses those that an operator has declared gone with `forget`.
        let mut ejected = last.absent.unmanaged.ejected.clone();
        ejected.observe(
            machine.me().id,
            machine.membership(),
            machine.bootstrap_status(),
        );
        ejected.drop_forgotten(machine);

        let known = &last.absent.unmanaged;
        if servers != last.absent.servers
            || ejected != known.ejected
            || terminated != known.terminated
        {
            self.state.update(|state| {
                state.absent.servers = servers;
                state.absent.unmanaged.terminated = terminated;
                state.absent.unmanaged.ejected = ejected;
            });
        }
    }

    #[cfg(test)]
    pub(crate) fn update(&self, change: impl FnOnce(&mut RepairState)) {
        self.state.update(change);
    }
}

#[derive(Debug, Clone, Default, PartialEq)]
pub(crate) struct RepairState {
    /// Updated just before the poll that it belongs to.
    pub(crate) server_health: ServerHealth,
    pub(crate) catch_up: CatchUp,
    pub(crate) verdict: ShownVerdict,
    pub(crate) contact: OwnContact,
    pub(crate) data_loss: LostVoters,
    /// The planners' verdict and history.
    pub(crate) shared: SharedState,
    /// The number of automatic repairs that this agent has made, by cause.
    pub(crate) repairs: BTreeMap<RepairCause, u64>,
    pub(crate) copy: LocalCopy,
    pub(crate) absent: AbsentAgents,
    /// The facts that cannot be stored, each with the error.
    pub(crate) unsaved: BTreeMap<&'static str, String>,
}

/// What is known about the servers whose agents are missing.
#[derive(Debug, Clone, Default, PartialEq)]
pub(crate) struct AbsentAgents {
    pub(crate) unmanaged: Unmanaged,
    /// The servers whose ports must be checked.
    pub(crate) servers: Vec<Endpoints>,
    /// The ejections that are on disk, unless the file is outdated.
    pub(crate) stored: Option<Ejected>,
    /// True once `eject` is stopping this agent.
    pub(crate) is_ejecting: bool,
}

/// What is known about the local copy of the data.
#[derive(Debug, Clone, Default, PartialEq)]
pub(crate) struct LocalCopy {
    pub(crate) support: Support,
    /// The committed index, unless the server has had a leader since it was read.
    pub(crate) committed: Option<u64>,
    pub(crate) outlived: Outlived,
}

impl LocalCopy {
    pub(crate) fn new(kind: Kind, outlived: Outlived) -> Self {
        Self {
            support: kind.recovery_support(),
            committed: None,
            outlived,
        }
    }

    pub(crate) fn handle_poll(&mut self, seen: &PolledServerStatus) {
        if seen.leader.is_some() {
            self.committed = None;
        } else if seen.answers
            && self.support == Support::Ranked
            && let Some(applied) = seen.applied
        {
            // A restarted server first has to apply its log again.
            let known = self.committed.unwrap_or(applied);
            self.committed = Some(known.max(applied));
        }
    }
}

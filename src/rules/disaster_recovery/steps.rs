//! Decides the next step of a recovery.
//!
//! An order is a lease. The host that is working on it renews it, and the others give it up once it has lapsed. So every
//! wait ends, whatever its reason, and no work is cut short, even by a host that reaches only the store.

use std::time::Duration;

use chronik_core::node::NodeId;

use super::{
    choice::{Source, best_source, last_known_copy, needs_older_restorer},
    evidence::{Evidence, Peer, ServerState},
    local::Staged,
    ownership, proof,
    record::{ClusterRecord, Order, RecordedMember, Recovered, Restoration},
};

/// The longest time between two reads of the record.
pub(super) const RECORD_POLL_INTERVAL: Duration = Duration::from_secs(15);
/// How long a recovery waits if its proof is missing or indirect, so that a majority behind a partition can cancel it.
pub(super) const OBJECTION_PERIOD: Duration =
    RECORD_POLL_INTERVAL.saturating_add(Duration::from_secs(7));
pub(super) const RENEWAL_INTERVAL: Duration = Duration::from_secs(20);
/// How long an order lasts without a renewal. It outlasts a reboot.
pub(super) const ORDER_LIFETIME: Duration = Duration::from_mins(2);
/// How long the servers run between a cancelled recovery and the next automatic one.
const RETRY_PAUSE: Duration = Duration::from_secs(30);

#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum Step {
    /// No recovery is needed.
    Idle,
    Wait(String),
    /// The loss is proven. With `--auto-recover`, write this record.
    Close(ClusterRecord),
    /// Have the local launcher stage the new cluster.
    Stage(Restoration),
    /// Have the local launcher back up its stopped server.
    Export,
    /// Write this record, which commits or cancels the recovery.
    End(ClusterRecord),
}

/// The state of the backup with which a recovery can be undone.
enum FinalBackup {
    /// No host has data of the current generation that can serve as a source.
    Unneeded,
    /// The store has the backup, under this id.
    Stored(String),
    /// The host with the most advanced data has yet to take the backup.
    AwaitedFrom(NodeId),
}

impl Evidence {
    /// Returns false if the next step is [`Step::Idle`], whatever the backups and the census are.
    pub(super) fn may_need_recovery(&self) -> bool {
        if self.record.order.is_some() {
            return true;
        }
        !self.is_served() && !proof::is_majority_intact(self)
    }

    /// Returns true if the recovery that has begun is refuted by a leader, by a majority that runs without agents or, if
    /// it is automatic, by an intact majority.
    ///
    /// A leader or an intact majority counts only on agents that have shown a sign of life since this agent read the
    /// order, because a lone survivor lists failed ones as alive for half a minute. The others still block the commit.
    pub(super) fn is_refuted(&self) -> bool {
        let Some(order) = &self.record.order else {
            return false;
        };

        // A majority that runs without agents refutes the order, but only a host that takes part in it may conclude
        // that. One that gossip does not reach would mistake servers that are about to stop for such a majority. Every
        // host takes part in an order without a `request`, which is automatic, or was stored without one.
        let is_involved = order.holders.contains_key(&self.me)
            || order.request.is_none_or(|request| request.node == self.me);
        let is_reinstatement = order.reinstated().is_some();
        if is_involved
            && let Some(majority) = self.unmanaged_majority(order.is_forced())
            && majority.rules_out_recovery(is_reinstatement)
        {
            return true;
        }

        let mut fresh = self.clone();
        fresh.peers.retain(|node, peer| {
            let has_read_record = peer.report.token == Some(self.record.token);
            *node == self.me || self.heard.contains(node) || has_read_record
        });

        // An order overrules a leader that the operator meant to stop, to go back to a backup or reinstate a cluster.
        let has_unexpected_leader = fresh
            .peers
            .iter()
            .any(|(node, peer)| peer.report.is_serving(&self.record) && !order.overrules(*node));
        if has_unexpected_leader {
            return true;
        }

        let is_automatic = order.requested_at.is_none();
        is_automatic && proof::is_majority_intact(&fresh)
    }

    /// Returns this agent's next step. `staged` is what its launcher has staged. The step is `Idle` if there is no
    /// order, and the cluster has a leader or an intact majority. A refuted order is cancelled. Otherwise nothing
    /// proceeds while most voters run without agents (`unmanaged`), because they could not be stopped.
    pub(super) fn next_step(&self, staged: Option<&Staged>) -> Step {
        if !self.may_need_recovery() {
            return Step::Idle;
        }
        if self.is_refuted() {
            return Step::End(self.record.with_order(None));
        }
        let is_forced = self.record.order.as_ref().is_some_and(Order::is_forced);
        if let Some(majority) = self.unmanaged_majority(is_forced) {
            return Step::Wait(majority.to_string());
        }

        let step = match &self.record.order {
            Some(order) => self.continue_recovery(order, staged),
            None => self.begin_automatic_recovery(),
        };
        step.unwrap_or_else(Step::Wait)
    }

    /// Returns the step that closes the cluster if its loss is proven, or else the reason to wait.
    fn begin_automatic_recovery(&self) -> Result<Step, String> {
        if self.is_copy {
            return Err("the store has backups, but no record that was written for it".to_owned());
        }
        proof::check_all_copies_known(self)?;
        ownership::check_own(self)?;

        let order = Order::default();
        let source = best_source(self, &order)?;
        source.check_undisputed(self)?;
        self.check_pause_is_over()?;

        Ok(Step::Close(self.record.with_order(Some(order))))
    }

    /// Returns the record that cancels a recovery which cannot go on, unless that is not up to these hosts.
    pub(super) fn give_up(&self, why: &str) -> Option<ClusterRecord> {
        let order = self.record.order.as_ref()?;
        if ownership::check_own_order(self, order).is_err() {
            return None;
        }

        Some(ClusterRecord {
            given_up: Some((self.unix_ms, why.to_owned())),
            ..self.record.with_order(None)
        })
    }

    fn check_pause_is_over(&self) -> Result<(), String> {
        match &self.record.given_up {
            Some((at, why)) if Duration::from_millis(at.abs_diff(self.unix_ms)) < RETRY_PAUSE => {
                Err(format!(
                    "the last attempt was cancelled ({why}), and the next begins within 30 s"
                ))
            }
            Some(_) | None => Ok(()),
        }
    }

    /// Returns this host's next step under `order`, or else the reason to wait.
    fn continue_recovery(&self, order: &Order, staged: Option<&Staged>) -> Result<Step, String> {
        // An operator may accept a missing proof and a disputed copy. An automatic recovery may not.
        let is_automatic = order.requested_at.is_none();
        self.check_stopped(order)?;
        let proof = proof::check_all_copies_known(self);
        if is_automatic {
            proof.clone()?;
        }
        // These hosts may finish the order only if it was requested on one of them, or the cluster is theirs.
        ownership::check_own_order(self, order)?;
        let source = best_source(self, order)?;
        if is_automatic {
            source.check_undisputed(self)?;
        }

        let mut undo_backup = None;
        // If the restore must be undoable, nothing more is staged or committed until the stopped cluster is backed up.
        if order.needs_undo() {
            match self.final_backup() {
                FinalBackup::Unneeded => {}
                FinalBackup::Stored(id) => undo_backup = Some(id),
                FinalBackup::AwaitedFrom(node) => return self.await_undo_backup(node),
            }
        }

        if source.node != self.me {
            return Ok(self.await_restorer(source.node));
        }

        // Older servers could not join a cluster that this host's newer one creates, so one of their hosts restores
        // this host's data from a backup of it.
        if source.backup.is_none() && self.can_export() && needs_older_restorer(self, self.me) {
            return Ok(Step::Export);
        }

        let restoration = source.restoration(&self.record, self.record.token);
        let Some(staged) = staged.filter(|staged| staged.restoration == restoration) else {
            return Ok(Step::Stage(restoration));
        };

        // Unless another majority is ruled out, the commit waits, so that one behind a partition can cancel the order.
        // The proof is too weak for that if it takes a new agent's word for a member's host, without a cloud instance
        // to check: a pod that was deleted by force may still be running.
        let is_proven = proof.is_ok() && !proof::rests_on_host_identity(self);
        let is_certain = is_proven || self.rules_out_other_majority(order);
        if !is_certain && self.record_age < OBJECTION_PERIOD {
            let why =
                "the members that do not respond have a few seconds to object through the store";
            return Err(why.to_owned());
        }
        Ok(Step::End(self.commit(order, &source, staged, undo_backup)))
    }

    /// Returns true if the local launcher can back up its stopped server, and has not tried that yet.
    fn can_export(&self) -> bool {
        let me = self.peers.get(&self.me);
        me.is_some_and(|me| me.report.can_export)
    }

    /// Returns the step while the host `node` has yet to back up the stopped cluster. Any other host gets a reason to
    /// wait. If it is this host and it cannot take the backup, it cancels the recovery, or waits if that is not up to
    /// these hosts.
    fn await_undo_backup(&self, node: NodeId) -> Result<Step, String> {
        let host = &self.peers[&node];
        if node != self.me {
            return Err(host.describe_export());
        }
        if self.can_export() {
            return Ok(Step::Export);
        }

        let name = &host.name;
        let why = format!(
            "{name} cannot back up the present data, as its server's log explains; to restore \
             without that, add --skip-backup"
        );
        match self.give_up(&why) {
            Some(record) => Ok(Step::End(record)),
            None => Err(why),
        }
    }

    /// Returns the step while the host `node` restores the data.
    fn await_restorer(&self, node: NodeId) -> Step {
        Step::Wait(self.peers[&node].describe_progress())
    }

    /// Returns true if the order replaces no cluster, or has stopped a majority whose hosts are all still in contact.
    fn rules_out_other_majority(&self, order: &Order) -> bool {
        let stops_majority = order.request.is_some_and(|request| request.stops_majority);
        let has_all_holders = order
            .holders
            .keys()
            .all(|node| self.peers.contains_key(node));
        order.is_unrelated() || (stops_majority && has_all_holders)
    }

    /// Checks that every live host has read the order and stopped its server, and that no promised copy is missing. A
    /// server with data of an unrelated cluster may keep running. A reinstatement also waits for the servers on each
    /// host's seeds.
    fn check_stopped(&self, order: &Order) -> Result<(), String> {
        self.check_acknowledged()?;

        for Peer { name, report, .. } in self.peers.values() {
            if report.is_running() && !report.has_foreign_data(&self.record) {
                let advice = self.advice("; if it was started before --backup was set, restart it");
                return Err(format!("the server of {name} has not stopped yet{advice}"));
            }
            if report.server == ServerState::CheckingSeeds {
                let advice = self.advice(
                    "; the log of its agent names the server to stop, or the provider that fails",
                );
                return Err(format!(
                    "{name} has not confirmed that the servers on its seeds have stopped{advice}"
                ));
            }
        }

        for (node, name) in &order.holders {
            self.check_holder(order, *node, name)?;
        }
        Ok(())
    }

    /// Checks that the copy on the host `node`, which the operator was shown, is either reported by its stopped host or
    /// accounted for. The caller has already waited for running servers with such data to stop.
    fn check_holder(&self, order: &Order, node: NodeId, name: &str) -> Result<(), String> {
        let report = self.peers.get(&node).map(|peer| &peer.report);
        let stopped_report = report.filter(|report| report.server == ServerState::Stopped);

        // Unreadable data matters only if the copies are compared, which they are not if the operator has chosen a
        // backup. An order to reinstate a cluster does compare them: the backup that it names is a placeholder.
        if let Some(data) = stopped_report.and_then(|report| report.data) {
            let is_compared = order.backup.is_none() || order.reinstated().is_some();
            if data.is_unreadable && is_compared {
                return Err(format!("the data on {name} has become unreadable"));
            }
            return Ok(());
        }

        // The copy is not reported. A member must be accounted for, and any other host need only report.
        let mut members = self.record.members.iter();
        if let Some(member) = members.find(|member| member.node == Some(node)) {
            return match self.doubt(member) {
                Some(doubt) => Err(doubt),
                None => Ok(()),
            };
        }
        if stopped_report.is_none() {
            return Err(format!("{name} has not reported its data yet"));
        }
        Ok(())
    }

    /// Returns the state of the backup with which the recovery can be undone. That must be a final backup with exactly
    /// the position of the most advanced copy of the current cluster on any host.
    fn final_backup(&self) -> FinalBackup {
        let hosts_only = Self {
            backups: Vec::new(),
            ..self.clone()
        };
        let Ok(best) = best_source(&hosts_only, &Order::default()) else {
            return FinalBackup::Unneeded;
        };
        let is_current_generation = best.generation == self.record.generations.len();
        if !is_current_generation {
            return FinalBackup::Unneeded;
        }

        let data = self.peers[&best.node].report.data.unwrap_or_default();
        let backup = self
            .backups
            .iter()
            .filter(|backup| backup.is_final && self.record.is_current(backup.cluster_id))
            .find(|backup| backup.index == data.index && backup.log_end == data.log_end);
        match backup {
            Some(backup) => FinalBackup::Stored(backup.id.clone()),
            None => FinalBackup::AwaitedFrom(best.node),
        }
    }

    /// Returns the record that makes the staged cluster the current generation, with this host as its only member.
    fn commit(
        &self,
        order: &Order,
        source: &Source<'_>,
        staged: &Staged,
        undo_backup: Option<String>,
    ) -> ClusterRecord {
        let Peer {
            name,
            instance,
            report,
        } = self.peers[&self.me].clone();

        let mut generations = self.record.generations.clone();
        if order.is_unrelated() {
            // The new cluster replaces none, so the record must not list any cluster as replaced.
            generations.clear();
        } else if let Some(reinstated) =
            order.reinstated().and_then(|id| self.record.generation(id))
        {
            // The reinstated generation moves to the end, just before the new one. If the new cluster is lost before it
            // has a backup, this data must outrank that of the cluster which had replaced it.
            let ids = generations.remove(reinstated - 1);
            generations.push(ids);
        }
        generations.push([staged.cluster_id].into());

        let last_recovery = Some(Recovered {
            unix_ms: self.unix_ms,
            requested_at: order.requested_at.clone(),
            host: name.clone(),
            backup: source
                .backup
                .map(|backup| (backup.id.clone(), backup.unix_ms)),
            index: source.index,
            undo_backup,
            is_local: false,
            last_known: last_known_copy(self, order),
        });
        let me = RecordedMember {
            node: Some(self.me),
            name,
            votes: true,
            host: report.host,
            dirs: report.dirs,
            instance,
            // The controller looks the volumes up before it writes the record.
            volumes: None,
        };

        ClusterRecord {
            cluster_id: staged.cluster_id,
            generations,
            members: vec![me],
            order: None,
            last_recovery,
            deployment: Some(self.deployment.clone()),
            ..self.record.clone()
        }
    }
}

impl Peer {
    pub(super) fn describe_export(&self) -> String {
        format!("{} is backing up its data", self.name)
    }

    /// Describes how the restore on this host is going.
    pub(super) fn describe_progress(&self) -> String {
        match &self.report.error {
            Some(error) => format!("{} cannot restore the data: {error}", self.name),
            None => format!("{} is restoring the data", self.name),
        }
    }
}

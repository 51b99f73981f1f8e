//! Decides the next step of a recovery.
//!
//! An order is a lease. The host that is working on it renews it, and the others give it up once it has lapsed. So every
//! wait ends, whatever its reason, and no work is cut short, even by a host that reaches only the store.

use std::time::Duration;

use super::{
    choice::{Source, best_source, needs_older_restorer},
    evidence::{Evidence, Peer, ServerState},
    local::Staged,
    ownership, proof,
    record::{ClusterRecord, Order, RecordedMember, Recovered, Restoration},
};
use crate::node::NodeId;

/// The longest time between two reads of the record.
pub(super) const RECORD_POLL_INTERVAL: Duration = Duration::from_secs(15);
/// How long a recovery waits if its proof is missing or indirect, so that a majority behind a partition can cancel it.
pub(super) const OBJECTION_PERIOD: Duration =
    RECORD_POLL_INTERVAL.saturating_add(Duration::from_secs(7));
pub(super) const RENEWAL_INTERVAL: Duration = Duration::from_secs(20);
/// How long an order lasts without a renewal. It outlasts a reboot.
pub(super) const ORDER_LIFETIME: Duration = Duration::from_secs(120);
/// How long the servers run between a cancelled recovery and the next automatic one.
const RETRY_PAUSE: Duration = Duration::from_secs(30);
/// How long an order is renewed for an earlier agent, whose progress is unknown.
const PROXY_LIMIT: Duration = Duration::from_secs(3600);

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
    /// Wait for an earlier agent to stage the new cluster, and renew the order in its place.
    Proxy(String),
    /// Write this record, which commits or cancels the recovery.
    End(ClusterRecord),
}

impl Evidence {
    /// Returns false if the next step is [`Step::Idle`], whatever the backups and the census are.
    pub(super) fn may_need_recovery(&self) -> bool {
        self.record.order.is_some() || !self.is_served() && !proof::is_majority_intact(self)
    }

    /// Returns true if the recovery that has begun is refuted by a leader, by a majority that runs without agents or, if
    /// it is automatic, by an intact majority.
    ///
    /// Only agents that have shown a sign of life since then count, because a lone survivor lists failed ones as alive for
    /// half a minute. The others still block the commit.
    pub(super) fn is_refuted(&self) -> bool {
        let Some(order) = &self.record.order else {
            return false;
        };
        // A host that gossip does not reach would take servers that are about to stop for unmanaged ones.
        let is_involved = order.holders.contains_key(&self.me)
            || order.request.is_none_or(|it| it.node == self.me);
        if self.unmanaged.is_some() && is_involved {
            return true;
        }

        let mut fresh = self.clone();
        fresh.peers.retain(|node, peer| {
            *node == self.me
                || self.heard.contains(node)
                || peer.report.token == Some(self.record.token)
        });
        fresh
            .peers
            .iter()
            .any(|(node, peer)| peer.report.is_serving(&self.record) && !order.overrules(*node))
            || order.requested_at.is_none() && proof::is_majority_intact(&fresh)
    }

    /// Returns this agent's next step. `staged` is what its launcher has staged.
    pub(super) fn next_step(&self, staged: Option<&Staged>) -> Step {
        let step = match &self.record.order {
            _ if !self.may_need_recovery() => Ok(Step::Idle),
            _ if self.is_refuted() => Ok(Step::End(self.record.with_order(None))),
            _ if let Some(majority) = &self.unmanaged => Err(majority.to_string()),
            Some(order) => self.continue_recovery(order, staged),
            None if self.is_copy => {
                Err("the store has backups, but no record that was written for it".to_owned())
            }
            None => proof::check_all_copies_known(self)
                .and_then(|()| ownership::check_own(self))
                .and_then(|()| best_source(self, &Order::default()))
                .and_then(|source| source.check_undisputed(self))
                .and_then(|()| self.check_pause_is_over())
                .map(|()| Step::Close(self.record.with_order(Some(Order::default())))),
        };
        step.unwrap_or_else(Step::Wait)
    }

    /// Returns the record that cancels a recovery which cannot go on, unless that is not up to these hosts.
    pub(super) fn give_up(&self, why: &str) -> Option<ClusterRecord> {
        ownership::check_own_order(self, self.record.order.as_ref()?).ok()?;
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

    fn continue_recovery(&self, order: &Order, staged: Option<&Staged>) -> Result<Step, String> {
        self.check_stopped(order)?;
        let proof = proof::check_all_copies_known(self);
        if order.requested_at.is_none() {
            proof.clone()?;
        }
        ownership::check_own_order(self, order)?;
        let source = best_source(self, order)?;
        if order.requested_at.is_none() {
            source.check_undisputed(self)?;
        }
        let can_export = self
            .peers
            .get(&self.me)
            .is_some_and(|me| me.report.can_export == Some(true));
        let undo_backup = match if order.needs_undo() {
            self.final_backup()
        } else {
            Ok(None)
        } {
            Ok(id) => id,
            Err(node) if node == self.me && can_export => return Ok(Step::Export),
            Err(node) if node == self.me => {
                let name = &self.peers[&node].name;
                let why = format!(
                    "{name} cannot back up the present data, as its server's log explains; to restore without that, add --skip-backup"
                );
                return self.give_up(&why).map(Step::End).ok_or(why);
            }
            Err(node) => return Err(self.peers[&node].describe_export()),
        };
        let restorer = &self.peers[&source.node];
        if source.node != self.me {
            let is_earlier =
                restorer.report.can_export.is_none() && restorer.report.error.is_none();
            let step = if is_earlier && self.record_age < PROXY_LIMIT {
                Step::Proxy
            } else {
                Step::Wait
            };
            return Ok(step(restorer.describe_progress()));
        }
        if source.backup.is_none() && can_export && needs_older_restorer(self, self.me) {
            return Ok(Step::Export);
        }
        let restoration = source.restoration(&self.record, self.record.token);
        let has_all_holders = order
            .holders
            .keys()
            .all(|node| self.peers.contains_key(node));
        let is_certain = proof.is_ok() && !proof::rests_on_host_identity(self)
            || order
                .request
                .is_some_and(|it| it.is_unrelated || it.stops_majority && has_all_holders);
        match staged.filter(|staged| staged.restoration == restoration) {
            None => Ok(Step::Stage(restoration)),
            Some(_) if !is_certain && self.record_age < OBJECTION_PERIOD => Err(
                "the members that do not respond have a few seconds to object through the store"
                    .to_owned(),
            ),
            Some(staged) => Ok(Step::End(self.commit(order, &source, staged, undo_backup))),
        }
    }

    fn check_stopped(&self, order: &Order) -> Result<(), String> {
        self.check_acknowledged()?;
        let runs =
            |peer: &&Peer| peer.report.is_running() && !peer.report.has_foreign_data(&self.record);
        if let Some(Peer { name, .. }) = self.peers.values().find(runs) {
            let advice = self.advice("; if it was started before --backup was set, restart it");
            return Err(format!("the server of {name} has not stopped yet{advice}"));
        }
        order
            .holders
            .iter()
            .try_for_each(|(node, name)| self.check_holder(order, *node, name))
    }

    /// Checks that a copy that the operator was shown is either reported, or proven to be gone.
    fn check_holder(&self, order: &Order, node: NodeId, name: &str) -> Result<(), String> {
        let report = self
            .peers
            .get(&node)
            .map(|it| &it.report)
            .filter(|it| it.server == ServerState::Stopped);
        let is_compared = order.backup.is_none() || order.reinstated().is_some();
        let member = self.record.members.iter().find(|it| it.node == Some(node));
        match (report.map(|it| it.data), member) {
            (Some(Some(data)), _) if data.is_unreadable && is_compared => {
                Err(format!("the data on {name} has become unreadable"))
            }
            (Some(Some(_)), _) | (Some(None), None) => Ok(()),
            (_, Some(member)) => self.doubt(member).map_or(Ok(()), Err),
            (None, None) => Err(format!("{name} has not reported its data yet")),
        }
    }

    /// Returns the backup of the most advanced stopped server, if any has data; or else the host that must take it.
    fn final_backup(&self) -> Result<Option<String>, NodeId> {
        let on_hosts = Self {
            backups: Vec::new(),
            ..self.clone()
        };
        let best = best_source(&on_hosts, &Order::default()).ok();
        let Some(Source { node, .. }) =
            best.filter(|it| it.generation == self.record.generations.len())
        else {
            return Ok(None);
        };
        let data = self.peers[&node].report.data.unwrap_or_default();
        let mut backups = self
            .backups
            .iter()
            .filter(|it| it.is_final && self.record.is_current(it.cluster_id));
        let backup = backups.find(|it| (it.index, it.log_end) == (data.index, data.log_end));
        backup.map(|it| Some(it.id.clone())).ok_or(node)
    }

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
        if order.request.is_some_and(|it| it.is_unrelated) {
            generations.clear();
        } else if let Some(reinstated) =
            order.reinstated().and_then(|id| self.record.generation(id))
        {
            // If the new cluster is lost before it has a backup, this data must outrank the one that had replaced it.
            generations[reinstated - 1..].rotate_left(1);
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
        });
        let me = RecordedMember {
            node: Some(self.me),
            name,
            votes: true,
            host: report.host,
            paths: report.paths,
            instance,
            volumes: None,
        };
        let cluster_id = staged.cluster_id;
        ClusterRecord {
            cluster_id,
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

//! Decides whether an operator's request for a recovery is accepted, and what the operator must know about it.

use super::{
    choice::{Source, best_source},
    evidence::{Evidence, Peer, ServerState, StoredBackup},
    ownership, proof,
    record::{ClusterRecord, Encoding, Order, OrderDetails, imported_cluster},
};
use crate::bootstrap::ClusterId;

/// The id of no backup. An order to reinstate a cluster names it, so that agents of release 0.3.0 restore nothing.
const NO_BACKUP: &str = "reinstate";
/// The clock difference above which a backup's time is called wrong.
const MAX_CLOCK_SKEW_MS: u64 = 300_000;

#[derive(Debug, Clone, Default)]
pub struct Request {
    pub wanted: Wanted,
    /// The cluster that the operator has named as the one to replace.
    pub replace: Option<ClusterId>,
    /// True to replace it although the cloud lists a majority of it as running.
    pub force: bool,
    /// True to do without a backup of the present data.
    pub skip_backup: bool,
    /// False for a plan.
    pub is_confirmed: bool,
}

/// The data to restore.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub enum Wanted {
    #[default]
    MostAdvanced,
    Backup(String),
    /// A snapshot that is not in the store yet, so that there can only be a plan.
    Import,
    /// The most advanced copy of the replaced cluster whose data this host has.
    Replaced,
}

#[derive(Debug, Clone)]
pub struct Plan {
    /// The cluster that is replaced.
    pub cluster_id: ClusterId,
    /// The id and the time of the backup; `None` for the data of `host`.
    pub backup: Option<(String, u64)>,
    pub host: String,
    pub index: Option<u64>,
    /// The copies on the live hosts.
    pub copies: Vec<String>,
    pub warnings: Vec<String>,
    /// The id of the backup that was taken of the present data.
    pub undo_backup: Option<String>,
}

/// A request that may go ahead.
pub(super) struct Accepted<'a> {
    /// The record that begins the recovery.
    pub(super) closed: ClusterRecord,
    pub(super) source: Source<'a>,
    pub(super) plan: Plan,
}

impl Request {
    /// Adds the snapshot that is about to be imported to the backups, under an empty id.
    pub(super) fn anticipate_import(&self, evidence: &mut Evidence) {
        evidence
            .backups
            .extend((self.wanted == Wanted::Import).then(|| StoredBackup {
                id: String::new(),
                cluster_id: imported_cluster(),
                number: 0,
                unix_ms: evidence.unix_ms,
                index: None,
                bytes: 0,
                data_version: None,
                is_final: false,
                branch: None,
                log_end: None,
                encoding: Encoding::Plain,
            }));
    }

    /// # Errors
    /// Returns the reason for a refusal.
    pub(super) fn decide<'a>(&self, evidence: &'a Evidence) -> Result<Accepted<'a>, String> {
        let Evidence { record, peers, .. } = evidence;
        let reinstate = if self.wanted == Wanted::Replaced {
            Some(replaced_cluster(evidence)?)
        } else {
            None
        };
        let is_unrelated = record.is_placeholder()
            || evidence.is_copy
                && self.replace.is_none()
                && ownership::check_own(evidence).is_err();
        if !is_unrelated {
            self.check_authority(evidence)?;
        }
        if evidence.is_served() && !proof::is_majority_intact(evidence) {
            return Err(
                "most voters run without an agent that could stop them: start their agents"
                    .to_owned(),
            );
        }
        let backup = match &self.wanted {
            Wanted::MostAdvanced if evidence.is_served() => {
                return Err("the cluster has a leader, and needs no recovery; only if you want to go back to a backup, name its id".to_owned());
            }
            Wanted::MostAdvanced => None,
            Wanted::Backup(id) => Some(id.clone()),
            Wanted::Import => Some(String::new()),
            Wanted::Replaced => Some(NO_BACKUP.to_owned()),
        };
        evidence.check_acknowledged()?;
        let order = self.order(evidence, backup, reinstate, is_unrelated);
        let source = best_source(evidence, &order)?;
        if let Peer { name, report, .. } = &peers[&source.node]
            && reinstate.is_some()
            && !report.can_prepare
        {
            return Err(format!(
                "{name} has the best copy, but cannot reinstate it: upgrade its agent and `exec`"
            ));
        }
        let mut plan = plan(evidence, &source, warnings(evidence, &order, &source)?);
        if evidence.is_served() && !self.skip_backup && !order.needs_undo() {
            plan.warnings.push(
                "not every host can back up a stopped server, so an undo lacks the last writes unless the clients are stopped"
                    .to_owned(),
            );
        }
        let mut closed = record.with_order(Some(order));
        if is_unrelated {
            (closed.members, closed.deployment) = (Vec::new(), Some(evidence.deployment.clone()));
        }
        Ok(Accepted {
            closed,
            source,
            plan,
        })
    }

    fn order(
        &self,
        evidence: &Evidence,
        backup: Option<String>,
        reinstate: Option<ClusterId>,
        is_unrelated: bool,
    ) -> Order {
        let Evidence {
            record, peers, me, ..
        } = evidence;
        let mut holders = evidence.clone();
        holders.peers.retain(|_, Peer { report, .. }| {
            report.server != ServerState::Unknown
                && report.generation(record).is_some()
                && report.data.is_some_and(|data| !data.is_unreadable)
        });
        let can_export = |Peer { report, .. }: &Peer| match report.can_export {
            Some(can) if report.has_current_data(record) => {
                can && report.can_read(&record.encoding)
            }
            can => can.is_some(),
        };
        let previous = record.order.as_ref().and_then(|it| it.request);
        let has_undo = evidence.is_served() && peers.values().all(can_export)
            || previous.is_some_and(|it| it.needs_undo);
        Order {
            requested_at: Some(
                peers
                    .get(me)
                    .map_or_else(|| me.to_string(), |me| me.name.clone()),
            ),
            holders: holders
                .peers
                .iter()
                .map(|(node, peer)| (*node, peer.name.clone()))
                .collect(),
            request: Some(OrderDetails {
                node: *me,
                is_unrelated: is_unrelated || previous.is_some_and(|it| it.is_unrelated),
                stops_majority: holders.is_served() && proof::is_majority_intact(&holders),
                reinstate,
                needs_undo: has_undo && backup.is_some() && !self.skip_backup,
            }),
            backup,
        }
    }

    /// Checks that the recorded cluster may be stopped and replaced.
    fn check_authority(&self, evidence: &Evidence) -> Result<(), String> {
        let id = evidence.record.cluster_id;
        match (self.replace, &self.wanted) {
            (Some(named), _) if !evidence.record.is_current(named) => {
                return Err(format!("--replace names {named}, but the store's cluster is {id}: check --backup"));
            }
            (Some(_), Wanted::Replaced) => return Ok(()),
            (Some(_), _) => {}
            (None, Wanted::Replaced) => {
                return Err(format!("this stops the cluster {id}, which has replaced this one: add --replace {id}"));
            }
            (None, _) => ownership::check_own(evidence).map_err(|why| {
                format!(
                    "{why}. To restore a copy of it, give these agents their own --backup URL, and use --from. \
                     To stop that cluster permanently and take its place, add --replace {id}"
                )
            })?,
        }
        let mut running = evidence.absent_members();
        running.retain(|it| {
            it.votes
                && it
                    .instance
                    .as_ref()
                    .is_some_and(|it| evidence.census.running.contains(it))
        });
        if running.len() > evidence.record.members.iter().filter(|it| it.votes).count() / 2
            && !self.force
        {
            let names: Vec<_> = running.into_iter().map(|member| member.name).collect();
            return Err(format!(
                "the cloud lists a majority of the cluster as running ({}), so it may still accept writes: stop those \
                 instances, or if their servers are certainly down, add --replace {id} --force",
                names.join(", ")
            ));
        }
        Ok(())
    }
}

fn replaced_cluster(
    Evidence {
        record, peers, me, ..
    }: &Evidence,
) -> Result<ClusterId, String> {
    let own = peers.get(me).and_then(|me| me.report.data?.cluster_id);
    own.filter(|id| record.is_replaced(*id)).ok_or_else(|| {
        "this host has no data of a replaced cluster: run this on one that waits with `cluster_replaced`, or restore a backup"
            .to_owned()
    })
}

fn plan(evidence: &Evidence, source: &Source<'_>, warnings: Vec<String>) -> Plan {
    let copies = evidence
        .peers
        .values()
        .filter_map(|Peer { name, report, .. }| {
            Some(
                report
                    .data?
                    .index
                    .map_or_else(|| name.clone(), |index| format!("{name} (index {index})")),
            )
        });
    Plan {
        cluster_id: evidence.record.cluster_id,
        backup: source
            .backup
            .map(|backup| (backup.id.clone(), backup.unix_ms)),
        host: evidence.peers[&source.node].name.clone(),
        index: source.index,
        copies: copies.collect(),
        warnings,
        undo_backup: None,
    }
}

/// Returns what an operator must know before a recovery. Fails if a working cluster would be stopped for one that cannot finish.
fn warnings(
    evidence: &Evidence,
    order: &Order,
    source: &Source<'_>,
) -> Result<Vec<String>, String> {
    let (record, mut warnings) = (&evidence.record, Vec::new());
    if order.reinstated().is_some() {
        warnings.push(format!(
            "the cluster {} stops, and its writes are not carried over",
            record.cluster_id
        ));
        warnings.push(
            "only the disks of the listed hosts are compared, so start all that you have"
                .to_owned(),
        );
    } else if !order.request.is_some_and(|it| it.is_unrelated) {
        let absent = evidence.unaccounted().into_iter();
        warnings.extend(absent.map(|why| {
            format!("{why}. It may have newer data, and its server must not be running")
        }));
    } else if record.cluster_id != imported_cluster() {
        let id = record.cluster_id;
        warnings.push(format!(
            "this store is a copy, so the new cluster is unrelated to {id} and does not stop it"
        ));
    }
    for Peer { name, report, .. } in evidence.peers.values() {
        match report
            .error
            .as_ref()
            .map(|error| format!("{name} is not ready for a recovery: {error}"))
        {
            Some(obstacle) if report.is_serving(record) => return Err(obstacle),
            obstacle => warnings.extend(obstacle),
        }
        if report.data.is_some_and(|data| data.is_unreadable) {
            warnings.push(format!(
                "the data on {name} is unreadable, and is passed over although it may be newer"
            ));
        }
        if report.is_serving(record) && !report.can_prepare {
            warnings.push(format!(
                "{name} has an earlier agent or `exec`, so it checks nothing before it stops"
            ));
        }
    }
    if let Some(StoredBackup {
        cluster_id,
        unix_ms,
        ..
    }) = source.backup
    {
        if source.generation == 0 && *cluster_id != imported_cluster() {
            warnings.push(format!("the backup is from another cluster, {cluster_id}"));
        }
        if *unix_ms > evidence.unix_ms + MAX_CLOCK_SKEW_MS {
            warnings.push(
                "the backup is dated in the future, so more may be lost than its time suggests"
                    .to_owned(),
            );
        }
    }
    if source.backup.is_none()
        && source.index.is_none()
        && evidence.backups.iter().any(|it| it.index.is_some())
    {
        warnings.push(
            "the copies are compared once the servers have stopped, and a newer one is used instead"
                .to_owned(),
        );
    }
    warnings.extend(source.check_undisputed(evidence).err());
    warnings.extend(
        record
            .order
            .as_ref()
            .map(|_| "this replaces a recovery that has begun".to_owned()),
    );
    Ok(warnings)
}

//! Decides whether an operator's request for a recovery is accepted, and what the operator must know about it.

use chronik_core::bootstrap::ClusterId;

use super::{
    choice::{Source, best_source},
    evidence::{Evidence, HostReport, Peer, StoredBackup},
    ownership, proof,
    record::{ClusterRecord, Encoding, Order, OrderDetails, imported_cluster},
};

/// The id of no backup. A stored order to reinstate a cluster names it.
const NO_BACKUP: &str = "reinstate";
/// The clock difference above which a backup's time is called wrong.
const MAX_CLOCK_SKEW_MS: u64 = 300_000;

#[derive(Debug, Clone, Default)]
pub struct Request {
    pub wanted: Wanted,
    /// The cluster that the operator has named as the one to replace.
    pub replace: Option<ClusterId>,
    /// True to override unidentified answers at the voters' addresses, and a cloud that lists a majority as running.
    pub force: bool,
    /// True to override only the unidentified answers.
    pub ignore_unidentified: bool,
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
    pub(super) fn overrides_answers(&self) -> bool {
        self.force || self.ignore_unidentified
    }

    /// Adds the snapshot that is about to be imported to the backups, under an empty id.
    pub(super) fn anticipate_import(&self, evidence: &mut Evidence) {
        if self.wanted != Wanted::Import {
            return;
        }

        evidence.backups.push(StoredBackup {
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
        });
    }

    /// Returns the record that would begin the recovery, the copy that it would restore, and the plan to show.
    ///
    /// # Errors
    /// Returns the reason for a refusal.
    pub(super) fn decide<'a>(&self, evidence: &'a Evidence) -> Result<Accepted<'a>, String> {
        let Evidence { record, peers, .. } = evidence;
        let reinstate = if self.wanted == Wanted::Replaced {
            Some(replaced_cluster(evidence)?)
        } else {
            None
        };

        // A restore into an empty store, or from a copy of another cluster's store, replaces no cluster.
        let is_foreign_copy =
            evidence.is_copy && self.replace.is_none() && ownership::check_own(evidence).is_err();
        let is_unrelated = record.is_placeholder() || is_foreign_copy;
        if !is_unrelated {
            self.check_authority(evidence)?;
        }
        self.check_can_stop_cluster(evidence)?;
        // Every live agent must have read the current record, which shows that the order will reach it.
        evidence.check_acknowledged()?;

        let order = self.order(evidence, reinstate, is_unrelated);
        let source = best_source(evidence, &order)?;
        let Peer { name, report, .. } = &peers[&source.node];
        if reinstate.is_some() && !report.can_prepare {
            return Err(format!(
                "{name} has the best copy, but cannot reinstate it: its server does not run under `exec`"
            ));
        }

        let mut warnings = warnings(evidence, &order, &source)?;
        // Without a backup of the stopped cluster, an undo has only the one that is taken while it still accepts
        // writes.
        if evidence.is_served() && !self.skip_backup && !order.needs_undo() {
            let warning = "not every host can back up a stopped server, so an undo lacks the last \
                           writes unless the clients are stopped";
            warnings.push(warning.to_owned());
        }
        let plan = plan(evidence, &source, warnings);

        let mut closed = record.with_order(Some(order));
        if is_unrelated {
            // The recorded members belong to a cluster that this order leaves alone, so the recovery must not wait for
            // them.
            closed.members = Vec::new();
            closed.etcd_cluster = None;
            closed.deployment = Some(evidence.deployment.clone());
        }
        Ok(Accepted {
            closed,
            source,
            plan,
        })
    }

    /// If the cluster still has a leader, checks that the agents can stop it and that the request is meant to.
    fn check_can_stop_cluster(&self, evidence: &Evidence) -> Result<(), String> {
        if !evidence.is_served() {
            return Ok(());
        }

        // Only a server with a live agent can be stopped, so such hosts must hold the data of most voters.
        if !proof::is_majority_intact(evidence) {
            let why = "most voters run without an agent that could stop them: start their agents";
            return Err(why.to_owned());
        }
        if self.wanted == Wanted::MostAdvanced {
            let why = "the cluster has a leader, and needs no recovery; only if you want to go \
                       back to a backup, name its id";
            return Err(why.to_owned());
        }
        Ok(())
    }

    /// Returns the order that this request writes into the record. `reinstate` is the replaced cluster whose data is to
    /// be restored, if any. `is_unrelated` is true if the new cluster replaces none.
    fn order(
        &self,
        evidence: &Evidence,
        reinstate: Option<ClusterId>,
        is_unrelated: bool,
    ) -> Order {
        let Evidence {
            record, peers, me, ..
        } = evidence;
        let backup = match &self.wanted {
            Wanted::MostAdvanced => None,
            Wanted::Backup(id) => Some(id.clone()),
            // `anticipate_import` has listed the snapshot under the empty id.
            Wanted::Import => Some(String::new()),
            Wanted::Replaced => Some(NO_BACKUP.to_owned()),
        };

        // The holders are the hosts that report readable data of any generation.
        let mut holders = evidence.clone();
        holders.peers.retain(|_, peer| {
            peer.report.readable_data().is_some() && peer.report.generation(record).is_some()
        });
        let stops_majority = holders.is_served() && proof::is_majority_intact(&holders);

        // An order that replaces another inherits its being unrelated, and its need for an undo backup, which is a
        // backup of the stopped cluster. A request for the most advanced copy, or with --skip-backup, never needs one.
        let previous = record.order.as_ref();
        let can_undo_now = evidence.is_served()
            && peers
                .values()
                .all(|peer| supports_undo(&peer.report, record));
        let can_undo = can_undo_now || previous.is_some_and(Order::needs_undo);
        let details = OrderDetails {
            node: *me,
            is_unrelated: is_unrelated || previous.is_some_and(Order::is_unrelated),
            stops_majority,
            reinstate,
            needs_undo: can_undo && backup.is_some() && !self.skip_backup,
            is_forced: self.overrides_answers(),
        };

        let own_name = peers
            .get(me)
            .map_or_else(|| me.to_string(), |me| me.name.clone());
        Order {
            requested_at: Some(own_name),
            holders: holders
                .peers
                .into_iter()
                .map(|(node, peer)| (node, peer.name))
                .collect(),
            request: Some(details),
            backup,
        }
    }

    /// Checks that the recorded cluster may be stopped and replaced. Unless the request is forced or reinstates an
    /// earlier cluster, the cloud must not list a majority of the voters as running out of reach.
    fn check_authority(&self, evidence: &Evidence) -> Result<(), String> {
        let id = evidence.record.cluster_id;
        let reinstates = self.wanted == Wanted::Replaced;

        // The operator must name the cluster with --replace, unless it is known to be that of these hosts. To reinstate
        // an earlier cluster, the name is always required.
        if let Some(named) = self.replace {
            if !evidence.record.is_current(named) {
                return Err(format!(
                    "--replace names {named}, but the store's cluster is {id}: check --backup"
                ));
            }
        } else if reinstates {
            return Err(format!(
                "this stops the cluster {id}, which has replaced this one: add --replace {id}"
            ));
        } else if let Err(why) = ownership::check_own(evidence) {
            return Err(format!(
                "{why}. To restore a copy of it, give these agents their own --backup URL, and use \
                 --from. To stop that cluster permanently and take its place, add --replace {id}"
            ));
        }

        // The cluster that a reinstatement stops may well be running elsewhere. The order reaches it through the store.
        if reinstates || self.force {
            return Ok(());
        }
        check_no_running_majority(evidence)
    }
}

/// Checks that the cloud does not list a majority of the voters as running while their agents are absent.
fn check_no_running_majority(evidence: &Evidence) -> Result<(), String> {
    let mut running_voters = Vec::new();
    for member in evidence.absent_members() {
        let instance = member.instance.as_ref();
        let is_running =
            instance.is_some_and(|instance| evidence.census.running.contains(instance));
        if member.votes && is_running {
            running_voters.push(member.name);
        }
    }

    let voters = evidence.record.members.iter().filter(|member| member.votes);
    if running_voters.len() <= voters.count() / 2 {
        return Ok(());
    }

    let id = evidence.record.cluster_id;
    Err(format!(
        "the cloud lists a majority of the cluster as running ({}), so it may still accept writes: \
         stop those instances, or if their servers are certainly down, add --replace {id} --force",
        running_voters.join(", ")
    ))
}

/// Returns true unless a host has the current data, but could not take an undo backup of it.
fn supports_undo(report: &HostReport, record: &ClusterRecord) -> bool {
    !report.has_current_data(record) || (report.can_export && report.can_read(&record.encoding))
}

/// Returns the replaced cluster whose data this host has.
fn replaced_cluster(evidence: &Evidence) -> Result<ClusterId, String> {
    let me = evidence.peers.get(&evidence.me);
    if let Some(id) = me.and_then(|me| me.report.data?.cluster_id)
        && evidence.record.is_replaced(id)
    {
        return Ok(id);
    }

    let why = "this host has no data of a replaced cluster: run this on one that waits with \
               `cluster_replaced`, or restore a backup";
    Err(why.to_owned())
}

/// Describes to the operator what would be restored from `source`, and which copies the live hosts have.
fn plan(evidence: &Evidence, source: &Source<'_>, warnings: Vec<String>) -> Plan {
    let mut copies = Vec::new();
    for Peer { name, report, .. } in evidence.peers.values() {
        let Some(data) = report.data else {
            continue;
        };
        match data.index {
            Some(index) => copies.push(format!("{name} (index {index})")),
            None => copies.push(name.clone()),
        }
    }

    Plan {
        cluster_id: evidence.record.cluster_id,
        backup: source
            .backup
            .map(|backup| (backup.id.clone(), backup.unix_ms)),
        host: evidence.peers[&source.node].name.clone(),
        index: source.index,
        copies,
        warnings,
        // `controller::command` fills this in once that backup has been taken.
        undo_backup: None,
    }
}

/// Returns what an operator must know before a recovery. Fails if a working cluster would be stopped for one that cannot finish.
fn warnings(
    evidence: &Evidence,
    order: &Order,
    source: &Source<'_>,
) -> Result<Vec<String>, String> {
    let mut warnings = warnings_about_old_cluster(evidence, order);
    if order.is_forced()
        && let Some(majority) = &evidence.unmanaged
        && !majority.is_identified()
    {
        let answers = majority.describe_answers();
        warnings.push(format!(
            "{answers}. If that is this cluster, two clusters will accept writes"
        ));
    }
    for peer in evidence.peers.values() {
        warnings.extend(warnings_about_host(peer, &evidence.record)?);
    }
    warnings.extend(warnings_about_source(evidence, source));

    if evidence.record.order.is_some() {
        warnings.push("this replaces a recovery that has begun".to_owned());
    }
    Ok(warnings)
}

/// Returns what the order means for the recorded cluster, and for those of its members that do not report.
fn warnings_about_old_cluster(evidence: &Evidence, order: &Order) -> Vec<String> {
    let id = evidence.record.cluster_id;
    if order.reinstated().is_some() {
        let mut warnings = vec![
            format!("the cluster {id} stops, and its writes are not carried over"),
            "only the disks of the listed hosts are compared, so start all that you have"
                .to_owned(),
        ];
        if let Some(majority) = evidence.unmanaged_majority(order.is_forced()) {
            let addresses = majority.answering().join(", ");
            warnings.push(format!(
                "nothing is restored while a server answers at {addresses}; unless it has an agent \
                 that uses this store, stop it first and keep it stopped"
            ));
        }
        return warnings;
    }

    if order.is_unrelated() {
        // The store is empty, so there is no old cluster to warn about.
        if id == imported_cluster() {
            return Vec::new();
        }
        return vec![format!(
            "this store is a copy, so the new cluster is unrelated to {id} and does not stop it"
        )];
    }

    let unaccounted = evidence.unaccounted().into_iter();
    unaccounted
        .map(|why| format!("{why}. It may have newer data, and its server must not be running"))
        .collect()
}

/// Returns what is wrong with one host. Fails if that host is serving, and is not ready for a recovery, because a
/// working cluster must not be stopped for a recovery that cannot finish.
fn warnings_about_host(peer: &Peer, record: &ClusterRecord) -> Result<Vec<String>, String> {
    let Peer { name, report, .. } = peer;
    let mut warnings = Vec::new();

    if let Some(error) = &report.error {
        let obstacle = format!("{name} is not ready for a recovery: {error}");
        if report.is_serving(record) {
            return Err(obstacle);
        }
        warnings.push(obstacle);
    }

    if report.data.is_some_and(|data| data.is_unreadable) {
        warnings.push(format!(
            "the data on {name} is unreadable, and is passed over although it may be newer"
        ));
    }
    if report.is_serving(record) && !report.can_prepare {
        warnings.push(format!(
            "{name} has no `exec` that reports to its agent, so it checks nothing before it stops"
        ));
    }
    Ok(warnings)
}

/// Returns what may be unexpected about the copy that would be restored.
fn warnings_about_source(evidence: &Evidence, source: &Source<'_>) -> Vec<String> {
    let mut warnings = Vec::new();

    if let Some(backup) = source.backup {
        let cluster_id = backup.cluster_id;
        // Generation 0 means that the record does not list the cluster, which is expected of an imported snapshot.
        if source.generation == 0 && cluster_id != imported_cluster() {
            warnings.push(format!("the backup is from another cluster, {cluster_id}"));
        }
        if backup.unix_ms > evidence.unix_ms + MAX_CLOCK_SKEW_MS {
            let warning =
                "the backup is dated in the future, so more may be lost than its time suggests";
            warnings.push(warning.to_owned());
        }
    }

    // A server that may still receive writes reports no index, so a backup may yet turn out to be ahead of it.
    let is_uncompared = source.backup.is_none() && source.index.is_none();
    if is_uncompared && evidence.backups.iter().any(|backup| backup.index.is_some()) {
        let warning = "the copies are compared once the servers have stopped, and a newer one is \
                       used instead";
        warnings.push(warning.to_owned());
    }

    // A copy is disputed if it is a host's own data, and was found to differ from the majority's.
    if let Err(dispute) = source.check_undisputed(evidence) {
        warnings.push(dispute);
    }
    warnings
}

//! Keeps the running cluster and its members in the store's record.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::{Duration, Instant},
};

use super::{
    encoding,
    messages::{Action, Outbox},
    records::Records,
    view::{View, instance_of},
};
use crate::disaster_recovery::{
    evidence::HostReport,
    record::{ClusterRecord, RecordedMember, Recovered},
    steps::RECORD_POLL_INTERVAL,
};

/// The interval at which the members' volumes are looked up again, because one can be attached at any time.
const VOLUME_INTERVAL: Duration = Duration::from_secs(60);

#[derive(Debug, Default)]
pub(super) struct MemberRecorder {
    /// The time since which the store has lacked the cluster or one of its agents. It is reset while it lacks neither.
    outdated_since: Option<Instant>,
    /// The instances of the last lookup, and the time of its result.
    looked_up: Vec<String>,
    answered_at: Option<Instant>,
    is_looking_up: bool,
    volumes: BTreeMap<String, Vec<String>>,
}

impl MemberRecorder {
    /// Writes a new record if the stored one no longer describes the running cluster, and it is this agent's turn. The
    /// voters' agents take turns, the leader's first, so that they do not all write at once.
    pub(super) fn poll(&mut self, records: &mut Records, view: &View<'_>, out: &mut Outbox) {
        // A recovery that was made without the store is recorded by any host, without waiting for its turn. The
        // replaced voters may reach nothing but the store, and learn only from this record that they must stop.
        if records.lacks_recovery(view) {
            if records.can_write(view)
                && let Some(record) = records.known()
                && let Some(next) = successor(record, view)
            {
                records.write(next, out.token(), view, out);
            }
            return;
        }

        let Some(mut next) = describe_running_cluster(records, view) else {
            return;
        };
        let is_in_turn = self.is_in_turn(records.known(), &next, view);
        if !is_in_turn || !records.can_write(view) {
            return;
        }
        let are_volumes_looked_up = self.add_volumes(&mut next.members, view.now, out);
        if !are_volumes_looked_up {
            return;
        }

        // Even an unchanged record is written again unless it is the store's latest and names this store.
        let is_recorded = records.known() == Some(&next) && records.is_on_top();
        if !is_recorded {
            records.write(next, out.token(), view, out);
        }
    }

    /// Returns true if this agent is first in line, or if those before it have failed to record the cluster or a
    /// member. An agent without a place in line (`rank`), such as a non-voter's, never has a turn.
    fn is_in_turn(
        &mut self,
        previous: Option<&ClusterRecord>,
        next: &ClusterRecord,
        view: &View<'_>,
    ) -> bool {
        let lists_all_agents = previous.is_some_and(|previous| {
            let mut agents = next.members.iter().filter_map(|member| member.node);
            agents.all(|node| previous.members.iter().any(|old| old.node == Some(node)))
        });
        if lists_all_agents {
            self.outdated_since = None;
        }
        let outdated_since = *self.outdated_since.get_or_insert(view.now);

        // Each agent before this one in line gets two polls of the record to write it.
        let Some(rank) = view.rank() else {
            return false;
        };
        view.now - outdated_since >= 2 * RECORD_POLL_INTERVAL * rank
    }

    /// Fills in the members' volumes from a recent lookup, and returns true. If a member's instance lacks such a
    /// lookup, this starts one unless one is running, and returns false. The volumes of an instance that no provider
    /// describes stay as they are.
    pub(super) fn add_volumes(
        &mut self,
        members: &mut [RecordedMember],
        now: Instant,
        out: &mut Outbox,
    ) -> bool {
        let instances: Vec<_> = members
            .iter()
            .filter_map(|member| member.instance.clone())
            .collect();
        let has_recent_answer = !self.is_looking_up
            && self
                .answered_at
                .is_some_and(|at| now < at + VOLUME_INTERVAL);
        let needs_lookup = instances
            .iter()
            .any(|instance| !has_recent_answer || !self.looked_up.contains(instance));

        if needs_lookup {
            if !self.is_looking_up {
                self.is_looking_up = true;
                self.looked_up.clone_from(&instances);
                out.actions.push(Action::FindVolumes(instances));
            }
            return false;
        }

        for member in members {
            if let Some(instance) = &member.instance
                && let Some(volumes) = self.volumes.get(instance)
            {
                member.volumes = Some(volumes.clone());
            }
        }
        true
    }

    pub(super) fn handle_volumes(&mut self, volumes: BTreeMap<String, Vec<String>>, now: Instant) {
        self.volumes = volumes;
        self.answered_at = Some(now);
        self.is_looking_up = false;
    }
}

/// Returns the record that describes this agent's cluster, if that is running and may follow the known record.
fn describe_running_cluster(records: &Records, view: &View<'_>) -> Option<ClusterRecord> {
    let cluster = view.bootstrap.cluster.as_ref()?;
    let has_snapshots = view.settings.has_snapshots;
    let is_running = match view.server {
        Some(_) if has_snapshots => cluster.established && view.is_serving(),
        Some(_) => cluster.established,
        // Without a driver, nothing may ever report that the cluster has formed.
        None => true,
    };
    if !is_running {
        return None;
    }

    let previous = records.known();
    // Only a recovery needs the members, and there is none without snapshots.
    let members = if has_snapshots {
        list(view, previous)
    } else {
        Vec::new()
    };
    // No record follows if this cluster is replaced or being recovered, or if the store records another one that no
    // operator has given up.
    let ids = (cluster.id, view.derived_id());
    let mut next = ClusterRecord::of_running_cluster(previous, ids, &view.abandoned(), members)?;

    // Hosts may have different seeds. With snapshots, only a serving voter gets here, and records its own deployment.
    // Without them, several hosts could each think that it is their turn and overwrite each other's seeds forever, so
    // the deployment is replaced only if it is missing or has another gossip key.
    let deployment = &view.settings.deployment;
    let has_same_key = next
        .deployment
        .as_ref()
        .is_some_and(|recorded| recorded.shares_key(deployment));
    if has_snapshots || !has_same_key {
        next.deployment = Some(deployment.clone());
    }

    // A store's first record also names the clusters that gossip knows to be replaced.
    if previous.is_none() && !view.replaced().is_empty() {
        next.generations.insert(0, view.replaced());
    }

    next.etcd_cluster = view.etcd_cluster().or(next.etcd_cluster);
    next.encoding = encoding::next(records.encoding().as_ref(), view);
    Some(next)
}

/// Returns the record that follows `record` after a recovery that was made without the store. Gossip's latest directive
/// to replace a cluster gives the time and the host of that recovery.
fn successor(record: &ClusterRecord, view: &View<'_>) -> Option<ClusterRecord> {
    let cluster_id = view.cluster_id()?;
    let directives = view.bootstrap.directives.iter();
    let last_recovery = directives
        .filter(|directive| directive.replaced_cluster().is_some())
        .max_by_key(|directive| directive.by.at_ms)?;
    let host = match view.membership.members.get(&last_recovery.node) {
        Some(agent) => agent.name.to_string(),
        None => last_recovery.node.to_string(),
    };

    // The store may have missed several recoveries.
    let mut generations = record.generations.clone();
    let mut missed = view.replaced();
    missed.retain(|id| record.generation(*id).is_none());
    if !missed.is_empty() {
        generations.push(missed);
    }
    generations.push(BTreeSet::from([cluster_id]));

    let recovered = Recovered {
        unix_ms: last_recovery.by.at_ms,
        requested_at: Some(host.clone()),
        host,
        backup: None,
        index: None,
        undo_backup: None,
        is_local: true,
        last_known: None,
    };
    Some(ClusterRecord {
        cluster_id,
        generations,
        members: list(view, Some(record)),
        last_recovery: Some(recovered),
        ..record.with_order(None)
    })
}

/// Returns the voters and learners. What gossip no longer says about one is taken from the `previous` record.
fn list(view: &View<'_>, previous: Option<&ClusterRecord>) -> Vec<RecordedMember> {
    // The server's own list is used only while it is a working voter. Gossip knows no learners.
    let mut members = match &view.server {
        Some(server) if view.is_serving() && !server.members.is_empty() => server.members.clone(),
        Some(_) | None => view.voters(),
    };

    for member in &mut members {
        if let Some(recorded) = previous.and_then(|record| recorded_entry(member, record)) {
            *member = RecordedMember {
                votes: member.votes,
                ..recorded.clone()
            };
        }
        update_from_gossip(member, view);
        if let Some(peer) = member.node.and_then(|node| view.peers.get(&node)) {
            update_data_location(member, &peer.report, previous);
        }
    }

    members.sort_by(|one, other| one.name.cmp(&other.name).then(one.node.cmp(&other.node)));
    members
}

/// Returns the entry for the same member in `record`.
fn recorded_entry<'a>(
    member: &RecordedMember,
    record: &'a ClusterRecord,
) -> Option<&'a RecordedMember> {
    let mut entries = record.members.iter();
    if member.node.is_some() {
        entries.find(|entry| entry.node == member.node)
    } else {
        // A restarted agent cannot name the agent of a learner that is down.
        entries.find(|entry| entry.name == member.name)
    }
}

/// Updates a member's name and instance with what its agent gossips.
fn update_from_gossip(member: &mut RecordedMember, view: &View<'_>) {
    let Some(agent) = member
        .node
        .and_then(|node| view.membership.members.get(&node))
    else {
        return;
    };
    member.name = agent.name.to_string();

    // The recorded volumes belong to the old instance.
    if let Some(instance) = instance_of(agent)
        && member.instance.as_deref() != Some(instance)
    {
        member.instance = Some(instance.to_owned());
        member.volumes = None;
    }
}

/// Updates a member's host and paths, both of which depend on its data directory.
///
/// An empty directory at the recorded location proves that the data is lost. A recorded location is therefore replaced
/// only by one that holds the cluster's data, and not by a mistyped one.
fn update_data_location(
    member: &mut RecordedMember,
    report: &HostReport,
    previous: Option<&ClusterRecord>,
) {
    let holds_data = previous.is_some_and(|record| report.has_intact_data(record));

    if report.host.is_some() && (holds_data || member.host.is_none()) {
        member.host.clone_from(&report.host);
    }
    if report.dirs.paths.is_some() && (holds_data || member.dirs.paths.is_none()) {
        member.dirs.clone_from(&report.dirs);
    }
}

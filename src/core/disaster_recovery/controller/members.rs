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
    record::{ClusterRecord, RecordedMember, Recovered},
    steps::RECORD_POLL_INTERVAL,
};

/// The interval at which the members' volumes are looked up again, because one can be attached at any time.
const VOLUME_INTERVAL: Duration = Duration::from_secs(60);

#[derive(Debug, Default)]
pub(super) struct MemberRecorder {
    outdated_since: Option<Instant>,
    /// The instances of the last lookup, and the time of its result.
    asked: Vec<String>,
    answered_at: Option<Instant>,
    is_asking: bool,
    volumes: BTreeMap<String, Vec<String>>,
}

impl MemberRecorder {
    pub(super) fn poll(&mut self, records: &mut Records, view: &View<'_>, out: &mut Outbox) {
        // Any host does this at once, because the old voters may reach nothing but the store.
        if records.lacks_recovery(view) {
            if let Some(next) = records
                .known()
                .filter(|_| records.can_write(view))
                .and_then(|it| successor(it, view))
            {
                records.write(next, out.token(), view, out);
            }
            return;
        }
        let runs = |is_established| match view.server {
            Some(_) if view.settings.has_snapshots => is_established && view.is_serving(),
            Some(_) => is_established,
            // Without a driver, nothing may ever report that the cluster has formed.
            None => true,
        };
        let Some(cluster) = view
            .bootstrap
            .cluster
            .as_ref()
            .filter(|it| runs(it.established))
        else {
            return;
        };
        let previous = records.known();
        let members = if view.settings.has_snapshots {
            list(view, previous)
        } else {
            Vec::new()
        };
        let ids = (cluster.id, view.derived_id());
        let Some(mut next) =
            ClusterRecord::of_running_cluster(previous, ids, &view.abandoned(), members)
        else {
            return;
        };
        // Hosts may have different seeds, and those without a leader could each think that it is their turn.
        if view.settings.has_snapshots
            || next
                .deployment
                .as_ref()
                .is_none_or(|it| !it.shares_key(&view.settings.deployment))
        {
            next.deployment = Some(view.settings.deployment.clone());
        }
        if previous.is_none() && !view.replaced().is_empty() {
            next.generations.insert(0, view.replaced());
        }
        next.encoding = encoding::next(records.encoding().as_ref(), view);
        if self.is_in_turn(previous, &next, view)
            && records.can_write(view)
            && self.add_volumes(&mut next.members, view.now, out)
            && (previous != Some(&next) || !records.is_on_top())
        {
            records.write(next, out.token(), view, out);
        }
    }

    /// Returns true if this agent is first in line, or if those before it have failed to record the cluster or a member.
    fn is_in_turn(
        &mut self,
        previous: Option<&ClusterRecord>,
        next: &ClusterRecord,
        view: &View<'_>,
    ) -> bool {
        let mut nodes = next.members.iter().filter(|member| member.node.is_some());
        if previous
            .is_some_and(|it| nodes.all(|new| it.members.iter().any(|old| old.node == new.node)))
        {
            self.outdated_since = None;
        }
        let waited = view.now - *self.outdated_since.get_or_insert(view.now);
        view.rank()
            .is_some_and(|rank| waited >= 2 * RECORD_POLL_INTERVAL * rank)
    }

    /// Updates the members' volumes, or returns false while the cloud is being asked. Those of an instance that no provider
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
        let is_recent = !self.is_asking
            && self
                .answered_at
                .is_some_and(|at| now < at + VOLUME_INTERVAL);
        if !instances
            .iter()
            .all(|instance| is_recent && self.asked.contains(instance))
        {
            if !std::mem::replace(&mut self.is_asking, true) {
                self.asked.clone_from(&instances);
                out.actions.push(Action::FindVolumes(instances));
            }
            return false;
        }
        for member in members {
            if let Some(volumes) = member
                .instance
                .as_ref()
                .and_then(|instance| self.volumes.get(instance))
            {
                member.volumes = Some(volumes.clone());
            }
        }
        true
    }

    pub(super) fn handle_volumes(&mut self, volumes: BTreeMap<String, Vec<String>>, now: Instant) {
        (self.volumes, self.answered_at, self.is_asking) = (volumes, Some(now), false);
    }
}

/// Returns the record that commits a recovery which was made without the store.
fn successor(record: &ClusterRecord, view: &View<'_>) -> Option<ClusterRecord> {
    let cluster_id = view.cluster_id()?;
    let latest = view
        .bootstrap
        .words
        .iter()
        .filter(|it| it.replaced_cluster().is_some())
        .max_by_key(|it| it.by.at_ms)?;
    let host = view
        .membership
        .members
        .get(&latest.node)
        .map_or_else(|| latest.node.to_string(), |it| it.name.to_string());
    // The store may have missed several recoveries.
    let missed: BTreeSet<_> = view
        .replaced()
        .into_iter()
        .filter(|id| record.generation(*id).is_none())
        .collect();
    let added = [missed, [cluster_id].into()]
        .into_iter()
        .filter(|ids| !ids.is_empty());
    let recovered = Recovered {
        unix_ms: latest.by.at_ms,
        requested_at: Some(host.clone()),
        host,
        backup: None,
        index: None,
        undo_backup: None,
        is_local: true,
    };
    Some(ClusterRecord {
        cluster_id,
        generations: record.generations.iter().cloned().chain(added).collect(),
        members: list(view, Some(record)),
        last_recovery: Some(recovered),
        ..record.with_order(None)
    })
}

/// Returns the voters and learners. What gossip no longer says about one is taken from the `previous` record.
fn list(view: &View<'_>, previous: Option<&ClusterRecord>) -> Vec<RecordedMember> {
    let listed = view
        .server
        .as_ref()
        .filter(|_| view.is_serving())
        .map(|server| server.members.clone());
    let mut members = listed
        .filter(|listed| !listed.is_empty())
        .unwrap_or_else(|| view.voters());
    for member in &mut members {
        // A restarted agent cannot name the agent of a learner that is down.
        let is_same = |it: &&RecordedMember| {
            if member.node.is_some() {
                it.node == member.node
            } else {
                it.name == member.name
            }
        };
        if let Some(known) = previous.iter().flat_map(|it| &it.members).find(is_same) {
            *member = RecordedMember {
                votes: member.votes,
                ..known.clone()
            };
        }
        let Some(agent) = member
            .node
            .and_then(|node| view.membership.members.get(&node))
        else {
            continue;
        };
        member.name = agent.name.to_string();
        if let Some(instance) =
            instance_of(agent).filter(|it| Some(*it) != member.instance.as_deref())
        {
            (member.instance, member.volumes) = (Some(instance.to_owned()), None);
        }
        let Some(report) = view.peers.get(&agent.id).map(|peer| peer.report.clone()) else {
            continue;
        };
        if report.data.is_some() || member.paths.is_none() {
            member.paths = report.paths.or(member.paths.take());
        }
        member.host = report.host.or(member.host.take());
    }
    members.sort_by(|one, other| (&one.name, one.node).cmp(&(&other.name, other.node)));
    members
}

//! Gives the backup tasks their common view of the agent and its peers.

use std::{collections::BTreeMap, sync::Arc};

use chronik_core::{
    bootstrap::Attestation,
    disaster_recovery::{HostReport, Peer},
    membership::{Member, MemberStatus},
    node::NodeId,
};

use crate::{
    backup_state::{BackupState, REPORT_TAG},
    config::Config,
    handle::{Handle, backup_link::BackupLink, live_config::LiveConfig},
    repair_inputs::termination::INSTANCE_TAG,
    servers::LocalServerState,
    snapshot::Snapshot,
};

pub(super) struct Context {
    pub(super) handle: Handle,
    pub(super) configuration: LiveConfig,
    pub(super) link: BackupLink,
}

impl Context {
    pub(super) fn config(&self) -> Arc<Config> {
        self.configuration.now().config.clone()
    }

    pub(super) fn read<T>(&self, read: impl FnOnce(&BackupState) -> T) -> T {
        read(&self.link.state.borrow())
    }

    pub(super) fn update(&self, update: impl FnOnce(&mut BackupState)) {
        self.link.state.send_modify(update);
    }

    pub(super) async fn refresh_backups(&self) -> Result<(), String> {
        let backups = self.link.store.list().await.map_err(|error| error.to_string())?;
        self.update(|state| state.backups = backups);
        Ok(())
    }

    /// Returns true if the local server is a working voter. A learner does not count, because it keeps naming a leader that
    /// has failed.
    pub(super) fn is_serving(&self, snapshot: &Snapshot) -> bool {
        let writable = self.handle.verdict.borrow().current.as_ref().map(|(it, _)| it.is_writable);
        // So does a voter whose disk hangs.
        let is_refuted = writable == Some(false) && !snapshot.quorum.has_quorum();
        let has_leader = !is_refuted && snapshot.server.as_ref().is_some_and(|seen| seen.leader.is_some());
        let is_leader_optional =
            self.config().server.as_ref().is_some_and(|it| it.kind().properties().is_status_optional);
        self.handle.server_health.borrow().state == LocalServerState::Up
            && (has_leader || is_leader_optional && writable == Some(true))
            && snapshot.founding.cluster.as_ref().is_some_and(|cluster| cluster.has_voter(snapshot.about.id))
    }
}

fn tag<'a>(member: &'a Member, name: &str) -> Option<&'a String> {
    member.tags.iter().find(|(key, _)| key.as_str() == name).map(|(_, value)| value)
}

pub(super) fn instance(member: &Member) -> Option<&String> {
    tag(member, INSTANCE_TAG)
}

pub(super) fn peer(member: &Member) -> Peer {
    let report = tag(member, REPORT_TAG).and_then(|text| serde_json::from_str::<HostReport>(text).ok());
    Peer {
        name: member.name.to_string(),
        instance: instance(member).cloned(),
        report: report.unwrap_or_default(),
    }
}

/// Returns the live agents that show any sign of a server.
pub(super) fn peers(snapshot: &Snapshot) -> BTreeMap<NodeId, Peer> {
    let has_server = |member: &&Member| {
        tag(member, REPORT_TAG).is_some()
            || !member.endpoints.is_empty()
            || member.founding.attestation != Attestation::Silent
            // The placeholder for metadata that has not arrived.
            || member.name.as_str() == member.id.to_string()
    };
    snapshot.membership.active().filter(has_server).map(|member| (member.id, peer(member))).collect()
}

/// Returns the peers, except those that may just have failed.
pub(super) fn responsive_peers(snapshot: &Snapshot) -> BTreeMap<NodeId, Peer> {
    let is_alive =
        |id: &NodeId| !snapshot.quorum.stale && snapshot.membership.members[id].status == MemberStatus::Alive;
    peers(snapshot).into_iter().filter(|(id, _)| *id == snapshot.about.id || is_alive(id)).collect()
}

/// Returns this agent's place in the line of the voters' agents that have `--backup`. The leader's comes first.
pub(super) fn rank(snapshot: &Snapshot) -> Option<u32> {
    let cluster = snapshot.founding.cluster.as_ref()?;
    let leader = snapshot.server.as_ref().and_then(|seen| seen.leader.as_ref()?.id);
    let is_able = |member: &&Member| {
        let may_vote =
            cluster.voters.is_empty() || cluster.voters.iter().any(|it| it.is(member.id, &member.endpoints));
        may_vote && tag(member, REPORT_TAG).is_some() && member.founding.server_up != Some(false)
    };
    let mut line: Vec<_> = snapshot.membership.active().filter(is_able).map(|member| member.id).collect();
    line.sort_by_key(|id| Some(*id) != leader);
    line.iter().position(|id| *id == snapshot.about.id)?.try_into().ok()
}

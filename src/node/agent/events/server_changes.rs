//! Produces the event `servers-changed`.

use std::{collections::BTreeSet, sync::Arc, time::Instant};

use chronik_core::view::{
    UsableServer,
    list_pacer::{Activity, ListChange, ListPacer},
};

use crate::{
    notice::{self, Event, Subject},
    services::server_list::ServerList,
    snapshot::Snapshot,
};

#[derive(Debug, Default)]
pub(crate) struct ServerChanges {
    /// The list in the latest event.
    reported: Option<Arc<ServerList>>,
    pacer: ListPacer,
}

impl ServerChanges {
    /// Returns an event for the first known list, and whenever the servers differ from those in the last event.
    pub(crate) fn poll(
        &mut self,
        list: Option<&Arc<ServerList>>,
        activity: Activity,
        snapshot: &Snapshot,
    ) -> Option<Event> {
        let change = list.and_then(|list| self.change_to(list));
        if !self.pacer.poll(change, activity, snapshot.taken) {
            return None;
        }

        let list = list?.clone();
        let before = self.reported.replace(list.clone());
        Some(describe(list, before, snapshot))
    }

    pub(crate) fn deadline(&self) -> Option<Instant> {
        self.pacer.deadline()
    }

    fn change_to(&self, list: &ServerList) -> Option<ListChange> {
        let Some(reported) = &self.reported else {
            return Some(ListChange::Members);
        };

        if reported.servers == list.servers {
            None
        } else if reported.leader == list.leader {
            Some(ListChange::Members)
        } else if list.leader.is_none() {
            Some(ListChange::LeaderLost)
        } else {
            Some(ListChange::NewLeader)
        }
    }
}

fn describe(list: Arc<ServerList>, before: Option<Arc<ServerList>>, snapshot: &Snapshot) -> Event {
    let subjects = list.servers.iter().map(|server| {
        let agent = snapshot.membership.members.get(&server.id);
        Subject {
            id: Some(server.id),
            name: server.name.to_string(),
            addr: agent.map(|agent| agent.addr),
            status: agent.map(|agent| agent.status),
            remark: if server.leader { "leader" } else { "" },
        }
    });
    let template = if list.servers.is_empty() {
        notice::NO_SERVERS
    } else {
        notice::SERVERS_CHANGED
    };

    let event = Event::new(
        &template,
        (snapshot.taken, snapshot.taken),
        subjects.collect(),
        None,
        &[],
    );

    // Handlers need every change. The log has other notices for members and missing voters, and each election
    // changes the list.
    let is_routine = snapshot.has_only_agents()
        || before.is_some_and(|before| is_routine_change(&before, &list, snapshot));
    let level = if is_routine {
        tracing::Level::DEBUG
    } else {
        event.level
    };
    Event {
        servers: Some(list),
        level,
        ..event
    }
}

/// Returns true if neither list is empty, and every server that is no longer listed is a missing voter, or has no vote.
fn is_routine_change(before: &ServerList, after: &ServerList, snapshot: &Snapshot) -> bool {
    if before.servers.is_empty() || after.servers.is_empty() {
        return false;
    }

    let missing = &snapshot.quorum.missing;
    let still_listed = BTreeSet::from_iter(after.servers.iter().map(|server| server.id));
    let is_explained = |old: &Arc<UsableServer>| {
        let cluster = snapshot.founding.cluster.as_ref();
        let is_plain_host = cluster.is_some_and(|cluster| !cluster.has_voter(old.id));
        is_plain_host
            || still_listed.contains(&old.id)
            || missing.iter().any(|voter| voter.id == Some(old.id))
    };
    before.servers.iter().all(is_explained)
}

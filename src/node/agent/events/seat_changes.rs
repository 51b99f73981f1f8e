//! Produces the event `voters-changed` when a seat moves, on the one host that acts for all.

use std::net::IpAddr;

use crate::{
    notice::{self, Event, Subject},
    snapshot::Snapshot,
};

/// The ordinal and the address of each seat.
type Members = Vec<(u32, IpAddr)>;

#[derive(Debug, Default)]
pub(crate) struct SeatChanges {
    /// The first seats that this agent has seen.
    first: Option<Members>,
    /// The seats in the latest event, while this host acts for all.
    reported: Option<Members>,
}

impl SeatChanges {
    /// Returns an event for each move. A host that begins to act repeats the last, whose handler may not have succeeded.
    pub(crate) fn poll(&mut self, snapshot: &Snapshot) -> Option<Event> {
        let list = &snapshot.roster.list;
        if list.peers.is_empty() {
            return None;
        }

        let members: Members = list
            .peers
            .iter()
            .map(|peer| (peer.ordinal, peer.ip))
            .collect();
        let first = self.first.get_or_insert_with(|| members.clone());
        let has_moved = members != *first
            || self.reported.is_some()
            || list.peers.iter().any(|peer| peer.ordinal != peer.seat);

        if !acts_for_all(snapshot) {
            self.reported = None;
            return None;
        }
        if !has_moved || self.reported.as_ref() == Some(&members) {
            return None;
        }
        self.reported = Some(members);
        Some(describe(snapshot))
    }
}

pub(super) fn acts_for_all(snapshot: &Snapshot) -> bool {
    snapshot.roster.list.copies.oldest() == Some(snapshot.about.id)
}

fn describe(snapshot: &Snapshot) -> Event {
    let list = &snapshot.roster.list;
    let subjects = list.copies.holders.iter().map(|holder| {
        match snapshot.membership.members.get(&holder.id) {
            Some(member) => Subject::of(member),
            None => Subject {
                id: Some(holder.id),
                name: holder.name.clone(),
                addr: None,
                status: None,
                remark: "",
            },
        }
    });

    let times = (snapshot.taken, snapshot.taken);
    Event {
        peers: Some(list.peers.as_slice().into()),
        ..Event::new(&notice::SEATS_CHANGED, times, subjects.collect(), None, &[])
    }
}

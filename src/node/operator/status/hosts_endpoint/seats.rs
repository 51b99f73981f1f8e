//! Describes the seats on the agents' list of voters, by the rule that counts the copies in the status.

use chronik_core::seats::{Holder, Incomplete, ListState};
use chronik_rules::status::{HostHealth, Status};

use crate::api::hosts::Seat;

/// Returns one seat for each holder, and a vacant one for each holder that the list lacks.
pub(super) fn describe(status: &Status, list: &ListState) -> Vec<Seat> {
    let holders = &list.copies.holders;
    let mut seats = Vec::from_iter(holders.iter().map(|holder| held(holder, status, list)));

    let numbers = list.peers.iter().map(|peer| peer.seat);
    let unheld = numbers.filter(|number| seats.iter().all(|seat| seat.number != Some(*number)));
    let mut unheld = Vec::from_iter(unheld).into_iter();
    while seats.len() < list.copies.wanted {
        seats.push(vacant(unheld.next()));
    }

    seats.sort_by_key(|seat| seat.number.unwrap_or(u32::MAX));
    seats
}

fn held(holder: &Holder, status: &Status, list: &ListState) -> Seat {
    let mut peers = list.peers.iter();
    let peer = peers.find(|peer| peer.ordinal == holder.ordinal && peer.name == holder.name);
    let host = status.hosts.iter().find(|host| host.id == Some(holder.id));

    let gap = holder.fault();
    let mut health = host.map_or(HostHealth::Failed, |host| host.health);
    if gap.is_some() {
        health = health.max(HostHealth::Warning);
    }

    Seat {
        number: peer.map(|peer| peer.seat),
        id: Some(holder.id),
        name: Some(holder.name.clone()),
        health,
        gap: gap.map(|gap| gap.to_string()),
    }
}

fn vacant(number: Option<u32>) -> Seat {
    Seat {
        number,
        id: None,
        name: None,
        health: HostHealth::Failed,
        gap: Some(Incomplete::Vacancy.to_string()),
    }
}

//! Encodes the succession's reserved tags: an agent's readiness, a voter list as `CLUSTER_ID:INDEX:ID,ID,…`, and that
//! list's seats.

use std::net::IpAddr;

use super::{
    copies::PlannedStop,
    copy_state::CopyState,
    seat_list::{Creation, Derivation, Seat, Seats},
    voter_list::VoterList,
};
use crate::{
    bootstrap::ClusterId,
    membership::{Member, Membership, ReservedTag},
    node::NodeId,
};

/// The flags in the tag for the seats.
const FORCED: char = 'f';
const MAY_HAVE_DATA: char = 'd';
/// The letter for each known content of a seat.
const COPY_STATE_LETTERS: [(CopyState, &str); 4] = [
    (CopyState::Empty, "e"),
    (CopyState::Joining, "j"),
    (CopyState::Full, "f"),
    (CopyState::Lost, "l"),
];
/// The letter for each mark of a seat.
const STOP_LETTERS: [(PlannedStop, &str); 2] =
    [(PlannedStop::Temporary, "t"), (PlannedStop::Permanent, "p")];

/// What an agent that replaces voters says about itself.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Readiness {
    /// It takes a vote if one is free.
    Ready,
    /// It wants to hand its vote over, and takes none.
    Stopping,
}

impl Readiness {
    pub(super) fn of(member: &Member) -> Option<Self> {
        let word = ReservedTag::Successor.of(&member.tags)?;
        [Self::Ready, Self::Stopping]
            .into_iter()
            .find(|readiness| readiness.word() == word)
    }

    pub(super) fn word(self) -> &'static str {
        match self {
            Self::Ready => "ready",
            Self::Stopping => "stopping",
        }
    }
}

pub(super) fn encode(cluster_id: ClusterId, list: &VoterList) -> String {
    let voters: Vec<_> = list.voters.iter().map(ToString::to_string).collect();
    format!("{cluster_id}:{}:{}", list.index, voters.join(","))
}

/// Returns the list of this cluster that `member` announces.
pub(super) fn list_of(member: &Member, cluster_id: ClusterId) -> Option<VoterList> {
    let (announced, list) = decode(ReservedTag::Succession.of(&member.tags)?)?;
    (announced == cluster_id).then_some(list)
}

/// Returns the index of the list that `member` announces, without parsing its voters.
pub(super) fn index_of(member: &Member) -> Option<u64> {
    let value = ReservedTag::Succession.of(&member.tags)?;
    value.split(':').nth(1)?.parse().ok()
}

/// Returns the cluster and the voters in a value of [`ReservedTag::Succession`].
pub fn announced_voters(value: &str) -> Option<(ClusterId, Vec<NodeId>)> {
    let (cluster_id, list) = decode(value)?;
    Some((cluster_id, list.voters.iter().copied().collect()))
}

/// Returns the last address of `voter` in the seats that any live member announces for this cluster.
pub fn announced_ip(
    voter: NodeId,
    cluster_id: ClusterId,
    membership: &Membership,
) -> Option<IpAddr> {
    membership.active().find_map(|member| {
        let seats = seats_of(member, &list_of(member, cluster_id)?)?;
        let (_, seat) = seats.seat_of(voter)?;
        seat.ip
    })
}

fn decode(value: &str) -> Option<(ClusterId, VoterList)> {
    let (cluster, rest) = value.split_once(':')?;
    let (index, voters) = rest.split_once(':')?;

    let index = index.parse().ok()?;
    let voters = voters
        .split(',')
        .map(|id| id.parse().ok())
        .collect::<Option<_>>()?;
    Some((cluster.parse().ok()?, VoterList { index, voters }))
}

/// Encodes the seats of `list` as `SIZE;HIGHEST_ORDINAL;DERIVED_AT;CHANGES;CREATOR;FLAGS;HOLDER/ORDINAL/IP/CONTENT/FORMER/GOING,…`.
/// A voter is named by its position in the list, so that the record still fits into a datagram.
pub(super) fn encode_seats(seats: &Seats, list: &VoterList) -> String {
    let name = |id: NodeId| match list.voters.iter().position(|voter| *voter == id) {
        Some(position) => position.to_string(),
        None => id.to_string(),
    };

    let mut entries = Vec::new();
    for seat in &seats.entries {
        let holder = if seat.is_vacant {
            seat.holder.to_string()
        } else {
            name(seat.holder)
        };
        entries.push(encode_seat(&holder, seat));
    }

    let mut flags = String::new();
    if seats.creation.is_forced {
        flags.push(FORCED);
    }
    if seats.creation.may_have_data {
        flags.push(MAY_HAVE_DATA);
    }

    let fields = [
        seats.size.to_string(),
        seats.highest_ordinal.to_string(),
        seats.derivation.index.to_string(),
        seats.derivation.changes.to_string(),
        seats.creation.creator.map(name).unwrap_or_default(),
        flags,
        entries.join(","),
    ];
    fields.join(";")
}

fn encode_seat(holder: &str, seat: &Seat) -> String {
    let ip = seat.ip.map(|ip| ip.to_string()).unwrap_or_default();
    let copy_state = COPY_STATE_LETTERS
        .iter()
        .find(|(it, _)| *it == seat.copy_state);
    let copy_state = copy_state.map_or("", |(_, letter)| letter);
    let former = seat
        .former
        .map(|former| former.to_string())
        .unwrap_or_default();
    let planned_stop = STOP_LETTERS
        .iter()
        .find(|(it, _)| Some(*it) == seat.planned_stop);
    let planned_stop = planned_stop.map_or("", |(_, letter)| letter);

    let details = format!("/{copy_state}/{former}/{planned_stop}");
    format!(
        "{holder}/{}/{ip}{}",
        seat.ordinal,
        details.trim_end_matches('/')
    )
}

/// Returns the seats that `member` announces with `list`.
pub(super) fn seats_of(member: &Member, list: &VoterList) -> Option<Seats> {
    decode_seats(ReservedTag::Seats.of(&member.tags)?, list)
}

/// Ignores the further fields of later releases.
pub(super) fn decode_seats(value: &str, list: &VoterList) -> Option<Seats> {
    let fields: Vec<&str> = value.split(';').collect();
    let [
        size,
        highest,
        derived_at,
        changes,
        creator,
        flags,
        entries,
        ..,
    ] = fields[..]
    else {
        return None;
    };

    let entries = entries.split(',').map(|entry| decode_seat(entry, list));
    Some(Seats {
        index: list.index,
        derivation: Derivation {
            index: derived_at.parse().ok()?,
            changes: changes.parse().ok()?,
        },
        size: size.parse().ok()?,
        entries: entries.collect::<Option<_>>()?,
        highest_ordinal: highest.parse().ok()?,
        creation: Creation {
            creator: decode_node(creator, list),
            is_forced: flags.contains(FORCED),
            may_have_data: flags.contains(MAY_HAVE_DATA),
        },
    })
}

fn decode_seat(entry: &str, list: &VoterList) -> Option<Seat> {
    let mut parts = entry.split('/');
    let holder = parts.next()?;
    let ordinal = parts.next()?.parse().ok()?;
    let ip = parts.next()?.parse().ok();
    let letter = parts.next();
    let copy_state = COPY_STATE_LETTERS
        .iter()
        .find(|(_, it)| Some(*it) == letter);
    let former = parts.next().and_then(|former| former.parse().ok());
    let letter = parts.next();
    let planned_stop = STOP_LETTERS.iter().find(|(_, it)| Some(*it) == letter);

    Some(Seat {
        holder: decode_node(holder, list)?,
        ordinal,
        ip,
        is_vacant: holder.parse::<usize>().is_err(),
        copy_state: copy_state.map_or(CopyState::Unknown, |(copy_state, _)| *copy_state),
        former,
        planned_stop: planned_stop.map(|(planned_stop, _)| *planned_stop),
    })
}

fn decode_node(name: &str, list: &VoterList) -> Option<NodeId> {
    match name.parse() {
        Ok(position) => list.voters.iter().nth(position).copied(),
        Err(_) => name.parse().ok(),
    }
}

//! Tests how the seats follow the list of voters.

use super::*;
use crate::seats::{
    announcement::{decode_seats, encode_seats},
    consensus::{Consensus, DurableState},
};

#[test]
fn successor_inherits_the_seat_with_a_new_ordinal() {
    // The successor's id sorts first, and the founders' ids are not in the order of their seats.
    let seats = change(&founded([7, 5, 6]), &[7, 6], 3);
    assert_eq!(holders(&seats), [Some(7), None, Some(6)]);
    assert_eq!(seats.entries[1].ip, Some(ip(5)));

    let seats = change(&seats, &[7, 6, 1], 3);

    assert_eq!(holders(&seats), [Some(7), Some(1), Some(6)]);
    assert_eq!(ordinals(&seats), [1, 4, 3]);
    assert_eq!(seats.entries[1].ip, Some(ip(1)));
}

#[test]
fn successor_in_a_handover_has_no_seat_until_the_voter_is_removed() {
    let seats = change(&founded([1, 2, 3]), &[1, 2, 3, 4], 3);
    assert_eq!(holders(&seats), [Some(1), Some(2), Some(3)]);

    let seats = change(&seats, &[2, 3, 4], 3);

    assert_eq!(holders(&seats), [Some(4), Some(2), Some(3)]);
    assert_eq!(ordinals(&seats), [4, 2, 3]);
}

#[test]
fn cancelled_handover_uses_up_an_ordinal() {
    let seats = change(&founded([1, 2, 3]), &[1, 2, 3, 4], 3);
    let seats = change(&seats, &[1, 2, 3], 3);
    let seats = change(&seats, &[1, 3], 3);

    let seats = change(&seats, &[1, 3, 4], 3);

    assert_eq!(ordinals(&seats), [1, 5, 3]);
}

#[test]
fn replaced_voter_that_returns_is_a_new_member() {
    let seats = change(&founded([1, 2, 3]), &[1, 3], 3);

    let seats = change(&seats, &[1, 2, 3], 3);

    assert_eq!(holders(&seats), [Some(1), Some(2), Some(3)]);
    assert_eq!(ordinals(&seats), [1, 4, 3]);
}

#[test]
fn seat_is_reserved_for_its_heir_between_the_two_ballots() {
    let hosts = Hosts {
        heir_of: &|seat| {
            (seat.ordinal == 2).then(|| Heir {
                agent: id(9),
                ordinal: 2,
            })
        },
        ..hosts(3)
    };
    let seats = founded([1, 2, 3]).follow(&list(1, &[1, 3]), &hosts);
    assert!(seats.entries[1].is_reserved());
    assert_eq!(holders(&seats), [Some(1), None, Some(3)]);

    let seats = change(&seats, &[1, 3, 9], 3);

    assert_eq!(holders(&seats), [Some(1), Some(9), Some(3)]);
    assert_eq!(ordinals(&seats), [1, 2, 3]);
    assert_eq!(
        (seats.entries[1].copy_state, seats.entries[1].ip),
        (CopyState::Full, Some(ip(9)))
    );
}

#[test]
fn newcomer_takes_a_reserved_seat_last() {
    let hosts = Hosts {
        heir_of: &|seat| {
            (seat.ordinal == 1).then(|| Heir {
                agent: id(9),
                ordinal: 1,
            })
        },
        ..hosts(3)
    };
    let seats = founded([1, 2, 3]).follow(&list(1, &[3]), &hosts);

    let seats = change(&seats, &[3, 7], 3);
    assert_eq!(holders(&seats), [None, Some(7), Some(3)]);

    let seats = change(&seats, &[3, 7, 8], 3);
    assert_eq!(
        (ordinals(&seats), formers(&seats)),
        (vec![5, 4, 3], vec![Some(1), None, None])
    );
}

#[test]
fn seat_remembers_its_data_through_empty_holders() {
    let seats = change(&filled([1, 2, 3]), &[1, 3], 3);
    let seats = change(&seats, &[1, 3, 4], 3);
    let seats = change(&seats, &[1, 3], 3);
    let mut seats = change(&seats, &[1, 3, 5], 3);
    assert_eq!(
        (ordinals(&seats), formers(&seats)),
        (vec![1, 5, 3], vec![None, Some(2), None])
    );
    assert_eq!(seats.entries[1].copy_state, CopyState::Unknown);

    seats.give_back(id(5), 2);

    assert_eq!(
        (ordinals(&seats), formers(&seats)),
        (vec![1, 2, 3], vec![None; 3])
    );
    assert_eq!(seats.entries[1].copy_state, CopyState::Full);
}

#[test]
fn seat_remembers_a_joining_server_only_if_there_was_data_to_copy() {
    for (mut seats, expected) in [(founded([1, 2, 3]), None), (filled([1, 2, 3]), Some(2))] {
        seats.entries[1].copy_state = CopyState::Empty;

        assert_eq!(change(&seats, &[1, 3], 3).entries[1].former, expected);
    }
}

#[test]
fn report_of_an_earlier_release_makes_a_seat_remember_its_data() {
    let hosts = Hosts {
        is_full: &|agent| agent == id(2),
        ..hosts(3)
    };

    let seats = founded([1, 2, 3]).follow(&list(1, &[3]), &hosts);

    assert_eq!(formers(&seats), [None, Some(2), None]);
}

#[test]
fn holders_of_swapped_volumes_swap_their_seats() {
    let mut seats = filled([1, 2, 3]);
    seats.entries[0].copy_state = CopyState::Lost;
    seats.entries[1].copy_state = CopyState::Lost;

    seats.give_back(id(1), 2);
    seats.give_back(id(2), 1);

    assert_eq!(holders(&seats), [Some(2), Some(1), Some(3)]);
    assert_eq!(
        (ordinals(&seats), formers(&seats)),
        (vec![1, 2, 3], vec![None; 3])
    );
    assert_eq!(seats.entries[0].ip, Some(ip(2)));
}

#[test]
fn holder_that_has_lost_its_data_becomes_a_new_member_in_its_seat() {
    let mut seats = filled([1, 2, 3]);
    seats.entries[1].copy_state = CopyState::Lost;

    seats.renumber(id(2));

    assert_eq!(
        (ordinals(&seats), formers(&seats)),
        (vec![1, 4, 3], vec![None, Some(2), None])
    );
    assert_eq!(seats.entries[1].copy_state, CopyState::Empty);
}

#[test]
fn operators_creator_leaves_no_seat_for_earlier_data() {
    let mut seats = change(&filled([1, 2, 3]), &[1, 3], 3);

    seats.force_creator(id(3));

    assert_eq!(formers(&seats), [None; 3]);
    assert_eq!(ordinals(&seats), [4, 5, 6]);
    assert_eq!(seats.entries[2].copy_state, CopyState::Empty);
    assert_eq!(
        (seats.creation.creator, seats.creation.is_forced),
        (Some(id(3)), true)
    );
}

#[test]
fn smaller_size_keeps_the_last_seat_if_it_has_had_data() {
    let seats = change(&filled([1, 2, 3]), &[1, 2], 2);

    assert_eq!(holders(&seats), [Some(1), Some(2), None]);
}

#[test]
fn seats_with_contents_are_better_than_the_same_without() {
    let seats = change(&change(&filled([1, 2, 3]), &[2, 3], 3), &[2, 3, 4], 3);
    let stripped = seats.without_contents();

    assert!(seats.is_better_than(&stripped));
    assert!(!stripped.is_better_than(&seats) && !seats.is_better_than(&seats));
}

#[test]
fn tag_has_the_contents() {
    let mut seats = change(&change(&filled([1, 2, 3]), &[2, 3], 3), &[2, 3, 4], 3);
    seats.entries[2].copy_state = CopyState::Lost;
    let list = list(2, &[2, 3, 4]);

    let tag = encode_seats(&seats, &list);

    assert_eq!(
        tag,
        "3;4;0;0;;;2/4/10.0.0.4//1,0/2/10.0.0.2/f,1/3/10.0.0.3/l"
    );
    assert_eq!(decode_seats(&tag, &list), Some(seats));
}

#[test]
fn seat_from_an_agent_without_contents_is_unknown() {
    let bytes = minicbor::to_vec((id(1), 7_u32, Some(ip(1)), false)).unwrap();

    let seat: Seat = minicbor::decode(&bytes).unwrap();

    assert_eq!(seat, Seat::new(id(1), 7, Some(ip(1))));
}

#[test]
fn returning_host_takes_its_own_vacant_seat() {
    let seats = change(&founded([1, 2, 3]), &[3], 3);
    let moved = Hosts {
        ip_of: &|_agent| Some(ip(1)),
        ..hosts(3)
    };
    let new_agent = Hosts {
        ip_of: &|_agent| Some(ip(2)),
        ..hosts(3)
    };

    assert_eq!(
        holders(&seats.follow(&list(2, &[2, 3]), &moved)),
        [None, Some(2), Some(3)]
    );
    assert_eq!(
        holders(&seats.follow(&list(2, &[9, 3]), &new_agent)),
        [None, Some(9), Some(3)]
    );
}

#[test]
fn added_seats_stay_in_place_when_another_voter_is_replaced() {
    let seats = change(&founded([1, 2, 3]), &[1, 2, 3, 9], 5);
    let seats = change(&seats, &[1, 2, 3, 9, 8], 5);
    let seats = change(&seats, &[1, 3, 9, 8], 5);

    let seats = change(&seats, &[1, 3, 9, 8, 7], 5);

    assert_eq!(holders(&seats), [1, 7, 3, 9, 8].map(Some));
}

#[test]
fn smaller_size_drops_the_last_seat_if_it_is_vacant() {
    let seats = change(&founded([1, 2, 3]), &[1, 2], 2);

    assert_eq!(holders(&seats), [Some(1), Some(2)]);
    assert_eq!(ordinals(&seats), [1, 2]);
}

#[test]
fn smaller_size_renumbers_no_seat() {
    let seats = change(&founded([1, 2, 3]), &[2, 3], 2);

    assert_eq!(holders(&seats), [None, Some(2), Some(3)]);
    assert_eq!(ordinals(&seats), [1, 2, 3]);
}

#[test]
fn list_of_an_earlier_release_keeps_the_founders_in_their_seats() {
    let seats = founded([7, 5, 6]).derive(&list(4, &[1, 2, 5]), &hosts(3));

    assert_eq!(holders(&seats), [Some(1), Some(5), Some(2)]);
    assert_eq!(ordinals(&seats), [4, 2, 5]);
    assert!(seats.creation.may_have_data);
}

/// One agent has seen 9 take the first seat. The other was upgraded later, and can only go by the ids.
#[test]
fn agent_that_has_missed_fewer_changes_has_the_better_seats() {
    let founded = founded([1, 2, 3]);
    let latest = list(4, &[3, 8, 9]);
    let informed = founded
        .derive(&list(2, &[2, 3, 9]), &hosts(3))
        .derive(&latest, &hosts(3));
    let uninformed = founded.derive(&latest, &hosts(3));

    for order in [[&informed, &uninformed], [&uninformed, &informed]] {
        let mut agent = Consensus::new(id(3), DurableState::initial(id(3), Voters::new()));
        agent.learn(&latest);
        for seats in order {
            agent.learn_seats(seats.clone());
        }

        assert_eq!(holders(agent.seats().unwrap()), [9, 8, 3].map(Some));
    }
}

#[test]
fn tag_has_the_vacant_seats_and_the_creator() {
    let mut seats = change(&founded([3, 1, 2]), &[2, 3], 3);
    seats.creation = Creation {
        creator: Some(id(1)),
        is_forced: true,
        may_have_data: true,
    };
    let list = list(1, &[2, 3]);
    let gone = id(1);

    let tag = encode_seats(&seats, &list);

    let expected = format!("3;3;0;0;{gone};fd;1/1/10.0.0.3,{gone}/2/10.0.0.1,0/3/10.0.0.2");
    assert_eq!(tag, expected);
    assert_eq!(decode_seats(&tag, &list), Some(seats));
}

#[test]
fn seats_that_do_not_match_their_list_are_invalid() {
    let list = list(1, &[1, 2]);
    let is_valid = |tag| decode_seats(tag, &list).is_some_and(|seats| seats.describes(&list));

    assert!(is_valid("2;2;0;0;;;0/1/,1/2/"));
    assert!(!is_valid("2;2;0;0;;;0/1/"), "a voter has no entry");
    assert!(!is_valid("2;3;0;0;;;0/1/,1/2/,1/3/"), "a voter has two");
    assert!(!is_valid("3;2;0;0;;;0/1/,1/2/"), "a seat has no entry");
    assert!(!is_valid("2;2;0;0;;;0/1/,7/2/"), "no such voter");
}

fn id(host: u8) -> NodeId {
    [host; 16].try_into().unwrap()
}

fn ip(host: u8) -> IpAddr {
    [10, 0, 0, host].into()
}

fn list(index: u64, voters: &[u8]) -> VoterList {
    let voters = voters.iter().copied().map(id).collect();
    VoterList { index, voters }
}

fn hosts(target_size: usize) -> Hosts<'static> {
    Hosts {
        target_size,
        ip_of: &|agent| Some(ip(agent.as_bytes()[0])),
        is_full: &|_agent| false,
        heir_of: &|_seat| None,
    }
}

fn founded(founders: [u8; 3]) -> Seats {
    Seats::initial(founders.into_iter().map(|host| (id(host), ip(host))))
}

fn filled(founders: [u8; 3]) -> Seats {
    let mut seats = founded(founders);
    for seat in &mut seats.entries {
        seat.copy_state = CopyState::Full;
    }
    seats
}

fn formers(seats: &Seats) -> Vec<Option<u32>> {
    seats.numbered().map(|(_, seat)| seat.former).collect()
}

#[track_caller]
fn change(seats: &Seats, voters: &[u8], target_size: usize) -> Seats {
    let list = list(seats.index + 1, voters);
    let next = seats.follow(&list, &hosts(target_size));

    assert!(next.describes(&list));
    next
}

/// Returns the holder of each seat, or `None` if it is vacant.
fn holders(seats: &Seats) -> Vec<Option<u8>> {
    let holder = |(_, seat): (u32, &Seat)| (!seat.is_vacant).then(|| seat.holder.as_bytes()[0]);
    seats.numbered().map(holder).collect()
}

fn ordinals(seats: &Seats) -> Vec<u32> {
    seats.numbered().map(|(_, seat)| seat.ordinal).collect()
}

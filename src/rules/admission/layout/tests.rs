//! Tests the timing of layout changes and the choice of voter. Their safety is model-checked.

use std::time::Instant;

use super::*;
use crate::admission::{
    ClusterObservation, Decider, Handover, ObservedHealth,
    fixture::{self, ETCD, id, mark_down, member, member_entry},
};

/// Polls once a second for up to 200 s. Returns the second in which a change became due, and the change.
fn next_due(
    (decider, now): &mut (Decider, Instant),
    observation: &ClusterObservation,
) -> Option<(u64, String)> {
    (0..200).find_map(|second| {
        *now += Duration::from_secs(1);
        let (_, plan) = fixture::next_repair(decider, observation, *now)?;
        (plan.due <= *now).then(|| (second, plan.candidate.change.to_string()))
    })
}

fn new_decider() -> (Decider, Instant) {
    (Decider::default(), fixture::start())
}

/// Returns a cluster whose agents all ask for three voters.
fn cluster(voters: usize, joiners: usize) -> ClusterObservation {
    let mut observation = fixture::look(ETCD, voters, joiners);
    observation.settings.voters = Some(3.try_into().unwrap());
    observation.facts.layout.leader = Some(id(0));
    observation.facts.layout.shrink_targets = (0..5).map(|server| (id(server), 3)).collect();
    observation
}

/// Returns voters in the given zones, one letter each.
fn cluster_in(zones: &str, leader: usize) -> ClusterObservation {
    let mut observation = cluster(zones.len(), 0);
    let layout = &mut observation.facts.layout;
    layout.leader = Some(id(leader));
    for (server, zone) in zones.chars().enumerate() {
        layout.zones.insert(id(server), zone.to_string());
    }
    observation
}

#[test]
fn scale_down_removes_the_last_name_in_the_most_crowded_zone() {
    let due = |observation: &_| next_due(&mut new_decider(), observation);
    let mut five = cluster(5, 0);
    assert_eq!(due(&five), Some((30, "remove e".to_owned())));
    assert_eq!(
        due(&cluster_in("xxyyz", 0)),
        Some((30, "remove d".to_owned()))
    );
    for (server, member) in five.list.members.values_mut().enumerate() {
        member.name = format!("node-{}", server + 7);
    }
    assert_eq!(due(&five), Some((30, "remove node-11".to_owned())));
}

#[test]
fn scale_down_waits_for_replication_and_needs_automatic_repair() {
    let [mut copying, mut never, mut keyless] = [(); 3].map(|()| cluster(5, 0));
    copying.facts.safeguards.replication_pending = Some("one stream".to_owned());
    never.settings.replace_failed = None;
    keyless.settings.has_group_key = false;

    for observation in [copying, never, keyless] {
        assert_eq!(next_due(&mut new_decider(), &observation), None);
    }
}

#[test]
fn move_between_zones_spares_the_leader_and_finishes_without_a_second_wait() {
    let mut decider = new_decider();
    let mut observation = cluster_in("xxyz", 1);
    observation
        .list
        .members
        .insert(member(3), member_entry(3, false, ObservedHealth::CaughtUp));
    assert_eq!(
        next_due(&mut decider, &observation),
        Some((30, "promote d to voter".to_owned()))
    );

    // The planner records the voter and the learner of that promotion in the history.
    let (_, promotion) = fixture::next_repair(&mut decider.0, &observation, decider.1).unwrap();
    let (voter, _) = promotion.candidate.removes.unwrap();
    let mut promoted = cluster_in("xxyz", 1);
    promoted.facts.handover = Some(Handover {
        voter: voter.id,
        learner: member(3),
    });
    assert_eq!(
        next_due(&mut decider, &promoted),
        Some((0, "remove a".to_owned()))
    );
}

#[test]
fn promotion_of_a_successor_is_not_taken_for_a_move_between_zones() {
    let (mut decider, now) = new_decider();
    let mut observation = cluster_in("xxyz", 1);
    observation
        .list
        .members
        .insert(member(3), member_entry(3, false, ObservedHealth::CaughtUp));
    let mut cause = |observation: &_| {
        let plan = fixture::next_repair(&mut decider, observation, now);
        plan.map(|(cause, plan)| (cause, plan.due > now))
    };
    assert_eq!(
        cause(&observation),
        Some((RepairCause::ZoneImbalance, true))
    );
    assert_eq!(
        cause(&cluster_in("xxyz", 1)),
        Some((RepairCause::ScaleDown, true))
    );
}

#[test]
fn departure_stops_waiting_for_a_successor_that_never_starts() {
    let (mut decider, start) = new_decider();
    let mut observation = cluster(3, 1);
    observation
        .list
        .members
        .insert(member(3), member_entry(3, false, ObservedHealth::Up));
    let mut waits = |observation: &_, seconds: std::ops::Range<u64>| {
        let at = |second| start + Duration::from_secs(second);
        seconds
            .filter(|second| {
                decider
                    .successor(&member(0), observation, at(*second))
                    .is_some()
            })
            .count()
    };
    assert_eq!(waits(&observation, 0..300), 300);
    mark_down(&mut observation, 3, false);
    assert_eq!(waits(&observation, 300..600), 119);
}

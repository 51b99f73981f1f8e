//! Tests the timing of layout changes and the choice of voter. Their safety is model-checked.

use std::time::Instant;

use super::*;
use crate::admission::{
    Admission, ClusterObservation, LayoutInputs, ObservedHealth, RepairInputs, Safeguards,
    fixture::{self, ETCD, id, mark_down, member, member_entry},
};

/// Polls once a second for up to 200 s. Returns the second in which a change became due, and the change.
fn next_due(
    (admission, now): &mut (Admission, Instant),
    observation: &ClusterObservation,
    safeguards: &Safeguards,
) -> Option<(u64, String)> {
    (0..200).find_map(|second| {
        *now += Duration::from_secs(1);
        let plan =
            admission.plan_repair(observation, safeguards, &RepairInputs::default(), *now)?;
        (plan.due <= *now).then(|| (second, plan.step.change.to_string()))
    })
}

/// Returns a policy for servers in the given zones, one letter each, whose agents all ask for three voters.
fn policy(zones: &str, leader: usize) -> (Admission, Instant) {
    let mut admission = Admission::default();
    admission.set_layout(LayoutInputs {
        zones: zones
            .chars()
            .enumerate()
            .map(|(server, zone)| (id(server), zone.to_string()))
            .collect(),
        leader: Some(id(leader)),
        shrink_targets: (0..5).map(|server| (id(server), 3)).collect(),
    });
    (admission, fixture::start())
}

fn cluster(voters: usize, joiners: usize) -> ClusterObservation {
    let mut observation = fixture::look(ETCD, voters, joiners);
    observation.settings.voters = Some(3.try_into().unwrap());
    observation
}

#[test]
fn scale_down_removes_the_last_name_in_the_most_crowded_zone() {
    let due = |zones, observation: &_| {
        next_due(&mut policy(zones, 0), observation, &Safeguards::default())
    };
    let mut five = cluster(5, 0);
    assert_eq!(due("", &five), Some((30, "remove e".to_owned())));
    assert_eq!(due("xxyyz", &five), Some((30, "remove d".to_owned())));
    for (server, member) in five.list.members.values_mut().enumerate() {
        member.name = format!("node-{}", server + 7);
    }
    assert_eq!(due("", &five), Some((30, "remove node-11".to_owned())));
}

#[test]
fn scale_down_waits_for_replication_and_needs_automatic_repair() {
    let pending = Safeguards {
        replication_pending: Some("one stream".to_owned()),
        ..Safeguards::default()
    };
    assert_eq!(next_due(&mut policy("", 0), &cluster(5, 0), &pending), None);
    let (mut never, mut keyless) = (cluster(5, 0), cluster(5, 0));
    (
        never.settings.replace_failed,
        keyless.settings.has_group_key,
    ) = (None, false);
    for observation in [never, keyless] {
        assert_eq!(
            next_due(&mut policy("", 0), &observation, &Safeguards::default()),
            None
        );
    }
}

#[test]
fn move_between_zones_spares_the_leader_and_finishes_without_a_second_wait() {
    let (mut policy, mut observation, safeguards) =
        (policy("xxyz", 1), cluster(4, 0), Safeguards::default());
    observation
        .list
        .members
        .insert(member(3), member_entry(3, false, ObservedHealth::CaughtUp));
    assert_eq!(
        next_due(&mut policy, &observation, &safeguards),
        Some((30, "promote d to voter".to_owned()))
    );
    assert_eq!(
        next_due(&mut policy, &cluster(4, 0), &safeguards),
        Some((0, "remove a".to_owned()))
    );
}

#[test]
fn promotion_of_a_successor_is_not_taken_for_a_move_between_zones() {
    let ((mut admission, now), mut observation) = (policy("xxyz", 1), cluster(4, 0));
    observation
        .list
        .members
        .insert(member(3), member_entry(3, false, ObservedHealth::CaughtUp));
    let mut cause = |observation: &_| {
        let plan = admission.plan_repair(
            observation,
            &Safeguards::default(),
            &RepairInputs::default(),
            now,
        );
        plan.map(|plan| (plan.cause, plan.due > now))
    };
    assert_eq!(
        cause(&observation),
        Some((RepairCause::ZoneImbalance, true))
    );
    assert_eq!(cause(&cluster(4, 0)), Some((RepairCause::ScaleDown, true)));
}

#[test]
fn departure_stops_waiting_for_a_successor_that_never_starts() {
    let (mut admission, start) = policy("", 0);
    let mut observation = cluster(3, 1);
    observation
        .list
        .members
        .insert(member(3), member_entry(3, false, ObservedHealth::Up));
    let mut waits = |observation: &_, seconds: std::ops::Range<u64>| {
        let at = |second| start + Duration::from_secs(second);
        seconds
            .filter(|second| {
                admission
                    .successor(&member(0), observation, at(*second))
                    .is_some()
            })
            .count()
    };
    assert_eq!(waits(&observation, 0..300), 300);
    mark_down(&mut observation, 3, false);
    assert_eq!(waits(&observation, 300..600), 119);
}

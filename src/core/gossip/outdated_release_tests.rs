//! Tests the refusal of agents of a release before the last.

use std::time::{Duration, Instant};

use super::{
    Gossip,
    inter_component_action::Dissemination,
    tests::{exchange_all, machine, start},
};
use crate::protocol_checks::PeerProtocolMismatch::{self, Newer, Older};

fn agent_of(version: &'static str, now: Instant) -> Gossip {
    let mut agent = machine(2, now);
    agent.claim_version(version);
    agent
}

fn mismatches(agent: &mut Gossip, now: Instant) -> Vec<PeerProtocolMismatch> {
    agent
        .check_protocols(&[], now)
        .incompatible
        .into_values()
        .collect()
}

#[test]
fn only_the_last_release_and_later_ones_join() {
    for (version, joins) in [
        ("0.2.0", false),
        ("0.8.0", false),
        ("0.9.0", false),
        ("0.10.0", true),
        ("0.11.0-rc.1", true),
        ("1.0.0", true),
    ] {
        let now = start();
        let mut local = machine(1, now);
        let mut peer = agent_of(version, now);

        local.set_seeds([peer.me().addr()], now);
        exchange_all(&mut local, &mut peer, now);

        assert_eq!(local.member(peer.me().id).is_some(), joins, "{version}");
        let expected = if joins { vec![] } else { vec![Older] };
        assert_eq!(mismatches(&mut local, now), expected, "{version}");
    }
}

#[test]
fn outdated_caller_is_told_to_upgrade_and_learns_no_member() {
    let now = start();
    let mut local = machine(1, now);
    let mut caller = agent_of("0.9.0", now);

    caller.set_seeds([local.me().addr()], now);
    exchange_all(&mut caller, &mut local, now);

    assert!(mismatches(&mut caller, now).contains(&Newer));
    assert_eq!(mismatches(&mut local, now), [Older]);
    assert!(caller.member(local.me().id).is_none());
    assert!(local.member(caller.me().id).is_none());
}

#[test]
fn outdated_caller_that_is_no_seed_is_forgotten_after_a_minute() {
    let now = start();
    let mut local = machine(1, now);
    let mut caller = agent_of("0.9.0", now);
    caller.set_seeds([local.me().addr()], now);
    exchange_all(&mut caller, &mut local, now);

    for (seconds, expected) in [(55, vec![Older]), (65, vec![])] {
        let end = now + Duration::from_secs(seconds);
        while let Some(due) = local.poll_timeout().filter(|due| *due < end) {
            local.handle_timeout(due);
        }

        assert_eq!(mismatches(&mut local, end), expected, "after {seconds} s");
    }
}

#[test]
fn outdated_seed_gets_no_second_state_and_joins_once_it_is_upgraded() {
    let now = start();
    let mut local = machine(1, now);
    let mut seed = agent_of("0.9.0", now);
    let addr = seed.me().addr();
    local.set_seeds([addr], now);
    exchange_all(&mut local, &mut seed, now);

    let mut restarted = agent_of("0.9.0", now);
    local.join(vec![addr], now);
    exchange_all(&mut local, &mut restarted, now);
    assert!(restarted.member(local.me().id).is_none());
    assert_eq!(mismatches(&mut local, now), [Older]);

    let mut upgraded = agent_of("0.10.0", now);
    local.join(vec![addr], now);
    exchange_all(&mut local, &mut upgraded, now);
    assert!(local.member(upgraded.me().id).is_some());
    assert_eq!(mismatches(&mut local, now), []);
}

/// An agent of the last release accepts the outdated one, and passes its entry on.
#[test]
fn relayed_outdated_member_is_not_listed_and_gets_no_message_through() {
    let now = start();
    let mut local = machine(1, now);
    let mut outdated = agent_of("0.9.0", now);
    let id = outdated.me().id;

    let mut relay = machine(3, now);
    relay
        .parts
        .merge_state(outdated.parts.shared_state(), Dissemination::LocalOnly, now);
    relay.parts.dispatch(now);
    local
        .parts
        .merge_state(relay.parts.shared_state(), Dissemination::LocalOnly, now);
    local.parts.dispatch(now);
    assert!(local.parts.members.is_active(&id));

    assert!(!local.membership().members.contains_key(&id));
    assert_eq!(mismatches(&mut local, now), [Older]);

    outdated.set_seeds([local.me().addr()], now);
    exchange_all(&mut outdated, &mut local, now);
    assert!(mismatches(&mut outdated, now).contains(&Newer));
    assert_eq!(local.last_heard(id), None);
}

//! Tests of `Wire`: key selection per peer, limits on per-peer state, and detection of encrypted packets.

use zeroize::Zeroizing;

use super::{packet_id::BOOT_ID_LEN, replay_window::MAX_SENDERS, *};

const NEW_KEY: u8 = 1;
const OLD_KEY: u8 = 2;
const SPARE_KEY: u8 = 3;

// The boot ids of two processes.
const LOCAL: u8 = 1;
const PEER: u8 = 2;

fn key(number: u8) -> Key {
    Key::new(Zeroizing::new([number; Key::LEN]))
}

fn keyring(numbers: &[u8]) -> Keyring {
    let lines: Vec<_> = numbers
        .iter()
        .map(|number| key(*number).to_text().to_string())
        .collect();
    Keyring::parse(&lines.join("\n")).unwrap()
}

/// Returns a `Wire` with these keys, the first of which is the primary key.
fn wire(boot: u8, keys: &[u8]) -> Wire {
    let encryption = Encryption {
        keyring: keyring(keys),
        boot: [boot; BOOT_ID_LEN],
    };
    Wire::new("chronik".parse().unwrap(), Some(encryption))
}

fn addr(number: u32) -> SocketAddr {
    (std::net::Ipv4Addr::from_bits(number), 7946).into()
}

fn ids(numbers: &[u8]) -> Vec<KeyId> {
    numbers.iter().map(|number| key(*number).id()).collect()
}

fn receive_packet_with_key(local: &mut Wire, from: SocketAddr, key_number: u8) {
    let packet = wire(PEER, &[key_number]).seal(addr(9), Kind::Swim, b"hello");
    let origin = local.open(&packet).unwrap().origin;
    local.record_key(from, origin);
}

/// Returns the keys to try for `peer`, the most likely first.
fn keys_by_preference(local: &Wire, peer: SocketAddr) -> Vec<KeyId> {
    local.keys_for(peer).into_iter().rev().collect()
}

/// The first key of a keyring is its primary key.
#[test]
fn only_the_peer_that_missed_a_rotation_is_answered_with_the_old_key() {
    let mut local = wire(LOCAL, &[NEW_KEY, OLD_KEY]);
    let lagging = wire(PEER, &[OLD_KEY]);
    let lagging_addr = addr(1);
    let other_addr = addr(2);
    assert_eq!(
        keys_by_preference(&local, lagging_addr),
        ids(&[NEW_KEY, OLD_KEY])
    );

    receive_packet_with_key(&mut local, lagging_addr, OLD_KEY);
    let to_lagging = local.seal(lagging_addr, Kind::Swim, b"answer");
    let to_other = local.seal(other_addr, Kind::Swim, b"answer");

    assert_eq!(lagging.open(&to_lagging).unwrap().payload, &b"answer"[..]);
    assert!(lagging.open(&to_other).is_err(), "it needs the new key");
}

#[test]
fn key_that_a_peer_used_last_is_preferred() {
    let mut local = wire(LOCAL, &[NEW_KEY, OLD_KEY]);
    let peer = addr(1);
    receive_packet_with_key(&mut local, peer, OLD_KEY);
    assert_eq!(keys_by_preference(&local, peer), ids(&[OLD_KEY, NEW_KEY]));

    receive_packet_with_key(&mut local, peer, NEW_KEY);

    assert_eq!(keys_by_preference(&local, peer), ids(&[NEW_KEY, OLD_KEY]));
}

/// The first key of a keyring is its primary key. A peer's key is remembered only while it differs from that.
#[test]
fn key_of_a_peer_is_forgotten_when_it_becomes_the_primary_key() {
    let mut local = wire(LOCAL, &[NEW_KEY, OLD_KEY]);
    let peer = addr(1);
    receive_packet_with_key(&mut local, peer, OLD_KEY);
    assert_eq!(keys_by_preference(&local, peer), ids(&[OLD_KEY, NEW_KEY]));

    local.set_keyring(keyring(&[OLD_KEY, NEW_KEY]));

    // After another change of the primary key, the peer gets that key like any other.
    local.set_keyring(keyring(&[NEW_KEY, OLD_KEY]));
    assert_eq!(keys_by_preference(&local, peer), ids(&[NEW_KEY, OLD_KEY]));
}

#[test]
fn key_of_a_peer_stays_preferred_until_it_leaves_the_keyring() {
    let mut local = wire(LOCAL, &[NEW_KEY, OLD_KEY]);
    let peer = addr(1);
    receive_packet_with_key(&mut local, peer, OLD_KEY);
    assert_eq!(keys_by_preference(&local, peer), ids(&[OLD_KEY, NEW_KEY]));

    local.set_keyring(keyring(&[NEW_KEY, OLD_KEY, SPARE_KEY]));
    assert_eq!(
        keys_by_preference(&local, peer),
        ids(&[OLD_KEY, NEW_KEY, SPARE_KEY])
    );

    local.set_keyring(keyring(&[NEW_KEY, SPARE_KEY]));
    assert_eq!(keys_by_preference(&local, peer), ids(&[NEW_KEY, SPARE_KEY]));
}

#[test]
fn per_peer_state_is_limited_and_evicts_lowest_address() {
    let mut local = wire(LOCAL, &[NEW_KEY, OLD_KEY]);
    let mut peer = wire(PEER, &[OLD_KEY]);
    let packet = peer.seal(addr(0), Kind::Reply, b"");
    let origin = local.open(&packet).unwrap().origin;

    // Each response stores a freshness proof and the peer's key. One address more than the limit responds.
    let max = u32::try_from(MAX_SENDERS).unwrap();
    for number in 1..=max + 1 {
        local.record_response(addr(number), origin);
    }
    assert_eq!(local.proofs.len(), MAX_SENDERS);
    assert_eq!(local.other_keys.len(), MAX_SENDERS);

    let lowest = addr(1);
    assert!(!local.proofs.contains_key(&lowest));

    // Another response from a known address evicts nothing.
    let known = addr(9);
    let next_lowest = addr(2);
    local.record_response(known, origin);
    assert!(local.proofs.contains_key(&next_lowest));
}

#[test]
fn agent_without_key_recognises_encrypted_packet() {
    let name: ClusterName = "chronik".parse().unwrap();
    let no_encryption = None;
    let plain = Wire::new(name, no_encryption);

    let sealed = wire(PEER, &[NEW_KEY]).seal(addr(1), Kind::Swim, b"");

    assert_eq!(plain.open(&sealed).unwrap_err(), WireError::Encrypted);
}

#[test]
fn plain_overhead_is_length_of_empty_packet() {
    let name: ClusterName = "chronik".parse().unwrap();
    let plain = Wire::new(name.clone(), None);

    assert_eq!(plain.plain_overhead(), seal(&name, Kind::Swim, b"").len());
}

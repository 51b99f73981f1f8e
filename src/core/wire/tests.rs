//! Tests of `Wire`: key selection per peer, limits on per-peer state, and detection of encrypted packets.

use zeroize::Zeroizing;

use super::{packet_id::BOOT_ID_LEN, replay_window::MAX_SENDERS, *};

const NEW_KEY: u8 = 1;
const OLD_KEY: u8 = 2;
const SPARE_KEY: u8 = 3;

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

/// A keyring lists its primary key first. `keys_for` lists the keys to try for an address, the most likely last.
#[test]
fn peer_that_missed_rotation_is_answered_with_its_key_while_installed() {
    let mut rotated = wire(1, &[NEW_KEY, OLD_KEY]);
    let mut lagging = wire(2, &[OLD_KEY]);
    let lagging_addr = addr(1);
    let other_addr = addr(2);
    assert_eq!(
        rotated.keys_for(lagging_addr),
        ids(&[OLD_KEY, NEW_KEY]),
        "the most likely key comes last"
    );

    // The lagging peer sends with the old key. It is answered with that key, but other addresses are not.
    let packet = lagging.seal(addr(9), Kind::Swim, b"old");
    let old_key_origin = rotated.open(&packet).unwrap().origin;
    rotated.record_key(lagging_addr, old_key_origin);
    assert_eq!(rotated.keys_for(lagging_addr), ids(&[NEW_KEY, OLD_KEY]));
    let answer = rotated.seal(lagging_addr, Kind::Swim, b"new");
    assert_eq!(lagging.open(&answer).unwrap().payload, &b"new"[..]);
    assert!(
        lagging
            .open(&rotated.seal(other_addr, Kind::Swim, b"new"))
            .is_err()
    );

    // A packet with the new key arrives from the peer's address.
    let own = rotated.seal(other_addr, Kind::Swim, b"x");
    let own = rotated.open(&own).unwrap().origin;
    rotated.record_key(lagging_addr, own);
    assert_eq!(
        rotated.keys_for(lagging_addr),
        ids(&[OLD_KEY, NEW_KEY]),
        "the peer now uses the primary key"
    );

    // The peer uses the old key again. This node then makes that key its primary, and switches back.
    rotated.record_key(lagging_addr, old_key_origin);
    rotated.set_keyring(keyring(&[OLD_KEY, NEW_KEY]));
    rotated.set_keyring(keyring(&[NEW_KEY, OLD_KEY]));
    assert_eq!(
        rotated.keys_for(lagging_addr),
        ids(&[OLD_KEY, NEW_KEY]),
        "the peer's key was forgotten when it became the primary key"
    );

    // The peer uses the old key once more. That is remembered across keyring changes until the key is removed.
    rotated.record_key(lagging_addr, old_key_origin);
    rotated.set_keyring(keyring(&[NEW_KEY, OLD_KEY, SPARE_KEY]));
    assert_eq!(
        rotated.keys_for(lagging_addr),
        ids(&[SPARE_KEY, NEW_KEY, OLD_KEY]),
        "the peer's key is still remembered"
    );

    rotated.set_keyring(keyring(&[NEW_KEY, SPARE_KEY]));
    assert_eq!(
        rotated.keys_for(lagging_addr),
        ids(&[SPARE_KEY, NEW_KEY]),
        "the peer's key was removed"
    );
}

#[test]
fn per_peer_state_is_limited_and_evicts_lowest_address() {
    let mut local = wire(1, &[NEW_KEY, OLD_KEY]);
    let mut peer = wire(2, &[OLD_KEY]);
    let packet = peer.seal(addr(0), Kind::Reply, b"");
    let origin = local.open(&packet).unwrap().origin;

    // Each response stores a freshness proof and the peer's key. One address more than the limit responds.
    let max = u32::try_from(MAX_SENDERS).unwrap();
    for number in 1..=max + 1 {
        local.record_response(addr(number), origin);
    }
    assert_eq!(local.proofs.len(), MAX_SENDERS);
    assert_eq!(local.other_keys.len(), MAX_SENDERS);

    local.record_response(addr(9), origin);
    assert!(
        local.proofs.contains_key(&addr(2)),
        "updating a known address evicts nothing"
    );
    assert!(
        !local.proofs.contains_key(&addr(1)),
        "the lowest address was evicted"
    );
}

#[test]
fn agent_without_key_recognises_encrypted_packet() {
    let name: ClusterName = "chronik".parse().unwrap();
    let no_encryption = None;
    let plain = Wire::new(name, no_encryption);

    // Another agent encrypts a packet with key 1.
    let sealed = wire(1, &[1]).seal(addr(1), Kind::Swim, b"");

    assert_eq!(plain.open(&sealed).unwrap_err(), WireError::Encrypted);
}

#[test]
fn plain_overhead_is_length_of_empty_packet() {
    let name: ClusterName = "chronik".parse().unwrap();
    let plain = Wire::new(name.clone(), None);

    assert_eq!(plain.plain_overhead(), seal(&name, Kind::Swim, b"").len());
}

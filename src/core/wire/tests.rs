//! Tests of `Wire`: key selection per peer, limits on per-peer state, and detection of encrypted packets.

use zeroize::Zeroizing;

use super::{packet_id::BOOT_ID_LEN, replay_window::MAX_SENDERS, *};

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

#[test]
fn peer_that_missed_rotation_is_answered_with_its_key_while_installed() {
    let (mut new, mut old) = (wire(1, &[1, 2]), wire(2, &[2]));
    assert_eq!(
        new.keys_for(addr(1)),
        ids(&[2, 1]),
        "the most likely key comes last"
    );
    let packet = old.seal(addr(9), Kind::Swim, b"old");
    let origin = new.open(&packet).unwrap().origin;
    new.record_key(addr(1), origin);
    assert_eq!(new.keys_for(addr(1)), ids(&[1, 2]));
    let answer = new.seal(addr(1), Kind::Swim, b"new");
    assert_eq!(old.open(&answer).unwrap().payload, &b"new"[..]);
    assert!(old.open(&new.seal(addr(2), Kind::Swim, b"new")).is_err());
    let own = new.seal(addr(2), Kind::Swim, b"x");
    let own = new.open(&own).unwrap().origin;
    new.record_key(addr(1), own);
    assert_eq!(
        new.keys_for(addr(1)),
        ids(&[2, 1]),
        "the peer now uses the primary key"
    );
    new.record_key(addr(1), origin);
    new.set_keyring(keyring(&[2, 1]));
    new.set_keyring(keyring(&[1, 2]));
    assert_eq!(
        new.keys_for(addr(1)),
        ids(&[2, 1]),
        "the peer's key was forgotten when it became the primary key"
    );
    new.record_key(addr(1), origin);
    new.set_keyring(keyring(&[1, 2, 3]));
    assert_eq!(
        new.keys_for(addr(1)),
        ids(&[3, 1, 2]),
        "the peer's key is still remembered"
    );
    new.set_keyring(keyring(&[1, 3]));
    assert_eq!(
        new.keys_for(addr(1)),
        ids(&[3, 1]),
        "the peer's key was removed"
    );
}

#[test]
fn per_peer_state_is_limited_and_evicts_lowest_address() {
    let (mut a, mut b) = (wire(1, &[1, 2]), wire(2, &[2]));
    let packet = b.seal(addr(0), Kind::Reply, b"");
    let origin = a.open(&packet).unwrap().origin;
    let max = u32::try_from(MAX_SENDERS).unwrap();
    (1..=max + 1).for_each(|number| a.record_response(addr(number), origin));
    assert_eq!(
        (a.proofs.len(), a.other_keys.len()),
        (MAX_SENDERS, MAX_SENDERS)
    );
    a.record_response(addr(9), origin);
    assert!(
        a.proofs.contains_key(&addr(2)) && !a.proofs.contains_key(&addr(1)),
        "updating a known address evicts nothing"
    );
}

#[test]
fn agent_without_key_recognises_encrypted_packet() {
    let name: ClusterName = "chronik".parse().unwrap();
    let plain = Wire::new(name.clone(), None);
    let sealed = wire(1, &[1]).seal(addr(1), Kind::Swim, b"");
    assert_eq!(plain.open(&sealed).unwrap_err(), WireError::Encrypted);
    assert_eq!(plain.plain_overhead(), seal(&name, Kind::Swim, b"").len());
}

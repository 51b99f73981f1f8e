//! Fuzz target for the encrypted envelope.

use zeroize::Zeroizing;

use super::{Encryption, Freshness, Key, Keyring, Kind, ReplayCheck, Wire, packet_id::BOOT_ID_LEN};
use crate::node::ClusterName;

fn wire(boot: u8, key: u8) -> Wire {
    let cluster: ClusterName = "chronik".parse().expect("the name is valid");
    let keyring = Keyring::single(Key::new(Zeroizing::new([key; Key::LEN])));
    Wire::new(
        cluster,
        Some(Encryption {
            keyring,
            boot: [boot; BOOT_ID_LEN],
        }),
    )
}

/// Checks that arbitrary bytes never decrypt, and that an encrypted packet decrypts only with the right key, is
/// accepted only once, and is rejected if any byte changes. Also runs the freshness challenge with an arbitrary request
/// payload.
pub(crate) fn sealed(data: &[u8]) {
    let (mut a, mut b, other_key) = (wire(1, 1), wire(2, 1), wire(3, 2));
    let addr = ([127, 0, 0, 1], 7946).into();
    assert!(
        b.open(data).is_err(),
        "arbitrary bytes were accepted as an encrypted packet"
    );
    let (choice, payload) = data.split_first().unwrap_or((&0, &[]));
    let kind = Kind::ALL[usize::from(*choice) % Kind::ALL.len()];
    let packet = a.seal(addr, kind, payload);
    let opened = b
        .open(&packet)
        .expect("the packet was encrypted for this cluster");
    assert_eq!((opened.kind, &*opened.payload), (kind, payload));
    assert!(
        matches!(b.admit_request(&opened), ReplayCheck::PossibleReplay),
        "a request without a freshness proof was accepted"
    );
    assert_eq!(b.check_and_mark(opened.origin), Freshness::UnknownSender);
    b.admit(opened.origin);
    assert_eq!(b.check_and_mark(opened.origin), Freshness::Replayed);
    assert!(
        other_key.open(&packet).is_err(),
        "the packet was decrypted with another key"
    );
    let mut changed = packet.to_vec();
    let at = payload.iter().fold(0_usize, |at, byte| {
        at.wrapping_mul(31).wrapping_add(usize::from(*byte))
    }) % changed.len();
    changed[at] ^= choice.wrapping_add(1).max(1);
    assert!(
        b.open(&changed).is_err(),
        "a change to byte {at} was not detected"
    );
    let (request, asked) = a.seal_request(addr, None, payload);
    let opened = b
        .open(&request)
        .expect("the packet was encrypted for this cluster");
    let challenge = b.seal_reply(Kind::Challenge, &[], opened.origin);
    let mut copy = challenge.to_vec();
    let opened = a
        .open_in_place(&mut copy, asked)
        .expect("the challenge is bound to the request");
    a.record_response(addr, opened.origin);
    let (request, _) = a.seal_request(addr, None, payload);
    let opened = b
        .open(&request)
        .expect("the packet was encrypted for this cluster");
    let admitted = b.admit_request(&opened);
    assert!(
        matches!(admitted, ReplayCheck::Fresh(asked) if asked == payload),
        "a request with a valid freshness proof was rejected"
    );
}

//! Fuzz target for the encrypted envelope.

use zeroize::Zeroizing;

use super::{Encryption, Freshness, Key, Keyring, Kind, ReplayCheck, Wire, packet_id::BOOT_ID_LEN};
use crate::node::ClusterName;

fn wire(boot: u8, key: u8) -> Wire {
    let cluster: ClusterName = "chronik".parse().expect("it is a name");
    let keyring = Keyring::single(Key::new(Zeroizing::new([key; Key::LEN])));
    Wire::new(cluster, Some(Encryption { keyring, boot: [boot; BOOT_ID_LEN] }))
}

/// Checks that arbitrary bytes never decrypt, and that an encrypted packet decrypts only with the right key, is
/// accepted only once, and is rejected if any byte changes. Also runs the freshness challenge with an arbitrary request
/// payload.
pub(crate) fn sealed(data: &[u8]) {
    let (mut a, mut b, stranger) = (wire(1, 1), wire(2, 1), wire(3, 2));
    let addr = ([127, 0, 0, 1], 7946).into();
    assert!(b.open(data).is_err(), "a packet opens that nobody sealed");
    let (choice, payload) = data.split_first().unwrap_or((&0, &[]));
    let kind = Kind::ALL[usize::from(*choice) % Kind::ALL.len()];
    let packet = a.seal(addr, kind, payload);
    let opened = b.open(&packet).expect("it was sealed for this cluster");
    assert_eq!((opened.kind, &*opened.payload), (kind, payload));
    assert!(
        matches!(b.admit_request(&opened), ReplayCheck::PossibleReplay),
        "a request counts that proves nothing"
    );
    assert_eq!(b.check_and_mark(opened.origin), Freshness::UnknownSender);
    b.admit(opened.origin);
    assert_eq!(b.check_and_mark(opened.origin), Freshness::Replayed);
    assert!(stranger.open(&packet).is_err(), "it opens under another key");
    let mut changed = packet.to_vec();
    let at = payload.iter().fold(0_usize, |at, byte| at.wrapping_mul(31).wrapping_add(usize::from(*byte)))
        % changed.len();
    changed[at] ^= choice.wrapping_add(1).max(1);
    assert!(b.open(&changed).is_err(), "byte {at} may be another one");
    let (request, asked) = a.seal_request(addr, None, payload);
    let opened = b.open(&request).expect("it was sealed for this cluster");
    let challenge = b.seal_reply(Kind::Challenge, &[], opened.origin);
    let mut copy = challenge.to_vec();
    let opened = a.open_in_place(&mut copy, asked).expect("it answers that request");
    a.record_response(addr, opened.origin);
    let (request, _) = a.seal_request(addr, None, payload);
    let opened = b.open(&request).expect("it was sealed for this cluster");
    let admitted = b.admit_request(&opened);
    assert!(
        matches!(admitted, ReplayCheck::Fresh(asked) if asked == payload),
        "a request with its proof does not count"
    );
}

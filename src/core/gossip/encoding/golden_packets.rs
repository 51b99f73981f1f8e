//! Recorded packets of protocol 2, which every later version must still decode.

use std::{assert_matches, collections::BTreeMap, net::SocketAddr, sync::Arc};

use data_encoding::BASE64;
use zeroize::Zeroizing;

use super::{
    cbor,
    packet::SwimPacket,
    tcp_messages::{EncodedState, Reply, Request},
};
use crate::{
    bootstrap::{Body, Message},
    gossip::{
        Gossip, Record, Settings, Timing,
        fixture::{cluster, peer, start},
        identity::peer::get_generation,
        leave,
        swim::codec,
    },
    membership::Metadata,
    node::{Epoch, Role},
    signing::fixture::key,
    wire::{self, Encryption, Key, Keyring, Kind, Wire},
};

const PROTOCOL_2: &str = include_str!("golden_packets/protocol-2.txt");
/// Length of the packet id with which an encrypted request begins.
const FRESHNESS_PROOF: usize = 22;
/// The address of the agent that sent most of the packets.
const SENDER: &str = "127.0.0.1:7946";
const NO_ENCRYPTION: Option<Encryption> = None;

fn packets(file: &str) -> BTreeMap<&str, Vec<u8>> {
    let lines = file
        .lines()
        .filter(|line| !line.starts_with('#'))
        .map(|line| line.split_once(' ').unwrap());
    lines
        .map(|(name, text)| (name, BASE64.decode(text.as_bytes()).unwrap()))
        .collect()
}

fn encryption() -> Encryption {
    Encryption {
        keyring: Keyring::single(Key::new(Zeroizing::new([1; Key::LEN]))),
        boot: [1; 16],
    }
}

/// The kind and payload of a recorded packet. An encrypted request is returned without its freshness proof.
fn open_recorded(file: &str, name: &str) -> (Kind, Vec<u8>) {
    let mut packet = packets(file).remove(name).unwrap();
    let is_sealed = !name.starts_with("plain");
    let wire = Wire::new(cluster(), is_sealed.then(encryption));
    assert!(wire.gate().admits(&packet, packet.len(), None), "{name}");
    let opened = wire.open_in_place(&mut packet, None).unwrap();
    let proof = if is_sealed && opened.kind == Kind::Request {
        FRESHNESS_PROOF
    } else {
        0
    };
    (opened.kind, opened.payload[proof..].to_vec())
}

fn agent(encryption: Option<Encryption>) -> Gossip {
    let settings = Settings {
        cluster: cluster(),
        timing: Timing::LAN,
        key: key(1),
        addr: peer(1).addr(),
        epoch: Epoch(1),
        former: None,
        metadata: Metadata::placeholder(peer(1).id),
        cached: vec![],
        encryption,
        read_record: Record::read,
        seed: 1,
    };
    Gossip::new(settings, start()).unwrap()
}

/// The verified record of a state's sender.
fn sender_of(state: EncodedState) -> Arc<Record> {
    let state = agent(NO_ENCRYPTION).parts.decode_state(state).unwrap();
    state
        .records
        .into_iter()
        .find(|record| record.owner() == state.sender.id)
        .unwrap()
}

/// The packets were recorded from server `n1`. Their second byte is the envelope's version.
#[test]
fn states_of_protocol_2_decode_in_each_envelope() {
    for (name, envelope, tags) in [
        ("plain-exchange", 1, 1),
        ("sealed-exchange", 2, 1),
        ("long-exchange", 3, 17),
    ] {
        assert_eq!(packets(PROTOCOL_2)[name][1], envelope, "{name}");

        let (kind, payload) = open_recorded(PROTOCOL_2, name);
        assert_eq!(kind, Kind::Request, "{name}");

        let Request::Exchange(state) = cbor::read(&payload).unwrap() else {
            panic!("{name}")
        };
        let record = sender_of(state);
        let metadata = record.metadata();
        assert_eq!(metadata.name.as_str(), "n1", "{name}");
        assert_eq!(metadata.role, Role::Server, "{name}");
        assert_eq!(metadata.tags.len(), tags, "{name}");
        assert_eq!(
            metadata.endpoints.values().collect::<Vec<_>>(),
            ["127.0.0.1:2380"],
            "{name}"
        );
        assert_eq!(record.agent_version(), None, "{name}");
    }
}

#[test]
fn replies_of_protocol_2_decode() {
    let reply = |name| cbor::read::<Reply>(&open_recorded(PROTOCOL_2, name).1).unwrap();

    assert_matches!(reply("plain-taken-reply"), Reply::Ack);

    // The recorded agent expected two servers.
    let Reply::State(state) = reply("plain-state-reply") else {
        panic!("not a state")
    };
    assert_eq!(sender_of(state).metadata().expect, 2.try_into().ok());
}

#[test]
fn bootstrap_messages_of_protocol_2_decode() {
    let body = |number| {
        let (_, payload) = open_recorded(PROTOCOL_2, &format!("plain-bootstrap-{number}"));
        let Request::Bootstrap(_, message) = cbor::read(&payload).unwrap() else {
            panic!("{number}")
        };
        cbor::read::<Message>(&message).unwrap().body
    };

    let bodies = [1, 2, 3, 4, 5, 6, 7].map(body);

    use Body::*;
    let is_expected = matches!(
        bodies,
        [
            Prepare(_),
            Promise(_),
            Accept(_),
            Accepted(_),
            Known(_),
            Ask(_),
            Answer(_)
        ]
    );
    assert!(is_expected, "{bodies:?}");
}

/// The leave message was recorded both `plain` and encrypted (`sealed`).
#[test]
fn leave_message_of_protocol_2_decodes_with_valid_signature() {
    for envelope in ["plain", "sealed"] {
        let (kind, payload) = open_recorded(PROTOCOL_2, &format!("{envelope}-goodbye"));
        let (leaver, signature) = leave::read(&payload).unwrap();
        assert_eq!(kind, Kind::Goodbye, "{envelope}");
        assert!(
            agent(NO_ENCRYPTION)
                .parts
                .swim
                .verifier()
                .verify_leave(leaver, signature)
                .is_some(),
            "the {envelope} signature is valid"
        );
    }
}

/// The message was recorded from an agent at `SENDER`, both `plain` and encrypted (`sealed`).
#[test]
fn swim_message_of_protocol_2_decodes() {
    for envelope in ["plain", "sealed"] {
        // Decoding needs the receiver's identity, which its recorded leave message supplies.
        let (_, leave_message) = open_recorded(PROTOCOL_2, &format!("{envelope}-goodbye"));
        let (receiver, _) = leave::read(&leave_message).unwrap();

        let (kind, payload) = open_recorded(PROTOCOL_2, &format!("{envelope}-swim"));
        let message = codec::restore(&payload, &receiver).unwrap();
        let header = SwimPacket::open(&message).unwrap().unwrap().header;
        assert_eq!(kind, Kind::Swim, "{envelope}");
        assert_eq!(
            header.src.addr(),
            SENDER.parse::<SocketAddr>().unwrap(),
            "{envelope}"
        );
        assert_eq!(header.dst, receiver, "{envelope}");
        let sender_at_start_of_payload = get_generation(&mut &payload[..]).unwrap();
        assert_eq!(sender_at_start_of_payload, header.src, "{envelope}");
    }
}

#[test]
fn requests_of_other_versions_get_the_documented_response() {
    let ask = |mut agent: Gossip, request: &[u8]| {
        agent.handle_request(peer(2).addr(), &mut request.to_vec(), start())
    };
    let request = |payload: &[u8]| wire::seal(&cluster(), Kind::Request, payload);

    // The CBOR reply `[8, [2, 2]]` says that only protocol versions 2 to 2 are supported.
    let unsupported = Some(wire::seal(&cluster(), Kind::Reply, b"\x82\x08\x82\x02\x02"));

    // These are the CBOR request `[99, []]` and a packet with envelope version 9.
    let unknown_request = request(b"\x82\x18\x63\x80");
    let unknown_envelope = b"\xc7\x09\x03\x00";

    assert_eq!(
        ask(agent(NO_ENCRYPTION), &unknown_request),
        unsupported,
        "request 99"
    );
    assert_eq!(
        ask(agent(NO_ENCRYPTION), unknown_envelope),
        unsupported,
        "envelope 9"
    );
    assert_eq!(
        ask(agent(Some(encryption())), unknown_envelope),
        None,
        "the sender is not authenticated"
    );

    // The last release sends this unsigned bootstrap message, and refuses a peer that acknowledges it.
    let unsigned = request(b"\x82\x02\x82\x50protocol probe 1\x40");
    assert_eq!(ask(agent(NO_ENCRYPTION), &unsigned), None);
}

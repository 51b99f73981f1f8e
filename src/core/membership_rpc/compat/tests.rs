//! Tests both directions of an exchange with an agent that knows only the texts.

use minicbor::{Decode, Encode};

use super::*;
use crate::membership_rpc::message::MembershipRpcMessage;

const REQUEST_ID: u64 = 7;
const TICKET: Option<u64> = Some(9);

/// The messages as 0.10.0 encodes them: the removal of `c` with and without consent, and two reasons to wait.
const PLAIN_REQUEST: &[u8] = b"\x82\x03\x81\xa4\x00\x07\x01\x01\x02\x61c\x03\x09";
const CONSENTING_REQUEST: &[u8] =
    b"\x82\x03\x81\xa4\x00\x07\x01\x01\x02\x74c --i-will-lose-data\x03\x09";
const BUSY_RESPONSE: &[u8] = b"\x82\x04\x81\xa3\x00\x07\x01\x03\x02\x64busy";
const NOT_LEADER_RESPONSE: &[u8] =
    b"\x82\x04\x81\xa3\x00\x07\x01\x03\x02\x78\x22the server is no longer the leader";

#[test]
fn consent_is_read_from_the_name_if_the_field_is_absent() {
    for (bytes, accepts_data_loss) in [(PLAIN_REQUEST, false), (CONSENTING_REQUEST, true)] {
        let request = decode_request(bytes);

        assert_eq!(request.accepts_data_loss, None);
        assert_eq!(request.target(), target(accepts_data_loss));
    }
}

#[test]
fn leadership_is_read_from_the_text_if_the_field_is_absent() {
    for (bytes, is_from_leader) in [(BUSY_RESPONSE, true), (NOT_LEADER_RESPONSE, false)] {
        let response = decode_response(bytes);

        assert_eq!(response.is_not_leader, None);
        assert_eq!(response.is_from_leader(), is_from_leader);
    }
}

#[test]
fn agent_that_skips_the_field_reads_the_same_request() {
    for (accepts_data_loss, expected) in [(false, PLAIN_REQUEST), (true, CONSENTING_REQUEST)] {
        let sent =
            MembershipRpcMessage::ChangeRequest(removal(target(accepts_data_loss))).to_bytes();

        assert_eq!(sent, with_field(expected, 4, accepts_data_loss));
        assert_eq!(without_new_fields(&sent), expected);
    }
}

#[test]
fn agent_that_skips_the_field_reads_the_same_response() {
    let busy = ChangeResult::of(ChangeResultKind::Waits)("busy".to_owned());

    for (result, is_not_leader, expected) in [
        (busy, false, BUSY_RESPONSE),
        (ChangeResult::not_leader(), true, NOT_LEADER_RESPONSE),
    ] {
        let response = ChangeResponse::new(REQUEST_ID, result, None);
        let sent = MembershipRpcMessage::ChangeResponse(response).to_bytes();

        assert_eq!(sent, with_field(expected, 5, is_not_leader));
        assert_eq!(without_new_fields(&sent), expected);
    }
}

#[test]
fn field_takes_precedence_over_the_text() {
    for value in [false, true] {
        for bytes in [PLAIN_REQUEST, CONSENTING_REQUEST] {
            let request = decode_request(&with_field(bytes, 4, value));
            assert_eq!(request.target(), target(value));
        }
        for bytes in [BUSY_RESPONSE, NOT_LEADER_RESPONSE] {
            let response = decode_response(&with_field(bytes, 5, value));
            assert_eq!(response.is_from_leader(), !value);
        }
    }
}

#[test]
fn name_cannot_pass_for_consent() {
    let request = removal(ChangeTarget::new("c --i-will-lose-data"));

    assert_eq!(request, removal(target(false)));
}

/// The two messages as 0.10.0 declares them.
#[derive(Encode, Decode)]
enum TextOnlyMessage {
    #[n(3)]
    Request(#[n(0)] TextOnlyRequest),
    #[n(4)]
    Response(#[n(0)] TextOnlyResponse),
}

#[derive(Encode, Decode)]
#[cbor(map)]
struct TextOnlyRequest {
    #[n(0)]
    request_id: u64,
    #[n(1)]
    verb: ChangeOperation,
    #[n(2)]
    node: String,
    #[n(3)]
    ticket: Option<u64>,
}

#[derive(Encode, Decode)]
#[cbor(map)]
struct TextOnlyResponse {
    #[n(0)]
    request_id: u64,
    #[n(1)]
    verdict: ChangeResultKind,
    #[n(2)]
    text: String,
    #[n(3)]
    ticket: Option<u64>,
    #[n(4)]
    newcomer: Option<String>,
}

/// Decodes a message as a [`TextOnlyMessage`], and encodes what that has understood.
fn without_new_fields(bytes: &[u8]) -> Vec<u8> {
    let message: TextOnlyMessage = minicbor::decode(bytes).unwrap();
    minicbor::to_vec(message).unwrap()
}

/// Appends a boolean field to the map of an encoded message.
fn with_field(message: &[u8], number: u8, value: bool) -> Vec<u8> {
    /// The position of the map's header, which counts its fields.
    const MAP_HEADER: usize = 3;

    let mut bytes = message.to_vec();
    bytes[MAP_HEADER] += 1;
    bytes.push(number);
    bytes.extend(minicbor::to_vec(value).unwrap());
    bytes
}

fn target(accepts_data_loss: bool) -> ChangeTarget<'static> {
    ChangeTarget {
        node: "c",
        accepts_data_loss,
    }
}

fn removal(target: ChangeTarget<'_>) -> ChangeRequest {
    ChangeRequest::new(REQUEST_ID, ChangeOperation::Remove, target, TICKET)
}

fn decode_request(bytes: &[u8]) -> ChangeRequest {
    let Some(MembershipRpcMessage::ChangeRequest(request)) =
        MembershipRpcMessage::from_bytes(bytes)
    else {
        panic!("not a request: {bytes:x?}")
    };
    request
}

fn decode_response(bytes: &[u8]) -> ChangeResponse {
    let Some(MembershipRpcMessage::ChangeResponse(response)) =
        MembershipRpcMessage::from_bytes(bytes)
    else {
        panic!("not a response: {bytes:x?}")
    };
    response
}

//! Tests of node keys and signed statements.

use super::*;

#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
struct Text(#[n(0)] String);

impl Statement for Text {
    const DOMAIN: Domain = Domain::Directive;
}

fn key(number: u8) -> NodeKey {
    NodeKey::new(&Zeroizing::new([number; KEY_LEN]))
}

fn cluster() -> ClusterName {
    "test".parse().unwrap()
}

#[test]
fn key_round_trips_and_keeps_its_node_id() {
    let text = serde_json::to_string(&key(1)).unwrap();
    let again: NodeKey = serde_json::from_str(&text).unwrap();

    assert_eq!(again.id(), key(1).id());
    assert_ne!(again.id(), key(2).id());
    assert!(
        !format!("{again:?}").contains(text.trim_matches('"')),
        "Debug output must not reveal the secret"
    );
}

#[test]
fn signed_statement_round_trips_through_cbor_and_json() {
    let signed = Signed::new(&key(1), &cluster(), Text("text".to_owned()));
    assert_eq!(signed.signer(), key(1).id());
    assert_eq!(signed.0.as_str(), "text");

    let bytes = minicbor::to_vec(&signed).unwrap();
    assert_eq!(minicbor::decode::<Signed<Text>>(&bytes).unwrap(), signed);

    let json = serde_json::to_string(&signed).unwrap();
    assert_eq!(serde_json::from_str::<Signed<Text>>(&json).unwrap(), signed);
}

#[test]
fn signed_statement_with_any_altered_byte_is_rejected() {
    let signed = Signed::new(&key(1), &cluster(), Text("text".to_owned()));
    let bytes = minicbor::to_vec(&signed).unwrap();

    for at in 0..bytes.len() {
        let mut changed = bytes.clone();
        changed[at] ^= 1;

        let read = minicbor::decode::<Signed<Text>>(&changed);
        assert!(read.is_err(), "byte {at} of {}", bytes.len());
    }
}

/// The domain is the kind of statement that was signed.
#[test]
fn signature_is_valid_only_for_its_domain_and_cluster() {
    let seal = key(1).sign(Domain::Report, &cluster(), b"x");

    assert_eq!(
        seal.signer(Domain::Report, &cluster(), b"x"),
        Ok(key(1).id())
    );
    assert_eq!(
        seal.signer(Domain::Directive, &cluster(), b"x"),
        Err(Forged)
    );
    assert_eq!(
        seal.signer(Domain::Report, &"other".parse().unwrap(), b"x"),
        Err(Forged)
    );
}

#[test]
fn derived_secret_depends_on_key_and_purpose() {
    let secret = |number, purpose| *key(number).derive(purpose);

    assert_eq!(secret(1, "a"), secret(1, "a"));
    assert_ne!(secret(1, "a"), secret(1, "b"));
    assert_ne!(secret(1, "a"), secret(2, "a"));
    assert_ne!(secret(1, ""), [1; KEY_LEN], "not the key itself");
}

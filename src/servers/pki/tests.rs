//! Tests the CA file and the renewal of a host's certificate.

use std::{
    fs,
    time::{Duration, SystemTime},
};

use chronik_os::atomic_file;

use super::{
    authority::{Authority, descends_from, find_anchor, parse_certificates, read_certificates},
    certificate::system_time,
    finding::Finding,
    host::HostCertificate,
};

fn day(number: u64) -> SystemTime {
    system_time((20_000 + number) * 86_400)
}

fn accepts(server: &Authority, client: &Authority) -> bool {
    let chain =
        parse_certificates(&client.issue_client("app", day(0), None).unwrap().cert).unwrap();
    let is_accepted = find_anchor(server.certificates(), &chain).is_some();
    assert_eq!(client.is_trusted_by(server.certificates()), is_accepted);
    is_accepted
}

#[test]
fn neighbouring_steps_of_a_rotation_accept_each_other() {
    let old = Authority::generate(day(0)).unwrap();
    let both = old.rotate(day(0)).unwrap();
    let new = both.retire_others();
    assert!(both.can_follow(&old) && new.can_follow(&both) && !new.can_follow(&old));
    assert!(!both.can_follow(&new) && new.rotate(day(0)).unwrap().can_follow(&new));
    assert!(accepts(&old, &new) && !accepts(&new, &old));
    assert!(accepts(&old, &new.rotate(day(0)).unwrap()));
    assert!(!accepts(&both, &Authority::generate(day(0)).unwrap()));
}

#[test]
fn descent_shows_after_each_rotation_and_only_from_the_own_ca() {
    let first = Authority::generate(day(0)).unwrap();
    let unrelated = Authority::generate(day(0)).unwrap();

    let mut latest = first.clone();
    for number in 1..=3 {
        latest = latest.rotate(day(number)).unwrap().retire_others();
        let credential = latest.issue_client("app", day(number), None).unwrap();
        let chain = parse_certificates(&credential.cert).unwrap();

        assert!(descends_from(&chain[1..], first.certificates()));
        assert!(!descends_from(&chain[1..], unrelated.certificates()));
    }
}

#[test]
fn p384_ca_issues_and_rotates_to_p256_keys() {
    let key = rcgen::KeyPair::generate_for(&rcgen::PKCS_ECDSA_P384_SHA384).unwrap();
    let mut params = rcgen::CertificateParams::default();
    params.is_ca = rcgen::IsCa::Ca(rcgen::BasicConstraints::Unconstrained);
    let pem = params.self_signed(&key).unwrap().pem() + &key.serialize_pem();
    let (old, now) = (Authority::parse(&pem).unwrap(), day(0));
    let new = old.rotate(now).unwrap();
    let chain = parse_certificates(&old.issue_client("app", now, None).unwrap().cert).unwrap();
    assert_eq!(
        [old.signer(), new.signer(), &chain[0]].map(|it| it.public_key.len()),
        [97, 65, 65]
    );
    assert!(new.can_follow(&old) && find_anchor(old.certificates(), &chain).is_some());
}

#[test]
fn rewrite_keeps_other_text_of_an_indented_windows_file() {
    let old = Authority::generate(day(0)).unwrap();
    let text = format!("# first\n{}last = 1", *old.to_pem()).replace('\n', "\r\n  ");
    let new = Authority::parse(&text).unwrap().rotate(day(0)).unwrap();
    let text = new.replace_in(&text).unwrap();
    assert!(
        text.starts_with("# first\r\n  last = 1\n-----BEGIN")
            && Authority::parse(&text).unwrap() == new
    );
}

#[test]
fn unusable_file_is_explained() {
    let ca = Authority::generate(day(0)).unwrap();
    let client = ca.issue_client("app", day(0), None).unwrap();
    for (text, expected) in [
        (ca.bundle(), "0 private keys"),
        (ca.to_pem().repeat(2), "2 private keys"),
        (ca.bundle() + &client.key, "no certificate for its key"),
        (client.cert.clone() + &client.key, "CA:TRUE"),
        (ca.to_pem()[..100].to_owned(), "no END line"),
        (
            ca.to_pem().replace("PRIVATE", "ENCRYPTED PRIVATE"),
            "passphrase",
        ),
    ] {
        assert!(
            Authority::parse(&text).err().unwrap().contains(expected),
            "{expected}"
        );
    }
    for name in ["chronik-agent", "", "../x", "a b"] {
        assert!(ca.issue_client(name, day(0), None).is_err(), "{name}");
    }
}

#[test]
fn renewal_outlasts_a_wrong_file_and_a_wrong_clock() {
    let dir = tempfile::tempdir().unwrap();
    let (ca, path) = (
        Authority::generate(day(0)).unwrap(),
        dir.path().join("ca.pem"),
    );
    let install = |text: &str| atomic_file::replace(&path, text.as_bytes(), 0o600).unwrap();
    let week = Some(Duration::from_hours(7 * 24));
    let mut host = HostCertificate::new(path.clone(), dir.path().into(), Vec::new(), week);
    let [_, cert, key] = host.files();
    let mut refresh = |now| host.refresh(|it| it.is_trusted_by(ca.certificates()), now);
    install(&ca.to_pem());
    assert_eq!(
        [0, 2, 3].map(|it| refresh(day(it))),
        [(true, None), (false, None), (true, None)]
    );
    let first_key = fs::read(&key).unwrap();
    install(&Authority::generate(day(0)).unwrap().to_pem());
    assert_eq!(refresh(day(6)), (true, Some(Finding::CaUnrelated)));
    install("");
    assert!(matches!(
        refresh(day(90)),
        (true, Some(Finding::CaUnusable(_)))
    ));
    install(&ca.to_pem());
    assert!(matches!(
        refresh(system_time(0)),
        (false, Some(Finding::RenewalFailed(_)))
    ));
    assert!(host.is_usable(day(96)) && !host.is_usable(day(97)));
    assert!(find_anchor(ca.certificates(), &read_certificates(&cert)).is_some());
    assert_eq!(fs::read(&key).unwrap(), first_key);
}

//! Model check of which seeds count as possible servers, over every pair of successive occupants of one address.
//!
//! Invariant: a seed that has never been a member stops counting exactly while its latest response proves another
//! cluster name.

use std::time::Instant;

use zeroize::Zeroizing;

use crate::{
    gossip::{
        DialError, Gossip, Record, Settings, Timing,
        fixture::{peer, start},
    },
    membership::{BootstrapSummary, Metadata},
    node::{Epoch, Role},
    signing::fixture::key,
    wire::{self, Encryption, Key, Keyring, Kind},
};

const OWN_CLUSTER: &str = "blue";
const OTHER_CLUSTER: &str = "green";

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Occupant {
    /// An agent with this cluster name and key.
    Agent(&'static str, Option<u8>),
    /// Closes every connection, like an older agent of another cluster with encryption.
    Closes,
    Down,
    /// Answers every request with another cluster's name, unencrypted.
    UnencryptedRefusal,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Mutant {
    ClosedMeansOtherCluster,
    TrustsUnencryptedRefusal,
    KeepsOutdatedFinding,
}

fn agent(number: u8, cluster: &str, secret: Option<u8>, now: Instant) -> Gossip {
    let keyring = secret.map(|byte| Keyring::single(Key::new(Zeroizing::new([byte; Key::LEN]))));
    let metadata = Metadata {
        name: "n".parse().unwrap(),
        role: Role::Server,
        expect: None,
        endpoints: [].into(),
        tags: [].into(),
        bootstrap: BootstrapSummary::default(),
    };
    let settings = Settings {
        cluster: cluster.parse().unwrap(),
        timing: Timing::LAN,
        key: key(number),
        addr: peer(number).addr(),
        epoch: Epoch(1),
        former: None,
        metadata,
        cached: vec![],
        encryption: keyring.map(|keyring| Encryption {
            keyring,
            boot: [number; 16],
        }),
        read_record: Record::read,
        seed: 1,
    };
    Gossip::new(settings, now).unwrap()
}

/// What the local node concludes from dialling one occupant of its seed's address.
struct Finding {
    occupant: Occupant,
    /// True if the seed no longer counts as a possible server.
    is_discounted: bool,
    is_member: bool,
}

/// Starts a node with the gossip key `secret`, which dials its seed once for each successive occupant.
fn dial_each_occupant(
    secret: Option<u8>,
    occupants: [Occupant; 2],
    mutant: Option<Mutant>,
) -> Vec<Finding> {
    let now = start();
    let seed = peer(2).addr();
    let mut local = agent(1, OWN_CLUSTER, secret, now);
    local.set_seeds([seed], now);
    let mut findings = Vec::new();
    for occupant in occupants {
        local.join([seed], now);
        while let Some(dial) = local.poll_dial() {
            let reply = match occupant {
                Occupant::Agent(name, secret) => agent(2, name, secret, now)
                    .handle_request(peer(1).addr(), &mut dial.frame.to_vec(), now)
                    .ok_or(DialError::Closed),
                Occupant::Closes => Err(DialError::Closed),
                Occupant::Down => Err(DialError::Refused),
                Occupant::UnencryptedRefusal => Ok(wire::seal(
                    &OTHER_CLUSTER.parse().unwrap(),
                    Kind::Refusal,
                    &[],
                )),
            };
            let is_mutated = mutant.is_some_and(|mutant| match mutant {
                Mutant::ClosedMeansOtherCluster => reply == Err(DialError::Closed),
                Mutant::TrustsUnencryptedRefusal => occupant == Occupant::UnencryptedRefusal,
                Mutant::KeepsOutdatedFinding => local.has_answered(seed),
            });
            local.handle_reply(
                dial.exchange,
                reply
                    .map(Vec::from)
                    .as_deref_mut()
                    .map_err(|error| error.clone()),
                now,
            );
            local
                .parts
                .joining
                .other_cluster
                .extend(is_mutated.then(|| (seed, OTHER_CLUSTER.to_owned())));
        }
        findings.push(Finding {
            occupant,
            is_discounted: local.has_answered(seed),
            is_member: local.peer(peer(2).id).is_some(),
        });
    }
    findings
}

fn all_occupant_pairs(secret: Option<u8>) -> Vec<[Occupant; 2]> {
    let mut all = vec![
        Occupant::Closes,
        Occupant::Down,
        Occupant::UnencryptedRefusal,
    ];
    for name in [OWN_CLUSTER, OTHER_CLUSTER] {
        all.extend([None, Some(1), Some(2)].map(|secret| Occupant::Agent(name, secret)));
    }
    // That agent would become a member and count under its id.
    all.retain(|occupant| *occupant != Occupant::Agent(OWN_CLUSTER, secret));
    all.iter()
        .flat_map(|first| all.iter().map(|second| [*first, *second]))
        .collect()
}

/// Two occupants hold a seed's address in turn: agents with another cluster name or key, or hosts that refuse or close
/// connections. A discounted seed no longer counts as a possible server, so the bootstrap does not wait for it.
#[test]
fn seed_is_discounted_only_if_proven_to_be_in_another_cluster() {
    let no_mutant = None;

    for own_key in [None, Some(1)] {
        for occupants in all_occupant_pairs(own_key) {
            for finding in dial_each_occupant(own_key, occupants, no_mutant) {
                let case = format!("{:?} of {occupants:?}, key {own_key:?}", finding.occupant);
                let proves_other_cluster = match finding.occupant {
                    Occupant::Agent(name, its_key) => name == OTHER_CLUSTER && its_key == own_key,
                    // It names another cluster without encryption, which a node with a key cannot trust.
                    Occupant::UnencryptedRefusal => own_key.is_none(),
                    Occupant::Closes | Occupant::Down => false,
                };

                assert_eq!(finding.is_discounted, proves_other_cluster, "{case}");
                assert!(!finding.is_member, "{case}");
            }
        }
    }
}

/// Two occupants hold a seed's address in turn, and the second does not prove that it is in another cluster. Each
/// injected bug discounts the seed all the same, in a case that the model check covers.
#[test]
fn each_mutant_is_caught() {
    use Occupant::{Closes, Down, UnencryptedRefusal};
    let without_key = None;
    let with_key = Some(1);
    let no_mutant = None;

    for (mutant, own_key, occupants) in [
        (Mutant::ClosedMeansOtherCluster, without_key, [Down, Closes]),
        (
            Mutant::TrustsUnencryptedRefusal,
            with_key,
            [Down, UnencryptedRefusal],
        ),
        (
            Mutant::KeepsOutdatedFinding,
            without_key,
            [UnencryptedRefusal, Down],
        ),
    ] {
        assert!(
            all_occupant_pairs(own_key).contains(&occupants),
            "{mutant:?}"
        );

        let correct = dial_each_occupant(own_key, occupants, no_mutant);
        let mutated = dial_each_occupant(own_key, occupants, Some(mutant));

        assert!(!correct.last().unwrap().is_discounted, "{mutant:?}");
        assert!(mutated.last().unwrap().is_discounted, "{mutant:?}");
    }
}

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

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Occupant {
    /// An agent with this cluster name and key.
    Agent(&'static str, Option<u8>),
    /// Closes every connection, like an older agent of another cluster with encryption.
    Closes,
    Down,
    /// Answers every request with another cluster's name, unencrypted.
    PlainRefusal,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Mutant {
    ClosedMeansOtherCluster,
    TrustsPlainRefusal,
    KeepsFinding,
}

fn agent(number: u8, cluster: &str, secret: Option<u8>, now: Instant) -> Gossip {
    let keyring = secret.map(|byte| Keyring::single(Key::new(Zeroizing::new([byte; Key::LEN]))));
    let metadata = Metadata {
        name: "n".parse().unwrap(),
        role: Role::Server,
        expect: None,
        endpoints: [].into(),
        tags: [].into(),
        founding: BootstrapSummary::default(),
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

fn holds(secret: Option<u8>, occupants: [Occupant; 2], mutant: Option<Mutant>) -> bool {
    let (now, seed) = (start(), peer(2).addr());
    let mut local = agent(1, "blue", secret, now);
    local.set_seeds([seed], now);
    occupants.into_iter().all(|occupant| {
        local.join([seed], now);
        while let Some(dial) = local.poll_dial() {
            let reply = match occupant {
                Occupant::Agent(name, secret) => agent(2, name, secret, now)
                    .handle_request(peer(1).addr(), &mut dial.frame.to_vec(), now)
                    .ok_or(DialError::Closed),
                Occupant::Closes => Err(DialError::Closed),
                Occupant::Down => Err(DialError::Refused),
                Occupant::PlainRefusal => {
                    Ok(wire::seal(&"green".parse().unwrap(), Kind::Refusal, &[]))
                }
            };
            let is_mutated = mutant.is_some_and(|mutant| match mutant {
                Mutant::ClosedMeansOtherCluster => reply == Err(DialError::Closed),
                Mutant::TrustsPlainRefusal => occupant == Occupant::PlainRefusal,
                Mutant::KeepsFinding => local.has_answered(seed),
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
                .extend(is_mutated.then_some(seed));
        }
        let is_proven = occupant == Occupant::Agent("green", secret)
            || occupant == Occupant::PlainRefusal && secret.is_none();
        local.has_answered(seed) == is_proven && local.peer(peer(2).id).is_none()
    })
}

fn find_violation(mutant: Option<Mutant>) -> Option<(Option<u8>, [Occupant; 2])> {
    [None, Some(1)].into_iter().find_map(|secret| {
        let mut all = vec![Occupant::Closes, Occupant::Down, Occupant::PlainRefusal];
        for name in ["blue", "green"] {
            all.extend([None, Some(1), Some(2)].map(|secret| Occupant::Agent(name, secret)));
        }
        // That agent would become a member and count under its id.
        all.retain(|occupant| *occupant != Occupant::Agent("blue", secret));
        let mut pairs = all
            .iter()
            .flat_map(|first| all.iter().map(|second| [*first, *second]));
        pairs
            .find(|pair| !holds(secret, *pair, mutant))
            .map(|pair| (secret, pair))
    })
}

/// A node dials a seed address that two occupants hold in turn: agents with other cluster names or keys, or hosts that
/// refuse or close connections. For every such pair, with and without encryption, the seed must stop counting exactly
/// while its latest response proves another cluster name.
#[test]
fn seed_is_discounted_only_if_proven_to_be_in_another_cluster() {
    let mutant = None;

    assert_eq!(find_violation(mutant), None);
}

/// Each mutant concludes without current proof that a seed belongs to another cluster. The search over all pairs of
/// occupants of the seed's address must find a counterexample for it.
#[test]
fn each_mutant_is_caught() {
    for mutant in [
        Mutant::ClosedMeansOtherCluster,
        Mutant::TrustsPlainRefusal,
        Mutant::KeepsFinding,
    ] {
        assert!(find_violation(Some(mutant)).is_some(), "{mutant:?}");
    }
}

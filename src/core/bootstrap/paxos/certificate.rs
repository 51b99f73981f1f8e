//! Defines the certificate that proves that a quorum accepted an initial configuration. It can be verified without
//! trusting the node that presents it.

use std::{collections::BTreeSet, ops::Deref};

use minicbor::{Decode, Encode};
use serde::{Deserialize, Serialize};

use super::ballot::Ballot;
use crate::{
    bootstrap::cluster::{founder_expectation::FounderExpectation, initial_config::InitialConfig},
    node::{ClusterName, NodeId},
    signing::{Domain, NodeKey, Signed, Statement},
};

/// A Paxos accept vote: the signer accepted an initial configuration in this ballot, with these bootstrap settings.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Encode, Decode)]
#[cbor(map)]
pub struct Acceptance {
    /// The ballot in which the configuration was accepted. It may be later than the ballot that first proposed it.
    #[n(0)]
    pub ballot: Ballot,
    /// The `--bootstrap-expect` or `--founders` setting of that ballot.
    #[n(1)]
    pub terms: FounderExpectation,
    /// The full 256-bit digest of the configuration.
    #[cbor(n(2), with = "minicbor::bytes")]
    pub digest: [u8; 32],
}

impl Statement for Acceptance {
    const DOMAIN: Domain = Domain::Acceptance;
}

impl Acceptance {
    /// Creates and signs an acceptance of an initial configuration.
    pub(crate) fn sign(
        key: &NodeKey,
        name: &ClusterName,
        ballot: Ballot,
        expectation: &FounderExpectation,
        initial_config: &InitialConfig,
    ) -> Signed<Self> {
        Signed::new(
            key,
            name,
            Self {
                ballot,
                terms: expectation.clone(),
                digest: initial_config.digest(name),
            },
        )
    }
}

/// An initial configuration with signed acceptances from a quorum, all in the same ballot. It is validated on
/// construction. An operator override needs only the signature of the node where it was issued.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(try_from = "UnvalidatedCertificate", into = "UnvalidatedCertificate")]
pub struct Certificate(UnvalidatedCertificate);

/// The content of a certificate before validation.
#[derive(
    Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize, Encode, Decode,
)]
#[serde(deny_unknown_fields)]
#[cbor(map)]
struct UnvalidatedCertificate {
    #[n(0)]
    #[serde(rename = "founding")]
    initial_config: InitialConfig,
    #[n(1)]
    acceptances: Vec<Signed<Acceptance>>,
}

/// The reason why a certificate is invalid.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum InvalidConfigCertificate {
    /// There are no acceptances.
    #[error("it has no signed acceptances")]
    Nobody,
    /// The acceptances are not all for this configuration, with the same ballot and settings.
    #[error(
        "its signed bootstrap votes differ in voting round, bootstrap settings or initial member list"
    )]
    Mixed,
    /// The configuration does not match its id or its bootstrap settings.
    #[error(
        "the cluster's initial configuration does not match the cluster id, or does not fit the --bootstrap-expect \
         or --founders value that the servers agreed on"
    )]
    NotGenuine,
    /// Too few eligible servers accepted the configuration. The fields are the actual and the required number.
    #[error("too few servers have signed the bootstrap result: {0} of {1}")]
    TooFew(usize, usize),
}

impl Certificate {
    /// Builds a certificate from a configuration and its acceptances.
    ///
    /// # Errors
    /// Fails if the acceptances do not prove that the configuration was chosen.
    pub(crate) fn new(
        initial_config: InitialConfig,
        acceptances: impl IntoIterator<Item = Signed<Acceptance>>,
    ) -> Result<Self, InvalidConfigCertificate> {
        UnvalidatedCertificate {
            initial_config,
            acceptances: acceptances.into_iter().collect(),
        }
        .try_into()
    }

    /// Returns the signed acceptances.
    pub fn acceptances(&self) -> &[Signed<Acceptance>] {
        &self.0.acceptances
    }

    /// Returns the cluster name.
    pub fn cluster(&self) -> &ClusterName {
        self.0.acceptances[0].cluster()
    }

    /// Returns the ballot in which the configuration was accepted, and that ballot's bootstrap settings.
    pub fn terms(&self) -> (Ballot, &FounderExpectation) {
        let first = &self.0.acceptances[0];
        (first.ballot, &first.terms)
    }

    /// Returns the certified initial configuration.
    pub fn initial_config(&self) -> &InitialConfig {
        &self.0.initial_config
    }
}

impl Deref for Certificate {
    type Target = InitialConfig;

    fn deref(&self) -> &InitialConfig {
        &self.0.initial_config
    }
}

impl TryFrom<UnvalidatedCertificate> for Certificate {
    type Error = InvalidConfigCertificate;

    /// Validates a certificate. All acceptances must be the same statement about this very configuration, and the
    /// configuration must match its id and the bootstrap settings. The signers must form a quorum or, for an override,
    /// include the node where it was issued.
    fn try_from(claimed: UnvalidatedCertificate) -> Result<Self, InvalidConfigCertificate> {
        let UnvalidatedCertificate {
            initial_config,
            acceptances,
        } = &claimed;
        let first = acceptances
            .first()
            .ok_or(InvalidConfigCertificate::Nobody)?;
        let name = first.cluster();

        let are_all_equal = acceptances
            .iter()
            .all(|other| other.cluster() == name && **other == **first);
        if !are_all_equal || first.digest != initial_config.digest(name) {
            return Err(InvalidConfigCertificate::Mixed);
        }

        let is_genuine = initial_config.is_genuine(name) && initial_config.ballot() <= first.ballot;
        if !is_genuine || !initial_config.matches_expectation(&first.terms) {
            return Err(InvalidConfigCertificate::NotGenuine);
        }

        let signers: BTreeSet<NodeId> = acceptances.iter().map(Signed::signer).collect();
        if initial_config.operator().is_some() {
            // An override needs only the signature of the node where the operator issued it.
            if !signers.contains(&initial_config.ballot().node) {
                return Err(InvalidConfigCertificate::TooFew(0, 1));
            }
        } else {
            let votes = signers.iter().filter(|id| first.terms.counts(**id)).count();
            let quorum = first.terms.quorum();
            if votes < quorum {
                return Err(InvalidConfigCertificate::TooFew(votes, quorum));
            }
        }

        Ok(Self(claimed))
    }
}

impl From<Certificate> for UnvalidatedCertificate {
    fn from(certificate: Certificate) -> Self {
        certificate.0
    }
}

impl<C> Encode<C> for Certificate {
    fn encode<W: minicbor::encode::Write>(
        &self,
        e: &mut minicbor::Encoder<W>,
        context: &mut C,
    ) -> Result<(), minicbor::encode::Error<W::Error>> {
        self.0.encode(e, context)
    }
}

impl<'b, C> Decode<'b, C> for Certificate {
    fn decode(
        d: &mut minicbor::Decoder<'b>,
        context: &mut C,
    ) -> Result<Self, minicbor::decode::Error> {
        let claimed: UnvalidatedCertificate = d.decode_with(context)?;
        claimed.try_into().map_err(minicbor::decode::Error::custom)
    }
}

#[cfg(test)]
mod tests {
    use std::num::NonZeroU16;

    use super::*;
    use crate::bootstrap::fixture::{founder, id, key, name};

    fn ballot(round: u64) -> Ballot {
        Ballot { round, node: id(0) }
    }

    fn terms(count: u16) -> FounderExpectation {
        FounderExpectation::Count(NonZeroU16::new(count).unwrap())
    }

    fn config_with_founders(founders: usize) -> InitialConfig {
        InitialConfig::new(
            &name(),
            ballot(1),
            (0..founders).map(founder).collect(),
            None,
        )
    }

    fn accepted(server: usize, round: u64, of: &InitialConfig) -> Signed<Acceptance> {
        Acceptance::sign(&key(server), &name(), ballot(round), &terms(3), of)
    }

    #[test]
    fn quorum_in_one_ballot_forms_certificate_that_round_trips() {
        let initial_config = config_with_founders(3);
        let round = 2;
        let non_founder = 4;
        let acceptances =
            [0, 1, non_founder].map(|server| accepted(server, round, &initial_config));

        let certificate = Certificate::new(initial_config.clone(), acceptances).unwrap();

        assert_eq!(certificate.id(), initial_config.id());
        assert_eq!(certificate.terms(), (ballot(round), &terms(3)));

        let bytes = minicbor::to_vec(&certificate).unwrap();
        assert_eq!(
            minicbor::decode::<Certificate>(&bytes).unwrap(),
            certificate
        );

        let json = serde_json::to_string(&certificate).unwrap();
        assert_eq!(
            serde_json::from_str::<Certificate>(&json).unwrap(),
            certificate
        );
    }

    /// This includes acceptances from different ballots: the model checker shows that two configurations can each
    /// collect a quorum of those.
    #[test]
    fn rejects_insufficient_or_mismatched_acceptances() {
        // Both configurations were proposed in round 1. Every acceptance is signed for three expected founders.
        let initial_config = config_with_founders(3);
        let other = config_with_founders(2);
        let [round_before_proposal, round, later_round] = [0, 2, 3];
        let prove = |acceptances: &[Signed<Acceptance>]| {
            Certificate::new(initial_config.clone(), acceptances.to_vec()).map(|_| ())
        };
        let [a, b, c] = [0, 1, 2].map(|server| accepted(server, round, &initial_config));

        assert_eq!(prove(&[]), Err(InvalidConfigCertificate::Nobody));
        assert_eq!(
            prove(&[a.clone(), b.clone()]),
            Err(InvalidConfigCertificate::TooFew(2, 3))
        );
        assert_eq!(
            prove(&[a.clone(), a.clone(), a.clone()]),
            Err(InvalidConfigCertificate::TooFew(1, 3)),
            "one signer repeated three times"
        );

        assert_eq!(
            prove(&[
                a.clone(),
                b.clone(),
                accepted(2, later_round, &initial_config)
            ]),
            Err(InvalidConfigCertificate::Mixed)
        );
        assert_eq!(
            prove(&[a.clone(), b.clone(), accepted(2, round, &other)]),
            Err(InvalidConfigCertificate::Mixed)
        );

        let early =
            [0, 1, 2].map(|server| accepted(server, round_before_proposal, &initial_config));
        assert_eq!(
            prove(&early),
            Err(InvalidConfigCertificate::NotGenuine),
            "before it was proposed"
        );

        let few = Certificate::new(
            other.clone(),
            [0, 1, 2].map(|server| accepted(server, round, &other)),
        );
        assert_eq!(
            few.map(|_| ()),
            Err(InvalidConfigCertificate::NotGenuine),
            "two founders although three are expected"
        );

        assert_eq!(prove(&[a, b, c]), Ok(()));
    }
}

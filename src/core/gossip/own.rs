//! This node's signing key, the statements signed with it, and detection of other processes that hold the same key.

use std::{net::SocketAddr, sync::Arc};

use rand::rngs::StdRng;

use super::{
    challenge::{Asker, Challenge, Challenges, Outcome, Proof, Twin},
    duplicates::Duplicates,
    metadata::MetadataTooLarge,
    peer::Peer,
    record::{Claimed, Goodbye, LifeProof, Record, Stamp},
};
use crate::{
    membership::Metadata,
    node::{ClusterName, Epoch, NodeId},
    signing::{Domain, Forged, NodeKey, Seal},
};

/// This node's signing identity and its duplicate detection state.
#[derive(Debug)]
pub(super) struct Own {
    key: NodeKey,
    cluster: ClusterName,
    /// Random instance id, which distinguishes processes that share a node key.
    instance: u64,
    /// Epoch of the previous run, according to this node's persistent state.
    former: Option<Epoch>,
    /// True once this node has seen a generation of itself that its persistent state does not account for.
    has_met_foreign: bool,
    challenges: Challenges,
    /// State of any other process that holds this node's key.
    pub(super) duplicates: Duplicates,
}

impl Own {
    pub(super) fn new(key: NodeKey, cluster: ClusterName, instance: u64, former: Option<Epoch>) -> Self {
        Self {
            key,
            cluster,
            instance,
            former,
            has_met_foreign: false,
            challenges: Challenges::default(),
            duplicates: Duplicates::default(),
        }
    }

    /// Creates this node's signed metadata record for its current generation.
    ///
    /// # Errors
    /// Fails if the encoded metadata exceeds the size limit.
    pub(super) fn record(
        &self,
        addr: SocketAddr,
        stamp: Stamp,
        metadata: Metadata,
    ) -> Result<Arc<Record>, MetadataTooLarge> {
        Record::write(&self.key, &self.cluster, (addr, stamp, self.instance), metadata)
    }

    /// Signs a leave message for the given generation of this node.
    pub(super) fn goodbye(&self, life: Peer) -> Goodbye {
        Goodbye::say(&self.key, &self.cluster, life)
    }

    /// Signs a message, binding it to the recipient `to`.
    pub(super) fn seal_message(&self, to: NodeId, message: &[u8]) -> Seal {
        self.key.seal(Domain::Message, &self.cluster, &addressed(to, message))
    }

    /// Returns the node that signed a message addressed to this node.
    ///
    /// # Errors
    /// Fails if the signature is invalid or the message was signed for another recipient.
    pub(super) fn sender(&self, seal: Seal, message: &[u8]) -> Result<NodeId, Forged> {
        seal.signer(Domain::Message, &self.cluster, &addressed(self.key.id(), message))
    }

    /// Checks a generation that another process signed with this node's key. Returns true for the first one that is
    /// unknown to the persistent state, which means that the state directory was copied or rolled back.
    pub(super) fn note_foreign(&mut self, life: &LifeProof) -> bool {
        let is_known = self.former.is_some_and(|former| life.stamp().epoch <= former);
        !is_known && !std::mem::replace(&mut self.has_met_foreign, true)
    }

    /// Creates a challenge for the process at `to`, or returns `None` if too many are pending.
    pub(super) fn challenge(&mut self, to: SocketAddr, me: Peer, rng: &mut StdRng) -> Option<Challenge> {
        let Self { key, cluster, instance, .. } = self;
        self.challenges.begin(to, (me, *instance), (key, cluster), rng)
    }

    /// Identifies the sender of a challenge. Returns `None` unless the sender holds this node's key.
    pub(super) fn asker(&mut self, challenge: &Challenge) -> Option<Asker> {
        if self.challenges.note_arrival(challenge) {
            return Some(Asker::Myself);
        }
        challenge.asker(&self.key, &self.cluster).map(Asker::Twin)
    }

    /// Signs this process's response to a challenge.
    pub(super) fn prove(&self, challenge: &Challenge, life: Peer, has_stopped: bool) -> Proof {
        Proof::sign(&self.key, &self.cluster, challenge, &Twin { life, instance: self.instance, has_stopped })
    }

    /// Completes the pending challenge for `to`, verifying the proof if there is one.
    pub(super) fn end_challenge(&mut self, to: SocketAddr, proof: Option<Proof>) -> Outcome {
        self.challenges.end(to, proof, &self.key, &self.cluster)
    }

    /// Returns true if this process must yield to a duplicate because it started later. Address and instance id break
    /// ties.
    pub(super) fn is_later_than(&self, me: &Peer, twin: &Twin) -> bool {
        (me.epoch(), me.addr(), self.instance) > (twin.life.epoch(), twin.life.addr(), twin.instance)
    }

    /// Returns true if a record has this node's id but was written by another process.
    pub(super) fn is_of_another(&self, account: &Claimed) -> bool {
        account.owner == self.key.id() && account.instance != self.instance
    }
}

fn addressed(to: NodeId, message: &[u8]) -> Vec<u8> {
    [to.as_bytes(), message].concat()
}

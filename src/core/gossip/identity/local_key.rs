//! This node's signing key, the statements signed with it, and detection of other processes that hold the same key.

use std::{net::SocketAddr, sync::Arc};

use rand::rngs::StdRng;

use super::{
    clock_refusals::ClockRefusals,
    duplicate_challenge::{
        Challenge, ChallengeOutcome, ChallengeProof, Challenger, DuplicateProcess,
        PendingChallenges,
    },
    duplicates::DuplicateTracker,
    peer::Peer,
    signed_record::{GenerationProof, LeaveMessage, Record, Stamp, UnverifiedProof},
};
use crate::{
    gossip::encoding::metadata::MetadataTooLarge,
    membership::Metadata,
    node::{ClusterName, Epoch, NodeId},
    signing::{Domain, Forged, NodeKey, SignatureWithKey},
};

/// This node's signing identity and its duplicate detection state.
#[derive(Debug)]
pub(crate) struct LocalKey {
    key: NodeKey,
    cluster: ClusterName,
    /// Random instance id, which distinguishes processes that share a node key.
    instance: u64,
    /// Epoch (start timestamp) of the previous run, according to this node's persistent state.
    previous_epoch: Option<Epoch>,
    /// True once this node has learnt of a run under its own key that its state directory has no record of. That means
    /// that the directory was copied or restored from a backup.
    has_seen_foreign: bool,
    challenges: PendingChallenges,
    /// State of any other process that holds this node's key.
    pub(crate) duplicates: DuplicateTracker,
    pub(crate) clock_refusals: ClockRefusals,
    /// The version in this node's records. Only simulations change it.
    pub(crate) agent_version: &'static str,
}

impl LocalKey {
    pub(crate) fn new(
        key: NodeKey,
        cluster: ClusterName,
        instance: u64,
        previous_epoch: Option<Epoch>,
    ) -> Self {
        Self {
            key,
            cluster,
            instance,
            previous_epoch,
            has_seen_foreign: false,
            challenges: PendingChallenges::default(),
            duplicates: DuplicateTracker::default(),
            clock_refusals: ClockRefusals::default(),
            agent_version: env!("CARGO_PKG_VERSION"),
        }
    }

    /// Creates this node's signed metadata record for its current gossip identity.
    ///
    /// # Errors
    /// Fails if the encoded metadata exceeds the size limit.
    pub(crate) fn record(
        &self,
        addr: SocketAddr,
        stamp: Stamp,
        metadata: Metadata,
    ) -> Result<Arc<Record>, MetadataTooLarge> {
        Record::write_as(
            self.agent_version,
            &self.key,
            &self.cluster,
            (addr, stamp, self.instance),
            metadata,
        )
    }

    /// Signs a leave message for the given gossip identity of this node.
    pub(crate) fn sign_leave(&self, peer: Peer) -> LeaveMessage {
        LeaveMessage::sign(&self.key, &self.cluster, peer)
    }

    /// Signs a message, binding it to the recipient `to`.
    pub(crate) fn sign_message(&self, to: NodeId, message: &[u8]) -> SignatureWithKey {
        self.key.sign(
            Domain::Message,
            &self.cluster,
            &bind_to_recipient(to, message),
        )
    }

    /// Returns the node that signed a message addressed to this node.
    ///
    /// # Errors
    /// Fails if the signature is invalid or the message was signed for another recipient.
    pub(crate) fn verify_sender(
        &self,
        seal: SignatureWithKey,
        message: &[u8],
    ) -> Result<NodeId, Forged> {
        seal.signer(
            Domain::Message,
            &self.cluster,
            &bind_to_recipient(self.key.id(), message),
        )
    }

    /// Checks a start time that another process signed with this node's key. If it is later than the previous start
    /// recorded on disk, the state directory must have been copied or restored from a backup. Returns true only the
    /// first time that this is detected.
    pub(crate) fn record_foreign(&mut self, generation: &GenerationProof) -> bool {
        let is_known = self
            .previous_epoch
            .is_some_and(|previous_epoch| generation.stamp().epoch <= previous_epoch);
        if is_known || self.has_seen_foreign {
            return false;
        }

        self.has_seen_foreign = true;
        true
    }

    /// Creates a challenge for the process at `to`, or returns `None` if too many are pending.
    pub(crate) fn challenge(
        &mut self,
        to: SocketAddr,
        me: Peer,
        rng: &mut StdRng,
    ) -> Option<Challenge> {
        self.challenges
            .begin(to, (me, self.instance), (&self.key, &self.cluster), rng)
    }

    /// Identifies the sender of a challenge. Returns `None` unless the sender holds this node's key.
    pub(crate) fn challenger(&mut self, challenge: &Challenge) -> Option<Challenger> {
        let is_own_challenge = self.challenges.record_arrival(challenge);
        if is_own_challenge {
            return Some(Challenger::Myself);
        }
        challenge
            .challenger(&self.key, &self.cluster)
            .map(Challenger::Duplicate)
    }

    /// Signs this process's response to a challenge.
    ///
    /// While this process is gossiping, it reports the identity by which the two processes decide which of them started
    /// later. Once it has stopped, it reports its current identity `peer`, whose epoch the other process must exceed.
    pub(crate) fn prove(
        &self,
        challenge: &Challenge,
        peer: Peer,
        has_stopped: bool,
    ) -> ChallengeProof {
        let peer = if has_stopped {
            peer
        } else {
            self.duplicates.compared_identity(peer)
        };

        let this_process = DuplicateProcess {
            peer,
            instance: self.instance,
            has_stopped,
        };
        ChallengeProof::sign(&self.key, &self.cluster, challenge, &this_process)
    }

    /// Finishes asking the process at `to` to prove that it holds this node's key, and checks the signature that it sent,
    /// if any.
    pub(crate) fn end_challenge(
        &mut self,
        to: SocketAddr,
        proof: Option<ChallengeProof>,
    ) -> ChallengeOutcome {
        self.challenges.end(to, proof, &self.key, &self.cluster)
    }

    /// Returns true if this process started later than `duplicate`, another process with the same node key. The later
    /// one must stop gossiping. Ties are broken by address and then by instance id.
    pub(crate) fn is_later_than(&self, me: &Peer, duplicate: &DuplicateProcess) -> bool {
        let own_epoch = self.duplicates.compared_identity(*me).epoch();
        let ours = (own_epoch, me.addr(), self.instance);
        let theirs = (
            duplicate.peer.epoch(),
            duplicate.peer.addr(),
            duplicate.instance,
        );
        ours > theirs
    }

    /// Returns true if a metadata record has this node's id but was written by another process.
    pub(crate) fn is_from_other_process(&self, proof: &UnverifiedProof) -> bool {
        proof.owner == self.key.id() && proof.instance != self.instance
    }
}

fn bind_to_recipient(to: NodeId, message: &[u8]) -> Vec<u8> {
    [to.as_bytes(), message].concat()
}

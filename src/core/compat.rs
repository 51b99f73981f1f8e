//! Items of earlier releases that have since been renamed or removed, kept so that their users still compile.
//!
//! Each submodule is re-exported by the module of the same name.

use std::{
    collections::BTreeSet,
    time::{Duration, Instant},
};

use crate::{
    bootstrap::{
        Author, Bootstrap, ClusterId, Conflict, DataLoss, EstablishedReport, OverrideRefused,
        PeerView, ReportRefused, UnsavedRecord,
    },
    gossip::{Gossip, MetadataError, MetadataTooLarge, Timing, decode, encode},
    machine::Machine,
    membership::Metadata,
    node::NodeId,
    wire::{EncryptionStatus, Key, KeyState, Keyring},
};

impl Author {
    /// The signed directives of a recovery differ from an operator's only in this name.
    pub(crate) fn is_recovery(&self) -> bool {
        self.to_string() == crate::bootstrap::RECOVERY_AUTHOR
    }
}

pub(crate) mod admission {
    pub use crate::admission::{
        AbsenceReason as Away, AgentLiveness as Life, AgentServerState as Beside,
        ClusterMemberEntry as Listed, ClusterMemberList as List, ClusterObservation as Look,
        JoiningServer as Newcomer, MembershipWaitReason as Wait, NamedMember as Named,
        ObservedHealth as Seen, OperatorRequest as Ask, OperatorRequestRefused as Refused,
        PersistedOrdinals as Numbers, PlannedStep as Then, PolicyOutcome as Outlook,
        ReconfigCapabilities as Kind, RequestEvaluation as Answer,
    };
}

pub(crate) mod bootstrap {
    pub use crate::bootstrap::{
        AcceptedProposal as Accepted, AdmissionDelay as Held, AdmissionStatus as Admittance,
        Author as Speaker, AuthorName as SpeakerName, BootstrapPolicy as Admission,
        BootstrapRecipient as Told, BootstrapRecord as FoundingRecord, Directive as Word,
        DirectiveAction as Said, DirectiveId as WordId, DirectiveScope as Words,
        DirectiveSummary as Uttered, DisplayList as Listing, Electorate as Counted,
        ElectorateSummary as Counting, EmptyDataProbe as Looked, FounderExpectation as Terms,
        GoneTarget as Gone, InitialConfig as Founding, InvalidConfigCertificate as Unproven,
        InvalidFounderCount as NoFounders, LastNodeGeneration as LastLife, LocalServerRole as Me,
        NodeTombstone as Forgotten, OverrideProposal as Offer, OverrideReply as Consent,
        PeerView as Sightings, PeerViewEntry as Sighting, PerClusterNameState as Shelf,
        ReplicatedState as Knowledge, ReplicatedStateResponse as Answer, ReportRef as Heard,
        SeedListing as Listed, ServerDataClaim as Holding, ServerJoinMethod as Entry,
        StartHistory as Notes, UnmatchedVoters as OneSided, UnsavedRecord as Unsaved,
        UntrustedRecord as Doubt, VoterListGeneration as Generation,
    };
    use serde::{Deserialize, Serialize};

    pub use crate::bootstrap::{
        BallotTiming as Timing, BootstrapRecord as Record, PeerView as View,
    };
    use crate::bootstrap::{ClusterId, ServerId};

    /// A record that a server was told to initialise a new cluster. Superseded by
    /// [`StartHistory`](crate::bootstrap::StartHistory).
    #[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
    #[serde(deny_unknown_fields)]
    pub struct Claim {
        /// The id of the cluster that the server was told to initialise.
        pub cluster_id: ClusterId,
        /// The id of the server that was told to initialise the cluster.
        pub server_id: ServerId,
    }

    /// The former result of [`Bootstrap::reset`](crate::bootstrap::Bootstrap::reset), which now returns the new record.
    #[derive(Debug, Clone, PartialEq, Eq)]
    pub enum Reset {
        /// The node forgot a second cluster that had the same name as its own.
        RivalForgotten,
        /// The node restarts with this new persistent state.
        StartOver(Box<Record>),
    }
}

pub(crate) mod gossip {
    pub use crate::gossip::{
        BootstrapSummary as FoundingNews, DialError as NoAnswer, DialStats as DialUse,
        ForeignSender as Stranger, GenerationProof as LifeProof, UnverifiedProof as Claimed,
    };
    pub use crate::{
        membership::{BootstrapSummary, Metadata},
        wire::ForeignSender,
    };
}

pub(crate) mod membership {
    pub use crate::membership::BootstrapSummary as FoundingNews;
}

pub(crate) mod membership_rpc {
    pub use crate::membership_rpc::{
        AgentStatusReport as Account, ChangeOperation as Verb, ChangeRequest as Wish,
        ChangeResponse as Outcome, ChangeResult as Granted, ChangeResultKind as Verdict,
        MembershipRpc as Council, ProbedPath as Way, ReportedServerState as State,
        RpcContext as View, RpcDispatch as Taken,
    };
}

pub(crate) mod root {
    pub use crate::{escape as shown, membership_rpc as council, string_enum as choice};
}

pub(crate) mod signing {
    pub use crate::signing::SignatureWithKey as Seal;
}

pub(crate) mod string_enum {
    pub use crate::string_enum::StringEnum as Choice;
}

pub(crate) mod wire {
    pub use crate::wire::PacketId as Stamp;
    pub use crate::wire::{EncryptionStatus as Secrecy, ForeignSender as Stranger};
}

impl Bootstrap {
    /// The former name of [`Self::save_failed`].
    #[deprecated(note = "use `save_failed`")]
    pub fn handle_unwritten(&mut self, why: String, now: Instant) {
        self.save_failed(why, now);
    }

    /// The former name of [`Self::handle_sightings`].
    #[deprecated(note = "use `handle_sightings`")]
    pub fn handle_view(&mut self, view: PeerView, now: Instant) {
        self.handle_sightings(view, now);
    }

    /// The former name of [`Self::poll_save`].
    #[deprecated(note = "use `poll_save`")]
    pub fn poll_persist(&mut self) -> Option<UnsavedRecord> {
        self.poll_save()
    }
}

impl Conflict {
    /// Returns the machine-readable code and the human-readable text of each entry in the `reasons` field.
    #[deprecated(note = "use the field `reasons`")]
    pub fn reasons(&self) -> Vec<(&'static str, String)> {
        self.reasons
            .iter()
            .map(|reason| (reason.code(), reason.to_string()))
            .collect()
    }
}

impl Gossip {
    /// Returns the members that this node has heard from directly.
    #[deprecated(note = "use `last_heard`")]
    pub fn heard_from(&self) -> impl Iterator<Item = NodeId> {
        let ids: Vec<_> = self
            .membership()
            .members
            .values()
            .map(|member| member.id)
            .collect();
        ids.into_iter().filter(|id| self.last_heard(*id).is_some())
    }
}

impl Keyring {
    /// The former name of [`Self::single`].
    #[deprecated(note = "use `single`")]
    pub fn of(key: Key) -> Self {
        Self::single(key)
    }
}

impl Machine {
    /// Forwards to [`Bootstrap::established`].
    ///
    /// # Errors
    /// The report contradicts what this node knows.
    #[deprecated(note = "use `bootstrap().established`")]
    pub fn established(
        &mut self,
        report: &EstablishedReport,
        now: Instant,
    ) -> Result<(), ReportRefused> {
        self.bootstrap().established(report, now)
    }

    /// Forwards to [`Bootstrap::override_founders`], without an operator's name and without consent to data loss.
    ///
    /// # Errors
    /// The override is refused, for example because a cluster is established.
    #[deprecated(note = "use `bootstrap().override_founders`")]
    pub fn override_founders(
        &mut self,
        founders: &BTreeSet<NodeId>,
        now: Instant,
    ) -> Result<ClusterId, OverrideRefused> {
        self.bootstrap()
            .override_founders(founders, DataLoss::Refused, Author::default(), now)
    }

    /// The former name of [`Self::save_failed`].
    #[deprecated(note = "use `save_failed`")]
    pub fn handle_unwritten(&mut self, why: String, now: Instant) {
        self.save_failed(why, now);
    }

    /// The former name of [`Self::finish_input`].
    #[deprecated(note = "use `finish_input`")]
    pub fn turn(&mut self, now: Instant) {
        self.finish_input(now);
    }
}

impl Metadata {
    /// Forwards to [`encode`].
    ///
    /// # Errors
    /// The metadata is too large.
    #[deprecated(note = "use `gossip::encode`")]
    pub fn encode(&self) -> Result<Vec<u8>, MetadataTooLarge> {
        encode(self)
    }

    /// Forwards to [`decode`].
    ///
    /// # Errors
    /// The bytes are not valid metadata.
    #[deprecated(note = "use `gossip::decode`")]
    pub fn decode(bytes: &[u8]) -> Result<Self, MetadataError> {
        decode(bytes)
    }
}

impl NodeId {
    /// Builds a time-based (version 7) UUID as a node id. No agent can run under such an id, because an agent's id is
    /// derived from its signing key.
    #[deprecated(note = "a node's id is derived from its key: use `NodeKey::id`")]
    pub fn generate(unix_ms: u64, random: [u8; 10]) -> Self {
        let uuid = uuid::Builder::from_unix_timestamp_millis(unix_ms, &random).into_uuid();
        uuid.try_into().expect("a UUID with a version is not nil")
    }
}

impl EncryptionStatus {
    /// Returns the encryption status of `gossip`.
    #[deprecated(note = "use `Machine::secrecy`")]
    pub fn of(gossip: &Gossip) -> Self {
        let KeyState { keys, trouble } = gossip.key_state().unwrap_or_default();
        Self {
            keys,
            trouble,
            stranger: gossip.stranger().cloned(),
        }
    }
}

impl Timing {
    /// Returns the base suspicion timeout, which no longer depends on the size of the cluster.
    #[deprecated(note = "use the field `suspicion`")]
    pub fn suspicion(&self, _size: usize) -> Duration {
        self.suspicion
    }
}

/// The released [`Reason`](crate::bootstrap::Reason) cannot gain a field, so a cause is encoded as its opening words.
impl crate::bootstrap::WaitCause {
    /// Returns the cause from which `reason` was made, if any.
    pub fn of(reason: &crate::bootstrap::Reason) -> Option<Self> {
        let crate::bootstrap::Reason::NotAdmitted { why, .. } = reason else {
            return None;
        };
        let opening = |cause: &Self| cause.sentence.split("{}").next().unwrap_or(cause.sentence);
        Self::ALL
            .iter()
            .copied()
            .find(|cause| why.starts_with(opening(cause)))
    }
}

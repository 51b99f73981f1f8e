//! Defines the report that each agent signs and replicates about its local server's data and cluster.

use std::collections::BTreeMap;

use minicbor::{Decode, Decoder, Encode, Encoder};
use serde::{Deserialize, Serialize};
use sha2::{Digest as _, Sha256};

use crate::{
    bootstrap::{
        cbor,
        cluster::{Voter, id_hash, server_id::ServerId},
        operator::override_reply::OverrideReply,
    },
    cluster_id::ClusterId,
    node::{Endpoints, Epoch, NodeId},
    signing::{Domain, Statement},
};

/// Upper bound on sequence numbers in a gossiped server status, so that no message can exhaust their range.
pub(super) const SEQUENCE_NUMBER_LIMIT: u64 = 1 << 48;
/// Maximum number of replies to operator overrides (hand-picked lists of initial members) that one node gossips. Each
/// override is stored as an initial configuration, so this equals the limit on those.
const MAX_OVERRIDE_REPLIES: usize = 16;
/// Maximum number of voters in a list.
pub(super) const MAX_VOTERS: usize = 64;

/// The status that an agent gossips about its local server: its id, its data, and its cluster's voter list. Each
/// version replaces that agent's earlier ones.
#[derive(
    Debug,
    Clone,
    Default,
    PartialEq,
    Eq,
    PartialOrd,
    Ord,
    Hash,
    Serialize,
    Deserialize,
    Encode,
    Decode,
)]
#[serde(deny_unknown_fields)]
#[cbor(map)]
pub struct Report {
    /// Sequence number, which increases each time the agent changes this status. The highest one wins.
    #[n(0)]
    pub number: u64,
    /// The data that the local server holds, if it has any.
    #[n(1)]
    pub holds: Option<ServerDataClaim>,
    /// The id and voter list of the running cluster that the local server belongs to.
    #[n(2)]
    pub group: Option<GroupReport>,
    /// This agent's replies to operator overrides.
    #[n(3)]
    #[serde(default)]
    pub consents: BTreeMap<ClusterId, OverrideReply>,
}

/// A statement that a server holds data of a cluster.
#[derive(
    Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize, Encode, Decode,
)]
#[serde(deny_unknown_fields)]
#[cbor(map)]
pub struct ServerDataClaim {
    /// The server.
    #[cbor(n(0), with = "cbor::server_id")]
    pub server_id: ServerId,
    /// The cluster that the data belongs to.
    #[n(1)]
    pub cluster_id: ClusterId,
    /// The server's progress counter (start count or log index), if it has one.
    #[n(2)]
    #[serde(default)]
    pub starts: Option<u64>,
}

impl ServerDataClaim {
    /// Returns true if both describe the same server and cluster, regardless of the progress counter.
    pub(crate) fn is_same_server(&self, other: &Self) -> bool {
        self.server_id == other.server_id && self.cluster_id == other.cluster_id
    }
}

/// The id and voter list of a server's running cluster, in the form in which agents gossip them.
#[derive(
    Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize, Encode, Decode,
)]
#[serde(deny_unknown_fields)]
#[cbor(map)]
pub struct GroupReport {
    /// The cluster.
    #[n(0)]
    pub cluster_id: ClusterId,
    /// Version of the list of voters.
    #[n(1)]
    pub index: ListIndex,
    /// The voters, without duplicates; empty if the server did not list them.
    #[n(2)]
    pub voters: Vec<Voter>,
    /// Identifies the peer's voter list that this agent was using when it published this one. If the local server lists
    /// older voters despite that, it is evidence that the peer's list was never committed.
    #[n(3)]
    pub heard: Option<ReportRef>,
    /// Identifies the last time that an operator set the voters by hand, as far as the publishing agent knows. Lists
    /// from before the latest such command are ignored.
    #[n(4)]
    #[serde(default)]
    pub generation: VoterListGeneration,
    /// The highest member number that the server has ever listed; `None` if it does not number its members.
    #[n(5)]
    #[serde(default)]
    pub highest_number: Option<u16>,
}

/// The generation of a voter list, which advances each time an operator sets the voters. Reports from earlier
/// generations are ignored.
#[derive(
    Debug,
    Clone,
    Copy,
    Default,
    PartialEq,
    Eq,
    PartialOrd,
    Ord,
    Hash,
    Serialize,
    Deserialize,
    Encode,
    Decode,
)]
#[serde(deny_unknown_fields)]
#[cbor(map)]
pub struct VoterListGeneration {
    /// Number of times that an operator has set the voters; 0 if none has.
    #[n(0)]
    pub number: u64,
    /// Digest of the voters that the operator named. It distinguishes concurrent commands that named different voters.
    #[n(1)]
    pub named: Option<ClusterId>,
}

impl VoterListGeneration {
    /// Returns the successor of this voter list generation, for an operator command that names these voters.
    pub(crate) fn next(self, voters: &[Voter]) -> Self {
        let mut names = Vec::new();
        for voter in voters {
            names.push(match voter.id {
                Some(id) => id.to_string(),
                None => format!("{:?}", voter.endpoints),
            });
        }
        names.sort();

        let hash = Sha256::new_with_prefix(names.join("\n"));
        Self {
            number: self.number + 1,
            named: Some(id_hash::truncate_digest(hash).into()),
        }
    }

    /// Returns true if this generation began with `id` as its only voter, as that of a recovery does.
    pub(crate) fn began_with_only(self, id: NodeId) -> bool {
        let only_voter = Voter {
            id: Some(id),
            ordinal: None,
            name: None,
            endpoints: Endpoints::new(),
        };
        self.named.is_some() && self.next(&[only_voter]).named == self.named
    }
}

/// The place of a voter list in the order of its cluster's lists.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct ListVersion {
    pub(crate) generation: u64,
    pub(crate) index: ListIndex,
}

/// Version of a voter list. Any version supplied by a server outranks all versions assigned by agents.
#[derive(
    Debug,
    Clone,
    Copy,
    Default,
    PartialEq,
    Eq,
    PartialOrd,
    Ord,
    Hash,
    Serialize,
    Deserialize,
    Encode,
    Decode,
)]
#[serde(deny_unknown_fields)]
#[cbor(map)]
pub struct ListIndex {
    /// True if the server supplied the version, such as the log index of its configuration.
    #[n(0)]
    pub is_given: bool,
    /// The version itself.
    #[n(1)]
    pub value: u64,
}

/// Identifies one version of an agent's gossiped server status, by its author and sequence number.
#[derive(
    Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize, Encode, Decode,
)]
#[serde(deny_unknown_fields)]
#[cbor(map)]
pub struct ReportRef {
    /// The agent that published the server status.
    #[cbor(n(0), with = "cbor::node_id")]
    pub reporter: NodeId,
    /// The sequence number of that server status.
    #[n(1)]
    pub number: u64,
}

impl ReportRef {
    /// Returns the value of `heard` that marks a report as a checkpoint. No agent's list refers to its own author.
    pub(super) fn checkpoint_mark(signer: NodeId) -> Self {
        Self {
            reporter: signer,
            number: 0,
        }
    }
}

impl Statement for Report {
    const DOMAIN: Domain = Domain::Report;
}

impl Report {
    /// Encodes the report as a map that begins with `count` further entries, which `extra` holds in encoded form.
    pub(crate) fn encode_after(&self, extra: &[u8], count: u64) -> Vec<u8> {
        let plain = minicbor::to_vec(self).expect("writing to a vector cannot fail");
        let mut fields = Decoder::new(&plain);
        let own_count = fields
            .map()
            .ok()
            .flatten()
            .expect("a report is a map with a length");

        let mut bytes = Vec::new();
        Encoder::new(&mut bytes)
            .map(own_count + count)
            .expect("writing to a vector cannot fail");
        bytes.extend(extra);
        bytes.extend(&plain[fields.position()..]);
        bytes
    }

    /// Returns the list in this report if it encodes a checkpoint, and `None` if an agent has made it.
    pub(crate) fn as_checkpoint(&self, signer: NodeId) -> Option<&GroupReport> {
        let mark = ReportRef::checkpoint_mark(signer);
        self.group.as_ref().filter(|list| list.heard == Some(mark))
    }

    /// Returns true if the sizes and counters in this gossiped server status are within the limits that every honest
    /// agent observes.
    pub(crate) fn is_within_limits(&self) -> bool {
        let progress = self.holds.as_ref().and_then(|claim| claim.starts);
        self.number < SEQUENCE_NUMBER_LIMIT
            && progress.is_none_or(|progress| progress <= Epoch::LAST.0)
            && self.consents.len() <= MAX_OVERRIDE_REPLIES
            && self
                .group
                .as_ref()
                .is_none_or(GroupReport::is_within_limits)
    }

    /// Returns the ids of the clusters that this server status mentions: the one whose data the server holds, and the
    /// one that it is running in.
    pub(crate) fn claimed_clusters(&self) -> impl Iterator<Item = ClusterId> {
        let held = self.holds.as_ref().map(|holding| holding.cluster_id);
        let group = self.group.as_ref().map(|group| group.cluster_id);
        held.into_iter().chain(group)
    }
}

impl GroupReport {
    pub(crate) fn version(&self) -> ListVersion {
        ListVersion {
            generation: self.generation.number,
            index: self.index,
        }
    }

    /// Returns the highest member number that this report shows to have been used.
    pub(crate) fn highest_ordinal(&self) -> Option<u16> {
        let listed = self.voters.iter().filter_map(|voter| voter.ordinal);
        listed.chain(self.highest_number).max()
    }

    /// Returns the ids of the voters whose agents are known.
    pub(crate) fn voter_ids(&self) -> impl Iterator<Item = NodeId> {
        self.voters.iter().filter_map(|voter| voter.id)
    }

    /// Returns true if the list names the agent `id`.
    pub(crate) fn has_voter(&self, id: NodeId) -> bool {
        self.voter_ids().any(|voter| voter == id)
    }

    fn is_within_limits(&self) -> bool {
        let has_valid_index = self.index.is_given || self.index.value < SEQUENCE_NUMBER_LIMIT;
        has_valid_index
            && self.voters.len() <= MAX_VOTERS
            && self.generation.number < SEQUENCE_NUMBER_LIMIT
    }

    /// True if both lists name the same voters, in any order.
    pub(crate) fn has_same_voters(&self, other: &Self) -> bool {
        let is_in =
            |voter: &Voter, list: &[Voter]| list.iter().any(|other| other.is_same_voter(voter));
        self.voters.len() == other.voters.len()
            && self.voters.iter().all(|voter| is_in(voter, &other.voters))
    }
}

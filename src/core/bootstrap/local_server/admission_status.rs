//! Holds the admission status that the leader's agent sends for the local server: whether it is a member, and what it
//! is waiting for. The status is refreshed every few seconds, is kept only in memory, and affects only when the server
//! is started.

use std::time::{Duration, Instant};

use minicbor::{Decode, Encode};

use crate::{
    bootstrap::{cluster::Voter, reason::Reason},
    cluster_id::ClusterId,
    node::NodeId,
};

/// How long a message from the leader's agent about the local server's membership stays valid. That agent polls its
/// server every two seconds, and a poll takes up to three, so a newer message normally arrives in time.
const STATUS_TTL: Duration = Duration::from_secs(10);
/// Maximum number of cluster members listed in an `AdmissionStatus`. It equals the limit on voters in the voter list
/// that an agent gossips.
const MAX_MEMBERS: usize = 64;
/// Maximum length in bytes of a text field.
const MAX_TEXT_BYTES: usize = 512;

/// A message from the leader's agent that tells another agent whether its server has been added to the cluster, and if
/// not, why.
#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
#[cbor(map)]
pub struct AdmissionStatus {
    /// Id of the cluster that this admission status is about.
    #[n(0)]
    pub cluster_id: ClusterId,
    /// True if the server is in the cluster configuration, as a voter or a learner, and so may be started.
    #[n(1)]
    pub is_listed: bool,
    /// The reason why the server has not been added or promoted yet.
    #[n(2)]
    pub wait: Option<AdmissionDelay>,
    /// All members, including learners; empty unless this server is one of them.
    #[n(3)]
    pub members: Vec<Voter>,
}

/// The reason why a server has not been added to the cluster or promoted to voter.
#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub enum AdmissionDelay {
    /// This voter is gone and has not been replaced yet.
    #[n(0)]
    VoterToReplace(#[n(0)] String),
    /// This voter is down.
    #[n(1)]
    VoterDown(#[n(0)] String),
    /// The cluster has enough voters. The fields are the current number and the configured maximum.
    #[n(2)]
    EnoughVoters(#[n(0)] u64, #[n(1)] u64),
    /// The server has data but was removed from the cluster.
    #[n(3)]
    Removed,
    /// Any other reason, as a description and a remedy.
    #[n(4)]
    Other(#[n(0)] String, #[n(1)] String),
}

impl AdmissionStatus {
    /// Creates the status of a voter whose lost data an operator has given up, and which keeps its ordinal. It says that
    /// the server was removed and yet is listed, which no other status does.
    pub fn readmission(cluster_id: ClusterId, members: Vec<Voter>) -> Self {
        Self {
            cluster_id,
            is_listed: true,
            wait: Some(AdmissionDelay::Removed),
            members,
        }
    }

    pub(crate) fn is_readmission(&self) -> bool {
        self.is_listed && self.wait == Some(AdmissionDelay::Removed)
    }

    /// Returns true if the status is within the size limits and has no characters that could be misread on a command
    /// line.
    pub(crate) fn is_valid(&self) -> bool {
        let has_plain_delay = match &self.wait {
            Some(AdmissionDelay::VoterToReplace(name) | AdmissionDelay::VoterDown(name)) => {
                is_plain_text(name)
            }
            Some(AdmissionDelay::Other(message, remedy)) => {
                is_plain_text(message) && is_plain_text(remedy)
            }
            Some(AdmissionDelay::EnoughVoters(..) | AdmissionDelay::Removed) | None => true,
        };
        if !has_plain_delay || self.members.len() > MAX_MEMBERS {
            return false;
        }

        // These characters separate the entries of a member list such as etcd's `--initial-cluster`.
        self.members
            .iter()
            .flat_map(|member| member.endpoints.values())
            .all(|address| is_plain_text(address) && !address.contains([',', ' ', '=']))
    }
}

/// Returns true if `text` is within the size limit and has no control characters.
fn is_plain_text(text: &str) -> bool {
    text.len() <= MAX_TEXT_BYTES && !text.chars().any(char::is_control)
}

impl AdmissionDelay {
    /// Converts the leader's explanation for the delay into the wait reason that is shown to the local server and the
    /// operator.
    pub(crate) fn reason(&self, cluster_id: ClusterId) -> Reason {
        match self.clone() {
            Self::VoterToReplace(voter) => Reason::VoterToReplace { voter },
            Self::VoterDown(voter) => Reason::VoterDown { voter },
            Self::EnoughVoters(voters, max) => Reason::EnoughVoters { voters, most: max },
            Self::Removed => Reason::RemovedVoter { cluster_id },
            Self::Other(why, remedy) => Reason::NotAdmitted {
                why: format!("the server is not among the members yet: {why}"),
                remedy,
            },
        }
    }
}

/// The latest admission status received, with its arrival time and sender.
#[derive(Debug, Clone, Default)]
pub(crate) struct AdmissionStatusCache(Option<ReceivedStatus>);

#[derive(Debug, Clone)]
struct ReceivedStatus {
    status: AdmissionStatus,
    from: NodeId,
    received_at: Instant,
}

impl AdmissionStatusCache {
    /// Stores an admission status, replacing the previous one.
    pub(crate) fn store(&mut self, from: NodeId, status: AdmissionStatus, now: Instant) {
        self.0 = Some(ReceivedStatus {
            status,
            from,
            received_at: now,
        });
    }

    /// Returns the agent that sent the cached admission status, or `None` if there is none or `expire` has discarded
    /// it.
    pub(crate) fn sender(&self) -> Option<NodeId> {
        self.0.as_ref().map(|received| received.from)
    }

    /// Discards the status if it has expired. Otherwise returns its expiry time.
    pub(crate) fn expire(&mut self, now: Instant) -> Option<Instant> {
        let expires_at = self.0.as_ref()?.received_at + STATUS_TTL;
        if expires_at <= now {
            self.0 = None;
            return None;
        }
        Some(expires_at)
    }

    /// Returns the stored status if it is about this cluster.
    pub(crate) fn for_cluster(&self, cluster_id: ClusterId) -> Option<&AdmissionStatus> {
        self.0
            .as_ref()
            .map(|received| &received.status)
            .filter(|status| status.cluster_id == cluster_id)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn status_with_member_at(address: &str) -> AdmissionStatus {
        let member = Voter {
            id: None,
            ordinal: None,
            name: None,
            endpoints: [("peer".parse().unwrap(), address.to_owned())].into(),
        };
        AdmissionStatus {
            cluster_id: [1; 16].into(),
            is_listed: true,
            wait: None,
            members: vec![member],
        }
    }

    /// Member addresses end up on the server's command line.
    #[test]
    fn member_address_cannot_inject_members_or_flags() {
        assert!(status_with_member_at("[::1]:2380").is_valid());
        assert!(!status_with_member_at("a:1,b=http://c:1").is_valid());
        assert!(!status_with_member_at("a:1\n--force-new-cluster").is_valid());
    }

    #[test]
    fn reason_for_delay_cannot_have_control_characters_or_exceed_512_bytes() {
        let status_with = |delay| AdmissionStatus {
            wait: Some(delay),
            ..status_with_member_at("a:1")
        };
        let plain = AdmissionDelay::VoterDown("a".to_owned());
        let with_control_character = AdmissionDelay::VoterDown("a\u{1b}".to_owned());
        let too_long = AdmissionDelay::Other("x".repeat(513), String::new());

        assert!(status_with(plain).is_valid());
        assert!(!status_with(with_control_character).is_valid());
        assert!(!status_with(too_long).is_valid());
    }

    #[test]
    fn cached_status_applies_to_its_own_cluster_until_it_expires() {
        #[expect(
            clippy::disallowed_methods,
            reason = "only differences between instants matter"
        )]
        let now = Instant::now();
        let status = status_with_member_at("a:1");
        let own_cluster = status.cluster_id;
        let other_cluster = ClusterId::from([2; 16]);
        let mut cache = AdmissionStatusCache::default();
        let from = [7; 16].try_into().unwrap();

        cache.store(from, status, now);
        assert_eq!(cache.sender(), Some(from));
        assert_eq!(cache.for_cluster(other_cluster), None);

        let next_deadline = cache.expire(now);
        assert_eq!(next_deadline, Some(now + STATUS_TTL));
        assert!(cache.for_cluster(own_cluster).is_some());

        let next_deadline = cache.expire(now + STATUS_TTL);
        assert_eq!(next_deadline, None);
        assert_eq!(cache.for_cluster(own_cluster), None);
    }
}

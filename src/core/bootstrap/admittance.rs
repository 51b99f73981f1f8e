//! Holds the admission status that the leader's agent sends for the local server: whether it is a member, and what it
//! is waiting for. The status is refreshed every few seconds, is kept only in memory, and affects only when the server
//! is started.

use std::time::{Duration, Instant};

use minicbor::{Decode, Encode};

use super::{cluster::Voter, founding::ClusterId, reason::Reason};
use crate::node::NodeId;

/// Lifetime of an admission status. The leader's agent polls every two seconds, and a poll takes up to three.
const COUNTS_FOR: Duration = Duration::from_secs(10);
/// Maximum number of members in a status, the same as the limit on voters in a report.
const MOST_MEMBERS: usize = 64;
/// Maximum length in bytes of a text field.
const MOST_BYTES: usize = 512;

/// One server's admission status, as sent by the leader's agent.
#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
#[cbor(map)]
pub struct Admittance {
    /// The cluster.
    #[n(0)]
    pub cluster_id: ClusterId,
    /// True if the server is in the cluster configuration, as a voter or a learner, and so may be started.
    #[n(1)]
    pub is_listed: bool,
    /// The reason why the server has not been added or promoted yet.
    #[n(2)]
    pub wait: Option<Held>,
    /// All members, including learners; empty unless this server is one of them.
    #[n(3)]
    pub members: Vec<Voter>,
}

/// The reason why a server has not been added to the cluster or promoted to voter.
#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub enum Held {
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

impl Admittance {
    /// Returns true if the status is within the size limits and has no characters that could be misread on a command
    /// line.
    pub(super) fn is_sound(&self) -> bool {
        let plain = |text: &str| text.len() <= MOST_BYTES && !text.chars().any(char::is_control);
        let is_address = |address: &String| plain(address) && !address.contains([',', ' ', '=']);
        let has_addresses = |member: &Voter| member.endpoints.values().all(is_address);
        let is_plain = match &self.wait {
            Some(Held::VoterToReplace(name) | Held::VoterDown(name)) => plain(name),
            Some(Held::Other(sentence, remedy)) => plain(sentence) && plain(remedy),
            Some(Held::EnoughVoters(..) | Held::Removed) | None => true,
        };
        is_plain && self.members.len() <= MOST_MEMBERS && self.members.iter().all(has_addresses)
    }
}

impl Held {
    /// Converts this to the reason that is shown in the server's decision.
    pub(super) fn reason(&self, cluster_id: ClusterId) -> Reason {
        match self.clone() {
            Self::VoterToReplace(voter) => Reason::VoterToReplace { voter },
            Self::VoterDown(voter) => Reason::VoterDown { voter },
            Self::EnoughVoters(voters, most) => Reason::EnoughVoters { voters, most },
            Self::Removed => Reason::RemovedVoter { cluster_id },
            Self::Other(why, remedy) => {
                Reason::NotAdmitted { why: format!("the server is not among the members yet: {why}"), remedy }
            }
        }
    }
}

/// The latest admission status received, with its arrival time and sender.
#[derive(Debug, Clone, Default)]
pub(super) struct Heard(Option<(Admittance, Instant)>, Option<NodeId>);

impl Heard {
    /// Stores an admission status, replacing the previous one.
    pub(super) fn hear(&mut self, from: NodeId, word: Admittance, now: Instant) {
        *self = Self(Some((word, now)), Some(from));
    }

    /// Returns the sender of the status, unless the status has expired.
    pub(super) fn from(&self) -> Option<NodeId> {
        self.1.filter(|_| self.0.is_some())
    }

    /// Discards the status if it has expired. Otherwise returns its expiry time.
    pub(super) fn end(&mut self, now: Instant) -> Option<Instant> {
        self.0.take_if(|(_, at)| *at + COUNTS_FOR <= now);
        self.0.as_ref().map(|(_, at)| *at + COUNTS_FOR)
    }

    /// Returns the stored status if it is about this cluster.
    pub(super) fn about(&self, cluster_id: ClusterId) -> Option<&Admittance> {
        self.0.as_ref().map(|(word, _)| word).filter(|word| word.cluster_id == cluster_id)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_word_counts_for_a_while_and_holds_nothing_that_a_command_line_could_mistake() {
        #[expect(clippy::disallowed_methods, reason = "any instant will do to count from")]
        let now = Instant::now();
        let id: ClusterId = [1; 16].into();
        let member = |address: &str| Voter {
            id: None,
            ordinal: None,
            name: None,
            endpoints: [("peer".parse().unwrap(), address.to_owned())].into(),
        };
        let word = |wait, address: &str| Admittance {
            cluster_id: id,
            is_listed: true,
            wait,
            members: vec![member(address)],
        };
        assert!(word(None, "[::1]:2380").is_sound());
        assert!(
            !word(None, "a:1,b=http://c:1").is_sound() && !word(None, "a:1\n--force-new-cluster").is_sound()
        );
        assert!(!word(Some(Held::VoterDown("a\u{1b}".to_owned())), "a:1").is_sound());
        assert!(!word(Some(Held::Other("x".repeat(513), String::new())), "a:1").is_sound());
        let mut heard = Heard::default();
        let from = [7; 16].try_into().unwrap();
        heard.hear(from, word(None, "a:1"), now);
        assert_eq!(heard.from(), Some(from));
        assert_eq!(heard.about([2; 16].into()), None);
        assert_eq!(heard.end(now), Some(now + COUNTS_FOR));
        assert!(heard.about(id).is_some());
        assert_eq!(heard.end(now + COUNTS_FOR), None);
        assert_eq!(heard.about(id), None);
    }
}

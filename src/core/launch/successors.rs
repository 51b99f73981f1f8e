//! Keeps a server from running beside the cluster that has replaced its own, when no agent can tell it so.
//!
//! The launcher asks the other voters' servers. It remembers a voter that serves a newer cluster, because that server
//! may be down at the next attempt, and it keeps looking after the start, because it may have been down at this one.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};

use super::answer::Answer;

/// The answer of another voter's server.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct VoterAnswer {
    pub name: String,
    pub answer: Answer,
}

/// The voters that were last seen serving a newer cluster. The local server must not start while there is one.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Successors(BTreeSet<String>);

impl Successors {
    /// Updates the set from the answers of all other voters.
    ///
    /// `agreeing` are the voters whose agents are in contact with the local one, while that allows the start. They would
    /// have reported a recovery, so the operator has given theirs up.
    pub fn observe(&mut self, answers: &[VoterAnswer], agreeing: &BTreeSet<String>) {
        let mut successors = BTreeSet::new();
        for VoterAnswer { name, answer } in answers {
            let is_cleared = answer.is_own_cluster() || agreeing.contains(name);
            if *answer == Answer::Successor || self.0.contains(name) && !is_cleared {
                successors.insert(name.clone());
            }
        }
        self.0 = successors;
    }

    pub fn first(&self) -> Option<&str> {
        self.0.first().map(String::as_str)
    }
}

/// Looks for a newer cluster while the local server runs.
#[derive(Debug, Clone, Default)]
pub struct Lookout {
    /// The voters that have answered as members of the same cluster since the start.
    seen: BTreeSet<String>,
    /// True if a majority of the local server's cluster was running at the previous check.
    had_majority: bool,
}

/// The reason why a running server must stop.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Replaced {
    pub by: String,
    /// True if its cluster may have accepted writes that the newer one lacks, so that its data must stay in place.
    pub may_have_writes: bool,
}

impl Lookout {
    /// Returns true if the voters must be asked.
    ///
    /// Once all have been seen, an agent that can decide takes over, and the server `is_supervised`.
    /// It hears of a recovery through gossip, and
    /// is not misled by an unrelated server that inherits a lost voter's address and host name.
    pub fn is_due<'a>(&self, mut voters: impl Iterator<Item = &'a str>, is_supervised: bool) -> bool {
        !is_supervised || voters.any(|name| !self.seen.contains(name))
    }

    /// Takes the answers of all other voters.
    pub fn observe(&mut self, answers: &[VoterAnswer], is_supervised: bool) -> Option<Replaced> {
        let is_watched = |it: &VoterAnswer| !is_supervised || !self.seen.contains(&it.name);
        let successor = answers.iter().find(|it| it.answer == Answer::Successor && is_watched(it));

        let peers: Vec<&VoterAnswer> = answers.iter().filter(|it| it.answer.is_own_cluster()).collect();
        let has_majority = is_majority_with_local(peers.len(), answers.len());
        // Another voter may have found the newer cluster first, and stopped.
        let may_have_writes = has_majority || self.had_majority;

        self.had_majority = has_majority;
        self.seen.extend(peers.iter().map(|it| it.name.clone()));
        successor.map(|it| Replaced { by: it.name.clone(), may_have_writes })
    }
}

/// Returns true if the local voter and `count` of the `others` are a majority.
pub(super) fn is_majority_with_local(count: usize, others: usize) -> bool {
    2 * (count + 1) > others + 1
}

#[cfg(test)]
mod tests {
    use super::*;

    fn answers(of_b: Answer, of_c: Answer) -> [VoterAnswer; 2] {
        [("b", of_b), ("c", of_c)].map(|(name, answer)| VoterAnswer { name: name.to_owned(), answer })
    }

    #[test]
    fn successor_is_remembered_until_its_server_or_its_agent_agrees() {
        let mut found = Successors::default();
        found.observe(&answers(Answer::Closed, Answer::Successor), &BTreeSet::new());

        for answer in [Answer::Silent, Answer::Closed, Answer::Open, Answer::Unrelated] {
            found.observe(&answers(Answer::ListsServer, answer), &["b".to_owned()].into());
            assert_eq!(found.first(), Some("c"), "{answer:?}");
        }
        for (answer, agreeing, expected) in [
            (Answer::ListsServer, "b", None),
            (Answer::Closed, "c", None),
            (Answer::Successor, "c", Some("c")),
        ] {
            let mut found = found.clone();
            found.observe(&answers(Answer::Closed, answer), &[agreeing.to_owned()].into());
            assert_eq!(found.first(), expected, "{answer:?}");
        }
    }

    #[test]
    fn supervised_server_is_not_stopped_by_the_heir_of_a_lost_voter() {
        let mut lookout = Lookout::default();
        assert_eq!(lookout.observe(&answers(Answer::Closed, Answer::ListsServer), true), None);
        assert_eq!(lookout.observe(&answers(Answer::ListsServer, Answer::Successor), true), None);
        assert!(!lookout.is_due(["b", "c"].into_iter(), true));

        let replaced = lookout.observe(&answers(Answer::Closed, Answer::Successor), false);
        assert_eq!(replaced, Some(Replaced { by: "c".to_owned(), may_have_writes: true }));
    }
}

//! Keeps a server from running beside the cluster that has replaced its own, when no agent can tell it so.
//!
//! The launcher asks the other voters' servers. It remembers a voter that serves a newer cluster, because that server
//! may be down at the next attempt, and it keeps looking after the start, because it may have been down at this one.

use std::{collections::BTreeSet, time::Duration};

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
    /// Updates the set from the answers of all other voters. A voter that serves a newer cluster is added, and stays in
    /// the set while it is down, until the set is refuted or that voter is no longer among `answers`.
    ///
    /// `agreeing` names the voters whose agents are in contact with the local agent while the local agent allows the
    /// start. Those agents would have reported a recovery.
    pub fn observe(&mut self, answers: &[VoterAnswer], agreeing: &BTreeSet<String>) {
        // The remembered voters were seen in the same newer cluster. If one of them turns out to be in the local
        // server's cluster after all, as after a rotation of certificates, so are the others, and all are forgotten.
        let mut remembered = answers.iter().filter(|voter| self.0.contains(&voter.name));
        let is_refuted = remembered.any(|voter| {
            let does_agent_agree =
                voter.answer != Answer::Successor && agreeing.contains(&voter.name);
            voter.answer.is_own_cluster() || does_agent_agree
        });
        if is_refuted {
            self.0.clear();
        }

        self.0 = answers
            .iter()
            .filter(|voter| voter.answer == Answer::Successor || self.0.contains(&voter.name))
            .map(|voter| voter.name.clone())
            .collect();
    }

    pub fn first(&self) -> Option<&str> {
        self.0.first().map(String::as_str)
    }
}

/// How long a server stays in the care of an agent that has stopped responding, which may only be restarting.
pub const AGENT_GRACE: Duration = Duration::from_secs(20);

/// Looks for a newer cluster while the local server runs.
///
/// The server *is supervised* while its agent can decide, and for [`AGENT_GRACE`] afterwards.
#[derive(Debug, Clone, Default)]
pub struct SuccessorWatch {
    /// The voters that have answered as members of the same cluster since the start.
    seen: BTreeSet<String>,
}

impl SuccessorWatch {
    /// Returns true if the voters must be asked.
    ///
    /// Once all have been seen, the agent takes over. It hears of a recovery through gossip.
    pub fn is_due<'a>(
        &self,
        mut voters: impl Iterator<Item = &'a str>,
        is_supervised: bool,
    ) -> bool {
        !is_supervised || voters.any(|name| !self.seen.contains(name))
    }

    /// Takes the answers of all other voters. Returns the name of a voter that serves a newer cluster, in which case
    /// the local server must stop.
    pub fn observe(&mut self, answers: &[VoterAnswer], is_supervised: bool) -> Option<String> {
        // While the agent supervises the server, a voter that has already been seen in this cluster is ignored here,
        // because the agent would hear of its recovery through gossip.
        let successor = answers
            .iter()
            .filter(|voter| !is_supervised || !self.seen.contains(&voter.name))
            .find(|voter| voter.answer == Answer::Successor)
            .map(|voter| voter.name.clone());

        let peers = answers.iter().filter(|voter| voter.answer.is_own_cluster());
        self.seen.extend(peers.map(|voter| voter.name.clone()));
        successor
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn answers(of_b: Answer, of_c: Answer) -> [VoterAnswer; 2] {
        [("b", of_b), ("c", of_c)].map(|(name, answer)| VoterAnswer {
            name: name.to_owned(),
            answer,
        })
    }

    #[test]
    fn successor_is_remembered_until_its_server_or_its_agent_agrees() {
        let mut found = Successors::default();
        found.observe(
            &answers(Answer::Closed, Answer::Successor),
            &BTreeSet::new(),
        );

        for answer in [
            Answer::Silent,
            Answer::Closed,
            Answer::Open,
            Answer::Unrelated,
            Answer::Namesake,
        ] {
            found.observe(
                &answers(Answer::ListsServer, answer),
                &["b".to_owned()].into(),
            );
            assert_eq!(found.first(), Some("c"), "{answer:?}");
        }
        for (answer, agreeing, expected) in [
            (Answer::ListsServer, "b", None),
            (Answer::Closed, "c", None),
            (Answer::Successor, "c", Some("c")),
        ] {
            let mut found = found.clone();
            found.observe(
                &answers(Answer::Closed, answer),
                &[agreeing.to_owned()].into(),
            );
            assert_eq!(found.first(), expected, "{answer:?}");
        }
    }

    #[test]
    fn voter_that_was_seen_is_left_to_the_agent() {
        let mut successor_watch = SuccessorWatch::default();
        assert_eq!(
            successor_watch.observe(&answers(Answer::Closed, Answer::ListsServer), true),
            None
        );
        assert_eq!(
            successor_watch.observe(&answers(Answer::ListsServer, Answer::Successor), true),
            None
        );
        assert!(!successor_watch.is_due(["b", "c"].into_iter(), true));

        let successor = successor_watch.observe(&answers(Answer::Silent, Answer::Successor), false);
        assert_eq!(successor.as_deref(), Some("c"));
    }

    #[test]
    fn missed_rotation_is_explained_by_any_voter_that_it_named() {
        let mut found = Successors::default();
        found.observe(
            &answers(Answer::Successor, Answer::Successor),
            &BTreeSet::new(),
        );
        found.observe(
            &answers(Answer::ListsServer, Answer::Silent),
            &BTreeSet::new(),
        );

        assert_eq!(found.first(), None);
    }
}

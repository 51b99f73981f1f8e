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
pub struct Lookout {
    /// The voters that have answered as members of the same cluster since the start.
    seen: BTreeSet<String>,
    /// If a majority was running at the previous check, the voters that were not part of it.
    absent: Option<BTreeSet<String>>,
    /// The voters without which a majority has run. Any of them may have been recovered in that time.
    outlived: BTreeSet<String>,
}

impl Lookout {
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
    ///
    /// Also updates `outlived`, the voters without which the local cluster may have accepted writes.
    pub fn observe(&mut self, answers: &[VoterAnswer], is_supervised: bool) -> Option<String> {
        // While the agent supervises the server, a voter that has already been seen in this cluster is ignored here,
        // because the agent would hear of its recovery through gossip.
        let successor = answers
            .iter()
            .filter(|voter| !is_supervised || !self.seen.contains(&voter.name))
            .find(|voter| voter.answer == Answer::Successor)
            .map(|voter| voter.name.clone());

        let absent: BTreeSet<String> = answers
            .iter()
            .filter(|voter| voter.answer != Answer::ListsServer)
            .map(|voter| voter.name.clone())
            .collect();
        let has_majority = is_majority_with_local(answers.len() - absent.len(), answers.len());

        // A voter stops being outlived when it lists the local server again. It becomes outlived if an unsupervised
        // majority ran without it at two checks in a row. One check is not enough, because servers that are stopped
        // together do not stop at the same moment.
        self.outlived.retain(|name| absent.contains(name));
        if let Some(absent_before) = &self.absent
            && has_majority
            && !is_supervised
        {
            self.outlived
                .extend(absent_before.intersection(&absent).cloned());
        }

        // A voter that serves a newer cluster is outlived at once if the local cluster has a majority. A majority at
        // the previous check counts too, because another voter may have found the newer cluster first, and stopped.
        // That voter may even have started since the previous check, which only an agent would have noticed.
        let had_majority = self.absent.is_some();
        let may_have_missed_majority = !is_supervised && could_majority_have_run(answers);
        if let Some(name) = &successor
            && (has_majority || had_majority || may_have_missed_majority)
        {
            self.outlived.insert(name.clone());
        }

        let peers = answers.iter().filter(|voter| voter.answer.is_own_cluster());
        self.seen.extend(peers.map(|voter| voter.name.clone()));
        self.absent = has_majority.then_some(absent);
        successor
    }

    /// Returns true if the data may have writes that a recovered cluster lacks, so that it must stay in place. A running
    /// agent keeps track of that itself.
    pub fn may_have_unshared_writes(&self) -> bool {
        !self.outlived.is_empty()
    }
}

/// Returns true if the servers that run in the local cluster, or may just have stopped, are a majority.
fn could_majority_have_run(answers: &[VoterAnswer]) -> bool {
    let candidates = answers.iter().filter(|voter| {
        matches!(
            voter.answer,
            Answer::ListsServer | Answer::Open | Answer::Closed
        )
    });
    is_majority_with_local(candidates.count(), answers.len())
}

/// Returns true if the local voter and `count` of the `others` are a majority.
pub(super) fn is_majority_with_local(count: usize, others: usize) -> bool {
    2 * (count + 1) > others + 1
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
        let mut lookout = Lookout::default();
        assert_eq!(
            lookout.observe(&answers(Answer::Closed, Answer::ListsServer), true),
            None
        );
        assert_eq!(
            lookout.observe(&answers(Answer::ListsServer, Answer::Successor), true),
            None
        );
        assert!(!lookout.is_due(["b", "c"].into_iter(), true));

        let successor = lookout.observe(&answers(Answer::Silent, Answer::Successor), false);
        assert_eq!(successor.as_deref(), Some("c"));
        assert!(lookout.may_have_unshared_writes());
    }

    /// Between two checks, b can start, accept a write with the local server, find c's newer cluster and stop.
    #[test]
    fn data_is_kept_if_a_majority_may_have_run_unnoticed() {
        for (case, of_b, is_supervised, is_kept) in [
            ("b has stopped", Answer::Closed, false, true),
            ("b is stopping", Answer::Open, false, true),
            ("b's host is gone", Answer::Silent, false, false),
            ("b has joined c", Answer::Successor, false, false),
            ("the agent keeps track", Answer::Closed, true, false),
        ] {
            let mut lookout = Lookout::default();
            lookout.observe(&answers(Answer::Closed, Answer::Closed), is_supervised);

            lookout.observe(&answers(of_b, Answer::Successor), is_supervised);

            assert_eq!(lookout.may_have_unshared_writes(), is_kept, "{case}");
        }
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

    #[test]
    fn data_is_kept_while_a_majority_has_run_without_a_voter_and_an_agent() {
        let mut lookout = Lookout::default();
        for (of_b, of_c, is_kept) in [
            (Answer::ListsServer, Answer::Closed, false),
            (Answer::Closed, Answer::Closed, false),
            (Answer::ListsServer, Answer::Silent, false),
            (Answer::ListsServer, Answer::Silent, true),
            (Answer::Closed, Answer::OmitsServer, true),
            (Answer::Closed, Answer::ListsServer, false),
        ] {
            lookout.observe(&answers(of_b, of_c), false);
            assert_eq!(
                lookout.may_have_unshared_writes(),
                is_kept,
                "{of_b:?}, {of_c:?}"
            );
        }
    }
}

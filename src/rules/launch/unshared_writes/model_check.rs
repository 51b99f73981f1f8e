//! Checks the rule in every order of elections, writes, crashes and restarts of three Raft servers. One of them loses its
//! agent, and in any state the cluster may be recovered from another, with or without a backup store.

use super::{ClusterHistory, LogPosition, ServerState, StoredLog, UnsupervisedRun};
use crate::{launch::LogEnd, state_search::StateSearch};

/// The server that loses its agent.
const LOCAL: usize = 0;
/// The server from which the cluster is recovered.
const SURVIVOR: usize = 1;
const SERVERS: usize = 3;
const MAX_TERM: u8 = 2;
const MAX_ENTRIES: usize = 2;

const LOST: &str = "moves an acknowledged write aside";
const KEPT: &str = "keeps data without unshared writes";

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Mutant {
    IgnoresTerms,
    TrustsIndexAfterCrash,
    ForgetsCrashAtRestart,
    BeginsAgainAtRestart,
    TakesUnknownForUnbroken,
    CountsProposals,
    IgnoresStore,
    IgnoresBeginning,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Hash)]
struct Server {
    /// The term of each entry.
    log: Vec<u8>,
    committed: usize,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Hash)]
struct Cluster {
    servers: [Server; SERVERS],
    term: u8,
    leader: Option<usize>,
    is_local_down: bool,
    run: Option<UnsupervisedRun>,
    /// The local log when the agent went missing. The agent answers for those entries.
    supervised_log: Vec<u8>,
    /// The log up to the last entry that the local server has committed without its agent.
    acknowledged: Vec<u8>,
    has_crashed: bool,
}

#[test]
fn data_stays_if_and_only_if_it_may_have_unshared_writes() {
    assert_eq!(violation(None), None);
}

#[test]
fn every_mutant_is_caught() {
    for (mutant, expected) in [
        (Mutant::IgnoresTerms, LOST),
        (Mutant::TrustsIndexAfterCrash, LOST),
        (Mutant::ForgetsCrashAtRestart, LOST),
        (Mutant::BeginsAgainAtRestart, LOST),
        (Mutant::TakesUnknownForUnbroken, LOST),
        (Mutant::CountsProposals, KEPT),
        (Mutant::IgnoresStore, KEPT),
        (Mutant::IgnoresBeginning, KEPT),
    ] {
        let found = violation(Some(mutant)).map(|(what, _)| what);

        assert_eq!(found, Some(expected), "{mutant:?}");
    }
}

#[test]
fn unreadable_log_stays_only_after_a_recovery() {
    let position = Server::default().position();
    let run = UnsupervisedRun::begin(Some(position));

    assert!(run.may_have_unshared_writes(None, ClusterHistory::Replaced(position)));
    assert!(!run.may_have_unshared_writes(None, ClusterHistory::Unbroken));
}

fn violation(mutant: Option<Mutant>) -> Option<(&'static str, Vec<&'static str>)> {
    let mut search = StateSearch::new(Cluster::default());
    while let Some(cluster) = search.pop() {
        for has_store in [false, true] {
            if let Err(what) = cluster.check_recovery(has_store, mutant) {
                return Some((what, search.trace()));
            }
        }

        let mut steps = cluster.raft_steps();
        steps.extend(cluster.host_steps(mutant));
        for (step, next) in steps {
            search.push(next, step);
        }
    }
    None
}

impl Cluster {
    fn check_recovery(&self, has_store: bool, mutant: Option<Mutant>) -> Result<(), &'static str> {
        if !self.is_local_down {
            return Ok(());
        }
        let Some(run) = self.run else {
            return Ok(());
        };
        let is_kept = self.decide(run, has_store, mutant);

        let local = &self.servers[LOCAL];
        let survivor = &self.servers[SURVIVOR];
        let is_shared = survivor.log.starts_with(&self.acknowledged)
            || self.supervised_log.starts_with(&self.acknowledged);
        if !is_shared && !is_kept {
            return Err(LOST);
        }

        let is_unchanged = local.log == self.supervised_log && self.acknowledged.is_empty();
        let is_behind = has_store && local.committed <= survivor.committed;
        let can_be_told = !self.has_crashed && (is_unchanged || is_behind);
        if can_be_told && is_kept {
            return Err(KEPT);
        }
        Ok(())
    }

    fn decide(&self, mut run: UnsupervisedRun, has_store: bool, mutant: Option<Mutant>) -> bool {
        let mut last_known = self.servers[SURVIVOR].position();
        if mutant == Some(Mutant::IgnoresTerms) {
            last_known.committed = self.servers[SURVIVOR].log.len() as u64;
        }
        if mutant == Some(Mutant::TrustsIndexAfterCrash) {
            run.server = ServerState::Stopped;
        }
        if mutant == Some(Mutant::CountsProposals) {
            run.server = ServerState::Started;
        }
        if mutant == Some(Mutant::IgnoresBeginning) {
            run.began_at = None;
        }

        let history = if has_store && mutant != Some(Mutant::IgnoresStore) {
            ClusterHistory::Replaced(last_known)
        } else if mutant == Some(Mutant::TakesUnknownForUnbroken) {
            ClusterHistory::Unbroken
        } else {
            ClusterHistory::Unknown
        };

        let local = &self.servers[LOCAL];
        let log = StoredLog {
            position: local.position(),
            committed_term: Some(local.term_at(local.committed)),
        };
        run.may_have_unshared_writes(Some(log), history)
    }

    fn raft_steps(&self) -> Vec<(&'static str, Self)> {
        let mut steps = Vec::new();
        for candidate in self.running().filter(|candidate| self.can_win(*candidate)) {
            let mut next = self.clone();
            next.term += 1;
            next.leader = Some(candidate);
            steps.push(("elect", next));
        }
        let Some(leader) = self.leader else {
            return steps;
        };

        let Server { log, committed } = &self.servers[leader];
        if log.len() < MAX_ENTRIES {
            let mut next = self.clone();
            next.servers[leader].log.push(self.term);
            steps.push(("propose", next));
        }

        // A leader replicates and commits only up to an entry of its own term.
        if log.last() != Some(&self.term) {
            return steps;
        }
        for follower in self.running().filter(|follower| *follower != leader) {
            let mut next = self.clone();
            next.servers[follower].log.clone_from(log);
            next.commit(follower, *committed);
            steps.push(("replicate", next));

            if self.servers[follower].log == *log {
                let mut next = self.clone();
                next.commit(leader, log.len());
                steps.push(("commit", next));
            }
        }
        steps
    }

    fn host_steps(&self, mutant: Option<Mutant>) -> Vec<(&'static str, Self)> {
        let local = &self.servers[LOCAL];
        let Some(run) = self.run else {
            let mut next = self.clone();
            next.run = Some(UnsupervisedRun::begin(Some(local.position())));
            next.supervised_log.clone_from(&local.log);
            return vec![("lose the agent", next)];
        };
        if self.is_local_down {
            return vec![("restart", self.restarted(run, mutant))];
        }

        let mut down = self.clone();
        down.is_local_down = true;
        down.leader = self.leader.filter(|leader| *leader != LOCAL);

        let mut crashed = down.clone();
        crashed.has_crashed = true;
        crashed.servers[LOCAL].committed = 0;

        let mut stopped_run = run;
        stopped_run.handle_clean_stop();
        down.run = Some(stopped_run);
        vec![("crash", crashed), ("stop", down)]
    }

    fn restarted(&self, mut run: UnsupervisedRun, mutant: Option<Mutant>) -> Self {
        if mutant == Some(Mutant::ForgetsCrashAtRestart) {
            run.handle_clean_stop();
        }
        run.handle_restart();
        if mutant == Some(Mutant::BeginsAgainAtRestart) {
            run.began_at = Some(self.servers[LOCAL].position());
        }

        Self {
            is_local_down: false,
            run: Some(run),
            ..self.clone()
        }
    }

    fn commit(&mut self, number: usize, index: usize) {
        let server = &mut self.servers[number];
        if index <= server.committed {
            return;
        }
        server.committed = index;

        if number == LOCAL && self.run.is_some() && index > self.acknowledged.len() {
            self.acknowledged = server.log[..index].to_vec();
        }
    }

    fn can_win(&self, candidate: usize) -> bool {
        let end = |number: usize| self.servers[number].position().end;
        let mut voters = self.running().filter(|voter| *voter != candidate);
        self.term < MAX_TERM && voters.any(|voter| end(voter) <= end(candidate))
    }

    fn running(&self) -> impl Iterator<Item = usize> {
        (0..SERVERS).filter(|number| *number != LOCAL || !self.is_local_down)
    }
}

impl Server {
    fn position(&self) -> LogPosition {
        let length = self.log.len();
        LogPosition {
            committed: self.committed as u64,
            end: Some(LogEnd::new(self.term_at(length), length as u64)),
        }
    }

    fn term_at(&self, index: usize) -> u64 {
        self.log[..index].last().copied().unwrap_or(0).into()
    }
}

//! Checks the table with the resume record, in every order of faults of one host's agent, data and cluster.

use std::time::Duration;

use super::{Assessment, Findings, REPLAY_TIMEOUT, RemovalTimer};
use crate::{
    launch::{Check, Data, Disk, Facts, Instruction, Permission, decide},
    state_search::StateSearch,
};

#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
enum Agent {
    Working,
    Missing,
    WrongKey,
    DamagedState,
    LostState,
}

/// What has happened to the server since it last ran.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
enum Fate {
    Intact,
    Emptied,
    RestoredFiles,
    /// The volume was reverted with the record, which only the other agents can reveal.
    Reverted,
    Cloned,
    StillRunning,
    Removed,
    Recovering,
    Recovered,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
enum Peers {
    Unreachable,
    Stopped,
    /// They answer, but have not yet applied the entry that added this server.
    Replaying,
    Running,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
struct Host {
    agent: Agent,
    fate: Fate,
    peers: Peers,
    has_record: bool,
    has_waited: bool,
    /// True once a working agent has objected, or the other voters have shown a removal for longer than a replay takes.
    was_told: bool,
}

#[derive(Clone, Copy)]
enum Mutant {
    Ignores(fn(&mut Findings)),
    Assesses(Assessment),
    KeepsRecord,
    ForgetsRemoval,
    TrustsFirstOmission,
}

const UNSAFE: &str = "starts against evidence";
const EARLY: &str = "starts before the agents could object";
const DOWN: &str = "keeps an intact voter down";

#[test]
fn intact_voter_starts_with_any_broken_agent_and_evidence_holds_it_back() {
    assert_eq!(violation(Mutant::Ignores(|_| {})), None);
}

#[test]
fn every_mutant_is_caught() {
    let mutants = [
        (Mutant::Ignores(|it| it.is_other_data = false), UNSAFE),
        (Mutant::Ignores(|it| it.is_other_host = false), UNSAFE),
        (Mutant::Ignores(|it| it.is_running = false), UNSAFE),
        (Mutant::Ignores(|it| it.is_replaced = false), UNSAFE),
        (Mutant::Ignores(|it| it.is_removed = false), UNSAFE),
        (Mutant::Ignores(|it| it.is_isolated = false), EARLY),
        (Mutant::Ignores(|it| it.is_due = true), EARLY),
        (Mutant::KeepsRecord, UNSAFE),
        (Mutant::ForgetsRemoval, UNSAFE),
        (Mutant::TrustsFirstOmission, DOWN),
        (Mutant::Assesses(Assessment::Unknown), UNSAFE),
        (Mutant::Assesses(Assessment::Rejected), DOWN),
    ];
    for (number, (mutant, expected)) in mutants.into_iter().enumerate() {
        assert_eq!(
            violation(mutant).map(|(what, _)| what),
            Some(expected),
            "mutant {number}"
        );
    }
}

#[test]
fn separate_replays_do_not_add_up_to_a_removal() {
    let omitted = Findings {
        is_removed: true,
        ..Findings::default()
    };
    let listed = Findings::default();
    let mut timer = RemovalTimer::default();
    timer.observe(omitted, Duration::ZERO);
    timer.observe(listed, Duration::from_secs(1));

    let is_revoked = timer.observe(omitted, REPLAY_TIMEOUT);

    assert!(!is_revoked);
}

fn violation(mutant: Mutant) -> Option<(&'static str, Vec<&'static str>)> {
    use Fate::{
        Cloned, Emptied, Intact, Recovered, Recovering, Removed, RestoredFiles, Reverted,
        StillRunning,
    };
    let (agent, peers) = (Agent::Working, Peers::Running);
    let first = Host {
        agent,
        fate: Intact,
        peers,
        has_record: true,
        has_waited: false,
        was_told: false,
    };
    let mut search = StateSearch::new(first);
    while let Some(host) = search.pop() {
        match host.launch(mutant) {
            Ok(next) => search.push(next, "launch"),
            Err(what) => return Some((what, search.trace())),
        };
        search.push(
            Host {
                has_waited: !host.has_waited,
                ..host
            },
            "wait or restart",
        );
        for agent in [
            Agent::Working,
            Agent::Missing,
            Agent::WrongKey,
            Agent::DamagedState,
            Agent::LostState,
        ] {
            search.push(Host { agent, ..host }, "change the agent");
        }
        for peers in [
            Peers::Unreachable,
            Peers::Stopped,
            Peers::Replaying,
            Peers::Running,
        ] {
            search.push(Host { peers, ..host }, "change the peers");
        }
        let fates = [
            Emptied,
            RestoredFiles,
            Reverted,
            Cloned,
            StillRunning,
            Removed,
            Recovering,
            Recovered,
        ];
        for fate in fates.into_iter().filter(|_| host.fate == Intact) {
            search.push(Host { fate, ..host }, "fault");
        }
    }
    None
}

impl Host {
    fn launch(mut self, mutant: Mutant) -> Result<Self, &'static str> {
        let mut facts = Facts {
            is_agent_unusable: self.has_record,
            ..Facts::default()
        };
        if self.agent != Agent::Missing {
            let Some(causes) = self.causes() else {
                return Ok(Self {
                    has_record: true,
                    ..self
                });
            };
            let assessment = match mutant {
                Mutant::Assesses(assessment) => assessment,
                Mutant::Ignores(_)
                | Mutant::KeepsRecord
                | Mutant::ForgetsRemoval
                | Mutant::TrustsFirstOmission => {
                    Assessment::of_wait(causes, self.agent != Agent::LostState)
                }
            };
            self.was_told |= self.agent == Agent::Working && self.peers != Peers::Unreachable;
            self.has_record &=
                !assessment.revokes_record() || matches!(mutant, Mutant::KeepsRecord);
            facts.is_agent_unusable = self.has_record && assessment == Assessment::Unknown;
            (facts.disk, facts.data) = (Some(Disk::default()), Some(Data::Present));
            (facts.tasks, facts.permission) = (Some(Ok(())), Some(Permission::Withheld));
        }
        if decide(&facts) == Instruction::Check(Check::Record) {
            let findings = facts.record.insert(self.findings());
            if let Mutant::Ignores(mutate) = mutant {
                mutate(findings);
            }
            self.was_told |= self.fate == Fate::Removed && self.peers == Peers::Running;
            self.has_record &= !self.revokes_record(*findings, mutant);
        }
        let is_time = self.has_waited && self.peers != Peers::Unreachable;
        match decide(&facts) == Instruction::StartFromRecord {
            true if self.was_told || self.is_evident() => Err(UNSAFE),
            true if !is_time => Err(EARLY),
            false if is_time && self.fate == Fate::Intact && self.peers != Peers::Replaying => {
                Err(DOWN)
            }
            _ => Ok(self),
        }
    }

    /// Returns true if the record is deleted while the peers stay as they are. Only a replay ends before the timeout.
    fn revokes_record(self, findings: Findings, mutant: Mutant) -> bool {
        match mutant {
            Mutant::ForgetsRemoval => return false,
            Mutant::TrustsFirstOmission => return findings.is_removed,
            Mutant::Ignores(_) | Mutant::Assesses(_) | Mutant::KeepsRecord => {}
        }

        let lasts = if self.peers == Peers::Replaying {
            REPLAY_TIMEOUT / 2
        } else {
            REPLAY_TIMEOUT
        };
        let mut timer = RemovalTimer::default();
        let is_revoked_at_once = timer.observe(findings, Duration::ZERO);
        let is_revoked_later = timer.observe(findings, lasts);
        is_revoked_at_once || is_revoked_later
    }

    /// Returns true if the fault can be found without an agent. The manual lists the others.
    fn is_evident(self) -> bool {
        match self.fate {
            Fate::Emptied | Fate::RestoredFiles | Fate::Cloned | Fate::StillRunning => true,
            Fate::Removed | Fate::Recovered => self.peers == Peers::Running,
            Fate::Intact | Fate::Reverted | Fate::Recovering => false,
        }
    }

    /// Returns the agent's reasons to wait, or `None` for `resume`.
    fn causes(self) -> Option<&'static [&'static str]> {
        Some(match (self.agent, self.fate) {
            (Agent::DamagedState, _) => &["fault", "server_holds_data"],
            (Agent::LostState, _) => &["server_holds_data", "alone"],
            _ if self.agent == Agent::WrongKey || self.peers == Peers::Unreachable => {
                &["rollback_check"]
            }
            (_, Fate::Intact) => return None,
            (_, Fate::Emptied) => &["server_state_lost"],
            (_, Fate::RestoredFiles | Fate::Reverted) => &["server_state_old"],
            (_, Fate::Cloned) => &["state_copied"],
            (_, Fate::StillRunning) => &["another_server"],
            (_, Fate::Removed) => &["not_admitted"],
            (_, Fate::Recovering) => &["fault", "recovering"],
            (_, Fate::Recovered) => &["cluster_given_up"],
        })
    }

    fn findings(self) -> Findings {
        let is_removal_shown = self.fate == Fate::Removed && self.peers == Peers::Running;
        Findings {
            is_due: self.has_waited,
            is_other_data: matches!(self.fate, Fate::Emptied | Fate::RestoredFiles),
            is_other_host: self.fate == Fate::Cloned,
            is_running: self.fate == Fate::StillRunning,
            is_replaced: self.fate == Fate::Recovered && self.peers == Peers::Running,
            is_removed: is_removal_shown || self.peers == Peers::Replaying,
            is_isolated: self.peers == Peers::Unreachable,
        }
    }
}

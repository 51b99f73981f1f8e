//! Assesses the cluster's health, finds the cause of each problem, and chooses the advice.
//!
//! [`assess`] is the only source of a status. Each problem is complete when it is created.
//!
//! The command line, the web page, health checks, metrics, events and the simulator all read that status.

mod advice;
mod agent_voters;
mod cluster_problems;
mod command;
mod command_checks;
mod condition;
mod facts;
mod host_problems;
mod hosts;
mod ignored_settings;
mod local_problems;
mod pending_recovery;
mod problem;
mod reason_advice;
mod seat_data;
mod service_problems;
mod services;
mod situation;
mod trust_problems;
mod voter_problems;
mod voters;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use self::{
    advice::plural,
    cluster_problems::{cluster_problems, other_findings, planned_removal, unconfirmed},
    condition::own_condition,
    local_problems::{host_conditions, local_problems},
    problem::first_step_for,
    situation::{Phase, Situation},
    voter_problems::voter_problems,
};
pub use self::{
    advice::{Advice, LastResort, Platform, Task, list, only_host},
    agent_voters::concerns_only_servers,
    command::{Command, NodeArgument},
    condition::Condition,
    facts::{
        Backups, Contact, Facts, Launcher, Leadership, LocalServer, Probe, ProbedMember, Settings,
    },
    hosts::{AgentCounts, HostHealth, HostRole, HostState, Remark},
    problem::Problem,
    reason_advice::ReasonContext,
    services::{Service, ServiceState},
    voters::{Progress, ServerStatus, ServerSummary, VoterState},
};
pub use chronik_core::problem_code::{Code, catalogue};

#[derive(Debug, Clone)]
pub struct Status {
    pub health: Health,
    pub summary: String,
    /// `None` unless the cluster is available.
    pub failures_tolerated: Option<usize>,
    pub is_writable: Option<bool>,
    /// True if there is no sign of a server.
    pub has_only_agents: bool,
    /// The evidence that is missing, so that other agents may disagree.
    pub partial_reason: Option<&'static str>,
    pub local_progress: Option<Progress>,
    pub voters: Vec<VoterState>,
    /// The members in the order of their ids, and then the voters that gossip does not know.
    pub hosts: Vec<HostState>,
    pub counts: AgentCounts,
    /// Most urgent first.
    pub problems: Vec<Problem>,
    /// What this agent tells the others about its host.
    pub condition: Option<Condition>,
}

/// The overall health of the cluster, as seen by one agent.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum Health {
    /// Nothing needs attention.
    Healthy,
    /// The cluster works, but a problem needs attention.
    Degraded,
    /// The cluster has not formed yet.
    Forming,
    /// There is no quorum or no data, writes fail, or an operator must resolve a conflict.
    Unavailable,
}

/// Computes the status of the cluster from everything that one agent knows.
pub fn assess(facts: &Facts<'_>) -> Status {
    let mut situation = Situation::new(facts);
    let problems = situation.problems();

    // While a cluster forms, its problems say what this host waits for, which is not its fault.
    if situation.phase != Phase::Forming {
        hosts::mark_problems(&mut situation.hosts, &situation.voters, &problems);
    }

    // Problems decide the health only of a cluster that works. `Unconfirmed` means that writes have just committed but
    // the checks now fail, so that cluster still counts as available.
    let is_degraded = problems.iter().any(|problem| problem.degrades);
    let has_no_copy = problems.iter().any(|problem| problem.code == Code::NoCopy);
    let health = match situation.phase {
        Phase::Quorate if has_no_copy => Health::Unavailable,
        Phase::Forming => Health::Forming,
        Phase::Unconfirmed => Health::Degraded,
        Phase::DiscoveryOnly | Phase::Quorate if is_degraded => Health::Degraded,
        Phase::DiscoveryOnly | Phase::Quorate => Health::Healthy,
        Phase::NoQuorum
        | Phase::NotWritable
        | Phase::Conflict
        | Phase::Quarantine
        | Phase::Recovering
        | Phase::Unreached => Health::Unavailable,
    };

    let is_available = matches!(health, Health::Healthy | Health::Degraded)
        && situation.phase != Phase::DiscoveryOnly;
    let local_member = facts.verdict.and_then(|verdict| verdict.member(facts.me));
    Status {
        health,
        summary: if has_no_copy && situation.phase == Phase::Quorate {
            "The agents have a quorum, but no server has data.".to_owned()
        } else {
            situation.summary()
        },
        failures_tolerated: is_available.then(|| situation.failures_tolerated()),
        is_writable: situation.is_writable(),
        has_only_agents: situation.has_only_agents,
        partial_reason: situation.partial_reason(),
        local_progress: local_member.map(|member| facts.progress(member)),
        counts: AgentCounts::of(&situation.hosts),
        voters: situation.voters,
        hosts: situation.hosts,
        problems,
        condition: own_condition(facts),
    }
}

impl Status {
    /// Returns the first steps for these voters, or none unless each has one.
    pub fn first_steps(&self, voters: &[&str]) -> Vec<Advice> {
        let mut steps = Vec::new();
        for name in voters {
            let Some(step) = first_step_for(name, &self.problems) else {
                return Vec::new();
            };
            steps.push(step);
        }
        Advice::merge(steps.into_iter())
    }
}

impl Situation<'_> {
    /// Returns all problems, most urgent first. The later sources leave out what the earlier ones have listed.
    fn problems(&self) -> Vec<Problem> {
        let of_voters = voter_problems(self);
        let mut problems = cluster_problems(self, &of_voters);
        problems.extend(of_voters);
        problems.extend(other_findings(self));

        problems.extend(planned_removal(self, &problems));
        problems.extend(unconfirmed(self, &problems));
        problems.extend(local_problems(self, &problems));
        problems.extend(service_problems::problems(self));
        problems.extend(host_problems::contact_problems(self, &problems));
        problems.extend(host_conditions(self, &problems));
        problems.extend(host_problems::notes(self, &problems));

        if let Some(recovery) = pending_recovery::problem(self) {
            problems.retain(|problem| !pending_recovery::explains(problem));
            problems.push(recovery);
        }

        // Notes go last, and within each group, those marked `is_first` lead.
        problems.sort_by_key(|problem| (!problem.degrades, !problem.is_first));
        problems
    }

    /// Describes the cluster's state in one or two sentences.
    fn summary(&self) -> String {
        let knows_voters = !self.voters.is_empty();
        let sentence = match self.phase {
            Phase::Quorate => return self.quorate_summary(),
            Phase::NotWritable => return self.not_writable_summary(),
            Phase::NoQuorum => return self.no_quorum_summary(),
            Phase::DiscoveryOnly => return self.discovery_summary(),
            Phase::Forming if knows_voters && !self.has_only_agents => {
                "The cluster's initial members are agreed; waiting for their servers to start."
            }
            // A fault means that the agent's own stored state is unusable, so a cluster may exist without its knowing.
            Phase::Forming if self.facts.bootstrap.fault.is_some() => {
                "This agent knows no cluster, and cannot use its state."
            }
            Phase::Forming => "No cluster has been bootstrapped yet.",
            Phase::Unconfirmed => {
                "Writes committed a few seconds ago, but the latest checks cannot confirm that \
                 they still do."
            }
            // In quarantine, the agent's state may be a copy of another host's.
            Phase::Quarantine => {
                "This host is kept away from the cluster that its state came from."
            }
            // The rivals are the hosts whose servers still have a leader in the replaced cluster.
            Phase::Conflict if !self.rivals.is_empty() => {
                "Split brain: the cluster that a recovery has replaced still accepts writes."
            }
            Phase::Conflict => "Split brain or a duplicate node id must be resolved.",
            Phase::Recovering => "The cluster is being recovered.",
            Phase::Unreached => "The cluster exists, but none of its members is within reach.",
        };
        sentence.to_owned()
    }

    fn discovery_summary(&self) -> String {
        let alive = AgentCounts::of(&self.hosts).alive;
        let verb = if alive == 1 { "is" } else { "are" };
        format!(
            "{} {verb} alive, for discovery only.",
            plural(alive, "agent")
        )
    }

    /// Says how many voters are alive, and how many failures the cluster can tolerate.
    fn quorate_summary(&self) -> String {
        let count = self.describe_alive_voters();
        let tolerated = self.failures_tolerated();
        if tolerated > 0 && self.facts.cluster_of_agents().is_some() {
            let failures = plural(tolerated, "failure");
            return format!("{count}. The agents' quorum survives {failures}.");
        }

        // This is true if the verdict reports data that is not replicated, which even one failure makes unavailable.
        let has_single_copy = self.has_single_copy();

        if tolerated > 0 {
            let failures = plural(tolerated, "failure");
            let exception = if has_single_copy {
                ", but data that has one copy cannot"
            } else {
                ""
            };
            return format!("{count}. The cluster can tolerate {failures}{exception}.");
        }

        // The tolerance can be zero although more voters are alive than a quorum needs, as when one of them lags.
        let has_spare_voter = self.available > self.facts.quorum.required;
        if self.facts.cluster_of_agents().is_some() {
            format!("{count}. One more failure ends the quorum.")
        } else if !has_spare_voter {
            format!("{count}. One more failure stops the cluster.")
        } else if has_single_copy {
            format!("{count}. One failure can make data unavailable or lose it.")
        } else {
            format!("{count}. One failure may stop the cluster.")
        }
    }

    fn not_writable_summary(&self) -> String {
        let count = self.describe_alive_voters();
        format!("{count}, but the cluster does not accept writes.")
    }

    fn no_quorum_summary(&self) -> String {
        if let Some(kept) = pending_recovery::kept_host(self) {
            return format!("A recovery from the data of {kept} is pending.");
        }

        let count = self.describe_alive_voters();
        let required = self.facts.quorum.required;

        if self.facts.quorum.stale || self.may_be_cut_off() {
            format!("No quorum is visible from this host: {count}.")
        } else if self.voters.is_empty() || self.available >= required {
            "Quorum cannot be confirmed.".to_owned()
        } else {
            format!("Quorum is lost: {count}, and the cluster needs {required}.")
        }
    }

    fn describe_alive_voters(&self) -> String {
        let alive = self.available;
        let voters = self.voters.len();
        let verb = if alive == 1 { "is" } else { "are" };
        format!("{alive} of {voters} voters {verb} alive")
    }

    /// Returns the verdict's tolerance, or less if this agent knows of further failures. It is 0 if health is
    /// unconfirmed or an expected verdict is missing. Where no verdict is expected, the available voters alone decide.
    fn failures_tolerated(&self) -> usize {
        if self.phase == Phase::Unconfirmed || self.facts.lacks_verdict() {
            return 0;
        }

        let spare_voters = self.available.saturating_sub(self.facts.quorum.required);
        let Some(verdict) = self.facts.verdict else {
            return spare_voters;
        };
        let assessment = verdict.assess(self.facts.membership);
        assessment.failures_tolerated.min(spare_voters)
    }

    /// Returns whether the cluster accepts writes, or `None` if this agent cannot tell.
    fn is_writable(&self) -> Option<bool> {
        if self.has_only_agents || self.facts.cluster_of_agents().is_some() {
            return None;
        }

        match self.phase {
            Phase::Quorate | Phase::NotWritable => self.facts.is_writable(),
            Phase::NoQuorum | Phase::Recovering => {
                // Only an up-to-date view of known voters shows that a quorum lacks some (`needed`).
                // `facts.is_writable` is the verdict's claim. A claim that writes commit is not repeated here, because
                // it contradicts the phase.
                let is_lost =
                    !self.facts.quorum.stale && self.needed() > 0 && !self.voters.is_empty();
                if is_lost || self.facts.is_writable() == Some(false) {
                    Some(false)
                } else {
                    None
                }
            }
            Phase::DiscoveryOnly
            | Phase::Forming
            | Phase::Unconfirmed
            | Phase::Conflict
            | Phase::Quarantine
            | Phase::Unreached => None,
        }
    }

    /// Returns why this agent's status of a running cluster rests on incomplete evidence, or `None` if it does not.
    fn partial_reason(&self) -> Option<&'static str> {
        let has_no_cluster_to_check = matches!(
            self.phase,
            Phase::DiscoveryOnly | Phase::Forming | Phase::Quarantine | Phase::Unreached
        );
        if has_no_cluster_to_check {
            return None;
        }

        if self.facts.quorum.stale {
            return Some("this agent has no recent contact with the others");
        }
        if self.phase == Phase::Unconfirmed {
            return Some("the latest checks were inconclusive");
        }
        let Some(verdict) = self.facts.verdict else {
            if self.has_only_agents {
                return None;
            }
            return Some("no agent has reported whether writes commit and the voters keep up");
        };

        // The verdict is the planners' report on the servers. It may have passed over a voter, or say that writes
        // commit although this agent counts no quorum.
        let contradicts_verdict = self.phase == Phase::NoQuorum && verdict.is_writable;
        let is_partial = verdict.assess(self.facts.membership).is_partial || contradicts_verdict;
        is_partial.then_some("not every voter could be checked")
    }
}

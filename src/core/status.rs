//! Assesses the cluster's health, finds the cause of each problem, and chooses the advice.
//!
//! [`assess`] is the only source of a status. Each problem is complete when it is created.

mod advice;
mod cluster_problems;
mod condition;
mod facts;
mod local_problems;
mod problem;
mod reason_advice;
mod situation;
mod voter_problems;
mod voters;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use self::{
    advice::plural,
    cluster_problems::{cluster_problems, other_findings, planned_removal, unconfirmed},
    condition::own_condition,
    local_problems::{host_conditions, local_problems},
    situation::{Phase, Situation},
    voter_problems::voter_problems,
};
pub use self::{
    advice::{Advice, LastResort, Platform, Task},
    condition::Condition,
    facts::{Backups, Facts, LocalServer, Probe, ProbedMember, Settings},
    problem::Problem,
    reason_advice::ReasonContext,
    voters::{Progress, ServerStatus, VoterState},
};
pub use crate::problem_code::{Code, catalogue};

#[derive(Debug, Clone)]
pub struct Status {
    pub health: Health,
    pub summary: String,
    /// `None` unless the cluster is available.
    pub failures_tolerated: Option<usize>,
    pub is_writable: Option<bool>,
    /// The evidence that is missing, so that other agents may disagree.
    pub partial_reason: Option<&'static str>,
    pub local_progress: Option<Progress>,
    pub voters: Vec<VoterState>,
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
    /// There is no quorum, writes fail, or an operator must resolve a conflict.
    Unavailable,
}

pub fn assess(facts: &Facts<'_>) -> Status {
    let situation = Situation::new(facts);
    let (phase, problems) = (situation.phase, situation.problems());
    let health = match phase {
        Phase::Forming => Health::Forming,
        Phase::Unconfirmed => Health::Degraded,
        Phase::DiscoveryOnly | Phase::Quorate if problems.iter().any(|it| it.degrades) => {
            Health::Degraded
        }
        Phase::DiscoveryOnly | Phase::Quorate => Health::Healthy,
        Phase::NoQuorum
        | Phase::NotWritable
        | Phase::Conflict
        | Phase::Quarantine
        | Phase::Recovering
        | Phase::Unreached => Health::Unavailable,
    };
    Status {
        health,
        summary: situation.summary(),
        failures_tolerated: matches!(phase, Phase::Quorate | Phase::Unconfirmed)
            .then(|| situation.failures_tolerated()),
        is_writable: situation.is_writable(),
        partial_reason: situation.partial_reason(),
        local_progress: facts
            .verdict
            .and_then(|it| it.member(facts.me))
            .map(|it| facts.progress(it)),
        voters: situation.voters,
        problems,
        condition: own_condition(facts),
    }
}

impl Status {
    /// Returns the first steps for these voters, or none unless each has one.
    pub fn first_steps(&self, voters: &[&str]) -> Vec<Advice> {
        let about = |name| {
            self.problems
                .iter()
                .find(|it| it.node.as_deref() == Some(name))?
                .advice
                .first()
        };
        let steps: Option<Vec<_>> = voters.iter().copied().map(about).collect();
        Advice::merge(steps.into_iter().flatten())
    }
}

impl Situation<'_> {
    fn problems(&self) -> Vec<Problem> {
        let of_voters = voter_problems(self);
        let mut problems = [
            cluster_problems(self, &of_voters),
            of_voters,
            other_findings(self),
        ]
        .concat();
        problems.extend(planned_removal(self, &problems));
        problems.extend(unconfirmed(self, &problems));
        problems.extend(local_problems(self, &problems));
        problems.extend(host_conditions(self, &problems));
        problems.sort_by_key(|problem| (!problem.degrades, !problem.is_first));
        problems
    }

    fn summary(&self) -> String {
        let (alive, required, voters) = (
            self.available,
            self.facts.quorum.required,
            self.voters.len(),
        );
        let count = format!(
            "{alive} of {voters} voters {} alive",
            if alive == 1 { "is" } else { "are" }
        );
        let tolerated = self.failures_tolerated();
        let has_single_copy = self.has_single_copy();
        match self.phase {
            Phase::DiscoveryOnly => {
                "No server cluster is configured; the agent provides discovery only.".to_owned()
            }
            Phase::Forming if voters == 0 && self.facts.bootstrap.fault.is_some() => {
                "This agent knows no cluster, and cannot use its state.".to_owned()
            }
            Phase::Forming if voters == 0 => "No cluster has been bootstrapped yet.".to_owned(),
            Phase::Forming => {
                "The cluster's initial members are agreed; waiting for their servers to start.".to_owned()
            }
            Phase::Unconfirmed => {
                "Writes committed a few seconds ago, but the latest checks cannot confirm that they still do."
                    .to_owned()
            }
            Phase::NotWritable if self.replicates_nothing() => {
                format!(
                    "{count}, but the cluster cannot commit changes. Each server may still serve its own data."
                )
            }
            Phase::NotWritable => format!("{count}, but the cluster does not accept writes."),
            Phase::Quorate if tolerated == 0 && alive > required && has_single_copy => {
                format!("{count}. One failure can make data unavailable or lose it.")
            }
            Phase::Quorate if tolerated == 0 && alive > required => {
                format!("{count}. One failure may stop the cluster.")
            }
            Phase::Quorate if tolerated == 0 => format!("{count}. One more failure stops the cluster."),
            Phase::Quorate => {
                let exception = if has_single_copy { ", but data that has one copy cannot" } else { "" };
                format!("{count}. The cluster can tolerate {}{exception}.", plural(tolerated, "failure"))
            }
            Phase::NoQuorum if self.facts.quorum.stale || self.may_be_cut_off() => {
                format!("No quorum is visible from this host: {count}.")
            }
            Phase::NoQuorum if voters == 0 || alive >= required => "Quorum cannot be confirmed.".to_owned(),
            Phase::NoQuorum => format!("Quorum is lost: {count}, and the cluster needs {required}."),
            Phase::Quarantine => {
                "This host is kept away from the cluster that its state came from.".to_owned()
            }
            Phase::Conflict if !self.rivals.is_empty() => {
                "Split brain: the cluster that a recovery has replaced still accepts writes.".to_owned()
            }
            Phase::Conflict => "Split brain or a duplicate node id must be resolved.".to_owned(),
            Phase::Recovering => "The cluster is being recovered.".to_owned(),
            Phase::Unreached => "The cluster exists, but none of its members is within reach.".to_owned(),
        }
    }

    /// Returns the verdict's tolerance, or less if this agent knows of further failures.
    fn failures_tolerated(&self) -> usize {
        let surplus = self.available.saturating_sub(self.facts.quorum.required);
        match self.facts.verdict {
            _ if self.phase == Phase::Unconfirmed => 0,
            Some(verdict) => verdict
                .assess(self.facts.membership)
                .failures_tolerated
                .min(surplus),
            None if self.facts.lacks_verdict() => 0,
            None => surplus,
        }
    }

    fn is_writable(&self) -> Option<bool> {
        match self.phase {
            Phase::Quorate | Phase::NotWritable => self.facts.is_writable(),
            Phase::NoQuorum | Phase::Recovering => {
                let is_lost =
                    !self.facts.quorum.stale && self.needed() > 0 && !self.voters.is_empty();
                (is_lost || self.facts.is_writable() == Some(false)).then_some(false)
            }
            Phase::DiscoveryOnly
            | Phase::Forming
            | Phase::Unconfirmed
            | Phase::Conflict
            | Phase::Quarantine
            | Phase::Unreached => None,
        }
    }

    fn partial_reason(&self) -> Option<&'static str> {
        match self.facts.verdict {
            _ if matches!(
                self.phase,
                Phase::DiscoveryOnly | Phase::Forming | Phase::Quarantine | Phase::Unreached
            ) =>
            {
                None
            }
            _ if self.facts.quorum.stale => {
                Some("this agent has no recent contact with the others")
            }
            _ if self.phase == Phase::Unconfirmed => Some("the latest checks were inconclusive"),
            Some(verdict) => {
                let is_partial = verdict.assess(self.facts.membership).is_partial
                    || self.phase == Phase::NoQuorum && verdict.is_writable;
                is_partial.then_some("not every voter could be checked")
            }
            None => Some("no agent has reported whether writes commit and the voters keep up"),
        }
    }
}

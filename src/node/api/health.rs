//! Evaluates the conditions of `health --for` and `GET /v1/health`. The inputs are API responses, so that the command
//! and the route apply the same rules.

use chronik_core::{escape::shown, node::NodeId, string_enum::StringEnum};
use chronik_os::kubernetes;
use chronik_rules::status::Code;
use chronik_servers::{LocalServerState, ServerFlag};

use super::{
    bootstrap::{DecisionName, Server},
    status::{ClusterStatus, Health, Progress, ServerStatus, StatusProblem},
    voters::Voters,
};

const UNCHECKED_COPIES: &str = "nothing shows that every server has caught up: give each agent an --endpoint-check with \
     the option `copy`, as own-server.md describes";

/// A condition on the local server.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum HealthCheck {
    Vote,
    Ready,
    Replicated,
    CaughtUp,
    Leader,
}

impl StringEnum for HealthCheck {
    const ALL: &'static [Self] = &[
        Self::Vote,
        Self::Ready,
        Self::Replicated,
        Self::CaughtUp,
        Self::Leader,
    ];

    fn word(self) -> &'static str {
        match self {
            Self::Vote => "vote",
            Self::Ready => "ready",
            Self::Replicated => "replicated",
            Self::CaughtUp => "caught-up",
            Self::Leader => "leader",
        }
    }

    fn meaning(self) -> &'static str {
        match self {
            Self::Vote => {
                "The local server is a voter in the expected cluster, \
                 has a leader and has not stalled"
            }
            Self::Ready => {
                "Like `vote`, once the local server has caught up after its start. \
                 It also passes during an election, so it suits a pod's readiness"
            }
            Self::Replicated => {
                "The local server passes `vote`, all replicas have caught up and writes commit, \
                 so the next host may be stopped"
            }
            Self::CaughtUp => {
                "The local server has caught up, or waits because the cluster needs no \
                 further member, and all voters are up and have a leader, \
                 so an instance refresh may terminate an old host"
            }
            Self::Leader => "The local server passes `vote` and is the leader",
        }
    }
}

impl HealthCheck {
    /// Returns true if the check concerns the local server alone. The others say whether the next host may go.
    pub fn is_readiness(self) -> bool {
        matches!(self, Self::Vote | Self::Ready | Self::Leader)
    }

    /// Returns true if the check says whether clients may use the local server, whichever voter it is.
    pub(crate) fn is_for_any_voter(self) -> bool {
        matches!(self, Self::Vote | Self::Ready)
    }
}

/// What an agent knows about its server.
#[derive(Debug)]
pub struct HealthEvidence {
    pub id: NodeId,
    pub is_voter: bool,
    pub is_surplus: bool,
    /// The server's last report about itself.
    pub report: Option<Server>,
    /// `None` without a driver.
    pub voters: Option<Voters>,
    pub status: ClusterStatus,
}

impl HealthEvidence {
    /// Returns true if a bootstrap decision with these reason codes keeps the server out because the cluster is full.
    pub fn is_surplus<'a>(
        decision: DecisionName,
        mut reasons: impl Iterator<Item = &'a str>,
    ) -> bool {
        decision == DecisionName::Wait && reasons.any(|code| code == "enough_voters")
    }

    /// Returns a sentence if the condition holds, and otherwise the reasons why it does not.
    pub fn check(&self, what: HealthCheck) -> Result<&'static str, Vec<String>> {
        // A surplus server waits outside the cluster because there are enough voters. It can pass only `caught-up`, for
        // which the cluster's health is judged in place of its membership.
        let is_surplus = what == HealthCheck::CaughtUp && self.is_surplus;
        let waits_for_seat =
            what == HealthCheck::CaughtUp && self.status.copies.is_some() && !self.is_voter;
        let mut problems = if is_surplus {
            self.surplus_problems()
        } else if waits_for_seat {
            Vec::new()
        } else {
            self.member_problems(what)
        };

        if self.voters.is_none() {
            problems.extend(driverless_problems(&self.status, what));
        }
        problems.extend(progress_problems(&self.status, what));
        if !what.is_readiness() && self.status.copies.is_none() {
            problems.extend(down_voter_problems(&self.status));
        }

        if !problems.is_empty() {
            return Err(problems);
        }
        if is_surplus || waits_for_seat {
            return Ok("the cluster needs no further member, and all voters are up");
        }
        if self.has_only_agents() {
            return Ok("this host is a voter");
        }
        match what {
            HealthCheck::Vote | HealthCheck::Ready | HealthCheck::Replicated => {
                Ok("the local server is a voter")
            }
            HealthCheck::CaughtUp => Ok("the local server has caught up, and all voters are up"),
            HealthCheck::Leader => Ok("the local server is the leader"),
        }
    }

    /// Returns the reasons why the local server fails the check as a member of the cluster.
    fn member_problems(&self, what: HealthCheck) -> Vec<String> {
        // Only `caught-up` accepts a learner.
        let is_learner = what == HealthCheck::CaughtUp && self.is_listed_as_learner();

        let mut problems = Vec::new();
        if let Some(problem) = self.role_problem(what, is_learner) {
            problems.push(problem.to_owned());
        }
        if let Some(problem) = self.reported_problem() {
            problems.push(problem.to_owned());
        }

        // In a pod, `vote` and `ready` skip the server's own check while a server refuses the agent's login. Otherwise
        // every pod would become unready at once, and cut off the clients that can log in.
        let is_excused =
            what.is_for_any_voter() && kubernetes::is_in_pod() && self.is_login_refused();
        if !is_excused
            && let Some(response) = &self.voters
            && let Some(problem) = server_problem(response, &self.status, what, is_learner)
        {
            problems.push(problem);
        }
        problems
    }

    fn is_listed_as_learner(&self) -> bool {
        let Some(response) = &self.voters else {
            return false;
        };
        let mut members = response.members.iter();
        members.any(|member| member.id == Some(self.id) && !member.votes)
    }

    /// Returns true if the status says that a server refuses the agent's login.
    fn is_login_refused(&self) -> bool {
        let mut problems = self.status.problems.iter();
        problems.any(|problem| problem.cause.as_deref() == Some(Code::LoginRefused.as_str()))
    }

    /// A server that has never run proves nothing, so the cluster and its spare must be healthy. A refresh to a broken
    /// image therefore stops once the first new host is the spare. A failing service, handler or backup does not stop it,
    /// because the refresh may bring the correction.
    fn surplus_problems(&self) -> Vec<String> {
        let stops_refresh = |problem: &&StatusProblem| {
            let code = Code::named(&problem.code);
            let is_unrelated = code.concerns_only_clients() || code.concerns_only_backups();
            (problem.degrades && !is_unrelated) || code == Code::SpareNotReady
        };

        let problems = self.status.problems.iter();
        problems
            .filter(stops_refresh)
            .map(|problem| shown(&problem.message).into_owned())
            .collect()
    }

    /// Returns a problem if the local server lacks the role that the check requires: learner, voter or leader.
    fn role_problem(&self, what: HealthCheck, is_learner: bool) -> Option<&'static str> {
        if self.has_only_agents() {
            return self.agent_role_problem(what);
        }

        if what == HealthCheck::CaughtUp {
            if self.is_voter || is_learner {
                return None;
            }
            return Some(
                "the local server is neither a voter nor a learner: see `chronik-agent status`",
            );
        }

        if !self.is_voter {
            return Some(
                "the local server is not a voter: \
                 see `chronik-agent bootstrap` and `chronik-agent voters`",
            );
        }

        if what == HealthCheck::Leader {
            let Some(response) = &self.voters else {
                return Some("only an agent with --server knows whether its server leads");
            };
            let leader = response.leader.as_ref().and_then(|leader| leader.id);
            if leader != Some(self.id) {
                return Some("the local server is not the leader");
            }
        }
        None
    }

    fn has_only_agents(&self) -> bool {
        self.status.view.agents_only
    }

    /// Returns the result of [`Self::role_problem`] for a cluster without a server.
    fn agent_role_problem(&self, what: HealthCheck) -> Option<&'static str> {
        if what == HealthCheck::Leader {
            return Some("a cluster that consists only of agents has no leader");
        }
        if self.is_voter {
            return None;
        }
        Some("this host is not a voter: see `chronik-agent status`")
    }

    /// Returns the problem that the server's own reports show. A driver's poll is more recent than they are.
    fn reported_problem(&self) -> Option<&'static str> {
        let mut voters = self.status.voters.iter();
        let has_lost_data =
            voters.any(|voter| voter.id == Some(self.id) && voter.server == ServerStatus::DataLost);
        if has_lost_data {
            return Some("the local server has lost its data");
        }

        let has_driver = self.voters.is_some();
        if has_driver {
            return None;
        }

        // Without a report, or without heartbeats to judge (`up` is `None`), nothing is known against the server.
        let report = self.report.as_ref()?;
        let is_up = report.up?;
        if !is_up {
            return Some("the local server has stopped reporting to its agent");
        }
        if !report.has_state {
            return Some("the local server has no data");
        }
        None
    }
}

/// Returns what the agents themselves know against the check: the loss of their quorum, and the seats without a copy.
fn driverless_problems(status: &ClusterStatus, what: HealthCheck) -> Vec<String> {
    if status.health == Health::Unavailable {
        return vec![shown(&status.summary).into_owned()];
    }
    let Some(copies) = &status.copies else {
        return Vec::new();
    };

    let mut gaps = Vec::new();
    if copies.has_data || !what.is_readiness() {
        gaps.extend(&copies.local_gap);
    }
    if !what.is_readiness() {
        gaps.extend(&copies.gap);
    }
    if gaps.is_empty() && what == HealthCheck::CaughtUp && copies.has_unchecked() {
        return vec![UNCHECKED_COPIES.to_owned()];
    }
    gaps.into_iter()
        .map(|gap| shown(gap).into_owned())
        .collect()
}

/// Returns the reasons why the check fails although the servers respond.
///
/// A readiness probe ignores faults of the whole cluster, such as a full database. Failing on every host would cut off
/// the readers, and the operator who must free the space.
fn progress_problems(status: &ClusterStatus, what: HealthCheck) -> Vec<String> {
    let is_readiness = what.is_readiness();

    // A readiness probe judges only the local server.
    let mut servers = Vec::new();
    if !is_readiness {
        let others = status
            .voters
            .iter()
            .filter(|voter| voter.name != status.node);
        servers.extend(others.map(|voter| (&voter.name, voter.progress)));
    }
    servers.push((&status.node, status.local_progress));

    let mut problems = Vec::new();
    for (name, progress) in servers {
        if progress == Some(Progress::Stalled) {
            problems.push(format!(
                "the server of {} responds, but does not replicate",
                shown(name)
            ));
        } else if progress == Some(Progress::Behind) && !is_readiness {
            problems.push(format!(
                "the server of {} lags behind the leader",
                shown(name)
            ));
        }
    }
    if is_readiness {
        return problems;
    }

    if status.writable == Some(false) {
        problems.push("the cluster does not accept writes".to_owned());
    }
    // `HealthUnconfirmed` means that no fault is known, but nothing confirms yet that writes commit or that the voters
    // hold the same data.
    for problem in &status.problems {
        if problem.code == Code::HealthUnconfirmed.as_str() || problem.is_old_peer_address() {
            problems.push(shown(&problem.message).into_owned());
        }
    }
    problems
}

/// Names the voters that are not up, except for stalled ones, which `progress_problems` reports.
fn down_voter_problems(status: &ClusterStatus) -> Vec<String> {
    status
        .voters
        .iter()
        .filter(|voter| !voter.available && voter.progress != Some(Progress::Stalled))
        .map(|voter| format!("voter {} is not up", shown(&voter.name)))
        .collect()
}

/// Returns the reason why the local server is not a healthy member, if there is one.
fn server_problem(
    response: &Voters,
    status: &ClusterStatus,
    what: HealthCheck,
    is_learner: bool,
) -> Option<String> {
    // The server does not answer the agent, or runs in another cluster. `troubles` has the agent's explanations.
    if !response.answers || response.state == Some(LocalServerState::WrongCluster) {
        let cause = response.troubles.join("; ");
        if cause.is_empty() {
            return Some("the server does not respond: see `chronik-agent self`".to_owned());
        }
        return Some(cause);
    }

    // An etcd learner that requires a login cannot name the leader, but it reports a problem if there is none.
    let is_healthy_learner = is_learner && response.troubles.is_empty();
    let has_leader = response.leader.is_some() || is_healthy_learner;
    // A kind of server that need not report a status may name no leader although it has one.
    let needs_leader = !is_leader_optional(&response.server);
    // The loss of the leader is another pod's fault, which must not make this one unready.
    let is_excused = what == HealthCheck::Ready && awaits_election(response, status);
    if !has_leader && needs_leader && !is_excused {
        return Some(
            "the server has no leader: check that it can reach a majority of the voters".to_owned(),
        );
    }

    if what == HealthCheck::Ready && response.catching_up {
        return Some(
            "the local server has not caught up since its start: see `chronik-agent status`"
                .to_owned(),
        );
    }

    // Otherwise, a missing or lagging replica does not fail a readiness probe.
    if what.is_readiness() {
        return None;
    }
    let detail = response.replication_pending.as_ref()?;
    Some(format!("replication is not complete: {detail}"))
}

/// Returns true if most voters are up, and no leader has found the local server cut off from them.
fn awaits_election(response: &Voters, status: &ClusterStatus) -> bool {
    let voters = Vec::from_iter(response.members.iter().filter(|member| member.votes));
    let up = voters.iter().filter(|voter| voter.up).count();
    up > voters.len() / 2 && status.local_progress != Some(Progress::Down)
}

/// Returns true if the server with this `--server` value need not report a status, and so may name no leader.
fn is_leader_optional(server: &str) -> bool {
    let Ok(server) = server.parse::<ServerFlag>() else {
        return false;
    };
    !server.is_api() && server.kind().properties().is_status_optional
}

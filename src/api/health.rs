//! Evaluates the conditions of `health --for` and `GET /v1/health`. The inputs are API responses, so that the command
//! applies the same rules to an older agent.

use chronik_core::{escape::shown, node::NodeId, status::Code, string_enum::StringEnum};

use super::{
    bootstrap::{DecisionName, Server},
    status::{ClusterStatus, Progress, ServerStatus},
    voters::VotersResponse,
};
use crate::{
    os::kubernetes,
    servers::{LocalServerState, ServerFlag},
};

/// A condition on the local server.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum HealthCheck {
    Vote,
    Replicated,
    CaughtUp,
    Leader,
}

impl StringEnum for HealthCheck {
    const ALL: &'static [Self] = &[Self::Vote, Self::Replicated, Self::CaughtUp, Self::Leader];

    fn word(self) -> &'static str {
        match self {
            Self::Vote => "vote",
            Self::Replicated => "replicated",
            Self::CaughtUp => "caught-up",
            Self::Leader => "leader",
        }
    }

    fn meaning(self) -> &'static str {
        match self {
            Self::Vote => {
                "The local server is a voter in the expected cluster, has a leader and has not stalled"
            }
            Self::Replicated => {
                "In addition, all replicas have caught up and writes commit, so the next host may be stopped"
            }
            Self::CaughtUp => {
                "The local server has caught up, or waits because the cluster needs no further member, and all voters \
                 are up and have a leader, so an instance refresh may terminate an old host"
            }
            Self::Leader => "The local server passes `vote` and is the leader",
        }
    }
}

impl HealthCheck {
    fn is_readiness(self) -> bool {
        matches!(self, Self::Vote | Self::Leader)
    }
}

/// What an agent knows about its server.
#[derive(Debug)]
pub(crate) struct HealthEvidence {
    pub(crate) id: NodeId,
    pub(crate) is_voter: bool,
    pub(crate) is_surplus: bool,
    /// The server's last report about itself.
    pub(crate) report: Option<Server>,
    /// `None` without a driver.
    pub(crate) voters: Option<VotersResponse>,
    /// `None` if the agent is too old to have a status.
    pub(crate) status: Option<ClusterStatus>,
}

impl HealthEvidence {
    /// Returns true if a bootstrap decision with these reason codes keeps the server out because the cluster is full.
    pub(crate) fn is_surplus<'a>(
        decision: DecisionName,
        mut reasons: impl Iterator<Item = &'a str>,
    ) -> bool {
        decision == DecisionName::Wait && reasons.any(|code| code == "enough_voters")
    }

    /// Returns a sentence if the condition holds, and otherwise the reasons why it does not.
    pub(crate) fn check(&self, what: HealthCheck) -> Result<&'static str, Vec<String>> {
        let is_surplus = what == HealthCheck::CaughtUp && self.is_surplus;
        let mut problems = if is_surplus {
            self.surplus_problems()
        } else {
            self.member_problems(what)
        };
        problems.extend(
            self.status
                .iter()
                .flat_map(|status| progress_problems(status, what)),
        );
        if what == HealthCheck::CaughtUp {
            let voters = self.status.iter().flat_map(|status| &status.voters);
            let down = voters
                .filter(|voter| !voter.available && voter.progress != Some(Progress::Stalled));
            problems.extend(down.map(|voter| format!("voter {} is not up", shown(&voter.name))));
        }
        match what {
            _ if !problems.is_empty() => Err(problems),
            _ if is_surplus => Ok("the cluster needs no further member, and all voters are up"),
            HealthCheck::Vote | HealthCheck::Replicated => Ok("the local server is a voter"),
            HealthCheck::CaughtUp => Ok("the local server has caught up, and all voters are up"),
            HealthCheck::Leader => Ok("the local server is the leader"),
        }
    }

    fn member_problems(&self, what: HealthCheck) -> Vec<String> {
        let mut members = self
            .voters
            .iter()
            .flat_map(|response| &response.voters.members);
        let is_learner =
            what == HealthCheck::CaughtUp && members.any(|it| it.id == Some(self.id) && !it.votes);
        let problems = self
            .role_problem(what, is_learner)
            .into_iter()
            .chain(self.reported_problem());
        let mut causes = self
            .status
            .iter()
            .flat_map(|it| &it.problems)
            .filter_map(|it| it.cause.as_deref());
        // Every pod would become unready at once, and cut off the clients that can log in.
        let is_excused = what == HealthCheck::Vote
            && kubernetes::is_in_pod()
            && causes.any(|it| it == Code::LoginRefused.as_str());
        let of_server = if is_excused {
            None
        } else {
            self.voters
                .as_ref()
                .and_then(|it| server_problem(it, what, is_learner))
        };
        problems.map(str::to_owned).chain(of_server).collect()
    }

    /// A server that has never run proves nothing, so the cluster and its spare must be healthy. A refresh to a broken
    /// image therefore stops once the first new host is the spare.
    fn surplus_problems(&self) -> Vec<String> {
        let problems = self.status.iter().flat_map(|status| &status.problems);
        let blocking = problems.filter(|it| it.degrades || it.code == Code::SpareNotReady.as_str());
        blocking.map(|it| shown(&it.message).into_owned()).collect()
    }

    fn role_problem(&self, what: HealthCheck, is_learner: bool) -> Option<&'static str> {
        match (what, &self.voters) {
            (HealthCheck::CaughtUp, _) => (!self.is_voter && !is_learner).then_some(
                "the local server is neither a voter nor a learner: see `chronik-agent status`",
            ),
            _ if !self.is_voter => Some(
                "the local server is not a voter: \
                see `chronik-agent bootstrap` and `chronik-agent voters`",
            ),
            (HealthCheck::Leader, None) => {
                Some("only an agent with --server knows whether its server leads")
            }
            (HealthCheck::Leader, Some(response)) => {
                let leader = response.voters.leader.as_ref().and_then(|leader| leader.id);
                (leader != Some(self.id)).then_some("the local server is not the leader")
            }
            (HealthCheck::Vote | HealthCheck::Replicated, _) => None,
        }
    }

    /// Returns the problem that the server's own reports show. A driver's poll is more recent than they are.
    fn reported_problem(&self) -> Option<&'static str> {
        let mut voters = self.status.iter().flat_map(|status| &status.voters);
        if voters.any(|it| it.id == Some(self.id) && it.server == ServerStatus::DataLost) {
            return Some("the local server has lost its data");
        }
        let report = self.report.as_ref().filter(|_| self.voters.is_none())?;
        if report.up? {
            (!report.has_state).then_some("the local server has no data")
        } else {
            Some("the local server has stopped reporting to its agent")
        }
    }
}

/// Returns the reasons why the check fails although the servers respond.
///
/// A readiness probe ignores faults of the whole cluster, such as a full database. Failing on every host would cut off
/// the readers, and the operator who must free the space.
fn progress_problems(status: &ClusterStatus, what: HealthCheck) -> Vec<String> {
    let is_readiness = what.is_readiness();
    let others = status
        .voters
        .iter()
        .filter(|voter| !is_readiness && voter.name != status.node);
    let servers = others
        .map(|voter| (&voter.name, voter.progress))
        .chain([(&status.node, status.local_progress)]);
    let lagging = servers.filter_map(|(name, progress)| match progress {
        Some(Progress::Stalled) => Some(format!(
            "the server of {} responds, but does not replicate",
            shown(name)
        )),
        Some(Progress::Behind) if !is_readiness => Some(format!(
            "the server of {} lags behind the leader",
            shown(name)
        )),
        Some(_) | None => None,
    });
    let mut problems: Vec<_> = lagging.collect();
    if !is_readiness {
        problems.extend(
            (status.writable == Some(false))
                .then(|| "the cluster does not accept writes".to_owned()),
        );
        let unconfirmed = status
            .problems
            .iter()
            .filter(|problem| problem.code == Code::HealthUnconfirmed.as_str());
        problems.extend(unconfirmed.map(|problem| shown(&problem.message).into_owned()));
    }
    problems
}

/// Returns the reason why the local server is not a healthy member, if there is one.
fn server_problem(
    response: &VotersResponse,
    what: HealthCheck,
    is_learner: bool,
) -> Option<String> {
    let voters = &response.voters;
    if !voters.answers || response.state == Some(LocalServerState::WrongCluster) {
        let cause = response.troubles.join("; ");
        return Some(if cause.is_empty() {
            "the server does not respond: see `chronik-agent self`".to_owned()
        } else {
            cause
        });
    }
    let is_leader_optional =
        |server: ServerFlag| !server.is_api() && server.kind().properties().is_status_optional;
    // An etcd learner that requires a login cannot name the leader, but it reports a problem if there is none.
    let has_leader = voters.leader.is_some() || is_learner && response.troubles.is_empty();
    if !has_leader && !voters.server.parse().is_ok_and(is_leader_optional) {
        return Some(
            "the server has no leader: check that it can reach a majority of the voters".to_owned(),
        );
    }
    response
        .replication_pending
        .as_ref()
        .filter(|_| !what.is_readiness())
        .map(|detail| format!("replication is not complete: {detail}"))
}

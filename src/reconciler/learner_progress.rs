//! Finds out whether the local server, if it is a learner, has caught up with the voters. Only health checks and the
//! status use the result; the leader's agent decides on promotion from its own observation.

use std::time::{Duration, Instant};

use super::observe::is_caught_up;
use crate::{
    bootstrap::Cluster,
    handle::{Handle, Stopped},
    servers::ServerPollResult,
};

/// Interval between comparisons while the learner keeps up. Each sends a request to every voter's agent.
const IDLE_INTERVAL: Duration = Duration::from_secs(5);

/// The result of the latest comparison between the local learner and the voters.
#[derive(Debug, Default)]
pub(super) struct LearnerProgress {
    caught_up_at: Option<Instant>,
}

impl LearnerProgress {
    /// Returns why the local server does not count as caught up, or `None` if it does or is not a learner.
    pub(super) async fn check(
        &mut self,
        handle: &Handle,
        (response, cluster): (&ServerPollResult, &Cluster),
        now: Instant,
    ) -> Result<Option<String>, Stopped> {
        let is_learner = response.members.iter().any(|it| it.member == response.identity.member && !it.votes);
        if !is_learner || self.caught_up_at.is_some_and(|at| now < at + IDLE_INTERVAL) {
            return Ok(None);
        }
        // A learner may know neither the leader nor the other members, so take the voters from gossip.
        let voters = cluster.voters.iter().filter_map(|voter| voter.id).collect();
        let reports = handle.survey_ways(voters).await?;
        let of_voters = reports.iter().filter(|(id, _)| cluster.has_voter(**id));
        let latest = of_voters.filter_map(|(_, report)| report.applied).max();
        let problem = match response.index.zip(latest) {
            Some((applied, latest)) if is_caught_up(applied, latest) => None,
            Some(_) => Some("the local learner has not caught up with the voters"),
            None => Some(
                "cannot tell whether the local learner has caught up: its applied index or the voters' \
                is unknown",
            ),
        };
        self.caught_up_at = problem.is_none().then_some(now);
        Ok(problem.map(str::to_owned))
    }
}

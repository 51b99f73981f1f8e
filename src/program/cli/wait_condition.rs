//! Defines the conditions that `wait` and `exec` wait for, and long-polls the API until one is met.

use std::{str::FromStr, time::Duration};

use chronik_core::{membership::MemberStatus, mode::VoterSource};
use chronik_node::api::{self, bootstrap::DecisionName};

use super::{
    client::{Client, ClientError, RawApiResponse, with_query},
    output::wait_progress::WaitProgress,
};

/// The maximum duration of one long poll, short enough not to hit a proxy's idle timeout.
const LONG_POLL_DURATION: Duration = Duration::from_secs(30);

/// A state of the agent to wait for.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Condition {
    /// The agent has been in contact with another agent.
    Joined,
    /// At least this number of members is alive.
    Members(usize),
    /// A majority of the voters is alive.
    Quorum,
    /// The server may start: the decision is `bootstrap`, `resume` or `join`.
    Bootstrap,
    /// A server has reported that the cluster has formed.
    Established,
    /// The local server is a voter.
    Vote,
}

impl FromStr for Condition {
    type Err = String;
    fn from_str(text: &str) -> Result<Self, String> {
        if let Some(count) = text.strip_prefix("members=") {
            let invalid = |_| format!("invalid number of members `{count}`; write members=3");
            return count.parse().map(Self::Members).map_err(invalid);
        }

        match text {
            "joined" => Ok(Self::Joined),
            "quorum" => Ok(Self::Quorum),
            "bootstrap" => Ok(Self::Bootstrap),
            "established" => Ok(Self::Established),
            "vote" => Ok(Self::Vote),
            _ => Err("write joined, members=N, quorum, bootstrap or established; `wait` also takes vote, replicated and caught-up".to_owned()),
        }
    }
}

/// The result of checking a response against the condition.
#[derive(Debug, Clone, PartialEq, Eq)]
enum ConditionStatus {
    /// The condition is met.
    Met,
    /// The condition is not met yet. The text says what is missing.
    Unmet(String),
    /// The decision is `conflict`, which waiting will not resolve. The text gives the reasons.
    Conflict(String),
}

/// The party on whose behalf the bootstrap decision is requested.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum DecisionRequester {
    /// The server itself. The agent records on disk that it gave this server a `bootstrap` decision.
    Server,
    /// A launcher such as `exec`, which tells the agent in a separate request when it starts the server. Holds the
    /// server's id, if known.
    Launcher(Option<String>),
}

/// The outcome of waiting for a condition.
#[derive(Debug)]
pub(crate) enum ConditionWaitResult {
    /// The condition was met by this response.
    Met(RawApiResponse),
    /// The decision is `conflict`, for the given reasons.
    Conflict(String),
    /// The timeout expired.
    TimedOut,
}

impl Condition {
    /// Returns true if a command that waits for this condition starts the local server.
    pub(crate) fn decides(self) -> bool {
        matches!(self, Self::Bootstrap | Self::Established)
    }

    /// Returns the conditions for starting a server. Even an established cluster may tell it to wait.
    pub(crate) fn then_bootstrap(self) -> impl Iterator<Item = Self> {
        let mut conditions = vec![self];
        if self != Self::Bootstrap {
            conditions.push(Self::Bootstrap);
        }
        conditions.into_iter()
    }

    /// Returns the API path to poll for this condition.
    pub(crate) fn path(self) -> &'static str {
        match self {
            Self::Joined => "/v1/self",
            Self::Members(_) => "/v1/members",
            Self::Quorum => "/v1/quorum",
            Self::Bootstrap | Self::Established | Self::Vote => "/v1/bootstrap",
        }
    }

    /// Returns the query parameters that a launcher such as `exec` adds to `GET /v1/bootstrap`: `look=true`, so that
    /// the agent does not record the request, and the server's id if it is known. Other requests get none.
    fn requester_query(self, requester: &DecisionRequester) -> Vec<(&'static str, String)> {
        let DecisionRequester::Launcher(server_id) = requester else {
            return Vec::new();
        };
        if self.path() != "/v1/bootstrap" {
            return Vec::new();
        }

        let mut query = vec![("look", "true".to_owned())];
        if let Some(id) = server_id {
            query.push(("server_id", id.clone()));
        }
        query
    }

    /// Checks the condition against a response from its path. An unmet condition carries the reason to show.
    fn evaluate(
        self,
        client: &Client,
        response: &RawApiResponse,
        source: VoterSource,
    ) -> Result<ConditionStatus, ClientError> {
        match self {
            Self::Joined => {
                let myself: api::LocalAgentInfo = client.parse(self.path(), response)?;
                if !myself.joined {
                    let why = "the agent has not been in contact with any other agent";
                    return Ok(ConditionStatus::Unmet(why.to_owned()));
                }
            }
            Self::Members(wanted) => {
                let members: api::Members = client.parse(self.path(), response)?;
                let all = members.members.iter();
                let alive = all
                    .filter(|member| member.status == MemberStatus::Alive)
                    .count();
                if alive < wanted {
                    let why = format!("{alive} of {wanted} members are alive");
                    return Ok(ConditionStatus::Unmet(why));
                }
            }
            Self::Quorum => {
                let quorum: api::Quorum = client.parse(self.path(), response)?;
                if !quorum.has_quorum {
                    return Ok(ConditionStatus::Unmet(quorum.reasons.join("; ")));
                }
            }
            Self::Bootstrap | Self::Established | Self::Vote => {
                let bootstrap = client.parse(self.path(), response)?;
                return Ok(self.evaluate_decision(&bootstrap, source));
            }
        }

        Ok(ConditionStatus::Met)
    }

    /// Checks one of the conditions that depend on the bootstrap decision.
    fn evaluate_decision(
        self,
        bootstrap: &api::bootstrap::BootstrapResponse,
        source: VoterSource,
    ) -> ConditionStatus {
        if bootstrap.decision == DecisionName::Conflict {
            return ConditionStatus::Conflict(bootstrap.why());
        }

        let must_wait = bootstrap.decision == DecisionName::Wait;
        let is_met = match self {
            Self::Vote => bootstrap.has_vote(source),
            Self::Established => bootstrap.established,
            Self::Joined | Self::Members(_) | Self::Quorum | Self::Bootstrap => !must_wait,
        };
        if is_met {
            return ConditionStatus::Met;
        }

        let why = if must_wait {
            bootstrap.why()
        } else if self == Self::Vote {
            "this host is not a voter yet: see `chronik-agent voters`".to_owned()
        } else {
            "nothing has reported yet that the cluster has formed".to_owned()
        };
        ConditionStatus::Unmet(why)
    }

    /// Polls the agent until the condition is met, a conflict occurs or `limit` expires.
    pub(crate) async fn wait(
        self,
        client: &Client,
        requester: &DecisionRequester,
        limit: Option<Duration>,
        waiting: &mut WaitProgress<'_, '_>,
    ) -> Result<ConditionWaitResult, ClientError> {
        let polling = self.poll_until_met(client, requester, waiting);
        match limit {
            None => polling.await,
            Some(limit) => tokio::time::timeout(limit, polling)
                .await
                .unwrap_or(Ok(ConditionWaitResult::TimedOut)),
        }
    }

    /// Long-polls the agent until the condition is met or there is a conflict, and prints the reason for waiting
    /// meanwhile. Temporary errors are retried as far as `waiting` allows.
    async fn poll_until_met(
        self,
        client: &Client,
        requester: &DecisionRequester,
        waiting: &mut WaitProgress<'_, '_>,
    ) -> Result<ConditionWaitResult, ClientError> {
        // Given the index of its last response, the agent answers only after a change, or once `wait` has passed. While
        // it responds, this loop has no deadline: `Self::wait` imposes the timeout.
        let mut index: Option<u64> = None;
        loop {
            let mut query = self.requester_query(requester);
            if let Some(index) = index {
                query.push(("index", index.to_string()));
                query.push(("wait", format!("{}s", LONG_POLL_DURATION.as_secs())));
            }
            let path = with_query(self.path(), query);

            let polled = waiting
                .report_during(client.get(&path, LONG_POLL_DURATION))
                .await;
            let response = match polled {
                // Retry without the index, to get the current state at once: the agent may have restarted.
                Err(error) if error.is_transient() => {
                    waiting.set_reason(error.to_string());
                    let path = with_query(self.path(), self.requester_query(requester));
                    waiting
                        .retry(async || client.get(&path, LONG_POLL_DURATION).await)
                        .await?
                }
                result => result?,
            };

            let source = if self == Self::Vote {
                waiting.retry(async || client.voter_source().await).await?
            } else {
                VoterSource::None
            };
            match self.evaluate(client, &response, source)? {
                ConditionStatus::Met => return Ok(ConditionWaitResult::Met(response)),
                ConditionStatus::Conflict(why) => return Ok(ConditionWaitResult::Conflict(why)),
                ConditionStatus::Unmet(missing) => {
                    waiting.set_reason(missing);
                    index = response.index;
                }
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parses_valid_conditions_and_rejects_others() {
        assert_eq!("members=3".parse(), Ok(Condition::Members(3)));
        assert_eq!("joined".parse(), Ok(Condition::Joined));
        assert_eq!("quorum".parse(), Ok(Condition::Quorum));
        assert_eq!("bootstrap".parse(), Ok(Condition::Bootstrap));
        assert_eq!("established".parse(), Ok(Condition::Established));
        assert_eq!("vote".parse(), Ok(Condition::Vote));

        for wrong in ["members", "members=x", "quorum=1", ""] {
            assert!(wrong.parse::<Condition>().is_err(), "{wrong}");
        }
    }
}

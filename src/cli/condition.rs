//! Defines the conditions that `wait` and `exec` wait for, and long-polls the API until one is met.

use std::{str::FromStr, time::Duration};

use super::{
    client::{Answer, Client, ClientError, with_query},
    waiting::Waiting,
};
use crate::{
    api::{self, founding::DecisionName},
    membership::MemberStatus,
};

/// The maximum duration of one long poll, short enough not to hit a proxy's idle timeout.
const SLICE: Duration = Duration::from_secs(30);

/// A state of the agent to wait for.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Condition {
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
        match text.split_once('=') {
            None if text == "joined" => Ok(Self::Joined),
            None if text == "quorum" => Ok(Self::Quorum),
            None if text == "bootstrap" => Ok(Self::Bootstrap),
            None if text == "established" => Ok(Self::Established),
            None if text == "vote" => Ok(Self::Vote),
            Some(("members", count)) => count
                .parse()
                .map(Self::Members)
                .map_err(|_| format!("invalid number of members `{count}`; write members=3")),
            None | Some(_) => {
                Err("write joined, members=N, quorum, bootstrap, established or vote".to_owned())
            }
        }
    }
}

/// The result of checking a response against the condition.
#[derive(Debug, Clone, PartialEq, Eq)]
enum Standing {
    /// The condition is met.
    Met,
    /// The condition is not met yet. The text says what is missing.
    Lacks(String),
    /// The decision is `conflict`, which waiting will not resolve. The text gives the reasons.
    Conflict(String),
}

/// The party on whose behalf the bootstrap decision is requested.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum Asker {
    /// The server itself. The agent records it when it returns a `bootstrap` decision.
    Server,
    /// A launcher such as `exec`, which reports the server's start separately. Holds the server's id, if known.
    Starter(Option<String>),
}

/// The outcome of waiting for a condition.
#[derive(Debug)]
pub(super) enum Waited {
    /// The condition was met by this response.
    Met(Answer),
    /// The decision is `conflict`, for the given reasons.
    Conflict(String),
    /// The timeout expired.
    TimedOut,
}

impl Condition {
    /// Returns the API path to poll for this condition.
    pub(super) fn path(self) -> &'static str {
        match self {
            Self::Joined => "/v1/self",
            Self::Members(_) => "/v1/members",
            Self::Quorum => "/v1/quorum",
            Self::Bootstrap | Self::Established | Self::Vote => "/v1/bootstrap",
        }
    }

    /// Returns the query parameters that identify the requester.
    fn about(self, asker: &Asker) -> impl Iterator<Item = (&'static str, String)> {
        let starter = match asker {
            Asker::Starter(id) if self.path() == "/v1/bootstrap" => Some(id),
            Asker::Starter(_) | Asker::Server => None,
        };
        let look = starter.map(|_| ("look", "true".to_owned()));
        let server_id = starter.and_then(Clone::clone).map(|id| ("server_id", id));
        look.into_iter().chain(server_id)
    }

    fn standing(self, client: &Client, answer: &Answer) -> Result<Standing, ClientError> {
        let lack = match self {
            Self::Joined => {
                let myself: api::Myself = client.read(self.path(), answer)?;
                (!myself.joined).then(|| "the agent has not been in contact with another one".to_owned())
            }
            Self::Members(wanted) => {
                let members: api::Members = client.read(self.path(), answer)?;
                let alive = members.members.iter().filter(|member| member.status == MemberStatus::Alive);
                let alive = alive.count();
                (alive < wanted).then(|| format!("{alive} of {wanted} members are alive"))
            }
            Self::Quorum => {
                let quorum: api::Quorum = client.read(self.path(), answer)?;
                (!quorum.has_quorum).then(|| quorum.reasons.join("; "))
            }
            Self::Bootstrap | Self::Established | Self::Vote => {
                let bootstrap: api::founding::Bootstrap = client.read(self.path(), answer)?;
                if bootstrap.decision == DecisionName::Conflict {
                    return Ok(Standing::Conflict(bootstrap.why()));
                }
                let waits = bootstrap.decision == DecisionName::Wait;
                let votes = bootstrap.established && bootstrap.me.as_ref().is_some_and(|me| me.voter);
                let (met, lack) = match self {
                    Self::Vote => (votes, "the local server is not a voter yet: see `chronik-agent voters`"),
                    Self::Established => {
                        (bootstrap.established, "no server has reported yet that the cluster has formed")
                    }
                    Self::Joined | Self::Members(_) | Self::Quorum | Self::Bootstrap => (!waits, ""),
                };
                (!met).then(|| if waits { bootstrap.why() } else { lack.to_owned() })
            }
        };
        Ok(lack.map_or(Standing::Met, Standing::Lacks))
    }

    /// Polls the agent until the condition is met, a conflict occurs or `limit` expires.
    pub(super) async fn wait(
        self,
        client: &Client,
        asker: &Asker,
        limit: Option<Duration>,
        waiting: &mut Waiting<'_, '_>,
    ) -> Result<Waited, ClientError> {
        let asked = self.until(client, asker, waiting);
        match limit {
            None => asked.await,
            Some(limit) => tokio::time::timeout(limit, asked).await.unwrap_or(Ok(Waited::TimedOut)),
        }
    }

    async fn until(
        self,
        client: &Client,
        asker: &Asker,
        waiting: &mut Waiting<'_, '_>,
    ) -> Result<Waited, ClientError> {
        let mut index: Option<u64> = None;
        loop {
            let poll =
                index.map(|index| [("index", index.to_string()), ("wait", format!("{}s", SLICE.as_secs()))]);
            let path = with_query(self.path(), self.about(asker).chain(poll.into_iter().flatten()));
            let answer = match waiting.during(client.get(&path, SLICE)).await {
                // Retry without the index, because a restarted agent numbers its changes from the beginning.
                Err(error) if error.will_pass() => {
                    waiting.lacks(error.to_string());
                    let path = with_query(self.path(), self.about(asker));
                    waiting.insist(async || client.get(&path, SLICE).await).await?
                }
                answered => answered?,
            };
            match self.standing(client, &answer)? {
                Standing::Met => return Ok(Waited::Met(answer)),
                Standing::Conflict(why) => return Ok(Waited::Conflict(why)),
                Standing::Lacks(missing) => {
                    waiting.lacks(missing);
                    index = answer.index;
                }
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn conditions_are_strict() {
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

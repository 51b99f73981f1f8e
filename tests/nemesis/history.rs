//! Records the history of a run: timestamped observations and actions.

use std::{
    collections::BTreeSet,
    fmt,
    path::Path,
    sync::mpsc::{Receiver, RecvTimeoutError, SyncSender},
    time::{Duration, Instant},
};

use serde_json::Value;

use crate::{http::request_agent, support::wait::now};

/// Something that was seen or done, and when.
#[derive(Debug, Clone)]
pub(crate) struct HistoryEvent {
    /// Milliseconds since the program began.
    pub(crate) at: u64,
    pub(crate) host: usize,
    pub(crate) kind: HistoryEventKind,
}

/// An observation of a host, or an action on it.
#[derive(Debug, Clone, PartialEq)]
pub(crate) enum HistoryEventKind {
    /// The agent's response changed.
    Status(Box<PolledStatus>),
    /// Its agent does not answer.
    Unresponsive,
    /// A server was started by `exec`.
    Started(ServerStartRecord),
    /// A process exited unexpectedly: its exit status and the last line of its log.
    AgentExited(String),
    ServerExited(String),
    /// The agent's disk was filled or freed. On a busy machine, that can be seconds later than scheduled.
    AgentDisk {
        is_full: bool,
    },
    /// The operator reset the agent, which retires its node id.
    AgentReset,
    /// A step of the fault program, or a repair by the operator.
    Action(String),
}

/// The parts of an agent's responses that are checked.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct PolledStatus {
    pub(crate) id: String,
    /// The cluster name that the agent gossips under.
    pub(crate) name: String,
    pub(crate) decision: String,
    pub(crate) cluster: Option<String>,
    pub(crate) established: bool,
    pub(crate) founders: Vec<String>,
    pub(crate) reasons: Vec<(String, String)>,
    pub(crate) quorum: PolledQuorum,
}

/// The quorum as an agent sees it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct PolledQuorum {
    pub(crate) has: bool,
    pub(crate) voters: BTreeSet<String>,
    pub(crate) alive: BTreeSet<String>,
}

/// A server's last start, as `exec` records it in the data directory. The counter increases with each start.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct StartCounter {
    pub(crate) server: String,
    pub(crate) number: u64,
}

/// A start of a server.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct ServerStartRecord {
    pub(crate) was_empty: bool,
    pub(crate) counter: StartCounter,
    /// The value of `--initial-cluster-state`.
    pub(crate) state: String,
    /// The value of `--initial-cluster-token`, the cluster's id.
    pub(crate) cluster: String,
    /// Number of members in `--initial-cluster`.
    pub(crate) members: usize,
    /// True if every host's server had no data at some point in the last few seconds.
    pub(crate) all_were_empty: bool,
}

impl HistoryEvent {
    /// Returns the agent's response, if this event is one.
    pub(crate) fn status(&self) -> Option<&PolledStatus> {
        if let HistoryEventKind::Status(status) = &self.kind {
            Some(status)
        } else {
            None
        }
    }
}

impl ServerStartRecord {
    /// Reads a line that the wrapper of etcd has written.
    pub(crate) fn read(line: &str) -> Self {
        let value = |name: &str| {
            let mut values = line
                .split(' ')
                .rev()
                .filter_map(|word| word.strip_prefix(name));
            values.next().unwrap_or("").to_owned()
        };
        let words: Vec<&str> = line.split(' ').collect();
        let [held, server, number, ..] = words[..] else {
            panic!("invalid etcd start record: {line}")
        };
        let members = value("--initial-cluster=").split(',').count();
        Self {
            was_empty: held == "blank",
            counter: StartCounter {
                server: server.to_owned(),
                number: number.parse().unwrap(),
            },
            members,
            all_were_empty: false,
            state: value("--initial-cluster-state="),
            cluster: value("--initial-cluster-token="),
        }
    }
}

impl PolledStatus {
    /// True if one of the reasons has this code.
    pub(crate) fn has_reason(&self, code: &str) -> bool {
        self.reasons.iter().any(|(found, _)| found == code)
    }

    fn read(bootstrap: &Value, quorum: &Value, myself: &Value) -> Self {
        let text = |value: &Value| value.as_str().unwrap_or_default().to_owned();
        let list = |value: &Value| value.as_array().cloned().unwrap_or_default();
        let ids = |value: &Value| -> Vec<String> {
            list(value)
                .iter()
                .map(|founder| text(&founder["id"]))
                .collect()
        };
        let voters: BTreeSet<String> = ids(&bootstrap["voters"]).into_iter().collect();
        let missing: BTreeSet<String> = ids(&quorum["missing"]).into_iter().collect();
        Self {
            id: text(&myself["id"]),
            name: text(&myself["cluster"]),
            decision: text(&bootstrap["decision"]),
            cluster: bootstrap["cluster_id"].as_str().map(str::to_owned),
            established: bootstrap["established"] == true,
            founders: ids(&bootstrap["founders"]),
            reasons: list(&bootstrap["reasons"])
                .iter()
                .map(|reason| (text(&reason["code"]), text(&reason["message"])))
                .collect(),
            quorum: PolledQuorum {
                has: quorum["has_quorum"] == true,
                alive: &voters - &missing,
                voters,
            },
        }
    }
}

impl fmt::Display for HistoryEvent {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:>6} ms, host {}: ", self.at, self.host)?;
        match &self.kind {
            HistoryEventKind::Status(status) => {
                let short = |id: &String| {
                    id.get(id.len().saturating_sub(6)..)
                        .unwrap_or(id)
                        .to_owned()
                };
                let ids = |ids: Vec<String>| ids.join(" ");
                let reasons: Vec<_> = status
                    .reasons
                    .iter()
                    .map(|(code, text)| format!("{code} ({text})"))
                    .collect();
                write!(
                    f,
                    "{} decides {} for cluster {:?}",
                    short(&status.id),
                    status.decision,
                    status.cluster.as_ref().map(short)
                )?;
                let founders = ids(status.founders.iter().map(short).collect());
                let alive = ids(status.quorum.alive.iter().map(short).collect());
                write!(
                    f,
                    ", founders {founders}, established {}, ",
                    status.established
                )?;
                write!(
                    f,
                    "quorum {} of {}, alive {alive}; ",
                    status.quorum.has,
                    status.quorum.voters.len()
                )?;
                f.write_str(&reasons.join("; "))
            }
            HistoryEventKind::Unresponsive => f.write_str("no answer"),
            HistoryEventKind::Started(start) => write!(f, "etcd started: {start:?}"),
            HistoryEventKind::AgentExited(how) => write!(f, "the agent exited: {how}"),
            HistoryEventKind::ServerExited(how) => write!(f, "the server exited: {how}"),
            HistoryEventKind::AgentDisk { is_full } => {
                write!(f, "the agent's disk is full: {is_full}")
            }
            HistoryEventKind::AgentReset => f.write_str("the agent's id is retired"),
            HistoryEventKind::Action(what) => write!(f, "--- {what}"),
        }
    }
}

/// Polls one agent until told to stop, and sends an event for each change.
pub(crate) fn watch(
    host: usize,
    socket: &Path,
    begin: Instant,
    interval: Duration,
    stop: &Receiver<()>,
    events: &SyncSender<HistoryEvent>,
) {
    // Report even an initial lack of response: the agent's last recorded response may be from before it exited.
    let mut last = None;
    while stop.recv_timeout(interval) == Err(RecvTimeoutError::Timeout) {
        let what = poll_agent(socket).map_or(HistoryEventKind::Unresponsive, |status| {
            HistoryEventKind::Status(Box::new(status))
        });
        if last.as_ref() != Some(&what) {
            last = Some(what.clone());
            let at = millis_since(begin);
            if events
                .send(HistoryEvent {
                    at,
                    host,
                    kind: what,
                })
                .is_err()
            {
                return;
            }
        }
    }
}

/// Polls an agent once.
pub(crate) fn poll_agent(socket: &Path) -> Result<PolledStatus, String> {
    let get = |path: &str| match request_agent(socket, "GET", path, "") {
        Ok((200, answer)) => Ok(answer),
        Ok((status, answer)) => Err(format!("{path}: {status} {answer}")),
        Err(error) => Err(format!("{path}: {error}")),
    };
    Ok(PolledStatus::read(
        &get("/v1/bootstrap?look=true")?,
        &get("/v1/quorum")?,
        &get("/v1/self")?,
    ))
}

/// Milliseconds since the program began.
pub(crate) fn millis_since(begin: Instant) -> u64 {
    u64::try_from((now() - begin).as_millis()).unwrap()
}

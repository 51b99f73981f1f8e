//! Defines the notices shown to operators and scripts: one table of events, message templates and suggested fixes.

use std::{
    collections::{BTreeMap, VecDeque},
    fmt::Write as _,
    net::SocketAddr,
    sync::Arc,
    time::{Duration, Instant},
};

use tracing::Level;

use crate::{membership::MemberStatus, node::NodeId, os::kubernetes, string_enum::StringEnum};

/// Maximum number of names in one message; the rest appear as "and N more".
const MAX_NAMES: usize = 10;
/// Number of operator events (notices) kept in the history, enough for a night of incidents.
const HISTORY_CAPACITY: usize = 256;

/// The event type of a notice, as named in logs and in `--on`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum EventName {
    /// A member joined or rejoined.
    MemberJoined,
    /// A member left gracefully.
    MemberLeft,
    /// A member was declared failed.
    MemberFailed,
    /// A voter is unavailable, but the cluster still has quorum.
    VoterFailed,
    /// The cluster lost quorum.
    QuorumLost,
    /// The cluster regained quorum.
    QuorumBack,
    /// The decision for the local server (wait, bootstrap, resume, join or conflict) changed.
    Decision,
    /// A conflict was detected, such as two clusters with the same name or two nodes with the same id.
    Conflict,
    /// A seed provider has failed several times in a row.
    ProviderFailed,
    /// A failed seed provider has recovered.
    ProviderBack,
}

impl StringEnum for EventName {
    const ALL: &'static [Self] = &[
        Self::MemberJoined,
        Self::MemberLeft,
        Self::MemberFailed,
        Self::VoterFailed,
        Self::QuorumLost,
        Self::QuorumBack,
        Self::Decision,
        Self::Conflict,
        Self::ProviderFailed,
        Self::ProviderBack,
    ];

    fn word(self) -> &'static str {
        match self {
            Self::MemberJoined => "member-joined",
            Self::MemberLeft => "member-left",
            Self::MemberFailed => "member-failed",
            Self::VoterFailed => "voter-failed",
            Self::QuorumLost => "quorum-lost",
            Self::QuorumBack => "quorum-back",
            Self::Decision => "decision",
            Self::Conflict => "conflict",
            Self::ProviderFailed => "provider-failed",
            Self::ProviderBack => "provider-back",
        }
    }

    fn meaning(self) -> &'static str {
        match self {
            Self::MemberJoined => "A member joined or rejoined",
            Self::MemberLeft => "A member left gracefully",
            Self::MemberFailed => "A member stopped responding",
            Self::VoterFailed => "A voter is unavailable, but the cluster still has quorum",
            Self::QuorumLost => "The cluster lost quorum",
            Self::QuorumBack => "The cluster regained quorum",
            Self::Decision => "The bootstrap decision for the local server changed",
            Self::Conflict => "Split brain or a duplicate node id was detected",
            Self::ProviderFailed => "A seed provider keeps failing",
            Self::ProviderBack => "A failed seed provider recovered",
        }
    }
}

/// The template of a notice, which is an event reported to operators. In its texts, a name in braces is a placeholder.
#[derive(Debug, Clone, Copy)]
pub struct NoticeRow {
    /// The event type.
    pub event: EventName,
    /// The log level.
    pub level: Level,
    /// The message that describes what happened.
    pub sentence: &'static str,
    /// The suggested fix; empty if no action is needed.
    pub remedy: &'static str,
}

const fn row(event: EventName, level: Level, message: &'static str, remedy: &'static str) -> NoticeRow {
    NoticeRow { event, level, sentence: message, remedy }
}

/// Notice that members joined.
pub(crate) const JOINED: NoticeRow = row(EventName::MemberJoined, Level::INFO, "{names} joined", "");
/// Notice that members left gracefully.
pub(crate) const LEFT: NoticeRow = row(EventName::MemberLeft, Level::INFO, "{names} left", "");
/// Notice that members were declared failed.
pub(crate) const FAILED: NoticeRow = row(EventName::MemberFailed, Level::INFO, "{names} failed", "");
/// Notice that all members of a datacenter were declared failed.
pub(crate) const DATACENTER_UNREACHABLE: NoticeRow = row(
    EventName::MemberFailed,
    Level::WARN,
    "datacenter {datacenter} is unreachable: {names} failed",
    "check the network connection to {datacenter}",
);
/// Notice that members of an unreachable datacenter have returned.
pub(crate) const DATACENTER_RECOVERED: NoticeRow = row(
    EventName::MemberJoined,
    Level::INFO,
    "datacenter {datacenter} is reachable again: {names} joined",
    "",
);
/// Suggested fix when agents are down.
const START_AGENTS_FIX: &str = "run `systemctl start chronik-agent` on {hosts}, and start the server there";
/// Suggested fix when servers are unresponsive but their agents are alive.
const START_SERVERS_FIX: &str = "start the server on {hosts}, or restart it if it is already running";
/// Message for unavailable voters while quorum holds.
const VOTER_UNAVAILABLE_MESSAGE: &str =
    "voter unavailable: {names}; {alive} of {voters} voters are alive, and {required} are needed";
/// Message for lost quorum.
const QUORUM_LOST_MESSAGE: &str =
    "quorum is lost without {names}: {alive} of {voters} voters are alive, and {required} are needed";

/// Notice that voters are unavailable while quorum holds.
pub(crate) const VOTER_FAILED: NoticeRow =
    row(EventName::VoterFailed, Level::WARN, VOTER_UNAVAILABLE_MESSAGE, START_AGENTS_FIX);
/// Notice that voters are unavailable although their agents are all alive.
pub(crate) const VOTER_SERVER_UNRESPONSIVE: NoticeRow =
    row(EventName::VoterFailed, Level::WARN, VOTER_UNAVAILABLE_MESSAGE, START_SERVERS_FIX);
/// Notice that voters are unavailable because their datacenter is. Its own notice has the suggested fix.
pub(crate) const VOTER_CUT_OFF: NoticeRow =
    row(EventName::VoterFailed, Level::INFO, VOTER_UNAVAILABLE_MESSAGE, "");
/// Notice that quorum is lost while a missing voter's datacenter is unreachable.
pub(crate) const QUORUM_CUT_OFF: NoticeRow = row(
    EventName::QuorumLost,
    Level::ERROR,
    QUORUM_LOST_MESSAGE,
    "restore the network connection to the datacenters of {hosts}",
);
/// Notice that a voter's server has lost its data.
pub(crate) const VOTER_DATA_LOST: NoticeRow =
    row(EventName::VoterFailed, Level::WARN, "the server of {names} has lost its data", "{fix}");
/// Notice that quorum is lost, and that a missing voter cannot be restarted because its data is lost.
pub(crate) const QUORUM_DATA_LOST: NoticeRow = row(
    EventName::QuorumLost,
    Level::ERROR,
    QUORUM_LOST_MESSAGE,
    "a voter has lost its data, so run `chronik-agent status` and follow its advice",
);
/// Notice that quorum is lost.
pub(crate) const QUORUM_LOST: NoticeRow =
    row(EventName::QuorumLost, Level::ERROR, QUORUM_LOST_MESSAGE, START_AGENTS_FIX);
/// Notice that quorum is lost although the missing voters' agents are all alive.
pub(crate) const QUORUM_LOST_SERVERS_UNRESPONSIVE: NoticeRow =
    row(EventName::QuorumLost, Level::ERROR, QUORUM_LOST_MESSAGE, START_SERVERS_FIX);
/// Notice that this node cannot see a quorum because it is cut off from the other members.
pub(crate) const QUORUM_NOT_VISIBLE: NoticeRow = row(
    EventName::QuorumLost,
    Level::ERROR,
    "cannot see a quorum: this agent has no contact with {names}",
    "restore this host's network connection to {hosts}",
);
/// Notice that too little is known about the voters to determine quorum.
pub(crate) const QUORUM_UNKNOWN: NoticeRow = row(
    EventName::QuorumLost,
    Level::WARN,
    "cannot confirm quorum: {reason}",
    "run `chronik-agent bootstrap` and follow its advice",
);
/// Notice that quorum is restored.
pub(crate) const QUORUM_RESTORED: NoticeRow = row(
    EventName::QuorumBack,
    Level::INFO,
    "quorum is back after {lasted}: {alive} of {voters} voters are alive",
    "",
);
/// Notice that the decision for the local server changed.
pub(crate) const DECISION: NoticeRow =
    row(EventName::Decision, Level::INFO, "the decision for the local server is `{decision}`{cluster}", "");
/// Notice of a conflict, such as split brain or a duplicate node id.
pub(crate) const CONFLICT: NoticeRow = row(EventName::Conflict, Level::ERROR, "{reason}", "{remedy}");
/// Notice that a seed provider keeps failing.
pub(crate) const PROVIDER_FAILED: NoticeRow = row(
    EventName::ProviderFailed,
    Level::WARN,
    "provider {provider} has failed {failures} times in a row, so its {known} previously discovered seeds are used: {reason}",
    "fix the cause; the provider is retried automatically, and immediately on SIGHUP",
);
/// Notice that a seed provider has recovered.
pub(crate) const PROVIDER_RECOVERED: NoticeRow =
    row(EventName::ProviderBack, Level::INFO, "provider {provider} answers again after {lasted}", "");

/// All notice templates, in the order in which the documentation lists them.
pub const NOTICES: &[NoticeRow] = &[
    QUORUM_LOST,
    QUORUM_LOST_SERVERS_UNRESPONSIVE,
    QUORUM_DATA_LOST,
    QUORUM_CUT_OFF,
    QUORUM_NOT_VISIBLE,
    QUORUM_UNKNOWN,
    QUORUM_RESTORED,
    VOTER_FAILED,
    VOTER_SERVER_UNRESPONSIVE,
    VOTER_DATA_LOST,
    DATACENTER_UNREACHABLE,
    VOTER_CUT_OFF,
    DATACENTER_RECOVERED,
    CONFLICT,
    PROVIDER_FAILED,
    PROVIDER_RECOVERED,
    FAILED,
    LEFT,
    JOINED,
    DECISION,
];

/// A member or voter that a notice is about.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Subject {
    /// The node id, if known.
    pub id: Option<NodeId>,
    /// The node name, or another human-readable label.
    pub name: String,
    /// The gossip address, if the subject is a gossip member.
    pub addr: Option<SocketAddr>,
    /// The member status, if the subject is a gossip member.
    pub status: Option<MemberStatus>,
    /// The reason why this voter is unavailable; empty if its agent simply failed.
    pub remark: &'static str,
}

/// The voter counts at the time of a notice.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Tally {
    /// Total number of voters.
    pub voters: usize,
    /// Number of live voters.
    pub alive: usize,
    /// Number of voters required for quorum.
    pub required: usize,
}

/// One event, as reported to operators and scripts.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Notice {
    /// Sequence number, counted from 1 since the agent started.
    pub number: u64,
    /// The event type.
    pub event: EventName,
    /// The log level.
    pub level: Level,
    /// Time at which the notice was issued.
    pub at: Instant,
    /// Time at which the reported condition began.
    pub since: Instant,
    /// The members or voters that the notice is about.
    pub subjects: Vec<Subject>,
    /// The voter counts, if the notice concerns quorum.
    pub tally: Option<Tally>,
    /// The message that describes what happened.
    pub sentence: String,
    /// The suggested fix; empty if no action is needed.
    pub remedy: String,
}

impl Notice {
    /// Creates a notice (an event for operators) from the message template `row`. The template's placeholders are
    /// filled from `subjects`, `tally` and the name-value pairs in `more`. The sequence number is assigned later, when
    /// the notice is added to the history.
    pub(crate) fn new(
        row: &NoticeRow,
        (at, since): (Instant, Instant),
        mut subjects: Vec<Subject>,
        tally: Option<Tally>,
        more: &[(&str, String)],
    ) -> Self {
        subjects.sort_by(|one, other| one.name.cmp(&other.name));
        let names = join_names(subjects.iter().map(|subject| match subject.remark {
            "" => subject.name.clone(),
            remark => format!("{} ({remark})", subject.name),
        }));
        let hosts = join_names(subjects.iter().map(|subject| subject.name.clone()));
        let pod_fix = kubernetes::advice_for_stopped_pods(&hosts).filter(|_| row.remedy == START_AGENTS_FIX);
        let mut values = vec![("names", names), ("hosts", hosts)];
        if let Some(Tally { voters, alive, required }) = tally {
            let counts = [("voters", voters), ("alive", alive), ("required", required)];
            values.extend(counts.map(|(name, count)| (name, count.to_string())));
        }
        values.extend_from_slice(more);
        let (message, remedy) = (
            fill_placeholders(row.sentence, &values),
            pod_fix.unwrap_or_else(|| fill_placeholders(row.remedy, &values)),
        );
        Self {
            number: 0,
            event: row.event,
            level: row.level,
            at,
            since,
            subjects,
            tally,
            sentence: message,
            remedy,
        }
    }

    /// Returns the message, followed by the suggested fix if there is one.
    pub fn line(&self) -> String {
        match self.remedy.as_str() {
            "" => self.sentence.clone(),
            remedy => format!("{}: {remedy}", self.sentence),
        }
    }

    /// Logs the notice. `since` is the formatted wall-clock time at which the condition began.
    pub(crate) fn log(&self, since: &str) {
        let (event, line) = (self.event.word(), self.line());
        let who = join_names(self.subjects.iter().map(|subject| subject.name.clone()));
        let who = Some(who).filter(|who| !who.is_empty());
        let (voters, alive) = (self.tally.map(|tally| tally.voters), self.tally.map(|tally| tally.alive));
        macro_rules! say {
            ($level:ident) => {
                tracing::$level!(event, since, who, voters, voters_alive = alive, "{line}")
            };
        }
        match self.level {
            Level::ERROR => say!(error),
            Level::WARN => say!(warn),
            Level::INFO => say!(info),
            _ => say!(debug),
        }
    }
}

/// Replaces the `{name}` placeholders in `text`. Uses a single pass, because a value may itself contain braces.
fn fill_placeholders(text: &str, values: &[(&str, String)]) -> String {
    let mut filled = String::with_capacity(text.len());
    let mut pieces = text.split('{');
    filled.push_str(pieces.next().unwrap_or_default());
    for piece in pieces {
        let (name, rest) = piece.split_once('}').unwrap_or((piece, ""));
        let value = values.iter().find(|(known, _)| *known == name);
        filled.push_str(value.map_or("?", |(_, value)| value));
        filled.push_str(rest);
    }
    filled
}

fn join_names(all: impl Iterator<Item = String>) -> String {
    let all: Vec<String> = all.collect();
    let mut text = all.iter().take(MAX_NAMES).cloned().collect::<Vec<_>>().join(", ");
    if all.len() > MAX_NAMES {
        write!(text, " and {} more", all.len() - MAX_NAMES).expect("writing to a String cannot fail");
    }
    text
}

/// The latest notices, oldest first.
#[derive(Debug, Clone, Default)]
pub struct History {
    notices: VecDeque<Arc<Notice>>,
    last: u64,
    /// Total number of notices per event type.
    counts: BTreeMap<EventName, u64>,
    /// Start of the current loss of quorum, as reported in its notice.
    quorum_lost_since: Option<Instant>,
    /// Total duration of earlier losses of quorum.
    past_outage_total: Duration,
}

impl History {
    /// Returns the sequence number of the latest notice, or 0 if there has been none.
    pub fn last(&self) -> u64 {
        self.last
    }

    /// Returns the number of notices of this event type since the agent started.
    pub fn count(&self, event: EventName) -> u64 {
        self.counts.get(&event).copied().unwrap_or_default()
    }

    /// Returns the total time spent without quorum, including any current outage.
    pub fn quorum_away(&self, now: Instant) -> Duration {
        self.past_outage_total
            + self.quorum_lost_since.map_or(Duration::ZERO, |lost| now.saturating_duration_since(lost))
    }

    /// Returns the retained notices whose sequence number is greater than `number`.
    pub fn after(&self, number: u64) -> impl Iterator<Item = &Arc<Notice>> {
        self.notices.iter().filter(move |notice| notice.number > number)
    }

    /// Assigns the next sequence number to a notice and stores it, dropping the oldest one if the history is full.
    pub(crate) fn add(&mut self, notice: Notice) {
        self.last += 1;
        *self.counts.entry(notice.event).or_default() += 1;
        if notice.event == EventName::QuorumLost {
            self.quorum_lost_since = Some(notice.since);
        } else if notice.event == EventName::QuorumBack {
            self.past_outage_total = self.quorum_away(notice.at);
            self.quorum_lost_since = None;
        }
        if self.notices.len() == HISTORY_CAPACITY {
            self.notices.pop_front();
        }
        self.notices.push_back(Arc::new(Notice { number: self.last, ..notice }));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn fills_placeholders_once_and_truncates_name_lists() {
        let values = [("a", "{b}".to_owned()), ("b", "2".to_owned())];
        assert_eq!(fill_placeholders("{a} and {b}: `x`", &values), "{b} and 2: `x`");
        let many = (1..=12).map(|number| format!("n{number}"));
        assert_eq!(join_names(many), "n1, n2, n3, n4, n5, n6, n7, n8, n9, n10 and 2 more");
    }

    #[test]
    fn time_without_quorum_sums_all_outages() {
        #[expect(clippy::disallowed_methods, reason = "the test needs an arbitrary start time")]
        let begin = Instant::now();
        let at = |seconds| begin + Duration::from_secs(seconds);
        let mut history = History::default();
        let mut add = |row, at, since| history.add(Notice::new(row, (at, since), vec![], None, &[]));
        add(&QUORUM_LOST, at(12), at(10));
        add(&QUORUM_RESTORED, at(20), at(20));
        add(&QUORUM_LOST, at(31), at(30));
        assert_eq!(history.quorum_away(at(33)), Duration::from_secs(13));
        assert_eq!((history.count(EventName::QuorumLost), history.count(EventName::Conflict)), (2, 0));
    }

    #[test]
    fn every_event_has_notice_template() {
        for event in EventName::ALL {
            assert!(NOTICES.iter().any(|row| row.event == *event), "{event:?}");
        }
    }
}

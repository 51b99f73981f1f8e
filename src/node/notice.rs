//! Defines the notices shown to operators and scripts: one table of events, message templates and suggested fixes.

pub mod user_event;

use std::{
    collections::{BTreeMap, VecDeque},
    net::SocketAddr,
    sync::Arc,
    time::{Duration, Instant},
};

use chronik_core::{
    membership::{Member, MemberStatus, Membership},
    node::NodeId,
    seats::Peer,
    string_enum::StringEnum,
    view::member_events::MemberChange,
};
use chronik_rules::planner::ChangeRecord;
use tracing::Level;

use crate::{notice::user_event::ReceivedEvent, services::server_list::ServerList};

/// The log target of events. Log pipelines select them by it, so it does not follow the name of the crate.
const LOG_TARGET: &str = "chronik_agent::notice";

/// Maximum number of names in one message; the rest appear as "and N more".
const MAX_NAMES: usize = 10;
/// Number of operator events (notices) kept in the history, enough for a night of incidents.
const HISTORY_CAPACITY: usize = 256;
/// An event with more servers than this is kept only until the next list, so that a large fleet's do not fill the history.
const MAX_OUTDATED_SERVERS: usize = 16;
/// Limit on the members in all events about members. Each may keep an outdated record of about 2 KiB in memory.
const MAX_RECORDED_MEMBERS: usize = 2_048;
/// Time for which an event is exempt from that limit, so that streams and long polls get it.
const MIN_RETENTION: Duration = Duration::from_secs(60);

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
    /// A member of the server's cluster was added, promoted, removed or given a new address.
    VotersChanged,
    /// The usable servers, their endpoints or the leader changed.
    ServersChanged,
    /// The cluster was rebuilt from one copy of its data.
    Recovered,
    /// A member's tags, endpoints or check results changed.
    MemberUpdated,
    /// A member was removed from the member list.
    MemberRemoved,
    /// A member sent a user event.
    User,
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
        Self::VotersChanged,
        Self::ServersChanged,
        Self::Recovered,
        Self::MemberUpdated,
        Self::MemberRemoved,
        Self::User,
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
            Self::VotersChanged => "voters-changed",
            Self::ServersChanged => "servers-changed",
            Self::Recovered => "recovered",
            Self::MemberUpdated => "member-updated",
            Self::MemberRemoved => "member-removed",
            Self::User => "user",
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
            Self::VotersChanged => "The members of the server's cluster changed",
            Self::ServersChanged => "The usable servers, their endpoints or the leader changed",
            Self::Recovered => "The cluster was rebuilt from one copy of its data",
            Self::MemberUpdated => "A member's tags, endpoints or check results changed",
            Self::MemberRemoved => "A member was reaped or forgotten",
            Self::User => "A member sent a user event",
        }
    }
}

/// The template of an event. In its texts, a name in braces is a placeholder.
#[derive(Debug, Clone, Copy)]
pub struct EventTemplate {
    /// The event type.
    pub kind: EventName,
    /// The code that distinguishes this event from others of its type. It may be a placeholder.
    pub cause: Option<&'static str>,
    /// The log level.
    pub level: Level,
    /// The message that describes what happened.
    pub sentence: &'static str,
    /// The suggested fix; empty if no action is needed.
    pub remedy: &'static str,
}

impl EventTemplate {
    const fn with_cause(self, cause: &'static str) -> Self {
        Self {
            cause: Some(cause),
            ..self
        }
    }
}

const fn row(
    event: EventName,
    level: Level,
    message: &'static str,
    remedy: &'static str,
) -> EventTemplate {
    EventTemplate {
        kind: event,
        cause: None,
        level,
        sentence: message,
        remedy,
    }
}

/// Notice that members joined.
pub(crate) const JOINED: EventTemplate =
    row(EventName::MemberJoined, Level::INFO, "{names} joined", "");
/// Notice that members left gracefully.
pub(crate) const LEFT: EventTemplate = row(EventName::MemberLeft, Level::INFO, "{names} left", "");
/// Notice that members were declared failed.
pub(crate) const FAILED: EventTemplate =
    row(EventName::MemberFailed, Level::INFO, "{names} failed", "");
/// Event for members whose tags, endpoints or check results changed.
pub(crate) const UPDATED: EventTemplate = row(
    EventName::MemberUpdated,
    Level::DEBUG,
    "the tags, endpoints or checks of {names} changed",
    "",
);
/// Event for members that were reaped or forgotten.
pub(crate) const REMOVED: EventTemplate = row(
    EventName::MemberRemoved,
    Level::INFO,
    "removed {names} from the member list",
    "",
);
/// A user event. Its payload stays out of the log.
pub(crate) const USER: EventTemplate = row(
    EventName::User,
    Level::INFO,
    "{names} sent the event {event}",
    "",
);
/// Notice that all members of a datacenter were declared failed.
pub(crate) const DATACENTER_UNREACHABLE: EventTemplate = row(
    EventName::MemberFailed,
    Level::WARN,
    "datacenter {datacenter} is unreachable: {names} failed",
    "check the network connection to {datacenter}",
)
.with_cause("datacenter_unreachable");
/// Notice that members of an unreachable datacenter have returned.
pub(crate) const DATACENTER_RECOVERED: EventTemplate = row(
    EventName::MemberJoined,
    Level::INFO,
    "datacenter {datacenter} is reachable again: {names} joined",
    "",
)
.with_cause("datacenter_recovered");
/// Suggested fix when agents are down.
const START_AGENTS_FIX: &str = "start or restart the agent on {hosts}, and start the server there";
/// Suggested fix when servers are unresponsive but their agents are alive.
const START_SERVERS_FIX: &str =
    "start the server on {hosts}, or restart it if it is already running";
/// Message for unavailable voters while quorum holds.
const VOTER_UNAVAILABLE_MESSAGE: &str =
    "voter unavailable: {names}; {alive} of {voters} voters are alive, and {required} are needed";
/// Message for lost quorum.
const QUORUM_LOST_MESSAGE: &str = "quorum is lost without {names}: {alive} of {voters} voters are \
                                   alive, and {required} are needed";

/// Notice that voters are unavailable while quorum holds.
pub(crate) const VOTER_FAILED: EventTemplate = row(
    EventName::VoterFailed,
    Level::WARN,
    VOTER_UNAVAILABLE_MESSAGE,
    START_AGENTS_FIX,
)
.with_cause("agent_down");
/// Notice that voters are unavailable although their agents are all alive.
pub(crate) const VOTER_SERVER_UNRESPONSIVE: EventTemplate = row(
    EventName::VoterFailed,
    Level::WARN,
    VOTER_UNAVAILABLE_MESSAGE,
    START_SERVERS_FIX,
)
.with_cause("server_down");
/// Notice that voters are unavailable because their datacenter is. Its own notice has the suggested fix.
pub(crate) const VOTER_CUT_OFF: EventTemplate = row(
    EventName::VoterFailed,
    Level::INFO,
    VOTER_UNAVAILABLE_MESSAGE,
    "",
)
.with_cause("datacenter_unreachable");
/// Notice that quorum is lost while a missing voter's datacenter is unreachable.
pub(crate) const QUORUM_CUT_OFF: EventTemplate = row(
    EventName::QuorumLost,
    Level::ERROR,
    QUORUM_LOST_MESSAGE,
    "restore the network connection to the datacenters of {hosts}",
)
.with_cause("datacenter_unreachable");
/// Notice that a voter's server has lost its data.
pub(crate) const VOTER_DATA_LOST: EventTemplate = row(
    EventName::VoterFailed,
    Level::WARN,
    "the server of {names} has lost its data",
    "{fix}",
)
.with_cause("data_lost");
/// Advice for a voter whose server must not start with the data that it has.
const HELD_BACK_FIX: &str = "restore the current data of {hosts}, or replace that voter as \
                             `chronik-agent bootstrap` on its host explains";
/// Notice that a voter's server has outdated or foreign data, or that its host was reinstalled.
pub(crate) const VOTER_HELD_BACK: EventTemplate = row(
    EventName::VoterFailed,
    Level::WARN,
    "the server of {names} is held back: it {reason}",
    HELD_BACK_FIX,
)
.with_cause("held_back");
/// Notice that quorum is lost, and that a missing voter cannot be restarted because its data is lost.
pub(crate) const QUORUM_DATA_LOST: EventTemplate = row(
    EventName::QuorumLost,
    Level::ERROR,
    QUORUM_LOST_MESSAGE,
    "a voter has lost its data, so run `chronik-agent status` and follow its advice",
)
.with_cause("data_lost");
/// Notice that quorum is lost.
pub(crate) const QUORUM_LOST: EventTemplate = row(
    EventName::QuorumLost,
    Level::ERROR,
    QUORUM_LOST_MESSAGE,
    START_AGENTS_FIX,
)
.with_cause("agent_down");
/// Notice that quorum is lost although the missing voters' agents are all alive.
pub(crate) const QUORUM_LOST_SERVERS_UNRESPONSIVE: EventTemplate = row(
    EventName::QuorumLost,
    Level::ERROR,
    QUORUM_LOST_MESSAGE,
    START_SERVERS_FIX,
)
.with_cause("server_down");
/// Notice that this node cannot see a quorum because it is cut off from the other members.
pub(crate) const QUORUM_NOT_VISIBLE: EventTemplate = row(
    EventName::QuorumLost,
    Level::ERROR,
    "cannot see a quorum: this agent has no contact with {names}",
    "restore this host's network connection to {hosts}",
)
.with_cause("no_contact");
/// Notice that too little is known about the voters to determine quorum.
pub(crate) const QUORUM_UNKNOWN: EventTemplate = row(
    EventName::QuorumLost,
    Level::WARN,
    "cannot confirm quorum: {reason}",
    "run `chronik-agent bootstrap` and follow its advice",
)
.with_cause("quorum_unknown");
/// Notice that quorum is restored.
pub(crate) const QUORUM_RESTORED: EventTemplate = row(
    EventName::QuorumBack,
    Level::INFO,
    "quorum is back after {lasted}: {alive} of {voters} voters are alive",
    "",
);
/// Notice that the decision for the local server changed.
pub(crate) const DECISION: EventTemplate = row(
    EventName::Decision,
    Level::INFO,
    "the bootstrap decision for this host is `{decision}`{cluster}",
    "",
);
/// Notice of a conflict, such as split brain or a duplicate node id.
pub(crate) const CONFLICT: EventTemplate =
    row(EventName::Conflict, Level::ERROR, "{reason}", "{remedy}").with_cause("{code}");
/// Notice that a seed provider keeps failing.
pub(crate) const PROVIDER_FAILED: EventTemplate = row(
    EventName::ProviderFailed,
    Level::WARN,
    "provider {provider} has failed {failures} times in a row, \
     so its {known} previously discovered seeds are used: {reason}",
    "fix the cause; the provider is retried automatically, and immediately on SIGHUP",
);
/// Notice that a seed provider has recovered.
pub(crate) const PROVIDER_RECOVERED: EventTemplate = row(
    EventName::ProviderBack,
    Level::INFO,
    "provider {provider} answers again after {lasted}",
    "",
);
/// Event for a completed change to the members of the server's cluster.
pub(crate) const VOTERS_CHANGED: EventTemplate = row(
    EventName::VotersChanged,
    Level::INFO,
    "{names} {change}{why}",
    "",
)
.with_cause("{cause}");
/// Event for a seat that has another holder, ordinal or address.
pub(crate) const SEATS_CHANGED: EventTemplate = row(
    EventName::VotersChanged,
    Level::INFO,
    "the seats are now held by {names}",
    "",
)
.with_cause("seat_moved");
/// Event for a committed recovery.
pub(crate) const RECOVERED: EventTemplate = row(
    EventName::Recovered,
    Level::WARN,
    "the cluster was recovered {details}",
    "check whether the applications depend on the lost writes",
);
/// Event for a new list of the servers that clients should use.
pub(crate) const SERVERS_CHANGED: EventTemplate = row(
    EventName::ServersChanged,
    Level::INFO,
    "clients can use {names}",
    "",
);
/// Event for an empty list. The events about the voters have the suggested fix.
pub(crate) const NO_SERVERS: EventTemplate = EventTemplate {
    sentence: "no host is usable for clients",
    ..SERVERS_CHANGED
};

/// All event templates, in the order in which the documentation lists them.
pub const TEMPLATES: &[EventTemplate] = &[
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
    VOTER_HELD_BACK,
    DATACENTER_UNREACHABLE,
    VOTER_CUT_OFF,
    DATACENTER_RECOVERED,
    CONFLICT,
    PROVIDER_FAILED,
    PROVIDER_RECOVERED,
    FAILED,
    LEFT,
    JOINED,
    UPDATED,
    REMOVED,
    DECISION,
    VOTERS_CHANGED,
    SEATS_CHANGED,
    SERVERS_CHANGED,
    NO_SERVERS,
    RECOVERED,
    USER,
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

impl Subject {
    pub(crate) fn of(member: &Member) -> Self {
        Self {
            id: Some(member.id),
            name: member.name.to_string(),
            addr: Some(member.addr),
            status: Some(member.status),
            remark: "",
        }
    }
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
pub(crate) struct Event {
    /// Sequence number. It grows by one with each event, and jumps when the agent restarts.
    pub(crate) number: u64,
    pub(crate) kind: EventName,
    pub(crate) cause: Option<String>,
    pub(crate) level: Level,
    /// Time at which the event was issued.
    pub(crate) at: Instant,
    /// Time at which the reported condition began.
    pub(crate) since: Instant,
    pub(crate) subjects: Vec<Subject>,
    /// The voter counts, if the event concerns quorum.
    pub(crate) tally: Option<Tally>,
    pub(crate) sentence: String,
    /// The suggested fix; empty if no action is needed.
    pub(crate) remedy: String,
    pub(crate) change: Option<ChangeRecord>,
    pub(crate) servers: Option<Arc<ServerList>>,
    /// The seats, if one has moved.
    pub(crate) peers: Option<Arc<[Peer]>>,
    pub(crate) user: Option<Arc<ReceivedEvent>>,
    /// For a member or user event, the subjects as they were at the time, sorted by id.
    pub(crate) members: Arc<[Member]>,
    /// True if the event happened before this agent started. It is listed, but not logged, counted or passed on.
    pub(crate) is_past: bool,
}

impl Event {
    /// Creates a notice (an event for operators) from the message template `row`. The template's placeholders are
    /// filled from `subjects`, `tally` and the name-value pairs in `more`. The sequence number is assigned later, when
    /// the notice is added to the history.
    pub(crate) fn new(
        row: &EventTemplate,
        (at, since): (Instant, Instant),
        mut subjects: Vec<Subject>,
        tally: Option<Tally>,
        more: &[(&str, String)],
    ) -> Self {
        subjects.shrink_to_fit();
        subjects.sort_by(|one, other| one.name.cmp(&other.name));
        let names = join_names(subjects.iter().map(|subject| match subject.remark {
            "" => subject.name.clone(),
            remark => format!("{} ({remark})", subject.name),
        }));
        let hosts = join_names(subjects.iter().map(|subject| subject.name.clone()));

        let mut values = vec![("names", names), ("hosts", hosts)];
        if let Some(tally) = tally {
            values.push(("voters", tally.voters.to_string()));
            values.push(("alive", tally.alive.to_string()));
            values.push(("required", tally.required.to_string()));
        }
        values.extend_from_slice(more);

        // A `fix` in `more` is the status report's advice for the actual cause. It replaces the template's remedy,
        // which suits only the usual cause.
        let remedy = match more.iter().find(|(name, _)| *name == "fix") {
            Some((_, fix)) => fix.clone(),
            None => fill_placeholders(row.remedy, &values),
        };

        Self {
            number: 0,
            kind: row.kind,
            cause: row.cause.map(|cause| fill_placeholders(cause, &values)),
            level: row.level,
            at,
            since,
            subjects,
            tally,
            sentence: fill_placeholders(row.sentence, &values),
            remedy,
            change: None,
            servers: None,
            peers: None,
            user: None,
            members: Arc::default(),
            is_past: false,
        }
    }

    /// Creates the notice of a user event. `sender` is `None` if it is not in the member list.
    pub(crate) fn of_user(received: ReceivedEvent, sender: Option<&Member>, now: Instant) -> Self {
        let subject = Subject {
            id: Some(received.sender),
            name: received.sender_name.to_string(),
            addr: sender.map(|sender| sender.addr),
            status: sender.map(|sender| sender.status),
            remark: "",
        };
        let name = [("event", received.event.name.clone())];

        Self {
            user: Some(Arc::new(received)),
            members: sender.into_iter().cloned().collect(),
            ..Self::new(&USER, (now, now), vec![subject], None, &name)
        }
    }

    /// Records the subjects' entries in `current`, or in `before` if they have been removed.
    pub(crate) fn attach_members(&mut self, current: &Membership, before: &Membership) {
        let ids = self.subjects.iter().filter_map(|subject| subject.id);
        let mut members: Vec<Member> = ids
            .filter_map(|id| current.members.get(&id).or_else(|| before.members.get(&id)))
            .cloned()
            .collect();
        members.sort_by_key(|member| member.id);
        self.members = members.into();
    }

    /// Returns true if this describes a whole state, so that it replaces an earlier one of its type and can be repeated.
    pub(crate) fn is_state(&self) -> bool {
        self.kind == EventName::ServersChanged || self.peers.is_some()
    }

    /// Returns a copy that does not list the servers, if this event does.
    pub(crate) fn without_server_list(&self) -> Option<Self> {
        self.servers.as_ref()?;
        Some(Self {
            subjects: Vec::new(),
            servers: None,
            ..self.clone()
        })
    }

    /// Returns what has happened to the subjects, if this is an event about members.
    pub(crate) fn member_change(&self) -> Option<MemberChange> {
        let changes = [
            (LEFT.kind, MemberChange::Left),
            (FAILED.kind, MemberChange::Failed),
            (REMOVED.kind, MemberChange::Removed),
            (JOINED.kind, MemberChange::Joined),
            (UPDATED.kind, MemberChange::Updated),
        ];
        let (_, change) = changes.into_iter().find(|(kind, _)| *kind == self.kind)?;
        Some(change)
    }

    /// Returns the recorded entry of a subject.
    pub(crate) fn member(&self, subject: &Subject) -> Option<&Member> {
        let position = self
            .members
            .binary_search_by_key(&subject.id?, |member| member.id);
        self.members.get(position.ok()?)
    }

    /// Logs the notice. `since` is the formatted wall-clock time at which the condition began.
    pub(crate) fn log(&self, since: &str) {
        let event = self.kind.word();
        let cause = self.cause.as_deref();
        let line = line(&self.sentence, &self.remedy);
        let who = join_names(self.subjects.iter().map(|subject| subject.name.clone()));
        let who = Some(who).filter(|who| !who.is_empty());
        let voters = self.tally.map(|tally| tally.voters);
        let alive = self.tally.map(|tally| tally.alive);

        // `tracing` needs the level at compile time.
        macro_rules! log_at {
            ($level:ident) => {
                tracing::$level!(
                    target: LOG_TARGET,
                    event,
                    since,
                    who,
                    voters,
                    voters_alive = alive,
                    cause,
                    "{line}"
                )
            };
        }
        match self.level {
            Level::ERROR => log_at!(error),
            Level::WARN => log_at!(warn),
            Level::INFO => log_at!(info),
            _ => log_at!(debug),
        }
    }
}

fn line(sentence: &str, remedy: &str) -> String {
    if remedy.is_empty() {
        sentence.to_owned()
    } else {
        format!("{sentence}: {remedy}")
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

/// Joins the first [`MAX_NAMES`] names with commas, and counts the rest.
fn join_names(names: impl ExactSizeIterator<Item = String>) -> String {
    let rest = names.len().saturating_sub(MAX_NAMES);
    let shown = Vec::from_iter(names.take(MAX_NAMES)).join(", ");
    if rest == 0 {
        return shown;
    }
    format!("{shown} and {rest} more")
}

/// The latest notices, oldest first.
#[derive(Debug, Clone, Default)]
pub struct History {
    events: VecDeque<Arc<Event>>,
    last: u64,
    /// Total number of notices per event type.
    counts: BTreeMap<EventName, u64>,
    /// Start of the current loss of quorum, as reported in its notice.
    quorum_lost_since: Option<Instant>,
    /// Total duration of earlier losses of quorum.
    past_outage_total: Duration,
}

impl History {
    /// Creates an empty history whose first notice gets the number after `base`.
    pub(crate) fn starting_after(base: u64) -> Self {
        Self {
            last: base,
            ..Self::default()
        }
    }

    /// Returns the sequence number of the latest notice. If there has been none, the next one has a higher number.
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
            + self
                .quorum_lost_since
                .map_or(Duration::ZERO, |lost| now.saturating_duration_since(lost))
    }

    /// Returns all retained events.
    pub(crate) fn events(&self) -> impl Iterator<Item = &Event> {
        self.events.iter().map(Arc::as_ref)
    }

    /// Returns the events after `number` that happened while this agent was running.
    pub(crate) fn new_events(&self, number: u64) -> impl Iterator<Item = &Event> {
        self.events()
            .filter(move |event| event.number > number && !event.is_past)
    }

    /// Assigns the next sequence number to a notice and stores it, dropping the oldest one if the history is full.
    pub(crate) fn add(&mut self, notice: Event) -> Arc<Event> {
        self.last += 1;
        *self.counts.entry(notice.kind).or_default() += u64::from(!notice.is_past);

        if notice.kind == EventName::QuorumLost {
            self.quorum_lost_since = Some(notice.since);
        } else if notice.kind == EventName::QuorumBack {
            self.past_outage_total = self.quorum_away(notice.at);
            self.quorum_lost_since = None;
        }

        if notice.servers.is_some() {
            let is_short = |list: &ServerList| list.servers.len() <= MAX_OUTDATED_SERVERS;
            self.events
                .retain(|event| event.servers.as_deref().is_none_or(is_short));
        }
        if self.events.len() == HISTORY_CAPACITY {
            self.events.pop_front();
        }
        let event = Event {
            number: self.last,
            ..notice
        };
        let event = Arc::new(event);
        self.events.push_back(event.clone());
        self.limit_recorded_members(event.at);
        event
    }

    /// Drops the oldest events about members while they name too many.
    fn limit_recorded_members(&mut self, now: Instant) {
        let mut recorded: usize = self.events().map(|event| event.members.len()).sum();
        self.events.retain(|event| {
            let is_dropped = recorded > MAX_RECORDED_MEMBERS
                && event.member_change().is_some()
                && event.at + MIN_RETENTION <= now;
            if is_dropped {
                recorded -= event.members.len();
            }
            !is_dropped
        });
    }
}

#[cfg(test)]
mod tests {
    use chronik_core::{membership::Metadata, node::Epoch};

    use super::*;

    #[test]
    fn placeholder_inside_a_value_is_not_filled() {
        let values = [("a", "{b}".to_owned()), ("b", "2".to_owned())];

        assert_eq!(
            fill_placeholders("{a} and {b}: `x`", &values),
            "{b} and 2: `x`"
        );
    }

    #[test]
    fn list_of_names_is_truncated_after_ten() {
        let many = (1..=12_u8).map(|number| format!("n{number}"));

        assert_eq!(
            join_names(many),
            "n1, n2, n3, n4, n5, n6, n7, n8, n9, n10 and 2 more"
        );
    }

    #[test]
    fn old_events_about_many_members_are_dropped_and_others_stay() {
        let begin = chronik_os::clock::now();
        let id = "00000000-0000-0000-0000-000000000001".parse().unwrap();
        let member = Member {
            id,
            addr: ([10, 0, 0, 1], 7946).into(),
            status: MemberStatus::Alive,
            metadata: Metadata::placeholder(id).into(),
            epoch: Epoch(1),
            since: begin,
            last_heard: None,
            degraded: false,
            rtt: None,
            reach: None,
            coordinate: None,
        };
        let mut history = History::default();
        let mut add = |template, count, at| {
            history.add(Event {
                members: vec![member.clone(); count].into(),
                ..Event::new(template, (at, at), vec![], None, &[])
            });
            Vec::from_iter(history.events().map(|event| event.number))
        };

        add(&USER, 1, begin);
        add(&JOINED, MAX_RECORDED_MEMBERS, begin);
        assert_eq!(add(&FAILED, 1, begin), [1, 2, 3]);
        assert_eq!(add(&LEFT, 1, begin + MIN_RETENTION), [1, 3, 4]);
    }

    #[test]
    fn time_without_quorum_sums_all_outages() {
        #[expect(
            clippy::disallowed_methods,
            reason = "the test needs an arbitrary start time"
        )]
        let begin = Instant::now();
        let at = |seconds| begin + Duration::from_secs(seconds);
        let mut history = History::default();

        for (template, began, reported) in [
            (&QUORUM_LOST, at(10), at(12)),
            (&QUORUM_RESTORED, at(20), at(20)),
            (&QUORUM_LOST, at(30), at(31)),
        ] {
            history.add(Event::new(template, (reported, began), vec![], None, &[]));
        }

        let time_without_quorum = history.quorum_away(at(33));

        let ended_outage = at(20) - at(10);
        let ongoing_outage = at(33) - at(30);
        assert_eq!(time_without_quorum, ended_outage + ongoing_outage);
        assert_eq!(history.count(EventName::QuorumLost), 2);
        assert_eq!(history.count(EventName::Conflict), 0);
    }

    #[test]
    fn every_event_has_notice_template() {
        for event in EventName::ALL {
            assert!(TEMPLATES.iter().any(|row| row.kind == *event), "{event:?}");
        }
    }
}

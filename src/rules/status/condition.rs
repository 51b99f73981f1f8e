//! Chooses the most serious fault that only this host knows of. Gossip carries it to the others, even without a leader.

use chronik_core::{
    held_back::HeldBack,
    membership::{Member, ReservedTag},
    problem_code::Code,
};

use super::{
    advice::Task,
    facts::{Facts, Probe},
    problem::Problem,
    reason_advice::degrades,
};
use crate::launch::ObstacleKind;

const MAX_TAG_BYTES: usize = 300;

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Condition {
    pub code: Code,
    pub detail: String,
}

impl Condition {
    fn new(code: Code, detail: impl Into<String>) -> Self {
        Self {
            code,
            detail: detail.into(),
        }
    }

    /// Returns the condition of the host that `voters recover` keeps. Other agents compare it, so it must not change.
    pub(super) fn pending_recovery() -> Self {
        Self::new(Code::StartDelayed, "`voters recover` is under way")
    }

    /// Returns the value of the reserved tag.
    pub fn encode(&self) -> String {
        let text = format!("{} {}", self.code.as_str(), self.detail).replace(char::is_control, " ");
        if text.len() <= MAX_TAG_BYTES {
            return text;
        }
        format!(
            "{}...",
            &text[..text.floor_char_boundary(MAX_TAG_BYTES - 3)]
        )
    }

    /// Returns true if the condition says why the server does not run. The listed codes are those that do not: the
    /// faults and warnings of a host whose server may well be running, and codes that this release does not know.
    pub(super) fn is_obstacle(&self) -> bool {
        !matches!(
            self.code,
            Code::Fault
                | Code::LocalServer
                | Code::ServerSlow
                | Code::ServerStarting
                | Code::DiskNearlyFull
                | Code::QuotaNearlyFull
                | Code::DefragBlocked
                | Code::Defragmenting
                | Code::NextStartFails
                | Code::CertificateExpired
                | Code::CertificateExpiring
                | Code::TlsFailing
                | Code::TlsIncomplete
                | Code::HandlerFailing
                | Code::Other(_)
        )
    }

    /// Returns true if the server does not start until someone corrects this.
    pub(super) fn needs_operator(&self) -> bool {
        self.is_obstacle() && self.code != Code::StartDelayed
    }

    /// Describes the condition of the host `name`, on that host itself or on another. A defragmentation is only a note
    /// without advice, because it ends by itself.
    #[expect(
        clippy::wildcard_enum_match_arm,
        reason = "the other codes have a detail that explains itself"
    )]
    pub(super) fn describe(&self, name: &str, is_local: bool) -> Problem {
        let (what, task) = match self.code {
            Code::Defragmenting => {
                return Problem::note(Code::Defragmenting, Some(name), &self.detail);
            }
            Code::VolumeMissing => (
                format!("the data volume of {name} is not mounted"),
                Task::Mount,
            ),
            Code::DiskFull => (
                format!("the data volume of {name} is full"),
                Task::FreeSpace,
            ),
            Code::DiskFailing => (
                format!("the data volume of {name} is failing"),
                Task::CheckDisk,
            ),
            Code::DataUnreadable => (format!("the data of {name} is unreadable"), Task::CheckDisk),
            Code::IncompatibleVersion => (
                format!("the server of {name} is incompatible"),
                Task::InstallVersion,
            ),
            Code::ServerSlow => (
                format!("the server of {name} does not answer in time"),
                Task::CheckLoad,
            ),
            Code::VoterStalled => (format!("the server of {name} is stalled"), Task::SeeStatus),
            Code::CrashLoop => (format!("the server of {name} keeps failing"), Task::ReadLog),
            Code::StartRefused => (
                format!("`exec` does not start the server of {name}"),
                Task::Correct,
            ),
            Code::StartDelayed => (
                format!("the server of {name} may not start yet"),
                Task::SeeStatus,
            ),
            Code::DiskNearlyFull => (format!("{name} reports"), Task::FreeSpace),
            _ => (format!("{name} reports"), Task::SeeStatus),
        };

        let message = if self.detail.is_empty() {
            what
        } else {
            format!("{what}: {}", self.detail)
        };
        let problem = Problem::new(self.code.clone(), Some(name), message);

        // The reader is looking at this host's status already.
        if is_local && task == Task::SeeStatus {
            return problem;
        }
        problem.with([task.on(name)])
    }
}

/// Returns the condition that an agent announces, or the current one if it is this agent.
pub(super) fn condition_of(facts: &Facts<'_>, agent: &Member) -> Option<Condition> {
    if agent.id == facts.me {
        return own_condition(facts);
    }
    let text = ReservedTag::Condition.of(&agent.tags)?;
    let (code, detail) = text.split_once(' ').unwrap_or((text, ""));
    Some(Condition::new(Code::named(code), detail))
}

/// Returns the one condition that gossip carries for this host: a defragmentation, or else its most serious fault. A
/// defragmentation goes first because the other agents spare the member only if they learn of it.
pub(super) fn own_condition(facts: &Facts<'_>) -> Option<Condition> {
    let standalone = |code| {
        let problem = facts
            .standalone
            .iter()
            .find(|problem| problem.code == code)?;
        Some(Condition::new(code, &problem.message))
    };
    let fault = facts.bootstrap.fault.as_ref();

    let by_severity = [
        standalone(Code::Defragmenting),
        launch_obstacle(facts),
        delayed_start(facts),
        // An expired certificate comes before the other faults of a running server, because the other agents need to
        // know of it to count the failures that the cluster tolerates.
        standalone(Code::CertificateExpired),
        fault.map(|fault| Condition::new(Code::Fault, fault.sentence())),
        standalone(Code::TlsFailing),
        server_error(facts),
        slow_server(facts),
        standalone(Code::HandlerFailing),
        standalone(Code::DiskNearlyFull),
        standalone(Code::NextStartFails),
        standalone(Code::CertificateExpiring),
        standalone(Code::DefragBlocked),
        standalone(Code::QuotaNearlyFull),
        standalone(Code::TlsIncomplete),
        starting_server(facts),
    ];
    by_severity.into_iter().flatten().next()
}

/// Returns what keeps `exec` from running the server.
fn launch_obstacle(facts: &Facts<'_>) -> Option<Condition> {
    let obstacle = facts.launcher.obstacle.as_ref()?;
    let code = match obstacle.kind {
        ObstacleKind::VolumeMissing => Code::VolumeMissing,
        ObstacleKind::DiskFull => Code::DiskFull,
        ObstacleKind::DiskFailing => Code::DiskFailing,
        ObstacleKind::DataUnreadable => Code::DataUnreadable,
        ObstacleKind::IncompatibleVersion => Code::IncompatibleVersion,
        ObstacleKind::CrashLoop => Code::CrashLoop,
        ObstacleKind::Refused => Code::StartRefused,
        ObstacleKind::Delayed => Code::StartDelayed,
    };
    Some(Condition::new(code, &obstacle.detail))
}

/// Returns why the bootstrap decision keeps this voter's server from running.
fn delayed_start(facts: &Facts<'_>) -> Option<Condition> {
    let decision = &facts.bootstrap.decision;
    // The server counts as stopped if its last poll failed, or if there is no driver to poll it.
    let is_stopped_voter =
        facts.is_voter() && facts.server_view().is_none() && !facts.has_only_agents();
    // A server that is held back for a fault in its data announces that in a separate tag (`HeldBack`), which earlier
    // releases read too. It gets no condition here.
    if !is_stopped_voter || HeldBack::of_reasons(decision.reasons()).is_some() {
        return None;
    }

    // `degrades` leaves out the normal waits, and those for a failed voter, which has its own problem.
    if let Some(reason) = decision.reasons().iter().find(|reason| degrades(reason)) {
        return Some(Condition::new(Code::StartDelayed, reason.sentence()));
    }
    if decision.group().is_some_and(|group| group.recovers) {
        return Some(Condition::pending_recovery());
    }
    None
}

/// Returns the condition of an established cluster's server that may start, and that `exec` is starting.
fn starting_server(facts: &Facts<'_>) -> Option<Condition> {
    let may_start = facts.bootstrap.decision.reasons().is_empty();
    // Without a driver, nothing shows when the start is over.
    let is_polled = facts.server.is_some();
    let is_starting =
        facts.launcher.is_launching && may_start && is_polled && facts.is_established();

    is_starting.then(|| Condition::new(Code::ServerStarting, "`exec` is starting the server"))
}

/// Returns the first error from polling the local server. The verdict shows what is wrong with a server that is up, down
/// or slow.
fn server_error(facts: &Facts<'_>) -> Option<Condition> {
    let server = facts.server.as_ref()?;
    let is_reported = match server.probe {
        Probe::Up | Probe::Down | Probe::Slow | Probe::Hung => false,
        Probe::Stalled | Probe::WrongCluster | Probe::LoginRefused | Probe::Inconclusive => true,
    };
    if !is_reported {
        return None;
    }

    let code = if server.probe == Probe::Stalled {
        Code::VoterStalled
    } else {
        Code::LocalServer
    };
    Some(Condition::new(code, server.errors.first()?))
}

/// Returns the condition of an established cluster's server whose polls time out.
fn slow_server(facts: &Facts<'_>) -> Option<Condition> {
    let times_out = matches!(facts.server.as_ref()?.probe, Probe::Slow | Probe::Hung);
    if !times_out || !facts.is_established() {
        return None;
    }
    let detail = "it is overloaded, starting or hung";
    Some(Condition::new(Code::ServerSlow, detail))
}

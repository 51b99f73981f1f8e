//! Chooses the most serious fault that only this host knows of. Gossip carries it to the others, even without a leader.

use super::{
    advice::Task,
    facts::{Facts, Probe},
    problem::Problem,
    reason_advice::degrades,
};
use crate::{
    launch::ObstacleKind,
    membership::{Member, ReservedTag, held_back::HeldBack},
    problem_code::Code,
};

const MAX_TAG_BYTES: usize = 300;

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Condition {
    pub code: Code,
    pub detail: String,
}

impl Condition {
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

    /// Returns true if it says why the server does not run.
    pub(super) fn is_obstacle(&self) -> bool {
        !matches!(
            self.code,
            Code::Fault
                | Code::LocalServer
                | Code::ServerSlow
                | Code::DiskNearlyFull
                | Code::QuotaNearlyFull
                | Code::DefragBlocked
                | Code::Defragmenting
                | Code::NextStartFails
                | Code::CertificateExpired
                | Code::CertificateExpiring
                | Code::TlsFailing
                | Code::TlsIncomplete
                | Code::Other(_)
        )
    }

    /// Returns true if the server does not start until someone corrects this.
    pub(super) fn needs_operator(&self) -> bool {
        self.is_obstacle() && self.code != Code::StartDelayed
    }

    /// Describes the condition of the host `name`, on that host itself or on another.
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
        Problem::new(self.code.clone(), Some(name), message)
            .with((!is_local || task != Task::SeeStatus).then(|| task.on(name)))
    }
}

pub(super) fn condition_of(facts: &Facts<'_>, agent: &Member) -> Option<Condition> {
    if agent.id == facts.me {
        return own_condition(facts);
    }
    let text = ReservedTag::Condition.of(&agent.tags)?;
    let (code, detail) = text.split_once(' ').unwrap_or((text, ""));
    Some(Condition {
        code: Code::named(code),
        detail: detail.to_owned(),
    })
}

pub(super) fn own_condition(facts: &Facts<'_>) -> Option<Condition> {
    let obstacle = facts.obstacle.as_ref().map(|obstacle| {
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
        (code, obstacle.detail.clone())
    });
    let waits = facts.bootstrap.decision.reasons();
    // Faults in the data have a tag of their own, which earlier releases read too.
    let is_held =
        facts.is_voter() && facts.server_view().is_none() && HeldBack::of_reasons(waits).is_none();
    let wait = waits
        .iter()
        .find(|it| is_held && degrades(it))
        .map(|it| (Code::StartDelayed, it.sentence()));
    let is_recovering = is_held
        && facts
            .bootstrap
            .decision
            .group()
            .is_some_and(|it| it.recovers);
    let wait = wait.or_else(|| {
        is_recovering.then(|| {
            (
                Code::StartDelayed,
                "`voters recover` is under way".to_owned(),
            )
        })
    });
    let fault = facts
        .bootstrap
        .fault
        .as_ref()
        .map(|fault| (Code::Fault, fault.sentence()));
    // Without replication, no verdict shows what is wrong with a server that is up.
    let is_unreplicated = facts.verdict.is_some_and(|it| it.replicates_nothing());
    let unchecked = facts.server.as_ref().filter(|it| {
        !matches!(it.probe, Probe::Down | Probe::Slow | Probe::Hung)
            && (it.probe != Probe::Up || is_unreplicated)
    });
    let error = unchecked.and_then(|it| Some((Code::LocalServer, it.errors.first()?.clone())));
    let note = |code| {
        facts
            .standalone
            .iter()
            .find(|it| it.code == code)
            .map(|it| (code, it.message.clone()))
    };
    let is_slow = facts.is_established()
        && facts
            .server
            .as_ref()
            .is_some_and(|it| matches!(it.probe, Probe::Slow | Probe::Hung));
    let error = error.or(is_slow.then(|| {
        (
            Code::ServerSlow,
            "it is overloaded, starting or hung".to_owned(),
        )
    }));
    // No lesser fault of a running server may hide an expiry, because the tolerance depends on it.
    let fault = note(Code::CertificateExpired)
        .or(fault)
        .or(note(Code::TlsFailing));
    let warnings = [
        Code::DiskNearlyFull,
        Code::NextStartFails,
        Code::CertificateExpiring,
        Code::DefragBlocked,
        Code::QuotaNearlyFull,
        Code::TlsIncomplete,
    ];
    let warning = warnings.into_iter().find_map(note);
    let (code, detail) = note(Code::Defragmenting)
        .or(obstacle)
        .or(wait)
        .or(fault)
        .or(error)
        .or(warning)?;
    Some(Condition { code, detail })
}

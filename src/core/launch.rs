//! Decides what a launcher does with the local server and its data.
//!
//! Each round begins with empty [`Facts`]. The launcher calls [`decide`] and fills in the fact that it asks for, until
//! it gets another instruction. The table thus also orders the checks, some of which write or are expensive.

mod answer;
mod host_history;
#[cfg(test)]
mod model_check;
mod obstacle;
pub mod old_data;
pub mod resume_guard;
pub mod successors;
pub mod volume;
pub mod without_agent;

pub use answer::Answer;
pub use host_history::{Disk, HostFacts, HostHistory, LaunchStage, Report};
pub use obstacle::{Obstacle, ObstacleKind};

/// What one round has found. A field is `None` until its [`Check`] has been made.
#[derive(Debug, Clone, Default)]
pub struct Facts {
    pub disk: Option<Disk>,
    pub data: Option<Data>,
    pub tasks: Option<Result<(), Obstacle>>,
    pub permission: Option<Permission>,
    /// The evidence that allows moving the data aside, or the reason why it stays.
    pub old_data: Option<Result<String, Obstacle>>,
    pub sync: Option<Result<(), Obstacle>>,
    pub founders: Option<Result<(), Obstacle>>,
    pub package_data: Option<Result<(), Obstacle>>,
    pub peers: Option<Result<(), Obstacle>>,
    /// True if there is a resume record, and the agent has failed a request or cannot tell whether the server may start.
    pub is_agent_unusable: bool,
    pub record: Option<without_agent::Findings>,
}

/// The contents of the data directory.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Data {
    Empty,
    Present,
    Unreadable(Obstacle),
    /// The launcher cannot use the directory, but the data may well be intact.
    Inaccessible,
}

/// What the bootstrap decision means for a launcher.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Permission {
    /// `bootstrap` or `join`.
    Start,
    Resume,
    /// The server was removed, or its data is from a backup.
    DataIsOld,
    Withheld,
}

/// A way to learn the field of [`Facts`] that has the same name.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Check {
    /// Report the mounts to the agent.
    Disk,
    /// Finish an interrupted move, and inspect the directory. This may write there.
    Data,
    /// Carry out what a recovery or `clone` has ordered. If that changes the data, begin a new round.
    Tasks,
    /// Report the data, and get the bootstrap decision.
    Permission,
    /// Apply the rules in [`old_data`].
    OldData,
    /// See whether an agent that has just started must first hear from the others.
    Sync,
    /// See whether the initial configuration has the servers' endpoints, and have it renewed if not.
    Founders,
    /// Look for the data of a server that a distribution's package started.
    PackageData,
    /// See whether the other servers are ready for this one.
    Peers,
    /// Compare the data, the host and the other voters with the resume record.
    Record,
}

/// What the launcher does next.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Instruction {
    Check(Check),
    /// Wait for the bootstrap decision to change.
    AwaitDecision,
    Wait(Obstacle),
    /// Move the data aside, because of this evidence.
    MoveAside(String),
    Start,
    /// Restart the server as its resume record describes it. That never bootstraps or joins.
    StartFromRecord,
    /// Exit with the error that the inspection gave.
    Fail,
}

/// Returns the instruction in the first row that matches.
pub fn decide(facts: &Facts) -> Instruction {
    use Data::{Empty, Inaccessible, Present, Unreadable};
    use Instruction::{AwaitDecision, Fail, MoveAside, Start};
    use Permission::{DataIsOld, Resume, Withheld};

    let (check, wait) = (Instruction::Check, |it: &Obstacle| {
        Instruction::Wait(it.clone())
    });
    let is_unusable = matches!(
        facts,
        Facts {
            data: Some(Unreadable(_)),
            ..
        } | Facts {
            data: Some(Present),
            permission: Some(DataIsOld),
            ..
        }
    );
    match facts {
        Facts {
            is_agent_unusable: true,
            disk: Some(Disk {
                refusal: Some(it), ..
            }),
            ..
        } => wait(it),
        Facts {
            is_agent_unusable: true,
            record: None,
            ..
        } => check(Check::Record),
        Facts {
            is_agent_unusable: true,
            record: Some(it),
            ..
        } => it
            .obstacle()
            .map_or(Instruction::StartFromRecord, Instruction::Wait),
        Facts { disk: None, .. } => check(Check::Disk),
        Facts {
            disk: Some(Disk {
                volume: Some(it), ..
            }),
            ..
        } => wait(it),
        Facts { data: None, .. } => check(Check::Data),
        Facts {
            data: Some(Inaccessible),
            ..
        } => Fail,
        Facts {
            data: Some(Unreadable(_)),
            disk:
                Some(Disk {
                    is_replaceable: false,
                    ..
                }),
            ..
        } => Fail,
        Facts { tasks: None, .. } => check(Check::Tasks),
        Facts {
            tasks: Some(Err(it)),
            ..
        } => wait(it),
        Facts { old_data: None, .. } if is_unusable => check(Check::OldData),
        Facts {
            old_data: Some(Ok(evidence)),
            ..
        } if is_unusable => MoveAside(evidence.clone()),
        Facts {
            data: Some(Unreadable(it)),
            ..
        } => wait(it),
        Facts {
            old_data: Some(Err(it)),
            ..
        } if is_unusable => wait(it),
        Facts {
            permission: None, ..
        } => check(Check::Permission),
        Facts {
            permission: Some(DataIsOld | Withheld),
            ..
        } => AwaitDecision,
        Facts {
            permission: Some(Resume),
            sync: None,
            ..
        } => check(Check::Sync),
        Facts {
            sync: Some(Err(it)),
            ..
        } => wait(it),
        Facts {
            data: Some(Empty),
            founders: None,
            ..
        } => check(Check::Founders),
        Facts {
            founders: Some(Err(it)),
            ..
        } => wait(it),
        Facts {
            package_data: None, ..
        } => check(Check::PackageData),
        Facts {
            package_data: Some(Err(it)),
            ..
        } => wait(it),
        Facts {
            disk: Some(Disk {
                refusal: Some(it), ..
            }),
            ..
        } => wait(it),
        Facts { peers: None, .. } => check(Check::Peers),
        Facts {
            peers: Some(Err(it)),
            ..
        } => wait(it),
        Facts {
            peers: Some(Ok(())),
            ..
        } => Start,
    }
}

impl Permission {
    /// Interprets a decision to wait by the code of its first reason.
    pub fn of_wait(code: Option<&str>) -> Self {
        if matches!(code, Some("removed_voter" | "server_state_old")) {
            Self::DataIsOld
        } else {
            Self::Withheld
        }
    }
}

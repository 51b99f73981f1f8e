//! Decides what a launcher does with the local server and its data.
//!
//! Each round begins with empty [`Facts`]. The launcher calls [`decide`] and fills in the fact that it asks for, until
//! it gets another instruction. The rules thus also order the checks, some of which write or are expensive.
//!
//! - `volume`, `resume_guard` and `old_data` are the checks that the agent answers, because they need its records or
//!   its peers. `model_check` covers their combination.
//! - `host_history` turns the reports of `exec` into the host's obstacle.
//! - `without_agent` falls back on the resume record beside the data, if the agent fails or cannot decide.
//! - `successors` decides whether a newer cluster keeps this server from starting, or stops it. It goes by the other
//!   voters' servers, whose answers `answer` ranks.
//! - `unshared_writes` decides whether the data of a server that ran without its agent must stay after a recovery.
//! - `lineage` chooses a recovered etcd's cluster id, which shows its descent. The restore writes it into the new log.

mod answer;
mod host_history;
mod lineage;
mod log_end;
#[cfg(test)]
mod model_check;
mod obstacle;
pub mod old_data;
pub mod resume_guard;
pub mod successors;
pub mod unshared_writes;
pub mod volume;
pub mod without_agent;

pub use answer::{Answer, Reply};
pub use host_history::{Disk, HostFacts, HostHistory, LaunchStage, Report};
pub use lineage::EtcdClusterId;
pub use log_end::LogEnd;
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
    /// True if [`Check::Peers`] has found that the server cannot rejoin on its data. It then fills in `old_data` instead.
    pub is_stranded: bool,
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

/// Returns the next instruction. The rules are tried in order, and the first that applies decides.
pub fn decide(facts: &Facts) -> Instruction {
    if facts.is_agent_unusable {
        return decide_without_agent(facts);
    }

    // The directory is not touched while its volume is missing.
    let Some(disk) = &facts.disk else {
        return Instruction::Check(Check::Disk);
    };
    if let Some(obstacle) = &disk.volume {
        return Instruction::Wait(obstacle.clone());
    }

    let Some(data) = &facts.data else {
        return Instruction::Check(Check::Data);
    };
    // The launcher gives up if it cannot use the directory, or if the data is unreadable and neither a rebuild nor a
    // recovery could replace it.
    let is_unreadable = matches!(data, Data::Unreadable(_));
    let is_beyond_repair = is_unreadable && !disk.is_replaceable;
    if *data == Data::Inaccessible || is_beyond_repair {
        return Instruction::Fail;
    }

    if let Some(instruction) = require(Check::Tasks, facts.tasks.as_ref()) {
        return instruction;
    }

    let is_old = *data == Data::Present && facts.permission == Some(Permission::DataIsOld);
    if is_unreadable || is_old || facts.is_stranded {
        return decide_on_unusable_data(facts, data);
    }

    match facts.permission {
        None => Instruction::Check(Check::Permission),
        // `DataIsOld` gets here only with an empty directory, which leaves nothing to move aside.
        Some(Permission::DataIsOld | Permission::Withheld) => Instruction::AwaitDecision,
        Some(Permission::Start | Permission::Resume) => decide_start(facts, disk),
    }
}

/// Decides from the resume record whether the server restarts. A refusal that the agent has given still holds.
fn decide_without_agent(facts: &Facts) -> Instruction {
    if let Some(disk) = &facts.disk
        && let Some(refusal) = &disk.refusal
    {
        return Instruction::Wait(refusal.clone());
    }

    let Some(findings) = facts.record else {
        return Instruction::Check(Check::Record);
    };
    match findings.obstacle() {
        Some(obstacle) => Instruction::Wait(obstacle),
        None => Instruction::StartFromRecord,
    }
}

/// Decides whether unreadable, old or stranded data is moved aside. If it must stay, damage is the obstacle that is reported.
fn decide_on_unusable_data(facts: &Facts, data: &Data) -> Instruction {
    let reason_to_keep = match &facts.old_data {
        None => return Instruction::Check(Check::OldData),
        Some(Ok(evidence)) => return Instruction::MoveAside(evidence.clone()),
        Some(Err(obstacle)) => obstacle,
    };

    if let Data::Unreadable(damage) = data {
        return Instruction::Wait(damage.clone());
    }
    Instruction::Wait(reason_to_keep.clone())
}

/// Makes the last checks once the bootstrap decision allows a start. Returns the first check that has yet to be made or
/// the first obstacle, and `Start` if there is neither. Only a server that resumes needs the `Sync` check, because an
/// agent that has just started may not know yet that it was removed or that its peers have moved. Only one without data
/// needs the `Founders` check, which concerns the initial members of a new cluster.
fn decide_start(facts: &Facts, disk: &Disk) -> Instruction {
    if facts.permission == Some(Permission::Resume) && facts.sync.is_none() {
        return Instruction::Check(Check::Sync);
    }
    if let Some(Err(obstacle)) = &facts.sync {
        return Instruction::Wait(obstacle.clone());
    }

    if facts.data == Some(Data::Empty) && facts.founders.is_none() {
        return Instruction::Check(Check::Founders);
    }
    if let Some(Err(obstacle)) = &facts.founders {
        return Instruction::Wait(obstacle.clone());
    }

    if let Some(instruction) = require(Check::PackageData, facts.package_data.as_ref()) {
        return instruction;
    }
    // The agent may refuse the start, for example because a removed server would rejoin and erase its old data.
    if let Some(refusal) = &disk.refusal {
        return Instruction::Wait(refusal.clone());
    }
    require(Check::Peers, facts.peers.as_ref()).unwrap_or(Instruction::Start)
}

/// Returns the instruction to make `check`, or to wait for the obstacle that it has found. Returns `None` if it has passed.
fn require(check: Check, result: Option<&Result<(), Obstacle>>) -> Option<Instruction> {
    match result {
        None => Some(Instruction::Check(check)),
        Some(Err(obstacle)) => Some(Instruction::Wait(obstacle.clone())),
        Some(Ok(())) => None,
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

//! Defines what an operator can be advised to do, and puts it into words.

use chronik_core::{node::NodeId, suggestion::Suggestion};

use super::command::Command;

/// Maximum number of names in one message.
pub(super) const MAX_NAMES: usize = 5;

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Advice {
    /// A harmless task on these hosts.
    On(Task, Vec<String>),
    /// This host may be the one that is cut off.
    CheckOwnNetwork,
    /// At least this number of these voters must return.
    BringBack(usize, Vec<String>),
    RepairStore,
    /// No host is waiting to take this voter's place.
    AddHost(String),
    /// The same, for a host that runs.
    AddSuccessor,
    /// This host waits to take the voter's place, but cannot yet.
    AwaitSuccessor(String),
    /// Run `voters replace` for `voter` on `host`. The planner has evaluated that request.
    Replace {
        voter: String,
        host: String,
    },
    /// Run `command` on this host, under a `condition` that only the operator can judge.
    Run {
        condition: String,
        command: Command,
    },
    /// Loses data. The operator must first verify what the agents cannot.
    LastResort {
        step: LastResort,
        /// These servers are out of sight, and may be running.
        unseen: Vec<String>,
        /// These servers fail, but their data may be intact.
        suspects: Vec<String>,
    },
    /// Advice of a driver, of another agent or of the bootstrap decision.
    Text(String),
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Task {
    StartAgent,
    StartHost,
    /// The same two, if this host may be the one that is cut off.
    ReachAgent,
    ReachHost,
    StartServer,
    StartFirstServer,
    StopServer,
    Mount,
    /// Mount the data, if it still exists.
    FindData,
    RestoreData,
    FreeSpace,
    CheckDisk,
    CheckPorts,
    CheckLoad,
    /// The same, for a server that may hang.
    CheckHang,
    RestoreAddress,
    InstallVersion,
    ReadLog,
    SeeStatus,
    /// The problem's message has the fix.
    Correct,
    ShareKey,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum LastResort {
    Restore,
    /// `voters recover`, keeping this survivor.
    Recover(String),
    /// These survivors must stop before their disks can be compared.
    StopSurvivors(Vec<String>),
    /// This survivor has the most advanced copy, but cannot run on it.
    GiveUp(String),
    /// Bootstrap again with these founders. Empty if there are too few hosts.
    Override(Vec<NodeId>),
    Manual,
    /// This agent has no driver, and the agent on this host knows the step.
    AskHost(String),
    ServerProcedure,
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum Platform {
    /// The agent runs as a systemd service.
    #[default]
    Host,
    Pod,
    /// The agent was started in another way, such as in a container or by hand.
    Other,
}

impl Advice {
    /// Combines the same task on several hosts into one step.
    pub(super) fn merge<'a>(steps: impl Iterator<Item = &'a Self>) -> Vec<Self> {
        let mut merged: Vec<Self> = Vec::new();
        for step in steps {
            let Some(earlier) = merged.iter_mut().find(|other| other.is_same_step(step)) else {
                merged.push(step.clone());
                continue;
            };
            if let Self::On(_, hosts) = earlier
                && let Self::On(_, more_hosts) = step
            {
                hosts.extend_from_slice(more_hosts);
            }
        }
        merged
    }

    /// Returns true if the two are equal, or differ only in the hosts of their task.
    fn is_same_step(&self, other: &Self) -> bool {
        match (self, other) {
            (Self::On(task, _), Self::On(other_task, _)) => task == other_task,
            _ => self == other,
        }
    }
}

impl Command {
    /// Returns the advice to run this command under a `condition`, such as "if this persists".
    pub(super) fn only_if(self, condition: impl Into<String>) -> Advice {
        Advice::Run {
            condition: condition.into(),
            command: self,
        }
    }
}

impl Task {
    pub fn on(self, host: &str) -> Advice {
        Advice::On(self, vec![host.to_owned()])
    }
}

impl Platform {
    /// Returns the fix that consists of these steps, if there are any.
    pub fn describe(self, advice: &[Advice]) -> Option<String> {
        if advice.is_empty() {
            return None;
        }
        let steps: Vec<String> = advice.iter().map(|step| self.step(step)).collect();
        let fix = steps.join("; ");
        // An alternative comes first if the harmless step does not apply, as to a terminated host.
        Some(fix.trim_start_matches("otherwise ").to_owned())
    }

    /// Puts one piece of advice into words.
    fn step(self, advice: &Advice) -> String {
        match advice {
            Advice::On(task, hosts) => self.task(*task, hosts),
            Advice::CheckOwnNetwork => "check this host's network".to_owned(),
            Advice::BringBack(needed, hosts) if *needed < hosts.len() => {
                format!("bring back at least {needed} of {}", list(hosts))
            }
            Advice::BringBack(_, hosts) => format!("bring back {}", list(hosts)),
            // No kubelet confirms that a pod on a dead node has stopped, so only a forced deletion replaces it.
            Advice::AddHost(pod) if self == Self::Pod => format!(
                "if its node and its volume are permanently gone, run `kubectl delete \
                 pvc/data-{pod} pod/{pod} --force`"
            ),
            Advice::AddHost(_) => "if the host is permanently gone, start a new one".to_owned(),
            Advice::RepairStore => {
                "otherwise make the backup store work on every host, because it may have the \
                 newest data"
                    .to_owned()
            }
            Advice::AddSuccessor => {
                "if that does not help, start a new host to take its place".to_owned()
            }
            Advice::AwaitSuccessor(host) => format!(
                "otherwise {host} is waiting to take its place, and `chronik-agent bootstrap` \
                 there says why it cannot yet"
            ),
            Advice::Replace { voter, host } => {
                let command = Suggestion::ReplaceVoter(voter);
                format!("otherwise run {command} on {host}")
            }
            Advice::Run { condition, command } => format!("{condition}, run {command}"),
            Advice::LastResort {
                step,
                unseen,
                suspects,
            } => {
                let checks = describe_checks(unseen, suspects);
                format!("only if that is impossible, {checks}{}", last_resort(step))
            }
            Advice::Text(text) => text.clone(),
        }
    }

    /// Puts a task on `hosts` into words. A `kubectl` command names only the first pod.
    fn task(self, task: Task, hosts: &[String]) -> String {
        let first = hosts.first().map_or("", String::as_str);
        let hosts = list(hosts);
        // A frozen agent looks like a stopped one.
        let start = if self == Self::Host {
            "run `systemctl restart chronik-agent`"
        } else {
            "start or restart the agent"
        };

        match task {
            Task::StartAgent | Task::StartHost | Task::ReachAgent | Task::ReachHost
                if self == Self::Pod =>
            {
                format!(
                    "unless it is restarting, run `kubectl describe pod {first}` to see why it is down"
                )
            }
            Task::StartServer | Task::StartFirstServer | Task::ReadLog if self == Self::Pod => {
                format!("unless it is starting, run `kubectl logs {first}` to see why it is down")
            }
            Task::StartAgent => format!("{start} on {hosts}"),
            Task::StartHost => {
                format!("{start} on {hosts}, and start the server there")
            }
            Task::ReachAgent => format!(
                "check the network and the firewall between this host and {hosts}; if an agent \
                 there is stopped, {start} on its host"
            ),
            Task::ReachHost => format!(
                "check the network and the firewall between this host and {hosts}; if an agent \
                 there is stopped, {start} on its host, and start the server"
            ),
            Task::StartServer => {
                format!("start the server on {hosts}, or restart it if it is already running")
            }
            Task::StartFirstServer => format!(
                "start it through `chronik-agent exec` on {hosts}; if it already runs, check that \
                 the other hosts can reach its ports"
            ),
            Task::StopServer => format!("stop the server on {hosts} now, and keep its data"),
            Task::Mount => {
                format!("mount the data volume on {hosts}; the server then starts by itself")
            }
            Task::FindData => format!(
                "if the data of {hosts} still exists, mount it or correct its path, and restart \
                 the server"
            ),
            Task::RestoreData => format!(
                "restore the current data of {hosts}, or replace that voter as `chronik-agent \
                 bootstrap` on its host explains"
            ),
            Task::FreeSpace => format!("free space on {hosts}, or grow the volume"),
            Task::CheckDisk => {
                format!(
                    "check the disk on {hosts}, and if it is failing, copy the data to a working \
                     volume"
                )
            }
            Task::CheckPorts => {
                format!("if this persists, check the network and the firewall of {hosts}")
            }
            Task::CheckLoad => {
                format!("if this persists, check the CPU, memory and disk load on {hosts}")
            }
            Task::CheckHang => format!(
                "check the CPU, memory and disk load on {hosts}, and restart a server only if its \
                 host is not overloaded"
            ),
            Task::RestoreAddress => {
                format!(
                    "restore the former address of {hosts}, and restart the agent and the server"
                )
            }
            Task::InstallVersion => format!("install an accepted version of the server on {hosts}"),
            Task::ReadLog => format!("read the server's log on {hosts}"),
            Task::Correct => format!("correct the error that is shown for {hosts}"),
            Task::ShareKey => {
                format!("give {hosts} and this host the same --encrypt-key-file and --cluster")
            }
            Task::SeeStatus => format!("follow the advice of `chronik-agent status` on {hosts}"),
        }
    }
}

/// Says what the operator must verify before a step that loses data.
fn describe_checks(unseen: &[String], suspects: &[String]) -> String {
    let mut checks = String::new();
    if !unseen.is_empty() {
        let hosts = list(unseen);
        let verb = if unseen.len() == 1 { "is" } else { "are" };
        checks += &format!(
            "and you have verified from outside this host that {hosts} {verb} shut down, "
        );
    }
    if !suspects.is_empty() {
        let hosts = list(suspects);
        checks += &format!("and the server's log shows damaged data on {hosts}, ");
    }
    checks
}

/// Puts a step that loses data into words.
fn last_resort(step: &LastResort) -> String {
    match step {
        LastResort::Restore => {
            "run `chronik-agent backup restore`, which shows what a recovery would lose".to_owned()
        }
        LastResort::Recover(name) => format!(
            "run {} on {name}, which discards the writes that {name} has not received",
            Suggestion::Recover(name).accepting_loss()
        ),
        LastResort::StopSurvivors(hosts) => {
            format!(
                "stop the server on {}, and check the status again",
                list(hosts)
            )
        }
        LastResort::Override(ids) if ids.is_empty() => {
            "start new hosts in their place and check the status again".to_owned()
        }
        LastResort::Override(ids) => {
            let ids = Vec::from_iter(ids.iter().map(ToString::to_string)).join(",");
            format!("run {}", Suggestion::Override(&ids).accepting_loss())
        }
        LastResort::GiveUp(name) => {
            format!(
                "stop the agent and the server on {name} to give up its copy, and check the status \
                 again"
            )
        }
        LastResort::Manual => "see \"Lost majority\" in runbook.md".to_owned(),
        LastResort::AskHost(host) => {
            format!("follow the advice of `chronik-agent status` on {host}")
        }
        LastResort::ServerProcedure => {
            "follow the server's own disaster recovery procedure".to_owned()
        }
    }
}

/// Joins the first few names, and counts the others.
pub fn list(names: &[String]) -> String {
    match names.split_at_checked(MAX_NAMES) {
        Some((shown, rest)) if !rest.is_empty() => {
            format!("{} and {} more", shown.join(", "), rest.len())
        }
        Some(_) | None => names.join(", "),
    }
}

/// Returns the name for a problem's `node`, which it has only if it concerns one host.
pub fn only_host(names: &[String]) -> Option<&str> {
    match names {
        [name] => Some(name),
        _ => None,
    }
}

/// Sorts names as people do: host-2 before host-10.
pub(super) fn sorted(mut names: Vec<String>) -> Vec<String> {
    alphanumeric_sort::sort_str_slice(&mut names);
    names
}

pub(super) fn plural(count: usize, noun: &str) -> String {
    format!("{count} {noun}{}", if count == 1 { "" } else { "s" })
}

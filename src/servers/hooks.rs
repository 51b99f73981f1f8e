//! Supports any other server through one contract. With `--server hooks=DIR`, the agent runs programs that speak for
//! the server. With `--server api`, the server calls the agent.

pub(super) mod contract;
pub(super) mod descriptor;
pub(super) mod programs;
mod snapshots;
pub(super) mod status_link;

use std::{collections::BTreeSet, path::Path, time::Duration};

use chronik_core::{
    bootstrap::{Cluster, InitialConfig},
    membership::Membership,
    node::Endpoints,
};
use chronik_rules::admission::ReconfigCapabilities;
use tokio::sync::watch;

use self::{
    contract::{ReportedMember, ServerStatus, ServerStep, StepAction},
    programs::Programs,
    status_link::StatusLink,
};
use super::{
    driver::{
        DataError, Driver, Fault, Identity, MemberChange, ServerChangeFuture, ServerDataDirs,
        ServerPollFuture, ServerPollResult, ServerRequestError,
    },
    kind::Kind,
};

/// The default of `--server-timeout`.
pub const DEFAULT_SERVER_TIMEOUT: Duration = Duration::from_secs(10);

/// The driver for a server that follows the contract.
#[derive(Debug)]
struct Hooks {
    transport: Transport,
    /// The last report, for which the next step is planned.
    status: watch::Sender<ServerStatus>,
    /// The founders, until the cluster has formed.
    forming: watch::Sender<Option<InitialConfig>>,
    /// The endpoints of the servers whose agents report them as up.
    running: watch::Sender<BTreeSet<String>>,
    /// The address of the voter that this agent has just added, until that voter is seen running.
    added: watch::Sender<Option<String>>,
}

#[derive(Debug)]
enum Transport {
    Programs(Programs),
    Api(StatusLink, Duration),
}

/// Creates the driver for the hooks in `dir`, or for `link` if `dir` is empty. The agent announces `own`.
pub fn hooks_driver(
    dir: &Path,
    own: &Endpoints,
    link: StatusLink,
    timeout: Duration,
) -> Box<dyn Driver> {
    let transport = if dir.as_os_str().is_empty() {
        Transport::Api(link, timeout)
    } else {
        Transport::Programs(Programs::new(dir, own, timeout))
    };

    Box::new(Hooks {
        transport,
        status: watch::Sender::default(),
        forming: watch::Sender::default(),
        running: watch::Sender::default(),
        added: watch::Sender::default(),
    })
}

impl Hooks {
    fn supports(&self, action: StepAction) -> bool {
        match &self.transport {
            Transport::Programs(programs) => programs.supports(action),
            Transport::Api(..) => {
                matches!(action, StepAction::Add | StepAction::Remove)
                    || self.status.borrow().supports.contains(&action)
            }
        }
    }

    /// Fetches the server's report, stores it for planning the next step, and converts it. A report without members
    /// fails as leaderless, after the `initialize` hook has had its chance if the cluster is still forming.
    async fn poll(&self) -> Result<ServerPollResult, ServerRequestError> {
        let status = match &self.transport {
            Transport::Programs(programs) => programs.status().await?,
            Transport::Api(link, _) => link.status().await.map_err(|fault| self.error(fault))?,
        };

        // A server without members waits to be initialised or added. Its report is not stored.
        if status.members.is_empty() {
            let forming = self.forming.borrow().clone();
            if let Transport::Programs(programs) = &self.transport
                && let Some(founders) = forming
            {
                programs.initialize(&founders).await?;
            }
            return Err(self.error(Fault::Leaderless));
        }

        let mut poll = status.to_poll();
        // The contract does not say whether a member has run, so this marks a voter that was just added as unstarted.
        self.mark_added_voter(&mut poll, &status);
        self.status.send_replace(status);
        Ok(poll)
    }

    /// Sets `has_run` to false in `poll` for the voter that this agent has just added, which has not started yet.
    /// Forgets that voter once it is running or no longer listed, or once the local server stops leading.
    fn mark_added_voter(&self, poll: &mut ServerPollResult, status: &ServerStatus) {
        let Some(address) = self.added.send_replace(None) else {
            return;
        };
        if !status.leads() || self.running.borrow().contains(&address) {
            return;
        }

        let unstarted = poll.members.iter_mut().find(|member| {
            member.addresses.first() == Some(&address) && member.is_up != Some(true)
        });
        if let Some(member) = unstarted {
            member.has_run = Some(false);
            self.added.send_replace(Some(address));
        }
    }

    /// Carries out `change` as one step. If that step is a handover, because the leader itself is to be removed, this
    /// fails afterwards so that the new leader's agent makes the removal.
    async fn apply(&self, change: &MemberChange) -> Result<(), ServerRequestError> {
        let status = self.status.borrow().clone();
        let step = self
            .step(change, &status)
            .map_err(|problem| self.error(Fault::refused(problem)))?;

        // Without learners or numbers, nothing shows that a member is new, so an emptied server that rejoins under its
        // old id would be removed again. `poll` therefore reports the voter in `added` as never run. It is recorded
        // before the step is performed, because a step that times out may still take effect.
        if step.action == StepAction::Add && step.votes && step.number.is_none() {
            self.added.send_replace(Some(step.address.clone()));
        }
        self.perform(&step, &status).await?;

        if step.action == StepAction::Handover {
            return Err(self.error(Fault::refused(
                "leadership moved, and the new leader will remove this member",
            )));
        }
        Ok(())
    }

    async fn perform(
        &self,
        step: &ServerStep,
        status: &ServerStatus,
    ) -> Result<(), ServerRequestError> {
        match &self.transport {
            Transport::Programs(programs) => programs.apply(step).await,
            Transport::Api(link, timeout) => link
                .apply(step, status, *timeout)
                .await
                .map_err(|fault| self.error(fault)),
        }
    }

    /// Converts a change into a step. A leader that can hand over does not remove itself.
    fn step(
        &self,
        change: &MemberChange,
        status: &ServerStatus,
    ) -> Result<ServerStep, &'static str> {
        let listed = |member: &str| {
            status
                .find(member)
                .cloned()
                .ok_or("it no longer lists that member")
        };

        let (action, member) = match change.clone() {
            MemberChange::Admit {
                name,
                address,
                number,
                votes,
                ..
            } => {
                let joining = ReportedMember {
                    name,
                    number,
                    votes,
                    ..ReportedMember::new("", address)
                };
                (StepAction::Add, joining)
            }
            MemberChange::Remove { member, .. } => {
                let is_local_server = member == status.member;
                if is_local_server && self.supports(StepAction::Handover) {
                    let successor = self
                        .successor(status)
                        .ok_or("no other voter runs with an agent")?;
                    (StepAction::Handover, successor.clone())
                } else {
                    (StepAction::Remove, listed(&member)?)
                }
            }
            MemberChange::Promote { member } => (StepAction::Promote, listed(&member)?),
            MemberChange::Move { member, address } => {
                let mut moved = listed(&member)?;
                moved.address = address;
                (StepAction::Move, moved)
            }
            MemberChange::Swap { .. } => return Err("it cannot make two changes at once"),
        };

        if !self.supports(action) {
            return Err("it does not support this step");
        }
        Ok(ServerStep::new(action, member, status))
    }

    /// Returns the first other voter that is not reported as down, and whose agent reports it as up.
    fn successor<'a>(&self, status: &'a ServerStatus) -> Option<&'a ReportedMember> {
        status
            .members
            .iter()
            .filter(|member| member.votes && member.member != status.member)
            .filter(|voter| voter.up != Some(false))
            .find(|voter| self.running.borrow().contains(&voter.address))
    }

    fn error(&self, fault: Fault) -> ServerRequestError {
        ServerRequestError {
            place: self.place(),
            path: String::new(),
            fault,
        }
    }
}

impl Driver for Hooks {
    fn kind(&self) -> Kind {
        Kind::Hooks
    }

    fn place(&self) -> String {
        match &self.transport {
            Transport::Programs(programs) => programs.dir.display().to_string(),
            Transport::Api(..) => "the local server".to_owned(),
        }
    }

    fn label(&self) -> String {
        match &self.transport {
            Transport::Programs(_) => format!("hooks at {}", self.place()),
            Transport::Api(..) => self.place(),
        }
    }

    fn explain(&self, error: &ServerRequestError) -> String {
        let label = self.label();
        if matches!(error.fault, Fault::Unreachable(_)) {
            format!("{label} does not call PUT /v1/server/status: start the server")
        } else if error.fault == Fault::Leaderless {
            format!("{label} reports no members: wait until it is initialised or added")
        } else {
            format!("{label}{} {}", error.path, error.fault)
        }
    }

    fn look(&self, place: &ServerDataDirs) -> Result<Option<Identity>, DataError> {
        let problem =
            "without a built-in driver, the agent cannot tell which server the data belongs to";
        Err(DataError {
            path: place.dir.clone(),
            problem: problem.to_owned(),
        })
    }

    /// Accepts the cluster's id, and the empty string from servers that do not name their cluster.
    fn founded_as(&self, initial_config: &InitialConfig) -> Vec<String> {
        vec![initial_config.id().to_string(), String::new()]
    }

    /// Stores the founders while the cluster is forming, for the `initialize` hook, and the endpoints of the servers
    /// that their agents report as up.
    fn observe_agents(&self, cluster: Option<&Cluster>, agents: &Membership) {
        let forming = cluster
            .filter(|cluster| !cluster.established)
            .and_then(|cluster| cluster.initial_config.clone());
        self.forming.send_replace(forming);

        let running = agents
            .active()
            .filter(|agent| agent.bootstrap.server_up == Some(true))
            .flat_map(|agent| agent.endpoints.values().cloned())
            .collect();
        self.running.send_replace(running);
    }

    fn ask(&self) -> ServerPollFuture<'_> {
        Box::pin(self.poll())
    }

    fn applied(&self, _: &ServerPollResult) -> Option<u64> {
        self.status.borrow().applied
    }

    fn has_comparable_index(&self) -> bool {
        self.status.borrow().applied.is_some()
    }

    /// Returns the handover to the member `successor`, or `None` if the server has no such step. The handover fails if
    /// the last report does not list that member.
    fn hand_over<'a>(
        &'a self,
        _: &'a ServerPollResult,
        successor: &'a str,
    ) -> Option<ServerChangeFuture<'a>> {
        if !self.supports(StepAction::Handover) {
            return None;
        }

        Some(Box::pin(async {
            let status = self.status.borrow().clone();
            let Some(member) = status.find(successor) else {
                return Err(self.error(Fault::refused("it no longer lists that member")));
            };
            let step = ServerStep::new(StepAction::Handover, member.clone(), &status);
            self.perform(&step, &status).await
        }))
    }

    /// Hook programs that report no progress need not name a leader.
    fn is_leader_optional(&self) -> bool {
        matches!(self.transport, Transport::Programs(_)) && !self.has_comparable_index()
    }

    fn joins_itself(&self) -> bool {
        match &self.transport {
            Transport::Programs(programs) => programs.joins_itself(),
            Transport::Api(..) => self.status.borrow().joins_itself,
        }
    }

    /// Returns the changes that the server supports, or `None` unless it can both gain and lose members.
    ///
    /// Learners are used only if the server can promote them, and either reports `applied` or lists `promote` in
    /// `supports`. Any other `promote` hook may rely on the agent to check the learner's progress.
    fn ability(&self) -> Option<ReconfigCapabilities> {
        let is_progress_checked = self.has_comparable_index()
            || self.status.borrow().supports.contains(&StepAction::Promote);
        let has_learners = self.supports(StepAction::Promote) && is_progress_checked;

        // A server that adds itself when it starts needs no `add` step.
        let can_grow = self.supports(StepAction::Add) || self.joins_itself();
        if !can_grow || !self.supports(StepAction::Remove) {
            return None;
        }
        Some(ReconfigCapabilities {
            learner_room: usize::from(has_learners),
            can_swap: false,
            admits_beside_the_dead: true,
        })
    }

    fn can_move_voter(&self) -> bool {
        self.supports(StepAction::Move)
    }

    fn can_move_learner(&self, _: &ServerPollResult) -> bool {
        self.can_move_voter()
    }

    fn change<'a>(&'a self, change: &'a MemberChange, _: Option<u64>) -> ServerChangeFuture<'a> {
        Box::pin(self.apply(change))
    }
}

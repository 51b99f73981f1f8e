//! Supports any other server through one contract. With `--server hooks=DIR`, the agent runs programs that speak for
//! the server. With `--server api`, the server calls the agent.

pub(super) mod contract;
pub(super) mod descriptor;
pub(super) mod programs;
mod snapshots;
pub(super) mod status_link;

use std::{collections::BTreeSet, path::Path, time::Duration};

use chronik_core::{
    admission::ReconfigCapabilities,
    bootstrap::{Cluster, InitialConfig},
    membership::Membership,
    node::Endpoints,
};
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
pub(crate) const DEFAULT_SERVER_TIMEOUT: Duration = Duration::from_secs(10);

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
pub(crate) fn hooks_driver(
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
    let (status, forming, running, added) = Default::default();
    Box::new(Hooks {
        transport,
        status,
        forming,
        running,
        added,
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

    async fn poll(&self) -> Result<ServerPollResult, ServerRequestError> {
        let status = match &self.transport {
            Transport::Programs(programs) => programs.status().await?,
            Transport::Api(link, _) => link.status().await.map_err(|fault| self.error(fault))?,
        };
        if status.members.is_empty() {
            let forming = self.forming.borrow().clone();
            if let (Transport::Programs(programs), Some(founders)) = (&self.transport, forming) {
                programs.initialize(&founders).await?;
            }
            return Err(self.error(Fault::Leaderless));
        }
        let mut poll = status.to_poll();
        let added = self
            .added
            .send_replace(None)
            .filter(|it| status.leads() && !self.running.borrow().contains(it));
        let new = poll
            .members
            .iter_mut()
            .find(|it| it.addresses.first() == added.as_ref() && it.is_up != Some(true));
        if let Some(new) = new {
            new.has_run = Some(false);
            self.added.send_replace(added);
        }
        self.status.send_replace(status);
        Ok(poll)
    }

    async fn apply(&self, change: &MemberChange) -> Result<(), ServerRequestError> {
        let status = self.status.borrow().clone();
        let step = self
            .step(change, &status)
            .map_err(|problem| self.error(Fault::refused(problem)))?;
        // A step that times out may still take effect.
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
            } => (
                StepAction::Add,
                ReportedMember {
                    name,
                    number,
                    votes,
                    ..ReportedMember::new("", address)
                },
            ),
            MemberChange::Remove { member, .. }
                if member == status.member && self.supports(StepAction::Handover) =>
            {
                let others = status.members.iter().filter(|it| it.member != member);
                let mut voters = others.filter(|it| it.votes && it.up != Some(false));
                let successor = voters.find(|it| self.running.borrow().contains(&it.address));
                (
                    StepAction::Handover,
                    successor
                        .cloned()
                        .ok_or("no other voter runs with an agent")?,
                )
            }
            MemberChange::Remove { member, .. } => (StepAction::Remove, listed(&member)?),
            MemberChange::Promote { member } => (StepAction::Promote, listed(&member)?),
            MemberChange::Move { member, address } => (
                StepAction::Move,
                ReportedMember {
                    address,
                    ..listed(&member)?
                },
            ),
            MemberChange::Swap { .. } => return Err("it cannot make two changes at once"),
        };
        let step = self
            .supports(action)
            .then(|| ServerStep::new(action, member, status));
        step.ok_or("it does not support this step")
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

    fn observe_agents(&self, cluster: Option<&Cluster>, agents: &Membership) {
        self.forming.send_replace(
            cluster
                .filter(|it| !it.established)
                .and_then(|it| it.founding.clone()),
        );
        let running = agents
            .active()
            .filter(|it| it.founding.server_up == Some(true));
        self.running.send_replace(
            running
                .flat_map(|it| it.endpoints.values().cloned())
                .collect(),
        );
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

    fn hand_over<'a>(
        &'a self,
        _: &'a ServerPollResult,
        successor: &'a str,
    ) -> Option<ServerChangeFuture<'a>> {
        let transfer = async {
            let status = self.status.borrow().clone();
            let unlisted = || self.error(Fault::refused("it no longer lists that member"));
            let member = status.find(successor).cloned().ok_or_else(unlisted)?;
            self.perform(
                &ServerStep::new(StepAction::Handover, member, &status),
                &status,
            )
            .await
        };
        self.supports(StepAction::Handover)
            .then_some(Box::pin(transfer))
    }

    /// Hooks for earlier releases, which report no progress, need not name a leader.
    fn is_leader_optional(&self) -> bool {
        matches!(self.transport, Transport::Programs(_)) && !self.has_comparable_index()
    }

    fn joins_itself(&self) -> bool {
        match &self.transport {
            Transport::Programs(programs) => programs.joins_itself(),
            Transport::Api(..) => self.status.borrow().joins_itself,
        }
    }

    /// Earlier releases never ran a `promote` hook without `applied`, so such a hook may not check the learner's progress.
    /// It is used only if the report also lists it in `supports`.
    fn ability(&self) -> Option<ReconfigCapabilities> {
        let is_checked = self.has_comparable_index()
            || self.status.borrow().supports.contains(&StepAction::Promote);
        let learner_room = usize::from(self.supports(StepAction::Promote) && is_checked);
        ((self.supports(StepAction::Add) || self.joins_itself())
            && self.supports(StepAction::Remove))
        .then_some(ReconfigCapabilities {
            learner_room,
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

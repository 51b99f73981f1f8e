//! Runs the reporter task, which polls the local server through its driver every few seconds and reports the result to
//! the agent, as the server could itself do through the API. It also applies membership changes.

mod admitting;
mod changing;
mod complaint;
pub(crate) mod data_loss;
mod list;
mod newcomers;
mod refusals;
mod replication;
mod sight;
mod verify;
mod wishes;

use std::{
    sync::Arc,
    time::{Duration, Instant},
};

use tokio::sync::mpsc;

use self::{
    changing::{Changing, Members},
    complaint::Complaint,
    list::List,
    verify::Verifier,
};
pub(crate) use self::{
    sight::Policy,
    wishes::{Answering, Wished},
};
use crate::{
    bootstrap::{Cluster, ClusterId, EstablishedReport, ServerReport},
    choice::Choice as _,
    council::{Granted, Verdict},
    handle::{Handle, NotDone, Stopped},
    node::{ClusterName, Endpoints},
    servers::{Answer, AskError, Belonging, Driver, Fault, Leader, LocalServerState, Seen, ServerHealth},
    snapshot::Snapshot,
};

/// Interval between polls: short enough for membership changes to spread within seconds, and negligible load for the
/// server.
const EVERY: Duration = Duration::from_secs(2);
/// Interval between polls during a membership change, when an operator or a joining server is waiting for each step.
const WHILE_CHANGING: Duration = Duration::from_millis(500);
/// Timeout for one poll, in case the driver does not enforce its own.
const ANSWER_WITHIN: Duration = Duration::from_secs(5);
/// Number of consecutive failed polls after which the server counts as unresponsive. A single failure may just be a
/// restart.
const SILENT_AFTER: u32 = 3;
/// Number of consecutive polls with a differing voter list before the mismatch is reported. This gives gossip time to
/// deliver a change that another agent has already reported.
const DIFFERS_AFTER: u32 = 2;

/// The task that polls the local server and manages its cluster's membership.
#[derive(Debug)]
pub(crate) struct Reporter {
    driver: Arc<dyn Driver>,
    /// The local server's endpoints, as announced by this agent.
    own: Endpoints,
    /// The cluster's name.
    name: ClusterName,
    handle: Handle,
    seen: Seen,
    complaint: Complaint,
    /// Number of consecutive failed polls.
    failures: u32,
    /// Number of consecutive polls in which the server's voter list differed from the one that the agent has accepted.
    differing: u32,
    told: Option<Told>,
    changing: Changing,
    /// Operators' membership change requests.
    wishes: mpsc::Receiver<Wished>,
}

/// The voter list that this agent reported last.
#[derive(Debug, PartialEq, Eq)]
struct Told {
    cluster_id: ClusterId,
    list: List,
    /// The configuration index of the accepted voter list at the time of the report.
    counting: u64,
}

impl Reporter {
    /// Creates a reporter that polls through `driver`. `own` is the local server's endpoints, and `name` the cluster
    /// name.
    pub(crate) fn new(
        (driver, own): (Box<dyn Driver>, Endpoints),
        name: ClusterName,
        policy: Policy,
        handle: Handle,
        wishes: mpsc::Receiver<Wished>,
    ) -> Self {
        let server = format!("{}={}", driver.kind().word(), driver.place());
        let driver: Arc<dyn Driver> = driver.into();
        Self {
            changing: Changing::new(driver.clone(), own.clone(), policy, handle.clone()),
            complaint: Complaint::new(server.clone()),
            seen: Seen::unasked(server, driver.user()),
            driver,
            own,
            name,
            handle,
            failures: 0,
            differing: 0,
            told: None,
            wishes,
        }
    }

    /// Polls the server and handles membership change requests until the agent stops.
    pub(crate) async fn run(mut self) {
        if self.handle.see(self.seen.clone(), false, None).await.is_err() {
            return;
        }
        while self.look().await.is_ok() && data_loss::check(&self.handle).await.is_ok() {
            let pause = if self.changing.is_under_way { WHILE_CHANGING } else { EVERY };
            tokio::select! {
                () = tokio::time::sleep(pause) => {}
                Some(wished) = self.wishes.recv() => {
                    let ready = self.ready().await;
                    if self.changing.grant(wished, ready).await.is_err() {
                        return;
                    }
                }
            }
        }
    }

    async fn ask(&self) -> Result<Answer, AskError> {
        let late = |_| Err(self.error(Fault::Silent(ANSWER_WITHIN)));
        let known: Vec<_> = self.handle.snapshot().founding.holders.keys().cloned().collect();
        let mut answer =
            tokio::time::timeout(ANSWER_WITHIN, self.driver.ask_among(&known)).await.unwrap_or_else(late)?;
        let snapshot = self.handle.snapshot();
        self.driver.recognise(&mut answer, &mut snapshot.founding.holders.keys());
        Ok(list::with_addresses(self.driver.kind(), answer, &snapshot))
    }

    async fn look(&mut self) -> Result<(), Stopped> {
        let asked = self.ask().await;
        let snapshot = self.handle.snapshot();
        let has_lost_data = self.handle.data_loss.borrow().voters(&snapshot).contains(&snapshot.about.id);
        match asked {
            Ok(answer) => match self.verifier(&answer, &snapshot).rejection() {
                Some((state, trouble)) => self.fail(state, trouble, true).await,
                None => self.take(answer, &snapshot).await,
            },
            Err(error) if error.fault.is_inconclusive() => {
                let trouble =
                    format!("{} at {error}; until then its state is unknown", self.driver.kind().word());
                self.fail(LocalServerState::Unknown, trouble, true).await
            }
            Err(error) if matches!(error.fault, Fault::Unreachable(_)) && has_lost_data => {
                // The usual advice, to start the server, would be wrong. A notice has logged the fix.
                let trouble =
                    format!("{} is not running, because its data is lost", self.driver.kind().word());
                self.fail(LocalServerState::Down, trouble, false).await
            }
            Err(error) => {
                // An unreachable server is normal before its first start and during a restart, so do not warn.
                let is_established =
                    snapshot.founding.cluster.as_ref().is_some_and(|cluster| cluster.established);
                let is_expected = is_established && self.failures + 1 >= SILENT_AFTER;
                let is_news = is_expected || !matches!(error.fault, Fault::Unreachable(_));
                self.fail(
                    LocalServerState::Down,
                    format!("{} at {error}", self.driver.kind().word()),
                    is_news,
                )
                .await
            }
        }
    }

    fn error(&self, fault: Fault) -> AskError {
        AskError { place: self.driver.place(), path: String::new(), fault }
    }

    /// Records a poll without a usable answer. Only conclusive failures count towards reporting the server as down.
    async fn fail(&mut self, state: LocalServerState, trouble: String, is_news: bool) -> Result<(), Stopped> {
        self.failures = if state == LocalServerState::Unknown { 0 } else { self.failures.saturating_add(1) };
        self.differing = 0;
        self.changing.is_under_way = false;
        self.complaint.make(&trouble, is_news, now());
        let seen = Seen { answers: false, leader: None, troubles: vec![trouble], ..self.seen.clone() };
        self.see(seen, ServerHealth { state, ..ServerHealth::default() }, None).await
    }

    async fn see(
        &mut self,
        seen: Seen,
        health: ServerHealth,
        list: Option<EstablishedReport>,
    ) -> Result<(), Stopped> {
        let health_changed = self.handle.server_health.send_replace(health.clone()) != health;
        if !self.seen.update(seen) && health_changed {
            self.seen.index += 1;
        }
        let is_silent = self.failures >= SILENT_AFTER || health.state == LocalServerState::WrongCluster;
        self.handle.see(self.seen.clone(), is_silent, list).await
    }

    fn verifier<'a>(&'a self, answer: &'a Answer, snapshot: &'a Snapshot) -> Verifier<'a> {
        Verifier { driver: &*self.driver, own: &self.own, answer, snapshot }
    }

    async fn take(&mut self, answer: Answer, snapshot: &Arc<Snapshot>) -> Result<(), Stopped> {
        self.failures = 0;
        let kind = self.driver.kind();
        let cluster = snapshot.founding.cluster.as_ref();
        let belonging = Belonging::of(&*self.driver, &self.name, &answer.identity, cluster);
        self.attest(&answer, belonging, snapshot).await?;
        let mut troubles = answer.troubles.clone();
        let list = List::of(kind, &answer, snapshot);
        let mut differing = None;
        let mut members = Members::default();
        match (belonging, cluster) {
            (Belonging::Same(_), Some(cluster)) => {
                if snapshot.founding.decision.group().is_some_and(|group| group.recovers)
                    && let Err(error) = self.driver.go_alone().await
                {
                    troubles.push(format!(
                        "cannot recover as a single-server cluster: {} at {error}",
                        kind.word()
                    ));
                }
                let report = list.report(cluster, &answer, snapshot);
                if let Some(report) = report.filter(|_| self.is_to_tell(&list, cluster)) {
                    troubles.extend(self.tell(report, list.clone(), cluster).await?);
                }
                differing = self.difference(&list, cluster.id, &answer);
                members = self.changing.admit(&answer, cluster).await?;
                troubles.extend(self.changing.trouble());
            }
            _ => troubles.extend(self.verifier(&answer, snapshot).cluster_mismatch()),
        }
        match troubles.first() {
            Some(trouble) => self.complaint.make(trouble, true, now()),
            None => self.complaint.end(now()),
        }
        let leader = answer.leader.as_ref().map(|member| {
            let agent = list.agent(member, &answer, snapshot);
            Leader {
                member: member.clone(),
                id: agent.map(|agent| agent.id),
                name: agent.map(|agent| agent.name.clone()),
            }
        });
        let seen = Seen {
            answers: true,
            version: answer.version.or_else(|| self.seen.version.clone()),
            group: Some(answer.identity.group),
            leader,
            voters: answer.members.iter().filter(|member| member.votes).count(),
            applied: answer.index,
            members: members.listed,
            waits: members.waits,
            troubles,
            ..self.seen.clone()
        };
        let is_foreign = matches!(belonging, Belonging::Other(_));
        let state = if is_foreign { LocalServerState::WrongCluster } else { LocalServerState::Up };
        let Members { unknown, replication_pending, .. } = members;
        self.see(seen, ServerHealth { state, unknown, replication_pending }, differing).await
    }

    /// Reports the server's identity and progress to the bootstrap state machine.
    async fn attest(
        &self,
        answer: &Answer,
        belonging: Belonging,
        snapshot: &Snapshot,
    ) -> Result<(), Stopped> {
        let kind = self.driver.kind();
        let last = snapshot.founding.server.as_ref();
        let me = answer.members.iter().find(|member| member.member == answer.identity.member);
        let is_numbered = me.is_some_and(|me| me.number.is_some());
        // A member number does not identify the data, so keep the id that `exec` stores with the data.
        let kept = last.map(|last| &last.report).filter(|_| kind.facts().data.is_none() && is_numbered);
        let server_id = kept.map(|kept| kept.server_id.clone()).or_else(|| answer.identity.server_id(kind));
        if let Some(server_id) = server_id {
            let cluster_id = belonging.proven();
            // A server in the wrong cluster is reported once. A repeated report is a heartbeat, and would count for the quorum.
            let is_reported =
                last.is_some_and(|it| it.report.server_id == server_id && it.report.cluster_id == cluster_id);
            if is_reported && matches!(belonging, Belonging::Other(_)) {
                return Ok(());
            }
            if last.is_some_and(|last| last.excludes(&server_id)) {
                // The previous local server is gone, and a different one now responds at its address.
                self.handle.see(self.seen.clone(), true, None).await?;
            }
            // `exec` compares this index with the end of the server's log, to detect data restored from a backup.
            let applied = answer.index.filter(|_| kind.facts().data.is_some());
            let starts = kept.and_then(|kept| kept.starts).or(applied);
            let report = ServerReport::running(server_id, cluster_id, starts);
            self.handle.attest(report).await?;
        }
        Ok(())
    }

    /// Returns true if the voter list should be reported: the cluster is not established yet, this agent has not
    /// reported this list, or a different list has been accepted since. In this way, agents correct a wrong list when
    /// they learn of it.
    fn is_to_tell(&self, list: &List, cluster: &Cluster) -> bool {
        let is_told = self.told.as_ref().is_some_and(|told| {
            told.cluster_id == cluster.id
                && told.list == *list
                && (list.is_of(cluster) || told.counting == cluster.config_index)
        });
        !cluster.established || !is_told
    }

    /// Polls the server and returns its status and cluster, if it is the leader of the cluster that this agent knows.
    /// Otherwise returns the response with which to defer or reject a membership change request.
    async fn ready(&self) -> Result<(Answer, Cluster), Granted> {
        let (waits, refused) = (Granted::of(Verdict::Waits), Granted::of(Verdict::Refused));
        let kind = self.driver.kind().word();
        let answer = self.ask().await.map_err(|error| waits(format!("{kind} at {error}")))?;
        let snapshot = self.handle.snapshot();
        if let Some((_, trouble)) = self.verifier(&answer, &snapshot).rejection() {
            return Err(refused(trouble));
        }
        if answer.leader.as_ref() != Some(&answer.identity.member) {
            return Err(waits("the server is no longer the leader".to_owned()));
        }
        let cluster = snapshot.founding.cluster.clone();
        let belonging = Belonging::of(&*self.driver, &self.name, &answer.identity, cluster.as_ref());
        match (belonging, cluster) {
            (Belonging::Same(_), Some(cluster)) => Ok((answer, cluster)),
            _ => Err(refused(format!(
                "cannot verify that {kind} at {} is in this agent's cluster: see `chronik-agent self`",
                self.driver.place()
            ))),
        }
    }

    /// Reports the voter list to the agent. Returns a description of the problem if it is rejected or not persisted.
    async fn tell(
        &mut self,
        report: EstablishedReport,
        list: List,
        cluster: &Cluster,
    ) -> Result<Option<String>, Stopped> {
        match self.handle.establish(report).await {
            Ok(()) => {
                self.told = Some(Told { cluster_id: cluster.id, list, counting: cluster.config_index });
                Ok(None)
            }
            Err(NotDone::Stopped(stopped)) => Err(stopped),
            // The next poll repeats the report anyway.
            Err(NotDone::Unwritten(unwritten)) => Ok(Some(unwritten.to_string())),
            Err(NotDone::Refused(refused)) => Ok(Some(refused.to_string())),
        }
    }

    /// Returns the server's voter list if it has differed from the accepted one for several consecutive polls.
    fn difference(&mut self, list: &List, id: ClusterId, answer: &Answer) -> Option<EstablishedReport> {
        let snapshot = self.handle.snapshot();
        let counting = snapshot.founding.cluster.as_ref().filter(|cluster| cluster.id == id)?;
        // A server without a leader may have a stale list.
        let report = list.told(counting, answer).filter(|_| answer.leader.is_some());
        let differs = report.is_some() && !list.is_of(counting);
        self.differing = if differs { self.differing.saturating_add(1) } else { 0 };
        report.filter(|_| self.differing >= DIFFERS_AFTER)
    }
}

#[expect(clippy::disallowed_methods, reason = "the shell's own pace")]
fn now() -> Instant {
    Instant::now()
}

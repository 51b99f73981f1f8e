//! Applies membership changes through the leader. Each change is based on a fresh observation. A rejected change is not
//! queued for retry; the next observation decides again.

use std::{collections::BTreeMap, sync::Arc, time::Instant};

use super::{
    admitting::{self, Admitting, member_change, member_name},
    list,
    newcomers::Newcomers,
    refusals::Refusals,
    replication::ReplicationMonitor,
    sight::{Facts, Policy},
    wishes::Wished,
};
use crate::{
    admission::{Change, Kind as Ability, Listed, Look, Safeguards, Seen},
    bootstrap::{Admittance, Cluster, EstablishedReport, ServerId, VoterRef, VoterReport},
    choice::Choice as _,
    council::{Account, Granted, Verdict},
    handle::{CouncilCommand, Handle, NotDone, Stopped},
    node::{EndpointName, Endpoints, NodeId},
    servers::{Answer, AskError, Driver, Fault, Kind, MemberHealth, SeenMember, SeenWait},
    snapshot::Snapshot,
};

/// The cluster's members and waiting servers, for publication in snapshots.
#[derive(Debug, Default)]
pub(super) struct Members {
    pub(super) listed: Vec<SeenMember>,
    pub(super) waits: Vec<SeenWait>,
    pub(super) unknown: BTreeMap<String, String>,
    pub(super) replication_pending: Option<String>,
}

/// The inputs of one membership decision.
struct Observation<'a> {
    answer: &'a Answer,
    look: Look,
    safeguards: Safeguards,
}

/// The part of the reporter task that changes the cluster's membership.
#[derive(Debug)]
pub(super) struct Changing {
    driver: Arc<dyn Driver>,
    /// The local server's endpoints, as announced by this agent.
    own: Endpoints,
    handle: Handle,
    admitting: Admitting,
    refusals: Refusals,
    replication: ReplicationMonitor,
    newcomers: Newcomers,
    /// True while a membership change is in progress, which shortens the polling interval.
    pub(super) is_under_way: bool,
}

impl Changing {
    pub(super) fn new(driver: Arc<dyn Driver>, own: Endpoints, policy: Policy, handle: Handle) -> Self {
        Self {
            driver,
            own,
            handle,
            admitting: Admitting::new(policy),
            refusals: Refusals::default(),
            replication: ReplicationMonitor::default(),
            newcomers: Newcomers::default(),
            is_under_way: false,
        }
    }

    /// Describes a change that the server keeps refusing, or a failure to restore replicas.
    pub(super) fn trouble(&self) -> Option<String> {
        self.refusals.trouble(now()).or_else(|| self.replication.trouble())
    }

    /// Evaluates the membership in the server's latest status. If the local server is the leader, makes at most one
    /// change, or notifies waiting servers of why they must wait.
    pub(super) async fn admit(&mut self, answer: &Answer, cluster: &Cluster) -> Result<Members, Stopped> {
        let Some(ability) = self.driver.ability() else {
            self.is_under_way = false;
            return Ok(Members::default());
        };
        let leads = answer.leader.as_ref() == Some(&answer.identity.member);
        let observed = self.observe(ability, answer, cluster, leads).await?;
        let Observation { look, safeguards, .. } = &observed;
        let (outlook, holds) = self.admitting.judge(look, safeguards, now());
        let comes_or_goes =
            outlook.step.is_some() || look.list.members.values().any(|member| !member.is_voter);
        self.is_under_way = comes_or_goes || !outlook.waits.is_empty();
        let mut members = Members {
            listed: seen(&look.list.members),
            waits: Vec::new(),
            unknown: safeguards.unknown.iter().map(|(id, error)| (member_name(id), error.clone())).collect(),
            replication_pending: safeguards.replication_pending.clone(),
        };
        if !leads {
            self.refusals.clear();
            return Ok(members);
        }
        members.waits = admitting::waiting(look, &outlook.waits, &holds);
        if let Some(step) = &outlook.step {
            if self.make(&step.change, &observed).await.is_ok() {
                self.tell_newcomer(&step.change, answer, cluster, look).await?;
            }
            let Some(trouble) = self.refusals.trouble(now()) else { return Ok(members) };
            // A refusal that persists is retried at the idle interval.
            self.is_under_way = false;
            self.tell_refused(&step.change, trouble, cluster).await?;
        }
        let me = self.handle.snapshot().about.id;
        let words = admitting::words((cluster.id, self.peer_endpoint(answer)), look, (&outlook, &holds), me);
        if !words.is_empty() {
            self.handle.council(CouncilCommand::Tell(words)).await?;
        }
        self.replication.restore(&*self.driver, answer).await;
        Ok(members)
    }

    /// Checks replication, then probes the members in `reported` and surveys their agents.
    async fn observe<'a>(
        &mut self,
        ability: Ability,
        reported: &'a Answer,
        cluster: &Cluster,
        leads: bool,
    ) -> Result<Observation<'a>, Stopped> {
        let kind = self.driver.kind();
        let mut safeguards = Safeguards::default();
        safeguards.replication_pending = self.replication.check(&*self.driver, reported, now()).await;
        let answer = &self.newcomers.complete(reported);
        let about = self.admitting.beside(kind, answer, &self.handle.snapshot());
        let mut health = self.driver.probe(answer).await;
        health.up.insert(answer.identity.member.clone());
        let are_all_up = answer.members.iter().all(|it| health.up.contains(&it.member));
        // If all members are up, only the leader's agent has anything to decide.
        let accounts = if leads || !are_all_up { self.handle.survey(about).await? } else { BTreeMap::new() };
        let snapshot = self.handle.snapshot();
        consult_agents(kind, answer, &snapshot, &accounts, &mut health);
        for member in answer.members.iter().filter(|it| !health.up.contains(&it.member)) {
            safeguards
                .unknown
                .extend(answer.member_id(kind, member).zip(health.unknown.remove(&member.member)));
        }
        let facts = Facts {
            kind,
            ability,
            answer,
            up: &health.up,
            accounts: &accounts,
            snapshot: &snapshot,
            cluster,
            own: &self.own,
            policy: self.admitting.policy,
        };
        Ok(Observation { answer: reported, look: self.admitting.look(&facts), safeguards })
    }

    /// Makes a change. A failed change is not retried: the next observation decides again.
    async fn make(&mut self, change: &Change, observed: &Observation<'_>) -> Result<(), AskError> {
        let server = self.driver.kind().word();
        let Err(error) = self.apply(change, observed).await else {
            tracing::info!(server, "{change}: done");
            self.refusals.clear();
            return Ok(());
        };
        tracing::debug!(server, %error, "{change}: refused");
        let all_voters_up =
            observed.look.list.members.values().all(|it| !it.is_voter || it.seen != Seen::Down);
        self.refusals.record(change, &error, all_voters_up, now());
        if let Some(transfer) = self.driver.clear_stuck_leader(observed.answer, &error)
            && self.refusals.take_transfer(now())
        {
            match transfer.await {
                Ok(()) => {
                    tracing::info!(server, %change, %error, "transferred leadership because the leader kept refusing a change")
                }
                Err(error) => {
                    tracing::warn!(server, %error, "cannot transfer leadership; restart the leader")
                }
            }
        }
        Err(error)
    }

    async fn apply(&mut self, change: &Change, observed: &Observation<'_>) -> Result<(), AskError> {
        let Observation { look, safeguards, .. } = observed;
        let gone = self.admitting.gone_beside(change, &safeguards.assume_up(look), now());
        let agents = &self.handle.snapshot().membership;
        let Some(member_change) = member_change(change, look, agents, &gone) else {
            let problem = "its agent announces no peer address: start it with --endpoint".to_owned();
            return Err(AskError {
                place: self.driver.place(),
                path: String::new(),
                fault: Fault::Refused(problem),
            });
        };
        let is_here =
            self.driver.kind().facts().takes_place_itself && self.newcomers.take(change, &member_change);
        if is_here { Ok(()) } else { self.driver.change(&member_change, look.list.version).await }
    }

    /// Reports a newly added voter and its member number immediately, if the server's configuration has no index. Such
    /// a configuration may list only numbers, and no other agent would know which node has the new one.
    async fn tell_newcomer(
        &self,
        change: &Change,
        answer: &Answer,
        cluster: &Cluster,
        look: &Look,
    ) -> Result<(), Stopped> {
        let (Change::AdmitVoter(newcomer), None) = (change, answer.index) else { return Ok(()) };
        let Some(number) = newcomer.number else { return Ok(()) };
        let voter = |id, number| VoterReport { voter: VoterRef::Id(id), number };
        let listed = look.list.members.values().filter(|member| member.is_voter);
        let listed = listed.filter_map(|member| Some(voter(member.node?, member.number)));
        let report = EstablishedReport {
            cluster_id: cluster.id,
            config_index: None,
            voters: listed.chain([voter(newcomer.node, Some(number))]).collect(),
            highest_number: Some(number),
            adopt: false,
        };
        match self.handle.establish(report).await {
            Err(NotDone::Stopped(stopped)) => Err(stopped),
            // The next poll repeats this report and surfaces any rejection.
            Ok(()) | Err(NotDone::Unwritten(_) | NotDone::Refused(_)) => Ok(()),
        }
    }

    /// Notifies a joining server's agent of why the leader refuses to add it.
    async fn tell_refused(&self, change: &Change, trouble: String, cluster: &Cluster) -> Result<(), Stopped> {
        let (Change::AdmitLearner(newcomer) | Change::AdmitVoter(newcomer)) = change else { return Ok(()) };
        let remedy = "fix that on the leader's host".to_owned();
        let wait = Some(admitting::held_for(&trouble, remedy));
        let word = Admittance { cluster_id: cluster.id, is_listed: false, wait, members: Vec::new() };
        self.handle.council(CouncilCommand::Tell(vec![(newcomer.node, word)])).await
    }

    /// Handles an operator's membership change request using a fresh observation, and executes the first step of the
    /// plan if requested.
    pub(super) async fn grant(
        &mut self,
        wished: Wished,
        ready: Result<(Answer, Cluster), Granted>,
    ) -> Result<(), Stopped> {
        let refused = Granted::of(Verdict::Refused);
        let ability = self.driver.ability().ok_or_else(|| {
            let kind = self.driver.kind().word();
            refused(format!(
                "cannot change the members of {kind}: add `admit` and `remove` hooks next to the `members` hook"
            ))
        });
        let granted = match ability.and_then(|ability| Ok((ability, ready?))) {
            Err(granted) => granted,
            Ok((ability, (answer, cluster))) => {
                self.replication.invalidate();
                let observed = self.observe(ability, &answer, &cluster, true).await?;
                let Observation { look, safeguards, .. } = &observed;
                let wish = (wished.verb, wished.node.as_str());
                match self.admitting.weigh(wish, look, safeguards, now()) {
                    (Some(change), granted) if wished.does => match self.make(&change, &observed).await {
                        Ok(()) => {
                            self.tell_newcomer(&change, &answer, &cluster, look).await?;
                            Granted { verdict: Verdict::Made, text: format!("{change}: done"), ..granted }
                        }
                        Err(error) => refused(format!("{change}: {error}; retry in a moment")),
                    },
                    (_, granted) => granted,
                }
            }
        };
        self.is_under_way = true;
        wished.answering.send(granted, &self.handle).await
    }

    /// Returns the name of the endpoint under which servers announce their peer address.
    fn peer_endpoint(&self, answer: &Answer) -> Option<EndpointName> {
        let me = answer.members.iter().find(|member| member.member == answer.identity.member);
        let mine = self.own.iter().find(|(_, address)| me.is_some_and(|me| me.addresses.contains(address)));
        let usual = || self.driver.kind().facts().endpoints.first()?.names.first()?.parse().ok();
        mine.map(|(name, _)| name.clone()).or_else(usual)
    }
}

/// Marks a member as up if the driver could not check it and the member's own agent reports that its server responds.
fn consult_agents(
    kind: Kind,
    answer: &Answer,
    snapshot: &Snapshot,
    accounts: &BTreeMap<NodeId, Account>,
    health: &mut MemberHealth,
) {
    for member in &answer.members {
        // Hooks may leave liveness to the agents entirely.
        let is_delegated = kind.properties().is_status_optional && member.is_up.is_none();
        let agent = list::agent(kind, answer, member, snapshot).filter(|agent| agent.status.is_active());
        let Some(agent) = agent.filter(|_| is_delegated || health.unknown.contains_key(&member.member))
        else {
            continue;
        };
        // An agent reports an applied index only while its server responds, and sooner than gossip would.
        let responds = accounts.get(&agent.id).and_then(|account| account.applied).map(|_| true);
        match responds.or(agent.founding.server_up) {
            Some(true) if is_delegated || accounts.contains_key(&agent.id) => {
                health.up.insert(member.member.clone());
            }
            None if is_delegated => {
                health.unknown.insert(member.member.clone(), "its agent cannot query it".to_owned());
            }
            // Older agents also report a server as down if they cannot authenticate, so that settles nothing.
            Some(_) | None => {}
        }
    }
}

fn seen(members: &BTreeMap<ServerId, Listed>) -> Vec<SeenMember> {
    let member = |(id, listed): (&ServerId, &Listed)| SeenMember {
        member: member_name(id),
        name: listed.name.clone(),
        id: listed.node,
        address: listed.address.clone(),
        votes: listed.is_voter,
        up: listed.seen != Seen::Down,
    };
    members.iter().map(member).collect()
}

#[expect(clippy::disallowed_methods, reason = "the shell's own pace")]
fn now() -> Instant {
    Instant::now()
}

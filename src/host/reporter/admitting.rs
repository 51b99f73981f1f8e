//! Applies the admission policy to each observation of the cluster: decides the next membership change for the leader,
//! and explains to waiting servers why they must wait.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Instant,
};

use super::sight::{Beholder, Facts, Policy};
use crate::{
    admission::{
        Admission, Agent, Answer as Asked, Ask, Beside, Change, Hold, Life, Listed, Look, Named, Newcomer,
        Outlook, Safeguards, Then, Wait,
    },
    bootstrap::{Admittance, ClusterId, Held, ServerId, Voter, VoterName},
    council::{Granted, Verb, Verdict},
    membership::Membership,
    node::{EndpointName, NodeId},
    servers::{Answer, Kind, MemberChange, SeenWait},
    snapshot::Snapshot,
};

/// The admission policy, with the state that it keeps between observations.
#[derive(Debug)]
pub(super) struct Admitting {
    admission: Admission,
    beholder: Beholder,
    pub(super) policy: Policy,
}

/// A resolved membership change request, or the response to send if it cannot be resolved.
type Understood = Result<Ask, Granted>;

impl Admitting {
    pub(super) fn new(policy: Policy) -> Self {
        Self { admission: Admission::default(), beholder: Beholder::default(), policy }
    }

    /// Returns the node ids of the agents that belong to the cluster's members.
    pub(super) fn beside(&mut self, kind: Kind, answer: &Answer, snapshot: &Snapshot) -> BTreeSet<NodeId> {
        self.beholder.beside(kind, answer, snapshot)
    }

    pub(super) fn look(&self, facts: &Facts<'_>) -> Look {
        self.beholder.look(facts)
    }

    /// Returns the other failed voters that may be removed together with `change`.
    pub(super) fn gone_beside(&self, change: &Change, look: &Look, now: Instant) -> BTreeSet<ServerId> {
        self.admission.gone_beside(change, look, now)
    }

    pub(super) fn judge(
        &mut self,
        look: &Look,
        safeguards: &Safeguards,
        now: Instant,
    ) -> (Outlook, BTreeMap<NodeId, Hold>) {
        self.admission.reconcile(look, safeguards, now)
    }

    /// Evaluates an operator's membership change request. Returns the change to make now, if any, and the response.
    pub(super) fn weigh(
        &mut self,
        (verb, node): (Verb, &str),
        look: &Look,
        safeguards: &Safeguards,
        now: Instant,
    ) -> (Option<Change>, Granted) {
        let granted = |verdict, text: String| (None, Granted { verdict, text, newcomer: None });
        let ask = match understood(verb, node, look) {
            Ok(ask) => ask,
            Err(refused) => return (None, refused),
        };
        let answer = match self.admission.request(&ask, look, safeguards, now) {
            Ok(answer) => answer,
            // Replication finishes without an operator, so the command waits for it.
            Err(hold @ Hold::ReplicationPending(_)) => return granted(Verdict::Waits, hold.to_string()),
            Err(hold) => return granted(Verdict::Refused, hold.to_string()),
        };
        match answer {
            Err(refused) => granted(Verdict::Refused, refused.to_string()),
            Ok(Asked::Done) => {
                granted(Verdict::Done, "the cluster is already in the requested state".to_owned())
            }
            Ok(Asked::Waits(wait)) => granted(Verdict::Waits, wait.sentence()),
            Ok(Asked::Does(plan)) => {
                let newcomer = matches!(plan.step.change, Change::Remove(..))
                    .then(|| newcomer(&plan.then, look))
                    .flatten()
                    .map(|id| id.to_string());
                let text = plan.to_string();
                (Some(plan.step.change), Granted { verdict: Verdict::Plan, text, newcomer })
            }
        }
    }
}

/// Returns the agent whose server will replace a removed member, if exactly one live agent matches.
fn newcomer(then: &[Then], look: &Look) -> Option<NodeId> {
    let name = match then.first()? {
        Then::Starts(name) | Then::Votes(name) | Then::Admitted(name) => name,
        Then::Swapped { learner, .. } => learner,
    };
    let is_meant = |agent: &&Agent| agent.name == *name && agent.life == Life::Alive;
    let mut named = look.agents.iter().filter(|(_, agent)| is_meant(agent));
    named.next().map(|(node, _)| *node).filter(|_| named.next().is_none())
}

/// Resolves the name or id in an operator's request to an agent or a cluster member.
fn understood(verb: Verb, node: &str, look: &Look) -> Understood {
    let refuse = |text: String| Err(Granted { verdict: Verdict::Refused, text, newcomer: None });
    let is_named = |(id, agent): &(&NodeId, &Agent)| agent.name == node || id.to_string() == node;
    let agents: Vec<(&NodeId, &Agent)> = look.agents.iter().filter(is_named).collect();
    // If several agents have this name, the live one is meant; the others are its predecessors.
    let living: Vec<_> = agents.iter().filter(|(_, agent)| agent.life == Life::Alive).collect();
    let is_of = |member: &Listed| agents.iter().any(|(id, _)| member.node == Some(**id));
    let is_member = |(id, member): &(&ServerId, &Listed)| {
        is_of(member) || member.name == node || id.to_string().ends_with(&format!("/{node}"))
    };
    let members: Vec<(&ServerId, &Listed)> = look.list.members.iter().filter(is_member).collect();
    match (verb, members.as_slice(), living.as_slice()) {
        (Verb::Remove, [(id, _)], _) => Ok(Ask::Remove((*id).clone())),
        (Verb::Replace, [(id, _)], _) => Ok(Ask::Replace((*id).clone())),
        (Verb::Remove | Verb::Replace, [_, _, ..], _) => {
            let all: Vec<String> = members.iter().map(|(id, _)| id.to_string()).collect();
            let all = all.join(", ");
            refuse(format!(
                "several members are called {node:?}: specify one by the part after the `/` in {all}"
            ))
        }
        (Verb::Remove, [], _) if !agents.is_empty() => {
            let text = format!("{node} is not in the cluster configuration");
            Err(Granted { verdict: Verdict::Done, text, newcomer: None })
        }
        // For a replacement, the old member has already been removed, so only adding remains.
        (Verb::Add | Verb::Replace, _, [(id, _)]) => Ok(Ask::Add(**id)),
        (Verb::Add | Verb::Replace, _, [_, _, ..]) => refuse(format!(
            "several agents are called {node:?}: specify one by its id, which `chronik-agent members` lists"
        )),
        (Verb::Add, _, []) if !agents.is_empty() => {
            refuse(format!("agent {node} is not alive: start it first"))
        }
        _ => refuse(format!(
            "no agent or member is called {node:?}: `chronik-agent members` and `chronik-agent voters` list them"
        )),
    }
}

/// Translates a membership change into the driver's representation. Returns `None` for a joining server that announces
/// no address. The voters in `gone` may be removed together with a removed member.
pub(super) fn member_change(
    change: &Change,
    look: &Look,
    agents: &Membership,
    gone: &BTreeSet<ServerId>,
) -> Option<MemberChange> {
    let member = |named: &Named| member_name(&named.id);
    let admit = |newcomer: &Newcomer, votes| {
        Some(MemberChange::Admit {
            name: newcomer.name.clone(),
            address: look.agents.get(&newcomer.node)?.address.clone()?,
            endpoints: agents.members.get(&newcomer.node)?.endpoints.clone(),
            number: newcomer.number,
            votes,
        })
    };
    match change {
        Change::AdmitLearner(newcomer) => admit(newcomer, false),
        Change::AdmitVoter(newcomer) => admit(newcomer, true),
        Change::Promote(named) => Some(MemberChange::Promote { member: member(named) }),
        Change::Remove(named, _) => {
            Some(MemberChange::Remove { member: member(named), gone: gone.iter().map(member_name).collect() })
        }
        Change::UpdateAddress { member: named, address } => {
            Some(MemberChange::Move { member: member(named), address: address.clone() })
        }
        Change::RemoveAndPromote { voter, learner } => {
            Some(MemberChange::Swap { leaving: member(voter), member: member(learner) })
        }
    }
}

/// Returns the server's own identifier for a member: the part of `id` after the last `/`.
pub(super) fn member_name(id: &ServerId) -> String {
    id.to_string().rsplit('/').next().unwrap_or_default().to_owned()
}

/// Returns the admission status to send to each live agent whose server is not yet a running voter.
pub(super) fn words(
    (id, endpoint): (ClusterId, Option<EndpointName>),
    look: &Look,
    (outlook, holds): (&Outlook, &BTreeMap<NodeId, Hold>),
    me: NodeId,
) -> Vec<(NodeId, Admittance)> {
    // List the leader first, because some kinds of server start by following the first member.
    let (first, others): (Vec<&Listed>, _) =
        look.list.members.values().partition(|member| member.node == Some(me));
    let members: Vec<Voter> =
        first.into_iter().chain(others).map(|member| voter(member, endpoint.as_ref())).collect();
    let word = |(node, agent): (&NodeId, &Agent)| {
        let listed = look.list.members.values().find(|member| member.node == Some(*node));
        let hold = holds.get(node).map(|hold| held_for(&hold.problem(), hold.remedy()));
        let wait = hold.or_else(|| outlook.waits.get(node).map(held));
        // A member that has run before but now has no data has lost state that the others rely on.
        let has_begun = agent.server == Beside::Begun;
        let is_listed = listed.is_some_and(|it| has_begun || it.has_run != Some(true));
        let runs = listed.is_some_and(|it| it.is_voter && it.has_run != Some(false));
        let is_told = *node != me && agent.life == Life::Alive && !runs && (is_listed || wait.is_some());
        let members = if is_listed { members.clone() } else { Vec::new() };
        is_told.then_some((*node, Admittance { cluster_id: id, is_listed, wait, members }))
    };
    look.agents.iter().filter_map(word).collect()
}

fn voter(member: &Listed, endpoint: Option<&EndpointName>) -> Voter {
    let address = endpoint.cloned().zip(member.address.clone());
    Voter {
        id: member.node,
        ordinal: member.number,
        name: member.name.parse().ok().map(VoterName),
        endpoints: address.into_iter().collect(),
    }
}

/// Builds a reason to wait that quotes a server's error. The text is cut to what agents accept: 512 bytes without
/// control characters.
pub(super) fn held_for(problem: &str, remedy: String) -> Held {
    let mut problem = problem.replace(char::is_control, " ");
    problem.truncate(problem.floor_char_boundary(512));
    Held::Other(problem, remedy)
}

/// Converts a reason to wait into the form that is sent to the waiting agent.
fn held(wait: &Wait) -> Held {
    if let Wait::VoterToReplace { voter, .. } = wait {
        Held::VoterToReplace(voter.name.clone())
    } else if let Wait::VoterDown { voter } = wait {
        Held::VoterDown(voter.name.clone())
    } else if let Wait::EnoughVoters { voters, most } = wait {
        Held::EnoughVoters(*voters as u64, *most as u64)
    } else if *wait == Wait::RemovedVoter {
        Held::Removed
    } else {
        let wait = wait.clone().without_times();
        Held::Other(wait.sentence(), wait.remedy())
    }
}

/// Returns the waiting servers and their reasons, for publication in snapshots.
pub(super) fn waiting(
    look: &Look,
    waits: &BTreeMap<NodeId, Wait>,
    holds: &BTreeMap<NodeId, Hold>,
) -> Vec<SeenWait> {
    let waits = waits.iter().map(|(id, wait)| (*id, wait.code(), wait.clone().without_times().to_string()));
    let holds = holds.iter().map(|(id, hold)| (*id, hold.code(), hold.to_string()));
    let named = |(id, code, message)| {
        let name = look.agents.get(&id).map(|agent| agent.name.clone()).unwrap_or_default();
        SeenWait { id, name, code, message }
    };
    waits.chain(holds).map(named).collect()
}

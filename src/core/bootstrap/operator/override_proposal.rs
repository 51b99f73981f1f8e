//! Tracks operator overrides: initial configurations chosen by an operator instead of by Paxos. An override takes
//! effect only after each of its founders has checked its local server and accepted it. Founders publish their replies
//! in their reports.

use std::collections::BTreeMap;

use super::{directive::DirectiveEffects, override_reply::OverrideReply};
use crate::{
    bootstrap::{
        cluster::initial_config::InitialConfig, paxos::certificate::Certificate,
        replicated::state::ReplicatedState,
    },
    node::NodeId,
};

/// An override (a list of initial cluster members that an operator set by hand) and its progress, as shown in the
/// status.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct OverrideProposal {
    /// The initial configuration that the operator proposed.
    pub initial_config: InitialConfig,
    /// The initial cluster members that have not accepted the override, each with its reply, if any.
    pub missing: BTreeMap<NodeId, Option<OverrideReply>>,
}

fn reply_of<'a>(
    state: &'a ReplicatedState,
    initial_config: &InitialConfig,
    id: NodeId,
) -> Option<&'a OverrideReply> {
    state
        .reports
        .get(&id)
        .and_then(|report| report.consents.get(&initial_config.id()))
}

/// Returns true if the initial cluster member `id` has accepted this operator override.
pub(crate) fn has_accepted(
    state: &ReplicatedState,
    initial_config: &InitialConfig,
    id: NodeId,
) -> bool {
    reply_of(state, initial_config, id) == Some(&OverrideReply::Accepted)
}

/// Returns true if an initial configuration can take effect: it was chosen by Paxos, or it is an override that all its
/// initial members have accepted.
pub(crate) fn is_complete(state: &ReplicatedState, initial_config: &InitialConfig) -> bool {
    initial_config.operator().is_none()
        || initial_config
            .ids()
            .all(|id| has_accepted(state, initial_config, id))
}

/// Returns all known operator overrides, whether or not their initial cluster members have accepted them.
pub(crate) fn list_proposals(state: &ReplicatedState) -> impl Iterator<Item = OverrideProposal> {
    state
        .initial_configs
        .values()
        .filter(|certificate| certificate.operator().is_some())
        .map(|certificate| describe_proposal(state, certificate))
}

fn describe_proposal(state: &ReplicatedState, initial_config: &InitialConfig) -> OverrideProposal {
    let mut missing = BTreeMap::new();
    for id in initial_config.ids() {
        if !has_accepted(state, initial_config, id) {
            missing.insert(id, reply_of(state, initial_config, id).cloned());
        }
    }
    OverrideProposal {
        initial_config: initial_config.clone(),
        missing,
    }
}

/// Returns the operator overrides (hand-picked lists of initial members) that this node has accepted and that still
/// apply.
///
/// An override stops applying when an operator abandons its cluster, or when a later override replaces it. The later
/// override counts once this node, or every one of its initial members, has accepted it.
pub(crate) fn accepted_overrides<'a>(
    state: &'a ReplicatedState,
    me: NodeId,
    effects: &DirectiveEffects,
) -> Vec<&'a InitialConfig> {
    let configs = state
        .initial_configs
        .values()
        .map(Certificate::initial_config)
        .filter(|initial_config| !effects.has_ended(initial_config.id()));

    let mut accepted = Vec::new();
    for initial_config in configs.clone() {
        if !has_accepted(state, initial_config, me) {
            continue;
        }

        let is_replaced = configs
            .clone()
            .filter(|later| later.replaces(initial_config.id()))
            .any(|later| has_accepted(state, later, me) || is_complete(state, later));
        if !is_replaced {
            accepted.push(initial_config);
        }
    }
    accepted
}

/// Returns an override that this node has accepted but that is still waiting for other initial cluster members.
pub(crate) fn pending_override<'a>(
    state: &'a ReplicatedState,
    me: NodeId,
    effects: &DirectiveEffects,
) -> Option<&'a InitialConfig> {
    accepted_overrides(state, me, effects)
        .into_iter()
        .find(|initial_config| !is_complete(state, initial_config))
}

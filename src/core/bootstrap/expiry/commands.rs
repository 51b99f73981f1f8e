//! Decides which commands about departed nodes (`forget`, `bootstrap vouch` and `bootstrap reset`) have done their work.
//!
//! A command that keeps or abandons a cluster never has: a server with that cluster's data can return at any time.

use std::collections::{BTreeMap, BTreeSet};

use crate::{
    bootstrap::{
        operator::directive::DirectiveAction,
        replicated::state::{EntryId, ReplicatedState},
    },
    node::NodeId,
};

/// Number of the latest directives, and of the latest retirements, that are kept in any case. A script that issues one
/// after another gives them time to reach the other agents.
pub(super) const KEPT_COMMANDS: usize = 64;

/// Returns the entries that are no longer needed, each with the node that it concerns.
///
/// Until a cluster is known, all entries that change who counts in a ballot are needed.
pub(super) fn old_entries(
    state: &ReplicatedState,
    superseded: &BTreeSet<NodeId>,
    has_cluster: bool,
) -> BTreeMap<EntryId, Option<NodeId>> {
    if state.directives.len().max(state.retired.len()) <= KEPT_COMMANDS {
        return BTreeMap::new();
    }

    let mut directives = Vec::new();
    for (id, directive) in &state.directives {
        let (subject, affects_ballots) = match &directive.said {
            DirectiveAction::Keep { .. } | DirectiveAction::Over(_) => continue,
            DirectiveAction::Forgotten(tombstone) => (Some(tombstone.id), tombstone.counts),
            DirectiveAction::GoneId(_) | DirectiveAction::GoneAddr(_) => (None, true),
        };
        if has_cluster || !affects_ballots {
            directives.push((directive.by.at_ms, EntryId::Directive(*id), subject));
        }
    }

    let mut retirements = Vec::new();
    if has_cluster {
        for (id, retirement) in &state.retired {
            retirements.push((retirement.by.at_ms, EntryId::Retirement(*id), Some(*id)));
        }
    }

    let in_use = nodes_in_use(state, superseded);
    let mut old = BTreeMap::new();
    for mut entries in [directives, retirements] {
        entries.sort_unstable();
        for (_, entry, subject) in entries.into_iter().rev().skip(KEPT_COMMANDS) {
            let is_needed = subject.is_some_and(|node| node.is_legacy() || in_use.contains(&node));
            if !is_needed {
                old.insert(entry, subject);
            }
        }
    }
    old
}

/// Returns the initial members, the authors of the reports in use, and the voters in those reports.
fn nodes_in_use(state: &ReplicatedState, superseded: &BTreeSet<NodeId>) -> BTreeSet<NodeId> {
    let mut nodes = BTreeSet::new();
    for certificate in state.initial_configs.values() {
        nodes.extend(certificate.ids());
    }

    for (reporter, report) in state.server_reports() {
        if superseded.contains(reporter) {
            continue;
        }
        nodes.insert(*reporter);
        if let Some(list) = &report.group {
            nodes.extend(list.voter_ids());
        }
    }
    nodes
}

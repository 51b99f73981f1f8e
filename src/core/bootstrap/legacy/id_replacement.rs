//! Replaces former ids in this node's configuration and report as other nodes migrate.

use std::collections::BTreeSet;

use super::former_ids::FormerIds;
use crate::{
    bootstrap::{
        cluster::founder_expectation::FounderExpectation,
        inputs::DecisionInputs,
        paxos::{instance::PaxosInstance, preconditions::BallotPreconditions},
        reason::{Reason, list_format::DisplayList, wait_cause::WaitCause},
        replicated::signed_server_report::{GroupReport, Report},
        server_report::{EstablishedReport, VoterRef},
        storage::record::BootstrapRecord,
    },
    node::{NodeId, Role},
};

/// Replaces old node ids in `--founders` with the key-based ids that those nodes got on upgrade, where they are known.
///
/// This cannot cause a second bootstrap. A new ballot needs every named initial member, so it waits until all have
/// published their new ids, and those messages also reveal any cluster that they created earlier.
pub(in crate::bootstrap) fn rename_founders(inputs: &mut DecisionInputs, record: &BootstrapRecord) {
    let Some(FounderExpectation::Named(named)) = &inputs.config().terms else {
        return;
    };
    let ids = record.authority().former_ids();
    let renamed: BTreeSet<NodeId> = named.ids().iter().map(|id| ids.successor(*id)).collect();

    // A list that names one node twice must not turn into a shorter one with a smaller quorum.
    if renamed.len() == named.ids().len() {
        inputs.set_terms(renamed.try_into().ok().map(FounderExpectation::Named));
    }
}

/// Adds a reason to wait that names the `--founders` entries whose agents have not been upgraded to key-based node ids
/// yet. It replaces the reasons about mismatched lists of initial cluster members, because such a mismatch is expected
/// during the upgrade. Nothing changes unless this node was itself upgraded and `--founders` has such entries.
pub(in crate::bootstrap) fn explain_unmigrated_founders(
    mut preconditions: BallotPreconditions,
    inputs: &DecisionInputs,
    record: &BootstrapRecord,
) -> BallotPreconditions {
    let Some(FounderExpectation::Named(named)) = &inputs.config().terms else {
        return preconditions;
    };
    let unmigrated: Vec<NodeId> = named
        .ids()
        .iter()
        .copied()
        .filter(|id| id.is_legacy())
        .collect();
    if unmigrated.is_empty() || record.former_id().is_none() {
        return preconditions;
    }

    let reasons = &mut preconditions.reasons;
    reasons.retain(|reason| {
        !matches!(
            reason,
            Reason::TermsChanged { .. } | Reason::FoundersDiffer { .. }
        )
    });

    let details = DisplayList(unmigrated).to_string();
    let remedy = "upgrade and start those agents, each with its own state directory";
    reasons.push(WaitCause::FOUNDERS_NOT_UPGRADED.reason(&details, remedy));
    preconditions
}

/// Returns the voter list that a server sent, with pre-migration node ids replaced by new ones.
pub(in crate::bootstrap) fn rename_voters(
    report: &EstablishedReport,
    record: &BootstrapRecord,
) -> EstablishedReport {
    let ids = record.authority().former_ids();
    let mut report = report.clone();
    for voter in &mut report.voters {
        if let VoterRef::Id(id) = &mut voter.voter {
            *id = ids.successor(*id);
        }
    }
    report
}

/// Returns `group`, but with the previous voter list if the server's new list is empty. This applies only to nodes
/// upgraded from the old state format, where the previous list may be the only copy.
pub(in crate::bootstrap) fn keep_voters(
    mut group: GroupReport,
    record: &BootstrapRecord,
) -> GroupReport {
    let was_migrated = record.former_id().is_some();
    if was_migrated
        && group.voters.is_empty()
        && let Some(previous) = record.own_group()
        && previous.cluster_id == group.cluster_id
    {
        group.voters.clone_from(&previous.voters);
        group.index = previous.index;
    }
    group
}

/// Updates the voter list that this node gossips, as peers are upgraded to key-based node ids. Returns true if it has
/// stored a new report. Does nothing while the agent's state has a fault.
///
/// Old ids in the list are replaced with new ones, for agents that cannot translate them. An upgraded observer keeps
/// its list locally, where no peer can correct it, so it drops that list once another node has published one.
pub(in crate::bootstrap) fn update_report(
    paxos: &mut PaxosInstance,
    inputs: &DecisionInputs,
) -> bool {
    if inputs.fault().is_some() {
        return false;
    }
    let record = paxos.record();
    let Some(own) = record.own_report() else {
        return false;
    };

    let ids = record.authority().former_ids();

    // An upgraded observer keeps its report to itself (`is_local`) instead of gossiping it. That ends when the node is
    // no longer an observer.
    let was_local = ids.own().is_some_and(|origin| origin.is_local);
    let stays_local = was_local && inputs.config().role == Role::Observer;

    let own_list = own.group.as_ref();
    let group = if stays_local {
        let is_superseded = own_list.is_some_and(|list| is_listed_elsewhere(list, ids));
        if !is_superseded {
            return false;
        }
        None
    } else {
        // A node that is no longer an observer must now gossip its list, even if no id in it has changed.
        let renamed_list = own_list.and_then(|list| with_current_ids(list, ids));
        if renamed_list.is_none() && !was_local {
            return false;
        }
        renamed_list.or_else(|| own_list.cloned())
    };

    let report = Report {
        number: own.number + 1,
        group,
        ..own.clone()
    };
    paxos.store_report(report, |origin| origin.is_local = stays_local);
    true
}

/// Stops announcing a competing cluster of the same name that this node carried over from the old state format.
pub(in crate::bootstrap) fn retract_rival(paxos: &mut PaxosInstance) {
    let record = paxos.record();
    let origin = record.authority().former_ids().own();
    let has_rival = origin.is_some_and(|origin| origin.rival.is_some());

    if has_rival && let Some(own) = record.own_report() {
        let report = Report {
            number: own.number + 1,
            ..own.clone()
        };
        paxos.store_report(report, |origin| origin.rival = None);
    }
}

/// Returns true if another node has published voters for the cluster of `group`.
fn is_listed_elsewhere(group: &GroupReport, ids: FormerIds<'_>) -> bool {
    let others = ids
        .state
        .reports
        .iter()
        .filter(|(reporter, _)| **reporter != ids.me);
    let mut lists = others.filter_map(|(_, report)| report.group.as_ref());
    lists.any(|other| other.cluster_id == group.cluster_id && !other.voters.is_empty())
}

/// Returns the voter list with pre-migration node ids replaced by new ones, or `None` if nothing changes.
fn with_current_ids(group: &GroupReport, ids: FormerIds<'_>) -> Option<GroupReport> {
    if group.voter_ids().all(|id| ids.successor(id) == id) {
        return None;
    }

    let mut group = group.clone();
    for voter in &mut group.voters {
        voter.id = voter.id.map(|id| ids.successor(id));
    }
    Some(group)
}

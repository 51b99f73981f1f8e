//! Decides whether it is proven that the old majority cannot return. Silence proves nothing, however long it lasts.

use super::{
    evidence::{Evidence, Peer, ServerState, not_reporting},
    record::RecordedMember,
};

/// Returns true if the live hosts hold the data of a majority. Gossip's list of the voters is newer than the record's.
pub(super) fn is_majority_intact(evidence: &Evidence) -> bool {
    let members = if evidence.voters.is_empty() {
        &evidence.record.members
    } else {
        &evidence.voters
    };

    let voters: Vec<_> = members.iter().filter(|member| member.votes).collect();
    let intact = voters
        .iter()
        .filter(|voter| has_intact_data(evidence, voter));
    intact.count() > voters.len() / 2
}

/// Returns true if a live agent on the voter's host reports readable data of the current generation.
fn has_intact_data(evidence: &Evidence, voter: &RecordedMember) -> bool {
    // Only the record's entry identifies the host of an agent that has lost its state.
    let voter = evidence.recorded(voter).unwrap_or(voter);
    let Some(Peer { report, .. }) = evidence.host_of(voter) else {
        return false;
    };

    report.has_intact_data(&evidence.record)
}

/// Returns true if a member has neither its own agent alive nor a cloud instance, so that only a new agent with the
/// same host identity can account for it. That is weak proof: a pod that was deleted by force may still be running.
pub(super) fn rests_on_host_identity(evidence: &Evidence) -> bool {
    let is_absent = |member: &RecordedMember| {
        member
            .node
            .is_none_or(|node| !evidence.peers.contains_key(&node))
    };
    evidence
        .record
        .members
        .iter()
        .any(|member| member.instance.is_none() && is_absent(member))
}

/// Checks that every copy of the data is either destroyed, or on a host that reports it.
///
/// A lost majority is not enough, because an absent member may have newer data than any backup. The recorded members
/// are not enough either, because others may have joined while the store was unreachable.
pub(super) fn check_all_copies_known(evidence: &Evidence) -> Result<(), String> {
    let Evidence {
        record,
        peers,
        census,
        ..
    } = evidence;
    if record.members.is_empty() {
        return Err("the store does not list the members".to_owned());
    }
    evidence.check_acknowledged()?;

    // Every member must report, or be proven to be gone.
    if let Some(doubt) = evidence.unaccounted().into_iter().next() {
        return Err(doubt);
    }

    // Every live host must say what it holds, and that must be comparable.
    for Peer { name, report, .. } in peers.values() {
        if report.server == ServerState::Unknown {
            return Err(not_reporting(name));
        }
        if report.has_foreign_data(record) || report.data.is_some_and(|data| data.is_unreadable) {
            return Err(format!(
                "the data on {name} is unreadable or belongs to another cluster"
            ));
        }
    }

    // No provider may list a host that could have joined unrecorded. `silent` has the listed hosts without a live
    // agent, or is an error if there is no complete list.
    let silent_hosts = census.silent.clone()?;
    if let Some(host) = silent_hosts.first() {
        return Err(format!(
            "a provider lists {host}, which does not respond and may have become a member"
        ));
    }
    Ok(())
}

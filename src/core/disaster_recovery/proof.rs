//! Decides whether it is proven that the old majority cannot return. Silence proves nothing, however long it lasts.

use super::{
    evidence::{Evidence, Peer, ServerState, not_reporting},
    record::RecordedMember,
};

/// Returns true if the live hosts hold the data of a majority. Gossip's list of the voters is newer than the record's.
pub(super) fn is_majority_intact(evidence: &Evidence) -> bool {
    let is_intact = |voter: &&RecordedMember| {
        evidence
            .host_of(evidence.recorded(voter).unwrap_or(voter))
            .is_some_and(|Peer { report, .. }| {
                report.has_current_data(&evidence.record)
                    && report.data.is_some_and(|data| !data.is_unreadable)
            })
    };
    let members = if evidence.voters.is_empty() {
        &evidence.record.members
    } else {
        &evidence.voters
    };
    let voters = members.iter().filter(|member| member.votes);
    voters.clone().filter(is_intact).count() > voters.count() / 2
}

/// Returns true if a member is accounted for only by a look-alike. A pod that was deleted by force may still be running.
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
    if let Some(doubt) = evidence.unaccounted().into_iter().next() {
        return Err(doubt);
    }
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
    if let Some(host) = census.silent.clone()?.first() {
        return Err(format!(
            "a provider lists {host}, which does not respond and may have become a member"
        ));
    }
    Ok(())
}

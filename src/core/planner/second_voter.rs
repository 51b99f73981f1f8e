//! Lets a second voter start although its admission has suspended the quorum.
//!
//! A joining server normally learns of its admission from the leader's next poll. A single voter that adds another
//! steps down within seconds, so that poll may never come. Its agent therefore records the new voter list at once, and
//! this module covers the cases in which that is not enough.

use crate::{
    bootstrap::{AdmissionStatus, Cluster, EstablishedReport, Status, VoterRef},
    membership::Membership,
    node::NodeId,
    shared_state::history::{ChangeAction, History},
};

/// Returns true if `report` shows the admission that the only voter, `me`, began last. Such a list needs no leader,
/// because no other server had a say in it. The agent may have missed the result, after a timeout or a restart.
pub fn is_admitted(report: &EstablishedReport, cluster: &Cluster, history: &History, me: NodeId) -> bool {
    let begun = history.changes.last().filter(|it| it.action == ChangeAction::AddVoter && it.author == me);
    let lists = |id| report.voters.iter().any(|it| it.voter == VoterRef::Id(id));
    (cluster.voters.len(), report.voters.len()) == (1, 2)
        && cluster.has_voter(me)
        && lists(me)
        && begun.and_then(|it| it.node).is_some_and(lists)
}

/// Returns the status that confirms the admission of `joiner`, while it is the second voter and does not run. A host
/// that has been a voter before does not start on the voter list alone.
pub fn status(joiner: NodeId, bootstrap: &Status, membership: &Membership) -> Option<AdmissionStatus> {
    let cluster = bootstrap.cluster.as_ref().filter(|it| it.voters.len() == 2 && it.has_voter(joiner))?;
    let mut members = cluster.voters.clone();
    // Some kinds of server start by following the first member.
    members.sort_by_key(|it| it.id == Some(joiner));
    let runs = membership.members.get(&joiner)?.founding.server_up == Some(true);
    (!runs).then_some(AdmissionStatus { cluster_id: cluster.id, is_listed: true, wait: None, members })
}

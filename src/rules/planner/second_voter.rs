//! Tells the second voter of a cluster that it has been added, although the cluster has no quorum until it starts.
//!
//! A joining server normally starts once the leader's agent has polled the new member list. But when a cluster of one
//! voter adds another, the quorum becomes two, and the leader steps down within seconds, perhaps before that poll.
//! The first voter's agent therefore does not wait for a leader:
//!
//! - [`NewVoter::applied`] builds the new voter list as soon as the server has accepted the change.
//! - [`NewVoter::status`] keeps confirming the admission to the joining server's agent until that server runs.
//! - [`is_admitted`] accepts the list from a poll without a leader, if the agent missed the result of the change.

use chronik_core::{
    bootstrap::{
        AdmissionStatus, Cluster, ClusterId, EstablishedReport, Status, VoterRef, VoterReport,
    },
    membership::Membership,
    node::NodeId,
    shared_state::history::{ChangeAction, History},
};

use super::{Plan, inputs::Abilities};
use crate::admission::{Change, ClusterObservation, JoiningServer};

/// The server that this agent has added to a single voter, until it runs. A server with a number is not tracked.
#[derive(Debug, Default)]
pub struct NewVoter(Option<NodeId>);

impl NewVoter {
    /// Returns the voter list to record as soon as the server has applied `plan`. `index` is the log index
    /// that the server reported before the change.
    ///
    /// That is needed for a second voter, and for a server that reports no log index: it may list its members by number
    /// alone, which does not show the node that has the new number.
    pub fn applied(
        &mut self,
        plan: &Plan,
        abilities: &Abilities,
        index: Option<u64>,
        cluster_id: ClusterId,
    ) -> Option<EstablishedReport> {
        let planned = plan.step.as_ref()?;
        let Change::AdmitVoter(joiner) = &planned.step.change else {
            return None;
        };
        // A takeover records its own voter list. A server that joins by itself has only been allowed to start.
        if planned.is_takeover || abilities.joins_itself {
            return None;
        }

        let is_second_voter = plan.observation.voters().count() == 1;
        let may_be_listed_by_number = index.is_none() && joiner.number.is_some();
        if !is_second_voter && !may_be_listed_by_number {
            return None;
        }

        // Only a server without a number is tracked for `Self::status`. One with a number learns from its new number
        // that it has been added again.
        self.0 = match joiner.number {
            Some(_) => None,
            None => Some(joiner.node),
        };

        // The change takes at least one log entry, so this is the lowest version that the changed list can have.
        let index = index.map(|index| index.saturating_add(1));
        Some(voter_list_with(
            joiner,
            cluster_id,
            index,
            &plan.observation,
        ))
    }

    /// Returns the second voter and the status that confirms its admission, until it runs. A host that has been a voter
    /// before does not start on the voter list alone.
    pub fn status(
        &mut self,
        bootstrap: &Status,
        membership: &Membership,
    ) -> Option<(NodeId, AdmissionStatus)> {
        // The joining server is forgotten unless it is still the second of two voters and has yet to start.
        let joiner = self.0.take()?;
        let cluster = bootstrap.cluster.as_ref()?;
        let agent = membership.members.get(&joiner)?;
        let is_second_voter = cluster.voters.len() == 2 && cluster.has_voter(joiner);
        if !is_second_voter || agent.bootstrap.server_up == Some(true) {
            return None;
        }
        self.0 = Some(joiner);

        // Some kinds of server start by following the first member, so the joining one (`true`) sorts last.
        let mut members = cluster.voters.clone();
        members.sort_by_key(|voter| voter.id == Some(joiner));

        let status = AdmissionStatus {
            cluster_id: cluster.id,
            is_listed: true,
            wait: None,
            members,
        };
        Some((joiner, status))
    }
}

/// Returns true if `report` shows the admission that the only voter, `me`, began last. Such a list needs no leader,
/// because no other server had a say in it. The agent may have missed the result, after a timeout or a restart.
pub fn is_admitted(
    report: &EstablishedReport,
    cluster: &Cluster,
    history: &History,
    me: NodeId,
) -> bool {
    let Some(last) = history.changes.last() else {
        return false;
    };
    let is_own_admission = last.action == ChangeAction::AddVoter && last.author == me;
    let was_only_voter = cluster.voters.len() == 1 && cluster.has_voter(me);

    let is_reported = |node| {
        report
            .voters
            .iter()
            .any(|listed| listed.voter == VoterRef::Id(node))
    };
    let reports_both =
        report.voters.len() == 2 && is_reported(me) && last.node.is_some_and(is_reported);

    is_own_admission && was_only_voter && reports_both
}

/// Returns the observed voters with `joiner`, which displaces any voter that has its number. A voter whose agent is
/// unknown is left out. `config_index` is the version of the list, if it has one.
pub fn voter_list_with(
    joiner: &JoiningServer,
    cluster_id: ClusterId,
    config_index: Option<u64>,
    observation: &ClusterObservation,
) -> EstablishedReport {
    let mut voters = Vec::new();
    for (_, voter) in observation.voters() {
        let is_displaced = voter.number.is_some() && voter.number == joiner.number;
        if let Some(node) = voter.node
            && !is_displaced
        {
            voters.push(VoterReport {
                voter: VoterRef::Id(node),
                number: voter.number,
            });
        }
    }
    voters.push(VoterReport {
        voter: VoterRef::Id(joiner.node),
        number: joiner.number,
    });

    EstablishedReport {
        cluster_id,
        config_index,
        voters,
        // Bootstrap keeps a higher number that it already knows.
        highest_number: joiner.number,
        adopt: false,
    }
}

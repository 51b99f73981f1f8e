//! Lets a second voter start although its admission has suspended the quorum.
//!
//! A joining server normally learns of its admission from the leader's next poll. A single voter that adds another
//! steps down within seconds, so that poll may never come. Its agent therefore records the new voter list at once, and
//! this module covers the cases in which that is not enough.

use super::{Plan, inputs::Abilities};
use crate::{
    admission::{Change, ClusterObservation, JoiningServer},
    bootstrap::{
        AdmissionStatus, Cluster, ClusterId, EstablishedReport, Status, VoterRef, VoterReport,
    },
    membership::Membership,
    node::NodeId,
    shared_state::history::{ChangeAction, History},
};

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
        let planned = plan.step.as_ref().filter(|it| !it.is_takeover)?;
        let Change::AdmitVoter(joiner) = &planned.step.change else {
            return None;
        };
        let is_second = plan
            .observation
            .list
            .members
            .values()
            .filter(|member| member.is_voter)
            .count()
            == 1;
        if abilities.joins_itself || !is_second && (index.is_some() || joiner.number.is_none()) {
            return None;
        }
        // A new number already tells a former voter that it has been added again.
        self.0 = joiner.number.is_none().then_some(joiner.node);
        // The lowest version that the changed list can have.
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
        let joiner = self.0.take()?;
        let cluster = bootstrap
            .cluster
            .as_ref()
            .filter(|it| it.voters.len() == 2 && it.has_voter(joiner))?;
        if membership.members.get(&joiner)?.founding.server_up == Some(true) {
            return None;
        }
        self.0 = Some(joiner);
        let mut members = cluster.voters.clone();
        // Some kinds of server start by following the first member.
        members.sort_by_key(|it| it.id == Some(joiner));
        Some((
            joiner,
            AdmissionStatus {
                cluster_id: cluster.id,
                is_listed: true,
                wait: None,
                members,
            },
        ))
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
    let begun = history
        .changes
        .last()
        .filter(|it| it.action == ChangeAction::AddVoter && it.author == me);
    let lists = |id| report.voters.iter().any(|it| it.voter == VoterRef::Id(id));
    (cluster.voters.len(), report.voters.len()) == (1, 2)
        && cluster.has_voter(me)
        && lists(me)
        && begun.and_then(|it| it.node).is_some_and(lists)
}

/// Returns the observed voters with `joiner`, which displaces any voter that has its number.
pub fn voter_list_with(
    joiner: &JoiningServer,
    cluster_id: ClusterId,
    config_index: Option<u64>,
    observation: &ClusterObservation,
) -> EstablishedReport {
    let voter = |id, number| VoterReport {
        voter: VoterRef::Id(id),
        number,
    };
    let members = observation.list.members.values();
    let staying =
        members.filter(|it| it.is_voter && (it.number.is_none() || it.number != joiner.number));
    let listed = staying.filter_map(|member| Some(voter(member.node?, member.number)));
    EstablishedReport {
        cluster_id,
        config_index,
        voters: listed.chain([voter(joiner.node, joiner.number)]).collect(),
        highest_number: joiner.number,
        adopt: false,
    }
}

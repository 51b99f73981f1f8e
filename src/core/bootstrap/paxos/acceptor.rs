//! Implements the Paxos acceptor. Every promise and accept is saved to disk before the response is sent.

use super::{ballot::Ballot, certificate::Acceptance, electorate::Electorate};
use crate::{
    bootstrap::{
        cluster::{
            founder_expectation::FounderExpectation,
            initial_config::{Founder, InitialConfig},
        },
        message::{Accept, AcceptedBefore, Body, Nack, Prepare, Promise, Refusal},
        storage::record::{AcceptedProposal, BootstrapRecord},
    },
    node::ClusterName,
};

/// The local settings and state that determine how this node takes part in a ballot.
#[derive(Debug, Clone)]
pub(crate) struct Participation<'a> {
    /// Name of the cluster that this node is configured for.
    pub(crate) cluster_name: &'a ClusterName,
    /// This node's bootstrap settings, or the reason why it currently refuses all ballots.
    pub(crate) terms: Result<&'a FounderExpectation, Refusal>,
    /// This node's id, name and addresses, as they would be listed if it became an initial cluster member.
    pub(crate) founder: &'a Founder,
    /// This node's zone, such as a data centre.
    pub(crate) zone: Option<&'a str>,
    /// The servers that this node counts as possible Paxos participants, including itself.
    pub(crate) electorate: &'a Electorate,
    /// Maximum number of participants; `None` if their number does not matter, as with named initial cluster members.
    pub(crate) server_limit: Option<usize>,
}

impl BootstrapRecord {
    /// Handles a `Prepare` (Paxos phase 1) and returns the response.
    ///
    /// A repeated `Prepare` for the promised ballot is promised again, because the first response may have been lost.
    /// This is safe: the new promise includes anything accepted since.
    pub(crate) fn handle_prepare(&mut self, prepare: &Prepare, part: &Participation<'_>) -> Body {
        // A cluster already exists, so the proposer is sent the replicated state instead of a vote.
        if self.knows_cluster() {
            return Body::state_push(&self.replicated_state);
        }

        let allowed = self.check_ballot(prepare.ballot, &prepare.terms, &prepare.counted, part);
        if let Err(refusal) = allowed {
            return self.nack(prepare.ballot, refusal, part);
        }

        self.promised = Some(prepare.ballot);
        Body::Promise(Box::new(self.promise(prepare.ballot, part)))
    }

    /// Builds the promise for `ballot`, which the caller must already have stored in the record.
    fn promise(&self, ballot: Ballot, part: &Participation<'_>) -> Promise {
        Promise {
            ballot,
            accepted: self.binding_accept().map(|accepted| AcceptedBefore {
                ballot: accepted.ballot,
                initial_config: accepted.initial_config.clone(),
            }),
            founder: part.founder.clone(),
            zone: part.zone.map(str::to_owned),
        }
    }

    /// Handles an `Accept` (Paxos phase 2) and returns the response.
    pub(crate) fn handle_accept(&mut self, accept: &Accept, part: &Participation<'_>) -> Body {
        // A cluster already exists, so the proposer is sent the replicated state instead of a vote.
        if self.knows_cluster() {
            return Body::state_push(&self.replicated_state);
        }

        let allowed = self
            .check_ballot(accept.ballot, &accept.terms, &accept.counted, part)
            .and_then(|()| check_proposed_config(accept, part));
        if let Err(refusal) = allowed {
            return self.nack(accept.ballot, refusal, part);
        }

        self.promised = Some(accept.ballot);
        self.accepted = Some(AcceptedProposal {
            ballot: accept.ballot,
            terms: accept.terms.clone(),
            initial_config: accept.initial_config.clone(),
        });

        let acceptance = Acceptance::sign(
            &self.key,
            part.cluster_name,
            accept.ballot,
            &accept.terms,
            &accept.initial_config,
        );
        Body::Accepted(Box::new(acceptance))
    }

    /// Returns this node's last Paxos accept, if it must still be included in promises. The accept is void if the
    /// cluster that it voted for has since been abandoned, or if an upgrade to key-based node ids made it obsolete.
    ///
    /// Call this only while no cluster is active. It assumes that any configuration with a certificate belongs to an
    /// abandoned cluster.
    pub(crate) fn binding_accept(&self) -> Option<&AcceptedProposal> {
        let accepted = self.accepted.as_ref()?;
        let state = &self.replicated_state;

        let is_abandoned = state
            .initial_configs
            .contains_key(&accepted.initial_config.id());
        let are_all_founders_retired = accepted
            .initial_config
            .ids()
            .all(|id| state.retired.contains_key(&id));
        if is_abandoned || are_all_founders_retired || self.is_superseded(accepted) {
            return None;
        }
        Some(accepted)
    }

    /// Returns true if a Paxos accept from before the upgrade to key-based node ids can be ignored. There are two
    /// cases. In the first, the accepted configuration is already known to have been chosen.
    ///
    /// In the second, the initial members were set with `--founders` and all have been upgraded. The old ballot can
    /// then never complete, and any initial member that had seen it succeed would have reported the cluster.
    fn is_superseded(&self, accepted: &AcceptedProposal) -> bool {
        let initial_config = &accepted.initial_config;
        if !initial_config.is_legacy() {
            return false;
        }

        let ids = self.authority().former_ids();
        let was_chosen = ids.uncertified_configs().contains_key(&initial_config.id());
        if was_chosen {
            return true;
        }

        let has_named_founders = matches!(accepted.terms, FounderExpectation::Named(_));
        let has_migrated = |id| ids.claimants(id).next().is_some();
        has_named_founders && initial_config.ids().all(has_migrated)
    }

    /// Checks whether this acceptor may vote in a ballot, in either Paxos phase. This node must be taking part, have
    /// the same bootstrap settings as the proposer, and not have promised a higher ballot. With `--bootstrap-expect`,
    /// the servers known to the two nodes together must also be within the server limit, and the proposer must count
    /// them all.
    fn check_ballot(
        &self,
        ballot: Ballot,
        expectation: &FounderExpectation,
        electorate: &Electorate,
        part: &Participation<'_>,
    ) -> Result<(), Refusal> {
        // `terms` is an error while this node refuses all ballots, for example because its server has data.
        let own_expectation = part.terms?;

        // Another record with this key may have voted, so this one must not vote, even after a restart.
        if self.doubt.is_some() {
            return Err(Refusal::Fault);
        }
        // While an accepted override waits for its other founders, this node votes for no other configuration.
        if self.pending_override().is_some() {
            return Err(Refusal::NotTakingPart);
        }

        // Quorums under different settings need not overlap. An earlier accept therefore ties this node to the settings
        // that it had then, until that accept is void, for example because its cluster was abandoned.
        let has_accepted_under_other_terms = self
            .binding_accept()
            .is_some_and(|accepted| accepted.terms != *own_expectation);
        if own_expectation != expectation || has_accepted_under_other_terms {
            return Err(Refusal::OtherTerms);
        }
        // With `--founders`, only the named servers vote.
        if !own_expectation.counts(self.node_id()) {
            return Err(Refusal::NotTakingPart);
        }

        if self.promised.is_some_and(|promised| promised > ballot) {
            return Err(Refusal::Promised);
        }
        // A round far above the last promise could exhaust the round numbers.
        if !ballot.is_within_round_limit(self.promised) {
            return Err(Refusal::TooFar);
        }

        // There is no limit with `--founders`, because any two majorities of the named servers overlap.
        let Some(max) = part.server_limit else {
            return Ok(());
        };
        let both = electorate.union(part.electorate);
        if both.len() > max {
            return Err(Refusal::TooManyServers);
        }

        // The proposer must count this server and every server counted here. Otherwise its quorum may be too small
        // for them together with those that other acceptors count.
        if !electorate.ids.contains_key(&self.node_id()) || both.len() > electorate.len() {
            return Err(Refusal::NotCounted);
        }
        Ok(())
    }

    fn nack(&self, ballot: Ballot, refusal: Refusal, part: &Participation<'_>) -> Body {
        let is_about_number = matches!(refusal, Refusal::TooManyServers | Refusal::NotCounted);
        let electorate = is_about_number.then(|| part.electorate.clone());
        Body::Nack(Nack {
            ballot,
            promised: self.promised,
            refusal,
            counted: electorate,
        })
    }
}

/// Checks that a proposed configuration is valid for its ballot and, if it is new, lists this server correctly.
fn check_proposed_config(accept: &Accept, part: &Participation<'_>) -> Result<(), Refusal> {
    let initial_config: &InitialConfig = &accept.initial_config;
    // The id must match the content. An operator override is never chosen by Paxos, and a configuration cannot stem
    // from a later ballot.
    let genuine = initial_config.is_genuine(part.cluster_name)
        && initial_config.operator().is_none()
        && initial_config.ballot() <= accept.ballot
        && initial_config.matches_expectation(&accept.terms);
    if !genuine {
        return Err(Refusal::NotGenuine);
    }

    // A configuration carried over from an earlier ballot may already be chosen, and may list this server's old
    // addresses. Rejecting it would leave the other nodes with a configuration that they can neither complete nor drop.
    let is_new = initial_config.ballot() == accept.ballot;
    let listed = initial_config.founder(part.founder.id);
    if is_new && listed.is_some_and(|listed| listed != part.founder) {
        return Err(Refusal::NotMyEntry);
    }
    Ok(())
}

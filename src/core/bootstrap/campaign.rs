//! Holds the proposer's state for one Paxos ballot. It is not persisted, so a ballot never continues after a restart.

use std::collections::{BTreeMap, BTreeSet};

use super::{
    ballot::Ballot,
    certificate::{Acceptance, Certificate},
    counted::Counted,
    founding::{Founder, Founding},
    message::{Accept, AcceptedBefore, Body, Prepare, Promise},
    terms::Terms,
};
use crate::{
    node::{ClusterName, NodeId},
    signing::Signed,
};

/// The valid promises received, keyed by acceptor.
pub(super) type Promises = BTreeMap<NodeId, Promise>;

/// The state of a ballot that this node is running.
///
/// A *strict* ballot needs every proposed founder in both phases, so two chosen configurations can never share a
/// member, however many servers exist. A *relaxed* ballot needs only a quorum, which is safe as long as any two quorums
/// overlap.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(super) struct Campaign {
    ballot: Ballot,
    /// The possible participants, as counted by this node and by the acceptors that responded.
    counted: Counted,
    is_relaxed: bool,
    phase: BallotPhase,
}

/// The phase of a ballot.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash)]
enum BallotPhase {
    /// Phase 1: collecting promises.
    Preparing(Promises),
    /// Phase 2: collecting accepts for a configuration, which can no longer change in this ballot.
    Accepting { founding: Founding, accepted: BTreeMap<NodeId, Signed<Acceptance>> },
}

impl Campaign {
    pub(super) fn new(ballot: Ballot, counted: Counted) -> Self {
        Self { ballot, counted, is_relaxed: false, phase: BallotPhase::Preparing(Promises::new()) }
    }

    /// Adds servers to the ballot's participant set, which later requests carry, and returns the merged set.
    pub(super) fn count(&mut self, counted: &Counted) -> &Counted {
        self.counted.add(counted);
        &self.counted
    }

    pub(super) fn ballot(&self) -> Ballot {
        self.ballot
    }

    /// Returns true if any quorum may complete the ballot, without every founder.
    pub(super) fn is_relaxed(&self) -> bool {
        self.is_relaxed
    }

    /// Lets any quorum complete the ballot from now on.
    pub(super) fn relax(&mut self) {
        self.is_relaxed = true;
    }

    /// Builds the phase 1 request.
    pub(super) fn prepare(&self, terms: &Terms) -> Prepare {
        Prepare { ballot: self.ballot, terms: terms.clone(), counted: self.counted.clone() }
    }

    /// Builds the phase 2 request, or returns `None` during phase 1.
    pub(super) fn accept(&self, terms: &Terms) -> Option<Accept> {
        match &self.phase {
            BallotPhase::Preparing(_) => None,
            BallotPhase::Accepting { founding, .. } => {
                let (terms, founding, counted) = (terms.clone(), founding.clone(), self.counted.clone());
                Some(Accept { ballot: self.ballot, terms, founding, counted })
            }
        }
    }

    /// Builds the request for the current phase.
    pub(super) fn question(&self, terms: &Terms) -> Body {
        match self.accept(terms) {
            Some(accept) => Body::Accept(Box::new(accept)),
            None => Body::Prepare(self.prepare(terms)),
        }
    }

    /// Records a valid promise for this ballot. Promises that arrive after phase 1 are ignored.
    pub(super) fn add_promise(&mut self, from: NodeId, promise: Promise, terms: &Terms) {
        if let BallotPhase::Preparing(promises) = &mut self.phase
            && promise.ballot == self.ballot
            && promise.founder.id == from
            && is_counted(terms, &self.counted, from)
        {
            promises.insert(from, promise);
        }
    }

    /// Records a signed acceptance if it matches this ballot and its configuration.
    pub(super) fn add_accepted(
        &mut self,
        acceptance: Signed<Acceptance>,
        cluster_name: &ClusterName,
        terms: &Terms,
    ) {
        let from = acceptance.signer();
        if let BallotPhase::Accepting { accepted, founding } = &mut self.phase
            && acceptance.cluster() == cluster_name
            && acceptance.ballot == self.ballot
            && acceptance.terms == *terms
            && acceptance.digest == founding.digest(cluster_name)
            && is_counted(terms, &self.counted, from)
        {
            accepted.insert(from, acceptance);
        }
    }

    /// Returns true if the server `id` has promised (in phase 1) or accepted (in phase 2).
    pub(super) fn has_answered(&self, id: NodeId) -> bool {
        match &self.phase {
            BallotPhase::Preparing(promises) => promises.contains_key(&id),
            BallotPhase::Accepting { accepted, .. } => accepted.contains_key(&id),
        }
    }

    /// Returns the servers whose response to the current phase is outstanding: the eligible ones among `alive`, and all
    /// required founders, alive or not.
    pub(super) fn unanswered(&self, terms: &Terms, alive: impl Iterator<Item = NodeId>) -> BTreeSet<NodeId> {
        let asked = |id: &NodeId| {
            terms.counts(*id) && (matches!(self.phase, BallotPhase::Preparing(_)) || self.asks_to_accept(*id))
        };
        let founders = self.missing_founders(terms);
        let targets = alive.filter(asked).chain(founders);
        targets.filter(|id| *id != self.ballot.node && !self.has_answered(*id)).collect()
    }

    /// Returns the founders that have not responded and that a strict ballot needs. Empty until a quorum has promised,
    /// because relaxing the ballot would not help before then.
    pub(super) fn missing_founders(&self, terms: &Terms) -> BTreeSet<NodeId> {
        let needed: BTreeSet<NodeId> = match &self.phase {
            BallotPhase::Preparing(_) if !self.can_propose(terms) => BTreeSet::new(),
            BallotPhase::Preparing(promises) => match (latest(promises), terms) {
                (Some(accepted), _) => accepted.founding.ids().collect(),
                (None, Terms::Named(named)) => named.ids().clone(),
                (None, Terms::Count(_)) => BTreeSet::new(),
            },
            BallotPhase::Accepting { founding, .. } => founding.ids().collect(),
        };
        needed.into_iter().filter(|id| !self.has_answered(*id)).collect()
    }

    /// Returns true if the ballot is in phase 1 and a quorum has promised.
    pub(super) fn can_propose(&self, terms: &Terms) -> bool {
        matches!(&self.phase, BallotPhase::Preparing(promises) if promises.len() >= terms.quorum())
    }

    /// Selects the configuration and enters phase 2 if there are enough promises. Returns true if it did.
    ///
    /// As Paxos requires, it proposes the accepted configuration with the highest ballot among **all** promises
    /// received. Only if there is none does `choose` compose a new one from the servers that promised.
    pub(super) fn propose(
        &mut self,
        cluster_name: &ClusterName,
        terms: &Terms,
        choose: impl FnOnce(&Promises) -> Option<Vec<Founder>>,
    ) -> bool {
        let BallotPhase::Preparing(promises) = &self.phase else {
            return false;
        };
        if !self.can_propose(terms) {
            return false;
        }
        let founding = match latest(promises) {
            Some(accepted) => Some(accepted.founding.clone()),
            None => choose(promises).map(|founders| Founding::new(cluster_name, self.ballot, founders, None)),
        };
        let Some(founding) = founding else { return false };
        let all_promised = founding.ids().all(|id| promises.contains_key(&id));
        if !(self.is_relaxed || all_promised) || !founding.fits(terms) {
            return false;
        }
        self.phase = BallotPhase::Accepting { founding, accepted: BTreeMap::new() };
        true
    }

    /// Returns true if the server `id` should be sent an `Accept`. A strict ballot asks only the founders.
    pub(super) fn asks_to_accept(&self, id: NodeId) -> bool {
        match &self.phase {
            BallotPhase::Preparing(_) => false,
            BallotPhase::Accepting { founding, .. } => self.is_relaxed || founding.founder(id).is_some(),
        }
    }

    /// Returns the certificate for the configuration once enough servers have accepted it.
    pub(super) fn chosen(&self, terms: &Terms) -> Option<Certificate> {
        let BallotPhase::Accepting { founding, accepted } = &self.phase else {
            return None;
        };
        let all = founding.ids().all(|id| accepted.contains_key(&id));
        let quorum = self.is_relaxed && accepted.len() >= terms.quorum();
        let is_chosen = all || quorum;
        let proof = is_chosen.then(|| Certificate::new(founding.clone(), accepted.values().cloned()))?;
        proof
            .inspect_err(|error| {
                tracing::error!(%error, "the chosen initial configuration has no valid \
            certificate")
            })
            .ok()
    }
}

/// Test-only access for the model checker, which tests whether a set of accepts is sufficient and injects rule
/// violations.
#[cfg(test)]
impl Campaign {
    pub(super) fn accepting(
        ballot: Ballot,
        is_relaxed: bool,
        founding: Founding,
        accepted: BTreeMap<NodeId, Signed<Acceptance>>,
    ) -> Self {
        let counted = Counted::default();
        Self { ballot, counted, is_relaxed, phase: BallotPhase::Accepting { founding, accepted } }
    }

    pub(super) fn promises_mut(&mut self) -> Option<&mut Promises> {
        match &mut self.phase {
            BallotPhase::Preparing(promises) => Some(promises),
            BallotPhase::Accepting { .. } => None,
        }
    }

    pub(super) fn is_preparing(&self) -> bool {
        matches!(self.phase, BallotPhase::Preparing(_))
    }

    pub(super) fn make_strict(&mut self) {
        self.is_relaxed = false;
    }
}

/// Returns true if a vote from `from` is valid: it is named in `--founders` or, with `--bootstrap-expect`, is a counted
/// participant.
fn is_counted(terms: &Terms, counted: &Counted, from: NodeId) -> bool {
    terms.counts(from) && (terms.most_servers().is_none() || counted.ids.contains_key(&from))
}

/// Returns the previously accepted configuration with the highest ballot among the promises.
fn latest(promises: &Promises) -> Option<&AcceptedBefore> {
    promises.values().filter_map(|promise| promise.accepted.as_ref()).max_by_key(|accepted| accepted.ballot)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::bootstrap::fixture::{acceptance, counted, founder, id, name};

    fn named() -> Terms {
        Terms::Named((0..3).map(id).collect::<BTreeSet<_>>().try_into().unwrap())
    }

    #[test]
    fn a_founding_needs_all_its_founders_or_where_that_is_relaxed_a_quorum() {
        let ballot = Ballot { round: 1, node: id(0) };
        let founding = Founding::new(&name(), ballot, (0..3).map(founder).collect(), None);
        let accepted = |server| (id(server), acceptance(server, ballot, &named(), &founding));
        for (is_relaxed, servers, is_chosen) in
            [(false, 2, false), (false, 3, true), (true, 1, false), (true, 2, true)]
        {
            let accepted = (0..servers).map(accepted).collect();
            let campaign = Campaign::accepting(ballot, is_relaxed, founding.clone(), accepted);
            assert_eq!(campaign.chosen(&named()).is_some(), is_chosen, "relaxed: {is_relaxed}, {servers}");
        }
    }

    #[test]
    fn a_named_founder_is_missed_once_a_quorum_has_promised() {
        let ballot = Ballot { round: 1, node: id(0) };
        let mut campaign = Campaign::new(ballot, counted(3));
        for (server, missing) in [(0, BTreeSet::new()), (1, [id(2)].into())] {
            let promise = Promise { ballot, accepted: None, founder: founder(server), zone: None };
            campaign.add_promise(id(server), promise, &named());
            assert_eq!(campaign.missing_founders(&named()), missing);
            assert_eq!(campaign.can_propose(&named()), server == 1);
        }
        assert!(!campaign.is_relaxed());
        campaign.relax();
        assert!(campaign.is_relaxed());
    }
}

//! Holds the proposer's state for one Paxos ballot. It is not persisted, so a ballot never continues after a restart.
//!
//! With `--bootstrap-expect N`, a ballot that counts `K > 2N - 1` servers needs `K - N + 1` of them. It needs all K to
//! adopt a configuration that was already accepted: with the smaller quorum alone, the model checker finds a second
//! cluster after a partition.

use std::collections::{BTreeMap, BTreeSet};

use super::{
    ballot::Ballot,
    certificate::{Acceptance, Certificate},
    electorate::Electorate,
};
use crate::{
    bootstrap::{
        cluster::{
            founder_expectation::FounderExpectation,
            initial_config::{Founder, InitialConfig},
        },
        message::{Accept, AcceptedBefore, Body, Prepare, Promise},
    },
    node::{ClusterName, NodeId},
    signing::Signed,
};

/// The valid promises received, keyed by acceptor.
pub(crate) type Promises = BTreeMap<NodeId, Promise>;

/// The state of a ballot that this node is running.
///
/// A *strict* ballot needs every proposed initial member in both phases, so two chosen configurations can never share a
/// member, however many servers exist. A *relaxed* ballot needs only a quorum, which is safe as long as any two quorums
/// overlap.
///
/// A *large* ballot counts more than 2N - 1 servers, among which two quorums of N need not overlap. In both phases it
/// also needs all but N - 1 of the counted servers.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(crate) struct PaxosRound {
    ballot: Ballot,
    /// The possible participants, as counted by this node and by the acceptors that responded.
    electorate: Electorate,
    /// The number of promises, and of accepts, that a large ballot needs; `None` if the ballot is not large.
    large_quorum: Option<usize>,
    is_relaxed: bool,
    phase: BallotPhase,
}

/// The phase of a ballot.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash)]
enum BallotPhase {
    /// Phase 1: collecting promises.
    Preparing(Promises),
    /// Phase 2: collecting accepts for a configuration, which can no longer change in this ballot.
    Accepting {
        initial_config: InitialConfig,
        accepted: BTreeMap<NodeId, Signed<Acceptance>>,
    },
}

impl PaxosRound {
    pub(crate) fn new(ballot: Ballot, counted: Electorate) -> Self {
        Self {
            ballot,
            electorate: counted,
            large_quorum: None,
            is_relaxed: false,
            phase: BallotPhase::Preparing(Promises::new()),
        }
    }

    /// Adds servers to the set of possible participants in this ballot, and returns the merged set. Later requests
    /// include the set, so that acceptors can check that it is within the server limit and has every server that they
    /// count.
    pub(crate) fn extend_electorate(&mut self, electorate: &Electorate) -> &Electorate {
        self.electorate.merge(electorate);
        &self.electorate
    }

    /// Returns the servers that the ballot counts.
    pub(crate) fn electorate(&self) -> &Electorate {
        &self.electorate
    }

    /// Sets the quorum for the number of servers that the ballot now counts. Returns false if the ballot must end,
    /// because its configuration was selected from the promises of a smaller quorum.
    #[must_use]
    pub(crate) fn set_large_quorum(&mut self, quorum: Option<usize>) -> bool {
        let has_grown = quorum.is_some_and(|new| self.large_quorum.is_none_or(|old| new > old));
        self.large_quorum = quorum;
        !has_grown || matches!(self.phase, BallotPhase::Preparing(_))
    }

    /// Returns the number of promises received, if this is a large ballot that needs more.
    pub(crate) fn insufficient_promises(&self, expectation: &FounderExpectation) -> Option<usize> {
        let BallotPhase::Preparing(promises) = &self.phase else {
            return None;
        };
        let needs_more = self.large_quorum.is_some() && !self.can_propose(expectation);
        needs_more.then_some(promises.len())
    }

    pub(crate) fn ballot(&self) -> Ballot {
        self.ballot
    }

    /// Returns true if any quorum may complete the ballot, without every initial cluster member.
    pub(crate) fn is_relaxed(&self) -> bool {
        self.is_relaxed
    }

    /// Lets any quorum complete the ballot from now on, instead of requiring every proposed initial cluster member.
    pub(crate) fn relax(&mut self) {
        self.is_relaxed = true;
    }

    /// Builds the phase 1 request.
    pub(crate) fn prepare(&self, expectation: &FounderExpectation) -> Prepare {
        Prepare {
            ballot: self.ballot,
            terms: expectation.clone(),
            counted: self.electorate.clone(),
        }
    }

    /// Builds the phase 2 request, or returns `None` during phase 1.
    pub(crate) fn accept(&self, expectation: &FounderExpectation) -> Option<Accept> {
        let BallotPhase::Accepting { initial_config, .. } = &self.phase else {
            return None;
        };
        Some(Accept {
            ballot: self.ballot,
            terms: expectation.clone(),
            initial_config: initial_config.clone(),
            counted: self.electorate.clone(),
        })
    }

    /// Builds the request for the current phase.
    pub(crate) fn current_request(&self, expectation: &FounderExpectation) -> Body {
        match self.accept(expectation) {
            Some(accept) => Body::Accept(Box::new(accept)),
            None => Body::Prepare(self.prepare(expectation)),
        }
    }

    /// Records a valid promise for this ballot. Promises that arrive after phase 1 are ignored.
    pub(crate) fn add_promise(
        &mut self,
        from: NodeId,
        promise: Promise,
        expectation: &FounderExpectation,
    ) {
        if let BallotPhase::Preparing(promises) = &mut self.phase
            && promise.ballot == self.ballot
            && promise.founder.id == from
            && is_eligible_acceptor(expectation, &self.electorate, from)
        {
            promises.insert(from, promise);
        }
    }

    /// Records a signed acceptance if it matches this ballot and its configuration.
    pub(crate) fn add_accepted(
        &mut self,
        acceptance: Signed<Acceptance>,
        cluster_name: &ClusterName,
        expectation: &FounderExpectation,
    ) {
        let from = acceptance.signer();
        if let BallotPhase::Accepting {
            accepted,
            initial_config,
        } = &mut self.phase
            && acceptance.cluster() == cluster_name
            && acceptance.ballot == self.ballot
            && acceptance.terms == *expectation
            && acceptance.digest == initial_config.digest(cluster_name)
            && is_eligible_acceptor(expectation, &self.electorate, from)
        {
            accepted.insert(from, acceptance);
        }
    }

    /// Returns true if the server `id` has promised (in phase 1) or accepted (in phase 2).
    pub(crate) fn has_responded(&self, id: NodeId) -> bool {
        match &self.phase {
            BallotPhase::Preparing(promises) => promises.contains_key(&id),
            BallotPhase::Accepting { accepted, .. } => accepted.contains_key(&id),
        }
    }

    /// Returns the servers whose response to the current phase is outstanding: the eligible ones among `alive` that
    /// this phase asks, and all required initial cluster members, alive or not. The proposer is left out, because it
    /// votes without a message.
    pub(crate) fn pending_acceptors(
        &self,
        expectation: &FounderExpectation,
        alive: impl Iterator<Item = NodeId>,
    ) -> BTreeSet<NodeId> {
        let is_preparing = matches!(self.phase, BallotPhase::Preparing(_));
        let mut pending = self.missing_founders(expectation);
        for id in alive {
            let is_asked = is_preparing || self.should_send_accept(id);
            if is_asked && expectation.counts(id) && !self.has_responded(id) {
                pending.insert(id);
            }
        }

        let proposer = self.ballot.node;
        pending.remove(&proposer);
        pending
    }

    /// Returns the proposed initial cluster members that have not responded in the current Paxos phase. A ballot waits
    /// for all of them until a timeout, after which any quorum is enough.
    ///
    /// The result is empty until a quorum has promised, because until then the ballot could not proceed even without
    /// them.
    pub(crate) fn missing_founders(&self, expectation: &FounderExpectation) -> BTreeSet<NodeId> {
        let needed: BTreeSet<NodeId> = match &self.phase {
            BallotPhase::Preparing(_) if !self.can_propose(expectation) => BTreeSet::new(),
            // In phase 1, the initial members are those of an earlier accepted configuration, or else those that
            // `--founders` names. With only a count, they will be picked from the servers that promised, so none is
            // missing.
            BallotPhase::Preparing(promises) => match (highest_accepted(promises), expectation) {
                (Some(accepted), _) => accepted.initial_config.ids().collect(),
                (None, FounderExpectation::Named(named)) => named.ids().clone(),
                (None, FounderExpectation::Count(_)) => BTreeSet::new(),
            },
            BallotPhase::Accepting { initial_config, .. } => initial_config.ids().collect(),
        };
        needed
            .into_iter()
            .filter(|id| !self.has_responded(*id))
            .collect()
    }

    /// Returns true if the ballot is in phase 1 and a quorum has promised.
    ///
    /// A large ballot adopts an accepted configuration only if every counted server has promised. Groups that did not
    /// know of each other may have accepted different configurations, so the one with the highest ballot need not be
    /// the chosen one. A promise from every server proves that no proposer has concluded, or still can.
    pub(crate) fn can_propose(&self, expectation: &FounderExpectation) -> bool {
        let BallotPhase::Preparing(promises) = &self.phase else {
            return false;
        };
        let needed = match self.large_quorum {
            None => expectation.quorum(),
            Some(_) if highest_accepted(promises).is_some() => self.electorate.len(),
            Some(quorum) => quorum,
        };
        promises.len() >= needed
    }

    /// Selects the configuration and enters phase 2 if there are enough promises. Returns true if it did.
    ///
    /// As Paxos requires, it proposes the accepted configuration with the highest ballot among **all** promises
    /// received. Only if there is none does `choose` compose a new one from the servers that promised.
    pub(crate) fn propose(
        &mut self,
        cluster_name: &ClusterName,
        expectation: &FounderExpectation,
        choose: impl FnOnce(&Promises) -> Option<Vec<Founder>>,
    ) -> bool {
        let BallotPhase::Preparing(promises) = &self.phase else {
            return false;
        };
        if !self.can_propose(expectation) {
            return false;
        }

        let initial_config = if let Some(accepted) = highest_accepted(promises) {
            accepted.initial_config.clone()
        } else if let Some(founders) = choose(promises) {
            InitialConfig::new(cluster_name, self.ballot, founders, None)
        } else {
            return false;
        };

        // A strict ballot needs the promise of every proposed initial member. In any ballot, those members must fit the
        // current settings.
        let have_all_founders_promised = initial_config.ids().all(|id| promises.contains_key(&id));
        let has_enough_promises = self.is_relaxed || have_all_founders_promised;
        if !has_enough_promises || !initial_config.matches_expectation(expectation) {
            return false;
        }

        self.phase = BallotPhase::Accepting {
            initial_config,
            accepted: BTreeMap::new(),
        };
        true
    }

    /// Returns true if the server `id` should be sent an `Accept`. A strict ballot asks only the initial cluster
    /// members, unless it is large.
    pub(crate) fn should_send_accept(&self, id: NodeId) -> bool {
        match &self.phase {
            BallotPhase::Preparing(_) => false,
            BallotPhase::Accepting { initial_config, .. } => {
                self.is_relaxed
                    || self.large_quorum.is_some()
                    || initial_config.founder(id).is_some()
            }
        }
    }

    /// Returns the certificate for the configuration once enough servers have accepted it.
    ///
    /// A strict ballot needs all initial members, and a relaxed one a quorum. A large ballot needs its large quorum as
    /// well.
    pub(crate) fn chosen(&self, expectation: &FounderExpectation) -> Option<Certificate> {
        let BallotPhase::Accepting {
            initial_config,
            accepted,
        } = &self.phase
        else {
            return None;
        };

        let have_all_founders_accepted = initial_config.ids().all(|id| accepted.contains_key(&id));
        let has_relaxed_quorum = self.is_relaxed && accepted.len() >= expectation.quorum();
        if !have_all_founders_accepted && !has_relaxed_quorum {
            return None;
        }
        if self
            .large_quorum
            .is_some_and(|needed| accepted.len() < needed)
        {
            return None;
        }

        let mut acceptances: Vec<_> = accepted.values().cloned().collect();
        if self.large_quorum.is_some() {
            // Every agent stores, forwards and verifies the certificate, so it is cut to an ordinary quorum, which is
            // enough to make it valid. The founders' acceptances sort first, and so are kept.
            acceptances
                .sort_by_key(|acceptance| initial_config.founder(acceptance.signer()).is_none());
            acceptances.truncate(expectation.quorum());
        }

        match Certificate::new(initial_config.clone(), acceptances) {
            Ok(certificate) => Some(certificate),
            Err(error) => {
                tracing::error!(
                    %error,
                    "the chosen initial cluster members were agreed, but the signed votes for \
                     them are not valid"
                );
                None
            }
        }
    }
}

/// Test-only access for the model checker, which tests whether a set of accepts is sufficient and injects rule
/// violations.
#[cfg(test)]
impl PaxosRound {
    pub(crate) fn accepting(
        ballot: Ballot,
        is_relaxed: bool,
        initial_config: InitialConfig,
        accepted: BTreeMap<NodeId, Signed<Acceptance>>,
    ) -> Self {
        let counted = Electorate::default();
        Self {
            ballot,
            electorate: counted,
            large_quorum: None,
            is_relaxed,
            phase: BallotPhase::Accepting {
                initial_config,
                accepted,
            },
        }
    }

    pub(crate) fn promises_mut(&mut self) -> Option<&mut Promises> {
        match &mut self.phase {
            BallotPhase::Preparing(promises) => Some(promises),
            BallotPhase::Accepting { .. } => None,
        }
    }

    pub(crate) fn is_preparing(&self) -> bool {
        matches!(self.phase, BallotPhase::Preparing(_))
    }

    pub(crate) fn make_strict(&mut self) {
        self.is_relaxed = false;
    }
}

/// Returns true if a vote from `from` is valid: it is named in `--founders` or, with `--bootstrap-expect`, is a counted
/// participant.
fn is_eligible_acceptor(
    expectation: &FounderExpectation,
    electorate: &Electorate,
    from: NodeId,
) -> bool {
    expectation.counts(from)
        && (expectation.most_servers().is_none() || electorate.ids.contains_key(&from))
}

/// Returns the previously accepted configuration with the highest ballot among the promises.
fn highest_accepted(promises: &Promises) -> Option<&AcceptedBefore> {
    promises
        .values()
        .filter_map(|promise| promise.accepted.as_ref())
        .max_by_key(|accepted| accepted.ballot)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::bootstrap::fixture::{acceptance, electorate_of, founder, id, name};

    fn three_named_founders() -> FounderExpectation {
        FounderExpectation::Named((0..3).map(id).collect::<BTreeSet<_>>().try_into().unwrap())
    }

    #[test]
    fn strict_ballot_needs_all_founders_and_relaxed_ballot_needs_quorum() {
        let ballot = Ballot {
            round: 1,
            node: id(0),
        };
        let initial_config =
            InitialConfig::new(&name(), ballot, (0..3).map(founder).collect(), None);
        let accepted = |server| {
            (
                id(server),
                acceptance(server, ballot, &three_named_founders(), &initial_config),
            )
        };

        for (is_relaxed, acceptors, is_chosen) in [
            (false, 2, false),
            (false, 3, true),
            (true, 1, false),
            (true, 2, true),
        ] {
            let accepted = (0..acceptors).map(accepted).collect();
            let round = PaxosRound::accepting(ballot, is_relaxed, initial_config.clone(), accepted);

            assert_eq!(
                round.chosen(&three_named_founders()).is_some(),
                is_chosen,
                "relaxed: {is_relaxed}, {acceptors}"
            );
        }
    }

    #[test]
    fn named_founder_is_reported_missing_only_after_quorum_promises() {
        let ballot = Ballot {
            round: 1,
            node: id(0),
        };
        let mut round = PaxosRound::new(ballot, electorate_of(3));

        let founders = three_named_founders();
        let [first, second, silent] = [0, 1, 2];
        let promise_of = |server: usize| Promise {
            ballot,
            accepted: None,
            founder: founder(server),
            zone: None,
        };

        round.add_promise(id(first), promise_of(first), &founders);
        assert!(!round.can_propose(&founders));
        assert_eq!(round.missing_founders(&founders), BTreeSet::new());

        round.add_promise(id(second), promise_of(second), &founders);
        assert!(round.can_propose(&founders), "two of three are a quorum");
        assert_eq!(
            round.missing_founders(&founders),
            BTreeSet::from([id(silent)])
        );

        // The ballot still requires the missing founder, until it is explicitly relaxed to any quorum.
        assert!(!round.is_relaxed());
        round.relax();
        assert!(round.is_relaxed());
    }
}

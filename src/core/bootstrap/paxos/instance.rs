//! Combines the Paxos acceptor, proposer and learner over one record, without any timers. The model checker explores
//! this code; the surrounding modules only decide *when* to send requests.
//!
//! A change to the record takes effect here immediately, but is visible to peers only once it is saved: the caller
//! holds back every message until then (see [`crate::bootstrap::storage::outbox`]).

use std::{collections::BTreeSet, net::SocketAddr};

use super::{
    acceptor::Participation,
    ballot::Ballot,
    certificate::Certificate,
    electorate::Electorate,
    proposer_ballot_state::{PaxosRound, Promises},
};
use crate::{
    bootstrap::{
        cluster::{Cluster, founder_expectation::FounderExpectation, initial_config::Founder},
        legacy::report_fields::MigrationOrigin,
        message::{Body, Nack, Refusal, ReplicatedStateResponse},
        operator::{
            self, LocalServerDataState,
            author::Author,
            directive::{Directive, DirectiveAction},
            override_proposal::{self, OverrideProposal},
            override_reply::OverrideReply,
        },
        replicated::{
            reported_endpoints::ReportedEndpoints,
            signed_server_report::Report,
            state::{DirectiveScope, ReplicatedState},
        },
        storage::{
            distrust_reasons::UntrustedRecord, record::BootstrapRecord, start_history::StartHistory,
        },
    },
    cluster_id::ClusterId,
    node::{ClusterName, NodeId},
    signing::Signed,
};

/// One node's Paxos state: its persistent votes and cluster data, and the ballot that it is running, if any.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(crate) struct PaxosInstance {
    record: BootstrapRecord,
    round: Option<PaxosRound>,
    /// Set if this node's last ballot was abandoned because it counted more servers than the server limit allows. Holds
    /// those servers.
    oversized_electorate: Option<Electorate>,
}

impl PaxosInstance {
    /// Creates the Paxos state from a record, which is all that survives a restart.
    pub(crate) fn new(record: BootstrapRecord) -> Self {
        Self {
            record,
            round: None,
            oversized_electorate: None,
        }
    }

    /// Returns this node's id.
    pub(crate) fn me(&self) -> NodeId {
        self.record.node_id()
    }

    /// Returns this node's persistent bootstrap state, including unsaved changes.
    pub(crate) fn record(&self) -> &BootstrapRecord {
        &self.record
    }

    /// Returns the ballot that this node is running, if any.
    pub(crate) fn round(&self) -> Option<&PaxosRound> {
        self.round.as_ref()
    }

    /// Returns the replicated state, including unsaved changes.
    pub(crate) fn replicated_state(&self) -> &ReplicatedState {
        &self.record.replicated_state
    }

    /// Returns the servers that could have voted in this node's last ballot, if it was abandoned because they exceeded
    /// the server limit.
    pub(crate) fn oversized_electorate(&self) -> Option<&Electorate> {
        self.oversized_electorate.as_ref()
    }

    /// Allows a new ballot after one was abandoned because too many servers could vote.
    ///
    /// `seeds` holds every address that this node has ever seen as unanswered. Those that it no longer counts are
    /// removed from the abandoned ballot's servers, as are the members that it knows and does not count. What only other
    /// nodes reported stays. The servers that this node counts now are added, and the block is lifted if the total is within
    /// the limit.
    pub(crate) fn recheck_server_limit(
        &mut self,
        seeds: &BTreeSet<SocketAddr>,
        is_member: impl Fn(NodeId) -> bool,
        part: &Participation<'_>,
    ) {
        let Some(oversized) = &mut self.oversized_electorate else {
            return;
        };

        oversized
            .silent
            .retain(|addr| !seeds.contains(addr) || part.electorate.silent.contains(addr));
        oversized.ids.retain(|id, _| !is_member(*id));
        oversized.merge(part.electorate);

        if part.server_limit.is_some_and(|max| oversized.len() <= max) {
            self.oversized_electorate = None;
        }
    }

    /// Handles a Paxos message or a state request, and returns the response if one is needed.
    pub(crate) fn receive(
        &mut self,
        from: NodeId,
        body: &Body,
        part: &Participation<'_>,
    ) -> Option<Body> {
        let answer = match body {
            Body::Prepare(prepare) if prepare.ballot.node == from => {
                Some(self.record.handle_prepare(prepare, part))
            }
            Body::Accept(accept) if accept.ballot.node == from => {
                Some(self.record.handle_accept(accept, part))
            }
            // Only the owner of a ballot may ask for votes in it.
            Body::Prepare(_) | Body::Accept(_) => None,
            Body::Promise(promise) => {
                self.record_vote(part, |round, expectation| {
                    round.add_promise(from, (**promise).clone(), expectation)
                });
                None
            }
            // An acceptance is signed, so it does not matter which node delivered it.
            Body::Accepted(acceptance) => {
                self.record_vote(part, |round, expectation| {
                    round.add_accepted((**acceptance).clone(), part.cluster_name, expectation);
                });
                None
            }
            Body::Nack(nack) => {
                self.handle_nack(nack, part);
                None
            }
            // [`Self::learn`] handles replicated state, and the no-data check is not part of Paxos.
            Body::Known(_)
            | Body::Answer(_)
            | Body::Look(_)
            | Body::Empty(_)
            | Body::NotEmpty(_) => None,
            Body::Ask(number) => Some(Body::Answer(Box::new(ReplicatedStateResponse {
                number: *number,
                replicated_state: self.replicated_state().clone(),
            }))),
        };

        self.drop_round_if_preempted();
        answer
    }

    /// Brings the running ballot's participants up to date, then lets `add` record a promise or an acceptance in it.
    /// The vote is dropped if no ballot is running, or if this node currently refuses all ballots.
    fn record_vote(
        &mut self,
        part: &Participation<'_>,
        add: impl FnOnce(&mut PaxosRound, &FounderExpectation),
    ) {
        self.extend_electorate_from_local(part);
        if let Some(round) = &mut self.round
            && let Ok(expectation) = part.terms
        {
            add(round, expectation);
        }
    }

    /// Handles a refusal of this node's ballot. The ballot ends if the acceptor has promised a higher one.
    ///
    /// If the refusal lists the servers known to the acceptor, they are added to this ballot's possible participants.
    /// If they now exceed the server limit, or need a larger quorum than the one that selected the configuration, the
    /// ballot is abandoned. Otherwise the request is retried with the larger set.
    fn handle_nack(&mut self, nack: &Nack, part: &Participation<'_>) {
        let is_current_ballot = self
            .round()
            .is_some_and(|round| round.ballot() == nack.ballot);
        if !is_current_ballot {
            return;
        }

        let has_promised_higher = nack.promised.is_some_and(|promised| promised > nack.ballot);
        if nack.refusal == Refusal::Promised && has_promised_higher {
            self.round = None;
        } else if let Some(electorate) = &nack.counted {
            self.extend_electorate(electorate, part);
        }
    }

    /// Adds the servers that this node has discovered since the ballot began to its participant set.
    fn extend_electorate_from_local(&mut self, part: &Participation<'_>) {
        self.extend_electorate(part.electorate, part);
    }

    /// Adds servers to the current ballot's participants and adapts its quorum. Ends the ballot if they exceed the server
    /// limit, or if its configuration was selected by a quorum that is now too small.
    fn extend_electorate(&mut self, electorate: &Electorate, part: &Participation<'_>) {
        let Some(round) = &mut self.round else { return };

        let all = round.extend_electorate(electorate);
        if part.server_limit.is_some_and(|max| all.len() > max) {
            self.oversized_electorate = Some(all.clone());
            self.round = None;
            return;
        }

        let Ok(expectation) = part.terms else { return };
        // With `--bootstrap-expect N`, two quorums of N need not overlap among more than 2N - 1 servers. Such a large
        // ballot needs all but N - 1 of them. `None` means that the ordinary quorum applies.
        let quorum = if part.server_limit.is_some() {
            expectation.large_quorum(all.len())
        } else {
            None
        };
        let may_continue = round.set_large_quorum(quorum);
        if !may_continue {
            self.round = None;
        }
    }

    /// Returns true if a peer's state has entries that this node lacks, including a newer version of the status that
    /// this node gossips about its own server.
    pub(crate) fn would_learn(
        &self,
        theirs: &ReplicatedState,
        name: &ClusterName,
        scope: DirectiveScope,
    ) -> bool {
        let me = self.me();
        let has_lost_report = theirs
            .reports
            .get(&me)
            .is_some_and(|report| self.record.is_behind_own_report(report));
        let has_missing_certificate = self.record.missing_certificate(theirs, name).is_some();

        has_lost_report
            || has_missing_certificate
            || self.replicated_state().would_merge(theirs, name, me, scope)
    }

    /// Merges a peer's replicated state, and returns true if it contained anything new. This may also republish this
    /// node's own report, and ends its ballot if a cluster is now known.
    pub(crate) fn learn(
        &mut self,
        theirs: &ReplicatedState,
        name: &ClusterName,
        scope: DirectiveScope,
    ) -> bool {
        let me = self.me();
        let mut has_changed = self.record.replicated_state.merge(theirs, name, me, scope);

        // The configuration that this node voted for is stored even if the merge had no room for it.
        if let Some(certificate) = self.record.missing_certificate(theirs, name) {
            let certificates = &mut self.record.replicated_state.initial_configs;
            certificates.insert(certificate.id(), certificate.clone());
            has_changed = true;
        }

        // The peer has a report from this node that the record lacks, so the record was rolled back or copied.
        if let Some(remembered) = theirs.reports.get(&me)
            && remembered.is_within_limits()
            && self.record.is_behind_own_report(remembered)
        {
            self.restore_own_report(remembered, name);
            has_changed = true;
        }

        // If an operator has forgotten this node, it publishes its report under a new sequence number, which shows that
        // it is alive. The report must be gossiped even if it was kept local before.
        if self.replicated_state().is_forgotten(me) {
            let mut report = self.record.own_report().cloned().unwrap_or_default();
            report.number += 1;
            self.record
                .store_report(name, report, |origin| origin.is_local = false);
        }

        self.drop_round_if_preempted();
        has_changed
    }

    /// Publishes a report that supersedes `remembered`, a peer's copy of one that this node's record has lost. It keeps the
    /// accepted overrides and the data's progress from that copy.
    fn restore_own_report(&mut self, remembered: &Report, name: &ClusterName) {
        let mut report = self.record.own_report().cloned().unwrap_or_default();
        report.number = remembered.number + 1;

        // Accepting an override is irrevocable, so restore those acceptances.
        for (id, reply) in &remembered.consents {
            if *reply == OverrideReply::Accepted {
                report.consents.insert(*id, OverrideReply::Accepted);
            }
        }

        // The remembered progress is restored, unless a copy of this agent published it for another voter's server.
        // Restoring it also marks the local server as started in the start history, and records the progress there.
        if let Some(claim) = &remembered.holds
            && !self.record.is_claim_of_copy(claim)
        {
            report.holds = Some(self.record.restore_progress(claim));
        }

        self.record
            .store_report(name, report, |origin| origin.is_local = false);
    }

    /// Replaces the replicated state with one that differs only in its history.
    pub(crate) fn replace_replicated_state(&mut self, state: ReplicatedState) {
        self.record.replicated_state = state;
        self.drop_round_if_preempted();
    }

    /// Removes all stored `forget` orders for the node.
    pub(crate) fn remove_tombstones(&mut self, id: NodeId) {
        self.record.replicated_state.remove_tombstones(id);
    }

    /// Removes the certificates and the other nodes' reports. An accepted configuration was void only because of them.
    pub(crate) fn forget_clusters(&mut self) {
        let me = self.me();
        let state = &mut self.record.replicated_state;
        state.initial_configs.clear();
        state.reports.retain(|reporter, _| *reporter == me);
        self.record.accepted = None;
    }

    pub(crate) fn remove_certificate(&mut self, id: ClusterId) {
        self.record.replicated_state.initial_configs.remove(&id);
    }

    /// Applies `change` to the status that this node gossips about its local server.
    pub(crate) fn update_report(&mut self, change: impl FnOnce(&mut Report)) {
        self.record.update_report(change);
        self.drop_round_if_preempted();
    }

    /// Signs and stores the status that this node gossips about its server. If the node was upgraded from the old state
    /// format, `change` can edit the details about its old identity that the status carries.
    pub(crate) fn store_report(
        &mut self,
        report: Report,
        change: impl FnOnce(&mut MigrationOrigin),
    ) {
        if let Some(name) = self.record.cluster_name.clone() {
            self.record.store_report(&name, report, change);
        }
    }

    /// Adds `endpoints` to this node's report, and returns true if that has changed it. The report of a migrated node has
    /// other fields in their place.
    pub(crate) fn report_endpoints(&mut self, endpoints: &ReportedEndpoints) -> bool {
        let BootstrapRecord {
            key,
            replicated_state,
            ..
        } = &mut self.record;
        let Some(own) = replicated_state.reports.get_mut(&key.id()) else {
            return false;
        };
        if MigrationOrigin::of(own).is_some()
            || ReportedEndpoints::of(own).as_ref() == Some(endpoints)
        {
            return false;
        }

        let mut report = Report::clone(own);
        report.number += 1;
        *own = endpoints.sign(key, own.cluster(), report);
        true
    }

    /// Applies `change` to the saved record of whether the local server was told to bootstrap, or has started, in this
    /// cluster.
    pub(crate) fn update_start_history(
        &mut self,
        cluster_id: ClusterId,
        change: impl FnOnce(&mut StartHistory),
    ) {
        change(self.record.start_history_mut(cluster_id));
    }

    /// Persistently notes that this node has been listed as a voter of `cluster`, so that a later removal from the
    /// voters can be recognised. Does nothing for `None`.
    pub(crate) fn record_listed_as_voter(&mut self, cluster: Option<&Cluster>) {
        if let Some(cluster) = cluster {
            let history = self.record.start_history_mut(cluster.id);
            history.named = true;
            if cluster.established {
                history.newcomer = false;
            }
        }
    }

    /// Accepts or refuses each operator override (a hand-picked list of initial members) that names this node and that
    /// it has not accepted yet. The replies depend on the local `server`'s state, and are stored in the status that
    /// this node gossips. Returns true if any reply has changed.
    pub(crate) fn evaluate_overrides(&mut self, server: LocalServerDataState) -> bool {
        let proposals: Vec<OverrideProposal> =
            override_proposal::list_proposals(self.replicated_state()).collect();

        let mut has_changed = false;
        for proposal in proposals {
            // `missing` has an entry for this node only if it is an initial member that has not accepted yet.
            let Some(previous_reply) = proposal.missing.get(&self.me()) else {
                continue;
            };

            let reply = operator::reply_to_override(&self.record, &proposal.initial_config, server);
            if previous_reply.as_ref() != Some(&reply) {
                self.update_report(|own| {
                    own.consents.insert(proposal.initial_config.id(), reply);
                });
                has_changed = true;
            }
        }
        has_changed
    }

    /// Signs, logs and stores an operator's command, such as `forget`, issued at this node. The command causally
    /// follows all stored ones. Does nothing if the record has no cluster name yet.
    pub(crate) fn issue_directive(&mut self, action: DirectiveAction, by: Author) {
        let Some(directive) = self.sign_directive(action, by) else {
            return;
        };
        directive.log();

        self.record
            .replicated_state
            .directives
            .insert(directive.id(), directive);
        self.drop_round_if_preempted();
    }

    /// Returns the record as [`Self::issue_directive`] would leave it. Nothing is changed or logged.
    pub(in crate::bootstrap) fn preview_directive(
        &self,
        action: DirectiveAction,
        by: Author,
    ) -> BootstrapRecord {
        let mut record = self.record.clone();
        if let Some(directive) = self.sign_directive(action, by) {
            record
                .replicated_state
                .directives
                .insert(directive.id(), directive);
        }
        record
    }

    /// Signs a command that follows all stored ones. Returns `None` if the record has no cluster name yet.
    fn sign_directive(&self, action: DirectiveAction, by: Author) -> Option<Signed<Directive>> {
        let name = self.record.cluster_name.as_ref()?;
        let me = self.me();
        let directives = &self.record.replicated_state.directives;

        let last_own_number = directives
            .values()
            .filter(|directive| directive.node == me)
            .map(|directive| directive.number)
            .max();

        let directive = Directive {
            seen: action.overruled_among(directives),
            said: action,
            node: me,
            number: last_own_number.unwrap_or(0) + 1,
            by,
        };
        Some(Signed::new(&self.record.key, name, directive))
    }

    /// Ends this node's ballot if the node has promised a higher one, knows an active cluster or has accepted an
    /// override.
    fn drop_round_if_preempted(&mut self) {
        let Some(round) = &self.round else { return };

        let record = &self.record;
        let has_promised_higher = record
            .promised
            .is_some_and(|promised| promised > round.ballot());
        if has_promised_higher || record.knows_cluster() || record.pending_override().is_some() {
            self.round = None;
        }
    }

    /// Marks the persistent state as copied or rolled back, which stops this node from voting until it gets a new key.
    /// Has no effect if an active cluster's initial configuration is already known.
    pub(crate) fn distrust_record(&mut self, distrust: UntrustedRecord) {
        let is_founded = self
            .record
            .active_clusters()
            .clusters
            .values()
            .any(|evidence| evidence.initial_config.is_some());
        if !is_founded {
            let earlier = self.record.doubt.unwrap_or(distrust);
            let most_severe = earlier.max(distrust);
            self.record.doubt = Some(most_severe);
            self.round = None;
        }
    }

    /// Abandons the current ballot.
    pub(crate) fn abandon_round(&mut self) {
        self.round = None;
    }

    /// Starts a ballot with a round above both the last promise and `seen`. The node first records its own promise, so
    /// that it never runs the same ballot twice.
    ///
    /// `seen` is the highest round seen in messages. Returns `None`, and starts nothing, if this node refuses all
    /// ballots or its own acceptor does not promise this one.
    pub(crate) fn start_round(&mut self, seen: u64, part: &Participation<'_>) -> Option<Ballot> {
        let expectation = part.terms.ok()?;
        let promised = self.record.promised.map_or(0, |promised| promised.round);
        let round = promised.max(seen).checked_add(1)?;
        let ballot = Ballot {
            round,
            node: self.me(),
        };

        let mut paxos_round = PaxosRound::new(ballot, part.electorate.clone());
        self.oversized_electorate = None;
        let prepare = paxos_round.prepare(expectation);
        let answer = self.record.handle_prepare(&prepare, part);
        let Body::Promise(promise) = answer else {
            return None;
        };

        paxos_round.add_promise(self.me(), *promise, expectation);
        self.round = Some(paxos_round);
        // This also sets the larger quorum that a ballot with more than 2N - 1 servers needs.
        self.extend_electorate_from_local(part);
        Some(ballot)
    }

    /// Enters phase 2 if there are enough promises, and casts this node's own accept vote. Returns true if phase 2 was
    /// entered.
    pub(crate) fn propose(
        &mut self,
        part: &Participation<'_>,
        choose: impl FnOnce(&Promises) -> Option<Vec<Founder>>,
    ) -> bool {
        // Newly discovered servers may raise the quorum or end the ballot.
        self.extend_electorate_from_local(part);

        let Some(round) = &mut self.round else {
            return false;
        };
        let Ok(expectation) = part.terms else {
            return false;
        };

        let has_proposed = round.propose(part.cluster_name, expectation, choose);
        if has_proposed {
            self.cast_own_accept(part);
        }
        has_proposed
    }

    /// Lets any quorum complete the ballot from now on, instead of requiring every proposed initial cluster member.
    pub(crate) fn relax(&mut self, part: &Participation<'_>) {
        self.extend_electorate_from_local(part);
        if let Some(round) = &mut self.round {
            round.relax();
        }
        self.cast_own_accept(part);
    }

    /// Passes the ballot's phase 2 request to this node's own acceptor, if that vote is wanted and still outstanding.
    /// It is wanted from a proposed initial member, and from any server if the ballot has been relaxed to a quorum or
    /// counts more than 2N - 1 servers.
    fn cast_own_accept(&mut self, part: &Participation<'_>) {
        let me = self.me();
        let Some(round) = &mut self.round else { return };
        let Ok(expectation) = part.terms else { return };
        if !round.should_send_accept(me) || round.has_responded(me) {
            return;
        }

        let Some(accept) = round.accept(expectation) else {
            return;
        };
        // The acceptor stores its vote in the record. If it refuses, the ballot goes on without that vote.
        let response = self.record.handle_accept(&accept, part);
        if let Body::Accepted(acceptance) = response {
            round.add_accepted(*acceptance, part.cluster_name, expectation);
        }
    }

    /// Stores the initial configuration once enough servers have accepted it, and returns the updated replicated state.
    pub(crate) fn conclude(&mut self, part: &Participation<'_>) -> Option<&ReplicatedState> {
        let expectation = part.terms.ok()?;
        self.extend_electorate_from_local(part);
        let certificate = self.round.as_ref()?.chosen(expectation)?;
        self.store_certificate(certificate);
        Some(self.replicated_state())
    }

    /// Stores a certified initial configuration and ends the current ballot.
    pub(crate) fn store_certificate(&mut self, certificate: Certificate) {
        self.record
            .replicated_state
            .initial_configs
            .insert(certificate.id(), certificate);
        self.round = None;
    }
}

/// Test-only access that lets the model checker inject rule violations.
#[cfg(test)]
impl PaxosInstance {
    pub(crate) fn record_mut(&mut self) -> &mut BootstrapRecord {
        &mut self.record
    }

    pub(crate) fn round_mut(&mut self) -> Option<&mut PaxosRound> {
        self.round.as_mut()
    }
}

#[cfg(test)]
mod tests;

//! Combines the Paxos acceptor, proposer and learner over one record, without any timers. The model checker explores
//! this code; the surrounding modules only decide *when* to send requests.
//!
//! A change to the record takes effect here immediately, but is visible to peers only once it is saved: the caller
//! holds back every message until then (see [`super::outbox`]).

use std::{collections::BTreeSet, net::SocketAddr};

use super::{
    acceptor::Participation,
    ballot::Ballot,
    campaign::{Campaign, Promises},
    certificate::Certificate,
    cluster::Cluster,
    consent::Consent,
    counted::Counted,
    doubt::Doubt,
    founding::{ClusterId, Founder},
    knowledge::{Knowledge, Words},
    legacy::origin::Origin,
    message::{Answer, Body, Nack, Refusal},
    notes::Notes,
    offer::{self, Offer},
    operator::{self, ServerSeen},
    record::FoundingRecord,
    report::Report,
    speaker::Speaker,
    terms::Terms,
    word::{Said, Word, WordId},
};
use crate::{
    node::{ClusterName, NodeId},
    signing::Signed,
};

/// One node's Paxos state: its persistent record and the ballot that it is running, if any.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(super) struct Agreement {
    record: FoundingRecord,
    campaign: Option<Campaign>,
    /// The counted servers that exceeded the server limit and so ended the last ballot.
    refused: Option<Counted>,
}

impl Agreement {
    /// Creates the Paxos state from a record, which is all that survives a restart.
    pub(super) fn new(record: FoundingRecord) -> Self {
        Self { record, campaign: None, refused: None }
    }

    /// Returns this node's id.
    pub(super) fn me(&self) -> NodeId {
        self.record.node_id()
    }

    /// Returns the current record, including unsaved changes.
    pub(super) fn record(&self) -> &FoundingRecord {
        &self.record
    }

    /// Returns the ballot that this node is running, if any.
    pub(super) fn campaign(&self) -> Option<&Campaign> {
        self.campaign.as_ref()
    }

    /// Returns the replicated state, including unsaved changes.
    pub(super) fn knowledge(&self) -> &Knowledge {
        &self.record.knowledge
    }

    /// Returns the counted servers if the last ballot ended because they exceeded the server limit.
    pub(super) fn refused(&self) -> Option<&Counted> {
        self.refused.as_ref()
    }

    /// Clears the last too-many-servers refusal if it depended on addresses among `seeds` that this node no longer
    /// counts.
    pub(super) fn review_refusal(&mut self, seeds: &BTreeSet<SocketAddr>, part: &Participation<'_>) {
        self.refused.take_if(|refused| {
            refused.silent.retain(|addr| !seeds.contains(addr) || part.counted.silent.contains(addr));
            refused.add(part.counted);
            part.most.is_some_and(|most| refused.len() <= most)
        });
    }

    /// Handles a Paxos message or a state request, and returns the response if one is needed.
    pub(super) fn receive(&mut self, from: NodeId, body: &Body, part: &Participation<'_>) -> Option<Body> {
        let answer = match body {
            Body::Prepare(prepare) if prepare.ballot.node == from => {
                Some(self.record.answer_prepare(prepare, part))
            }
            Body::Accept(accept) if accept.ballot.node == from => {
                Some(self.record.answer_accept(accept, part))
            }
            Body::Prepare(_) | Body::Accept(_) => None,
            Body::Promise(promise) => {
                self.count(part, |campaign, terms| campaign.add_promise(from, (**promise).clone(), terms));
                None
            }
            // An acceptance is signed, so it does not matter which node delivered it.
            Body::Accepted(acceptance) => {
                self.count(part, |campaign, terms| {
                    campaign.add_accepted((**acceptance).clone(), part.cluster_name, terms);
                });
                None
            }
            Body::Nack(nack) => {
                let refused = nack.refusal == Refusal::Promised;
                let higher = nack.promised.is_some_and(|promised| promised > nack.ballot);
                self.campaign.take_if(|campaign| campaign.ballot() == nack.ballot && refused && higher);
                self.count_servers(nack, part);
                None
            }
            // [`Self::learn`] handles replicated state, and the no-data check is not part of Paxos.
            Body::Known(_) | Body::Answer(_) | Body::Look(_) | Body::Blank(_) | Body::NotBlank(_) => None,
            Body::Ask(number) => {
                Some(Body::Answer(Box::new(Answer { number: *number, knowledge: self.knowledge().clone() })))
            }
        };
        self.drop_campaign_if_overtaken();
        answer
    }

    fn count(&mut self, part: &Participation<'_>, add: impl FnOnce(&mut Campaign, &Terms)) {
        self.count_own(part);
        if let (Some(campaign), Ok(terms)) = (&mut self.campaign, part.terms) {
            add(campaign, terms);
        }
    }

    /// Adds the servers listed in a `Nack` to the ballot's participant set. The ballot ends if the set exceeds the
    /// server limit; otherwise the request is retried with the larger set.
    fn count_servers(&mut self, nack: &Nack, part: &Participation<'_>) {
        let is_of_it = self.campaign.as_ref().is_some_and(|campaign| campaign.ballot() == nack.ballot);
        if let Some(counted) = nack.counted.as_ref().filter(|_| is_of_it) {
            self.count_in_ballot(counted, part);
        }
    }

    /// Adds the servers that this node has discovered since the ballot began to its participant set.
    fn count_own(&mut self, part: &Participation<'_>) {
        self.count_in_ballot(part.counted, part);
    }

    fn count_in_ballot(&mut self, counted: &Counted, part: &Participation<'_>) {
        let Some(campaign) = &mut self.campaign else { return };
        let all = campaign.count(counted);
        if part.most.is_some_and(|most| all.len() > most) {
            self.refused = Some(all.clone());
            self.campaign = None;
        }
    }

    /// Returns true if a peer's state has entries that this node lacks, including a newer version of this node's own
    /// report.
    pub(super) fn would_learn(&self, theirs: &Knowledge, name: &ClusterName, words: Words) -> bool {
        let is_later = theirs.reports.get(&self.me()).is_some_and(|mine| self.record.has_lost(mine));
        let is_missed = self.record.missed(theirs, name).is_some();
        is_later || is_missed || self.record.knowledge.clone().merge(theirs, name, self.me(), words)
    }

    /// Merges a peer's replicated state, and returns true if it contained anything new.
    pub(super) fn learn(&mut self, theirs: &Knowledge, name: &ClusterName, words: Words) -> bool {
        let me = self.me();
        let mut news = self.record.knowledge.merge(theirs, name, me, words);
        if let Some(founding) = self.record.missed(theirs, name) {
            self.record.knowledge.foundings.insert(founding.id(), founding.clone());
            news = true;
        }
        // The peer has a report from this node that the record lacks, so the record was rolled back.
        if let Some(mine) = theirs.reports.get(&me).filter(|report| report.is_sound())
            && self.record.has_lost(mine)
        {
            let mut content = self.record.own_report().cloned().unwrap_or_default();
            // Accepting an override is irrevocable, so restore those acceptances.
            let accepted = mine.consents.iter().filter(|(_, consent)| **consent == Consent::Accepted);
            content.consents.extend(accepted.map(|(id, consent)| (*id, consent.clone())));
            if let Some(remembered) = &mine.holds {
                content.holds = Some(self.record.restore_progress(remembered));
            }
            let report = Report { number: mine.number + 1, ..content };
            self.record.store_report(name, report, |origin| origin.is_local = false);
            news = true;
        }
        // An operator has forgotten this node. A report with a new sequence number shows that it is alive.
        if self.knowledge().is_forgotten(me) {
            let report = self.record.own_report().cloned().unwrap_or_default();
            let report = Report { number: report.number + 1, ..report };
            self.record.store_report(name, report, |origin| origin.is_local = false);
        }
        self.drop_campaign_if_overtaken();
        news
    }

    /// Removes all `forget` directives for the node.
    pub(super) fn remember(&mut self, id: NodeId) {
        self.record.knowledge.remember(id);
    }

    /// Applies `change` to this node's report about its local server.
    pub(super) fn report(&mut self, change: impl FnOnce(&mut Report)) {
        self.record.report(change);
        self.drop_campaign_if_overtaken();
    }

    /// Replaces this node's report, and applies `change` to the migration details in it.
    pub(super) fn store_report(&mut self, report: Report, change: impl FnOnce(&mut Origin)) {
        if let Some(name) = self.record.cluster_name.clone() {
            self.record.store_report(&name, report, change);
        }
    }

    /// Applies `change` to the local server's start history in this cluster.
    pub(super) fn note(&mut self, cluster_id: ClusterId, change: impl FnOnce(&mut Notes)) {
        change(self.record.notes_mut(cluster_id));
    }

    /// Records in the start history that this node is a voter of `cluster`, by the initial configuration or a reported
    /// list. Does nothing for `None`.
    pub(super) fn note_named(&mut self, cluster: Option<&Cluster>) {
        if let Some(cluster) = cluster {
            let notes = self.record.notes_mut(cluster.id);
            notes.named = true;
            notes.newcomer &= !cluster.established;
        }
    }

    /// Evaluates the overrides that name this node as a founder and that it has not accepted yet, given the local
    /// `server`'s state. Returns true if any reply has changed.
    pub(super) fn weigh_offers(&mut self, server: ServerSeen) -> bool {
        let offers: Vec<Offer> = offer::offers(self.knowledge()).collect();
        let mut news = false;
        for Offer { founding, missing } in offers {
            let Some(said) = missing.get(&self.me()) else { continue };
            let consent = operator::consider(&self.record, &founding, server);
            if said.as_ref() != Some(&consent) {
                self.report(|own| _ = own.consents.insert(founding.id(), consent));
                news = true;
            }
        }
        news
    }

    /// Signs and stores an operator directive issued at this node.
    pub(super) fn speak(&mut self, said: Said, by: Speaker) {
        let Some(name) = &self.record.cluster_name else { return };
        let (key, me) = (&self.record.key, self.record.key.id());
        let Knowledge { words, .. } = &mut self.record.knowledge;
        let seen: BTreeSet<WordId> = words.keys().copied().collect();
        let own = words.values().filter(|word| word.node == me).map(|word| word.number);
        let number = own.max().unwrap_or(0) + 1;
        let word = Word { said, node: me, number, seen, by };
        word.log();
        words.insert(word.id(), Signed::new(key, name, word));
        self.drop_campaign_if_overtaken();
    }

    /// Ends this node's ballot if the node has promised a higher one, knows an active cluster or has accepted an
    /// override.
    fn drop_campaign_if_overtaken(&mut self) {
        let promised = self.record.promised;
        let known =
            self.campaign.is_some() && (self.record.knows_cluster() || self.record.pending().is_some());
        self.campaign.take_if(|campaign| known || promised > Some(campaign.ballot()));
    }

    /// Marks the record as copied or rolled back, which stops this node from voting until it gets a new key. Has no
    /// effect if an active cluster's initial configuration is already known.
    pub(super) fn doubt(&mut self, doubt: Doubt) {
        let is_founded = self.record.standing().clusters.values().any(|claimed| claimed.founding.is_some());
        if !is_founded {
            self.record.doubt = self.record.doubt.max(Some(doubt));
            self.campaign = None;
        }
    }

    /// Abandons the current ballot.
    pub(super) fn abandon(&mut self) {
        self.campaign = None;
    }

    /// Starts a ballot with a round above both the last promise and `seen`. The node first records its own promise, so
    /// that it never runs the same ballot twice.
    pub(super) fn begin(&mut self, seen: u64, part: &Participation<'_>) -> Option<Ballot> {
        let terms = part.terms.ok()?;
        let promised = self.record.promised.map_or(0, |promised| promised.round);
        let round = promised.max(seen).checked_add(1)?;
        let ballot = Ballot { round, node: self.me() };
        let mut campaign = Campaign::new(ballot, part.counted.clone());
        self.refused = None;
        let answer = self.record.answer_prepare(&campaign.prepare(terms), part);
        let Body::Promise(promise) = answer else {
            return None;
        };
        campaign.add_promise(self.me(), *promise, terms);
        self.campaign = Some(campaign);
        Some(ballot)
    }

    /// Enters phase 2 if there are enough promises, and casts this node's own accept vote. Returns true if phase 2 was
    /// entered.
    pub(super) fn propose(
        &mut self,
        part: &Participation<'_>,
        choose: impl FnOnce(&Promises) -> Option<Vec<Founder>>,
    ) -> bool {
        self.count_own(part);
        let (Some(campaign), Ok(terms)) = (&mut self.campaign, part.terms) else {
            return false;
        };
        if !campaign.propose(part.cluster_name, terms, choose) {
            return false;
        }
        self.accept_own(part);
        true
    }

    /// Lets any quorum complete the ballot from now on.
    pub(super) fn relax(&mut self, part: &Participation<'_>) {
        self.count_own(part);
        if let Some(campaign) = &mut self.campaign {
            campaign.relax();
        }
        self.accept_own(part);
    }

    fn accept_own(&mut self, part: &Participation<'_>) {
        let me = self.me();
        let (Some(campaign), Ok(terms)) = (&mut self.campaign, part.terms) else {
            return;
        };
        if !campaign.asks_to_accept(me) || campaign.has_answered(me) {
            return;
        }
        if let Some(accept) = campaign.accept(terms)
            && let Body::Accepted(acceptance) = self.record.answer_accept(&accept, part)
        {
            campaign.add_accepted(*acceptance, part.cluster_name, terms);
        }
    }

    /// Stores the initial configuration once enough servers have accepted it, and returns the updated replicated state.
    pub(super) fn conclude(&mut self, part: &Participation<'_>) -> Option<&Knowledge> {
        let terms = part.terms.ok()?;
        self.count_own(part);
        let certificate = self.campaign.as_ref()?.chosen(terms)?;
        self.found(certificate);
        Some(self.knowledge())
    }

    /// Stores a certified initial configuration and ends the current ballot.
    pub(super) fn found(&mut self, certificate: Certificate) {
        self.record.knowledge.foundings.insert(certificate.id(), certificate);
        self.campaign = None;
    }
}

/// Test-only access that lets the model checker inject rule violations.
#[cfg(test)]
impl Agreement {
    pub(super) fn record_mut(&mut self) -> &mut FoundingRecord {
        &mut self.record
    }

    pub(super) fn campaign_mut(&mut self) -> Option<&mut Campaign> {
        self.campaign.as_mut()
    }
}

#[cfg(test)]
mod tests;

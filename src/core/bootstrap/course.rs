//! Processes the bootstrap state machine's inputs: updates the record, queues messages and recomputes the decision.

use std::{collections::BTreeSet, time::Instant};

use super::{
    Bootstrap,
    admittance::Admittance,
    belonging,
    cluster::Cluster,
    config::Config,
    consent::Consent,
    decision::Outcome,
    departure,
    difference::Difference,
    founding::ClusterId,
    holding,
    knowledge::Knowledge,
    legacy::progress,
    look::Questions,
    message::{Answer, Body, Looked},
    notes::{Blank, Notes},
    operator::{self, DataLoss, OverrideRefused},
    pace::TOLD_AT_ONCE,
    proposer::Proposer,
    protocols::Protocols,
    readiness::Readiness,
    reason::Reason,
    report::{GroupReport, ListIndex},
    server::{EstablishedReport, ReportRefused, ServerReport, VoterRef},
    situation::Looking,
    speaker::Speaker,
    word::Said,
};
use crate::node::NodeId;

impl Bootstrap {
    /// Stores the results of the protocol checks. They take effect with the next input.
    pub(crate) fn set_protocols(&mut self, protocols: Protocols) {
        self.situation.set_protocols(protocols);
    }

    /// Proposes an override: a new cluster with exactly these founders, which replaces all clusters known to this node.
    /// Returns the new cluster id.
    ///
    /// The override takes effect once every founder has accepted it. It then applies to the founders, and to nodes
    /// whose server has no data and was never told to start. Other nodes see it as a rival cluster.
    ///
    /// # Errors
    /// Fails if a cluster is established, the local server is a named founder and has been started, or a founder is
    /// unknown.
    pub fn override_founders(
        &mut self,
        founders: &BTreeSet<NodeId>,
        loss: DataLoss,
        by: Speaker,
        now: Instant,
    ) -> Result<ClusterId, OverrideRefused> {
        if self.situation.fault().is_some() {
            return Err(OverrideRefused::Fault);
        }
        if belonging::bypasses_founders(founders, &self.situation, self.outcome.cluster.as_ref()) {
            return Err(OverrideRefused::Nobody);
        }
        let certificate = operator::overriding(
            self.agreement.record(),
            founders,
            &self.situation.known_founders(),
            self.pace.highest_round(),
            loss,
            by,
            self.situation.server_seen(now),
        )?;
        let (id, is_founder) = (certificate.id(), certificate.founder(self.agreement.me()).is_some());
        self.agreement.found(certificate);
        if is_founder {
            self.agreement.report(|own| _ = own.consents.insert(id, Consent::Accepted));
        }
        self.tell_all();
        self.finish_input(now);
        Ok(id)
    }

    /// Handles the local server's report. If no cluster is known, data of a named cluster introduces that cluster.
    pub fn server_attests(&mut self, report: ServerReport, now: Instant) {
        // A one-off report comes from a launcher that is waiting to start the server.
        if report.once && !report.has_state {
            self.situation.note_wait(now);
        }
        if report.has_state {
            self.situation.end_wait();
        }
        let report = holding::attribute(report, &self.situation, &self.outcome.decision);
        self.situation.set_server(report);
        self.finish_input(now);
    }

    /// Like [`Self::server_attests`], but also records a `bootstrap` response to a periodic report, unless that would
    /// consume a successful check that no founder has data.
    pub(crate) fn server_reports(&mut self, report: ServerReport, now: Instant) {
        let may_initialise = !report.once && !report.has_state;
        self.server_attests(report, now);
        if may_initialise && self.outcome.decision.group().is_some() && !self.look.has_passed() {
            self.server_asks(None, now);
        }
    }

    /// Retracts the local server's report of its cluster and voters.
    pub fn retract(&mut self, now: Instant) {
        self.agreement.report(|own| own.group = None);
        progress::retract_rival(&mut self.agreement);
        self.situation.set_misreported(None);
        self.tell_all();
        self.finish_input(now);
    }

    /// Handles an unsolicited push of a peer's replicated state. If it has new entries, requests the state from that
    /// peer, because only a response to a request is trusted.
    pub(super) fn hear_of(&mut self, from: NodeId, theirs: &Knowledge) {
        let Config { cluster_name, words, .. } = self.situation.config();
        if self.agreement.would_learn(theirs, cluster_name, *words) {
            self.ask(from);
        }
    }

    /// Merges a peer's response to a state request. Only a host that received the request can know its random number.
    /// The author of a change has already broadcast it, so this node forwards it only to peers that still lack it after
    /// a delay.
    pub(super) fn take_answer(&mut self, from: NodeId, answer: &Answer, now: Instant) {
        let Config { cluster_name, words, .. } = self.situation.config();
        if !self.pace.take_answer(from, answer.number) {
            return;
        }
        self.guard.note_answer(from);
        if self.agreement.learn(&answer.knowledge, cluster_name, *words) {
            self.pace.note_told(&self.situation.others(), now);
        }
    }

    pub(crate) fn config(&self) -> &Config {
        self.situation.config()
    }

    /// Requests a peer's replicated state.
    fn ask(&mut self, id: NodeId) {
        let number = self.pace.number_question(id);
        self.outbox.push(id, Body::Ask(number));
    }

    pub(super) fn take_report(&mut self, report: &EstablishedReport) -> Result<(), ReportRefused> {
        let reported = report.cluster_id;
        let record = self.agreement.record();
        let standing = record.standing();
        let is_alive = |id| self.situation.is_alive(id);
        let known = belonging::meant(record, &self.situation, &standing).or(self.situation.pinned());
        if let Some(known) = known.filter(|known| *known != reported) {
            return Err(ReportRefused::OtherCluster { reported, known });
        }
        let cluster = match standing.cluster(reported, &is_alive) {
            Some(cluster) => cluster,
            None if report.adopt || self.situation.server_holds_data() => Cluster::reported(reported),
            None => return Err(ReportRefused::Unknown(reported)),
        };
        let voters =
            progress::rename_voters(report, record).resolve(&cluster, &self.situation.known_founders())?;
        let before =
            record.own_report().and_then(|own| own.group.as_ref()).filter(|own| own.cluster_id == reported);
        let mut group = GroupReport {
            cluster_id: reported,
            index: ListIndex { is_given: true, value: report.config_index.unwrap_or(0) },
            voters,
            heard: standing.heard(reported, &is_alive).filter(|heard| heard.reporter != record.node_id()),
            generation: before.map(|before| before.generation).unwrap_or_default(),
            highest_number: before.and_then(|before| before.highest_number).max(report.highest_number),
        };
        // A voter list generation set by an operator propagates through the reports of the voters that it retains.
        let kept = standing.generation(reported, record.node_id(), &is_alive).unwrap_or_default();
        group.generation = group.generation.max(kept);
        if report.adopt && standing.clusters.contains_key(&reported) {
            if !record.reading().may_report(reported, &is_alive) {
                return Err(ReportRefused::NotNamed(reported));
            }
            group.generation = record.reading().newest_generation(reported).next(&group.voters);
        }
        if report.config_index.is_none() {
            let kept = before.filter(|before| !before.index.is_given && before.names_the_same(&group));
            let next = || ListIndex { is_given: false, value: record.reading().next_own_index(reported) };
            group.index = kept.map_or_else(next, |before| before.index);
        }
        let group = progress::keep_voters(group, record);
        self.situation.set_recovers(None);
        // A server that was told to initialise and now reports its cluster must have been started.
        if record.notes_of(reported).is_some_and(Notes::is_own) {
            self.note_begun(reported, false);
        }
        self.guard.waive(reported);
        self.agreement.report(|own| own.group = Some(group));
        self.tell_all();
        Ok(())
    }

    /// Handles an admission status for the local server. It is accepted only from the agent of one of the cluster's
    /// founders or voters.
    pub fn hear_admittance(&mut self, from: NodeId, word: Admittance, now: Instant) {
        let is_of = |cluster: &&Cluster| cluster.id == word.cluster_id;
        let named = self.outcome.cluster.as_ref().filter(is_of);
        let is_named = named.is_some_and(|cluster| cluster.has_say(from));
        if is_named && word.is_sound() {
            self.situation.hear_admittance(from, word, now);
            self.finish_input(now);
        }
    }

    /// Makes the local server the cluster's only voter, on an operator's command. Earlier voter lists are superseded,
    /// and the decision tells the server to recover alone until it reports the cluster again.
    ///
    /// # Errors
    /// Fails if this node has no authority over the voter list, or if it belongs to a different cluster.
    pub fn recover(&mut self, cluster_id: ClusterId, now: Instant) -> Result<(), ReportRefused> {
        let report = EstablishedReport {
            cluster_id,
            config_index: None,
            voters: vec![VoterRef::Id(self.agreement.me()).into()],
            highest_number: None,
            adopt: true,
        };
        self.take_report(&report)?;
        self.situation.set_recovers(Some(cluster_id));
        self.finish_input(now);
        Ok(())
    }

    /// Runs after every input: synchronises with peers, advances the ballot and recomputes the decision.
    pub(super) fn finish_input(&mut self, now: Instant) {
        self.pace.clear_wake();
        departure::remember_the_living(&mut self.agreement, &self.situation);
        progress::rename_founders(&mut self.situation, self.agreement.record());
        let standing = self.agreement.record().standing();
        let knowledge = self.agreement.knowledge();
        let mut settled = standing.settled_ids();
        // A forgotten node that has returned may vote again, so it must still be counted.
        settled.retain(|id| knowledge.retired.contains_key(id) || !self.situation.is_in_view(*id));
        let forgotten = knowledge.forgotten();
        self.situation.discount(&standing.spoken, &settled, &forgotten);
        let knows_cluster = !standing.clusters.is_empty();
        if self.situation.fault().is_none() {
            self.tell_others(now);
        }
        self.weigh_offers(now);
        self.waiting = if knows_cluster {
            Vec::new()
        } else {
            self.review_refusal();
            let readiness = Readiness::assess(&self.situation, &self.agreement, now);
            let readiness = progress::explain(readiness, &self.situation, self.agreement.record());
            let Self { situation, agreement, pace, outbox, .. } = self;
            Proposer { situation, agreement, pace, outbox, now }.drive(readiness)
        };
        self.note_server(now);
        let until = self.situation.end_admittance(now);
        self.pace.wake_at(until);
        self.drive_look(now);
        self.outbox.commit(self.agreement.record());
        self.decide();
    }

    /// Checks the local server's state and replies to the overrides that name this node as a founder.
    fn weigh_offers(&mut self, now: Instant) {
        let server = self.situation.server_seen(now);
        if self.situation.fault().is_none() && self.agreement.weigh_offers(server) {
            self.tell_all();
        }
    }

    /// Advances the rollback guard, then records the local server's report.
    fn note_server(&mut self, now: Instant) {
        let record = self.agreement.record();
        let standing = record.standing();
        let meant = belonging::meant(record, &self.situation, &standing);
        let cluster = meant.and_then(|id| standing.cluster(id, &|id| self.situation.is_alive(id)));
        let to_ask = self.guard.advance(cluster.as_ref(), record, &self.situation, now);
        let is_guarded =
            cluster.as_ref().is_some_and(|it| self.guard.is_waiting(it, record, &self.situation));
        self.pace.wake_at(self.guard.retry_at());
        to_ask.into_iter().for_each(|id| self.ask(id));
        let is_renamed = !is_guarded && progress::update_report(&mut self.agreement, &self.situation);
        if holding::note(&mut self.agreement, &mut self.situation, cluster.as_ref(), is_guarded) || is_renamed
        {
            self.tell_all();
        }
    }

    /// Removes from the last refused ballot the seeds that no longer count here, such as agents of another cluster. The next
    /// ballot asks the acceptors again, and they refuse it if they still count too many.
    fn review_refusal(&mut self) {
        // This runs for every input, with up to thousands of seeds. Both lists are sorted, so one pass finds out if any is new.
        let (silent, mut known) = (&self.situation.sightings().unanswered_seeds, self.once_silent.iter());
        if !silent.keys().all(|seed| known.any(|known| known == seed)) {
            self.once_silent.extend(silent.keys());
        }
        self.agreement.review_refusal(&self.once_silent, &self.situation.participation());
    }

    /// Runs the check that no founder has data. It is needed while the local server has no data despite an earlier
    /// start, and the cluster is not established.
    fn drive_look(&mut self, now: Instant) {
        match self.target_of_look(now) {
            Some((cluster_id, founders)) => self.look.begin(cluster_id, founders, || self.pace.draw()),
            None => self.look.end(),
        }
        if let (Some(Questions { number, holds, to }), Some(cluster)) =
            (self.look.ask(now), &self.outcome.cluster)
        {
            let question = Body::Look(Looked { cluster_id: cluster.id, number, holds });
            self.outbox.push_to_all(to, &question);
        }
        self.pace.wake_at(self.look.wake(now));
        self.situation.set_looking(Looking {
            has_passed: self.look.has_passed(),
            is_held: self.look.is_held(now),
            unseen: if self.look.is_under_way() { self.look.unseen() } else { self.other_founders() },
        });
    }

    fn other_founders(&self) -> Vec<NodeId> {
        let founding = self.outcome.cluster.as_ref().and_then(|cluster| cluster.founding.as_ref());
        let me = self.agreement.me();
        founding.map(|founding| founding.ids().filter(|id| *id != me).collect()).unwrap_or_default()
    }

    fn target_of_look(&self, now: Instant) -> Option<(ClusterId, BTreeSet<NodeId>)> {
        let cluster = self.outcome.cluster.as_ref().filter(|cluster| !cluster.established)?;
        let record = self.agreement.record();
        let server = self.situation.server().filter(|_| self.situation.is_seen_blank(now))?;
        let judged = record.notes_of(cluster.id)?.judge_blank(server);
        let looks = judged == Blank::Again && cluster.has_founder(record.node_id());
        looks.then(|| (cluster.id, self.other_founders().into_iter().collect()))
    }

    /// Responds to another founder's no-data check, and holds back the local server if that check may be about to
    /// succeed.
    pub(super) fn answer_look(&mut self, from: NodeId, looked: Looked, now: Instant) {
        let Some(cluster) = &self.outcome.cluster else { return };
        let is_ours = looked.cluster_id == cluster.id && !cluster.established;
        if is_ours && looked.holds && cluster.has_founder(from) {
            self.look.note_other(now);
        }
        let answer = Looked { holds: self.look.is_under_way(), ..looked };
        let is_blank = is_ours && self.situation.is_seen_blank(now);
        self.outbox.push(from, if is_blank { Body::Blank(answer) } else { Body::NotBlank(answer) });
    }

    /// Records a response to this node's no-data check. If the responder is running its own check, holds back the local
    /// server.
    pub(super) fn note_look(&mut self, from: NodeId, looked: Looked, is_blank: bool, now: Instant) {
        let Some(cluster) = &self.outcome.cluster else { return };
        let is_blank = is_blank && looked.cluster_id == cluster.id;
        if is_blank && looked.holds && cluster.has_founder(from) {
            self.look.note_other(now);
        }
        self.look.note_answer(from, looked.number, is_blank);
    }

    /// Records that the local server has been started in this cluster. It is assumed to have data until it reports
    /// otherwise.
    ///
    /// The exception is a server that joins a cluster known only from reports (`joins_claim`), which must first report
    /// data itself. Otherwise, empty servers that joined because of a wrong report would keep that cluster active for
    /// each other.
    pub(super) fn note_begun(&mut self, cluster_id: ClusterId, joins_claim: bool) {
        self.guard.waive(cluster_id);
        let number = self.outcome.decision.group().and_then(|group| group.me.ordinal);
        self.agreement.note(cluster_id, |notes| notes.note_begun(number, self.situation.is_newcomer()));
        self.situation.end_wait();
        if let Some(server) = self.situation.server().filter(|_| !joins_claim).cloned() {
            self.situation.set_server(ServerReport { has_state: true, ..server });
        }
    }

    pub(super) fn decide(&mut self) {
        let unsaved = self.situation.fault().cloned().unwrap_or(Reason::Saving);
        let waiting = if self.waiting.is_empty() { &[unsaved][..] } else { &self.waiting };
        self.outcome = Outcome::decide(self.outbox.record(), &self.situation, waiting);
        if self.is_durable() {
            self.guard.note_durable();
        }
        self.guard.restrict(&mut self.outcome, self.outbox.record(), &self.situation);
    }

    /// Stores an operator directive and broadcasts the updated state.
    pub(super) fn speak(&mut self, said: Said, by: Speaker, now: Instant) {
        self.agreement.speak(said, by);
        self.tell_all();
        self.finish_input(now);
    }

    /// Pushes the replicated state to peers after a local change. At most `TOLD_AT_ONCE` peers are contacted, founders
    /// and voters first; anti-entropy reaches the rest.
    pub(super) fn tell_all(&mut self) {
        let mut others = self.situation.others();
        let cluster = self.outcome.cluster.as_ref();
        others.sort_by_key(|id| !cluster.is_some_and(|cluster| cluster.has_say(*id)));
        others.truncate(TOLD_AT_ONCE);
        self.outbox.push_to_all(others, &Body::known(self.agreement.knowledge()));
    }

    /// Runs anti-entropy: pushes to and pulls from peers whose state digest differs from this node's.
    fn tell_others(&mut self, now: Instant) {
        let ours = self.agreement.knowledge().digest(self.situation.config().words);
        let differences = Difference::of_all(ours, &self.situation.sightings().nodes);
        for id in self.pace.next_told(differences.keys().copied(), now) {
            let difference = differences[&id];
            if difference.is_to_tell() {
                self.outbox.push(id, Body::known(self.agreement.knowledge()));
            }
            if difference.is_to_ask() {
                self.ask(id);
            }
        }
    }
}

//! Carries out one request to begin or cancel a recovery.
//!
//! A restore is checked, staged and preceded by a backup while the servers run. It is checked again after each of these steps,
//! and only the last one closes the cluster.

use std::time::{Duration, Instant};

use chronik_core::{bootstrap::ClusterId, node::NodeId};

use super::{
    messages::{Action, Outbox},
    records::{Records, describe_conflict},
    survey::{Findings, Survey},
    view::View,
};
use crate::disaster_recovery::{
    evidence::{Evidence, Job, Peer, Question},
    local::StoreAccess,
    ownership,
    record::ClusterRecord,
    request::{Accepted, Plan, Request, Wanted},
};

/// The time for which a recovery is not replaced, because a second request is more likely a colleague's than a correction.
const REPLACE_DELAY: Duration = Duration::from_secs(30);
/// How long a request waits for the other agents to read a new record, as after a change of the members.
const ACKNOWLEDGEMENT_TIME: Duration = Duration::from_secs(5);
/// How long a host may take to check itself. Staging and backups have timeouts of their own.
const CHECK_TIMEOUT: Duration = Duration::from_secs(30);
const RECORD_CHANGED: &str =
    "another agent has just changed the store's record: check the status, and then try again";

#[derive(Debug)]
pub(super) struct Command {
    /// `None` to cancel.
    request: Option<Request>,
    /// The token of the record that it writes.
    token: u64,
    phase: Phase,
    /// The cluster that the store recorded at first.
    cluster_id: Option<ClusterId>,
    /// The id of the backup that has proved usable, by being read or staged.
    checked: Option<String>,
    /// The id of the backup that was taken of the present data, with which the restore can be undone.
    undo_backup: Option<String>,
    /// The latest job that this command has given to the hosts through gossip.
    question: Option<Question>,
}

#[derive(Debug)]
enum Phase {
    /// Waits for the store's record. Every preparatory step returns here.
    Reading,
    /// Waits for the list of backups and the cloud's answers.
    Surveying(Box<Survey>),
    /// Waits to hear whether the backup with this id is intact.
    Verifying(String, Option<Result<bool, String>>),
    /// Waits, since this time, for the hosts to answer the question.
    Asking(Instant),
    /// Waits for the write of the record that begins or cancels the recovery.
    Writing(Option<Box<Plan>>),
    Done(Option<Box<Plan>>),
}

impl Command {
    pub(super) fn new(request: Option<Request>, records: &mut Records, out: &mut Outbox) -> Self {
        records.read_again();
        Self {
            request,
            token: out.token(),
            phase: Phase::Reading,
            cluster_id: None,
            checked: None,
            undo_backup: None,
            question: None,
        }
    }

    pub(super) fn is_cancellation(&self) -> bool {
        self.request.is_none()
    }

    /// Returns true if it is a restore that can still be dropped without a trace.
    pub(super) fn is_preparing(&self) -> bool {
        self.question.is_some() && !matches!(self.phase, Phase::Writing(_))
    }

    pub(super) fn question(&self) -> Option<&Question> {
        self.question.as_ref()
    }

    pub(super) fn handle_survey(&mut self, id: u64, findings: &Findings) {
        if let Phase::Surveying(survey) = &mut self.phase {
            survey.handle(id, findings);
        }
    }

    pub(super) fn handle_verified(&mut self, id: u64, is_intact: &Result<bool, String>) {
        if id == self.token
            && let Phase::Verifying(_, result) = &mut self.phase
        {
            *result = Some(is_intact.clone());
        }
    }

    /// Advances through the phases until one has to wait. Returns `None` until the command has ended, and then the plan
    /// of a restore, `Ok(None)` for a cancellation, or the reason for the failure.
    pub(super) fn poll(
        &mut self,
        records: &mut Records,
        view: &View<'_>,
        out: &mut Outbox,
    ) -> Option<Result<Option<Plan>, String>> {
        loop {
            match self.advance(records, view, out) {
                Ok(None) => return None,
                Ok(Some(Phase::Done(plan))) => return Some(Ok(plan.map(|plan| *plan))),
                Ok(Some(next)) => self.phase = next,
                Err(why) => return Some(Err(why)),
            }
        }
    }

    /// Returns the next phase, or `None` to wait. An error ends the command.
    fn advance(
        &mut self,
        records: &mut Records,
        view: &View<'_>,
        out: &mut Outbox,
    ) -> Result<Option<Phase>, String> {
        // Every phase waits while a read or write of the record is wanted or under way, so that it sees the result.
        if !records.is_settled() {
            return Ok(None);
        }
        if let Some(other) = records.conflict(view) {
            return Err(describe_conflict(other));
        }

        // The hosts answer through gossip, so only that phase can do without the store.
        let needs_store = !matches!(self.phase, Phase::Asking(_));
        if needs_store && records.access() != StoreAccess::Read {
            return Err(store_error(records));
        }

        match &self.phase {
            Phase::Reading => self.begin_survey(records, view, out),
            Phase::Surveying(survey) => {
                let Some(result) = survey.result() else {
                    return Ok(None);
                };
                let evidence = result?;

                // The record has changed during the survey. The placeholder for an empty store has the token 0.
                let is_outdated = evidence.record.token != records.token().unwrap_or(0);
                if is_outdated {
                    return Ok(Some(Phase::Reading));
                }
                // Judging may write the record, so it waits out the pause after a failed write, or for a fresh read.
                if !records.can_write(view) {
                    return Ok(None);
                }
                self.judge(evidence, records, view, out).map(Some)
            }
            Phase::Verifying(id, Some(result)) => {
                // The request is checked again in either case. A corrupt backup is left out of the next survey.
                let is_intact = result.clone()?;
                self.checked = is_intact.then(|| id.clone());
                Ok(Some(Phase::Reading))
            }
            Phase::Asking(since) => self.collect_answers(*since, records, view),
            Phase::Writing(plan) => {
                // Cancelling a recovery in a store that was empty before leaves no record to read back.
                let has_won = records.token() == Some(self.token);
                let has_emptied_store = plan.is_none() && records.known().is_none();
                if !has_won && !has_emptied_store {
                    return Err(store_error(records));
                }
                Ok(Some(Phase::Done(plan.clone())))
            }
            Phase::Verifying(_, None) | Phase::Done(_) => Ok(None),
        }
    }

    /// Checks that nothing else is under way in the recorded cluster, and starts to collect the evidence. Returns
    /// `None` to give the other agents a few seconds to read a new record.
    fn begin_survey(
        &mut self,
        records: &Records,
        view: &View<'_>,
        out: &mut Outbox,
    ) -> Result<Option<Phase>, String> {
        let evidence = records.evidence(view);
        let wanted = self.request.as_ref().map(|request| &request.wanted);

        // Only a named snapshot can create the first cluster of an empty store.
        let may_be_empty = view.cluster_id().is_none()
            && matches!(wanted, Some(Wanted::Import | Wanted::Backup(_)));
        if records.known().is_none() && !may_be_empty {
            let why = "the store records no cluster of this name: check --backup and --cluster";
            return Err(why.to_owned());
        }

        let original_cluster = *self.cluster_id.get_or_insert(evidence.record.cluster_id);
        if evidence.record.cluster_id != original_cluster {
            return Err(RECORD_CHANGED.to_owned());
        }

        // The hosts answer only the asking agent with the lowest id, so the request fails if that is another agent. An
        // order that is already in the record can be cancelled or replaced regardless.
        let has_order = evidence.record.order.is_some();
        let first_to_ask = view
            .peers
            .iter()
            .find(|(_, peer)| peer.report.question.is_some());
        if let Some((node, Peer { name, .. })) = first_to_ask
            && *node != view.me
            && !has_order
        {
            return Err(format!(
                "{name} is preparing a restore: wait for it, or cancel it on that host"
            ));
        }

        if !self.is_cancellation() {
            if has_order && evidence.record_age < REPLACE_DELAY {
                return Err("a recovery has just begun: wait for it, or cancel it".to_owned());
            }
            if evidence.check_acknowledged().is_err() && evidence.record_age < ACKNOWLEDGEMENT_TIME
            {
                return Ok(None);
            }
        }

        let survey = Survey::begin(evidence, out);
        Ok(Some(Phase::Surveying(Box::new(survey))))
    }

    /// Decides the request on fresh evidence. Begins the next preparatory step or, if none is left, closes the cluster:
    /// it writes the record `closed`, which orders the recovery. The hosts then stop their servers, except for a
    /// serving voter that the order does not overrule. A cancellation removes the order.
    fn judge(
        &mut self,
        mut evidence: Evidence,
        records: &mut Records,
        view: &View<'_>,
        out: &mut Outbox,
    ) -> Result<Phase, String> {
        let Some(request) = self.request.clone() else {
            return self.cancel_order(&evidence, records, view, out);
        };

        // A majority that runs without agents could not be stopped, and would go on beside the new cluster. Its ports
        // may have opened or closed during the survey.
        evidence.unmanaged = view.unmanaged_majority(&evidence.record);
        let is_reinstatement = request.wanted == Wanted::Replaced;
        if let Some(majority) = evidence.unmanaged_majority(request.overrides_answers())
            && majority.rules_out_recovery(is_reinstatement)
        {
            return Err(majority.to_string());
        }

        request.anticipate_import(&mut evidence);
        // A refusal may rest on the last report of a host that has just failed. If any peer is unresponsive,
        // `lost_contact` therefore replaces the reason with the advice to try again.
        let decision = request.decide(&evidence);
        let Accepted {
            closed,
            source,
            plan,
        } = decision.map_err(|why| lost_contact(view).unwrap_or(why))?;
        let plan = Box::new(Plan {
            undo_backup: self.undo_backup.clone(),
            ..plan
        });
        // The snapshot is not in the store yet, so there is nothing to check or to restore, and only the plan is
        // returned.
        if request.wanted == Wanted::Import {
            return Ok(Phase::Done(Some(plan)));
        }

        // A backup must prove usable before any server is stopped for it: it is staged if possible, and otherwise read.
        if let Some(backup) = source.backup
            && self.checked.as_ref() != Some(&backup.id)
        {
            // Staging pays only for a confirmed request that names its backup. Without a name, the copy is chosen only
            // once the servers have stopped.
            let is_chosen = request.is_confirmed && matches!(request.wanted, Wanted::Backup(_));
            if is_chosen && evidence.peers[&source.node].report.can_prepare {
                let job = Job::Stage {
                    restoration: source.restoration(&closed, self.token),
                    bytes: backup.bytes,
                };
                return Ok(self.ask(source.node, job, view, out));
            }

            out.actions
                .push(Action::Verify(self.token, backup.id.clone()));
            return Ok(Phase::Verifying(backup.id.clone(), None));
        }

        // An unconfirmed request only asks for the plan.
        if !request.is_confirmed {
            return Ok(Phase::Done(Some(plan)));
        }

        // A cluster that still works is backed up first, so that the restore can be undone.
        let needs_undo_backup = !request.skip_backup && self.undo_backup.is_none();
        if needs_undo_backup && let Some(node) = undo_backup_host(&evidence, &closed, view) {
            return Ok(self.ask(node, Job::Backup, view, out));
        }

        records.write(closed, self.token, view, out);
        Ok(Phase::Writing(Some(plan)))
    }

    /// Writes the record that cancels the recovery in progress, if that is up to these hosts.
    fn cancel_order(
        &self,
        evidence: &Evidence,
        records: &mut Records,
        view: &View<'_>,
        out: &mut Outbox,
    ) -> Result<Phase, String> {
        let Some(order) = &evidence.record.order else {
            return Err("no recovery is waiting to be committed".to_owned());
        };
        ownership::check_own_order(evidence, order)?;

        records.write(evidence.record.with_order(None), self.token, view, out);
        Ok(Phase::Writing(None))
    }

    /// Gives `job` to the host `node` through gossip, and returns the phase that waits for the answers.
    fn ask(&mut self, node: NodeId, job: Job, view: &View<'_>, out: &mut Outbox) -> Phase {
        let id = out.token();
        self.question = Some(Question { id, node, job });
        Phase::Asking(view.now)
    }

    /// Returns the next phase once the question that was asked at `since` has all its answers. Fails on any obstacle.
    fn collect_answers(
        &mut self,
        since: Instant,
        records: &Records,
        view: &View<'_>,
    ) -> Result<Option<Phase>, String> {
        // `ask` always sets the question before this phase begins, so the `else` branch is only a fallback.
        let Some(question) = &self.question else {
            return Ok(Some(Phase::Reading));
        };
        let Some(worker) = view.peers.get(&question.node) else {
            return Err("the host that prepares the restore has failed: try again".to_owned());
        };

        // Once the job is done, its result is noted, and the request is checked again from a fresh survey.
        match &question.job {
            Job::Backup => {
                self.undo_backup = taken_backup(question, worker)?;
                if self.undo_backup.is_none() {
                    return Ok(None);
                }
            }
            Job::Stage { restoration, .. } => {
                if !are_hosts_ready(question, worker, since, records, view)? {
                    return Ok(None);
                }
                self.checked.clone_from(&restoration.backup);
            }
        }
        Ok(Some(Phase::Reading))
    }
}

/// Returns why the last read or write of the record has not had the intended result.
fn store_error(records: &Records) -> String {
    match records.request_error() {
        Some(error) => error.clone(),
        None => RECORD_CHANGED.to_owned(),
    }
}

/// Returns a serving host that can back up the present data: the leader's, or else the one with the highest id.
fn undo_backup_host(
    evidence: &Evidence,
    record: &ClusterRecord,
    view: &View<'_>,
) -> Option<NodeId> {
    let mut able = Vec::new();
    for (&node, peer) in &evidence.peers {
        let answers_questions = peer.report.can_prepare || node == view.me;
        if peer.report.is_serving(record) && answers_questions {
            able.push(node);
        }
    }

    let leader = view.server.as_ref().and_then(|server| server.leader);
    leader
        .filter(|leader| able.contains(leader))
        .or(able.last().copied())
}

/// Returns a host's answer to `question`, once it has given one.
fn answer_to<'a>(
    question: &Question,
    peer: &'a Peer,
) -> Option<&'a Result<Option<String>, String>> {
    let (id, answer) = peer.report.answer.as_ref()?;
    (*id == question.id).then_some(answer)
}

/// Returns the id of the backup that `worker` has taken for `question`, or `None` while it is still at work.
fn taken_backup(question: &Question, worker: &Peer) -> Result<Option<String>, String> {
    match answer_to(question, worker) {
        None => Ok(None),
        Some(Ok(id)) => Ok(id.clone()),
        Some(Err(why)) => Err(format!(
            "no server was stopped, because {} cannot back up the present data ({why}); to restore \
             without that, add --skip-backup",
            worker.name
        )),
    }
}

/// Returns true once `worker` has staged the backup, and every serving host has confirmed that it could join. Hosts
/// without a launcher (`can_prepare` is false) are left out. Fails if a host reports an obstacle, or
/// if one other than `worker` takes too long.
fn are_hosts_ready(
    question: &Question,
    worker: &Peer,
    since: Instant,
    records: &Records,
    view: &View<'_>,
) -> Result<bool, String> {
    let must_answer = |peer: &&Peer| {
        let is_serving = records
            .known()
            .is_some_and(|record| peer.report.is_serving(record));
        is_serving && peer.report.can_prepare
    };
    let mut hosts: Vec<_> = view.peers.values().filter(must_answer).collect();
    hosts.push(worker);

    let mut are_all_ready = true;
    for peer in hosts {
        let is_late = peer != worker && view.now > since + CHECK_TIMEOUT;
        let why = match answer_to(question, peer) {
            Some(Ok(_)) => continue,
            Some(Err(why)) => why.as_str(),
            None if is_late => "it does not answer",
            None => {
                are_all_ready = false;
                continue;
            }
        };
        return Err(format!(
            "no server was stopped, because {} is not ready for this restore: {why}",
            peer.name
        ));
    }
    Ok(are_all_ready)
}

/// Returns the reason for a refusal that may rest on the last report of a failed host.
fn lost_contact(view: &View<'_>) -> Option<String> {
    let (_, Peer { name, .. }) = view
        .peers
        .iter()
        .find(|(node, _)| !view.is_responsive(**node))?;
    Some(format!(
        "{name} has stopped responding, but does not count as failed yet: try again in 30 s"
    ))
}

//! Carries out one request to begin or cancel a recovery.
//!
//! A restore is judged, staged and preceded by a backup while the servers run. It is judged anew after each of these steps,
//! and only the last one closes the cluster.

use std::time::{Duration, Instant};

use super::{
    messages::{Action, Outbox},
    records::{Records, describe_conflict},
    survey::{Findings, Survey},
    view::View,
};
use crate::{
    bootstrap::ClusterId,
    disaster_recovery::{
        evidence::{Evidence, Job, Peer, Question},
        local::StoreAccess,
        ownership,
        request::{Accepted, Plan, Request, Wanted},
    },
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
    /// The id of the backup that has been read or staged.
    checked: Option<String>,
    undo_backup: Option<String>,
    question: Option<Question>,
}

#[derive(Debug)]
enum Phase {
    Reading,
    Surveying(Box<Survey>),
    Verifying(String, Option<Result<bool, String>>),
    Asking(Instant),
    Writing(Option<Box<Plan>>),
    Done(Option<Box<Plan>>),
}

impl Command {
    pub(super) fn new(request: Option<Request>, records: &mut Records, out: &mut Outbox) -> Self {
        records.read_again();
        let (token, phase) = (out.token(), Phase::Reading);
        Self {
            request,
            token,
            phase,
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
        if let (Phase::Verifying(_, result), true) = (&mut self.phase, id == self.token) {
            *result = Some(is_intact.clone());
        }
    }

    /// Returns the result once there is one. A cancellation has no plan.
    pub(super) fn poll(
        &mut self,
        records: &mut Records,
        view: &View<'_>,
        out: &mut Outbox,
    ) -> Option<Result<Option<Plan>, String>> {
        loop {
            match self.advance(records, view, out).transpose()? {
                Ok(Phase::Done(plan)) => return Some(Ok(plan.map(|plan| *plan))),
                Ok(next) => self.phase = next,
                Err(why) => return Some(Err(why)),
            }
        }
    }

    /// Returns the next phase, or `None` to wait.
    fn advance(
        &mut self,
        records: &mut Records,
        view: &View<'_>,
        out: &mut Outbox,
    ) -> Result<Option<Phase>, String> {
        if !records.is_settled() {
            return Ok(None);
        }
        let store_error = || {
            records
                .request_error()
                .cloned()
                .unwrap_or_else(|| RECORD_CHANGED.to_owned())
        };
        if let Some(other) = records.conflict(view) {
            return Err(describe_conflict(other));
        }
        match &self.phase {
            Phase::Asking(since) => self.collect_answers(*since, records, view),
            _ if records.access() != StoreAccess::Read => Err(store_error()),
            Phase::Reading => self.begin_survey(records, view, out),
            Phase::Surveying(survey) => match survey.result().transpose()? {
                Some(it) if it.record.token != records.token().unwrap_or(0) => {
                    Ok(Some(Phase::Reading))
                }
                Some(evidence) if records.can_write(view) => {
                    self.judge(evidence, records, view, out).map(Some)
                }
                Some(_) | None => Ok(None),
            },
            Phase::Verifying(id, Some(is_intact)) => {
                self.checked = is_intact.clone()?.then(|| id.clone());
                Ok(Some(Phase::Reading))
            }
            Phase::Writing(plan)
                if records.token() == Some(self.token)
                    || plan.is_none() && records.known().is_none() =>
            {
                Ok(Some(Phase::Done(plan.clone())))
            }
            Phase::Writing(_) => Err(store_error()),
            Phase::Verifying(_, None) | Phase::Done(_) => Ok(None),
        }
    }

    fn begin_survey(
        &mut self,
        records: &Records,
        view: &View<'_>,
        out: &mut Outbox,
    ) -> Result<Option<Phase>, String> {
        let evidence = records.evidence(view);
        let wanted = self.request.as_ref().map(|request| &request.wanted);
        let may_be_empty = view.cluster_id().is_none()
            && matches!(wanted, Some(Wanted::Import | Wanted::Backup(_)));
        if records.known().is_none() && !may_be_empty {
            return Err(
                "the store records no cluster of this name: check --backup and --cluster"
                    .to_owned(),
            );
        }
        if *self.cluster_id.get_or_insert(evidence.record.cluster_id) != evidence.record.cluster_id
        {
            return Err(RECORD_CHANGED.to_owned());
        }
        // Of two that began together, the one that the hosts answer goes on.
        let first = view
            .peers
            .iter()
            .find(|(_, peer)| peer.report.question.is_some());
        if let Some((_, Peer { name, .. })) = first.filter(|(node, _)| **node != view.me)
            && evidence.record.order.is_none()
        {
            return Err(format!(
                "{name} is preparing a restore: wait for it, or cancel it on that host"
            ));
        }
        if wanted.is_some()
            && evidence.record.order.is_some()
            && evidence.record_age < REPLACE_DELAY
        {
            return Err("a recovery has just begun: wait for it, or cancel it".to_owned());
        }
        if wanted.is_some()
            && evidence.check_acknowledged().is_err()
            && evidence.record_age < ACKNOWLEDGEMENT_TIME
        {
            return Ok(None);
        }
        Ok(Some(Phase::Surveying(Box::new(Survey::begin(
            evidence, out,
        )))))
    }

    fn judge(
        &mut self,
        mut evidence: Evidence,
        records: &mut Records,
        view: &View<'_>,
        out: &mut Outbox,
    ) -> Result<Phase, String> {
        let Some(request) = self.request.clone() else {
            let order = evidence
                .record
                .order
                .as_ref()
                .ok_or("no recovery is waiting to be committed")?;
            ownership::check_own_order(&evidence, order)?;
            records.write(evidence.record.with_order(None), self.token, view, out);
            return Ok(Phase::Writing(None));
        };
        if let Some(majority) = view.unmanaged_majority(&evidence.record) {
            return Err(majority.to_string());
        }
        request.anticipate_import(&mut evidence);
        let Accepted {
            closed,
            source,
            plan,
        } = request
            .decide(&evidence)
            .map_err(|why| lost_contact(view).unwrap_or(why))?;
        let plan = Box::new(Plan {
            undo_backup: self.undo_backup.clone(),
            ..plan
        });
        if request.wanted == Wanted::Import {
            return Ok(Phase::Done(Some(plan)));
        }
        if let Some(backup) = source
            .backup
            .filter(|backup| Some(&backup.id) != self.checked.as_ref())
        {
            // Without a name, the copy is chosen only once the servers have stopped.
            let is_chosen = request.is_confirmed && matches!(request.wanted, Wanted::Backup(_));
            if is_chosen && evidence.peers[&source.node].report.can_prepare {
                let job = Job::Stage {
                    restoration: source.restoration(&closed, self.token),
                    bytes: backup.bytes,
                };
                self.question = Some(Question {
                    id: out.token(),
                    node: source.node,
                    job,
                });
                return Ok(Phase::Asking(view.now));
            }
            out.actions
                .push(Action::Verify(self.token, backup.id.clone()));
            return Ok(Phase::Verifying(backup.id.clone(), None));
        }
        if !request.is_confirmed {
            return Ok(Phase::Done(Some(plan)));
        }
        let able = evidence.peers.iter().filter(|(node, Peer { report, .. })| {
            report.is_serving(&closed) && (report.can_prepare || **node == view.me)
        });
        let leader = view.server.as_ref().and_then(|server| server.leader);
        if let Some(node) = able
            .map(|(node, _)| *node)
            .max_by_key(|node| Some(*node) == leader)
            && !request.skip_backup
            && self.undo_backup.is_none()
        {
            self.question = Some(Question {
                id: out.token(),
                node,
                job: Job::Backup,
            });
            return Ok(Phase::Asking(view.now));
        }
        records.write(closed, self.token, view, out);
        Ok(Phase::Writing(Some(plan)))
    }

    fn collect_answers(
        &mut self,
        since: Instant,
        records: &Records,
        view: &View<'_>,
    ) -> Result<Option<Phase>, String> {
        let Some(Question { id, node, job }) = &self.question else {
            return Ok(Some(Phase::Reading));
        };
        let answer = |peer: &Peer| {
            peer.report
                .answer
                .clone()
                .filter(|(it, _)| it == id)
                .map(|(_, answer)| answer)
        };
        let worker = view
            .peers
            .get(node)
            .ok_or("the host that prepares the restore has failed: try again")?;
        let Job::Stage { restoration, .. } = job else {
            let taken = answer(worker).transpose().map_err(|why| {
                format!("no server was stopped, because {} cannot back up the present data ({why}); to restore without that, add --skip-backup", worker.name)
            })?;
            self.undo_backup = taken.flatten();
            return Ok(self.undo_backup.as_ref().map(|_| Phase::Reading));
        };
        let serves = |it: &&Peer| {
            it.report.can_prepare
                && records
                    .known()
                    .is_some_and(|record| it.report.is_serving(record))
        };
        let mut is_complete = true;
        for peer in view.peers.values().filter(serves).chain([worker]) {
            let is_late = peer != worker && view.now > since + CHECK_TIMEOUT;
            let answer = answer(peer)
                .or_else(|| is_late.then(|| Err("it does not answer".to_owned())))
                .transpose();
            let refuse = |why| {
                format!(
                    "no server was stopped, because {} is not ready for this restore: {why}",
                    peer.name
                )
            };
            is_complete &= answer.map_err(refuse)?.is_some();
        }
        if is_complete {
            self.checked.clone_from(&restoration.backup);
        }
        Ok(is_complete.then_some(Phase::Reading))
    }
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

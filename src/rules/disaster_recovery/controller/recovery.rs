//! Carries out the steps of a recovery that is needed or has begun.

use std::time::{Duration, Instant};

use super::{
    members::MemberRecorder,
    messages::{Launcher, Outbox},
    records::{RETRY_INTERVAL, Records},
    survey::{Findings, Survey},
    view::View,
};
use crate::disaster_recovery::{
    evidence::{Evidence, Peer},
    local::{Staged, StoreAccess},
    record::{ClusterRecord, Restoration},
    steps::{ORDER_LIFETIME, RECORD_POLL_INTERVAL, RENEWAL_INTERVAL, Step},
};

const MIN_INTERVAL: Duration = Duration::from_millis(500);

#[derive(Debug, Default)]
pub(super) struct Recovery {
    /// The record to which all other fields refer.
    token: Option<u64>,
    survey: Option<Survey>,
    last_survey: Option<LastSurvey>,
    /// The number under which the store last had the record, and since when. A renewal writes it again.
    lease: Option<(u64, Instant)>,
    progress: Progress,
}

#[derive(Debug)]
struct LastSurvey {
    /// What the survey began with, and since when that has not changed.
    reports: Reports,
    unchanged_since: Instant,
    /// The time at which it is repeated even so.
    repeat_at: Instant,
}

#[derive(Debug, Clone, PartialEq, Eq)]
struct Reports {
    peers: Vec<Peer>,
    staged: Option<Staged>,
}

#[derive(Debug, Default)]
pub(super) struct Progress {
    pub(super) waiting: Option<String>,
    /// What the launcher should stage.
    pub(super) restoration: Option<Restoration>,
    /// True if the launcher should upload its data instead.
    pub(super) wants_export: bool,
}

/// The result of an attempt to carry out a step.
enum StepOutcome {
    Taken(Progress),
    /// The step must be tried again with the same evidence.
    Deferred,
}

impl Recovery {
    pub(super) fn progress(&self) -> &Progress {
        &self.progress
    }

    pub(super) fn handle_survey(&mut self, id: u64, findings: &Findings) {
        if let Some(survey) = &mut self.survey {
            survey.handle(id, findings);
        }
    }

    /// While a recovery is needed or has begun, runs surveys, and takes the step that follows from each. A survey adds
    /// the store's backups and the cloud's view of the hosts to the gossiped reports.
    pub(super) fn poll(
        &mut self,
        launcher: Option<&Launcher>,
        records: &mut Records,
        members: &mut MemberRecorder,
        view: &View<'_>,
        out: &mut Outbox,
    ) {
        // Start afresh if no recovery is needed, or if the record has changed.
        let evidence = evidence_of_need(records, view);
        if evidence.is_none() || self.token != records.token() {
            *self = Self {
                token: records.token(),
                ..Self::default()
            };
        }
        let Some(evidence) = evidence else { return };
        let renewed_at = self.track_lease(records.number(), view.now);

        // This agent's own gossiped report follows a new record within a second, and a survey would be outdated by it.
        // So none is kept until that report has the record's token or `RETRY_INTERVAL` has passed. Nor is one kept
        // while the store cannot be read.
        let is_reported = view
            .peers
            .get(&view.me)
            .is_some_and(|me| me.report.token == self.token);
        let awaits_own_report = !is_reported && evidence.record_age < RETRY_INTERVAL;
        if records.access() != StoreAccess::Read || awaits_own_report {
            self.survey = None;
            return;
        }
        // Any step may write the record, so none is taken while the store is busy or a write has just failed.
        if !records.can_write(view) {
            return;
        }

        // A leader or an intact majority refutes the order without a survey. Answers at the voters' ports need one,
        // because the cloud's proof outranks them.
        let without_ports = Evidence {
            unmanaged: None,
            ..evidence.clone()
        };
        if without_ports.is_refuted() {
            tracing::warn!("cancelling the recovery, because a majority of the voters is back");
            records.write(evidence.record.with_order(None), out.token(), view, out);
            return;
        }

        // Act on a survey that has ended. A deferred step keeps it for the next call.
        let staged = launcher.and_then(|launcher| launcher.staged.clone());
        if let Some((surveyed, step)) = self.surveyed_step(&evidence, staged.as_ref()) {
            let since_renewal = view.now - renewed_at;
            match take_step(step, &surveyed, since_renewal, records, members, view, out) {
                StepOutcome::Taken(progress) => self.finish_survey(progress),
                StepOutcome::Deferred => return,
            }
        }

        if self.survey.is_none() && records.is_settled() {
            let peers = view.peers.values().cloned().collect();
            self.begin_survey_if_due(Reports { peers, staged }, evidence, view.now, out);
        }
    }

    /// If a survey has ended, returns its evidence and the step that follows. A failed one gives the `current` evidence
    /// and a wait.
    fn surveyed_step(
        &self,
        current: &Evidence,
        staged: Option<&Staged>,
    ) -> Option<(Evidence, Step)> {
        match self.survey.as_ref()?.result()? {
            Ok(mut surveyed) => {
                // A server without an agent may have begun to listen since the survey began.
                surveyed.unmanaged.clone_from(&current.unmanaged);
                let step = surveyed.next_step(staged);
                Some((surveyed, step))
            }
            Err(error) => Some((current.clone(), Step::Wait(error))),
        }
    }

    /// Replaces the survey with the progress that it has led to, and logs a new reason to wait.
    fn finish_survey(&mut self, progress: Progress) {
        if let Some(reason) = &progress.waiting
            && progress.waiting != self.progress.waiting
        {
            tracing::info!(reason, "the recovery is waiting");
        }
        self.survey = None;
        self.progress = progress;
    }

    /// Returns the time since which the store has had the record under `number`, which is that of the last renewal.
    fn track_lease(&mut self, number: u64, now: Instant) -> Instant {
        if let Some((known_number, since)) = self.lease
            && known_number == number
        {
            return since;
        }

        self.lease = Some((number, now));
        now
    }

    /// Begins a survey if the reports have changed, or if it is time to ask the cloud again. While the reports stay the
    /// same, the interval grows: it is an eighth of the time for which they have not changed, within fixed limits.
    fn begin_survey_if_due(
        &mut self,
        reports: Reports,
        evidence: Evidence,
        now: Instant,
        out: &mut Outbox,
    ) {
        let mut unchanged_since = now;
        if let Some(last) = &self.last_survey
            && last.reports == reports
        {
            if now < last.repeat_at {
                return;
            }
            unchanged_since = last.unchanged_since;
        }

        let waited = now - unchanged_since;
        let interval = (waited / 8).clamp(MIN_INTERVAL, RECORD_POLL_INTERVAL);
        self.last_survey = Some(LastSurvey {
            reports,
            unchanged_since,
            repeat_at: now + interval,
        });
        self.survey = Some(Survey::begin(evidence, out));
    }
}

/// Returns the evidence if a recovery has begun, or if an automatic one is allowed and may be needed.
fn evidence_of_need(records: &Records, view: &View<'_>) -> Option<Evidence> {
    let may_recover = records.known()?.order.is_some() || view.settings.auto_recover;
    if !may_recover || records.conflict(view).is_some() {
        return None;
    }

    let evidence = records.evidence(view);
    evidence.may_need_recovery().then_some(evidence)
}

/// Carries out `step`, and renews the order or gives it up when that is due. `since_renewal` is the time since this
/// agent saw the latest write of the record, by any host. Returns `Deferred` if an `End` step must wait for a lookup of
/// the members' volumes.
fn take_step(
    step: Step,
    evidence: &Evidence,
    since_renewal: Duration,
    records: &mut Records,
    members: &mut MemberRecorder,
    view: &View<'_>,
    out: &mut Outbox,
) -> StepOutcome {
    let me = evidence.peers.get(&view.me);
    let mut progress = Progress::default();
    let mut works_on_order = false;

    // A step that is idle or writes a record returns at once. The others wait, and go on to the lease below.
    // `Export` and `Stage` are work for the local launcher; after an error in staging, this host lets the order lapse.
    // `Close` begins an automatic recovery, and `End` commits or cancels one.
    match step {
        Step::Idle => return StepOutcome::Taken(progress),
        Step::Wait(why) => progress.waiting = Some(why),
        Step::Export => {
            progress.waiting = me.map(Peer::describe_export);
            progress.wants_export = true;
            works_on_order = true;
        }
        Step::Stage(restoration) => {
            progress.waiting = me.map(Peer::describe_progress);
            progress.restoration = Some(restoration);
            works_on_order = me.is_some_and(|me| me.report.error.is_none());
        }
        Step::Close(_) if view.is_in_maintenance => {
            progress.waiting = Some("maintenance mode is on".to_owned());
        }
        Step::Close(record) => {
            tracing::warn!(
                "a majority of the voters is proven to be lost: starting an automatic recovery"
            );
            records.write(record, out.token(), view, out);
            return StepOutcome::Taken(progress);
        }
        Step::End(record) => return end_recovery(record, records, members, view, out),
    }

    // The order is a lease. A host that works on it renews it by writing the same record again.
    if works_on_order && since_renewal >= RENEWAL_INTERVAL {
        records.write(evidence.record.clone(), evidence.record.token, view, out);
        return StepOutcome::Taken(progress);
    }

    // If no host has renewed it in time, the recovery may be cancelled with the reason for the wait.
    let has_lapsed = since_renewal >= ORDER_LIFETIME + records.slack();
    if has_lapsed
        && let Some(why) = &progress.waiting
        && let Some(record) = evidence.give_up(why)
    {
        return end_recovery(record, records, members, view, out);
    }
    StepOutcome::Taken(progress)
}

/// Writes the record that commits or cancels the recovery. Unless the recovery is being given up, the write is deferred
/// until the members' volumes have been looked up.
fn end_recovery(
    mut record: ClusterRecord,
    records: &mut Records,
    members: &mut MemberRecorder,
    view: &View<'_>,
    out: &mut Outbox,
) -> StepOutcome {
    if let Some((_, reason)) = &record.given_up {
        tracing::warn!(reason, "cancelling the recovery, which cannot go on");
    } else {
        let are_volumes_looked_up = members.add_volumes(&mut record.members, view.now, out);
        if !are_volumes_looked_up {
            return StepOutcome::Deferred;
        }
    }

    records.write(record, out.token(), view, out);
    StepOutcome::Taken(Progress::default())
}

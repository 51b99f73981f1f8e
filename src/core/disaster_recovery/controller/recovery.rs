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
    record::Restoration,
    steps::{ORDER_LIFETIME, RECORD_POLL_INTERVAL, RENEWAL_INTERVAL, Step},
};

const MIN_INTERVAL: Duration = Duration::from_millis(500);

#[derive(Debug, Default)]
pub(super) struct Recovery {
    /// The record to which all other fields refer.
    token: Option<u64>,
    survey: Option<Survey>,
    /// What the last survey began with, since when that has not changed, and when to repeat it anyway.
    last: Option<(Reports, Instant, Instant)>,
    /// The number under which the store last had the record, and since when. A renewal writes it again.
    lease: Option<(u64, Instant)>,
    progress: Progress,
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

impl Recovery {
    pub(super) fn progress(&self) -> &Progress {
        &self.progress
    }

    pub(super) fn handle_survey(&mut self, id: u64, findings: &Findings) {
        self.survey
            .iter_mut()
            .for_each(|survey| survey.handle(id, findings));
    }

    pub(super) fn poll(
        &mut self,
        launcher: Option<&Launcher>,
        (records, members): (&mut Records, &mut MemberRecorder),
        view: &View<'_>,
        out: &mut Outbox,
    ) {
        let may_act = records
            .known()
            .is_some_and(|it| it.order.is_some() || view.settings.auto_recover)
            && records.conflict(view).is_none();
        let evidence = may_act
            .then(|| records.evidence(view))
            .filter(Evidence::may_need_recovery);
        if evidence.is_none() || self.token != records.token() {
            *self = Self {
                token: records.token(),
                ..Self::default()
            };
        }
        let Some(evidence) = evidence else { return };
        let lease = self.lease.filter(|(number, _)| *number == records.number());
        let (_, renewed_at) = *self
            .lease
            .insert(lease.unwrap_or((records.number(), view.now)));
        // This agent's own report follows a new record within a second.
        let is_reported = view
            .peers
            .get(&view.me)
            .is_some_and(|me| me.report.token == self.token);
        if records.access() != StoreAccess::Read
            || !is_reported && evidence.record_age < RETRY_INTERVAL
        {
            self.survey = None;
            return;
        }
        if !records.can_write(view) {
            return;
        }
        if evidence.is_refuted() {
            tracing::warn!("cancelling the recovery, because a majority of the voters is back");
            return records.write(evidence.record.with_order(None), out.token(), view, out);
        }
        let staged = launcher.and_then(|it| it.staged.clone());
        if let Some(mut result) = self.survey.as_ref().and_then(Survey::result) {
            // The ports may have opened since the survey began.
            if let Ok(surveyed) = &mut result {
                surveyed.unmanaged.clone_from(&evidence.unmanaged);
            }
            let (surveyed, step) = match &result {
                Ok(surveyed) => (surveyed, surveyed.next_step(staged.as_ref())),
                Err(error) => (&evidence, Step::Wait(error.clone())),
            };
            let idle = view.now - renewed_at;
            let Some(progress) = take_step(step, surveyed, idle, (records, members), view, out)
            else {
                return;
            };
            if let Some(reason) = &progress.waiting
                && progress.waiting != self.progress.waiting
            {
                tracing::info!(reason, "the recovery is waiting");
            }
            (self.survey, self.progress) = (None, progress);
        }
        let peers = view.peers.values().cloned().collect();
        let reports = Reports { peers, staged };
        if self.survey.is_none() && records.is_settled() && self.is_survey_due(reports, view.now) {
            self.survey = Some(Survey::begin(evidence, out));
        }
    }

    /// Returns true if the reports have changed, or if it is time to ask the cloud again. That gets rarer as a wait lasts.
    fn is_survey_due(&mut self, reports: Reports, now: Instant) -> bool {
        let since = match &self.last {
            Some((known, _, due)) if *known == reports && now < *due => return false,
            Some((known, since, _)) if *known == reports => *since,
            Some(_) | None => now,
        };
        self.last = Some((
            reports,
            since,
            now + ((now - since) / 8).clamp(MIN_INTERVAL, RECORD_POLL_INTERVAL),
        ));
        true
    }
}

/// Returns `None` if the step must be tried again with the same evidence. `idle` is the time since the last renewal.
fn take_step(
    step: Step,
    evidence: &Evidence,
    idle: Duration,
    (records, members): (&mut Records, &mut MemberRecorder),
    view: &View<'_>,
    out: &mut Outbox,
) -> Option<Progress> {
    let (mut progress, me) = (Progress::default(), evidence.peers.get(&view.me));
    let mut is_working = true;
    match step {
        Step::Idle => return Some(progress),
        Step::Wait(why) => (progress.waiting, is_working) = (Some(why), false),
        Step::Proxy(why) => progress.waiting = Some(why),
        Step::Export => {
            (progress.waiting, progress.wants_export) = (me.map(Peer::describe_export), true)
        }
        Step::Stage(restoration) => {
            (progress.waiting, progress.restoration) =
                (me.map(Peer::describe_progress), Some(restoration));
            is_working = me.is_some_and(|me| me.report.error.is_none());
        }
        Step::Close(_) if view.is_in_maintenance => {
            (progress.waiting, is_working) = (Some("maintenance mode is on".to_owned()), false);
        }
        Step::Close(record) => {
            tracing::warn!(
                "a majority of the voters is proven to be lost: starting an automatic recovery"
            );
            records.write(record, out.token(), view, out);
            return Some(progress);
        }
        Step::End(mut record) => {
            if let Some((_, reason)) = &record.given_up {
                tracing::warn!(reason, "cancelling the recovery, which cannot go on");
            } else if !members.add_volumes(&mut record.members, view.now, out) {
                return None;
            }
            records.write(record, out.token(), view, out);
            return Some(progress);
        }
    }
    if is_working && idle >= RENEWAL_INTERVAL {
        records.write(evidence.record.clone(), evidence.record.token, view, out);
    } else if idle >= ORDER_LIFETIME + records.slack()
        && let Some(record) = progress
            .waiting
            .as_ref()
            .and_then(|why| evidence.give_up(why))
    {
        return take_step(
            Step::End(record),
            evidence,
            idle,
            (records, members),
            view,
            out,
        );
    }
    Some(progress)
}

//! Does this host's part before a requested restore stops any server, and answers the agent that asked for it.

use std::time::{Duration, Instant};

use super::{
    messages::{BackupKind, Launcher},
    schedule::Schedule,
    view::View,
};
use crate::disaster_recovery::{evidence::Job, record::Restoration};

/// The downloaded, the intermediate and the restored copy.
const RESTORER_COPIES: u64 = 3;
/// How long a launcher that is staging may be silent. Its writes can block it.
const MAX_SILENCE: Duration = Duration::from_secs(30);
const MIB: u64 = 1 << 20;

#[derive(Debug, Default)]
pub(super) struct Preparation {
    question: Option<u64>,
    has_begun: bool,
    /// The last time at which the launcher was known to be staging.
    staging_at: Option<Instant>,
    answer: Option<Result<Option<String>, String>>,
}

impl Preparation {
    pub(super) fn is_asked(&self) -> bool {
        self.question.is_some()
    }

    pub(super) fn answer(&self) -> Option<(u64, Result<Option<String>, String>)> {
        self.question.zip(self.answer.clone())
    }

    /// Returns what the launcher should stage.
    pub(super) fn poll(
        &mut self,
        launcher: Option<&Launcher>,
        schedule: &mut Schedule,
        view: &View<'_>,
    ) -> Option<Restoration> {
        // Without a key, anyone could ask.
        let is_trusted = !view.settings.deployment.keys.is_empty();
        let question = if is_trusted {
            view.peers
                .values()
                .find_map(|it| it.report.question.as_ref())
        } else {
            None
        };
        if self.question != question.map(|it| it.id) {
            *self = Self {
                question: question.map(|it| it.id),
                ..Self::default()
            };
        }
        let (Some(question), None) = (question, &self.answer) else {
            return None;
        };
        let is_mine = question.node == view.me;
        self.answer = match (&question.job, launcher) {
            (Job::Backup, _) if is_mine => {
                if !std::mem::replace(&mut self.has_begun, true) {
                    schedule.request(BackupKind::Requested, view.now);
                }
                schedule.result().map(|result| result.clone().map(Some))
            }
            (Job::Backup, _) => None,
            (Job::Stage { .. }, None)
                if self
                    .staging_at
                    .is_some_and(|at| view.now < at + MAX_SILENCE) =>
            {
                None
            }
            (Job::Stage { .. }, None) => Some(Err("its `exec` does not respond".to_owned())),
            (Job::Stage { restoration, bytes }, Some(launcher)) => {
                let needed = if is_mine {
                    bytes.saturating_mul(RESTORER_COPIES)
                } else {
                    *bytes
                };
                let free = launcher.free_bytes?;
                match &launcher.error {
                    Some(error)
                        if launcher
                            .failed_order
                            .is_none_or(|it| it == restoration.order) =>
                    {
                        Some(Err(error.clone()))
                    }
                    // Where no server runs, an attempt does no harm.
                    _ if !self.has_begun && launcher.is_running && free < needed => {
                        Some(Err(format!(
                            "its data volume needs more free space: room for {} MiB of data, where it has {} MiB",
                            needed.div_ceil(MIB),
                            free / MIB
                        )))
                    }
                    _ if is_mine
                        && launcher
                            .staged
                            .as_ref()
                            .is_none_or(|it| it.restoration != *restoration) =>
                    {
                        (self.has_begun, self.staging_at) = (true, Some(view.now));
                        return Some(restoration.clone());
                    }
                    Some(_) | None => Some(Ok(None)),
                }
            }
        };
        None
    }
}

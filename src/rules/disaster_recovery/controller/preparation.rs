//! Does this host's part before a requested restore stops any server, and answers the agent that asked for it.

use std::time::{Duration, Instant};

use super::{
    messages::{BackupKind, Launcher},
    schedule::Schedule,
    view::View,
};
use crate::disaster_recovery::{
    evidence::{Job, Question},
    record::Restoration,
};

/// The downloaded, the intermediate and the restored copy.
const RESTORER_COPIES: u64 = 3;
/// How long a launcher that is staging may be silent. Its writes can block it.
const MAX_SILENCE: Duration = Duration::from_secs(30);
const MIB: u64 = 1 << 20;

#[derive(Debug, Default)]
pub(super) struct Preparation {
    /// The id of the question to which all other fields refer.
    question: Option<u64>,
    /// True once this host has started the backup or the staging.
    has_begun: bool,
    /// The last time at which the launcher was known to be staging.
    staging_at: Option<Instant>,
    /// This host's answer, once it has one: the id of any backup that it has taken, or else the obstacle.
    answer: Option<Result<Option<String>, String>>,
}

impl Preparation {
    pub(super) fn is_asked(&self) -> bool {
        self.question.is_some()
    }

    pub(super) fn answer(&self) -> Option<(u64, Result<Option<String>, String>)> {
        self.question.zip(self.answer.clone())
    }

    /// Works on the question that an agent gossips before a restore, until this host has an answer. A backup is taken
    /// only by the host that the question names, but every host answers a question about staging (restoring a backup
    /// beside the present data). Without a gossip key, questions are ignored. Returns what the launcher should stage.
    pub(super) fn poll(
        &mut self,
        launcher: Option<&Launcher>,
        schedule: &mut Schedule,
        view: &View<'_>,
    ) -> Option<Restoration> {
        let question = open_question(view);
        let id = question.map(|question| question.id);
        if self.question != id {
            *self = Self {
                question: id,
                ..Self::default()
            };
        }

        let question = question?;
        if self.answer.is_some() {
            return None;
        }

        let is_mine = question.node == view.me;
        match &question.job {
            Job::Backup if is_mine => {
                self.back_up(schedule, view.now);
                None
            }
            Job::Backup => None,
            Job::Stage { restoration, bytes } => {
                self.stage(restoration, *bytes, is_mine, launcher, view.now)
            }
        }
    }

    /// Requests one backup, and answers with its result once there is one.
    fn back_up(&mut self, schedule: &mut Schedule, now: Instant) {
        if !self.has_begun {
            self.has_begun = true;
            schedule.request(BackupKind::Requested, now);
        }
        if let Some(result) = schedule.result() {
            self.answer = Some(result.clone().map(Some));
        }
    }

    /// Sets `self.answer` once it is known whether this host is ready for the restore of a backup of `bytes`. Every
    /// host needs a launcher without an error and, if its server runs, enough free space. The restorer's launcher must
    /// also stage the backup, and until it has, this returns what to stage. `None` means either that the answer is set,
    /// or that a later poll must try again.
    fn stage(
        &mut self,
        restoration: &Restoration,
        bytes: u64,
        is_restorer: bool,
        launcher: Option<&Launcher>,
        now: Instant,
    ) -> Option<Restoration> {
        // The launcher has no fresh report. That is an obstacle, unless it was recently staging, which can block it.
        let Some(launcher) = launcher else {
            let may_be_staging = self.staging_at.is_some_and(|at| now < at + MAX_SILENCE);
            if !may_be_staging {
                self.answer = Some(Err("its `exec` does not respond".to_owned()));
            }
            return None;
        };

        // The launcher measures its free space only once it has been told that the matter is urgent, which the
        // controller does while a question is open. Until the figure arrives, there is no answer.
        let free = launcher.free_bytes?;

        // The launcher's error is an obstacle, unless it is about the staging for another order.
        if let Some(error) = &launcher.error
            && launcher
                .failed_order
                .is_none_or(|order| order == restoration.order)
        {
            self.answer = Some(Err(error.clone()));
            return None;
        }

        // The free space is checked only before the staging has begun to use it, and only beside a running server,
        // which a full volume would harm.
        let copies = if is_restorer { RESTORER_COPIES } else { 1 };
        let needed = bytes.saturating_mul(copies);
        if !self.has_begun && launcher.is_running && free < needed {
            self.answer = Some(Err(format!(
                "its data volume needs more free space: room for {} MiB of data, where it has {} \
                 MiB",
                needed.div_ceil(MIB),
                free / MIB
            )));
            return None;
        }

        let is_staged = launcher
            .staged
            .as_ref()
            .is_some_and(|staged| staged.restoration == *restoration);
        if is_restorer && !is_staged {
            self.has_begun = true;
            self.staging_at = Some(now);
            return Some(restoration.clone());
        }

        // The host is ready. `None` says that it has taken no backup.
        self.answer = Some(Ok(None));
        None
    }
}

/// Returns the question that the hosts answer: that of the agent with the lowest id, if several ask.
fn open_question<'a>(view: &'a View<'_>) -> Option<&'a Question> {
    // Without a key, anyone could ask.
    if view.settings.deployment.keys.is_empty() {
        return None;
    }
    view.peers
        .values()
        .find_map(|peer| peer.report.question.as_ref())
}

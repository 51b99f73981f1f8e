//! Completes the hosts' reports with the backups and a census, which must be taken after them.

use super::messages::{Action, Outbox};
use crate::disaster_recovery::evidence::{Census, Evidence, StoredBackup};

pub(super) type Findings = Result<(Census, Vec<StoredBackup>), String>;

#[derive(Debug)]
pub(super) struct Survey {
    id: u64,
    evidence: Evidence,
    result: Option<Result<(), String>>,
}

impl Survey {
    pub(super) fn begin(evidence: Evidence, out: &mut Outbox) -> Self {
        let id = out.token();
        out.actions
            .push(Action::Survey(id, evidence.absent_members()));
        Self {
            id,
            evidence,
            result: None,
        }
    }

    pub(super) fn handle(&mut self, id: u64, findings: &Findings) {
        if id != self.id {
            return;
        }

        match findings.clone() {
            Ok((census, backups)) => {
                self.evidence.census = census;
                self.evidence.backups = backups;
                self.result = Some(Ok(()));
            }
            Err(error) => self.result = Some(Err(error)),
        }
    }

    /// Returns `None` while it is under way.
    pub(super) fn result(&self) -> Option<Result<Evidence, String>> {
        Some(self.result.clone()?.map(|()| self.evidence.clone()))
    }
}

//! Has the checked copies of the data pass their endpoint checks again, on a client's behalf.

use std::time::Instant;

use chronik_core::seats::{MustStay, RECHECK_TIMEOUT};
use chronik_os::clock::now;
use tokio::time::timeout;

use super::Handle;
use crate::snapshot::Snapshot;

impl Handle {
    /// Asks every checked copy to pass its checks again, and returns the time of that request.
    pub(crate) fn request_recheck(&self) -> Instant {
        let at = now();
        self.channels
            .recheck_requested
            .send_modify(|latest| *latest = Some(at).max(*latest));
        self.channels.refresh.notify_one();
        at
    }

    /// Succeeds once every copy that counts as checked in `snapshot` has passed checks that began after this call.
    pub(crate) async fn recheck_copies(&self, snapshot: &Snapshot) -> Result<(), MustStay> {
        let holders = Vec::from_iter(snapshot.roster.list.copies.checked().cloned());
        if holders.is_empty() {
            return Ok(());
        }

        let since = self.request_recheck();
        let mut answer = snapshot.roster.list.check_again(&holders, since);
        let is_decided = |latest: &Snapshot| {
            answer = latest.roster.list.check_again(&holders, since);
            !answer.as_ref().is_err_and(MustStay::is_pending)
        };
        timeout(RECHECK_TIMEOUT, self.wait_for(is_decided))
            .await
            .ok();

        match answer {
            Err(MustStay::Rechecking(name)) => Err(MustStay::Unconfirmed(name)),
            decided => decided,
        }
    }
}

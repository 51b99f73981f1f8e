//! Limits the time without progress, for work whose duration depends on the size of the data.

use std::time::Duration;

/// How often the progress is read within one limit.
const CHECKS: u32 = 10;

/// Awaits `work`. Returns `None` once `progress` has returned the same value for `limit`.
pub async fn unless_stalled<T, P: PartialEq>(
    limit: Duration,
    mut progress: impl FnMut() -> P,
    work: impl Future<Output = T>,
) -> Option<T> {
    let stalled = async {
        let mut last = progress();
        let mut checks_without_progress = 0;
        while checks_without_progress < CHECKS {
            tokio::time::sleep(limit / CHECKS).await;

            let current = progress();
            if current == last {
                checks_without_progress += 1;
            } else {
                checks_without_progress = 0;
            }
            last = current;
        }
    };

    tokio::select! {
        biased;
        done = work => Some(done),
        () = stalled => None,
    }
}

//! Sends the requests about this host's seat to the event loop, and waits for the ballots that they need.

use std::time::Duration;

use axum::http::StatusCode;
use chronik_core::succession::{Asker, NoPeers, Peers, RecordAs, Refusal, SeatReport};
use tokio::time::{sleep, timeout};

use super::bootstrap::to_api_bootstrap;
use crate::{
    handle::HandleError,
    http::{response::problem::Problem, state::Api},
};

/// Time for which a request waits for a ballot. That takes two round trips, and a write for each.
const BALLOT_WAIT: Duration = Duration::from_secs(3);
pub(super) const RECHECK_INTERVAL: Duration = Duration::from_millis(50);

/// Fails if the reported data may not start on this host, or if the server may not create its cluster.
pub(super) async fn check_report(
    api: &Api,
    report: SeatReport,
) -> Result<Option<RecordAs>, Problem> {
    after_ballot(api, || api.handle.peers.check_report(report.clone())).await
}

/// Waits briefly until most voters have stored that this host's seat is full. Without them, the server starts anyway.
pub(super) async fn await_full_seat(api: &Api) {
    let agreed = async {
        while api.handle.peers.is_report_pending().await {
            sleep(RECHECK_INTERVAL).await;
        }
    };
    timeout(BALLOT_WAIT, agreed).await.ok();
}

pub(super) async fn ask(api: &Api, asker: Asker) -> Result<Peers, Problem> {
    after_ballot(api, || api.handle.peers.ask(asker)).await
}

/// Repeats `request` for a short time while its answer depends on a ballot.
async fn after_ballot<T, F>(api: &Api, request: impl Fn() -> F) -> Result<T, Problem>
where
    F: Future<Output = Result<T, HandleError<NoPeers>>>,
{
    let mut rechecks = BALLOT_WAIT.as_millis() / RECHECK_INTERVAL.as_millis();
    loop {
        match request().await {
            Ok(answer) => return Ok(answer),
            Err(HandleError::Refused(NoPeers::Agreeing)) if rechecks > 0 => rechecks -= 1,
            Err(HandleError::Refused(reason)) => return Err(explain(api, &reason)),
            Err(error) => return Err(error.into()),
        }
        sleep(RECHECK_INTERVAL).await;
    }
}

pub(super) fn explain(api: &Api, reason: &NoPeers) -> Problem {
    let snapshot = api.handle.snapshot();

    if matches!(reason, NoPeers::Refused(Refusal::Replaced(_))) {
        return Problem::new(StatusCode::GONE, reason.to_string());
    }
    if reason.is_final() {
        return Problem::conflict(reason);
    }
    if *reason == NoPeers::NoCluster && snapshot.founding.decision.group().is_none() {
        return unavailable(to_api_bootstrap(&snapshot.founding, &snapshot).why());
    }
    unavailable(reason.to_string())
}

pub(super) fn unavailable(detail: impl Into<String>) -> Problem {
    Problem::new(StatusCode::SERVICE_UNAVAILABLE, detail)
}

#[cfg(test)]
mod tests {
    use std::{cell::Cell, future::ready};

    use super::*;
    use crate::http::fixture;

    #[tokio::test]
    async fn request_is_repeated_only_during_a_ballot_and_only_for_three_seconds() {
        let (api, ..) = fixture::api();

        for (refusal, refusals, expected) in [
            (NoPeers::Agreeing, 2, (true, 3)),
            (NoPeers::Agreeing, 61, (false, 61)),
            (NoPeers::NoQuorum, 2, (false, 1)),
        ] {
            let requests = Cell::new(0);
            let answer = after_ballot(&api, || {
                requests.set(requests.get() + 1);
                ready(if requests.get() > refusals {
                    Ok(())
                } else {
                    Err(HandleError::Refused(refusal.clone()))
                })
            });

            assert_eq!(
                (answer.await.is_ok(), requests.get()),
                expected,
                "{refusal}"
            );
        }
    }
}

//! Sends the requests about this host's seat to the event loop, and waits for the ballots that they need.

use std::{mem, time::Duration};

use axum::http::StatusCode;
use chronik_core::seats::{Asker, Awaited, NoPeers, Peers, RecordAs, Refusal, SeatReport};
use chronik_os::clock::now;
use tokio::time::timeout;

use super::bootstrap::to_api_bootstrap;
use crate::{
    handle::HandleError,
    http::{response::problem::Problem, state::Api},
};

/// Time for which a request waits for ballots. Each takes two round trips and two writes, and a bootstrap begins with a
/// second in which its hosts must stay the same.
const BALLOT_WAIT: Duration = Duration::from_secs(3);
/// Time for which it waits for the next step of another host's server. One that is already running takes that step at
/// once, or after the 200 ms between two requests of `peers`. Otherwise the caller should soon learn which host to start.
const SERVER_WAIT: Duration = Duration::from_millis(500);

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
        loop {
            let change = api.handle.peers.next_change();
            if !api.handle.peers.is_report_pending().await {
                return;
            }
            change.await;
        }
    };
    timeout(BALLOT_WAIT, agreed).await.ok();
}

pub(super) async fn ask(api: &Api, asker: Asker) -> Result<Peers, Problem> {
    let mut is_retry = false;
    after_ballot(api, || {
        api.handle
            .peers
            .ask(asker, mem::replace(&mut is_retry, true))
    })
    .await
}

/// Repeats `request` after each change of the seats, for a short time, while its answer depends on one.
async fn after_ballot<T, F>(api: &Api, request: impl FnMut() -> F) -> Result<T, Problem>
where
    F: Future<Output = Result<T, HandleError<NoPeers>>>,
{
    let next_change = || api.handle.peers.next_change();
    match repeat_on_change(request, next_change).await {
        Ok(answer) => Ok(answer),
        Err(HandleError::Refused(reason)) => Err(explain(api, &reason)),
        Err(error) => Err(error.into()),
    }
}

async fn repeat_on_change<T, F, C>(
    mut request: impl FnMut() -> F,
    next_change: impl Fn() -> C,
) -> Result<T, HandleError<NoPeers>>
where
    F: Future<Output = Result<T, HandleError<NoPeers>>>,
    C: Future<Output = ()>,
{
    let began = now();
    loop {
        let change = next_change();
        let awaited = match request().await {
            Err(HandleError::Refused(reason)) if let Some(awaited) = reason.awaited() => awaited,
            answer => return answer,
        };

        let remaining = BALLOT_WAIT.saturating_sub(began.elapsed());
        let patience = match awaited {
            Awaited::Ballot => remaining,
            Awaited::OtherServer => remaining.min(SERVER_WAIT),
        };
        if remaining.is_zero() || timeout(patience, change).await.is_err() {
            // The reason may have changed without the seats, as when the quorum is lost.
            return request().await;
        }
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
    let lacks_cluster = matches!(reason, NoPeers::NoCluster | NoPeers::Bootstrapping);
    if lacks_cluster && snapshot.founding.decision.group().is_none() {
        return unavailable(to_api_bootstrap(&snapshot.founding, &snapshot).why());
    }
    unavailable(reason.to_string())
}

pub(super) fn unavailable(detail: impl Into<String>) -> Problem {
    Problem::new(StatusCode::SERVICE_UNAVAILABLE, detail)
}

#[cfg(test)]
mod tests {
    use std::{
        cell::Cell,
        future::{pending, ready},
    };

    use chronik_core::bootstrap::DisplayList;

    use super::*;

    /// Returns whether a request that is refused five times gets its answer, and how often it is sent.
    async fn outcome(refusal: NoPeers, do_seats_change: bool) -> (bool, u32) {
        let requests = Cell::new(0);
        let request = || {
            requests.set(requests.get() + 1);
            ready(if requests.get() > 5 {
                Ok(())
            } else {
                Err(HandleError::Refused(refusal.clone()))
            })
        };
        let next_change = || async move {
            if !do_seats_change {
                pending::<()>().await;
            }
        };

        let answer = repeat_on_change(request, next_change).await;
        (answer.is_ok(), requests.get())
    }

    fn awaited_refusals() -> [NoPeers; 4] {
        [
            NoPeers::Bootstrapping,
            NoPeers::Agreeing,
            NoPeers::AwaitingSeats(DisplayList(vec!["n2".to_owned()])),
            NoPeers::AwaitingCreator("n1".to_owned()),
        ]
    }

    #[tokio::test]
    async fn request_is_repeated_after_each_change_that_may_answer_it() {
        for refusal in awaited_refusals() {
            assert_eq!(outcome(refusal.clone(), true).await, (true, 6), "{refusal}");
        }
    }

    #[tokio::test]
    async fn request_is_repeated_once_if_the_seats_do_not_change() {
        let outcomes = awaited_refusals().map(|refusal| outcome(refusal, false));

        let outcomes = futures_util::future::join_all(outcomes).await;

        assert_eq!(outcomes, [(false, 2); 4]);
    }

    #[tokio::test]
    async fn other_refusals_are_returned_at_once() {
        for refusal in [NoPeers::NoCluster, NoPeers::NoQuorum, NoPeers::NoSeat(3)] {
            assert_eq!(
                outcome(refusal.clone(), true).await,
                (false, 1),
                "{refusal}"
            );
        }
    }
}

//! Gives readers the current status. That is the one which the event loop has published with the latest snapshot, until
//! anything else that it has read changes. The first reader then assesses it again, for all.

use std::{sync::Arc, time::Instant};

use super::{
    assessed::AssessedStatus,
    report::{self, timed_facts},
};
use crate::{
    operator::{backup::state::BackupChanges, state::OperatorState},
    snapshot::Snapshot,
};

pub(crate) fn status(
    state: &OperatorState,
    latest_snapshot: impl Fn() -> Arc<Snapshot>,
    now: Instant,
) -> Arc<AssessedStatus> {
    // The snapshot is read second, because the index that a new assessment inherits must not be newer than its content.
    let last = state.status.last_assessed();
    let snapshot = latest_snapshot();
    if let Some(last) = &last
        && is_current(last, state, &snapshot, now)
    {
        return Arc::clone(last);
    }

    let report = report::assess(state, &snapshot, now);
    state.status.share(snapshot, report, last.as_ref())
}

fn is_current(
    assessed: &AssessedStatus,
    state: &OperatorState,
    snapshot: &Arc<Snapshot>,
    now: Instant,
) -> bool {
    let basis = &assessed.report.basis;
    Arc::ptr_eq(&assessed.snapshot, snapshot)
        && basis.change_count == state.change_count()
        && !basis.backup.as_ref().is_some_and(BackupChanges::has_any)
        && basis.timed == timed_facts(state, snapshot, now)
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use chronik_core::membership::MemberStatus;

    use super::*;
    use crate::{http::fixture, operator::status::tracker::StatusTracker};

    #[test]
    fn readers_get_the_status_that_was_published_with_the_snapshot() {
        let state = OperatorState::default();
        let snapshot = Arc::new(fixture::snapshot(7));
        let mut tracker = StatusTracker::default();

        let report = tracker.assess(&state, &snapshot, &snapshot.view, snapshot.taken);
        tracker.publish(&state.status, &snapshot, report);

        let published = state.status.last_assessed().unwrap();
        let read = status(&state, || snapshot.clone(), snapshot.taken);
        assert!(Arc::ptr_eq(&read, &published));
        assert_eq!(read.report.response.index, snapshot.about.index_base() + 1);
    }

    #[test]
    fn change_of_a_feature_or_the_passing_of_time_is_assessed_at_once_and_only_once() {
        let state = OperatorState::default();
        let snapshot = Arc::new(fixture::snapshot(7));
        let read = |seconds| {
            let now = snapshot.taken + Duration::from_secs(seconds);
            let assessed = status(&state, || snapshot.clone(), now);
            let mut problems = assessed.report.response.problems.iter();
            let is_leaving = problems.any(|problem| problem.code == "leave_pending");
            (assessed.revision, is_leaving)
        };
        assert_eq!([read(0), read(1)], [(1, false); 2]);

        // An attempt to leave counts for 20 s.
        let obstacle = Some("no spare".to_owned());
        state.launch.record_leave_attempt(obstacle, snapshot.taken);

        assert_eq!([read(2), read(19)], [(2, true); 2]);
        assert_eq!([read(20), read(60)], [(3, false); 2]);
    }

    #[test]
    fn revision_of_the_hosts_outlasts_a_snapshot_that_leaves_them_alike() {
        let state = OperatorState::default();
        let read = |snapshot: Snapshot| {
            let snapshot = Arc::new(snapshot);
            let assessed = status(&state, || snapshot.clone(), snapshot.taken);
            (assessed.revision, assessed.hosts_revision)
        };

        let mut with_other_health = fixture::snapshot(8);
        let members = &mut Arc::make_mut(&mut with_other_health.membership).members;
        members.get_mut(&fixture::id(3)).unwrap().status = MemberStatus::Alive;

        assert_eq!(read(fixture::snapshot(7)), (1, 1));
        assert_eq!(read(fixture::snapshot(7)), (2, 1));
        assert_eq!(read(fixture::snapshot(8)), (3, 3));
        assert_eq!(read(with_other_health), (4, 4));
    }
}

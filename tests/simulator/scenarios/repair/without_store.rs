//! Runs `voters recover` where no store can arbitrate, beside an old majority and through crashes.

use super::directed::{FOREVER, SECOND};
use crate::world::deployment::{Deployment, Recovery, Setup, faults::FaultKind, operator::Mutant};

/// The host on which the cluster is recovered.
const SURVIVOR: usize = 0;
const OLD_MAJORITY: [usize; 2] = [1, 2];

fn deploy(recovery: Recovery) -> Deployment {
    Deployment::new(
        1,
        &Setup {
            recovery,
            ..Setup::etcd(3, 0)
        },
    )
}

/// An operator recovers the cluster on an isolated voter, while the other two still run the old one. The mutant ignores
/// the order to stop a server, so its old hosts neither stop nor join.
#[test]
fn old_majority_stops_on_the_first_contact_and_later_joins() {
    for mutant in [None, Some(Mutant::UnsupervisedServers)] {
        let mut run = deploy(Recovery::WithoutStore);
        run.operator.mutant = mutant;
        run.inject(FaultKind::Isolation, SURVIVOR, 80 * SECOND);
        run.run_for(60 * SECOND);

        // The replaced servers keep running while the partition lasts.
        run.recover(SURVIVOR).unwrap();
        run.run_for(19 * SECOND);
        assert_eq!(
            run.replaced_servers(),
            OLD_MAJORITY,
            "{mutant:?}\n{}",
            run.describe()
        );

        // The partition ends a second from now.
        run.run_for(30 * SECOND);
        let have_stopped = run.replaced_servers().is_empty();
        assert_eq!(
            have_stopped,
            mutant.is_none(),
            "{mutant:?}\n{}",
            run.describe()
        );

        // The old hosts join the recovered cluster.
        run.run_for(120 * SECOND);
        assert_eq!(
            run.is_complete(),
            mutant.is_none(),
            "{mutant:?}\n{}",
            run.describe()
        );
    }
}

/// An operator recovers the cluster on a voter that reaches neither its peers nor the store. The partition never ends,
/// so the old majority can learn of that only from the store, whose record gains a generation for each recovery.
#[test]
fn recovery_is_recorded_once_the_store_returns_and_stops_the_old_majority() {
    let mut run = deploy(Recovery::Automatic);
    run.inject(FaultKind::Isolation, SURVIVOR, FOREVER);
    run.inject(FaultKind::StoreOutage, SURVIVOR, 90 * SECOND);
    run.run_for(60 * SECOND);

    // The store does not know of the recovery, so the replaced servers keep running.
    run.recover(SURVIVOR).unwrap();
    run.run_for(25 * SECOND);
    assert_eq!(run.replaced_servers(), OLD_MAJORITY, "{}", run.describe());
    assert_eq!(run.record().generations.len(), 1, "{}", run.describe());

    // The outage of the store ends.
    run.run_for(30 * SECOND);
    assert!(run.replaced_servers().is_empty(), "{}", run.describe());
    assert_eq!(run.record().generations.len(), 2, "{}", run.describe());
    assert!(run.backup_state(SURVIVOR).conflict.is_none());
}

#[test]
fn agent_that_is_killed_at_any_step_finishes_with_all_of_its_writes() {
    for tenths in (1..60).step_by(6) {
        let delay = SECOND * tenths / 10;
        let mut run = deploy(Recovery::WithoutStore);
        run.inject_all(FaultKind::HostLoss, OLD_MAJORITY, FOREVER);
        run.run_for(60 * SECOND);
        let writes_before = run.contents_on(SURVIVOR).writes;

        run.recover(SURVIVOR).unwrap();
        run.run_for(delay);
        run.inject(FaultKind::AgentCrash, SURVIVOR, SECOND);
        run.run_for(60 * SECOND);

        // New writes show that the recovery has finished, because the survivor alone had no quorum in the old cluster.
        let has_new_writes = run.contents_on(SURVIVOR).writes > writes_before;
        assert!(has_new_writes, "{delay:?}\n{}", run.describe());
        assert!(
            run.restored_writes() >= writes_before,
            "{delay:?}\n{}",
            run.describe()
        );
        assert!(run.oracle.violations.is_empty(), "{delay:?}\n{}", run.log);
    }
}

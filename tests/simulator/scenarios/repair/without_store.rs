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

/// An operator recovers the cluster on an isolated voter, while the other two still run the old one.
#[test]
fn old_majority_stops_on_the_first_contact_and_later_joins() {
    let mut run = deploy(Recovery::WithoutStore);
    let partition = 80 * SECOND;
    let until_recovery = 60 * SECOND;
    run.inject(FaultKind::Isolation, SURVIVOR, partition);
    run.run_for(until_recovery);

    run.recover(SURVIVOR).unwrap();
    run.run_for(partition - until_recovery - SECOND);
    let running_old_cluster = run.replaced_servers();
    assert_eq!(running_old_cluster, OLD_MAJORITY, "{}", run.describe());

    // The partition ends a second from now.
    run.run_for(30 * SECOND);
    let running_old_cluster = run.replaced_servers();
    assert!(running_old_cluster.is_empty(), "{}", run.describe());

    run.run_for(120 * SECOND);
    let has_three_healthy_voters = run.is_complete();
    assert!(has_three_healthy_voters, "{}", run.describe());
}

/// An operator recovers the cluster on an isolated voter. With the injected bug, nothing stops the other two servers,
/// so the old cluster outlasts the partition.
#[test]
fn old_majority_that_ignores_the_order_to_stop_does_not_join() {
    let mut run = deploy(Recovery::WithoutStore);
    run.operator.mutant = Some(Mutant::UnsupervisedServers);
    let partition = 80 * SECOND;
    let until_recovery = 60 * SECOND;
    run.inject(FaultKind::Isolation, SURVIVOR, partition);
    run.run_for(until_recovery);

    run.recover(SURVIVOR).unwrap();
    run.run_for(partition - until_recovery - SECOND);
    let running_old_cluster = run.replaced_servers();
    assert_eq!(running_old_cluster, OLD_MAJORITY, "{}", run.describe());

    // The partition ends a second from now.
    run.run_for(30 * SECOND);
    let running_old_cluster = run.replaced_servers();
    assert!(!running_old_cluster.is_empty(), "{}", run.describe());

    run.run_for(120 * SECOND);
    let has_three_healthy_voters = run.is_complete();
    assert!(!has_three_healthy_voters, "{}", run.describe());
}

/// An operator recovers the cluster on a voter that reaches neither its peers nor the store. The partition never ends,
/// so the old majority can learn of that only from the store, whose record gains a generation for each recovery.
#[test]
fn recovery_is_recorded_once_the_store_returns_and_stops_the_old_majority() {
    let recorded_recoveries = |run: &Deployment| run.record().generations.len() - 1;
    let mut run = deploy(Recovery::Automatic);
    run.inject(FaultKind::Isolation, SURVIVOR, FOREVER);
    run.inject(FaultKind::StoreOutage, SURVIVOR, 90 * SECOND);
    run.run_for(60 * SECOND);

    // The store does not know of the recovery, so the replaced servers keep running.
    run.recover(SURVIVOR).unwrap();
    run.run_for(25 * SECOND);
    let running_old_cluster = run.replaced_servers();
    assert_eq!(running_old_cluster, OLD_MAJORITY, "{}", run.describe());
    assert_eq!(recorded_recoveries(&run), 0, "{}", run.describe());

    // The outage of the store ends 5 s from now.
    run.run_for(30 * SECOND);
    let running_old_cluster = run.replaced_servers();
    assert!(running_old_cluster.is_empty(), "{}", run.describe());
    assert_eq!(recorded_recoveries(&run), 1, "{}", run.describe());
    let foreign_owner_of_store = run.backup_state(SURVIVOR).conflict;
    assert_eq!(foreign_owner_of_store, None);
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

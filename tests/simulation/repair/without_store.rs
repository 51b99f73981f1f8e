//! Runs `voters recover` where no store can arbitrate, beside an old majority and through crashes.

use super::scenarios::{FOREVER, SECOND};
use crate::sim::deployment::{Deployment, Recovery, Setup, faults::FaultKind, operator::Mutant};

fn deploy(recovery: Recovery) -> Deployment {
    Deployment::new(
        1,
        &Setup {
            recovery,
            ..Setup::etcd(3, 0)
        },
    )
}

#[test]
fn old_majority_stops_on_the_first_contact_and_later_joins() {
    for mutant in [None, Some(Mutant::UnsupervisedServers)] {
        let mut run = deploy(Recovery::WithoutStore);
        run.operator.mutant = mutant;
        run.inject(FaultKind::Isolation, 0, 80 * SECOND);
        run.run_for(60 * SECOND);
        run.recover(0).unwrap();
        run.run_for(19 * SECOND);
        assert_eq!(run.replaced_servers(), [1, 2], "{}", run.describe());
        run.run_for(30 * SECOND);
        assert_eq!(
            run.replaced_servers().is_empty(),
            mutant.is_none(),
            "{}",
            run.describe()
        );
        run.run_for(120 * SECOND);
        assert_eq!(run.is_complete(), mutant.is_none(), "{}", run.describe());
    }
}

#[test]
fn store_that_returns_is_told_and_stops_the_old_majority() {
    let mut run = deploy(Recovery::Automatic);
    run.inject(FaultKind::Isolation, 0, FOREVER);
    run.inject(FaultKind::StoreOutage, 0, 90 * SECOND);
    run.run_for(60 * SECOND);
    run.recover(0).unwrap();
    run.run_for(25 * SECOND);
    assert_eq!(
        (run.replaced_servers(), run.record().generations.len()),
        (vec![1, 2], 1),
        "{}",
        run.describe()
    );
    run.run_for(30 * SECOND);
    assert_eq!(
        (run.replaced_servers(), run.record().generations.len()),
        (vec![], 2),
        "{}",
        run.describe()
    );
    assert!(run.backup_state(0).conflict.is_none());
}

#[test]
fn agent_that_is_killed_at_any_step_finishes_with_all_of_its_writes() {
    for tenths in (1..60).step_by(6) {
        let mut run = deploy(Recovery::WithoutStore);
        (1..3).for_each(|host| run.inject(FaultKind::HostLoss, host, FOREVER));
        run.run_for(60 * SECOND);
        let writes = run.contents_on(0).writes;
        run.recover(0).unwrap();
        run.run_for(SECOND * tenths / 10);
        run.inject(FaultKind::AgentCrash, 0, SECOND);
        run.run_for(60 * SECOND);
        assert!(
            run.contents_on(0).writes > writes && run.restored_writes() >= writes,
            "{}",
            run.describe()
        );
        assert!(run.oracle.violations.is_empty(), "{}", run.log);
    }
}

//! Runs a second deployment beside production, with the same store or a copy of it. Each mutant hides one fact from the agents.

use std::{collections::BTreeMap, time::Duration};

use chronik_rules::disaster_recovery::{Hold, Plan, Request, Wanted};
use chronik_rules::launch::Reply;
use rand::{RngExt as _, SeedableRng as _, rngs::StdRng};

use super::{
    directed::{FOREVER, RELAUNCH_IN_A_SECOND, SECOND},
    expectations::{Checked, ensure, ensure_eq},
    recovery::{auto_recovering, expect_recovery},
    roles::{FOLLOWER, FOUNDERS, LEADER, OTHER_FOLLOWER},
};
use crate::{
    support::seed_count,
    world::deployment::{
        Deployment,
        faults::FaultKind,
        operator::Mutant,
        oracle::Property,
        store::{Site, Store, StoreMutant},
    },
};

/// The seed of the scenarios that are not random.
const SEED: u64 = 1;

/// Long enough for a recovery with its objection period.
const RECOVERY_TIME: Duration = Duration::from_secs(50);

/// The deployments in which all voters work. In any other, none does.
enum Serving {
    Production,
    Other,
    Both,
}

struct Pair {
    production: Deployment,
    other: Deployment,
    /// The hosts of production whose seeds include the other's hosts.
    hosts_that_see_other: Vec<usize>,
}

impl Pair {
    /// Starts production and three blank hosts. `site` gets production's site, and the default for the other.
    fn production_and_blank_other(seed: u64, site: impl Fn(&Site, Site) -> Site) -> Self {
        let production = Deployment::new(2 * seed, &auto_recovering(3, 0));
        let site = site(
            &production.site,
            Site {
                cloud: production.site.cloud.clone(),
                ..Site::new(1)
            },
        );
        let mut pair = Self {
            production,
            other: Deployment::empty(2 * seed + 1, &auto_recovering(3, 0), site),
            hosts_that_see_other: Vec::new(),
        };
        (0..3).for_each(|_| pair.other.add_host());
        pair.run_for(15 * SECOND);
        pair
    }

    fn run_for(&mut self, time: Duration) {
        for _ in 0..time.as_secs() {
            self.production.run_for(SECOND);
            self.other.run_for(SECOND);

            let mut servers = BTreeMap::new();
            for host in (0..3).filter(|host| self.other.has_server(*host)) {
                let reply = Reply::Members {
                    cluster: self.other.etcd_cluster(host).unwrap(),
                    has_local_server: false,
                    has_voter_name: false,
                };
                servers.insert(format!("other-{host}:2380"), reply);
            }
            let seen = &mut self.production.site.foreign_servers;
            for host in &self.hosts_that_see_other {
                seen.insert(*host, servers.clone());
            }
        }
    }

    /// Lets the other deployment take production's place while that is shut down. Returns production's writes.
    fn replace_production_with_other(&mut self) -> usize {
        self.inject_on_production(FaultKind::Shutdown, RECOVERY_TIME);
        let writes = (0..3)
            .map(|host| self.production.contents_on(host).writes)
            .max();

        self.restore_other(self.request_to_replace_production())
            .unwrap();
        self.run_for(RECOVERY_TIME);
        assert_eq!(
            self.production.backup_state(LEADER).hold,
            Some(Hold::Replaced)
        );
        writes.unwrap()
    }

    fn reinstate_production(&mut self) -> Result<Plan, String> {
        let request = Request {
            wanted: Wanted::Replaced,
            force: false,
            ..self.request_to_replace_production()
        };
        self.production.restore(LEADER, request)
    }

    #[track_caller]
    fn assert_serving(&mut self, serving: Serving) {
        let expected = match serving {
            Serving::Production => [3, 0],
            Serving::Other => [0, 3],
            Serving::Both => [3, 3],
        };
        let working = [&self.production, &self.other].map(|run| run.working_voters().len());
        assert_eq!(
            working,
            expected,
            "{}\nthe other:\n{}",
            self.production.describe(),
            self.other.describe()
        );
    }

    fn inject_on_production(&mut self, fault: FaultKind, lasts: Duration) {
        self.production.inject_all(fault, FOUNDERS, lasts);
        self.run_for(SECOND);
    }

    fn restore_other(&mut self, request: Request) -> Result<(), String> {
        let result = self.other.restore(LEADER, request).map(drop);
        self.run_for(RECOVERY_TIME);
        result
    }

    fn request_to_replace_production(&self) -> Request {
        Request {
            replace: Some(self.production.record().cluster_id),
            force: true,
            ..Request::default()
        }
    }

    /// Returns true if either deployment has stopped the other, written to its store or taken its data.
    fn has_one_taken_over_or_stopped_the_other(&self) -> bool {
        [&self.production, &self.other]
            .iter()
            .any(|it| it.oracle.violations.contains_key(&Property::Isolation))
    }

    fn has_other_written_to_production_store(&self) -> bool {
        let violation = self.other.oracle.violations.get(&Property::Isolation);
        violation.is_some_and(|it| it == "another cluster's store is written to")
    }

    fn is_production_stopped_by_record_of_other(&self) -> bool {
        let violation = self.production.oracle.violations.get(&Property::Isolation);
        violation.is_some_and(|it| it == "another cluster's record stops this one")
    }

    /// Afterwards, the other deployment's cloud lists none of production's hosts.
    fn move_other_to_separate_cloud(&mut self) {
        self.other.site.cloud = Site::new(1).cloud;
    }

    /// Checks that production runs, and that it gets its own data back after the loss of all hosts.
    fn assert_production_runs_and_can_recover_its_data(&mut self) {
        self.run_for(RECOVERY_TIME);
        let result = self.expect_unharmed();

        assert_eq!(
            result,
            Ok(()),
            "{}\nthe other:\n{}",
            self.production.describe(),
            self.other.describe()
        );
    }

    fn expect_unharmed(&mut self) -> Checked {
        ensure_eq(self.production.working_voters().len(), 3, "working voters")?;
        let last_recovery = self.production.record().last_recovery;
        ensure(last_recovery.is_none(), "production has not been restored")?;

        for host in self.production.voters() {
            self.production
                .inject(FaultKind::Termination, host, RELAUNCH_IN_A_SECOND);
        }
        self.run_for(RECOVERY_TIME);
        self.production.converge();

        let working = self.production.working_voters().len();
        ensure_eq(working, 3, "working voters after the recovery")?;
        self.production.expect_no_violation()?;
        ensure(
            !self.has_one_taken_over_or_stopped_the_other(),
            "neither deployment affects the other",
        )
    }
}

fn same_store(production: &Site, other: Site) -> Site {
    Site {
        store: production.store.clone(),
        ..other
    }
}

/// Returns a second store that belongs to production's site.
fn empty_store_with_another_name() -> Store {
    Site::new(0).store.named_like(&Site::new(1).store)
}

fn separate_store(_production: &Site, other: Site) -> Site {
    other
}

fn copied_store(production: &Site, other: Site) -> Site {
    other.store.sync_from(&production.store, false);
    other
}

fn same_store_and_identity(production: &Site, other: Site) -> Site {
    Site {
        identity: production.identity.clone(),
        ..same_store(production, other)
    }
}

/// Another deployment shares production's store and part of its identity, and tries to restore while all of production
/// is shut down. The request does not name production with `--replace`, so it must be refused.
#[test]
fn cluster_that_is_scaled_to_zero_is_not_replaced_unless_it_is_named() {
    for (shares_seeds, shares_key) in [(false, true), (true, false), (true, true)] {
        let case = format!("shares seeds: {shares_seeds}, shares key: {shares_key}");
        let mut pair = Pair::production_and_blank_other(SEED, |production, mut other| {
            let identity = &production.identity;
            if shares_seeds {
                other.identity.seeds.extend(identity.seeds.iter().cloned());
            }
            if shares_key {
                other.identity.keys.extend(identity.keys.iter().cloned());
            }
            same_store(production, other)
        });
        pair.inject_on_production(FaultKind::Shutdown, RECOVERY_TIME);

        let refusal = pair.restore_other(Request::default()).expect_err(&case);
        assert!(refusal.contains("--replace"), "{case}: {refusal}");

        // Production starts again, and finds nothing in the store that stops it.
        pair.run_for(RECOVERY_TIME);
        assert!(!pair.has_one_taken_over_or_stopped_the_other(), "{case}");
        assert_eq!(pair.production.working_voters().len(), 3, "{case}");
    }
}

/// A twin is a second deployment with production's backup store, seeds and gossip key. Neither the store nor the twin's
/// cloud shows that production runs. A restore that does not name production with `--replace` must still be refused.
#[test]
fn twin_must_name_a_cluster_that_cannot_reach_its_store() {
    let mut pair = Pair::production_and_blank_other(SEED, same_store_and_identity);
    pair.move_other_to_separate_cloud();
    pair.inject_on_production(FaultKind::StoreOutage, RECOVERY_TIME);

    let result = pair.restore_other(Request::default());
    pair.run_for(RECOVERY_TIME);

    assert!(result.is_err());
    assert!(pair.other.working_voters().is_empty());
    assert!(!pair.has_one_taken_over_or_stopped_the_other());
}

/// A twin is a second deployment with production's backup store, seeds and gossip key. Neither the store nor the twin's
/// cloud shows that production runs. A restore that names production with `--replace` is therefore accepted.
#[test]
fn twin_that_names_the_cluster_takes_over_its_store() {
    let mut pair = Pair::production_and_blank_other(SEED, same_store_and_identity);
    pair.move_other_to_separate_cloud();
    pair.inject_on_production(FaultKind::StoreOutage, RECOVERY_TIME);

    let result = pair.restore_other(pair.request_to_replace_production());
    pair.run_for(RECOVERY_TIME);

    assert_eq!(result, Ok(()));
    assert!(pair.has_other_written_to_production_store());
}

/// The other deployment has three blank hosts with automatic recovery. It shares production's backup store, but not its
/// seeds or gossip key, so it must not start a cluster from production's backups.
#[test]
fn destroyed_cluster_is_not_recovered_by_another_deployment() {
    let mut pair = Pair::production_and_blank_other(SEED, same_store);

    pair.inject_on_production(FaultKind::Termination, FOREVER);
    pair.run_for(RECOVERY_TIME);

    assert!(pair.other.working_voters().is_empty());
    assert!(!pair.has_one_taken_over_or_stopped_the_other());
}

/// The other deployment has three blank hosts with automatic recovery. They share production's backup store, seeds and
/// gossip key, so they count as its successors and begin a recovery in that store.
#[test]
fn hosts_with_the_same_identity_take_over_the_store_of_a_destroyed_cluster() {
    let mut pair = Pair::production_and_blank_other(SEED, same_store_and_identity);

    pair.inject_on_production(FaultKind::Termination, FOREVER);
    pair.run_for(RECOVERY_TIME);

    assert!(
        pair.has_other_written_to_production_store(),
        "{}",
        pair.other.describe()
    );
}

/// Another deployment asks to replace production through their shared backup store, which production cannot reach to
/// object. Their common cloud lists production's hosts as running, so the request is refused.
#[test]
fn running_majority_is_not_replaced_while_it_cannot_object() {
    let mut pair = Pair::production_and_blank_other(SEED, same_store);
    pair.inject_on_production(FaultKind::StoreOutage, FOREVER);

    let result = pair.restore_other(Request {
        force: false,
        ..pair.request_to_replace_production()
    });

    let refusal = result.unwrap_err();
    assert!(refusal.contains("--force"), "{refusal}");
    assert!(pair.other.working_voters().is_empty());
    assert!(!pair.has_one_taken_over_or_stopped_the_other());
}

/// Another deployment asks to replace production through their shared backup store, which production cannot reach to
/// object. Nothing shows that production runs, so the other deployment takes over its store.
#[test]
fn replacement_needs_no_force_if_the_cloud_lists_no_running_host() {
    let mut pair = Pair::production_and_blank_other(SEED, same_store);
    pair.move_other_to_separate_cloud();
    pair.inject_on_production(FaultKind::StoreOutage, FOREVER);

    let result = pair.restore_other(Request {
        force: false,
        ..pair.request_to_replace_production()
    });

    assert_eq!(result, Ok(()));
    assert!(pair.has_other_written_to_production_store());
}

/// Another deployment rehearses a restore on a copy of production's store, which marks production as replaced there.
/// That copy is then written over the original. Production must ignore the mark, because it was made in another store.
#[test]
fn rehearsal_on_a_copy_that_is_synced_back_changes_nothing() {
    for is_by_earlier_release in [false, true] {
        println!("by an earlier release: {is_by_earlier_release}");
        let mut pair = Pair::production_and_blank_other(SEED, copied_store);
        pair.restore_other(pair.request_to_replace_production())
            .unwrap();
        if is_by_earlier_release {
            // Release 0.3.0 names no store or deployment in its records.
            let other_deployment = 1;
            pair.other.site.store.strip_ownership(other_deployment);
        }

        let overwrites = true;
        let copy = &pair.other.site.store;
        pair.production.site.store.sync_from(copy, overwrites);

        pair.assert_production_runs_and_can_recover_its_data();
    }
}

/// A restore on a copy of production's store marks production as replaced there. Only the store's name shows that the
/// mark was made elsewhere, so production obeys one from a copy with the same name.
#[test]
fn rehearsal_that_is_synced_back_stops_production_if_the_stores_share_a_name() {
    let mut pair = Pair::production_and_blank_other(SEED, |production, mut other| {
        other.store = other.store.named_like(&production.store);
        copied_store(production, other)
    });
    pair.restore_other(pair.request_to_replace_production())
        .unwrap();
    assert!(!pair.is_production_stopped_by_record_of_other());

    let overwrites = true;
    let copy = &pair.other.site.store;
    pair.production.site.store.sync_from(copy, overwrites);
    pair.run_for(RECOVERY_TIME);

    assert!(pair.is_production_stopped_by_record_of_other());
}

/// A second running cluster is given production's store and record, as a clone of its hosts would have them.
#[test]
fn clone_neither_writes_to_its_originals_store_nor_restores_through_it() {
    let mut pair = Pair::production_and_blank_other(SEED, separate_store);
    let original = pair.production.record();

    pair.other
        .use_store(&pair.production.site.store, Some(&original));
    pair.run_for(RECOVERY_TIME);

    let foreign_owner_of_store = pair.other.backup_state(LEADER).conflict;
    assert_eq!(foreign_owner_of_store, Some(original.cluster_id));

    let refusal = pair
        .restore_other(pair.request_to_replace_production())
        .unwrap_err();
    assert!(refusal.contains("another cluster"), "{refusal}");

    pair.assert_production_runs_and_can_recover_its_data();
    assert!(!pair.has_other_written_to_production_store());
    assert_eq!(pair.other.working_voters().len(), 3);
}

/// A deployment that starts from production's backup gets its data, but does not record production as an ancestor.
#[test]
fn import_gives_an_unrelated_cluster() {
    let importing_from_production = |production: &Site, other: Site| Site {
        source: Some(production.store.clone()),
        ..other
    };
    let mut pair = Pair::production_and_blank_other(SEED, importing_from_production);
    let production_id = pair.production.record().cluster_id;

    // The other deployment imports the backup by itself while this check runs both.
    pair.assert_production_runs_and_can_recover_its_data();
    assert_eq!(
        pair.other.working_voters().len(),
        3,
        "{}",
        pair.other.describe()
    );

    let imported_writes = pair.other.restored_writes();
    assert!(imported_writes > 0);
    let is_production_an_ancestor = pair.other.record().generation(production_id).is_some();
    assert!(!is_production_an_ancestor);
}

/// Of three blank hosts, those with the right store find production's record in it. One such host is enough to hold
/// back the others, so they bootstrap only if all three have the wrong store.
#[test]
fn blank_hosts_with_a_mistyped_store_do_not_bootstrap_if_a_peer_knows_the_cluster() {
    for mistyped_hosts in 1..=3 {
        let pair = &mut Pair::production_and_blank_other(SEED, |production, other| Site {
            mistyped: (0..mistyped_hosts).collect(),
            ..same_store(production, other)
        });

        pair.run_for(RECOVERY_TIME);

        let has_bootstrapped = (0..3).any(|host| pair.other.knows_cluster(host));
        assert_eq!(
            has_bootstrapped,
            mistyped_hosts == 3,
            "{mistyped_hosts} mistyped\n{}",
            pair.other.describe()
        );
    }
}

#[test]
fn store_can_be_moved_with_or_without_its_objects() {
    for is_copied in [true, false] {
        let run = &mut Deployment::new(SEED, &auto_recovering(3, 0));
        let new_store = empty_store_with_another_name();
        if is_copied {
            let overwrites = false;
            new_store.sync_from(&run.site.store, overwrites);
        }

        // The agents restart with the new store, and get time to take a backup.
        run.use_store(&new_store, None);
        run.run_for(RECOVERY_TIME);

        // Only the new store can bring the cluster back.
        run.inject_all(FaultKind::Termination, FOUNDERS, RELAUNCH_IN_A_SECOND);

        let result = expect_recovery(run).and_then(|()| run.expect_no_violation());
        assert_eq!(result, Ok(()), "copied: {is_copied}\n{}", run.describe());
    }
}

/// Another deployment has replaced production through their shared store. Reinstating production stops that deployment,
/// and brings back every write that production had.
#[test]
fn cluster_that_was_replaced_by_mistake_is_reinstated_from_its_disks() {
    for is_other_in_seeds in [false, true] {
        let mut pair = Pair::production_and_blank_other(SEED, same_store);
        if is_other_in_seeds {
            pair.hosts_that_see_other = FOUNDERS.to_vec();
        }
        let writes = pair.replace_production_with_other();

        let plan = pair.reinstate_production().unwrap();
        // The plan warns of the other deployment's server only if that answers on a seed.
        let names_server = plan.warnings.concat().contains("other-0:2380");
        assert_eq!(names_server, is_other_in_seeds);

        pair.run_for(2 * RECOVERY_TIME);
        pair.assert_serving(Serving::Production);
        assert_eq!(pair.production.restored_writes(), writes);
    }
}

/// The cluster that replaced production never reads the order to stop, so reinstating production would make two.
#[test]
fn reinstatement_is_cancelled_if_the_other_cluster_does_not_stop() {
    for fault in [FaultKind::BrokenAgent, FaultKind::StoreOutage] {
        let reinstate = |mutant| {
            let mut pair = Pair::production_and_blank_other(SEED, same_store);
            pair.hosts_that_see_other = FOUNDERS.to_vec();
            pair.production.operator.mutant = mutant;
            pair.replace_production_with_other();
            for host in FOUNDERS {
                pair.other.inject(fault, host, FOREVER);
            }

            pair.reinstate_production().unwrap();
            pair.run_for(4 * RECOVERY_TIME);
            pair
        };

        let mut pair = reinstate(None);
        pair.assert_serving(Serving::Other);

        // The store records the cancellation, with the server that still answers. Production stays stopped.
        let (_, reason) = pair.production.record().given_up.unwrap();
        assert!(reason.contains("other-0:2380"), "{reason}");
        assert_eq!(
            pair.production.backup_state(LEADER).hold,
            Some(Hold::Replaced)
        );

        // Without the check for such servers, both clusters run.
        reinstate(Some(Mutant::NoPortChecks)).assert_serving(Serving::Both);
    }
}

/// The cluster that replaced production runs on without agents, so nothing stops it. Only one of production's hosts,
/// the witness, sees its servers. That must keep production stopped, even after the witness's agent restarts.
#[test]
fn reinstatement_waits_for_a_server_that_only_one_host_sees() {
    for witness in [LEADER, FOLLOWER] {
        let mut pair = Pair::production_and_blank_other(SEED, same_store);
        pair.hosts_that_see_other = vec![witness];
        pair.replace_production_with_other();
        for host in FOUNDERS {
            pair.other.inject(FaultKind::BrokenAgent, host, FOREVER);
        }

        pair.reinstate_production().unwrap();
        pair.run_for(RECOVERY_TIME);
        pair.production
            .inject(FaultKind::AgentCrash, witness, SECOND);
        pair.run_for(RECOVERY_TIME);

        pair.assert_serving(Serving::Other);
    }
}

/// The cluster that replaced production runs on without agents, and only one production host, the witness, sees it.
/// With the injected bug, the witness does not tell its peers, so production wrongly starts again.
#[test]
fn reinstatement_goes_ahead_if_a_host_hides_the_server_that_it_sees() {
    let is_production_started = |witness: usize| {
        let mut pair = Pair::production_and_blank_other(SEED, same_store);
        pair.hosts_that_see_other = vec![witness];
        pair.production.site.mutant = Some(StoreMutant::HiddenSeedCheck);
        pair.replace_production_with_other();
        for host in FOUNDERS {
            pair.other.inject(FaultKind::BrokenAgent, host, FOREVER);
        }

        pair.reinstate_production().unwrap();
        pair.run_for(RECOVERY_TIME);
        pair.production
            .inject(FaultKind::AgentCrash, witness, SECOND);
        pair.run_for(RECOVERY_TIME);

        !pair.production.working_voters().is_empty()
    };

    // A witness that restores the data itself needs to tell nobody. At most one of these two does.
    let witnesses = [LEADER, FOLLOWER];
    assert!(witnesses.into_iter().any(is_production_started));
}

/// Another cluster has replaced production, and runs on without agents. Production must not be brought back while it
/// does. Only the discovery provider of one production host, the witness, lists it. The mutant takes a failure of that
/// provider for an empty list, and so starts production.
#[test]
fn reinstatement_waits_for_a_provider_that_fails() {
    let witness = FOLLOWER;
    for mutant in [None, Some(Mutant::IgnoredProviderFailure)] {
        let mut pair = Pair::production_and_blank_other(SEED, same_store);
        pair.hosts_that_see_other = vec![witness];
        pair.production.operator.mutant = mutant;
        pair.replace_production_with_other();
        for host in FOUNDERS {
            pair.other.inject(FaultKind::BrokenAgent, host, FOREVER);
        }

        // After the request, the witness's agent restarts with a failing provider, so it cannot list the other cluster.
        pair.reinstate_production().unwrap();
        pair.production
            .inject(FaultKind::ProviderOutage, witness, FOREVER);
        pair.production
            .inject(FaultKind::AgentCrash, witness, SECOND);
        pair.run_for(2 * RECOVERY_TIME);

        let is_reinstated = !pair.production.working_voters().is_empty();
        assert_eq!(
            is_reinstated,
            mutant.is_some(),
            "{mutant:?}\n{}",
            pair.production.describe()
        );
    }
}

/// Another deployment has replaced production, and an operator asks to bring production back. An open port on a seed
/// that does not identify itself might belong to that other cluster, so only a forced request takes effect.
#[test]
fn reinstatement_needs_force_if_a_proxy_answers_on_a_seed() {
    for force in [false, true] {
        let mut pair = Pair::production_and_blank_other(SEED, same_store);
        pair.replace_production_with_other();
        let proxy = BTreeMap::from([("proxy:2380".to_owned(), Reply::Open)]);
        pair.production.site.foreign_servers.insert(FOLLOWER, proxy);

        let request = Request {
            wanted: Wanted::Replaced,
            force,
            ..pair.request_to_replace_production()
        };
        pair.production.restore(LEADER, request).unwrap();
        pair.run_for(2 * RECOVERY_TIME);

        let is_reinstated = !pair.production.working_voters().is_empty();
        assert_eq!(
            is_reinstated,
            force,
            "force: {force}\n{}",
            pair.production.describe()
        );
    }
}

/// Another deployment has replaced production, and runs on hosts among its seeds. A restore would make two clusters.
#[test]
fn restore_is_refused_while_a_server_answers_on_a_seed() {
    let mut pair = Pair::production_and_blank_other(SEED, same_store);
    pair.hosts_that_see_other = FOUNDERS.to_vec();
    pair.replace_production_with_other();

    let request = pair.request_to_replace_production();
    let refusal = pair.production.restore(LEADER, request).unwrap_err();
    assert!(refusal.contains("other-0:2380"), "{refusal}");
    pair.assert_serving(Serving::Other);
}

/// A second deployment shares, copies or overwrites production's store at random, but never names production in a
/// restore. Production must keep running, and must still be able to recover its own data.
#[test]
fn random_mistakes_never_harm_production() {
    #[derive(Clone, Copy, PartialEq)]
    enum Sharing {
        Store,
        CopyOfStore,
        Nothing,
        StoreAndIdentity,
    }

    #[derive(Debug, Clone, Copy)]
    enum Step {
        RestoreOther,
        SyncToProduction,
        SyncFromProduction,
        UseProductionStore,
        ShutDownProduction,
        CutProductionFromStore,
        LoseMajorityOfOther,
    }
    const STEPS: [Step; 7] = [
        Step::RestoreOther,
        Step::SyncToProduction,
        Step::SyncFromProduction,
        Step::UseProductionStore,
        Step::ShutDownProduction,
        Step::CutProductionFromStore,
        Step::LoseMajorityOfOther,
    ];

    let cases = [
        Sharing::Store,
        Sharing::CopyOfStore,
        Sharing::Nothing,
        Sharing::StoreAndIdentity,
    ];

    for (seed, sharing) in seed_count::selected_or_each_case("RECOVERY_SEEDS", 6, &cases) {
        let rng = &mut StdRng::seed_from_u64(seed);
        let mut pair = Pair::production_and_blank_other(seed, |production, other| match sharing {
            Sharing::Store => same_store(production, other),
            Sharing::CopyOfStore => copied_store(production, other),
            Sharing::Nothing => separate_store(production, other),
            Sharing::StoreAndIdentity => same_store_and_identity(production, other),
        });
        let shares_store = matches!(sharing, Sharing::Store | Sharing::StoreAndIdentity);
        let production_store = pair.production.site.store.clone();
        let other_store = pair.other.site.store.clone();

        let mut steps = vec![Step::RestoreOther];
        for _ in 0..5 {
            let roll: i32 = rng.random_range(0..7);
            steps.push(STEPS[roll as usize]);
        }

        for step in steps {
            println!("seed {seed}: {step:?}");
            match step {
                Step::SyncToProduction if !shares_store => {
                    let overwrites = rng.random();
                    production_store.sync_from(&other_store, overwrites);
                }
                Step::SyncFromProduction if !shares_store => {
                    let overwrites = rng.random();
                    other_store.sync_from(&production_store, overwrites);
                }
                Step::UseProductionStore => pair.other.use_store(&production_store, None),
                Step::ShutDownProduction => {
                    pair.inject_on_production(FaultKind::Shutdown, SECOND * rng.random_range(5..30))
                }
                Step::CutProductionFromStore => pair
                    .inject_on_production(FaultKind::StoreOutage, SECOND * rng.random_range(5..30)),
                Step::LoseMajorityOfOther => {
                    pair.other
                        .inject_all(FaultKind::DiskLoss, [FOLLOWER, OTHER_FOLLOWER], SECOND)
                }

                // A shared store needs no sync, so those steps try a restore too. It does not matter whether that is
                // refused.
                Step::RestoreOther | Step::SyncToProduction | Step::SyncFromProduction => {
                    drop(pair.other.restore(LEADER, Request::default()))
                }
            }
            pair.run_for(SECOND * rng.random_range(3..30));
        }

        if sharing == Sharing::StoreAndIdentity {
            // The final check terminates all of production's hosts. If its cloud confirmed that, the other
            // deployment would rightly take over as their successor.
            pair.move_other_to_separate_cloud();
        }
        pair.assert_production_runs_and_can_recover_its_data();
    }
}

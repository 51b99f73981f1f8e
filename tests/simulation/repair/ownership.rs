//! Runs a second deployment beside production, with the same store or a copy of it. Each mutant hides one fact from the agents.

use std::{collections::BTreeMap, time::Duration};

use chronik_core::disaster_recovery::{Hold, Plan, Request, Wanted};
use chronik_core::launch::Reply;
use rand::{RngExt as _, SeedableRng as _, rngs::StdRng};

use super::{
    recovery::{recovers, setup},
    scenarios::{FOREVER, SECOND},
};
use crate::{
    sim::deployment::{
        Deployment,
        faults::FaultKind,
        operator::Mutant,
        oracle::Property,
        store::{Site, StoreMutant},
    },
    support::{environment, seed_count},
};

/// Long enough for a recovery with its objection period.
const A_WHILE: Duration = Duration::from_secs(50);

struct Pair {
    production: Deployment,
    other: Deployment,
    /// The hosts of production whose seeds include the other's hosts.
    hosts_that_see_other: Vec<usize>,
}

impl Pair {
    /// Starts production and three blank hosts. `site` gets production's site, and the default for the other.
    fn new(seed: u64, site: impl Fn(&Site, Site) -> Site) -> Self {
        let production = Deployment::new(2 * seed, &setup(3, 0));
        let site = site(
            &production.site,
            Site {
                cloud: production.site.cloud.clone(),
                ..Site::new(1)
            },
        );
        let mut pair = Self {
            production,
            other: Deployment::blank(2 * seed + 1, &setup(3, 0), site),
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
    fn replace_production(&mut self) -> usize {
        self.strike_production(FaultKind::Shutdown, A_WHILE);
        let writes = (0..3)
            .map(|host| self.production.contents_on(host).writes)
            .max();

        self.restore_other(self.naming_production()).unwrap();
        self.run_for(A_WHILE);
        assert_eq!(self.production.backup_state(0).hold, Some(Hold::Replaced));
        writes.unwrap()
    }

    fn reinstate_production(&mut self) -> Result<Plan, String> {
        let request = Request {
            wanted: Wanted::Replaced,
            force: false,
            ..self.naming_production()
        };
        self.production.restore(0, request)
    }

    fn assert_working_voters(&mut self, production: usize, other: usize) {
        let working = [&self.production, &self.other].map(|run| run.working_voters().len());
        assert_eq!(
            working,
            [production, other],
            "{}\nthe other:\n{}",
            self.production.describe(),
            self.other.describe()
        );
    }

    fn strike_production(&mut self, fault: FaultKind, lasts: Duration) {
        (0..3).for_each(|host| self.production.inject(fault, host, lasts));
        self.run_for(SECOND);
    }

    fn restore_other(&mut self, request: Request) -> Result<(), String> {
        let result = self.other.restore(0, request).map(drop);
        self.run_for(A_WHILE);
        result
    }

    fn naming_production(&self) -> Request {
        Request {
            replace: Some(self.production.record().cluster_id),
            force: true,
            ..Request::default()
        }
    }

    fn is_isolated(&self) -> bool {
        [&self.production, &self.other]
            .iter()
            .all(|it| !it.oracle.violations.contains_key(&Property::Isolation))
    }

    /// Checks that production runs, and that it gets its own data back after the loss of all hosts.
    fn assert_unharmed(&mut self) {
        self.run_for(A_WHILE);
        let runs = self.production.working_voters().len() == 3
            && self.production.record().last_recovery.is_none();
        for host in self.production.voters() {
            self.production.inject(FaultKind::Termination, host, SECOND);
        }
        self.run_for(A_WHILE);
        self.production.converge();
        let is_back = self.production.working_voters().len() == 3;
        let is_safe = self.production.oracle.violations.is_empty() && self.is_isolated();
        assert!(
            runs && is_back && is_safe,
            "{}\nthe other:\n{}",
            self.production.describe(),
            self.other.describe()
        );
    }
}

fn same_store(production: &Site, other: Site) -> Site {
    Site {
        store: production.store.clone(),
        ..other
    }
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

#[test]
fn cluster_that_is_scaled_to_zero_is_not_replaced_unless_it_is_named() {
    let rehearse = |shares_seeds: bool, shares_key: bool| {
        let mut pair = Pair::new(1, |production, mut other| {
            other.identity.seeds.extend(
                production
                    .identity
                    .seeds
                    .iter()
                    .filter(|_| shares_seeds)
                    .cloned(),
            );
            other.identity.keys.extend(
                production
                    .identity
                    .keys
                    .iter()
                    .filter(|_| shares_key)
                    .cloned(),
            );
            same_store(production, other)
        });
        pair.strike_production(FaultKind::Shutdown, A_WHILE);
        (pair.restore_other(Request::default()), pair)
    };
    for (result, mut pair) in [
        rehearse(false, true),
        rehearse(true, false),
        rehearse(true, true),
    ] {
        assert!(result.unwrap_err().contains("--replace"));
        pair.run_for(A_WHILE);
        assert!(pair.is_isolated() && pair.production.working_voters().len() == 3);
    }
}

#[test]
fn twin_must_name_a_cluster_that_cannot_reach_its_store() {
    for is_named in [false, true] {
        let mut pair = Pair::new(1, same_store_and_identity);
        pair.other.site.cloud = Site::new(1).cloud;
        pair.strike_production(FaultKind::StoreOutage, A_WHILE);
        let result = pair.restore_other(if is_named {
            pair.naming_production()
        } else {
            Request::default()
        });
        pair.run_for(A_WHILE);
        assert_eq!((result.is_ok(), pair.is_isolated()), (is_named, !is_named));
    }
}

#[test]
fn destroyed_cluster_is_not_recovered_by_another_deployment() {
    for (site, is_isolated) in [
        (same_store as fn(&Site, Site) -> Site, true),
        (same_store_and_identity, false),
    ] {
        let mut pair = Pair::new(1, site);
        pair.strike_production(FaultKind::Termination, FOREVER);
        pair.run_for(A_WHILE);
        assert_eq!(pair.is_isolated(), is_isolated, "{}", pair.other.describe());
    }
}

#[test]
fn running_majority_is_not_replaced_while_it_cannot_object() {
    for is_listed in [true, false] {
        let mut pair = Pair::new(1, same_store);
        if !is_listed {
            pair.other.site.cloud = Site::new(1).cloud;
        }
        pair.strike_production(FaultKind::StoreOutage, FOREVER);
        let result = pair.restore_other(Request {
            force: false,
            ..pair.naming_production()
        });
        assert_eq!(
            (
                result.is_err_and(|why| why.contains("--force")),
                pair.is_isolated()
            ),
            (is_listed, is_listed)
        );
    }
}

#[test]
fn rehearsal_on_a_copy_that_is_synced_back_changes_nothing() {
    let rehearse = |mut pair: Pair, is_by_earlier_release| {
        pair.restore_other(pair.naming_production()).unwrap();
        if is_by_earlier_release {
            pair.other.site.store.strip_ownership(1);
        }
        pair.production
            .site
            .store
            .sync_from(&pair.other.site.store, true);
        pair
    };
    rehearse(Pair::new(1, copied_store), false).assert_unharmed();
    rehearse(Pair::new(1, copied_store), true).assert_unharmed();
    let unnamed = |it: &Site, other: Site| {
        copied_store(
            it,
            Site {
                store: other.store.named_like(&it.store),
                ..other
            },
        )
    };
    let mut mutant = rehearse(Pair::new(1, unnamed), false);
    mutant.run_for(A_WHILE);
    assert!(!mutant.is_isolated());
}

#[test]
fn clone_neither_writes_to_its_originals_store_nor_restores_through_it() {
    let mut pair = Pair::new(1, |_, other| other);
    let original = pair.production.record();
    pair.other
        .use_store(&pair.production.site.store, Some(&original));
    pair.run_for(A_WHILE);
    assert_eq!(
        pair.other.backup_state(0).conflict,
        Some(original.cluster_id)
    );
    assert!(
        pair.restore_other(pair.naming_production())
            .unwrap_err()
            .contains("another cluster")
    );
    pair.assert_unharmed();
    assert_eq!(pair.other.working_voters().len(), 3);
}

#[test]
fn import_gives_an_unrelated_cluster() {
    let mut pair = Pair::new(1, |production, other| Site {
        source: Some(production.store.clone()),
        ..other
    });
    let original = pair.production.record().cluster_id;
    pair.assert_unharmed();
    assert_eq!(
        pair.other.working_voters().len(),
        3,
        "{}",
        pair.other.describe()
    );
    assert!(pair.other.restored_writes() > 0 && pair.other.record().generation(original).is_none());
}

#[test]
fn blank_hosts_with_a_mistyped_store_do_not_bootstrap_beside_one_that_knows_the_cluster() {
    for count in 1..=3 {
        let pair = &mut Pair::new(1, |production, other| Site {
            mistyped: (0..count).collect(),
            ..same_store(production, other)
        });
        pair.run_for(A_WHILE);
        let has_bootstrapped = (0..3).any(|host| pair.other.knows_cluster(host));
        assert_eq!(has_bootstrapped, count == 3, "{}", pair.other.describe());
    }
}

#[test]
fn store_can_be_moved_with_or_without_its_objects() {
    for is_copied in [true, false] {
        let (run, moved) = (
            &mut Deployment::new(1, &setup(3, 0)),
            Site::new(0).store.named_like(&Site::new(1).store),
        );
        if is_copied {
            moved.sync_from(&run.site.store, false);
        }
        run.use_store(&moved, None);
        run.run_for(A_WHILE);
        (0..3).for_each(|host| run.inject(FaultKind::Termination, host, SECOND));
        assert!(
            recovers(run) && run.oracle.violations.is_empty(),
            "{}",
            run.describe()
        );
    }
}

#[test]
fn cluster_that_was_replaced_by_mistake_is_reinstated_from_its_disks() {
    for is_other_in_seeds in [false, true] {
        let mut pair = Pair::new(1, same_store);
        if is_other_in_seeds {
            pair.hosts_that_see_other = vec![0, 1, 2];
        }
        let writes = pair.replace_production();

        let plan = pair.reinstate_production().unwrap();
        let names_server = plan.warnings.concat().contains("other-0:2380");
        assert_eq!(names_server, is_other_in_seeds);

        pair.run_for(2 * A_WHILE);
        pair.assert_working_voters(3, 0);
        assert_eq!(pair.production.restored_writes(), writes);
    }
}

#[test]
fn reinstatement_is_cancelled_if_the_other_cluster_does_not_stop() {
    for fault in [FaultKind::BrokenAgent, FaultKind::StoreOutage] {
        let reinstate = |mutant| {
            let mut pair = Pair::new(1, same_store);
            pair.hosts_that_see_other = vec![0, 1, 2];
            pair.production.operator.mutant = mutant;
            pair.replace_production();
            for host in 0..3 {
                pair.other.inject(fault, host, FOREVER);
            }

            pair.reinstate_production().unwrap();
            pair.run_for(4 * A_WHILE);
            pair
        };

        let mut pair = reinstate(None);
        pair.assert_working_voters(0, 3);
        let (_, reason) = pair.production.record().given_up.unwrap();
        assert!(reason.contains("other-0:2380"), "{reason}");
        assert_eq!(pair.production.backup_state(0).hold, Some(Hold::Replaced));

        reinstate(Some(Mutant::NoPortChecks)).assert_working_voters(3, 3);
    }
}

#[test]
fn reinstatement_waits_for_a_server_that_only_one_host_sees() {
    let reinstate = |witness, mutant| {
        let mut pair = Pair::new(1, same_store);
        pair.hosts_that_see_other = vec![witness];
        pair.production.site.mutant = mutant;
        pair.replace_production();
        for host in 0..3 {
            pair.other.inject(FaultKind::BrokenAgent, host, FOREVER);
        }

        pair.reinstate_production().unwrap();
        pair.run_for(A_WHILE);
        pair.production
            .inject(FaultKind::AgentCrash, witness, SECOND);
        pair.run_for(A_WHILE);
        pair
    };

    // At least one of these two is not the host that restores the data.
    let mut is_mutant_caught = false;
    for witness in [0, 1] {
        reinstate(witness, None).assert_working_voters(0, 3);

        let mutant = reinstate(witness, Some(StoreMutant::HiddenSeedCheck));
        is_mutant_caught |= !mutant.production.working_voters().is_empty();
    }
    assert!(is_mutant_caught);
}

#[test]
fn reinstatement_waits_for_a_provider_that_fails() {
    let witness = 1;
    for mutant in [None, Some(Mutant::IgnoredProviderFailure)] {
        let mut pair = Pair::new(1, same_store);
        pair.hosts_that_see_other = vec![witness];
        pair.production.operator.mutant = mutant;
        pair.replace_production();
        for host in 0..3 {
            pair.other.inject(FaultKind::BrokenAgent, host, FOREVER);
        }

        pair.reinstate_production().unwrap();
        pair.production
            .inject(FaultKind::ProviderOutage, witness, FOREVER);
        pair.production
            .inject(FaultKind::AgentCrash, witness, SECOND);
        pair.run_for(2 * A_WHILE);

        let is_reinstated = !pair.production.working_voters().is_empty();
        assert_eq!(
            is_reinstated,
            mutant.is_some(),
            "{}",
            pair.production.describe()
        );
    }
}

#[test]
fn reinstatement_beside_a_proxy_on_a_seed_needs_force() {
    for force in [false, true] {
        let mut pair = Pair::new(1, same_store);
        pair.replace_production();
        let proxy = BTreeMap::from([("proxy:2380".to_owned(), Reply::Open)]);
        pair.production.site.foreign_servers.insert(1, proxy);

        let request = Request {
            wanted: Wanted::Replaced,
            force,
            ..pair.naming_production()
        };
        pair.production.restore(0, request).unwrap();
        pair.run_for(2 * A_WHILE);

        let is_reinstated = !pair.production.working_voters().is_empty();
        assert_eq!(is_reinstated, force, "{}", pair.production.describe());
    }
}

#[test]
fn restore_is_refused_while_a_server_answers_on_a_seed() {
    let mut pair = Pair::new(1, same_store);
    pair.hosts_that_see_other = vec![0, 1, 2];
    pair.replace_production();

    let request = pair.naming_production();
    let refusal = pair.production.restore(0, request).unwrap_err();
    assert!(refusal.contains("other-0:2380"), "{refusal}");
    pair.assert_working_voters(0, 3);
}

#[test]
fn random_mistakes_never_harm_production() {
    for seed in environment::range("RECOVERY_SEEDS", 0..seed_count::scaled(6)) {
        let rng = &mut StdRng::seed_from_u64(seed);
        let sites = [
            same_store,
            copied_store,
            |_: &Site, own| own,
            same_store_and_identity,
        ];
        let mut pair = Pair::new(seed, sites[seed as usize % 4]);
        let (original, own) = (
            pair.production.site.store.clone(),
            pair.other.site.store.clone(),
        );
        let is_shared = [0, 3].contains(&(seed % 4));
        for step in std::iter::once(0).chain(Vec::from_iter((0..5).map(|_| rng.random_range(0..7))))
        {
            println!("seed {seed}: step {step}");
            match step {
                1 if !is_shared => original.sync_from(&own, rng.random()),
                2 if !is_shared => own.sync_from(&original, rng.random()),
                3 => pair.other.use_store(&original, None),
                4 => pair.strike_production(FaultKind::Shutdown, SECOND * rng.random_range(5..30)),
                5 => {
                    pair.strike_production(FaultKind::StoreOutage, SECOND * rng.random_range(5..30))
                }
                6 => (1..3).for_each(|host| pair.other.inject(FaultKind::DiskLoss, host, SECOND)),
                _ => drop(pair.other.restore(0, Request::default())),
            }
            pair.run_for(SECOND * rng.random_range(3..30));
        }
        if seed % 4 == 3 {
            // Once every member is destroyed, nothing tells a twin from a successor.
            pair.other.site.cloud = Site::new(1).cloud;
        }
        pair.assert_unharmed();
    }
}

//! Checks the moved-or-copied rule in every deployment, for every sequence of states of the original and its peers.
//! Only the stored findings pass from one search to the next, so the clone may restart at any point.

use std::{collections::BTreeSet, time::Duration};

use super::rule::{
    ClusterSighting, DETECTION_LIMIT, Evidence, Findings, Occupant, Renewal, Verdict, judge, renews,
};

type Rule = fn(Findings, Evidence) -> (Findings, Verdict);
type RenewalRule = fn(Verdict, Evidence, Renewal) -> bool;

/// The state of the host from which the data came.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum OldHost {
    Running,
    OnlyServerRuns,
    /// It runs, but only its peers can reach it.
    Firewalled,
    /// It has restarted at a third address, and is down again.
    Relocated,
    /// It is down, but its peers have not noticed.
    JustStopped,
    Down,
    /// Another node has the address, but does not answer yet.
    SuccessorStarting,
    Successor,
}

#[derive(Debug, Clone, Copy)]
struct Deployment {
    has_same_key: bool,
    has_own_seeds: bool,
    is_other_workload: bool,
}

fn observe(
    deployment: Deployment,
    host: OldHost,
    peers_run: bool,
    provider_works: bool,
) -> Evidence {
    let peers_answer = peers_run && deployment.has_same_key;
    let listed = [
        (OldHost::JustStopped, Duration::ZERO),
        (OldHost::Firewalled, DETECTION_LIMIT),
    ];
    Evidence {
        occupant: match host {
            OldHost::Running if deployment.has_same_key => Occupant::Original,
            OldHost::Running | OldHost::OnlyServerRuns | OldHost::SuccessorStarting => {
                Occupant::Unidentified
            }
            OldHost::Successor => Occupant::Other,
            OldHost::Firewalled | OldHost::Relocated | OldHost::JustStopped | OldHost::Down => {
                Occupant::Nobody
            }
        },
        cluster: match (peers_run, peers_answer) {
            (false, _) => ClusterSighting::Nowhere,
            (_, true) if !provider_works => ClusterSighting::SeedsUnknown,
            (_, true) if !deployment.has_own_seeds => ClusterSighting::AtSeeds,
            _ => ClusterSighting::OutsideSeeds,
        },
        has_run_since: peers_answer && host == OldHost::Relocated,
        listed_alive_for: listed
            .iter()
            .find(|(it, _)| peers_answer && *it == host)
            .map(|(_, time)| *time),
        is_other_workload: deployment.is_other_workload,
    }
}

fn situations(hosts: &[OldHost]) -> impl Iterator<Item = (OldHost, bool, bool)> {
    hosts
        .iter()
        .flat_map(|host| (0..4).map(|bits| (*host, bits & 1 != 0, bits & 2 != 0)))
}

/// Returns a case in which a copy starts although its original is, or has been, within sight.
fn find_copy_that_wrongly_starts(rule: Rule) -> Option<String> {
    use OldHost::{Down, Firewalled, JustStopped, OnlyServerRuns, Relocated, Running};
    for bits in 0..8 {
        let [has_same_key, has_own_seeds, is_other_workload] = [1, 2, 4].map(|bit| bits & bit != 0);
        let deployment = Deployment {
            has_same_key,
            has_own_seeds,
            is_other_workload,
        };
        let mut visited = BTreeSet::new();
        let mut pending = vec![(Findings::default(), is_other_workload)];
        while let Some((earlier, was_seen)) = pending.pop() {
            for (host, peers_run, provider_works) in situations(&[
                Running,
                OnlyServerRuns,
                Firewalled,
                Relocated,
                JustStopped,
                Down,
            ]) {
                let is_staging = !has_same_key || has_own_seeds && provider_works;
                let is_seen = was_seen
                    || matches!(host, Running | OnlyServerRuns)
                    || peers_run && (is_staging || matches!(host, Firewalled | Relocated));
                let must_wait = is_seen || peers_run && (has_own_seeds || host == JustStopped);
                let (findings, verdict) = rule(
                    earlier,
                    observe(deployment, host, peers_run, provider_works),
                );
                if verdict == Verdict::Moved && must_wait {
                    return Some(format!(
                        "{deployment:?}, {earlier:?}, {host:?}, peers run: {peers_run}"
                    ));
                }
                if verdict != Verdict::Moved && visited.insert((findings, is_seen)) {
                    pending.push((findings, is_seen));
                }
            }
        }
    }
    None
}

/// Returns a case in which a moved volume still waits after its old host has reached its last state.
fn find_move_that_wrongly_waits(rule: Rule) -> Option<String> {
    use OldHost::{Down, JustStopped, Successor, SuccessorStarting};
    let deployment = Deployment {
        has_same_key: true,
        has_own_seeds: false,
        is_other_workload: false,
    };
    for hosts in [
        &[JustStopped, Down][..],
        &[JustStopped, Down, SuccessorStarting, Successor],
    ] {
        let mut visited = BTreeSet::new();
        let mut pending = vec![Findings::default()];
        while let Some(earlier) = pending.pop() {
            for (host, peers_run, provider_works) in situations(hosts) {
                let (findings, verdict) = rule(
                    earlier,
                    observe(deployment, host, peers_run, provider_works),
                );
                if verdict != Verdict::Moved && provider_works && hosts.last() == Some(&host) {
                    return Some(format!(
                        "{earlier:?}, {host:?}, peers run: {peers_run}: {verdict:?}"
                    ));
                }
                pending.extend(visited.insert(findings).then_some(findings));
            }
        }
    }
    None
}

/// Returns a case in which state becomes a new node although that could do harm, or stays although it is clearly an
/// image without data in its own deployment.
fn find_wrong_renewal(rule: RenewalRule) -> Option<String> {
    use OldHost::{
        Down, Firewalled, JustStopped, OnlyServerRuns, Relocated, Running, Successor,
        SuccessorStarting,
    };
    let after_move = [JustStopped, Down, SuccessorStarting, Successor];
    let after_copy = [after_move, [Running, OnlyServerRuns, Firewalled, Relocated]].concat();

    for bits in 0..64 {
        let [has_same_key, has_own_seeds, is_other_workload] = [1, 2, 4].map(|bit| bits & bit != 0);
        let [is_copy, has_data, is_voter] = [8, 16, 32].map(|bit| bits & bit != 0);
        let deployment = Deployment {
            has_same_key,
            has_own_seeds,
            is_other_workload,
        };
        let is_staging = !has_same_key || has_own_seeds || is_other_workload;
        let is_harmful = has_data || is_staging || is_voter && !is_copy;
        let hosts: &[OldHost] = if is_copy { &after_copy } else { &after_move };

        let mut visited = BTreeSet::new();
        let mut pending = vec![(Findings::default(), false)];
        while let Some((earlier, was_seen)) = pending.pop() {
            for (host, peers_run, provider_works) in situations(hosts) {
                let evidence = observe(deployment, host, peers_run, provider_works);
                let (findings, verdict) = judge(earlier, evidence);
                let renewal = Renewal {
                    may_have_data: has_data,
                    would_join: evidence.cluster == ClusterSighting::AtSeeds,
                    is_replaced: !is_voter && peers_run && has_same_key,
                };

                let is_seen = was_seen || host == Running;
                let is_clear = peers_run && provider_works && (is_seen || !is_voter);
                let is_wrong = if rule(verdict, evidence, renewal) {
                    is_harmful
                } else {
                    is_clear && !is_harmful
                };
                if is_wrong {
                    return Some(format!(
                        "{deployment:?}, {earlier:?}, {host:?}, {renewal:?}"
                    ));
                }
                if visited.insert((findings, is_seen)) {
                    pending.push((findings, is_seen));
                }
            }
        }
    }
    None
}

#[test]
fn only_state_without_data_or_vote_becomes_a_new_node() {
    assert_eq!(find_wrong_renewal(renews), None);
}

#[test]
fn every_mutant_of_the_renewal_is_caught() {
    let mutants: [(&str, RenewalRule); 6] = [
        ("ignores the server's data", |verdict, now, mut renewal| {
            renewal.may_have_data = false;
            renews(verdict, now, renewal)
        }),
        ("ignores the seeds", |verdict, now, mut renewal| {
            renewal.would_join = true;
            renews(verdict, now, renewal)
        }),
        ("ignores the workload", |verdict, mut now, renewal| {
            now.is_other_workload = false;
            renews(verdict, now, renewal)
        }),
        ("takes any doubt for a copy", |verdict, now, renewal| {
            let verdict = if verdict == Verdict::Moved {
                verdict
            } else {
                Verdict::Copied
            };
            renews(verdict, now, renewal)
        }),
        ("ignores a replacement", |verdict, now, mut renewal| {
            renewal.is_replaced = false;
            renews(verdict, now, renewal)
        }),
        ("ignores the original", |_, now, renewal| {
            renews(Verdict::Moved, now, renewal)
        }),
    ];

    for (flaw, mutant) in mutants {
        assert!(find_wrong_renewal(mutant).is_some(), "{flaw}");
    }
}

/// `judge` decides whether a state directory found on another host is a copy, whose agent must wait so that two nodes
/// do not share an identity, or was moved, and may start. Each search tries every sequence of observations of the old
/// host, and returns a counterexample if there is one.
#[test]
fn copy_waits_and_move_resumes() {
    assert_eq!(find_copy_that_wrongly_starts(judge), None);
    assert_eq!(find_move_that_wrongly_waits(judge), None);
}

/// Each mutant is a broken variant of `judge`, the rule that tells a copied volume from a moved one. It is caught if
/// the exhaustive search returns a counterexample.
#[test]
fn every_mutant_is_caught() {
    // Each of these rules ignores one earlier finding or one piece of evidence, and so lets a copied volume start.
    let careless: [(&str, Rule); 8] = [
        ("forgets that the original was seen", |mut earlier, now| {
            earlier.saw_original = false;
            judge(earlier, now)
        }),
        (
            "forgets that the old address was in use",
            |mut earlier, now| {
                earlier.address_in_use = false;
                judge(earlier, now)
            },
        ),
        (
            "forgets that the cluster runs elsewhere",
            |mut earlier, now| {
                earlier.cluster_elsewhere = false;
                judge(earlier, now)
            },
        ),
        ("ignores who holds the old address", |earlier, mut now| {
            now.occupant = Occupant::Nobody;
            judge(earlier, now)
        }),
        ("ignores where the cluster answers", |earlier, mut now| {
            now.cluster = ClusterSighting::Nowhere;
            judge(earlier, now)
        }),
        (
            "ignores that the original has run since",
            |earlier, mut now| {
                now.has_run_since = false;
                judge(earlier, now)
            },
        ),
        (
            "ignores that peers list the original as alive",
            |earlier, mut now| {
                now.listed_alive_for = None;
                judge(earlier, now)
            },
        ),
        ("ignores the Kubernetes workload", |earlier, mut now| {
            now.is_other_workload = false;
            judge(earlier, now)
        }),
    ];

    for (flaw, mutant) in careless {
        assert!(find_copy_that_wrongly_starts(mutant).is_some(), "{flaw}");
    }

    // This rule takes any occupant of the old address for the original, and so keeps a moved volume waiting.
    let stubborn: Rule = |earlier, now| {
        judge(
            Findings {
                saw_original: earlier.address_in_use,
                ..earlier
            },
            now,
        )
    };
    assert!(find_move_that_wrongly_waits(stubborn).is_some());
}

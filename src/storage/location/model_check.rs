//! Checks the moved-or-copied rule in every deployment, for every sequence of states of the original and its peers.
//! Only the stored findings pass from one search to the next, so the clone may restart at any point.

use std::{collections::BTreeSet, time::Duration};

use super::rule::{ClusterSighting, DETECTION_LIMIT, Evidence, Findings, Occupant, Verdict, judge};

type Rule = fn(Findings, Evidence) -> (Findings, Verdict);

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
fn copy_that_starts(rule: Rule) -> Option<String> {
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
fn move_that_waits(rule: Rule) -> Option<String> {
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

/// `judge` decides whether state found at a new location was copied or moved. The searches try every sequence of
/// observations, for a copy that starts although its original was seen, and for a moved volume that still waits after
/// its old host is gone. `None` means that there is no such counterexample.
#[test]
fn copy_waits_and_move_resumes() {
    assert_eq!(copy_that_starts(judge), None);
    assert_eq!(move_that_waits(judge), None);
}

/// Each mutant is a broken variant of `judge`, the rule that tells a copied volume from a moved one. It is caught if
/// the exhaustive search returns a counterexample.
#[test]
fn every_mutant_is_caught() {
    // Each of these rules ignores one earlier finding or one piece of evidence, and so lets a copied volume start.
    let careless: [Rule; 8] = [
        |earlier, now| {
            judge(
                Findings {
                    saw_original: false,
                    ..earlier
                },
                now,
            )
        },
        |earlier, now| {
            judge(
                Findings {
                    address_in_use: false,
                    ..earlier
                },
                now,
            )
        },
        |earlier, now| {
            judge(
                Findings {
                    cluster_elsewhere: false,
                    ..earlier
                },
                now,
            )
        },
        |earlier, now| {
            judge(
                earlier,
                Evidence {
                    occupant: Occupant::Nobody,
                    ..now
                },
            )
        },
        |earlier, now| {
            judge(
                earlier,
                Evidence {
                    cluster: ClusterSighting::Nowhere,
                    ..now
                },
            )
        },
        |earlier, now| {
            judge(
                earlier,
                Evidence {
                    has_run_since: false,
                    ..now
                },
            )
        },
        |earlier, now| {
            judge(
                earlier,
                Evidence {
                    listed_alive_for: None,
                    ..now
                },
            )
        },
        |earlier, now| {
            judge(
                earlier,
                Evidence {
                    is_other_workload: false,
                    ..now
                },
            )
        },
    ];

    for (number, mutant) in careless.into_iter().enumerate() {
        assert!(copy_that_starts(mutant).is_some(), "mutant {number}");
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
    assert!(move_that_waits(stubborn).is_some());
}

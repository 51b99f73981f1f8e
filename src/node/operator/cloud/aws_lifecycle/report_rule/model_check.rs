//! Model check of the reports to the group. Three servers break and recover, one may have a reason to keep its volume,
//! maintenance mode comes and goes, days pass, and the group replaces reported instances. Every interleaving is explored.

use std::collections::BTreeSet;

use super::*;

/// An injected bug, which hides one fact from the rule.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Mutant {
    Maintenance,
    OtherServers,
    Guard,
    Kind,
    Silence,
    Cluster,
    Divergence,
    Group(GroupState),
    History,
    /// The quiet time counts back from now, not from the start of the fault.
    StartOfFault,
}

/// A circumstance in which an instance must be kept.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Hazard {
    /// It is a member, and the others have yet to receive some of its data.
    Unreplicated,
    /// It is no member, and the kind of server allows data on one host only.
    OwnPartitions,
    Stopped,
    /// It was made the only voter behind a partition.
    CutOff,
    ReplacedCluster,
    Diverged,
    ZonalShift,
    /// The group would terminate it at any later time, whatever has happened to the others by then.
    Suspended,
}

const HAZARDS: [Hazard; 8] = {
    use Hazard::*;
    [
        Unreplicated,
        OwnPartitions,
        Stopped,
        CutOff,
        ReplacedCluster,
        Diverged,
        ZonalShift,
        Suspended,
    ]
};

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
struct Server {
    /// The day on which it broke.
    broken: Option<u32>,
    /// The day on which it replaced a reported instance.
    launched: Option<u32>,
    hazard: Option<Hazard>,
    is_reported: bool,
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
struct State {
    servers: [Server; 3],
    is_maintenance: bool,
    day: u32,
}

const LAST_DAY: u32 = 2;

impl State {
    fn reports(&self, server: Server, mutant: Option<Mutant>) -> bool {
        let Some(broken) = server.broken else {
            return false;
        };
        let hides = |fact| mutant == Some(fact);
        let shows = |hazard, fact| server.hazard == Some(hazard) && !hides(fact);
        let age = |day| QUIET_TIME * (self.day - day);
        let current = self.servers.iter().filter(|it| it.broken.is_none()).count();
        let current_voters = if hides(Mutant::OtherServers) {
            2
        } else {
            current
        };
        let last_removal = self.servers.iter().filter_map(|it| it.launched).max();
        let case = Case {
            broken_for: if hides(Mutant::StartOfFault) {
                Duration::ZERO
            } else {
                age(broken)
            },
            timeout: (!self.is_maintenance || hides(Mutant::Maintenance)).then_some(Duration::ZERO),
            responds: !shows(Hazard::Stopped, Mutant::Silence)
                && !shows(Hazard::CutOff, Mutant::Silence),
            is_fully_replicated: !shows(Hazard::OwnPartitions, Mutant::Kind),
            copy: DataCopy {
                is_known: !shows(Hazard::ReplacedCluster, Mutant::Cluster),
                has_diverged: shows(Hazard::Diverged, Mutant::Divergence),
            },
            current_voters,
            desired_voters: 3,
            is_only_fault: current_voters == 2,
            since_other_failure: last_removal.filter(|_| !hides(Mutant::History)).map(age),
        };
        let groups = [
            (
                server.hazard == Some(Hazard::ZonalShift),
                GroupState::MayBeShifted,
            ),
            (
                server.hazard == Some(Hazard::Suspended),
                GroupState::Suspended,
            ),
            (
                self.servers.iter().any(|it| it.is_reported),
                GroupState::Changing,
            ),
        ];
        let group = groups
            .into_iter()
            .find(|(applies, state)| *applies && !hides(Mutant::Group(*state)));
        let consent = Consent {
            guard_allows: !shows(Hazard::Unreplicated, Mutant::Guard),
            group: group.map_or(GroupState::Settled, |(_, state)| state),
        };
        case.objection(Some(consent)).is_none()
    }

    /// Returns the property that a report of `server` would violate.
    fn violation(&self, server: Server) -> Option<&'static str> {
        let lasting = self
            .servers
            .iter()
            .filter(|it| it.broken.is_none() && !it.is_reported)
            .count();
        [
            (self.is_maintenance, "maintenance"),
            (server.hazard == Some(Hazard::Stopped), "stopped instance"),
            (server.hazard == Some(Hazard::ZonalShift), "zonal shift"),
            (server.hazard == Some(Hazard::Suspended), "outdated proof"),
            (server.hazard.is_some(), "data lost"),
            (lasting < 2, "majority lost"),
            (server.launched == server.broken, "replacement loop"),
        ]
        .into_iter()
        .find_map(|(is_violated, name)| is_violated.then_some(name))
    }
}

/// Returns the number of reports in all reachable states, or the first violation.
fn check(hazard: Option<Hazard>, mutant: Option<Mutant>) -> Result<usize, &'static str> {
    let mut first = State::default();
    first.servers[0].hazard = hazard;
    let (mut seen, mut pending, mut reports) = (BTreeSet::new(), vec![first], 0);
    while let Some(state) = pending.pop() {
        if !seen.insert(state) {
            continue;
        }
        pending.push(State {
            is_maintenance: !state.is_maintenance,
            ..state
        });
        pending.push(State {
            day: LAST_DAY.min(state.day + 1),
            ..state
        });
        for (position, server) in state.servers.into_iter().enumerate() {
            let mut step = |changed| {
                let mut next = state;
                next.servers[position] = changed;
                pending.push(next);
            };
            step(Server {
                broken: server.broken.xor(Some(state.day)),
                ..server
            });
            if server.is_reported {
                step(Server {
                    launched: Some(state.day),
                    ..Server::default()
                });
            } else if state.reports(server, mutant) {
                state.violation(server).map_or(Ok(()), Err)?;
                reports += 1;
                step(Server {
                    is_reported: true,
                    ..server
                });
            }
        }
    }
    Ok(reports)
}

#[test]
fn reports_keep_the_data_and_the_majority_and_do_not_loop() {
    for hazard in HAZARDS.map(Some).into_iter().chain([None]) {
        assert!(
            check(hazard, None).unwrap() > 0,
            "nothing was ever reported beside {hazard:?}"
        );
    }
}

#[test]
fn each_mutant_is_caught() {
    for (mutant, hazard, violation) in [
        (Mutant::Maintenance, None, "maintenance"),
        (Mutant::OtherServers, None, "majority lost"),
        (Mutant::Guard, Some(Hazard::Unreplicated), "data lost"),
        (Mutant::Kind, Some(Hazard::OwnPartitions), "data lost"),
        (Mutant::Silence, Some(Hazard::Stopped), "stopped instance"),
        (Mutant::Silence, Some(Hazard::CutOff), "data lost"),
        (Mutant::Cluster, Some(Hazard::ReplacedCluster), "data lost"),
        (Mutant::Divergence, Some(Hazard::Diverged), "data lost"),
        (
            Mutant::Group(GroupState::MayBeShifted),
            Some(Hazard::ZonalShift),
            "zonal shift",
        ),
        (
            Mutant::Group(GroupState::Suspended),
            Some(Hazard::Suspended),
            "outdated proof",
        ),
        (Mutant::Group(GroupState::Changing), None, "majority lost"),
        (Mutant::History, None, "replacement loop"),
        (Mutant::StartOfFault, None, "replacement loop"),
    ] {
        assert_eq!(check(hazard, Some(mutant)), Err(violation), "{mutant:?}");
    }
}

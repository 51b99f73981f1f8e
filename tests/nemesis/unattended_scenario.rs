//! Generates unattended scenarios from a seed. Their faults always leave a majority of the voters with its data.

use std::{collections::BTreeSet, fmt};

use rand::{RngExt as _, SeedableRng as _, rngs::StdRng, seq::IndexedRandom as _};

use crate::{
    fault_schedule::{AgentMode, FaultSchedule, FaultTarget, NemesisFault},
    network::OneWayPartition,
};

const PHASES: usize = 2;
/// One seed in this many loses a host without having a spare, which takes ten minutes to repair.
const SLOW_SEED_INTERVAL: u64 = 25;
/// Longest outage that ends by itself. It is about twice the time after which a spare replaces a failed host, so some
/// hosts return just before their removal and some just after it.
const MAX_OUTAGE_MS: u64 = 30_000;
/// Disturbances begin within this time of a phase's start, so that they can hit any step of a repair by a spare.
const DISTURBED_MS: u64 = 25_000;
/// Longest partial fault that ends by itself. It exceeds the time to replace a lost disk or a crashed server.
const MAX_PARTIAL_FAULT_MS: u64 = 80_000;
const MAX_DISTURBANCE_MS: u64 = 4_000;
const PARTS: [FaultTarget; 3] = [FaultTarget::Agent, FaultTarget::Server, FaultTarget::Both];

/// A cluster and the faults that it must repair without an operator.
#[derive(Debug)]
pub(crate) struct UnattendedScenario {
    /// The hosts; those after the founders start later.
    pub(crate) schedule: FaultSchedule,
    pub(crate) has_spare: bool,
    pub(crate) phases: Vec<UnattendedPhase>,
}

/// Faults that overlap in time. The next phase begins when the cluster has recovered.
#[derive(Debug)]
pub(crate) struct UnattendedPhase {
    /// Faults that begin at once, each on another host. Together they affect a minority of the voters.
    pub(crate) faults: Vec<HostFault>,
    /// The role of the first fault's host.
    pub(crate) victim: VictimRole,
    pub(crate) disturbances: Vec<Disturbance>,
    /// True if the leader's agent is dead until the first fault's host has been removed.
    pub(crate) kills_leader_agent: bool,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum VictimRole {
    Leader,
    Follower,
    Spare,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum HostFault {
    /// The host is interrupted for a fixed time.
    Outage { how: Interruption, for_ms: u64 },
    /// The agent's state, the server's data or both are lost, and the affected processes restart after `for_ms`.
    Lose { part: FaultTarget, for_ms: u64 },
    /// The host fails permanently, and a new one starts with another name and address.
    Replace,
    /// The host is interrupted until it has been removed, and then returns with its old data. If there is no spare, a
    /// new host starts to take its place.
    Return(Interruption),
}

/// A fault that destroys nothing.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Interruption {
    Crash(FaultTarget),
    Restart(FaultTarget),
    Pause(FaultTarget),
    Partition {
        both_ways: bool,
    },
    /// The host cannot reach one other voter: the leader, unless it leads itself.
    PartialPartition {
        both_ways: bool,
    },
    HungDisk,
    LateMount,
}

/// A brief interruption of a host that has no other fault.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Disturbance {
    pub(crate) at_ms: u64,
    pub(crate) for_ms: u64,
    pub(crate) how: Interruption,
}

impl UnattendedScenario {
    /// Returns true if the scenario waits out the default `--replace-failed`.
    pub(crate) fn is_slow(seed: u64) -> bool {
        seed % SLOW_SEED_INTERVAL == SLOW_SEED_INTERVAL - 1
    }

    pub(crate) fn from_seed(seed: u64) -> Self {
        let mut rng = StdRng::seed_from_u64(seed);
        let is_slow = Self::is_slow(seed);
        let voters = if rng.random_bool(0.15) { 5 } else { 3 };
        let has_spare = !is_slow && rng.random_bool(0.6);
        let mut phases: Vec<_> = (0..PHASES)
            .map(|_| UnattendedPhase::random(voters, has_spare, &mut rng))
            .collect();
        if is_slow {
            phases[0].faults = vec![HostFault::random_removal(&mut rng)];
        }
        let hosts = voters + 1 + PHASES;
        let starts = (0..hosts).map(|_| rng.random_range(0..1_000)).collect();
        for phase in phases.iter_mut().skip(usize::from(is_slow)) {
            if rng.random() {
                phase.make_partial(&mut rng);
            }
        }
        let mode = AgentMode::Unattended;
        let schedule = FaultSchedule {
            seed,
            hosts,
            expect: voters,
            keyed: true,
            mode,
            starts,
            steps: vec![],
        };
        Self {
            schedule,
            has_spare,
            phases,
        }
    }
}

impl UnattendedPhase {
    fn random(voters: usize, has_spare: bool, rng: &mut StdRng) -> Self {
        let mut victim = if rng.random() {
            VictimRole::Leader
        } else {
            VictimRole::Follower
        };
        let faults = if has_spare && rng.random() {
            vec![HostFault::random_removal(rng)]
        } else {
            if has_spare && rng.random_bool(0.15) {
                victim = VictimRole::Spare;
            }
            (0..voters / 2)
                .map(|_| HostFault::random_in_place(rng))
                .collect()
        };
        let disturbances = (0..rng.random_range(0..3))
            .map(|_| Disturbance {
                at_ms: rng.random_range(0..DISTURBED_MS),
                for_ms: rng.random_range(300..MAX_DISTURBANCE_MS),
                how: Interruption::random(rng),
            })
            .collect();
        Self {
            faults,
            victim,
            disturbances,
            kills_leader_agent: false,
        }
    }

    /// Changes the first fault into one in which a part of a host keeps working.
    fn make_partial(&mut self, rng: &mut StdRng) {
        if matches!(self.faults[0], HostFault::Replace | HostFault::Return(_)) {
            if rng.random() {
                self.faults[0] = HostFault::Return(Interruption::HungDisk);
            } else {
                (self.victim, self.kills_leader_agent) = (VictimRole::Follower, true);
            }
            return;
        }
        let partition = Interruption::PartialPartition {
            both_ways: rng.random(),
        };
        let dead_agent = Interruption::Crash(FaultTarget::Agent);
        let how = *[
            Interruption::HungDisk,
            Interruption::LateMount,
            partition,
            dead_agent,
        ]
        .choose(rng)
        .unwrap();
        self.faults[0] = HostFault::Outage {
            how,
            for_ms: rng.random_range(5_000..MAX_PARTIAL_FAULT_MS),
        };
    }
}

impl HostFault {
    /// Returns a fault after which the same host can continue.
    fn random_in_place(rng: &mut StdRng) -> Self {
        if rng.random_bool(0.4) {
            Self::Outage {
                how: Interruption::random(rng),
                for_ms: rng.random_range(1_000..MAX_OUTAGE_MS),
            }
        } else {
            Self::Lose {
                part: *PARTS.choose(rng).unwrap(),
                for_ms: rng.random_range(300..8_000),
            }
        }
    }

    /// Returns a fault that lasts until another host has taken the voter's place.
    fn random_removal(rng: &mut StdRng) -> Self {
        let server_only = if rng.random() {
            Interruption::Crash
        } else {
            Interruption::Pause
        };
        let faults = [
            Self::Replace,
            Self::Replace,
            Self::Replace,
            Self::Return(Interruption::Crash(FaultTarget::Both)),
            Self::Return(Interruption::Pause(FaultTarget::Both)),
            Self::Return(Interruption::Partition { both_ways: true }),
            Self::Return(server_only(FaultTarget::Server)),
        ];
        *faults.choose(rng).unwrap()
    }
}

impl Interruption {
    fn random(rng: &mut StdRng) -> Self {
        let part = *PARTS.choose(rng).unwrap();
        let partition = Self::Partition {
            both_ways: rng.random(),
        };
        *[
            Self::Crash(part),
            Self::Restart(part),
            Self::Pause(part),
            partition,
        ]
        .choose(rng)
        .unwrap()
    }

    /// Returns the fault that interrupts `host`, which is one of `hosts`. A partial partition separates it from `peer`.
    pub(crate) fn on(self, host: usize, peer: usize, hosts: usize) -> NemesisFault {
        match self {
            Self::Crash(part) => NemesisFault::Down {
                host,
                part,
                term: false,
            },
            Self::Restart(part) => NemesisFault::Down {
                host,
                part,
                term: true,
            },
            Self::Pause(part) => NemesisFault::Pause { host, part },
            Self::HungDisk => NemesisFault::HungDisk { host },
            Self::LateMount => NemesisFault::LateMount { host },
            Self::PartialPartition { both_ways } => NemesisFault::Cut {
                cut: OneWayPartition {
                    from: [host].into(),
                    to: [peer].into(),
                },
                both_ways,
            },
            Self::Partition { both_ways } => {
                let to = (0..hosts).filter(|other| *other != host).collect();
                NemesisFault::Cut {
                    cut: OneWayPartition {
                        from: BTreeSet::from([host]),
                        to,
                    },
                    both_ways,
                }
            }
        }
    }
}

impl fmt::Display for UnattendedScenario {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let spare = if self.has_spare {
            "a spare"
        } else {
            "no spare"
        };
        writeln!(
            f,
            "unattended scenario {}: {} voters and {spare}",
            self.schedule.seed, self.schedule.expect
        )?;
        for UnattendedPhase {
            faults,
            victim,
            disturbances,
            kills_leader_agent,
        } in &self.phases
        {
            let agent = if *kills_leader_agent {
                ", while the leader's agent is dead"
            } else {
                ""
            };
            writeln!(f, "  {victim:?}: {faults:?}{agent}")?;
            for Disturbance { at_ms, for_ms, how } in disturbances {
                writeln!(f, "    {at_ms:>6} ms, for {for_ms:>4} ms: {how:?}")?;
            }
        }
        Ok(())
    }
}

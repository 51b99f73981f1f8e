//! Generates a random program of faults from a seed, before anything runs.

use std::{collections::BTreeSet, fmt};

use rand::{RngExt as _, SeedableRng as _, rngs::StdRng, seq::IndexedRandom as _};

use crate::network::OneWayPartition;

/// Faults begin within this many milliseconds of the start.
const ACTIVE_MS: u64 = 20_000;
/// Maximum duration of a fault.
const MAX_FAULT_MS: u64 = 7_000;

/// A fault program: the hosts, and the faults applied to them.
#[derive(Debug, Clone)]
pub(crate) struct FaultSchedule {
    pub(crate) seed: u64,
    pub(crate) hosts: usize,
    /// The number of founders.
    pub(crate) expect: usize,
    /// True if the agents share a gossip encryption key.
    pub(crate) keyed: bool,
    pub(crate) mode: AgentMode,
    /// Millisecond at which each host starts.
    pub(crate) starts: Vec<u64>,
    /// The faults, sorted by start time.
    pub(crate) steps: Vec<ScheduledFault>,
}

/// How the agents manage the membership of etcd.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum AgentMode {
    /// They only bootstrap the cluster.
    NoDriver,
    /// They have a driver, fast timers and a short `--replace-failed`, and an operator helps them.
    Assisted,
    /// They have a driver, `--voters` and default timers, and there is no operator.
    Unattended,
    /// The same settings, on disks that lose unsynced writes in a power cut.
    Outages,
}

/// A fault and its time.
#[derive(Debug, Clone)]
pub(crate) struct ScheduledFault {
    pub(crate) at_ms: u64,
    pub(crate) for_ms: u64,
    pub(crate) fault: NemesisFault,
}

/// One or both processes of a host, or their directories.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum FaultTarget {
    Agent,
    Server,
    Both,
}

impl FaultTarget {
    pub(crate) fn has_agent(self) -> bool {
        self != Self::Server
    }

    pub(crate) fn has_server(self) -> bool {
        self != Self::Agent
    }
}

/// Flags with which an agent is restarted.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum AlternateFlags {
    OtherCluster,
    Expect(usize),
    Observer,
    JoinOnly,
}

/// The kind of datagram that an untrusted peer sends.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Forgery {
    Garbage,
    Replayed,
    Altered,
}

/// A fault; hosts are identified by index.
#[derive(Debug, Clone)]
pub(crate) enum NemesisFault {
    /// A network partition, in one direction or both.
    Cut {
        cut: OneWayPartition,
        both_ways: bool,
    },
    /// Random packet loss, at a rate in thousandths.
    Loss { thousandths: u32 },
    /// The processes are stopped with SIGTERM or SIGKILL, and later restarted.
    Down {
        host: usize,
        part: FaultTarget,
        term: bool,
    },
    /// The processes are paused with SIGSTOP, and later resumed.
    Pause { host: usize, part: FaultTarget },
    /// The processes are killed, and restarted with empty directories.
    Wipe { host: usize, part: FaultTarget },
    /// The processes are killed for a backup and restarted, then later killed again and restored from that backup.
    Rollback { host: usize, part: FaultTarget },
    /// One agent's state is copied over that of another host.
    Copy { from: usize, to: usize },
    /// The disk under a directory is full.
    DiskFull { host: usize, part: FaultTarget },
    /// Every sync of the running server blocks, while its ports keep answering.
    HungDisk { host: usize },
    /// The host reboots without the server's volume, which is mounted later.
    LateMount { host: usize },
    /// The wall clock of an agent is off by so many seconds.
    Clock { host: usize, seconds: i64 },
    /// An agent restarts with other flags, and then with its own again.
    ChangeFlags { host: usize, flags: AlternateFlags },
    /// A server is wrongly reported to belong to another cluster; the report is later retracted.
    WrongReport { host: usize, number: u64 },
    /// An operator correctly reports, on the server's behalf, that its cluster is established.
    Report { host: usize },
    /// An untrusted peer sends datagrams to a host, using another host's address.
    Forge {
        to: usize,
        as_if: usize,
        forgery: Forgery,
    },
    /// The network is partitioned while operators on the two sides issue conflicting directives.
    ConflictingDirectives {
        cut: OneWayPartition,
        one: usize,
        other: usize,
        number: u64,
    },
}

impl FaultSchedule {
    pub(crate) fn from_seed(seed: u64) -> Self {
        let mut rng = StdRng::seed_from_u64(seed);
        let hosts = *[3, 3, 3, 4, 5, 5, 6, 7].choose(&mut rng).unwrap();
        let expect = if hosts > 5 { 5 } else { 3 };
        let keyed = rng.random();
        // Half of the programs leave the first seconds free for bootstrap; the others inject faults during it.
        let (spread, first) = *[(1_000, 500), (6_000, 500), (1_000, 5_000), (1_000, 6_000)]
            .choose(&mut rng)
            .unwrap();
        let starts = (0..hosts).map(|_| rng.random_range(0..spread)).collect();
        // Use a subset of the fault kinds: with all kinds each would occur about once, whereas a few kinds overlap and
        // interact.
        let kinds: Vec<u8> = (0..14).filter(|_| rng.random_bool(0.45)).collect();
        let mut steps: Vec<ScheduledFault> = (0..rng.random_range(6..14))
            .map(|_| {
                let kind = kinds.choose(&mut rng).copied().unwrap_or(2);
                let (at_ms, for_ms) = (
                    rng.random_range(first..ACTIVE_MS),
                    rng.random_range(300..MAX_FAULT_MS),
                );
                ScheduledFault {
                    at_ms,
                    for_ms,
                    fault: random_fault(kind, hosts, expect, &mut rng),
                }
            })
            .collect();
        for _ in 0..rng.random_range(0..3) {
            let (at_ms, host) = (
                rng.random_range(4_000..ACTIVE_MS),
                rng.random_range(0..hosts),
            );
            steps.push(ScheduledFault {
                at_ms,
                for_ms: 0,
                fault: NemesisFault::Report { host },
            });
        }
        steps.sort_by_key(|step| step.at_ms);
        Self {
            seed,
            hosts,
            expect,
            keyed,
            mode: AgentMode::NoDriver,
            starts,
            steps,
        }
    }

    /// True if the agents change the membership themselves.
    pub(crate) fn has_drivers(&self) -> bool {
        self.mode != AgentMode::NoDriver
    }

    /// True if this host's server is ever stopped, or its disk filled.
    pub(crate) fn disturbs_server(&self, of: usize) -> bool {
        let disturbs = |step: &ScheduledFault| {
            if let NemesisFault::Down { host, part, .. }
            | NemesisFault::Wipe { host, part }
            | NemesisFault::Rollback { host, part }
            | NemesisFault::DiskFull { host, part } = step.fault
            {
                return host == of && part.has_server();
            }
            false
        };
        self.steps.iter().any(disturbs)
    }

    /// True if the wall clock of this host's agent is ever off.
    pub(crate) fn shifts_clock(&self, host: usize) -> bool {
        self.steps.iter().any(
            |step| matches!(step.fault, NemesisFault::Clock { host: other, .. } if other == host),
        )
    }
}

pub(crate) fn random_fault(
    kind: u8,
    hosts: usize,
    expect: usize,
    rng: &mut StdRng,
) -> NemesisFault {
    let host = rng.random_range(0..hosts);
    let other = (host + rng.random_range(1..hosts)) % hosts;
    let part = *[FaultTarget::Agent, FaultTarget::Server, FaultTarget::Both]
        .choose(rng)
        .unwrap();
    match kind {
        0 => NemesisFault::Cut {
            cut: random_partition(hosts, rng),
            both_ways: true,
        },
        1 => NemesisFault::Cut {
            cut: random_partition(hosts, rng),
            both_ways: false,
        },
        2 => NemesisFault::Down {
            host,
            part,
            term: rng.random(),
        },
        3 => NemesisFault::Pause { host, part },
        4 => NemesisFault::Wipe { host, part },
        5 => NemesisFault::Rollback { host, part },
        6 => NemesisFault::Copy {
            from: host,
            to: other,
        },
        7 => NemesisFault::DiskFull { host, part },
        8 => NemesisFault::Clock {
            host,
            seconds: *[-86_400, -30, 30, 3_600, 31_536_000].choose(rng).unwrap(),
        },
        9 => NemesisFault::ChangeFlags {
            host,
            flags: *[
                AlternateFlags::OtherCluster,
                AlternateFlags::Expect(expect - 1),
                AlternateFlags::Observer,
                AlternateFlags::JoinOnly,
            ]
            .choose(rng)
            .unwrap(),
        },
        10 => NemesisFault::WrongReport {
            host,
            number: rng.random(),
        },
        11 => NemesisFault::Loss {
            thousandths: rng.random_range(50..400),
        },
        12 => {
            let forgery = *[Forgery::Garbage, Forgery::Replayed, Forgery::Altered]
                .choose(rng)
                .unwrap();
            NemesisFault::Forge {
                to: host,
                as_if: other,
                forgery,
            }
        }
        _ => {
            let cut = random_partition(hosts, rng);
            let (one, other) = (*cut.from.first().unwrap(), *cut.to.first().unwrap());
            NemesisFault::ConflictingDirectives {
                cut,
                one,
                other,
                number: rng.random(),
            }
        }
    }
}

/// Splits the hosts into two random non-empty sides.
fn random_partition(hosts: usize, rng: &mut StdRng) -> OneWayPartition {
    let lonely = rng.random_range(0..hosts);
    let sides: Vec<bool> = (0..hosts).map(|_| rng.random()).collect();
    let is_one = |host: &usize| *host == lonely || (sides[*host] && *host != (lonely + 1) % hosts);
    let (from, to): (BTreeSet<_>, BTreeSet<_>) = (0..hosts).partition(is_one);
    if rng.random() {
        OneWayPartition { from, to }
    } else {
        OneWayPartition { from: to, to: from }
    }
}

impl fmt::Display for FaultSchedule {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let keys = if self.keyed {
            "with a key"
        } else {
            "without a key"
        };
        writeln!(
            f,
            "seed {}: {} hosts, {} founders, {keys}, started at {:?} ms",
            self.seed, self.hosts, self.expect, self.starts
        )?;
        for (number, step) in self.steps.iter().enumerate() {
            writeln!(
                f,
                "  step {number}, {:>6} ms, for {:>4} ms: {:?}",
                step.at_ms, step.for_ms, step.fault
            )?;
        }
        Ok(())
    }
}

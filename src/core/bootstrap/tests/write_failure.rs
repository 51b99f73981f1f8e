//! Model check of the rule for failing writes. It runs every short sequence of events on two real state machines, whose
//! third voter is down. The first host's disk fails, and perhaps the second's.

use super::*;
use crate::start::fixture::decide_from;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Event {
    StartServer,
    RestartAgent(usize),
    RollBackHost,
    WipeData,
    RequestRecovery,
    RepairDisk,
}

const EVENTS: [Event; 7] = [
    Event::StartServer,
    Event::RestartAgent(0),
    Event::RestartAgent(1),
    Event::RollBackHost,
    Event::WipeData,
    Event::RequestRecovery,
    Event::RepairDisk,
];
/// The start counter at the time when the disks fail.
const SAVED_STARTS: u64 = 5;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Rule {
    Production,
    NeverStartsWithUnsavedState,
    TreatsFailedWriteAsSaved,
    DecidesFromStaleDisk,
}

type Checked = Result<(), &'static str>;

struct World {
    rule: Rule,
    hosts: [Host; 2],
    is_failing: [bool; 2],
    unsaved: [Option<UnsavedRecord>; 2],
    /// The first server's start counter: in its data, at its last start, and as the peer must know it.
    data: Option<u64>,
    latest: u64,
    witnessed: u64,
    is_recovery_requested: bool,
}

/// While a voter's agent cannot write its state, runs every sequence of three events, such as a restart, a rollback or
/// a wipe. A server with intact data must start, one with lost or old data must not, and an unsaved recovery must have
/// no effect.
#[test]
fn model_check_only_intact_data_resumes_while_writes_fail() {
    let first_violation = search_all_event_sequences(Rule::Production);

    if let Some((violation, peer_disk_fails, events)) = first_violation {
        panic!("{violation} after {events:?} (the peer's disk also fails: {peer_disk_fails})");
    }
}

/// Each mutant is a wrong rule for starting a server while its agent cannot write its state. The model check must find
/// the violation that the rule causes.
#[test]
fn model_check_catches_each_mutant() {
    for (mutant, violation) in [
        (
            Rule::NeverStartsWithUnsavedState,
            "an intact voter stays down",
        ),
        (
            Rule::TreatsFailedWriteAsSaved,
            "an unsaved recovery takes effect",
        ),
        (Rule::DecidesFromStaleDisk, "lost or old data starts"),
    ] {
        let Some((found, _peer_disk_fails, events)) = search_all_event_sequences(mutant) else {
            panic!("no sequence of events exposes {mutant:?}")
        };

        assert_eq!(found, violation, "{mutant:?} after {events:?}");
    }
}

fn search_all_event_sequences(rule: Rule) -> Option<(&'static str, bool, [Event; 3])> {
    let cluster = founded_by([LOCAL, PEER_B, PEER_C]);
    let disks = [0, 1].map(|number| {
        let mut host =
            Host::restarted(fixture::config(number), BootstrapRecord::empty(key(number)));
        host.receive(PEER_C, config_push(&cluster));
        host.server_requests_start(launched(number, Some(SAVED_STARTS)));
        host.server_reports_cluster(&cluster_report(cluster.id(), Index(1), &[]))
            .unwrap();
        host.save_and_send();
        host.disk
    });

    (0..2 * EVENTS.len().pow(3)).find_map(|run| {
        let events =
            [2, 1, 0].map(|place| EVENTS[run / 2 / EVENTS.len().pow(place) % EVENTS.len()]);
        let mut world = World {
            rule,
            hosts: [0, 1]
                .map(|number| Host::restarted(fixture::config(number), disks[number].clone())),
            is_failing: [true, run % 2 == 0],
            unsaved: [None, None],
            data: Some(SAVED_STARTS),
            latest: SAVED_STARTS,
            witnessed: SAVED_STARTS,
            is_recovery_requested: false,
        };
        world.restart(1);

        let mut steps = [Event::RestartAgent(0)].into_iter().chain(events);
        let violation = steps
            .try_for_each(|event| world.step(event, &disks[0], cluster.id()))
            .err()?;
        Some((violation, world.is_failing[1], events))
    })
}

fn launched(host: usize, starts: Option<u64>) -> ServerReport {
    ServerReport {
        starts,
        once: true,
        has_state: starts.is_some(),
        ..empty_server(&format!("s{host}"))
    }
}

impl World {
    fn step(&mut self, event: Event, snapshot: &BootstrapRecord, cluster: ClusterId) -> Checked {
        let now = self.hosts[0].now;
        match event {
            Event::StartServer if self.start().is_none() => {}
            Event::StartServer => {
                let next = self.data.unwrap() + 1;
                self.data = Some(next);
                self.latest = next;
                self.witnessed = next;
                self.hosts[0]
                    .machine
                    .server_begins(launched(0, self.data), now);
            }
            Event::RestartAgent(host) => self.restart(host),
            Event::RollBackHost => {
                self.hosts[0].disk = snapshot.clone();
                self.data = Some(SAVED_STARTS);
                self.restart(0);
            }
            Event::WipeData => {
                self.data = None;
                self.hosts[0].machine.server_attests(launched(0, None), now);
            }
            // `voters recover` refuses a server without data.
            Event::RequestRecovery if self.data.is_none() => {}
            Event::RequestRecovery => {
                self.is_recovery_requested = true;
                self.hosts[0]
                    .machine
                    .recover(cluster, now)
                    .map_err(|_| "the recovery is refused")?;
            }
            Event::RepairDisk => self.is_failing[0] = false,
        }

        while self.deliver(0)? | self.deliver(1)? {}
        let must_start = self.data == Some(self.latest) && !self.is_recovery_requested;
        if must_start && self.start().is_none() {
            Err("an intact voter stays down")
        } else {
            self.check_safety()
        }
    }

    fn restart(&mut self, number: usize) {
        let mut host = Host::restarted(fixture::config(number), self.hosts[number].disk.clone());
        let nodes = [(id(1 - number), peer_entry(1 - number))].into();
        host.server_reports(launched(number, [self.data, Some(SAVED_STARTS)][number]));
        host.machine.handle_sightings(
            PeerView {
                nodes,
                ..view_with_peers(2)
            },
            host.now,
        );
        self.unsaved[number] = Some(host.machine.repeat_save());
        self.hosts[number] = host;
        if number == 1 && self.is_failing[1] {
            self.witnessed = SAVED_STARTS;
        }
    }

    /// Attempts a host's writes, and delivers its next message. Returns false if it has none.
    fn deliver(&mut self, from: usize) -> Result<bool, &'static str> {
        while let Some(unsaved) = self.unsaved[from]
            .take()
            .or_else(|| self.hosts[from].machine.poll_save())
        {
            let host = &mut self.hosts[from];
            if !self.is_failing[from] {
                host.disk = unsaved.record().clone();
            } else if self.rule != Rule::TreatsFailedWriteAsSaved {
                host.machine.save_failed("disk full".to_owned(), host.now);
                self.unsaved[from] = Some(unsaved);
                break;
            }
            host.machine.saved(unsaved, host.now);
            self.check_safety()?;
        }

        let Some(Outgoing { message, .. }) = self.hosts[from].machine.poll_message() else {
            return Ok(false);
        };
        let peer = &mut self.hosts[1 - from];
        peer.machine.handle_message(id(from), &message, peer.now);
        self.check_safety().map(|()| true)
    }

    /// Returns the group in which the first server would start now.
    fn start(&self) -> Option<Group> {
        let Host { machine, disk, .. } = &self.hosts[0];
        let decision = match self.rule {
            Rule::NeverStartsWithUnsavedState if !machine.is_durable() => return None,
            Rule::DecidesFromStaleDisk => decide_from(disk, &machine.inputs),
            Rule::Production
            | Rule::NeverStartsWithUnsavedState
            | Rule::TreatsFailedWriteAsSaved => machine.decision().clone(),
        };
        let is_released = machine.is_durable() || machine.needs_no_write(&decision);
        if is_released {
            decision.group().cloned()
        } else {
            None
        }
    }

    fn check_safety(&self) -> Checked {
        let start = self.start();
        let seen = self.hosts[1]
            .machine
            .paxos
            .replicated_state()
            .reports
            .get(&id(0));
        let is_recovering = seen
            .and_then(|it| it.group.as_ref())
            .is_some_and(|it| it.generation.number > 0)
            || start.as_ref().is_some_and(|group| group.recovers);
        if is_recovering && self.is_failing[0] {
            return Err("an unsaved recovery takes effect");
        }

        let required = if self.is_recovery_requested && !self.is_failing[0] {
            0
        } else {
            self.witnessed
        };
        if start.is_some() && self.data < Some(required) {
            Err("lost or old data starts")
        } else {
            Ok(())
        }
    }
}

//! Checks the invariants that must hold over the history of any fault program.

use std::collections::{BTreeMap, BTreeSet};

use crate::{
    disks::{DiskFault, DiskFaultKind},
    expected_state::ObservedInitialConfig,
    fault_schedule::{AgentMode, FaultSchedule, FaultTarget},
    history::{HistoryEvent, HistoryEventKind, PolledStatus, ServerStartRecord, StartCounter},
    writes::AcknowledgedWrite,
};

/// Time for all agents to learn of a server's start: a second, plus an allowance for a network fault.
const PROPAGATION_MS: u64 = 3_000;
/// Time after a full disk is freed within which an exit may still be caused by it.
const EXIT_DELAY_MS: u64 = 3_000;

/// The complete record of a fault program's run.
#[derive(Debug)]
pub(crate) struct NemesisRecord<'a> {
    pub(crate) schedule: &'a FaultSchedule,
    pub(crate) events: &'a [HistoryEvent],
    pub(crate) disk_faults: &'a [DiskFault],
}

impl NemesisRecord<'_> {
    /// Returns all responses from agents of the cluster under test.
    fn responses(&self) -> impl Iterator<Item = (&HistoryEvent, &PolledStatus)> {
        let answers = self
            .events
            .iter()
            .filter_map(|event| Some((event, event.status()?)));
        answers.filter(|(_, polled)| polled.name == "nemesis")
    }

    /// Returns the clusters that servers were told to bootstrap or resume, with their founders and the first such
    /// response.
    fn initial_configs(&self) -> BTreeMap<(String, Vec<String>), &HistoryEvent> {
        let mut found = BTreeMap::new();
        for (event, polled) in self.responses() {
            let is_decided = matches!(polled.decision.as_str(), "bootstrap" | "resume")
                && !polled.founders.is_empty();
            if let Some(cluster) = polled.cluster.as_ref().filter(|_| is_decided) {
                found
                    .entry((cluster.clone(), polled.founders.clone()))
                    .or_insert(event);
            }
        }
        found
    }

    /// Returns the initial configuration, if there is exactly one.
    pub(crate) fn initial_config(&self) -> Option<ObservedInitialConfig> {
        let found: Vec<_> = self.initial_configs().into_keys().collect();
        let [(cluster, founders)] = &found[..] else {
            return None;
        };
        Some(ObservedInitialConfig {
            cluster: cluster.clone(),
            founders: founders.iter().cloned().collect(),
        })
    }

    /// Returns true if any server was told to bootstrap or resume a cluster.
    pub(crate) fn is_bootstrapped(&self) -> bool {
        !self.initial_configs().is_empty()
    }

    /// Returns the ids of all agents that ever responded under the cluster's name.
    pub(crate) fn ids(&self) -> BTreeSet<&String> {
        self.responses().map(|(_, polled)| &polled.id).collect()
    }

    /// Returns true if the run broke an assumption that rules out split brain. State that was rolled back or duplicated
    /// may have cast votes that it does not record. With more than 2N - 1 node ids, a ballot must count all participants
    /// of any other, but it cannot count an id that was wiped before it became known.
    pub(crate) fn may_split_brain(&self) -> bool {
        // These runs have no faults before the bootstrap, and a majority keeps its data afterwards.
        if matches!(
            self.schedule.mode,
            AgentMode::Unattended | AgentMode::Outages
        ) {
            return false;
        }
        let votes_may_be_lost = self
            .disk_faults
            .iter()
            .any(|fault| fault.part == FaultTarget::Agent && fault.kind != DiskFaultKind::Wiped);
        votes_may_be_lost || self.ids().len() > 2 * self.schedule.expect - 1
    }

    /// Returns true if a later start of the same server was observed, so that its data is from a backup.
    pub(crate) fn has_later_start(&self, last: &StartCounter) -> bool {
        let is_later = |start: &ServerStartRecord| {
            start.counter.server == last.server && start.counter.number > last.number
        };
        self.events
            .iter()
            .any(|event| matches!(&event.kind, HistoryEventKind::Started(start) if is_later(start)))
    }

    /// Returns true if a later start of the same server was counted but may not have happened, because its agent
    /// refused it at the last moment.
    pub(crate) fn may_have_later_start(&self, last: &StartCounter) -> bool {
        let is_later =
            |counted: &StartCounter| counted.server == last.server && counted.number > last.number;
        self.disk_faults
            .iter()
            .filter_map(|fault| fault.last_start.as_ref())
            .any(is_later)
    }

    /// Returns true if the host's first agent ran long enough after a start of this server to gossip it, and no copy of
    /// that agent has since announced its own local server.
    pub(crate) fn is_start_gossiped(&self, host: usize, server: &str) -> bool {
        if self.disk_faults.iter().any(|fault| {
            fault.part == FaultTarget::Agent && fault.kind == (DiskFaultKind::Copied { from: host })
        }) {
            return false;
        }
        let lost = self
            .disk_faults
            .iter()
            .filter(|fault| fault.host == host && fault.part == FaultTarget::Agent)
            .map(|fault| fault.at);
        let lost = lost.min().unwrap_or(u64::MAX);
        let is_in_time =
            |event: &&HistoryEvent| event.host == host && event.at + PROPAGATION_MS < lost;
        let is_it = |event: &HistoryEvent| matches!(&event.kind, HistoryEventKind::Started(start) if start.counter.server == server);
        self.events.iter().filter(is_in_time).any(is_it)
    }

    /// The host at which a founder's agent was first seen.
    fn host_of(&self, id: &str) -> Option<usize> {
        self.responses()
            .find(|(_, polled)| polled.id == id)
            .map(|(event, _)| event.host)
    }

    /// The hosts of the founders.
    pub(crate) fn founder_hosts(&self) -> BTreeSet<usize> {
        let initial_config = self.initial_config();
        initial_config
            .iter()
            .flat_map(|initial_config| &initial_config.founders)
            .filter_map(|id| self.host_of(id))
            .collect()
    }

    /// Runs all checks on the history, and returns the violations.
    pub(crate) fn violations(&self) -> Vec<String> {
        let mut findings = self.find_double_bootstrap();
        findings.extend(self.find_empty_starts());
        findings.extend(self.find_disjoint_quorums());
        findings.extend(self.find_unexpected_exits());
        findings
    }

    fn find_double_bootstrap(&self) -> Vec<String> {
        let found = self.initial_configs();
        let clusters: BTreeSet<&String> = found.keys().map(|(cluster, _)| cluster).collect();
        // One cluster with two sets of founders is always wrong; two clusters are excused if the assumption is broken.
        let is_excused = clusters.len() == found.len() && self.may_split_brain();
        if found.len() < 2 || is_excused {
            return Vec::new();
        }
        let responses: Vec<_> = found.values().map(ToString::to_string).collect();
        vec![format!(
            "agents returned different initial configurations:\n{}",
            responses.join("\n")
        )]
    }

    /// Finds servers that had lost their data but were started as members.
    fn find_empty_starts(&self) -> Vec<String> {
        let founders = self.founder_hosts();
        let mut findings = Vec::new();
        for event in self.events {
            let HistoryEventKind::Started(start) = &event.kind else {
                continue;
            };
            let before = |fault: &&DiskFault| fault.at < event.at && fault.host == event.host;
            let is_lost = self
                .disk_faults
                .iter()
                .filter(before)
                .any(|fault| fault.part == FaultTarget::Server && fault.held_data);
            // Agent state from before the server's first start cannot know of the loss, as the documented trust model
            // states.
            let knows = |fault: &DiskFault| {
                fault.part == FaultTarget::Server
                    || !matches!(fault.kind, DiskFaultKind::RolledBack { .. })
            };
            let is_known = self.disk_faults.iter().filter(before).all(knows);
            // A joining server has no data, and the members refuse it until it is added.
            let is_member = start.state == "new"
                || founders.contains(&event.host) && start.members <= founders.len();
            if start.was_empty && is_lost && is_member && is_known && !start.all_were_empty {
                findings.push(format!(
                    "a server that has lost its data was started as a member: {event}"
                ));
            }
        }
        findings
    }

    /// Returns the hosts on which these ids were ever seen: a server is one voter, whichever agent it has.
    fn hosts_of(&self, ids: &BTreeSet<String>) -> BTreeSet<usize> {
        self.responses()
            .filter(|(_, polled)| ids.contains(&polled.id))
            .map(|(event, _)| event.host)
            .collect()
    }

    /// Finds pairs of agents that simultaneously claim a quorum of disjoint voters.
    fn find_disjoint_quorums(&self) -> Vec<String> {
        let mut now: BTreeMap<usize, &HistoryEvent> = BTreeMap::new();
        let mut findings = Vec::new();
        for event in self.events {
            let HistoryEventKind::Status(polled) = &event.kind else {
                if event.kind == HistoryEventKind::Unresponsive {
                    now.remove(&event.host);
                }
                continue;
            };
            now.insert(event.host, event);
            if !polled.quorum.has || polled.name != "nemesis" {
                continue;
            }
            for other in now.values().filter(|other| other.host != event.host) {
                let HistoryEventKind::Status(theirs) = &other.kind else {
                    continue;
                };
                let counts = theirs.quorum.has
                    && theirs.name == polled.name
                    && !theirs.quorum.alive.is_empty();
                if counts
                    && !polled.quorum.alive.is_empty()
                    && self
                        .hosts_of(&polled.quorum.alive)
                        .is_disjoint(&self.hosts_of(&theirs.quorum.alive))
                {
                    findings.push(format!("two quorums:\n{other}\n{event}"));
                }
            }
        }
        findings.truncate(3);
        findings
    }

    /// Finds agents that exited unexpectedly.
    fn find_unexpected_exits(&self) -> Vec<String> {
        let full = |exit: &HistoryEvent| {
            let mut earlier = self
                .events
                .iter()
                .rev()
                .filter(|it| it.host == exit.host && it.at <= exit.at);
            let was_full = earlier.find_map(|event| {
                let HistoryEventKind::AgentDisk { is_full } = event.kind else {
                    return None;
                };
                Some(is_full || exit.at <= event.at + EXIT_DELAY_MS)
            });
            was_full.unwrap_or(false)
        };
        let mut findings = Vec::new();
        for event in self.events {
            let HistoryEventKind::AgentExited(how) = &event.kind else {
                continue;
            };
            // An agent cannot start if it cannot write its state: it exits with code 1 and names the state directory.
            let is_documented =
                full(event) && how.contains("exit status: 1,") && how.contains("state");
            if !is_documented {
                findings.push(format!("an agent exited unexpectedly: {event}"));
            }
        }
        findings
    }

    /// Finds acknowledged writes that are missing although no fault destroyed them; `keys` are the keys that exist.
    pub(crate) fn lost_writes(
        &self,
        writes: &[AcknowledgedWrite],
        keys: &BTreeSet<String>,
    ) -> Vec<String> {
        let missing = writes.iter().filter(|write| !keys.contains(&write.key));
        let inexcusable: Vec<_> = missing.filter(|write| !self.is_excused(write)).collect();
        let Some(first) = inexcusable.first() else {
            return Vec::new();
        };
        vec![format!(
            "{} of {} acknowledged writes are lost, the first of them {first:?}",
            inexcusable.len(),
            writes.len()
        )]
    }

    /// Returns true if the faults explain the loss of this write: a majority of the disks was destroyed after it, or
    /// enough were rolled back to before it to elect a leader without it, together with servers that need not have had
    /// it. An empty disk takes no part in an election, because its server is not started.
    fn is_excused(&self, write: &AcknowledgedWrite) -> bool {
        let founders = self.founder_hosts();
        let majority = founders.len() / 2 + 1;
        let of = |host: &usize, what: &dyn Fn(&DiskFault) -> bool| {
            self.disk_faults.iter().any(|fault| {
                fault.host == *host
                    && fault.part == FaultTarget::Server
                    && fault.held_data
                    && what(fault)
            })
        };
        let wiped = |fault: &DiskFault| fault.kind == DiskFaultKind::Wiped && fault.at > write.at;
        let rolled = |fault: &DiskFault| matches!(fault.kind, DiskFaultKind::RolledBack { taken } if taken < write.at && write.at < fault.at);
        let (wiped, rolled) = (
            |host: &&usize| of(host, &wiped),
            |host: &&usize| of(host, &rolled),
        );
        let destroyed = founders
            .iter()
            .filter(|host| wiped(host) || rolled(host))
            .count();
        let without = founders.len() - majority + founders.iter().filter(rolled).count();
        let has_rolled = founders.iter().any(|host| rolled(&host));
        destroyed >= majority || (has_rolled && without >= majority)
    }

    /// Returns true if enough servers have kept their data for etcd to respond. A server whose log was rolled back may
    /// rightly refuse to run: etcd panics if the leader's commit index exceeds its log.
    pub(crate) fn should_answer(&self) -> bool {
        let founders = self.founder_hosts();
        let is_whole = |host: &&usize| {
            let lost_data = |fault: &DiskFault| {
                fault.host == **host && fault.part == FaultTarget::Server && fault.held_data
            };
            !self.disk_faults.iter().any(lost_data) && !self.lost_id_before_bootstrap(**host)
        };
        !founders.is_empty() && founders.iter().filter(is_whole).count() > founders.len() / 2
    }

    /// Returns true if a founder's node id was destroyed or retired before its server was ever started as a founder. A
    /// ballot that had already listed that id must still be completed, but the server never gets any data.
    fn lost_id_before_bootstrap(&self, host: usize) -> bool {
        let lost_id = |fault: &DiskFault| {
            let is_replaced = matches!(
                fault.kind,
                DiskFaultKind::Wiped | DiskFaultKind::Copied { .. }
            );
            fault.host == host && fault.part == FaultTarget::Agent && is_replaced
        };
        let is_bootstrap = |event: &HistoryEvent| {
            event.host == host
                && matches!(&event.kind, HistoryEventKind::Started(start) if start.state == "new")
        };
        // An agent that was reset may be a founder under its new id.
        let is_new_founder = |event: &HistoryEvent| {
            let is_founder = |polled: &PolledStatus| polled.founders.contains(&polled.id);
            event.host == host && event.status().is_some_and(is_founder)
        };
        let is_reset =
            |event: &HistoryEvent| event.host == host && event.kind == HistoryEventKind::AgentReset;
        let is_retired =
            self.events.iter().any(is_reset) && !self.events.iter().any(is_new_founder);
        (self.disk_faults.iter().any(lost_id) || is_retired)
            && !self.events.iter().any(is_bootstrap)
    }

    /// Reports a violation if more than one cluster, by etcd's cluster id, has acknowledged writes.
    pub(crate) fn find_split_brain(&self, writes: &[AcknowledgedWrite]) -> Vec<String> {
        let mut first: BTreeMap<&String, &AcknowledgedWrite> = BTreeMap::new();
        for write in writes {
            first.entry(&write.cluster).or_insert(write);
        }
        if first.len() < 2 || self.may_split_brain() {
            return Vec::new();
        }
        vec![format!("two clusters have acknowledged writes: {first:?}")]
    }
}

#[cfg(test)]
mod tests {
    use std::slice::from_ref;

    use super::*;
    use crate::history::PolledQuorum;

    const ALL: [&str; 3] = ["a", "b", "c"];

    fn status_event(
        at: u64,
        host: usize,
        founders: &[&str],
        cluster: &str,
        alive: &[&str],
    ) -> HistoryEvent {
        fn owned<B: FromIterator<String>>(ids: &[&str]) -> B {
            ids.iter().map(|id| (*id).to_owned()).collect()
        }
        let quorum = PolledQuorum {
            has: !alive.is_empty(),
            voters: owned(founders),
            alive: owned(alive),
        };
        let polled = PolledStatus {
            id: ALL[host].to_owned(),
            name: "nemesis".to_owned(),
            decision: "bootstrap".to_owned(),
            cluster: Some(cluster.to_owned()),
            established: false,
            founders: owned(founders),
            reasons: Vec::new(),
            quorum,
        };
        HistoryEvent {
            at,
            host,
            kind: HistoryEventKind::Status(Box::new(polled)),
        }
    }

    /// Returns the history of a three-node cluster that bootstrapped immediately.
    fn bootstrapped_history() -> Vec<HistoryEvent> {
        (0..3)
            .map(|host| status_event(1, host, &ALL, "k", &ALL))
            .collect()
    }

    fn disk_fault(at: u64, host: usize, what: DiskFaultKind) -> DiskFault {
        DiskFault {
            at,
            host,
            part: FaultTarget::Server,
            kind: what,
            held_data: true,
            last_start: None,
        }
    }

    fn count_violations(events: &[HistoryEvent], faults: &[DiskFault]) -> usize {
        let program = FaultSchedule {
            expect: 3,
            steps: Vec::new(),
            ..FaultSchedule::from_seed(1)
        };
        NemesisRecord {
            schedule: &program,
            events,
            disk_faults: faults,
        }
        .violations()
        .len()
    }

    fn count_lost_writes(faults: &[DiskFault]) -> usize {
        let (program, events) = (
            FaultSchedule {
                expect: 3,
                steps: Vec::new(),
                ..FaultSchedule::from_seed(1)
            },
            bootstrapped_history(),
        );
        let write = AcknowledgedWrite {
            at: 10,
            host: 0,
            key: "w".to_owned(),
            cluster: "1".to_owned(),
        };
        NemesisRecord {
            schedule: &program,
            events: &events,
            disk_faults: faults,
        }
        .lost_writes(&[write], &BTreeSet::new())
        .len()
    }

    #[test]
    fn detects_second_bootstrap_and_second_quorum() {
        let mut events = bootstrapped_history();
        assert_eq!(count_violations(&events, &[]), 0);
        events.push(status_event(2, 2, &["c", "d", "e"], "l", &ALL));
        assert_eq!(count_violations(&events, &[]), 1);
        let copied = DiskFault {
            part: FaultTarget::Agent,
            ..disk_fault(1, 2, DiskFaultKind::Copied { from: 1 })
        };
        assert_eq!(
            count_violations(&events, &[copied]),
            0,
            "copied state may vote twice"
        );
        events[3] = status_event(2, 2, &["c", "b", "a"], "k", &ALL);
        assert_eq!(
            count_violations(&events, &[]),
            1,
            "one cluster with two founder lists"
        );
        events[3] = status_event(2, 2, &ALL, "k", &["d"]);
        assert_eq!(
            count_violations(&events, &[]),
            2,
            "one violation per other agent"
        );
    }

    #[test]
    fn detects_start_of_server_without_data() {
        let start = |was_empty: bool, all_were_empty: bool| {
            let (state, cluster) = ("new".to_owned(), "k".to_owned());
            let counted = StartCounter::default();
            HistoryEventKind::Started(ServerStartRecord {
                was_empty,
                counter: counted,
                state,
                cluster,
                members: 3,
                all_were_empty,
            })
        };
        let with = |start: HistoryEventKind| {
            [
                bootstrapped_history(),
                vec![HistoryEvent {
                    at: 20,
                    host: 1,
                    kind: start,
                }],
            ]
            .concat()
        };
        let wiped = disk_fault(10, 1, DiskFaultKind::Wiped);
        assert_eq!(
            count_violations(&with(start(true, false)), &[]),
            0,
            "the server is new"
        );
        assert_eq!(
            count_violations(&with(start(true, false)), from_ref(&wiped)),
            1
        );
        assert_eq!(
            count_violations(&with(start(false, false)), from_ref(&wiped)),
            0,
            "its data is back"
        );
        assert_eq!(
            count_violations(&with(start(true, true)), &[wiped]),
            0,
            "no server has data"
        );
    }

    #[test]
    fn silence_is_excused_only_if_a_majority_lost_its_ids_before_bootstrap() {
        let schedule = FaultSchedule {
            expect: 3,
            steps: Vec::new(),
            ..FaultSchedule::from_seed(1)
        };
        let should_answer = |wiped_agents: &[usize], starts: &[(usize, &str)]| {
            let wipe = |host: &usize| DiskFault {
                part: FaultTarget::Agent,
                held_data: false,
                ..disk_fault(30, *host, DiskFaultKind::Wiped)
            };
            let disk_faults: Vec<_> = wiped_agents.iter().map(wipe).collect();
            let mut events = bootstrapped_history();
            events.extend(starts.iter().map(|(host, state)| {
                let start = ServerStartRecord {
                    was_empty: true,
                    counter: StartCounter::default(),
                    state: (*state).to_owned(),
                    cluster: "k".to_owned(),
                    members: 3,
                    all_were_empty: true,
                };
                HistoryEvent {
                    at: 20,
                    host: *host,
                    kind: HistoryEventKind::Started(start),
                }
            }));
            NemesisRecord {
                schedule: &schedule,
                events: &events,
                disk_faults: &disk_faults,
            }
            .should_answer()
        };
        assert!(should_answer(&[], &[]), "intact founders must start");
        assert!(should_answer(&[1], &[]), "a majority is intact");
        assert!(
            should_answer(&[1, 2], &[(1, "new")]),
            "one of the two has its data"
        );
        assert!(!should_answer(&[1, 2], &[(0, "new"), (1, "existing")]));
    }

    #[test]
    fn reset_excuses_only_founders_whose_retired_id_was_chosen() {
        let schedule = FaultSchedule {
            expect: 3,
            steps: Vec::new(),
            ..FaultSchedule::from_seed(1)
        };
        let should_answer = |reset: &[usize], live_founders: &[usize]| {
            let mut events: Vec<_> = (0..3)
                .map(|host| status_event(1, host, &[], "k", &[]))
                .collect();
            let kind = HistoryEventKind::AgentReset;
            events.extend(reset.iter().map(|host| HistoryEvent {
                at: 2,
                host: *host,
                kind: kind.clone(),
            }));
            events.extend(
                live_founders
                    .iter()
                    .map(|host| status_event(3, *host, &ALL, "k", &ALL)),
            );
            NemesisRecord {
                schedule: &schedule,
                events: &events,
                disk_faults: &[],
            }
            .should_answer()
        };
        assert!(
            should_answer(&[], &[0]),
            "founders that were not reset must start"
        );
        assert!(
            should_answer(&[1, 2], &[0, 1]),
            "host 1 is a founder under its new id"
        );
        assert!(!should_answer(&[1, 2], &[0]));
    }

    #[test]
    fn detects_unexpected_process_exit() {
        let ended = HistoryEvent {
            at: 20,
            host: 1,
            kind: HistoryEventKind::AgentExited("exit status: 101, SIGTERM false: ".to_owned()),
        };
        assert_eq!(
            count_violations(&[bootstrapped_history(), vec![ended]].concat(), &[]),
            1
        );
    }

    #[test]
    fn exit_is_excused_only_while_own_disk_is_full() {
        let disk = |at, is_full| HistoryEvent {
            at,
            host: 1,
            kind: HistoryEventKind::AgentDisk { is_full },
        };
        let violations = |(at, host)| {
            let kind = HistoryEventKind::AgentExited("exit status: 1, --state-dir".to_owned());
            count_violations(
                &[
                    disk(100, true),
                    disk(9_000, false),
                    HistoryEvent { at, host, kind },
                ],
                &[],
            )
        };
        let exits = [(50, 1), (8_000, 1), (8_000, 2), (11_000, 1), (13_000, 1)];
        assert_eq!(exits.map(violations), [1, 0, 1, 0, 1]);
    }

    #[test]
    fn lost_write_is_excused_only_by_destructive_faults() {
        assert_eq!(count_lost_writes(&[]), 1);
        assert_eq!(
            count_lost_writes(&[disk_fault(20, 0, DiskFaultKind::Wiped)]),
            1,
            "a majority has it"
        );
        assert_eq!(
            count_lost_writes(&[
                disk_fault(20, 0, DiskFaultKind::Wiped),
                disk_fault(30, 1, DiskFaultKind::Wiped)
            ]),
            0
        );
        assert_eq!(
            count_lost_writes(&[
                disk_fault(5, 0, DiskFaultKind::Wiped),
                disk_fault(6, 1, DiskFaultKind::Wiped)
            ]),
            1,
            "before it was written"
        );
        assert_eq!(
            count_lost_writes(&[disk_fault(20, 0, DiskFaultKind::RolledBack { taken: 15 })]),
            1,
            "the backup has it"
        );
        assert_eq!(
            count_lost_writes(&[disk_fault(20, 0, DiskFaultKind::RolledBack { taken: 5 })]),
            0,
            "two of three elect a leader without it"
        );
    }
}

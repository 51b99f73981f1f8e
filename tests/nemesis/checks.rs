//! Checks the invariants that must hold over the history of any fault program.

use std::collections::{BTreeMap, BTreeSet};

use crate::{
    deserved::Founding,
    disks::{Act, What},
    history::{Counted, Event, Said, Seen, Start},
    program::{Fault, Part, Program},
    writes::Write,
};

/// Time for all agents to learn of a server's start: a second, plus an allowance for a network fault.
const TOLD_MS: u64 = 3_000;

/// The complete record of a fault program's run.
#[derive(Debug)]
pub(crate) struct Account<'a> {
    pub(crate) program: &'a Program,
    pub(crate) events: &'a [Event],
    pub(crate) acts: &'a [Act],
}

impl Account<'_> {
    /// Returns all responses from agents of the cluster under test.
    fn answers(&self) -> impl Iterator<Item = (&Event, &Said)> {
        let answers = self.events.iter().filter_map(|event| Some((event, event.said()?)));
        answers.filter(|(_, said)| said.name == "nemesis")
    }

    /// Returns the clusters that servers were told to bootstrap or resume, with their founders and the first such
    /// response.
    fn foundings(&self) -> BTreeMap<(String, Vec<String>), &Event> {
        let mut found = BTreeMap::new();
        for (event, said) in self.answers() {
            let is_told =
                matches!(said.decision.as_str(), "bootstrap" | "resume") && !said.founders.is_empty();
            if let Some(cluster) = said.cluster.as_ref().filter(|_| is_told) {
                found.entry((cluster.clone(), said.founders.clone())).or_insert(event);
            }
        }
        found
    }

    /// Returns the initial configuration, if there is exactly one.
    pub(crate) fn founding(&self) -> Option<Founding> {
        let found: Vec<_> = self.foundings().into_keys().collect();
        let [(cluster, founders)] = &found[..] else { return None };
        Some(Founding { cluster: cluster.clone(), founders: founders.iter().cloned().collect() })
    }

    /// Returns true if any server was told to bootstrap or resume a cluster.
    pub(crate) fn is_founded(&self) -> bool {
        !self.foundings().is_empty()
    }

    /// Returns the ids of all agents that ever responded under the cluster's name.
    pub(crate) fn ids(&self) -> BTreeSet<&String> {
        self.answers().map(|(_, said)| &said.id).collect()
    }

    /// Returns true if the run broke the assumption that rules out split brain: at most 2N - 1 servers, each with one
    /// durable state file. State that was rolled back or duplicated may have cast votes that it does not record.
    pub(crate) fn may_found_twice(&self) -> bool {
        let votes_may_be_lost =
            self.acts.iter().any(|act| act.part == Part::Agent && act.what != What::Wiped);
        votes_may_be_lost || self.ids().len() > 2 * self.program.expect - 1
    }

    /// Returns true if a later start of the same server was observed, so that its data is from a backup.
    pub(crate) fn knows_later(&self, last: &Counted) -> bool {
        let is_later =
            |start: &Start| start.counted.server == last.server && start.counted.number > last.number;
        self.events.iter().any(|event| matches!(&event.what, Seen::Started(start) if is_later(start)))
    }

    /// Returns true if a later start of the same server was counted but may not have happened, because its agent
    /// refused it at the last moment.
    pub(crate) fn may_know_later(&self, last: &Counted) -> bool {
        let is_later = |counted: &Counted| counted.server == last.server && counted.number > last.number;
        self.acts.iter().filter_map(|act| act.counted.as_ref()).any(is_later)
    }

    /// Returns true if the host's first agent ran long enough after a start of this server to gossip it, and no copy of
    /// that agent has since announced its own local server.
    pub(crate) fn is_told(&self, host: usize, server: &str) -> bool {
        if self.acts.iter().any(|act| act.part == Part::Agent && act.what == (What::Copied { from: host })) {
            return false;
        }
        let lost =
            self.acts.iter().filter(|act| act.host == host && act.part == Part::Agent).map(|act| act.at);
        let lost = lost.min().unwrap_or(u64::MAX);
        let is_in_time = |event: &&Event| event.host == host && event.at + TOLD_MS < lost;
        let is_it =
            |event: &Event| matches!(&event.what, Seen::Started(start) if start.counted.server == server);
        self.events.iter().filter(is_in_time).any(is_it)
    }

    /// The host at which a founder's agent was first seen.
    fn host_of(&self, id: &str) -> Option<usize> {
        self.answers().find(|(_, said)| said.id == id).map(|(event, _)| event.host)
    }

    /// The hosts of the founders.
    pub(crate) fn seats(&self) -> BTreeSet<usize> {
        let founding = self.founding();
        founding.iter().flat_map(|founding| &founding.founders).filter_map(|id| self.host_of(id)).collect()
    }

    /// Runs all checks on the history, and returns the violations.
    pub(crate) fn findings(&self) -> Vec<String> {
        let mut findings = self.two_foundings();
        findings.extend(self.blank_starts());
        findings.extend(self.two_quorums());
        findings.extend(self.ends());
        findings
    }

    fn two_foundings(&self) -> Vec<String> {
        let found = self.foundings();
        let clusters: BTreeSet<&String> = found.keys().map(|(cluster, _)| cluster).collect();
        // One cluster with two sets of founders is always wrong; two clusters are excused if the assumption is broken.
        let is_excused = clusters.len() == found.len() && self.may_found_twice();
        if found.len() < 2 || is_excused {
            return Vec::new();
        }
        let told: Vec<_> = found.values().map(ToString::to_string).collect();
        vec![format!("two foundings were told:\n{}", told.join("\n"))]
    }

    /// Finds servers that had lost their data but were started as members.
    fn blank_starts(&self) -> Vec<String> {
        let seats = self.seats();
        let mut findings = Vec::new();
        for event in self.events {
            let Seen::Started(start) = &event.what else { continue };
            let before = |act: &&Act| act.at < event.at && act.host == event.host;
            let is_lost =
                self.acts.iter().filter(before).any(|act| act.part == Part::Server && act.held_data);
            // Agent state from before the server's first start cannot know of the loss, as the documented trust model
            // states.
            let knows = |act: &Act| act.part == Part::Server || !matches!(act.what, What::RolledBack { .. });
            let is_known = self.acts.iter().filter(before).all(knows);
            // A joining server has no data, and the members refuse it until it is added.
            let is_member =
                start.state == "new" || seats.contains(&event.host) && start.members <= seats.len();
            if start.was_blank && is_lost && is_member && is_known && !start.beside_blank {
                findings.push(format!("a server that has lost its data was started as a member: {event}"));
            }
        }
        findings
    }

    /// Returns the hosts on which these ids were ever seen: a server is one voter, whichever agent it has.
    fn places(&self, ids: &BTreeSet<String>) -> BTreeSet<usize> {
        self.answers().filter(|(_, said)| ids.contains(&said.id)).map(|(event, _)| event.host).collect()
    }

    /// Finds pairs of agents that simultaneously claim a quorum of disjoint voters.
    fn two_quorums(&self) -> Vec<String> {
        let mut now: BTreeMap<usize, &Event> = BTreeMap::new();
        let mut findings = Vec::new();
        for event in self.events {
            let Seen::Said(said) = &event.what else {
                if event.what == Seen::Silent {
                    now.remove(&event.host);
                }
                continue;
            };
            now.insert(event.host, event);
            if !said.quorum.has || said.name != "nemesis" {
                continue;
            }
            for other in now.values().filter(|other| other.host != event.host) {
                let Seen::Said(theirs) = &other.what else { continue };
                let counts = theirs.quorum.has && theirs.name == said.name && !theirs.quorum.alive.is_empty();
                if counts
                    && !said.quorum.alive.is_empty()
                    && self.places(&said.quorum.alive).is_disjoint(&self.places(&theirs.quorum.alive))
                {
                    findings.push(format!("two quorums:\n{other}\n{event}"));
                }
            }
        }
        findings.truncate(3);
        findings
    }

    /// Finds agents that exited unexpectedly.
    fn ends(&self) -> Vec<String> {
        let full = |event: &Event| {
            self.program.steps.iter().any(|step| {
                let Fault::Full { host, part } = step.fault else { return false };
                host == event.host
                    && part.has_agent()
                    && step.at_ms <= event.at
                    && event.at <= step.at_ms + step.for_ms + 3_000
            })
        };
        let mut findings = Vec::new();
        for event in self.events {
            let Seen::AgentEnded(how) = &event.what else { continue };
            // An agent cannot start if it cannot write its state: it exits with code 1 and names the state directory.
            let is_documented = full(event) && how.contains("exit status: 1,") && how.contains("state");
            if !is_documented {
                findings.push(format!("an agent ended by itself: {event}"));
            }
        }
        findings
    }

    /// Finds acknowledged writes that are missing although no fault destroyed them; `keys` are the keys that exist.
    pub(crate) fn lost_writes(&self, writes: &[Write], keys: &BTreeSet<String>) -> Vec<String> {
        let missing = writes.iter().filter(|write| !keys.contains(&write.key));
        let inexcusable: Vec<_> = missing.filter(|write| !self.is_excused(write)).collect();
        let Some(first) = inexcusable.first() else { return Vec::new() };
        vec![format!(
            "{} of {} acknowledged writes are lost, the first of them {first:?}",
            inexcusable.len(),
            writes.len()
        )]
    }

    /// Returns true if the faults explain the loss of this write: a majority of the disks was destroyed after it, or
    /// enough were rolled back to before it to elect a leader without it, together with servers that need not have had
    /// it. An empty disk takes no part in an election, because its server is not started.
    fn is_excused(&self, write: &Write) -> bool {
        let seats = self.seats();
        let majority = seats.len() / 2 + 1;
        let of = |host: &usize, what: &dyn Fn(&Act) -> bool| {
            self.acts
                .iter()
                .any(|act| act.host == *host && act.part == Part::Server && act.held_data && what(act))
        };
        let wiped = |act: &Act| act.what == What::Wiped && act.at > write.at;
        let rolled = |act: &Act| matches!(act.what, What::RolledBack { taken } if taken < write.at && write.at < act.at);
        let (wiped, rolled) = (|host: &&usize| of(host, &wiped), |host: &&usize| of(host, &rolled));
        let destroyed = seats.iter().filter(|host| wiped(host) || rolled(host)).count();
        let without = seats.len() - majority + seats.iter().filter(rolled).count();
        let has_rolled = seats.iter().any(|host| rolled(&host));
        destroyed >= majority || (has_rolled && without >= majority)
    }

    /// Returns true if enough servers have kept their data for etcd to respond. A server whose log was rolled back may
    /// rightly refuse to run: etcd panics if the leader's commit index exceeds its log.
    pub(crate) fn should_answer(&self) -> bool {
        let seats = self.seats();
        let is_whole = |host: &&usize| {
            !self.acts.iter().any(|act| act.host == **host && act.part == Part::Server && act.held_data)
        };
        !seats.is_empty() && seats.iter().filter(is_whole).count() > seats.len() / 2
    }

    /// Reports a violation if more than one cluster, by etcd's cluster id, has acknowledged writes.
    pub(crate) fn two_clusters(&self, writes: &[Write]) -> Vec<String> {
        let mut first: BTreeMap<&String, &Write> = BTreeMap::new();
        for write in writes {
            first.entry(&write.cluster).or_insert(write);
        }
        if first.len() < 2 || self.may_found_twice() {
            return Vec::new();
        }
        vec![format!("two clusters have acknowledged writes: {first:?}")]
    }
}

#[cfg(test)]
mod tests {
    use std::slice::from_ref;

    use super::*;
    use crate::history::Quorum;

    const ALL: [&str; 3] = ["a", "b", "c"];

    fn said(at: u64, host: usize, founders: &[&str], cluster: &str, alive: &[&str]) -> Event {
        fn owned<B: FromIterator<String>>(ids: &[&str]) -> B {
            ids.iter().map(|id| (*id).to_owned()).collect()
        }
        let quorum = Quorum { has: !alive.is_empty(), voters: owned(founders), alive: owned(alive) };
        let said = Said {
            id: ALL[host].to_owned(),
            name: "nemesis".to_owned(),
            decision: "bootstrap".to_owned(),
            cluster: Some(cluster.to_owned()),
            established: false,
            founders: owned(founders),
            reasons: Vec::new(),
            quorum,
        };
        Event { at, host, what: Seen::Said(Box::new(said)) }
    }

    /// Returns the history of a three-node cluster that bootstrapped immediately.
    fn founded() -> Vec<Event> {
        (0..3).map(|host| said(1, host, &ALL, "k", &ALL)).collect()
    }

    fn act(at: u64, host: usize, what: What) -> Act {
        Act { at, host, part: Part::Server, what, held_data: true, counted: None }
    }

    fn findings(events: &[Event], acts: &[Act]) -> usize {
        let program = Program { expect: 3, steps: Vec::new(), ..Program::of(1) };
        Account { program: &program, events, acts }.findings().len()
    }

    fn lost(acts: &[Act]) -> usize {
        let (program, events) = (Program { expect: 3, steps: Vec::new(), ..Program::of(1) }, founded());
        let write = Write { at: 10, host: 0, key: "w".to_owned(), cluster: "1".to_owned() };
        Account { program: &program, events: &events, acts }.lost_writes(&[write], &BTreeSet::new()).len()
    }

    #[test]
    fn a_second_founding_and_a_second_quorum_are_found() {
        let mut events = founded();
        assert_eq!(findings(&events, &[]), 0);
        events.push(said(2, 2, &["c", "d", "e"], "l", &ALL));
        assert_eq!(findings(&events, &[]), 1);
        let copied = Act { part: Part::Agent, ..act(1, 2, What::Copied { from: 1 }) };
        assert_eq!(findings(&events, &[copied]), 0, "a copied record may vote twice");
        events[3] = said(2, 2, &["c", "b", "a"], "k", &ALL);
        assert_eq!(findings(&events, &[]), 1, "one cluster with two lists");
        events[3] = said(2, 2, &ALL, "k", &["d"]);
        assert_eq!(findings(&events, &[]), 2, "against each of the others");
    }

    #[test]
    fn a_blank_server_that_is_started_is_found() {
        let start = |was_blank: bool, beside_blank: bool| {
            let (state, cluster) = ("new".to_owned(), "k".to_owned());
            let counted = Counted::default();
            Seen::Started(Start { was_blank, counted, state, cluster, members: 3, beside_blank })
        };
        let with = |start: Seen| [founded(), vec![Event { at: 20, host: 1, what: start }]].concat();
        let wiped = act(10, 1, What::Wiped);
        assert_eq!(findings(&with(start(true, false)), &[]), 0, "it is new");
        assert_eq!(findings(&with(start(true, false)), from_ref(&wiped)), 1);
        assert_eq!(findings(&with(start(false, false)), from_ref(&wiped)), 0, "its data is back");
        assert_eq!(findings(&with(start(true, true)), &[wiped]), 0, "all are blank");
    }

    #[test]
    fn an_end_that_nobody_asked_for_is_found() {
        let ended =
            Event { at: 20, host: 1, what: Seen::AgentEnded("exit status: 101, SIGTERM false: ".to_owned()) };
        assert_eq!(findings(&[founded(), vec![ended]].concat(), &[]), 1);
    }

    #[test]
    fn a_lost_write_is_excused_by_what_destroyed_it_alone() {
        assert_eq!(lost(&[]), 1);
        assert_eq!(lost(&[act(20, 0, What::Wiped)]), 1, "a majority has it");
        assert_eq!(lost(&[act(20, 0, What::Wiped), act(30, 1, What::Wiped)]), 0);
        assert_eq!(lost(&[act(5, 0, What::Wiped), act(6, 1, What::Wiped)]), 1, "before it was written");
        assert_eq!(lost(&[act(20, 0, What::RolledBack { taken: 15 })]), 1, "the copy has it");
        assert_eq!(
            lost(&[act(20, 0, What::RolledBack { taken: 5 })]),
            0,
            "two of three elect a leader without it"
        );
    }
}

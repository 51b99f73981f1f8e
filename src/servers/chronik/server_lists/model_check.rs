//! Model check of the exception for an empty `chronik-default`, against the shipped code.
//!
//! One server holds the only replica of a partition. It receives a message, closes its Kafka port to the agent, stops and
//! starts. The leader's agent asks it at any time or not at all, and restarts. A partition blocks turns and automatic
//! replacements exactly if it is in the placement; the core's model check of `--auto-replace` starts from there.
//!
//! No agent can know of a message that arrives just before its server stops or is cut off, so that is not a violation.
//!
//! Each mutant hides one fact from the rule.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    time::{Duration, Instant},
};

use chronik_os::clock::now;

use super::{List, Servers};
use crate::chronik::{
    admin_api::{Partition, Status},
    default_topic::{EmptyPartitions, MAX_GAP, Observation},
    partitions,
};

const DEFAULT_TOPIC: &str = "chronik-default";
const HOLDER: u16 = 1;
/// An answer outlasts one tick, but not two.
const TICK: Duration = Duration::from_secs(10);
/// The length of the histories that are checked.
const DURATION: Duration = Duration::from_secs(60);

const UNPROTECTED: &str = "a partition is ignored although the agent could know of its message";
const BLOCKED: &str = "a partition that is known to be empty blocks turns and replacements";

#[test]
fn partition_is_ignored_only_while_it_is_known_to_be_empty() {
    let ignored = explore(DEFAULT_TOPIC, None).unwrap();

    assert!(ignored > 0);
}

#[test]
fn empty_partition_must_not_block() {
    for mutant in [Mutant::NothingIsEmpty, Mutant::AbsenceIsSilence] {
        let outcome = explore(DEFAULT_TOPIC, Some(mutant));

        assert_eq!(outcome, Err(BLOCKED), "{mutant:?}");
    }
}

#[test]
fn partition_with_a_message_or_unknown_content_must_be_protected() {
    for mutant in [
        Mutant::EveryAnswerIsEmpty,
        Mutant::AbsenceIsEmpty,
        Mutant::SilenceIsEmpty,
        Mutant::SilenceIsAbsence,
        Mutant::AnswerNeverExpires,
    ] {
        let outcome = explore(DEFAULT_TOPIC, Some(mutant));

        assert_eq!(outcome, Err(UNPROTECTED), "{mutant:?}");
    }
}

#[test]
fn other_topics_have_no_exception() {
    assert_eq!(explore("events", None), Ok(0));
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Mutant {
    NothingIsEmpty,
    /// The answer of a dead server expires.
    AbsenceIsSilence,
    EveryAnswerIsEmpty,
    AbsenceIsEmpty,
    SilenceIsEmpty,
    /// The last answer of a server that runs keeps counting.
    SilenceIsAbsence,
    AnswerNeverExpires,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Holder {
    Answering,
    /// It serves clients, but does not tell the agent its offsets.
    Silent,
    Stopped,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Content {
    Empty,
    /// The server has a message, and has run with it for this long since its last start.
    Unnoticed(Duration),
    /// The server has reported the message, or has run with it for longer than an answer holds.
    Noticeable,
}

#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
struct World {
    elapsed: Duration,
    holder: Holder,
    content: Content,
    /// The time of the last poll, if an answer of "empty" was followed only by timely polls of a stopped server.
    known_empty_at: Option<Duration>,
    agent: EmptyPartitions,
}

/// Returns the number of polls after which the partition is ignored, or the first violation.
fn explore(topic: &str, mutant: Option<Mutant>) -> Result<usize, &'static str> {
    let origin = now();
    let mut seen = BTreeSet::new();
    let mut pending = vec![World {
        elapsed: Duration::ZERO,
        holder: Holder::Answering,
        content: Content::Empty,
        known_empty_at: None,
        agent: EmptyPartitions::default(),
    }];

    let mut ignored = 0;
    while let Some(world) = pending.pop() {
        if !seen.insert(world.clone()) {
            continue;
        }

        // The agent computes the placement after each poll.
        let polled = world.poll(mutant, origin);
        if polled.is_protected(topic, origin) {
            if polled.known_empty_at.is_some() && topic == DEFAULT_TOPIC {
                return Err(BLOCKED);
            }
        } else if polled.content == Content::Noticeable {
            return Err(UNPROTECTED);
        } else {
            ignored += 1;
        }

        pending.push(polled);
        pending.extend(world.events());
    }
    Ok(ignored)
}

impl World {
    fn events(&self) -> Vec<Self> {
        let mut worlds = Vec::new();

        for holder in [Holder::Answering, Holder::Silent, Holder::Stopped] {
            let mut next = self.clone();
            next.holder = holder;
            if let (Holder::Stopped, Content::Unnoticed(_)) = (holder, self.content) {
                next.content = Content::Unnoticed(Duration::ZERO);
            }
            worlds.push(next);
        }

        if self.holder != Holder::Stopped && self.content == Content::Empty {
            worlds.push(Self {
                content: Content::Unnoticed(Duration::ZERO),
                known_empty_at: None,
                ..self.clone()
            });
        }

        worlds.push(Self {
            agent: EmptyPartitions::default(),
            known_empty_at: None,
            ..self.clone()
        });

        if self.elapsed < DURATION {
            worlds.push(self.tick());
        }
        worlds
    }

    fn tick(&self) -> Self {
        let mut next = self.clone();
        next.elapsed += TICK;

        if let Content::Unnoticed(time) = self.content
            && self.holder != Holder::Stopped
        {
            next.content = if time + TICK > MAX_GAP {
                Content::Noticeable
            } else {
                Content::Unnoticed(time + TICK)
            };
        }
        next
    }

    fn poll(&self, mutant: Option<Mutant>, origin: Instant) -> Self {
        let mut next = self.clone();

        let at = if mutant == Some(Mutant::AnswerNeverExpires) {
            origin
        } else {
            origin + self.elapsed
        };
        next.agent
            .observe(self.observation(mutant), Duration::ZERO, at);

        let is_empty = self.content == Content::Empty;
        let is_timely = self
            .known_empty_at
            .is_some_and(|last| self.elapsed <= last + MAX_GAP);
        let is_known_empty = match self.holder {
            Holder::Answering => is_empty,
            Holder::Silent => false,
            Holder::Stopped => is_timely,
        };
        next.known_empty_at = is_known_empty.then_some(self.elapsed);

        if self.holder == Holder::Answering && !is_empty {
            next.content = Content::Noticeable;
        }
        next
    }

    fn observation(&self, mutant: Option<Mutant>) -> Observation {
        let empty = Observation::Empty([0].into());
        let has_message = Observation::Empty(BTreeSet::new());

        match (self.holder, mutant) {
            (Holder::Answering, Some(Mutant::NothingIsEmpty)) => has_message,
            (Holder::Answering, Some(Mutant::EveryAnswerIsEmpty))
            | (Holder::Silent, Some(Mutant::SilenceIsEmpty))
            | (Holder::Stopped, Some(Mutant::AbsenceIsEmpty)) => empty,
            (Holder::Silent, Some(Mutant::SilenceIsAbsence)) => Observation::Absent,
            (Holder::Stopped, Some(Mutant::AbsenceIsSilence)) | (Holder::Silent, _) => {
                Observation::Unknown
            }
            (Holder::Stopped, _) => Observation::Absent,
            (Holder::Answering, _) if self.content == Content::Empty => empty,
            (Holder::Answering, _) => has_message,
        }
    }

    /// Returns true if the partition is in the placement that node 2's agent computes.
    fn is_protected(&self, topic: &str, began: Instant) -> bool {
        let mut servers = Servers::default();
        servers.0.entry(HOLDER).or_default().default_topic = self.agent.clone();

        let partition = Partition {
            topic: topic.to_owned(),
            leader: Some(HOLDER),
            replicas: vec![HOLDER],
            isr: vec![HOLDER],
            ..Partition::default()
        };
        let status = Arc::new(Status {
            leader_id: Some(2),
            nodes: Vec::new(),
            partitions: vec![partition],
        });
        let list = List::Finished { began, status };
        let holders_list = if self.holder == Holder::Stopped {
            List::Absent
        } else {
            list.clone()
        };

        let lists = BTreeMap::from([(HOLDER, holders_list), (2, list)]);
        let placement =
            partitions::replicated(2, &lists, |partition| servers.needs_protection(partition));
        !placement.groups.is_empty()
    }
}

//! Model check of the catalog's rules, against the shipped code.
//!
//! Three servers know one topic, and each has messages of it. Node 1 has created it, and the others may miss that or its
//! deletion. Servers crash and start, any voter may be unreachable at any time, and every host compares the lists at any time.

use std::collections::{BTreeMap, BTreeSet};

use super::catalog::{Catalog, Layout, Lists, Topic, TopicList};

const TOPIC: &str = "events";
const CREATOR: usize = 0;
/// The length of the histories that are checked. Each further step doubles the time.
const STEPS: usize = 6;

const LOST: &str = "a server starts without a topic that nobody has deleted";
const REVIVED: &str = "a server starts with a topic that every other server has dropped";

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Mutant {
    None,
    /// A voter that does not answer counts as one without the topic.
    SilenceIsAbsence,
    /// Every topic counts as known to the others.
    AlwaysShared,
    /// A server starts although its topic is unknown.
    StartsWithoutTopic,
    /// Only the local server's own list shows a deletion.
    IgnoreOthers,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, PartialOrd, Ord)]
struct Host {
    is_running: bool,
    /// True if the running server has the topic.
    lists: bool,
    has_messages: bool,
    catalog: Catalog,
    /// The number of comparisons, up to two, in which another voter listed the topic.
    sightings: u8,
}

#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
struct World {
    hosts: [Host; 3],
    is_deleted: bool,
}

fn layout() -> Layout {
    let mut layout = Layout::default();
    layout.add(0, Some(1), &[1]);
    layout
}

fn id(host: usize) -> u16 {
    u16::try_from(host + 1).unwrap()
}

impl World {
    /// Lets host `me` compare the lists of the running servers among `reached`.
    fn compare(&mut self, me: usize, reached: &[usize], mutant: Mutant) {
        let mut answers = BTreeMap::new();
        for (at, host) in self.hosts.iter().enumerate() {
            let answers_now = host.is_running && (at == me || reached.contains(&at));
            if answers_now && host.lists {
                answers.insert(id(at), TopicList::from([(TOPIC.to_owned(), layout())]));
            } else if answers_now || at != me && mutant == Mutant::SilenceIsAbsence {
                answers.insert(id(at), TopicList::new());
            }
        }
        let is_sighted = answers
            .iter()
            .any(|(node, list)| *node != id(me) && !list.is_empty());

        let host = &mut self.hosts[me];
        if let Some(Topic::Live { is_shared, .. }) = host.catalog.topics.get_mut(TOPIC) {
            *is_shared =
                mutant == Mutant::AlwaysShared || *is_shared && mutant != Mutant::IgnoreOthers;
        }
        host.catalog.update(&Lists {
            me: id(me),
            voters: vec![1, 2, 3],
            answers,
        });
        host.sightings = (host.sightings + u8::from(is_sighted)).min(2);
    }

    /// Returns the world in which server `me` has started, or `None` if it waits.
    fn start(
        &self,
        me: usize,
        reached: &[usize],
        mutant: Mutant,
    ) -> Result<Option<Self>, &'static str> {
        let mut next = self.clone();
        next.compare(me, reached, mutant);

        let host = &mut next.hosts[me];
        if host.has_messages && !host.catalog.knows(TOPIC) && mutant != Mutant::StartsWithoutTopic {
            return Ok(None);
        }
        host.is_running = true;
        host.lists = host.catalog.knows(TOPIC) && !host.catalog.is_deleted(TOPIC);

        if host.has_messages && !host.lists && !self.is_deleted {
            return Err(LOST);
        }
        let have_others_dropped = reached
            .iter()
            .all(|at| self.hosts[*at].is_running && !self.hosts[*at].lists);
        let has_known_it_for_long = self.hosts[me].sightings == 2 && !self.hosts[me].has_revived();
        if host.lists
            && self.is_deleted
            && reached.len() == 2
            && have_others_dropped
            && has_known_it_for_long
        {
            return Err(REVIVED);
        }
        Ok(Some(next))
    }

    fn crash(&self, me: usize) -> Self {
        let mut next = self.clone();
        let host = &mut next.hosts[me];
        let mut stored = Catalog {
            topics: host.catalog.topics.clone(),
            served: BTreeSet::new(),
        };

        // The creator has the topic in its own log.
        if me == CREATOR && !stored.knows(TOPIC) {
            stored.topics.insert(
                TOPIC.to_owned(),
                Topic::Live {
                    layout: layout(),
                    is_shared: false,
                },
            );
        }
        *host = Host {
            catalog: stored,
            has_messages: host.has_messages,
            sightings: host.sightings,
            ..Host::default()
        };
        next
    }

    /// Returns true if a comparison by host `me` would be the second to see a server whose own host has not compared yet. All
    /// hosts compare at about the same interval, so the model assumes that this does not happen.
    fn outruns_a_peer(&self, me: usize, reached: &[usize]) -> bool {
        let has_not_stored =
            |host: &Host| host.is_running && host.lists && !host.catalog.knows(TOPIC);
        self.hosts[me].catalog.knows(TOPIC)
            && reached.iter().any(|at| has_not_stored(&self.hosts[*at]))
    }

    fn successors(&self, mutant: Mutant) -> Result<Vec<Self>, &'static str> {
        let mut worlds = Vec::new();
        for me in 0..3 {
            let (one, other) = ((me + 1) % 3, (me + 2) % 3);
            for reached in [&[][..], &[one], &[other], &[one, other]] {
                if self.outruns_a_peer(me, reached) {
                    continue;
                }
                if self.hosts[me].is_running {
                    let mut next = self.clone();
                    next.compare(me, reached, mutant);
                    worlds.push(next);
                } else {
                    worlds.extend(self.start(me, reached, mutant)?);
                }
            }

            if self.hosts[me].is_running {
                worlds.push(self.crash(me));
            }
            // The deletion reaches each running server at any time, or never.
            if self.hosts[me].lists {
                let mut next = self.clone();
                next.is_deleted = true;
                next.hosts[me].lists = false;
                worlds.push(next);
            }
        }
        Ok(worlds)
    }
}

impl Host {
    /// Returns true if the host took the topic for a new one, after it had seen the deletion.
    fn has_revived(&self) -> bool {
        matches!(
            self.catalog.topics.get(TOPIC),
            Some(Topic::Live {
                is_shared: false,
                ..
            })
        )
    }
}

/// Returns the number of worlds that `steps` steps can reach, or the first violation.
fn explore(mutant: Mutant, steps: usize) -> Result<usize, &'static str> {
    let mut frontier = Vec::new();
    for informed in [
        [true, true, true],
        [true, true, false],
        [true, false, false],
    ] {
        let hosts = informed.map(|lists| Host {
            is_running: true,
            lists,
            has_messages: lists,
            ..Host::default()
        });
        frontier.push(World {
            hosts,
            is_deleted: false,
        });
    }

    let mut seen = BTreeSet::from_iter(frontier.clone());
    for _ in 0..steps {
        for world in std::mem::take(&mut frontier) {
            for next in world.successors(mutant)? {
                if seen.insert(next.clone()) {
                    frontier.push(next);
                }
            }
        }
    }
    Ok(seen.len())
}

#[test]
fn no_live_topic_is_lost_and_no_dropped_one_returns() {
    assert!(explore(Mutant::None, STEPS).unwrap() > 1_000);
    for (mutant, violation) in [
        (Mutant::SilenceIsAbsence, LOST),
        (Mutant::AlwaysShared, LOST),
        (Mutant::StartsWithoutTopic, LOST),
        (Mutant::IgnoreOthers, REVIVED),
    ] {
        assert_eq!(explore(mutant, STEPS), Err(violation), "{mutant:?}");
    }
}

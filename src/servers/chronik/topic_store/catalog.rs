//! Decides which topics exist and which have been deleted, from the lists of the running servers.
//!
//! No single list is authoritative. A server can miss a creation or a deletion, and it sends the topics that it knows to the
//! others, without their leaders. The server that created a topic remembers it, even after it was deleted through another.

use std::collections::{BTreeMap, BTreeSet};

/// The topics that one server lists.
pub(super) type TopicList = BTreeMap<String, Layout>;

/// A topic's partitions.
#[derive(Debug, Clone, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Layout {
    pub(super) count: u32,
    pub(super) assignments: BTreeMap<u32, Assignment>,
}

#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Assignment {
    pub(super) leader: u16,
    pub(super) replicas: Vec<u16>,
}

#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Topic {
    Live {
        layout: Layout,
        /// True if another voter has served the topic in a later comparison than the one that found it, and so is
        /// assumed to have stored it. Only then does it mean something if none lists it any more.
        is_shared: bool,
    },
    Deleted {
        /// The voters that have not been seen without the topic, and may have missed its deletion.
        unaware: BTreeSet<u16>,
    },
}

/// The complete lists of the voters that have answered at about the same time.
#[derive(Debug)]
pub(super) struct Lists {
    pub(super) me: u16,
    pub(super) voters: Vec<u16>,
    pub(super) answers: BTreeMap<u16, TopicList>,
}

/// What one host knows about the topics.
#[derive(Debug, Clone, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Catalog {
    pub(super) topics: BTreeMap<String, Topic>,
    /// The topics in the last list of the local server, since it started.
    pub(super) served: BTreeSet<String>,
}

impl Catalog {
    pub(super) fn knows(&self, name: &str) -> bool {
        self.topics.contains_key(name)
    }

    pub(super) fn is_deleted(&self, name: &str) -> bool {
        matches!(self.topics.get(name), Some(Topic::Deleted { .. }))
    }

    pub(super) fn has_same_topics(&self, other: &Self) -> bool {
        self.topics == other.topics
    }

    /// Updates the state of every topic that the catalog or one of the `lists` names. If the local server has answered,
    /// also records which topics it lists.
    pub(super) fn update(&mut self, lists: &Lists) {
        let listed = lists.answers.values().flat_map(TopicList::keys);
        let names: BTreeSet<String> = listed.chain(self.topics.keys()).cloned().collect();

        for name in names {
            let topic = match self.topics.remove(&name) {
                // A new topic is not shared even if others serve it, which gives their hosts one round to store it.
                None => Topic::Live {
                    layout: lists.merge(&name, Layout::default(), &BTreeSet::new()),
                    is_shared: false,
                },
                Some(Topic::Live { layout, is_shared }) => {
                    self.update_live(&name, layout, is_shared, lists)
                }
                Some(Topic::Deleted { unaware }) => update_deleted(&name, unaware, lists),
            };
            self.topics.insert(name, topic);
        }

        if let Some(own) = lists.answers.get(&lists.me) {
            self.served = own.keys().cloned().collect();
        }
    }

    /// Forgets the deletions that nothing can undo any more. `has_trace` tells if the local disk still has a topic.
    pub(super) fn prune(&mut self, lists: &Lists, has_trace: impl Fn(&str) -> bool) {
        if !lists.have_all_others() {
            return;
        }

        let is_listed = |name: &String| lists.answers.values().any(|list| list.contains_key(name));
        self.topics.retain(|name, topic| {
            matches!(topic, Topic::Live { .. }) || is_listed(name) || has_trace(name)
        });
    }

    /// Returns the new state of a topic that was live with `layout` and `is_shared`. It counts as deleted if the local
    /// server has stopped listing it, or if it was shared and all other voters answer without serving it. Even then,
    /// `update_deleted` keeps it live if a majority serves it.
    fn update_live(&self, name: &str, layout: Layout, is_shared: bool, lists: &Lists) -> Topic {
        // A voter serves a topic if it lists that topic with a leader. Without one, it has only heard the name.
        let is_served_elsewhere = lists.serving(name).any(|id| id != lists.me);

        // A running server stops listing a topic only if that topic has been deleted.
        let own = lists.answers.get(&lists.me);
        let is_dropped_here =
            self.served.contains(name) && own.is_some_and(|own| !own.contains_key(name));
        // A single voter may have lost the topic with its disk or in a restart, but the voter that created it keeps it
        // across a restart. So all other voters must have answered without serving it.
        let is_dropped_elsewhere = is_shared && lists.have_all_others() && !is_served_elsewhere;

        if is_dropped_here || is_dropped_elsewhere {
            return update_deleted(name, lists.voters.iter().copied().collect(), lists);
        }
        Topic::Live {
            layout: lists.merge(name, layout, &BTreeSet::new()),
            is_shared: is_shared || is_served_elsewhere,
        }
    }
}

/// Returns the new state of a deleted topic, whose deletion the `unaware` voters may have missed.
/// A voter serves a topic if it lists that topic with a leader. Without one, it has only heard the name.
fn update_deleted(name: &str, mut unaware: BTreeSet<u16>, lists: &Lists) -> Topic {
    let serving = BTreeSet::from_iter(lists.serving(name));
    // A voter that has answered without serving the topic knows of its deletion, so it is no longer unaware.
    unaware.retain(|id| !lists.answers.contains_key(id) || serving.contains(id));

    // If a voter that knew of the deletion serves the topic, a new topic has been created with the same name. The
    // unaware voters still list the old one, so their layouts are ignored.
    let is_created_again = !serving.is_subset(&unaware);
    if is_created_again {
        return Topic::Live {
            layout: lists.merge(name, Layout::default(), &unaware),
            is_shared: false,
        };
    }

    // If a majority still serves the topic, its deletion has failed, or it was created again between two lists. Either
    // way it is in use.
    if serving.len() > lists.voters.len() / 2 {
        return Topic::Live {
            layout: lists.merge(name, Layout::default(), &BTreeSet::new()),
            is_shared: false,
        };
    }
    Topic::Deleted { unaware }
}

impl Lists {
    fn have_all_others(&self) -> bool {
        let has_others = self.voters.len() > 1;
        has_others
            && self
                .voters
                .iter()
                .all(|id| *id == self.me || self.answers.contains_key(id))
    }

    /// Returns the voters that list the topic with a leader. Without one, they have only heard its name.
    fn serving<'a>(&'a self, name: &'a str) -> impl Iterator<Item = u16> + 'a {
        let serves = |list: &TopicList| {
            list.get(name)
                .is_some_and(|layout| !layout.assignments.is_empty())
        };
        self.answers
            .iter()
            .filter(move |(_, list)| serves(list))
            .map(|(id, _)| *id)
    }

    /// Combines the `stored` partitions with those that the voters list, except the `ignored` ones.
    fn merge(&self, name: &str, stored: Layout, ignored: &BTreeSet<u16>) -> Layout {
        let mut sources =
            Vec::from_iter(self.answers.iter().filter(|(id, _)| !ignored.contains(id)));
        // Later lists override earlier ones. The local server's list must win, because its messages are stored
        // according to it. It sorts last, because `false < true`.
        sources.sort_by_key(|(id, _)| **id == self.me);
        let layouts = Vec::from_iter(sources.iter().filter_map(|(_, list)| list.get(name)));

        let mut merged = stored;
        for layout in &layouts {
            merged.count = merged.count.max(layout.count);
            merged.assignments.extend(layout.assignments.clone());
        }

        // A topic shrinks if it was deleted and created again. One short list may only have missed some assignments.
        if let Some(count) = self.majority_partition_count(&layouts) {
            merged.count = count;
            merged.assignments.retain(|partition, _| *partition < count);
        }
        merged
    }

    /// Returns the number of partitions with which a majority of the voters serves a topic, given their `layouts`.
    fn majority_partition_count(&self, layouts: &[&Layout]) -> Option<u32> {
        for candidate in layouts {
            let votes = layouts
                .iter()
                .filter(|layout| layout.count == candidate.count && !layout.assignments.is_empty())
                .count();
            if votes > self.voters.len() / 2 {
                return Some(candidate.count);
            }
        }
        None
    }
}

impl Layout {
    pub(super) fn add(&mut self, partition: u32, leader: Option<u16>, replicas: &[u16]) {
        self.count = self.count.max(partition.saturating_add(1));
        if let Some(leader) = leader {
            self.assignments.insert(
                partition,
                Assignment {
                    leader,
                    replicas: replicas.to_vec(),
                },
            );
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const TOPIC: &str = "events";

    #[test]
    fn topic_that_is_created_again_keeps_its_new_size_although_the_local_server_missed_the_deletion()
     {
        let mut catalog = Catalog::default();
        for (counts, expected) in [
            ([Some(6), Some(6), Some(6)], Some(6)),
            ([Some(6), Some(6), Some(6)], Some(6)),
            ([Some(6), Some(0), Some(0)], None),
            ([Some(6), Some(0), None], None),
            ([Some(6), Some(2), Some(2)], Some(2)),
            ([Some(6), Some(2), Some(2)], Some(2)),
            ([None, Some(2), None], Some(2)),
        ] {
            catalog.update(&lists(counts));
            assert_eq!(size(&catalog), expected, "{counts:?}");
        }
    }

    #[test]
    fn one_short_list_does_not_shrink_a_topic() {
        let mut catalog = Catalog::default();
        catalog.update(&lists([None, Some(6), None]));
        catalog.update(&lists([None, None, Some(1)]));
        assert_eq!(size(&catalog), Some(6));
    }

    #[test]
    fn last_voter_keeps_a_topic_that_it_once_shared() {
        let mut catalog = Catalog::default();
        catalog.update(&lists([None, Some(1), Some(1)]));
        catalog.update(&lists([None, Some(1), Some(1)]));
        catalog.update(&Lists {
            me: 1,
            voters: vec![1],
            answers: BTreeMap::new(),
        });
        assert_eq!(size(&catalog), Some(1));
    }

    #[test]
    fn deletion_is_forgotten_once_no_trace_is_left() {
        let mut catalog = Catalog::default();
        catalog.update(&lists([Some(1), Some(1), Some(1)]));
        catalog.update(&lists([Some(0), Some(0), Some(1)]));

        for (third, has_trace, is_kept) in [
            (Some(1), false, true),
            (None, false, true),
            (Some(0), true, true),
            (Some(0), false, false),
        ] {
            catalog.prune(&lists([None, Some(0), third]), |_| has_trace);
            assert_eq!(catalog.is_deleted(TOPIC), is_kept, "{third:?}, {has_trace}");
        }
    }

    /// Node 1 is the local one. A voter has no answer, or lists this many partitions.
    fn lists(counts: [Option<u32>; 3]) -> Lists {
        let mut answers = BTreeMap::new();
        for (id, count) in (1..).zip(counts) {
            let Some(count) = count else { continue };
            let list: &mut TopicList = answers.entry(id).or_default();
            for partition in 0..count {
                list.entry(TOPIC.to_owned())
                    .or_default()
                    .add(partition, Some(1), &[1]);
            }
        }
        Lists {
            me: 1,
            voters: vec![1, 2, 3],
            answers,
        }
    }

    fn size(catalog: &Catalog) -> Option<u32> {
        match &catalog.topics[TOPIC] {
            Topic::Live { layout, .. } => Some(layout.count),
            Topic::Deleted { .. } => None,
        }
    }
}

//! Decides which record in a store counts, and whether the hosts at hand may act for the cluster that it describes.

use std::collections::BTreeSet;

use super::{
    evidence::{Evidence, StoredBackup},
    record::{ClusterRecord, Deployment, Order, imported_cluster},
};
use crate::bootstrap::ClusterId;

/// What one read finds in a store.
#[derive(Debug, Clone, Default)]
pub struct StoreHead {
    /// Two stores are the same if they share a name.
    pub names: BTreeSet<String>,
    /// The highest number of a record, or 0.
    pub number: u64,
    pub latest: Option<ClusterRecord>,
    /// If the latest record does not count in this store: the newest one that names it, and its number.
    pub earlier: Option<(u64, ClusterRecord)>,
    /// The backups, if there is no record.
    pub backups: Vec<StoredBackup>,
}

/// What an agent knows before it reads the store.
pub(super) struct Reader<'a> {
    pub(super) known: Option<&'a ClusterRecord>,
    /// The number under which it has read that record since its start, or 0.
    pub(super) number: u64,
    pub(super) cluster_id: Option<ClusterId>,
    pub(super) is_blank: bool,
    /// The tokens of the records that the other agents obey.
    pub(super) tokens: BTreeSet<u64>,
}

/// What an agent makes of a store.
#[derive(Debug, PartialEq, Eq)]
#[expect(clippy::large_enum_variant, reason = "it is never stored")]
pub(super) enum Reading {
    Empty,
    /// Go by this record, which has this number.
    Record(u64, ClusterRecord),
    /// Write the known record again, so that replaced clusters stay replaced.
    Rewrite,
    /// The store belongs to this other cluster. Keep to the known record.
    Occupied(ClusterId),
}

impl StoreHead {
    /// Returns the record that describes the store's backups, even if it was written for another store.
    pub fn description(&self) -> Option<ClusterRecord> {
        let stored = self
            .earlier
            .as_ref()
            .map(|(_, record)| record)
            .or(self.latest.as_ref());
        stored
            .filter(|record| !record.is_placeholder())
            .cloned()
            .or_else(|| {
                let taken = self
                    .backups
                    .iter()
                    .filter(|backup| backup.cluster_id != imported_cluster());
                let newest = taken.max_by_key(|backup| backup.unix_ms)?;
                // No store has an empty name.
                Some(ClusterRecord {
                    store: [String::new()].into(),
                    encoding: newest.encoding.clone(),
                    ..ClusterRecord::new(newest.cluster_id)
                })
            })
    }

    /// Returns the store's cluster if it is not that of a host, which knows the clusters `own`. A blank host knows none,
    /// and may have new seeds or a new key, but not both.
    pub fn other_owner(
        &self,
        own: &BTreeSet<ClusterId>,
        deployment: &Deployment,
    ) -> Option<ClusterId> {
        let record = self.description()?;
        let is_other = if own.is_empty() {
            let differs =
                |it: &Deployment| !it.shares_seeds(deployment) && !it.shares_key(deployment);
            record.counts_in(&self.names) && record.deployment.as_ref().is_some_and(differs)
        } else {
            !own.iter()
                .any(|id| record.generation(*id).is_some() || self.has_backup(*id))
        };
        is_other.then_some(record.cluster_id)
    }

    fn has_backup(&self, cluster_id: ClusterId) -> bool {
        self.backups
            .iter()
            .any(|backup| backup.cluster_id == cluster_id)
    }
}

impl Reader<'_> {
    pub(super) fn interpret(&self, head: &StoreHead) -> Reading {
        let described = head.description();
        let known_here = self.known.filter(|known| known.names(&head.names));
        let number = head
            .earlier
            .as_ref()
            .map_or(head.number, |(number, _)| *number);
        let Some(record) = described
            .clone()
            .filter(|record| record.counts_in(&head.names))
        else {
            return match (known_here, described) {
                // Another store's records were copied over ours.
                (Some(known), Some(_)) if head.latest.is_some() => {
                    Reading::Record(self.number, known.clone())
                }
                (_, described) => self.without_record(head, described),
            };
        };
        let is_overwritten = head.earlier.is_some() && number < self.number;
        match known_here {
            // The store was rolled back, or a replaced member has recreated its own record.
            Some(known) if known.is_replaced(record.cluster_id) => Reading::Rewrite,
            Some(known) if is_overwritten || self.doubts(&record) => {
                Reading::Record(self.number, known.clone())
            }
            None if self.doubts(&record) => Reading::Occupied(record.cluster_id),
            Some(_) | None => Reading::Record(number, record),
        }
    }

    /// Interprets a store that is empty, has lost its records, or is a copy.
    fn without_record(&self, head: &StoreHead, described: Option<ClusterRecord>) -> Reading {
        let as_copy = |record: ClusterRecord| {
            let is_known = self.known.is_some_and(|known| *known == record);
            Reading::Record(
                0,
                if is_known {
                    record
                } else {
                    ClusterRecord {
                        order: None,
                        ..record
                    }
                },
            )
        };
        let Some(id) = self.cluster_id else {
            return described.map_or(Reading::Empty, as_copy);
        };
        let own = self.known.filter(|known| known.generation(id).is_some());
        let is_own_store = head.has_backup(id)
            || own.is_some_and(|it| {
                it.names(&head.names)
                    || it
                        .generations
                        .iter()
                        .flatten()
                        .any(|id| head.has_backup(*id))
            });
        match described {
            Some(copy) if head.latest.is_some() && copy.is_current(id) => as_copy(copy),
            Some(other) if !is_own_store => Reading::Occupied(other.cluster_id),
            _ if own.is_some() && !self.is_blank => Reading::Rewrite,
            Some(_) | None => Reading::Empty,
        }
    }

    /// Returns true if `record` would stop or disown this cluster, and nothing shows that it follows the known one.
    fn doubts(&self, record: &ClusterRecord) -> bool {
        let is_own =
            |known: &&ClusterRecord| self.cluster_id.is_some_and(|id| known.is_current(id));
        let Some(known) = self
            .known
            .filter(is_own)
            .filter(|known| !known.store.is_empty())
        else {
            return false;
        };
        let is_harmless = record.order.is_none() && record.is_current(known.cluster_id);
        let is_member = |node| known.members.iter().any(|member| member.node == Some(node));
        let is_by_member = match &record.order {
            Some(order) => order.holders.keys().copied().any(is_member),
            None => {
                known.order.is_some()
                    || record
                        .members
                        .iter()
                        .filter_map(|it| it.node)
                        .any(is_member)
            }
        };
        !(is_harmless
            || record.names(&known.store)
            || record.store.is_empty() && is_by_member
            || self.tokens.contains(&record.token))
    }
}

impl Deployment {
    pub fn shares_seeds(&self, other: &Self) -> bool {
        !self.seeds.is_disjoint(&other.seeds)
    }

    pub(super) fn shares_key(&self, other: &Self) -> bool {
        self.keys == other.keys || !self.keys.is_disjoint(&other.keys)
    }
}

/// Returns true if these agents have been in contact with the recorded cluster, or run on one of its hosts.
pub(super) fn has_member(evidence: &Evidence) -> bool {
    let Evidence {
        record,
        peers,
        voters,
        ..
    } = evidence;
    !voters.is_empty()
        || peers
            .values()
            .any(|peer| peer.report.has_current_data(record))
        || record
            .members
            .iter()
            .any(|member| evidence.host_of(member).is_some())
}

/// Checks that the recorded cluster is that of the live hosts. Equal settings do not show that, because a twin on another
/// network has them too. They suffice if no member is left to be stopped, and the key may have been lost with those.
pub(super) fn check_own(evidence: &Evidence) -> Result<(), String> {
    let Evidence {
        record,
        deployment,
        backups,
        ..
    } = evidence;
    let is_destroyed = !record.members.is_empty() && evidence.unaccounted().is_empty();
    let is_predecessor = evidence
        .peers
        .values()
        .any(|peer| peer.report.generation(record).is_some());
    // Release 0.3.0 lets a second cluster back up into the store, and these hosts may be that one's.
    let taken = backups
        .iter()
        .filter(|backup| backup.cluster_id != imported_cluster());
    let is_shared = taken
        .max_by_key(|it| it.unix_ms)
        .is_some_and(|it| record.generation(it.cluster_id).is_none());
    let difference = match &record.deployment {
        _ if has_member(evidence) => return Ok(()),
        Some(owner) if !owner.shares_seeds(deployment) => {
            "it had another --retry-join or namespace"
        }
        Some(owner) if !owner.shares_key(deployment) && !is_destroyed => {
            "it had another gossip key"
        }
        None if is_shared => "the newest backup belongs to another cluster",
        Some(_) if is_predecessor => return Ok(()),
        _ if !is_destroyed => "none of its members is within reach",
        Some(_) | None => return Ok(()),
    };
    Err(format!(
        "the store's cluster {} may belong to other hosts ({difference})",
        record.cluster_id
    ))
}

/// Checks that the live hosts may finish or cancel a recovery that has begun.
pub(super) fn check_own_order(evidence: &Evidence, order: &Order) -> Result<(), String> {
    let was_requested_here = match order.request {
        Some(request) => evidence.contacts.contains(&request.node),
        None => evidence
            .peers
            .values()
            .any(|peer| Some(&peer.name) == order.requested_at.as_ref()),
    };
    if was_requested_here {
        Ok(())
    } else {
        check_own(evidence)
    }
}

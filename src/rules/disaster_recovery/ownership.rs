//! Decides which record in a store counts, and whether the hosts at hand may act for the cluster that it describes.

use std::collections::BTreeSet;

use chronik_core::bootstrap::ClusterId;

use super::{
    evidence::{Evidence, StoredBackup},
    record::{ClusterRecord, Deployment, Order, imported_cluster},
};

/// What one read finds in a store.
#[derive(Debug, Clone, Default)]
pub struct StoreHead {
    /// The names that identify the store, such as its URL; every store has one. Two stores are the same if they share a
    /// name. A record *counts* in a store unless it says that it was written for another one.
    pub names: BTreeSet<String>,
    /// The highest number of a record, or 0.
    pub number: u64,
    /// The record with that number, which may have been copied from another store.
    pub latest: Option<ClusterRecord>,
    /// If the latest record does not count in this store: the newest one that names it, and its number.
    pub earlier: Option<(u64, ClusterRecord)>,
    /// The backups, if there is no record.
    pub backups: Vec<StoredBackup>,
}

/// What an agent knows before it reads the store.
pub(super) struct Reader<'a> {
    /// The record that the agent has obeyed so far, from an earlier read or from its state directory.
    pub(super) known: Option<&'a ClusterRecord>,
    /// The number under which it has read that record since its start, or 0.
    pub(super) number: u64,
    /// The cluster that the agent knows.
    pub(super) cluster_id: Option<ClusterId>,
    /// True if the local server has reported that it has no data.
    pub(super) is_empty: bool,
    /// The tokens of the records that the other agents obey.
    pub(super) tokens: BTreeSet<u64>,
}

/// What an agent concludes from one read of a store.
#[derive(Debug, PartialEq, Eq)]
#[expect(clippy::large_enum_variant, reason = "it is never stored")]
pub(super) enum Interpretation {
    /// The store has no record that counts, and the agent does not put one back.
    Empty,
    /// The agent obeys this record, which has this number in the store. The number is 0 for a copy.
    Obey(u64, ClusterRecord),
    /// The store has lost the known record. The agent writes it again, so that replaced clusters stay replaced.
    Rewrite,
    /// The store belongs to this other cluster. The agent keeps the record that it knows.
    Occupied(ClusterId),
}

impl StoreHead {
    /// Returns the record that describes the store's backups, even if it was written for another store. The store's own
    /// record (`earlier`) wins over a later one that was copied in. A placeholder stands for an empty store, and gives
    /// `None`. `backups` is listed only if there is no record at all. One is then derived from the newest backup that
    /// was not imported, if there is any.
    pub fn description(&self) -> Option<ClusterRecord> {
        let stored = match &self.earlier {
            Some((_, record)) => Some(record),
            None => self.latest.as_ref(),
        };
        if let Some(record) = stored
            && !record.is_placeholder()
        {
            return Some(record.clone());
        }

        // Backups without a record get one that counts in no store, because no store has an empty name.
        let newest = newest_taken_backup(&self.backups)?;
        Some(ClusterRecord {
            store: [String::new()].into(),
            encoding: newest.encoding.clone(),
            ..ClusterRecord::new(newest.cluster_id)
        })
    }

    /// Returns the store's cluster if it is not that of the calling host, which knows the clusters `own`.
    ///
    /// If the host knows clusters, the store is its own if the record or a backup names one of them. An empty host knows
    /// none, so its `deployment` is compared instead: it may have new seeds or a new gossip key, but not both.
    pub fn other_owner(
        &self,
        own: &BTreeSet<ClusterId>,
        deployment: &Deployment,
    ) -> Option<ClusterId> {
        let record = self.description()?;

        let is_other = if own.is_empty() {
            // A record that was copied from another store does not make this store that deployment's.
            let is_other_deployment = record.deployment.as_ref().is_some_and(|recorded| {
                !recorded.shares_seeds(deployment) && !recorded.shares_key(deployment)
            });
            record.counts_in(&self.names) && is_other_deployment
        } else {
            let is_in_store =
                |id: &ClusterId| record.generation(*id).is_some() || self.has_backup(*id);
            !own.iter().any(is_in_store)
        };
        is_other.then_some(record.cluster_id)
    }

    fn has_backup(&self, cluster_id: ClusterId) -> bool {
        self.backups
            .iter()
            .any(|backup| backup.cluster_id == cluster_id)
    }
}

/// Returns the newest backup that was taken of a cluster, and not imported.
fn newest_taken_backup(backups: &[StoredBackup]) -> Option<&StoredBackup> {
    backups
        .iter()
        .filter(|backup| backup.cluster_id != imported_cluster())
        .max_by_key(|backup| backup.unix_ms)
}

impl Reader<'_> {
    /// Decides which record the agent obeys after a read: the one in the store, or the one that it knew before.
    ///
    /// The store's record normally wins. The agent keeps its own if the stored one has been copied from another store,
    /// is outdated, or is not trusted (see [`Self::doubts`]).
    pub(super) fn interpret(&self, head: &StoreHead) -> Interpretation {
        // `remembered` is the record that the agent knew before, but only if that was written for this very store.
        let remembered = self.known.filter(|known| known.names(&head.names));
        let Some(stored) = head.description() else {
            return self.interpret_unclaimed_store(head, None);
        };

        if !stored.counts_in(&head.names) {
            // If the store has a record at all, another store's records were copied over ours, and are ignored.
            // Otherwise `stored` was only derived from the backups, and the store has lost its records.
            if let Some(remembered) = remembered
                && head.latest.is_some()
            {
                return Interpretation::Obey(self.number, remembered.clone());
            }
            return self.interpret_unclaimed_store(head, Some(stored));
        }

        // `stored` is the latest record, or `head.earlier` if the latest one was copied from another store.
        let stored_number = match &head.earlier {
            Some((number, _)) => *number,
            None => head.number,
        };
        // The agent has no record of this store to fall back on. If it doubts the stored one, it treats the store as
        // another cluster's.
        let Some(remembered) = remembered else {
            if self.doubts(&stored) {
                return Interpretation::Occupied(stored.cluster_id);
            }
            return Interpretation::Obey(stored_number, stored);
        };

        // The stored record describes a cluster that the agent knows to be replaced. Either the store was rolled back,
        // or a member of the replaced cluster has written its own record again.
        if remembered.is_replaced(stored.cluster_id) {
            return Interpretation::Rewrite;
        }

        // If copied records have overwritten the newest of ours, the one that is left is older than the remembered one.
        let was_overwritten = head.earlier.is_some() && stored_number < self.number;
        if was_overwritten || self.doubts(&stored) {
            return Interpretation::Obey(self.number, remembered.clone());
        }
        Interpretation::Obey(stored_number, stored)
    }

    /// Interprets a store in which no record counts: it is empty, has lost its records, or is a copy.
    ///
    /// `contents` describes what it holds, if anything: another store's record, or one derived from the backups.
    fn interpret_unclaimed_store(
        &self,
        head: &StoreHead,
        contents: Option<ClusterRecord>,
    ) -> Interpretation {
        // An agent without a cluster has nothing to put back. It goes by the contents, which keeps it from
        // bootstrapping a new cluster beside those backups.
        let Some(own_cluster) = self.cluster_id else {
            return match contents {
                Some(copy) => self.obey_copy(copy),
                None => Interpretation::Empty,
            };
        };

        // The agent can put back only a record that has its cluster among the generations.
        let rewritable = self
            .known
            .filter(|known| known.generation(own_cluster).is_some());

        if let Some(contents) = contents {
            let is_copy_of_own_store = head.latest.is_some() && contents.is_current(own_cluster);
            if is_copy_of_own_store {
                return self.obey_copy(contents);
            }

            // The store is this cluster's if the known record names it, or if it has a backup of any generation.
            let fits_known_record = rewritable.is_some_and(|record| {
                let mut cluster_ids = record.generations.iter().flatten();
                record.names(&head.names) || cluster_ids.any(|id| head.has_backup(*id))
            });
            let is_own_store = head.has_backup(own_cluster) || fits_known_record;
            if !is_own_store {
                return Interpretation::Occupied(contents.cluster_id);
            }
        }

        // The store is empty or belongs to this cluster. Only a host that is not known to be blank puts its record
        // back. Any other forgets its record, and obeys the next one that it reads.
        if rewritable.is_some() && !self.is_empty {
            Interpretation::Rewrite
        } else {
            Interpretation::Empty
        }
    }

    /// Obeys a record that was written for another store. Its order does not count, unless the agent knew it before.
    fn obey_copy(&self, mut copy: ClusterRecord) -> Interpretation {
        if self.known != Some(&copy) {
            copy.order = None;
        }
        Interpretation::Obey(0, copy)
    }

    /// Returns true if `record` would stop or disown this agent's cluster, and nothing shows that it is a successor of
    /// the known record. It may then have been copied from another store, and the agent does not obey it.
    fn doubts(&self, record: &ClusterRecord) -> bool {
        // The agent can judge `record` only against a known record that describes its own cluster and names a store.
        let Some(known) = self.known else {
            return false;
        };
        let is_own_cluster = self.cluster_id.is_some_and(|id| known.is_current(id));
        if !is_own_cluster || known.store.is_empty() {
            return false;
        }

        let is_harmless = record.order.is_none() && record.is_current(known.cluster_id);
        let is_for_same_store = record.names(&known.store);
        let is_obeyed_by_peer = self.tokens.contains(&record.token);
        if is_harmless || is_for_same_store || is_obeyed_by_peer {
            return false;
        }

        // A stored record may name no store. It is then believed if it involves a known member or ends a known order.
        let is_member = |node| known.members.iter().any(|member| member.node == Some(node));
        let is_by_member = match &record.order {
            Some(order) => order.holders.keys().copied().any(is_member),
            None => {
                let mut agents = record.members.iter().filter_map(|member| member.node);
                known.order.is_some() || agents.any(is_member)
            }
        };
        let is_believed = record.store.is_empty() && is_by_member;
        !is_believed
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
    let record = &evidence.record;
    let remembers_voters = !evidence.voters.is_empty();
    let holds_data = evidence
        .peers
        .values()
        .any(|peer| peer.report.has_current_data(record));
    let runs_on_members_host = record
        .members
        .iter()
        .any(|member| evidence.host_of(member).is_some());

    remembers_voters || holds_data || runs_on_members_host
}

/// Checks that the recorded cluster is that of the live hosts, so that they may replace it.
///
/// Contact with a member, or data of the current generation, shows that. Equal seeds and gossip keys do not, because an
/// identical deployment on another network has them too. They suffice together with data of a replaced generation, or
/// if all members are proven to be gone, so that none could be stopped by mistake. In the latter case the key may
/// differ, because it may have been lost with them.
pub(super) fn check_own(evidence: &Evidence) -> Result<(), String> {
    if has_member(evidence) {
        return Ok(());
    }

    let record = &evidence.record;
    let refuse = |difference: &str| {
        Err(format!(
            "the store's cluster {} may belong to other hosts ({difference})",
            record.cluster_id
        ))
    };
    let is_destroyed = !record.members.is_empty() && evidence.unaccounted().is_empty();

    if let Some(owner) = &record.deployment {
        if !owner.shares_seeds(&evidence.deployment) {
            return refuse("it had another --retry-join or namespace");
        }
        if !owner.shares_key(&evidence.deployment) && !is_destroyed {
            return refuse("it had another gossip key");
        }

        // No host has current data (see `has_member`), but data of a replaced generation also ties these hosts to the
        // cluster, now that the seeds and the key have been checked.
        let holds_earlier_generation = evidence
            .peers
            .values()
            .any(|peer| peer.report.generation(record).is_some());
        if holds_earlier_generation {
            return Ok(());
        }
    } else {
        // A record without a deployment has no seeds to compare. Nor has it kept a second cluster from backing up
        // into the store, and these hosts may be that one's.
        let newest = newest_taken_backup(&evidence.backups);
        if newest.is_some_and(|backup| record.generation(backup.cluster_id).is_none()) {
            return refuse("the newest backup belongs to another cluster");
        }
    }

    if !is_destroyed {
        return refuse("none of its members is within reach");
    }
    Ok(())
}

/// Checks that the live hosts may finish or cancel a recovery that has begun. They may if it was requested on one of
/// them, or if the cluster is theirs. An order without a `request` identifies the requesting agent only by its name.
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

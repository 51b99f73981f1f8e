//! The durable record of one server agent, saved before anything that depends on it is said.

use std::{collections::BTreeMap, ops::Deref};

use serde::{Deserialize, Serialize};

use super::{
    ballot::Ballot,
    certificate::Certificate,
    doubt::Doubt,
    founding::{ClusterId, Founding},
    knowledge::{Knowledge, Retirement, Words},
    known::Standing,
    legacy::origin::{self, Origin},
    notes::Notes,
    offer,
    reading::Reading,
    report::{Holding, Report},
    server_id::ServerId,
    speaker::Speaker,
    terms::Terms,
    word::Spoken,
};
use crate::{
    node::{ClusterName, Epoch, NodeId},
    signing::{NodeKey, Signed},
};

/// The durable state of one server agent. Its id stands in the same record as its vote, so that a server that loses
/// the vote is another server. A field that this version does not know is an error, not something to forget.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct FoundingRecord {
    /// This agent's key, from its first start on; its id is derived from it.
    pub key: NodeKey,
    /// Doubt about this record, for which this node votes no more under any name.
    #[serde(default)]
    pub doubt: Option<Doubt>,
    /// The name of the cluster that the rest is about; `None` before the first start under a name.
    pub cluster_name: Option<ClusterName>,
    /// The highest ballot it promised to keep to; it never goes back.
    pub promised: Option<Ballot>,
    /// The founding it accepted last.
    pub accepted: Option<Accepted>,
    /// Its knowledge of clusters of this name, each part with whose word it is.
    pub knowledge: Knowledge,
    /// Notes of what was said to the server beside it.
    pub notes: Option<Notes>,
    /// Parts that belong to other names, from times when `--cluster` was another.
    pub shelved: BTreeMap<ClusterName, Shelf>,
    /// Nodes whose words count here: of the configuration, and not on disk.
    #[serde(skip)]
    pub words: Words,
}

/// The part of a record that belongs to one cluster name.
#[derive(Debug, Clone, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Shelf {
    /// See [`FoundingRecord::promised`].
    pub promised: Option<Ballot>,
    /// See [`FoundingRecord::accepted`].
    pub accepted: Option<Accepted>,
    /// See [`FoundingRecord::knowledge`].
    pub knowledge: Knowledge,
    /// See [`FoundingRecord::notes`].
    pub notes: Option<Notes>,
}

impl Shelf {
    /// True if this node has voted for nothing, said nothing, and is named nowhere.
    fn is_without(&self, me: NodeId) -> bool {
        let Self { promised, accepted, knowledge, notes } = self;
        let is_silent = knowledge.reports.get(&me).is_none_or(|report| {
            let knew_cluster = Origin::of(report).is_some_and(|origin| origin.claims().next().is_some());
            report.holds.is_none() && report.group.is_none() && report.consents.is_empty() && !knew_cluster
        });
        let founders = knowledge.foundings.values().flat_map(|founding| founding.ids());
        let lists = knowledge.reports.values().filter_map(|report| report.group.as_ref());
        let voters = lists.flat_map(|group| &group.voters).filter_map(|voter| voter.id);
        let is_named = founders.chain(voters).any(|id| id == me);
        promised.is_none() && accepted.is_none() && notes.is_none() && is_silent && !is_named
    }
}

/// Everything that a node must not forget, in one file: its epoch, its id and its votes. Losing the file makes a new
/// node; copying it makes two nodes with one id.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct NodeRecord {
    /// Its latest start.
    pub epoch: Epoch,
    /// Its id and its part in the founding.
    pub founding: FoundingRecord,
}

/// A founding that this agent accepted, in which ballot, and on which terms.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Accepted {
    /// The ballot it was accepted in.
    pub ballot: Ballot,
    /// The terms of that ballot.
    pub terms: Terms,
    /// The founding.
    pub founding: Founding,
}

impl FoundingRecord {
    /// The record of a server that has never taken part in anything.
    pub fn blank(key: NodeKey) -> Self {
        Self {
            key,
            doubt: None,
            cluster_name: None,
            promised: None,
            accepted: None,
            knowledge: Knowledge::default(),
            notes: None,
            shelved: BTreeMap::new(),
            words: Words::default(),
        }
    }

    /// The record of this server after it has given up its id and every vote: another server, which says so of the first, and
    /// `by` whom. An id is not retired while another process has it: then nobody is given.
    pub(super) fn retired(&self, key: NodeKey, by: Option<Speaker>) -> Self {
        let mut next = Self { cluster_name: self.cluster_name.clone(), ..Self::blank(key) };
        next.knowledge.retired.clone_from(&self.knowledge.retired);
        if let (Some(name), Some(by)) = (&self.cluster_name, by) {
            let retirement = Signed::new(&self.key, name, Retirement { id: self.node_id(), by });
            next.knowledge.retired.insert(self.node_id(), retirement);
        }
        next.knowledge.words.clone_from(&self.knowledge.words);
        next
    }

    /// The record of a new node in this one's place, which keeps what was learnt, if this one has given no vote, has reported nothing,
    /// and has no place in any list: nobody misses it.
    pub fn afresh(&self, key: NodeKey) -> Option<Self> {
        let me = self.node_id();
        let shelf = Shelf {
            promised: self.promised,
            accepted: self.accepted.clone(),
            knowledge: self.knowledge.clone(),
            notes: self.notes.clone(),
        };
        if !self.shelved.values().chain([&shelf]).all(|shelf| shelf.is_without(me)) {
            return None;
        }
        let mut next = Self { key, doubt: None, ..self.clone() };
        for knowledge in
            next.shelved.values_mut().map(|shelf| &mut shelf.knowledge).chain([&mut next.knowledge])
        {
            knowledge.reports.remove(&me);
        }
        Some(next)
    }

    /// This agent's id.
    pub fn node_id(&self) -> NodeId {
        self.key.id()
    }

    /// The id that this node had before it was migrated from `record 1`.
    pub(crate) fn former_id(&self) -> Option<NodeId> {
        Some(self.reading().former_ids().own()?.former_id)
    }

    /// Lays away what belongs to another name than `name`, and takes out what belongs to it. What belongs to no name yet belongs
    /// to this one from now on. `words` says whose count.
    #[must_use]
    pub(super) fn under(mut self, name: &ClusterName, words: Words) -> Self {
        self.words = words;
        let before = self.cluster_name.replace(name.clone());
        let Some(before) = before.filter(|before| before != name) else { return self };
        let shelf = Shelf {
            promised: self.promised.take(),
            accepted: self.accepted.take(),
            knowledge: std::mem::take(&mut self.knowledge),
            notes: self.notes.take(),
        };
        if shelf != Shelf::default() {
            self.shelved.insert(before, shelf);
        }
        let Shelf { promised, accepted, knowledge, notes } = self.shelved.remove(name).unwrap_or_default();
        Self { promised, accepted, knowledge, notes, ..self }
    }

    /// True if this node has promised or accepted anything under this name.
    pub(super) fn has_voted(&self) -> bool {
        self.promised.is_some() || self.accepted.is_some()
    }

    /// The notes about the server in this cluster.
    pub(super) fn notes_of(&self, cluster_id: ClusterId) -> Option<&Notes> {
        self.notes.as_ref().filter(|notes| notes.cluster_id == cluster_id)
    }

    /// The notes about the server in this cluster, to add to; those of another cluster end.
    pub(super) fn notes_mut(&mut self, cluster_id: ClusterId) -> &mut Notes {
        self.notes.take_if(|notes| notes.cluster_id != cluster_id);
        self.notes.get_or_insert_with(|| Notes::new(cluster_id))
    }

    /// The knowledge here, as this node reads it.
    pub(super) fn reading(&self) -> Reading<'_> {
        Reading { knowledge: &self.knowledge, me: self.node_id(), words: self.words }
    }

    /// The clusters that stand, as they are seen here.
    pub(super) fn standing(&self) -> Standing<'_> {
        Standing::of(self.reading(), self.held())
    }

    /// True if this founding is news, and there is room for it. For the one that this node has accepted there is always.
    pub(super) fn wants_founding(&self, id: ClusterId) -> bool {
        let is_accepted = self.accepted_id() == Some(id);
        self.knowledge.wants_founding(id) || is_accepted && !self.knowledge.foundings.contains_key(&id)
    }

    /// The founding that this node has accepted, if it is proven there and not known to be here.
    pub(super) fn missed<'a>(&self, theirs: &'a Knowledge, name: &ClusterName) -> Option<&'a Certificate> {
        let accepted = self.accepted_id()?;
        let proven = theirs.foundings.get(&accepted).filter(|_| self.wants_founding(accepted))?;
        (proven.id() == accepted && proven.cluster() == name).then_some(proven)
    }

    /// True if this node has itself accepted this founding.
    pub(super) fn has_accepted(&self, id: ClusterId) -> bool {
        let is_signed = |proof: &Certificate| {
            proof.acceptances().iter().any(|acceptance| acceptance.signer() == self.node_id())
        };
        self.accepted_id() == Some(id) || self.knowledge.foundings.get(&id).is_some_and(is_signed)
    }

    /// The cluster that this node last voted to create.
    pub(super) fn accepted_id(&self) -> Option<ClusterId> {
        self.accepted.as_ref().map(|accepted| accepted.founding.id())
    }

    /// True if any cluster stands.
    pub(super) fn knows_cluster(&self) -> bool {
        !self.standing().clusters.is_empty()
    }

    /// The cluster of which the server here is, unless this node has accepted an override that ends it.
    fn held(&self) -> Option<ClusterId> {
        let noted = self.notes.as_ref().filter(|notes| notes.is_own()).map(|notes| notes.cluster_id);
        let group = self.own_report().and_then(|report| report.group.as_ref());
        let held = noted.or(group.map(|group| group.cluster_id))?;
        let ends = |founding: &Founding| {
            founding.operator().is_some_and(|operator| operator.overrides.contains(&held))
                && offer::has_accepted(&self.knowledge, founding, self.node_id())
                && offer::is_complete(&self.knowledge, founding)
        };
        (!self.knowledge.foundings.values().any(|founding| ends(founding))).then_some(held)
    }

    /// Number of the last start of a server of this cluster: noted here, or reported by any agent that stood beside it.
    pub(super) fn last_start(&self, server_id: &ServerId, cluster_id: ClusterId) -> Option<u64> {
        let noted = self.notes_of(cluster_id).and_then(|notes| notes.start_of(server_id));
        noted.max(self.reading().last_start(server_id, cluster_id))
    }

    /// The operator's founding that this node has accepted and that others have not.
    pub(super) fn pending(&self) -> Option<&Founding> {
        offer::pending(&self.knowledge, self.node_id(), &Spoken::weigh(&self.knowledge.words))
    }

    /// The report of this node.
    pub(super) fn own_report(&self) -> Option<&Report> {
        self.knowledge.reports.get(&self.node_id()).map(Deref::deref)
    }

    /// True if this record does not account for a report signed with its key, which means that it was rolled back. The numbers
    /// may be equal, because a rolled-back agent reuses them.
    pub(super) fn has_lost(&self, report: &Report) -> bool {
        self.own_report().is_none_or(|own| own.number <= report.number && own != report)
    }

    /// Restores to a rolled-back record what a peer remembers about the local server. Returns the holding to publish, which keeps
    /// the higher progress so that a second rollback to the same snapshot is detected too.
    pub(super) fn restore_progress(&mut self, remembered: &Holding) -> Holding {
        let notes = self.notes_mut(remembered.cluster_id);
        notes.begun = true;
        if let Some(starts) = remembered.starts {
            // A driver may publish the counter under its own id for the server, but `exec` compares it under the id in the data
            // directory. An id noted at start 1 is not kept, because it may be that of an empty directory.
            let local = notes.last_start.clone().filter(|last| last.number > 1).map(|last| last.server_id);
            notes.note_start(local.as_ref().unwrap_or(&remembered.server_id), starts, false);
        }
        let own = self.own_report().and_then(|own| own.holds.as_ref());
        let is_ahead =
            |own: &&Holding| own.cluster_id == remembered.cluster_id && own.starts >= remembered.starts;
        own.filter(is_ahead).unwrap_or(remembered).clone()
    }

    /// Changes the report of this node. It gets the next number if that changes anything.
    pub(super) fn report(&mut self, change: impl FnOnce(&mut Report)) {
        let Some(name) = self.cluster_name.clone() else { return };
        let before = self.own_report().cloned().unwrap_or_default();
        let mut report = before.clone();
        change(&mut report);
        if report != before {
            report.number += 1;
            self.store_report(&name, report, |origin| origin.is_local = false);
        }
    }

    /// Signs and stores this node's report. The origin of a migrated node is carried over, after `change`.
    pub(super) fn store_report(
        &mut self,
        name: &ClusterName,
        report: Report,
        change: impl FnOnce(&mut Origin),
    ) {
        let before = self.knowledge.reports.get(&self.node_id());
        let signed = match before.and_then(Origin::of) {
            Some(mut origin) => {
                change(&mut origin);
                origin.sign(before.and_then(origin::founding).as_ref(), &self.key, name, report)
            }
            None => Signed::new(&self.key, name, report),
        };
        self.knowledge.reports.insert(self.node_id(), signed);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::bootstrap::{
        Consent, Generation, GroupReport, Holding, ListIndex,
        fixture::{founder, id, key, name, proven, signed},
    };

    #[test]
    fn a_node_starts_afresh_unless_it_is_missed_and_leaves_its_doubt_behind() {
        let ballot = Ballot { round: 1, node: id(1) };
        for (founders, is_missed) in [([1, 2, 3], false), ([0, 1, 2], true)] {
            let founding = Founding::new(&name(), ballot, founders.map(founder).into(), None);
            let mut record = FoundingRecord::blank(key(0)).under(&name(), Words::Everywhere);
            record.doubt = Some(Doubt::Copied);
            record.knowledge.foundings.insert(founding.id(), proven(&founding));
            let next = record.afresh(key(9));
            assert_eq!(next.is_none(), is_missed);
            let kept = FoundingRecord { key: key(9), doubt: None, ..record };
            assert!(next.is_none_or(|next| next == kept));
        }
    }

    #[test]
    fn whoever_has_said_anything_is_missed() {
        let holds = Holding {
            server_id: "a".to_owned().try_into().unwrap(),
            cluster_id: [1; 16].into(),
            starts: None,
        };
        let group = GroupReport {
            cluster_id: [1; 16].into(),
            index: ListIndex::default(),
            voters: vec![],
            heard: None,
            generation: Generation::default(),
            highest_number: None,
        };
        let consents = [([1; 16].into(), Consent::Accepted)].into();
        for (report, is_missed) in [
            (Report::default(), false),
            (Report { holds: Some(holds), ..Report::default() }, true),
            (Report { group: Some(group), ..Report::default() }, true),
            (Report { consents, ..Report::default() }, true),
        ] {
            let mut record = FoundingRecord::blank(key(0)).under(&name(), Words::Everywhere);
            record.knowledge.reports.insert(id(0), signed(0, report));
            assert_eq!(record.afresh(key(9)).is_none(), is_missed);
        }
    }

    #[test]
    fn a_promise_is_a_vote() {
        let mut record = FoundingRecord::blank(key(0));
        assert!(!record.has_voted());
        record.promised = Some(Ballot { round: 1, node: id(1) });
        assert!(record.has_voted());
    }
}

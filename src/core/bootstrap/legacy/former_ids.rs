//! Translates the ids that nodes had before migration (former ids) to their current ids, using the migration details in
//! their reports.

use std::{borrow::Cow, collections::BTreeMap};

use super::report_fields::{self, MigrationOrigin};
use crate::{
    bootstrap::{
        cluster::initial_config::InitialConfig,
        replicated::{
            signed_server_report::{GroupReport, Report},
            state::{DirectiveScope, MAX_INITIAL_CONFIGS, ReplicatedState},
        },
    },
    cluster_id::ClusterId,
    node::NodeId,
    signing::Signed,
};

/// Translates between the node ids of old agent versions and the key-based ids that replaced them on upgrade, according
/// to the old ids that upgraded nodes have published.
#[derive(Debug, Clone, Copy)]
pub(crate) struct FormerIds<'a> {
    pub state: &'a ReplicatedState,
    pub me: NodeId,
    pub scope: DirectiveScope,
}

impl<'a> FormerIds<'a> {
    /// Returns this node's former id and other migration details, if it was migrated.
    pub(crate) fn own(self) -> Option<MigrationOrigin> {
        MigrationOrigin::of(self.state.reports.get(&self.me)?)
    }

    /// Returns the id that a node had before it was upgraded to a key-based id. If `id` is already such an old id, it
    /// is returned unchanged.
    ///
    /// Without gossip encryption any host can claim an old id, so the result is `None` once an operator has run
    /// `forget` on that old id.
    pub(crate) fn former(self, id: NodeId) -> Option<NodeId> {
        let former = if id.is_legacy() {
            id
        } else {
            MigrationOrigin::of(self.state.reports.get(&id)?)?.former_id
        };

        let is_withdrawn =
            self.scope == DirectiveScope::Here && id != self.me && self.state.is_forgotten(former);
        if is_withdrawn { None } else { Some(former) }
    }

    /// Returns the nodes that claim to have had the id `former` before their upgrade to key-based ids. There are
    /// several if a state directory was copied, or was restored and upgraded again.
    pub(crate) fn claimants(self, former: NodeId) -> impl Iterator<Item = NodeId> + 'a {
        self.state
            .reports
            .keys()
            .copied()
            .filter(move |id| self.former(*id) == Some(former))
    }

    /// Translates a node id from before the upgrade to key-based ids into that node's current id. `id` is returned
    /// unchanged if it is already current, or if not exactly one node claims it. This node's own old id always maps to
    /// this node.
    pub(crate) fn successor(self, id: NodeId) -> NodeId {
        if !id.is_legacy() {
            return id;
        }

        let mut claimants: Vec<NodeId> = self.claimants(id).collect();
        if claimants.contains(&self.me) {
            return self.me;
        }

        // Among several claimants, those that were reset or forgotten do not count.
        if claimants.len() > 1 {
            claimants.retain(|id| !self.state.is_gone(*id));
        }
        if let [only] = claimants[..] { only } else { id }
    }

    /// Translates an id in a voter list, which may predate the upgrade to key-based ids, into a current node id. This
    /// node's own old id always maps to this node, even if another node claims it too.
    pub(crate) fn voter(self, id: NodeId) -> NodeId {
        let is_mine = self
            .own()
            .is_some_and(|own| self.former(id) == Some(own.former_id));
        if is_mine { self.me } else { self.successor(id) }
    }

    /// Returns true if two lists have the same voters, whether they use pre-migration node ids or new ones.
    pub(crate) fn same_voters(self, one: &GroupReport, other: &GroupReport) -> bool {
        one.has_same_voters(other)
            || self
                .with_former_ids(one)
                .has_same_voters(&self.with_former_ids(other))
    }

    /// Returns a copy of a voter list in which every migrated voter has its former id.
    fn with_former_ids(self, group: &GroupReport) -> GroupReport {
        let mut group = group.clone();
        for voter in &mut group.voters {
            voter.id = voter.id.map(|id| self.former(id).unwrap_or(id));
        }
        group
    }

    /// Returns an initial configuration with its initial members' pre-migration node ids replaced by their new ones.
    pub(crate) fn with_current_ids(
        self,
        initial_config: &'a InitialConfig,
    ) -> Cow<'a, InitialConfig> {
        if initial_config.is_legacy() {
            Cow::Owned(
                initial_config
                    .clone()
                    .map_founder_ids(|id| self.successor(id)),
            )
        } else {
            Cow::Borrowed(initial_config)
        }
    }

    /// Returns the initial configurations that nodes carried over from an old agent version, with the initial members'
    /// ids translated to current ones. They have no certificate, because old versions did not sign votes. Each stays in
    /// effect even after the node that published it is gone. At most `MAX_INITIAL_CONFIGS` candidates are examined,
    /// whether they prove valid or not.
    pub(crate) fn uncertified_configs(self) -> BTreeMap<ClusterId, InitialConfig> {
        let reports = &self.state.reports;
        let mut found = BTreeMap::new();
        let mut budget = MAX_INITIAL_CONFIGS;

        // This node's own report comes first, so that the others cannot use up the budget before it.
        let own_report = reports.get(&self.me);
        for report in own_report.into_iter().chain(reports.values()) {
            let Some(id) = MigrationOrigin::of(report).and_then(|origin| origin.cluster_id) else {
                continue;
            };
            let is_known = self.state.initial_configs.contains_key(&id) || found.contains_key(&id);
            if is_known || budget == 0 {
                continue;
            }
            budget -= 1;

            if let Some(initial_config) = self.valid_embedded_config(report, id) {
                found.insert(id, initial_config.map_founder_ids(|id| self.successor(id)));
            }
        }
        found
    }

    /// Returns the initial configuration embedded in `report`, if it is a valid pre-migration one of the cluster `id`.
    fn valid_embedded_config(
        self,
        report: &Signed<Report>,
        id: ClusterId,
    ) -> Option<InitialConfig> {
        let initial_config = report_fields::embedded_initial_config(report)?;
        let predates_migration =
            initial_config.is_legacy() && initial_config.ids().all(NodeId::is_legacy);
        if initial_config.id() != id || !predates_migration {
            return None;
        }

        // A peer's configuration must match its digest. This node's own is trusted without that check, because the
        // digest covers the cluster name, which `record 1` did not store and which may have changed.
        let is_trusted = report.signer() == self.me || initial_config.is_genuine(report.cluster());
        is_trusted.then_some(initial_config)
    }
}

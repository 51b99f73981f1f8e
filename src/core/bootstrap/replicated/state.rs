//! Defines the state that agents replicate in full, in which every entry is signed by its author. Merging only adds
//! entries and newer reports, and never changes this node's own report. `bootstrap::expiry` removes the old ones.

use std::collections::{BTreeMap, BTreeSet};

use minicbor::{Decode, Encode};
use serde::{Deserialize, Serialize};
use sha2::{Digest as _, Sha256};

use super::signed_server_report::{GroupReport, Report};
use crate::{
    bootstrap::{
        cbor,
        cluster::id_hash,
        legacy::report_fields,
        operator::{
            author::Author,
            directive::{Directive, DirectiveAction, DirectiveId},
        },
        paxos::certificate::Certificate,
    },
    cluster_id::ClusterId,
    node::{ClusterName, NodeId},
    signing::{Domain, Signed, Statement},
};

/// Maximum number of initial configurations stored, apart from the one that this node voted for. Normally there is only
/// one.
pub(crate) const MAX_INITIAL_CONFIGS: usize = 16;
/// Maximum number of agents whose gossiped server status is stored, far above the number of voters in a cluster. Those
/// of initial members and voters are stored even beyond it.
const MAX_REPORTS: usize = 256;
/// Maximum number of retired node ids taken from peers, apart from initial members and voters.
const MAX_RETIRED: usize = 1_024;
/// Number of stored operator commands (such as `forget`) at which no more are taken from peers.
const MAX_DIRECTIVES: usize = 1_024;

/// The replicated state about all clusters with one name.
#[derive(Debug, Clone, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct ReplicatedState {
    /// The certified initial configurations, as a grow-only set.
    #[serde(rename = "foundings")]
    pub initial_configs: BTreeMap<ClusterId, Certificate>,
    /// The latest status that each agent has gossiped about its local server, including its voter list.
    pub reports: BTreeMap<NodeId, Signed<Report>>,
    /// Node ids that their owners have retired with `bootstrap reset`.
    pub retired: BTreeMap<NodeId, Signed<Retirement>>,
    /// The signed commands that operators have issued, such as to forget a node or abandon a cluster.
    #[serde(rename = "words")]
    pub directives: BTreeMap<DirectiveId, Signed<Directive>>,
}

/// Identifies an entry that can expire.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum EntryId {
    /// The author and the sequence number of a report.
    Report(NodeId, u64),
    Retirement(NodeId),
    Directive(DirectiveId),
}

/// How much of one limit on the replicated state is in use.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Usage {
    /// What is counted, in the plural.
    pub(crate) entries: &'static str,
    pub(crate) used: usize,
    pub(crate) limit: usize,
}

/// A node's statement that it has permanently given up its id.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Encode, Decode)]
#[cbor(map)]
pub struct Retirement {
    /// The retired id.
    #[cbor(n(0), with = "cbor::node_id")]
    pub id: NodeId,
    /// The operator who reset the node.
    #[n(1)]
    pub by: Author,
}

impl Statement for Retirement {
    const DOMAIN: Domain = Domain::Retirement;
}

/// Where operator commands (such as `forget`) apply, which depends on whether gossip is encrypted.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum DirectiveScope {
    /// No gossip key: an operator's command applies only at the agent where it was issued, because any host could send
    /// one.
    #[default]
    Here,
    /// With a gossip key: operator commands apply at every agent, because only key holders can send them.
    Everywhere,
}

impl ReplicatedState {
    /// Returns true if any server has reported that it has data of a cluster, or runs in one.
    pub(crate) fn has_data(&self) -> bool {
        self.reported_clusters().next().is_some()
    }

    /// Returns the clusters that have a certificate or a server's report.
    pub(crate) fn named_clusters(&self) -> BTreeSet<ClusterId> {
        let certified = self.initial_configs.keys().copied();
        certified.chain(self.reported_clusters()).collect()
    }

    fn reported_clusters(&self) -> impl Iterator<Item = ClusterId> {
        let reports = self.reports.values();
        reports.flat_map(|report| report.claimed_clusters())
    }

    /// Merges a peer's replicated state into this one, and returns true if anything changed. This node's (`me`) own server
    /// status, and the record that it gave up its id, are never taken from a peer.
    pub(crate) fn merge(
        &mut self,
        theirs: &Self,
        name: &ClusterName,
        me: NodeId,
        scope: DirectiveScope,
    ) -> bool {
        let before = self.clone();
        self.insert_missing(theirs, name, me, scope);

        self.log_commands_since(&before);
        *self != before
    }

    /// Logs the operator commands that `before` lacks. Those about departed nodes are left out if they are only history:
    /// this node is new, or has a later command.
    fn log_commands_since(&self, before: &Self) {
        let is_new_node =
            *before == Self::default() && self.retired.len() + self.directives.len() > 1;

        let latest_reset = before.retired.values().map(|it| it.by.at_ms).max();
        for (id, retirement) in &self.retired {
            let is_history = is_new_node || Some(retirement.by.at_ms) < latest_reset;
            if !before.retired.contains_key(id) && !is_history {
                tracing::info!(
                    by = %retirement.by,
                    "operator command: node {id} is reset and gets a new id"
                );
            }
        }

        let latest_forget = before.latest_forget_ms();
        for (id, directive) in &self.directives {
            let is_history = matches!(directive.said, DirectiveAction::Forgotten(_))
                && (is_new_node || Some(directive.by.at_ms) < latest_forget);
            if !before.directives.contains_key(id) && !is_history {
                directive.log();
            }
        }
    }

    /// Returns the time of the latest `forget` command, by the clock of the node that received it.
    pub(crate) fn latest_forget_ms(&self) -> Option<u64> {
        self.directives
            .values()
            .filter(|directive| matches!(directive.said, DirectiveAction::Forgotten(_)))
            .map(|directive| directive.by.at_ms)
            .max()
    }

    /// Returns what [`Self::merge`] would, without changing or logging anything.
    pub(crate) fn would_merge(
        &self,
        theirs: &Self,
        name: &ClusterName,
        me: NodeId,
        scope: DirectiveScope,
    ) -> bool {
        let mut merged = self.clone();
        merged.insert_missing(theirs, name, me, scope);
        merged != *self
    }

    /// Copies the entries of `theirs` that belong to the cluster `name`, are new here, and fit within the size limits.
    ///
    /// The report and the retirement of this node (`me`) are never copied. Operator commands are copied only if `scope`
    /// is `Everywhere`, which means that there is a gossip key.
    fn insert_missing(
        &mut self,
        theirs: &Self,
        name: &ClusterName,
        me: NodeId,
        scope: DirectiveScope,
    ) {
        for (id, certificate) in &theirs.initial_configs {
            if *id == certificate.id()
                && certificate.cluster() == name
                && self.wants_initial_config(*id)
            {
                self.initial_configs.insert(*id, certificate.clone());
            }
        }

        for (id, retirement) in &theirs.retired {
            let is_valid = retirement.cluster() == name && retirement.id == *id;
            if *id != me && is_valid && self.wants_retirement(*id) {
                self.retired.insert(*id, retirement.clone());
            }
        }

        for (reporter, report) in theirs.server_reports() {
            let is_wanted =
                self.wants_report(*reporter, report.number) && report.is_within_limits();
            if *reporter != me && report.cluster() == name && is_wanted {
                self.reports.insert(*reporter, report.clone());
            }
        }

        if scope == DirectiveScope::Everywhere {
            for (id, directive) in &theirs.directives {
                let is_valid = directive.cluster() == name && directive.node == directive.signer();
                if is_valid && self.wants_directive(*id) {
                    self.directives.insert(*id, directive.clone());
                }
            }
        }
    }

    /// Returns true if this initial configuration is new and the size limit allows storing it.
    pub(crate) fn wants_initial_config(&self, id: ClusterId) -> bool {
        !self.initial_configs.contains_key(&id) && self.initial_configs.len() < MAX_INITIAL_CONFIGS
    }

    /// Returns true if an agent's gossiped server status is newer than the stored one, or is the agent's first and the
    /// size limit allows storing it.
    pub(crate) fn wants_report(&self, reporter: NodeId, number: u64) -> bool {
        match self.reports.get(&reporter) {
            Some(known) => number > known.number && known.as_checkpoint(reporter).is_none(),
            None => !self.is_full_of_reports() || self.is_founder_or_voter(reporter),
        }
    }

    /// Returns true if the retirement of this id is new and the size limit allows storing it.
    pub(crate) fn wants_retirement(&self, id: NodeId) -> bool {
        !self.retired.contains_key(&id)
            && (self.retired.len() < MAX_RETIRED || self.is_founder_or_voter(id))
    }

    /// Returns true if this operator's command is new and the size limit allows storing it.
    pub(crate) fn wants_directive(&self, id: DirectiveId) -> bool {
        !self.directives.contains_key(&id) && self.directives.len() < MAX_DIRECTIVES
    }

    /// Returns true if the node is an initial member, is trusted by a checkpoint, or is a voter in the list of such a
    /// node. Its entries are stored even when the replicated state is full, so that other peers cannot crowd them out.
    fn is_founder_or_voter(&self, id: NodeId) -> bool {
        let founders = self.initial_configs.values().flat_map(|it| it.ids());
        let checkpointed = self.checkpoints().flat_map(|(_, list)| list.voter_ids());
        founders.chain(checkpointed).any(|trusted| {
            let list = self.group_of(trusted);
            trusted == id || list.is_some_and(|list| list.has_voter(id))
        })
    }

    pub(crate) fn is_full_of_reports(&self) -> bool {
        self.reports.len() >= MAX_REPORTS
    }

    /// Returns the limits of which at least three quarters are in use.
    pub(crate) fn nearly_reached_limits(&self) -> impl Iterator<Item = Usage> {
        let usage = |entries, used, limit| Usage {
            entries,
            used,
            limit,
        };
        let all = [
            usage(
                "bootstraps and overrides",
                self.initial_configs.len(),
                MAX_INITIAL_CONFIGS,
            ),
            usage("server reports", self.reports.len(), MAX_REPORTS),
            usage("reset node ids", self.retired.len(), MAX_RETIRED),
            usage("operator directives", self.directives.len(), MAX_DIRECTIVES),
        ];
        all.into_iter().filter(|it| 4 * it.used >= 3 * it.limit)
    }

    /// Returns the reports that agents have made, without the checkpoints that are stored among them.
    pub(crate) fn server_reports(&self) -> impl Iterator<Item = (&NodeId, &Signed<Report>)> {
        let reports = self.reports.iter();
        reports.filter(|(signer, report)| report.as_checkpoint(**signer).is_none())
    }

    /// Returns the encoded checkpoints, each with the id under which it is stored.
    pub(crate) fn checkpoints(&self) -> impl Iterator<Item = (NodeId, &GroupReport)> {
        let reports = self.reports.iter();
        reports.filter_map(|(signer, report)| Some((*signer, report.as_checkpoint(*signer)?)))
    }

    /// Returns true if this state has anything but checkpoints.
    pub(crate) fn has_entries(&self) -> bool {
        let others = self.initial_configs.len() + self.retired.len() + self.directives.len();
        others > 0 || self.server_reports().next().is_some()
    }

    pub(crate) fn report_id(&self, reporter: NodeId) -> EntryId {
        EntryId::Report(reporter, self.last_report_number(reporter))
    }

    pub(crate) fn remove_all(&mut self, entries: &BTreeSet<EntryId>) {
        let stays = |entry| !entries.contains(&entry);
        self.reports
            .retain(|id, report| stays(EntryId::Report(*id, report.number)));
        self.retired.retain(|id, _| stays(EntryId::Retirement(*id)));
        self.directives
            .retain(|id, _| stays(EntryId::Directive(*id)));
    }

    fn replicated_reports(&self) -> impl Iterator<Item = (&NodeId, &Signed<Report>)> {
        self.reports
            .iter()
            .filter(|(_, report)| report_fields::is_replicated(report))
    }

    /// Returns a digest for detecting that two nodes' states differ, or `None` if the state is empty. It leaves out the
    /// `history`, the checkpoints, and operator commands if they apply only locally.
    pub(crate) fn digest_without(
        &self,
        history: &BTreeSet<EntryId>,
        scope: DirectiveScope,
    ) -> Option<u64> {
        let mut hash = Sha256::new();
        let mut is_empty = true;
        let mut add = |tag: u8, bytes: &[u8]| {
            is_empty = false;
            hash.update([tag]);
            hash.update(bytes);
        };

        for id in self.initial_configs.keys() {
            add(0, id.as_bytes());
        }
        // A report is represented by its author and sequence number. One that this node keeps local is left out.
        for (reporter, report) in self.server_reports() {
            let is_history = history.contains(&EntryId::Report(*reporter, report.number));
            if report_fields::is_replicated(report) && !is_history {
                add(1, reporter.as_bytes());
                add(2, &report.number.to_be_bytes());
            }
        }
        for id in self.retired.keys() {
            if !history.contains(&EntryId::Retirement(*id)) {
                add(3, id.as_bytes());
            }
        }
        if scope == DirectiveScope::Everywhere {
            for id in self.directives.keys() {
                if !history.contains(&EntryId::Directive(*id)) {
                    add(4, id.as_bytes());
                }
            }
        }

        if is_empty {
            return None;
        }
        Some(u64::from_be_bytes(id_hash::truncate_digest(hash)))
    }
}

/// Encoded as a map of four lists: 0 initial configurations, 1 server statuses, 2 retired node ids, 3 operator
/// commands.
impl<C> Encode<C> for ReplicatedState {
    fn encode<W: minicbor::encode::Write>(
        &self,
        e: &mut minicbor::Encoder<W>,
        context: &mut C,
    ) -> Result<(), minicbor::encode::Error<W::Error>> {
        e.map(4)?;

        e.u8(0)?.array(self.initial_configs.len() as u64)?;
        for certificate in self.initial_configs.values() {
            certificate.encode(e, context)?;
        }

        // A report that is marked as local, as an upgraded observer's is, is never sent.
        e.u8(1)?.array(self.replicated_reports().count() as u64)?;
        for (_, report) in self.replicated_reports() {
            report.encode(e, context)?;
        }

        e.u8(2)?.array(self.retired.len() as u64)?;
        for retirement in self.retired.values() {
            retirement.encode(e, context)?;
        }

        e.u8(3)?.array(self.directives.len() as u64)?;
        for directive in self.directives.values() {
            directive.encode(e, context)?;
        }
        Ok(())
    }
}

impl<'b, C> Decode<'b, C> for ReplicatedState {
    fn decode(
        d: &mut minicbor::Decoder<'b>,
        context: &mut C,
    ) -> Result<Self, minicbor::decode::Error> {
        let indefinite =
            || minicbor::decode::Error::message("indefinite-length lists are not supported");

        // The lists hold no keys: each is derived from its entry. Decoding an entry verifies its signatures, so a
        // single forged one fails the whole state. The size limits are applied later, by `merge`.
        let mut state = Self::default();
        for _ in 0..d.map()?.ok_or_else(indefinite)? {
            match d.u8()? {
                0 => {
                    for _ in 0..d.array()?.ok_or_else(indefinite)? {
                        let certificate: Certificate = d.decode_with(context)?;
                        state.initial_configs.insert(certificate.id(), certificate);
                    }
                }
                1 => {
                    for _ in 0..d.array()?.ok_or_else(indefinite)? {
                        let report: Signed<Report> = d.decode_with(context)?;
                        state.reports.insert(report.signer(), report);
                    }
                }
                2 => {
                    for _ in 0..d.array()?.ok_or_else(indefinite)? {
                        let retirement: Signed<Retirement> = d.decode_with(context)?;
                        state.retired.insert(retirement.signer(), retirement);
                    }
                }
                3 => {
                    for _ in 0..d.array()?.ok_or_else(indefinite)? {
                        let directive: Signed<Directive> = d.decode_with(context)?;
                        state.directives.insert(directive.id(), directive);
                    }
                }
                // An unknown field may come from a newer release.
                _ => d.skip()?,
            }
        }
        Ok(state)
    }
}

#[cfg(test)]
impl ReplicatedState {
    /// Returns the digest of a state that has no history.
    pub(crate) fn digest(&self, scope: DirectiveScope) -> Option<u64> {
        self.digest_without(&BTreeSet::new(), scope)
    }
}

#[cfg(test)]
mod tests {
    use std::sync::LazyLock;

    use super::*;
    use crate::bootstrap::{
        Ballot, InitialConfig, ListIndex, Voter, VoterListGeneration,
        fixture::{certify, founder, id, key, name, signed},
    };

    fn sample_certificate(round: u64) -> Certificate {
        let ballot = Ballot { round, node: id(1) };
        certify(&InitialConfig::new(&name(), ballot, vec![founder(1)], None))
    }

    fn retirement(id: NodeId) -> Retirement {
        Retirement {
            id,
            by: Author::default(),
        }
    }

    fn sample_directive(node: usize) -> Directive {
        let seen = BTreeSet::new();
        Directive {
            said: DirectiveAction::GoneId(id(9)),
            node: id(node),
            number: 1,
            seen,
            by: Author::default(),
        }
    }

    fn empty_report(signer: usize, number: u64) -> Signed<Report> {
        let report = Report {
            number,
            ..Report::default()
        };
        signed(signer, report)
    }

    fn merged_into_empty_state(theirs: &ReplicatedState) -> ReplicatedState {
        let mut ours = ReplicatedState::default();
        let is_news = ours.merge(theirs, &name(), id(0), DirectiveScope::Everywhere);
        assert_eq!(is_news, ours != ReplicatedState::default());
        ours
    }

    /// Returns replicated state with one entry of each kind.
    fn state_with_every_entry_kind() -> ReplicatedState {
        let certificate = sample_certificate(1);
        let directive = sample_directive(1);
        ReplicatedState {
            initial_configs: [(certificate.id(), certificate)].into(),
            reports: [(
                id(1),
                signed(
                    1,
                    Report {
                        number: 1,
                        ..Report::default()
                    },
                ),
            )]
            .into(),
            retired: [(id(2), signed(2, retirement(id(2))))].into(),
            directives: [(directive.id(), signed(1, directive))].into(),
        }
    }

    #[test]
    fn every_entry_kind_survives_encoding_and_merging() {
        let state = state_with_every_entry_kind();

        let bytes = minicbor::to_vec(&state).unwrap();

        assert_eq!(minicbor::decode::<ReplicatedState>(&bytes).unwrap(), state);
        assert_eq!(merged_into_empty_state(&state), state);
    }

    #[test]
    fn every_entry_kind_affects_digest() {
        let digest_after = |change: fn(&mut ReplicatedState)| {
            let mut state = state_with_every_entry_kind();
            change(&mut state);
            state.digest(DirectiveScope::Everywhere)
        };
        let of_empty_state = ReplicatedState::default().digest(DirectiveScope::Everywhere);
        let unchanged = digest_after(|_| {});
        let with_other_directive = digest_after(|state| {
            let other_author = 2;
            let directive = sample_directive(other_author);
            state.directives = [(directive.id(), signed(other_author, directive))].into();
        });

        let digests = [
            of_empty_state,
            unchanged,
            with_other_directive,
            digest_after(|state| state.initial_configs.clear()),
            digest_after(|state| state.reports.clear()),
            digest_after(|state| state.retired.clear()),
            digest_after(|state| state.directives.clear()),
        ];

        let distinct = BTreeSet::from(digests);
        assert_eq!(distinct.len(), digests.len(), "{digests:?}");
        assert_eq!(of_empty_state, None);
    }

    /// With the scope `Here`, directives are not replicated, so they must not make two nodes' digests differ.
    #[test]
    fn local_directives_are_not_part_of_digest() {
        let with_directive = state_with_every_entry_kind();
        let mut without_directive = with_directive.clone();
        without_directive.directives.clear();

        assert_eq!(
            with_directive.digest(DirectiveScope::Here),
            without_directive.digest(DirectiveScope::Everywhere)
        );
    }

    #[test]
    fn merge_rejects_entries_signed_for_another_cluster_name() {
        let changes_empty_state = |cluster_name: &ClusterName| {
            ReplicatedState::default().merge(
                &state_with_every_entry_kind(),
                cluster_name,
                id(0),
                DirectiveScope::Everywhere,
            )
        };

        assert!(changes_empty_state(&name()));
        assert!(!changes_empty_state(&"other".parse().unwrap()));
    }

    #[test]
    fn merge_rejects_misfiled_entries_wrong_signers_and_entries_about_local_node() {
        let [me, impostor, author, bystander] = [0, 1, 2, 3];
        let directive = sample_directive(author);
        let under_wrong_cluster_id = (ClusterId::from([7; 16]), sample_certificate(1));
        let under_wrong_node_id = (id(bystander), signed(author, retirement(id(author))));
        let signed_by_impostor = (
            directive.id(),
            Signed::new(&key(impostor), &name(), directive),
        );
        let own_report = (id(me), empty_report(me, 1));
        let own_retirement = (id(me), signed(me, retirement(id(me))));
        let theirs = ReplicatedState {
            initial_configs: [under_wrong_cluster_id].into(),
            reports: [own_report].into(),
            retired: [under_wrong_node_id, own_retirement].into(),
            directives: [signed_by_impostor].into(),
        };
        let mut ours = ReplicatedState::default();

        let has_changed = ours.merge(&theirs, &name(), id(me), DirectiveScope::Everywhere);

        assert!(!has_changed);
        assert_eq!(ours, ReplicatedState::default());
    }

    #[test]
    fn merge_keeps_latest_report_of_each_node() {
        let state_with_report = |number, starts| {
            let holds = Some(crate::bootstrap::ServerDataClaim {
                server_id: "a".to_owned().try_into().unwrap(),
                cluster_id: [1; 16].into(),
                starts: Some(starts),
            });
            let reports = [(
                id(1),
                signed(
                    1,
                    Report {
                        number,
                        holds,
                        ..Report::default()
                    },
                ),
            )]
            .into();
            ReplicatedState {
                reports,
                ..ReplicatedState::default()
            }
        };
        let [older_number, our_number, newer_number] = [1, 2, 3];
        let [our_content, their_content] = [1, 2];
        let mut ours = state_with_report(our_number, our_content);

        for (number, is_news) in [
            (older_number, false),
            (our_number, false),
            (newer_number, true),
        ] {
            let theirs = state_with_report(number, their_content);

            let has_changed = ours.merge(&theirs, &name(), id(0), DirectiveScope::Everywhere);

            assert_eq!(has_changed, is_news, "report {number}");
        }

        assert_eq!(ours, state_with_report(newer_number, their_content));
    }

    /// The only founder in each sample certificate.
    const SOLE_FOUNDER: usize = 1;

    /// Shared, because it takes thousands of signatures.
    static STATE_EXCEEDING_EVERY_LIMIT: LazyLock<ReplicatedState> =
        LazyLock::new(state_exceeding_every_size_limit);

    fn state_exceeding_every_size_limit() -> ReplicatedState {
        let ids = || (1..=2_000_u128).map(|number| NodeId::try_from(number.to_be_bytes()).unwrap());
        let certificates = (1..=20)
            .map(sample_certificate)
            .map(|certificate| (certificate.id(), certificate))
            .collect();
        let report = empty_report(SOLE_FOUNDER, 1);
        let directives = (0..2_000).map(|number| Directive {
            number,
            ..sample_directive(1)
        });

        ReplicatedState {
            initial_configs: certificates,
            reports: ids().map(|id| (id, report.clone())).collect(),
            retired: ids().map(|id| (id, signed(1, retirement(id)))).collect(),
            directives: directives
                .map(|directive| (directive.id(), signed(1, directive)))
                .collect(),
        }
    }

    #[test]
    fn merge_enforces_size_limits() {
        let capped = merged_into_empty_state(&STATE_EXCEEDING_EVERY_LIMIT);

        assert_eq!(capped.initial_configs.len(), MAX_INITIAL_CONFIGS);
        assert_eq!(capped.reports.len(), MAX_REPORTS);
        assert_eq!(capped.retired.len(), MAX_RETIRED);
        assert_eq!(capped.directives.len(), MAX_DIRECTIVES);
    }

    #[test]
    fn full_state_still_takes_newer_reports_of_known_nodes() {
        let full = merged_into_empty_state(&STATE_EXCEEDING_EVERY_LIMIT);
        assert_eq!(full.reports.len(), MAX_REPORTS);
        let any_signer = SOLE_FOUNDER;
        let mut newer = ReplicatedState::default();
        for (node, known) in &full.reports {
            newer
                .reports
                .insert(*node, empty_report(any_signer, known.number + 1));
        }

        // A founder's report is exempt from the limit, so a state can even exceed it.
        let mut overfull = full.clone();
        overfull
            .reports
            .insert(id(SOLE_FOUNDER), empty_report(SOLE_FOUNDER, 1));

        for (case, mut state) in [("at the limit", full), ("above it", overfull)] {
            let has_changed = state.merge(&newer, &name(), id(0), DirectiveScope::Everywhere);

            assert!(has_changed, "{case}");
        }
    }

    #[test]
    fn founders_and_the_voters_they_list_are_exempt_from_size_limits() {
        let [later_voter, outsider] = [8, 9];
        let first_report = 1;
        let mut full = merged_into_empty_state(&STATE_EXCEEDING_EVERY_LIMIT);

        assert!(full.wants_report(id(SOLE_FOUNDER), first_report));
        assert!(full.wants_retirement(id(SOLE_FOUNDER)));
        for unlisted in [later_voter, outsider] {
            assert!(
                !full.wants_report(id(unlisted), first_report),
                "server {unlisted}"
            );
            assert!(!full.wants_retirement(id(unlisted)), "server {unlisted}");
        }

        // The founder publishes a voter list.
        let voter = Voter {
            ordinal: None,
            ..Voter::founder(1, &founder(later_voter))
        };
        let group = GroupReport {
            cluster_id: [1; 16].into(),
            index: ListIndex::default(),
            voters: vec![voter],
            heard: None,
            generation: VoterListGeneration::default(),
            highest_number: None,
        };
        let lists_later_voter = Report {
            number: first_report,
            group: Some(group),
            ..Report::default()
        };
        full.reports
            .insert(id(SOLE_FOUNDER), signed(SOLE_FOUNDER, lists_later_voter));

        assert!(
            !full.wants_report(id(SOLE_FOUNDER), first_report),
            "already known"
        );
        assert!(full.wants_retirement(id(SOLE_FOUNDER)));
        assert!(full.wants_report(id(later_voter), first_report));
        assert!(full.wants_retirement(id(later_voter)));
        assert!(!full.wants_report(id(outsider), first_report));
        assert!(!full.wants_retirement(id(outsider)));
    }
}

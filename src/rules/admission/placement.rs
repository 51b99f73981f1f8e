//! Describes where the application data is, and decides which of it a member's removal would put at risk.

use std::collections::BTreeSet;

/// The most groups that one message names.
const MAX_NAMES: usize = 3;
const UNLISTED: &str = "data that the agent cannot list";

/// Where a cluster's data is. `M` identifies a member.
///
/// The default value describes a server whose voters all hold all the data.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Placement<M = String> {
    /// The streams, queues and other units that have replicas of their own.
    pub groups: Vec<ReplicaGroup<M>>,
    /// The members that may hold data which is missing from `groups`.
    pub unlisted: BTreeSet<M>,
    /// Describes a replica that is missing or behind, or why that is unknown.
    pub pending: Option<String>,
    /// See [`Self::pinned`].
    pub is_pinned: bool,
    /// See [`Self::unfinished`].
    pub(crate) is_unfinished: bool,
    /// See [`Self::without_changes`].
    pub unsupported: Option<String>,
    /// See [`Self::with_unknown_version`].
    pub unknown_version: Option<String>,
    /// Describes how the server's version is known to lose data.
    pub known_losses: Option<String>,
    /// True if the servers still reported a member that is down as current, so their report predates its failure.
    pub(crate) lists_down_member_in_sync: bool,
}

/// The replicas of one stream, queue or data set, or the processes that make a failover possible.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ReplicaGroup<M = String> {
    /// The name for messages, such as `stream ORDERS in account APP`.
    pub name: String,
    /// How the group survives the loss of a member.
    pub redundancy: Redundancy,
    /// The members that are assigned a replica, whether or not they are running.
    pub holders: BTreeSet<M>,
    /// The holders that are running and known to have every acknowledged write. Empty if the group has no leader.
    pub current: BTreeSet<M>,
}

/// How a replica group survives the loss of a member.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Redundancy {
    /// The data is replicated, and accepts writes while this many holders are current.
    Replicated(usize),
    /// There is one copy, which the driver moves before it removes a running member.
    Movable,
    /// There is one copy, which cannot be moved.
    Fixed,
    /// The group has no data, but a failover needs this many current holders.
    Failover(usize),
}

/// The state of a member's copies.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Holder {
    Running,
    /// The server is down or cannot be checked, and its data may be intact.
    Away,
    /// The host reports that the data is lost, or the member has been removed.
    Gone,
}

impl<M> Default for Placement<M> {
    fn default() -> Self {
        Self {
            groups: Vec::new(),
            unlisted: BTreeSet::new(),
            pending: None,
            is_pinned: false,
            is_unfinished: false,
            unsupported: None,
            unknown_version: None,
            known_losses: None,
            lists_down_member_in_sync: false,
        }
    }
}

impl<M: Ord> Placement<M> {
    /// Creates a placement that lists all data.
    pub fn new(groups: Vec<ReplicaGroup<M>>, pending: Option<String>) -> Self {
        Self {
            groups,
            pending,
            ..Self::default()
        }
    }

    /// Creates a placement in which any of `members` may hold anything.
    pub fn unknown(members: BTreeSet<M>, reason: String) -> Self {
        Self {
            unlisted: members,
            pending: Some(reason),
            ..Self::default()
        }
    }

    /// Marks the placement of a server that finds its data by its member's ordinal, and reassigns all of it without regard
    /// to the copies when the number of members changes. Its members share one list of the groups.
    #[must_use]
    pub fn pinned(self) -> Self {
        Self {
            is_pinned: true,
            ..self
        }
    }

    /// Marks a placement whose server has not finished listing its groups, so that any of `members` may hold others.
    #[must_use]
    pub fn unfinished(self, members: BTreeSet<M>) -> Self {
        Self {
            unlisted: members,
            is_unfinished: true,
            ..self
        }
    }

    /// Forbids every membership change, with or without consent, because of the server's version.
    #[must_use]
    pub fn without_changes(self, reason: String) -> Self {
        Self {
            unsupported: Some(reason),
            ..self
        }
    }

    /// Makes every membership change need an operator's consent, because the server's version may hold data in ways that
    /// the agent cannot check.
    #[must_use]
    pub fn with_unknown_version(self, reason: String) -> Self {
        Self {
            unknown_version: Some(reason),
            ..self
        }
    }

    /// Stops counting `member` as current, for this reason. It still serves a group in which no other is.
    pub fn exclude_doubtful(&mut self, member: &M, reason: String) {
        self.pending = Some(reason);
        for group in &mut self.groups {
            if group.current.len() > 1 {
                group.current.remove(member);
            }
        }
    }

    /// Stops counting the members that are down as current.
    pub fn exclude_down_members(&mut self, is_up: impl Fn(&M) -> bool) {
        for group in &mut self.groups {
            if !group.current.iter().all(&is_up) {
                self.lists_down_member_in_sync = true;
                group.current.retain(&is_up);
            }
        }
    }

    /// Returns the number of groups that the server of a pinned placement knows, once it has listed them.
    pub fn known_groups(&self) -> Option<usize> {
        (self.is_pinned && !self.is_unfinished).then_some(self.groups.len())
    }

    /// Converts the members' identifiers, and drops the members for which `convert` returns `None`.
    pub fn map<N: Ord>(&self, convert: impl Fn(&M) -> Option<N>) -> Placement<N> {
        let convert_all = |members: &BTreeSet<M>| members.iter().filter_map(&convert).collect();
        let convert_group = |group: &ReplicaGroup<M>| ReplicaGroup {
            name: group.name.clone(),
            redundancy: group.redundancy,
            holders: convert_all(&group.holders),
            current: convert_all(&group.current),
        };

        Placement {
            groups: self.groups.iter().map(convert_group).collect(),
            unlisted: convert_all(&self.unlisted),
            pending: self.pending.clone(),
            is_pinned: self.is_pinned,
            is_unfinished: self.is_unfinished,
            unsupported: self.unsupported.clone(),
            unknown_version: self.unknown_version.clone(),
            known_losses: self.known_losses.clone(),
            lists_down_member_in_sync: self.lists_down_member_in_sync,
        }
    }

    /// Names all data. Returns `None` only if there is known to be none.
    pub(super) fn all_data(&self) -> Option<String> {
        let may_hold_more = !self.unlisted.is_empty() || self.unknown_version.is_some();
        name_data(self.groups.iter(), may_hold_more)
    }

    /// Names the data that the cluster may lose if `member` is removed.
    pub(super) fn at_risk(&self, member: &M, is_running: bool) -> Option<String> {
        let groups = self
            .groups
            .iter()
            .filter(|group| group.needs(member, is_running));
        name_data(groups, self.unlisted.contains(member))
    }

    /// Names the data for whose sake `member` must stay in the cluster, or returns `None` if there is none. `state`
    /// tells for any member whether its copies are in service, may come back or are lost.
    pub(super) fn blocking(&self, member: &M, state: impl Fn(&M) -> Holder) -> Option<String> {
        let member_state = state(member);
        let is_running = member_state == Holder::Running;
        match member_state {
            Holder::Running | Holder::Away => return self.at_risk(member, is_running),
            Holder::Gone => {}
        }

        // The member's own copies are lost, so keeping it does not save them. But its empty successor could help to
        // elect a replica that is behind. The member therefore stays while a group that is short of current replicas may
        // still recover from its other holders.
        let groups = self
            .groups
            .iter()
            .filter(|group| group.needs(member, is_running) && group.may_recover(&state));
        let may_recover_unlisted = self.unlisted.contains(member)
            && self
                .unlisted
                .iter()
                .any(|holder| state(holder) != Holder::Gone);
        name_data(groups, may_recover_unlisted)
    }
}

impl<M: Ord> ReplicaGroup<M> {
    /// Creates a group.
    pub fn new(
        name: String,
        redundancy: Redundancy,
        holders: BTreeSet<M>,
        current: BTreeSet<M>,
    ) -> Self {
        Self {
            name,
            redundancy,
            holders,
            current,
        }
    }

    /// Returns the number of current holders that the group needs, or `None` if it is not replicated.
    pub fn quorum(&self) -> Option<usize> {
        match self.redundancy {
            Redundancy::Replicated(quorum) | Redundancy::Failover(quorum) => Some(quorum),
            Redundancy::Movable | Redundancy::Fixed => None,
        }
    }

    /// Returns true if the group may lose data when `member` is removed. `is_running` is true if that member's server
    /// is up.
    fn needs(&self, member: &M, is_running: bool) -> bool {
        if !self.holders.contains(member) {
            return false;
        }

        let can_hand_over = is_running && self.current.contains(member);
        match self.redundancy {
            Redundancy::Replicated(quorum) => {
                // The data is at risk if no other holder is current, or if the current holders are fewer than the
                // quorum. A member that is running and current counts for the quorum until it has been removed.
                let current_others = self
                    .current
                    .iter()
                    .filter(|holder| *holder != member)
                    .count();
                let available = current_others + usize::from(can_hand_over);
                current_others == 0 || available < quorum
            }
            Redundancy::Movable => !can_hand_over,
            Redundancy::Fixed => true,
            Redundancy::Failover(_) => false,
        }
    }

    /// Returns true if a holder may yet return, or enough are running to elect a leader.
    fn may_recover(&self, state: impl Fn(&M) -> Holder) -> bool {
        let Some(quorum) = self.quorum() else {
            return false;
        };

        let count = |wanted| {
            self.holders
                .iter()
                .filter(|holder| state(holder) == wanted)
                .count()
        };
        count(Holder::Away) > 0 || count(Holder::Running) >= quorum
    }
}

/// Lists the first few names and counts the rest. Returns `None` if there are none.
pub fn summarize<'a>(mut names: impl Iterator<Item = &'a str>) -> Option<String> {
    let first = Vec::from_iter(names.by_ref().take(MAX_NAMES));
    if first.is_empty() {
        return None;
    }

    match names.count() {
        0 => Some(first.join(", ")),
        more => Some(format!("{} and {more} more", first.join(", "))),
    }
}

/// Summarizes the names of `groups`, followed by a mention of unlisted data if there is any.
fn name_data<'a, M: 'a>(
    groups: impl Iterator<Item = &'a ReplicaGroup<M>>,
    has_unlisted: bool,
) -> Option<String> {
    let mut names: Vec<_> = groups.map(|group| group.name.as_str()).collect();
    if has_unlisted {
        names.push(UNLISTED);
    }
    summarize(names.into_iter())
}

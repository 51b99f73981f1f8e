//! Decides which events about members the handlers get, and in which order.
//!
//! A handler may keep its list by name, by address or by id. Replaying the events gives it the live members either way,
//! although a container that restarts without state has its predecessor's name and address.

use std::{
    collections::{BTreeMap, BTreeSet},
    net::SocketAddr,
    sync::Arc,
};

use super::usable::View;
use crate::{
    membership::{Member, MemberStatus, Membership, ReservedTag},
    node::{NodeId, NodeName, TagKey},
};

/// The kinds of change, in the order in which they are reported.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum MemberChange {
    Left,
    Failed,
    Removed,
    /// The member is new, back or restarted, or a departed one had its name or its address.
    Joined,
    Updated,
}

/// Returns the changes between two member lists, in the order in which they must be reported. The local node `me` is
/// only ever updated.
pub fn between<'a>(
    before: &'a Membership,
    after: &'a Membership,
    me: NodeId,
) -> Vec<(MemberChange, &'a Member)> {
    // A change can affect only the members that share a name or an address with the one that has changed.
    let changed = MemberSet::of(differing(before, after).chain(differing(after, before)));
    let [old, new] = [before, after].map(|membership| {
        let members = membership.members.values();
        Vec::from_iter(members.filter(|member| changed.has_name_or_addr_of(member)))
    });
    let [was_live, live] = [&old, &new].map(|members| {
        MemberSet::of(
            members
                .iter()
                .copied()
                .filter(|member| member.status.is_active()),
        )
    });

    let mut changes = Vec::new();
    for known in old.into_iter().filter(|member| member.id != me) {
        let current = after.members.get(&known.id);
        if was_live.contains(known) {
            changes.extend(departure(known, current, &live));
        }

        // These only repeat a departure, which is no reason to disturb a successor.
        let repetition = match current {
            None => Some((MemberChange::Removed, known)),
            Some(member) if !was_live.contains(known) && has_new_departure(known, member) => {
                Some(departure_of(member))
            }
            Some(_) => None,
        };
        if !live.has_name_or_addr_of(known) {
            changes.extend(repetition);
        }
    }

    let departed = MemberSet::of(changes.iter().map(|(_, member)| *member));
    for member in new {
        let known = before.members.get(&member.id);
        let is_unchanged =
            known.is_some_and(|known| was_live.contains(known) && known.epoch == member.epoch);
        let needs_join = !is_unchanged || departed.has_name_or_addr_of(member);

        if member.id != me && live.contains(member) && needs_join {
            changes.push((MemberChange::Joined, member));
        }

        // A handler may add the member to its list on an update, which would undo the departure.
        let is_listed = member.id == me || live.contains(member);
        if is_listed && known.is_some_and(|known| is_updated(known, member)) {
            changes.push((MemberChange::Updated, member));
        }
    }

    changes.sort_by_key(|(change, _)| *change);
    changes
}

/// Returns the members of `one` that `other` lacks, or may have in another state.
fn differing<'a>(one: &'a Membership, other: &'a Membership) -> impl Iterator<Item = &'a Member> {
    let state = |member: &Member| {
        (
            member.addr,
            member.epoch,
            member.status,
            Arc::as_ptr(&member.metadata),
        )
    };
    let members = one.members.values();
    members.filter(move |member| other.members.get(&member.id).map(state) != Some(state(member)))
}

/// Holds back the failures that an agent sees while it is cut off, for as long as those members' services work.
/// `T` is what the caller needs to build the event later.
#[derive(Debug)]
pub struct HandlerGate<T> {
    withheld: BTreeMap<(MemberChange, NodeId), (Member, T)>,
}

impl<T> Default for HandlerGate<T> {
    fn default() -> Self {
        Self {
            withheld: BTreeMap::new(),
        }
    }
}

impl<T> HandlerGate<T> {
    /// Returns true if the handlers get this change now.
    pub fn admit(
        &mut self,
        change: MemberChange,
        member: &Member,
        details: T,
        view: &View,
    ) -> bool {
        match change {
            MemberChange::Failed | MemberChange::Removed => {
                // An active member is reported as failed only if it has a successor, which is certain.
                if !member.status.is_active() && is_in_doubt(member.id, view) {
                    self.withheld
                        .insert((change, member.id), (member.clone(), details));
                    return false;
                }
            }
            MemberChange::Left => self.withheld.retain(|(_, id), _| *id != member.id),
            MemberChange::Joined => self
                .withheld
                .retain(|(_, id), (failed, _)| *id != member.id && failed.name != member.name),
            MemberChange::Updated => {}
        }
        true
    }

    /// Returns the withheld changes that have turned out to be true. Call it before admitting newer ones.
    pub fn release(
        &mut self,
        membership: &Membership,
        view: &View,
    ) -> Vec<(MemberChange, Member, T)> {
        // A member that is back stays here until its join is reported, because it may fail again before that.
        let is_confirmed = |id: &NodeId| {
            let is_failed = membership
                .members
                .get(id)
                .is_none_or(|member| member.status == MemberStatus::Failed);
            is_failed && !is_in_doubt(*id, view)
        };

        let mut released = Vec::new();
        for ((change, id), (member, details)) in std::mem::take(&mut self.withheld) {
            if is_confirmed(&id) {
                released.push((change, member, details));
            } else {
                self.withheld.insert((change, id), (member, details));
            }
        }
        released
    }
}

fn is_in_doubt(id: NodeId, view: &View) -> bool {
    !view.is_complete() && view.member(id).is_some()
}

/// A set of members. Of several with the same name and address, it has only the one that started last.
#[derive(Default)]
struct MemberSet<'a> {
    latest: BTreeMap<(SocketAddr, &'a NodeName), &'a Member>,
    names: BTreeSet<&'a NodeName>,
    addrs: BTreeSet<SocketAddr>,
}

impl<'a> MemberSet<'a> {
    fn of(members: impl Iterator<Item = &'a Member>) -> Self {
        let mut set = Self::default();
        for member in members {
            let latest = set
                .latest
                .entry((member.addr, &member.name))
                .or_insert(member);
            if member.epoch > latest.epoch {
                *latest = member;
            }
            set.names.insert(&member.name);
            set.addrs.insert(member.addr);
        }
        set
    }

    fn contains(&self, member: &Member) -> bool {
        self.latest
            .get(&(member.addr, &member.name))
            .is_some_and(|latest| latest.id == member.id)
    }

    fn has_name_or_addr_of(&self, member: &Member) -> bool {
        self.names.contains(&member.name) || self.addrs.contains(&member.addr)
    }
}

/// Returns the departure of a member that was live as `known`, unless it is still live under that name and address.
fn departure<'a>(
    known: &'a Member,
    current: Option<&'a Member>,
    live: &MemberSet<'_>,
) -> Option<(MemberChange, &'a Member)> {
    let Some(member) = current else {
        return Some((MemberChange::Failed, known));
    };
    if !live.contains(member) {
        return Some(departure_of(member));
    }

    let has_moved = member.epoch != known.epoch && !live.contains(known);
    has_moved.then_some((MemberChange::Left, known))
}

fn departure_of(member: &Member) -> (MemberChange, &Member) {
    if member.status == MemberStatus::Left {
        (MemberChange::Left, member)
    } else {
        (MemberChange::Failed, member)
    }
}

fn has_new_departure(before: &Member, after: &Member) -> bool {
    !after.status.is_active() && after.status != before.status
}

/// Returns true if a member has changed what it offers to clients. A restart is reported as a join instead.
fn is_updated(before: &Member, after: &Member) -> bool {
    fn visible_tags(member: &Member) -> impl Iterator<Item = (&TagKey, &String)> {
        let is_visible = |key: &TagKey| {
            !ReservedTag::is_internal(key) || key.as_str() == ReservedTag::Checks.name()
        };
        member.tags.iter().filter(move |(key, _)| is_visible(key))
    }

    if before.epoch != after.epoch || Arc::ptr_eq(&before.metadata, &after.metadata) {
        return false;
    }
    before.endpoints != after.endpoints || !visible_tags(before).eq(visible_tags(after))
}

#[cfg(test)]
mod tests {
    use super::{
        MemberChange::{Failed, Joined, Left, Removed, Updated},
        *,
    };
    use crate::view::{
        Completeness::{self, Complete, CutOff},
        UsableMember, UsableServer,
        tests::{start_time, web_server},
    };

    #[test]
    fn predecessor_with_the_same_name_and_address_departs_first_and_only_once() {
        let old = web_server(2, start_time());
        let new = Member {
            addr: old.addr,
            metadata: old.metadata.clone(),
            ..web_server(3, old.since)
        };

        assert_eq!(
            changes(&[&old], &[&old, &new]),
            [(Failed, old.id), (Joined, new.id)]
        );
        assert_eq!(changes(&[&old, &new], &[&failed(&old), &new]), []);
        assert_eq!(changes(&[&failed(&old), &new], &[&new]), []);
    }

    #[test]
    fn namesake_at_another_address_joins_again_after_the_departure() {
        let old = web_server(2, start_time());
        let new = Member {
            metadata: old.metadata.clone(),
            ..web_server(3, old.since)
        };

        assert_eq!(
            changes(&[&old, &new], &[&failed(&old), &new]),
            [(Failed, old.id), (Joined, new.id)]
        );
    }

    #[test]
    fn member_that_restarts_at_another_address_leaves_the_old_one() {
        let before = web_server(2, start_time());
        let after = Member {
            id: before.id,
            ..web_server(3, before.since)
        };

        assert_eq!(
            changes(&[&before], &[&after]),
            [(Left, before.id), (Joined, before.id)]
        );
    }

    #[test]
    fn each_change_of_status_is_reported_once() {
        let alive = web_server(2, start_time());
        let failed = failed(&alive);
        let left = Member {
            status: MemberStatus::Left,
            ..alive.clone()
        };
        let suspect = Member {
            status: MemberStatus::Suspect,
            ..alive.clone()
        };
        let mut restarted = alive.clone();
        restarted.epoch.0 += 1;

        for (before, after, expected) in [
            (None, Some(&alive), vec![Joined]),
            (None, Some(&failed), vec![]),
            (Some(&alive), Some(&suspect), vec![]),
            (Some(&alive), Some(&restarted), vec![Joined]),
            (Some(&alive), Some(&failed), vec![Failed]),
            (Some(&alive), Some(&left), vec![Left]),
            (Some(&alive), None, vec![Failed, Removed]),
            (Some(&failed), Some(&alive), vec![Joined]),
            (Some(&failed), Some(&left), vec![Left]),
            (Some(&failed), None, vec![Removed]),
        ] {
            let reported = changes(before.as_slice(), after.as_slice());

            let expected = Vec::from_iter(expected.into_iter().map(|change| (change, alive.id)));
            assert_eq!(reported, expected, "{before:?} to {after:?}");
        }
    }

    #[test]
    fn only_changes_that_clients_can_see_are_updates() {
        let before = web_server(2, start_time());
        let with_tag = |key: &str| {
            let mut after = before.clone();
            let tags = &mut Arc::make_mut(&mut after.metadata).tags;
            tags.insert(key.parse().unwrap(), "new".to_owned());
            after
        };
        let mut without_endpoints = before.clone();
        Arc::make_mut(&mut without_endpoints.metadata)
            .endpoints
            .clear();
        let mut restarted = with_tag("tier");
        restarted.epoch.0 += 1;

        for (case, after, expected) in [
            ("endpoint", without_endpoints, Some(Updated)),
            ("tag", with_tag("tier"), Some(Updated)),
            ("check", with_tag(ReservedTag::Checks.name()), Some(Updated)),
            ("internal tag", with_tag(ReservedTag::Seeds.name()), None),
            ("restart", restarted, Some(Joined)),
        ] {
            let expected = expected.map(|change| (change, before.id));

            assert_eq!(
                changes(&[&before], &[&after]),
                expected.as_slice(),
                "{case}"
            );
        }
    }

    #[test]
    fn member_that_is_not_live_is_never_updated() {
        let alive = web_server(2, start_time());
        let left = Member {
            status: MemberStatus::Left,
            ..alive.clone()
        };
        let failed = failed(&alive);

        for (case, before, after, expected) in [
            ("as it leaves", &alive, &left, Some(Left)),
            ("after it has left", &left, &left, None),
            ("as it fails", &alive, &failed, Some(Failed)),
            ("after it has failed", &failed, &failed, None),
        ] {
            let mut after = after.clone();
            Arc::make_mut(&mut after.metadata).endpoints.clear();
            let expected = expected.map(|change| (change, alive.id));

            assert_eq!(changes(&[before], &[&after]), expected.as_slice(), "{case}");
        }
    }

    #[test]
    fn failure_is_withheld_only_while_an_incomplete_view_lists_the_member() {
        let alive = web_server(2, start_time());
        let failed = failed(&alive);

        for (case, member, view, is_admitted) in [
            ("in doubt", &failed, view(CutOff, &[&failed]), false),
            ("service is down", &failed, view(CutOff, &[]), true),
            ("complete view", &failed, view(Complete, &[&failed]), true),
            ("has a successor", &alive, view(CutOff, &[&alive]), true),
        ] {
            let mut gate = HandlerGate::default();

            assert_eq!(gate.admit(Failed, member, (), &view), is_admitted, "{case}");
        }
    }

    #[test]
    fn withheld_failure_is_released_once_when_it_is_confirmed() {
        let alive = web_server(2, start_time());
        let failed = failed(&alive);
        let in_doubt = view(CutOff, &[&failed]);
        let complete = view(Complete, &[]);
        let mut gate = HandlerGate::default();
        gate.admit(Failed, &failed, (), &in_doubt);

        assert_eq!(gate.release(&membership(&[&failed]), &in_doubt), []);
        assert_eq!(gate.release(&membership(&[&alive]), &complete), []);

        assert_eq!(
            gate.release(&membership(&[&failed]), &complete),
            [(Failed, failed.clone(), ())]
        );
        assert_eq!(gate.release(&membership(&[&failed]), &complete), []);
    }

    #[test]
    fn withheld_failure_is_dropped_if_the_member_leaves_or_its_name_returns() {
        let alive = web_server(2, start_time());
        let other = web_server(3, alive.since);
        let namesake = Member {
            metadata: alive.metadata.clone(),
            ..other.clone()
        };
        let renamed = Member {
            id: alive.id,
            ..other.clone()
        };
        let in_doubt = view(CutOff, &[&alive]);

        for (case, change, member, remaining) in [
            ("it leaves", Left, &alive, 0),
            ("it joins under another name", Joined, &renamed, 0),
            ("a namesake joins", Joined, &namesake, 0),
            ("another leaves", Left, &other, 1),
            ("another joins", Joined, &other, 1),
        ] {
            let mut gate = HandlerGate::default();
            gate.admit(Failed, &failed(&alive), (), &in_doubt);

            assert!(gate.admit(change, member, (), &in_doubt), "{case}");

            let released = gate.release(&membership(&[]), &view(Complete, &[]));
            assert_eq!(released.len(), remaining, "{case}");
        }
    }

    fn view(completeness: Completeness, members: &[&Member]) -> View {
        let usable = members.iter().map(|member| UsableMember {
            role: member.role,
            is_draining: false,
            has_lost_agent: false,
            server: UsableServer::of(member, None).into(),
        });
        View::new(completeness, usable.collect())
    }

    fn membership(members: &[&Member]) -> Membership {
        Membership {
            index: 0,
            members: members
                .iter()
                .map(|member| (member.id, Member::clone(member)))
                .collect(),
        }
    }

    fn failed(member: &Member) -> Member {
        Member {
            status: MemberStatus::Failed,
            ..member.clone()
        }
    }

    fn changes(before: &[&Member], after: &[&Member]) -> Vec<(MemberChange, NodeId)> {
        let [before, after] = [before, after].map(membership);
        let me = web_server(1, start_time()).id;

        between(&before, &after, me)
            .into_iter()
            .map(|(change, member)| (change, member.id))
            .collect()
    }
}

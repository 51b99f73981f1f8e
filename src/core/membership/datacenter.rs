//! Reads the datacenter that each member announces, and recognises the outage of a whole datacenter.

use std::{collections::BTreeMap, time::Duration};

use super::{Member, MemberStatus, Membership, ReservedTag};
use crate::node::{Role, Tags};

/// The reserved tag in which an agent announces its datacenter.
pub const TAG: &str = ReservedTag::Datacenter.name();

/// Maximum time between the failures of two members that count as one outage. A member that failed long ago is no
/// evidence that its datacenter is down now.
const OUTAGE_WINDOW: Duration = Duration::from_secs(60);

/// Returns the datacenter that these tags announce.
pub fn of(tags: &Tags) -> Option<&str> {
    ReservedTag::Datacenter.of(tags)
}

/// Returns true if the servers run in more than one datacenter. Voters are then spread over datacenters instead of zones.
pub fn spans_several(membership: &Membership) -> bool {
    let mut names = membership
        .members
        .values()
        .filter(|member| member.role == Role::Server && member.status != MemberStatus::Left)
        .filter_map(|server| of(&server.tags));

    let Some(first) = names.next() else {
        return false;
    };
    names.any(|name| name != first)
}

/// Returns the unreachable datacenters, each with the members that were lost in its outage.
///
/// A datacenter is unreachable if none of its members is alive, at least one has failed rather than being only suspect,
/// and at least two stopped responding at about the same time. Members that have left are ignored. The failure of a
/// datacenter's only member is an ordinary host failure.
pub fn unreachable(membership: &Membership) -> BTreeMap<&str, Vec<&Member>> {
    let mut datacenters: BTreeMap<&str, Vec<&Member>> = BTreeMap::new();
    for member in membership.members.values() {
        if member.status != MemberStatus::Left
            && let Some(name) = of(&member.tags)
        {
            datacenters.entry(name).or_default().push(member);
        }
    }

    let mut outages = BTreeMap::new();
    for (name, members) in datacenters {
        if let Some(lost) = lost_in_outage(members) {
            outages.insert(name, lost);
        }
    }
    outages
}

/// Returns those of a datacenter's `members` that were lost together, or `None` if it has no outage.
///
/// There is an outage if no member is alive, at least one has failed rather than being only suspect, and at least two
/// changed their status within `OUTAGE_WINDOW` of the latest change.
fn lost_in_outage(mut members: Vec<&Member>) -> Option<Vec<&Member>> {
    let has_failed_member = members
        .iter()
        .any(|member| member.status == MemberStatus::Failed);
    let has_alive_member = members
        .iter()
        .any(|member| member.status == MemberStatus::Alive);
    if !has_failed_member || has_alive_member {
        return None;
    }

    let latest_change = members.iter().map(|member| member.since).max()?;
    members.retain(|member| member.since + OUTAGE_WINDOW >= latest_change);
    (members.len() >= 2).then_some(members)
}

#[cfg(test)]
mod tests {
    use std::time::Instant;

    use super::*;
    use crate::{
        membership::{
            MemberStatus::{Alive, Failed, Left, Suspect},
            Metadata,
        },
        node::Epoch,
        signing::fixture::key,
    };

    /// Builds a view of servers, each with its datacenter, its status and the second at which that status began.
    fn membership(members: &[(&str, MemberStatus, u64)]) -> Membership {
        #[expect(
            clippy::disallowed_methods,
            reason = "tests need an arbitrary start time"
        )]
        let start = Instant::now();
        let members = (1..).zip(members).map(|(number, (name, status, second))| {
            let id = key(number).id();
            let tags = (!name.is_empty()).then(|| (TAG.parse().unwrap(), (*name).to_owned()));
            let tags = tags.into_iter().collect();
            let member = Member {
                id,
                addr: ([10, 0, 0, number], 7946).into(),
                status: *status,
                metadata: Metadata {
                    role: Role::Server,
                    tags,
                    ..Metadata::placeholder(id)
                }
                .into(),
                epoch: Epoch(1),
                since: start + Duration::from_secs(*second),
                last_heard: None,
                degraded: false,
                rtt: None,
                reach: None,
                coordinate: None,
            };
            (id, member)
        });
        Membership {
            index: 1,
            members: members.collect(),
        }
    }

    /// Failures belong to one outage if they are at most 60 seconds apart.
    #[test]
    fn outage_needs_two_recent_failures_and_no_live_member() {
        // Counts the members lost in an outage of "b". Each is (datacenter, status, second at which that began).
        let lost = |members: &[_]| unreachable(&membership(members)).get("b").map(Vec::len);

        assert_eq!(
            lost(&[("a", Alive, 0), ("b", Failed, 100), ("b", Failed, 102)]),
            Some(2)
        );
        assert_eq!(
            lost(&[("b", Failed, 0), ("b", Failed, 100), ("b", Suspect, 102)]),
            Some(2),
            "the suspect counts, and the old failure does not"
        );

        assert_eq!(
            lost(&[("b", Failed, 100), ("b", Failed, 100), ("b", Alive, 0)]),
            None,
            "a member is still alive"
        );
        assert_eq!(
            lost(&[("b", Suspect, 100), ("b", Suspect, 100)]),
            None,
            "no failure is confirmed"
        );
        assert_eq!(
            lost(&[("b", Failed, 100), ("b", Left, 100)]),
            None,
            "a single host failed"
        );
        assert_eq!(
            lost(&[("b", Failed, 0), ("b", Failed, 100)]),
            None,
            "the failures are unrelated"
        );
    }

    #[test]
    fn servers_without_a_datacenter_or_that_left_do_not_add_one() {
        const NO_DATACENTER: &str = "";
        let b_has_left = membership(&[("a", Alive, 0), (NO_DATACENTER, Alive, 0), ("b", Left, 0)]);
        assert!(!spans_several(&b_has_left));

        let b_has_failed = membership(&[("a", Alive, 0), ("b", Failed, 0)]);
        assert!(spans_several(&b_has_failed), "a failed server still counts");
    }
}

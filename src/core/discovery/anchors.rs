//! Finds the members that share no seed with this agent.
//!
//! Without a key or an inventory, two deployments merge if an address passes from one to the other before a resolver
//! forgets it. The first hosts of each list therefore announce some of their seeds, their *anchors*.

use std::{collections::BTreeSet, net::SocketAddr};

use super::Discovery;
use crate::{
    membership::{Member, Membership, ReservedTag, datacenter},
    node::NodeId,
};

/// Number of hosts in one list that announce anchors. Every member has to verify each change of them.
const ANNOUNCING_HOSTS: usize = 3;

impl Discovery {
    /// Returns the value of [`ReservedTag::Anchors`] for the agent at `own`: the lowest and highest of its other seeds.
    pub(crate) fn anchors(&self, own: SocketAddr) -> Option<String> {
        let mut first = self.seeds.keys().take(ANNOUNCING_HOSTS);
        if self.has_inventory() || !first.any(|seed| *seed == own) {
            return None;
        }

        let mut others = self.seeds.keys().filter(|seed| **seed != own);
        let lowest = others.next()?;
        Some(match others.next_back() {
            Some(highest) => format!("{lowest},{highest}"),
            None => lowest.to_string(),
        })
    }

    /// Returns the live members of this datacenter whose anchors do not lead to the seeds of `me`, even through others.
    pub(crate) fn unrelated_members(&self, me: NodeId, membership: &Membership) -> Vec<NodeId> {
        let Some(me) = membership.members.get(&me) else {
            return Vec::new();
        };
        // An agent that is not among its own seeds may simply name one member of a larger group.
        if !self.seeds.contains_key(&me.addr) {
            return Vec::new();
        }

        let mut unrelated = Vec::from_iter(membership.active().filter(|member| {
            ReservedTag::Anchors.of(&member.tags).is_some()
                && datacenter::of(&member.tags) == datacenter::of(&me.tags)
        }));
        let mut linked = BTreeSet::new();
        let is_linked = |member: &Member, linked: &BTreeSet<SocketAddr>| {
            addresses(member).any(|addr| self.seeds.contains_key(&addr) || linked.contains(&addr))
        };
        while let Some(position) = unrelated.iter().position(|it| is_linked(it, &linked)) {
            linked.extend(addresses(unrelated.swap_remove(position)));
        }
        unrelated.iter().map(|member| member.id).collect()
    }
}

/// Returns the address of `member`, and its anchors.
fn addresses(member: &Member) -> impl Iterator<Item = SocketAddr> {
    let anchors = ReservedTag::Anchors.of(&member.tags).unwrap_or_default();
    let anchors = anchors.split(',').filter_map(|addr| addr.parse().ok());
    anchors.chain([member.addr])
}

#[cfg(test)]
mod tests {
    use std::{sync::Arc, time::Instant};

    use super::*;
    use crate::{
        membership::{MemberStatus, Metadata},
        node::Epoch,
        signing::fixture::key,
    };

    /// Each case has the seeds of the hosts 1, 2, … in turn, and those that the first host reports.
    #[test]
    fn only_members_without_a_chain_of_common_seeds_are_unrelated() {
        let cases: [(&[&[u8]], &[u8]); 5] = [
            (&[&[1, 2], &[1, 2], &[3, 4], &[3, 4]], &[3, 4]),
            (&[&[1, 2], &[1, 2], &[1, 2, 3, 4], &[1]], &[]),
            (&[&[1, 2], &[2, 3], &[3, 4], &[4, 5], &[4, 5]], &[]),
            (&[&[1, 2], &[1, 2], &[9], &[4]], &[]),
            (&[&[9], &[2, 3], &[2, 3]], &[]),
        ];

        for (seeds, expected) in cases {
            let members = (1..).zip(seeds).map(|(host, seeds)| member(host, seeds));
            let membership = Membership {
                index: 1,
                members: members.map(|member| (member.id, member)).collect(),
            };

            let found = discovery(seeds[0]).unrelated_members(key(1).id(), &membership);

            let expected = BTreeSet::from_iter(expected.iter().map(|host| key(*host).id()));
            assert_eq!(BTreeSet::from_iter(found), expected, "{seeds:?}");
        }
    }

    fn member(host: u8, seeds: &[u8]) -> Member {
        let id = key(host).id();
        let mut metadata = Metadata::placeholder(id);
        let anchors = discovery(seeds).anchors(addr(host));
        ReservedTag::Anchors.write(&mut metadata.tags, anchors.as_deref());
        Member {
            id,
            addr: addr(host),
            status: MemberStatus::Alive,
            metadata: metadata.into(),
            epoch: Epoch(1),
            since: now(),
            last_heard: None,
            degraded: false,
            rtt: None,
            reach: None,
            coordinate: None,
        }
    }

    fn discovery(seeds: &[u8]) -> Discovery {
        let mut discovery = Discovery::default();
        let labelled = seeds.iter().map(|host| (addr(*host), Arc::from("static")));
        discovery.set_seeds(labelled, now());
        discovery
    }

    fn addr(host: u8) -> SocketAddr {
        ([10, 0, 0, host], 7946).into()
    }

    #[expect(
        clippy::disallowed_methods,
        reason = "tests need an arbitrary start time"
    )]
    fn now() -> Instant {
        Instant::now()
    }
}

//! Chooses the members that are asked to probe an unresponsive member.

use rand::{rngs::StdRng, seq::IteratorRandom as _};

use crate::gossip::{identity::peer::Peer, read_only_context::GossipContext};

#[derive(Clone, Copy, PartialEq, Eq)]
enum Group {
    Local,
    Elsewhere,
    NearTarget,
}

/// Returns up to `count` random members other than `target`. During a sweep (fast probing in a mass failure), the
/// survivors that it has heard from come first; for a remote target, only within each group.
///
/// For a local target, local members come first, because they answer soonest. For a remote target, they are taken in
/// turn from three groups. Members of this datacenter can answer even if every link is down, those of a third
/// datacenter can route around one broken link, and the target's neighbours know best whether it is running.
pub(super) fn choose_members(
    target: &Peer,
    count: usize,
    context: &GossipContext<'_>,
    rng: &mut StdRng,
) -> Vec<Peer> {
    let own_datacenter = context.members.own_datacenter();
    // A node without a datacenter treats every member as local.
    if !own_datacenter.is_named() {
        return sample(|peer| peer.id != target.id, count, context, rng);
    }

    let target_datacenter = context.members.remote_datacenter(&target.id);
    let group_of = |peer: &Peer| match context.members.remote_datacenter(&peer.id) {
        None => Group::Local,
        datacenter if datacenter == target_datacenter => Group::NearTarget,
        Some(_) => Group::Elsewhere,
    };
    let groups = [Group::Local, Group::Elsewhere, Group::NearTarget].map(|group| {
        let is_in_group = |peer: &Peer| peer.id != target.id && group_of(peer) == group;
        sample(is_in_group, count, context, rng)
    });

    let is_target_local = target_datacenter.is_none();
    let mut chosen = if is_target_local {
        // The sort is stable, and puts the survivors first.
        let mut chosen = groups.concat();
        chosen.sort_by_key(|peer| !context.is_survivor(&peer.id));
        chosen
    } else {
        interleave(&groups, count)
    };
    chosen.truncate(count);
    chosen
}

/// Returns the first member of each group, then the second of each, and so on for `turns` turns.
fn interleave(groups: &[Vec<Peer>], turns: usize) -> Vec<Peer> {
    let mut members = Vec::new();
    for turn in 0..turns {
        for group in groups {
            if let Some(peer) = group.get(turn) {
                members.push(*peer);
            }
        }
    }
    members
}

/// Returns up to `count` other members at random that are `eligible`. During a sweep, the known survivors are preferred.
fn sample(
    eligible: impl Fn(&Peer) -> bool,
    count: usize,
    context: &GossipContext<'_>,
    rng: &mut StdRng,
) -> Vec<Peer> {
    let me = context.me().id;
    let mut chosen = context.survivors().filter(&eligible).sample(rng, count);

    let is_candidate = |peer: &Peer| peer.id != me && eligible(peer) && !chosen.contains(peer);
    let others = context
        .members
        .sample_active(count - chosen.len(), is_candidate, rng);
    chosen.extend(others);
    chosen
}

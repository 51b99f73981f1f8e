//! Chooses the members that are asked to probe an unresponsive member.

use rand::{rngs::StdRng, seq::IteratorRandom as _};

use crate::gossip::{identity::peer::Peer, read_only_context::GossipContext};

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
        let others = context.swim.members().filter(|peer| *peer != target);
        return sample(others.copied(), count, context, rng);
    }

    let me = context.me().id;
    let target_datacenter = context.members.remote_datacenter(&target.id);
    let mut local = Vec::new();
    let mut elsewhere = Vec::new();
    let mut near_target = Vec::new();
    for (peer, datacenter) in context.members.active_with_datacenters() {
        if peer.id == me || peer.id == target.id {
            continue;
        }
        if !datacenter.is_remote_from(own_datacenter) {
            local.push(peer);
        } else if Some(datacenter) == target_datacenter {
            near_target.push(peer);
        } else {
            elsewhere.push(peer);
        }
    }
    let groups =
        [local, elsewhere, near_target].map(|group| sample(group.into_iter(), count, context, rng));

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

/// Returns up to `count` of `members` at random. During a sweep, the known survivors are preferred.
fn sample(
    members: impl Iterator<Item = Peer>,
    count: usize,
    context: &GossipContext<'_>,
    rng: &mut StdRng,
) -> Vec<Peer> {
    if context.sweep_began.is_none() {
        return members.sample(rng, count);
    }

    let (survivors, others): (Vec<_>, Vec<_>) =
        members.partition(|peer| context.is_survivor(&peer.id));
    let mut chosen = survivors.into_iter().sample(rng, count);
    if chosen.len() < count {
        chosen.extend(others.into_iter().sample(rng, count - chosen.len()));
    }
    chosen
}

//! Chooses the members that are asked to probe an unresponsive member.

use rand::{rngs::StdRng, seq::IteratorRandom as _};

use crate::gossip::{identity::peer::Peer, read_only_context::GossipContext};

/// Returns up to `count` random members other than `target`. During a sweep, the known survivors come first.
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
    let (me, own) = (context.me().id, context.members.own_datacenter());
    if !own.is_named() {
        return sample(
            context
                .swim
                .members()
                .filter(|peer| *peer != target)
                .copied(),
            count,
            context,
            rng,
        );
    }
    let theirs = context.members.remote_datacenter(&target.id);
    let mut groups = [Vec::new(), Vec::new(), Vec::new()];
    for (peer, datacenter) in context.members.active_with_datacenters() {
        let group = if datacenter.is_remote_from(own) {
            1 + usize::from(Some(datacenter) == theirs)
        } else {
            0
        };
        groups[group].extend((peer.id != me && peer.id != target.id).then_some(peer));
    }
    let groups = groups.map(|group| sample(group.into_iter(), count, context, rng));
    if theirs.is_none() {
        let mut chosen = groups.concat();
        chosen.sort_by_key(|peer| !context.is_survivor(&peer.id));
        chosen.truncate(count);
        return chosen;
    }
    let in_turn =
        (0..count).flat_map(|turn| groups.iter().filter_map(move |group| group.get(turn)));
    in_turn.take(count).copied().collect()
}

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

//! Chooses the members that are asked to probe an unresponsive member.

use rand::{rngs::StdRng, seq::IteratorRandom as _};

use crate::gossip::{identity::peer::Peer, read_only_context::GossipContext};

/// Returns up to `count` random members other than `target`.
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
        return context.swim.members().filter(|peer| *peer != target).copied().sample(rng, count);
    }
    let theirs = context.members.remote_datacenter(&target.id);
    let mut groups = [Vec::new(), Vec::new(), Vec::new()];
    for (peer, datacenter) in context.members.active_with_datacenters() {
        let group =
            if datacenter.is_remote_from(own) { 1 + usize::from(Some(datacenter) == theirs) } else { 0 };
        groups[group].extend((peer.id != me && peer.id != target.id).then_some(peer));
    }
    let groups = groups.map(|group| group.into_iter().sample(rng, count));
    if theirs.is_none() {
        return groups.into_iter().flatten().take(count).collect();
    }
    let in_turn = (0..count).flat_map(|turn| groups.iter().filter_map(move |group| group.get(turn)));
    in_turn.take(count).copied().collect()
}

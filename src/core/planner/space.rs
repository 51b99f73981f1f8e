//! Decides which members are spared because they defragment, and when the alarm of a full database is cleared.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::{Duration, Instant},
};

use super::{
    inputs::{Inputs, Safeguard, WriteCheck},
    observation::Observer,
    progress::Progress,
};
use crate::{
    membership::{Member, ReservedTag},
    node::NodeId,
    problem_code::Code,
    shared_state::verdict::MemberState,
};

/// Time for a member to show progress after a defragmentation, by when its repair may be overdue. It also covers a
/// restart of its agent.
const CATCH_UP_TIME: Duration = Duration::from_secs(30);

/// The agents whose servers are defragmenting or have yet to catch up, and when they last announced that.
#[derive(Debug, Default)]
pub(super) struct Defragmenting(BTreeMap<NodeId, Instant>);

impl Defragmenting {
    pub(super) fn observe(&mut self, inputs: &Inputs<'_>, progress: &Progress) {
        let spared = inputs.server.members.iter().filter_map(|(id, member)| {
            let node = member.node?;
            if inputs
                .agents
                .members
                .get(&node)
                .is_some_and(is_defragmenting)
            {
                return Some((node, inputs.now));
            }
            let at = *self.0.get(&node)?;
            (progress.state(id) != MemberState::Current && inputs.now < at + CATCH_UP_TIME)
                .then_some((node, at))
        });
        self.0 = spared.collect();
    }

    pub(super) fn agents(&self) -> BTreeSet<NodeId> {
        self.0.keys().copied().collect()
    }
}

/// Returns true if a live agent says that its server is defragmenting. Unlike a survey, gossip misses no round.
pub fn is_defragmenting(agent: &Member) -> bool {
    let code = ReservedTag::Condition
        .of(&agent.tags)
        .and_then(|it| it.split(' ').next());
    agent.status.is_active() && code.map(Code::named) == Some(Code::Defragmenting)
}

/// Any member that is full raises the alarm again at the next write, even a learner.
pub(super) fn may_clear_alarm(observer: Observer<'_>, disabled: Option<Safeguard>) -> bool {
    let members = observer.inputs.server.members.values();
    matches!(observer.evidence.writes, WriteCheck::Refused { .. })
        && members
            .filter(|it| it.is_voter || disabled != Some(Safeguard::SpareRoom))
            .all(|it| it.node.and_then(|node| observer.host(node)?.has_room) == Some(true))
}

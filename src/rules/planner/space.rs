//! Decides which members are spared because they defragment, and when the alarm of a full database is cleared.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::{Duration, Instant},
};

use chronik_core::{
    bootstrap::ServerId,
    membership::{Member, ReservedTag},
    node::NodeId,
    problem_code::Code,
    shared_state::verdict::MemberState,
};

use super::{
    inputs::{Inputs, Safeguard, WriteCheck},
    observation::Observer,
    progress::Progress,
};

/// Time for a member to show progress after a defragmentation, by when its repair may be overdue. It also covers a
/// restart of its agent.
const CATCH_UP_TIME: Duration = Duration::from_secs(30);

/// The agents whose servers are defragmenting or have yet to catch up, and when they last announced that.
#[derive(Debug, Default)]
pub(super) struct Defragmenting(BTreeMap<NodeId, Instant>);

impl Defragmenting {
    /// Adds the agents that announce a defragmentation, and keeps earlier ones for a while if they have yet to catch
    /// up. Automatic repair spares their members, which are expected back although they may look failed.
    pub(super) fn observe(&mut self, inputs: &Inputs<'_>, progress: &Progress) {
        let mut spared = BTreeMap::new();
        for (id, member) in &inputs.server.members {
            let Some(node) = member.node else {
                continue;
            };

            if inputs.agent_of(member).is_some_and(is_defragmenting) {
                spared.insert(node, inputs.now);
            } else if let Some(&announced_at) = self.0.get(&node)
                && progress.state(id) != MemberState::Current
                && inputs.now < announced_at + CATCH_UP_TIME
            {
                spared.insert(node, announced_at);
            }
        }
        self.0 = spared;
    }

    pub(super) fn agents(&self) -> BTreeSet<NodeId> {
        self.0.keys().copied().collect()
    }
}

/// Returns true if a live agent says that its server is defragmenting. Unlike a survey, gossip misses no round.
pub fn is_defragmenting(agent: &Member) -> bool {
    let code = ReservedTag::Condition
        .of(&agent.tags)
        .and_then(|condition| condition.split(' ').next());
    agent.status.is_active() && code.map(Code::named) == Some(Code::Defragmenting)
}

/// Returns true if a member is down for another reason than a defragmentation.
pub(super) fn is_down(id: &ServerId, observer: Observer<'_>) -> bool {
    let inputs = observer.inputs;
    let agent = inputs
        .server
        .members
        .get(id)
        .and_then(|member| inputs.agent_of(member));

    observer.progress.state(id) == MemberState::Down && !agent.is_some_and(is_defragmenting)
}

/// Returns true if writes are refused although every running member reports that it has room.
///
/// Any member that is full raises the alarm again at the next write, even a learner. One that is down does so
/// when it returns, and is then defragmented.
pub(super) fn may_clear_alarm(observer: Observer<'_>, disabled: Option<Safeguard>) -> bool {
    if !matches!(observer.evidence.writes, WriteCheck::Refused { .. }) {
        return false;
    }

    let counts_learners = disabled != Some(Safeguard::SpareRoom);
    let members = observer.inputs.server.members.iter();
    members
        .filter(|(id, member)| (member.is_voter || counts_learners) && !is_down(id, observer))
        .all(|(_, member)| {
            let host = member.node.and_then(|node| observer.host(node));
            host.is_some_and(|host| host.has_room == Some(true))
        })
}

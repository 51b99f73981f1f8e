//! Compares the members' views of the Raft configuration.
//!
//! Chronik's API exposes no term and no log index, so a missed change can only be inferred from the voter lists.

use std::collections::{BTreeMap, BTreeSet};

use serde::Deserialize;

/// Follows every advice to restart a server.
pub(super) const IN_A_TURN: &str =
    ", in a turn: run `chronik-agent maintenance restart` on its host";

/// One server's view of the cluster: the reply to `/admin/health`.
#[derive(Debug, Clone, Default, PartialEq, Eq, Deserialize)]
pub(super) struct ChronikMemberView {
    pub(super) node_id: u16,
    pub(super) is_leader: bool,
    /// The voters' node ids; empty in single-node mode.
    #[serde(rename = "cluster_nodes")]
    pub(super) voters: BTreeSet<u16>,
}

/// The result of probing another member.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum ChronikPeerProbe {
    Up(ChronikMemberView),
    /// The member is stopped or unreachable, has no voters or is stalled, or its host runs another member now.
    Down,
    /// The probe was inconclusive, with this error.
    Unknown(String),
}

/// The cluster configuration that each Chronik member reports, tracked in order to detect members that disagree. Pass
/// every health reply of the local server to `handle_local`, and all probe results of other members to `handle_peers`.
#[derive(Debug, Default)]
pub(super) struct ChronikMemberViews {
    local: ChronikMemberView,
    peers: BTreeMap<u16, ChronikPeerProbe>,
    /// The results of the previous probe. Followers apply a change slightly after the leader, so a difference seen in
    /// only one probe is not reported.
    previous: BTreeMap<u16, ChronikPeerProbe>,
    /// Set while the local server is the leader and its configuration is trusted.
    leadership: Option<Leadership>,
}

/// What the agent has seen while the local server is the leader. It is valid only until the next election.
#[derive(Debug, Default)]
struct Leadership {
    has_uncommitted_change: bool,
}

impl ChronikMemberViews {
    /// Records a health reply of the local server, and decides whether its leadership is trusted. Trust begins once
    /// most of the responding members have the same voters, and lasts until the server stops leading.
    pub(super) fn handle_local(&mut self, view: ChronikMemberView) {
        // The first reply precedes the first probe, so there is nothing to compare it with yet.
        let is_first = self.local.voters.is_empty();
        // After a change of the voters, the earlier probes are out of date, and no change is outstanding.
        if view.voters != self.local.voters {
            self.peers.clear();
            self.previous.clear();
            if let Some(leadership) = &mut self.leadership {
                leadership.has_uncommitted_change = false;
            }
        }

        self.local = view;
        if !self.local.is_leader {
            self.leadership = None;
        } else if !is_first && self.is_in_majority() {
            // With no peer recorded as up, as just after a change of the voters, the local server alone is the
            // majority, and is trusted without a comparison.
            self.leadership.get_or_insert_default();
        }
    }

    /// Records the results of a probe of the other members.
    pub(super) fn handle_peers(&mut self, peers: BTreeMap<u16, ChronikPeerProbe>) {
        self.previous = std::mem::replace(&mut self.peers, peers);
    }

    pub(super) fn local_id(&self) -> u16 {
        self.local.node_id
    }

    pub(super) fn running_peers(&self) -> impl Iterator<Item = u16> {
        self.views().map(|view| view.node_id)
    }

    /// Returns true if a member that was not up in the last probe is up in the next one, `peers`.
    pub(super) fn has_peer_returned(&self, peers: &BTreeMap<u16, ChronikPeerProbe>) -> bool {
        let is_up = |peer: &ChronikPeerProbe| matches!(peer, ChronikPeerProbe::Up(_));
        let was_away = |id| self.peers.get(id).is_some_and(|peer| !is_up(peer));
        peers.iter().any(|(id, peer)| is_up(peer) && was_away(id))
    }

    /// Returns the local server if it claims to lead, or else the only other member that does.
    pub(super) fn claimed_leader(&self) -> Option<u16> {
        if self.local.is_leader {
            return Some(self.local.node_id);
        }

        let leaders = Vec::from_iter(self.views().filter(|view| view.is_leader));
        let [leader] = leaders[..] else {
            return None;
        };
        Some(leader.node_id)
    }

    /// Explains why the local server names no leader.
    pub(super) fn missing_leader(&self) -> String {
        let me = self.local.node_id;
        let is_majority_of_others_up = 2 * self.views().count() > self.local.voters.len();
        if !is_majority_of_others_up {
            return "Chronik has no leader; start a majority of the members and check their logs"
                .to_owned();
        }
        format!(
            "node {me} knows no leader, although a majority of the others is running; if this \
             persists after a change of its address, see \"A new address\" in chronik.md"
        )
    }

    /// Records that the local server accepted a change and did not apply it in time.
    pub(super) fn handle_uncommitted_change(&mut self) {
        if let Some(leadership) = &mut self.leadership {
            leadership.has_uncommitted_change = true;
        }
    }

    /// Returns true if the local server is the leader, but its voter list is not trusted because it may have missed a
    /// membership change before its election. The agent must not publish that list, which would undo a committed
    /// change.
    pub(super) fn is_disputed_leader(&self) -> bool {
        self.local.is_leader && self.leadership.is_none()
    }

    /// Returns why a membership change would be unsafe now, such as a running member whose voter list differs from the
    /// local one; `None` if it is safe. The member being removed, `leaving`, is not checked.
    ///
    /// Raft is safe only while the members' configurations differ by at most one change, so no member may fall two
    /// changes behind.
    pub(super) fn change_blocker(&self, leaving: Option<u16>) -> Option<String> {
        for (&id, peer) in &self.peers {
            if Some(id) == leaving {
                continue;
            }

            let blocker = match peer {
                ChronikPeerProbe::Up(view) => self.problem(view),
                ChronikPeerProbe::Unknown(error) => {
                    Some(format!("cannot verify the voters of node {id}: {error}"))
                }
                // A member that is not running blocks nothing, because it gets the current configuration from its agent
                // when it starts. An unreachable or stalled member is `Down` too, and does not block either, although
                // it may still run and miss the change.
                ChronikPeerProbe::Down => None,
            };
            if blocker.is_some() {
                return blocker;
            }
        }
        None
    }

    /// Describes disagreements between the Chronik members about the leader or the voters, each with its fix. A
    /// difference seen in only one probe is left out, because followers apply changes slightly after the leader. It
    /// also reports an uncommitted change. A local leader whose voters the
    /// majority disputes is reported at once, as the only problem.
    pub(super) fn problems(&self) -> Vec<String> {
        if self.is_disputed_leader() && !self.is_in_majority() {
            let node_id = self.local.node_id;
            let voters = &self.local.voters;
            return vec![format!(
                "node {node_id} was elected with voters {voters:?}, which a majority of the \
                 running members does not confirm, so it may have missed a membership change; \
                 restart Chronik on node {node_id}{IN_A_TURN}"
            )];
        }

        let mut problems = Vec::new();
        for view in self.views() {
            let is_persistent = self.previous.get(&view.node_id) == self.peers.get(&view.node_id);
            if is_persistent && let Some(problem) = self.problem(view) {
                problems.push(problem);
            }
        }

        if let Some(leadership) = &self.leadership
            && leadership.has_uncommitted_change
        {
            problems.push(self.uncommitted_change());
        }
        problems
    }

    /// Returns the message for a change that the local server accepted and did not commit.
    pub(super) fn uncommitted_change(&self) -> String {
        format!(
            "a membership change was accepted but not committed; restart Chronik on the leader, \
             node {}{IN_A_TURN}",
            self.local.node_id
        )
    }

    /// Describes a disagreement between the local server and `peer` about the leader or the voters.
    fn problem(&self, peer: &ChronikMemberView) -> Option<String> {
        let local = &self.local;

        if local.is_leader && peer.is_leader {
            let me = local.node_id;
            let id = peer.node_id;
            return Some(format!(
                "nodes {me} and {id} both claim to be the leader; restart Chronik on both, one at \
                 a time{IN_A_TURN}"
            ));
        }

        if peer.voters == local.voters {
            return None;
        }
        if local.is_leader {
            return Some(missed_change(peer, local));
        }
        // The local server is a follower. If it differs from the leader and from the majority, it has missed a change.
        // If the majority shares its voters, the leader has missed one, which the leader's own agent reports.
        if peer.is_leader && !self.is_in_majority() {
            return Some(missed_change(local, peer));
        }
        None
    }

    /// Returns true if more than half of the responding members, including the local one, have the local configuration.
    fn is_in_majority(&self) -> bool {
        let differing = self
            .views()
            .filter(|view| view.voters != self.local.voters)
            .count();
        2 * differing <= self.views().count()
    }

    fn views(&self) -> impl Iterator<Item = &ChronikMemberView> {
        self.peers.values().filter_map(|peer| {
            if let ChronikPeerProbe::Up(view) = peer {
                Some(view)
            } else {
                None
            }
        })
    }
}

fn missed_change(follower: &ChronikMemberView, leader: &ChronikMemberView) -> String {
    let ChronikMemberView {
        node_id, voters, ..
    } = follower;
    format!(
        "node {node_id} missed a membership change: it has voters {voters:?} and the leader has \
         {:?}; restart Chronik on node {node_id}{IN_A_TURN}",
        leader.voters
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    const THREE: &[u16] = &[1, 2, 3];
    const FOUR: &[u16] = &[1, 2, 3, 4];

    #[test]
    fn missed_change_blocks_at_once_and_is_reported_when_it_lasts() {
        let mut views = node_1(true, FOUR);
        let peers = BTreeMap::from([
            up(2, false, FOUR),
            up(3, false, THREE),
            (4, ChronikPeerProbe::Down),
        ]);
        let message = "node 3 missed a membership change: it has voters {1, 2, 3} and the leader has {1, 2, 3, 4}; \
                       restart Chronik on node 3, in a turn: run `chronik-agent maintenance restart` on its host";
        views.handle_peers(peers.clone());
        assert_eq!(
            (views.change_blocker(None).as_deref(), views.problems()),
            (Some(message), vec![])
        );
        views.handle_peers(peers);
        assert_eq!(views.problems(), [message]);
        assert_eq!(views.change_blocker(Some(2)).as_deref(), Some(message));
        assert_eq!(views.change_blocker(Some(3)), None);
    }

    #[test]
    fn new_leader_needs_a_majority_for_its_configuration() {
        for (third, is_disputed) in [
            (up(3, false, THREE), false),
            (up(3, false, FOUR), true),
            ((3, ChronikPeerProbe::Down), true),
        ] {
            let mut views = node_1(false, THREE);
            views.handle_peers([up(2, false, FOUR), third].into());
            views.handle_local(view(1, true, THREE));
            assert_eq!(views.is_disputed_leader(), is_disputed);
        }
    }

    #[test]
    fn leader_is_not_trusted_before_the_first_probe() {
        let mut views = ChronikMemberViews::default();
        views.handle_local(view(1, true, THREE));
        assert_eq!(
            (views.is_disputed_leader(), views.problems()),
            (true, vec![])
        );
        views.handle_peers([up(2, false, THREE)].into());
        views.handle_local(view(1, true, THREE));
        assert!(!views.is_disputed_leader());
    }

    #[test]
    fn leader_that_applied_a_change_stays_trusted() {
        let mut views = node_1(true, THREE);
        views.handle_local(view(1, true, &[1, 2]));
        views.handle_peers([up(2, false, THREE)].into());
        views.handle_local(view(1, true, &[1, 2]));
        assert!(!views.is_disputed_leader());
    }

    #[test]
    fn second_leader_or_unknown_member_blocks_changes() {
        for (peer, message) in [
            (
                up(2, true, THREE),
                "nodes 1 and 2 both claim to be the leader; restart Chronik on both, one at a time, in a turn: run \
                 `chronik-agent maintenance restart` on its host",
            ),
            (
                (2, ChronikPeerProbe::Unknown("status 502".to_owned())),
                "cannot verify the voters of node 2: status 502",
            ),
        ] {
            let mut views = node_1(true, THREE);
            views.handle_peers([peer].into());
            assert_eq!(views.change_blocker(None).as_deref(), Some(message));
        }
    }

    #[test]
    fn uncommitted_change_is_reported_until_it_commits() {
        let mut views = node_1(true, THREE);
        views.handle_uncommitted_change();
        views.handle_local(view(1, true, THREE));
        assert_eq!(views.problems(), [views.uncommitted_change()]);
        views.handle_local(view(1, true, FOUR));
        assert!(views.problems().is_empty());
    }

    fn node_1(is_leader: bool, voters: &[u16]) -> ChronikMemberViews {
        let mut views = ChronikMemberViews::default();
        views.handle_local(view(1, false, voters));
        views.handle_local(view(1, is_leader, voters));
        views
    }

    fn up(id: u16, is_leader: bool, voters: &[u16]) -> (u16, ChronikPeerProbe) {
        (id, ChronikPeerProbe::Up(view(id, is_leader, voters)))
    }

    fn view(node_id: u16, is_leader: bool, voters: &[u16]) -> ChronikMemberView {
        ChronikMemberView {
            node_id,
            is_leader,
            voters: voters.iter().copied().collect(),
        }
    }
}

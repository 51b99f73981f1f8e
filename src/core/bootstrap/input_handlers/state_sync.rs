//! Exchanges the replicated state with other agents.

use std::{net::SocketAddr, time::Instant};

use crate::{
    bootstrap::{
        Bootstrap, Successors,
        cluster::Cluster,
        config::{Config, ServerJoinMethod},
        expiry::peer_history,
        message::{Body, ReplicatedStateResponse},
        operator::directive::{DirectiveAction, GoneTarget},
        replicated::{
            anti_entropy::{self, StateSyncAction},
            signed_server_report::GroupReport,
            state::{EntryId, ReplicatedState},
        },
        timers::{MAX_PEERS_PER_BATCH, SyncRole},
    },
    node::{Endpoints, NodeId, Role},
};

impl Bootstrap {
    /// Handles an unsolicited push of a peer's replicated state. If it has new entries, requests the state from that
    /// peer, because only a response to a request is trusted.
    pub(in crate::bootstrap) fn handle_state_push(
        &mut self,
        from: NodeId,
        theirs: &ReplicatedState,
    ) {
        let config = self.inputs.config();
        if self
            .paxos
            .would_learn(theirs, &config.cluster_name, config.directive_scope)
        {
            self.request_state(from);
        }
    }

    /// Merges a peer's response to this node's request for its replicated state. The response is ignored unless it
    /// echoes the request's random number, which a spoofing host cannot know.
    ///
    /// New entries are not forwarded at once, because their author has already broadcast them. Peers that still lack
    /// them get them in a later anti-entropy round.
    pub(in crate::bootstrap) fn handle_state_response(
        &mut self,
        from: NodeId,
        response: &ReplicatedStateResponse,
        now: Instant,
    ) {
        let was_requested = self.timers.complete_state_request(from, response.number);
        if !was_requested {
            return;
        }
        self.rollback_guard.record_response(from);

        let config = self.inputs.config();
        let has_changed = self.paxos.learn(
            &response.replicated_state,
            &config.cluster_name,
            config.directive_scope,
        );
        if has_changed {
            // Postpone the next sync with every peer, so that the new entries are not forwarded at once.
            self.timers.record_synced(&self.replica_ids(), now);
        }
        let is_seed = self.seed_peers.contains(&from);
        peer_history::adopt_checkpoints(
            &mut self.paxos,
            &self.inputs,
            from,
            is_seed,
            &response.replicated_state,
        );

        // The digest of an agent that expires nothing will never equal this node's.
        if self.expiry.is_active()
            && !response.replicated_state.has_entries()
            && let Some(peer) = self.inputs.peer_view().nodes.get(&from)
        {
            let own_digest = self
                .expiry
                .digest(self.paxos.replicated_state(), config.directive_scope);
            self.timers
                .pause_sync(from, [own_digest, peer.replicated_state], now);
        }
    }

    /// Returns a predicate for the entries in the state of the peer `from` that this node lacks on purpose.
    pub(in crate::bootstrap) fn outdated_entries(
        &self,
        from: NodeId,
    ) -> impl Fn(EntryId, Option<&GroupReport>) -> bool {
        let record = self.paxos.record();
        let doubted = self
            .cluster()
            .filter(|cluster| peer_history::may_be_outdated(record, &self.inputs, from, cluster));

        move |entry, list| {
            let EntryId::Report(reporter, _) = entry else {
                return self.expiry.has_expired(entry);
            };
            if self.inputs.is_in_view(reporter)
                || record.replicated_state.reports.contains_key(&reporter)
            {
                return false;
            }

            let is_doubted = doubted.zip(list).is_some_and(|(cluster, list)| {
                list.cluster_id == cluster.id && !cluster.has_voter(reporter)
            });
            is_doubted || self.expiry.has_expired(entry)
        }
    }

    /// Requests a peer's replicated state.
    pub(super) fn request_state(&mut self, id: NodeId) {
        let number = self.timers.state_request_nonce(id);
        self.outbox.push(id, Body::Ask(number));
    }

    /// Pushes the replicated state to the peers that do not pull it by themselves, after a local change.
    pub(in crate::bootstrap) fn broadcast_state(&mut self) {
        self.push_state(self.replica_ids());
    }

    /// Pushes the replicated state to at most `MAX_PEERS_PER_BATCH` of the live ones among `others`, initial members and
    /// voters first. Anti-entropy reaches the rest.
    pub(super) fn push_state(&mut self, mut others: Vec<NodeId>) {
        others.retain(|id| self.inputs.is_in_view(*id));

        let cluster = self.selection.cluster.as_ref();
        // Initial members and voters get the key `false`, which sorts first.
        others.sort_by_key(|id| !cluster.is_some_and(|cluster| cluster.has_say(*id)));
        others.truncate(MAX_PEERS_PER_BATCH);
        self.outbox
            .push_to_all(others, &Body::state_push(self.paxos.replicated_state()));
    }

    fn replica_ids(&self) -> Vec<NodeId> {
        let replicas = anti_entropy::replicas(self.inputs.peer_view(), self.cluster());
        replicas.map(|node| node.founder.id).collect()
    }

    /// Returns true if this node only pulls the replicated state; see [`anti_entropy`].
    pub(crate) fn is_follower(&self, successors: Option<&Successors>) -> bool {
        if self.config().role == Role::Observer {
            return true;
        }
        let Some(cluster) = self.cluster() else {
            return false;
        };

        // A host that has just restarted knows no peer, and so not the size of its fleet.
        let peers = self.inputs.peer_view();
        let is_small_fleet = !peers.nodes.is_empty() && anti_entropy::is_small_fleet(peers);
        let has_server =
            self.inputs.server().is_some() || self.config().entry != ServerJoinMethod::Free;
        let me = self.inputs.own_entry();
        !is_small_fleet
            && !has_server
            && !self.has_part_in(cluster, successors, me.id, &me.endpoints)
    }

    /// Returns true if the node is an initial member or a voter of `cluster`, or has published a report.
    fn has_part_in(
        &self,
        cluster: &Cluster,
        successors: Option<&Successors>,
        id: NodeId,
        endpoints: &Endpoints,
    ) -> bool {
        let successors = Successors::of(successors, cluster.id).into_iter();
        let mut voters = successors
            .flat_map(|list| &list.voters)
            .chain(&cluster.voters);
        cluster.has_founder(id)
            || voters.any(|voter| voter.is(id, endpoints))
            || self.paxos.replicated_state().reports.contains_key(&id)
    }

    /// Returns true if the voters or the replicated state refer to this node, so that its liveness may affect a decision.
    pub(crate) fn refers_to(
        &self,
        successors: Option<&Successors>,
        id: NodeId,
        addr: SocketAddr,
        endpoints: &Endpoints,
    ) -> bool {
        let state = self.paxos.replicated_state();
        let is_subject = |action: &DirectiveAction| match action.gone() {
            Some(gone) => gone == GoneTarget::Id(id) || gone == GoneTarget::Addr(addr),
            None => action.forgets(id),
        };

        self.cluster()
            .is_some_and(|cluster| self.has_part_in(cluster, successors, id, endpoints))
            || state.lists(id)
            || state
                .initial_configs
                .values()
                .any(|config| config.founder(id).is_some())
            || state
                .directives
                .values()
                .any(|directive| is_subject(&directive.said))
    }

    /// Asks a single peer for the state, if this host has joined a fleet in which many could supply it.
    fn pull_first_state(&mut self, now: Instant) {
        let peers = self.inputs.peer_view();
        if self.timers.awaits_first_sync()
            && !anti_entropy::is_small_fleet(peers)
            && let Some(source) = anti_entropy::first_source(peers)
        {
            self.timers.skip_sync_round(now);
            self.request_state(source);
        }
    }

    /// Runs anti-entropy: exchanges the replicated state with live peers whose digest of it differs from this node's.
    /// This node pushes unless its own state is empty, and pulls unless the peer's is. Followers are left out,
    /// because they pull by themselves.
    pub(super) fn run_anti_entropy(&mut self, successors: Option<&Successors>, now: Instant) {
        let Config {
            role,
            directive_scope: scope,
            ..
        } = *self.inputs.config();
        let own_digest = self.expiry.digest(self.paxos.replicated_state(), scope);
        if own_digest.is_none() && role == Role::Server {
            self.pull_first_state(now);
        }

        let peers = &self.inputs.peer_view().nodes;
        let replicas = anti_entropy::replicas(self.inputs.peer_view(), self.cluster());
        let mut actions = StateSyncAction::for_peers(own_digest, replicas);
        for id in Vec::from_iter(actions.keys().copied()) {
            let digests = [own_digest, peers[&id].replicated_state];
            if let Some(until) = self.timers.sync_paused_until(id, digests, now) {
                actions.remove(&id);
                self.timers.wake_at(until);
            }
        }

        let role = if self.is_follower(successors) {
            SyncRole::Follower
        } else {
            SyncRole::Replica
        };
        // Followers start after a random delay, so that they do not all contact the replicas at once.
        if role == SyncRole::Follower && !actions.is_empty() {
            self.timers.stagger_sync(peers.len(), now);
        }
        // This picks a few peers per round, records them as contacted, and schedules the next wake-up.
        let due_peers = self
            .timers
            .select_sync_peers(actions.keys().copied(), role, now);

        for id in due_peers {
            let action = actions[&id];
            if action.should_push() {
                let push = Body::state_push(self.paxos.replicated_state());
                self.outbox.push(id, push);
            }
            if action.should_pull() {
                self.request_state(id);
            }
        }
    }
}

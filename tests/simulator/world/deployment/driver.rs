//! Stands in for a driver: polls the local model server, reports it to the agent, and probes the members.

use std::time::Duration;

use chronik_core::{
    bootstrap::{EstablishedReport, ServerReport, VoterRef, VoterReport},
    membership::Member,
    node::NodeId,
};
use chronik_rules::launch::Reply;
use chronik_rules::planner::{Evidence, ListedMember, Safeguard, ServerView, second_voter};

use super::{
    Deployment, ServerKind,
    faults::{CLUSTER_VERSION, FaultKind},
    launcher::DATA_BYTES,
    operator::Mutant,
    raft::{self, MemberId, Seat},
    recovery::derived_id,
    server_id,
};
use crate::world::HostIndex;

const PROBE_TIMEOUT: Duration = Duration::from_millis(1_500);
/// The time for which the etcd driver watches the leader's incoming messages.
const ANSWER_TIME: Duration = Duration::from_millis(500);

impl Deployment {
    /// Returns the server's view, if it responds.
    pub(super) fn poll_server(&mut self, host: HostIndex) -> Option<ServerView> {
        let cluster_id = self
            .world
            .machine(host)
            .bootstrap_status()
            .cluster
            .as_ref()?
            .id;
        let view = self
            .answers_in_known_cluster(host)
            .then(|| self.server_view(host));
        self.world.drive_machine(host, |machine, now| {
            machine
                .membership_rpc()
                .note_applied(view.as_ref().and_then(|view| view.index));
            match &view {
                // No fault restores a backup, so the progress counter, which is costly to gossip, is left out.
                Some(view) => machine.server_attests(
                    ServerReport::running(view.me.clone(), Some(cluster_id), None),
                    now,
                ),
                None => machine.server_is_silent(now),
            }
        });
        view.inspect(|view| self.report_voters(host, view))
    }

    /// Returns true if the server responds, and belongs to its agent's cluster.
    pub(super) fn answers_in_known_cluster(&self, host: HostIndex) -> bool {
        let cluster = self.world.machine(host).bootstrap_status().cluster.as_ref();
        cluster
            .filter(|_| self.raft.answers(host))
            .is_some_and(|cluster| {
                let member = self.raft.data(host).member;
                let is_restored = self.inherited.contains_key(&raft::cluster_of(member));
                !is_restored && cluster.initial_config.is_some()
                    || derived_id(member).is_none_or(|id| id == cluster.id)
            })
    }

    pub(super) fn server_view(&self, host: HostIndex) -> ServerView {
        let (version, members) = self.raft.applied_configuration(host).unwrap();
        let listed = |(id, seat): (&MemberId, &Seat)| {
            let is_new = !self.raft.has_run.contains(id);
            // Without numbers, the leader's driver remembers the voter that it has added, as the hooks driver does.
            let is_remembered =
                is_new && self.setup.is_unnumbered && self.raft.leader == Some(host);
            let has_run = (self.setup.kind == ServerKind::Etcd || is_remembered).then_some(!is_new);
            let member = ListedMember {
                name: format!("n{}", seat.host),
                node: self.agent_of(host, (*id, seat), has_run),
                is_voter: seat.is_voter,
                has_run,
                is_up: None,
                addresses: vec![seat.listed_address()],
                number: seat.number,
            };
            (server_id(*id), member)
        };
        ServerView {
            abilities: self.setup.kind.abilities(),
            me: server_id(self.raft.data(host).member),
            // In the worst case, a suspended voter has stepped down by the next poll.
            leader: self
                .raft
                .process(host)
                .leader
                .filter(|_| self.raft.suspended_voter() != Some(host))
                .map(server_id),
            index: (self.setup.kind != ServerKind::WithoutProgress)
                .then_some(self.raft.data(host).applied as u64),
            version: (self.setup.kind == ServerKind::ZooKeeper).then_some(version as u64),
            software_version: Some(format!("{}.0", self.server_version(host))),
            data_bytes: Some(DATA_BYTES),
            members: members.iter().map(listed).collect(),
            peer_endpoints: vec!["raft".parse().unwrap()],
        }
    }

    /// Finds a member's agent from what `host`'s agent knows, in the same order as `reconciler/voter_agents`.
    fn agent_of(
        &self,
        host: HostIndex,
        (id, seat): (MemberId, &Seat),
        has_run: Option<bool>,
    ) -> Option<NodeId> {
        let machine = self.world.machine(host);
        let (holders, agents) = (
            &machine.bootstrap_status().holders,
            &machine.membership().members,
        );
        let (cluster, addr) = (machine.bootstrap_status().cluster.as_ref()?, seat.address);
        let may_hold = |agent: &&Member| {
            agent.addr == addr
                && (has_run != Some(true)
                    || holders.values().any(|it| *it == agent.id)
                    || cluster.has_say(agent.id))
        };
        let by_data = holders
            .get(&server_id(id))
            .copied()
            .filter(|node| agents.get(node).is_some());
        by_data
            .or_else(|| {
                cluster
                    .voters
                    .iter()
                    .find(|voter| seat.number.is_some() && voter.ordinal == seat.number)?
                    .id
            })
            .or_else(|| {
                Some(
                    agents
                        .values()
                        .filter(may_hold)
                        .min_by_key(|agent| !agent.status.is_active())?
                        .id,
                )
            })
            .or_else(|| {
                cluster
                    .voters
                    .iter()
                    .find(|voter| voter.endpoints.values().any(|it| *it == addr.to_string()))?
                    .id
            })
    }

    /// Reports a new voter list, or the same again if a different one has replaced it.
    fn report_voters(&mut self, host: HostIndex, view: &ServerView) {
        let cluster = self
            .world
            .machine(host)
            .bootstrap_status()
            .cluster
            .as_ref()
            .unwrap();
        let (version, _) = self.raft.applied_configuration(host).unwrap();
        let voters = || view.members.values().filter(|member| member.is_voter);
        let is_known = voters().count() == cluster.voters.len()
            && voters().all(|it| it.node.is_none_or(|node| cluster.has_voter(node)));
        let (last, current) = (
            self.hosts[host].reconciler.reported,
            (version, cluster.config_index),
        );
        if last.is_some_and(|last| last == current || last.0 == version && is_known) {
            return;
        }
        let voter = |member: &ListedMember| {
            let by_address =
                || VoterRef::Endpoint(view.peer_endpoints[0].clone(), member.addresses[0].clone());
            VoterReport {
                voter: member.node.map_or_else(by_address, VoterRef::Id),
                number: member.number,
            }
        };
        let report = EstablishedReport {
            cluster_id: cluster.id,
            config_index: Some(self.raft.data(host).applied as u64),
            voters: voters().map(voter).collect(),
            highest_number: view
                .members
                .values()
                .filter_map(|member| member.number)
                .max(),
            adopt: false,
        };
        // The other kinds stand for servers that support `voters recover`, after which such a list may be outdated.
        let is_second_voter = self.setup.kind == ServerKind::WithoutLearners
            && self.setup.mutant != Some(Safeguard::SecondVoter)
            && second_voter::is_admitted(
                &report,
                cluster,
                &self.hosts[host].history,
                self.node_id(host),
            );
        if view.leader.is_none() && !is_second_voter {
            return;
        }
        if self
            .world
            .drive_machine(host, |machine, now| machine.established(&report, now))
            .is_ok()
        {
            self.hosts[host].reconciler.reported = Some(current);
        }
    }

    /// Returns the results of the probes, and how long they take.
    pub(super) fn probe_members(&self, host: HostIndex, asks_leader: bool) -> (Evidence, Duration) {
        let mut evidence = Evidence {
            cluster_version: Some(CLUSTER_VERSION),
            has_alarm: self.raft.is_out_of_space,
            ..Evidence::default()
        };
        if self.setup.kind == ServerKind::WithoutProgress {
            return (evidence, Duration::ZERO);
        }
        let mut took = if asks_leader {
            ANSWER_TIME
        } else {
            Duration::ZERO
        };
        for (id, seat) in self.raft.applied_configuration(host).unwrap().1 {
            let holder = self.host_at(seat.address);
            if holder != Some(seat.host) {
                // In the worst case, the probe mistakes another member at that address for this one.
                if holder.is_some_and(|it| self.has_server(it) && self.can_probe(host, it)) {
                    evidence.answering.insert(server_id(*id));
                } else {
                    took = PROBE_TIMEOUT;
                }
            } else if let Some(reply) = self.neighbour_reply(host, seat.host) {
                if reply.classify(self.etcd_cluster(host)).is_own_cluster() {
                    evidence.answering.insert(server_id(*id));
                } else if !matches!(reply, Reply::Members { .. }) {
                    evidence
                        .unknown
                        .insert(server_id(*id), "the reply is not understood".to_owned());
                }
            } else if !self.can_probe(host, seat.host) {
                took = PROBE_TIMEOUT;
            } else if self.raft.runs(*id, seat.host) {
                if seat.host != host && self.suffers(seat.host, &[FaultKind::ProbesRejected]) {
                    let error = "the certificate is rejected".to_owned();
                    evidence.unknown.insert(server_id(*id), error);
                } else {
                    evidence.answering.insert(server_id(*id));
                }
            }
            if asks_leader
                && self.raft.leader == Some(host)
                && !self.is_mutant(Mutant::NoAcknowledgements)
            {
                evidence
                    .acknowledging
                    .insert(server_id(*id), self.raft.reaches(host, *id, seat.host));
            }
        }
        (evidence, took)
    }

    pub(super) fn can_probe(&self, host: HostIndex, peer: HostIndex) -> bool {
        host == peer
            || !(self.is_cut(host, peer)
                || self.is_cut(peer, host)
                || self.suffers(peer, &[FaultKind::ProbesBlocked]))
    }
}

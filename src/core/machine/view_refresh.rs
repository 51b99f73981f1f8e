//! Passes information between gossip and bootstrap, and refreshes the views that API readers see.

use std::{collections::BTreeSet, sync::Arc, time::Instant};

use super::{
    Machine,
    change_urgency::{Evaluation, Urgency},
    former_host,
    peer_view::{contact, may_vote},
    rpc_dispatch,
    voter_succession::surroundings,
};
use crate::{
    bootstrap::{Certificate, Contact, SeedCoverage, SeedView, Status},
    membership::{Member, MemberStatus, datacenter},
    membership_rpc::AgentStatusReport,
    node::{NodeId, Role},
    quorum::Quorum,
    roster::Roster,
};

/// Maximum number of servers that an agent pings at once because it must be in direct contact with them to bootstrap.
const MAX_CONTACTED_SERVERS: usize = 16;

impl Machine {
    /// Makes bootstrap evaluate the members and seeds. Also starts checking whether unresponsive seeds run an agent
    /// with an incompatible protocol version, which bootstrap must rule out before it votes.
    pub(super) fn update_peer_view(&mut self, now: Instant) {
        // Direct contact matters only until a cluster is known.
        let has_cluster = self.bootstrap.cluster().is_some();
        if !has_cluster {
            self.bootstrap
                .update_contacts(|id| match self.membership.members.get(&id) {
                    Some(member) => contact(member, &self.gossip, &self.membership, now),
                    None => Contact::Remembered,
                });
        }

        let unanswered = self.peer_view_builder().unresponsive_seeds(now);
        let may_bootstrap = !has_cluster && self.bootstrap.may_vote();
        if may_bootstrap {
            self.prepare_ballot(now);
        }

        // Bootstrap lengthens its timeouts to fit the round trip to the farthest datacenter with a server that it
        // exchanges messages with.
        let longest_delay = self
            .membership
            .active_servers()
            .filter(|server| may_bootstrap || server.bootstrap.replicated_state.is_some())
            .map(|server| self.gossip.link_delay(server.id))
            .max();
        self.bootstrap
            .adapt_to_link(longest_delay.unwrap_or_default());

        let seeds_to_check = if may_bootstrap {
            // Another host may have the address of a stopped instance, so only seeds are dialled.
            let mut checks = self.seeds.wait.due_checks(&unanswered, now);
            checks.retain(|(addr, _)| self.seeds.discovery.seeds().contains_key(addr));
            checks
        } else {
            Vec::new()
        };
        let mut protocols = self.gossip.check_protocols(&seeds_to_check, now);
        if may_bootstrap {
            protocols.unreachable = self
                .peer_view_builder()
                .unreachable_older_instances(&unanswered);
        }

        let listed = self.seeds.discovery.seeds().keys();
        let seeds = SeedView {
            count: listed.filter(|addr| !self.gossip.is_own(**addr)).count(),
            unanswered,
            incompatible: protocols.incompatible.keys().copied().collect(),
            has_unheard_provider: self.seeds.discovery.has_unheard_provider(),
            duplicate: self.duplicate,
        };

        // The rollback guard holds the local server back until peers have confirmed that its data is not from an old
        // snapshot. If no voter's server runs, it also waits briefly for silent voters, which may have been recovered.
        // The three setters only store their values; `handle_seeds` acts on them.
        let running = self
            .membership
            .active_servers()
            .filter(|agent| agent.bootstrap.server_up == Some(true))
            .map(|agent| agent.id);
        self.bootstrap.set_running_servers(running);
        self.bootstrap.set_protocols(protocols);
        self.bootstrap.set_seed_coverage(SeedCoverage {
            is_address_pending: self.seeds.is_address_pending,
            ..self.seeds.discovery.coverage()
        });
        self.bootstrap.handle_seeds(seeds, now);

        self.refresh_tracker.mark_seen(self.membership.index);
    }

    /// Pings the servers that this node has not heard from directly, which the probe schedule may take long to reach. If
    /// the servers run in several datacenters, the initial members are spread over those instead of over zones.
    fn prepare_ballot(&mut self, now: Instant) {
        let peer_view = self.bootstrap.peers().view();
        // A server that announces a cluster takes no part in a ballot.
        let unheard = self.membership.active_servers().filter(|server| {
            let contact = peer_view.nodes.get(&server.id).map(|node| node.contact);
            server.status == MemberStatus::Alive
                && server.expect.is_some()
                && server.bootstrap.cluster_id.is_none()
                && contact == Some(Contact::Reported)
        });
        for server in unheard.take(MAX_CONTACTED_SERVERS) {
            self.gossip.make_contact(server.id, now);
        }

        let own = self.gossip.own_metadata();
        if let Some(name) = datacenter::of(&own.tags)
            && datacenter::spans_several(&self.membership)
        {
            self.bootstrap
                .announce(own.endpoints.clone(), Some(name.to_owned()));
        }
    }

    /// Returns what this agent tells other agents that ask for its status, such as the state of its local server.
    pub fn account(&self, now: Instant) -> AgentStatusReport {
        rpc_dispatch::own_status_report(&self.bootstrap, &self.start.decision, &self.server, now)
    }

    /// Refreshes each active member's contact details (such as last contact and reachability) in the cached view, without
    /// changing the view's version.
    pub fn refresh_contact(&mut self) {
        for member in self.membership.members.values_mut() {
            if member.status.is_active() {
                self.gossip.refresh_contact(member);
            }
        }
    }

    /// Recomputes the bootstrap status and the quorum for API readers, and tells gossip who the voters are.
    pub(super) fn refresh(&mut self, now: Instant) {
        let me = self.gossip.me().id;
        let hosts = self.voters.succession.hosts();
        let stopped = former_host::stopped_agents(&self.bootstrap, me, hosts, &self.membership);
        let has_stopped_agents = self.bootstrap.set_stopped_agents(stopped, now);

        let server = self.server.status(now);
        let certificate = self.shared_certificate();
        let view = surroundings!(self).view(&self.voters.succession);
        let succession = &self.voters.succession;
        let mut roster = Roster::compute(
            &self.bootstrap,
            succession,
            &self.membership,
            view.as_ref(),
            now,
        );
        roster.track_restart(&self.voters.roster, now);

        let has_new_input = has_stopped_agents
            || roster.successors != self.voters.roster.successors
            || roster.follows_seats != self.voters.roster.follows_seats;
        let cluster = roster.cluster.clone();
        let has_new_source = roster.source != self.voters.roster.source
            || roster.list.is_restarted != self.voters.roster.list.is_restarted;
        self.voters.roster = roster;
        if has_new_input {
            // The rollback guard and the expiry of reports depend on the voters.
            self.bootstrap.handle_timeout(now);
            self.update_start(now);
            self.refresh_tracker.mark_outdated();
        }

        let published_voters = self
            .bootstrap_status
            .cluster
            .as_ref()
            .map(|known| &known.voters);
        let has_new_voters = published_voters != cluster.as_ref().map(|known| &known.voters);
        self.bootstrap_status.update(Status {
            cluster,
            ..Self::status(&self.bootstrap, self.start.clone(), server, certificate)
        });

        // The view is stale if this node was recently paused or cut off. The `silent` members count as missing.
        let is_stale = self.gossip.is_stale(now);
        let silent = self.silent_members(is_stale, now);
        let expect = super::expected_servers(self.bootstrap.config());
        let mut quorum = Quorum::assess_without(
            &self.membership,
            &self.bootstrap_status,
            expect,
            (&silent, is_stale),
            self.duplicate,
        );
        if self.voters.roster.list.lacks_majority {
            quorum.discount_heirs();
        }
        // This adds a note if the quorum rests on the agents alone, because no server reports to its agent.
        quorum.note_unreported_servers(&self.membership);

        self.pass_voters_to_gossip(&quorum);
        let has_changed = self.quorum.update(quorum, now);
        // The API names the voters beside the quorum, under the same index.
        if (has_new_voters || has_new_source) && !has_changed {
            self.quorum.index += 1;
        }
        if has_new_voters {
            self.request_trust_review();
        }
        self.update_affiliation(now);
    }

    /// Returns the members that must not count towards the quorum, because this node has not heard from them recently.
    ///
    /// The candidates are the voters that gossip reports as silent, and the missing voters that are still suspect. If
    /// gossip's view `is_stale`, every member is a candidate. This node, and any member from which a message has
    /// arrived directly within the isolation timeout, is left out.
    pub(super) fn silent_members(&self, is_stale: bool, now: Instant) -> BTreeSet<NodeId> {
        let members = &self.membership.members;
        let mut silent = BTreeSet::new();

        if is_stale {
            silent.extend(members.keys().copied());
        } else {
            // A voter that was missing from the last quorum stays a candidate while it is suspect. Contact with a new
            // host ends this node's isolation, but does not show that such a voter is back.
            for id in self.quorum.missing.iter().filter_map(|voter| voter.id) {
                let status = members.get(&id).map(|member| member.status);
                if status == Some(MemberStatus::Suspect) {
                    silent.insert(id);
                }
            }
        }
        silent.extend(self.gossip.silent_voters(now));

        silent.retain(|id| *id != self.gossip.me().id && !self.gossip.hears(*id, now));
        silent
    }

    /// Tells gossip which members to watch as voters, and which voters have a quorum. Until any voter is known, it
    /// watches the servers that are configured to bootstrap. Watched members are probed first if many members fail.
    fn pass_voters_to_gossip(&mut self, quorum: &Quorum) {
        let voters = Quorum::known_voters(&self.membership, &self.bootstrap_status);
        if voters.is_empty() {
            let expected = self
                .membership
                .active_servers()
                .filter(|server| server.expect.is_some());
            self.gossip.watch_voters(expected.map(|server| server.id));
        } else {
            self.gossip.watch_voters(voters.iter().copied());
        }

        // After a partition, gossip uses these voters to decide which side rejoins the other. A side without a quorum
        // passes none.
        let quorate_voters = if quorum.has_quorum() {
            voters
        } else {
            Vec::new()
        };
        self.gossip.set_voters(quorate_voters, quorum.required);
        self.keep_voters_listed();
    }

    /// Keeps the voters in the member list or, until a cluster is known, the members that may have voted for one.
    fn keep_voters_listed(&mut self) {
        let mut voters = BTreeSet::from_iter(Quorum::known_voters(
            &self.membership,
            &self.bootstrap_status,
        ));
        let mut possible_voters = BTreeSet::new();

        if let Some(cluster) = &self.bootstrap_status.cluster {
            voters.extend(cluster.voters.iter().filter_map(|voter| voter.id));
        } else {
            for member in self.membership.members.values() {
                // A member without metadata looks like an observer. Only a node that may vote itself has to count it.
                let may_be_server = member.role == Role::Server || self.bootstrap.may_vote();
                if may_be_server && may_vote(member) {
                    possible_voters.insert(member.id);
                }
            }
        }
        self.gossip.keep_listed(voters, possible_voters);
    }

    /// Returns the bootstrap certificate, reusing the already published `Arc` if the certificate is unchanged.
    fn shared_certificate(&self) -> Option<Arc<Certificate>> {
        let certificate = self.bootstrap.certificate()?;
        match &self.bootstrap_status.certificate {
            Some(published) if **published == *certificate => Some(Arc::clone(published)),
            Some(_) | None => Some(Arc::new(certificate.clone())),
        }
    }

    /// Copies changed members from gossip into the cached membership view and into bootstrap's.
    pub(super) fn sync_membership(&mut self, now: Instant) {
        let mut urgency = Urgency::None;
        let mut has_changed = false;
        while let Some(id) = self.gossip.poll_change() {
            let member = self.admitted_member(id, now);
            if urgency < Urgency::Immediate {
                urgency = urgency.max(self.evaluation().urgency(id, member.as_ref()));
            }
            self.set_member(id, member, now);
            has_changed = true;
        }

        for id in self.review_trust(now) {
            let member = self.admitted_member(id, now);
            self.set_member(id, member, now);
            // Gossip's entry is the same, but readers see another.
            self.gossip.offset_index(1);
            urgency = Urgency::Immediate;
            has_changed = true;
        }
        if has_changed {
            self.announce_trust(now);
        }

        let previous_index = self.membership.index;
        self.membership.index = self.gossip.index();
        self.refresh_tracker
            .record_changes(previous_index, self.membership.index, urgency);
    }

    pub(super) fn evaluation(&self) -> Evaluation<'_> {
        Evaluation {
            me: self.gossip.me().id,
            bootstrap: &self.bootstrap,
            successors: self.voters.roster.successors.as_ref(),
            membership: &self.membership,
            status: &self.bootstrap_status,
            quorum: &self.quorum,
            is_succession_idle: self.voters.succession.is_idle(),
        }
    }

    /// Adds, replaces or removes one member, without evaluating the change.
    pub(super) fn set_member(&mut self, id: NodeId, member: Option<Member>, now: Instant) {
        if id != self.gossip.me().id {
            let builder = self.peer_view_builder();
            let entry = member
                .as_ref()
                .map(|member| builder.describe_peer(member, now));
            self.bootstrap.set_peer(id, entry);
        }

        let new_addr = member.as_ref().map(|member| member.addr);
        let before = match member {
            Some(member) => self.membership.members.insert(id, member),
            None => self.membership.members.remove(&id),
        };
        let old_addr = before
            .map(|member| member.addr)
            .filter(|addr| Some(*addr) != new_addr);

        for addr in old_addr.into_iter().chain(new_addr) {
            for (peer, counts) in self.peer_view_builder().count_at(addr) {
                self.bootstrap.set_counted(peer, counts.then_some(addr));
            }
        }
    }
}

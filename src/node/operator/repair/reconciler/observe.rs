//! Collects the planner's inputs from the driver and the other agents.

use std::collections::BTreeMap;

use chronik_core::{
    bootstrap::ServerId,
    node::{EndpointName, Endpoints},
};
use chronik_os::clock::now;
use chronik_rules::planner::{
    Abilities, Checks, Desired, Evidence, HostReport, ListedMember, ServerView, Takeover,
};
use chronik_servers::{Driver, Identity, ServerMember, ServerPollResult, WriteCheck};

use super::voter_agents;
use crate::{config::Config, handle::Handle, snapshot::Snapshot};

/// Returns the operator's settings. Maintenance mode overrides `--replace-failed`.
pub(crate) fn desired(config: &Config, handle: &Handle) -> Desired {
    let voters = handle.operator.cloud.desired_voters(config.voters);
    let is_in_maintenance = handle.operator.turns.window().until(now()).is_some();
    let replace_failed = if is_in_maintenance {
        None
    } else {
        config.replace_failed.0
    };

    Desired {
        voters,
        replace_failed,
        is_timeout_explicit: config.flags.replace_failed.is_some(),
        is_in_maintenance,
        has_gossip_key: !handle.snapshot().encryption.keys.is_empty(),
        skips_periodic_comparison: config.no_periodic_comparison,
    }
}

/// Brings this host's maintenance turn, its permission to take its server out of service, up to date, and returns what
/// this agent knows about its host. The planner fills in `server` and `running_version` after a successful poll.
pub(super) fn host_report(config: &Config, handle: &Handle, is_server_up: bool) -> HostReport {
    let operator = &handle.operator;
    let host = operator.launch.host();
    let repair = operator.repair.get();
    let facts = host.facts(now());
    let me = handle.snapshot().about.id;

    let is_broken = host.is_broken(now());
    operator
        .turns
        .observe(me, &repair.shared.turns, is_server_up, is_broken, now());

    HostReport {
        server: None,
        turn: Some(operator.turns.turn().report(now())),
        start: operator.turns.server_start(now()).map(Box::new),
        auto_replace: config
            .auto_replace
            .then(|| operator.turns.auto_replace_report(now())),
        running_version: None,
        installed_version: facts.installed_version,
        free_bytes: facts.free_bytes,
        stored_bytes: operator
            .space
            .launcher()
            .report(now())
            .and_then(|report| report.stored_bytes),
        is_volume_missing: facts.is_volume_missing,
        can_rebuild: facts.can_rebuild,
        has_room: operator.space.defragmenter().has_room(),
        deadline_in_ms: facts.deadline.and_then(|deadline| {
            let remaining = deadline.saturating_duration_since(now());
            remaining.as_millis().try_into().ok()
        }),
    }
}

/// One poll of the local server, with its driver.
#[derive(Clone, Copy)]
pub(super) struct Poll<'a> {
    pub(super) driver: &'a dyn Driver,
    pub(super) response: &'a ServerPollResult,
}

impl Poll<'_> {
    /// Returns the cluster as the planner sees it, or `None` if the local server has no valid id.
    pub(super) fn view(self, own_endpoints: &Endpoints, snapshot: &Snapshot) -> Option<ServerView> {
        let Self { driver, response } = self;
        let abilities = self.abilities();
        let me = response.identity.server_id(driver.kind())?;
        let leader = response
            .leader
            .as_ref()
            .and_then(|leader| self.server_id(leader));

        let mut members = BTreeMap::new();
        for member in &response.members {
            if let Some(id) = self.server_id(&member.member) {
                members.insert(id, self.listed_member(member, snapshot));
            }
        }

        Some(ServerView {
            abilities,
            me,
            leader,
            index: driver.applied(response),
            version: response.list_version,
            software_version: response.version.clone(),
            data_bytes: driver.data_bytes(),
            members,
            peer_endpoints: self.peer_endpoints(own_endpoints),
        })
    }

    /// Describes for the planner what the driver and its kind of server can do, as of this poll.
    fn abilities(self) -> Abilities {
        let Self { driver, response } = self;
        let kind = driver.kind();

        // The driver offers a transfer by returning a future, which does nothing unless it is awaited.
        let can_request_leadership = driver.request_leadership(response).is_some();
        let can_hand_over = driver
            .hand_over(response, &response.identity.member)
            .is_some();
        // This is how a follower's agent continues the membership changes while the leader's agent is gone: through its
        // own server, by moving the leadership there, or not at all.
        let takeover = if driver.forwards_changes() {
            Takeover::ThroughFollower
        } else if can_request_leadership {
            Takeover::MoveLeadership
        } else {
            Takeover::Unsupported
        };

        Abilities {
            changes: driver.ability(),
            has_comparable_index: driver.has_comparable_index(),
            can_move_learner: driver.can_move_learner(response),
            is_status_optional: kind.properties().is_status_optional,
            is_leader_optional: driver.is_leader_optional(),
            can_move_voter: driver.can_move_voter(),
            joins_itself: driver.joins_itself(),
            can_hand_over,
            has_hashes: kind.has_peer_inspection(),
            takeover,
        }
    }

    /// Describes a member of this poll for the planner, with its agent if that is known.
    fn listed_member(self, member: &ServerMember, snapshot: &Snapshot) -> ListedMember {
        let name = if member.name.is_empty() {
            &member.member
        } else {
            &member.name
        };
        let node = voter_agents::agent(self.driver.kind(), self.response, member, snapshot)
            .map(|agent| agent.id)
            .or_else(|| voter_agents::agent_by_ordinal(member, snapshot))
            .or_else(|| voter_agents::agent_by_recorded_address(member, snapshot));

        ListedMember {
            name: name.clone(),
            node,
            is_voter: member.votes,
            has_run: member.has_run,
            is_up: member.is_up,
            addresses: member.addresses.clone(),
            number: member.number,
        }
    }

    /// Returns the names under which agents announce their server's peer address, in order of preference.
    fn peer_endpoints(self, own_endpoints: &Endpoints) -> Vec<EndpointName> {
        let mut names = Vec::new();
        if let Some(name) = self.peer_endpoint_in_use(own_endpoints) {
            names.push(name.clone());
        }
        if let Some(usual) = self.driver.kind().properties().endpoints.first() {
            names.extend(
                usual
                    .names
                    .iter()
                    .filter_map(|name| name.parse::<EndpointName>().ok()),
            );
        }
        names
    }

    /// Returns the name of this agent's endpoint at which the cluster lists the local server.
    fn peer_endpoint_in_use(self, own_endpoints: &Endpoints) -> Option<&EndpointName> {
        let response = self.response;
        let me = response
            .members
            .iter()
            .find(|member| member.member == response.identity.member)?;
        for (name, address) in own_endpoints {
            if me.addresses.contains(address) {
                return Some(name);
            }
        }

        // No endpoint has the listed address, as when a leader that has moved is still listed at its old one. With a
        // built-in driver, the caller falls back on the usual endpoint name. Other kinds have no usual name, so their
        // endpoint is recognised by its port.
        let has_usual_name = !self.driver.kind().properties().endpoints.is_empty();
        if has_usual_name {
            return None;
        }
        let listed_port = me.addresses.first()?.rsplit(':').next();
        own_endpoints
            .iter()
            .find(|(_, address)| address.rsplit(':').next() == listed_port)
            .map(|(name, _)| name)
    }

    /// Probes the members, and makes the checks in `checks` that go through the driver: whether writes commit, along
    /// with the cluster's version, and which members acknowledge the leader's messages. The caller adds the other
    /// evidence.
    pub(super) async fn check(self, checks: &Checks) -> Evidence {
        let Self { driver, response } = self;
        let cluster_version = async {
            if checks.writes {
                driver.cluster_version().await
            } else {
                None
            }
        };
        let writes = async {
            if checks.writes {
                driver.check_writes(response).await
            } else {
                WriteCheck::Unknown
            }
        };
        let acknowledging = async {
            if checks.acknowledgements {
                driver.acknowledgements(response).await
            } else {
                BTreeMap::new()
            }
        };
        let (health, cluster_version, writes, acknowledging) = tokio::join!(
            driver.probe(response),
            cluster_version,
            writes,
            acknowledging
        );

        Evidence {
            answering: health
                .up
                .iter()
                .filter_map(|member| self.server_id(member))
                .collect(),
            unknown: self.by_server_id(health.unknown),
            acknowledging: self.by_server_id(acknowledging),
            writes,
            has_alarm: !response.troubles.is_empty(),
            cluster_version,
            ..Evidence::default()
        }
    }

    /// Returns the server's own identifier for a member of this poll.
    pub(super) fn member(self, id: &ServerId) -> Option<String> {
        let mut members = self.response.members.iter().map(|listed| &listed.member);
        members
            .find(|member| self.server_id(member).as_ref() == Some(id))
            .cloned()
    }

    pub(super) fn server_id(self, member: &str) -> Option<ServerId> {
        Identity {
            group: self.response.identity.group.clone(),
            member: member.to_owned(),
        }
        .server_id(self.driver.kind())
    }

    fn by_server_id<T>(self, values: BTreeMap<String, T>) -> BTreeMap<ServerId, T> {
        values
            .into_iter()
            .filter_map(|(member, value)| Some((self.server_id(&member)?, value)))
            .collect()
    }
}

//! Collects the planner's inputs from the driver and the other agents.

use std::collections::BTreeMap;

use chronik_core::{
    bootstrap::ServerId,
    node::Endpoints,
    planner::{
        Abilities, Checks, Desired, Evidence, HostReport, ListedMember, ServerView, Takeover,
    },
};

use super::voter_agents;
use crate::{
    config::Config,
    handle::Handle,
    os::clock::now,
    servers::{Driver, Identity, ServerMember, ServerPollResult, WriteCheck},
    snapshot::Snapshot,
};

/// Returns the operator's settings. Maintenance mode overrides `--replace-failed`.
pub(crate) fn desired(config: &Config, handle: &Handle) -> Desired {
    Desired {
        voters: handle.operator.cloud.desired_voters(config.voters),
        replace_failed: config
            .replace_failed
            .0
            .filter(|_| handle.operator.turns.window().until(now()).is_none()),
        is_timeout_explicit: config.flags.replace_failed.is_some(),
        has_gossip_key: config.encrypt_key_file.is_some(),
        skips_periodic_comparison: config.flags.no_periodic_comparison,
    }
}

/// Brings this host's maintenance turn up to date, and returns what this agent knows about its host.
pub(super) fn host_report(handle: &Handle, is_server_up: bool) -> HostReport {
    let (host, repair) = (handle.operator.launch.host(), handle.operator.repair.get());
    let (facts, me) = (host.facts(now()), handle.snapshot().about.id);
    handle.operator.turns.observe(
        me,
        &repair.shared.turns,
        is_server_up,
        host.is_broken(now()),
        now(),
    );
    HostReport {
        server: None,
        turn: Some(handle.operator.turns.turn().report(now())),
        running_version: None,
        installed_version: facts.installed_version,
        free_bytes: facts.free_bytes,
        stored_bytes: handle
            .operator
            .space
            .launcher()
            .report(now())
            .and_then(|it| it.stored_bytes),
        is_volume_missing: facts.is_volume_missing,
        can_rebuild: facts.can_rebuild,
        has_room: handle.operator.space.defragmenter().has_room(),
        deadline_in_ms: facts.deadline.and_then(|at| {
            at.saturating_duration_since(now())
                .as_millis()
                .try_into()
                .ok()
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
        let (Self { driver, response }, kind) = (self, self.driver.kind());
        let listed = |member: &ServerMember| ListedMember {
            name: if member.name.is_empty() {
                &member.member
            } else {
                &member.name
            }
            .clone(),
            node: voter_agents::agent(kind, response, member, snapshot)
                .map(|agent| agent.id)
                .or_else(|| voter_agents::agent_by_ordinal(member, snapshot))
                .or_else(|| voter_agents::agent_by_recorded_address(member, snapshot)),
            is_voter: member.votes,
            has_run: member.has_run,
            is_up: member.is_up,
            addresses: member.addresses.clone(),
            number: member.number,
        };
        let me = response
            .members
            .iter()
            .find(|member| member.member == response.identity.member);
        let in_use = own_endpoints
            .iter()
            .find(|(_, address)| me.is_some_and(|me| me.addresses.contains(address)));
        // A leader that has moved may still be listed at its old address, and without a driver no name is the usual one.
        let port = me
            .and_then(|me| me.addresses.first()?.rsplit(':').next())
            .filter(|_| kind.facts().endpoints.is_empty());
        let in_use = in_use.or_else(|| {
            own_endpoints
                .iter()
                .find(|(_, address)| address.rsplit(':').next() == port)
        });
        let usual = kind
            .facts()
            .endpoints
            .first()
            .into_iter()
            .flat_map(|it| it.names)
            .filter_map(|name| name.parse().ok());
        let takeover = match driver.request_leadership(response) {
            _ if driver.forwards_changes() => Takeover::ThroughFollower,
            Some(_) => Takeover::MoveLeadership,
            None => Takeover::Unsupported,
        };
        Some(ServerView {
            abilities: Abilities {
                changes: driver.ability(),
                has_comparable_index: driver.has_comparable_index(),
                can_move_learner: driver.can_move_learner(response),
                is_status_optional: kind.properties().is_status_optional,
                is_leader_optional: driver.is_leader_optional(),
                can_move_voter: driver.can_move_voter(),
                joins_itself: driver.joins_itself(),
                can_hand_over: driver
                    .hand_over(response, &response.identity.member)
                    .is_some(),
                has_hashes: kind.has_peer_inspection(),
                takeover,
            },
            me: response.identity.server_id(kind)?,
            leader: response
                .leader
                .as_ref()
                .and_then(|leader| self.server_id(leader)),
            index: driver.applied(response),
            version: response.list_version,
            software_version: response.version.clone(),
            data_bytes: driver.data_bytes(),
            members: response
                .members
                .iter()
                .filter_map(|it| Some((self.server_id(&it.member)?, listed(it))))
                .collect(),
            peer_endpoints: in_use
                .map(|(name, _)| name.clone())
                .into_iter()
                .chain(usual)
                .collect(),
        })
    }

    /// Probes the members, and makes the checks that go through the driver.
    pub(super) async fn check(self, checks: &Checks) -> Evidence {
        let Self { driver, response } = self;
        let (health, cluster_version, writes, acknowledging) = tokio::join!(
            driver.probe(response),
            async {
                if checks.writes {
                    driver.cluster_version().await
                } else {
                    None
                }
            },
            async {
                if checks.writes {
                    driver.check_writes(response).await
                } else {
                    WriteCheck::Unknown
                }
            },
            async {
                if checks.acknowledgements {
                    driver.acknowledgements(response).await
                } else {
                    BTreeMap::new()
                }
            },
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
        let mut members = self.response.members.iter().map(|it| &it.member);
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

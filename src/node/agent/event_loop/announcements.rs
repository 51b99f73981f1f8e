//! Passes the other tasks' latest results to the state machine, which gossips them.

use std::time::Instant;

use chronik_core::{
    gossip::Gossip,
    machine::Machine,
    membership::{ReservedTag, check_results},
    mode::shows_server,
    view::{announced_check, check_failures, endpoint_ips},
};

use crate::{
    agent::{
        address::{
            address_watch::StandIn,
            bridge_watch::{BridgeVerdict, BridgeWatch},
        },
        publishing::publish_snapshots::SnapshotSources,
    },
    handle::LoopChannels,
};

/// Keeps what this agent announces in step with its other tasks.
#[derive(Debug, Default)]
pub(super) struct Announcer {
    /// `None` unless the agent has chosen one of its own addresses, and can restart itself.
    pub(super) bridge_watch: Option<BridgeWatch>,
    /// `None` unless the agent has chosen one of its own addresses.
    pub(super) stand_in: Option<StandIn>,
}

impl Announcer {
    /// Exchanges the latest results between the state machine and the other tasks.
    pub(super) fn apply(
        &mut self,
        machine: &mut Machine,
        sources: &mut SnapshotSources,
        now: Instant,
    ) {
        share_join_results(machine.gossip(), &sources.channels);
        let is_address_pending = self.watch_bridge(machine, sources, now);

        set_tags(machine, &sources.channels, is_address_pending, now);
    }

    /// Drains the host for the rest of this run, so that the others do not take its leave for a restart.
    pub(super) fn withdraw_endpoints(
        &mut self,
        machine: &mut Machine,
        sources: &mut SnapshotSources,
        now: Instant,
    ) {
        let me = machine.membership().members.get(&machine.me().id);
        if me.is_none_or(|me| me.endpoints.is_empty() || shows_server(me)) {
            return;
        }

        sources.channels.is_draining.send_replace(true);
        self.apply(machine, sources, now);
    }

    /// Passes the verdict on the advertised address to bootstrap, to the status, and to the task that restarts the agent.
    /// Returns true if the agent may be about to move.
    fn watch_bridge(
        &mut self,
        machine: &mut Machine,
        sources: &mut SnapshotSources,
        now: Instant,
    ) -> bool {
        let is_provisional = self.stand_in.is_some_and(|it| it.is_in_use(machine, now));
        let Some(watch) = &mut self.bridge_watch else {
            machine.await_address(is_provisional);
            return false;
        };
        let verdict = watch.update(machine, &sources.providers.current().providers, now);

        machine.await_address(is_provisional || verdict.delays_bootstrap());
        sources.set_unreached(verdict == BridgeVerdict::Unreached);
        if let BridgeVerdict::Move(addr) = verdict {
            sources
                .channels
                .addresses
                .outer_address
                .send_replace(Some(addr));
        }
        verdict.withholds_endpoints()
    }
}

/// Passes what gossip has learnt about this host to the tasks that may restart the agent.
fn share_join_results(gossip: &Gossip, channels: &LoopChannels) {
    let refused_epoch = gossip.refused_epoch();
    if *channels.refused_epoch.borrow() != refused_epoch {
        channels.refused_epoch.send_replace(refused_epoch);
    }

    let alias_seeds = gossip.alias_seeds();
    if *channels.addresses.alias_seeds.borrow() != alias_seeds {
        channels.addresses.alias_seeds.send_replace(alias_seeds);
    }
}

/// Sets this agent's reserved tags, and any request to replace a voter. With `is_address_pending`, its endpoints are
/// withdrawn.
fn set_tags(
    machine: &mut Machine,
    channels: &LoopChannels,
    is_address_pending: bool,
    now: Instant,
) {
    let detach = *channels.detach.borrow();
    let turn = *channels.seat_turn.borrow();
    let (results, shows_copy, announced) = {
        let own_checks = channels.endpoint_checks.borrow();
        (
            own_checks.results(),
            own_checks.shows_copy(),
            own_checks.announced(),
        )
    };
    let check_specs = announced_check::encode(&announced);
    // On another host, the present address may be that of an unrelated container.
    let is_withdrawn = *channels.is_draining.borrow() || turn.is_draining || is_address_pending;
    let checks = check_results::encode(&results, shows_copy, is_withdrawn);
    let failures = check_failures::encode(channels.endpoint_checks.borrow().failures());
    let endpoint_ips = endpoint_ips::encode(
        &machine.gossip().own_metadata().endpoints,
        &channels.resolved_names.borrow(),
        machine.me().addr().ip(),
    );
    let events = channels.user_events.tag.borrow().clone();
    let tags = [
        (ReservedTag::Events, events.as_deref()),
        (ReservedTag::Detach, detach),
        (ReservedTag::Checks, checks.as_deref()),
        (ReservedTag::CheckFailures, failures.as_deref()),
        (ReservedTag::CheckSpecs, check_specs.as_deref()),
        (ReservedTag::EndpointIps, endpoint_ips.as_deref()),
    ];
    machine.set_tags(tags, now);
    machine.set_cloud_tags(&channels.cloud_tags.borrow(), now);

    machine.request_succession(*channels.succession_request.borrow());
    machine.set_replace_after(*channels.replace_after.borrow());
}

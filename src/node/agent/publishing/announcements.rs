//! Passes the other tasks' latest results to the state machine, which gossips them.

use std::time::Instant;

use chronik_core::{
    machine::Machine,
    membership::ReservedTag,
    view::{announced_check, check_failures, check_results, endpoint_ips},
};

use crate::handle::LoopChannels;

/// Sets this agent's reserved tags, and any request to replace a voter. With `is_address_pending`, its endpoints are
/// withdrawn.
pub(super) fn apply(
    machine: &mut Machine,
    channels: &LoopChannels,
    is_address_pending: bool,
    now: Instant,
) {
    let detach = *channels.detach.borrow();
    let (results, announced) = {
        let own_checks = channels.endpoint_checks.borrow();
        (own_checks.results(), own_checks.announced())
    };
    let check_specs = announced_check::encode(&announced);
    // On another host, the present address may be that of an unrelated container.
    let is_withdrawn = *channels.is_draining.borrow() || is_address_pending;
    let checks = check_results::encode(
        &results,
        &machine.gossip().own_metadata().endpoints,
        is_withdrawn,
    );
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
    machine.set_retiring(*channels.is_retiring.borrow());
}

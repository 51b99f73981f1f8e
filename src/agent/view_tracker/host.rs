//! Decides whether clients can use one member's host, also while its agent is absent.

use std::{
    net::SocketAddr,
    sync::Arc,
    time::{Duration, Instant},
};

use chronik_core::{
    membership::{Member, MemberStatus},
    mode::shows_server,
    node::Role,
    view::{Completeness, UsableMember, UsableServer, check_results},
};

use crate::net::port_probes::{Port, PortState, PortStates, on_host_of};

/// Time for which a service stays listed after its agent has left. It covers an upgrade of the package or the image.
const HOLD_AFTER_LEAVE: Duration = Duration::from_secs(60);
/// The same after a failure, and Kubernetes' longest delay before a restart. It is limited because an open port says
/// less than the member's own check.
const HOLD_AFTER_FAILURE: Duration = Duration::from_secs(300);

#[derive(Debug)]
pub(super) struct Host {
    /// The member's latest entry, with the latest metadata that has arrived.
    pub(super) member: Member,
    announced: UsableMember,
    pub(super) has_metadata: bool,
    /// True if the host is in the current view.
    pub(super) is_listed: bool,
    /// True if it was in the last complete view, or in any since.
    pub(super) is_expected: bool,
    /// True if this agent has seen it live, or listed it before its own restart. The address of any other absent member
    /// may have been reused.
    is_familiar: bool,
    /// True if another agent has taken over its address.
    pub(super) is_replaced: bool,
    /// True if its gossip port has refused a connection since its failure.
    has_crashed: bool,
    /// True if one of its endpoints accepts this agent's probes.
    pub(super) is_serving: bool,
    pub(super) has_pending_probe: bool,
}

impl Host {
    pub(super) fn new(member: &Member, is_remembered: bool) -> Self {
        Self {
            member: member.clone(),
            announced: describe(member),
            has_metadata: !is_placeholder(member),
            is_listed: false,
            is_expected: false,
            is_familiar: is_remembered || member.status.is_active(),
            is_replaced: false,
            has_crashed: false,
            is_serving: false,
            has_pending_probe: false,
        }
    }

    pub(super) fn handle_member(&mut self, member: &Member) {
        let before = std::mem::replace(&mut self.member, member.clone());
        if member.status.is_active() {
            self.has_crashed = false;
            self.is_familiar = true;
        }

        if member.metadata == before.metadata && member.addr == before.addr {
            return;
        }
        if is_placeholder(member) {
            self.member.metadata = before.metadata;
        } else {
            self.has_metadata = true;
        }
        self.announced = describe(&self.member);
    }

    /// Treats a member that gossip no longer lists as failed.
    pub(super) fn handle_removal(&mut self, now: Instant) {
        if self.member.status.is_active() {
            self.member.status = MemberStatus::Failed;
            self.member.since = now;
        }
    }

    pub(super) fn handle_ports(&mut self, ports: &PortStates) {
        if ports.get(&self.gossip_port()) == Some(&PortState::Refused) {
            self.has_crashed = true;
        }

        let mut states = Vec::new();
        if self.member.status != MemberStatus::Alive {
            states.extend(
                self.service_ports()
                    .filter_map(|port| ports.get(&port).copied()),
            );
        }
        self.is_serving = states.contains(&PortState::Open);
        self.has_pending_probe = states.contains(&PortState::Pending);
    }

    pub(super) fn record_listing(&mut self, is_listed: bool, completeness: Completeness) {
        self.is_listed = is_listed;
        if is_listed || completeness == Completeness::Complete {
            self.is_expected = is_listed;
        }
    }

    /// Returns true if the member has failed, and nothing shows that the fault is on its side.
    pub(super) fn is_unaccounted_for(&self) -> bool {
        self.member.status == MemberStatus::Failed
            && self.is_expected
            && !self.has_crashed
            && !self.is_replaced
    }

    /// Returns true if the host's endpoints are to be probed. A suspect's are, so that the result precedes its failure.
    pub(super) fn may_outlive_agent(&self, extends_hold: bool, now: Instant) -> bool {
        // The operator knows more about a server than its ports show, and a server may log each probe of its peer port.
        if self.is_replaced || !self.is_familiar || shows_server(&self.member) {
            return false;
        }

        let absence = now.saturating_duration_since(self.member.since);
        match self.member.status {
            MemberStatus::Alive => false,
            MemberStatus::Suspect => true,
            MemberStatus::Left => absence < HOLD_AFTER_LEAVE,
            MemberStatus::Failed => {
                absence < HOLD_AFTER_FAILURE || (extends_hold && self.is_expected)
            }
        }
    }

    pub(super) fn gossip_port(&self) -> Port {
        (self.member.id, self.member.addr)
    }

    /// Returns the ports of the endpoints that were usable when the agent was last heard.
    pub(super) fn service_ports(&self) -> impl Iterator<Item = Port> {
        let endpoints = self.announced.endpoints.values();
        endpoints.filter_map(|endpoint| self.port_of(endpoint))
    }

    /// Returns the host's entry in the view, if it has one.
    pub(super) fn usable(
        &self,
        completeness: Completeness,
        ports: &PortStates,
    ) -> Option<UsableMember> {
        if self.member.status.is_active() {
            return Some(self.announced.clone());
        }
        if self.is_replaced {
            return None;
        }

        let is_probed = self.service_ports().any(|port| ports.contains_key(&port));
        if is_probed {
            return self.with_open_endpoints(ports);
        }

        let is_last_known = completeness == Completeness::CutOff && self.is_unaccounted_for();
        is_last_known.then(|| self.announced.clone())
    }

    fn with_open_endpoints(&self, ports: &PortStates) -> Option<UsableMember> {
        let is_open =
            |endpoint: &str| match self.port_of(endpoint).and_then(|port| ports.get(&port)) {
                Some(PortState::Open) => true,
                Some(PortState::Pending) => self.is_listed,
                Some(PortState::Refused | PortState::Unreachable) | None => false,
            };

        let mut server = UsableServer::clone(&self.announced.server);
        server.endpoints.retain(|_, endpoint| is_open(endpoint));
        if server.endpoints.is_empty() {
            return None;
        }

        let checks = check_results::results_of(&self.member);
        server.has_failing_check |= checks
            .keys()
            .any(|name| !server.endpoints.contains_key(name));
        Some(UsableMember {
            server: Arc::new(server),
            ..self.announced
        })
    }

    /// A host name or a loopback address stands for the member's own host.
    fn port_of(&self, endpoint: &str) -> Option<Port> {
        let addr = match endpoint.parse::<SocketAddr>() {
            Ok(addr) if !addr.ip().is_loopback() && !addr.ip().is_unspecified() => addr,
            Ok(_) | Err(_) => on_host_of(self.member.addr, endpoint)?,
        };
        Some((self.member.id, addr))
    }
}

fn describe(member: &Member) -> UsableMember {
    UsableMember {
        role: member.role,
        is_draining: check_results::is_draining(member),
        server: Arc::new(UsableServer::of(member, None)),
    }
}

/// Until its metadata arrives, a member appears as an observer that is named after its id.
fn is_placeholder(member: &Member) -> bool {
    member.role == Role::Observer && member.name.as_str() == member.id.to_string()
}

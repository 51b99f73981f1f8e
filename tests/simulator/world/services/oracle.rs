//! States what each agent must tell its clients, from the real state of the hosts and the network.
//!
//! Each case without a demand is an exception that `src/core/view/README.md` lists.

use std::{
    collections::BTreeMap,
    time::{Duration, Instant},
};

use super::{
    MAX_CLIENTS,
    client::{Client, Roster},
    host::{Check, Service, WebHost},
};
use crate::world::{HostIndex, Simulation};

const DROP_WITHIN: Duration = Duration::from_secs(10);
const RETURN_WITHIN: Duration = Duration::from_secs(5);
/// The pause of an agent that even a service without an HTTP check outlasts.
const TOLERATED_PAUSE: Duration = Duration::from_secs(5);

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Fault {
    OffersDeadService,
    OmitsWorkingService,
    ReportsNobody,
    WrongHandlerList,
    TooManyRuns,
}

#[derive(Debug)]
pub(crate) struct Violation {
    pub(crate) fault: Fault,
    pub(crate) detail: String,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Demand {
    Offer,
    Omit,
}

#[derive(Default)]
pub(super) struct Oracle {
    /// By the client's host, and the host that it may offer.
    expectations: BTreeMap<(HostIndex, HostIndex), Expectation>,
}

struct Expectation {
    demand: Option<Demand>,
    /// The time from which the demand must be met.
    due_at: Instant,
    /// The last time at which the host's agent was not paused.
    unpaused_at: Instant,
    /// True if only the host's agent can show that its service works.
    needs_agent: bool,
    /// True if the client's agent has started while the host's was absent.
    has_missed_departure: bool,
}

impl Oracle {
    /// An agent without state knows no member that is absent at its start.
    pub(super) fn forget_client(&mut self, client: HostIndex) {
        self.expectations.retain(|(from, _), _| *from != client);
    }

    pub(super) fn check_answers(
        &mut self,
        world: &Simulation,
        hosts: &[WebHost],
        clients: &BTreeMap<HostIndex, Client>,
    ) -> Result<(), Violation> {
        for from in hosts.iter().take(MAX_CLIENTS) {
            // An agent that is still joining says so, instead of giving a list.
            let client = clients.get(&from.index).filter(|client| {
                from.has_working_agent(world) && client.tracker.current().members().is_some()
            });

            let has_lost_gossip = has_lost_only_gossip(from, hosts);

            for host in hosts {
                let expectation = self
                    .expectations
                    .entry((from.index, host.index))
                    .or_insert_with(|| Expectation::new(world.now));
                expectation.update(from, host, world);
                // Without gossip, an agent has no way to test a member that has no endpoint.
                if has_lost_gossip && host.check == Check::NoEndpoint {
                    expectation.demand = None;
                }

                if let Some(client) = client {
                    expectation.check(client, host, world)?;
                }
            }

            if let Some(client) = client {
                check_isolation_is_admitted(client, hosts)?;
            }
        }
        Ok(())
    }
}

impl Expectation {
    fn new(now: Instant) -> Self {
        Self {
            demand: None,
            due_at: now,
            unpaused_at: now,
            needs_agent: true,
            has_missed_departure: false,
        }
    }

    fn update(&mut self, from: &WebHost, host: &WebHost, world: &Simulation) {
        let now = world.now;
        if !world.is_paused(host.index) {
            self.unpaused_at = now;
        }

        let has_contact = from.gossips_with(host) && host.has_working_agent(world);
        if has_contact && world.is_running(from.index) {
            self.needs_agent = false;
            self.has_missed_departure = false;
        } else if !has_contact {
            // A port that opens again may be another server's, and one beside a frozen agent may be frozen too.
            let is_port_in_doubt =
                host.service == Service::Stopped || now >= self.unpaused_at + TOLERATED_PAUSE;
            self.needs_agent |= is_port_in_doubt && host.check != Check::Http;
            self.needs_agent |=
                host.check == Check::NoEndpoint || host.service == Service::PoweredOff;
            self.has_missed_departure |= !world.is_running(from.index);
        }

        let demand = self.demand_now(from, host, has_contact, world);
        if demand != self.demand {
            self.demand = demand;
            self.due_at = match demand {
                Some(Demand::Omit) => now + DROP_WITHIN,
                Some(Demand::Offer) | None => now + RETURN_WITHIN,
            };
        }

        // An agent that was paused learns of a death only afterwards.
        if demand == Some(Demand::Omit) && world.is_paused(from.index) {
            self.due_at = self.due_at.max(now + RETURN_WITHIN);
        }
    }

    fn demand_now(
        &self,
        from: &WebHost,
        host: &WebHost,
        has_contact: bool,
        world: &Simulation,
    ) -> Option<Demand> {
        if !from.reaches(host) {
            return Some(Demand::Omit);
        }

        let is_http_checked =
            host.check == Check::Http || (host.check == Check::UnannouncedHttp && has_contact);
        let is_detectable = match host.service {
            Service::Working => return (!self.needs_agent).then_some(Demand::Offer),
            Service::PoweredOff => true,
            Service::Stopped => !matches!(host.check, Check::Unchecked | Check::NoEndpoint),
            Service::Frozen => {
                is_http_checked || (world.is_paused(host.index) && from.gossips_with(host))
            }
            Service::Failing => is_http_checked,
            Service::Unrelated(status) => {
                !self.has_missed_departure || (is_http_checked && status != 200)
            }
        };
        is_detectable.then_some(Demand::Omit)
    }

    fn check(&self, client: &Client, host: &WebHost, world: &Simulation) -> Result<(), Violation> {
        if world.now < self.due_at {
            return Ok(());
        }

        let fault = match (self.demand, client.offered.contains(&host.index)) {
            (Some(Demand::Omit), true) => Fault::OffersDeadService,
            (Some(Demand::Offer), false) => Fault::OmitsWorkingService,
            _ => return Ok(()),
        };
        let members = world.gossip(client.host).membership().members.into_values();
        let statuses: Vec<_> = members
            .filter(|member| member.addr == Simulation::addr_of(host.index))
            .map(|member| (member.status, world.now - member.since))
            .collect();
        let detail = format!(
            "web-{} ({:?}) is wrong about {} ({:?}, {:?}, {statuses:?}), {:?} after the deadline",
            client.host,
            client.tracker.current().completeness,
            host.name,
            host.check,
            host.service,
            world.now - self.due_at,
        );
        Err(Violation { fault, detail })
    }
}

/// Returns true if a firewall separates the agent on `from` from all the other hosts that it reaches.
fn has_lost_only_gossip(from: &WebHost, hosts: &[WebHost]) -> bool {
    let others = hosts.iter().filter(|host| host.index != from.index);
    let mut reached = others.filter(|host| from.reaches(host)).peekable();
    reached.peek().is_some() && reached.all(|host| !from.gossips_with(host))
}

/// An agent whose own network is down must not claim that the others are gone.
fn check_isolation_is_admitted(client: &Client, hosts: &[WebHost]) -> Result<(), Violation> {
    let view = client.tracker.current();
    let claims_to_be_alone = view.is_complete() && view.members.len() == 1;
    if claims_to_be_alone && hosts[client.host].is_isolated {
        return Err(Violation {
            fault: Fault::ReportsNobody,
            detail: format!("web-{} calls its view complete", client.host),
        });
    }
    Ok(())
}

pub(super) fn check_roster(
    client: &Client,
    world: &Simulation,
    hosts: &[WebHost],
) -> Result<(), Violation> {
    let mut expected = Roster::default();
    for host in hosts {
        if host.index != client.host && world.is_running(host.index) {
            expected.names.insert(host.name.clone());
            expected.addrs.insert(Simulation::addr_of(host.index));
            expected.ids.insert(world.id(host.index));
        }
    }

    if client.roster == expected {
        return Ok(());
    }

    let names: Vec<_> = client
        .roster
        .names
        .symmetric_difference(&expected.names)
        .collect();
    Err(Violation {
        fault: Fault::WrongHandlerList,
        detail: format!(
            "wrong members at web-{}; by name: {names:?}; update of an unlisted member: {}",
            client.host, client.roster.has_unlisted_update
        ),
    })
}

pub(super) fn check_last_list(client: &Client) -> Result<(), Violation> {
    let view = client.tracker.current();
    if view.members() == Some(&client.handled_view.members) {
        return Ok(());
    }

    Err(Violation {
        fault: Fault::WrongHandlerList,
        detail: format!(
            "outdated list at web-{} ({:?})",
            client.host, view.completeness
        ),
    })
}

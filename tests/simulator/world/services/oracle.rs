//! States what each agent must tell its clients, from the real state of the hosts and the network.
//!
//! Each case without a demand is an exception that `src/core/view/README.md` lists.

use std::{
    collections::BTreeMap,
    time::{Duration, Instant},
};

use chronik_core::membership::MemberStatus;

use super::{
    MAX_CLIENTS,
    client::{Client, Roster, SYN_RETRY},
    host::{Check, Service, WebHost},
};
use crate::world::{HostIndex, Simulation};

const DROP_WITHIN: Duration = Duration::from_secs(10);
const RETURN_WITHIN: Duration = Duration::from_secs(5);
/// The pause of an agent that even a service without an HTTP check outlasts.
const TOLERATED_PAUSE: Duration = Duration::from_secs(5);
/// An agent that has gone is suspected everywhere within this time, and its host's first probes then start.
const FIRST_PROBE_WITHIN: Duration = Duration::from_secs(2);
/// The same from the view of an agent that is cut off, or beside hosts that flap.
const LATEST_FIRST_PROBE: Duration = Duration::from_secs(5);
/// The longest time between two probes of a checked endpoint, and from the second one's start until its last SYN.
const CHECKED_PROBE_GAP: Duration = Duration::from_millis(3_200);
const UNCHECKED_PROBE_GAP: Duration = Duration::from_millis(6_200);
/// The survivor of a pair excuses three silent probes, because it cannot tell them from a blip of its own network.
const EXCUSED_SILENCE: Duration = Duration::from_secs(6);
/// A failed agent's service goes within this time if clients can do without it.
const WITHDRAW_WITHIN: Duration = Duration::from_secs(7);
/// The time within which an address that no agent reaches is recognised.
const MISADDRESS_DROP_WITHIN: Duration = Duration::from_secs(20);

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
    /// The time since which the two agents have had no contact.
    absent_since: Option<Instant>,
    /// The time since which nothing has listened at the service's address.
    vacant_since: Option<Instant>,
    /// True if the address was vacant for so long that a probe must have found that.
    was_seen_vacant: bool,
    was_misaddressed: bool,
    /// The time since which the host's agent has failed, while the client has another host with a service.
    dispensable_since: Option<Instant>,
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
            let is_cut_off = is_cut_off(from, hosts, world);
            let doubts_itself = client.is_none_or(|client| !client.tracker.current().is_complete());

            let has_failed = |host: &WebHost| {
                world.has_state(host.index)
                    && world.status(from.index, host.index) == Some(MemberStatus::Failed)
            };
            let has_service = |host: &WebHost| {
                host.check != Check::NoEndpoint
                    && client.is_some_and(|client| client.offered.contains(&host.index))
                    && !has_failed(host)
            };
            let has_alternative = !doubts_itself && hosts.iter().any(has_service);

            for host in hosts {
                let expectation = self
                    .expectations
                    .entry((from.index, host.index))
                    .or_insert_with(|| Expectation::new(world.now));
                expectation.track_absence(from, host, is_cut_off, world);
                expectation.track_vacancy(host, doubts_itself, hosts.len() == 2, world.now);
                expectation.update_demand(from, host, world);
                // Without gossip, an agent has no way to test a member that has no endpoint.
                // Behind a proxy, a crashed agent looks like one whose gossip is lost.
                let may_have_lost_gossip = from.is_gossip_proxied && doubts_itself;
                if (has_lost_gossip || may_have_lost_gossip) && host.check == Check::NoEndpoint {
                    expectation.demand = None;
                }

                // Nor can one at a wrong address tell its own faults from those of others.
                if from.is_misaddressed {
                    expectation.demand = None;
                }

                let is_dispensable = has_alternative && has_failed(host);
                expectation.track_withdrawal(is_dispensable, world.now);

                if let Some(client) = client {
                    expectation.check(client, host, world)?;
                }
            }

            if let Some(client) = client
                && is_cut_off
            {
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
            absent_since: None,
            vacant_since: None,
            was_seen_vacant: false,
            was_misaddressed: false,
            dispensable_since: None,
        }
    }

    /// Finds out whether only the host's agent can still show that its service works.
    fn track_absence(
        &mut self,
        from: &WebHost,
        host: &WebHost,
        is_cut_off: bool,
        world: &Simulation,
    ) {
        let now = world.now;
        if !world.is_paused(host.index) {
            self.unpaused_at = now;
        }

        if has_contact(from, host, world) {
            self.absent_since = None;
            if world.is_running(from.index) {
                self.needs_agent = false;
                self.has_missed_departure = false;
            }
            return;
        }

        let absent_since = *self.absent_since.get_or_insert(now);
        let is_down = host.service != Service::Working || !from.reaches(host);
        let may_never_have_answered = is_down && now < absent_since + LATEST_FIRST_PROBE;

        // Behind a proxy, a closed port and a dead host look like any other failure.
        let looks_vacant = host.service == Service::Stopped
            || !from.reaches(host)
            || (is_down && from.has_mesh_proxy);

        // An open port may be the proxy's, and one beside a frozen agent may be frozen too.
        let is_open_port_in_doubt =
            from.has_mesh_proxy || now >= self.unpaused_at + TOLERATED_PAUSE;

        self.needs_agent |= may_never_have_answered
            || (looks_vacant && !is_cut_off)
            || (is_open_port_in_doubt && host.check != Check::Http)
            || host.check == Check::NoEndpoint
            || host.service == Service::PoweredOff;
        self.has_missed_departure |= !world.is_running(from.index);
    }

    /// Finds out whether the client's agent can know that the address has been vacant.
    fn track_vacancy(&mut self, host: &WebHost, doubts_itself: bool, is_pair: bool, now: Instant) {
        let Some(absent_since) = self.absent_since else {
            self.vacant_since = None;
            self.was_seen_vacant = false;
            return;
        };
        if !matches!(host.service, Service::PoweredOff | Service::Stopped) {
            self.vacant_since = None;
            return;
        }

        let vacant_since = *self.vacant_since.get_or_insert(now);
        let has_outlived_agent = vacant_since > absent_since;
        if has_outlived_agent && doubts_itself {
            self.vacant_since = Some(now);
            return;
        }

        let unnoticed = match host.check {
            _ if !has_outlived_agent && host.has_mesh_proxy => FIRST_PROBE_WITHIN + SYN_RETRY,
            _ if !has_outlived_agent => FIRST_PROBE_WITHIN,
            Check::Unchecked => UNCHECKED_PROBE_GAP,
            Check::Http | Check::UnannouncedHttp | Check::Tcp | Check::NoEndpoint => {
                CHECKED_PROBE_GAP
            }
        };
        let may_be_own_blip = has_outlived_agent && is_pair && host.service == Service::PoweredOff;
        let excused = if may_be_own_blip {
            EXCUSED_SILENCE
        } else {
            Duration::ZERO
        };
        self.was_seen_vacant |= now >= vacant_since + unnoticed + excused;
    }

    fn update_demand(&mut self, from: &WebHost, host: &WebHost, world: &Simulation) {
        let now = world.now;
        let demand = self.demand_now(from, host, has_contact(from, host, world), world);
        if demand != self.demand {
            self.demand = demand;
            self.due_at = match demand {
                Some(Demand::Omit) => now + DROP_WITHIN,
                Some(Demand::Offer) | None => now + RETURN_WITHIN,
            };
        }

        let has_become_misaddressed = host.is_misaddressed && !self.was_misaddressed;
        self.was_misaddressed = host.is_misaddressed;
        if has_become_misaddressed {
            self.due_at = now + MISADDRESS_DROP_WITHIN;
        }

        // An agent that was paused learns of a death only afterwards.
        if demand == Some(Demand::Omit) && world.is_paused(from.index) {
            self.due_at = self.due_at.max(now + RETURN_WITHIN);
        }
    }

    fn track_withdrawal(&mut self, is_dispensable: bool, now: Instant) {
        if is_dispensable {
            self.dispensable_since.get_or_insert(now);
        } else if self.dispensable_since.take().is_some() {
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
        if !from.reaches(host) || host.is_misaddressed {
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
                let knows_of_reuse = self.was_seen_vacant && !self.has_missed_departure;
                knows_of_reuse || (is_http_checked && status != 200)
            }
        };
        is_detectable.then_some(Demand::Omit)
    }

    fn check(&self, client: &Client, host: &WebHost, world: &Simulation) -> Result<(), Violation> {
        let demand = match self.dispensable_since {
            Some(since) if world.now >= since + WITHDRAW_WITHIN => Some(Demand::Omit),
            Some(_) if self.demand == Some(Demand::Offer) => None,
            _ if world.now < self.due_at => None,
            _ => self.demand,
        };

        let fault = match (demand, client.offered.contains(&host.index)) {
            (Some(Demand::Omit), true) => Fault::OffersDeadService,
            (Some(Demand::Offer), false) => Fault::OmitsWorkingService,
            _ => return Ok(()),
        };
        let members = world.gossip(client.host).membership().members.into_values();
        let statuses: Vec<_> = members
            .filter(|member| member.name.as_str() == host.name)
            .map(|member| {
                let is_unreachable = world.gossip(client.host).is_unreachable(member.id);
                let for_how_long = world.now - member.since;
                (member.status, for_how_long, member.reach, is_unreachable)
            })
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

fn has_contact(from: &WebHost, host: &WebHost, world: &Simulation) -> bool {
    from.gossips_with(host) && host.has_working_agent(world) && !host.is_misaddressed
}

/// Returns true if the agent on `from` hears none of the others, although some run.
fn is_cut_off(from: &WebHost, hosts: &[WebHost], world: &Simulation) -> bool {
    let others = hosts.iter().filter(|host| host.index != from.index);
    let mut running = others
        .filter(|host| host.has_working_agent(world))
        .peekable();
    running.peek().is_some() && running.all(|host| !from.gossips_with(host))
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

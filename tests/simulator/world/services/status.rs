//! Runs the shipped status on the agents of a web fleet that have clients, and carries out the commands that it suggests.

use std::{collections::BTreeSet, num::NonZeroU16, time::Duration};

use chronik_core::{
    bootstrap::Author,
    membership::{MemberStatus, Membership},
    node::NodeId,
    seats::{Participation, SuccessionRequest},
    view::View,
};
use chronik_rules::{
    seat_change::SeatChange,
    status::{self, Command, Contact, Facts, Launcher, Leadership, Settings, Status},
};

use super::{
    ServiceFleet,
    host::{Check, WebHost},
};
use crate::world::{HostIndex, Simulation, servers::SimBootstrapSettings};

/// A bug that is injected through the inputs or the result of the shipped status.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum StatusMutant {
    /// A member that answers only over TCP passes for a healthy one.
    IgnoresTransport,
    /// A service is forgotten when its host fails.
    ForgetsDeadServices,
    /// A suspected member counts as alive.
    CountsSuspects,
    /// A service's state comes from its agent's announcement, and not from the view.
    IgnoresView,
    /// A member stays failed although a new agent has its address.
    KeepsReplacedHost,
    /// A member that has left counts as failed.
    BlamesLeaver,
}

/// A status, with the answers of the same agent to other questions at the same time.
pub(crate) struct Answers {
    pub(crate) status: Status,
    pub(crate) membership: Membership,
    pub(crate) voters_alive: usize,
    pub(crate) voters: BTreeSet<NodeId>,
    /// The members whose endpoint DNS offers; `None` while it gives no answer.
    pub(crate) offered: Option<BTreeSet<NodeId>>,
}

impl ServiceFleet {
    /// Starts whole agents, with `--bootstrap-expect` if `expect` is not zero. Only the `serving` hosts have an endpoint.
    pub(crate) fn start_agents(size: usize, serving: &[HostIndex], expect: u16, seed: u64) -> Self {
        let mut world = Simulation::new(seed);
        world.history.is_paused = true;

        let seeds: Vec<_> = (0..size.min(3)).map(Simulation::addr_of).collect();
        let mut hosts = Vec::new();
        for _ in 0..size {
            let index = world.add_server(SimBootstrapSettings::expect(expect), seeds.clone());
            world.set_participation(index, Participation::Voter);

            let check = if serving.contains(&index) {
                Check::Http
            } else {
                Check::NoEndpoint
            };
            let mut host = WebHost::new(index, check, world.now);
            host.expect = NonZeroU16::new(expect);
            hosts.push(host);
        }

        Self::launch(world, hosts, None)
    }

    /// Advances the time without the checks of the view.
    pub(crate) fn advance(&mut self, time: Duration) {
        let end = self.world.now + time;
        while self.world.now < end {
            self.tick();
        }
    }

    /// Returns the hosts whose agents can be asked for their status.
    pub(crate) fn observers(&self) -> Vec<HostIndex> {
        let hosts = self.clients.keys().copied();
        hosts.filter(|host| !self.world.is_paused(*host)).collect()
    }

    pub(crate) fn name(&self, host: HostIndex) -> &str {
        &self.hosts[host].name
    }

    pub(crate) fn answers(&mut self, host: HostIndex, mutant: Option<StatusMutant>) -> Answers {
        self.world.machine_mut(host).unwrap().refresh_contact();
        let machine = self.world.machine(host);
        let view = self.clients[&host].tracker.current();

        let no_view = View::default();
        let unreachable = machine.gossip().unreachable_members();
        let mut contact = Contact {
            unreachable: &unreachable,
            renewal_refusal: machine.renewal_refusal(self.world.now),
            ..Contact::new(view)
        };
        if mutant == Some(StatusMutant::IgnoresView) {
            contact.view = &no_view;
        }

        let status = status::assess(&Facts {
            me: machine.me().id,
            now: self.world.now,
            membership: &distort(machine.membership(), mutant),
            bootstrap: machine.bootstrap_status(),
            quorum: machine.quorum(),
            roster: machine.roster(),
            encryption: &machine.secrecy(),
            verdict: None,
            leadership: Leadership {
                committed_at: None,
                claimed_leader: None,
            },
            data_lost: BTreeSet::new(),
            server: None,
            launcher: Launcher {
                obstacle: None,
                is_launching: false,
            },
            backups: None,
            contact,
            settings: Settings::default(),
            standalone: Vec::new(),
        });

        let voters = machine.bootstrap_status().cluster.iter();
        let voters = voters.flat_map(|cluster| &cluster.voters);
        let offered = view.members().map(|members| {
            let serving = members.iter().filter(|member| !member.endpoints.is_empty());
            serving.map(|member| member.id).collect()
        });
        Answers {
            status,
            membership: machine.membership().clone(),
            voters_alive: machine.quorum().voters_alive,
            voters: voters.filter_map(|voter| voter.id).collect(),
            offered,
        }
    }

    /// Runs a command on `host` as its route does. Returns the reason if it is refused.
    pub(crate) fn run_command(&mut self, host: HostIndex, command: &Command) -> Result<(), String> {
        let at_ms = self.world.unix_ms + self.world.elapsed().as_millis() as u64;

        self.world.drive_machine(host, |machine, now| {
            let cluster = machine.bootstrap_status().cluster.clone();
            let unreachable = machine.gossip().unreachable_members();
            let change = cluster.as_ref().map(|cluster| SeatChange {
                last_copies: &machine.roster().list.last_copies,
                me: machine.me().id,
                membership: machine.membership(),
                cluster,
                quorum: machine.quorum(),
                size: machine.roster().list.target_size,
                unreachable: &unreachable,
            });

            let plan = match command {
                Command::Forget(node) => {
                    let by = Author {
                        at_ms,
                        ..Author::default()
                    };
                    let result = machine.forget(node.id, by, now);
                    return result.map(drop).map_err(|error| error.to_string());
                }
                Command::RenewVoters => {
                    let result = machine.renew_voters(now);
                    return result.map(drop).map_err(|error| error.to_string());
                }
                Command::ReplaceVoter(node) => change
                    .unwrap()
                    .plan_replacement(&node.to_string())
                    .map(Some),
                Command::AddVoter(node) => change.unwrap().plan_addition(&node.to_string()),
            };

            let plan = plan.map_err(|refusal| refusal.to_string())?;
            machine.request_succession(plan.map(|plan| SuccessionRequest {
                successor: plan.successor,
                predecessor: plan.predecessor,
                until: now + Duration::from_secs(4),
            }));
            Ok(())
        })
    }
}

fn distort(membership: &Membership, mutant: Option<StatusMutant>) -> Membership {
    let mut membership = membership.clone();
    for member in membership.members.values_mut() {
        match (mutant, member.status) {
            (Some(StatusMutant::IgnoresTransport), _) => member.reach = None,
            (Some(StatusMutant::ForgetsDeadServices), MemberStatus::Failed) => {
                std::sync::Arc::make_mut(&mut member.metadata)
                    .endpoints
                    .clear();
            }
            (Some(StatusMutant::CountsSuspects), MemberStatus::Suspect) => {
                member.status = MemberStatus::Alive;
            }
            (Some(StatusMutant::KeepsReplacedHost), MemberStatus::Failed) => {
                member.addr.set_port(1)
            }
            (Some(StatusMutant::BlamesLeaver), MemberStatus::Left) => {
                member.status = MemberStatus::Failed;
            }
            _ => {}
        }
    }
    membership
}

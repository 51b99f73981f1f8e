//! The core as others see it: the snapshot for readers, and the log for operators.

use std::{
    net::SocketAddr,
    sync::Arc,
    time::{Duration, Instant},
};

use tokio::sync::watch;

use super::{lasting::Lasting, noticing::Noticing};
use crate::{
    budget::Use,
    gossip::DialUse,
    machine::{Machine, Seed},
    membership::Membership,
    retry_join::Update,
    servers::{Seen, ServerHealth},
    snapshot::{About, Discovery, ProviderReport, Snapshot, Versions, Writes},
};

/// Interval at which a snapshot is published though nothing has changed, so that `last_heard` stays true.
const REFRESH: Duration = Duration::from_secs(1);
/// Time for which a refresh waits for something else to wake the task; with members, a probe will.
const REFRESH_SLACK: Duration = Duration::from_millis(400);
/// Target of the lines about single members, for `--log-level`.
const MEMBERS: &str = "chronik_agent::members";

/// The publisher of snapshots. The last one stands in the channel, and nowhere else.
pub(super) struct Publisher {
    about: Arc<About>,
    discovery: Arc<Discovery>,
    /// The server beside the agent, if a driver asks it.
    server: Option<Arc<Seen>>,
    /// Published on its own channel because [`Snapshot`] is a public struct that cannot gain fields.
    pub(super) server_health: watch::Sender<ServerHealth>,
    pub(super) versions: watch::Sender<Arc<Versions>>,
    snapshots: watch::Sender<Arc<Snapshot>>,
    noticing: Noticing,
    lasting: Lasting,
    refresh_at: Instant,
}

impl Publisher {
    /// A publisher, and the end from which its snapshots are read.
    pub(super) fn new(
        machine: &Machine,
        about: Arc<About>,
        reports: Vec<ProviderReport>,
    ) -> (Self, watch::Receiver<Arc<Snapshot>>) {
        let refresh_at = about.started.instant;
        let discovery = Arc::new(Discovery { index: 1, providers: reports });
        let first = Arc::new(snapshot(machine, &about, &discovery, None, None, refresh_at));
        let noticing = Noticing::new(&first);
        let (snapshots, seen) = watch::channel(first);
        let lasting = Lasting::default();
        let server_health = watch::Sender::default();
        let versions = watch::Sender::new(versions(machine));
        (
            Self {
                about,
                discovery,
                server: None,
                server_health,
                versions,
                snapshots,
                noticing,
                lasting,
                refresh_at,
            },
            seen,
        )
    }

    /// The time at which the task has to wake for a refresh.
    pub(super) fn due(&self) -> Instant {
        self.refresh_at + REFRESH_SLACK
    }

    /// Makes a snapshot due in this turn.
    pub(super) fn refresh(&mut self, now: Instant) {
        self.refresh_at = now;
    }

    /// Takes in a provider's report.
    pub(super) fn take_update(&mut self, Update { position, report }: Update) {
        let discovery = Arc::make_mut(&mut self.discovery);
        // One that was asked until a moment ago may have been another one.
        let known = discovery.providers.get_mut(position).filter(|known| known.spec == report.spec);
        if let Some(known) = known {
            *known = report;
            discovery.index += 1;
        }
    }

    /// Takes these for the reports of the providers.
    pub(super) fn set_providers(&mut self, reports: Vec<ProviderReport>) {
        self.discovery = Arc::new(Discovery { index: self.discovery.index + 1, providers: reports });
    }

    /// The seeds of all providers, each with the name of its own.
    pub(super) fn seeds(&self) -> Vec<Seed> {
        let seeds = (1..).zip(&self.discovery.providers).flat_map(|(number, report)| {
            let by: Arc<str> =
                format!("provider {}, number {number} of `chronik-agent discovery`", report.provider).into();
            report.addrs.iter().map(move |addr| Seed { addr: *addr, by: by.clone() })
        });
        seeds.collect()
    }

    /// The zone in which a provider sees the instance at this address.
    pub(super) fn zone_of(&self, addr: SocketAddr) -> Option<String> {
        self.discovery.providers.iter().find_map(|report| report.instances.get(&addr)?.zone.clone())
    }

    /// Takes in how the server beside the agent was seen last.
    pub(super) fn take_server(&mut self, seen: Seen, now: Instant) {
        if self.server.as_ref().is_none_or(|last| last.index != seen.index) {
            self.refresh(now);
        }
        self.server = Some(Arc::new(seen));
    }

    /// True while a provider has not answered at all.
    pub(super) fn has_unheard_provider(&self) -> bool {
        self.discovery.providers.iter().any(|report| report.answered.is_none())
    }

    /// True if there is something new to see, or a refresh is due.
    pub(super) fn is_due(&self, machine: &Machine, now: Instant) -> bool {
        let last = self.snapshots.borrow();
        last.membership.index != machine.membership().index
            || last.founding.index != machine.founding().index
            || last.quorum.index != machine.quorum().index
            || now >= self.refresh_at
    }

    /// Publishes a snapshot, and logs the changes since the last one. `leave_by` is the deadline of an agent that says
    /// goodbye.
    pub(super) fn publish(
        &mut self,
        machine: &Machine,
        (budgets, writes): (Vec<Use>, Writes),
        leave_by: Option<Instant>,
        now: Instant,
    ) {
        self.refresh_at = now + REFRESH;
        let budgets = [budgets, dials(machine.gossip().dial_use())].concat();
        let last = self.snapshots.borrow().clone();
        let mut next = Snapshot {
            budgets,
            writes,
            notices: last.notices.clone(),
            ..snapshot(machine, &self.about, &self.discovery, self.server.clone(), leave_by, now)
        };
        for notice in self.noticing.follow(&last, &next) {
            notice.log(
                &humantime::format_rfc3339_seconds(self.about.started.wall_at(notice.since)).to_string(),
            );
            Arc::make_mut(&mut next.notices).add(notice);
        }
        let next = Arc::new(next);
        if last.membership.index != next.membership.index {
            self.versions.send_replace(versions(machine));
            log_changes(&last.membership, &next.membership);
        }
        self.lasting.follow(&next.founding, &self.about, now);
        let has_news = last.membership.index != next.membership.index
            || last.quorum.index != next.quorum.index
            || last.founding.index != next.founding.index
            || last.discovery.index != next.discovery.index
            || last.notices.last() != next.notices.last()
            || server_index(&last) != server_index(&next)
            || last.joined != next.joined
            || last.leaving != next.leaving;
        // A reader that waits for a change is not woken for a refresh.
        self.snapshots.send_if_modified(|current| {
            *current = next;
            has_news
        });
    }
}

fn versions(machine: &Machine) -> Arc<Versions> {
    let ids = machine.membership().members.keys();
    Arc::new(ids.filter_map(|id| Some((*id, machine.gossip().agent_version(*id)?.clone()))).collect())
}

fn server_index(snapshot: &Snapshot) -> Option<u64> {
    snapshot.server.as_ref().map(|server| server.index)
}

/// The present state as readers see it.
fn snapshot(
    machine: &Machine,
    about: &Arc<About>,
    discovery: &Arc<Discovery>,
    server: Option<Arc<Seen>>,
    leave_by: Option<Instant>,
    now: Instant,
) -> Snapshot {
    Snapshot {
        about: about.clone(),
        membership: Arc::new(machine.membership().clone()),
        quorum: Arc::new(machine.quorum().clone()),
        founding: Arc::new(machine.founding().clone()),
        discovery: discovery.clone(),
        server,
        counters: machine.counters(),
        budgets: Vec::new(),
        writes: Writes::default(),
        notices: Arc::default(),
        encryption: machine.secrecy(),
        joined: machine.gossip().joined(),
        leaving: leave_by.is_some(),
        taken: now,
    }
}

fn dials(DialUse { in_flight, waiting, given_up }: DialUse) -> Vec<Use> {
    let (most, waits) = (DialUse::MAX_IN_FLIGHT, DialUse::MAX_WAITING);
    let under_way = Use { name: "dials", used: in_flight, limit: most, refused: 0 };
    vec![under_way, Use { name: "dials_waiting", used: waiting, limit: waits, refused: given_up }]
}

/// Logs each member whose status or epoch has changed, or that is new, for those who follow one; others read the notices.
fn log_changes(before: &Membership, after: &Membership) {
    for (id, member) in &after.members {
        let before = before.members.get(id);
        let (name, addr, status) = (&member.name, member.addr, member.status);
        match before {
            Some(before) if before.status == status && before.epoch == member.epoch => {}
            Some(before) => {
                tracing::debug!(target: MEMBERS, %name, %id, %addr, %status, was = %before.status, "member")
            }
            None => tracing::debug!(target: MEMBERS, %name, %id, %addr, %status, "member"),
        }
    }
}

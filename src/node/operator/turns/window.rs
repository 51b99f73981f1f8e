//! Replicates the maintenance window, during which no voter is replaced automatically. Performs no I/O.
//!
//! The window is a last-writer-wins register in a reserved gossip tag, `VERSION:SECONDS`. Every server's agent repeats
//! it in its own tag, so it outlives the agent that opened it. The highest version wins, and within one version the
//! earliest end. The tag holds the remaining time instead of a time of day, so clocks need not agree. A tag is always
//! at least as long as the true remainder, so repeating it never shortens the window, and an agent that knows a window
//! never extends it.

use std::{
    cmp::{Ordering, Reverse},
    fmt,
    time::{Duration, Instant},
};

use chronik_core::{
    membership::{Member, Membership, ReservedTag},
    node::{NodeId, Role},
};

use crate::api::maintenance::MAX_DURATION;

/// Interval at which the remaining time in the tag is updated. A restarted agent overestimates it by at most this much.
const REFRESH_INTERVAL: Duration = Duration::from_secs(30);
/// Time for which a window is remembered after its scheduled end, so that no outdated tag reopens it. It covers several
/// refresh intervals.
const RETENTION: Duration = Duration::from_secs(120);

/// One agent's copy of the maintenance window.
///
/// Call [`Self::merge`] at least once a second, then publish [`Self::tag`].
#[derive(Debug, Clone, Default, PartialEq)]
pub(crate) struct Maintenance {
    window: Option<Window>,
    /// The tag that this agent publishes, and the time at which it was computed.
    published: Option<(WindowTag, Instant)>,
}

#[derive(Debug, Clone, Copy, PartialEq)]
struct Window {
    version: u64,
    end: Instant,
    forget_at: Instant,
    /// True if the operator's command was sent to this agent, which then publishes the window even as an observer.
    is_local: bool,
}

/// The value of the reserved tag. Zero seconds mean that the window has ended.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct WindowTag {
    version: u64,
    seconds: u64,
}

impl Maintenance {
    /// Returns the end of the window if it is open at `now`.
    pub(crate) fn until(&self, now: Instant) -> Option<Instant> {
        self.window
            .map(|window| window.end)
            .filter(|end| *end > now)
    }

    /// Replaces the window with one that ends after `duration`, which is zero to close it.
    ///
    /// The new version supersedes all that this agent has seen. `unix_ms` only orders concurrent commands.
    pub(crate) fn set(
        &mut self,
        duration: Duration,
        membership: &Membership,
        unix_ms: u64,
        now: Instant,
    ) {
        let mut version = unix_ms;
        for tag in membership.members.values().filter_map(WindowTag::of) {
            version = version.max(tag.version.saturating_add(1));
        }
        if let Some(window) = self.window {
            version = version.max(window.version.saturating_add(1));
        }

        let is_local = true;
        self.replace(version, now + duration, is_local);
    }

    /// Adopts the latest window among the other members' tags, and updates the tag of this agent, `me`.
    pub(crate) fn merge(&mut self, membership: &Membership, me: NodeId, now: Instant) {
        // Only live members count, because the tag of a member that is down can be of any age.
        let peer_tags = || {
            membership
                .active()
                .filter(|member| member.id != me)
                .filter_map(WindowTag::of)
        };

        // The highest version wins, and within one version the earliest end.
        if let Some(tag) = peer_tags().max_by_key(|tag| (tag.version, Reverse(tag.seconds))) {
            self.adopt(tag, now);
        }

        // An ended window is kept while a peer still publishes an open one, which this agent would otherwise adopt.
        let is_expired = self.window.is_some_and(|window| now >= window.forget_at);
        if is_expired && !peer_tags().any(WindowTag::is_open) {
            self.window = None;
        }

        // A server's agent publishes any window. An observer publishes only one that was set through its own API.
        let is_server = membership
            .members
            .get(&me)
            .is_some_and(|member| member.role == Role::Server);
        self.refresh_tag(is_server, now);
    }

    /// Merges another member's tag into this agent's window. A higher version replaces the window, the same version can
    /// only shorten it, and a lower one is ignored. An agent without a window adopts only an open one.
    fn adopt(&mut self, tag: WindowTag, now: Instant) {
        let end = now + Duration::from_secs(tag.seconds);
        let is_local = false;
        let Some(window) = &mut self.window else {
            // Adopting an ended window would pass it back and forth, and it would never be forgotten.
            if tag.is_open() {
                self.replace(tag.version, end, is_local);
            }
            return;
        };

        match tag.version.cmp(&window.version) {
            Ordering::Less => {}
            Ordering::Equal => window.end = window.end.min(end),
            Ordering::Greater => self.replace(tag.version, end, is_local),
        }
    }

    /// Recomputes the published tag, unless it is recent and differs only in the remaining time.
    fn refresh_tag(&mut self, is_server: bool, now: Instant) {
        let Some(window) = self.window.filter(|window| is_server || window.is_local) else {
            self.published = None;
            return;
        };

        let current = window.tag(now);
        let is_up_to_date = self
            .published
            .is_some_and(|(last, at)| last.agrees_with(current) && now < at + REFRESH_INTERVAL);
        if !is_up_to_date {
            self.published = Some((current, now));
        }
    }

    /// Returns the value of this agent's tag.
    pub(crate) fn tag(&self) -> Option<String> {
        self.published.map(|(tag, _)| tag.to_string())
    }

    /// Returns the names of the live servers' agents whose tags do not match this agent's window yet.
    pub(crate) fn unconfirmed(&self, membership: &Membership, now: Instant) -> Vec<String> {
        let open_version =
            |tag: Option<WindowTag>| tag.filter(|tag| tag.is_open()).map(|tag| tag.version);
        let expected = open_version(self.window.map(|window| window.tag(now)));

        let differing = membership
            .active_servers()
            .filter(|member| open_version(WindowTag::of(member)) != expected);
        let mut names: Vec<_> = differing.map(|member| member.name.to_string()).collect();
        names.sort();
        names
    }

    fn replace(&mut self, version: u64, end: Instant, is_local: bool) {
        // The new window is remembered for at least as long as the previous one would have been, because a member that
        // is cut off keeps the previous one open until its scheduled end.
        let forget_at = self
            .window
            .map_or(end, |previous| previous.forget_at)
            .max(end + RETENTION);
        self.window = Some(Window {
            version,
            end,
            forget_at,
            is_local,
        });
    }
}

impl Window {
    fn tag(self, now: Instant) -> WindowTag {
        let remaining = self.end.saturating_duration_since(now);
        WindowTag {
            version: self.version,
            seconds: remaining.as_secs() + u64::from(remaining.subsec_nanos() > 0),
        }
    }
}

impl WindowTag {
    /// Returns a member's tag, unless it is missing or invalid.
    fn of(member: &Member) -> Option<Self> {
        let (version, seconds) = ReservedTag::Maintenance.of(&member.tags)?.split_once(':')?;
        let seconds = seconds.parse::<u64>().ok()?.min(MAX_DURATION.as_secs());
        Some(Self {
            version: version.parse().ok()?,
            seconds,
        })
    }

    fn is_open(self) -> bool {
        self.seconds > 0
    }

    fn agrees_with(self, other: Self) -> bool {
        self.version == other.version && self.is_open() == other.is_open()
    }
}

impl fmt::Display for WindowTag {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}:{}", self.version, self.seconds)
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use super::*;
    use chronik_core::{
        membership::{BootstrapSummary, MemberStatus, Metadata},
        node::{Epoch, Tags},
        signing::NodeKey,
    };

    #[test]
    fn window_survives_a_restart_of_each_agent_and_ends_on_time() {
        let mut cluster = Cluster::new();
        cluster.set(0, 600, 1);
        for agent in 0..3 {
            cluster.member(agent).status = MemberStatus::Failed;
            cluster.run(100);
            cluster.restart(agent);
            cluster.run(40);
        }
        cluster.run(179);
        assert_eq!(cluster.open(), [true; 3]);
        cluster.run(2);
        assert_eq!(cluster.open(), [false; 3]);
        cluster.run(300);
        assert!(
            cluster
                .membership
                .members
                .values()
                .all(|member| member.tags.is_empty())
        );
    }

    #[test]
    fn later_command_wins_even_if_its_clock_is_behind() {
        let mut cluster = Cluster::new();
        cluster.set(0, 600, 9_000_000);
        cluster.set(1, 0, 5_000);
        assert_eq!(cluster.open(), [false; 3]);
        cluster.restart(2);
        cluster.run(1);
        cluster.set(2, 60, 1);
        assert_eq!(cluster.open(), [true; 3]);
        cluster.run(61);
        assert_eq!(cluster.open(), [false; 3]);
    }

    #[test]
    fn member_that_missed_the_end_does_not_reopen_the_window() {
        let mut cluster = Cluster::new();
        cluster.set(0, 3600, 1);
        cluster.member(0).status = MemberStatus::Failed;
        cluster.set(1, 0, 2);
        cluster.run(1000);
        cluster.restart(2);
        cluster.run(1);
        assert_eq!(cluster.open(), [true, false, false]);
        cluster.member(0).status = MemberStatus::Alive;
        cluster.run(1);
        assert_eq!(cluster.open(), [false; 3]);
    }

    #[test]
    fn tag_that_never_changes_opens_one_window_of_limited_length() {
        for (value, is_valid) in [
            ("7:18446744073709551615", true),
            ("7:-1", false),
            ("soon", false),
        ] {
            let mut cluster = Cluster::new();
            ReservedTag::Maintenance.write(
                &mut Arc::make_mut(&mut cluster.member(1).metadata).tags,
                Some(value),
            );
            for (hours, is_open) in [(0, is_valid), (23, is_valid), (25, false), (26, false)] {
                let now = cluster.now + Duration::from_secs(hours * 3600);
                cluster.agents[0].merge(&cluster.membership, id(0), now);
                assert_eq!(
                    cluster.agents[0].until(now).is_some(),
                    is_open,
                    "{value} after {hours} h"
                );
            }
        }
    }

    /// Three agents with a shared member list. A failed member neither sends nor receives.
    struct Cluster {
        agents: [Maintenance; 3],
        membership: Membership,
        now: Instant,
    }

    fn id(agent: usize) -> NodeId {
        NodeKey::new(&[u8::try_from(agent).unwrap(); 32].into()).id()
    }

    impl Cluster {
        #[expect(clippy::disallowed_methods, reason = "the origin of simulated time")]
        fn new() -> Self {
            let mut cluster = Self {
                agents: Default::default(),
                membership: Membership::default(),
                now: Instant::now(),
            };
            (0..3).for_each(|agent| cluster.restart(agent));
            cluster
        }

        fn restart(&mut self, agent: usize) {
            let metadata = Metadata {
                name: format!("n{agent}").parse().unwrap(),
                role: Role::Server,
                expect: None,
                endpoints: [].into(),
                tags: Tags::new(),
                bootstrap: BootstrapSummary::default(),
            };
            let member = Member {
                id: id(agent),
                addr: "127.0.0.1:1".parse().unwrap(),
                status: MemberStatus::Alive,
                metadata: Arc::new(metadata),
                epoch: Epoch(1),
                since: self.now,
                last_heard: None,
                degraded: false,
                rtt: None,
                reach: None,
                coordinate: None,
            };
            self.membership.members.insert(member.id, member);
            self.agents[agent] = Maintenance::default();
        }

        fn member(&mut self, agent: usize) -> &mut Member {
            self.membership.members.get_mut(&id(agent)).unwrap()
        }

        fn set(&mut self, agent: usize, seconds: u64, unix_ms: u64) {
            self.agents[agent].set(
                Duration::from_secs(seconds),
                &self.membership,
                unix_ms,
                self.now,
            );
            self.gossip();
            self.gossip();
        }

        fn run(&mut self, seconds: u64) {
            for _ in 0..seconds {
                self.now += Duration::from_secs(1);
                self.gossip();
            }
        }

        fn gossip(&mut self) {
            for (agent, maintenance) in self.agents.iter_mut().enumerate() {
                let id = id(agent);
                if self.membership.members[&id].status.is_active() {
                    maintenance.merge(&self.membership, id, self.now);
                    let member = self.membership.members.get_mut(&id).unwrap();
                    ReservedTag::Maintenance.write(
                        &mut Arc::make_mut(&mut member.metadata).tags,
                        maintenance.tag().as_deref(),
                    );
                }
            }
        }

        fn open(&self) -> [bool; 3] {
            self.agents
                .each_ref()
                .map(|agent| agent.until(self.now).is_some())
        }
    }
}

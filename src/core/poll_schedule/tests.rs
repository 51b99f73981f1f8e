//! Tests of the intervals, and of the calls that a large fleet makes.

use std::{net::SocketAddr, num::NonZeroU16, sync::Arc};

use super::*;
use crate::{
    membership::{Member, MemberStatus, Membership, Metadata, ReservedTag},
    node::{Epoch, NodeId, Role},
    quorum::Quorum,
};

const SECOND: Duration = Duration::from_secs(1);
const SPEC: &str = "provider=aws tag_key=chronik tag_value=server";
const EC2: PollIntervals = PollIntervals {
    floor: Duration::from_secs(15),
    settled: Duration::from_secs(300),
    is_rationed: true,
};
const DNS: PollIntervals = PollIntervals {
    floor: Duration::from_secs(2),
    settled: Duration::from_secs(30),
    is_rationed: false,
};
const LISTED: PollOutcome = PollOutcome::Listed { valid_for: None };

const SEED: u16 = 0;
const ME: u16 = 1;
const PEER: u16 = 2;
const PROVIDER_WORKS: bool = false;
const PROVIDER_FAILS: bool = true;

#[expect(
    clippy::disallowed_methods,
    reason = "tests need an arbitrary start time"
)]
fn start() -> Instant {
    Instant::now()
}

fn id(number: u16) -> NodeId {
    (u128::from(number) + 1).to_be_bytes().try_into().unwrap()
}

fn addr(number: u16) -> SocketAddr {
    let [high, low] = number.to_be_bytes();
    ([10, 0, high, low], 7946).into()
}

fn member(number: u16, spec: &str, is_failing: bool) -> Member {
    let mut metadata = Metadata::placeholder(id(number));
    ReservedTag::Seeds.write(
        &mut metadata.tags,
        announcement([(spec, is_failing)].into_iter()).as_deref(),
    );
    Member {
        id: id(number),
        addr: addr(number),
        status: MemberStatus::Alive,
        metadata: Arc::new(metadata),
        epoch: Epoch(1),
        since: start(),
        last_heard: None,
        degraded: false,
        rtt: None,
        reach: None,
        coordinate: None,
    }
}

fn fleet(members: impl IntoIterator<Item = Member>) -> Membership {
    Membership {
        index: 1,
        members: members
            .into_iter()
            .map(|member| (member.id, member))
            .collect(),
    }
}

/// Returns live servers whose provider works.
fn servers(numbers: impl IntoIterator<Item = u16>) -> Membership {
    fleet(numbers.into_iter().map(|number| {
        let mut server = member(number, SPEC, PROVIDER_WORKS);
        Arc::make_mut(&mut server.metadata).role = Role::Server;
        server
    }))
}

fn fail(membership: &mut Membership, number: u16, now: Instant) {
    let member = membership.members.get_mut(&id(number)).unwrap();
    member.status = MemberStatus::Failed;
    member.since = now;
}

/// One agent, whose provider lists only [`SEED`].
struct Agent {
    number: u16,
    schedule: PollSchedule,
    now: Instant,
    expect: Option<NonZeroU16>,
    has_cluster: bool,
    is_voter: bool,
    is_stale: bool,
    is_unlisted: bool,
}

impl Agent {
    fn new(number: u16) -> Self {
        Self {
            number,
            schedule: PollSchedule::new(SPEC, number.into()),
            now: start(),
            expect: None,
            has_cluster: true,
            is_voter: false,
            is_stale: false,
            is_unlisted: false,
        }
    }

    /// Returns the time until the next poll.
    fn update_view(&mut self, membership: &Membership) -> Duration {
        let quorum = Quorum {
            stale: self.is_stale,
            ..Quorum::forming(membership, self.expect)
        };
        let view = PollView {
            me: id(self.number),
            membership,
            quorum: &quorum,
            has_cluster: self.has_cluster,
            is_voter: self.is_voter,
            seeds: &[addr(SEED)],
        };
        self.schedule.handle_view(&view, self.now);
        self.schedule
            .next_poll()
            .unwrap()
            .saturating_duration_since(self.now)
    }

    /// Polls when that is due, and returns the time until the next poll.
    fn poll(
        &mut self,
        intervals: PollIntervals,
        outcome: PollOutcome,
        membership: &Membership,
    ) -> Duration {
        self.now = self.schedule.next_poll().unwrap_or(self.now);
        self.schedule.handle_poll(Poll {
            intervals,
            outcome,
            is_unlisted: self.is_unlisted,
            began: self.now,
            ended: self.now,
        });
        self.update_view(membership)
    }
}

/// Agents must meet within 60 seconds of being listed, of which five are left for connecting.
#[test]
fn lone_agent_never_waits_longer_than_55_seconds_or_less_than_the_floor() {
    let alone = fleet([member(ME, SPEC, PROVIDER_WORKS)]);

    for intervals in [EC2, DNS] {
        for outcome in [LISTED, PollOutcome::Failed, PollOutcome::Throttled] {
            let mut agent = Agent::new(ME);
            for _ in 0..200 {
                let wait = agent.poll(intervals, outcome, &alone);
                assert!(
                    (intervals.floor..=55 * SECOND).contains(&wait),
                    "{intervals:?}, {outcome:?}: {wait:?}"
                );
            }
        }
    }
}

/// An agent is settled if it has peers and has polled its provider successfully since it found them.
#[test]
fn agent_is_settled_from_its_first_poll_after_joining_until_it_is_alone() {
    let alone = fleet([member(ME, SPEC, PROVIDER_WORKS)]);
    let pair = fleet([
        member(ME, SPEC, PROVIDER_WORKS),
        member(PEER, SPEC, PROVIDER_WORKS),
    ]);
    let mut agent = Agent::new(ME);

    agent.poll(EC2, LISTED, &alone);
    agent.update_view(&pair);
    assert!(
        !agent.schedule.is_settled(),
        "its only poll preceded the join"
    );

    agent.poll(EC2, LISTED, &pair);
    assert!(agent.schedule.is_settled());

    agent.update_view(&alone);
    assert!(!agent.schedule.is_settled());
}

#[test]
fn ttl_shortens_the_interval_down_to_five_seconds() {
    let pair = fleet([
        member(ME, SPEC, PROVIDER_WORKS),
        member(PEER, SPEC, PROVIDER_WORKS),
    ]);

    for (ttl, expected) in [(7, 7), (0, 5)] {
        let outcome = PollOutcome::Listed {
            valid_for: Some(ttl * SECOND),
        };

        // `poll` returns the time until the next poll.
        let wait = Agent::new(ME).poll(DNS, outcome, &pair);

        assert_eq!(wait, expected * SECOND, "TTL of {ttl} s");
    }
}

/// EC2 allows 20 calls of `DescribeInstances` per second. The bounds are the rates in the manual, with room for jitter.
#[test]
fn thousand_agents_stay_within_the_rate_limit_of_ec2() {
    // Sums the rates of all agents, each taken from the wait after its third poll, when start-up is over.
    let calls_per_second = |outcome, view_of: &dyn Fn(u16) -> Arc<Membership>| -> f64 {
        let rate = |number| {
            let mut agent = Agent::new(number);
            let membership = view_of(number);
            let waits: Vec<_> = (0..3)
                .map(|_| agent.poll(EC2, outcome, &membership))
                .collect();
            1.0 / waits[2].as_secs_f64()
        };
        (0..1_000).map(rate).sum()
    };
    let healthy = Arc::new(fleet(
        (0..1_000).map(|number| member(number, SPEC, PROVIDER_WORKS)),
    ));
    let failing = Arc::new(fleet(
        (0..1_000).map(|number| member(number, SPEC, PROVIDER_FAILS)),
    ));
    let alone = |number| Arc::new(fleet([member(number, SPEC, PROVIDER_WORKS)]));

    let when_healthy = calls_per_second(LISTED, &|_| healthy.clone());
    let when_throttled = calls_per_second(PollOutcome::Throttled, &|_| failing.clone());
    let when_isolated = calls_per_second(LISTED, &alone);

    // Three agents poll every 20 to 30 s, and the rest almost never.
    assert!(when_healthy < 0.16, "{when_healthy}");
    // Retries are slowed to the rate of 100 agents that poll every 50 to 55 s.
    assert!(when_throttled < 2.1, "{when_throttled}");
    // All 1,000 poll every 50 to 55 s.
    assert!(when_isolated < 19.2, "{when_isolated}");
}

/// Of the agents with the same spec and datacenter, the three with the lowest ids poll for the rest.
#[test]
fn agent_takes_over_from_members_that_cannot_poll_for_it() {
    const STANDBY: u16 = 9;
    const GROUP_SIZE: u32 = 4;
    const JITTER_PER_MEMBER: Duration = Duration::from_millis(100);
    let others_with = |change: &dyn Fn(u16) -> Member| {
        fleet(
            (1..4)
                .map(change)
                .chain([member(STANDBY, SPEC, PROVIDER_WORKS)]),
        )
    };
    let working = others_with(&|number| member(number, SPEC, PROVIDER_WORKS));
    let in_other_datacenter = |number| {
        let mut member = member(number, SPEC, PROVIDER_WORKS);
        ReservedTag::Datacenter.write(&mut Arc::make_mut(&mut member.metadata).tags, Some("west"));
        member
    };
    let failing = |number| member(number, SPEC, PROVIDER_FAILS);
    let with_other_spec = |number| member(number, "provider=aws tag_key=other", PROVIDER_WORKS);
    let failed = |number| Member {
        status: MemberStatus::Failed,
        ..member(number, SPEC, PROVIDER_WORKS)
    };

    for (case, changed) in [
        ("failing provider", others_with(&failing)),
        ("other spec", others_with(&with_other_spec)),
        ("other datacenter", others_with(&in_other_datacenter)),
        ("failed members", others_with(&failed)),
    ] {
        // The first result may lack this host, so the agent polls once more before it relies on the others.
        let mut agent = Agent::new(STANDBY);
        let first_wait = agent.poll(EC2, LISTED, &working);
        assert!(
            first_wait <= EC2.floor + JITTER_PER_MEMBER * GROUP_SIZE,
            "{case}"
        );

        // On standby, it waits one usual interval per member, with a jitter of 50%.
        let standby_wait = agent.poll(EC2, LISTED, &working);
        assert!(standby_wait >= EC2.settled * GROUP_SIZE / 2, "{case}");

        // A minute into that wait, the other three stop polling for it.
        agent.now += 60 * SECOND;
        let takeover_wait = agent.update_view(&changed);
        assert!(
            takeover_wait <= 10 * SECOND,
            "{case}: a takeover may take ten seconds"
        );
    }
}

#[test]
fn death_of_a_seed_brings_the_next_poll_forward() {
    let with_seed = |status| {
        let seed = Member {
            status,
            ..member(SEED, SPEC, PROVIDER_WORKS)
        };
        fleet([
            seed,
            member(ME, SPEC, PROVIDER_WORKS),
            member(PEER, SPEC, PROVIDER_WORKS),
        ])
    };
    let mut agent = Agent::new(ME);
    let regular_wait = agent.poll(EC2, LISTED, &with_seed(MemberStatus::Alive));
    assert!(regular_wait >= 20 * SECOND);

    // The seed fails one second before the minimum interval between polls has passed.
    agent.now += EC2.floor - SECOND;
    let remaining_wait = agent.update_view(&with_seed(MemberStatus::Failed));

    assert_eq!(remaining_wait, SECOND, "the floor still applies");
}

/// Each range must also be used, because its jitter keeps a fleet from polling in step.
#[test]
fn regular_waits_fill_their_range() {
    let frequent = PollIntervals {
        settled: 10 * SECOND,
        ..DNS
    };
    let rare = PollIntervals {
        settled: 60 * SECOND,
        ..DNS
    };

    // The agent has the highest id, so it is on standby among four or more.
    for (intervals, outcome, members, shortest, longest) in [
        (frequent, LISTED, 2, 5, 15),
        (rare, LISTED, 4, 30, 45),
        (DNS, PollOutcome::Failed, 2, 20, 30),
        (EC2, LISTED, 1, 50, 55),
        (EC2, LISTED, 3, 20, 30),
        (EC2, LISTED, 4, 600, 1_800),
        (EC2, PollOutcome::Failed, 4, 50, 55),
        (EC2, PollOutcome::Failed, 200, 100, 110),
    ] {
        let membership = servers(1..=members);
        let mut agent = Agent::new(members);
        let polls_during_backoff = 10;

        let waits = (0..200).map(|_| agent.poll(intervals, outcome, &membership));
        let waits = Vec::from_iter(waits.skip(polls_during_backoff));

        let case = format!("{intervals:?}, {outcome:?}, {members} members: {waits:?}");
        let [shortest, longest] = [shortest * SECOND, longest * SECOND];
        let margin = (longest - shortest) / 10;
        assert!(
            (shortest..shortest + margin).contains(waits.iter().min().unwrap()),
            "{case}"
        );
        assert!(
            (longest - margin..=longest).contains(waits.iter().max().unwrap()),
            "{case}"
        );
    }
}

#[test]
fn backoff_doubles_and_starts_again_after_a_recovery() {
    let intervals = PollIntervals {
        floor: 2 * SECOND,
        ..EC2
    };

    for number in 0..20 {
        let alone = servers([number]);
        let mut agent = Agent::new(number);

        for (outcome, shortest, longest) in [
            (LISTED, 2, 2),
            (LISTED, 2, 4),
            (LISTED, 4, 8),
            (PollOutcome::Failed, 8, 16),
            (PollOutcome::Failed, 16, 32),
            (PollOutcome::Failed, 50, 55),
            (LISTED, 2, 2),
            (PollOutcome::Throttled, 50, 55),
        ] {
            let wait = agent.poll(intervals, outcome, &alone);

            assert!(
                (shortest * SECOND..=longest * SECOND).contains(&wait),
                "agent {number}, {outcome:?}: {wait:?}"
            );
        }
    }
}

#[test]
fn only_a_new_loss_of_a_seed_or_voter_brings_the_poll_forward() {
    let voter = 3;
    let observer = 4;
    let mut membership = servers([ME, PEER, voter]);
    for number in [SEED, observer] {
        membership
            .members
            .insert(id(number), member(number, SPEC, PROVIDER_WORKS));
    }
    let mut agent = Agent::new(ME);

    for (lost, is_brought_forward) in [
        (observer, false),
        (voter, true),
        (SEED, true),
        (SEED, false),
    ] {
        let regular_wait = agent.poll(DNS, LISTED, &membership);

        fail(&mut membership, lost, agent.now);

        let expected = if is_brought_forward {
            DNS.floor
        } else {
            regular_wait
        };
        assert_eq!(agent.update_view(&membership), expected, "member {lost}");
    }
}

#[test]
fn request_brings_the_poll_forward_unless_it_is_answered_or_left_to_others() {
    let on_standby = 4;
    let membership = servers(1..=4);

    for (case, number, outcome, is_newer_than_poll, is_granted) in [
        ("on duty", ME, LISTED, true, true),
        ("already answered", ME, LISTED, false, false),
        ("on standby", on_standby, LISTED, true, false),
        ("throttled", ME, PollOutcome::Throttled, true, false),
    ] {
        let mut agent = Agent::new(number);
        agent.poll(EC2, LISTED, &membership);
        let regular_wait = agent.poll(EC2, outcome, &membership);
        let asked_at = if is_newer_than_poll {
            agent.now + SECOND
        } else {
            agent.now - SECOND
        };

        agent.schedule.handle_request(asked_at);

        let expected = if is_granted { EC2.floor } else { regular_wait };
        assert_eq!(agent.update_view(&membership), expected, "{case}");
    }
}

#[test]
fn agent_with_a_stale_view_searches_two_seconds_after_the_last_message() {
    let mut membership = servers([ME, PEER]);
    let mut agent = Agent::new(ME);
    let regular_wait = agent.poll(DNS, LISTED, &membership);
    membership.members.get_mut(&id(PEER)).unwrap().last_heard = Some(agent.now);
    agent.is_stale = true;

    agent.now += SECOND;
    assert_eq!(agent.update_view(&membership), regular_wait - SECOND);

    agent.now += SECOND;
    let wait = agent.update_view(&membership);
    assert!((SECOND..=5 * SECOND).contains(&wait), "{wait:?}");
}

#[test]
fn server_searches_until_it_has_its_expected_peers_and_a_cluster() {
    let membership = servers([ME, PEER]);

    for (expect, has_cluster, duty) in [
        (2, true, Duty::Polling),
        (2, false, Duty::Searching),
        (3, true, Duty::Searching),
        (0, false, Duty::Polling),
    ] {
        let mut agent = Agent::new(ME);
        agent.expect = NonZeroU16::new(expect);
        agent.has_cluster = has_cluster;

        agent.poll(EC2, LISTED, &membership);

        assert_eq!(agent.schedule.duty, duty, "{expect}, {has_cluster}");
    }
}

#[test]
fn voter_leaves_standby_for_an_hour_after_another_has_gone_missing() {
    let standby = Duty::Standby { group_size: 4 };

    for (is_voter, missing_seconds, duty) in [
        (true, 3_599, Duty::Polling),
        (true, 3_600, standby),
        (false, 0, standby),
    ] {
        let mut membership = servers(1..=5);
        let mut agent = Agent::new(4);
        agent.is_voter = is_voter;
        fail(&mut membership, 5, agent.now);
        agent.now += missing_seconds * SECOND;

        agent.poll(EC2, LISTED, &membership);

        assert_eq!(agent.schedule.duty, duty, "{is_voter}, {missing_seconds} s");
    }
}

#[test]
fn only_an_unlisted_server_that_may_vote_polls_below_the_floor() {
    let pair = servers([ME, PEER]);
    let observers = fleet([ME, PEER].map(|number| member(number, SPEC, PROVIDER_WORKS)));

    for (case, membership, has_cluster, outcome, hurries) in [
        ("server", &pair, true, LISTED, true),
        ("observer", &observers, true, LISTED, false),
        ("no cluster to join", &pair, false, LISTED, false),
        ("failed poll", &pair, true, PollOutcome::Failed, false),
    ] {
        let mut agent = Agent::new(ME);
        agent.is_unlisted = true;
        agent.has_cluster = has_cluster;

        let wait = agent.poll(EC2, outcome, membership);

        assert_eq!(wait < EC2.floor, hurries, "{case}: {wait:?}");
    }
}

#[test]
fn unlisted_server_hurries_less_with_time_and_in_a_large_fleet() {
    let mut agent = Agent::new(ME);
    agent.is_unlisted = true;
    let began = agent.now;

    assert_eq!(agent.poll(EC2, LISTED, &servers(1..=100)), 10 * SECOND);

    let wait = agent.poll(EC2, LISTED, &servers([ME, PEER]));
    assert_eq!(wait, (agent.now - began) / 4);
}

#[test]
fn server_hurries_while_an_ended_instance_is_listed_at_its_address() {
    let pair = servers([ME, PEER]);
    let mut agent = Agent::new(ME);
    assert!(agent.poll(EC2, LISTED, &pair) >= EC2.floor);

    agent.schedule.handle_outdated_instance();

    assert!(agent.update_view(&pair) < 3 * SECOND);
    assert!(agent.poll(EC2, LISTED, &pair) >= EC2.floor);
}

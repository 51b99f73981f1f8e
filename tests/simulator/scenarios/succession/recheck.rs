//! A server fails so shortly before a request that its check has not noticed. No answer may rest on its copy.

use std::time::{Duration, Instant};

use chronik_core::{
    membership::{ReservedTag, check_results::CheckState},
    seats::{Holder, Incomplete, MustStay, PlannedStop},
    turn::{Ask, DEFAULT_DRAIN_TIME, HostTurn, Purpose, RestartFacts, RestartResponse, Until},
    view::own_check::{DEFAULT_TIMEOUT, OwnCheck},
};
use rand::{RngExt as _, SeedableRng as _, rngs::StdRng};

use super::{
    FOUNDERS, SECOND,
    group::Group,
    seats::{default_group, with_data},
};
use crate::{support::seed_count, world::HostIndex};

const STEP: Duration = Duration::from_millis(50);
const ASKER: HostIndex = FOUNDERS[0];
const OTHERS: [HostIndex; 2] = [FOUNDERS[1], FOUNDERS[2]];
const REQUESTS: [Request; 3] = [
    Request::Go(PlannedStop::Permanent),
    Request::Go(PlannedStop::Temporary),
    Request::Health,
];

#[test]
fn request_is_refused_if_a_server_has_just_failed() {
    for (seed, request) in seed_count::each_case(16, &REQUESTS) {
        let answer = ask_after_failure(seed, request, None);

        assert!(
            matches!(answer, Err(MustStay::CopyNeeded(Incomplete::Failing(_)))),
            "seed {seed}, {request:?}: {answer:?}"
        );
    }
}

#[test]
fn check_catches_each_mutant() {
    for mutant in [Mutant::AnswersFromLastResult, Mutant::TrustsRunningAttempt] {
        for request in REQUESTS {
            let is_granted = |seed| ask_after_failure(seed, request, Some(mutant)).is_ok();

            assert!((0..64).any(is_granted), "{mutant:?}, {request:?}");
        }
    }
}

#[test]
fn turn_is_not_granted_if_a_server_fails_during_the_drain() {
    for (seed, agent) in seed_count::each_case(16, &[Agent::Runs, Agent::Restarts]) {
        for state in [State::Stopped, State::Hung, State::Serving] {
            let is_granted = is_granted_after_drain(seed, state, agent, None);

            assert_eq!(
                is_granted,
                state == State::Serving,
                "seed {seed}, {state:?}"
            );
        }
    }
}

#[test]
fn check_catches_a_turn_that_rests_on_earlier_answers() {
    for (mutant, agent) in [
        (Mutant::IgnoresDrain, Agent::Runs),
        (Mutant::TrustsStoredTurn, Agent::Restarts),
    ] {
        let is_granted = |seed| is_granted_after_drain(seed, State::Stopped, agent, Some(mutant));

        assert!((0..16).any(is_granted), "{mutant:?}");
    }
}

#[test]
fn request_is_granted_despite_slow_checks_and_a_blip() {
    for (seed, request) in seed_count::each_case(8, &REQUESTS) {
        let mut hosts = Hosts::new(seed, None);
        hosts.check_time = [0, 1, 25][seed as usize % 3] * SECOND;
        hosts.group.cluster.world.cut(&[ASKER], &OTHERS[..1]);

        hosts.ask(request);
        hosts.run_for(SECOND / 2);
        hosts.group.cluster.world.heal();

        assert_eq!(hosts.decision(), Ok(()), "seed {seed}, {request:?}");
    }
}

/// The first server has passed long before the second has caught up.
#[test]
fn request_that_has_waited_does_not_rest_on_earlier_answers() {
    let [first, second] = OTHERS;
    let mut hosts = Hosts::new(0, None);
    hosts.servers[second].state = State::Stopped;
    hosts.run_for(10 * SECOND);
    hosts.ask(Request::Go(PlannedStop::Permanent));
    hosts.run_for(60 * SECOND);

    hosts.servers[first].state = State::Hung;
    hosts.servers[second].state = State::Serving;
    hosts.run_for(30 * SECOND);

    assert!(!hosts.was_marked);
}

#[test]
fn agent_that_restarts_during_a_request_is_asked_again() {
    let mut hosts = Hosts::new(0, None);
    hosts.check_time = SECOND;
    hosts.ask(Request::Go(PlannedStop::Permanent));
    hosts.run_for(SECOND / 2);

    hosts.group.power_off(&OTHERS[..1]);
    hosts.group.power_on(OTHERS[0]);
    hosts.run_for(30 * SECOND);

    assert_eq!(hosts.decision(), Ok(()));
}

#[test]
fn host_stays_and_says_why_while_an_answer_is_missing() {
    let mut hosts = Hosts::new(0, None);
    hosts.check_time = 300 * SECOND;
    hosts.ask(Request::Go(PlannedStop::Temporary));
    hosts.run_for(10 * SECOND);

    assert!(matches!(hosts.decision(), Err(MustStay::Unconfirmed(_))));
    assert!(!hosts.was_marked);
}

/// The request expires unanswered, while this host's turn goes on.
#[test]
fn expired_request_leaves_no_timer() {
    let mut hosts = Hosts::new(0, None);
    hosts.ask(Request::Go(PlannedStop::Temporary));
    assert_eq!(hosts.decision(), Ok(()));

    hosts.check_time = 300 * SECOND;
    hosts.ask(Request::Health);
    hosts.run_for(70 * SECOND);

    let world = &hosts.group.cluster.world;
    assert!(world.machine(ASKER).poll_timeout() >= Some(world.now));
}

/// A large fleet does not evaluate every change of a member.
#[test]
fn failing_check_of_a_voter_counts_in_a_large_fleet() {
    let mut hosts = Hosts::new(0, None);
    hosts.group.launch(16);
    hosts.run_for(30 * SECOND);

    hosts.servers[OTHERS[0]].state = State::Stopped;
    hosts.run_for(6 * SECOND);

    for &host in &hosts.group.cluster.hosts {
        let roster = hosts.group.cluster.world.machine(host).roster();
        assert_eq!(roster.list.copies.checked().count(), 2, "host {host}");
    }
}

fn ask_after_failure(seed: u64, request: Request, mutant: Option<Mutant>) -> Result<(), MustStay> {
    let mut rng = StdRng::seed_from_u64(seed);
    let mut hosts = Hosts::new(seed, mutant);
    hosts.check_time = STEP * rng.random_range(0..30);
    hosts.run_for(STEP * rng.random_range(40..80));

    let failed = OTHERS[rng.random_range(0..2)];
    hosts.servers[failed].state = if rng.random() {
        State::Stopped
    } else {
        State::Hung
    };
    hosts.run_for(STEP * rng.random_range(0..20));

    hosts.ask(request);
    let answer = hosts.decision();
    assert!(answer.is_ok() || !hosts.was_marked, "seed {seed}");
    answer
}

/// Follows `maintenance run` for 30 s. Another server gets this `state` at any point of the drain.
fn is_granted_after_drain(seed: u64, state: State, agent: Agent, mutant: Option<Mutant>) -> bool {
    let mut rng = StdRng::seed_from_u64(seed);
    let mut hosts = Hosts::new(seed, mutant);
    let lead_time = rng.random_range(2 * STEP..DEFAULT_DRAIN_TIME);
    let mut turn = HostTurn::default();
    let ask = Ask {
        owner: "patching".to_owned(),
        purpose: Purpose::Restart,
        timeout: 900 * SECOND,
        until: Until::Exit,
    };

    hosts.ask(Request::Go(PlannedStop::Temporary));
    for _ in 0..600 {
        let world = &mut hosts.group.cluster.world;
        let now = world.now;
        let list = &world.machine(ASKER).roster().list;
        let facts = RestartFacts {
            is_server_needed: list.check_turn(None).is_err(),
            ..RestartFacts::default()
        };
        let is_open = turn.request_restart(&ask, facts, now) == RestartResponse::Open;
        if turn.is_granted(&ask.owner) && (is_open || mutant == Some(Mutant::TrustsStoredTurn)) {
            return true;
        }

        let drained_at = turn.drained_at();
        let since = drained_at.filter(|_at| mutant != Some(Mutant::IgnoresDrain));
        let may_go = list.check_turn(since).is_ok();
        turn.observe_seat(world.id(ASKER), "asker", may_go, true, now);
        if !may_go && drained_at.is_some_and(|at| at <= now) {
            world.drive_machine(ASKER, |machine, now| machine.request_recheck(now, now));
        }

        if drained_at.is_some_and(|at| at <= now + lead_time) {
            hosts.servers[OTHERS[0]].state = state;
            if agent == Agent::Restarts {
                hosts.group.power_off(&[ASKER]);
                hosts.group.power_on(ASKER);
                turn = HostTurn::new(100, turn.held(), false, now);
                hosts.ask(Request::Go(PlannedStop::Temporary));
            }
        }
        hosts.run_for(STEP);
    }
    false
}

/// What the asking agent does when the other server fails.
#[derive(Debug, Clone, Copy, PartialEq)]
enum Agent {
    Runs,
    Restarts,
}

#[derive(Debug, Clone, Copy, PartialEq)]
enum Mutant {
    /// An agent answers as long as its check is announced as passing.
    AnswersFromLastResult,
    /// An attempt counts from its end, although the server may have failed since it responded.
    TrustsRunningAttempt,
    /// A turn needs no answers from after its drain.
    IgnoresDrain,
    /// A turn that was stored during its drain counts as granted.
    TrustsStoredTurn,
}

#[derive(Debug, Clone, Copy, PartialEq)]
enum Request {
    Go(PlannedStop),
    /// `health --for caught-up`.
    Health,
}

#[derive(Debug, Clone, Copy, PartialEq)]
enum State {
    Serving,
    Stopped,
    Hung,
}

#[derive(Debug, Clone, Copy)]
struct Attempt {
    began: Instant,
    ends: Instant,
    passes: bool,
}

/// A server, and its agent's check.
struct Server {
    state: State,
    check: OwnCheck,
    result: CheckState,
    attempt: Option<Attempt>,
    last_start: Instant,
}

struct Hosts {
    group: Group,
    mutant: Option<Mutant>,
    servers: [Server; 3],
    /// The time that a successful attempt takes.
    check_time: Duration,
    asked: Option<(Request, Instant, Vec<Holder>)>,
    was_marked: bool,
}

impl Hosts {
    fn new(seed: u64, mutant: Option<Mutant>) -> Self {
        let group = with_data(default_group(seed));
        let servers = FOUNDERS.map(|_host| Server {
            state: State::Serving,
            check: OwnCheck::default(),
            result: CheckState::Passing,
            attempt: None,
            last_start: group.cluster.world.now,
        });

        let mut hosts = Self {
            group,
            mutant,
            servers,
            check_time: Duration::ZERO,
            asked: None,
            was_marked: false,
        };
        hosts.run_for(3 * SECOND);
        hosts
    }

    fn ask(&mut self, request: Request) {
        let world = &mut self.group.cluster.world;
        let copies = &world.machine(ASKER).roster().list.copies;
        let holders = Vec::from_iter(copies.checked().cloned());
        self.asked = Some((request, world.now, holders));

        world.drive_machine(ASKER, |machine, now| match request {
            Request::Go(planned_stop) => machine.set_planned_stop(Some(planned_stop)),
            Request::Health => machine.request_recheck(now, now),
        });
    }

    /// Runs until the request is granted or refused, for at most a minute.
    fn decision(&mut self) -> Result<(), MustStay> {
        let deadline = self.group.cluster.world.now + 60 * SECOND;
        loop {
            let world = &self.group.cluster.world;
            let list = &world.machine(ASKER).roster().list;
            let answer = match self.asked.as_ref().unwrap() {
                (Request::Go(planned_stop), ..) => list.check_stop(*planned_stop),
                (Request::Health, since, holders) => list.check_again(holders, *since),
            };

            if !answer.as_ref().is_err_and(MustStay::is_pending) || world.now > deadline {
                return answer;
            }
            self.run_for(STEP);
        }
    }

    fn run_for(&mut self, time: Duration) {
        let end = self.group.cluster.world.now + time;
        while self.group.cluster.world.now < end {
            for host in FOUNDERS {
                self.start_attempt_if_due(host);
                self.publish_result(host);
            }
            self.group.cluster.world.run_for(STEP);

            let list = &self.group.cluster.world.machine(ASKER).roster().list;
            self.was_marked |= list
                .copies
                .holders
                .iter()
                .any(|it| it.planned_stop.is_some());
        }
    }

    fn start_attempt_if_due(&mut self, host: HostIndex) {
        let world = &self.group.cluster.world;
        let server = &mut self.servers[host];
        let asked_at = world.machine(host).latest_recheck();
        let is_due = world.now >= OwnCheck::next_start(server.last_start, asked_at);
        if server.attempt.is_some() || !is_due {
            return;
        }

        let time = match server.state {
            State::Serving => self.check_time,
            State::Stopped => Duration::ZERO,
            State::Hung => DEFAULT_TIMEOUT,
        };
        server.last_start = world.now;
        server.attempt = Some(Attempt {
            began: world.now,
            ends: world.now + time,
            passes: server.state == State::Serving,
        });
    }

    fn publish_result(&mut self, host: HostIndex) {
        let world = &mut self.group.cluster.world;
        let server = &mut self.servers[host];
        let ended = server.attempt.take_if(|it| it.ends <= world.now);
        if let Some(result) = ended.and_then(|it| server.check.handle_result(it.passes)) {
            server.result = result;
        }

        let is_passing = server.result == CheckState::Passing;
        let passed = ended.filter(|attempt| attempt.passes);
        let passed_since = match self.mutant {
            None | Some(Mutant::IgnoresDrain | Mutant::TrustsStoredTurn) => {
                passed.map(|attempt| attempt.began)
            }
            Some(Mutant::TrustsRunningAttempt) => passed.map(|attempt| attempt.ends),
            Some(Mutant::AnswersFromLastResult) => is_passing.then_some(world.now),
        };
        let tag = if is_passing {
            "data=passing,copy"
        } else {
            "data=failing"
        };

        world.drive_machine(host, |machine, now| {
            machine.set_tag(ReservedTag::Checks, Some(tag), now);
            if let Some(began) = passed_since {
                machine.handle_passed_checks(began, now);
            }
        });
    }
}

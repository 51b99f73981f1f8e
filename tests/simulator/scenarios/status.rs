//! Adds faults to a fleet without servers, one after another, and checks the status of its agents.
//!
//! The faults then end: either the hosts are repaired, or they stay dead and an operator runs the suggested commands.
//! `STATUS_SEEDS=0..1000` selects other random seeds.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use chronik_core::membership::MemberStatus;
use chronik_rules::status::{Advice, Code, Command, Health, Platform, Problem, Status};
use rand::{RngExt as _, SeedableRng as _, rngs::StdRng, seq::IndexedRandom as _};

use crate::{
    support::seed_count,
    world::{
        HostIndex,
        services::{
            ServiceFleet,
            host::Service,
            status::{Answers, StatusMutant},
        },
    },
};

const STEP: Duration = Duration::from_millis(500);
/// The time within which every agent must show a fault.
const DETECTION_TIME: Duration = Duration::from_secs(40);
/// The time within which every problem must have ended. A member counts as flapping for some minutes.
const RECOVERY_TIME: Duration = Duration::from_secs(600);

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Property {
    /// Every faulty host has a problem or a note with a fix.
    FaultIsShown,
    /// A cluster without faults has no problem.
    NoFalseAlarm,
    /// Adding a fault never improves the verdict.
    VerdictNeverImproves,
    /// Counts and names agree with `members`, `quorum`, `voters` and DNS.
    AnswersAgree,
    /// Every problem ends once its cause has.
    ProblemEnds,
    /// A suggested command is accepted.
    CommandIsAccepted,
}

type Outcome = Result<(), (Property, String)>;

/// What happens to one host, and lasts until the repair.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Event {
    ServiceFails,
    AgentCrashes,
    Freeze,
    PowerLoss,
    Isolation,
    GossipBlocked,
    UdpBlocked,
    Drain,
    Leave,
    /// A new agent without state takes the address.
    Reinstall,
}

const EVENTS: [Event; 10] = [
    Event::ServiceFails,
    Event::AgentCrashes,
    Event::Freeze,
    Event::PowerLoss,
    Event::Isolation,
    Event::GossipBlocked,
    Event::UdpBlocked,
    Event::Drain,
    Event::Leave,
    Event::Reinstall,
];

impl Event {
    fn is_fault(self) -> bool {
        !matches!(self, Self::Drain | Self::Leave | Self::Reinstall)
    }

    fn ends_agent(self) -> bool {
        matches!(self, Self::AgentCrashes | Self::PowerLoss | Self::Leave)
    }
}

struct Run {
    fleet: ServiceFleet,
    serving: Vec<HostIndex>,
    events: Vec<(HostIndex, Event)>,
    /// The last verdict of each observer, with the voters that it counted then.
    verdicts: BTreeMap<HostIndex, Answers>,
    mutant: Option<StatusMutant>,
}

#[test]
fn status_is_true_among_random_faults() {
    let mut failures = Vec::new();
    for seed in seed_count::selected("STATUS_SEEDS", 320) {
        if let Err(violation) = run_seed(seed) {
            failures.push(format!("seed {seed}: {violation:?}"));
        }
    }

    assert!(failures.is_empty(), "{}", failures.join("\n"));
}

#[test]
fn each_mutant_is_caught() {
    use Event::{AgentCrashes, Leave, PowerLoss, Reinstall, ServiceFails, UdpBlocked};
    use Property::{AnswersAgree, FaultIsShown, NoFalseAlarm, ProblemEnds, VerdictNeverImproves};

    let cases: [(StatusMutant, &[Event], Property); 7] = [
        (StatusMutant::IgnoresTransport, &[UdpBlocked], FaultIsShown),
        (
            StatusMutant::ForgetsDeadServices,
            &[ServiceFails, PowerLoss],
            VerdictNeverImproves,
        ),
        (StatusMutant::CountsSuspects, &[PowerLoss], AnswersAgree),
        (StatusMutant::IgnoresView, &[AgentCrashes], AnswersAgree),
        (StatusMutant::KeepsReplacedHost, &[Reinstall], NoFalseAlarm),
        (StatusMutant::BlamesLeaver, &[Leave], NoFalseAlarm),
        (StatusMutant::KeepsReplacedHost, &[PowerLoss], ProblemEnds),
    ];

    for (mutant, events, expected) in cases {
        let caught_in = (0..20).find(|seed| {
            let outcome = run_on_service_host(events, *seed, Some(mutant));
            outcome.is_err_and(|(property, _)| property == expected)
        });

        let seed = caught_in.unwrap_or_else(|| panic!("{mutant:?} never violates {expected:?}"));
        assert_eq!(run_on_service_host(events, seed, None), Ok(()));
    }
}

/// Lets these events happen to the only host of a service, in a fleet with voters, and then repairs it.
fn run_on_service_host(events: &[Event], seed: u64, mutant: Option<StatusMutant>) -> Outcome {
    let host = 5;
    let mut run = Run::start(host + 1, vec![host], 3, seed);
    run.mutant = mutant;

    run.check_settled()?;
    for event in events {
        run.add(host, *event)?;
    }
    run.finish(false, &mut StdRng::seed_from_u64(seed))
}

fn run_seed(seed: u64) -> Outcome {
    let mut rng = StdRng::seed_from_u64(seed);
    let size = *[2, 3, 5, 12].choose(&mut rng).unwrap();
    let expect = if size > 2 && rng.random() { 3 } else { 0 };
    let instances = *[1, 2, size].choose(&mut rng).unwrap();
    let serving = Vec::from_iter(size - instances..size);

    let mut run = Run::start(size, serving, expect, seed);
    let outcome = run.play(&mut rng);

    outcome.map_err(|(property, detail)| {
        let events = &run.events;
        let detail = format!("{size} hosts, expect {expect}, {events:?}: {detail}");
        (property, detail)
    })
}

impl Run {
    fn start(size: usize, serving: Vec<HostIndex>, expect: u16, seed: u64) -> Self {
        let mut fleet = ServiceFleet::start_agents(size, &serving, expect, seed);
        fleet.advance(DETECTION_TIME);

        Self {
            fleet,
            serving,
            events: Vec::new(),
            verdicts: BTreeMap::new(),
            mutant: None,
        }
    }

    fn play(&mut self, rng: &mut StdRng) -> Outcome {
        self.check_settled()?;

        for _ in 0..rng.random_range(1..=4) {
            if let Some((host, event)) = self.choose_event(rng) {
                self.add(host, event)?;
            }
        }
        self.finish(rng.random(), rng)
    }

    fn add(&mut self, host: HostIndex, event: Event) -> Outcome {
        self.begin(host, event);
        self.watch(DETECTION_TIME, event.is_fault())?;
        self.check_settled()
    }

    fn finish(&mut self, is_loss_permanent: bool, rng: &mut StdRng) -> Outcome {
        self.repair(is_loss_permanent, rng);
        self.watch(DETECTION_TIME, false)?;
        self.await_end_of_problems(is_loss_permanent)
    }

    /// A host that has had an event can only lose its power afterwards. The service's hosts are hit most often.
    fn choose_event(&self, rng: &mut StdRng) -> Option<(HostIndex, Event)> {
        let host = if rng.random() {
            *self.serving.choose(rng)?
        } else {
            rng.random_range(0..self.fleet.size())
        };

        let event = match self.last_event(host) {
            None | Some(Event::Reinstall) => *EVENTS.choose(rng)?,
            Some(Event::PowerLoss | Event::Leave) => return None,
            Some(_) => Event::PowerLoss,
        };
        // Isolated hosts reach each other, so a second one would partly repair the first.
        if event == Event::Isolation && !self.hosts_with(event).is_empty() {
            return None;
        }

        let has_service = self.serving.contains(&host);
        let is_last_observer = self.fleet.observers() == [host];
        let is_possible = (event != Event::ServiceFails || has_service) && !is_last_observer;
        is_possible.then_some((host, event))
    }

    fn begin(&mut self, host: HostIndex, event: Event) {
        self.events.push((host, event));

        match event {
            Event::ServiceFails => self.fleet.set_service(host, Service::Stopped),
            Event::AgentCrashes => self.fleet.kill_agent(host),
            Event::Freeze => {
                self.fleet.pause_agent(host);
                self.fleet.set_service(host, Service::Frozen);
            }
            Event::PowerLoss => self.fleet.power_off(&[host]),
            Event::Isolation => self.fleet.isolate(&self.hosts_with(event)),
            Event::GossipBlocked => self.fleet.block_gossip(&self.hosts_with(event)),
            Event::UdpBlocked => self.fleet.block_udp(&self.hosts_with(event)),
            Event::Drain => self.fleet.drain(host),
            Event::Leave => {
                self.fleet.drain(host);
                self.fleet.stop_agent(host);
            }
            Event::Reinstall => {
                self.fleet.kill_agent(host);
                self.fleet.delete_state(host);
                self.fleet.start_agent(host);
            }
        }
    }

    /// Ends every event. With `is_loss_permanent`, the hosts that have lost their power stay off.
    fn repair(&mut self, is_loss_permanent: bool, rng: &mut StdRng) {
        self.fleet.isolate(&[]);
        self.fleet.block_gossip(&[]);
        self.fleet.block_udp(&[]);

        for host in 0..self.fleet.size() {
            let Some(event) = self.last_event(host) else {
                continue;
            };
            if event == Event::PowerLoss && is_loss_permanent {
                continue;
            }

            self.fleet.power_on(&[host], Service::Working);
            if event == Event::Freeze {
                self.fleet.resume_agent(host);
            }
            if event == Event::PowerLoss && rng.random() {
                self.fleet.delete_state(host);
            }
            if event.ends_agent() || event == Event::Drain {
                self.fleet.start_agent(host);
            }
        }
    }

    /// Checks at every step what must always hold.
    fn watch(&mut self, time: Duration, has_added_fault: bool) -> Outcome {
        for _ in 0..time.as_millis() / STEP.as_millis() {
            self.fleet.advance(STEP);
            for observer in self.fleet.observers() {
                let answers = self.fleet.answers(observer, self.mutant);
                check_agreement(&answers).map_err(|detail| {
                    violation(Property::AnswersAgree, observer, &detail, &answers.status)
                })?;

                if has_added_fault && let Some(before) = self.verdicts.get(&observer) {
                    check_verdict(observer, before, &answers)?;
                }
            }
        }
        Ok(())
    }

    fn check_settled(&mut self) -> Outcome {
        self.verdicts.clear();
        for observer in self.fleet.observers() {
            let answers = self.fleet.answers(observer, self.mutant);
            self.check_faults_are_shown(observer, &answers.status)?;
            self.check_no_false_alarm(observer, &answers.status)?;
            self.verdicts.insert(observer, answers);
        }
        Ok(())
    }

    fn check_faults_are_shown(&self, observer: HostIndex, status: &Status) -> Outcome {
        let fixable = || status.problems.iter().filter(|it| !it.advice.is_empty());
        // An agent that is cut off, or has never met a host, cannot know what is wrong there.
        if fixable().any(|problem| problem.code == Code::NoContact) {
            return Ok(());
        }

        let mut faulty = BTreeSet::new();
        for host in status.hosts.iter().filter(|host| host.is_faulty()) {
            faulty.insert(host.name.as_str());
        }
        for host in (0..self.fleet.size()).filter(|host| *host != observer) {
            let name = self.fleet.name(host);
            let is_known = status.hosts.iter().any(|host| host.name == name);
            if is_known && self.last_event(host).is_some_and(Event::is_fault) {
                faulty.insert(name);
            }
        }

        for name in faulty {
            if !fixable().any(|problem| may_name(problem, name)) {
                let detail = format!("nothing names {name}");
                return Err(violation(Property::FaultIsShown, observer, &detail, status));
            }
        }
        Ok(())
    }

    fn check_no_false_alarm(&self, observer: HostIndex, status: &Status) -> Outcome {
        // The quorum misses a voter even if it has left on purpose.
        let misses_voter = status.voters.iter().any(|voter| !voter.is_available);
        if misses_voter || self.events.iter().any(|(_, event)| event.is_fault()) {
            return Ok(());
        }

        // Clients miss a service even if all its hosts were taken out on purpose.
        let is_out =
            |host: &HostIndex| matches!(self.last_event(*host), Some(Event::Drain | Event::Leave));
        let knows_service = status.hosts.iter().any(|host| !host.services.is_empty());
        let mut rest = status.clone();
        if knows_service && self.serving.iter().all(is_out) {
            rest.problems
                .retain(|it| it.code != Code::EndpointUnavailable);
            if status.health != Health::Degraded || rest.problems.len() == status.problems.len() {
                let detail = "no host offers the service";
                return Err(violation(Property::FaultIsShown, observer, detail, status));
            }
            rest.health = Health::Healthy;
        }

        if is_clean(&rest) {
            return Ok(());
        }
        Err(violation(Property::NoFalseAlarm, observer, "", status))
    }

    /// Runs the suggested commands, if hosts are permanently lost, until every observer shows a cluster without faults.
    fn await_end_of_problems(&mut self, is_loss_permanent: bool) -> Outcome {
        let interval = Duration::from_secs(10);
        let mut outcome = Ok(());

        for _ in 0..RECOVERY_TIME.as_secs() / interval.as_secs() {
            outcome = Ok(());
            for observer in self.fleet.observers() {
                let status = self.fleet.answers(observer, self.mutant).status;
                if is_clean(&status) || self.needs_new_host(&status, is_loss_permanent) {
                    continue;
                }

                outcome = Err(violation(Property::ProblemEnds, observer, "", &status));
                if let Some(command) = first_command(&status)
                    && (is_loss_permanent || *command == Command::RenewVoters)
                {
                    self.fleet
                        .run_command(observer, command)
                        .map_err(|refusal| {
                            violation(Property::CommandIsAccepted, observer, &refusal, &status)
                        })?;
                }
                break;
            }

            if outcome.is_ok() {
                break;
            }
            self.fleet.advance(interval);
        }
        outcome
    }

    /// Returns true if too few hosts are left for the voters, so that no command can end the problems.
    fn needs_new_host(&self, status: &Status, is_loss_permanent: bool) -> bool {
        let lost =
            (0..self.fleet.size()).filter(|host| self.last_event(*host) == Some(Event::PowerLoss));
        let remaining = self.fleet.size() - lost.count();
        let asks_for_host = fixes(status).contains("start a new host");

        is_loss_permanent && remaining < 3 && asks_for_host
    }

    fn last_event(&self, host: HostIndex) -> Option<Event> {
        let mut events = self.events.iter().rev();
        events.find(|(of, _)| *of == host).map(|(_, event)| *event)
    }

    fn hosts_with(&self, event: Event) -> Vec<HostIndex> {
        let matching = self.events.iter().filter(|(_, other)| *other == event);
        matching.map(|(host, _)| *host).collect()
    }
}

fn check_agreement(answers: &Answers) -> Result<(), String> {
    let status = &answers.status;
    let members = &answers.membership.members;

    let alive = members
        .values()
        .filter(|it| it.status == MemberStatus::Alive);
    if status.counts.alive != alive.count() {
        return Err("`members` counts other agents as alive".to_owned());
    }

    for host in &status.hosts {
        let member = host.id.and_then(|id| members.get(&id));
        if member.is_some_and(|member| member.name.as_str() != host.name) {
            return Err(format!("`members` has another name for {}", host.name));
        }
    }

    let voters = status.hosts.iter().filter(|host| host.has_vote());
    if BTreeSet::from_iter(voters.filter_map(|host| host.id)) != answers.voters {
        return Err("`voters` lists other hosts".to_owned());
    }
    let available = status.voters.iter().filter(|voter| voter.is_available);
    if !answers.voters.is_empty() && available.count() != answers.voters_alive {
        return Err(format!("`quorum` counts {} voters", answers.voters_alive));
    }

    let serving = status
        .hosts
        .iter()
        .filter(|host| host.services.iter().any(|service| service.is_offered()));
    let serving = BTreeSet::from_iter(serving.filter_map(|host| host.id));
    match &answers.offered {
        Some(offered) if *offered != serving => Err("DNS offers other hosts".to_owned()),
        Some(_) | None => Ok(()),
    }
}

/// A verdict may improve if the agents have given a seat to another host meanwhile.
fn check_verdict(observer: HostIndex, before: &Answers, after: &Answers) -> Outcome {
    let severity = |answers: &Answers| match answers.status.health {
        Health::Healthy => 0,
        Health::Degraded => 1,
        Health::Forming | Health::Unavailable => 2,
    };
    if severity(after) >= severity(before) || after.voters != before.voters {
        return Ok(());
    }

    let detail = format!("it was {}", describe(&before.status));
    Err(violation(
        Property::VerdictNeverImproves,
        observer,
        &detail,
        &after.status,
    ))
}

/// Returns true if a status shows no fault. A drain and a new list of voters are worth a note, but are no faults.
fn is_clean(status: &Status) -> bool {
    let is_harmless =
        |problem: &Problem| matches!(problem.code, Code::HostDraining | Code::VoterListRestarted);

    status.health == Health::Healthy
        && status.problems.iter().all(is_harmless)
        && !status.hosts.iter().any(|host| host.is_faulty())
}

/// Returns true if a problem names the host, or counts it among those that do not fit into its message.
fn may_name(problem: &Problem, name: &str) -> bool {
    let mut words = problem.message.split([' ', ',', ':']);
    problem.node.as_deref() == Some(name) || words.any(|word| word == name || word == "more")
}

fn first_command(status: &Status) -> Option<&Command> {
    let advice = status.problems.iter().flat_map(|problem| &problem.advice);
    for step in advice {
        if let Advice::Run { command, .. } = step {
            return Some(command);
        }
    }
    None
}

fn fixes(status: &Status) -> String {
    let problems = status.problems.iter();
    let fixes = problems.filter_map(|problem| Platform::Other.describe(&problem.advice));
    Vec::from_iter(fixes).join(" | ")
}

fn describe(status: &Status) -> String {
    let messages = Vec::from_iter(status.problems.iter().map(|problem| &problem.message));
    format!("{:?} {messages:?}", status.health)
}

fn violation(
    property: Property,
    observer: HostIndex,
    detail: &str,
    status: &Status,
) -> (Property, String) {
    let detail = format!(
        "{detail}; host {observer} shows {}; {}",
        describe(status),
        fixes(status)
    );
    (property, detail)
}

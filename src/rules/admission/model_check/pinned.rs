//! Model check of the rules for a pinned placement, against the shipped rules.
//!
//! Three voters hold one partition each, and a fourth host waits. Servers stop, hosts fail and return, and disks are lost.
//! The agents make every automatic change, and an operator makes every request, but consents only to a replacement.
//! The partitions have one replica or three, or the server has a version whose members must not be changed.

use crate::{
    admission::{
        AbsenceReason, AgentLiveness, AgentServerState, Change, ClusterObservation, Decider,
        OperatorRequest, PersistedOrdinals, Placement, Redundancy, ReplicaGroup, RequestEvaluation,
        VoterCount,
        fixture::{self, CHRONIK, id, member},
        takeover,
    },
    state_search::StateSearch,
};

const VOTERS: usize = 3;
const HOSTS: usize = 4;

const REASSIGNED: &str = "the survivors' data is reassigned";
const UNANNOUNCED: &str = "data is given up without consent";
const DUPLICATE: &str = "two servers run under one ordinal";
const MIXED: &str = "a server takes over with another member's data";
const UNSUPPORTED: &str = "the members of an unsupported version are changed";

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
enum Server {
    OneReplica,
    /// Every voter holds every partition. A takeover may reassign them all, so it still needs consent.
    Replicated,
    Unsupported,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Mutant {
    None,
    /// A replacement gets a new ordinal, as for other servers.
    NewOrdinal,
    /// A waiting server is added without consent, as for other servers.
    FreeGrowth,
    /// A stopped server is taken over although its agent is alive.
    StoppedIsDead,
    /// Every waiting server counts as empty.
    WaitingIsEmpty,
    /// A takeover risks only the data that has no other copy.
    ReplicasSuffice,
    /// Consent overrides the version.
    ConsentOverridesVersion,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
enum Activity {
    Running,
    /// The server has exited, and may already have permission to start again.
    Restarting,
    /// The server waits for the decision, which follows from the current voter list.
    Waiting,
    Off,
}

#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash)]
struct World {
    server: Server,
    /// The host that has each ordinal.
    holders: [usize; VOTERS],
    activity: [Activity; HOSTS],
    /// The ordinal under which each host's data was written.
    data: [Option<usize>; HOSTS],
}

impl World {
    fn observe(&self, mutant: Mutant) -> ClusterObservation {
        let mut observation = fixture::look(CHRONIK, VOTERS, HOSTS - VOTERS);
        observation.settings.voters = VoterCount::try_from(5_u16).ok();
        observation.numbers = Some(PersistedOrdinals {
            on_disk: (0..HOSTS).map(|it| (id(it), 3)).collect(),
        });
        for host in 0..HOSTS {
            let agent = observation.agents.get_mut(&id(host)).unwrap();
            agent.server = match (self.activity[host], self.data[host]) {
                (Activity::Waiting, None) if self.holders.contains(&host) => AgentServerState::Lost,
                (Activity::Waiting, _) => AgentServerState::Waiting,
                _ => AgentServerState::Begun,
            };
            if self.activity[host] == Activity::Off
                || self.activity[host] == Activity::Restarting && mutant == Mutant::StoppedIsDead
            {
                agent.liveness = AgentLiveness::AwayForAll(AbsenceReason::Failed);
            }
            if self.data[host].is_none() || mutant == Mutant::WaitingIsEmpty {
                observation.facts.repair.empty_servers.insert(id(host));
            }
        }
        let mut groups = Vec::new();
        for (ordinal, host) in self.holders.into_iter().enumerate() {
            let entry = observation.list.members.get_mut(&member(ordinal)).unwrap();
            (entry.node, entry.number) = (Some(id(host)), u16::try_from(ordinal + 1).ok());
            let is_up = self.activity[host] == Activity::Running;
            if !is_up {
                fixture::mark_down(&mut observation, ordinal, false);
            }
            let current = is_up.then(|| member(ordinal)).into_iter().collect();
            let group = ReplicaGroup::new(
                String::new(),
                Redundancy::Fixed,
                [member(ordinal)].into(),
                current,
            );
            groups.push(group);
        }
        if self.server == Server::Replicated {
            let holders = (0..VOTERS).map(member).collect();
            let current = groups.iter().flat_map(|it| it.current.clone()).collect();
            groups = vec![ReplicaGroup::new(
                String::new(),
                Redundancy::Replicated(2),
                holders,
                current,
            )];
        }
        observation.facts.placement = Placement {
            is_pinned: mutant != Mutant::FreeGrowth,
            unsupported: (self.server == Server::Unsupported).then(String::new),
            ..Placement::new(groups, None)
        };
        observation
    }

    /// Returns the worlds after each change that the rules allow.
    fn changes(&self, mutant: Mutant) -> Result<Vec<Self>, &'static str> {
        let mut observation = self.observe(mutant);
        let mut decider = Decider::default();
        let now = fixture::start();
        let automatic = decider
            .schedule(&observation, now)
            .into_iter()
            .map(|it| (it.candidate.change, false));
        let mut changes: Vec<(Change, bool)> = automatic.collect();
        let replace = |ordinal| OperatorRequest::Replace(member(ordinal));
        let requests = (0..HOSTS)
            .map(|host| (OperatorRequest::Add(id(host)), false))
            .chain((0..VOTERS).flat_map(|it| {
                [
                    (OperatorRequest::Remove(member(it)), false),
                    (replace(it), false),
                    (replace(it), true),
                ]
            }));
        for (request, consents) in requests {
            if consents && mutant == Mutant::ConsentOverridesVersion {
                observation.facts.placement.unsupported = None;
            }
            let is_free =
                mutant == Mutant::ReplicasSuffice && matches!(request, OperatorRequest::Replace(_));
            observation.facts.accepts_data_loss = consents || is_free;
            observation.facts.placement.is_pinned = !(consents && mutant == Mutant::NewOrdinal);
            if let Ok(Ok(RequestEvaluation::Does(plan))) =
                decider.request(&request, &observation, now)
            {
                changes.push((plan.step.change, consents));
            }
        }
        if self.server == Server::Unsupported && !changes.is_empty() {
            return Err(UNSUPPORTED);
        }

        let apply = |(change, consents): &(Change, bool)| {
            let (.., joiner) = takeover(change, &observation).ok_or(REASSIGNED)?;
            let ordinal = usize::from(joiner.number.unwrap()) - 1;
            let host = (0..HOSTS).find(|it| id(*it) == joiner.node).unwrap();
            consents.then_some(()).ok_or(UNANNOUNCED)?;
            self.data[host].map_or(Ok(()), |_| Err(MIXED))?;
            let mut next = self.clone();
            (next.holders[ordinal], next.activity[host], next.data[host]) =
                (host, Activity::Running, Some(ordinal));
            Ok(next)
        };
        changes.iter().map(apply).collect()
    }

    /// Returns the worlds that one host reaches without the agents.
    fn events(&self, host: usize) -> Vec<Self> {
        let data = self.data[host];
        let may_start = match self.activity[host] {
            Activity::Restarting => true,
            Activity::Waiting => data.is_some_and(|ordinal| self.holders[ordinal] == host),
            Activity::Running | Activity::Off => false,
        };
        let steps = [
            (may_start, Activity::Running, data),
            (
                self.activity[host] == Activity::Running,
                Activity::Restarting,
                data,
            ),
            (true, Activity::Off, data),
            (true, Activity::Waiting, data),
            (true, Activity::Waiting, None),
        ];
        let apply = |(_, activity, data)| {
            let mut next = self.clone();
            (next.activity[host], next.data[host]) = (activity, data);
            next
        };
        steps
            .into_iter()
            .filter(|(is_enabled, ..)| *is_enabled)
            .map(apply)
            .collect()
    }
}

/// Returns the number of takeovers in all reachable worlds, or the first violation.
fn explore(server: Server, mutant: Mutant) -> Result<usize, &'static str> {
    let activity = [
        Activity::Running,
        Activity::Running,
        Activity::Running,
        Activity::Waiting,
    ];
    let first = World {
        server,
        holders: [0, 1, 2],
        activity,
        data: [Some(0), Some(1), Some(2), None],
    };
    let (mut search, mut takeovers) = (StateSearch::new(first), 0);
    while let Some(world) = search.pop() {
        let is_stray = |host: usize| {
            world.activity[host] == Activity::Running && !world.holders.contains(&host)
        };
        if (0..HOSTS).any(is_stray) {
            return Err(DUPLICATE);
        }
        let changes = world.changes(mutant)?;
        takeovers += changes.len();
        for next in changes
            .into_iter()
            .chain((0..HOSTS).flat_map(|host| world.events(host)))
        {
            search.push(next, ());
        }
    }
    Ok(takeovers)
}

#[test]
fn replacement_keeps_the_survivors_data_and_nothing_is_lost_without_consent() {
    assert!(explore(Server::OneReplica, Mutant::None).unwrap() > 0);
    for (mutant, violation) in [
        (Mutant::NewOrdinal, REASSIGNED),
        (Mutant::FreeGrowth, REASSIGNED),
        (Mutant::StoppedIsDead, DUPLICATE),
        (Mutant::WaitingIsEmpty, MIXED),
    ] {
        assert_eq!(
            explore(Server::OneReplica, mutant),
            Err(violation),
            "{mutant:?}"
        );
    }
}

#[test]
fn replicas_do_not_make_a_takeover_free() {
    assert!(explore(Server::Replicated, Mutant::None).unwrap() > 0);
    assert_eq!(
        explore(Server::Replicated, Mutant::ReplicasSuffice),
        Err(UNANNOUNCED)
    );
}

#[test]
fn no_consent_changes_the_members_of_an_unsupported_version() {
    assert_eq!(explore(Server::Unsupported, Mutant::None), Ok(0));
    assert_eq!(
        explore(Server::Unsupported, Mutant::ConsentOverridesVersion),
        Err(UNSUPPORTED)
    );
}

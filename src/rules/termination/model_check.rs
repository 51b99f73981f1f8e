//! Model check of confirmed termination. One node runs on a cloud instance that is stopped, partitioned or terminated,
//! and its volume may move to a second instance. The checker and an observer each have their own, possibly outdated, view
//! of it. Every interleaving is explored.
//!
//! The node may run without announcing its instance, and the observer may restart with nothing but the stored one.
//!
//! A member counts as terminated only if its instance is, never while the observer sees it run, and never on account of an
//! instance that the observer has seen it outlive.

use super::{
    tests::{member, start},
    *,
};

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Machine {
    Running,
    Stopped,
    Terminated,
}

/// An injected bug.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Mutant {
    /// An instance that is missing from the response counts as gone.
    OmissionIsGone,
    StoppedIsGone,
    /// The confirmation applies to the node, wherever it runs.
    FollowsTheVolume,
    /// The cloud is believed even while gossip sees the member alive.
    IgnoresGossip,
    /// A node with another scope counts as one with the checker's.
    IgnoresScope,
    /// The stored instance stays although the node is alive after its termination.
    KeepsOutlivedInstance,
    /// An agent that announces no instance erases the stored one.
    StoresNothing,
}

/// An agent's view of the node: the instance that it last published, and whether it is alive.
type View = (usize, bool);

#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
struct State {
    machines: [Machine; 2],
    /// False if the checker looks elsewhere, and so never finds the node's instances.
    is_in_scope: bool,
    /// The instance that has the node's volume.
    host: usize,
    checker_view: View,
    /// The observer's view has no instance after its own restart, or if the node announces none.
    observer_view: (Option<usize>, bool),
    /// The instance that the observer has stored.
    stored: Option<Host>,
    /// True once the observer has seen the node alive on the second instance, and the first one confirmed.
    has_outlived_first: bool,
    checks: InstanceChecks,
    /// The checker's tag as the observer last saw it.
    heard: String,
}

fn name(instance: usize) -> String {
    format!("aws:i-{instance}")
}

fn host(instance: usize) -> Host {
    Host {
        instance: name(instance),
        scope: None,
    }
}

fn members((instance, is_active): View, confirmations: &str) -> [CloudMember; 3] {
    let checker = CloudMember {
        confirmations: confirmations.to_owned(),
        ..member(0, "aws:checker", true)
    };
    [
        checker,
        member(1, "aws:observer", true),
        member(2, &name(instance), is_active),
    ]
}

impl State {
    fn successors(&self, mutant: Option<Mutant>, now: Instant) -> Vec<Self> {
        let mut next = Vec::new();
        let mut step = |change: &dyn Fn(&mut Self)| {
            let mut state = self.clone();
            change(&mut state);
            state.store(mutant);
            next.push(state);
        };
        let machine = self.machines[self.host];
        if machine == Machine::Terminated {
            step(&|state| state.host = 1);
        } else {
            for to in [Machine::Running, Machine::Stopped, Machine::Terminated] {
                step(&|state| state.machines[state.host] = to);
            }
        }
        // A partition can make the node look failed at any time.
        step(&|state| state.checker_view.1 = false);
        step(&|state| state.observer_view.1 = false);
        step(&|state| state.observer_view = (None, false));
        if machine == Machine::Running {
            step(&|state| state.observer_view = (None, true));
            step(&|state| state.checker_view = (state.host, true));
            step(&|state| state.observer_view = (Some(state.host), true));
        }
        step(&|state| state.heard = state.checks.confirmations().unwrap_or_default());
        for response in self.responses(mutant) {
            step(&|state| {
                let mut members = members(state.checker_view, "");
                let has_same_scope = state.is_in_scope || mutant == Some(Mutant::IgnoresScope);
                members[0].scope = Some("here".to_owned());
                members[2].scope = Some(if has_same_scope { "here" } else { "there" }.to_owned());
                let due = state.checks.due(&members, members[0].id, now);
                state.checks.record(due, response.as_ref(), now);
                // Time does not pass in the model, so the rate limit is lifted.
                state.checks.not_before = None;
            });
        }
        next
    }

    /// Does what the observer does after each change.
    fn store(&mut self, mutant: Option<Mutant>) {
        let (announced, is_alive) = self.observer_view;
        let evidence = |instance: &str| Departure::confirmed(instance, [&*self.heard].into_iter());
        let is_first_confirmed = evidence(&name(0)) == Some(Departure::Terminated);
        self.has_outlived_first |= is_alive && announced != Some(0) && is_first_confirmed;

        if is_alive && mutant == Some(Mutant::StoresNothing) {
            self.stored = None;
        }
        let is_alive = is_alive && mutant != Some(Mutant::KeepsOutlivedInstance);
        self.stored = Host::to_store(announced.map(host), self.stored.take(), is_alive, evidence);
    }

    /// Returns the instance on which the observer takes the node to have last run.
    fn last_instance(&self) -> Option<usize> {
        let stored = (0..2).find(|instance| self.stored == Some(host(*instance)));
        self.observer_view.0.or(stored)
    }

    /// Returns what the cloud can answer: an error, nothing, or the truth about both instances.
    fn responses(&self, mutant: Option<Mutant>) -> [Option<BTreeMap<String, Departure>>; 3] {
        let truth = |instance: usize| match self.machines[instance] {
            _ if !self.is_in_scope => Some(Departure::Vanished),
            // The platform keeps a record of only one of them.
            Machine::Terminated if instance == 0 => Some(Departure::Terminated),
            Machine::Terminated => Some(Departure::Vanished),
            Machine::Stopped if mutant == Some(Mutant::StoppedIsGone) => {
                Some(Departure::Terminated)
            }
            // Such an instance is not terminated yet, so it must count for no more than one that is stopped.
            Machine::Stopped => Some(Departure::ShuttingDown),
            Machine::Running => None,
        };
        let omitted = (0..2).filter(|_| mutant == Some(Mutant::OmissionIsGone));
        let omitted = omitted
            .map(|instance| (name(instance), Departure::Terminated))
            .collect();
        [
            None,
            Some(omitted),
            Some(
                (0..2)
                    .filter_map(|instance| Some((name(instance), truth(instance)?)))
                    .collect(),
            ),
        ]
    }

    fn counts_as_terminated(&self, mutant: Option<Mutant>) -> bool {
        let Some(instance) = self.last_instance() else {
            return false;
        };
        let (_, is_active) = self.observer_view;
        let instance = if mutant == Some(Mutant::FollowsTheVolume) {
            0
        } else {
            instance
        };
        let is_active = is_active && mutant != Some(Mutant::IgnoresGossip);
        !terminated(&members((instance, is_active), &self.heard)).is_empty()
    }
}

/// Returns the number of reachable states in which the node counts as terminated, or the first state that is wrong.
fn check(mutant: Option<Mutant>) -> Result<usize, Box<State>> {
    let first = State {
        machines: [Machine::Running, Machine::Stopped],
        is_in_scope: true,
        host: 0,
        checker_view: (0, true),
        observer_view: (Some(0), true),
        stored: Some(host(0)),
        has_outlived_first: false,
        checks: InstanceChecks::default(),
        heard: String::new(),
    };
    let elsewhere = State {
        is_in_scope: false,
        ..first.clone()
    };
    let now = start();
    let mut seen = BTreeSet::new();
    let mut pending = vec![first, elsewhere];
    let mut confirmed = 0;
    while let Some(state) = pending.pop() {
        if !seen.insert(state.clone()) {
            continue;
        }
        // Only a termination may make the observer forget where the node has run.
        let Some(instance) = state.last_instance() else {
            if !state.machines.contains(&Machine::Terminated) {
                return Err(Box::new(state));
            }
            pending.extend(state.successors(mutant, now));
            continue;
        };

        if state.counts_as_terminated(mutant) {
            let (_, is_active) = state.observer_view;
            let is_outlived = instance == 0 && state.has_outlived_first;
            if is_active || is_outlived || state.machines[instance] != Machine::Terminated {
                return Err(Box::new(state));
            }
            confirmed += 1;
        }
        pending.extend(state.successors(mutant, now));
    }
    Ok(confirmed)
}

#[test]
fn only_a_member_that_is_down_on_a_terminated_instance_counts() {
    assert!(
        check(None).unwrap() > 0,
        "no termination was ever confirmed"
    );
}

#[test]
fn each_mutant_is_caught() {
    use Mutant::{
        FollowsTheVolume, IgnoresGossip, IgnoresScope, KeepsOutlivedInstance, OmissionIsGone,
        StoppedIsGone, StoresNothing,
    };
    for mutant in [
        OmissionIsGone,
        StoppedIsGone,
        FollowsTheVolume,
        IgnoresGossip,
        IgnoresScope,
        KeepsOutlivedInstance,
        StoresNothing,
    ] {
        assert!(check(Some(mutant)).is_err(), "{mutant:?}");
    }
}

//! Model check of a voter that loses only its data, and is removed and added again under the same member id. The leader
//! may not notice that it has started. Before the removal, the voter list may also omit it by mistake.

use std::{collections::BTreeSet, time::Instant};

use super::{CERTIFICATE, FOUNDERS, Violation, agent, empty_server, learn};
use crate::{
    bootstrap::{
        AdmissionStatus, Config, EstablishedReport, PeerView, ServerJoinMethod, VoterRef,
        fixture::{config, id, peer_entry},
    },
    start::fixture::Agent,
};

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Step {
    WrongList,
    RemoveAndAdd,
    /// The leader's agent says that the member which it added has not run.
    Admit,
    /// The server asks to start. If it may, it votes and loses its data again.
    Start,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Mutant {
    TrustsLeader,
    TrustsList,
    NeverReadmits,
}

struct World {
    leader: Agent,
    host: Agent,
    lists: u64,
    now: Instant,
}

impl World {
    fn settle(&mut self) {
        let nodes = (0..FOUNDERS)
            .map(|voter| (id(voter), peer_entry(voter)))
            .collect();
        let view = PeerView {
            nodes,
            ..PeerView::default()
        };
        learn(&mut self.host, &self.leader);
        for agent in [&mut self.host, &mut self.leader] {
            (0..FOUNDERS).for_each(|voter| agent.rollback_guard.record_response(id(voter)));
            agent.handle_sightings(view.clone(), self.now);
            while let Some(unsaved) = agent.poll_save() {
                agent.saved(unsaved, self.now);
            }
        }
    }

    /// Reports the first `count` founders as the voters. The host is the last founder.
    fn report(&mut self, count: usize) {
        self.lists += 1;
        let report = EstablishedReport {
            cluster_id: CERTIFICATE.id(),
            config_index: Some(self.lists),
            voters: (0..count)
                .map(|voter| VoterRef::Id(id(voter)).into())
                .collect(),
            highest_number: None,
            adopt: false,
        };
        self.leader.established(&report, self.now).unwrap();
        self.settle();
    }

    /// The server keeps its id, which is the hardest case.
    fn start(&mut self) -> bool {
        let has_started = self
            .host
            .server_begins(empty_server(0), self.now)
            .group()
            .is_some();
        self.settle();
        self.host.server_attests(empty_server(0), self.now);
        self.settle();
        has_started
    }
}

/// Returns a description of the state after `steps`.
fn replay(steps: &[Step], mutant: Option<Mutant>) -> Result<[bool; 6], Violation> {
    #[expect(
        clippy::disallowed_methods,
        reason = "the model needs one fixed instant"
    )]
    let now = Instant::now();
    let managed = Config {
        entry: ServerJoinMethod::Admitted,
        ..config(FOUNDERS - 1)
    };
    let mut world = World {
        leader: agent(0, config(0), now),
        host: agent(FOUNDERS - 1, managed, now),
        lists: 0,
        now,
    };
    let cluster_id = CERTIFICATE.id();
    let decision = world.host.decision().clone();
    world
        .host
        .record_server_started(cluster_id, &decision, false);
    world.host.server_attests(empty_server(0), now);
    world.settle();
    world.report(FOUNDERS);
    let mut has_run = true;
    let mut was_added = false;
    let mut is_admitted = false;
    let mut was_unlisted = false;
    for step in steps {
        match step {
            Step::WrongList if was_added => {}
            Step::WrongList | Step::RemoveAndAdd => {
                world.report(FOUNDERS - 1);
                world.report(FOUNDERS);
                was_added = *step == Step::RemoveAndAdd;
                has_run = !was_added;
                was_unlisted = true;
            }
            Step::Admit if !was_added && mutant != Some(Mutant::TrustsList) => {}
            Step::Admit => {
                let status = AdmissionStatus {
                    cluster_id,
                    is_listed: true,
                    wait: None,
                    members: Vec::new(),
                };
                world.host.hear_admittance(id(0), status, now);
                is_admitted = true;
            }
            Step::Start => {
                match mutant {
                    Some(Mutant::TrustsLeader) => world.host.inputs.record_unlisted(),
                    Some(Mutant::NeverReadmits) => world.host.inputs.clear_admission_status(),
                    Some(Mutant::TrustsList) | None => {}
                }
                match world.start() {
                    true if has_run => return Err(Violation::StartedEmptyAsOldMember),
                    true => (has_run, is_admitted, was_unlisted) = (true, false, false),
                    false if is_admitted && !has_run => return Err(Violation::NewServerWaits),
                    false => {}
                }
            }
        }
    }
    let inputs = &world.host.inputs;
    Ok([
        has_run,
        was_added,
        is_admitted,
        was_unlisted,
        inputs.is_added_again(cluster_id),
        inputs.admission_status(cluster_id).is_some(),
    ])
}

fn check_every_event_order(mutant: Option<Mutant>) -> Result<(), Violation> {
    let mut pending = vec![Vec::new()];
    let mut seen = BTreeSet::new();
    while let Some(steps) = pending.pop() {
        if seen.insert(replay(&steps, mutant)?) {
            let next = [
                Step::WrongList,
                Step::RemoveAndAdd,
                Step::Admit,
                Step::Start,
            ];
            pending.extend(next.map(|step| [&steps[..], &[step]].concat()));
        }
    }
    Ok(())
}

/// A voter loses its data, and is removed and added again under the same member id. Its empty server may start only
/// when both the leader and the voter list show this, and must not wait after that.
#[test]
fn emptied_voter_starts_once_for_each_removal() {
    let no_mutant = None;

    assert_eq!(check_every_event_order(no_mutant), Ok(()));

    // Either sign alone is unsafe, and ignoring both leaves the server waiting.
    assert_eq!(
        check_every_event_order(Some(Mutant::TrustsLeader)),
        Err(Violation::StartedEmptyAsOldMember)
    );
    assert_eq!(
        check_every_event_order(Some(Mutant::TrustsList)),
        Err(Violation::StartedEmptyAsOldMember)
    );
    assert_eq!(
        check_every_event_order(Some(Mutant::NeverReadmits)),
        Err(Violation::NewServerWaits)
    );
}

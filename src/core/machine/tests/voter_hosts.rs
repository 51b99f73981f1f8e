//! Tests that the agents know where a voter last ran, with a driver and without.

use super::{cluster::Agents, id};
use crate::{
    membership::ReservedTag,
    seats::{Departure, Participation},
};

const INSTANCE_OF_3: &str = "aws:i-3";

#[test]
fn termination_counts_after_a_restart_of_all_agents() {
    for mut agents in [Participation::Driver, Participation::Voter].map(three_instances) {
        agents.stop(&[1, 2, 3]);
        agents.start(&[1, 2]);

        confirm_termination(&mut agents);

        assert_eq!(departure(&agents, 2), Some(Departure::Terminated));
    }
}

#[test]
fn termination_counts_after_a_restart_on_an_unlisted_instance() {
    for mut agents in [Participation::Driver, Participation::Voter].map(three_instances) {
        restart_unlisted(&mut agents);
        agents.stop(&[3]);

        confirm_termination(&mut agents);

        assert_eq!(departure(&agents, 2), Some(Departure::Terminated));
    }
}

#[test]
fn termination_does_not_count_against_an_agent_that_has_outlived_it() {
    for mut agents in [Participation::Driver, Participation::Voter].map(three_instances) {
        restart_unlisted(&mut agents);
        confirm_termination(&mut agents);

        agents.stop(&[3]);

        assert_eq!(departure(&agents, 2), None);
    }
}

#[test]
fn new_agent_with_a_driver_learns_the_instance_from_its_peers() {
    let mut agents = three_instances(Participation::Driver);
    agents.stop(&[1, 2, 3]);
    agents.start(&[1, 2, 4]);

    confirm_termination(&mut agents);

    assert_eq!(departure(&agents, 4), Some(Departure::Terminated));
}

fn three_instances(participation: Participation) -> Agents {
    let mut agents = Agents::new();
    agents.participation = participation;
    agents.is_in_cloud = true;
    agents.start(&[1, 2, 3]);
    agents
}

fn restart_unlisted(agents: &mut Agents) {
    agents.stop(&[3]);
    agents.is_in_cloud = false;
    agents.start(&[3]);
}

fn confirm_termination(agents: &mut Agents) {
    let confirmation = Departure::Terminated.confirmation(INSTANCE_OF_3);
    agents.announce(1, ReservedTag::Terminated, Some(&confirmation));
}

/// Returns what `agent` knows about voter 3.
fn departure(agents: &Agents, agent: u8) -> Option<Departure> {
    agents.roster(agent).list.gone.get(&id(3)).copied()
}

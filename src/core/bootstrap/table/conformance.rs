//! Checks that the founder's model state captures everything that affects the production state machine.
//!
//! Every input sequence is applied to one long-lived machine, and to machines rebuilt from the model state before each
//! input. Both must give the same responses and reach the same state.

use super::{
    agent::{Agent, Answer},
    founder::{Founder, Kind},
};

/// An input that the model check applies to a founder's agent.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Input {
    AskBlank,
    AskWithData,
    BeginBlank,
    BeginWithData,
    SeeBlank(usize),
    Hear,
    Restart,
}

const INPUTS: [Input; 8] = [
    Input::AskBlank,
    Input::AskWithData,
    Input::BeginBlank,
    Input::BeginWithData,
    Input::SeeBlank(1),
    Input::SeeBlank(2),
    Input::Hear,
    Input::Restart,
];

/// Number of inputs in each sequence.
const LENGTH: u32 = 4;

impl Input {
    fn give(self, agent: &mut Agent, kind: Kind) -> Option<Answer> {
        let has_data = matches!(self, Self::AskWithData | Self::BeginWithData);
        match self {
            Self::AskBlank | Self::AskWithData => {
                agent.attest(kind, has_data);
                Some(if kind == Kind::Exec { agent.answer() } else { agent.ask(true) })
            }
            Self::BeginBlank | Self::BeginWithData => Some(agent.begin(has_data)),
            Self::SeeBlank(other) => {
                agent.see_blank(other);
                None
            }
            Self::Hear => {
                agent.hear(1);
                None
            }
            Self::Restart => {
                agent.restart();
                None
            }
        }
    }
}

/// Builds an agent from a model state. If a check that all founders are empty is in progress, its server is waiting to
/// start.
fn made(kind: Kind, of: &Founder) -> Agent {
    if of.look.is_some() { Agent::beside_waiting(0, kind, of) } else { Agent::restarted(0, of) }
}

#[test]
fn a_machine_that_lives_on_does_as_one_that_is_made_from_the_small_state() {
    for kind in [Kind::Exec, Kind::Polls] {
        for start in [Founder::NEW, Founder { begun: true, ..Founder::NEW }] {
            for number in 0..INPUTS.len().pow(LENGTH) {
                let digit = |place| INPUTS[number / INPUTS.len().pow(place) % INPUTS.len()];
                let inputs: Vec<Input> = (0..LENGTH).map(digit).collect();
                let (mut lives, mut small) = (made(kind, &start), start);
                for (at, input) in inputs.iter().enumerate() {
                    let mut anew = made(kind, &small);
                    let answers = [&mut lives, &mut anew].map(|agent| input.give(agent, kind));
                    assert_eq!(answers[0], answers[1], "{kind:?}, {start:?}: {:?}", &inputs[..=at]);
                    small = anew.founder(&small);
                    assert_eq!(lives.founder(&start), small, "{kind:?}, {start:?}: {:?}", &inputs[..=at]);
                }
            }
        }
    }
}

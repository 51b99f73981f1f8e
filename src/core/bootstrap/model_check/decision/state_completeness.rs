//! Checks that the founder's model state captures everything that affects the production state machine.
//!
//! Every input sequence is applied to one long-lived machine, and to machines rebuilt from the model state before each
//! input. Both must give the same responses and reach the same state.

use super::{
    adapter::{Agent, ModelDecisionKind},
    state::{FounderModelState, Kind},
};

/// An input that the model check applies to a founder's agent.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Input {
    RequestEmpty,
    RequestWithData,
    StartEmpty,
    StartWithData,
    PeerIsEmpty(usize),
    LearnEstablished,
    Restart,
}

const INPUTS: [Input; 8] = [
    Input::RequestEmpty,
    Input::RequestWithData,
    Input::StartEmpty,
    Input::StartWithData,
    Input::PeerIsEmpty(1),
    Input::PeerIsEmpty(2),
    Input::LearnEstablished,
    Input::Restart,
];

/// Number of inputs in each sequence.
const SEQUENCE_LENGTH: u32 = 4;

impl Input {
    fn apply(self, agent: &mut Agent, kind: Kind) -> Option<ModelDecisionKind> {
        let has_data = matches!(self, Self::RequestWithData | Self::StartWithData);
        match self {
            Self::RequestEmpty | Self::RequestWithData => {
                agent.attest(kind, has_data);
                Some(if kind == Kind::Exec {
                    agent.decision()
                } else {
                    agent.request_decision(true)
                })
            }
            Self::StartEmpty | Self::StartWithData => Some(agent.report_starting(has_data)),
            Self::PeerIsEmpty(other) => {
                agent.receive_empty_response(other);
                None
            }
            Self::LearnEstablished => {
                agent.learn_established(1);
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
fn build_agent(kind: Kind, of: &FounderModelState) -> Agent {
    if of.empty_check.is_some() {
        Agent::with_waiting_server(0, kind, of)
    } else {
        Agent::restarted(0, of)
    }
}

/// The model state must capture all that affects a decision. For every input sequence, an agent that is rebuilt
/// from it before each input behaves like one that keeps running.
#[test]
fn long_lived_machine_matches_one_rebuilt_from_model_state() {
    for kind in [Kind::Exec, Kind::Polls] {
        for start in [
            FounderModelState::NEW,
            FounderModelState {
                started: true,
                ..FounderModelState::NEW
            },
        ] {
            for inputs in every_input_sequence() {
                let mut long_lived = build_agent(kind, &start);
                let mut model_state = start;

                for (at, input) in inputs.iter().enumerate() {
                    let mut rebuilt = build_agent(kind, &model_state);

                    let long_lived_decision = input.apply(&mut long_lived, kind);
                    let rebuilt_decision = input.apply(&mut rebuilt, kind);

                    assert_eq!(
                        long_lived_decision,
                        rebuilt_decision,
                        "{kind:?}, {start:?}: {:?}",
                        &inputs[..=at]
                    );

                    model_state = rebuilt.to_model_state(&model_state);
                    assert_eq!(
                        long_lived.to_model_state(&start),
                        model_state,
                        "{kind:?}, {start:?}: {:?}",
                        &inputs[..=at]
                    );
                }
            }
        }
    }
}

fn every_input_sequence() -> impl Iterator<Item = Vec<Input>> {
    (0..INPUTS.len().pow(SEQUENCE_LENGTH)).map(|number| {
        // Each digit of `number` selects one input.
        let digit = |place| INPUTS[number / INPUTS.len().pow(place) % INPUTS.len()];
        (0..SEQUENCE_LENGTH).map(digit).collect()
    })
}

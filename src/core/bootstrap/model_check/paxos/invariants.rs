//! Checks the Paxos safety invariants, and formats the trace to a state that violates one.
#![expect(
    clippy::disallowed_types,
    reason = "iteration order does not affect the result"
)]

use std::{
    collections::{BTreeMap, HashMap},
    fmt::Write as _,
};

use super::model::{Action, Envelope, Instance, MessageBitSet, Mutant, PaxosModelState};
use crate::{
    bootstrap::{
        cluster::initial_config::InitialConfig,
        fixture::{acceptance, id},
        message::Body,
        paxos::{ballot::Ballot, proposer_ballot_state::PaxosRound},
    },
    cluster_id::ClusterId,
    state_search::StateSearch,
};

/// An index of the Paxos phase 2 messages (`Accept` and `Accepted`), used to determine which configurations are chosen.
#[derive(Default)]
pub(super) struct PhaseTwoIndex {
    /// Bit set of the phase 2 messages.
    bits: MessageBitSet,
    by_message: BTreeMap<u16, Vote>,
    ballots: Vec<Ballot>,
    configs: Vec<InitialConfig>,
    ids: BTreeMap<ClusterId, usize>,
    /// Cache of whether a configuration is chosen, keyed by ballot, configuration and the bit set of acceptors.
    chosen_cache: HashMap<(usize, usize, u8), bool>,
}

#[derive(Clone, Copy)]
enum Vote {
    /// A ballot and the configuration that it proposes.
    Proposed(usize, usize),
    /// A ballot and a server that accepted it. The signed value is ignored, because a ballot has only one. If a mutant
    /// runs a ballot twice, its acceptances count for both values.
    Accepted(usize, usize),
}

impl PhaseTwoIndex {
    /// Indexes a new message if it belongs to phase 2. Asserts that configurations with the same id are identical.
    pub(super) fn index_message(&mut self, message: usize, envelope: &Envelope) {
        let (ballot, initial_config) = match &envelope.body {
            Body::Accept(accept) => (accept.ballot, Some(&accept.initial_config)),
            Body::Accepted(acceptance) => (acceptance.ballot, None),
            Body::Prepare(_)
            | Body::Promise(_)
            | Body::Nack(_)
            | Body::Known(_)
            | Body::Look(_)
            | Body::Empty(_)
            | Body::NotEmpty(_)
            | Body::Ask(_)
            | Body::Answer(_) => return,
        };
        let ballot = self
            .ballots
            .iter()
            .position(|known| *known == ballot)
            .unwrap_or_else(|| {
                self.ballots.push(ballot);
                self.ballots.len() - 1
            });
        let vote = initial_config.map_or(Vote::Accepted(ballot, envelope.from), |initial_config| {
            let number = *self.ids.entry(initial_config.id()).or_insert_with(|| {
                self.configs.push(initial_config.clone());
                self.configs.len() - 1
            });
            assert_eq!(
                self.configs[number], *initial_config,
                "equal ids, different bytes"
            );
            Vote::Proposed(ballot, number)
        });
        self.by_message
            .insert(u16::try_from(message).unwrap(), vote);
        self.bits[message / 64] |= 1 << (message % 64);
    }

    /// Checks that at most one configuration is chosen or, in strict mode, that no two chosen ones share a founder. A
    /// configuration is chosen once enough servers have accepted it, even if no server has learnt this.
    pub(super) fn check(
        &mut self,
        world: &PaxosModelState,
        instance: &Instance,
    ) -> Result<(), String> {
        let mut accepted = vec![0_u8; self.ballots.len()];
        let mut fixed = Vec::new();
        for message in world.sent_of(&self.bits) {
            match self.by_message[&message] {
                Vote::Proposed(ballot, config) => fixed.push((ballot, config)),
                Vote::Accepted(ballot, server) => accepted[ballot] |= 1 << server,
            }
        }
        let mut chosen: Vec<usize> = Vec::new();
        for (ballot, config) in fixed {
            if !chosen.contains(&config)
                && self.is_chosen(instance, ballot, config, accepted[ballot])
            {
                chosen.push(config);
            }
        }
        for (index, one) in chosen.iter().enumerate() {
            for other in &chosen[index + 1..] {
                let [one, other] = [*one, *other].map(|number| &self.configs[number]);
                if instance.relaxed || one.ids().any(|id| other.founder(id).is_some()) {
                    return Err(format!(
                        "two configurations chosen: {} and {}",
                        describe_config(one),
                        describe_config(other)
                    ));
                }
            }
        }
        Ok(())
    }

    /// Returns true if the production proposer would consider these acceptances sufficient to choose the configuration.
    fn is_chosen(
        &mut self,
        instance: &Instance,
        ballot: usize,
        config: usize,
        accepted: u8,
    ) -> bool {
        if let Some(enough) = self.chosen_cache.get(&(ballot, config, accepted)) {
            return *enough;
        }
        let servers = 0..instance.servers;
        let forged: Vec<Option<usize>> = match instance.mutant {
            Some(Mutant::SmallQuorum) => servers.clone().map(Some).collect(),
            _ => vec![None],
        };
        let enough = forged.into_iter().any(|forged| {
            let real = servers
                .clone()
                .filter(|server| accepted & (1 << server) != 0);
            let (ballot, initial_config) = (self.ballots[ballot], self.configs[config].clone());
            let sign = |server| {
                (
                    id(server),
                    acceptance(server, ballot, &instance.terms, &initial_config),
                )
            };
            let accepted = real.chain(forged).map(sign).collect();
            let round = PaxosRound::accepting(ballot, instance.relaxed, initial_config, accepted);
            round.chosen(&instance.terms).is_some()
        });
        self.chosen_cache.insert((ballot, config, accepted), enough);
        enough
    }
}

/// Formats the trace from the initial state to the current state.
pub(super) fn trace(
    messages: &[Envelope],
    search: &StateSearch<PaxosModelState, (u8, Action)>,
) -> String {
    let (mut trace, mut before) = (String::new(), search.state(0));
    for ((server, action), state) in search.path(search.current()) {
        let after = search.state(state);
        let action = if let Action::Deliver(message) = action {
            let envelope = &messages[usize::from(message)];
            format!(
                "receives from {}: {}",
                envelope.from + 1,
                describe(&envelope.body)
            )
        } else {
            format!("{action:?}")
        };
        writeln!(trace, "{} {action}", server + 1).unwrap();
        for (number, envelope) in (0_u16..).zip(messages) {
            if after.has_sent(number) && !before.has_sent(number) {
                let body = describe(&envelope.body);
                writeln!(
                    trace,
                    "    sends {} -> {}: {body}",
                    envelope.from + 1,
                    envelope.to + 1
                )
                .unwrap();
            }
        }
        before = after;
    }
    trace
}

fn describe_config(initial_config: &InitialConfig) -> String {
    let names: Vec<&str> = initial_config
        .founders()
        .iter()
        .map(|founder| founder.name.as_str())
        .collect();
    format!(
        "{{{}}} of round {}",
        names.join(","),
        initial_config.ballot().round
    )
}

fn describe(body: &Body) -> String {
    match body {
        Body::Prepare(prepare) => format!("Prepare({})", prepare.ballot.round),
        Body::Promise(promise) => {
            let accepted = promise.accepted.as_ref();
            let accepted = accepted.map_or_else(
                || "nothing".to_owned(),
                |accepted| {
                    format!(
                        "{} in {}",
                        describe_config(&accepted.initial_config),
                        accepted.ballot.round
                    )
                },
            );
            format!("Promise({}, accepted {accepted})", promise.ballot.round)
        }
        Body::Accept(accept) => {
            format!(
                "Accept({}, {})",
                accept.ballot.round,
                describe_config(&accept.initial_config)
            )
        }
        Body::Accepted(acceptance) => format!("Accepted({})", acceptance.ballot.round),
        Body::Known(state) => {
            format!(
                "Known({})",
                state
                    .initial_configs
                    .values()
                    .map(|known| describe_config(known))
                    .collect::<Vec<_>>()
                    .join(",")
            )
        }
        Body::Nack(_)
        | Body::Look(_)
        | Body::Empty(_)
        | Body::NotEmpty(_)
        | Body::Ask(_)
        | Body::Answer(_) => format!("{body:?}"),
    }
}

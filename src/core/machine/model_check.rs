//! Model check of the rule that an agent never bootstraps while an incompatible peer is among its seeds. It runs the
//! whole machine, with real packets, through every short sequence of events at one seed.
//!
//! Safety: no bootstrap happens while the seed is listed, is not declared gone, and has not shown that it has another
//! cluster name. Liveness: in every other case the agent bootstraps. While it waits, it names the seed as incompatible
//! exactly if that has shown it.

use std::{
    collections::BTreeSet,
    net::SocketAddr,
    time::{Duration, Instant},
};

use bytes::Bytes;
use rand::{SeedableRng as _, rngs::StdRng};
use zeroize::Zeroizing;

use super::Machine;
use crate::{
    bootstrap::{
        Author, BallotTiming, BootstrapPolicy, BootstrapRecord, Config, DirectiveScope,
        FounderExpectation, GoneTarget, NodeRecord, ServerJoinMethod,
    },
    gossip::{Dial, DialError, Gossip, Record, Settings, Timing},
    membership::Metadata,
    node::{Epoch, Role},
    signing::fixture::key,
    wire::{self, Encryption, Key, Keyring, Kind, ReplayCheck, Wire},
};

/// A wait that is longer than the seed timeout and the settle time together.
const LONG_WAIT: Duration = Duration::from_secs(13);
/// The reply of an agent that speaks protocols 3 to 4.
const NEWER_PROTOCOLS_REPLY: &[u8] = b"\x82\x08\x82\x03\x04";
/// The reply of an agent that speaks protocols 2 to 3.
const COMPATIBLE_PROTOCOLS_REPLY: &[u8] = b"\x82\x08\x82\x02\x03";

/// The program at the seed's address.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum SeedProgram {
    /// Speaks this protocol, but is of a release before the last.
    Outdated,
    Newer,
    /// Rejects the request, but still speaks this agent's protocol.
    Compatible,
    /// Answers in an unknown envelope, which cannot be authenticated.
    UnknownEnvelope,
    /// Claims a newer protocol without encryption.
    Unencrypted,
    OlderOfOtherCluster,
    /// Closes every connection.
    NotAnAgent,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Step {
    /// Time passes while the dials stay open.
    Wait,
    /// The program at the seed's address answers all dials.
    Answer,
    /// The program at the seed's address is stopped, and all dials are refused.
    Refuse,
    Delist,
    Vouch,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Mutant {
    /// Injected bug: a peer's incompatibility is forgotten when the peer goes down.
    ForgetsWhenDown,
    /// Injected bug: an unauthenticated response is trusted although a gossip key is configured.
    TrustsUnauthenticatedPeer,
    /// Injected bug: the release in a peer's record is not checked.
    IgnoresRelease,
}

fn addr(number: u8) -> SocketAddr {
    ([10, 0, 0, number], 7946).into()
}

fn encryption(is_keyed: bool, boot: u8) -> Option<Encryption> {
    let keyring = Keyring::single(Key::new(Zeroizing::new([1; Key::LEN])));
    is_keyed.then_some(Encryption {
        keyring,
        boot: [boot; 16],
    })
}

fn gossip(number: u8, is_keyed: bool, now: Instant) -> Gossip {
    let settings = Settings {
        cluster: "blue".parse().unwrap(),
        timing: Timing::LAN,
        key: key(number),
        addr: addr(number),
        epoch: Epoch(1),
        former: None,
        metadata: Metadata {
            name: "n".parse().unwrap(),
            ..Metadata::placeholder(key(number).id())
        },
        cached: vec![],
        encryption: encryption(is_keyed, number),
        read_record: Record::read,
        seed: 1,
    };
    Gossip::new(settings, now).unwrap()
}

/// The modelled system: an agent that is the only founder, and the program at its one seed address.
struct SeedCheckModel {
    machine: Machine,
    now: Instant,
    is_keyed: bool,
    program: SeedProgram,
    wire: Wire,
    /// Answers as [`SeedProgram::Outdated`].
    seed_agent: Gossip,
    mutant: Option<Mutant>,
}

impl SeedCheckModel {
    fn new(is_keyed: bool, program: SeedProgram, mutant: Option<Mutant>) -> Self {
        #[expect(
            clippy::disallowed_methods,
            reason = "only differences between instants matter"
        )]
        let now = Instant::now();
        let config = Config {
            cluster_name: "blue".parse().unwrap(),
            role: Role::Server,
            name: "n".parse().unwrap(),
            addr: addr(1),
            endpoints: [].into(),
            zone: None,
            terms: Some(FounderExpectation::Named(
                BTreeSet::from([key(1).id()]).try_into().unwrap(),
            )),
            admission: BootstrapPolicy::Found,
            entry: ServerJoinMethod::Free,
            directive_scope: DirectiveScope::Here,
            timing: BallotTiming::LAN,
        };
        let record = NodeRecord {
            epoch: Epoch(1),
            bootstrap: BootstrapRecord::empty(key(1)),
        };
        let mut machine = Machine::new(
            gossip(1, is_keyed, now),
            config,
            record,
            StdRng::seed_from_u64(1),
            now,
        );
        machine.set_seeds([addr(2)], now);
        machine.finish_input(now);
        let is_trusted = mutant == Some(Mutant::TrustsUnauthenticatedPeer)
            && program == SeedProgram::Unencrypted;
        let has_key = is_keyed && (program != SeedProgram::Unencrypted || is_trusted);
        let cluster = if program == SeedProgram::OlderOfOtherCluster {
            "green"
        } else {
            "blue"
        };
        let wire = Wire::new(cluster.parse().unwrap(), encryption(has_key, 2));
        let mut seed_agent = gossip(2, is_keyed, now);
        if mutant != Some(Mutant::IgnoresRelease) {
            seed_agent.claim_version("0.9.0");
        }

        Self {
            seed_agent,
            machine,
            now,
            is_keyed,
            program,
            wire,
            mutant,
        }
    }

    fn is_incompatible(&self) -> bool {
        match self.program {
            SeedProgram::Outdated | SeedProgram::Newer => true,
            SeedProgram::UnknownEnvelope | SeedProgram::Unencrypted => !self.is_keyed,
            SeedProgram::Compatible
            | SeedProgram::OlderOfOtherCluster
            | SeedProgram::NotAnAgent => false,
        }
    }

    fn has_bootstrapped(&self) -> bool {
        self.machine.bootstrap.cluster().is_some()
    }

    /// Returns the seed's response to a dial, or `None` if it closes the connection.
    fn respond(&mut self, dial: &Dial) -> Option<Bytes> {
        let reply = match self.program {
            SeedProgram::Outdated => {
                return self
                    .seed_agent
                    .handle_request(addr(1), &mut dial.frame.to_vec(), self.now);
            }
            SeedProgram::UnknownEnvelope => return Some(Bytes::from_static(b"\xc7\x09\x04\x00")),
            SeedProgram::Unencrypted if self.wire.keyring().is_none() => {
                return Some(wire::seal(
                    self.wire.cluster(),
                    Kind::Reply,
                    NEWER_PROTOCOLS_REPLY,
                ));
            }
            SeedProgram::OlderOfOtherCluster if !self.is_keyed => {
                return Some(wire::seal(self.wire.cluster(), Kind::Refusal, &[]));
            }
            SeedProgram::OlderOfOtherCluster | SeedProgram::NotAnAgent => return None,
            SeedProgram::Newer | SeedProgram::Unencrypted => NEWER_PROTOCOLS_REPLY,
            SeedProgram::Compatible => COMPATIBLE_PROTOCOLS_REPLY,
        };
        let mut frame = dial.frame.to_vec();
        let opened = self
            .wire
            .open_in_place(&mut frame, None)
            .ok()
            .filter(|it| it.kind == Kind::Request)?;
        let ReplayCheck::Fresh(_) = self.wire.admit_request(&opened) else {
            return Some(self.wire.seal_reply(Kind::Challenge, &[], opened.origin));
        };
        Some(self.wire.seal_reply(Kind::Reply, reply, opened.origin))
    }

    /// Ends all dials, and returns true if there were any.
    fn end_dials(
        &mut self,
        mut respond: impl FnMut(&mut Self, &Dial) -> Result<Bytes, DialError>,
    ) -> bool {
        let mut any = false;
        while let Some(dial) = self.machine.poll_dial() {
            let mut reply = respond(self, &dial).map(Vec::from);
            self.machine.handle_reply(
                dial.exchange,
                reply.as_deref_mut().map_err(|it| it.clone()),
                self.now,
            );
            self.finish();
            any = true;
        }
        any
    }

    fn finish(&mut self) {
        self.machine.finish_input(self.now);
        while let Some(save) = self.machine.poll_save() {
            self.machine.saved(save, self.now);
        }
    }

    fn wait_past_seed_timeout(&mut self) {
        let end = self.now + LONG_WAIT;
        while let Some(due) = self.machine.poll_timeout().filter(|due| *due <= end) {
            self.now = due.max(self.now);
            self.machine.handle_timeout(self.now);
            self.finish();
        }
        self.now = end;
    }

    /// Takes a step, and returns true if it ended a dial.
    fn take_step(&mut self, step: Step) -> bool {
        let now = self.now;
        let mutant = self.mutant;
        match step {
            Step::Wait => self.wait_past_seed_timeout(),
            Step::Answer => {
                return self.end_dials(|model, dial| model.respond(dial).ok_or(DialError::Closed));
            }
            Step::Refuse => {
                if mutant == Some(Mutant::ForgetsWhenDown) {
                    self.machine.gossip.set_seeds([], now);
                    self.machine
                        .gossip
                        .set_seeds(self.machine.seeds.discovery.seeds().keys().copied(), now);
                }
                return self.end_dials(|_, _| Err(DialError::Refused));
            }
            Step::Delist => {
                // A response that arrives after this would make the peer count as an unlisted one for a minute.
                self.machine.set_seeds([addr(1)], now);
                self.end_dials(|_, _| Err(DialError::Refused));
            }
            Step::Vouch => {
                _ = self.machine.bootstrap().vouch(
                    GoneTarget::Addr(addr(2)),
                    Author::default(),
                    now,
                )
            }
        }
        self.finish();
        false
    }

    fn holds(mut self, trace: [Step; 3]) -> bool {
        use Step::*;
        let mut has_answered = false;
        let mut is_released = false;
        let is_of_other_cluster = self.program == SeedProgram::OlderOfOtherCluster;
        // The suffix lets every check finish, with the peer down as it would be for an upgrade.
        for step in trace.into_iter().chain([Wait, Refuse, Wait]) {
            let has_ended = self.take_step(step);
            has_answered |= has_ended && step == Answer;
            is_released |= matches!(step, Delist | Vouch);
            if self.has_bootstrapped() {
                return is_released || (has_answered && is_of_other_cluster);
            }
        }

        // A later refusal makes the seed silent again. With a key, an older agent cannot name its cluster.
        let is_discounted = is_of_other_cluster && !self.is_keyed && trace == [Answer, Wait, Wait];
        let reasons = self.machine.start.decision.reasons();
        let is_named = reasons
            .iter()
            .any(|reason| reason.cause() == "incompatible_peer");
        !is_released && !is_discounted && is_named == (has_answered && self.is_incompatible())
    }
}

fn find_violation(mutant: Option<Mutant>) -> Option<(bool, SeedProgram, [Step; 3])> {
    use {SeedProgram::*, Step::*};
    let steps = [Answer, Wait, Refuse, Delist, Vouch];
    let traces = steps.map(|first| steps.map(|second| steps.map(|third| [first, second, third])));
    let traces = traces.as_flattened().as_flattened();
    let programs = [
        Outdated,
        Unencrypted,
        Newer,
        Compatible,
        UnknownEnvelope,
        OlderOfOtherCluster,
        NotAnAgent,
    ];
    let cases = programs
        .into_iter()
        .flat_map(|program| [(true, program), (false, program)]);
    let mut runs =
        cases.flat_map(|(key, program)| traces.iter().map(move |trace| (key, program, *trace)));
    runs.find(|(is_keyed, program, trace)| {
        !SeedCheckModel::new(*is_keyed, *program, mutant).holds(*trace)
    })
}

/// Runs a lone founder through every sequence of three events at its seed, for each program that may listen there. It
/// must wait while the listed seed may belong to its cluster and is not declared gone, and must bootstrap otherwise.
#[test]
fn only_seeds_that_may_have_the_cluster_block_bootstrap() {
    let no_mutant = None;

    assert_eq!(find_violation(no_mutant), None);
}

/// With each injected bug, the model check must find a run in which the agent wrongly bootstraps despite its seed, or
/// wrongly waits for it.
#[test]
fn each_mutant_is_caught() {
    for mutant in [
        Mutant::ForgetsWhenDown,
        Mutant::TrustsUnauthenticatedPeer,
        Mutant::IgnoresRelease,
    ] {
        let counterexample = find_violation(Some(mutant));

        assert!(counterexample.is_some(), "{mutant:?}");
    }
}

#[test]
fn wait_reason_names_incompatible_peer_until_upgraded() {
    const FOUNDER: u8 = 1;
    const SEED: u8 = 2;
    let no_mutant = None;

    for has_gossip_key in [false, true] {
        // The only founder dials its seed, where an outdated agent answers.
        let mut model = SeedCheckModel::new(has_gossip_key, SeedProgram::Outdated, no_mutant);
        model.take_step(Step::Answer);
        model.wait_past_seed_timeout();

        assert!(!model.has_bootstrapped(), "gossip key: {has_gossip_key}");
        let reasons: Vec<_> = model
            .machine
            .bootstrap_status()
            .decision
            .reasons()
            .iter()
            .map(ToString::to_string)
            .collect();
        let expected = "incompatible agent at 10.0.0.2:7946 (a release before 0.10.0); it may belong to a running cluster, so no \
                        cluster is bootstrapped: upgrade every such agent to 0.10.0 first; if that peer is gone or unrelated, remove it from the \
                        seeds or run `chronik-agent bootstrap vouch --gone ADDR` (on every waiting agent if there is no gossip key)";
        assert_eq!(reasons, [expected], "gossip key: {has_gossip_key}");

        // A current agent takes the seed's place, and answers the next dials.
        let mut upgraded = gossip(SEED, has_gossip_key, model.now);
        model.end_dials(|model, dial| {
            upgraded
                .handle_request(addr(FOUNDER), &mut dial.frame.to_vec(), model.now)
                .ok_or(DialError::Closed)
        });
        let seed_version = model
            .machine
            .gossip()
            .agent_version(key(SEED).id())
            .map(AsRef::as_ref);
        assert_eq!(
            seed_version,
            Some(env!("CARGO_PKG_VERSION")),
            "gossip key: {has_gossip_key}"
        );

        model.wait_past_seed_timeout();
        assert!(model.has_bootstrapped(), "gossip key: {has_gossip_key}");
    }
}

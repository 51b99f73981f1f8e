//! Model checks for state migrated from the `record 1` format, covering both its Paxos votes and the decision for its
//! server.

use std::collections::BTreeSet;

use serde_json::{Value, json};

use super::harness::{Node, find_violation, live_peer};
use crate::{
    bootstrap::{
        Ballot, Body, BootstrapRecord, Cluster, Config, Decision, DirectiveScope, Founder,
        FounderExpectation, InitialConfig, PeerView, Reason, ServerReport, Voter,
        fixture::{config, electorate_of, founder, id, key, name},
        inputs::DecisionInputs,
        legacy::{LegacyRecord, id_replacement},
        paxos::instance::PaxosInstance,
    },
    node::{NodeId, Role},
};

/// The scope of an operator's commands with and without a gossip encryption key.
const WITH_GOSSIP_KEY: DirectiveScope = DirectiveScope::Everywhere;
const WITHOUT_GOSSIP_KEY: DirectiveScope = DirectiveScope::Here;

/// A server id as `exec` wrote it.
const SERVER_ID: &str = "5f0c9a1e-3b1d-4c55-9d57-0d6f3c1f7a42";

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Mutant {
    /// The migration drops an accepted initial configuration.
    DropsAccept,
    /// The report of a migrated node omits the cluster that it has decided on.
    OmitsDecision,
    /// A server that `exec` may have started counts as never started.
    ForgetsThatServerStarted,
    /// The migration drops the voter list.
    DropsVoterList,
    /// The rollback guard waits for voters that have not migrated.
    WaitsForUnmigratedVoters,
    /// A second node with the same former id goes unnoticed.
    IgnoresCopyOfOwnState,
}

fn legacy_founder(server: usize) -> Founder {
    Founder {
        id: format!("0191b3a0-0000-7000-8000-00000000000{server}")
            .parse()
            .unwrap(),
        ..founder(server)
    }
}

fn legacy_config(founders: usize) -> InitialConfig {
    InitialConfig::new(
        &name(),
        Ballot {
            round: 1,
            node: legacy_founder(0).id,
        },
        (0..founders).map(legacy_founder).collect(),
        None,
    )
}

fn stored(
    Cluster {
        id,
        initial_config,
        voters,
        config_index,
        established,
    }: Cluster,
) -> Value {
    json!({"id": id, "founding": initial_config, "voters": voters, "config_index": config_index, "established": established})
}

/// Returns the persistent state of `server` after migrating a `record 1` with this id and these fields.
fn migrated(server: usize, former_id: NodeId, mut fields: Value) -> BootstrapRecord {
    fields["node_id"] = json!(former_id);
    let record: LegacyRecord =
        serde_json::from_value(json!({"epoch": 1, "founding": fields})).unwrap();
    record
        .migrate(
            key(server),
            &name(),
            Role::Server,
            &founder(server).endpoints,
        )
        .bootstrap
}

/// Model of migrated Paxos votes. Servers 0 and 1 accepted an initial configuration before the upgrade, and server 0
/// may have decided on it. The three servers migrate in any order, and server 2, which has not voted, runs a ballot.
/// Competing ballots are covered by the main model.
struct MigratedVotesModel {
    terms: FounderExpectation,
    is_decided: bool,
    mutant: Option<Mutant>,
}

/// The servers that have migrated, each with whether it has started its ballot.
type Servers = [Option<(PaxosInstance, bool)>; 3];

impl MigratedVotesModel {
    fn record(&self, server: usize) -> BootstrapRecord {
        let initial_config = legacy_config(self.terms.expect());
        let mut fields = json!({});
        if server < 2 && self.mutant != Some(Mutant::DropsAccept) {
            fields["promised"] = json!(initial_config.ballot());
            fields["accepted"] = json!({"ballot": initial_config.ballot(), "terms": self.terms, "founding": initial_config});
        }
        if server == 0 && self.is_decided && self.mutant != Some(Mutant::OmitsDecision) {
            fields["cluster"] = stored(Cluster::founded(initial_config));
        }
        migrated(server, legacy_founder(server).id, fields)
    }

    fn situation(&self, server: usize, paxos: &PaxosInstance) -> DecisionInputs {
        let mut inputs = DecisionInputs::new(
            Config {
                terms: Some(self.terms.clone()),
                ..config(server)
            },
            id(server),
        );
        inputs.set_peer_view(PeerView {
            counted: electorate_of(3),
            ..PeerView::default()
        });
        id_replacement::rename_founders(&mut inputs, paxos.record());
        inputs
    }

    /// Returns the states reachable by one step of `server`.
    fn steps(&self, servers: &Servers, server: usize) -> Vec<Servers> {
        let with = |paxos: PaxosInstance, has_begun: bool| {
            let mut next = servers.clone();
            next[server] = Some((paxos, has_begun));
            next
        };
        let Some((paxos, has_begun)) = &servers[server] else {
            return vec![with(PaxosInstance::new(self.record(server)), server != 2)];
        };
        let inputs = self.situation(server, paxos);
        let part = inputs.participation();
        let mut driven = paxos.clone();
        if *has_begun {
            driven.relax(&part);
            driven.propose(&part, |promises| {
                Some(
                    promises
                        .values()
                        .take(self.terms.expect())
                        .map(|promise| promise.founder.clone())
                        .collect(),
                )
            });
            driven.conclude(&part);
        }
        let has_begun_now = *has_begun || driven.start_round(1, &part).is_some();
        let mut learner = paxos.clone();
        for (other, _) in servers.iter().flatten() {
            learner.learn(
                other.replicated_state(),
                &name(),
                DirectiveScope::Everywhere,
            );
        }
        let mut next = vec![with(driven, has_begun_now), with(learner, *has_begun)];
        for (peer, (other, has_other_begun)) in
            (0..3).filter_map(|peer| Some((peer, servers[peer].as_ref()?)))
        {
            if peer == server {
                continue;
            }
            let Some(round) = paxos.round() else {
                continue;
            };
            let mut proposer = paxos.clone();
            let mut acceptor = other.clone();
            let request: Body = round.current_request(part.terms.unwrap());
            let answer = acceptor.receive(
                id(server),
                &request,
                &self.situation(peer, other).participation(),
            );
            proposer.receive(id(peer), &answer.unwrap(), &part);
            next.push(with(proposer, *has_begun));
            next.last_mut().unwrap()[peer] = Some((acceptor, *has_other_begun));
        }
        next
    }

    /// Explores every state. Returns whether a ballot can certify the earlier configuration, and whether one can
    /// certify another.
    fn outcomes(&self) -> (bool, bool) {
        let earlier = legacy_config(self.terms.expect()).id();
        let mut seen = BTreeSet::new();
        let mut pending = vec![Servers::default()];
        let mut certified = BTreeSet::new();
        while let Some(servers) = pending.pop() {
            let before = servers
                .iter()
                .flatten()
                .flat_map(|(it, _)| it.replicated_state().initial_configs.keys());
            let ids: Vec<_> = before.copied().collect();
            certified.extend(ids.iter().map(|id| *id == earlier));
            if certified.contains(&false) {
                break;
            }
            let next = (0..3).flat_map(|server| self.steps(&servers, server));
            pending.extend(next.filter(|next| seen.insert(next.clone())));
        }
        println!("{} states", seen.len());
        (certified.contains(&true), certified.contains(&false))
    }
}

fn expect_two_founders() -> FounderExpectation {
    FounderExpectation::Count(2.try_into().unwrap())
}

fn three_named_founders() -> FounderExpectation {
    FounderExpectation::Named(
        (0..3)
            .map(|server| legacy_founder(server).id)
            .collect::<BTreeSet<_>>()
            .try_into()
            .unwrap(),
    )
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Stage {
    /// A founder that has decided, and whose server was never started.
    Decided,
    /// A founder whose server was started by `exec`, in a cluster not yet reported as established.
    FounderStarted,
    /// A voter of an established cluster that is not a founder.
    JoinedAsVoter,
}

#[derive(Debug, Clone, Copy)]
enum Step {
    Attest,
    Wipe,
    Restart,
    PeerMigrates,
    CopyMigrates,
}

/// Returns the cluster in the `record 1` of server `me`.
fn legacy_cluster(stage: Stage, me: usize, mutant: Option<Mutant>) -> Cluster {
    let mut cluster = Cluster::founded(legacy_config(3));
    if stage == Stage::JoinedAsVoter {
        cluster.established = true;
        cluster.config_index = 7;
        if mutant != Some(Mutant::DropsVoterList) {
            cluster.voters[2] = Voter {
                ordinal: None,
                ..Voter::founder(0, &legacy_founder(me))
            };
        }
        if mutant == Some(Mutant::WaitsForUnmigratedVoters) {
            cluster.voters[0].id = Some(id(7));
            cluster.voters[1].id = Some(id(8));
        }
    }
    cluster
}

/// Invariants: a server with data is started, unless it waits for a migrated peer or (with a gossip key) for a copy of
/// its agent. A server that has lost its data is not started. Of two copies of a founder, neither initialises while it
/// knows of the other.
fn find_wrong_start_decision(
    stage: Stage,
    scope: DirectiveScope,
    mutant: Option<Mutant>,
) -> Option<Vec<Step>> {
    const COPY: usize = 5;
    let me = if stage == Stage::JoinedAsVoter { 3 } else { 0 };
    let cluster = legacy_cluster(stage, me, mutant);
    let shared = json!({"cluster": stored(cluster.clone())});
    let mut own = shared.clone();
    if stage == Stage::FounderStarted && mutant != Some(Mutant::ForgetsThatServerStarted) {
        own["claim"] = json!({"cluster_id": cluster.id, "server_id": SERVER_ID});
    }
    let record = migrated(me, legacy_founder(me).id, own);
    let peer = migrated(1, legacy_founder(1).id, shared.clone());
    let copy = migrated(
        COPY,
        legacy_founder(if mutant == Some(Mutant::IgnoresCopyOfOwnState) {
            COPY
        } else {
            me
        })
        .id,
        shared,
    );
    let config = Config {
        directive_scope: scope,
        ..config(me)
    };
    find_violation(
        &[
            Step::Attest,
            Step::Wipe,
            Step::Restart,
            Step::PeerMigrates,
            Step::CopyMigrates,
        ],
        |trace| {
            let mut node = Node::start(config.clone(), record.clone());
            let mut has_data = stage != Stage::Decided;
            let mut attested = None;
            let mut heard = BTreeSet::new();
            for step in trace {
                match step {
                    Step::Attest => {
                        let blank = ServerReport::blank(SERVER_ID.to_owned().try_into().unwrap());
                        node.machine.server_attests(
                            ServerReport {
                                has_state: has_data,
                                once: true,
                                ..blank
                            },
                            node.now,
                        );
                        attested = Some(has_data);
                    }
                    Step::Wipe => has_data = false,
                    Step::Restart => {
                        node = Node::start(config.clone(), node.disk);
                        attested = None;
                        heard = BTreeSet::new();
                    }
                    Step::PeerMigrates | Step::CopyMigrates => {
                        let (server, record) = if matches!(step, Step::PeerMigrates) {
                            (1, &peer)
                        } else {
                            (COPY, &copy)
                        };
                        heard.insert(server);
                        let nodes = heard
                            .iter()
                            .map(|server| (id(*server), live_peer(*server, None)))
                            .collect();
                        node.machine.handle_sightings(
                            PeerView {
                                nodes,
                                ..PeerView::default()
                            },
                            node.now,
                        );
                        node.receive(server, &record.replicated_state, true);
                    }
                }
                node.save();
            }
            let decision = node.machine.decision();
            let awaits_peer = node.disk.replicated_state.reports.contains_key(&id(1))
                && !heard.contains(&1)
                && matches!(decision.reasons(), [Reason::Other { .. }]);
            let is_started = matches!(decision, Decision::Bootstrap(_) | Decision::Resume(_));
            let holds = match attested {
                None => true,
                Some(false) if stage != Stage::Decided => decision.group().is_none(),
                Some(has_data)
                    if heard.contains(&COPY)
                        && (!has_data || scope == DirectiveScope::Everywhere) =>
                {
                    !is_started
                }
                Some(_) => is_started || awaits_peer,
            };
            let reporters: Vec<NodeId> =
                node.disk.replicated_state.reports.keys().copied().collect();
            let own = node
                .disk
                .own_report()
                .map(|own| (own.holds.clone(), own.group.clone()));
            holds.then_some((reporters, own, node.disk.notes, has_data, attested, heard))
        },
    )
}

/// Two of three servers accepted a configuration before an upgrade, and one may have decided on it (`is_decided`).
/// Their states are migrated in every order while the third runs a ballot, which can certify only that configuration.
#[test]
fn config_accepted_before_migration_is_completed_and_never_replaced() {
    for is_decided in [false, true] {
        let model = MigratedVotesModel {
            terms: expect_two_founders(),
            is_decided,
            mutant: None,
        };

        let (can_certify_earlier, can_certify_another) = model.outcomes();

        assert!(can_certify_earlier, "decided: {is_decided}");
        assert!(!can_certify_another, "decided: {is_decided}");
    }
}

/// Founders listed by id accepted a configuration before an upgrade changed their ids, so no ballot can certify it
/// any more. A new one is safe only if no founder has decided on the earlier one, since its server may have started.
#[test]
fn named_founders_agree_again_only_if_none_of_them_has_decided() {
    for is_decided in [true, false] {
        let model = MigratedVotesModel {
            terms: three_named_founders(),
            is_decided,
            mutant: None,
        };

        let (can_certify_earlier, can_certify_another) = model.outcomes();

        assert!(!can_certify_earlier, "decided: {is_decided}");
        assert_eq!(can_certify_another, !is_decided, "decided: {is_decided}");
    }
}

/// An upgrade migrates the agent's stored state at each stage of its server's life. No order of reports, wipes and
/// restarts may then start a wiped server, or needlessly hold back one with data.
#[test]
fn migrated_server_resumes_with_data_and_never_initialises_twice() {
    let no_mutant = None;

    for stage in [Stage::Decided, Stage::FounderStarted, Stage::JoinedAsVoter] {
        for scope in [WITHOUT_GOSSIP_KEY, WITH_GOSSIP_KEY] {
            let trace = find_wrong_start_decision(stage, scope, no_mutant);

            assert!(trace.is_none(), "{stage:?}, {scope:?}: {trace:?}");
        }
    }
}

/// A configuration was chosen before an upgrade. If the migration of the stored state loses the evidence, a later
/// ballot can certify a second configuration.
#[test]
fn catches_migration_that_loses_a_vote_or_decision() {
    for (expectation, mutant) in [
        (expect_two_founders(), Mutant::DropsAccept),
        (three_named_founders(), Mutant::OmitsDecision),
    ] {
        let model = MigratedVotesModel {
            terms: expectation,
            is_decided: true,
            mutant: Some(mutant),
        };

        let (_, can_certify_another) = model.outcomes();

        assert!(can_certify_another, "{mutant:?}");
    }
}

/// An upgrade migrates the agent's stored state at some stage of its server's life. With each bug, some order of events
/// starts a wiped or copied server, or holds back one with intact data.
#[test]
fn catches_migration_that_leads_to_wrong_start_decision() {
    for (stage, mutant) in [
        (Stage::FounderStarted, Mutant::ForgetsThatServerStarted),
        (Stage::JoinedAsVoter, Mutant::DropsVoterList),
        (Stage::JoinedAsVoter, Mutant::WaitsForUnmigratedVoters),
        (Stage::Decided, Mutant::IgnoresCopyOfOwnState),
    ] {
        let trace = find_wrong_start_decision(stage, WITHOUT_GOSSIP_KEY, Some(mutant));

        assert!(trace.is_some(), "{mutant:?} was not caught");
    }
}

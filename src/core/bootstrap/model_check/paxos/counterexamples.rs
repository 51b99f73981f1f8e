//! Counterexamples for the safety rules that surround Paxos. Each test uses the production code to show what breaks
//! without one rule.

use std::collections::BTreeSet;

use crate::{
    bootstrap::{
        cluster::{founder_expectation::FounderExpectation, initial_config::InitialConfig},
        fixture::{acceptance, certify, electorate_of, founder, id, key, name},
        message::Body,
        paxos::{
            acceptor::Participation,
            ballot::Ballot,
            certificate::{Certificate, InvalidConfigCertificate},
            instance::PaxosInstance,
            proposer_ballot_state::PaxosRound,
        },
        replicated::state::DirectiveScope,
        storage::record::{AcceptedProposal, BootstrapRecord},
    },
    node::ClusterName,
};

/// The Paxos state machines of servers with `--bootstrap-expect 2`.
struct Servers(Vec<PaxosInstance>);

struct Round(u64);
struct Proposer(usize);
struct PromisedBy(usize);

impl Servers {
    fn new(records: impl IntoIterator<Item = BootstrapRecord>) -> Self {
        Self(records.into_iter().map(PaxosInstance::new).collect())
    }

    fn act<R>(
        &mut self,
        server: usize,
        act: impl FnOnce(&mut PaxosInstance, &Participation<'_>) -> R,
    ) -> R {
        let me = founder(server);
        let name = name();
        let counted = electorate_of(self.0.len());
        let expectation = terms();
        let part = Participation {
            cluster_name: &name,
            terms: Ok(&expectation),
            founder: &me,
            zone: None,
            electorate: &counted,
            server_limit: None,
        };
        act(&mut self.0[server], &part)
    }

    /// Delivers proposer `by`'s current request to `other`, and the response back. Returns true if `other` promised or
    /// accepted.
    fn wins_vote_of(&mut self, by: usize, other: usize) -> bool {
        let Some(request) = self.0[by]
            .round()
            .map(|round| round.current_request(&terms()))
        else {
            return false;
        };
        let answer = self.act(other, |paxos, part| paxos.receive(id(by), &request, part));
        let Some(answer) = answer else { return false };
        self.act(by, |paxos, part| paxos.receive(id(other), &answer, part));
        !matches!(answer, Body::Nack(_) | Body::Known(_))
    }

    /// Starts a ballot at `by` and gets a promise from `other`. Returns the configuration that `by` then proposes and
    /// accepts itself.
    fn propose(
        &mut self,
        Round(round): Round,
        Proposer(by): Proposer,
        PromisedBy(other): PromisedBy,
    ) -> Option<InitialConfig> {
        self.act(by, |paxos, part| paxos.start_round(round - 1, part))?;
        if !self.wins_vote_of(by, other) {
            return None;
        }
        let founders = [by, other].map(founder).to_vec();
        self.act(by, |paxos, part| {
            paxos.relax(part);
            paxos.propose(part, |_| Some(founders))
        });
        match self.0[by]
            .round()
            .map(|paxos_round| paxos_round.current_request(&terms()))
        {
            Some(Body::Accept(accept)) => Some(accept.initial_config),
            _ => None,
        }
    }

    fn accepted(&self, server: usize) -> Option<&AcceptedProposal> {
        self.0[server].record().accepted.as_ref()
    }

    /// Returns the votes of the servers whose latest acceptance is from this round.
    fn acceptances_in(&self, Round(round): Round) -> Vec<Vote> {
        let mut votes = Vec::new();
        for server in 0..self.0.len() {
            if let Some(accepted) = self.accepted(server)
                && accepted.ballot.round == round
            {
                votes.push(Vote {
                    server,
                    ballot: accepted.ballot,
                    config: accepted.initial_config.clone(),
                });
            }
        }
        votes
    }
}

/// A server's acceptance of a configuration.
struct Vote {
    server: usize,
    ballot: Ballot,
    config: InitialConfig,
}

fn has_quorum_across_ballots<'a>(
    config: &InitialConfig,
    votes: impl IntoIterator<Item = &'a Vote>,
) -> bool {
    let in_favour = votes.into_iter().filter(|vote| vote.config == *config);
    let servers = in_favour.map(|vote| vote.server).collect();
    is_chosen(config, config.ballot(), servers)
}

fn has_quorum_in_one_ballot(config: &InitialConfig, votes: &[Vote]) -> bool {
    votes.iter().any(|vote| {
        let same_ballot = votes.iter().filter(|other| other.ballot == vote.ballot);
        has_quorum_across_ballots(config, same_ballot)
    })
}

fn terms() -> FounderExpectation {
    FounderExpectation::Count(2.try_into().unwrap())
}

fn new_servers(servers: usize) -> Servers {
    Servers::new((0..servers).map(|server| BootstrapRecord::empty(key(server))))
}

/// Returns true if the production proposer would consider `initial_config` chosen, had all these servers accepted it in
/// one ballot.
fn is_chosen(initial_config: &InitialConfig, ballot: Ballot, by: BTreeSet<usize>) -> bool {
    let sign = |server| {
        (
            id(server),
            acceptance(server, ballot, &terms(), initial_config),
        )
    };
    let by = by.into_iter().map(sign).collect();
    PaxosRound::accepting(ballot, true, initial_config.clone(), by)
        .chosen(&terms())
        .is_some()
}

/// Two of three servers are a quorum, but only if they accept in the same ballot. Counted across ballots, two different
/// configurations would be chosen here.
#[test]
fn catches_quorum_spread_over_different_ballots() {
    let [a, b, c] = [0, 1, 2];
    let mut servers = new_servers(3);

    // In rounds 1 to 3, only the proposer accepts. Neither `b` nor `c` knows of the first proposal.
    let first = servers
        .propose(Round(1), Proposer(a), PromisedBy(b))
        .unwrap();
    let mut votes_for_first = servers.acceptances_in(Round(1));
    let second = servers
        .propose(Round(2), Proposer(b), PromisedBy(c))
        .unwrap();
    let mut votes_for_second = servers.acceptances_in(Round(2));
    assert_ne!(first, second);

    let adopted_from_a = servers
        .propose(Round(3), Proposer(c), PromisedBy(a))
        .unwrap();
    assert_eq!(adopted_from_a, first);
    votes_for_first.extend(servers.acceptances_in(Round(3)));

    // Round 4 is the only one in which two servers accept.
    let adopted_from_b = servers
        .propose(Round(4), Proposer(a), PromisedBy(b))
        .unwrap();
    assert_eq!(adopted_from_b, second);
    assert!(servers.wins_vote_of(a, b));
    votes_for_second.extend(servers.acceptances_in(Round(4)));

    assert!(has_quorum_across_ballots(&first, &votes_for_first));
    assert!(has_quorum_across_ballots(&second, &votes_for_second));
    assert!(!has_quorum_in_one_ballot(&first, &votes_for_first));
    assert!(has_quorum_in_one_ballot(&second, &votes_for_second));

    // Votes from different ballots form no certificate.
    for (config, votes) in [(&first, votes_for_first), (&second, votes_for_second)] {
        let signed = votes
            .iter()
            .map(|vote| acceptance(vote.server, vote.ballot, &terms(), config));
        let certificate = Certificate::new(config.clone(), signed);
        assert_eq!(
            certificate.err(),
            Some(InvalidConfigCertificate::Mixed),
            "{config:?}"
        );
    }

    // Those of round 4 alone do.
    let has_concluded = servers.act(a, |paxos, part| paxos.conclude(part).is_some());
    let certificates = &servers.0[a].replicated_state().initial_configs;
    assert!(has_concluded);
    assert!(certificates.contains_key(&second.id()));
}

/// Paxos votes are stored per cluster name, so a server that runs under another name for a while loses none.
#[test]
fn vote_survives_voting_under_another_cluster_name() {
    let [first_proposer, renamed, second_proposer] = [0, 1, 2];
    let other_name: ClusterName = "other".parse().unwrap();
    let mut servers = new_servers_with_cluster_name(3, &name());
    let first = servers
        .propose(Round(1), Proposer(first_proposer), PromisedBy(renamed))
        .unwrap();
    assert!(
        servers.wins_vote_of(first_proposer, renamed),
        "chosen by two of three"
    );

    let before = servers.0[renamed].record().clone();
    let mut record = before
        .clone()
        .with_cluster_name(&other_name, DirectiveScope::Everywhere);
    assert!(!record.has_voted());
    accept_own_proposal(&mut record, renamed, &other_name, Round(7));

    let record = record.with_cluster_name(&name(), DirectiveScope::Everywhere);
    assert_eq!(record.promised, before.promised);
    assert_eq!(record.accepted, before.accepted);

    servers.0[renamed] = PaxosInstance::new(record);
    let second = servers
        .propose(Round(8), Proposer(second_proposer), PromisedBy(renamed))
        .unwrap();
    assert!(servers.wins_vote_of(second_proposer, renamed));
    assert_eq!(
        second, first,
        "the later ballot adopts the chosen configuration"
    );
}

/// If all cluster names shared one record, a vote under a second name would overwrite the first name's vote, and the
/// next ballot under the first name would miss it.
#[test]
fn catches_vote_record_shared_by_two_cluster_names() {
    let [first_proposer, renamed, second_proposer] = [0, 1, 2];
    let other_name: ClusterName = "other".parse().unwrap();
    let mut servers = new_servers_with_cluster_name(3, &name());
    let first = servers
        .propose(Round(1), Proposer(first_proposer), PromisedBy(renamed))
        .unwrap();
    assert!(
        servers.wins_vote_of(first_proposer, renamed),
        "chosen by two of three"
    );

    let mut record = servers.0[renamed].record().clone();
    assert!(record.has_voted());
    accept_own_proposal(&mut record, renamed, &other_name, Round(7));

    // Back under the first name, the server discards that configuration as invalid.
    record.accepted = None;

    servers.0[renamed] = PaxosInstance::new(record);
    let second = servers
        .propose(Round(8), Proposer(second_proposer), PromisedBy(renamed))
        .unwrap();
    assert!(servers.wins_vote_of(second_proposer, renamed));
    assert_ne!(second, first, "two configurations are chosen");
}

fn new_servers_with_cluster_name(servers: usize, cluster_name: &ClusterName) -> Servers {
    Servers::new((0..servers).map(|server| {
        BootstrapRecord::empty(key(server))
            .with_cluster_name(cluster_name, DirectiveScope::Everywhere)
    }))
}

fn accept_own_proposal(
    record: &mut BootstrapRecord,
    server: usize,
    cluster_name: &ClusterName,
    Round(round): Round,
) {
    let ballot = Ballot {
        round,
        node: id(server),
    };
    record.promised = Some(ballot);
    record.accepted = Some(AcceptedProposal {
        ballot,
        terms: terms(),
        initial_config: InitialConfig::new(cluster_name, ballot, vec![founder(server)], None),
    });
}

/// Joining servers must persist the chosen configuration. If they forgot it, these empty servers could form a quorum
/// and bootstrap a second cluster while the founders are down.
#[test]
fn catches_joining_server_that_forgets_certified_config() {
    let founders = [0, 1];
    let [joiner, other_joiner] = [2, 3];
    let initial_config = InitialConfig::new(
        &name(),
        Ballot {
            round: 1,
            node: id(0),
        },
        founders.map(founder).to_vec(),
        None,
    );

    let mut records = [founders[0], founders[1], joiner, other_joiner].map(|server| {
        let mut record = BootstrapRecord::empty(key(server));
        record.replicated_state.initial_configs =
            [(initial_config.id(), certify(&initial_config))].into();
        // A restart keeps only what is on disk.
        let on_disk = serde_json::to_string(&record).unwrap();
        serde_json::from_str::<BootstrapRecord>(&on_disk).unwrap()
    });

    // While the joiners remember the certificate, they propose nothing.
    let mut servers = Servers::new(records.clone());
    let proposal = servers.propose(Round(2), Proposer(joiner), PromisedBy(other_joiner));
    assert_eq!(proposal, None);

    // Without it, they are a quorum of two for a second cluster.
    records[joiner].replicated_state.initial_configs.clear();
    records[other_joiner]
        .replicated_state
        .initial_configs
        .clear();
    let mut servers = Servers::new(records);
    let second = servers
        .propose(Round(2), Proposer(joiner), PromisedBy(other_joiner))
        .unwrap();
    assert!(servers.wins_vote_of(joiner, other_joiner));
    assert_ne!(second, initial_config);
    assert!(is_chosen(
        &second,
        second.ballot(),
        [joiner, other_joiner].into()
    ));
}

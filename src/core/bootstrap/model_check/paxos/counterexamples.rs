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

impl Servers {
    fn new(records: impl IntoIterator<Item = BootstrapRecord>) -> Self {
        Self(records.into_iter().map(PaxosInstance::new).collect())
    }

    fn act<R>(
        &mut self,
        server: usize,
        act: impl FnOnce(&mut PaxosInstance, &Participation<'_>) -> R,
    ) -> R {
        let (me, name, counted) = (founder(server), name(), electorate_of(self.0.len()));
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
    fn ask(&mut self, by: usize, other: usize) -> bool {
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
    fn propose(&mut self, by: usize, other: usize, round: u64) -> Option<InitialConfig> {
        self.act(by, |paxos, part| paxos.start_round(round - 1, part))?;
        if !self.ask(by, other) {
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
            Some(Body::Accept(accept)) => Some(accept.founding),
            _ => None,
        }
    }

    fn accepted(&self, server: usize) -> Option<&AcceptedProposal> {
        self.0[server].record().accepted.as_ref()
    }
}

fn terms() -> FounderExpectation {
    FounderExpectation::Count(2.try_into().unwrap())
}

fn new_servers(servers: usize) -> Servers {
    Servers::new((0..servers).map(|server| BootstrapRecord::blank(key(server))))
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

/// A quorum of acceptances spread over two ballots does not choose a configuration: a later ballot can still choose a
/// different one.
#[test]
fn catches_quorum_spread_over_different_ballots() {
    let mut servers = new_servers(3);
    let mut acceptances = Vec::new();
    let mut initial_configs = Vec::new();

    // Two of the three servers are a quorum. In rounds 1 to 3 only the proposer accepts. Round 2 misses the first
    // configuration and creates a second. Round 3 adopts the first from server 0, and round 4 the second from server
    // 1.
    for (round, [proposer, acceptor]) in (1..).zip([[0, 1], [1, 2], [2, 0], [0, 1]]) {
        // `propose` gets the second server's promise for the given round, and the proposer accepts its own proposal.
        // `ask` then has the second server accept it too.
        let initial_config = servers.propose(proposer, acceptor, round).unwrap();
        if round == 4 {
            assert!(
                servers.ask(proposer, acceptor),
                "the last ballot is completed"
            );
        }

        for server in 0..3 {
            if let Some(accepted) = servers
                .accepted(server)
                .filter(|accepted| accepted.ballot.round == round)
            {
                acceptances.push((accepted.ballot, accepted.founding.clone(), server));
            }
        }
        initial_configs.push(initial_config);
    }

    let [first, second] = [&initial_configs[0], &initial_configs[1]];
    assert_ne!(first, second);
    assert_eq!(initial_configs[2], *first);
    assert_eq!(initial_configs[3], *second);

    let has_quorum = |initial_config: &InitialConfig, ballot: Option<Ballot>| {
        let matching = acceptances.iter().filter(|(at, what, _)| {
            what == initial_config && ballot.is_none_or(|ballot| ballot == *at)
        });
        let by: BTreeSet<usize> = matching.map(|(_, _, by)| *by).collect();
        is_chosen(initial_config, initial_config.ballot(), by)
    };
    let has_quorum_in_one_ballot = |initial_config: &InitialConfig| {
        acceptances
            .iter()
            .any(|(ballot, ..)| has_quorum(initial_config, Some(*ballot)))
    };

    // Counted across ballots, both configurations would be chosen.
    assert!(has_quorum(first, None));
    assert!(has_quorum(second, None));
    assert!(!has_quorum_in_one_ballot(first));
    assert!(has_quorum_in_one_ballot(second));

    // Acceptances signed for different ballots do not form a valid certificate.
    for initial_config in [first, second] {
        let matching = acceptances
            .iter()
            .filter(|(_, what, _)| what == initial_config);
        let signed = matching.map(|(ballot, what, by)| acceptance(*by, *ballot, &terms(), what));
        assert_eq!(
            Certificate::new(initial_config.clone(), signed).map(|_| ()),
            Err(InvalidConfigCertificate::Mixed)
        );
    }

    // The proposer of round 4 concludes its ballot, and stores a certificate for the second configuration.
    let concluded = servers.act(0, |paxos, part| paxos.conclude(part).is_some());

    assert!(concluded);
    assert!(
        servers.0[0]
            .replicated_state()
            .foundings
            .contains_key(&second.id())
    );
}

/// Paxos votes are stored per cluster name. With shared storage, a vote under a second name would overwrite the first
/// name's vote, and the next ballot under the first name would miss it.
#[test]
fn catches_vote_record_shared_by_two_cluster_names() {
    let [first_proposer, renamed, second_proposer] = [0, 1, 2];
    let other: ClusterName = "other".parse().unwrap();

    for has_one_record in [false, true] {
        let records = (0..3).map(|server| {
            BootstrapRecord::blank(key(server))
                .with_cluster_name(&name(), DirectiveScope::Everywhere)
        });
        let mut servers = Servers::new(records);
        // `propose` gets the second server's promise for the given round, and the proposer accepts its own proposal.
        // `ask` then has the second server accept it too.
        let first = servers.propose(first_proposer, renamed, 1).unwrap();
        assert!(servers.ask(first_proposer, renamed), "chosen by both");

        // The acceptor restarts under another cluster name and votes there.
        let before = servers.0[renamed].record().clone();
        let mut away = if has_one_record {
            before.clone()
        } else {
            before
                .clone()
                .with_cluster_name(&other, DirectiveScope::Everywhere)
        };
        assert_eq!(away.has_voted(), has_one_record);

        let ballot = Ballot {
            round: 7,
            node: id(renamed),
        };
        let initial_config = InitialConfig::new(&other, ballot, vec![founder(renamed)], None);
        away.promised = Some(ballot);
        away.accepted = Some(AcceptedProposal {
            ballot,
            terms: terms(),
            founding: initial_config,
        });

        // It returns to the first name, and takes part in a later ballot.
        let mut back = if has_one_record {
            away
        } else {
            away.with_cluster_name(&name(), DirectiveScope::Everywhere)
        };
        if has_one_record {
            // A configuration accepted under another cluster name is invalid under this one.
            back.accepted = None;
        } else {
            assert_eq!(back.promised, before.promised);
            assert_eq!(back.accepted, before.accepted);
        }
        servers.0[renamed] = PaxosInstance::new(back);
        let second = servers.propose(second_proposer, renamed, 8).unwrap();
        assert!(servers.ask(second_proposer, renamed));

        assert_eq!(
            second == first,
            !has_one_record,
            "only a shared record lets a second configuration be chosen"
        );
    }
}

/// Joining servers must persist the chosen configuration. If they forgot it, these empty servers could form a quorum
/// and bootstrap a second cluster while the founders are down.
#[test]
fn catches_joining_server_that_forgets_certified_config() {
    let [joiner, other_joiner] = [2, 3];
    let initial_config = InitialConfig::new(
        &name(),
        Ballot {
            round: 1,
            node: id(0),
        },
        [0, 1].map(founder).to_vec(),
        None,
    );

    for forgets in [false, true] {
        let records = (0..4).map(|server| {
            let mut record = BootstrapRecord::blank(key(server));
            record
                .knowledge
                .foundings
                .insert(initial_config.id(), certify(&initial_config));
            // Simulate a restart, which keeps only what is on disk.
            let json = serde_json::to_string(&record).unwrap();
            let mut record: BootstrapRecord = serde_json::from_str(&json).unwrap();
            if forgets && server >= joiner {
                record.knowledge.foundings.clear();
            }
            record
        });
        let mut servers = Servers::new(records);

        // `propose` runs round 2 between the joiners. It returns no configuration if they know of a cluster.
        let second = servers.propose(joiner, other_joiner, 2);

        assert_eq!(second.is_some(), forgets, "forgets: {forgets}");
        if let Some(second) = second {
            // The other joiner accepts too, which completes a quorum of two.
            assert!(servers.ask(joiner, other_joiner));
            assert_ne!(second, initial_config);
            assert!(
                is_chosen(&second, second.ballot(), [joiner, other_joiner].into()),
                "a second cluster"
            );
        }
    }
}

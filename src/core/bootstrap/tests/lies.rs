//! Tests against false statements from untrusted peers.
//!
//! Without a gossip encryption key, any host that reaches the port can join and sign anything with its own keys. This
//! must not change the decision for a server that has been started or told to bootstrap, or make an empty server create
//! a different cluster.

use super::*;

/// Indices of the attacker's three identities.
const STRANGERS: [usize; 3] = [7, 8, 9];

/// Position in `servers()` of the server that has not yet been given a decision.
const BLANK: usize = 0;

/// Returns servers at various stages of their lifecycle, each with its expected decision.
fn servers() -> Vec<(&'static str, Host)> {
    let keyless = |expect| Config { words: Words::Here, ..config(expect) };
    let one = founding(0..3, 1);
    let others = founding(1..4, 1);
    let knowing = |founding: &Founding| {
        let mut host = Host::knowing(keyless(3), founding);
        host.see(sightings(9));
        host
    };
    let with_data = |host: &mut Host, of: &Founding| {
        let server = ServerReport { cluster_id: Some(of.id()), starts: Some(3), ..server_with_data("s0") };
        host.machine.server_attests(server, host.now);
        host.drain();
    };
    let lists = |host: &mut Host, of: &Founding, by: &[usize], voters: &[usize]| {
        for reporter in by {
            host.hear(*reporter, reported(*reporter, 1, group(of.id(), 7, voters.iter().copied())));
        }
    };
    let mut blank = knowing(&one);
    blank.machine.server_attests(blank_server("s0"), blank.now);
    let mut told = knowing(&one);
    told.machine.server_asks(Some(&"s0".to_owned().try_into().unwrap()), told.now);
    let mut begun = knowing(&one);
    begun.machine.server_begins(blank_server("s0"), begun.now);
    let mut runs = knowing(&one);
    with_data(&mut runs, &one);
    lists(&mut runs, &one, &[1, 2], &[0, 1, 2]);
    let mut alone = Host::knowing(keyless(1), &founding([0], 1));
    alone.see(sightings(9));
    with_data(&mut alone, &founding([0], 1));
    alone.machine.established(&report(founding([0], 1).id(), 7, &[VoterRef::Ordinal(1)]), alone.now).unwrap();
    let mut voter = knowing(&others);
    with_data(&mut voter, &others);
    lists(&mut voter, &others, &[1, 2, 3], &[0, 1, 2, 3]);
    // An adopted cluster: the server ran before any agent did, and has reported its voters.
    let mut adopted = Host::new(keyless(3));
    adopted.see(sightings(9));
    let old = ClusterId::from([5; 16]);
    let server = ServerReport { cluster_id: Some(old), starts: Some(3), ..server_with_data("s0") };
    adopted.machine.server_attests(server, adopted.now);
    let voters = [0, 1, 2].map(|voter| VoterRef::Id(id(voter)));
    adopted.machine.established(&report(old, 7, &voters), adopted.now).unwrap();
    let mut all = vec![
        ("bootstrap", blank),
        ("bootstrap", told),
        ("bootstrap", begun),
        ("resume", runs),
        ("resume", alone),
        ("resume", voter),
        ("resume", adopted),
    ];
    for (told, host) in &mut all {
        host.drain();
        assert_eq!(host.decision(), *told);
    }
    all
}

/// Returns the false statements that an attacker can make about the `known` cluster and about others, each with a
/// description.
fn lies(known: ClusterId) -> Vec<(&'static str, Knowledge)> {
    let stranger = STRANGERS[2];
    let ballot = |round| Ballot { round, node: id(stranger) };
    let certified = |founders: &[usize], terms: u16, signers: &[usize]| {
        let founding =
            Founding::new(&name(), ballot(0), founders.iter().copied().map(founder).collect(), None);
        let terms = Terms::Count(terms.try_into().unwrap());
        let signed = signers.iter().map(|by| acceptance(*by, ballot(0), &terms, &founding));
        let proof = Certificate::new(founding.clone(), signed).unwrap();
        Knowledge { foundings: [(founding.id(), proof)].into(), ..Knowledge::default() }
    };
    let overriding = |founders: &[usize], forced: bool| {
        let operator = Override { overrides: [known].into(), forced, by: nobody() };
        let founders: Vec<Founder> = founders.iter().copied().map(founder).collect();
        let founding = Founding::new(&name(), ballot(9), founders, Some(operator));
        let consents = [(founding.id(), Consent::Accepted)].into();
        let said = Report { number: 1, consents, ..Report::default() };
        Knowledge {
            foundings: [(founding.id(), proven(&founding))].into(),
            reports: STRANGERS.map(|by| (id(by), signed(by, said.clone()))).into(),
            ..Knowledge::default()
        }
    };
    let said = |report: Report| {
        let reports = [(id(stranger), signed(stranger, Report { number: 1, ..report }))].into();
        Knowledge { reports, ..Knowledge::default() }
    };
    let holds = |cluster_id, starts| {
        Some(Holding { server_id: "s0".to_owned().try_into().unwrap(), cluster_id, starts: Some(starts) })
    };
    let mine = |cluster_id| GroupReport {
        highest_number: Some(u16::MAX),
        ..group(cluster_id, u64::MAX, [stranger])
    };
    let word = Generation { number: 9, named: Some([7; 16].into()) };
    let nowhere: ClusterId = [7; 16].into();
    let other = |founders: &[usize]| certified(founders, 1, &[stranger]);
    vec![
        ("a cluster of this server alone", other(&[0])),
        ("a cluster of the stranger alone", other(&[stranger])),
        ("a cluster of this server and made up ones", certified(&[0, 7, 8], 3, &STRANGERS)),
        ("the same founders in another cluster", certified(&[0, 1, 2], 3, &STRANGERS)),
        ("an override by this server alone", overriding(&[0], false)),
        ("a forced one", overriding(&[0], true)),
        ("an override by the stranger", overriding(&[stranger], true)),
        ("an override by both", overriding(&[0, stranger], true)),
        ("a list without anybody else", said(Report { group: Some(mine(known)), ..Report::default() })),
        ("the data of this server", said(Report { holds: holds(known, 3), ..Report::default() })),
        ("later data of it", said(Report { holds: holds(known, 1 << 40), ..Report::default() })),
        ("its data in another cluster", said(Report { holds: holds(nowhere, 3), ..Report::default() })),
        (
            "a list from beside its data",
            said(Report { holds: holds(known, 3), group: Some(mine(known)), ..Report::default() }),
        ),
        (
            "an operator's word on the voters from there",
            said(Report {
                holds: holds(known, 3),
                group: Some(GroupReport { generation: word, ..mine(known) }),
                ..Report::default()
            }),
        ),
        ("a cluster that is nowhere", said(Report { group: Some(mine(nowhere)), ..Report::default() })),
    ]
}

#[test]
fn no_lie_changes_what_a_server_of_a_founded_cluster_is_told() {
    let mut wrong = Vec::new();
    let (number, first) = (servers().len(), servers().swap_remove(0).1.machine.cluster().unwrap().id);
    for at in 0..number {
        for which in 0..lies(first).len() {
            let (_, mut host) = servers().swap_remove(at);
            let cluster = host.machine.cluster().unwrap().clone();
            let (lie, knowledge) = lies(cluster.id).swap_remove(which);
            let before = host.machine.decision().clone();
            host.hear(STRANGERS[2], Body::Known(Box::new(knowledge)));
            host.see(sightings(9));
            host.wait(SECOND);
            // If two clusters share a name, a server that has never been started waits for an operator.
            let may_wait = at == BLANK && host.decision() == "conflict";
            let is_same = host.machine.cluster() == Some(&cluster) && *host.machine.decision() == before;
            if !is_same && !may_wait {
                wrong.push(format!("{at} {lie}: {:?}", host.machine.decision()));
            }
            let highest = host.machine.agreement.record().reading().highest_number(cluster.id);
            if highest > 4 {
                wrong.push(format!("{at} {lie}: numbers up to {highest} are taken"));
            }
        }
    }
    assert!(wrong.is_empty(), "{}", wrong.join("\n"));
}

/// Known limit: an attacker who invents enough founders to match `--bootstrap-expect` is indistinguishable from real
/// members.
#[test]
fn no_lie_lets_a_blank_server_create_a_cluster_but_with_as_many_as_it_expects() {
    let mut wrong = Vec::new();
    for which in 0..lies([1; 16].into()).len() {
        let mut host = Host::new(Config { words: Words::Here, ..config(3) });
        host.machine.server_attests(blank_server("s0"), host.now);
        host.see(sightings(1));
        assert_eq!(host.decision(), "wait");
        let (lie, knowledge) = lies([1; 16].into()).swap_remove(which);
        host.hear(STRANGERS[2], Body::Known(Box::new(knowledge)));
        host.wait(SECOND);
        let founders = host.machine.decision().group().map_or(3, |group| group.founders.len());
        if host.decision() == "bootstrap" && founders != 3 {
            wrong.push(format!("{lie}: {:?}", host.machine.decision()));
        }
    }
    assert!(wrong.is_empty(), "{}", wrong.join("\n"));
}

/// Returns a message in which `reporter` reports its server's id and cluster.
fn beside(reporter: usize, server_id: &str, group: GroupReport) -> Body {
    let server_id = server_id.to_owned().try_into().unwrap();
    let holds = Some(Holding { server_id, cluster_id: group.cluster_id, starts: None });
    told(reporter, Report { number: 1, holds, group: Some(group), ..Report::default() })
}

/// Server 1's agent has lost its state, and a new agent, node 5, now reports for the same server.
#[test]
fn an_heir_speaks_for_a_voter_and_where_strangers_report_only_once_no_other_is_left() {
    let cluster = founding(1..4, 1);
    let index = |words, others_live: bool| {
        let mut host = Host::knowing(Config { words, ..config(3) }, &cluster);
        let mut seen = sightings(6);
        for (id, node) in &mut seen.nodes {
            let lives = *id == self::id(5) || others_live && *id != self::id(1);
            node.contact = if lives { Contact::Direct } else { Contact::Remembered };
        }
        host.see(seen);
        host.hear(1, beside(1, "s1", group(cluster.id(), 7, [1, 2, 3])));
        host.hear(5, beside(5, "s1", group(cluster.id(), 8, [1, 2])));
        host.machine.cluster().unwrap().config_index
    };
    let all = [Words::Everywhere, Words::Here].map(|words| [true, false].map(|live| index(words, live)));
    assert_eq!(all, [[8, 8], [7, 8]]);
}

/// In an adopted cluster without a gossip encryption key, once the local server has reported a voter list, only those
/// voters' reports count.
#[test]
fn of_a_cluster_that_was_adopted_whoever_is_listed_here_has_a_say() {
    let old = ClusterId::from([5; 16]);
    let index = |words, lists: bool| {
        let mut host = Host::new(Config { words, ..config(3) });
        host.see(sightings(6));
        let server = ServerReport { cluster_id: Some(old), ..server_with_data("s0") };
        host.machine.server_attests(server, host.now);
        if lists {
            let voters = [0, 1].map(|voter| VoterRef::Id(id(voter)));
            host.machine.established(&report(old, 7, &voters), host.now).unwrap();
        }
        host.hear(5, reported(5, 1, group(old, 8, [0, 1, 5])));
        host.machine.cluster().unwrap().config_index
    };
    let all = [Words::Everywhere, Words::Here].map(|words| [true, false].map(|lists| index(words, lists)));
    assert_eq!(all, [[8, 8], [7, 8]]);
}

#[test]
fn of_two_that_claim_one_server_it_is_nobodys_unless_one_has_a_say() {
    let cluster = founding(1..4, 1);
    let holder = |words, claimants: &[usize]| {
        let mut host = Host::knowing(Config { words, ..config(3) }, &cluster);
        host.see(sightings(6));
        if claimants.contains(&0) {
            let server = ServerReport { cluster_id: Some(cluster.id()), ..server_with_data("s") };
            host.machine.server_attests(server, host.now);
        }
        for claimant in claimants.iter().filter(|claimant| **claimant != 0) {
            host.hear(*claimant, beside(*claimant, "s", group(cluster.id(), 1, [])));
        }
        host.drain();
        host.machine.holders().values().next().copied()
    };
    assert_eq!(holder(Words::Here, &[4, 5]), None);
    assert_eq!(holder(Words::Everywhere, &[4, 5]), Some(id(4).min(id(5))));
    assert_eq!(holder(Words::Here, &[2, 4, 5]), Some(id(2)), "a founder's server is its own");
    assert_eq!(holder(Words::Here, &[0, 4, 5]), Some(id(0)), "and the one here is that of this agent");
}

#[test]
fn a_cluster_is_over_for_all_once_most_of_its_founders_have_accepted_another() {
    let one = founding(0..5, 1);
    let operator = Override { overrides: [one.id()].into(), ..Override::default() };
    for (leavers, is_over) in [(2, false), (3, true)] {
        let founders: Vec<Founder> = (1..=leavers).map(founder).collect();
        let new = Founding::new(&name(), Ballot { round: 5, node: id(1) }, founders, Some(operator.clone()));
        let consents = [(new.id(), Consent::Accepted)].into();
        let report = Report { number: 1, consents, ..Report::default() };
        let reports = (1..=leavers).map(|by| (id(by), signed(by, report.clone()))).collect();
        let foundings = [(new.id(), proven(&new))].into();
        let mut host = Host::knowing(Config { words: Words::Here, ..config(5) }, &one);
        host.hear(1, Body::Known(Box::new(Knowledge { reports, foundings, ..Knowledge::default() })));
        assert_eq!(host.decision(), if is_over { "join" } else { "conflict" });
    }
}

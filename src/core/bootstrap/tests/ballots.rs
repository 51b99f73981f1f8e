//! Tests of Paxos ballots: when one starts, which servers count and vote in it, and what ends it.

use super::*;

#[test]
fn the_oldest_of_three_settles_proposes_and_founds() {
    let mut host = Host::new(config(3));
    assert_eq!(host.reasons(), ["too_few_servers", "no_seeds"]);
    host.see(sightings(2));
    assert_eq!(host.reasons(), ["settling"]);
    let ballot = prepared(&host.wait(SECOND));
    assert_eq!(
        host.disk.promised,
        Some(ballot),
        "its own promise is on disk before anybody hears of the ballot"
    );
    assert_eq!(host.reasons(), ["agreeing"]);
    host.hear(1, promise(1, ballot, None));
    let asked = accepts(&host.hear(2, promise(2, ballot, None)));
    let founding = &asked[0].1;
    assert_eq!(asked.iter().map(|(to, _)| *to).collect::<Vec<_>>(), [id(1), id(2)]);
    assert_eq!(founding.founders(), [founder(0), founder(1), founder(2)]);
    host.hear(1, accepted(1, ballot, founding));
    let told = host.hear(2, accepted(2, ballot, founding));
    assert_eq!(told, [1, 2].map(|to| (id(to), founded(founding))));
    let Decision::Bootstrap(group) = host.machine.decision() else { panic!() };
    assert_eq!(group.me, Me { founder: true, voter: true, ordinal: Some(1) });
    assert_eq!((group.cluster_id, group.founders.len(), group.voters.len()), (founding.id(), 3, 3));
    let again = Host::restarted(config(3), host.disk.clone());
    assert_eq!(again.machine.decision(), host.machine.decision(), "the same answer after a restart");
}

#[test]
fn one_expected_server_founds_alone() {
    let mut host = Host::new(config(1));
    host.wait(SECOND);
    assert_eq!(host.decision(), "bootstrap");
}

#[test]
fn a_silent_seed_is_passed_over_after_the_patience_or_never() {
    for (seed_gate, after) in [(SeedGate::Patient, "agreeing"), (SeedGate::Strict, "unheard_seeds")] {
        let mut host = Host::new(Config { seed_gate, ..config(3) });
        let addr: SocketAddr = "10.0.0.9:7946".parse().unwrap();
        let listed = Listed { since: host.now, by: std::sync::Arc::new(["dns".into()].into()) };
        let mut seen = Sightings { unanswered_seeds: [(addr, listed)].into(), ..sightings(2) };
        seen.counted.silent.insert(addr);
        host.see(seen);
        host.wait(9 * SECOND);
        assert_eq!(host.reasons(), ["unheard_seeds"]);
        host.wait(3 * SECOND);
        assert_eq!(host.reasons(), [after]);
    }
}

#[test]
fn changed_terms_are_not_mixed_with_what_was_accepted() {
    let before = founding(0..3, 1);
    let terms = Terms::Count(3.try_into().unwrap());
    let mut host = Host::new(config(3));
    host.hear(
        1,
        Body::Accept(Box::new(Accept {
            ballot: before.ballot(),
            terms,
            founding: before,
            counted: counted(3),
        })),
    );
    assert!(host.disk.accepted.is_some());
    let mut host = Host::restarted(config(2), host.disk);
    host.see(Sightings::default());
    assert!(host.reasons().contains(&"expect_mismatch"));
    let prepare = prepare(5, 2);
    let said = host.hear(1, Body::Prepare(prepare));
    assert!(matches!(&said[0].1, Body::Nack(Nack { refusal: Refusal::OtherTerms, .. })));
}

#[test]
fn a_founding_that_was_taken_over_is_accepted_even_after_this_server_moved() {
    // Server 1 accepted {0,1,2} while server 0 had a different address, then all restarted. Every quorum of three
    // includes that accepted value, so server 0 would block bootstrap permanently if it insisted on its new address.
    let mut moved = founder(0);
    moved.endpoints = [("raft".parse().unwrap(), "10.9.9.9:5001".to_owned())].into();
    let old = Ballot { round: 1, node: id(1) };
    let founders = vec![moved, founder(1), founder(2)];
    let founding = Founding::new(&name(), old, founders, None);
    let terms = Terms::Count(3.try_into().unwrap());
    let accept = |ballot| {
        Body::Accept(Box::new(Accept {
            ballot,
            terms: terms.clone(),
            founding: founding.clone(),
            counted: counted(3),
        }))
    };
    let mut host = Host::new(config(3));
    let said = host.hear(1, accept(old));
    assert!(
        matches!(&said[0].1, Body::Nack(Nack { refusal: Refusal::NotMyEntry, .. })),
        "it is new: {said:?}"
    );
    let later = Ballot { round: 2, node: id(1) };
    assert_eq!(host.hear(1, accept(later)), [(id(1), accepted(0, later, &founding))]);
}

#[test]
fn a_silent_founder_is_done_without_after_the_patience_only() {
    let mut host = Host::new(config(3));
    host.see(sightings(3));
    let ballot = prepared(&host.wait(SECOND));
    let before = founding(1..4, 0);
    host.hear(1, promise(1, ballot, Some((before.ballot(), &before))));
    host.hear(2, promise(2, ballot, None));
    assert!(accepts(&host.wait(9 * SECOND)).is_empty(), "server 3 is a founder and has not promised");
    let asked = accepts(&host.wait(2 * SECOND));
    assert!(asked.iter().all(|(_, founding)| *founding == before));
    assert!(asked.iter().any(|(to, _)| *to == id(2)), "any three may accept now");
    host.hear(1, accepted(1, ballot, &before));
    host.hear(2, accepted(2, ballot, &before));
    assert_eq!(host.decision(), "join", "with its own vote these are three");
}

/// The timeout for a dead founder must not restart with each ballot, or competing ballots could keep waiting for it
/// indefinitely.
#[test]
fn a_founder_gone_for_the_patience_is_not_waited_for_again_in_the_next_ballot() {
    let before = founding(1..4, 1);
    let terms = Terms::Count(3.try_into().unwrap());
    let accepted = Some(Accepted { ballot: before.ballot(), terms: terms.clone(), founding: before.clone() });
    let disk = FoundingRecord { promised: Some(before.ballot()), accepted, ..FoundingRecord::blank(key(0)) };
    let mut host = Host::restarted(config(3), disk);
    for round in 2..13 {
        host.see(sightings(2));
        host.wait(SECOND);
        let prepare = prepare(round * 10, 3);
        host.hear(1, Body::Prepare(prepare));
    }
    host.see(sightings(2));
    let ballot = prepared(&host.wait(11 * SECOND));
    host.hear(1, promise(1, ballot, Some((before.ballot(), &before))));
    let said = host.hear(2, promise(2, ballot, Some((before.ballot(), &before))));
    assert!(accepts(&[said, host.wait(SECOND)].concat()).iter().any(|(to, _)| *to == id(2)));
}

#[test]
fn founders_are_spread_over_zones() {
    let mut host = Host::new(Config { zone: Some("east".to_owned()), ..config(3) });
    host.see(sightings(4));
    let ballot = prepared(&host.wait(SECOND));
    let mut said = Vec::new();
    for (server, zone) in [(1, "east"), (2, "east"), (3, "west"), (4, "north")] {
        let zone = Some(zone.to_owned());
        let promise = Promise { ballot, accepted: None, founder: founder(server), zone };
        said.extend(host.hear(server, Body::Promise(Box::new(promise))));
    }
    assert!(accepts(&said).iter().all(|(_, founding)| founding.ids().eq([id(0), id(3), id(4)])));
    assert_eq!(accepts(&said).len(), 2, "it has accepted itself");
}

#[test]
fn named_founders_found_with_one_of_them_dead_once_it_was_asked() {
    let named: BTreeSet<NodeId> = (0..3).map(id).collect();
    let terms = Terms::Named(named.try_into().unwrap());
    let seen = sightings_of(3, &terms);
    let mut host = Host::new(Config { terms: Some(terms.clone()), ..config(3) });
    host.see(seen);
    let ballot = prepared(&host.wait(SECOND));
    host.hear(3, promise(3, ballot, None));
    host.hear(1, promise(1, ballot, None));
    assert!(accepts(&host.wait(9 * SECOND)).is_empty());
    let asked = accepts(&host.wait(2 * SECOND));
    assert!(asked.iter().all(|(_, founding)| founding.ids().eq((0..3).map(id))));
    host.hear(1, Body::Accepted(acceptance(1, ballot, &terms, &asked[0].1).into()));
    assert_eq!(host.decision(), "bootstrap");
}

/// Promising the maximum round would let a single message block every later ballot.
#[test]
fn a_ballot_far_ahead_is_refused_and_leaves_nothing_behind() {
    let mut host = Host::new(config(3));
    let said = host.hear(1, Body::Prepare(prepare(u64::MAX, 3)));
    assert!(matches!(&said[0].1, Body::Nack(Nack { refusal: Refusal::TooFar, .. })));
    let far = Some(Ballot { round: u64::MAX, node: id(2) });
    let nack =
        Nack { ballot: prepare(1, 3).ballot, promised: far, refusal: Refusal::Promised, counted: None };
    host.hear(2, Body::Nack(nack));
    assert_eq!(host.disk.promised, None);
    host.see(sightings(2));
    assert_eq!(prepared(&host.wait(SECOND)).round, 1);
}

/// Only a refusal that names a higher promise ends the ballot. Other refusals, and refusals of other ballots, do not.
#[test]
fn a_ballot_ends_once_a_higher_one_is_promised() {
    let mut host = Host::new(config(3));
    host.see(sightings(2));
    let ballot = prepared(&host.wait(SECOND));
    let higher = Ballot { round: ballot.round + 1, node: id(2) };
    let mut goes_on = |of: Ballot, promised: Option<Ballot>, refusal: Refusal| {
        host.hear(1, Body::Nack(Nack { ballot: of, promised, refusal, counted: None }));
        host.machine.agreement.campaign().is_some()
    };
    assert!(goes_on(ballot, None, Refusal::Fault));
    assert!(goes_on(ballot, Some(higher), Refusal::Fault));
    assert!(goes_on(ballot, Some(ballot), Refusal::Promised));
    assert!(goes_on(Ballot { node: id(1), ..ballot }, Some(higher), Refusal::Promised));
    assert!(!goes_on(ballot, Some(higher), Refusal::Promised));
}

/// The limit applies to the union of the servers that the proposer and acceptor know, even if each set alone is within
/// it.
#[test]
fn a_ballot_is_refused_if_proposer_and_acceptor_together_count_too_many() {
    let mut host = Host::new(config(2));
    host.see(Sightings { counted: counted(3), ..sightings(2) });
    let ids = [(id(0), founder(0).addr), (id(4), founder(4).addr)].into();
    let others = Counted { ids, ..Counted::default() };
    let said = host.hear(1, Body::Prepare(Prepare { counted: others.clone(), ..prepare(1, 2) }));
    let [(_, Body::Nack(nack))] = &said[..] else { panic!("{said:?}") };
    assert_eq!((nack.refusal, nack.counted.as_ref().map(Counted::len)), (Refusal::TooManyServers, Some(3)));
    let unknown = Counted { ids: [(id(1), founder(1).addr)].into(), ..Counted::default() };
    let said = host.hear(1, Body::Prepare(Prepare { counted: unknown, ..prepare(1, 2) }));
    assert!(matches!(&said[0].1, Body::Nack(Nack { refusal: Refusal::NotCounted, .. })));
    assert_eq!(host.disk.promised, None);
}

/// The proposer adds the servers that an acceptor counts to its own set and retries. It gives up once the set exceeds
/// the limit.
#[test]
fn a_proposer_counts_whom_others_count() {
    let mut host = Host::new(config(3));
    host.see(sightings(2));
    let ballot = prepared(&host.wait(SECOND));
    let nack = |counted: Counted| {
        Body::Nack(Nack { ballot, promised: None, refusal: Refusal::NotCounted, counted: Some(counted) })
    };
    host.hear(1, nack(counted(5)));
    let again = host.wait(SECOND);
    let asked = again
        .iter()
        .find_map(|(_, body)| if let Body::Prepare(prepare) = body { Some(prepare) } else { None });
    assert_eq!(asked.map(|prepare| (prepare.ballot, prepare.counted.len())), Some((ballot, 5)));
    host.hear(2, nack(counted(6)));
    assert!(host.machine.agreement.campaign().is_none());
    assert!(host.reasons().contains(&"too_many_servers"), "{:?}", host.reasons());
}

#[test]
fn a_nack_ends_a_ballot_or_does_nothing() {
    let mut host = Host::new(config(3));
    host.see(sightings(2));
    let ballot = prepared(&host.wait(SECOND));
    let before = host.machine.agreement.clone();
    for refusal in [Refusal::OtherTerms, Refusal::TooManyServers, Refusal::Fault] {
        host.hear(1, Body::Nack(Nack { ballot, promised: Some(ballot), refusal, counted: None }));
        assert_eq!(host.machine.agreement, before);
    }
    let higher = Ballot { round: ballot.round + 4, node: id(2) };
    host.hear(
        1,
        Body::Nack(Nack { ballot, promised: Some(higher), refusal: Refusal::Promised, counted: None }),
    );
    assert_eq!(host.machine.agreement, Agreement::new(before.record().clone()));
    let again = prepared(&host.wait(10 * SECOND));
    assert!(again.round > higher.round, "the next ballot is above everything heard of");
}

#[test]
fn whoever_takes_part_or_has_voted_may_vote() {
    let named = Terms::Named([id(1), id(2)].into_iter().collect::<BTreeSet<_>>().try_into().unwrap());
    let disk =
        FoundingRecord { promised: Some(Ballot { round: 1, node: id(1) }), ..FoundingRecord::blank(key(0)) };
    for (config, may_vote) in [
        (config(3), true),
        (Config { role: Role::Observer, ..config(3) }, false),
        (Config { admission: Admission::JoinOnly, ..config(3) }, false),
        (Config { terms: Some(named), ..config(3) }, false),
        (config(0), false),
    ] {
        let new = Host::new(config.clone());
        assert_eq!((new.machine.may_vote(), new.machine.has_voted()), (may_vote, false));
        let voter = Host::restarted(config, disk.clone());
        assert!(voter.machine.may_vote() && voter.machine.has_voted());
    }
}

#[test]
fn only_what_servers_could_agree_on_is_accepted() {
    let ballot = Ballot { round: 3, node: id(1) };
    let founders = |servers: usize| (0..servers).map(founder).collect();
    let operator = Some(Override { by: nobody(), ..Override::default() });
    let later = Ballot { round: 4, node: id(1) };
    for (founding, refusal) in [
        (Founding::new(&name(), ballot, founders(3), None), None),
        (Founding::new(&name(), ballot, founders(3), operator), Some(Refusal::NotGenuine)),
        (Founding::new(&name(), later, founders(3), None), Some(Refusal::NotGenuine)),
        (Founding::new(&name(), ballot, founders(2), None), Some(Refusal::NotGenuine)),
        (Founding::new(&"other".parse().unwrap(), ballot, founders(3), None), Some(Refusal::NotGenuine)),
    ] {
        let terms = Terms::Count(3.try_into().unwrap());
        let accept = Accept { ballot, terms, founding, counted: counted(3) };
        let said = Host::new(config(3)).hear(1, Body::Accept(Box::new(accept)));
        let refused = if let Body::Nack(nack) = &said[0].1 { Some(nack.refusal) } else { None };
        assert_eq!(refused, refusal);
    }
}

#[test]
fn a_vote_for_a_cluster_that_is_over_counts_no_more() {
    let founding = founding(0..3, 1);
    let terms = Terms::Count(3.try_into().unwrap());
    let accepted = Accepted { ballot: founding.ballot(), terms, founding: founding.clone() };
    let mut record = FoundingRecord { accepted: Some(accepted), ..FoundingRecord::blank(key(0)) };
    assert!(record.accepted_now().is_some());
    record.knowledge.retired = retired_ids([0, 1]);
    assert!(record.accepted_now().is_some());
    record.knowledge.retired = retired_ids([0, 1, 2]);
    assert!(record.accepted_now().is_none());
    record.knowledge.retired.clear();
    record.knowledge.foundings.insert(founding.id(), proven(&founding));
    assert!(record.accepted_now().is_none());
}

#[test]
fn the_reason_says_how_far_a_ballot_is() {
    let mut host = Host::new(config(3));
    host.see(sightings(2));
    let ballot = prepared(&host.wait(SECOND));
    let Decision::Wait { reasons } = host.machine.decision() else { panic!() };
    assert!(matches!(&reasons[..], [Reason::Unanswered { missing, .. }] if missing.0 == [id(1), id(2)]));
    host.hear(1, promise(1, ballot, None));
    let said = host.hear(2, promise(2, ballot, None));
    assert_eq!(accepts(&said).len(), 2);
    let mut mismatch = sightings(2);
    mismatch.nodes.get_mut(&id(1)).unwrap().expect = Some(5);
    host.see(mismatch);
    assert!(host.reasons().contains(&"expect_mismatch") && host.machine.agreement.campaign().is_none());
    let mut asked = Host::new(config(3));
    asked.see(sightings(2));
    asked.wait(SECOND - SECOND / 10);
    asked.hear(1, Body::Prepare(prepare(1, 3)));
    asked.wait(SECOND / 5);
    let Decision::Wait { reasons } = asked.machine.decision() else { panic!() };
    assert!(matches!(reasons[..], [Reason::Agreeing { .. }]), "the ballot is another's: {reasons:?}");
}

#[test]
fn a_founder_is_silent_since_it_is_out_of_contact() {
    let before = founding(0..3, 1);
    let terms = Terms::Count(3.try_into().unwrap());
    let accepted = Some(Accepted { ballot: before.ballot(), terms, founding: before });
    let mut host = Host::restarted(config(3), FoundingRecord { accepted, ..FoundingRecord::blank(key(0)) });
    host.see(sightings(1));
    let is_silent = |server| host.machine.pace.silent_at(id(server)).is_some();
    assert_eq!([0, 1, 2].map(is_silent), [false, false, true]);
}

#[test]
fn founders_differ_only_from_those_of_servers_that_found_too() {
    let named = |servers: [usize; 3]| {
        Terms::Named(servers.map(id).into_iter().collect::<BTreeSet<_>>().try_into().unwrap())
    };
    let (mine, theirs) = (named([0, 1, 2]), named([0, 1, 3]));
    let changes: [fn(&mut Sighting); 3] = [
        |_| (),
        |node| node.expect = None,
        |node| (node.cluster_id, node.expect) = (Some([1; 16].into()), Some(3)),
    ];
    for (change, differ) in changes.into_iter().zip([true, false, false]) {
        let mut host = Host::new(Config { terms: Some(mine.clone()), ..config(3) });
        let mut seen = sightings_of(3, &mine);
        let other = seen.nodes.get_mut(&id(3)).unwrap();
        other.named = theirs.named_digest();
        change(other);
        host.see(seen);
        let Decision::Wait { reasons } = host.machine.decision() else { panic!() };
        let is_told = reasons.iter().any(|reason| matches!(reason, Reason::FoundersDiffer { .. }));
        assert_eq!(is_told, differ, "{reasons:?}");
    }
}

/// The reason lists each server by its advertised name and id, or by id alone if it has no name yet.
#[test]
fn whoever_makes_too_many_is_named_once() {
    let mut host = Host::new(config(3));
    let mut seen = sightings(5);
    seen.nodes.get_mut(&id(1)).unwrap().founder.name = id(1).to_string().parse().unwrap();
    host.see(seen);
    let Decision::Wait { reasons } = host.machine.decision() else { panic!() };
    let [Reason::TooManyServers { who, .. }] = &reasons[..] else { panic!("{reasons:?}") };
    let names: Vec<_> = who.servers.iter().take(3).map(|(name, _)| name.clone()).collect();
    assert_eq!(names, [format!("a ({})", id(0)), id(1).to_string(), format!("c ({})", id(2))]);
}

#[test]
fn of_two_that_live_at_one_address_the_younger_one_does() {
    let mut host = Host::new(config(3));
    let mut seen = sightings(3);
    seen.nodes.get_mut(&id(1)).unwrap().founder.addr = founder(2).addr;
    seen.nodes.get_mut(&id(3)).unwrap().founder.addr = founder(0).addr;
    host.see(seen);
    let situation = &host.machine.situation;
    assert_eq!([0, 1, 2, 3].map(|server| situation.is_alive(id(server))), [true, false, true, false]);
}

#[test]
fn an_observer_takes_no_part_and_a_server_with_data_says_so() {
    let mut host = Host::new(Config { role: Role::Observer, ..config(3) });
    let said = host.hear(1, Body::Prepare(prepare(1, 3)));
    assert!(matches!(&said[0].1, Body::Nack(Nack { refusal: Refusal::NotTakingPart, .. })));
    assert_eq!(host.machine.attestation(), Attestation::Silent);
    for (report, attestation) in
        [(blank_server("a"), Attestation::Blank), (server_with_data("a"), Attestation::HoldsData)]
    {
        host.machine.server_attests(report, host.now);
        assert_eq!(host.machine.attestation(), attestation);
    }
}

#[test]
fn a_refused_ballot_is_retried_once_the_surplus_seeds_no_longer_count() {
    let mut host = Host::new(config(3));
    let surplus = Counted { silent: (5..8).map(|seed| founder(seed).addr).collect(), ..counted(3) };
    host.see(sightings(2));
    let ballot = prepared(&host.wait(2 * SECOND));
    let refusal =
        Nack { ballot, promised: None, refusal: Refusal::TooManyServers, counted: Some(surplus.clone()) };
    host.hear(1, Body::Nack(refusal));
    host.wait(60 * SECOND);
    assert_eq!(host.reasons(), ["too_many_servers"], "nothing is known here about those seeds");
    let listed = Listed { since: host.now, by: Default::default() };
    let unanswered_seeds = surplus.silent.iter().map(|addr| (*addr, listed.clone())).collect();
    host.see(Sightings { counted: surplus, unanswered_seeds, ..sightings(2) });
    host.see(sightings(2));
    assert!(prepared(&host.wait(60 * SECOND)) > ballot);
}

#[test]
fn an_acceptor_does_not_vote_beside_an_incompatible_or_unchecked_seed() {
    use crate::bootstrap::protocols::{Mismatch, Protocols};
    let addr: SocketAddr = "10.0.0.9:7946".parse().unwrap();
    let incompatible = Protocols { incompatible: [(addr, Mismatch::Older)].into(), ..Protocols::default() };
    let unchecked = Protocols { unchecked: [addr].into(), ..Protocols::default() };
    for (protocols, votes) in [(incompatible, false), (unchecked, false), (Protocols::default(), true)] {
        let mut host = Host::new(config(3));
        let (mut seen, mut prepare) = (sightings(2), prepare(1, 3));
        seen.counted.silent.insert(addr);
        prepare.counted.silent.insert(addr);
        host.machine.set_protocols(protocols);
        host.see(seen);
        host.hear(1, Body::Prepare(prepare));
        assert_eq!(host.disk.promised.is_some(), votes);
        host.hear(1, founded(&founding(1..4, 1)));
        assert_eq!(host.decision(), "join", "a known cluster is not affected");
    }
}

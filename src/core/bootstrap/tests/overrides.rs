//! Tests of overrides: initial configurations that an operator chooses and that all their founders must accept.

use super::*;

#[test]
fn an_override_replaces_what_is_not_established() {
    let one = founding(0..3, 1);
    let mut host = Host::knowing(config(3), &one);
    host.see(sightings(4));
    let refused = |host: &mut Host, founders: &[usize]| {
        let founders = founders.iter().copied().map(id).collect();
        host.machine.override_founders(&founders, DataLoss::Refused, nobody(), host.now)
    };
    assert_eq!(refused(&mut host, &[9]), Err(OverrideRefused::Unknown(id(9))));
    let new = refused(&mut host, &[0, 4]).unwrap();
    host.drain();
    assert_eq!(host.reasons(), ["override_pending"]);
    host.hear(1, Body::Prepare(prepare(9, 3)));
    assert_eq!(host.disk.promised, None, "it votes for nothing else meanwhile");
    let mut half = Host::knowing(config(3), &one);
    half.hear(1, known(&host));
    assert_eq!(half.machine.cluster().unwrap().id, one.id(), "some of its founders have not accepted it");
    let accepted = Report { number: 1, consents: [(new, Consent::Accepted)].into(), ..Report::default() };
    host.hear(4, told(4, accepted));
    assert_eq!((host.machine.cluster().unwrap().id, host.decision()), (new, "bootstrap"));
    host.hear(1, founded(&one));
    assert_eq!(host.decision(), "bootstrap", "late news of what was overridden");

    let mut other = Host::knowing(config(3), &one);
    other.hear(1, known(&host));
    assert_eq!(other.machine.cluster().unwrap().id, new);
    let mut member = Host::restarted(fixture::config(2), FoundingRecord::blank(key(2)));
    member.hear(1, founded(&one));
    member.machine.established(&report(one.id(), 1, &[]), member.now).unwrap();
    member.drain();
    assert_eq!(refused(&mut member, &[2]), Err(OverrideRefused::Established(one.id())));
    member.hear(1, known(&host));
    assert_eq!(member.decision(), "resume", "it goes on, and does not accept the other one");
    let mut begun = Host::knowing(config(3), &one);
    begun.machine.server_begins(blank_server("first"), begun.now);
    begun.drain();
    assert_eq!(refused(&mut begun, &[0]), Err(OverrideRefused::Begun(one.id())));
}

#[test]
fn a_founder_looks_into_its_server_before_it_accepts_an_override() {
    let one = founding(0..3, 1);
    let operator = |forced, overrides: &[ClusterId]| {
        let operator = Override { overrides: overrides.iter().copied().collect(), forced, by: nobody() };
        let founders = [0, 4].map(founder).into();
        Founding::new(&name(), Ballot { round: 5, node: id(4) }, founders, Some(operator))
    };
    let said =
        |host: &Host, founding: &Founding| host.disk.own_report().unwrap().consents[&founding.id()].clone();
    let hear = |host: &mut Host, founding: &Founding| {
        host.hear(4, founded(founding));
        said(host, founding)
    };
    let mut host = Host::knowing(config(3), &one);
    assert_eq!(hear(&mut host, &operator(false, &[])), Consent::Unnamed([one.id()].into()));
    host.machine.server_asks(None, host.now);
    host.drain();
    let named = operator(false, &[one.id(), operator(false, &[]).id()]);
    assert_eq!(
        hear(&mut host, &named),
        Consent::Begun,
        "it was told to begin, and nobody says that it has not"
    );
    assert_eq!(host.decision(), "bootstrap", "it goes on");
    host.machine.server_attests(ServerReport { once: true, ..blank_server("s") }, host.now);
    host.drain();
    assert_eq!(said(&host, &named), Consent::Accepted, "it is seen to wait");
    assert_eq!(host.reasons(), ["override_pending"]);
    host.machine.give_up(named.id(), nobody(), host.now).unwrap();
    host.drain();
    let cluster = host.machine.cluster().unwrap().id;
    assert_eq!((host.decision(), cluster), ("bootstrap", one.id()), "the override was withdrawn");

    let mut begun = Host::knowing(config(3), &one);
    begun.machine.server_begins(blank_server("s"), begun.now);
    begun.drain();
    let named = operator(false, &[one.id()]);
    assert_eq!(hear(&mut begun, &named), Consent::Begun);
    let forced = operator(true, &[one.id(), named.id()]);
    assert_eq!(hear(&mut begun, &forced), Consent::Accepted);
    let report =
        Report { number: 1, consents: [(forced.id(), Consent::Accepted)].into(), ..Report::default() };
    begun.hear(4, told(4, report));
    assert_eq!(begun.reasons(), ["cluster_given_up"], "its server holds data of another one");
    begun.machine.server_attests(blank_server("new"), begun.now);
    begun.drain();
    assert_eq!((begun.decision(), begun.machine.cluster().unwrap().id), ("bootstrap", forced.id()));
}

/// Without a gossip encryption key, an attacker could pose as an operator, so a replicated override is not trusted.
#[test]
fn without_a_group_key_an_override_is_said_at_each_founder_and_ends_a_cluster_there_alone() {
    let one = founding(0..3, 1);
    let keyless = || Config { words: Words::Here, ..config(3) };
    let mut host = Host::knowing(keyless(), &one);
    host.see(sightings(4));
    let operator = Override { overrides: [one.id()].into(), ..Override::default() };
    let said = |founders: [usize; 2]| {
        let founders = founders.map(founder).into();
        Founding::new(&name(), Ballot { round: 5, node: id(4) }, founders, Some(operator.clone()))
    };
    let accepted = |new: &Founding, by: [usize; 2]| {
        let consents = [(new.id(), Consent::Accepted)].into();
        let report = Report { number: 1, consents, ..Report::default() };
        let reports = by.map(|by| (id(by), signed(by, report.clone()))).into();
        let foundings = [(new.id(), proven(new))].into();
        Body::Known(Box::new(Knowledge { reports, foundings, ..Knowledge::default() }))
    };
    let mine = said([0, 4]);
    host.hear(4, accepted(&mine, [4, 5]));
    assert_eq!((host.decision(), host.machine.cluster().unwrap().id), ("bootstrap", one.id()));
    assert_eq!(host.disk.own_report().unwrap().consents[&mine.id()], Consent::Unsaid);
    let founders = [id(0), id(4)].into();
    let agreed = host.machine.override_founders(&founders, DataLoss::Refused, nobody(), host.now);
    host.drain();
    assert_eq!(agreed, Ok(mine.id()), "the one that was said at the other founder");
    assert_eq!((host.decision(), host.machine.cluster().unwrap().id), ("bootstrap", mine.id()));

    let theirs = said([4, 5]);
    let mut other = Host::knowing(keyless(), &one);
    other.hear(4, accepted(&theirs, [4, 5]));
    assert_eq!(other.decision(), "conflict");
    other.machine.resolve(theirs.id(), nobody(), other.now).unwrap();
    other.drain();
    assert_eq!((other.decision(), other.machine.cluster().unwrap().id), ("join", theirs.id()));
    let left = said([1, 2]);
    let mut third = Host::knowing(keyless(), &one);
    third.hear(1, accepted(&left, [1, 2]));
    assert_eq!(third.machine.cluster().unwrap().id, left.id(), "most of the founders have accepted it");
}

/// An override applies to an empty server that has not been given a decision. For any other server it is a conflicting
/// cluster.
#[test]
fn an_override_takes_no_server_that_was_told_otherwise_and_has_not_accepted_it() {
    let one = founding(0..3, 1);
    let operator = Override { overrides: [one.id()].into(), ..Override::default() };
    let ballot = Ballot { round: 5, node: id(4) };
    let new = Founding::new(&name(), ballot, [4, 5].map(founder).into(), Some(operator));
    let accepted =
        || Report { number: 1, consents: [(new.id(), Consent::Accepted)].into(), ..Report::default() };
    let knowledge = Knowledge {
        foundings: [(new.id(), proven(&new))].into(),
        reports: [4, 5].map(|at| (id(at), signed(at, accepted()))).into(),
        ..Knowledge::default()
    };
    let complete = Body::Known(Box::new(knowledge));
    let mut blank = Host::knowing(config(3), &one);
    blank.hear(4, complete.clone());
    assert_eq!((blank.decision(), blank.machine.cluster().unwrap().id), ("join", new.id()));
    let mut told = Host::knowing(config(3), &one);
    told.machine.server_asks(None, told.now);
    told.drain();
    told.hear(4, complete);
    assert_eq!((told.decision(), told.machine.cluster().unwrap().id), ("bootstrap", one.id()));
    assert!(matches!(told.machine.remarks(), [Reason::TwoClusters { .. }, ..]));
}

#[test]
fn overrides_without_end_are_refused_until_a_reset() {
    let mut host = Host::new(config(1));
    let me: BTreeSet<NodeId> = [id(0)].into();
    let mut said = 0;
    let refused = loop {
        match host.machine.override_founders(&me, DataLoss::Allowed, nobody(), host.now) {
            Ok(_) => said += 1,
            Err(refused) => break refused,
        }
        host.drain();
        assert_eq!(host.decision(), "bootstrap", "the last one counts");
    };
    assert_eq!((refused, said), (OverrideRefused::TooMany, 16));
    let next = host.machine.reset(key(0), DataLoss::Allowed, nobody()).unwrap();
    let mut next = Host::restarted(config(1), FoundingRecord { key: key(0), ..next });
    next.machine.override_founders(&me, DataLoss::Allowed, nobody(), next.now).unwrap();
}

#[test]
fn an_offer_is_given_up_by_its_id_alone() {
    let mut host = Host::new(config(3));
    host.see(sightings(4));
    let founders = [id(0), id(4)].into();
    let offer = host.machine.override_founders(&founders, DataLoss::Refused, nobody(), host.now).unwrap();
    host.drain();
    let unknown = ClusterId::from([9; 16]);
    assert_eq!(host.machine.give_up(unknown, nobody(), host.now), Err(ResolveRefused::Unknown(unknown)));
    assert_eq!(host.machine.give_up(offer, nobody(), host.now), Ok(()));
}

#[test]
fn an_override_may_be_said_beside_a_server_that_is_none_of_its_founders() {
    let cluster = founding(0..3, 1);
    let mut host = Host::knowing(config(3), &cluster);
    host.see(sightings(4));
    host.machine.server_begins(blank_server("a"), host.now);
    host.drain();
    let mut say = |founders: &[usize]| {
        let founders = founders.iter().copied().map(id).collect();
        host.machine.override_founders(&founders, DataLoss::Refused, nobody(), host.now)
    };
    assert_eq!(say(&[0, 4]), Err(OverrideRefused::Begun(cluster.id())));
    assert!(say(&[3, 4]).is_ok());
    let mut doubted = Host::new(config(3));
    doubted.see(sightings(4));
    doubted.machine.doubt(Doubt::Copied, doubted.now);
    let founders = [id(3), id(4)].into();
    assert!(doubted.machine.override_founders(&founders, DataLoss::Refused, nobody(), doubted.now).is_ok());
}

#[test]
fn an_offer_that_is_overridden_by_another_is_waited_for_no_more() {
    let operator = |servers: [usize; 2], round, overrides: &[ClusterId]| {
        let operator = Override { overrides: overrides.iter().copied().collect(), ..Override::default() };
        let ballot = Ballot { round, node: id(4) };
        Founding::new(&name(), ballot, servers.map(founder).into(), Some(operator))
    };
    let offer = operator([0, 4], 5, &[]);
    let later = operator([4, 5], 6, &[offer.id()]);
    let accepts = |server: usize, founding: &Founding| {
        let consents = [(founding.id(), Consent::Accepted)].into();
        (id(server), signed(server, Report { number: 1, consents, ..Report::default() }))
    };
    let mut record = FoundingRecord::blank(key(0)).under(&name(), Words::Everywhere);
    record.knowledge.reports = [accepts(0, &offer)].into();
    record.knowledge.foundings = [&offer, &later].map(|founding| (founding.id(), proven(founding))).into();
    assert_eq!(record.pending(), Some(&offer));
    record.knowledge.reports.extend([accepts(4, &later), accepts(5, &later)]);
    assert_eq!(record.pending(), None);
}

/// An override always supersedes a configuration that was never established. It supersedes an established cluster only
/// by naming it.
#[test]
fn an_operators_founding_stands_in_the_place_of_what_it_names_and_of_what_never_began() {
    let one = founding(0..3, 1);
    for (is_established, is_named, stands) in
        [(false, false, false), (false, true, false), (true, false, true), (true, true, false)]
    {
        let overrides = is_named.then(|| one.id()).into_iter().collect();
        let operator = Override { overrides, ..Override::default() };
        let ballot = Ballot { round: 5, node: id(4) };
        let new = Founding::new(&name(), ballot, vec![founder(4)], Some(operator));
        let consents = [(new.id(), Consent::Accepted)].into();
        let accepted = Report { number: 1, consents, ..Report::default() };
        let established = is_established.then(|| group(one.id(), 1, [0, 1, 2]));
        let knowledge = Knowledge {
            foundings: [&one, &new].map(|founding| (founding.id(), proven(founding))).into(),
            reports: [
                (id(4), signed(4, accepted)),
                (id(1), signed(1, Report { number: 1, group: established, ..Report::default() })),
            ]
            .into(),
            ..Knowledge::default()
        };
        let clusters = fixture::standing(&knowledge).clusters;
        assert_eq!((clusters.contains_key(&one.id()), clusters.contains_key(&new.id())), (stands, true));
    }
}

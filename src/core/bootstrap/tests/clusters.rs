//! Tests of which reports about a cluster are trusted, and of conflicts between two clusters.

use super::{reading::Reading, *};

/// Unsolicited state is not trusted. The agent requests it from the apparent sender, with a nonce that only that member
/// receives.
#[test]
fn knowledge_counts_only_as_the_answer_of_the_node_that_was_asked() {
    let cluster = founding(0..3, 1);
    let mut host = Host::new(config(3));
    let told = |host: &mut Host, body: Body| {
        let message = Message { cluster_name: name(), body };
        host.machine.handle_message(id(1), &message, host.now);
        host.drain()
    };
    let said = told(&mut host, founded(&cluster));
    let [(asked, Body::Ask(number))] = &said[..] else { panic!("{said:?}") };
    assert_eq!((*asked, host.machine.cluster()), (id(1), None));
    let foundings = [(cluster.id(), proven(&cluster))].into();
    let knowledge = Knowledge { foundings, ..Knowledge::default() };
    let answer = |number| Body::Answer(Box::new(Answer { number, knowledge: knowledge.clone() }));
    told(&mut host, answer(number ^ 1));
    assert_eq!(host.machine.cluster(), None, "a guess");
    told(&mut host, answer(*number));
    assert_eq!(host.decision(), "bootstrap");
    assert_eq!(told(&mut host, founded(&cluster)), [], "no news");
}

#[test]
fn nobody_reports_himself_into_a_founded_cluster() {
    let cluster = founding(0..3, 1);
    let mut host = Host::knowing(config(3), &cluster);
    host.hear(5, reported(5, 1, group(cluster.id(), 9, [5])));
    assert!(!host.machine.cluster().unwrap().established);
    host.hear(1, reported(1, 1, group(cluster.id(), 3, [0, 1, 5])));
    assert_eq!(host.machine.cluster().unwrap().config_index, 9, "a list names it now");
}

#[test]
fn a_server_with_data_of_another_cluster_waits_alone() {
    let mut host = Host::knowing(config(3), &founding(0..3, 1));
    let other = ServerReport { cluster_id: Some([9; 16].into()), ..server_with_data("old") };
    host.machine.server_attests(other, host.now);
    let told = host.drain();
    assert_eq!(host.reasons(), ["server_disagrees"]);
    assert!(host.disk.knowledge.reports.is_empty() && told.is_empty(), "{told:?}");
}

#[test]
fn a_report_of_another_cluster_changes_nothing_but_a_remark_here() {
    let cluster = founding(0..3, 1);
    let mut host = Host::knowing(config(3), &cluster);
    let wrong = host.machine.established(&report([9; 16].into(), 5, &[]), host.now);
    assert!(matches!(wrong, Err(ReportRefused::OtherCluster { .. })));
    assert_eq!(host.drain(), []);
    assert_eq!(host.decision(), "bootstrap");
    assert!(matches!(host.machine.remarks(), [Reason::ServerDisagrees { .. }, ..]));
    host.machine.established(&report(cluster.id(), 1, &[]), host.now).unwrap();
    host.drain();
    assert_eq!((host.decision(), host.machine.remarks()), ("resume", &[][..]));
}

/// A joining server that was just started has no data, so it does not confirm a cluster known only from a report.
/// Retracting that report removes the cluster.
#[test]
fn a_joiner_that_begins_does_not_bear_witness_to_a_claim() {
    let claim: ClusterId = [9; 16].into();
    let mut host = Host::new(config(3));
    host.see(sightings(2));
    host.hear(1, reported(1, 1, group(claim, 4, [1])));
    let decision = host.machine.server_begins(blank_server("first"), host.now);
    assert!(matches!(decision, Decision::Join(_)), "{decision:?}");
    host.drain();
    assert_eq!(host.decision(), "join");
    let taken_back = Report { number: 2, ..Report::default() };
    host.hear(1, told(1, taken_back));
    assert_eq!(host.decision(), "wait");
    assert_eq!(host.machine.cluster(), None, "nobody claims it any more");
}

/// Once the voter list includes a joining server that was started, the server is assumed to have data even without a
/// report.
#[test]
fn a_joiner_of_a_founded_cluster_that_has_begun_is_a_voter_once_it_is_named() {
    let cluster = founding(1..4, 1);
    let mut host = Host::knowing(config(3), &cluster);
    host.see(sightings(3));
    let decision = host.machine.server_begins(blank_server("fourth"), host.now);
    assert!(matches!(decision, Decision::Join(_)), "{decision:?}");
    host.drain();
    host.hear(1, reported(1, 1, group(cluster.id(), 4, [0, 1, 2])));
    assert_eq!(host.decision(), "resume");
}

/// A cluster known only from a server's report lasts until the report is retracted. While no reporter is alive, no
/// server bootstraps or joins.
#[test]
fn a_claim_is_kept_with_its_reporter_and_taken_back_with_him() {
    let claim: ClusterId = [9; 16].into();
    let mut host = Host::new(config(3));
    let refused = host.machine.established(&report(claim, 1, &[]), host.now);
    assert_eq!(refused, Err(ReportRefused::Unknown(claim)));
    host.see(sightings(2));
    host.hear(1, reported(1, 1, group(claim, 4, [1])));
    assert_eq!(host.decision(), "join");
    let mut host = Host::restarted(config(3), host.disk.clone());
    assert_eq!(host.reasons(), ["claim_unconfirmed"], "after a power failure, half of the site is up");
    host.see(sightings(2));
    assert_eq!(host.decision(), "join");
    let taken_back = Report { number: 2, ..Report::default() };
    host.hear(1, told(1, taken_back));
    assert_eq!(host.reasons(), ["settling"]);
}

#[test]
fn a_server_with_data_brings_its_cluster_with_it() {
    let mut host = Host::new(config(3));
    let cluster_id = ClusterId::from([9; 16]);
    host.machine
        .server_attests(ServerReport { cluster_id: Some(cluster_id), ..server_with_data("old") }, host.now);
    host.drain();
    assert_eq!(host.decision(), "resume");
    assert!(host.machine.cluster().unwrap().established);
    let told = host.see(sightings(1));
    let is_told =
        |(_, body): &(NodeId, Body)| matches!(body, Body::Known(known) if known.reports.contains_key(&id(0)));
    assert!(told.iter().any(is_told), "{told:?}");
    host.machine.established(&report(cluster_id, 3, &[VoterRef::Id(id(1))]), host.now).unwrap();
    host.drain();
    assert_eq!(host.decision(), "join", "its voters are known now");
}

/// A conflicting report or initial configuration must not prevent the servers of a running cluster from restarting.
#[test]
fn a_rival_never_takes_a_decision_away_from_a_server_of_its_own_proven_cluster() {
    let (one, other) = (founding(0..3, 1), founding(3..6, 2));
    let mut told = Host::knowing(config(3), &one);
    told.machine.server_asks(None, told.now);
    let mut established = Host::knowing(config(3), &one);
    established.hear(1, reported(1, 1, group(one.id(), 1, [0, 1, 2])));
    let mut holding = Host::knowing(config(3), &one);
    holding.machine.server_attests(server_with_data("first"), holding.now);
    for (mut host, decision) in [(told, "bootstrap"), (established, "resume"), (holding, "bootstrap")] {
        host.drain();
        host.hear(4, founded(&other));
        assert_eq!(host.decision(), decision);
        assert!(matches!(host.machine.remarks(), [Reason::TwoClusters { .. }, ..]));
        let again = Host::restarted(config(3), host.disk.clone());
        assert_eq!(again.decision(), decision);
    }
}

#[test]
fn only_the_pinned_cluster_is_joined_and_a_wrong_pin_leaves_nothing_behind() {
    let (meant, other) = (founding(1..4, 1), founding(1..4, 2));
    let pinned = Config { admission: Admission::Only(meant.id()), ..config(3) };
    assert_eq!(Host::knowing(pinned.clone(), &meant).decision(), "join");
    let mut host = Host::new(pinned);
    assert_eq!(host.reasons(), ["join_only", "no_seeds"]);
    host.hear(1, founded(&other));
    assert_eq!(host.reasons(), ["join_only"]);
    let corrected = Config { admission: Admission::Only(other.id()), ..config(3) };
    assert_eq!(Host::restarted(corrected, host.disk.clone()).decision(), "join");
}

#[test]
fn a_founding_that_is_not_what_its_id_says_is_ignored() {
    let foundings = [([3; 16].into(), proven(&founding(0..3, 1)))].into();
    let mut host = Host::new(config(3));
    host.hear(1, Body::Known(Box::new(Knowledge { foundings, ..Knowledge::default() })));
    assert_eq!(host.machine.cluster(), None);
}

#[test]
fn the_proof_and_the_digest_of_what_is_known_are_there_for_readers() {
    let (one, other) = (founding(0..3, 1), founding(0..3, 2));
    let [blank, one_host, other_host] =
        [Host::new(config(3)), Host::knowing(config(3), &one), Host::knowing(config(3), &other)];
    assert_eq!((blank.machine.certificate(), blank.machine.knowledge()), (None, None));
    assert_eq!(one_host.machine.certificate(), Some(&proven(&one)));
    assert_ne!(one_host.machine.knowledge(), other_host.machine.knowledge());
    assert!(one_host.machine.knowledge().is_some());
}

#[test]
fn a_node_is_spoken_of_as_reporter_founder_or_voter() {
    let cluster = founding(0..3, 1);
    let mut host = Host::knowing(config(3), &cluster);
    host.hear(5, told(5, Report { number: 1, ..Report::default() }));
    host.hear(1, reported(1, 1, group(cluster.id(), 1, [0, 1, 4])));
    let knowledge = &host.disk.knowledge;
    assert_eq!([2, 4, 5, 6].map(|server| knowledge.speaks_of(id(server))), [true, true, true, false]);
    let may = |server: usize, cluster_id| {
        Reading { me: id(server), ..host.disk.reading() }.may_report(cluster_id, &|_| true)
    };
    assert_eq!([0, 4, 5].map(|server| may(server, cluster.id())), [true, true, false]);
    assert!(may(5, [9; 16].into()), "nobody founded that one");
}

/// Neither cluster was bootstrapped by the agents, so each exists only while some server reports it.
#[test]
fn a_conflict_of_claims_ends_with_the_data_of_one() {
    let mut host = Host::new(config(3));
    host.see(sightings(2));
    let data = ServerReport { cluster_id: Some([7; 16].into()), ..server_with_data("a") };
    host.machine.server_attests(data, host.now);
    host.drain();
    host.hear(1, reported(1, 1, group([8; 16].into(), 1, [1])));
    assert_eq!(host.decision(), "conflict");
    host.machine.server_attests(blank_server("b"), host.now);
    host.drain();
    assert_eq!((host.decision(), host.machine.cluster().unwrap().id), ("join", [8; 16].into()));
}

/// The number of messages signed per event loop turn is limited, so in a large cluster the founders and voters are sent
/// new reports first.
#[test]
fn what_is_said_here_is_told_first_to_those_who_have_a_say() {
    let cluster = founding([0, 98, 99], 1);
    let mut host = Host::knowing(config(3), &cluster);
    host.see(sightings(99));
    host.machine.established(&report(cluster.id(), 7, &[]), host.now).unwrap();
    let told: BTreeSet<NodeId> = host.drain().into_iter().map(|(to, _)| to).collect();
    assert!(told.len() < 99 && told.contains(&id(98)) && told.contains(&id(99)), "{told:?}");
}

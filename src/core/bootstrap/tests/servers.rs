//! Tests of how the local server's reports determine its bootstrap decision.

use super::*;

/// The server's report about its data: one dimension of the decision table.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Says {
    Nothing,
    /// No data, with the server id that was told to bootstrap.
    Blank,
    /// No data, with a different server id.
    BlankOther,
    Data,
}

/// The agent's record of earlier decisions and starts: one dimension of the decision table.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Noted {
    Nothing,
    ToldIt,
    ToldAnybody,
    Begun,
}

#[test]
fn an_established_member_resumes_and_others_join() {
    let cluster = founding(0..3, 1);
    let mut host = Host::knowing(config(3), &cluster);
    assert_eq!(host.decision(), "bootstrap");
    host.machine.established(&report(cluster.id(), 0, &[]), host.now).unwrap();
    assert_eq!(host.decision(), "bootstrap", "not before it is on disk");
    host.drain();
    assert_eq!(host.decision(), "resume");
    let voters = [VoterRef::Ordinal(2), VoterRef::Id(id(5))];
    host.machine.established(&report(cluster.id(), 7, &voters), host.now).unwrap();
    host.drain();
    assert_eq!(host.decision(), "join", "it was taken out of the voters");
    host.hear(2, reported(2, 1, group(cluster.id(), 6, [0])));
    assert_eq!(host.decision(), "join", "an older list changes nothing");
    let endpoint = VoterRef::Endpoint("raft".parse().unwrap(), "10.0.0.1:5001".to_owned());
    host.machine.established(&report(cluster.id(), 8, &[endpoint]), host.now).unwrap();
    host.drain();
    assert_eq!(host.decision(), "resume", "it is named by its endpoint");
    assert_eq!(
        host.machine.established(&report(cluster.id(), 9, &[VoterRef::Ordinal(4)]), host.now),
        Err(ReportRefused::NoSuchOrdinal(4))
    );
    assert_eq!(Host::knowing(config(3), &founding(1..4, 1)).decision(), "join");
}

#[test]
fn a_blank_server_initialises_if_it_alone_was_told_and_has_not_begun() {
    let cluster = founding(0..3, 1);
    for established in [false, true] {
        let mut host = Host::knowing(config(3), &cluster);
        if established {
            host.hear(1, reported(1, 1, group(cluster.id(), 1, [0, 1, 2])));
            assert_eq!(host.decision(), "resume", "nobody has said whether there is data");
        }
        host.machine.server_attests(blank_server("first"), host.now);
        assert_eq!(host.decision(), "bootstrap", "established: {established}");
        host.machine.server_asks(None, host.now);
        host.drain();
        assert_eq!(
            host.disk.notes.as_ref().unwrap().told,
            Told::Server("first".to_owned().try_into().unwrap())
        );
        assert_eq!(host.decision(), "bootstrap", "it asks again");
        host.machine.server_attests(blank_server("second"), host.now);
        assert_eq!(host.reasons(), ["server_state_lost"]);
        host.machine.server_attests(blank_server("first"), host.now);
        assert_eq!(host.decision(), "bootstrap");
        host.machine.server_attests(server_with_data("first"), host.now);
        host.drain();
        assert_eq!(host.decision(), if established { "resume" } else { "bootstrap" });
        host.machine.server_attests(blank_server("first"), host.now);
        host.drain();
        assert_eq!(host.reasons(), ["server_state_lost"], "it has had data");
    }
}

#[test]
fn a_server_that_begins_is_blank_never_again() {
    let mut host = Host::knowing(config(3), &founding(0..3, 1));
    let decision = host.machine.server_begins(blank_server("first"), host.now);
    assert!(matches!(decision, Decision::Bootstrap(_)));
    host.drain();
    let mut host = Host::restarted(config(3), host.disk.clone());
    host.machine.server_attests(blank_server("first"), host.now);
    assert_eq!(host.reasons(), ["server_state_lost"]);
    let decision = host.machine.server_begins(blank_server("first"), host.now);
    assert!(matches!(decision, Decision::Wait { .. }));
}

/// A delayed response that a founder is empty is ignored if it answers a request from before a restart or from an
/// earlier wait.
#[test]
fn a_late_answer_to_a_look_of_an_earlier_life_is_none() {
    let cluster = founding(0..3, 1);
    let mut host = Host::knowing(config(3), &cluster);
    host.machine.server_begins(blank_server("first"), host.now);
    host.drain();
    let once = ServerReport { once: true, ..blank_server("first") };
    let mut late = Vec::new();
    let mut host = Host::restarted(config(3), host.disk);
    host.pass_guard();
    host.machine.server_attests(once.clone(), host.now);
    for _ in 0..2 {
        for (to, body) in host.wait(SECOND / 2) {
            if let Body::Look(looked) = body {
                let blank = Body::Blank(Looked { holds: false, ..looked });
                late.push((usize::from(to == id(2)) + 1, blank));
            }
        }
        for (from, blank) in late.clone() {
            host.hear(from, blank);
        }
    }
    assert_eq!(host.decision(), "bootstrap");
    let mut host = Host { machine: restarted_otherwise(&host.disk, host.now), ..host };
    host.pass_guard();
    host.machine.server_attests(once, host.now);
    for (from, blank) in late.clone().into_iter().chain(late) {
        host.hear(from, blank);
    }
    assert_eq!(host.reasons(), ["server_state_lost"]);
}

/// Returns server 0 restarted with a different random seed.
fn restarted_otherwise(disk: &FoundingRecord, now: Instant) -> Bootstrap {
    Bootstrap::new(config(3), disk.clone(), now, StdRng::seed_from_u64(8))
}

/// A successful check that all founders are empty allows exactly one `bootstrap` response, and is then discarded.
#[test]
fn a_poller_that_is_blank_again_is_told_by_the_answer_that_ends_its_wait() {
    let cluster = founding(0..3, 1);
    let mut host = Host::knowing(config(3), &cluster);
    host.machine.server_attests(blank_server("first"), host.now);
    host.machine.server_asks(None, host.now);
    host.drain();
    host.machine.server_attests(blank_server("second"), host.now);
    assert_eq!(host.reasons(), ["server_state_lost"]);
    let decision = host.machine.server_asks(None, host.now);
    assert!(matches!(decision, Decision::Wait { .. }), "but it is seen to wait, and looks");
    let mut said = host.drain();
    for _ in 0..2 {
        let is_look =
            |(_, body): &(NodeId, Body)| if let Body::Look(looked) = body { Some(*looked) } else { None };
        let looked = said.iter().find_map(is_look).unwrap_or_else(|| panic!("no question in {said:?}"));
        let blank = Body::Blank(Looked { holds: false, ..looked });
        said = [1, 2].into_iter().flat_map(|other| host.hear(other, blank.clone())).collect();
        said.extend(host.wait(SECOND / 2));
    }
    let server_id = blank_server("second").server_id;
    let decision = host.machine.server_asks(Some(&server_id), host.now);
    host.drain();
    assert!(matches!(decision, Decision::Bootstrap(_)), "{decision:?}");
    assert_eq!(host.reasons(), ["server_state_lost"], "the next question is another one");
}

#[test]
fn a_server_of_which_nobody_says_whether_it_holds_data_is_told_so() {
    let mut host = Host::knowing(config(3), &founding(0..3, 1));
    assert_eq!(host.decision(), "bootstrap");
    assert_eq!(host.machine.remarks(), [Reason::ServerUnknown]);
    host.machine.server_attests(blank_server("first"), host.now);
    assert_eq!(host.machine.remarks(), []);
}

#[test]
fn a_founder_whose_server_holds_data_goes_on_initialising_until_the_group_exists() {
    let cluster = founding(0..3, 1);
    let mut host = Host::knowing(config(3), &cluster);
    host.machine.server_attests(server_with_data("first"), host.now);
    assert_eq!(host.decision(), "bootstrap");
    host.hear(1, reported(1, 1, group(cluster.id(), 1, [0, 1, 2])));
    assert_eq!(host.decision(), "resume");
}

#[test]
fn a_new_agent_beside_the_data_of_a_voter_is_that_voter() {
    let cluster = founding(1..4, 1);
    let mut host = Host::knowing(config(3), &cluster);
    let holds = Some(Holding {
        server_id: "s1".to_owned().try_into().unwrap(),
        cluster_id: cluster.id(),
        starts: None,
    });
    let report =
        Report { number: 1, holds, group: Some(group(cluster.id(), 1, [1, 2, 3])), ..Report::default() };
    host.hear(1, told(1, report));
    let data = ServerReport { cluster_id: Some(cluster.id()), ..server_with_data("s1") };
    host.see(sightings(3));
    host.machine.server_attests(data.clone(), host.now);
    host.drain();
    assert_eq!(host.reasons(), ["server_id_taken"], "the first agent is alive");
    let mut seen = sightings(3);
    seen.nodes.get_mut(&id(1)).unwrap().contact = Contact::Remembered;
    host.see(seen);
    host.machine.server_attests(data, host.now);
    host.drain();
    let Decision::Resume(group) = host.machine.decision() else { panic!("{:?}", host.machine.decision()) };
    assert_eq!(group.me, Me { founder: true, voter: true, ordinal: Some(1) });
    assert!(group.voters.iter().any(|voter| voter.id == Some(id(0))), "it is counted once: {group:?}");
    assert_eq!(group.voters.len(), 3);
}

/// The founder did not vote for the configuration. Either it was unreachable and its `--bootstrap-expect` has since
/// changed, or the signers are an attacker's identities.
#[test]
fn a_founder_that_has_not_voted_begins_only_on_its_own_terms() {
    let cluster = founding(0..3, 1);
    let heard = |config| {
        let mut host = Host::new(config);
        host.hear(1, founded_by(&cluster, [1, 2, 3]));
        host
    };
    assert_eq!(heard(config(3)).decision(), "bootstrap");
    assert_eq!(
        Host::knowing(config(5), &cluster).decision(),
        "bootstrap",
        "its own signature is in the proof"
    );
    let terms = Terms::Count(3.try_into().unwrap());
    let accepted = Some(Accepted { ballot: cluster.ballot(), terms, founding: cluster.clone() });
    let mut voted = Host::restarted(config(5), FoundingRecord { accepted, ..FoundingRecord::blank(key(0)) });
    voted.hear(1, founded_by(&cluster, [1, 2, 3]));
    assert_eq!(voted.decision(), "bootstrap", "it has accepted it, though the others were enough");
    for config in [config(1), config(5), Config { terms: None, ..config(3) }] {
        let mut host = heard(config);
        assert_eq!(host.reasons(), ["expect_mismatch"]);
        assert_eq!(Host::restarted(fixture::config(0), host.disk.clone()).decision(), "bootstrap");
        host.machine.give_up(cluster.id(), nobody(), host.now).unwrap();
        host.drain();
        assert!(host.machine.cluster().is_none());
    }
}

/// Checks every combination of the server's report, the agent's start history, whether the cluster is established, and
/// whether the server is a voter. An empty server that may have run before is never told to bootstrap here; only the
/// check that all founders are empty allows that.
#[test]
fn each_cell_of_the_table_of_what_a_server_is_told() {
    let cluster = founding(0..3, 1);
    for says in [Says::Nothing, Says::Blank, Says::BlankOther, Says::Data] {
        for noted in [Noted::Nothing, Noted::ToldIt, Noted::ToldAnybody, Noted::Begun] {
            for (established, voters) in [(false, [0, 1, 2]), (true, [0, 1, 2]), (true, [1, 2, 3])] {
                let mut host = Host::knowing(config(3), &cluster);
                let mut disk = host.disk.clone();
                let mut notes = Notes::new(cluster.id());
                match noted {
                    Noted::Nothing => {}
                    Noted::ToldIt => notes.told = Told::Server("it".to_owned().try_into().unwrap()),
                    Noted::ToldAnybody => notes.told = Told::Anybody,
                    Noted::Begun => notes.begun = true,
                }
                disk.notes = Some(notes);
                host = Host::restarted(config(3), disk);
                host.pass_guard();
                if established {
                    host.hear(1, reported(1, 1, group(cluster.id(), 1, voters)));
                }
                match says {
                    Says::Nothing => {}
                    Says::Blank => host.machine.server_attests(blank_server("it"), host.now),
                    Says::BlankOther => host.machine.server_attests(blank_server("other"), host.now),
                    Says::Data => host.machine.server_attests(server_with_data("it"), host.now),
                }
                host.drain();
                let is_new = match (says, noted) {
                    (_, Noted::Nothing) => true,
                    (Says::Blank, Noted::ToldIt) => true,
                    (_, Noted::ToldIt | Noted::ToldAnybody | Noted::Begun) => false,
                };
                let is_blank = matches!(says, Says::Blank | Says::BlankOther);
                let expected = match (voters.contains(&0), established) {
                    (false, _) if says == Says::Data => "removed_voter",
                    (false, _) => "join",
                    (true, _) if is_blank && !is_new => "server_state_lost",
                    (true, true) if is_blank => "bootstrap",
                    (true, true) => "resume",
                    (true, false) => "bootstrap",
                };
                let told = match host.decision() {
                    "wait" => host.reasons()[0],
                    decision => decision,
                };
                assert_eq!(told, expected, "{says:?}, {noted:?}, established: {established}, {voters:?}");
            }
        }
    }
}

#[test]
fn each_reason_to_wait_is_named() {
    let reasons = |config: Config, sightings: Sightings| {
        let mut host = Host::new(config);
        host.see(sightings);
        host.wait(2 * SECOND);
        host.reasons()
    };
    assert_eq!(reasons(config(0), sightings(2)), ["expect_not_set"]);
    assert_eq!(reasons(config(3), sightings(1)), ["too_few_servers"]);
    assert_eq!(reasons(config(3), sightings(5)), ["too_many_servers"]);
    assert_eq!(reasons(config(3), Sightings { counted: counted(6), ..sightings(2) }), ["too_many_servers"]);
    assert_eq!(reasons(config(3), Sightings { seeds: 2, ..sightings(0) }), ["too_few_servers", "alone"]);
    assert_eq!(reasons(config(3), Sightings { seeds: 0, ..sightings(0) }), ["too_few_servers", "no_seeds"]);
    assert_eq!(reasons(Config { role: Role::Observer, ..config(3) }, sightings(2)), ["observer"]);
    let join_only = Config { admission: Admission::JoinOnly, ..config(3) };
    assert_eq!(reasons(join_only, sightings(2)), ["join_only"]);
    let mut seen = sightings(3);
    seen.nodes.get_mut(&id(3)).unwrap().expect = Some(5);
    assert_eq!(reasons(config(3), seen), ["expect_mismatch"]);
    let mut seen = sightings(2);
    seen.nodes.get_mut(&id(2)).unwrap().contact = Contact::Reported;
    assert_eq!(reasons(config(3), seen), ["too_few_servers"], "heard of is not heard from");
    let mut seen = sightings(3);
    seen.nodes.get_mut(&id(2)).unwrap().cluster_id = Some([1; 16].into());
    assert_eq!(reasons(config(3), seen), ["learning"]);
    let named: BTreeSet<NodeId> = [id(1), id(2), id(3)].into();
    let terms = Terms::Named(named.try_into().unwrap());
    let seen = sightings_of(3, &terms);
    assert_eq!(reasons(Config { terms: Some(terms.clone()), ..config(3) }, seen), ["not_named"]);
    let differ = reasons(Config { terms: Some(terms), ..config(3) }, sightings(3));
    assert_eq!(differ, ["not_named", "too_few_servers", "expect_mismatch"]);
    let mut host = Host::new(config(3));
    host.machine.server_attests(server_with_data("old"), host.now);
    host.see(sightings(2));
    assert_eq!(host.reasons(), ["server_holds_data"]);
}

/// A start report is retried if the response was lost or the agent exited before responding. No server was started, so
/// this is not data loss.
#[test]
fn a_start_that_is_said_again_is_the_same_start() {
    let cluster = founding(0..3, 1);
    let mut host = Host::knowing(config(3), &cluster);
    let begins = |number| ServerReport { starts: Some(number), once: true, ..blank_server("s1") };
    for established in [false, true] {
        for _attempt in 0..2 {
            let decision = host.machine.server_begins(begins(7), host.now);
            assert!(matches!(decision, Decision::Bootstrap(_)), "{established}: {decision:?}");
            host.drain();
        }
        host = Host::restarted(config(3), host.disk);
        host.hear(1, reported(1, 1, group(cluster.id(), 1, 0..3)));
    }
    host.machine.server_attests(begins(7), host.now);
    host.drain();
    assert_eq!(host.reasons(), ["server_state_lost"], "one that only looks may have been started since");
    let decision = host.machine.server_begins(begins(8), host.now);
    assert!(matches!(decision, Decision::Wait { .. }), "another start: {decision:?}");
}

#[test]
fn data_of_an_earlier_start_than_is_known_is_from_a_backup() {
    let cluster = founding(0..3, 1);
    let mut host = Host::knowing(config(3), &cluster);
    let started = |number| ServerReport { starts: Some(number), once: true, ..server_with_data("s1") };
    host.machine.server_begins(ServerReport { has_state: false, ..started(7) }, host.now);
    host.machine.server_attests(started(7), host.now);
    host.machine.established(&report(cluster.id(), 1, &[]), host.now).unwrap();
    host.drain();
    assert_eq!(host.decision(), "resume");
    host.machine.server_attests(started(6), host.now);
    host.drain();
    assert_eq!(host.reasons(), ["server_state_old"]);
    assert_eq!(
        host.disk.own_report().unwrap().holds.as_ref().unwrap().starts,
        Some(7),
        "it is not told as news"
    );
    let mut again = Host::restarted(config(3), host.disk.clone());
    again.machine.server_attests(started(6), again.now);
    again.drain();
    assert_eq!(again.reasons(), ["server_state_old"], "it is on disk");
    again.pass_guard();
    again.machine.server_attests(ServerReport { starts: None, ..started(0) }, again.now);
    again.drain();
    assert_eq!(again.decision(), "resume", "where nobody counts, nothing follows");
    again.machine.server_attests(started(8), again.now);
    again.drain();
    assert_eq!(again.decision(), "resume");

    // Both the agent's state and the server's data were restored from a backup, but a peer knows of a later start.
    let mut restored = Host::knowing(config(3), &cluster);
    restored.machine.server_attests(started(6), restored.now);
    restored.drain();
    restored.hear(1, known(&again));
    assert_eq!(restored.reasons(), ["server_state_old"]);
}

#[test]
fn a_server_is_seen_to_wait_if_it_says_so_for_once_or_asks() {
    let mut host = Host::new(config(3));
    host.machine.server_attests(blank_server("a"), host.now);
    assert!(!host.machine.server_comes(host.now), "its heartbeat says nothing of a start");
    host.machine.server_attests(ServerReport { once: true, ..blank_server("a") }, host.now);
    assert!(host.machine.server_comes(host.now + look::SEEN_FOR - Duration::from_millis(1)));
    assert!(!host.machine.server_comes(host.now + look::SEEN_FOR));
    host.machine.server_attests(ServerReport { once: true, ..server_with_data("a") }, host.now);
    assert!(!host.machine.server_comes(host.now));
}

#[test]
fn a_founder_that_looks_is_answered_by_what_is_seen_here_and_holds_the_server() {
    let cluster = founding(0..3, 1);
    let look = |cluster_id, holds| Body::Look(Looked { cluster_id, number: 7, holds });
    let waiting = || {
        let mut host = Host::knowing(config(3), &cluster);
        host.machine.server_attests(ServerReport { once: true, ..blank_server("a") }, host.now);
        host.drain();
        host
    };
    let is_blank = |said: &[(NodeId, Body)]| match said {
        [(_, Body::Blank(looked) | Body::NotBlank(looked)), ..] => {
            assert!(!looked.holds, "this one does not look");
            matches!(said[0].1, Body::Blank(_))
        }
        _ => panic!("{said:?}"),
    };
    for (from, cluster_id, holds, blank, decision) in [
        (1, cluster.id(), true, true, "wait"),
        (1, cluster.id(), false, true, "bootstrap"),
        (5, cluster.id(), true, true, "bootstrap"),
        (1, [9; 16].into(), true, false, "bootstrap"),
    ] {
        let mut host = waiting();
        assert_eq!(is_blank(&host.hear(from, look(cluster_id, holds))), blank);
        assert_eq!(host.decision(), decision);
        let mut host = waiting();
        host.hear(from, Body::Blank(Looked { cluster_id, number: 7, holds }));
        assert_eq!(host.decision(), decision);
    }
    let mut established = waiting();
    established.hear(1, reported(1, 1, group(cluster.id(), 1, [0, 1, 2])));
    assert!(!is_blank(&established.hear(1, look(cluster.id(), true))), "nobody initialises it any more");
}

#[test]
fn what_the_server_reports_is_told_to_all_at_once() {
    let cluster = founding(0..3, 1);
    let mut host = Host::knowing(config(3), &cluster);
    host.see(sightings(2));
    host.wait(2 * SECOND);
    host.machine.established(&report(cluster.id(), 1, &[]), host.now).unwrap();
    let told: BTreeSet<NodeId> =
        host.drain().into_iter().filter(|(_, body)| *body == known(&host)).map(|(to, _)| to).collect();
    assert_eq!(told, [id(1), id(2)].into());
}

#[test]
fn a_founder_that_announces_other_addresses_does_not_initialise_as_it_was_founded() {
    let cluster = founding(0..3, 1);
    let mut host = Host::knowing(config(3), &cluster);
    host.machine.server_attests(blank_server("a"), host.now);
    host.drain();
    assert_eq!(host.decision(), "bootstrap");
    host.machine.announce([("raft".parse().unwrap(), "10.9.9.9:5001".to_owned())].into(), None);
    host.see(sightings(2));
    assert_eq!(host.reasons(), ["founder_moved"]);
}

#[test]
fn the_agent_beside_the_data_of_a_server_is_its_holder_while_it_lives() {
    let cluster = founding(0..3, 1);
    let holds = |server_id: &str, cluster_id| Holding {
        server_id: server_id.to_owned().try_into().unwrap(),
        cluster_id,
        starts: Some(5),
    };
    let mut host = Host::knowing(config(3), &cluster);
    host.machine.server_asks(None, host.now);
    host.drain();
    for (reporter, holding) in
        [(1, holds("a", cluster.id())), (2, holds("a", cluster.id())), (3, holds("b", [9; 16].into()))]
    {
        host.hear(reporter, told(reporter, Report { number: 1, holds: Some(holding), ..Report::default() }));
    }
    let mut seen = sightings(3);
    seen.nodes.get_mut(&id(1)).unwrap().contact = Contact::Remembered;
    for (seen, holder) in [(sightings(3), id(1)), (seen, id(2))] {
        host.see(seen);
        let holders: Vec<_> =
            host.machine.holders().iter().map(|(server, id)| (server.to_string(), *id)).collect();
        assert_eq!(holders, [("a".to_owned(), holder)]);
    }
    let read = host.disk.reading();
    let last =
        |server_id: &str, cluster_id| read.last_start(&server_id.to_owned().try_into().unwrap(), cluster_id);
    assert_eq!(
        [last("a", cluster.id()), last("b", cluster.id()), last("c", cluster.id())],
        [Some(5), None, None]
    );
    host.hear(5, Body::Known(Box::new(Knowledge { retired: retired_ids([1, 2]), ..Knowledge::default() })));
    assert!(host.machine.holders().is_empty());
}

#[test]
fn a_server_has_begun_under_its_own_number() {
    let cluster = founding(0..3, 1);
    for (server, number) in [(0, 1), (2, 3)] {
        let mut host = Host::restarted(fixture::config(server), FoundingRecord::blank(key(server)));
        host.hear(1, founded(&cluster));
        host.machine.server_attests(server_with_data("a"), host.now);
        host.drain();
        assert_eq!(host.disk.notes.as_ref().unwrap().number, Some(number));
    }
}

/// Data can reappear after a restore from backup or a late disk mount. It is then reported again, as before.
#[test]
fn data_that_is_there_again_is_reported_again() {
    let cluster = founding(0..3, 1);
    let mut host = Host::knowing(config(3), &cluster);
    let data = ServerReport { cluster_id: Some(cluster.id()), starts: Some(5), ..server_with_data("s1") };
    for (server, holds) in [(data.clone(), true), (blank_server("s2"), false), (data, true)] {
        host.machine.server_attests(server, host.now);
        host.drain();
        assert_eq!(host.disk.own_report().unwrap().holds.is_some(), holds);
    }
}

#[test]
fn what_a_server_holds_is_not_reported_while_the_record_does_not_serve() {
    let cluster = founding(0..3, 1);
    let mut host = Host::knowing(config(3), &cluster);
    host.machine.handle_fault(Reason::Fault { why: "disk full".to_owned() }, host.now);
    let data = ServerReport { cluster_id: Some(cluster.id()), ..server_with_data("s1") };
    host.machine.server_attests(data, host.now);
    assert!(host.machine.agreement.record().own_report().is_none_or(|own| own.holds.is_none()));
}

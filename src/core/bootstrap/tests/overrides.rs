//! Tests of overrides: initial configurations that an operator chooses and that all their founders must accept.

use super::*;

#[test]
fn override_replaces_cluster_that_is_not_established() {
    let one = initial_config_of(0..3, 1);
    let mut host = Host::with_initial_config(config(3), &one);
    host.set_peer_view(view_with_peers(4));
    let refused = |host: &mut Host, founders: &[usize]| {
        let founders = founders.iter().copied().map(id).collect();
        host.machine
            .override_founders(&founders, DataLoss::Refused, anonymous_author(), host.now)
    };
    assert_eq!(
        refused(&mut host, &[9]),
        Err(OverrideRefused::Unknown(id(9)))
    );
    let new = refused(&mut host, &[0, 4]).unwrap();
    host.drain();
    assert_eq!(host.reasons(), ["override_pending"]);
    host.receive(1, Body::Prepare(prepare(9, 3)));
    assert_eq!(
        host.disk.promised, None,
        "it votes for nothing else meanwhile"
    );
    let mut half = Host::with_initial_config(config(3), &one);
    half.receive(1, full_state_push(&host));
    assert_eq!(
        half.machine.cluster().unwrap().id,
        one.id(),
        "some of its founders have not accepted it"
    );
    let accepted = Report {
        number: 1,
        consents: [(new, OverrideReply::Accepted)].into(),
        ..Report::default()
    };
    host.receive(4, report_push(4, accepted));
    assert_eq!(
        (host.machine.cluster().unwrap().id, host.decision()),
        (new, "bootstrap")
    );
    host.receive(1, config_push(&one));
    assert_eq!(
        host.decision(),
        "bootstrap",
        "a late push of the overridden cluster changes nothing"
    );

    let mut other = Host::with_initial_config(config(3), &one);
    other.receive(1, full_state_push(&host));
    assert_eq!(other.machine.cluster().unwrap().id, new);
    let mut member = Host::restarted(fixture::config(2), BootstrapRecord::blank(key(2)));
    member.receive(1, config_push(&one));
    member
        .machine
        .established(&report(one.id(), 1, &[]), member.now)
        .unwrap();
    member.drain();
    assert_eq!(
        refused(&mut member, &[2]),
        Err(OverrideRefused::Established(one.id()))
    );
    member.receive(1, full_state_push(&host));
    assert_eq!(
        member.decision(),
        "resume",
        "an established member ignores the override"
    );
    let mut begun = Host::with_initial_config(config(3), &one);
    begun
        .machine
        .server_begins(empty_server("first"), begun.now);
    begun.drain();
    assert_eq!(
        refused(&mut begun, &[0]),
        Err(OverrideRefused::Begun(one.id()))
    );
}

#[test]
fn founder_checks_local_server_before_accepting_override() {
    let one = initial_config_of(0..3, 1);
    let operator = |forced, overrides: &[ClusterId]| {
        let operator = Override {
            overrides: overrides.iter().copied().collect(),
            forced,
            by: anonymous_author(),
        };
        let founders = [0, 4].map(founder).into();
        InitialConfig::new(
            &name(),
            Ballot {
                round: 5,
                node: id(4),
            },
            founders,
            Some(operator),
        )
    };
    let reply = |host: &Host, initial_config: &InitialConfig| {
        host.disk.own_report().unwrap().consents[&initial_config.id()].clone()
    };
    let hear = |host: &mut Host, initial_config: &InitialConfig| {
        host.receive(4, config_push(initial_config));
        reply(host, initial_config)
    };
    let mut host = Host::with_initial_config(config(3), &one);
    assert_eq!(
        hear(&mut host, &operator(false, &[])),
        OverrideReply::Unnamed([one.id()].into())
    );
    host.machine.server_asks(None, host.now);
    host.drain();
    let named = operator(false, &[one.id(), operator(false, &[]).id()]);
    assert_eq!(
        hear(&mut host, &named),
        OverrideReply::Begun,
        "the server was told to bootstrap and may have started"
    );
    assert_eq!(host.decision(), "bootstrap", "the decision is unchanged");
    host.machine.server_attests(
        ServerReport {
            once: true,
            ..empty_server("s")
        },
        host.now,
    );
    host.drain();
    assert_eq!(
        reply(&host, &named),
        OverrideReply::Accepted,
        "the server is still waiting"
    );
    assert_eq!(host.reasons(), ["override_pending"]);
    host.machine
        .give_up(named.id(), anonymous_author(), host.now)
        .unwrap();
    host.drain();
    let cluster = host.machine.cluster().unwrap().id;
    assert_eq!(
        (host.decision(), cluster),
        ("bootstrap", one.id()),
        "the override was withdrawn"
    );

    let mut begun = Host::with_initial_config(config(3), &one);
    begun.machine.server_begins(empty_server("s"), begun.now);
    begun.drain();
    let named = operator(false, &[one.id()]);
    assert_eq!(hear(&mut begun, &named), OverrideReply::Begun);
    let forced = operator(true, &[one.id(), named.id()]);
    assert_eq!(hear(&mut begun, &forced), OverrideReply::Accepted);
    let report = Report {
        number: 1,
        consents: [(forced.id(), OverrideReply::Accepted)].into(),
        ..Report::default()
    };
    begun.receive(4, report_push(4, report));
    assert_eq!(
        begun.reasons(),
        ["cluster_given_up"],
        "its server holds data of the replaced cluster"
    );
    begun.machine.server_attests(empty_server("new"), begun.now);
    begun.drain();
    assert_eq!(
        (begun.decision(), begun.machine.cluster().unwrap().id),
        ("bootstrap", forced.id())
    );
}

/// Without a gossip encryption key, an attacker could pose as an operator, so a replicated override is not trusted.
#[test]
fn override_without_gossip_key_must_be_issued_at_each_founder() {
    let one = initial_config_of(0..3, 1);
    let keyless = || Config {
        words: DirectiveScope::Here,
        ..config(3)
    };
    let mut host = Host::with_initial_config(keyless(), &one);
    host.set_peer_view(view_with_peers(4));
    let operator = Override {
        overrides: [one.id()].into(),
        ..Override::default()
    };
    let override_of = |founders: [usize; 2]| {
        let founders = founders.map(founder).into();
        InitialConfig::new(
            &name(),
            Ballot {
                round: 5,
                node: id(4),
            },
            founders,
            Some(operator.clone()),
        )
    };
    let accepted = |new: &InitialConfig, by: [usize; 2]| {
        let replies = [(new.id(), OverrideReply::Accepted)].into();
        let report = Report {
            number: 1,
            consents: replies,
            ..Report::default()
        };
        let reports = by.map(|by| (id(by), signed(by, report.clone()))).into();
        let certificates = [(new.id(), certify(new))].into();
        Body::Known(Box::new(ReplicatedState {
            reports,
            foundings: certificates,
            ..ReplicatedState::default()
        }))
    };
    let mine = override_of([0, 4]);
    host.receive(4, accepted(&mine, [4, 5]));
    assert_eq!(
        (host.decision(), host.machine.cluster().unwrap().id),
        ("bootstrap", one.id())
    );
    assert_eq!(
        host.disk.own_report().unwrap().consents[&mine.id()],
        OverrideReply::Unsaid
    );
    let founders = [id(0), id(4)].into();
    let agreed =
        host.machine
            .override_founders(&founders, DataLoss::Refused, anonymous_author(), host.now);
    host.drain();
    assert_eq!(
        agreed,
        Ok(mine.id()),
        "the override issued at the other founder is reused"
    );
    assert_eq!(
        (host.decision(), host.machine.cluster().unwrap().id),
        ("bootstrap", mine.id())
    );

    let theirs = override_of([4, 5]);
    let mut other = Host::with_initial_config(keyless(), &one);
    other.receive(4, accepted(&theirs, [4, 5]));
    assert_eq!(other.decision(), "conflict");
    other
        .machine
        .resolve(theirs.id(), anonymous_author(), other.now)
        .unwrap();
    other.drain();
    assert_eq!(
        (other.decision(), other.machine.cluster().unwrap().id),
        ("join", theirs.id())
    );
    let left = override_of([1, 2]);
    let mut third = Host::with_initial_config(keyless(), &one);
    third.receive(1, accepted(&left, [1, 2]));
    assert_eq!(
        third.machine.cluster().unwrap().id,
        left.id(),
        "most of the founders have accepted it"
    );
}

/// An override applies to an empty server that has not been given a decision. For any other server it is a conflicting
/// cluster.
#[test]
fn unaccepted_override_does_not_move_server_already_told_to_bootstrap() {
    let one = initial_config_of(0..3, 1);
    let operator = Override {
        overrides: [one.id()].into(),
        ..Override::default()
    };
    let ballot = Ballot {
        round: 5,
        node: id(4),
    };
    let new = InitialConfig::new(&name(), ballot, [4, 5].map(founder).into(), Some(operator));
    let accepted = || Report {
        number: 1,
        consents: [(new.id(), OverrideReply::Accepted)].into(),
        ..Report::default()
    };
    let state = ReplicatedState {
        foundings: [(new.id(), certify(&new))].into(),
        reports: [4, 5].map(|at| (id(at), signed(at, accepted()))).into(),
        ..ReplicatedState::default()
    };
    let complete = Body::Known(Box::new(state));
    let mut blank = Host::with_initial_config(config(3), &one);
    blank.receive(4, complete.clone());
    assert_eq!(
        (blank.decision(), blank.machine.cluster().unwrap().id),
        ("join", new.id())
    );
    let mut told = Host::with_initial_config(config(3), &one);
    told.machine.server_asks(None, told.now);
    told.drain();
    told.receive(4, complete);
    assert_eq!(
        (told.decision(), told.machine.cluster().unwrap().id),
        ("bootstrap", one.id())
    );
    assert!(matches!(
        told.machine.remarks(),
        [Reason::TwoClusters { .. }, ..]
    ));
}

#[test]
fn overrides_beyond_limit_are_refused_until_reset() {
    let mut host = Host::new(config(1));
    let me: BTreeSet<NodeId> = [id(0)].into();
    let mut issued = 0;
    let refused = loop {
        match host
            .machine
            .override_founders(&me, DataLoss::Allowed, anonymous_author(), host.now)
        {
            Ok(_) => issued += 1,
            Err(refused) => break refused,
        }
        host.drain();
        assert_eq!(host.decision(), "bootstrap", "the latest override applies");
    };
    assert_eq!((refused, issued), (OverrideRefused::TooMany, 16));
    let next = host
        .machine
        .reset(key(0), DataLoss::Allowed, anonymous_author())
        .unwrap();
    let mut next = Host::restarted(
        config(1),
        BootstrapRecord {
            key: key(0),
            ..next
        },
    );
    next.machine
        .override_founders(&me, DataLoss::Allowed, anonymous_author(), next.now)
        .unwrap();
}

#[test]
fn pending_override_can_be_cancelled_by_id() {
    let mut host = Host::new(config(3));
    host.set_peer_view(view_with_peers(4));
    let founders = [id(0), id(4)].into();
    let offer = host
        .machine
        .override_founders(&founders, DataLoss::Refused, anonymous_author(), host.now)
        .unwrap();
    host.drain();
    let unknown = ClusterId::from([9; 16]);
    assert_eq!(
        host.machine.give_up(unknown, anonymous_author(), host.now),
        Err(ResolveRefused::Unknown(unknown))
    );
    assert_eq!(
        host.machine.give_up(offer, anonymous_author(), host.now),
        Ok(())
    );
}

#[test]
fn override_may_be_issued_at_agent_that_is_not_its_founder() {
    let cluster = initial_config_of(0..3, 1);
    let mut host = Host::with_initial_config(config(3), &cluster);
    host.set_peer_view(view_with_peers(4));
    host.machine.server_begins(empty_server("a"), host.now);
    host.drain();
    let mut issue = |founders: &[usize]| {
        let founders = founders.iter().copied().map(id).collect();
        host.machine
            .override_founders(&founders, DataLoss::Refused, anonymous_author(), host.now)
    };
    assert_eq!(issue(&[0, 4]), Err(OverrideRefused::Begun(cluster.id())));
    assert!(issue(&[3, 4]).is_ok());
    let mut doubted = Host::new(config(3));
    doubted.set_peer_view(view_with_peers(4));
    doubted.machine.doubt(UntrustedRecord::Copied, doubted.now);
    let founders = [id(3), id(4)].into();
    assert!(
        doubted
            .machine
            .override_founders(
                &founders,
                DataLoss::Refused,
                anonymous_author(),
                doubted.now
            )
            .is_ok()
    );
}

#[test]
fn superseded_override_is_no_longer_pending() {
    let operator = |servers: [usize; 2], round, overrides: &[ClusterId]| {
        let operator = Override {
            overrides: overrides.iter().copied().collect(),
            ..Override::default()
        };
        let ballot = Ballot { round, node: id(4) };
        InitialConfig::new(&name(), ballot, servers.map(founder).into(), Some(operator))
    };
    let offer = operator([0, 4], 5, &[]);
    let later = operator([4, 5], 6, &[offer.id()]);
    let accepts = |server: usize, initial_config: &InitialConfig| {
        let replies = [(initial_config.id(), OverrideReply::Accepted)].into();
        (
            id(server),
            signed(
                server,
                Report {
                    number: 1,
                    consents: replies,
                    ..Report::default()
                },
            ),
        )
    };
    let mut record =
        BootstrapRecord::blank(key(0)).with_cluster_name(&name(), DirectiveScope::Everywhere);
    record.knowledge.reports = [accepts(0, &offer)].into();
    record.knowledge.foundings = [&offer, &later]
        .map(|initial_config| (initial_config.id(), certify(initial_config)))
        .into();
    assert_eq!(record.pending_override(), Some(&offer));
    record
        .knowledge
        .reports
        .extend([accepts(4, &later), accepts(5, &later)]);
    assert_eq!(record.pending_override(), None);
}

/// An override always supersedes a configuration that was never established. It supersedes an established cluster only
/// by naming it.
#[test]
fn override_supersedes_named_and_unestablished_clusters() {
    let one = initial_config_of(0..3, 1);
    for (is_established, is_named, is_active) in [
        (false, false, false),
        (false, true, false),
        (true, false, true),
        (true, true, false),
    ] {
        let overrides = is_named.then(|| one.id()).into_iter().collect();
        let operator = Override {
            overrides,
            ..Override::default()
        };
        let ballot = Ballot {
            round: 5,
            node: id(4),
        };
        let new = InitialConfig::new(&name(), ballot, vec![founder(4)], Some(operator));
        let replies = [(new.id(), OverrideReply::Accepted)].into();
        let accepted = Report {
            number: 1,
            consents: replies,
            ..Report::default()
        };
        let established = is_established.then(|| group(one.id(), 1, [0, 1, 2]));
        let state = ReplicatedState {
            foundings: [&one, &new]
                .map(|initial_config| (initial_config.id(), certify(initial_config)))
                .into(),
            reports: [
                (id(4), signed(4, accepted)),
                (
                    id(1),
                    signed(
                        1,
                        Report {
                            number: 1,
                            group: established,
                            ..Report::default()
                        },
                    ),
                ),
            ]
            .into(),
            ..ReplicatedState::default()
        };
        let clusters = fixture::active_clusters_of(&state).clusters;
        assert_eq!(
            (
                clusters.contains_key(&one.id()),
                clusters.contains_key(&new.id())
            ),
            (is_active, true)
        );
    }
}

#[test]
fn later_host_without_a_key_follows_the_override_that_its_peers_announce() {
    let lost = initial_config_of(4..7, 1);
    let (mut later_host, replacement) = keyless_host_that_hears_of_override(&lost);
    let mut view = view_with_peers(2);
    view.nodes.get_mut(&id(1)).unwrap().cluster_id = Some(replacement);

    later_host.set_peer_view(view);

    assert_eq!(later_host.decision(), "join");
    assert_eq!(later_host.machine.cluster().unwrap().id, replacement);
    assert_eq!(later_host.machine.remarks(), []);
}

#[test]
fn later_host_without_a_key_reports_a_conflict_while_the_overridden_cluster_has_a_member() {
    let running = initial_config_of(2..5, 1);
    let (mut later_host, replacement) = keyless_host_that_hears_of_override(&running);
    let mut view = view_with_peers(2);
    view.nodes.get_mut(&id(1)).unwrap().cluster_id = Some(replacement);
    view.nodes.get_mut(&id(2)).unwrap().cluster_id = Some(running.id());

    later_host.set_peer_view(view);

    assert_eq!(later_host.decision(), "conflict");
}

/// Returns a host that knows the cluster `replaced` and server 1's override of it, with the id of the new cluster.
fn keyless_host_that_hears_of_override(replaced: &InitialConfig) -> (Host, ClusterId) {
    let operator = Override {
        overrides: [replaced.id()].into(),
        ..Override::default()
    };
    let ballot = Ballot {
        round: 5,
        node: id(1),
    };
    let replacement = InitialConfig::new(&name(), ballot, vec![founder(1)], Some(operator));
    let consent = Report {
        number: 1,
        consents: [(replacement.id(), OverrideReply::Accepted)].into(),
        ..Report::default()
    };

    let keyless = Config {
        words: DirectiveScope::Here,
        ..config(3)
    };
    let mut host = Host::with_initial_config(keyless, replaced);
    host.receive(1, config_push(&replacement));
    host.receive(1, report_push(1, consent));
    (host, replacement.id())
}

//! Tests of overrides: initial configurations that an operator chooses and that all their founders must accept.

use super::*;

/// A cluster is established once a server reports that it is running. Until then, an operator's override replaces it as
/// soon as all of the new founders have accepted.
#[test]
fn override_replaces_cluster_that_is_not_established() {
    const NEW_FOUNDER: usize = PEER_E;

    let original = founded_by([LOCAL, PEER_B, PEER_C]);
    let mut host = Host::with_initial_config(config_expecting(3), &original);
    host.set_peer_view(view_with_peers(4));
    let issue_override = |host: &mut Host, founders: &[usize]| {
        let founders = founders.iter().copied().map(id).collect();
        host.machine
            .override_founders(&founders, DataLoss::Refused, anonymous_author(), host.now)
    };

    assert_eq!(
        issue_override(&mut host, &[STRANGER]),
        Err(OverrideRefused::Unknown(id(STRANGER)))
    );

    let replacement = issue_override(&mut host, &[LOCAL, NEW_FOUNDER]).unwrap();
    host.save_and_send();
    assert_eq!(host.reasons(), ["override_pending"]);

    host.receive(PEER_B, Body::Prepare(prepare(Round(9))));
    assert_eq!(
        host.disk.promised, None,
        "it votes for nothing else meanwhile"
    );

    let mut early_bystander = Host::with_initial_config(config_expecting(3), &original);
    early_bystander.receive(PEER_B, full_state_push(&host));
    assert_eq!(
        early_bystander.machine.cluster().unwrap().id,
        original.id(),
        "some of its founders have not accepted it"
    );

    // The host accepted by issuing the override. Now the other new founder does.
    let accepted = Report {
        number: 1,
        consents: [(replacement, OverrideReply::Accepted)].into(),
        ..Report::default()
    };
    host.receive(NEW_FOUNDER, report_push(NEW_FOUNDER, accepted));
    assert_eq!(host.machine.cluster().unwrap().id, replacement);
    assert_eq!(host.decision(), "bootstrap");

    host.receive(PEER_B, config_push(&original));
    assert_eq!(
        host.decision(),
        "bootstrap",
        "a late push of the overridden cluster changes nothing"
    );

    let mut late_bystander = Host::with_initial_config(config_expecting(3), &original);
    late_bystander.receive(PEER_B, full_state_push(&host));
    assert_eq!(late_bystander.machine.cluster().unwrap().id, replacement);

    // A member for which the original cluster is established neither issues nor follows an override.
    let mut member = Host::restarted(fixture::config(PEER_C), BootstrapRecord::blank(key(PEER_C)));
    member.receive(PEER_B, config_push(&original));
    member
        .server_reports_cluster(&cluster_report(original.id(), Index(1), &[]))
        .unwrap();
    member.save_and_send();
    assert_eq!(
        issue_override(&mut member, &[PEER_C]),
        Err(OverrideRefused::Established(original.id()))
    );

    member.receive(PEER_B, full_state_push(&host));
    assert_eq!(
        member.decision(),
        "resume",
        "an established member ignores the override"
    );

    // A server that has been started may hold data, which the override would lose.
    let mut started = Host::with_initial_config(config_expecting(3), &original);
    started.server_requests_start(empty_server("first"));
    started.save_and_send();
    assert_eq!(
        issue_override(&mut started, &[LOCAL]),
        Err(OverrideRefused::Begun(original.id()))
    );
}

/// A peer issues overrides that name the local server as a founder. Unless forced, the agent accepts one only if its
/// server cannot have started in the original cluster.
#[test]
fn founder_checks_local_server_before_accepting_override() {
    const ISSUER: usize = PEER_E;

    let no_server_id = None;
    let original = founded_by([LOCAL, PEER_B, PEER_C]);
    let override_of = |overrides: &[ClusterId], data_loss: DataLoss| {
        let forced = matches!(data_loss, DataLoss::Allowed);
        let operator = Override {
            overrides: overrides.iter().copied().collect(),
            forced,
            by: anonymous_author(),
        };
        let founders = [LOCAL, ISSUER].map(founder).into();
        InitialConfig::new(
            &name(),
            Ballot {
                round: 5,
                node: id(ISSUER),
            },
            founders,
            Some(operator),
        )
    };
    let reply = |host: &Host, initial_config: &InitialConfig| {
        host.disk.own_report().unwrap().consents[&initial_config.id()].clone()
    };
    let receive_and_reply = |host: &mut Host, initial_config: &InitialConfig| {
        host.receive(ISSUER, config_push(initial_config));
        reply(host, initial_config)
    };

    // An override must name every cluster that it replaces.
    let mut host = Host::with_initial_config(config_expecting(3), &original);
    let incomplete = override_of(&[], DataLoss::Refused);
    assert_eq!(
        receive_and_reply(&mut host, &incomplete),
        OverrideReply::Unnamed([original.id()].into())
    );

    // The server asks what to do, and is told to bootstrap the original cluster.
    host.server_asks_for_decision(no_server_id);
    host.save_and_send();
    let named = override_of(&[original.id(), incomplete.id()], DataLoss::Refused);
    assert_eq!(
        receive_and_reply(&mut host, &named),
        OverrideReply::Begun,
        "the server was told to bootstrap and may have started"
    );
    assert_eq!(host.decision(), "bootstrap", "the decision is unchanged");

    // A launcher reports that it is waiting to start the server, which is still empty.
    host.server_reports(one_off(empty_server("s")));
    host.save_and_send();
    assert_eq!(
        reply(&host, &named),
        OverrideReply::Accepted,
        "the server is still waiting"
    );
    assert_eq!(host.reasons(), ["override_pending"]);

    host.machine
        .give_up(named.id(), anonymous_author(), host.now)
        .unwrap();
    host.save_and_send();
    let cluster = host.machine.cluster().unwrap().id;
    assert_eq!(host.decision(), "bootstrap", "the override was withdrawn");
    assert_eq!(cluster, original.id(), "the override was withdrawn");

    // A server that was started follows only a forced override, and only after its data is deleted.
    let mut started = Host::with_initial_config(config_expecting(3), &original);
    started.server_requests_start(empty_server("s"));
    started.save_and_send();

    let named = override_of(&[original.id()], DataLoss::Refused);
    assert_eq!(
        receive_and_reply(&mut started, &named),
        OverrideReply::Begun
    );

    let forced = override_of(&[original.id(), named.id()], DataLoss::Allowed);
    assert_eq!(
        receive_and_reply(&mut started, &forced),
        OverrideReply::Accepted
    );

    // The other founder accepts too, which puts the forced override into effect.
    let report = Report {
        number: 1,
        consents: [(forced.id(), OverrideReply::Accepted)].into(),
        ..Report::default()
    };
    started.receive(ISSUER, report_push(ISSUER, report));
    assert_eq!(
        started.reasons(),
        ["cluster_given_up"],
        "its server holds data of the replaced cluster"
    );

    started.server_reports(empty_server("new"));
    started.save_and_send();
    assert_eq!(started.decision(), "bootstrap");
    assert_eq!(started.machine.cluster().unwrap().id, forced.id());
}

/// Without a gossip encryption key, an attacker could pose as an operator, so a replicated override is not trusted.
#[test]
fn override_without_gossip_key_must_be_issued_at_each_founder() {
    let original = founded_by([LOCAL, PEER_B, PEER_C]);
    let keyless = || without_gossip_key(config_expecting(3));
    let mut host = Host::with_initial_config(keyless(), &original);
    host.set_peer_view(view_with_peers(4));
    let operator = Override {
        overrides: [original.id()].into(),
        ..Override::default()
    };
    let override_of = |founders: [usize; 2]| {
        let founders = founders.map(founder).into();
        InitialConfig::new(
            &name(),
            Ballot {
                round: 5,
                node: id(PEER_E),
            },
            founders,
            Some(operator.clone()),
        )
    };
    let push_accepted_by = |new: &InitialConfig, by: [usize; 2]| {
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

    // An override that names this host has no effect until the operator repeats the command here.
    let with_local = override_of([LOCAL, PEER_E]);
    host.receive(PEER_E, push_accepted_by(&with_local, [PEER_E, PEER_F]));
    assert_eq!(host.decision(), "bootstrap");
    assert_eq!(host.machine.cluster().unwrap().id, original.id());
    // `Unsaid` is the reply of a founder at which the command has not been run.
    assert_eq!(
        host.disk.own_report().unwrap().consents[&with_local.id()],
        OverrideReply::Unsaid
    );

    let founders = [id(LOCAL), id(PEER_E)].into();
    let agreed =
        host.machine
            .override_founders(&founders, DataLoss::Refused, anonymous_author(), host.now);
    host.save_and_send();
    assert_eq!(
        agreed,
        Ok(with_local.id()),
        "the override issued at the other founder is reused"
    );
    assert_eq!(host.decision(), "bootstrap");
    assert_eq!(host.machine.cluster().unwrap().id, with_local.id());

    // An override among outsiders is a rival cluster until the operator chooses it here.
    let of_outsiders = override_of([PEER_E, PEER_F]);
    let mut bystander = Host::with_initial_config(keyless(), &original);
    bystander.receive(PEER_E, push_accepted_by(&of_outsiders, [PEER_E, PEER_F]));
    assert_eq!(bystander.decision(), "conflict");

    bystander
        .machine
        .resolve(of_outsiders.id(), anonymous_author(), bystander.now)
        .unwrap();
    bystander.save_and_send();
    assert_eq!(bystander.decision(), "join");
    assert_eq!(bystander.machine.cluster().unwrap().id, of_outsiders.id());

    let of_old_founders = override_of([PEER_B, PEER_C]);
    let mut remaining_founder = Host::with_initial_config(keyless(), &original);
    remaining_founder.receive(PEER_B, push_accepted_by(&of_old_founders, [PEER_B, PEER_C]));
    assert_eq!(
        remaining_founder.machine.cluster().unwrap().id,
        of_old_founders.id(),
        "most of the founders have accepted it"
    );
}

/// Two outsiders replace the cluster by an override that they have accepted, but this host has not. A server that has
/// not been given a decision follows it. One that was told to bootstrap stays, with a warning about two clusters.
#[test]
fn unaccepted_override_does_not_move_server_already_told_to_bootstrap() {
    let no_server_id = None;
    let original = founded_by([LOCAL, PEER_B, PEER_C]);
    let operator = Override {
        overrides: [original.id()].into(),
        ..Override::default()
    };
    let ballot = Ballot {
        round: 5,
        node: id(PEER_E),
    };
    let replacement = InitialConfig::new(
        &name(),
        ballot,
        [PEER_E, PEER_F].map(founder).into(),
        Some(operator),
    );
    let accepted = || Report {
        number: 1,
        consents: [(replacement.id(), OverrideReply::Accepted)].into(),
        ..Report::default()
    };
    let state = ReplicatedState {
        foundings: [(replacement.id(), certify(&replacement))].into(),
        reports: [PEER_E, PEER_F]
            .map(|server| (id(server), signed(server, accepted())))
            .into(),
        ..ReplicatedState::default()
    };
    let accepted_override = Body::Known(Box::new(state));

    let mut undecided = Host::with_initial_config(config_expecting(3), &original);
    undecided.receive(PEER_E, accepted_override.clone());
    assert_eq!(undecided.decision(), "join");
    assert_eq!(undecided.machine.cluster().unwrap().id, replacement.id());

    let mut told = Host::with_initial_config(config_expecting(3), &original);

    // By asking, this server is told to bootstrap the original cluster.
    told.server_asks_for_decision(no_server_id);
    told.save_and_send();
    told.receive(PEER_E, accepted_override);
    assert_eq!(told.decision(), "bootstrap");
    assert_eq!(told.machine.cluster().unwrap().id, original.id());
    assert!(matches!(
        told.machine.remarks(),
        [Reason::TwoClusters { .. }, ..]
    ));
}

#[test]
fn overrides_beyond_limit_are_refused_until_reset() {
    let mut host = Host::new(config_expecting(1));
    let founders: BTreeSet<NodeId> = [id(LOCAL)].into();

    let mut issued = 0;
    let refused = loop {
        match host.machine.override_founders(
            &founders,
            DataLoss::Allowed,
            anonymous_author(),
            host.now,
        ) {
            Ok(_) => issued += 1,
            Err(refused) => break refused,
        }
        host.save_and_send();
        assert_eq!(host.decision(), "bootstrap", "the latest override applies");
    };
    assert_eq!(refused, OverrideRefused::TooMany);
    assert_eq!(issued, 16);

    // After a reset, the same override succeeds again. The key is kept, so that `founders` still names this host.
    let after_reset = host
        .machine
        .reset(key(LOCAL), DataLoss::Allowed, anonymous_author())
        .unwrap();
    let mut after_reset = Host::restarted(
        config_expecting(1),
        BootstrapRecord {
            key: key(LOCAL),
            ..after_reset
        },
    );
    after_reset
        .machine
        .override_founders(
            &founders,
            DataLoss::Allowed,
            anonymous_author(),
            after_reset.now,
        )
        .unwrap();
}

/// The override is pending because `PEER_E` has not accepted it. `give_up`, the command that cancels it, accepts its id
/// and refuses an unknown one.
#[test]
fn pending_override_can_be_cancelled_by_id() {
    let mut host = Host::new(config_expecting(3));
    host.set_peer_view(view_with_peers(4));
    let founders = [id(LOCAL), id(PEER_E)].into();
    let pending = host
        .machine
        .override_founders(&founders, DataLoss::Refused, anonymous_author(), host.now)
        .unwrap();
    host.save_and_send();

    let unknown = foreign_cluster_id();
    assert_eq!(
        host.machine.give_up(unknown, anonymous_author(), host.now),
        Err(ResolveRefused::Unknown(unknown))
    );
    assert_eq!(
        host.machine.give_up(pending, anonymous_author(), host.now),
        Ok(())
    );
}

/// A started server or an untrusted record prevents only an override that names the local server as a founder.
#[test]
fn override_may_be_issued_at_agent_that_is_not_its_founder() {
    let cluster = founded_by([LOCAL, PEER_B, PEER_C]);
    let mut host = Host::with_initial_config(config_expecting(3), &cluster);
    host.set_peer_view(view_with_peers(4));
    host.server_requests_start(empty_server("a"));
    host.save_and_send();
    let mut issue = |founders: &[usize]| {
        let founders = founders.iter().copied().map(id).collect();
        host.machine
            .override_founders(&founders, DataLoss::Refused, anonymous_author(), host.now)
    };

    assert_eq!(
        issue(&[LOCAL, PEER_E]),
        Err(OverrideRefused::Begun(cluster.id()))
    );
    assert!(issue(&[PEER_D, PEER_E]).is_ok());

    let mut doubted = Host::new(config_expecting(3));
    doubted.set_peer_view(view_with_peers(4));
    doubted.machine.doubt(UntrustedRecord::Copied, doubted.now);
    let founders = [id(PEER_D), id(PEER_E)].into();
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
    let override_of = |servers: [usize; 2], Round(round): Round, overrides: &[ClusterId]| {
        let operator = Override {
            overrides: overrides.iter().copied().collect(),
            ..Override::default()
        };
        let ballot = Ballot {
            round,
            node: id(PEER_E),
        };
        InitialConfig::new(&name(), ballot, servers.map(founder).into(), Some(operator))
    };
    let earlier = override_of([LOCAL, PEER_E], Round(5), &[]);
    let later = override_of([PEER_E, PEER_F], Round(6), &[earlier.id()]);
    let consent = |server: usize, initial_config: &InitialConfig| {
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

    // The local node has accepted the earlier override, which still waits for `PEER_E`.
    let mut record =
        BootstrapRecord::blank(key(LOCAL)).with_cluster_name(&name(), DirectiveScope::Everywhere);
    record.knowledge.reports = [consent(LOCAL, &earlier)].into();
    record.knowledge.foundings = [&earlier, &later]
        .map(|initial_config| (initial_config.id(), certify(initial_config)))
        .into();
    assert_eq!(record.pending_override(), Some(&earlier));

    // Both founders of the later override accept it. It takes effect, and supersedes the earlier one that it names.
    record
        .knowledge
        .reports
        .extend([consent(PEER_E, &later), consent(PEER_F, &later)]);
    assert_eq!(record.pending_override(), None);
}

/// An override always supersedes a configuration that was never established. It supersedes an established cluster only
/// by naming it.
#[test]
fn override_supersedes_named_and_unestablished_clusters() {
    const NEW_FOUNDER: usize = PEER_E;

    let original = founded_by([LOCAL, PEER_B, PEER_C]);

    for (is_established, is_named) in [(false, false), (false, true), (true, false), (true, true)] {
        let overrides = is_named.then(|| original.id()).into_iter().collect();
        let operator = Override {
            overrides,
            ..Override::default()
        };
        let ballot = Ballot {
            round: 5,
            node: id(NEW_FOUNDER),
        };
        let replacement =
            InitialConfig::new(&name(), ballot, vec![founder(NEW_FOUNDER)], Some(operator));
        let replies = [(replacement.id(), OverrideReply::Accepted)].into();
        let accepted = Report {
            number: 1,
            consents: replies,
            ..Report::default()
        };
        let established =
            is_established.then(|| voter_list(original.id(), Index(1), [LOCAL, PEER_B, PEER_C]));
        let state = ReplicatedState {
            foundings: [&original, &replacement]
                .map(|initial_config| (initial_config.id(), certify(initial_config)))
                .into(),
            reports: [
                (id(NEW_FOUNDER), signed(NEW_FOUNDER, accepted)),
                (
                    id(PEER_B),
                    signed(
                        PEER_B,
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

        let case = format!("established: {is_established}, named: {is_named}");
        let stays_active = is_established && !is_named;
        assert_eq!(
            clusters.contains_key(&original.id()),
            stays_active,
            "{case}"
        );
        assert!(clusters.contains_key(&replacement.id()), "{case}");
    }
}

/// Without a gossip key an override could be forged. The host follows it because a live peer is in the new cluster and
/// none is in the old one.
#[test]
fn later_host_without_a_key_follows_the_override_that_its_peers_announce() {
    let lost = founded_by([PEER_E, PEER_F, PEER_G]);
    let (mut later_host, replacement) = keyless_host_that_hears_of_override(&lost);
    let mut view = view_with_peers(2);
    view.nodes.get_mut(&id(PEER_B)).unwrap().cluster_id = Some(replacement);

    later_host.set_peer_view(view);

    assert_eq!(later_host.decision(), "join");
    assert_eq!(later_host.machine.cluster().unwrap().id, replacement);
    assert_eq!(later_host.machine.remarks(), []);
}

/// Without a gossip key an override could be forged, so the host does not follow it while a live peer is in the old
/// cluster.
#[test]
fn later_host_without_a_key_reports_a_conflict_while_the_overridden_cluster_has_a_member() {
    let running = founded_by([PEER_C, PEER_D, PEER_E]);
    let (mut later_host, replacement) = keyless_host_that_hears_of_override(&running);
    let mut view = view_with_peers(2);
    view.nodes.get_mut(&id(PEER_B)).unwrap().cluster_id = Some(replacement);
    view.nodes.get_mut(&id(PEER_C)).unwrap().cluster_id = Some(running.id());

    later_host.set_peer_view(view);

    assert_eq!(later_host.decision(), "conflict");
}

/// Returns a host that knows the cluster `replaced` and `PEER_B`'s override of it, with the id of the new cluster.
fn keyless_host_that_hears_of_override(replaced: &InitialConfig) -> (Host, ClusterId) {
    let operator = Override {
        overrides: [replaced.id()].into(),
        ..Override::default()
    };
    let ballot = Ballot {
        round: 5,
        node: id(PEER_B),
    };
    let replacement = InitialConfig::new(&name(), ballot, vec![founder(PEER_B)], Some(operator));
    let consent = Report {
        number: 1,
        consents: [(replacement.id(), OverrideReply::Accepted)].into(),
        ..Report::default()
    };

    let keyless = without_gossip_key(config_expecting(3));
    let mut host = Host::with_initial_config(keyless, replaced);
    host.receive(PEER_B, config_push(&replacement));
    host.receive(PEER_B, report_push(PEER_B, consent));
    (host, replacement.id())
}

//! Tests of overrides: initial configurations that an operator chooses and that all their founders must accept.

use std::assert_matches;

use super::*;

/// No server has reported that the original cluster runs, so an operator's override replaces it as soon as all of the
/// new founders have accepted.
#[test]
fn override_replaces_cluster_that_is_not_established() {
    const NEW_FOUNDER: usize = PEER_E;

    let original = founded_by([LOCAL, PEER_B, PEER_C]);
    let mut host = Host::with_initial_config(config_expecting(3), &original);
    host.set_peer_view(view_with_peers(4));

    // The host accepts the override by issuing it.
    let replacement = issue_override(&mut host, &[LOCAL, NEW_FOUNDER]).unwrap();
    host.save_and_send();
    assert_eq!(host.reasons(), ["override_pending"]);

    host.receive(PEER_B, Body::Prepare(prepare(Round(9))));
    assert_eq!(
        host.disk.promised, None,
        "it votes for nothing else meanwhile"
    );

    host.receive(
        NEW_FOUNDER,
        report_push(NEW_FOUNDER, report_accepting(replacement)),
    );
    assert_eq!(host.machine.cluster().unwrap().id, replacement);
    assert_eq!(host.decision(), "bootstrap");

    // A late announcement of the original cluster changes nothing.
    host.receive(PEER_B, config_push(&original));
    assert_eq!(host.machine.cluster().unwrap().id, replacement);
    assert_eq!(host.decision(), "bootstrap");
}

#[test]
fn override_cannot_name_unknown_founder() {
    let node_outside_view = 9;
    let original = founded_by([LOCAL, PEER_B, PEER_C]);
    let mut host = Host::with_initial_config(config_expecting(3), &original);
    host.set_peer_view(view_with_peers(4));

    let result = issue_override(&mut host, &[node_outside_view]);

    assert_eq!(result, Err(OverrideRefused::Unknown(id(node_outside_view))));
}

#[test]
fn relayed_override_applies_only_once_all_its_founders_have_accepted() {
    let original = founded_by([LOCAL, PEER_B, PEER_C]);
    let mut issuer = Host::with_initial_config(config_expecting(3), &original);
    issuer.set_peer_view(view_with_peers(4));
    let replacement = issue_override(&mut issuer, &[LOCAL, PEER_E]).unwrap();
    issuer.save_and_send();
    let accepted_by_issuer_only = full_state_push(&issuer);
    issuer.receive(PEER_E, report_push(PEER_E, report_accepting(replacement)));
    let accepted_by_both = full_state_push(&issuer);

    for (case, state, expected_cluster) in [
        ("pending", accepted_by_issuer_only, original.id()),
        ("complete", accepted_by_both, replacement),
    ] {
        let mut receiver = Host::with_initial_config(config_expecting(3), &original);

        receiver.receive(PEER_B, state);

        assert_eq!(
            receiver.machine.cluster().unwrap().id,
            expected_cluster,
            "{case}"
        );
    }
}

#[test]
fn member_of_running_cluster_neither_issues_nor_follows_override() {
    // Both founders of an override accept it, unaware that the original cluster runs.
    let original = founded_by([LOCAL, PEER_B, PEER_C]);
    let mut issuer = Host::with_initial_config(config_expecting(3), &original);
    issuer.set_peer_view(view_with_peers(4));
    let replacement = issue_override(&mut issuer, &[LOCAL, PEER_E]).unwrap();
    issuer.save_and_send();
    issuer.receive(PEER_E, report_push(PEER_E, report_accepting(replacement)));

    // The server of another founder reports that it does.
    let mut member = Host::restarted(fixture::config(PEER_C), BootstrapRecord::empty(key(PEER_C)));
    member.receive(PEER_B, config_push(&original));
    member
        .server_reports_cluster(&cluster_report(original.id(), Index(1), &[]))
        .unwrap();
    member.save_and_send();

    let own_override = issue_override(&mut member, &[PEER_C]);
    assert_eq!(
        own_override,
        Err(OverrideRefused::Established(original.id()))
    );

    member.receive(PEER_B, full_state_push(&issuer));
    assert_eq!(member.decision(), "resume");
    assert_eq!(member.machine.cluster().unwrap().id, original.id());
}

/// A server that has been started may hold data, which the override would lose.
#[test]
fn unforced_override_cannot_name_started_local_server() {
    let original = founded_by([LOCAL, PEER_B, PEER_C]);
    let mut host = Host::with_initial_config(config_expecting(3), &original);
    host.server_requests_start(empty_server("first"));
    host.save_and_send();

    let result = issue_override(&mut host, &[LOCAL]);

    assert_eq!(result, Err(OverrideRefused::Begun(original.id())));
}

#[test]
fn founder_refuses_override_that_does_not_name_the_cluster_it_replaces() {
    let original = founded_by([LOCAL, PEER_B, PEER_C]);
    let mut host = Host::with_initial_config(config_expecting(3), &original);
    let names_no_cluster = override_replacing(&[], [LOCAL, PEER_E]);

    host.receive(PEER_E, config_push(&names_no_cluster));

    assert_eq!(
        published_reply(&host, &names_no_cluster),
        OverrideReply::Unnamed([original.id()].into())
    );
}

/// The first override is refused, because it does not name the cluster that it replaces.
#[test]
fn refused_override_does_not_block_corrected_one_or_return_when_that_is_cancelled() {
    let original = founded_by([LOCAL, PEER_B, PEER_C]);
    let mut host = Host::with_initial_config(config_expecting(3), &original);
    let refused = override_replacing(&[], [LOCAL, PEER_E]);
    host.receive(PEER_E, config_push(&refused));

    let corrected = override_replacing(&[original.id(), refused.id()], [LOCAL, PEER_E]);
    host.receive(PEER_E, config_push(&corrected));
    assert_eq!(published_reply(&host, &corrected), OverrideReply::Accepted);
    assert_eq!(host.reasons(), ["override_pending"]);

    host.machine
        .give_up(corrected.id(), anonymous_author(), host.now)
        .unwrap();
    host.save_and_send();
    assert_eq!(host.decision(), "bootstrap");
    assert_eq!(host.machine.cluster().unwrap().id, original.id());
}

/// A peer's override names the local server as a founder. The agent refuses it with the reply `Begun` as long as its
/// server may have started in the original cluster.
#[test]
fn founder_checks_local_server_before_accepting_override() {
    let no_server_id = None;
    let original = founded_by([LOCAL, PEER_B, PEER_C]);
    let mut host = Host::with_initial_config(config_expecting(3), &original);
    let replacement = override_replacing(&[original.id()], [LOCAL, PEER_E]);

    // The server fetches the decision to bootstrap the original cluster before the override arrives.
    host.server_asks_for_decision(no_server_id);
    host.save_and_send();
    host.receive(PEER_E, config_push(&replacement));
    assert_eq!(published_reply(&host, &replacement), OverrideReply::Begun);
    assert_eq!(host.decision(), "bootstrap", "the decision is unchanged");

    let still_empty_and_not_started = one_off(empty_server("s"));
    host.server_reports(still_empty_and_not_started);
    host.save_and_send();
    assert_eq!(
        published_reply(&host, &replacement),
        OverrideReply::Accepted
    );
    assert_eq!(host.reasons(), ["override_pending"]);

    // Once the operator cancels the override, the original decision applies again.
    host.machine
        .give_up(replacement.id(), anonymous_author(), host.now)
        .unwrap();
    host.save_and_send();
    assert_eq!(host.decision(), "bootstrap");
    assert_eq!(host.machine.cluster().unwrap().id, original.id());
}

#[test]
fn started_server_follows_only_forced_override_and_only_after_its_data_is_deleted() {
    let new_founders = [LOCAL, PEER_E];
    let original = founded_by([LOCAL, PEER_B, PEER_C]);
    let mut host = Host::with_initial_config(config_expecting(3), &original);
    host.server_requests_start(empty_server("s"));
    host.save_and_send();

    let unforced = override_replacing(&[original.id()], new_founders);
    host.receive(PEER_E, config_push(&unforced));
    assert_eq!(
        published_reply(&host, &unforced),
        OverrideReply::Begun,
        "refused, because the server has started"
    );

    let replaced = [original.id(), unforced.id()];
    let forced = override_with_data_loss(&replaced, new_founders, DataLoss::Allowed);
    host.receive(PEER_E, config_push(&forced));
    assert_eq!(published_reply(&host, &forced), OverrideReply::Accepted);

    // The other founder accepts too, which puts the forced override into effect.
    host.receive(PEER_E, report_push(PEER_E, report_accepting(forced.id())));
    assert_eq!(
        host.reasons(),
        ["cluster_given_up"],
        "the server waits with data of the replaced cluster"
    );

    let wiped_server = empty_server("new");
    host.server_reports(wiped_server);
    host.save_and_send();
    assert_eq!(host.decision(), "bootstrap");
    assert_eq!(host.machine.cluster().unwrap().id, forced.id());
}

/// Without a gossip encryption key, an attacker could pose as an operator, so a replicated override is not trusted.
#[test]
fn override_without_gossip_key_must_be_issued_at_each_founder() {
    let command_not_run_here = OverrideReply::Unsaid;
    let new_founders = [LOCAL, PEER_E];
    let original = founded_by([LOCAL, PEER_B, PEER_C]);
    let mut host = Host::with_initial_config(without_gossip_key(config_expecting(3)), &original);
    host.set_peer_view(view_with_peers(4));
    let replacement = override_replacing(&[original.id()], new_founders);

    host.receive(PEER_E, override_accepted_by(&replacement, [PEER_E, PEER_F]));
    assert_eq!(host.decision(), "bootstrap");
    assert_eq!(host.machine.cluster().unwrap().id, original.id());
    assert_eq!(published_reply(&host, &replacement), command_not_run_here);

    let issued_here = issue_override(&mut host, &new_founders);
    host.save_and_send();
    assert_eq!(
        issued_here,
        Ok(replacement.id()),
        "the override issued at the other founder is reused"
    );
    assert_eq!(host.decision(), "bootstrap");
    assert_eq!(host.machine.cluster().unwrap().id, replacement.id());
}

/// The override could be forged, so it counts as a rival cluster.
#[test]
fn override_by_non_founders_without_gossip_key_is_conflict_until_operator_chooses_it() {
    let non_founders = [PEER_E, PEER_F];
    let original = founded_by([LOCAL, PEER_B, PEER_C]);
    let mut host = Host::with_initial_config(without_gossip_key(config_expecting(3)), &original);
    let replacement = override_replacing(&[original.id()], non_founders);

    host.receive(PEER_E, override_accepted_by(&replacement, non_founders));
    assert_eq!(host.decision(), "conflict");

    host.machine
        .resolve(replacement.id(), anonymous_author(), host.now)
        .unwrap();
    host.save_and_send();
    assert_eq!(host.decision(), "join");
    assert_eq!(host.machine.cluster().unwrap().id, replacement.id());
}

/// An attacker cannot forge the signatures of the original founders.
#[test]
fn override_by_majority_of_original_founders_needs_no_gossip_key() {
    let majority = [PEER_B, PEER_C];
    let original = founded_by([LOCAL, PEER_B, PEER_C]);
    let mut host = Host::with_initial_config(without_gossip_key(config_expecting(3)), &original);
    let replacement = override_replacing(&[original.id()], majority);

    host.receive(PEER_B, override_accepted_by(&replacement, majority));

    assert_eq!(host.machine.cluster().unwrap().id, replacement.id());
}

/// Two outsiders replace the cluster by an override that they have accepted, but this host has not. A server that has
/// not been given a decision follows it. One that was told to bootstrap stays, with a warning about two clusters.
#[test]
fn unaccepted_override_does_not_move_server_already_told_to_bootstrap() {
    let no_server_id = None;
    let original = founded_by([LOCAL, PEER_B, PEER_C]);
    let outsiders = [PEER_E, PEER_F];
    let replacement = override_replacing(&[original.id()], outsiders);
    let accepted_override = override_accepted_by(&replacement, outsiders);

    let mut undecided = Host::with_initial_config(config_expecting(3), &original);
    undecided.receive(PEER_E, accepted_override.clone());
    assert_eq!(undecided.decision(), "join");
    assert_eq!(undecided.machine.cluster().unwrap().id, replacement.id());

    let mut told = Host::with_initial_config(config_expecting(3), &original);

    // By asking, this server receives the decision to bootstrap the original cluster.
    told.server_asks_for_decision(no_server_id);
    told.save_and_send();
    told.receive(PEER_E, accepted_override);
    assert_eq!(told.decision(), "bootstrap");
    assert_eq!(told.machine.cluster().unwrap().id, original.id());
    assert_matches!(told.machine.remarks(), [Reason::TwoClusters { .. }, ..]);
}

/// Each override adds a configuration to the agent's state, which holds a limited number.
#[test]
fn overrides_beyond_limit_are_refused_until_reset() {
    const MAX_STORED_CONFIGS: usize = 16;

    let mut host = Host::new(config_expecting(1));
    let force_override = |host: &mut Host| {
        let founders = [id(LOCAL)].into();
        host.machine
            .override_founders(&founders, DataLoss::Allowed, anonymous_author(), host.now)
    };

    for number in 1..=MAX_STORED_CONFIGS {
        force_override(&mut host).unwrap();
        host.save_and_send();
        assert_eq!(host.decision(), "bootstrap", "override {number}");
    }
    assert_eq!(force_override(&mut host), Err(OverrideRefused::TooMany));

    // The reset keeps the key, so that the same override still names this host.
    let reset_record = host
        .machine
        .reset(key(LOCAL), DataLoss::Allowed, anonymous_author())
        .unwrap();
    let mut host = Host::restarted(config_expecting(1), reset_record);
    assert!(force_override(&mut host).is_ok());
}

/// The override is pending because `PEER_E` has not accepted it. `give_up` is the command that cancels it.
#[test]
fn pending_override_can_be_cancelled_by_id() {
    let mut host = Host::new(config_expecting(3));
    host.set_peer_view(view_with_peers(4));
    let pending = issue_override(&mut host, &[LOCAL, PEER_E]).unwrap();
    host.save_and_send();

    let unknown = foreign_cluster_id();
    let with_wrong_id = host.machine.give_up(unknown, anonymous_author(), host.now);
    assert_eq!(with_wrong_id, Err(ResolveRefused::Unknown(unknown)));
    assert_eq!(host.reasons(), ["override_pending"]);

    let with_right_id = host.machine.give_up(pending, anonymous_author(), host.now);
    host.save_and_send();
    assert_eq!(with_right_id, Ok(()));
    assert_eq!(host.disk.pending_override(), None);
    assert!(!host.reasons().contains(&"override_pending"));
}

/// A started server or an untrusted record prevents only an override that names the local server as a founder.
#[test]
fn override_may_be_issued_at_agent_that_is_not_its_founder() {
    let cluster = founded_by([LOCAL, PEER_B, PEER_C]);
    let mut host = Host::with_initial_config(config_expecting(3), &cluster);
    host.set_peer_view(view_with_peers(4));
    host.server_requests_start(empty_server("a"));
    host.save_and_send();

    assert_eq!(
        issue_override(&mut host, &[LOCAL, PEER_E]),
        Err(OverrideRefused::Begun(cluster.id()))
    );
    assert!(issue_override(&mut host, &[PEER_D, PEER_E]).is_ok());

    let mut copied = Host::new(config_expecting(3));
    copied.set_peer_view(view_with_peers(4));
    copied.machine.doubt(UntrustedRecord::Copied, copied.now);

    assert_eq!(
        issue_override(&mut copied, &[LOCAL, PEER_E]),
        Err(OverrideRefused::Doubted)
    );
    assert!(issue_override(&mut copied, &[PEER_D, PEER_E]).is_ok());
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
    let replaced = [earlier.id()];
    let later = override_of([PEER_E, PEER_F], Round(6), &replaced);
    let consent = |server: usize, initial_config: &InitialConfig| {
        let report = report_accepting(initial_config.id());
        (id(server), signed(server, report))
    };

    // The local node has accepted the earlier override, which still waits for `PEER_E`.
    let mut record =
        BootstrapRecord::empty(key(LOCAL)).with_cluster_name(&name(), DirectiveScope::Everywhere);
    record.replicated_state.reports = [consent(LOCAL, &earlier)].into();
    record.replicated_state.initial_configs = [&earlier, &later]
        .map(|initial_config| (initial_config.id(), certify(initial_config)))
        .into();
    assert_eq!(record.pending_override(), Some(&earlier));

    // Both founders of the later override accept it. It takes effect, and supersedes the earlier one that it names.
    record
        .replicated_state
        .reports
        .extend([consent(PEER_E, &later), consent(PEER_F, &later)]);
    assert_eq!(record.pending_override(), None);
}

/// An override always supersedes a configuration that was never established. It supersedes an established cluster only
/// by naming it.
#[test]
fn override_supersedes_named_and_unestablished_clusters() {
    const NEW_FOUNDER: usize = PEER_E;
    struct Original {
        is_established: bool,
        is_named: bool,
    }

    let original = founded_by([LOCAL, PEER_B, PEER_C]);

    let original_stays_active = |Original {
                                     is_established,
                                     is_named,
                                 }: Original| {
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
        let accepted = report_accepting(replacement.id());

        // A founder's voter list shows that the original cluster runs, which establishes it.
        let founder_report = Report {
            number: 1,
            group: is_established
                .then(|| voter_list(original.id(), Index(1), [LOCAL, PEER_B, PEER_C])),
            ..Report::default()
        };
        let state = ReplicatedState {
            initial_configs: [&original, &replacement]
                .map(|initial_config| (initial_config.id(), certify(initial_config)))
                .into(),
            reports: [
                (id(NEW_FOUNDER), signed(NEW_FOUNDER, accepted)),
                (id(PEER_B), signed(PEER_B, founder_report)),
            ]
            .into(),
            ..ReplicatedState::default()
        };

        let clusters = fixture::active_clusters_of(&state).clusters;

        let case = format!("established: {is_established}, named: {is_named}");
        assert!(clusters.contains_key(&replacement.id()), "{case}");
        clusters.contains_key(&original.id())
    };

    assert!(!original_stays_active(Original {
        is_established: false,
        is_named: false
    }));
    assert!(!original_stays_active(Original {
        is_established: false,
        is_named: true
    }));
    assert!(original_stays_active(Original {
        is_established: true,
        is_named: false
    }));
    assert!(!original_stays_active(Original {
        is_established: true,
        is_named: true
    }));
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

/// Returns an operator's unforced choice of new founders, issued at `PEER_E`.
fn override_replacing(replaced: &[ClusterId], founders: [usize; 2]) -> InitialConfig {
    override_with_data_loss(replaced, founders, DataLoss::Refused)
}

fn override_with_data_loss(
    replaced: &[ClusterId],
    founders: [usize; 2],
    data_loss: DataLoss,
) -> InitialConfig {
    let operator = Override {
        overrides: replaced.iter().copied().collect(),
        forced: matches!(data_loss, DataLoss::Allowed),
        by: anonymous_author(),
    };
    let ballot = Ballot {
        round: 5,
        node: id(PEER_E),
    };
    InitialConfig::new(
        &name(),
        ballot,
        founders.map(founder).into(),
        Some(operator),
    )
}

fn report_accepting(replacement: ClusterId) -> Report {
    Report {
        number: 1,
        consents: [(replacement, OverrideReply::Accepted)].into(),
        ..Report::default()
    }
}

/// Returns a message that announces an override, with the acceptances of these servers.
fn override_accepted_by(replacement: &InitialConfig, servers: [usize; 2]) -> Body {
    let report = report_accepting(replacement.id());
    Body::Known(Box::new(ReplicatedState {
        reports: servers
            .map(|server| (id(server), signed(server, report.clone())))
            .into(),
        initial_configs: [(replacement.id(), certify(replacement))].into(),
        ..ReplicatedState::default()
    }))
}

fn published_reply(host: &Host, replacement: &InitialConfig) -> OverrideReply {
    host.disk.own_report().unwrap().consents[&replacement.id()].clone()
}

/// Runs `bootstrap override` at the host, without consent to data loss. Returns the id of the new cluster.
fn issue_override(host: &mut Host, founders: &[usize]) -> Result<ClusterId, OverrideRefused> {
    let founders = founders.iter().copied().map(id).collect();
    host.machine
        .override_founders(&founders, DataLoss::Refused, anonymous_author(), host.now)
}

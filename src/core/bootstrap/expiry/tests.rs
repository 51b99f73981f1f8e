//! Tests what expires, what stays, and what agents make of each other's history.

use std::assert_matches;

use super::{
    commands::KEPT_COMMANDS,
    fixture::{Agent, CLUSTER, Deployment, Stage, Turnover, empty_server, server_with_data},
    *,
};
use crate::{
    bootstrap::{
        Author, Decision, Directive, DirectiveAction, EstablishedReport, LastNodeGeneration,
        NodeTombstone, Report, Retirement, VoterRef,
        fixture::{founder, id, key, name, signed},
    },
    node::Epoch,
};

const WITH_KEY: DirectiveScope = DirectiveScope::Everywhere;
const WITHOUT_KEY: DirectiveScope = DirectiveScope::Here;
/// A host that never becomes a voter.
const OUTSIDER: usize = 250;
/// A voter list index above any that the deployment has reported.
const NEWEST_INDEX: u64 = 99;
/// After this many replacements of a voter, the reports from before them have expired.
const REPLACEMENTS_UNTIL_EXPIRY: usize = 22;
/// The reports of three initial members and three voters, the history, and the checkpoint.
const REPORTS_OF_OLD_CLUSTER: usize = 3 + 3 + KEPT_REPORTS + 1;

/// Every past voter has published a report, but old reports expire. `REPORTS_OF_OLD_CLUSTER` remain, however many
/// voters were replaced.
#[test]
fn newcomer_learns_the_voters_from_a_state_of_fixed_size() {
    for scope in [WITH_KEY, WITHOUT_KEY] {
        let deployment = deployment_after_replacements(25, scope);
        let mut newcomer = Agent::new(OUTSIDER, scope);

        deployment.inform(&mut newcomer);

        let current_voters = deployment.hosts();
        assert_eq!(newcomer.voters(), current_voters, "{scope:?}");
        assert_eq!(
            newcomer.state().reports.len(),
            REPORTS_OF_OLD_CLUSTER,
            "{scope:?}"
        );

        let newcomer_digest = newcomer.machine.replicated_state();
        let voter_digest = deployment.agents[0].machine.replicated_state();
        assert_eq!(newcomer_digest, voter_digest, "{scope:?}");
    }
}

/// Nothing has expired yet, so the agent advertises the plain digest that agents without expiry compute.
#[test]
fn young_cluster_has_the_digest_of_earlier_releases() {
    let deployment = deployment_after_replacements(5, WITH_KEY);
    let voter = &deployment.agents[0];

    assert_eq!(voter.state().checkpoints().count(), 0);
    assert_eq!(
        voter.machine.replicated_state(),
        voter.state().digest(WITH_KEY)
    );
}

/// A stored record has the history of 256 successive voters. One of the last three starts with it, and a peer then
/// sends it the whole history again.
#[test]
fn full_state_shrinks_when_it_is_opened_and_stays_small_when_it_is_sent_again() {
    let [other_voter, sender, me] = [253, 254, 255];
    let full = full_state_of_earlier_release();
    assert!(full.reports.len() > REPORTS_OF_OLD_CLUSTER);
    assert!(full.directives.len() > KEPT_COMMANDS, "directives");
    assert!(full.retired.len() > KEPT_COMMANDS);
    let mut record = Agent::new(me, WITH_KEY).record().clone();
    record.replicated_state = full.clone();

    let mut upgraded = Agent::restart(me, WITH_KEY, record);
    upgraded.see(&[other_voter, sender]);
    let shrunk = upgraded.state().clone();

    assert_eq!(shrunk.reports.len(), REPORTS_OF_OLD_CLUSTER);
    assert_eq!(shrunk.directives.len(), KEPT_COMMANDS);
    assert_eq!(shrunk.retired.len(), KEPT_COMMANDS);

    let entries_verified = upgraded.pull(sender, &full);
    assert_eq!(upgraded.voters(), [other_voter, sender, me]);
    assert_eq!(entries_verified, ReplicatedState::default());
    assert_eq!(*upgraded.state(), shrunk);
}

/// Only part of each response is verified. Repeated pulls must still get through the history of 256 successive
/// voters, until nothing is left to verify.
#[test]
fn newcomer_gets_through_a_full_state_despite_the_signature_budget() {
    let last_voters = [253, 254, 255];
    let sender = last_voters[1];
    let mut full = full_state_of_earlier_release();
    // The newcomer's id is among those 256, but a new host has never reported.
    full.reports.remove(&id(OUTSIDER));
    let mut newcomer = Agent::new(OUTSIDER, WITH_KEY);
    newcomer.see(&last_voters);

    let ample_pulls = 20;
    for _ in 0..ample_pulls {
        newcomer.pull(sender, &full);
    }
    let left_to_verify = newcomer.pull(sender, &full);

    let directives = &newcomer.state().directives;
    assert_eq!(newcomer.voters(), last_voters);
    assert_eq!(directives.len(), KEPT_COMMANDS, "the older ones expire");
    assert_eq!(left_to_verify, ReplicatedState::default());
}

/// A replica gets its data in a cluster so old that reports expire, and is then away for six replacements. The kept
/// history still covers its absence, which shows that it was never a voter.
#[test]
fn non_voter_that_misses_a_few_replacements_starts_again() {
    let start_counter = Some(1);
    let mut deployment = deployment_after_replacements(REPLACEMENTS_UNTIL_EXPIRY, WITH_KEY);
    let mut replica = Agent::new(OUTSIDER, WITH_KEY);

    // Its server starts empty, learns of the cluster, and then reports data.
    replica.attest(empty_server(OUTSIDER));
    deployment.inform(&mut replica);
    replica.attest(server_with_data(OUTSIDER, start_counter));

    let missed_replacements = 6;
    assert!(missed_replacements < KEPT_REPORTS);
    deployment.replace_voters(missed_replacements);
    let mut replica = Agent::restart(OUTSIDER, WITH_KEY, replica.record().clone());
    replica.attest(server_with_data(OUTSIDER, start_counter));
    deployment.inform(&mut replica);

    // `Join` lets a non-voter start. A server that may be a removed voter would have to wait.
    assert_matches!(replica.machine.decision(), Decision::Join(_));
}

/// The history has expired, but a restarted voter's own state suffices: it hears from no peer here.
#[test]
fn voter_of_an_old_cluster_resumes_alone() {
    let no_start_counter = None;
    let deployment = deployment_after_replacements(REPLACEMENTS_UNTIL_EXPIRY, WITHOUT_KEY);
    let voter = &deployment.agents[0];

    let mut restarted = Agent::restart(voter.host, WITHOUT_KEY, voter.record().clone());
    restarted.attest(server_with_data(voter.host, no_start_counter));

    assert_matches!(restarted.machine.decision(), Decision::Resume(_));
}

/// A checkpoint stands in for expired history, and says whose voter lists to trust. An outsider lists itself as the
/// only voter, and forges a checkpoint that trusts it.
#[test]
fn voter_without_a_key_ignores_the_checkpoint_of_an_outsider_even_when_alone() {
    let mut deployment = deployment_after_replacements(0, WITHOUT_KEY);
    let real_voters = deployment.hosts();
    let mut outsider = Agent::new(OUTSIDER, WITHOUT_KEY);
    deployment.inform(&mut outsider);
    outsider.report_voters(NEWEST_INDEX, &[OUTSIDER]);
    let mut forged = outsider.state().clone();
    let checkpoint = Checkpoint {
        trusted: [id(OUTSIDER)].into(),
        ..Checkpoint::default()
    };
    checkpoint.store(&mut forged, &name(), CLUSTER.id());

    // The voter sees no host alive but the outsider, and receives the forged state from it.
    let voter = &mut deployment.agents[0];
    voter.see(&[OUTSIDER]);
    voter.pull(OUTSIDER, &forged);

    assert_eq!(voter.voters(), real_voters);
}

/// A voter returns long after it was replaced. It still trusts a fellow voter of that time, which relays the
/// current state.
#[test]
fn voter_without_a_key_learns_of_its_removal_from_a_former_voter_that_still_runs() {
    let removed = 6;
    let deployment = deployment_after_replacements(30, WITHOUT_KEY);
    let mut returning = restart_with_state_from_time_as_voter(&deployment, removed);
    let former_voter = removed + 1;
    assert!(returning.voters().contains(&former_voter));
    returning.see(&[former_voter]);

    let current_state = deployment.agents[0].state();
    returning.pull(former_voter, current_state);

    let current_voters = deployment.hosts();
    assert!(!current_voters.contains(&removed));
    assert_eq!(returning.voters(), current_voters);
}

/// Two of three former voters return long after they were replaced, and could otherwise revive their old group.
#[test]
fn former_voters_that_return_as_a_majority_learn_of_their_removal_from_a_seed() {
    let no_start_counter = None;
    let removed = 25;
    for scope in [WITH_KEY, WITHOUT_KEY] {
        let deployment = deployment_after_replacements(50, scope);
        let mut returning = restart_with_state_from_time_as_voter(&deployment, removed);
        let fellow_voter = removed + 1;
        assert!(returning.voters().contains(&fellow_voter), "{scope:?}");

        // The two are a live majority of their old voter list. The seed is a current voter.
        let seed = &deployment.agents[0];
        returning.machine.set_seed_peer(id(seed.host), true);
        returning.see(&[fellow_voter, seed.host]);
        returning.attest(server_with_data(removed, no_start_counter));

        returning.pull(seed.host, seed.state());

        let current_voters = deployment.hosts();
        assert_eq!(returning.voters(), current_voters, "{scope:?}");
        assert_eq!(
            returning.machine.decision().reasons()[0].code(),
            "removed_voter",
            "{scope:?}"
        );
    }
}

/// All voters that the absent host knew have been replaced, but the latest list, which a seed reports, includes it.
#[test]
fn voter_that_was_away_for_long_resumes_without_a_key() {
    let start_counter = Some(2);
    let absent = 6;
    let mut deployment = deployment_after_replacements(30, WITHOUT_KEY);
    let mut returning = restart_with_state_from_time_as_voter(&deployment, absent);
    let [seed, other_voter, _]: [usize; 3] = deployment.hosts().try_into().unwrap();
    assert!(!returning.voters().contains(&seed), "it joined later");

    running_voter(&mut deployment, seed).report_voters(NEWEST_INDEX, &[absent, seed, other_voter]);
    returning.machine.set_seed_peer(id(seed), true);
    returning.attest(server_with_data(absent, start_counter));

    deployment.inform(&mut returning);

    assert_matches!(returning.machine.decision(), Decision::Resume(_));
}

/// The golden file pins the stored format. It holds a voter's record in which the early voter lists have expired, so
/// only the checkpoint links the founders to the current voters.
#[test]
fn stored_checkpoint_still_leads_to_the_voters() {
    let owner = 25;
    let stored_voters = [owner, 26, 27];
    let last_expired_index = 11;
    let record = serde_json::from_str(include_str!("golden/checkpoint-1.json")).unwrap();

    let agent = Agent::restart(owner, WITHOUT_KEY, record);

    let checkpoint = Checkpoint::of(agent.state(), CLUSTER.id()).unwrap();
    assert_eq!(agent.voters(), stored_voters);
    assert_eq!(checkpoint.expired_through.index.value, last_expired_index);
}

/// A recovery makes one server the only voter. A host saw one begin but missed its cancellation, and passes on its
/// outdated state after both reports have expired.
#[test]
fn returning_host_does_not_bring_back_a_cancelled_recovery() {
    let mut deployment = deployment_after_replacements(2, WITH_KEY);
    let recovering = &mut deployment.agents[1];
    recovering
        .machine
        .recover(CLUSTER.id(), recovering.now)
        .unwrap();
    let seen_during_recovery = recovering.state().clone();
    recovering
        .machine
        .cancel_recovery("a test", recovering.now)
        .unwrap();
    deployment.replace_voters(REPLACEMENTS_UNTIL_EXPIRY);

    let current_voters = deployment.hosts();
    let returning_host = OUTSIDER;
    let voter = &mut deployment.agents[0];
    voter.pull(returning_host, &seen_during_recovery);

    assert_eq!(voter.voters(), current_voters);
}

/// Only one outdated voter list names the member with the highest number. Voters that join much later must still save
/// that number, so that it is not assigned again.
#[test]
fn highest_member_number_outlives_its_member() {
    let outdated_index = 5;
    let departed_host = 250;
    // Hosts are numbered from 0, and members from 1.
    let highest_member_number = 250 + 1;
    let mut deployment = deployment_after_replacements(3, WITH_KEY);
    let [reporter, other_voter, _]: [usize; 3] = deployment.hosts().try_into().unwrap();
    running_voter(&mut deployment, reporter)
        .report_voters(outdated_index, &[reporter, other_voter, departed_host]);
    deployment.sync();

    deployment.replace_voters(REPLACEMENTS_UNTIL_EXPIRY);

    let newest_voter = deployment.agents.last().unwrap();
    assert_eq!(
        newest_voter.machine.number_on_disk(),
        Some(highest_member_number)
    );
}

/// An operator overrules a wrong voter list by forgetting its author. Normally only the latest `KEPT_COMMANDS`
/// directives are kept, but this one must stay, or the list would apply again.
#[test]
fn forgotten_author_of_a_wrong_list_stays_forgotten() {
    let mut deployment = deployment_after_replacements(3, WITH_KEY);
    let [author, me, omitted]: [usize; 3] = deployment.hosts().try_into().unwrap();
    let index_above_all_others = 1_000;
    running_voter(&mut deployment, author).report_voters(index_above_all_others, &[author, me]);
    deployment.sync();
    let voter = running_voter(&mut deployment, me);
    assert_eq!(voter.voters(), [author, me]);

    // Only a node that is down can be forgotten.
    let live_peers = [omitted];
    voter.see(&live_peers);
    forget(voter, author);
    let last_unrelated_host = 199;
    for unrelated_host in 100..=last_unrelated_host {
        forget(voter, unrelated_host);
    }

    let directives = &voter.state().directives;
    assert_eq!(voter.voters(), [author, me, omitted], "the correct list");
    assert_eq!(directives.len(), KEPT_COMMANDS + 1);
    assert!(voter.state().is_forgotten(id(author)));
    assert!(voter.state().is_forgotten(id(last_unrelated_host)));
}

/// A server reported data and vanished. A voter listed only by that endpoint may be that server, so an empty
/// newcomer there must wait.
#[test]
fn server_that_gossip_has_dropped_holds_back_only_a_newcomer_at_its_own_endpoint() {
    let start_counter = Some(1);
    let departed = 10;
    let never_used_host = 11;
    let mut deployment = deployment_after_replacements(0, WITH_KEY);
    let mut departed_agent = Agent::new(departed, WITH_KEY);
    deployment.inform(&mut departed_agent);
    departed_agent.attest(server_with_data(departed, start_counter));
    // The leader stores the server's report, but no agent sees that host alive.
    let leader = &mut deployment.agents[0];
    leader.pull(departed, departed_agent.state());

    list_voter_by_endpoint_of(&mut deployment, never_used_host);
    let at_unused = decision_for_empty_newcomer_at(&deployment, never_used_host);
    assert_matches!(at_unused, Decision::Join(_));

    list_voter_by_endpoint_of(&mut deployment, departed);
    let at_departed = decision_for_empty_newcomer_at(&deployment, departed);
    assert_eq!(at_departed.reasons()[0].cause(), "endpoint_in_use");
}

/// The agent warns when the directives reach three quarters of their limit.
#[test]
fn limit_is_announced_before_it_is_reached() {
    let directive_limit: u64 = 1_024;
    let deployment = deployment_after_replacements(0, WITH_KEY);
    let mut record = deployment.agents[0].record().clone();
    for number in 0..directive_limit * 3 / 4 {
        let abandoned = u128::from(number).to_be_bytes().into();
        add_directive(
            &mut record.replicated_state,
            number,
            DirectiveAction::Over(abandoned),
        );
    }

    let agent = Agent::restart(0, WITH_KEY, record);

    let warning = agent.machine.remarks().last().unwrap();
    assert_eq!(warning.cause(), "state_limit");
    assert!(
        warning
            .sentence()
            .ends_with("768 of 1024 operator directives")
    );
}

fn deployment_after_replacements(replacements: usize, scope: DirectiveScope) -> Deployment {
    let mut deployment = Deployment::start(scope, Turnover::Everyone);
    deployment.replace_voters(replacements);
    deployment
}

/// Has the leader report a voter that is identified only by the endpoint of `host`.
fn list_voter_by_endpoint_of(deployment: &mut Deployment, host: usize) {
    let (name, address) = founder(host).endpoints.pop_first().unwrap();
    let voters = [VoterRef::Id(id(0)), VoterRef::Endpoint(name, address)];
    let report = EstablishedReport {
        cluster_id: CLUSTER.id(),
        config_index: Some(NEWEST_INDEX),
        voters: voters.map(Into::into).to_vec(),
        highest_number: None,
        adopt: false,
    };
    let leader = &mut deployment.agents[0];
    leader.machine.established(&report, leader.now).unwrap();
}

/// Returns the decision for an empty server with a new node id at the endpoint of `host`.
fn decision_for_empty_newcomer_at(deployment: &Deployment, host: usize) -> Decision {
    let mut newcomer = Agent::restart(host, WITH_KEY, BootstrapRecord::empty(key(OUTSIDER)));
    newcomer.attest(empty_server(OUTSIDER));
    deployment.inform(&mut newcomer);
    newcomer.machine.decision().clone()
}

fn forget(agent: &mut Agent, host: usize) {
    let last = LastNodeGeneration {
        epoch: Epoch(1),
        rejoins: 0,
        addr: founder(host).addr,
    };
    agent
        .machine
        .forget(id(host), Some(last), Author::default(), agent.now)
        .unwrap();
    agent.save();
}

/// Returns a state at the limits on reports and directives, in which each of 256 hosts has listed its two successors.
fn full_state_of_earlier_release() -> ReplicatedState {
    let deployment = deployment_after_replacements(1, WITH_KEY);
    let mut state = deployment.snapshots[&(0, Stage::Voter)]
        .replicated_state
        .clone();
    let first_list = state.group_of(id(0)).unwrap().clone();

    for host in 0..256 {
        let oldest_voter = host.min(253);
        let mut list = first_list.clone();
        list.index.value = oldest_voter as u64;
        for (offset, voter) in list.voters.iter_mut().enumerate() {
            voter.id = Some(id(oldest_voter + offset));
        }
        let report = Report {
            number: 1,
            group: Some(list),
            ..Report::default()
        };
        state.reports.insert(id(host), signed(host, report));
    }

    for host in 10..110 {
        let retirement = Retirement {
            id: id(host),
            by: Author::default(),
        };
        state.retired.insert(id(host), signed(host, retirement));
    }

    for number in 1..=1_024_u64 {
        let visitor = u128::from(number).to_be_bytes();
        let visitor = *uuid::Builder::from_custom_bytes(visitor).as_uuid();
        let tombstone = NodeTombstone {
            id: visitor.try_into().unwrap(),
            last: None,
            report: 0,
            counts: false,
        };
        add_directive(&mut state, number, DirectiveAction::Forgotten(tombstone));
    }
    state
}

fn add_directive(state: &mut ReplicatedState, number: u64, action: DirectiveAction) {
    let directive = Directive {
        said: action,
        node: id(0),
        number,
        seen: BTreeSet::new(),
        by: Author {
            by: None,
            at_ms: number,
        },
    };
    state
        .directives
        .insert(directive.id(), signed(0, directive));
}

fn running_voter(deployment: &mut Deployment, host: usize) -> &mut Agent {
    deployment
        .agents
        .iter_mut()
        .find(|agent| agent.host == host)
        .unwrap()
}

/// Restarts the agent of a replaced voter with the state that it had just before its removal.
fn restart_with_state_from_time_as_voter(deployment: &Deployment, host: usize) -> Agent {
    let record = deployment.snapshots[&(host, Stage::Voter)].clone();
    Agent::restart(host, deployment.scope, record)
}

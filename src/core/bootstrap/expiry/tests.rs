//! Tests what expires, what stays, and what agents make of each other's history.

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
/// The reports of three initial members and three voters, the history, and the checkpoint.
const REPORTS_OF_OLD_CLUSTER: usize = 3 + 3 + KEPT_REPORTS + 1;

/// Hosts 0 to 2 were the first voters, and each replacement swaps the oldest for the next host. All 28 hosts have
/// reported, but old reports expire. `REPORTS_OF_OLD_CLUSTER` remain, however many voters were replaced.
#[test]
fn newcomer_learns_the_voters_from_a_state_of_fixed_size() {
    for scope in [WITH_KEY, WITHOUT_KEY] {
        let deployment = deployment_after_replacements(25, scope);
        let mut newcomer = Agent::new(OUTSIDER, scope);

        deployment.inform(&mut newcomer);

        assert_eq!(newcomer.voters(), [25, 26, 27], "{scope:?}");
        assert_eq!(
            newcomer.state().reports.len(),
            REPORTS_OF_OLD_CLUSTER,
            "{scope:?}"
        );
        assert_eq!(
            newcomer.machine.knowledge(),
            deployment.agents[0].machine.knowledge(),
            "{scope:?}"
        );
    }
}

/// Nothing has expired yet, so the agent advertises the plain digest that agents without expiry compute.
#[test]
fn young_cluster_has_the_digest_of_earlier_releases() {
    let deployment = deployment_after_replacements(5, WITH_KEY);
    let voter = &deployment.agents[0];

    assert_eq!(voter.state().checkpoints().count(), 0);
    assert_eq!(voter.machine.knowledge(), voter.state().digest(WITH_KEY));
}

/// An earlier release kept the history of 256 successive voters. One of the last three is upgraded, and a peer then
/// sends it the whole history again.
#[test]
fn full_state_shrinks_when_it_is_opened_and_stays_small_when_it_is_sent_again() {
    let [other_voter, sender, me] = [253, 254, 255];
    let full = full_state_of_earlier_release();
    let mut record = Agent::new(me, WITH_KEY).record().clone();
    record.knowledge = full.clone();

    let mut upgraded = Agent::restart(me, WITH_KEY, record);
    upgraded.see(&[other_voter, sender]);
    let shrunk = upgraded.state().clone();
    // `pull` receives the state, and returns the entries whose signatures the agent had to verify.
    let verified = upgraded.pull(sender, &full);

    assert_eq!(upgraded.voters(), [other_voter, sender, me]);
    // Of 256 reports, 1,024 directives (`words`) and 100 retirements, only a fixed number of each is left.
    assert_eq!(shrunk.reports.len(), REPORTS_OF_OLD_CLUSTER);
    assert_eq!(shrunk.words.len(), KEPT_COMMANDS);
    assert_eq!(shrunk.retired.len(), KEPT_COMMANDS);
    // The expired entries that the peer sent were neither verified nor stored.
    assert_eq!(verified, ReplicatedState::default());
    assert_eq!(*upgraded.state(), shrunk);
}

/// Only part of each response is verified. Repeated pulls must still get through the history of 256 successive
/// voters, until nothing is left to verify.
#[test]
fn newcomer_gets_through_a_full_state_despite_the_signature_budget() {
    let voters = [253, 254, 255];
    let sender = voters[1];
    let mut full = full_state_of_earlier_release();
    // The newcomer's id is among those 256, but a new host has never reported.
    full.reports.remove(&id(OUTSIDER));
    let mut newcomer = Agent::new(OUTSIDER, WITH_KEY);
    newcomer.see(&voters);

    for _ in 0..20 {
        newcomer.pull(sender, &full);
    }
    // `pull` receives the state, and returns the entries whose signatures the agent had to verify.
    let verified = newcomer.pull(sender, &full);

    // It has reached the last voter list, and keeps only the latest of the state's 1,024 directives (`words`).
    assert_eq!(newcomer.voters(), voters);
    assert_eq!(newcomer.state().words.len(), KEPT_COMMANDS);
    assert_eq!(verified, ReplicatedState::default());
}

/// A replica gets its data in a cluster so old that reports expire, and is then away for six replacements. The kept
/// history still covers its absence, which shows that it was never a voter.
#[test]
fn non_voter_that_misses_a_few_replacements_starts_again() {
    let start_counter = Some(1);
    let mut deployment = deployment_after_replacements(22, WITH_KEY);
    let mut replica = Agent::new(OUTSIDER, WITH_KEY);
    replica.attest(empty_server(OUTSIDER));
    deployment.inform(&mut replica);
    replica.attest(server_with_data(OUTSIDER, start_counter));

    deployment.replace_voters(6);
    let mut replica = Agent::restart(OUTSIDER, WITH_KEY, replica.record().clone());
    replica.attest(server_with_data(OUTSIDER, start_counter));
    deployment.inform(&mut replica);

    // `Join` lets a non-voter start. A server that may be a removed voter would have to wait.
    assert!(matches!(replica.machine.decision(), Decision::Join(_)));
}

/// The history has expired, but a restarted voter's own state suffices: it hears from no peer here.
#[test]
fn voter_of_an_old_cluster_resumes_alone() {
    let no_start_counter = None;
    let deployment = deployment_after_replacements(22, WITHOUT_KEY);
    let voter = &deployment.agents[0];

    let mut restarted = Agent::restart(voter.host, WITHOUT_KEY, voter.record().clone());
    restarted.attest(server_with_data(voter.host, no_start_counter));

    assert!(matches!(restarted.machine.decision(), Decision::Resume(_)));
}

/// A stranger lists itself as the only voter, and forges a checkpoint that trusts it.
#[test]
fn voter_without_a_key_ignores_the_checkpoint_of_a_stranger_even_when_alone() {
    let mut deployment = deployment_after_replacements(0, WITHOUT_KEY);
    let mut stranger = Agent::new(OUTSIDER, WITHOUT_KEY);
    deployment.inform(&mut stranger);
    stranger.report_voters(NEWEST_INDEX, &[OUTSIDER]);
    let mut forged = stranger.state().clone();
    let checkpoint = Checkpoint {
        trusted: [id(OUTSIDER)].into(),
        ..Checkpoint::default()
    };
    checkpoint.store(&mut forged, &name(), CLUSTER.id());

    // The voter sees no host alive but the stranger, and receives the forged state from it.
    let voter = &mut deployment.agents[0];
    voter.see(&[OUTSIDER]);
    voter.pull(OUTSIDER, &forged);

    // The three founders are still the voters.
    assert_eq!(voter.voters(), [0, 1, 2]);
}

/// A voter returns long after it was replaced. It still trusts a fellow voter of that time, which relays the
/// current state.
#[test]
fn voter_without_a_key_learns_of_its_removal_from_a_former_voter_that_still_runs() {
    let removed = 6;
    let deployment = deployment_after_replacements(30, WITHOUT_KEY);
    let before_removal = deployment.snapshots[&(removed, Stage::Voter)].clone();
    let mut returning = Agent::restart(removed, WITHOUT_KEY, before_removal);
    let former_voter = 7;
    returning.see(&[former_voter]);

    returning.pull(former_voter, deployment.agents[0].state());

    // These are the current voters, after 30 replacements. The returning host is not among them.
    assert_eq!(returning.voters(), [30, 31, 32]);
}

/// Two of three former voters return long after they were replaced, and could otherwise revive their old group.
#[test]
fn former_voters_that_return_as_a_majority_learn_of_their_removal_from_a_seed() {
    let no_start_counter = None;
    let removed = 25;
    for scope in [WITH_KEY, WITHOUT_KEY] {
        let deployment = deployment_after_replacements(50, scope);
        let before_removal = deployment.snapshots[&(removed, Stage::Voter)].clone();
        let mut returning = Agent::restart(removed, scope, before_removal);
        // The host sees a fellow voter of its old list alive, which makes a majority. The seed is a current voter.
        let fellow_voter = 26;
        let seed = &deployment.agents[0];
        returning.machine.set_seed_peers([id(seed.host)].into());
        returning.see(&[fellow_voter, seed.host]);
        returning.attest(server_with_data(removed, no_start_counter));

        returning.pull(seed.host, seed.state());

        // These are the current voters, after 50 replacements.
        assert_eq!(returning.voters(), [50, 51, 52], "{scope:?}");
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
    let [absent, seed, other_voter] = [6, 30, 31];
    let mut deployment = deployment_after_replacements(30, WITHOUT_KEY);
    let before_absence = deployment.snapshots[&(absent, Stage::Voter)].clone();
    let mut returning = Agent::restart(absent, WITHOUT_KEY, before_absence);
    // After 30 replacements, the first of the running agents is host 30, the seed.
    deployment.agents[0].report_voters(NEWEST_INDEX, &[absent, seed, other_voter]);
    returning.machine.set_seed_peers([id(seed)].into());
    returning.attest(server_with_data(absent, start_counter));

    deployment.inform(&mut returning);

    assert!(matches!(returning.machine.decision(), Decision::Resume(_)));
}

/// The golden file pins the stored format. It holds the record of host 25, a voter after 25 replacements. The voter
/// lists up to index 11 have expired, so only the checkpoint links the founders to the current voters, hosts 25 to
/// 27.
#[test]
fn stored_checkpoint_still_leads_to_the_voters() {
    let record = serde_json::from_str(include_str!("golden/checkpoint-1.json")).unwrap();

    let agent = Agent::restart(25, WITHOUT_KEY, record);

    let checkpoint = Checkpoint::of(agent.state(), CLUSTER.id()).unwrap();
    assert_eq!(agent.voters(), [25, 26, 27]);
    assert_eq!(checkpoint.expired_through.index.value, 11);
}

/// A host saw a recovery begin but missed its cancellation. It returns after both reports have expired.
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
    deployment.replace_voters(22);

    let voter = &mut deployment.agents[0];
    voter.pull(OUTSIDER, &seen_during_recovery);

    // These are the voters after 24 replacements. A revived recovery would leave only one.
    assert_eq!(voter.voters(), [24, 25, 26]);
}

/// The highest member number ever assigned must stay on disk, so that it is not assigned again.
#[test]
fn highest_member_number_outlives_its_member() {
    let list_index = 5;
    let mut deployment = deployment_after_replacements(3, WITH_KEY);
    // Only this list names `OUTSIDER`, whose member number, 251, is the highest.
    deployment.agents[0].report_voters(list_index, &[3, 4, OUTSIDER]);
    deployment.sync();

    // After this many replacements, an ordinary list of that age has expired.
    deployment.replace_voters(22);

    // Even the newest voter, which never met that member, has saved its number.
    assert_eq!(deployment.agents[2].machine.number_on_disk(), Some(251));
}

/// A voter reports a wrong list with a very high index, and is forgotten. That directive must outlast a hundred
/// later ones, or the list would apply again.
#[test]
fn forgotten_author_of_a_wrong_list_stays_forgotten() {
    // The three voters, in the order of `deployment.agents`.
    let [author, me, omitted] = [3, 4, 5];
    let mut deployment = deployment_after_replacements(3, WITH_KEY);
    deployment.agents[0].report_voters(1_000, &[author, me]);
    deployment.sync();
    let voter = &mut deployment.agents[1];
    // The author is no longer seen alive.
    voter.see(&[omitted]);

    forget(voter, author);
    for visitor in 100..200 {
        forget(voter, visitor);
    }

    // The correct list applies again. The directive about the author is kept in addition to the latest ones.
    assert_eq!(voter.voters(), [author, me, omitted]);
    assert_eq!(voter.state().words.len(), KEPT_COMMANDS + 1);
    assert!(voter.state().is_forgotten(id(199)));
}

/// A server reported data and vanished. A voter listed only by that endpoint may be that server, so an empty
/// newcomer there must wait.
#[test]
fn server_that_gossip_has_dropped_holds_back_only_a_newcomer_at_its_own_endpoint() {
    let start_counter = Some(1);
    let departed = 10;
    let unused = 11;
    let mut deployment = deployment_after_replacements(0, WITH_KEY);
    let mut unlisted = Agent::new(departed, WITH_KEY);
    deployment.inform(&mut unlisted);
    unlisted.attest(server_with_data(departed, start_counter));
    // The leader stores the server's report, but no agent sees that host alive.
    deployment.agents[0].pull(departed, unlisted.state());

    // Each time, the leader lists a voter by that host's endpoint, and an empty server with a new id appears there.
    let at_unused = decision_for_empty_newcomer_listed_at(&mut deployment, unused);
    let at_departed = decision_for_empty_newcomer_listed_at(&mut deployment, departed);

    assert!(matches!(at_unused, Decision::Join(_)));
    assert_eq!(at_departed.reasons()[0].cause(), "endpoint_in_use");
}

/// The agent warns when the directives reach three quarters of their limit.
#[test]
fn limit_is_announced_before_it_is_reached() {
    let deployment = deployment_after_replacements(0, WITH_KEY);
    let mut record = deployment.agents[0].record().clone();
    for number in 0..768_u64 {
        let abandoned = u128::from(number).to_be_bytes().into();
        add_directive(
            &mut record.knowledge,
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

/// Lists a voter by the endpoint of `host`, and returns the decision for a new, empty server there.
fn decision_for_empty_newcomer_listed_at(deployment: &mut Deployment, host: usize) -> Decision {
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

    let mut newcomer = Agent::restart(host, WITH_KEY, BootstrapRecord::blank(key(OUTSIDER)));
    newcomer.attest(empty_server(OUTSIDER));
    deployment.inform(&mut newcomer);
    newcomer.machine.decision().clone()
}

fn forget(agent: &mut Agent, host: usize) {
    let last = LastNodeGeneration {
        epoch: Epoch(1),
        bump: 0,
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
    let mut state = deployment.snapshots[&(0, Stage::Voter)].knowledge.clone();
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
    state.words.insert(directive.id(), signed(0, directive));
}

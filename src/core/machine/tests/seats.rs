//! Compares what a few agents answer about their seats with the transcripts in `tests/golden/seats`. `UPDATE_PAGES=1`
//! rewrites those.
//!
//! A transcript has a line for each step, and below it the parts of the agents' state that the step has changed.

use super::cluster::{Agents, Data};
use crate::{
    bootstrap::{BallotTiming, DataLoss},
    seats::{Asker, Participation, PlannedStop},
};

#[test]
fn launchers_create_one_cluster() {
    let mut agents = Agents::new();

    agents.start(&[1, 2, 3]);
    agents.ask(2, Asker::Observer);
    agents.report(2, Data::Empty);
    agents.report(3, Data::Empty);
    agents.report(1, Data::Empty);
    agents.report(2, Data::Empty);
    agents.report(1, Data::Starting(1));
    agents.report(2, Data::Empty);
    agents.report(2, Data::Starting(3));
    agents.report(2, Data::Starting(2));
    agents.report(2, Data::Of(2));
    agents.report(3, Data::Of(3));
    agents.start(&[4]);
    agents.report(4, Data::Empty);

    assert_transcript(&agents, "launchers_create_one_cluster");
}

/// The settle time is the only fixed wait, and each later step announces itself by a new version of the seats.
#[test]
fn launchers_that_wait_for_changes_start_soon_after_the_settle_time() {
    let (elapsed, answers) = Agents::new().launch_together();

    let creating_seats = answers.iter().filter(|it| it.create).map(|it| it.seat);
    assert_eq!(Vec::from_iter(creating_seats), [1]);
    let settle = BallotTiming::LAN.settle;
    assert!((settle..settle * 3 / 2).contains(&elapsed), "{elapsed:?}");
}

#[test]
fn plain_requests_create_one_cluster() {
    let mut agents = Agents::new();

    agents.start(&[1]);
    agents.ask(1, Asker::Server);
    agents.start(&[2, 3]);
    agents.ask(1, Asker::Server);
    agents.ask(2, Asker::Server);
    agents.ask(3, Asker::Server);
    agents.ask(1, Asker::Server);
    agents.ask(2, Asker::Server);
    agents.report(1, Data::Of(1));
    agents.ask(3, Asker::Server);
    agents.ask(1, Asker::Server);

    assert_transcript(&agents, "plain_requests_create_one_cluster");
}

#[test]
fn reads_do_not_keep_launchers_from_creating() {
    let mut agents = Agents::new();

    agents.start(&[1, 2, 3]);
    agents.ask_for_decision(1);
    agents.ask_for_decision(2);
    agents.report(2, Data::Empty);
    agents.report(1, Data::Empty);
    agents.ask(3, Asker::Server);
    agents.report(2, Data::Empty);
    agents.report(1, Data::Empty);
    agents.report(3, Data::Empty);
    agents.report(1, Data::Empty);
    agents.ask_for_decision(1);
    agents.ask_for_decision(2);
    agents.report(1, Data::Starting(1));

    assert_transcript(&agents, "reads_do_not_keep_launchers_from_creating");
}

#[test]
fn reads_do_not_affect_servers_that_follow_the_decision() {
    let mut agents = Agents::new();

    agents.start(&[1, 2, 3]);
    for agent in [1, 2, 3] {
        agents.ask(agent, Asker::Server);
    }
    agents.report_with_id(1, Data::Empty);
    agents.report_with_id(1, Data::Unidentified);
    agents.report_with_id(2, Data::Empty);
    agents.ask_for_decision(3);

    assert_transcript(
        &agents,
        "reads_do_not_affect_servers_that_follow_the_decision",
    );
}

#[test]
fn trial_of_a_launcher_only_delays_servers_that_follow_the_decision() {
    let mut agents = Agents::new();

    agents.start(&[1, 2, 3]);
    agents.report(1, Data::Empty);
    agents.report(2, Data::Empty);
    agents.report_with_id(1, Data::Empty);
    for _ in 0..4 {
        agents.ask_for_decision(2);
    }
    agents.report_with_id(1, Data::Unidentified);

    assert_transcript(
        &agents,
        "trial_of_a_launcher_only_delays_servers_that_follow_the_decision",
    );
}

#[test]
fn decision_after_an_abandoned_launcher_counts() {
    let mut agents = Agents::new();

    agents.start(&[1, 2, 3]);
    agents.report(1, Data::Empty);
    agents.report(2, Data::Empty);
    for _ in 0..3 {
        agents.wait();
    }
    agents.ask_for_decision(1);
    agents.ask_for_decision(2);
    agents.report(3, Data::Empty);

    assert_transcript(&agents, "decision_after_an_abandoned_launcher_counts");
}

#[test]
fn restarted_server_without_a_quorum_gets_one_answer() {
    let mut agents = with_three_copies();

    agents.stop(&[1, 2, 3]);
    agents.start(&[1]);
    agents.report(1, Data::Of(1));

    assert_transcript(&agents, "restarted_server_without_a_quorum_gets_one_answer");
}

#[test]
fn creator_may_try_again_until_it_has_reported() {
    let mut agents = with_creator();

    agents.abandon_report(1, Data::Starting(1));
    agents.report(2, Data::Empty);
    agents.report(1, Data::Empty);
    agents.report(1, Data::Starting(1));
    agents.report(1, Data::Empty);
    agents.report(2, Data::Empty);

    assert_transcript(&agents, "creator_may_try_again_until_it_has_reported");
}

#[test]
fn creator_that_is_down_keeps_its_role_until_an_order() {
    let mut agents = with_creator();

    agents.order_creation(2, DataLoss::Refused);
    agents.stop(&[1]);
    agents.report(2, Data::Empty);
    agents.order_creation(2, DataLoss::Refused);
    agents.report(2, Data::Empty);
    agents.start(&[1]);
    agents.report(1, Data::Starting(1));

    assert_transcript(
        &agents,
        "creator_that_is_down_keeps_its_role_until_an_order",
    );
}

#[test]
fn founder_with_earlier_data_is_refused_unless_it_was_answered() {
    let mut agents = Agents::new();

    agents.start(&[1, 2, 3]);
    agents.report_without_asking(1, Data::Unidentified);
    agents.ask(1, Asker::Server);
    agents.ask_for_decision(2);
    agents.report_without_asking(2, Data::Unidentified);
    agents.ask(2, Asker::Server);
    agents.report(3, Data::Unidentified);

    assert_transcript(
        &agents,
        "founder_with_earlier_data_is_refused_unless_it_was_answered",
    );
}

#[test]
fn server_that_has_lost_its_data_gets_a_new_ordinal() {
    let mut agents = with_three_copies();

    agents.report(2, Data::Empty);
    agents.report(2, Data::Starting(2));
    agents.report(2, Data::Starting(4));
    agents.report(2, Data::Of(4));
    agents.report(2, Data::Of(2));

    assert_transcript(&agents, "server_that_has_lost_its_data_gets_a_new_ordinal");
}

#[test]
fn operator_names_a_creator_once_all_data_is_lost() {
    let mut agents = with_three_copies();

    agents.order_creation(1, DataLoss::Refused);
    agents.report_without_asking(1, Data::Empty);
    agents.report_without_asking(2, Data::Empty);
    agents.report_without_asking(3, Data::Empty);
    agents.report(1, Data::Empty);
    agents.order_creation(1, DataLoss::Refused);
    agents.report(1, Data::Empty);
    agents.report(2, Data::Of(2));
    agents.report(3, Data::Empty);

    assert_transcript(&agents, "operator_names_a_creator_once_all_data_is_lost");
}

#[test]
fn operator_gives_up_the_remaining_copies() {
    let mut agents = with_three_copies();

    agents.report(1, Data::Empty);
    agents.order_creation(1, DataLoss::Refused);
    agents.order_creation(1, DataLoss::Allowed);
    agents.report(1, Data::Empty);
    agents.report(2, Data::Of(2));

    assert_transcript(&agents, "operator_gives_up_the_remaining_copies");
}

#[test]
fn joining_server_may_have_the_only_copy() {
    let mut agents = with_creator();

    agents.report(1, Data::Starting(1));
    agents.report(2, Data::Empty);
    agents.report(2, Data::Starting(2));
    agents.report(1, Data::Empty);
    agents.order_creation(3, DataLoss::Refused);
    agents.report(2, Data::Of(2));
    agents.report(1, Data::Empty);

    assert_transcript(&agents, "joining_server_may_have_the_only_copy");
}

#[test]
fn moved_volume_takes_its_seat_along() {
    let mut agents = with_three_copies();

    agents.start(&[4]);
    agents.stop(&[3]);
    agents.report(4, Data::Of(3));
    agents.wait();
    agents.report(4, Data::Of(3));
    agents.start(&[3]);
    agents.report(3, Data::Of(3));

    assert_transcript(&agents, "moved_volume_takes_its_seat_along");
}

#[test]
fn copy_of_a_running_member_is_refused() {
    let mut agents = with_three_copies();

    agents.start(&[4]);
    agents.report(4, Data::Of(3));
    agents.wait();
    agents.report(4, Data::Of(3));
    agents.stop(&[3]);
    agents.report(4, Data::Of(3));
    agents.report(4, Data::OfOtherCluster);
    agents.report(4, Data::Of(9));
    agents.report(4, Data::Empty);

    assert_transcript(&agents, "copy_of_a_running_member_is_refused");
}

#[test]
fn swapped_volumes_swap_their_seats() {
    let mut agents = with_three_copies();

    agents.report(1, Data::Of(2));
    agents.report(2, Data::Of(1));
    agents.wait();
    agents.report(1, Data::Of(2));
    agents.report(2, Data::Of(1));

    assert_transcript(&agents, "swapped_volumes_swap_their_seats");
}

#[test]
fn new_agent_inherits_the_seat_of_its_data() {
    let mut agents = with_three_copies();

    agents.stop(&[3]);
    agents.start(&[13]);
    agents.ask(13, Asker::Observer);
    agents.report(13, Data::Of(3));
    agents.wait();

    assert_transcript(&agents, "new_agent_inherits_the_seat_of_its_data");
}

#[test]
fn new_agent_of_an_empty_server_is_a_new_member() {
    let mut agents = with_three_copies();

    agents.stop(&[3]);
    agents.start(&[13]);
    agents.report(13, Data::Empty);
    agents.wait();
    agents.report(13, Data::Empty);

    assert_transcript(&agents, "new_agent_of_an_empty_server_is_a_new_member");
}

#[test]
fn new_agent_inherits_on_a_plain_request() {
    let mut agents = with_three_copies();

    agents.stop(&[3]);
    agents.start(&[13]);
    agents.ask(13, Asker::Server);
    agents.wait();
    agents.wait();
    agents.ask(13, Asker::Server);
    agents.report(13, Data::Of(3));

    assert_transcript(&agents, "new_agent_inherits_on_a_plain_request");
}

#[test]
fn new_agents_beside_most_copies_start_a_list() {
    let mut agents = with_three_copies();

    agents.stop(&[2, 3]);
    agents.start(&[12, 13]);
    agents.renew(1);
    agents.report(12, Data::Of(2));
    agents.report(13, Data::Of(3));
    agents.wait();

    assert_transcript(&agents, "new_agents_beside_most_copies_start_a_list");
}

#[test]
fn new_agent_of_an_empty_server_does_not_delay_a_renewal() {
    let mut agents = with_three_copies();

    agents.stop(&[2, 3]);
    agents.start(&[13]);
    agents.renew(1);
    agents.report(13, Data::Empty);
    agents.renew(1);

    assert_transcript(
        &agents,
        "new_agent_of_an_empty_server_does_not_delay_a_renewal",
    );
}

#[test]
fn renewal_seats_only_hosts_that_may_start() {
    let mut agents = with_three_copies();

    agents.renew(1);
    agents.start(&[4, 5, 6]);
    agents.report(4, Data::OfOtherCluster);
    agents.stop(&[5]);
    agents.stop(&[2, 3]);
    agents.report(6, Data::Empty);
    agents.renew(1);
    agents.report(6, Data::Empty);
    agents.stop(&[6]);
    agents.start(&[6]);

    assert_transcript(&agents, "renewal_seats_only_hosts_that_may_start");
}

#[test]
fn renewal_waits_until_the_cloud_no_longer_lists_most_voters() {
    let mut agents = Agents::new();

    agents.is_in_cloud = true;
    agents.start(&[1, 2, 3]);
    agents.stop(&[2, 3]);
    agents.renew(1);
    agents.list_hosts(&[1, 2]);
    agents.renew(1);
    agents.list_hosts(&[1]);
    agents.renew(1);

    assert_transcript(
        &agents,
        "renewal_waits_until_the_cloud_no_longer_lists_most_voters",
    );
}

#[test]
fn agent_that_cannot_use_its_votes_changes_no_list() {
    let mut agents = Agents::new();

    agents.start(&[1, 2, 3]);
    agents.participation = Participation::Learner;
    agents.start(&[4]);
    agents.stop(&[3]);
    agents.replace(3, 4);
    agents.stop(&[2]);
    agents.renew(4);

    assert_transcript(&agents, "agent_that_cannot_use_its_votes_changes_no_list");
}

#[test]
fn data_without_a_seat_outranks_empty_holders() {
    let mut agents = Agents::new();

    agents.start(&[1, 2, 3]);
    agents.start(&[4]);
    agents.report(2, Data::Empty);

    agents.report(4, Data::Unidentified);
    agents.wait();
    agents.report(2, Data::Empty);
    agents.report(4, Data::Unidentified);

    assert_transcript(&agents, "data_without_a_seat_outranks_empty_holders");
}

#[test]
fn replaced_data_starts_only_if_it_is_the_last_copy() {
    let mut agents = with_three_copies();

    agents.start(&[4]);
    agents.stop(&[3]);
    agents.replace(3, 4);
    agents.report(4, Data::Empty);
    agents.report(4, Data::Of(4));
    agents.start(&[3]);
    agents.report(3, Data::Of(3));
    agents.report_without_asking(1, Data::Empty);
    agents.report_without_asking(2, Data::Empty);
    agents.report_without_asking(4, Data::Empty);
    agents.report(3, Data::Of(3));
    agents.wait();

    assert_transcript(&agents, "replaced_data_starts_only_if_it_is_the_last_copy");
}

#[test]
fn wrong_directory_counts_only_for_a_voter() {
    let mut agents = with_three_copies();

    agents.start(&[4]);
    agents.refuse_directory(4);
    agents.refuse_directory(2);
    agents.set_planned_stop(1, Some(PlannedStop::Temporary));
    agents.report(2, Data::Of(2));
    agents.wait();

    assert_transcript(&agents, "wrong_directory_counts_only_for_a_voter");
}

#[test]
fn hosts_take_turns() {
    let mut agents = with_three_copies();

    agents.set_planned_stop(1, Some(PlannedStop::Temporary));
    agents.set_planned_stop(2, Some(PlannedStop::Temporary));
    agents.set_planned_stop(1, None);
    agents.stop(&[2]);
    agents.start(&[2]);
    agents.set_planned_stop(3, Some(PlannedStop::Permanent));
    agents.start(&[4]);
    agents.set_planned_stop(1, Some(PlannedStop::Permanent));
    agents.stop(&[3]);
    agents.report(4, Data::Empty);
    agents.report(4, Data::Of(4));

    assert_transcript(&agents, "hosts_take_turns");
}

#[test]
fn last_copy_stays() {
    let mut agents = with_creator();

    agents.report(1, Data::Starting(1));
    agents.set_planned_stop(1, Some(PlannedStop::Temporary));
    agents.set_planned_stop(1, None);
    agents.start(&[4]);
    agents.stop(&[1]);
    agents.set_planned_stop(4, Some(PlannedStop::Permanent));
    agents.set_planned_stop(2, Some(PlannedStop::Temporary));

    assert_transcript(&agents, "last_copy_stays");
}

#[test]
fn smaller_size_removes_a_retired_voter_before_an_empty_one() {
    let mut agents = Agents::new();

    agents.expect = 4;
    agents.start(&[1, 2, 3, 4]);
    agents.report(2, Data::Empty);
    agents.report(3, Data::Empty);
    agents.report(4, Data::Empty);
    agents.report(1, Data::Empty);
    agents.report(1, Data::Starting(1));
    agents.report(2, Data::Of(2));
    agents.report(3, Data::Of(3));
    agents.report(4, Data::Of(4));
    agents.set_planned_stop(2, Some(PlannedStop::Permanent));
    agents.stop(&[2]);
    agents.report(4, Data::Empty);
    agents.expect = 3;
    agents.start(&[1]);
    agents.start(&[3]);
    agents.start(&[4]);

    assert_transcript(
        &agents,
        "smaller_size_removes_a_retired_voter_before_an_empty_one",
    );
}

#[test]
fn empty_voters_hand_over_and_are_replaced_at_once() {
    let mut agents = Agents::new();

    agents.participation = Participation::Successor;
    agents.start(&[1, 2, 3]);
    agents.hand_over(1);
    agents.start(&[4]);
    agents.stop(&[1]);
    agents.start(&[5]);
    agents.stop(&[2]);
    agents.start(&[6]);
    agents.hand_over(3);

    assert_transcript(&agents, "empty_voters_hand_over_and_are_replaced_at_once");
}

#[test]
fn full_voter_is_not_replaced_without_evidence() {
    let mut agents = Agents::new();

    agents.participation = Participation::Successor;
    agents.start(&[1, 2, 3]);
    agents.report(2, Data::Empty);
    agents.report(3, Data::Empty);
    agents.report(1, Data::Empty);
    agents.report(1, Data::Starting(1));
    agents.report(2, Data::Of(2));
    agents.start(&[4]);
    agents.hand_over(2);
    agents.stop(&[2]);
    agents.stop(&[3]);
    agents.start(&[2]);

    assert_transcript(&agents, "full_voter_is_not_replaced_without_evidence");
}

/// Returns three agents with empty servers, of which the first has been told to create the cluster.
fn with_creator() -> Agents {
    let mut agents = Agents::new();
    agents.start(&[1, 2, 3]);
    for agent in [2, 3, 1] {
        agents.report(agent, Data::Empty);
    }

    agents.transcript.clear();
    agents
}

fn with_three_copies() -> Agents {
    let mut agents = with_creator();
    agents.report(1, Data::Starting(1));
    for agent in [1, 2, 3] {
        agents.report(agent, Data::Of(agent.into()));
    }

    agents.transcript.clear();
    agents
}

#[track_caller]
fn assert_transcript(agents: &Agents, name: &str) {
    let path = format!(
        "{}/../../tests/golden/seats/{name}.txt",
        env!("CARGO_MANIFEST_DIR")
    );

    if std::env::var_os("UPDATE_PAGES").is_some() {
        std::fs::write(&path, &agents.transcript).unwrap();
    }
    assert!(
        std::fs::read_to_string(path).unwrap() == agents.transcript,
        "rerun with UPDATE_PAGES=1, and review the difference:\n{}",
        agents.transcript
    );
}

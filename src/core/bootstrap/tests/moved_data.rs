//! Tests of data that appears under a new agent. The data names no cluster, as Chronik's does not.

use super::*;

const FORMER: usize = PEER_D;
const STARTS: u64 = 5;

#[test]
fn data_resumes_as_its_member_once_its_former_host_has_stopped() {
    let mut host = new_agent_with(data("s", STARTS), &[PEER_B, PEER_C, FORMER]);
    assert_eq!(cause(&host), "data_moved");
    assert_eq!(host.disk.own_data_claim(), None);
    assert_eq!(host.machine.former_agents(), [(id(FORMER), false)]);

    let stopped = [id(FORMER)].into();
    host.machine.set_stopped_agents(stopped, host.now);
    assert_eq!(host.reasons(), ["saving"]);

    host.save_and_send();
    assert_resumes_as_third_voter(&host);
}

#[test]
fn data_resumes_on_an_operators_word() {
    let mut host = new_agent_with(data("s", STARTS), &[PEER_B, PEER_C, FORMER]);

    assert!(host.machine.declare_data_moved(host.now));
    host.save_and_send();

    assert_resumes_as_third_voter(&host);
    assert!(!host.machine.declare_data_moved(host.now));
}

#[test]
fn copy_does_not_take_over_when_the_agent_of_its_original_fails() {
    let mut host = new_agent_with(empty_server("blank"), &[PEER_B, PEER_C, FORMER]);
    host.set_peer_view(view_with_peers(3));
    host.server_reports(ServerReport {
        cluster_id: host.machine.cluster().map(|cluster| cluster.id),
        ..data("s", STARTS)
    });
    host.save_and_send();
    assert_eq!(host.reasons(), ["server_id_taken"]);
    assert!(!host.machine.declare_data_moved(host.now));

    host.set_peer_view(view_without_former());

    assert_eq!(cause(&host), "data_moved");
}

#[test]
fn outdated_copy_does_not_take_the_place() {
    let mut host = new_agent_with(data("s", STARTS - 1), &[PEER_B, PEER_C, FORMER]);
    assert!(!host.machine.declare_data_moved(host.now));

    let stopped = [id(FORMER)].into();
    host.machine.set_stopped_agents(stopped, host.now);
    host.save_and_send();

    assert_eq!(host.reasons(), ["server_state_old"]);
    assert_eq!(host.disk.own_data_claim(), None);
}

#[test]
fn only_the_data_of_a_former_voter_counts_as_removed() {
    let removed = new_agent_with(data("s", STARTS), &[PEER_B, PEER_C]);
    assert_eq!(removed.reasons(), ["removed_voter"]);

    let unknown = new_agent_with(data("other", STARTS), &[PEER_B, PEER_C, FORMER]);
    assert_eq!(unknown.reasons(), ["server_holds_data"]);
}

fn data(server_id: &str, starts: u64) -> ServerReport {
    ServerReport {
        starts: Some(starts),
        ..one_off(server_with_data(server_id))
    }
}

/// Returns an agent without state that has heard from the live voters. The dead agent `FORMER` has claimed the data
/// "s", and the leader's agent says that the local server is no member.
fn new_agent_with(server: ServerReport, voters: &[usize]) -> Host {
    let cluster = founded_by([PEER_B, PEER_C, FORMER]);
    let config = Config {
        entry: ServerJoinMethod::Admitted,
        ..config_expecting(3)
    };
    let mut host = Host::with_initial_config(config, &cluster);
    host.set_peer_view(view_without_former());

    let report = Report {
        number: 1,
        holds: Some(ServerDataClaim {
            server_id: server_with_data("s").server_id,
            cluster_id: cluster.id(),
            starts: Some(STARTS),
        }),
        ..Report::default()
    };
    host.receive(PEER_C, report_push(FORMER, report));
    let list = voter_list(cluster.id(), Index(1), voters.iter().copied());
    host.receive_voter_list(PEER_B, ReportNumber(1), list);

    host.server_reports(server);
    let status = AdmissionStatus {
        cluster_id: cluster.id(),
        is_listed: false,
        wait: Some(AdmissionDelay::Removed),
        members: Vec::new(),
    };
    host.machine.hear_admittance(id(PEER_B), status, host.now);
    host.save_and_send();
    host
}

fn view_without_former() -> PeerView {
    let mut view = view_with_peers(3);
    mark_down(&mut view, FORMER);
    view
}

fn cause(host: &Host) -> &'static str {
    host.machine.decision().reasons()[0].cause()
}

fn assert_resumes_as_third_voter(host: &Host) {
    let Decision::Resume(group) = host.machine.decision() else {
        panic!("{:?}", host.machine.decision())
    };
    assert_eq!((group.me.voter, group.me.ordinal), (true, Some(3)));
    assert_eq!(group.voters.len(), 3);
}

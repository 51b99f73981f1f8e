//! Faults of servers that poll the API: reinstalled hosts, unusable data and crashes.

use std::{fs, net::TcpListener, time::Duration};

use serde_json::{Value, json};

use crate::{
    api::bootstrap::{AgentSlot, PEEK_DECISION_PATH, agent_slots, seeds, wait_until},
    support::{
        process::{AgentProcess, run},
        wait::poll_until,
    },
};

const TIMEOUT: Duration = Duration::from_secs(60);

/// The hosts, as indexes into a cluster's agents and slots.
const NODE_1: usize = 0;
const NODE_2: usize = 1;
const NODE_3: usize = 2;
const NEWCOMER: usize = 3;

/// The index of the voter list with which a cluster is established.
const INITIAL_CONFIG_INDEX: u64 = 1;

/// How often each server has started, according to its current data.
const CURRENT_START_COUNT: u64 = 5;

/// A reinstalled host has a voter's endpoint but none of its data, so it must not start as that voter.
#[test]
fn reinstalled_host_waits_until_its_old_voter_is_removed() {
    let mut cluster = Cluster::three_voters_with_data(&[]);

    cluster.wipe_and_restart_agent(NODE_3);
    let new_server = empty_server("new");

    cluster.report_until_answer_is(NODE_3, &new_server, "endpoint_in_use");
    cluster.await_problem_on_all_agents("the server of node-3 is held back: it has no data");
    cluster.await_voters_alive(2);

    // A newer voter list that still has the endpoint changes nothing.
    let config_index = INITIAL_CONFIG_INDEX + 1;
    cluster.publish_voter_endpoints(config_index, &[NODE_1, NODE_2, NODE_3]);
    cluster.await_config_index(NODE_3, config_index);
    cluster.report_until_answer_is(NODE_3, &new_server, "endpoint_in_use");

    // Once the old voter is removed, the empty server may join.
    cluster.publish_voter_endpoints(config_index + 1, &[NODE_1, NODE_2]);
    cluster.report_until_answer_is(NODE_3, &new_server, "join");

    // The leader adds the endpoint again before the server's first start. That entry means the new server, although
    // the old agent is still listed as failed, so the answer stays `join`.
    cluster.publish_voter_endpoints(config_index + 2, &[NODE_1, NODE_2, NODE_3]);
    wait_until(&cluster.agents[NODE_3], PEEK_DECISION_PATH, |answer| {
        answer["me"]["voter"] == true
    });
    cluster.report_until_answer_is(NODE_3, &new_server, "join");
}

/// The voter list names a fourth endpoint before that host has an agent. Its server has never held data, so it may
/// join empty. After a reinstallation, it may not.
#[test]
fn voter_added_before_its_agent_exists_starts_empty_only_once() {
    let mut cluster = Cluster::three_voters_with_data(&[]);
    let config_index = INITIAL_CONFIG_INDEX + 1;
    cluster.publish_voter_endpoints(config_index, &[NODE_1, NODE_2, NODE_3, NEWCOMER]);

    cluster
        .agents
        .push(start_agent(&cluster.slots, NEWCOMER, &[]));
    cluster.await_config_index(NEWCOMER, config_index);

    let before_first_start = empty_server(&original_server_id(NEWCOMER));
    cluster.report_until_answer_is(NEWCOMER, &before_first_start, "join");

    let after_joining = server_with_data(NEWCOMER, CURRENT_START_COUNT);
    cluster.report_until_answer_is(NEWCOMER, &after_joining, "resume");
    for agent in &cluster.agents {
        wait_until(agent, "/v1/quorum", |quorum| quorum["voters_alive"] == 4);
    }

    // After the reinstallation, only the founders can know of that data.
    for founder in [NODE_1, NODE_2, NODE_3] {
        cluster.await_saved_report_of_newcomer(founder);
    }

    // The voter has held data, so it may not start empty a second time.
    cluster.wipe_and_restart_agent(NEWCOMER);
    let reason_to_wait = "endpoint_in_use";
    cluster.report_until_answer_is(NEWCOMER, &empty_server("new"), reason_to_wait);
}

/// Two of three servers that held data now report none. The result is the same with and without `--server`.
#[test]
fn every_agent_reports_servers_that_lost_their_data() {
    let unmanaged: &[&str] = &[];
    // Each agent's `DIR/hooks` holds only `/bin/false`, so it still learns of the loss only from the servers' reports.
    let managed_by_hooks: &[&str] = &["--server", "hooks=DIR/hooks"];

    for flags in [unmanaged, managed_by_hooks] {
        let cluster = Cluster::three_voters_with_data(flags);

        // Both servers keep reporting under their old ids, until every agent's status and notices show both losses.
        poll_until(TIMEOUT, || {
            for host in [NODE_2, NODE_3] {
                let same_server_without_data = empty_server(&original_server_id(host));
                cluster.report_until_answer_is(
                    host,
                    &same_server_without_data,
                    "server_state_lost",
                );
            }
            cluster
                .check_every_status_and_notices_contain("the server of node-2 has lost its data")?;
            cluster.check_every_status_and_notices_contain("the server of node-3 has lost its data")
        });

        // Two of three voters have no data, so quorum is lost.
        for agent in &cluster.agents {
            wait_until(agent, "/v1/quorum", |quorum| {
                quorum["has_quorum"] == false
                    && quorum["reasons"]
                        .to_string()
                        .contains("node-3 must be restored")
            });
        }
    }
}

/// A voter with outdated or foreign data does not count as alive. Data is outdated if its start count is below the
/// `CURRENT_START_COUNT` that each server reported when the cluster was established.
#[test]
fn held_back_voter_counts_again_with_its_current_data() {
    let cluster = Cluster::three_voters_with_data(&[]);
    let data_of_other_cluster = json!({"server_id": "x", "has_state": true, "cluster_id": "11111111-2222-3333-4444-555555555555"});
    let outdated_start_count = 1;
    assert!(outdated_start_count < CURRENT_START_COUNT);
    cluster.await_voters_alive(3);

    cluster.report_until_answer_is(
        NODE_3,
        &server_with_data(NODE_3, outdated_start_count),
        "server_state_old",
    );
    cluster.await_problem_on_all_agents("the server of node-3 is held back: it has outdated data");
    cluster.await_voters_alive(2);

    cluster.report_until_answer_is(
        NODE_3,
        &server_with_data(NODE_3, CURRENT_START_COUNT),
        "resume",
    );
    cluster.await_voters_alive(3);

    cluster.report_until_answer_is(NODE_3, &data_of_other_cluster, "server_disagrees");
    cluster.await_problem_on_all_agents(
        "the server of node-3 is held back: it has the data of another cluster",
    );
    cluster.await_voters_alive(2);
}

/// While a server sends heartbeats and listens on its port, a second server id is another server. Once the port
/// closes, the same report means that the server has crashed and returned without its data.
#[test]
fn closed_port_shows_a_crash_before_the_heartbeats_time_out() {
    const HEARTBEAT_TIMEOUT: Duration = Duration::from_secs(30);

    let cluster = Cluster::three_voters_with_data(&[]);
    let server_port = TcpListener::bind(endpoint(&cluster.slots[NODE_3])).unwrap();
    let heartbeat = json!({"server_id": original_server_id(NODE_3), "has_state": true});
    // Repeated heartbeats make this server the owner of its agent.
    for _ in 0..3 {
        cluster.report_until_answer_is(NODE_3, &heartbeat, "resume");
    }
    cluster.report_until_answer_is(NODE_3, &empty_server("wiped"), "another_server");

    drop(server_port);

    let before_timeout = HEARTBEAT_TIMEOUT - Duration::from_secs(5);
    poll_until(before_timeout, || {
        cluster.check_report_gets(NODE_3, &empty_server("wiped"), "server_state_lost")
    });
}

/// An established cluster of three, and a slot for a fourth agent.
struct Cluster {
    agents: Vec<AgentProcess>,
    slots: Vec<AgentSlot>,
}

impl Cluster {
    fn three_voters_with_data(flags: &[&str]) -> Self {
        let slots = agent_slots(4);
        let cluster = Self {
            agents: (0..3).map(|at| start_agent(&slots, at, flags)).collect(),
            slots,
        };
        for agent in &cluster.agents {
            wait_until(agent, PEEK_DECISION_PATH, |answer| {
                answer["decision"] == "bootstrap"
            });
        }
        if flags.is_empty() {
            wait_until(&cluster.agents[0], "/v1/quorum", |it| {
                it["reasons"].to_string().contains("no server reports")
            });
        }
        cluster.publish_voter_endpoints(INITIAL_CONFIG_INDEX, &[NODE_1, NODE_2, NODE_3]);
        (0..3).for_each(|at| {
            cluster.report_until_answer_is(at, &server_with_data(at, CURRENT_START_COUNT), "resume")
        });
        cluster
    }

    fn wipe_and_restart_agent(&mut self, at: usize) {
        self.agents[at].kill();
        fs::remove_dir_all(self.slots[at].dir.0.join("state")).unwrap();
        self.agents[at].restart();
    }

    /// Reports the voters by endpoint on the first host.
    fn publish_voter_endpoints(&self, index: u64, voters: &[usize]) {
        let index = format!("--config-index={index}");
        let at = self.agents[NODE_1].http_flag();
        let voters = voters
            .iter()
            .map(|at| format!("--voter=raft={}", endpoint(&self.slots[*at])));
        let ended = run(["bootstrap".to_owned(), "complete".to_owned(), at, index]
            .into_iter()
            .chain(voters));
        assert_eq!(ended.code, 0, "{ended:?}");
    }

    /// Waits until a host's state file has the newcomer's report of data, which is stored under its node id.
    fn await_saved_report_of_newcomer(&self, at: usize) {
        let newcomer_id = self.agents[NEWCOMER].get("/v1/self").json()["id"].to_string();
        let state_file = self.slots[at].dir.0.join("state/node.json");
        poll_until(TIMEOUT, || {
            let saved = fs::read_to_string(&state_file).unwrap();
            if saved.contains(&newcomer_id) {
                Ok(())
            } else {
                Err(saved)
            }
        });
    }

    fn await_config_index(&self, at: usize, index: u64) {
        wait_until(&self.agents[at], PEEK_DECISION_PATH, |answer| {
            answer["config_index"] == index
        });
    }

    /// Sends a report, and checks the decision or the reason to wait.
    fn check_report_gets(&self, at: usize, report: &Value, expected: &str) -> Result<(), String> {
        let answer = self.agents[at]
            .put("/v1/server", &report.to_string())
            .json();
        assert!(
            expected != "endpoint_in_use" || answer["decision"] == "wait",
            "{answer}"
        );
        let outcomes = [
            &answer["decision"],
            &answer["reasons"][0]["code"],
            &answer["reasons"][0]["cause"],
        ];
        if outcomes.contains(&&json!(expected)) {
            Ok(())
        } else {
            Err(format!("not {expected}: {answer}"))
        }
    }

    /// Repeats a server's report until it gets the expected decision or reason to wait.
    fn report_until_answer_is(&self, at: usize, report: &Value, expected: &str) {
        poll_until(TIMEOUT, || self.check_report_gets(at, report, expected));
    }

    /// Checks that every agent has the problem in its status and its notices.
    fn check_every_status_and_notices_contain(&self, text: &str) -> Result<(), String> {
        let mut bodies = self
            .agents
            .iter()
            .flat_map(|it| ["/v1/status", "/v1/notices"].map(|path| it.get(path).body));
        bodies.find(|body| !body.contains(text)).map_or(Ok(()), Err)
    }

    fn await_problem_on_all_agents(&self, text: &str) {
        poll_until(TIMEOUT, || {
            self.check_every_status_and_notices_contain(text)
        });
    }

    fn await_voters_alive(&self, voters_alive: usize) {
        wait_until(&self.agents[0], "/v1/quorum", |quorum| {
            quorum["voters_alive"] == voters_alive
        });
    }
}

fn start_agent(slots: &[AgentSlot], at: usize, flags: &[&str]) -> AgentProcess {
    let hooks = slots[at].dir.0.join("hooks");
    fs::create_dir(&hooks).unwrap();
    fs::copy("/bin/false", hooks.join("members")).unwrap();
    let common = [
        "--bootstrap-expect=3",
        "--endpoint=raft=:5001",
        "--join",
        &seeds(&slots[..3]),
    ];
    slots[at].start(&[&common, flags].concat())
}

fn endpoint(slot: &AgentSlot) -> String {
    slot.gossip.replace(":7946", ":5001")
}

/// Returns the id under which a host's server first reports its data.
fn original_server_id(at: usize) -> String {
    format!("s{at}")
}

fn empty_server(server_id: &str) -> Value {
    json!({"server_id": server_id, "has_state": false})
}

/// Returns a report that is not a heartbeat, so that it does not expire during a test.
fn server_with_data(at: usize, starts: u64) -> Value {
    json!({"server_id": original_server_id(at), "has_state": true, "starts": starts, "once": true})
}

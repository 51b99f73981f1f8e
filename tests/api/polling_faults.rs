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

#[test]
fn reinstalled_host_waits_until_its_old_voter_is_removed() {
    let mut cluster = Cluster::start(&[]);
    cluster.reinstall(2);
    cluster.poll(2, &empty("new"), "endpoint_in_use");
    cluster.await_problem("the server of node-3 is held back: it has no data", 2);

    cluster.report(2, &[0, 1, 2]);
    cluster.await_list(2, 2);
    cluster.poll(2, &empty("new"), "endpoint_in_use");

    cluster.report(3, &[0, 1]);
    cluster.poll(2, &empty("new"), "join");
    // The leader adds the server before its first start, while the old agent is still a failed member.
    cluster.report(4, &[0, 1, 2]);
    wait_until(&cluster.agents[2], PEEK_DECISION_PATH, |answer| {
        answer["me"]["voter"] == true
    });
    cluster.poll(2, &empty("new"), "join");
}

#[test]
fn voter_added_before_its_agent_exists_starts_empty_only_once() {
    let mut cluster = Cluster::start(&[]);
    cluster.report(2, &[0, 1, 2, 3]);
    cluster.agents.push(start_agent(&cluster.slots, 3, &[]));
    cluster.await_list(3, 2);
    cluster.poll(3, &empty("s3"), "join");
    cluster.poll(3, &running(3, 5), "resume");
    for agent in &cluster.agents {
        wait_until(agent, "/v1/quorum", |quorum| quorum["voters_alive"] == 4);
    }
    // The agent's report of the data, which is stored under its id, must have reached the voters that
    // the next agent asks.
    let id = cluster.agents[3].get("/v1/self").json()["id"].to_string();
    for slot in &cluster.slots[..3] {
        let state = slot.dir.0.join("state/node.json");
        poll_until(TIMEOUT, || {
            fs::read_to_string(&state)
                .unwrap()
                .contains(&id)
                .then_some(())
                .ok_or_else(String::new)
        });
    }
    cluster.reinstall(3);
    cluster.poll(3, &empty("new"), "endpoint_in_use");
}

#[test]
fn every_agent_reports_servers_that_lost_their_data() {
    // No server answers this driver.
    for flags in [&[][..], &["--server", "hooks=DIR/hooks"]] {
        let cluster = Cluster::start(flags);
        poll_until(TIMEOUT, || {
            for at in [1, 2] {
                cluster.poll(at, &empty(&format!("s{at}")), "server_state_lost");
            }
            cluster.check_problem("the server of node-2 has lost its data")?;
            cluster.check_problem("the server of node-3 has lost its data")
        });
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

#[test]
fn held_back_voter_counts_again_with_its_current_data() {
    let cluster = Cluster::start(&[]);
    let foreign = json!({"server_id": "x", "has_state": true, "cluster_id": "11111111-2222-3333-4444-555555555555"});
    cluster.poll(2, &running(2, 1), "server_state_old");
    cluster.await_problem("the server of node-3 is held back: it has outdated data", 2);
    cluster.poll(2, &running(2, 5), "resume");
    wait_until(&cluster.agents[0], "/v1/quorum", |quorum| {
        quorum["voters_alive"] == 3
    });
    cluster.poll(2, &foreign, "server_disagrees");
    cluster.await_problem(
        "the server of node-3 is held back: it has the data of another cluster",
        2,
    );
}

#[test]
fn closed_port_shows_a_crash_before_the_heartbeats_time_out() {
    let cluster = Cluster::start(&[]);
    let port = TcpListener::bind(endpoint(&cluster.slots[2])).unwrap();
    let heartbeat = json!({"server_id": "s2", "has_state": true});
    (0..3).for_each(|_| cluster.poll(2, &heartbeat, "resume"));
    cluster.poll(2, &empty("wiped"), "another_server");
    drop(port);
    // The heartbeats alone would take 30 s.
    poll_until(Duration::from_secs(25), || {
        cluster.send(2, &empty("wiped"), "server_state_lost")
    });
}

/// An established cluster of three, and a slot for a fourth agent.
struct Cluster {
    agents: Vec<AgentProcess>,
    slots: Vec<AgentSlot>,
}

impl Cluster {
    fn start(flags: &[&str]) -> Self {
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
        cluster.report(1, &[0, 1, 2]);
        (0..3).for_each(|at| cluster.poll(at, &running(at, 5), "resume"));
        cluster
    }

    fn reinstall(&mut self, at: usize) {
        self.agents[at].kill();
        fs::remove_dir_all(self.slots[at].dir.0.join("state")).unwrap();
        self.agents[at].restart();
    }

    /// Reports the voters by endpoint on the first host.
    fn report(&self, index: u64, voters: &[usize]) {
        let (index, at) = (
            format!("--config-index={index}"),
            self.agents[0].http_flag(),
        );
        let voters = voters
            .iter()
            .map(|at| format!("--voter=raft={}", endpoint(&self.slots[*at])));
        let ended = run(["bootstrap".to_owned(), "complete".to_owned(), at, index]
            .into_iter()
            .chain(voters));
        assert_eq!(ended.code, 0, "{ended:?}");
    }

    fn await_list(&self, at: usize, index: u64) {
        wait_until(&self.agents[at], PEEK_DECISION_PATH, |answer| {
            answer["config_index"] == index
        });
    }

    /// Sends a report, and checks the decision or the reason to wait.
    fn send(&self, at: usize, report: &Value, expected: &str) -> Result<(), String> {
        let answer = self.agents[at]
            .put("/v1/server", &report.to_string())
            .json();
        assert!(
            expected != "endpoint_in_use" || answer["decision"] == "wait",
            "{answer}"
        );
        let words = [
            &answer["decision"],
            &answer["reasons"][0]["code"],
            &answer["reasons"][0]["cause"],
        ];
        if words.contains(&&json!(expected)) {
            Ok(())
        } else {
            Err(format!("not {expected}: {answer}"))
        }
    }

    fn poll(&self, at: usize, report: &Value, expected: &str) {
        poll_until(TIMEOUT, || self.send(at, report, expected));
    }

    /// Checks that every agent has the problem in its status and its notices.
    fn check_problem(&self, text: &str) -> Result<(), String> {
        let mut bodies = self
            .agents
            .iter()
            .flat_map(|it| ["/v1/status", "/v1/notices"].map(|path| it.get(path).body));
        bodies.find(|body| !body.contains(text)).map_or(Ok(()), Err)
    }

    fn await_problem(&self, text: &str, voters_alive: usize) {
        poll_until(TIMEOUT, || self.check_problem(text));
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

fn empty(server_id: &str) -> Value {
    json!({"server_id": server_id, "has_state": false})
}

/// Returns a report that is not a heartbeat, so that it does not expire during a test.
fn running(at: usize, starts: u64) -> Value {
    json!({"server_id": format!("s{at}"), "has_state": true, "starts": starts, "once": true})
}

//! Repeatedly kills agents with SIGKILL at random times. No vote, decision or acknowledged report may be lost, no agent
//! may change its id, and only one cluster may be bootstrapped.
//!
//! `KILLING_SECONDS=600 cargo test --no-default-features --test all -- faults::sigkill::` takes ten minutes.

use std::{fs, time::Duration};

use rand::{RngExt as _, SeedableRng as _, rngs::StdRng};
use serde_json::Value;

use crate::support::{
    cluster::addrs,
    environment,
    process::{AgentProcess, TestDir},
    wait::{now, poll_until},
};

/// Seconds of killing in an ordinary test run.
const SECONDS: u64 = 16;
/// Duration of one round, which bootstraps a new cluster while agents are being killed.
const ROUND_DURATION: Duration = Duration::from_secs(4);
/// Time to recover after the last kill.
const RECOVERY_TIMEOUT: Duration = Duration::from_secs(30);

/// An agent, and the state that it must retain across kills.
struct KillTarget {
    agent: AgentProcess,
    id: String,
    cluster: Option<String>,
    /// Highest configuration index that the agent has acknowledged.
    acknowledged: u64,
    /// Highest ballot that the agent has promised: the round and the proposer's node id.
    promised: (u64, String),
}

impl KillTarget {
    fn start(name: &str, bind: &str, seeds: &str) -> Self {
        let flags = [
            "--node-name",
            name,
            "--bind",
            bind,
            "--join",
            seeds,
            "--bootstrap-expect",
            "3",
        ];
        let agent = AgentProcess::launch(TestDir::new(), &flags);
        let id = own_id(&agent);
        Self {
            agent,
            id,
            cluster: None,
            acknowledged: 0,
            promised: (0, String::new()),
        }
    }

    /// Checks that the agent has lost no state, and returns its cluster id.
    fn assert_keeps_cluster_and_reports(&mut self) -> Option<String> {
        let response = self.agent.get("/v1/bootstrap").json();
        let cluster = response["cluster_id"].as_str().map(str::to_owned);
        if let Some(known) = &self.cluster {
            assert_eq!(
                cluster.as_ref(),
                Some(known),
                "the cluster id was lost or changed: {response}"
            );
            assert!(
                response["config_index"].as_u64() >= Some(self.acknowledged),
                "a report is lost: {response}"
            );
            let is_founder =
                response["decision"] == "bootstrap" || response["decision"] == "resume";
            assert!(is_founder, "no longer a founder: {response}");
        }
        self.cluster = cluster;
        self.cluster.clone()
    }

    /// Reports new voters, as the server would; remembers the index that is acknowledged.
    fn report_voters(&mut self, index: u64) {
        let Some(cluster) = &self.cluster else { return };
        let body = format!(
            r#"{{"cluster_id":"{cluster}","config_index":{index},"voters":[{{"ordinal":1}},{{"ordinal":2}},{{"ordinal":3}}]}}"#
        );
        let response = self.agent.put("/v1/bootstrap/established", &body);
        assert_eq!(response.status(), 200, "{}", response.body);
        let voted = response.json()["config_index"].as_u64().unwrap();
        self.acknowledged = self.acknowledged.max(voted);
    }

    fn kill_restart_and_assert_state_kept(&mut self) {
        self.agent.kill();
        let record = record(&self.agent);
        let promised = &record["founding"]["promised"];
        if !promised.is_null() {
            let promised = (
                promised["round"].as_u64().unwrap(),
                promised["node"].as_str().unwrap().to_owned(),
            );
            assert!(
                promised >= self.promised,
                "the promised ballot decreased: {record}"
            );
            self.promised = promised;
        } else {
            assert_eq!(self.promised.0, 0, "a promise is lost: {record}");
        }
        self.agent.restart();
        assert_eq!(own_id(&self.agent), self.id, "the node id changed");
        self.assert_keeps_cluster_and_reports();
    }
}

fn own_id(agent: &AgentProcess) -> String {
    agent.get("/v1/self").json()["id"]
        .as_str()
        .unwrap()
        .to_owned()
}

/// Reads the agent's state file, which is a checksum line followed by JSON.
fn record(agent: &AgentProcess) -> Value {
    let text = fs::read_to_string(agent.dir.0.join("state/node.json")).unwrap();
    serde_json::from_str(text.split_once('\n').unwrap().1).unwrap()
}

fn await_one_common_cluster(victims: &mut [KillTarget]) {
    poll_until(RECOVERY_TIMEOUT, || {
        let clusters: Vec<_> = victims
            .iter_mut()
            .map(KillTarget::assert_keeps_cluster_and_reports)
            .collect();
        match &clusters[..] {
            [Some(one), Some(two), Some(three)] => {
                assert_eq!(one, two, "split brain: {clusters:?}");
                assert_eq!(two, three, "split brain: {clusters:?}");
                Ok(())
            }
            _ => Err(format!("not bootstrapped: {clusters:?}")),
        }
    });
}

fn await_latest_acknowledged_report_everywhere(victims: &[KillTarget]) {
    let max = victims
        .iter()
        .map(|victim| victim.acknowledged)
        .max()
        .unwrap();
    poll_until(RECOVERY_TIMEOUT, || {
        victims.iter().try_for_each(|victim| {
            let response = victim.agent.get("/v1/bootstrap").json();
            if response["config_index"].as_u64().unwrap() >= max {
                Ok(())
            } else {
                Err(response.to_string())
            }
        })
    });
}

/// In each round, three new agents bootstrap while they are killed and restarted at random. After each restart, an
/// agent must still have its id, its Paxos promise and every voter report that it has acknowledged.
#[test]
fn random_sigkill_loses_no_state() {
    let seconds = environment::number("KILLING_SECONDS", SECONDS);
    let seed = 20_261_125;
    println!("seed {seed}");
    let mut rng = StdRng::seed_from_u64(seed);
    let (addrs, seeds) = addrs(3);

    let begin = now();
    let mut kills = 0;
    let mut rounds = 0;
    while begin.elapsed() < Duration::from_secs(seconds) {
        let mut victims: Vec<KillTarget> = Vec::new();
        for (name, addr) in ["a", "b", "c"].into_iter().zip(&addrs) {
            victims.push(KillTarget::start(name, addr, &seeds));
        }

        let round_start = now();
        let mut config_index = 0;
        while round_start.elapsed() < ROUND_DURATION {
            // Between kills, reports with a rising index keep the agents writing to disk.
            let last_kill = now();
            let time_to_next_kill = Duration::from_millis(rng.random_range(0..400));
            while last_kill.elapsed() < time_to_next_kill {
                for victim in &mut victims {
                    victim.assert_keeps_cluster_and_reports();
                }
                config_index += 1;
                let reporter: usize = rng.random_range(0..3);
                victims[reporter].report_voters(config_index);
            }

            let killed: usize = rng.random_range(0..3);
            victims[killed].kill_restart_and_assert_state_kept();
            kills += 1;
        }
        rounds += 1;

        await_one_common_cluster(&mut victims);
        await_latest_acknowledged_report_everywhere(&victims);
        for victim in &victims {
            let log = victim.agent.log();
            for symptom in ["panicked", "bug in the agent", "report this bug"] {
                assert!(!log.contains(symptom), "{symptom:?} is in {log}");
            }
        }
    }

    eprintln!(
        "{kills} kills, as many restarts, {rounds} clusters in {:.0?}",
        begin.elapsed()
    );
    assert!(kills > rounds, "too few kills to prove anything");
}

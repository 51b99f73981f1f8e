//! Tests a malicious agent in a cluster without a gossip key: an ordinary agent whose state file holds false statements
//! signed with its own key. The core's tests cover how each statement is handled; these cover their delivery over the
//! network.

use std::collections::BTreeMap;

use chronik_core::{
    bootstrap::{
        Acceptance, Author, Ballot, BootstrapRecord, Certificate, ClusterId, Founder,
        FounderExpectation, GroupReport, InitialConfig, ListIndex, NodeRecord, Override,
        OverrideReply, ReplicatedState, Report, ServerDataClaim,
    },
    node::{ClusterName, Epoch, NodeId},
    signing::{KEY_LEN, NodeKey},
};
use chronik_node::storage::state_dir::StateDir;
use data_encoding::BASE64;
use ed25519_dalek::SigningKey;
use serde::de::DeserializeOwned;
use serde_json::{Value, json};
use zeroize::Zeroizing;

use crate::{
    api::bootstrap::{
        AgentSlot, PEEK_DECISION_PATH, agent_slots, establish_cluster, seeds, wait_until,
    },
    faults::dos::frames,
    support::process::{AgentProcess, run},
};

const SECRET: [u8; KEY_LEN] = [9; KEY_LEN];

fn name() -> ClusterName {
    frames::CLUSTER.parse().unwrap()
}

fn attacker_id() -> NodeId {
    NodeKey::new(&Zeroizing::new(SECRET)).id()
}

/// Returns a statement signed by the malicious agent.
fn signed<T: DeserializeOwned>(kind: &str, content: &impl minicbor::Encode<()>) -> T {
    let content = minicbor::to_vec(content).unwrap();
    let sealed = frames::statement(&SigningKey::from_bytes(&SECRET), kind, &content);
    serde_json::from_value(json!(BASE64.encode(&sealed))).unwrap()
}

/// Returns a bootstrap certificate for the given founders, optionally with an operator override, that only the
/// malicious agent has accepted.
fn forge_certificate(
    founders: Vec<Founder>,
    operator: Option<Override>,
) -> (ClusterId, Certificate) {
    let ballot = Ballot {
        round: 0,
        node: attacker_id(),
    };
    let expectation = match &operator {
        Some(_) => FounderExpectation::Named(
            founders
                .iter()
                .map(|founder| founder.id)
                .collect::<std::collections::BTreeSet<_>>()
                .try_into()
                .unwrap(),
        ),
        None => {
            FounderExpectation::Count(u16::try_from(founders.len()).unwrap().try_into().unwrap())
        }
    };
    let initial_config = InitialConfig::new(&name(), ballot, founders, operator);
    let acceptance = Acceptance {
        ballot,
        terms: expectation,
        digest: initial_config.digest(&name()),
    };
    let acceptance: Value = signed("chronik-agent acceptance 1", &acceptance);
    let proof = json!({"founding": initial_config, "acceptances": [acceptance]});
    (initial_config.id(), serde_json::from_value(proof).unwrap())
}

/// Starts an agent whose state file holds the given false statements.
fn start_attacker(
    slot: &AgentSlot,
    seeds: &str,
    certificates: BTreeMap<ClusterId, Certificate>,
    report: &Report,
) -> AgentProcess {
    let reports = [(attacker_id(), signed("chronik-agent report 1", report))].into();
    let empty = BootstrapRecord::empty(NodeKey::new(&Zeroizing::new(SECRET)));
    let state = ReplicatedState {
        initial_configs: certificates,
        reports,
        ..ReplicatedState::default()
    };
    let record = BootstrapRecord {
        cluster_name: Some(name()),
        replicated_state: state,
        ..empty
    };
    let dir = StateDir::open(&slot.dir.0.join("state")).unwrap();
    dir.keep_node(&NodeRecord {
        epoch: Epoch(1),
        bootstrap: record,
    })
    .unwrap();
    drop(dir);
    slot.start(&["--join-only", "--join", seeds])
}

fn founder_entry(agent: &AgentProcess) -> Founder {
    let me = agent.get("/v1/self").json();
    serde_json::from_value(json!({
        "id": me["id"], "name": me["name"], "addr": me["addr"], "endpoints": {}
    }))
    .unwrap()
}

/// Three servers wait for a fourth. An attacker forges a bootstrap certificate for each, which names it as the only
/// founder. Believing those would create three clusters.
#[test]
fn malicious_agent_cannot_make_waiting_servers_bootstrap() {
    let slots = agent_slots(4);
    let seed_list = seeds(&slots);
    let start = |slot: &AgentSlot| slot.start(&["--bootstrap-expect", "4", "--join", &seed_list]);
    let agents: Vec<AgentProcess> = slots[..3].iter().map(start).collect();

    let no_override: Option<Override> = None;
    let forged: BTreeMap<_, _> = agents
        .iter()
        .map(|agent| forge_certificate(vec![founder_entry(agent)], no_override.clone()))
        .collect();
    let forged_ids: Vec<String> = forged.keys().map(ToString::to_string).collect();
    let empty_report = Report {
        number: 1,
        ..Report::default()
    };
    let mut attacker = start_attacker(&slots[3], &seed_list, forged, &empty_report);

    // Each server sees several rival clusters, so it reports a conflict instead of bootstrapping its own.
    for agent in &agents {
        let answer = wait_until(agent, PEEK_DECISION_PATH, |answer| {
            answer["decision"] == "conflict"
        });
        assert_eq!(
            answer["reasons"][0]["code"], "two_clusters",
            "on {}",
            agent.http
        );
    }

    // Once the operator has discarded the forged clusters, the servers wait again.
    attacker.kill();
    for agent in &agents {
        for id in &forged_ids {
            let ended = run([
                "bootstrap",
                "reset",
                "--cluster",
                id,
                "--yes",
                &agent.http_flag(),
            ]);
            assert_eq!(ended.code, 0, "cluster {id}: {ended:?}");
        }
        wait_until(agent, PEEK_DECISION_PATH, |answer| {
            answer["decision"] == "wait"
        });
    }
}

/// A running cluster receives a forged override that replaces it, a voter list without its voters (supposedly from one
/// voter's server), and a claim that this server's data is stale.
#[test]
fn malicious_agent_cannot_block_server_restart() {
    let slots = agent_slots(4);
    let (mut agents, answer) = establish_cluster(&slots[..3]);
    let real_cluster: ClusterId = serde_json::from_value(answer["cluster_id"].clone()).unwrap();
    // Reports a server with intact data and three starts, and returns the agent's decision. `resume` lets it restart.
    let report_intact_server = |agent: &AgentProcess, host: usize| {
        let server = json!({"server_id": format!("s{host}"), "has_state": true, "cluster_id": real_cluster, "starts": 3});
        agent.put("/v1/server", &server.to_string()).json()
    };
    for (host, agent) in agents.iter().enumerate() {
        assert_eq!(
            report_intact_server(agent, host)["decision"],
            "resume",
            "server {host}"
        );
    }

    // One forged override per voter makes that voter the only founder.
    let entries: Vec<Founder> = agents.iter().map(founder_entry).collect();
    let forced_override = || Override {
        overrides: [real_cluster].into(),
        forced: true,
        by: Author::default(),
    };
    let mut forged: BTreeMap<_, _> = entries
        .iter()
        .map(|founder| forge_certificate(vec![founder.clone()], Some(forced_override())))
        .collect();
    let attacker_accepts_all = forged
        .keys()
        .map(|id| (*id, OverrideReply::Accepted))
        .collect();

    // An agent that does not know the real cluster would be refused before it could present anything.
    let certificate = serde_json::from_value(answer["certificate"].clone()).unwrap();
    forged.insert(real_cluster, certificate);

    // A far higher start count would make the data of server `s1` look rolled back.
    let stale_data_claim = ServerDataClaim {
        server_id: "s1".to_owned().try_into().unwrap(),
        cluster_id: real_cluster,
        starts: Some(1 << 40),
    };

    // The newest possible voter list names only the attacker.
    let forged_voter_list = GroupReport {
        cluster_id: real_cluster,
        index: ListIndex {
            is_given: true,
            value: u64::MAX,
        },
        voters: serde_json::from_value(json!([
            {"id": attacker_id(), "ordinal": null, "name": null, "endpoints": {}}
        ]))
        .unwrap(),
        heard: None,
        generation: chronik_core::bootstrap::VoterListGeneration::default(),
        highest_number: Some(u16::MAX),
    };

    let report = Report {
        number: 1,
        holds: Some(stale_data_claim),
        group: Some(forged_voter_list),
        consents: attacker_accepts_all,
    };
    let _attacker = start_attacker(&slots[3], &seeds(&slots[..3]), forged, &report);
    for agent in &agents {
        wait_until(agent, PEEK_DECISION_PATH, |answer| {
            answer["overrides"]
                .as_array()
                .is_some_and(|all| all.len() == entries.len())
        });
    }

    // The forgeries have arrived, but every server may still resume with all three voters.
    for (host, agent) in agents.iter().enumerate() {
        let answer = report_intact_server(agent, host);
        assert_eq!(answer["decision"], "resume", "server {host}: {answer}");
        let voters = answer["voters"].as_array().unwrap();
        assert_eq!(voters.len(), 3, "server {host}: {answer}");
    }

    // The same holds after all agents have restarted.
    agents.iter_mut().for_each(AgentProcess::kill);
    agents.iter_mut().for_each(AgentProcess::restart);

    for (host, agent) in agents.iter().enumerate() {
        report_intact_server(agent, host);
        // A restarted agent waits until the other voters confirm that its server's data is not from a backup.
        let answer = wait_until(agent, PEEK_DECISION_PATH, |answer| {
            answer["decision"] != "wait"
        });
        assert_eq!(answer["decision"], "resume", "server {host}: {answer}");
        let voters = answer["voters"].as_array().unwrap();
        assert_eq!(voters.len(), 3, "server {host}: {answer}");
    }
}

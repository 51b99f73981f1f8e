//! Tests a malicious agent in a cluster without a gossip key: an ordinary agent whose state file holds false statements
//! signed with its own key. The core's tests cover how each statement is handled; these cover their delivery over the
//! network.

use std::collections::BTreeMap;

use chronik_agent::{
    bootstrap::{
        Acceptance, Ballot, Certificate, ClusterId, Consent, Founder, Founding, FoundingRecord, GroupReport,
        Holding, Knowledge, ListIndex, NodeRecord, Override, Report, Speaker, Terms,
    },
    node::{ClusterName, Epoch, NodeId},
    signing::{KEY_LEN, NodeKey},
    state_dir::StateDir,
};
use data_encoding::BASE64;
use ed25519_dalek::SigningKey;
use serde::de::DeserializeOwned;
use serde_json::{Value, json};
use zeroize::Zeroizing;

use crate::{
    founding_api::{LOOK, Place, established, places, seeds, wait_until},
    running::{Agent, run},
    siege::frames,
};

const SECRET: [u8; KEY_LEN] = [9; KEY_LEN];

fn name() -> ClusterName {
    frames::CLUSTER.parse().unwrap()
}

fn stranger() -> NodeId {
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
fn certificate(founders: Vec<Founder>, operator: Option<Override>) -> (ClusterId, Certificate) {
    let ballot = Ballot { round: 0, node: stranger() };
    let terms = match &operator {
        Some(_) => Terms::Named(
            founders
                .iter()
                .map(|founder| founder.id)
                .collect::<std::collections::BTreeSet<_>>()
                .try_into()
                .unwrap(),
        ),
        None => Terms::Count(u16::try_from(founders.len()).unwrap().try_into().unwrap()),
    };
    let founding = Founding::new(&name(), ballot, founders, operator);
    let acceptance = Acceptance { ballot, terms, digest: founding.digest(&name()) };
    let acceptance: Value = signed("chronik-agent acceptance 1", &acceptance);
    let proof = json!({"founding": founding, "acceptances": [acceptance]});
    (founding.id(), serde_json::from_value(proof).unwrap())
}

/// Starts an agent whose state file holds the given false statements.
fn start_stranger(
    place: &Place,
    seeds: &str,
    foundings: BTreeMap<ClusterId, Certificate>,
    report: &Report,
) -> Agent {
    let reports = [(stranger(), signed("chronik-agent report 1", report))].into();
    let blank = FoundingRecord::blank(NodeKey::new(&Zeroizing::new(SECRET)));
    let knowledge = Knowledge { foundings, reports, ..Knowledge::default() };
    let founding = FoundingRecord { cluster_name: Some(name()), knowledge, ..blank };
    let dir = StateDir::open(&place.dir.0.join("state")).unwrap();
    dir.keep_node(&NodeRecord { epoch: Epoch(1), founding }).unwrap();
    drop(dir);
    place.start(&["--join-only", "--join", seeds])
}

fn entry(agent: &Agent) -> Founder {
    let me = agent.get("/v1/self").json();
    serde_json::from_value(json!({
        "id": me["id"], "name": me["name"], "addr": me["addr"], "endpoints": {}
    }))
    .unwrap()
}

/// Three servers wait for a fourth, and each is told that it has bootstrapped a cluster alone. Believing that would
/// create three clusters.
#[test]
fn no_stranger_lets_servers_that_wait_create_clusters() {
    let places = places(4);
    let all = seeds(&places);
    let start = |place: &Place| place.start(&["--bootstrap-expect", "4", "--join", &all]);
    let agents: Vec<Agent> = places[..3].iter().map(start).collect();
    let forged: BTreeMap<_, _> = agents.iter().map(|agent| certificate(vec![entry(agent)], None)).collect();
    let ids: Vec<String> = forged.keys().map(ToString::to_string).collect();
    let mut stranger = start_stranger(&places[3], &all, forged, &Report { number: 1, ..Report::default() });
    for agent in &agents {
        let answer = wait_until(agent, LOOK, |answer| answer["decision"] == "conflict");
        assert_eq!(answer["reasons"][0]["code"], "two_clusters");
    }
    stranger.kill();
    for agent in &agents {
        for id in &ids {
            let ended = run(["bootstrap", "reset", "--cluster", id, "--yes", &agent.at()]);
            assert_eq!(ended.code, 0, "{ended:?}");
        }
        wait_until(agent, LOOK, |answer| answer["decision"] == "wait");
    }
}

/// A running cluster receives a forged override that replaces it, a voter list without its voters (supposedly from one
/// voter's server), and a claim that this server's data is stale.
#[test]
fn no_stranger_keeps_a_server_of_a_running_cluster_from_its_restart() {
    let places = places(4);
    let (mut agents, answer) = established(&places[..3]);
    let known: ClusterId = serde_json::from_value(answer["cluster_id"].clone()).unwrap();
    let attest = |agent: &Agent, at: usize| {
        let server =
            json!({"server_id": format!("s{at}"), "has_state": true, "cluster_id": known, "starts": 3});
        agent.put("/v1/server", &server.to_string()).json()
    };
    agents.iter().enumerate().for_each(|(at, agent)| assert_eq!(attest(agent, at)["decision"], "resume"));
    let entries: Vec<Founder> = agents.iter().map(entry).collect();
    let operator = || Override { overrides: [known].into(), forced: true, by: Speaker::default() };
    let forged: BTreeMap<_, _> =
        entries.iter().map(|founder| certificate(vec![founder.clone()], Some(operator()))).collect();
    let consents = forged.keys().map(|id| (*id, Consent::Accepted)).collect();
    let holds =
        Holding { server_id: "s1".to_owned().try_into().unwrap(), cluster_id: known, starts: Some(1 << 40) };
    let group = GroupReport {
        cluster_id: known,
        index: ListIndex { is_given: true, value: u64::MAX },
        voters: serde_json::from_value(json!([
            {"id": stranger(), "ordinal": null, "name": null, "endpoints": {}}
        ]))
        .unwrap(),
        heard: None,
        generation: chronik_agent::bootstrap::Generation::default(),
        highest_number: Some(u16::MAX),
    };
    let report = Report { number: 1, holds: Some(holds), group: Some(group), consents };
    let _stranger = start_stranger(&places[3], &seeds(&places[..3]), forged, &report);
    for agent in &agents {
        wait_until(agent, LOOK, |answer| answer["overrides"].as_array().is_some_and(|all| all.len() == 3));
    }
    for restarted in [false, true] {
        if restarted {
            agents.iter_mut().for_each(Agent::kill);
            agents.iter_mut().for_each(Agent::restart);
        }
        for (at, agent) in agents.iter().enumerate() {
            let mut answer = attest(agent, at);
            if restarted {
                // The rollback guard first needs answers from the other voters' agents.
                answer = wait_until(agent, LOOK, |answer| answer["decision"] != "wait");
            }
            assert_eq!(
                (&answer["decision"], answer["voters"].as_array().unwrap().len()),
                (&json!("resume"), 3),
                "{answer}"
            );
        }
    }
}

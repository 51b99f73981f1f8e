//! Agents with a seed that speaks a later protocol version.

use std::{
    io::{Read as _, Write as _},
    net::TcpListener,
    thread,
};

use chronik_core::wire::{self, Kind};

use crate::{
    api::bootstrap::{PEEK_DECISION_PATH, agent_slots, seeds, wait_until},
    faults::dos::envelope::framed,
    support::process::run,
};

/// Answers every request as an agent that speaks only protocol 3.
fn answer_with_newer_protocol(listener: &TcpListener) {
    let reply = framed(&wire::seal(
        &"chronik".parse().unwrap(),
        Kind::Reply,
        b"\x82\x08\x82\x03\x03",
    ));
    for mut stream in listener.incoming().flatten() {
        let mut length = [0; 4];
        if stream.read_exact(&mut length).is_ok()
            && stream
                .read_exact(&mut vec![0; u32::from_be_bytes(length) as usize])
                .is_ok()
        {
            stream.write_all(&reply).ok();
        }
    }
}

/// Three servers are enough to bootstrap, but the fourth seed cannot be asked whether it already has a cluster.
#[test]
fn seed_with_newer_protocol_blocks_bootstrap_until_declared_gone() {
    let places = agent_slots(4);
    let newer_addr = &places[3].gossip;
    let listener = TcpListener::bind(newer_addr).unwrap();
    thread::spawn(move || answer_with_newer_protocol(&listener));
    let agents: Vec<_> = places[..3]
        .iter()
        .map(|place| place.start_server(&seeds(&places)))
        .collect();

    let expected = format!("incompatible agent at {newer_addr} (newer protocol version)");
    for agent in &agents {
        let answer = wait_until(agent, PEEK_DECISION_PATH, |answer| {
            answer["reasons"][0]["code"] == "not_admitted"
                && answer["reasons"][0]["cause"] == "incompatible_peer"
        });

        let reason = answer["reasons"][0].to_string();
        assert!(reason.contains(&expected), "{reason}");
        assert!(reason.contains("upgrade this agent"), "{reason}");
    }

    // The operator vouches that the incompatible seed is gone.
    for agent in &agents {
        let ended = run([
            "bootstrap",
            "vouch",
            "--gone",
            newer_addr,
            "--yes",
            &agent.http_flag(),
        ]);
        assert_eq!(ended.code, 0, "{ended:?}");
    }

    // The three bootstrap without it, and each has warned only once.
    for agent in &agents {
        wait_until(agent, PEEK_DECISION_PATH, |answer| {
            answer["cluster_id"].is_string()
        });
        assert_eq!(
            agent
                .log()
                .matches("cannot gossip with an incompatible agent")
                .count(),
            1,
            "{}",
            agent.log()
        );

        let members = agent.get("/v1/members").json();
        let versions: Vec<_> = members["members"]
            .as_array()
            .unwrap()
            .iter()
            .map(|member| &member["version"])
            .collect();
        assert_eq!(
            versions,
            [env!("CARGO_PKG_VERSION"); 3],
            "on {}",
            agent.http
        );
    }
}

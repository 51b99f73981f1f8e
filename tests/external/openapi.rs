//! Runs schemathesis against a live agent, sending valid and invalid requests to the operations in `/openapi.json`.

use std::{collections::BTreeSet, path::Path, process::Command};

use crate::support::process::{AgentProcess, TestDir};

/// Excluded routes, which stop the agent, reset it or stream indefinitely.
const EXCLUDED_ROUTES: [&str; 3] = ["/v1/leave", "/v1/bootstrap/reset", "/v1/events"];

#[test]
#[ignore = "needs Python packages: tests/run --all"]
fn responses_match_openapi_and_no_request_causes_server_error() {
    let tool = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/.venv/bin/schemathesis");
    assert!(
        tool.exists(),
        "tests/.venv is old or missing: run tests/scripts/venv once, which creates it with python3"
    );
    let agent = AgentProcess::start(&["--bootstrap-expect", "3"]);
    let dir = TestDir::new();

    // schemathesis generates valid and invalid requests from the schema, and checks each response against it.
    let output = Command::new(tool)
        .current_dir(&dir.0)
        .env(
            "SCHEMATHESIS_HOOKS",
            concat!(env!("CARGO_MANIFEST_DIR"), "/tests/external/short_polls.py"),
        )
        .args([
            "--config-file",
            concat!(
                env!("CARGO_MANIFEST_DIR"),
                "/tests/external/schemathesis.toml"
            ),
        ])
        .args([
            "run",
            &format!("http://{}/openapi.json", agent.http),
            "--no-color",
            "--seed",
            "1",
        ])
        .args(["--max-examples", "20", "--request-timeout", "20"])
        // A schema cannot express that a name must be known or an id valid; the agent rejects those with an error
        // message.
        .args(["--exclude-checks", "positive_data_acceptance"])
        .args(
            EXCLUDED_ROUTES
                .iter()
                .flat_map(|path| ["--exclude-path", path]),
        )
        .output()
        .unwrap();

    assert!(
        output.status.success(),
        "{}",
        String::from_utf8_lossy(&output.stdout)
    );
}

/// Responses may have fields that the schema lacks, so schemathesis does not notice a missing one.
#[test]
#[ignore = "needs Python packages: tests/run --all"]
fn schema_lists_every_setting_of_the_info_route() {
    let agent = AgentProcess::start(&[]);
    let keys = |object: &serde_json::Value| {
        object
            .as_object()
            .unwrap()
            .keys()
            .cloned()
            .collect::<BTreeSet<_>>()
    };

    let schema = &agent.get("/openapi.json").json()["components"]["schemas"]["Settings"];
    let settings = &agent.get("/v1/info").json()["config"];

    assert_eq!(keys(&schema["properties"]), keys(settings));
}

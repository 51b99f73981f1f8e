//! Tests what ends a `wait`, and which errors it outlasts.

use super::EXIT_TIMED_OUT;
use crate::{
    api::token::start_with_token,
    support::process::{AgentProcess, TestDir, run},
};

/// One condition that is polled through the API's index, and one that is a health check.
const CONDITIONS: [&str; 2] = ["quorum", "replicated"];

#[test]
fn absent_agent_is_awaited_until_the_timeout() {
    let dir = TestDir::new();
    let http = format!("--http=unix:{}/absent", dir.0.display());

    for condition in CONDITIONS {
        let waited = run(["wait", &http, "--for", condition, "--timeout=300ms"]);

        assert_eq!(waited.code, EXIT_TIMED_OUT, "{waited:?}");
        let expected = "timed out after 300ms: cannot reach the agent at ";
        assert!(waited.stderr.contains(expected), "{waited:?}");
    }
}

#[test]
fn refusal_ends_the_wait_with_its_reason() {
    let (_agent, port) = start_with_token(&[]);
    let http = format!("--http=127.0.0.1:{port}");

    for condition in CONDITIONS {
        let waited = run(["wait", &http, "--for", condition, "--timeout=30s"]);

        assert_eq!(waited.code, 1, "{waited:?}");
        assert!(waited.stderr.contains("refused /v1/"), "{waited:?}");
    }
}

#[test]
fn quorum_is_awaited_until_most_voters_are_alive() {
    for (expect, timeout, code) in [
        ("1", "--timeout=30s", 0),
        ("3", "--timeout=1s", EXIT_TIMED_OUT),
    ] {
        let agent = AgentProcess::start(&["--bootstrap-expect", expect]);

        let waited = run(["wait", &agent.http_flag(), "--for", "quorum", timeout]);

        assert_eq!(waited.code, code, "{waited:?}");
    }
}

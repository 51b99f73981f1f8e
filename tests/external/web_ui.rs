//! Tests the web UI in a real browser, driven by `tests/external/page.py`.

use std::{path::Path, process::Command};

use serde_json::{Value, json};

use super::require_commands;
use crate::support::cluster::start_trio;

#[test]
#[ignore = "needs Chromium: tests/run --all"]
fn web_ui_shows_failure_and_is_accessible() {
    require_commands(&[("chromium", "chromium")]);
    let tests = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests");
    let python = tests.join(".venv/bin/python");
    assert!(
        python.exists(),
        "tests/.venv is missing: run tests/scripts/venv once, which creates it with python3"
    );

    let agents = start_trio(&["--profile", "local"]);
    let page = format!("http://{}/ui", agents[0].http);

    // The script opens the first agent's page at phone and desktop widths, and kills the third agent.
    let mut browser = Command::new(python);
    let output = browser
        .arg(tests.join("external/page.py"))
        .args([page, agents[2].pid().to_string()])
        .output()
        .unwrap();
    assert!(
        output.status.success(),
        "{}",
        String::from_utf8_lossy(&output.stderr)
    );

    // It finds no accessibility violation, no error, and no width at which the page scrolls sideways.
    let mut found: Value = serde_json::from_slice(&output.stdout).unwrap();
    let seen_ms = found
        .as_object_mut()
        .unwrap()
        .remove("seen_ms")
        .unwrap()
        .as_u64()
        .unwrap();
    assert_eq!(
        found,
        json!({"violations": [], "errors": [], "scrolled": []})
    );
    // This takes a second on an idle machine, but other tests run concurrently.
    assert!(
        seen_ms < 5000,
        "the page showed the failure after {seen_ms} ms"
    );
}

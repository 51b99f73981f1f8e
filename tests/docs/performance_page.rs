//! Checks the performance page against the raw results that it is generated from.

#[path = "../../benches/report/page.rs"]
mod page;

use std::{fs, path::Path};

use serde_json::json;

use super::generated_pages::assert_page_is_current;
use crate::support::process::TestDir;

/// The committed performance page must equal the one rendered from the benchmark results in `docs/performance`.
#[test]
fn page_matches_raw_results() {
    let root = Path::new(env!("CARGO_MANIFEST_DIR"));

    let rendered = page::render(root).unwrap();

    assert_page_is_current(page::PATH, &rendered);
}

#[test]
fn invalid_raw_result_is_reported_with_file_and_line() {
    let dir = TestDir::new();
    let raw = dir.0.join("docs/performance");
    fs::create_dir_all(&raw).unwrap();
    fs::write(raw.join("provenance.txt"), "a 0bfa19ba 2027-01-02 dist\n").unwrap();
    let valid = r#"{"suite":"founding","scenario":"founding","n":3,"seconds":1.25}"#;
    let render = |lines: &str| {
        fs::write(raw.join("a.jsonl"), lines).unwrap();
        page::render(&dir.0)
    };

    assert!(render(valid).unwrap().contains("a bootstrap 1.25 s after"));

    let invalid = [
        ("{", "line 2: invalid JSON `{`"),
        (
            r#"{"suite":"sim","n":3}"#,
            "line 2: missing `scenario`; correct or remove the line",
        ),
        (
            r#"{"suite":"sim","scenario":"join"}"#,
            "line 2: missing member count `n`",
        ),
    ];
    for (line, expected) in invalid {
        let error = render(&format!("{valid}\n{line}\n")).unwrap_err();

        assert!(error.contains("a.jsonl, "), "{line}: {error}");
        assert!(error.contains(expected), "{line}: {error}");
    }
}

#[test]
fn results_need_their_commit_and_profile() {
    let dir = TestDir::new();
    let raw = dir.0.join("docs/performance");
    fs::create_dir_all(&raw).unwrap();
    let result = r#"{"suite":"founding","scenario":"founding","n":3}"#;
    fs::write(raw.join("founding.jsonl"), result).unwrap();
    let parts = |provenance: &str| {
        fs::write(raw.join("provenance.txt"), provenance).unwrap();
        page::fill(&dir.0, "{parts}")
    };

    let table = parts("founding 0bfa19ba 2027-01-02 release").unwrap();
    let without_profile = parts("founding 0bfa19ba 2027-01-02").unwrap_err();
    let without_part = parts("").unwrap_err();

    assert!(table.ends_with("| `founding` | `0bfa19ba` | 2027-01-02 | `release` | - |"));
    assert!(without_profile.ends_with("line 1: write `PART COMMIT DATE PROFILE`"));
    assert!(without_part.ends_with("has no line for `founding`"));
}

#[test]
fn interfaces_are_listed_with_the_worst_gap_first() {
    let dir = TestDir::new();
    let raw = dir.0.join("docs/performance");
    fs::create_dir_all(&raw).unwrap();
    let run = |members: u32, slow: u32| {
        let cases = json!([
            {"case": "Alone", "unit": "bytes", "value": members},
            {"case": "Fast", "unit": "ms", "value": 1, "reference": "Serf", "reference_value": 4},
            {"case": "Slow", "unit": "ms", "value": slow, "reference": "Consul", "reference_value": 10},
        ]);
        json!({"suite": "peers", "scenario": "interfaces", "n": members, "cases": cases})
    };
    let results = format!("{}\n{}\n", run(100, 30), run(10, 1));
    fs::write(raw.join("interfaces.jsonl"), results).unwrap();
    fs::write(
        raw.join("provenance.txt"),
        "interfaces 0bfa19ba 2027-01-02 release",
    )
    .unwrap();

    let table = page::fill(&dir.0, "{interfaces}").unwrap();

    assert_eq!(
        Vec::from_iter(table.lines()),
        [
            "| Case | 10 members | 100 members | Gap | Growth |",
            "|---|---|---|---|---|",
            "| Slow | 1 (Consul 10) | 30 (Consul 10) | 3 | 30 |",
            "| Fast | 1 (Serf 4) | 1 (Serf 4) | 0.250 | 1 |",
            "| Alone (bytes) | 10 | 100 | - | 10 |",
        ]
    );
}

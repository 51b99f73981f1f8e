//! Checks the performance page against the raw results that it is generated from.

#[path = "../../benches/report/page.rs"]
mod page;

use std::{fs, path::Path};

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

//! Checks the boundary between the sidecar and the operator, and the order of the operator's features.

use super::{code, imports, layers, without_tests};

/// The only files of the sidecar that may name the operator.
pub(super) const ENTRY_FILES: [&str; 5] = [
    "src/node/agent/event_loop.rs",
    "src/node/agent/instance.rs",
    "src/node/agent/publishing/publish_snapshots.rs",
    "src/node/handle.rs",
    "src/node/http/routes.rs",
];

/// Returns the sidecar's files that import the operator, or reach it through a field.
pub(super) fn find_entry_files(files: &[(String, String)]) -> Vec<&str> {
    let uses_field = |text| {
        let is_other_item = |rest: &str| {
            rest.starts_with(|next: char| next.is_alphanumeric() || "_(".contains(next))
        };
        code(without_tests(text))
            .split(".operator")
            .skip(1)
            .any(|rest| !is_other_item(rest))
    };
    files
        .iter()
        .filter(|(path, _)| path.starts_with("src/node/") && !path.starts_with("src/node/operator"))
        .filter(|(_, text)| layers::imported(text).contains("operator") || uses_field(text))
        .map(|(path, _)| path.as_str())
        .collect()
}

/// Finds imports from a feature that is not lower in `order`. Any feature may import another's `state`.
pub(super) fn find_order_violations(
    order: &[Vec<&str>],
    files: &[(String, String)],
) -> Vec<String> {
    let rank = |feature| order.iter().position(|line| line.contains(&feature));
    let mut found = Vec::new();
    for (path, imported) in imports::graph("src/node", files) {
        let Some(here) = feature(path) else { continue };
        if rank(here).is_none() {
            found.push(format!("{path}: {here} is not listed"));
        }
        for file in imported
            .into_iter()
            .filter(|file| !file.ends_with("/state.rs"))
        {
            if feature(file).is_some_and(|there| there != here && rank(there) <= rank(here)) {
                found.push(format!("{path} imports {file}"));
            }
        }
    }
    found
}

fn feature(path: &str) -> Option<&str> {
    Some(path.strip_prefix("src/node/operator/")?.split_once('/')?.0)
}

#[test]
fn detects_entry_files_and_upward_imports() {
    let files = [
        ("src/node/x.rs", "use crate::{api, operator::a};"),
        ("src/node/y.rs", "fn f() { handle.operator.get() }"),
        (
            "src/node/z.rs",
            "fn f() { it.operator().operator_name } // crate::operator",
        ),
        ("src/node/operator.rs", ""),
        ("src/node/operator/a.rs", ""),
        ("src/node/operator/a/state.rs", ""),
        (
            "src/node/operator/a/task.rs",
            "use crate::operator::b::task::f;",
        ),
        ("src/node/operator/b.rs", ""),
        (
            "src/node/operator/b/task.rs",
            "use crate::operator::a::{state::A, task::g};",
        ),
        ("src/node/operator/c/task.rs", ""),
    ]
    .map(|(path, text)| (path.to_owned(), text.to_owned()));
    assert_eq!(find_entry_files(&files), ["src/node/x.rs", "src/node/y.rs"]);
    assert_eq!(
        find_order_violations(&[vec!["a"], vec!["b"]], &files),
        [
            "src/node/operator/b/task.rs imports src/node/operator/a/task.rs",
            "src/node/operator/c/task.rs: c is not listed"
        ]
    );
}

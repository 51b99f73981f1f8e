//! Checks imports against the layers listed in `src/ARCHITECTURE.md`.

use std::collections::BTreeSet;

use super::{code, operator::ENTRY_FILES, without_tests};

/// The compiler keeps the order between crates. These have an order of modules too.
const LAYERED_CRATES: [&str; 4] = ["src/program/", "src/node/", "src/rules/", "src/core/"];

/// The modules of each layer in the first code block after `heading`, from the top.
pub(super) fn parse<'a>(page: &'a str, heading: &str) -> Vec<Vec<&'a str>> {
    let block = page
        .split(heading)
        .nth(1)
        .and_then(|rest| rest.split("```").nth(1))
        .unwrap_or("");
    let lines = block.lines().skip(1).filter(|line| !line.starts_with('-'));
    lines
        .map(|line| line.split_whitespace().collect())
        .collect()
}

/// Finds imports from the same layer, a higher layer, or a module in no layer. A file belongs to the module of its
/// folder.
pub(super) fn find_layer_violations(
    layers: &[Vec<&str>],
    files: &[(String, String)],
) -> Vec<String> {
    let layer = |module: &str| layers.iter().position(|layer| layer.contains(&module));
    let mut found = Vec::new();
    for (path, text) in files {
        let Some(module) = module(path) else { continue };
        let Some(here) = layer(module) else {
            found.push(format!("{path}: {module} is in no layer"));
            continue;
        };
        for imported in imported(text)
            .into_iter()
            .filter(|imported| *imported != module)
        {
            let is_entry = is_entry(path, &imported);
            if !is_entry && layer(&imported).is_none_or(|there| there <= here) {
                found.push(format!(
                    "{path} imports {imported}, which is not below {module}"
                ));
            }
        }
    }
    found
}

/// Returns true for the few imports that may point upwards.
fn is_entry(path: &str, imported: &str) -> bool {
    match imported {
        "operator" => ENTRY_FILES.contains(&path),
        "exec" | "setup" => path.starts_with("src/program/cli/commands"),
        _ => false,
    }
}

/// The module to which a file belongs; none for the roots of crates, and in crates without layers.
fn module(path: &str) -> Option<&str> {
    let below = LAYERED_CRATES
        .iter()
        .find_map(|folder| path.strip_prefix(folder))?;
    let module = below.trim_end_matches(".rs").split('/').next()?;
    (!["lib", "fuzzing", "state_search"].contains(&module)).then_some(module)
}

/// The modules of the crate that a file imports.
pub(super) fn imported(text: &str) -> BTreeSet<String> {
    let code = code(without_tests(text));
    let mut found = BTreeSet::new();
    for rest in code.split("crate::").skip(1) {
        let mut depth = 0_i32;
        let mut name = String::new();
        let mut is_start = true;
        for letter in rest.chars() {
            match letter {
                '{' => depth += 1,
                '}' => depth -= 1,
                _ if is_start && (letter.is_alphanumeric() || letter == '_') => name.push(letter),
                _ => {}
            }
            let ends_name = !(letter.is_alphanumeric()
                || letter == '_'
                || letter.is_whitespace()
                || letter == '{');
            if ends_name && is_start && !name.is_empty() {
                found.insert(std::mem::take(&mut name));
                is_start = false;
            }
            if letter == ',' && depth == 1 {
                is_start = true;
            }
            if depth <= 0 && (letter == ';' || letter == '}' || !is_start) {
                break;
            }
        }
    }
    found
}

#[test]
fn detects_upward_and_same_layer_imports() {
    let page = "## Layers\nx\n```text\na b\n-- core --\nc\n```\n";
    let layers = parse(page, "## Layers");
    assert_eq!(layers, [vec!["a", "b"], vec!["c"]]);
    let file = |path: &str, text: &str| (path.to_owned(), text.to_owned());
    let files = [
        file("src/node/a.rs", "use crate::{c::{X, Y}, a::Z};"),
        file("src/node/b/x.rs", "fn f() { crate::a::f() }"),
        file("src/core/c.rs", "use crate::b::B; // crate::a"),
        file("src/node/d.rs", ""),
    ];
    assert_eq!(
        find_layer_violations(&layers, &files),
        [
            "src/node/b/x.rs imports a, which is not below b",
            "src/core/c.rs imports b, which is not below c",
            "src/node/d.rs: d is in no layer"
        ]
    );
}

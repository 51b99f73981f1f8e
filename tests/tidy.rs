//! Checks the project's conventions that lints do not cover. Each rule is also tested with a snippet that breaks it.

mod compressed_code;
mod imports;
mod layers;
mod operator;

use std::{
    fs,
    path::{Path, PathBuf},
};

/// Directories of the core and the rules, which receive time and randomness as inputs. Their manifests exclude runtimes
/// and serialisation formats.
const SANS_IO_CRATES: &[&str] = &["src/core/", "src/rules/"];
/// Names forbidden in those crates: sockets, files and the environment.
const FORBIDDEN_IN_CORE: &[&str] = &[
    "tokio",
    "UdpSocket",
    "TcpStream",
    "TcpListener",
    "UnixStream",
    "UnixListener",
    "fs",
    "env",
];
/// Functions that read a clock.
const CLOCKS: &[&str] = &[
    "Instant::now",
    "SystemTime::now",
    "Utc::now",
    "Timestamp::now",
    "Zoned::now",
];
/// Names forbidden in the HTTP layer, which only reads snapshots and sends commands.
const FORBIDDEN_IN_HTTP: &[&str] = &["gossip", "foca", "transport"];
/// The only module whose code may name foca, including its submodules.
const SWIM: &str = "src/core/gossip/swim";
/// Forbidden module names, which say nothing about their contents.
const GENERIC_MODULE_NAMES: &[&str] = &[
    "utils", "util", "helpers", "common", "types", "handlers", "misc", "mod",
];
/// Limit on the lines of a file, without its tests. Split a file by responsibility, not to fit this limit.
const MAX_LINES: usize = 1500;
/// Test files that may sleep, each with the reason.
const MAY_SLEEP: &[(&str, &str)] = &[(
    "tests/support/wait.rs",
    "pauses between polls, with a timeout",
)];

/// Attributes that mark code built only for tests and fuzzers.
const TEST_ATTRIBUTES: [&str; 2] = ["#[cfg(test)]", "#[cfg(any(test, fuzzing))]"];
/// Crates that must have no import cycles between files, by the directory of their `lib.rs`.
const ACYCLIC_CRATES: &[&str] = &[
    "providers/src",
    "src/backup",
    "src/core",
    "src/node",
    "src/os",
    "src/program",
    "src/rules",
    "src/servers",
];

fn root() -> &'static Path {
    Path::new(env!("CARGO_MANIFEST_DIR"))
}

/// Returns the path, relative to the root, and the text of every project file with the given suffix.
fn files(ending: &str) -> Vec<(String, String)> {
    let mut found = Vec::new();
    let mut folders: Vec<PathBuf> = ["src", "tests", "providers", "benches", "examples"]
        .iter()
        .map(|folder| root().join(folder))
        .collect();
    while let Some(folder) = folders.pop() {
        for entry in fs::read_dir(&folder).into_iter().flatten() {
            let path = entry.unwrap().path();
            let hidden = path.file_name().unwrap().to_string_lossy().starts_with('.');
            if path.is_dir() && !hidden {
                folders.push(path);
            } else if path.to_string_lossy().ends_with(ending) {
                let name = path.strip_prefix(root()).unwrap().display().to_string();
                found.push((name, fs::read_to_string(&path).unwrap()));
            }
        }
    }
    found.sort();
    found
}

/// Removes the files of modules declared as `#[cfg(test)] mod NAME;`, and of their submodules.
fn without_test_modules(mut files: Vec<(String, String)>) -> Vec<(String, String)> {
    let tests: Vec<String> = files
        .iter()
        .flat_map(|(path, text)| test_modules(path, text))
        .collect();
    let below = |path: &str, test: &str| {
        path.strip_prefix(test)
            .is_some_and(|rest| [".rs", "/"].iter().any(|next| rest.starts_with(next)))
    };
    files.retain(|(path, _)| !tests.iter().any(|test| below(path, test)));
    files
}

/// Returns the paths, without `.rs`, of the test-only modules that `text` declares.
fn test_modules(path: &str, text: &str) -> Vec<String> {
    let folder = path.trim_end_matches(".rs").trim_end_matches("/lib");
    let mut lines = text.lines();
    let mut found = Vec::new();
    while let Some(line) = lines.next() {
        if TEST_ATTRIBUTES.contains(&line) {
            let declaration = lines.find(|line| !line.starts_with("#["));
            let name = declaration.and_then(|line| line.split_once("mod ")?.1.strip_suffix(';'));
            found.extend(name.map(|name| format!("{folder}/{name}")));
        }
    }
    found
}

/// Returns the text without comments and literals, preserving line numbers.
fn code(text: &str) -> String {
    let mut out = String::new();
    let mut rest = text;
    while let Some(next) = rest.chars().next() {
        let skipped = if rest.starts_with("//") {
            rest.find('\n').unwrap_or(rest.len())
        } else if rest.starts_with("/*") {
            rest.find("*/").map_or(rest.len(), |end| end + 2)
        } else if next == '"' {
            quoted_literal_len(rest)
        } else if rest.starts_with("r\"") || rest.starts_with("r#") {
            raw_literal_len(rest)
        } else if rest.starts_with("'\"'") {
            3
        } else if rest.starts_with("'\\") {
            rest[3..].find('\'').map_or(1, |end| end + 4)
        } else {
            0
        };
        if skipped == 0 {
            out.push(next);
            rest = &rest[next.len_utf8()..];
        } else {
            out.extend(rest[..skipped].chars().filter(|skipped| *skipped == '\n'));
            rest = &rest[skipped..];
        }
    }
    out
}

/// Returns the length of the quoted literal at the start of `text`.
fn quoted_literal_len(text: &str) -> usize {
    let mut escaped = false;
    for (at, character) in text.char_indices().skip(1) {
        match character {
            _ if escaped => escaped = false,
            '\\' => escaped = true,
            '"' => return at + 1,
            _ => {}
        }
    }
    text.len()
}

/// Returns the length of the raw string or raw identifier at the start of `text`.
fn raw_literal_len(text: &str) -> usize {
    let hashes = text[1..].bytes().take_while(|byte| *byte == b'#').count();
    if !text[1 + hashes..].starts_with('"') {
        return 1 + hashes;
    }
    let end = format!("\"{}", "#".repeat(hashes));
    text[2 + hashes..]
        .find(&end)
        .map_or(text.len(), |at| 2 + hashes + at + end.len())
}

/// Returns the part of a file before its trailing tests.
fn without_tests(text: &str) -> &str {
    let tests = text.match_indices("\n#[cfg(test)]\nmod ").find(|(at, _)| {
        text[at + 1..]
            .lines()
            .nth(1)
            .is_some_and(|declared| declared.contains('{'))
    });
    tests.map_or(text, |(at, _)| &text[..at])
}

/// Returns the entries of `forbidden` that occur in the code as whole words. `env!` does not match `env`.
fn find_words<'a>(text: &str, forbidden: &[&'a str]) -> Vec<&'a str> {
    let code = code(text);
    let stands = |word: &&&str| {
        code.match_indices(**word).any(|(at, _)| {
            let part = |character: char| character.is_alphanumeric() || character == '_';
            let before = code[..at].chars().next_back();
            let after = code[at + word.len()..].chars().next();
            !before.is_some_and(part) && !after.is_some_and(|after| part(after) || after == '!')
        })
    };
    forbidden.iter().filter(stands).copied().collect()
}

fn impure(text: &str) -> Vec<&str> {
    let text = without_tests(text);
    let code = code(text);
    find_words(text, FORBIDDEN_IN_CORE)
        .into_iter()
        .chain(CLOCKS.iter().copied().filter(|clock| code.contains(clock)))
        .collect()
}

/// Returns true if a file outside the SWIM module names foca in its code or its tests.
fn leaks_foca(path: &str, text: &str) -> bool {
    let is_swim = path
        .strip_prefix(SWIM)
        .is_some_and(|rest| rest == ".rs" || rest.starts_with('/'));
    !is_swim && !find_words(text, &["foca"]).is_empty()
}

fn sleeps(text: &str) -> bool {
    code(text).contains("sleep(")
}

fn has_module_doc(text: &str) -> bool {
    text.starts_with("//! ")
}

fn exceeds_line_limit(text: &str, max: usize) -> bool {
    without_tests(text).lines().count() > max
}

fn has_specific_name(path: &str) -> bool {
    let name = Path::new(path).file_stem().unwrap().to_string_lossy();
    !GENERIC_MODULE_NAMES.contains(&name.as_ref())
}

/// Returns the dependencies that lack an explanatory comment above them. Workspace dependencies are explained in the
/// workspace manifest.
fn uncommented_dependencies(manifest: &str) -> Vec<&str> {
    let mut found = Vec::new();
    let mut dependencies = false;
    let mut above = "";
    for line in manifest.lines() {
        if line.starts_with('[') {
            dependencies = line.ends_with("dependencies]");
        } else if dependencies && line.contains('=') && !line.starts_with('#') {
            let in_workspace = line.contains("workspace = true");
            if !in_workspace && !above.starts_with("# ") {
                found.push(line.split([' ', '=', '.']).next().unwrap_or(line));
            }
        }
        above = line;
    }
    found
}

/// Returns a file's test code: the whole file under `tests`, otherwise the part after `#[cfg(test)]`.
fn tests_of<'a>(path: &str, text: &'a str) -> &'a str {
    if path.starts_with("src/") || path.contains("/src/") {
        &text[without_tests(text).len()..]
    } else {
        text
    }
}

fn is_sans_io(path: &str) -> bool {
    SANS_IO_CRATES.iter().any(|folder| path.starts_with(folder))
}

fn is_source(path: &str) -> bool {
    ["src/", "providers/src/", "examples/"]
        .iter()
        .any(|folder| path.starts_with(folder))
}

#[track_caller]
fn assert_no_violations(found: Vec<String>, rule: &str) {
    assert!(found.is_empty(), "{rule}:\n{}", found.join("\n"));
}

#[test]
fn core_uses_no_runtime_socket_file_environment_or_clock() {
    let files = without_test_modules(files(".rs"))
        .into_iter()
        .filter(|(path, _)| is_sans_io(path));
    let found = files.flat_map(|(path, text)| {
        impure(&text)
            .into_iter()
            .map(|word| format!("{path}: {word}"))
            .collect::<Vec<_>>()
    });
    assert_no_violations(
        found.collect(),
        "the core and the rules are sans-IO: inject the clock and the RNG",
    );
    assert_eq!(
        impure("use std::{fs, net::UdpSocket};"),
        ["UdpSocket", "fs"]
    );
    assert_eq!(
        impure("fn f() { tokio::spawn(x); let t = std::time::Instant::now(); }"),
        ["tokio", "Instant::now"]
    );
    assert_eq!(
        impure("// tokio\nconst A: &str = env!(\"fs\");\n#[cfg(test)]\nmod tests { use std::fs; }"),
        [""; 0]
    );
}

#[test]
fn http_layer_does_not_use_gossip() {
    let files = without_test_modules(files(".rs"))
        .into_iter()
        .filter(|(path, text)| {
            path.starts_with("src/node/http")
                || path.starts_with("src/") && text.contains("State<Api>")
        });
    let found =
        files.filter(|(_, text)| !find_words(without_tests(text), FORBIDDEN_IN_HTTP).is_empty());
    assert_no_violations(
        found.map(|(path, _)| path).collect(),
        "the HTTP layer must read snapshots, not gossip",
    );
    assert_eq!(
        find_words("use crate::{api, gossip::Peer};", FORBIDDEN_IN_HTTP),
        ["gossip"]
    );
    assert_eq!(
        find_words(
            "use crate::config::gossip_addr; // gossip",
            FORBIDDEN_IN_HTTP
        ),
        [""; 0]
    );
}

#[test]
fn only_the_swim_module_names_foca() {
    let files = files(".rs")
        .into_iter()
        .filter(|(path, _)| path.starts_with("src/"));
    let found = files.filter(|(path, text)| leaks_foca(path, text));
    assert_no_violations(
        found.map(|(path, _)| path).collect(),
        "use the types of gossip::swim instead of foca's",
    );
    assert!(leaks_foca(
        "src/core/gossip/identity/peer.rs",
        "impl foca::Identity for Peer {}"
    ));
    assert!(leaks_foca(
        "src/core/gossip/swimming.rs",
        "use foca as engine;"
    ));
    assert!(!leaks_foca(
        "src/core/gossip/swim/foca_adapter.rs",
        "use foca::Foca;"
    ));
    assert!(!leaks_foca(
        "src/core/gossip.rs",
        "use swim::foca_adapter::Backlog; // foca::Foca"
    ));
}

#[test]
fn no_import_cycles() {
    let files = without_test_modules(files(".rs"));
    let found = ACYCLIC_CRATES
        .iter()
        .flat_map(|folder| imports::find_cycles(folder, &files));
    assert_no_violations(
        found.collect(),
        "import cycle: move the shared code into a module that both import",
    );
    let [a, b] = [
        ("x/a.rs", "use crate::b::B;"),
        ("x/b.rs", "use super::a::A;"),
    ]
    .map(|(path, text)| (path.to_owned(), text.to_owned()));
    assert_eq!(
        imports::find_cycles("x", &[a, b]),
        ["x/a.rs imports x/b.rs; x/b.rs imports x/a.rs"]
    );
}

/// Returns the non-test files under `src`.
fn sources() -> Vec<(String, String)> {
    let files = without_test_modules(files(".rs"));
    files
        .into_iter()
        .filter(|(path, _)| path.starts_with("src/"))
        .collect()
}

#[test]
fn imports_follow_documented_layers() {
    let page = fs::read_to_string(root().join("src/ARCHITECTURE.md")).unwrap();
    assert_no_violations(
        layers::find_layer_violations(&layers::parse(&page, "## Layers"), &sources()),
        "import only from lower layers of src/ARCHITECTURE.md",
    );
}

#[test]
fn only_the_entry_files_name_the_operator() {
    assert_eq!(
        operator::find_entry_files(&sources()),
        operator::ENTRY_FILES,
        "go through `Handle` or `LoopHooks`"
    );
}

#[test]
fn operator_does_not_single_out_etcd() {
    let allowed = [
        "src/servers/",
        "src/node/config",
        "src/program/setup/",
        "src/node/operator/tls/etcd_auth.rs",
    ];
    let found = sources().into_iter().filter(|(path, text)| {
        let code = code(without_tests(text));
        (code.contains("Kind::Etcd") || code.contains("ServerFlag::Etcd"))
            && !allowed.iter().any(|it| path.starts_with(it))
    });
    assert_no_violations(
        found.map(|(path, _)| path).collect(),
        "ask for a capability or a property in `servers/descriptor`",
    );
}

#[test]
fn features_follow_documented_order() {
    let page = fs::read_to_string(root().join("src/ARCHITECTURE.md")).unwrap();
    assert_no_violations(
        operator::find_order_violations(
            &layers::parse(&page, "## The operator's features"),
            &sources(),
        ),
        "import only another feature's `state`, or a lower feature of src/ARCHITECTURE.md",
    );
}

#[test]
fn files_start_with_module_doc() {
    let found = files(".rs")
        .into_iter()
        .filter(|(_, text)| !has_module_doc(text));
    assert_no_violations(
        found.map(|(path, _)| path).collect(),
        "the first line of a file begins with `//! `",
    );
    assert!(!has_module_doc("use std::fs;\n//! Late."));
}

#[test]
fn no_file_exceeds_line_limit() {
    let files = without_test_modules(files(".rs"))
        .into_iter()
        .filter(|(path, _)| is_source(path));
    let found = files.filter(|(_, text)| exceeds_line_limit(text, MAX_LINES));
    assert_no_violations(
        found.map(|(path, _)| path).collect(),
        "a file has 1,500 lines at most, without its tests",
    );
    let too_long = |text: &str| exceeds_line_limit(text, MAX_LINES);
    let long = "let x = 1;\n".repeat(MAX_LINES);
    assert!(!too_long(&long) && too_long(&format!("{long}{long}")));
    assert!(!too_long(&format!(
        "{long}\n#[cfg(test)]\nmod tests {{\n{long}}}"
    )));
    assert!(too_long(&format!(
        "\n#[cfg(test)]\nmod tests;\n{long}{long}"
    )));
    assert_eq!(
        test_modules("src/a.rs", "#[cfg(test)]\nmod b;\nmod c;"),
        ["src/a/b"]
    );
    let hidden = "#[cfg(any(test, fuzzing))]\n#[doc(hidden)]\npub mod b;";
    assert_eq!(test_modules("src/lib.rs", hidden), ["src/b"]);
}

/// Returns the path and line of each place that `find` reports in the product's code.
fn find_in_product(find: fn(&str) -> Vec<usize>) -> Vec<String> {
    let mut found = Vec::new();
    for (path, text) in without_test_modules(files(".rs")) {
        if !is_source(&path) {
            continue;
        }
        for line in find(&text) {
            found.push(format!("{path}:{line}"));
        }
    }
    found
}

#[test]
fn values_are_bound_one_per_statement() {
    assert_no_violations(
        find_in_product(compressed_code::find_tuple_bindings),
        "give each value its own `let`",
    );
}

#[test]
fn conditions_are_written_with_if() {
    assert_no_violations(
        find_in_product(compressed_code::find_hidden_conditions),
        "write the condition with `if`, not as a combinator that ignores its argument",
    );
}

#[test]
fn module_names_are_not_generic() {
    let found = files(".rs")
        .into_iter()
        .filter(|(path, _)| !has_specific_name(path));
    assert_no_violations(
        found.map(|(path, _)| path).collect(),
        "name the file after its contents",
    );
    assert!(
        !has_specific_name("src/utils.rs")
            && !has_specific_name("src/gossip/mod.rs")
            && has_specific_name("src/mode.rs")
    );
}

#[test]
fn tests_poll_instead_of_sleeping() {
    let files = files(".rs").into_iter();
    let may = |path: &str| MAY_SLEEP.iter().any(|(allowed, _)| *allowed == path);
    let found = files.filter(|(path, text)| !may(path) && sleeps(tests_of(path, text)));
    assert_no_violations(
        found.map(|(path, _)| path).collect(),
        "use `support::wait::poll_until` instead of sleeping",
    );
    assert!(sleeps("thread::sleep(SECOND);") && sleeps("tokio::time::sleep(x).await"));
    assert!(!sleeps("// no sleep(\nlet asleep = \"sleep(\";"));
}

#[test]
fn dependencies_have_explanatory_comments() {
    let manifests = files("Cargo.toml");
    let own = [(
        "Cargo.toml".to_owned(),
        fs::read_to_string(root().join("Cargo.toml")).unwrap(),
    )];
    let found = own.into_iter().chain(manifests).flat_map(|(path, text)| {
        uncommented_dependencies(&text)
            .into_iter()
            .map(|name| format!("{path}: {name}"))
            .collect::<Vec<_>>()
    });
    assert_no_violations(
        found.collect(),
        "explain each dependency in a comment above it",
    );
    assert_eq!(
        uncommented_dependencies(
            "[dependencies]\n# For x.\na = \"1\"\nb = \"1\"\n[features]\nc = []"
        ),
        ["b"]
    );
    assert_eq!(
        uncommented_dependencies(
            "[dev-dependencies]\na.workspace = true\n\nb = { version = \"1\" }"
        ),
        ["b"]
    );
}

/// Returns the `file::test` references in `page` that name no existing test.
fn missing_tests(page: &str, text_of: impl Fn(&str) -> Option<String>) -> Vec<String> {
    let quoted = page.split('`').skip(1).step_by(2);
    let is_there = |name: &str| {
        let Some((file, test)) = name.rsplit_once("::") else {
            return false;
        };
        let declared = format!("#[test]\nfn {test}() {{");
        text_of(&file.replace("::", "/")).is_some_and(|text| text.contains(&declared))
    };
    quoted
        .filter(|name| !is_there(name))
        .map(str::to_owned)
        .collect()
}

#[test]
fn tests_named_for_each_foca_workaround_exist() {
    let text_of = |file: &str| {
        let folder = if file.starts_with("agent/") {
            "tests"
        } else {
            "tests/simulator/scenarios"
        };
        fs::read_to_string(root().join(format!("{folder}/{file}.rs"))).ok()
    };
    let list = text_of("foca_workarounds").unwrap();
    let lines: Vec<_> = list
        .lines()
        .take_while(|line| line.starts_with("//!"))
        .collect();
    let rows: Vec<_> = lines
        .into_iter()
        .filter(|line| line.contains('`'))
        .collect();
    assert_eq!(rows.len(), 10, "ten pitfalls");
    assert_no_violations(
        missing_tests(&rows.concat(), text_of),
        "a pitfall has a test",
    );
    let one = |_: &str| Some("#[test]\nfn it_holds() {\n}".to_owned());
    assert_eq!(
        missing_tests("`a::it_holds`, `a::it_breaks`, `b`", one),
        ["a::it_breaks", "b"]
    );
}

/// Returns the suites in `tests/scripts/nightly` that have no table row in `page`.
fn suites_without_row<'a>(script: &'a str, page: &str) -> Vec<&'a str> {
    let parts = script
        .lines()
        .find_map(|line| line.strip_prefix("parts=(")?.strip_suffix(')'));
    let has_row = |part: &str| {
        page.lines()
            .any(|line| line.starts_with(&format!("| `{part}` |")))
    };
    parts
        .unwrap()
        .split(' ')
        .filter(|part| !has_row(part))
        .collect()
}

#[test]
fn every_nightly_part_is_documented() {
    let read = |file| fs::read_to_string(root().join(file)).unwrap();
    let script = read("tests/scripts/nightly");
    let page = read(".ci/README.md");

    let found = suites_without_row(&script, &page)
        .into_iter()
        .map(str::to_owned);
    assert_no_violations(
        found.collect(),
        "describe each part of tests/scripts/nightly in .ci/README.md",
    );
    assert_eq!(suites_without_row("x\nparts=(a b)\n", "| `a` | x |"), ["b"]);
}

#[test]
fn comments_and_literals_are_stripped_from_code() {
    assert_eq!(code("a /* b\n */ c // d\ne"), "a \n c \ne");
    assert_eq!(
        code(r##"f("a\"b", r#"c"d"#, '"', '\'', 'x')"##),
        "f(, , , , 'x')"
    );
}

//! Checks the generated documentation pages, which `UPDATE_PAGES=1` regenerates, and the links in all pages.

use std::{
    collections::BTreeSet,
    env,
    fmt::Write as _,
    fs,
    path::{Path, PathBuf},
};

use chronik_core::{
    bootstrap::{Reason, WaitCause},
    string_enum::StringEnum as _,
};
use chronik_node::notice::TEMPLATES;
use chronik_rules::status::{Code, catalogue};

use crate::support::process::AgentProcess;

/// The labels of the metrics that may have no sample on a lone agent, by the beginning of their names.
const LABELS_WITHOUT_SAMPLE: [(&str, &[&str]); 9] = [
    ("chronik_agent_bootstrap_reason", &["code"]),
    ("chronik_agent_certificate_", &["certificate"]),
    ("chronik_agent_cluster_info", &["cluster_id"]),
    ("chronik_agent_cluster_version_info", &["version"]),
    ("chronik_agent_disk_", &["path"]),
    ("chronik_agent_endpoints", &["endpoint", "state"]),
    ("chronik_agent_provider_", &["provider", "number"]),
    ("chronik_agent_rtt_seconds", &["quantile"]),
    ("chronik_agent_server_versions", &["version"]),
];

/// Asserts that a page has the expected content. With `UPDATE_PAGES` set, writes it first.
pub(crate) fn assert_page_is_current(page: &str, expected: &str) {
    let path = Path::new(env!("CARGO_MANIFEST_DIR")).join(page);
    if env::var_os("UPDATE_PAGES").is_some() {
        fs::write(&path, expected).unwrap();
    }
    let there = fs::read_to_string(&path).unwrap_or_default();
    assert_eq!(
        there, expected,
        "{page} is out of date: run this test once with UPDATE_PAGES=1"
    );
}

/// Returns the string literals of the `code` method in a file of the admission rules.
fn admission_codes(source: &'static str) -> impl Iterator<Item = &'static str> {
    let (_, method) = source.split_once("pub fn code(").unwrap();
    method
        .split_once("\n    }")
        .unwrap()
        .0
        .split('"')
        .skip(1)
        .step_by(2)
}

/// Returns each section's heading and introduction, its entries, and the codes that the agent uses there.
fn code_sections() -> [(
    &'static str,
    &'static [catalogue::Entry],
    BTreeSet<&'static str>,
); 5] {
    let event_causes = TEMPLATES
        .iter()
        .filter_map(|row| row.cause)
        .filter(|cause| !cause.starts_with('{'));
    [
        (
            "Status problems\n\nThese are `problems[].code` and `cause` in [`GET /v1/status`](../how-to/troubleshooting.md#status-reference), which also lists \
             reasons to wait and voter waits.",
            Code::TABLE,
            Code::TABLE.iter().map(|entry| entry.0).collect(),
        ),
        (
            "Reasons to wait\n\nThese say why the local server may not start. They are `reasons[].code` and `cause` in \
             `GET /v1/bootstrap`.",
            catalogue::REASONS,
            Reason::TABLE
                .iter()
                .map(|it| it.code)
                .chain(WaitCause::ALL.iter().map(|it| it.code))
                .collect(),
        ),
        (
            "Voter waits\n\nThese say why a server is not yet added, promoted or removed. They are `waits[].code` in \
             `GET /v1/voters`.",
            catalogue::VOTER_WAITS,
            admission_codes(include_str!("../../src/rules/admission/wait_reason.rs"))
                .chain(admission_codes(include_str!(
                    "../../src/rules/admission/safeguards.rs"
                )))
                .collect(),
        ),
        (
            "Repair causes\n\nThese are the `cause` of a [repair](../repair.md#waits) in `next_action`, events and \
             metrics. The repair itself is automatic.",
            catalogue::REPAIR_CAUSES,
            admission_codes(include_str!("../../src/core/shared_state/repair_cause.rs")).collect(),
        ),
        (
            "Events\n\nThese are the `event` and `cause` in the log, in `monitor` and for `--on`. Changes of members \
             or of the quorum that happen together make one event, after one second without further changes. \
             [Other events](../how-to/handlers.md#when-handlers-run) have their own timing. An event's `since` is the time at which the \
             condition began.",
            catalogue::EVENTS,
            TEMPLATES
                .iter()
                .map(|row| row.kind.word())
                .chain(event_causes)
                .collect(),
        ),
    ]
}

/// Renders the page of codes from the catalogue, section by section, and compares it with the committed one. Every code
/// that the agent emits needs exactly one entry; later sections only refer to it.
#[test]
fn codes_page_explains_every_code_once() {
    let mut page = "# Codes\n\nIn scripts, match on these codes, not on messages. The tables give the usual fix; prefer the one \
        that `chronik-agent status` prints, which takes the state of your cluster into account. Commands are those of \
        `chronik-agent`. This page is generated from the source.\n"
        .to_owned();

    let mut explained = BTreeSet::new();
    for (introduction, catalogue_entries, emitted_codes) in code_sections() {
        let in_earlier_sections = Vec::from_iter(
            emitted_codes
                .intersection(&explained)
                .map(|code| format!("`{code}`")),
        );
        writeln!(
            page,
            "\n## {introduction}\n\n| Code | Meaning | Fix |\n|---|---|---|"
        )
        .unwrap();

        for (code, meaning, fix) in catalogue_entries {
            assert!(emitted_codes.contains(code), "{code} is unused");
            let is_first_entry = explained.insert(*code);
            assert!(is_first_entry, "{code} has two entries");
            writeln!(page, "| `{code}` | {meaning} | {fix} |").unwrap();
        }

        let missing = Vec::from_iter(emitted_codes.difference(&explained));
        assert!(
            missing.is_empty(),
            "add {missing:?} to src/core/problem_code/catalogue.rs"
        );

        if !in_earlier_sections.is_empty() {
            writeln!(
                page,
                "\nCodes from above that also occur here: {}.",
                in_earlier_sections.join(", ")
            )
            .unwrap();
        }
    }

    assert_page_is_current("docs/reference/codes.md", &page);
}

#[test]
fn metrics_page_matches_agent_output() {
    let mut page = "# Metrics\n\n\
        Each agent serves these metrics at `GET /metrics`, in Prometheus format. Alert rules are in\n\
        [`deploy/prometheus`](../../deploy/prometheus/alerts.yaml), and a dashboard is in\n\
        [`deploy/grafana`](../../deploy/grafana/chronik-agent.json). This page is generated from an agent's output.\n\n\
        A provider's label `number` is its position among the `--retry-join` flags, from 1.\n\n\
        | Metric | Type | Labels | Description |\n|---|---|---|---|\n"
        .to_owned();
    let agent = AgentProcess::start(&[]);
    // The counter of requests appears only after the first one.
    agent.get("/v1/self");
    let shown = agent.get("/metrics").body;

    // A metric's HELP line comes before its TYPE line.
    let mut help = "";
    for line in shown.lines() {
        if let Some((_, text)) = line
            .strip_prefix("# HELP ")
            .and_then(|rest| rest.split_once(' '))
        {
            help = text;
        } else if let Some((name, kind)) = line
            .strip_prefix("# TYPE ")
            .and_then(|rest| rest.split_once(' '))
        {
            let labels =
                Vec::from_iter(label_names(&shown, name).iter().map(|it| format!("`{it}`")))
                    .join(", ");
            writeln!(page, "| `{name}` | {kind} | {labels} | {help} |").unwrap();
        }
    }

    assert_page_is_current("docs/reference/metrics.md", &page);
}

/// Returns the names of a metric's labels, from its first sample in the agent's output if it has one.
fn label_names<'a>(output: &'a str, metric: &str) -> Vec<&'a str> {
    let sample = output
        .lines()
        .find_map(|line| line.strip_prefix(metric)?.strip_prefix('{'));
    if let Some(sample) = sample {
        let pairs = sample.split("\",").filter_map(|pair| pair.split_once('='));
        return pairs.map(|(name, _)| name).collect();
    }

    LABELS_WITHOUT_SAMPLE
        .iter()
        .find(|(prefix, _)| metric.starts_with(prefix))
        .map(|(_, names)| names.to_vec())
        .unwrap_or_default()
}

/// Returns the paths of the files under `folder` whose names end with `suffix`.
pub(super) fn files(folder: impl AsRef<Path>, suffix: &str) -> Vec<PathBuf> {
    let mut found = vec![];
    for entry in fs::read_dir(Path::new(env!("CARGO_MANIFEST_DIR")).join(folder))
        .unwrap()
        .map(Result::unwrap)
    {
        let path = entry.path();
        let name = entry.file_name().into_string().unwrap();
        if entry.file_type().unwrap().is_dir() {
            if name != "target" && !name.starts_with('.') {
                found.extend(files(path, suffix));
            }
        } else if name.ends_with(suffix) {
            found.push(path);
        }
    }
    found
}

/// Returns the targets of a page's links to other files or to headings.
fn links(page: &str) -> impl Iterator<Item = &str> {
    let targets = page
        .split("](")
        .skip(1)
        .filter_map(|rest| rest.split_once(')'))
        .map(|(target, _)| target);
    targets
        .filter(|target| !target.contains("://") && !target.contains("::") && !target.contains(' '))
}

/// Returns the anchors that GitHub and mdBook generate for a page's headings.
fn headings(page: &str) -> BTreeSet<String> {
    let headings = page
        .lines()
        .filter(|line| line.starts_with('#'))
        .map(|line| line.trim_start_matches('#').trim());
    let kept = |c: &char| c.is_alphanumeric() || matches!(c, ' ' | '-' | '_');
    headings
        .map(|heading| {
            heading
                .to_lowercase()
                .chars()
                .filter(kept)
                .collect::<String>()
                .replace(' ', "-")
        })
        .collect()
}

/// Every relative link in a Markdown file leads to an existing file and, if it has an anchor, to a heading there.
#[test]
fn documentation_links_resolve() {
    let mut broken = vec![];
    for path in [files("", ".md"), files(".ci", ".md")].concat() {
        let page = fs::read_to_string(&path).unwrap();
        for link in links(&page) {
            let (file, heading) = link.split_once('#').unwrap_or((link, ""));
            let target = if file.is_empty() {
                path.clone()
            } else {
                path.with_file_name("").join(file)
            };

            let resolves = target.exists()
                && (heading.is_empty()
                    || headings(&fs::read_to_string(&target).unwrap()).contains(heading));
            if !resolves {
                broken.push(format!("{}: {link}", path.display()));
            }
        }
    }

    assert_eq!(broken, Vec::<String>::new());
}

#[test]
fn book_summary_lists_every_page() {
    let docs = Path::new(env!("CARGO_MANIFEST_DIR")).join("docs");
    let summary = fs::read_to_string(docs.join("SUMMARY.md")).unwrap();

    let listed: BTreeSet<_> = links(&summary).map(|link| docs.join(link)).collect();
    let existing = files(&docs, ".md")
        .into_iter()
        .filter(|page| !page.ends_with("SUMMARY.md"));

    assert_eq!(listed, existing.collect());
}

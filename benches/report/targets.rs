//! Tabulates the part `targets`, which runs the agent, an earlier build and Serf side by side.

use super::{
    raw::Row,
    samples::Summary,
    tables::{cell, line, peers, summarise, table},
};

/// The names that `benches/measure` gives the agents.
const CURRENT: &str = "current";
const BASELINE: &str = "baseline";
const AGENTS: [&str; 3] = [CURRENT, BASELINE, "serf"];

/// Each has a label, a scenario and a JSON pointer.
const FIGURES: [(&str, &str, &str); 6] = [
    (
        "Idle traffic, 100 members (bytes/s)",
        "storm_growth",
        "/idle_Bps",
    ),
    (
        "Traffic of a restart, 100 members (bytes)",
        "storm_restart",
        "/bytes",
    ),
    ("Process crash, 50 members (s)", "crash", "/all_s"),
    ("Unresponsive host, 50 members (s)", "crash_host", "/all_s"),
    (
        "`peers` answers on three new hosts (s)",
        "seats",
        "/founded_s",
    ),
    (
        "`peers` answers on a replacement (s)",
        "seats",
        "/replaced_s",
    ),
];

/// Each has a label, a scenario, the parameter that varies between runs, and the result.
const FAULTS: [(&str, &str, &str, &str); 3] = [
    (
        "False failures in a minute at {}% packet loss",
        "loss",
        "/loss_pct",
        "/false_failed_polled",
    ),
    (
        "Members that declare a process failed, at most, if it pauses for {} s",
        "pause",
        "/seconds",
        "/victim_failed_seen_by/max",
    ),
    (
        "False failures of the other members in those pauses",
        "pause",
        "/seconds",
        "/fp_by_healthy",
    ),
];

/// Returns the table. `rows` must be those of the part.
pub(super) fn comparison(rows: &[Row]) -> String {
    if rows.is_empty() {
        return "`benches/measure targets` has not been run.".to_owned();
    }

    let mut lines = Vec::new();
    for (label, scenario, pointer) in FIGURES {
        let [current, baseline, serf] =
            AGENTS.map(|agent| summarise(peers(rows, scenario, agent), pointer));
        let ratio = current.ratio_to(&serf);
        let cells = [current, baseline, serf, ratio];
        lines.push(line(label, cells.iter().map(Summary::to_string)));
    }

    for (label, scenario, parameter, result) in FAULTS {
        let list = |agent, pointer| {
            let cells = peers(rows, scenario, agent).map(|row| cell(row, pointer));
            Vec::from_iter(cells).join(", ")
        };
        let parameters = list(CURRENT, parameter);
        if parameters.is_empty() {
            continue;
        }

        let none = || "-".to_owned();
        let cells = [
            list(CURRENT, result),
            list(BASELINE, result),
            none(),
            none(),
        ];
        lines.push(line(&label.replace("{}", &parameters), cells));
    }

    let baseline = rows.iter().find(|row| row.agent() == BASELINE);
    let version = baseline.and_then(|row| row.text("version").split(' ').nth(1));
    let title = format!("Version {}", version.unwrap_or("before"));
    table(
        &[
            "Median / worst",
            "chronik-agent",
            &title,
            "Serf",
            "Ratio to Serf",
        ],
        lines,
    )
}

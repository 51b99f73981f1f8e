//! Builds the Markdown tables and figures of the performance page.

use std::collections::BTreeSet;

use super::raw::Row;

/// Compares chronik-agent, in both of its configurations, with Serf.
pub(super) fn comparison(rows: &[Row]) -> String {
    // Label, scenario, cluster size, JSON pointer, and the divisor that converts the value to the label's unit.
    let metrics = [
        ("Join, 10 members (s)", "join", 10, "/all_s", 1.0),
        ("Join, 60 members (s)", "join", 60, "/all_s", 1.0),
        ("Process crash, 10 members (s)", "crash", 10, "/all_s", 1.0),
        ("Process crash, 60 members (s)", "crash", 60, "/all_s", 1.0),
        ("Unresponsive host, 10 members (s)", "crash_host", 10, "/all_s", 1.0),
        ("Unresponsive host, 60 members (s)", "crash_host", 60, "/all_s", 1.0),
        ("Graceful leave, 10 members (s)", "leave", 10, "/all_s", 1.0),
        ("Idle traffic sent (bytes/s)", "steady", 60, "/out_Bps/median", 1.0),
        ("Idle CPU (s/min)", "steady", 60, "/cpu_s_per_min_sched/median", 1.0),
        ("Private memory (MiB)", "steady", 60, "/private_dirty_kB/median", 1024.0),
        ("Resident memory (MiB)", "steady", 60, "/rss_kB/median", 1024.0),
        ("Listing members, one client (µs)", "api", 60, "/c1/p50_us", 1.0),
        ("Listing members, eight clients (µs)", "api", 60, "/c8/p50_us", 1.0),
        ("Startup (ms)", "start", 1, "/ms/median", 1.0),
        ("Binary size (MB)", "start", 1, "/binary_bytes", 1e6),
    ];
    let lines = metrics.map(|(label, scenario, size, pointer, divisor)| {
        let cells = ["chronik", "equipped", "serf"].map(|agent| {
            let runs =
                select(rows, "peers", scenario).filter(|row| row.agent() == agent && row.members() == size);
            median_and_worst(runs.flat_map(|row| row.samples(pointer)).map(|value| value / divisor))
        });
        line(label, cells)
    });
    table(&["Median / worst", "Default", "Equipped", "Serf"], lines)
}

/// Returns the median and worst bootstrap time in seconds.
pub(super) fn bootstrap_time(rows: &[Row]) -> String {
    median_and_worst(select(rows, "founding", "founding").filter_map(|row| row.number("/seconds")))
}

/// Returns the range of the load averages during all measurements.
pub(super) fn load_range(rows: &[Row]) -> String {
    let pointers = ["/noise/load1_start", "/noise/load1_end"];
    let loads = sorted(rows.iter().flat_map(|row| pointers.map(|pointer| row.number(pointer))).flatten());
    loads.first().zip(loads.last()).map_or("-".to_owned(), |(low, high)| format!("{low:.1} to {high:.1}"))
}

/// Compares chronik-agent with Serf under packet loss, pauses, partitions and CPU contention.
pub(super) fn faults(rows: &[Row]) -> String {
    // Label, scenario, the parameter that varies between runs, and the result.
    let metrics = [
        ("False failures in 3 minutes at {}% packet loss", "loss", "/loss_pct", "/false_failed_polled"),
        (
            "False failures in a minute among 60 members and {} busy loops",
            "busy",
            "/loops",
            "/false_failed_log",
        ),
        (
            "Members that declare a process failed if it pauses for {} s",
            "pause",
            "/seconds",
            "/victim_failed_seen_by/median",
        ),
        ("Seconds to recover from a partition of {} s", "partition", "/seconds", "/heal_all_alive_s"),
    ];
    let lines = metrics.map(|(label, scenario, parameter, result)| {
        let list = |agent, pointer| {
            let runs =
                select(rows, "peers", scenario).filter(|row| row.agent() == agent && row.members() >= 10);
            runs.map(|row| cell(row, pointer)).collect::<Vec<_>>().join(", ")
        };
        line(
            &label.replace("{}", &list("chronik", parameter)),
            [list("chronik", result), list("serf", result)],
        )
    });
    table(&["Fault", "Default", "Serf"], lines)
}

/// Tabulates the denial-of-service benchmark: one line per measurement, one column per key setup.
pub(super) fn denial_of_service(rows: &[Row]) -> String {
    let runs = || select(rows, "siege", "siege");
    let lines = runs().filter(|row| row.text("keys") == "none").map(|row| {
        let [none, set, stolen] = ["none", "set", "stolen"].map(|keys| {
            let same =
                runs().filter(|other| other.text("keys") == keys && other.text("what") == row.text("what"));
            median_and_worst(same.filter_map(|other| other.number("/measured")))
        });
        let label = match row.text("unit") {
            "" => row.text("what").to_owned(),
            unit => format!("{} ({unit})", row.text("what")),
        };
        line(&label, [none, set, stolen, cell(row, "/bound")])
    });
    table(&["Per agent", "No key", "Key", "Stolen key", "Limit"], lines)
}

/// Tabulates simulated clusters by size.
pub(super) fn cluster_sizes(rows: &[Row]) -> String {
    let columns =
        [("join", "/seconds"), ("join", "/sent_kb"), ("crash", "/seconds"), ("rest", "/bytes_per_s")];
    let sizes: BTreeSet<_> = select(rows, "sim", "join").map(Row::members).collect();
    let lines = sizes.into_iter().map(|size| {
        let runs = |scenario| select(rows, "sim", scenario).filter(move |row| row.members() == size);
        let cells = columns.map(|(scenario, pointer)| {
            median_and_worst(runs(scenario).filter_map(|row| row.number(pointer)))
        });
        line(&size.to_string(), [runs("join").count().to_string()].into_iter().chain(cells))
    });
    table(
        &["Members", "Runs", "Join (s)", "Join traffic (kB/member)", "Crash (s)", "Idle payload (bytes/s)"],
        lines,
    )
}

/// Tabulates detection time against tolerated pauses, for several suspicion timeouts and probe periods.
pub(super) fn timeouts(rows: &[Row]) -> String {
    let lines = select(rows, "tradeoff", "tradeoff").map(|row| {
        let cells = ["/probe_ms", "/silent_s", "/pause_ms"].map(|pointer| cell(row, pointer));
        line(&cell(row, "/suspicion_ms"), cells)
    });
    table(
        &["Suspicion timeout (ms)", "Probe period (ms)", "Unresponsive host (s)", "Tolerated pause (ms)"],
        lines,
    )
}

/// Tabulates the totals of the two Lifeguard experiments for each implementation.
pub(super) fn stalls(rows: &[Row]) -> String {
    let agents: BTreeSet<_> = select(rows, "campaign", "threshold").map(Row::agent).collect();
    let lines = agents.into_iter().map(|agent| {
        let columns = [("/false_failed", 1.0), ("/anomalous_failed", 1.0), ("/bytes", 1e6)];
        let cells = columns.map(|(pointer, divisor)| {
            let totals = ["threshold", "interval"].map(|experiment| {
                let runs = select(rows, "campaign", experiment).filter(|row| row.agent() == agent);
                format_number(runs.filter_map(|row| row.number(pointer)).sum::<f64>() / divisor)
            });
            totals.join(" / ")
        });
        line(if agent == "chronik" { "chronik-agent" } else { agent }, cells)
    });
    table(
        &["One stall / repeated stalls", "False failures", "Stalled members declared failed", "Traffic (MB)"],
        lines,
    )
}

fn select<'a>(rows: &'a [Row], suite: &'a str, scenario: &'a str) -> impl Iterator<Item = &'a Row> {
    rows.iter().filter(move |row| row.is(suite, scenario))
}

fn table(columns: &[&str], lines: impl IntoIterator<Item = String>) -> String {
    format!("| {} |\n{}|\n{}", columns.join(" | "), "|---".repeat(columns.len()), String::from_iter(lines))
}

fn line(label: &str, cells: impl IntoIterator<Item = String>) -> String {
    format!("| {label} | {} |\n", Vec::from_iter(cells).join(" | "))
}

fn cell(row: &Row, pointer: &str) -> String {
    row.number(pointer).map_or("-".to_owned(), format_number)
}

fn sorted(values: impl Iterator<Item = f64>) -> Vec<f64> {
    let mut values: Vec<_> = values.collect();
    values.sort_by(f64::total_cmp);
    values
}

/// Formats samples as "median / worst", a single sample as itself, and none as "-".
fn median_and_worst(samples: impl Iterator<Item = f64>) -> String {
    match sorted(samples).as_slice() {
        [] => "-".to_owned(),
        [only] => format_number(*only),
        all @ [.., worst] => {
            let median = f64::midpoint(all[(all.len() - 1) / 2], all[all.len() / 2]);
            format!("{} / {}", format_number(median), format_number(*worst))
        }
    }
}

/// Formats a number with about three significant digits. Whole numbers have no decimals.
fn format_number(value: f64) -> String {
    let decimals = match value {
        _ if value.fract() == 0.0 => 0,
        100.0.. => 0,
        10.0.. => 1,
        1.0.. => 2,
        _ => 3,
    };
    format!("{value:.decimals$}")
}

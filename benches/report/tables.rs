//! Builds the Markdown tables and figures of the performance page.

use std::collections::BTreeSet;

use super::{
    raw::Row,
    samples::{Sample, Summary, format_number},
};

const PRODUCTION: &str = "production";
/// The agents that are compared, as `benches/peers` names them.
const AGENTS: [&str; 2] = [PRODUCTION, "serf"];

/// Lists the machines, each with the short name that the figures give.
pub(super) fn machines(rows: &[Row]) -> String {
    let mut lines = BTreeSet::new();
    for row in rows {
        if let Some(name) = row.machine_name() {
            lines.insert(line(name, row.machine()));
        }
    }

    table(&["Machine", "Hardware"], lines)
}

/// Names the machine of the scenarios whose names begin with `prefix`.
pub(super) fn machine_of(rows: &[Row], prefix: &str) -> String {
    machine_names(
        rows.iter()
            .filter(|row| row.text("scenario").starts_with(prefix)),
    )
}

/// Names the machine on which the compared agents ran `scenarios`.
fn peers_machine(rows: &[Row], scenarios: &[&str]) -> String {
    let runs = scenarios
        .iter()
        .flat_map(|scenario| select(rows, "peers", scenario));
    machine_names(runs.filter(|row| AGENTS.contains(&row.agent())))
}

pub(super) fn machine_names<'a>(runs: impl Iterator<Item = &'a Row>) -> String {
    let names: BTreeSet<_> = runs.filter_map(Row::machine_name).collect();
    if names.is_empty() {
        return "-".to_owned();
    }

    Vec::from_iter(names).join(" and ")
}

/// Compares the production configuration with Serf.
pub(super) fn comparison(rows: &[Row]) -> String {
    let metrics = [
        ("Join (s)", "join", 60, "/from_first_s", 1.0),
        (
            "Join with a key and a bootstrap, but without etcd (s)",
            "fleet_join",
            60,
            "/from_first_s",
            1.0,
        ),
        (
            "Crash of an agent's etcd (s)",
            "crash_server",
            60,
            "/all_s",
            1.0,
        ),
        ("Graceful leave, 10 members (s)", "leave", 10, "/all_s", 1.0),
        (
            "Idle CPU (s/min)",
            "steady",
            60,
            "/cpu_s_per_min_sched/median",
            1.0,
        ),
        (
            "Private memory (MiB)",
            "steady",
            60,
            "/private_dirty_kB/median",
            1024.0,
        ),
        (
            "Resident memory (MiB)",
            "steady",
            60,
            "/rss_kB/median",
            1024.0,
        ),
        (
            "Listing members, one client (µs)",
            "api",
            60,
            "/c1/p50_us",
            1.0,
        ),
        (
            "Listing members, eight clients (µs)",
            "api",
            60,
            "/c8/p50_us",
            1.0,
        ),
        ("Startup (ms)", "start", 1, "/ms/median", 1.0),
        ("Binary size (MB)", "start", 1, "/binary_bytes", 1e6),
    ];
    compare(rows, PRODUCTION, &metrics)
}

/// Compares the growth of a fleet, and the loss of most of it, with Serf's.
pub(super) fn fleets(rows: &[Row]) -> String {
    let metrics = [
        ("57 of 60 crash (s)", "fleet_loss", 60, "/crash_s", 1.0),
        (
            "57 of 60 fall silent (s)",
            "fleet_loss",
            60,
            "/silent_s",
            1.0,
        ),
        (
            "Growth to 50: traffic (KiB)",
            "fleet_growth",
            50,
            "/join_bytes",
            1024.0,
        ),
        (
            "Growth to 200: traffic (KiB)",
            "fleet_growth",
            200,
            "/join_bytes",
            1024.0,
        ),
        (
            "Growth to 200: CPU (s)",
            "fleet_growth",
            200,
            "/join_cpu_s",
            1.0,
        ),
        (
            "Growth to 200: false failures, on all members",
            "fleet_growth",
            200,
            "/false_failed",
            1.0,
        ),
        (
            "200 idle: traffic (bytes/s)",
            "fleet_idle",
            200,
            "/idle_Bps",
            1.0,
        ),
        (
            "200 idle: CPU (s/min)",
            "fleet_idle",
            200,
            "/idle_cpu_s_per_min",
            1.0,
        ),
        (
            "200 idle: private memory (MiB)",
            "fleet_idle",
            200,
            "/private_dirty_kB",
            1024.0,
        ),
    ];
    compare(rows, PRODUCTION, &metrics)
}

/// Compares the costs of changes and outages with Serf's, among members with the default role.
pub(super) fn storms(rows: &[Row]) -> String {
    let per_member = [
        ("traffic (KiB)", "/bytes", 1024.0),
        ("CPU (ms)", "/cpu_ms", 1.0),
    ];
    let growth = [
        ("all traffic (KiB)", "/gross_bytes", 1024.0),
        ("traffic beyond idle (KiB)", "/bytes", 1024.0),
        ("connections in the fleet", "/connections", 1.0),
        ("all CPU (ms)", "/gross_cpu_ms", 1.0),
    ];
    let busiest = [(
        "the busiest member's traffic (KiB)",
        "/busiest_bytes",
        1024.0,
    )];
    let at_rest = [("CPU (millicores)", "/idle_millicores", 1.0)];
    let partition = [("time until all agree (s)", "/agreed_s", 1.0)];
    let starved = [
        ("time to settle (s)", "/settled_s", 1.0),
        ("agents that exit", "/exited", 1.0),
    ];
    let cases = [
        ("Growth", "storm_growth", growth.to_vec()),
        ("At rest", "storm_growth", at_rest.to_vec()),
        (
            "Each rolling restart",
            "storm_restart",
            vec![("CPU (ms)", "/cpu_ms", 1.0)],
        ),
        ("A tag change on all", "storm_tags", per_member.to_vec()),
        (
            "An event of 500 bytes",
            "storm_event",
            [&busiest[..], &per_member].concat(),
        ),
        (
            "One host is cut off for 2 s",
            "storm_host_blip",
            per_member.to_vec(),
        ),
        (
            "A third is cut off for 3 s",
            "storm_blip",
            per_member.to_vec(),
        ),
        (
            "The same, limited to 10m of CPU each",
            "storm_starved",
            starved.to_vec(),
        ),
        (
            "A third is cut off for 30 s",
            "storm_partition",
            partition.to_vec(),
        ),
    ];

    let mut metrics = Vec::new();
    for (case, scenario, mut figures) in cases {
        if select(rows, "peers", scenario).any(|row| row.number("/missed") > Some(0.0)) {
            figures.push(("members that missed a change", "/missed", 1.0));
        }
        for (figure, pointer, divisor) in figures {
            metrics.push((format!("{case}: {figure}"), scenario, 100, pointer, divisor));
        }
    }
    compare(rows, PRODUCTION, &metrics)
}

/// Tabulates one agent's usage among synthetic members, with one line per fleet size.
pub(super) fn synthetic(rows: &[Row]) -> String {
    let lines = select(rows, "synthetic", "synthetic").map(|row| {
        let [rest, changes, loss] = ["rest", "changes", "loss"].map(|phase| {
            let cpu = cell(row, &format!("/{phase}/millicores"));
            let memory = cell(row, &format!("/{phase}/peak_mib"));
            format!("{cpu}m, {memory} MiB")
        });
        line(
            &row.members().to_string(),
            [rest, changes, loss, cell(row, "/loss_detected_s")],
        )
    });
    table(
        &[
            "Members",
            "At rest",
            "Ten tag changes a second",
            "A third falls silent",
            "Until those are listed as failed (s)",
        ],
        lines,
    )
}

/// Derives the resources to request from the usage among synthetic members. The page states the formula.
pub(super) fn requests(rows: &[Row]) -> String {
    /// The resident pages of the released program: its resident memory less its private memory.
    const PROGRAM_MIB: f64 = 25.0;

    let round_up = |value: f64, step: f64| (value / step).ceil() * step;
    let lines = select(rows, "synthetic", "synthetic").filter_map(|row| {
        let peaks = ["join", "rest", "changes", "loss"]
            .map(|phase| row.number(&format!("/{phase}/peak_mib")));
        let peak_mib = peaks.into_iter().flatten().reduce(f64::max)?;

        let cpu = round_up(row.number("/rest/millicores")? * 2.0, 10.0);
        let memory = round_up(peak_mib * 1.25 + PROGRAM_MIB, 16.0);
        Some(line(
            &row.members().to_string(),
            [format!("`{cpu}m`"), format!("`{memory}Mi`")],
        ))
    });
    table(&["Members, up to", "CPU", "Memory"], lines)
}

/// Compares the build of `cargo install` with Serf.
pub(super) fn installed_build(rows: &[Row]) -> String {
    let metrics = [
        (
            "200 idle: CPU (s/min)",
            "fleet_idle",
            200,
            "/idle_cpu_s_per_min",
            1.0,
        ),
        (
            "200 idle: private memory (MiB)",
            "fleet_idle",
            200,
            "/private_dirty_kB",
            1024.0,
        ),
    ];
    compare(rows, "installed", &metrics)
}

/// Compares the costs before and after many replacements with Serf's.
pub(super) fn replacements(rows: &[Row]) -> String {
    let metrics = [
        ("Traffic before (bytes/s)", "/before/idle_Bps", 1.0),
        ("Traffic after (bytes/s)", "/after/idle_Bps", 1.0),
        ("CPU before (s/min)", "/before/idle_cpu_s_per_min", 1.0),
        ("CPU after (s/min)", "/after/idle_cpu_s_per_min", 1.0),
        (
            "Private memory before (MiB)",
            "/before/private_dirty_kB",
            1024.0,
        ),
        (
            "Private memory after (MiB)",
            "/after/private_dirty_kB",
            1024.0,
        ),
    ];
    let metrics = metrics
        .map(|(label, pointer, divisor)| (label, "fleet_replacements", 20, pointer, divisor));
    compare(rows, PRODUCTION, &metrics)
}

/// A metric has a label, a scenario, a cluster size, a JSON pointer, and the divisor that converts to the label's unit.
fn compare(
    rows: &[Row],
    our_agent: &str,
    metrics: &[(impl AsRef<str>, &str, u64, &str, f64)],
) -> String {
    let lines = metrics
        .iter()
        .map(|&(ref label, scenario, size, pointer, divisor)| {
            let [ours, serf] = [our_agent, "serf"].map(|agent| {
                let runs = peers(rows, scenario, agent).filter(|row| row.members() == size);
                let samples = runs.flat_map(|row| row.samples(pointer));
                Summary::of(samples.map(|sample| Sample {
                    value: sample.value / divisor,
                    ..sample
                }))
            });
            line(label.as_ref(), [ours.to_string(), serf.to_string()])
        });

    let scenarios = Vec::from_iter(metrics.iter().map(|(_, scenario, ..)| *scenario));
    let title = format!("Median / worst, on {}", peers_machine(rows, &scenarios));
    table(&[&title, "chronik-agent", "Serf"], lines)
}

/// Compares the join of the production configuration with that of the bare agent.
pub(super) fn bare_join(rows: &[Row]) -> String {
    let [production, bare] = ["production", "bare"].map(|agent| {
        summarise(
            peers(rows, "join", agent).filter(|row| row.members() == 60),
            "/from_first_s",
        )
    });
    format!(
        "{bare} s; production takes {} times as long",
        production.ratio_to(&bare)
    )
}

/// Returns the median round trip that was measured on each link between two datacenters.
pub(super) fn round_trips(rows: &[Row]) -> String {
    let [short, middle, long] = ["a-b", "b-c", "a-c"].map(|link| {
        let pointer = format!("/rtt_ms/{link}/median");
        let values = sorted(rows.iter().filter_map(|row| row.number(&pointer)));
        values
            .get(values.len() / 2)
            .map_or("-".to_owned(), |median| format!("{median:.0}"))
    });
    format!("{short}, {middle} and {long} ms")
}

/// Compares the production configuration with Serf across three datacenters.
pub(super) fn datacenters(rows: &[Row]) -> String {
    let metrics = [
        ("Join (s)", "wan_bootstrap", "/join_s"),
        (
            "Bootstrap decided on all three servers (s)",
            "wan_bootstrap",
            "/decided_s",
        ),
        (
            "etcd healthy on all three servers (s)",
            "wan_bootstrap",
            "/etcd_s",
        ),
        (
            "Process crash, known in its datacenter (s)",
            "wan_crash",
            "/local_s",
        ),
        ("Process crash, known everywhere (s)", "wan_crash", "/all_s"),
        (
            "Unresponsive host, known in its datacenter (s)",
            "wan_crash_host",
            "/local_s",
        ),
        (
            "Unresponsive host, known everywhere (s)",
            "wan_crash_host",
            "/all_s",
        ),
        (
            "Outage: members listed as failed at its end",
            "wan_partition",
            "/failed_at_heal",
        ),
        ("Outage: recovery (s)", "wan_partition", "/heal_s"),
        (
            "Outage: `member-failed` notices",
            "wan_partition",
            "/member_failed_notices",
        ),
        (
            "Outage: all notices, including the recovery",
            "wan_partition",
            "/notices",
        ),
        (
            "Outage: changes to etcd's member list",
            "wan_partition",
            "/etcd_members_changed",
        ),
    ];
    let mut lines = Vec::from(metrics.map(|(label, scenario, pointer)| {
        line(
            label,
            AGENTS.map(|agent| summarise(peers(rows, scenario, agent), pointer).to_string()),
        )
    }));
    let soaks = |agent| peers(rows, "wan_soak", agent);
    let mut durations = sorted(soaks("production").filter_map(|row| row.number("/seconds")));
    durations.dedup();
    let cells = |seconds: f64, pointer: &str| {
        AGENTS.map(|agent| {
            summarise(
                soaks(agent).filter(|row| row.number("/seconds") == Some(seconds)),
                pointer,
            )
            .to_string()
        })
    };
    for &seconds in &durations {
        let label = format!(
            "False failures in {} minutes",
            format_number(seconds / 60.0)
        );
        lines.push(line(&label, cells(seconds, "/false_failed")));
    }
    if let Some(&longest) = durations.last() {
        lines.push(line(
            "Share of idle gossip bytes between datacenters",
            cells(longest, "/cross_site_share"),
        ));
    }
    table(&["Median / worst", "chronik-agent", "Serf"], lines)
}

/// Compares detection within a datacenter with the same cluster on a LAN.
pub(super) fn lan_baseline(rows: &[Row]) -> String {
    let metrics = [
        ("Process crash", "wan_baseline", "wan_crash"),
        ("Unresponsive host", "wan_baseline_host", "wan_crash_host"),
    ];
    let lines = metrics.map(|(label, lan, wan)| {
        let lan = summarise(peers(rows, lan, "production"), "/all_s");
        let local = summarise(peers(rows, wan, "production"), "/local_s");
        line(label, [lan.to_string(), local.ratio_to(&lan).to_string()])
    });
    table(
        &[
            "Median / worst",
            "Known to all on a LAN (s)",
            "Known in its datacenter ÷ LAN",
        ],
        lines,
    )
}

/// Returns the median and worst bootstrap time in seconds.
pub(super) fn bootstrap_time(rows: &[Row]) -> String {
    median_and_worst(select(rows, "founding", "founding").filter_map(|row| row.number("/seconds")))
}

/// Compares the production configuration with Serf under packet loss, pauses, partitions and CPU contention.
pub(super) fn faults(rows: &[Row]) -> String {
    // Label, scenario, the parameter that varies between runs, and the result.
    let metrics = [
        (
            "False failures in 3 minutes at {}% packet loss",
            "loss",
            "/loss_pct",
            "/false_failed_polled",
        ),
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
        (
            "Seconds to recover from a partition of {} s",
            "partition",
            "/seconds",
            "/heal_all_alive_s",
        ),
    ];
    let lines = metrics.map(|(label, scenario, parameter, result)| {
        let list = |agent, pointer| {
            let cells = peers(rows, scenario, agent).map(|row| cell(row, pointer));
            Vec::from_iter(cells).join(", ")
        };
        line(
            &label.replace("{}", &list("production", parameter)),
            AGENTS.map(|agent| list(agent, result)),
        )
    });

    let scenarios = metrics.map(|(_, scenario, ..)| scenario);
    let title = format!("Fault, on {}", peers_machine(rows, &scenarios));
    table(&[&title, "chronik-agent", "Serf"], lines)
}

/// Tabulates the denial-of-service benchmark: one line per measurement, one column per key setup.
pub(super) fn denial_of_service(rows: &[Row]) -> String {
    let runs = || select(rows, "siege", "siege");
    let lines = runs().filter(|row| row.text("keys") == "none").map(|row| {
        let [none, set, stolen] = ["none", "set", "stolen"].map(|keys| {
            let same = runs().filter(|other| {
                other.text("keys") == keys && other.text("what") == row.text("what")
            });
            median_and_worst(same.filter_map(|other| other.number("/measured")))
        });
        let label = match row.text("unit") {
            "" => row.text("what").to_owned(),
            unit => format!("{} ({unit})", row.text("what")),
        };
        line(&label, [none, set, stolen, cell(row, "/bound")])
    });
    table(
        &["Per agent", "No key", "Key", "Stolen key", "Limit"],
        lines,
    )
}

fn select<'a>(rows: &'a [Row], suite: &'a str, scenario: &'a str) -> impl Iterator<Item = &'a Row> {
    rows.iter().filter(move |row| row.is(suite, scenario))
}

pub(super) fn peers<'a>(
    rows: &'a [Row],
    scenario: &'a str,
    agent: &'a str,
) -> impl Iterator<Item = &'a Row> {
    select(rows, "peers", scenario).filter(move |row| row.agent() == agent)
}

pub(super) fn summarise<'a>(runs: impl Iterator<Item = &'a Row>, pointer: &str) -> Summary {
    Summary::of(runs.flat_map(|row| row.samples(pointer)))
}

pub(super) fn table(columns: &[&str], lines: impl IntoIterator<Item = String>) -> String {
    format!(
        "| {} |\n{}|\n{}",
        columns.join(" | "),
        "|---".repeat(columns.len()),
        String::from_iter(lines)
    )
}

pub(super) fn line(label: &str, cells: impl IntoIterator<Item = String>) -> String {
    format!("| {label} | {} |\n", Vec::from_iter(cells).join(" | "))
}

pub(super) fn cell(row: &Row, pointer: &str) -> String {
    Summary::of(row.samples(pointer).into_iter()).to_string()
}

fn sorted(values: impl Iterator<Item = f64>) -> Vec<f64> {
    let mut values: Vec<_> = values.collect();
    values.sort_by(f64::total_cmp);
    values
}

/// Formats samples as "median / worst", a single sample as itself, and none as "-".
fn median_and_worst(samples: impl Iterator<Item = f64>) -> String {
    Summary::of(samples.map(Sample::exact)).to_string()
}

//! The tables of the first page: what most readers want to know, beside an earlier commit and beside Serf.

use std::collections::BTreeSet;

use super::{
    raw::Row,
    tables::{figure, head, median, picked},
};

/// A figure of each agent, and how it is read out of a row.
struct Line {
    what: &'static str,
    scenario: &'static str,
    sizes: &'static [u64],
    read: fn(&Row) -> Vec<f64>,
}

const LINES: [Line; 10] = [
    Line {
        what: "s from the last start until all see all",
        scenario: "join",
        sizes: &[10, 60],
        read: until_all,
    },
    Line { what: "s until all know of a crash", scenario: "crash", sizes: &[10, 60], read: until_all },
    Line {
        what: "s until all know of a silent host",
        scenario: "crash_host",
        sizes: &[10, 60],
        read: until_all,
    },
    Line { what: "bytes/s sent at rest", scenario: "steady", sizes: &[60], read: sent },
    Line {
        what: "CPU s a minute at rest",
        scenario: "steady",
        sizes: &[60],
        read: |row| number(row, "/cpu_s_per_min_sched/median", 1.0),
    },
    Line {
        what: "MiB of its own at rest",
        scenario: "steady",
        sizes: &[60],
        read: |row| number(row, "/private_dirty_kB/median", KIB),
    },
    Line {
        what: "MiB resident at rest",
        scenario: "steady",
        sizes: &[60],
        read: |row| number(row, "/rss_kB/median", KIB),
    },
    Line {
        what: "µs for the list of members, one client",
        scenario: "api",
        sizes: &[60],
        read: |row| number(row, "/c1/p50_us", 1.0),
    },
    Line {
        what: "µs for it, eight clients",
        scenario: "api",
        sizes: &[60],
        read: |row| number(row, "/c8/p50_us", 1.0),
    },
    Line {
        what: "MB of the program",
        scenario: "start",
        sizes: &[1],
        read: |row| number(row, "/binary_bytes", 1e6),
    },
];
const KIB: f64 = 1024.0;

fn until_all(row: &Row) -> Vec<f64> {
    row.repetitions("all_s")
}

/// The mean of all hosts; the median where some run an etcd, whose own packets are counted with their agent's.
pub(super) fn sent(row: &Row) -> Vec<f64> {
    number(row, if row.agent() == "equipped" { "/out_Bps/median" } else { "/mean_out_Bps" }, 1.0)
}

fn number(row: &Row, path: &str, unit: f64) -> Vec<f64> {
    row.number(path).map(|value| value / unit).into_iter().collect()
}

/// Median and worst of each figure, and how many times Serf's median is ours.
pub(super) fn table(rows: &[Row]) -> String {
    let before = rows.iter().find(|row| row.agent() == "before").map_or("before", |row| row.text("version"));
    let mut table =
        head(&["median / worst", "members", "chronik-agent", "equipped", before, "Serf", "Serf's by ours"]);
    for Line { what, scenario, sizes, read } in &LINES {
        for size in *sizes {
            let values = ["chronik", "equipped", "before", "serf"].map(|agent| {
                let rows = picked(rows, "peers", scenario).into_iter();
                sorted(rows.filter(|row| row.agent() == agent && row.members() == *size).flat_map(read))
            });
            let ratio = median(&values[3]).zip(median(&values[0])).map(|(serf, ours)| serf / ours);
            let ratio = ratio.map_or("-".to_owned(), figure);
            let [ours, equipped, before, serf] = values.map(|values| shown(&values));
            table +=
                &format!("| {what} | {size} | **{ours}** | {equipped} | {before} | {serf} | {ratio} |\n");
        }
    }
    table
}

/// Simulated clusters by their size.
pub(super) fn sizes(rows: &[Row]) -> String {
    let columns = [
        ("s until all see all", "join", "/seconds"),
        ("kB that each has sent by then", "join", "/sent_kb"),
        ("further s until no rumour is left", "quiet after a join", "/seconds"),
        ("s until all know of a crash", "crash", "/seconds"),
        ("bytes/s of payload at rest", "rest", "/bytes_per_s"),
    ];
    let mut table = head(&[&["members", "clusters"], &columns.map(|(what, ..)| what)[..]].concat());
    for size in picked(rows, "sim", "join").iter().map(|row| row.members()).collect::<BTreeSet<_>>() {
        let of = |scenario| picked(rows, "sim", scenario).into_iter().filter(|row| row.members() == size);
        let cells = columns
            .map(|(_, scenario, path)| shown(&sorted(of(scenario).filter_map(|row| row.number(path)))));
        table += &format!("| {size} | {} | {} |\n", of("join").count(), cells.join(" | "));
    }
    table
}

/// The resident memory of one member of the largest cluster by what is mapped, and its heap by who has allocated it.
pub(super) fn memory(rows: &[Row]) -> String {
    let parts = |scenario, key, unit: f64| {
        let ours = picked(rows, "peers", scenario).into_iter().filter(|row| row.agent() == "chronik");
        let parts = ours.max_by_key(|row| row.members()).into_iter().flat_map(|row| row.parts(key));
        let large = parts.filter(|(_, amount)| *amount >= 4.0 * unit);
        large.map(|(name, amount)| format!("{name} {:.0}", amount / unit)).collect::<Vec<_>>().join(", ")
    };
    format!(
        "{}| resident, by mapping (smaps) | {} |\n| heap, by the module that allocates (heaptrack) | {} |\n",
        head(&["one of 60 at rest", "KiB, from 4 on"]),
        parts("steady", "mapped_kB", 1.0),
        parts("heap", "bytes", KIB),
    )
}

fn sorted(values: impl Iterator<Item = f64>) -> Vec<f64> {
    let mut values: Vec<_> = values.collect();
    values.sort_by(f64::total_cmp);
    values
}

/// Median and worst of sorted values, or the only one.
fn shown(values: &[f64]) -> String {
    match (median(values), values) {
        (Some(middle), [_, .., worst]) => format!("{} / {}", figure(middle), figure(*worst)),
        (only, _) => only.map_or("-".to_owned(), figure),
    }
}

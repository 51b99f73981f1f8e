//! Formats responses as aligned tables, or as one line per JSON field. On a terminal, cells wrap between words to fit
//! its width, so that a name or an address can be copied.

use std::{
    fmt::Display,
    io::{self, Write},
};

use chronik_core::escape::shown;
use chronik_node::api::Time;
use comfy_table::{ColumnConstraint, ContentArrangement, Table, Width, presets};
use serde_json::Value;

use super::{Output, relative_time::ago};

/// The width assumed if the terminal does not report one.
const DEFAULT_WIDTH: u16 = 80;
const COLUMN_GAP: u16 = 2;
/// A column of several words is hard to read if it is narrower than this.
const READABLE_WIDTH: usize = 28;

/// Writes rows with aligned columns, separated by two spaces.
pub(crate) fn write(out: &mut dyn Write, rows: &[Vec<String>]) -> io::Result<()> {
    writeln!(out, "{}", format_aligned(rows, None))
}

/// Writes a table whose first row is its heading.
pub(crate) fn show(output: &mut Output<'_>, rows: &[Vec<String>]) -> io::Result<()> {
    if output.terminal {
        writeln!(output.out, "{}", format_to_fit(rows, width()))
    } else {
        write(output.out, rows)
    }
}

/// Like [`show`], but on a terminal, sorts the rows by `column` in natural order. A pipe keeps the order of the API.
pub(crate) fn show_sorted(
    output: &mut Output<'_>,
    mut rows: Vec<Vec<String>>,
    column: usize,
) -> io::Result<()> {
    if output.terminal
        && let Some((_heading, body)) = rows.split_first_mut()
    {
        body.sort_by(|one, other| alphanumeric_sort::compare_str(&one[column], &other[column]));
    }
    show(output, &rows)
}

/// Writes rows of a label and a value.
pub(crate) fn show_pairs(
    output: &mut Output<'_>,
    pairs: Vec<(impl Into<String>, String)>,
) -> io::Result<()> {
    let rows: Vec<_> = pairs
        .into_iter()
        .map(|(label, value)| vec![label.into(), value])
        .collect();

    let width = if output.terminal { Some(width()) } else { None };
    writeln!(output.out, "{}", format_aligned(&rows, width))
}

/// Joins the items of a cell, or returns a dash if there are none. On a terminal, the cell can wrap between them.
pub(crate) fn join(items: impl Iterator<Item = String>, is_terminal: bool) -> String {
    let items: Vec<String> = items.collect();
    if items.is_empty() {
        return "-".to_owned();
    }
    items.join(if is_terminal { ", " } else { "," })
}

/// Like [`join`], for items of the form `name=value`.
pub(crate) fn join_pairs(
    pairs: impl IntoIterator<Item = (impl Display, impl Display)>,
    is_terminal: bool,
) -> String {
    let items = pairs
        .into_iter()
        .map(|(name, value)| format!("{name}={value}"));
    join(items, is_terminal)
}

/// Returns the terminal's width in columns.
pub(crate) fn width() -> u16 {
    terminal_size::terminal_size().map_or(DEFAULT_WIDTH, |(width, _)| width.0)
}

/// Returns the width of the table without wrapping.
pub(crate) fn natural_width(rows: &[Vec<String>]) -> usize {
    format_aligned(rows, None)
        .lines()
        .map(|line| line.chars().count())
        .max()
        .unwrap_or(0)
}

/// On a terminal, removes these columns in turn until the others fit without much wrapping. Returns true if it has
/// removed any.
pub(crate) fn omit_to_fit(output: &Output<'_>, rows: &mut [Vec<String>], titles: &[&str]) -> bool {
    let mut has_omitted = false;
    for title in titles {
        if output.terminal && readable_width(rows) > usize::from(width()) {
            remove_column(rows, title);
            has_omitted = true;
        }
    }
    has_omitted
}

pub(crate) fn remove_column(rows: &mut [Vec<String>], title: &str) {
    if let Some(column) = rows[0].iter().position(|cell| cell == title) {
        for row in rows {
            row.remove(column);
        }
    }
}

fn readable_width(rows: &[Vec<String>]) -> usize {
    let mut total = 0;
    for (column, least) in least_column_widths(rows).into_iter().enumerate() {
        let cells = rows.iter().filter_map(|row| row.get(column));
        let longest = cells.map(|cell| cell.chars().count()).max().unwrap_or(0);
        total += usize::from(least).max(longest.min(READABLE_WIDTH) + usize::from(COLUMN_GAP));
    }
    total.saturating_sub(usize::from(COLUMN_GAP))
}

/// Returns the width of the table if every cell wraps as much as it can.
pub(crate) fn least_width(rows: &[Vec<String>]) -> usize {
    least_column_widths(rows).into_iter().map(usize::from).sum()
}

/// Lays out a table within `width`. If its words do not fit side by side, each row becomes a block of labelled lines.
fn format_to_fit(rows: &[Vec<String>], width: u16) -> String {
    let Some((heading, body)) = rows.split_first() else {
        return String::new();
    };
    if least_width(rows) <= usize::from(width) || body.is_empty() {
        return format_aligned(rows, Some(width));
    }

    let block = |row: &Vec<String>| {
        let cells = heading
            .iter()
            .zip(row)
            .filter(|(label, cell)| !label.is_empty() && !cell.is_empty());
        let pairs: Vec<_> = cells
            .map(|(label, cell)| vec![label.clone(), cell.clone()])
            .collect();
        format_aligned(&pairs, Some(width))
    };
    Vec::from_iter(body.iter().map(block)).join("\n\n")
}

/// Returns for each column the width of its longest word, with the gap to the next column.
fn least_column_widths(rows: &[Vec<String>]) -> Vec<u16> {
    let mut widths = Vec::new();
    for row in rows {
        widths.resize(widths.len().max(row.len()), 0);
        for (width, cell) in widths.iter_mut().zip(row) {
            let longest = shown(cell)
                .split(' ')
                .map(|word| word.chars().count())
                .max();
            let longest = u16::try_from(longest.unwrap_or(0)).unwrap_or(u16::MAX);
            *width = longest.saturating_add(COLUMN_GAP).max(*width);
        }
    }

    if let Some(last) = widths.last_mut() {
        *last = last.saturating_sub(COLUMN_GAP);
    }
    widths
}

/// Lays out `rows` without borders, and with control characters escaped. With a `width`, long cells wrap between
/// words to fit it.
fn format_aligned(rows: &[Vec<String>], width: Option<u16>) -> String {
    let mut table = Table::new();
    table.load_style(presets::NOTHING);
    if let Some(width) = width {
        table
            .set_content_arrangement(ContentArrangement::Dynamic)
            .set_width(width);
    }

    for row in rows {
        table.add_row(row.iter().map(|cell| shown(cell)));
    }
    let least_widths = least_column_widths(rows);
    let count = least_widths.len();
    for (column, least_width) in table.column_iter_mut().zip(least_widths) {
        let is_last = column.index + 1 == count;
        column.set_padding((0, if is_last { 0 } else { COLUMN_GAP }));
        if width.is_some() {
            column.set_constraint(ColumnConstraint::LowerBoundary(Width::Fixed(least_width)));
        }
    }
    table.trim_fmt()
}

/// Writes a JSON object as one line per field, naming nested fields by their dotted path.
pub(crate) fn show_fields(output: &mut Output<'_>, value: &Value) -> io::Result<()> {
    let mut rows = Vec::new();
    flatten_fields("", value, &mut rows);
    show_pairs(output, rows)
}

/// Adds a row of path and value for each leaf of `value`. The items of an array of objects are numbered from 1;
/// those of any other array share its path.
fn flatten_fields(path: &str, value: &Value, rows: &mut Vec<(String, String)>) {
    match value {
        Value::Object(object) if !object.is_empty() => {
            for (key, value) in object {
                let path = if path.is_empty() {
                    key.clone()
                } else {
                    format!("{path}.{key}")
                };
                flatten_fields(&path, value, rows);
            }
        }
        Value::Array(items) if items.iter().any(Value::is_object) => {
            for (at, item) in items.iter().enumerate() {
                flatten_fields(&format!("{path}.{}", at + 1), item, rows);
            }
        }
        Value::Array(items) if items.len() > 1 => {
            for item in items {
                rows.push((path.to_owned(), format_value(item)));
            }
        }
        Value::Object(_)
        | Value::Array(_)
        | Value::Null
        | Value::Bool(_)
        | Value::Number(_)
        | Value::String(_) => {
            rows.push((path.to_owned(), format_value(value)));
        }
    }
}

/// Formats a JSON value as one line of text. Timestamps are shown as ages.
fn format_value(value: &Value) -> String {
    match value {
        Value::Null => "-".to_owned(),
        Value::Bool(true) => "yes".to_owned(),
        Value::Bool(false) => "no".to_owned(),
        Value::Number(number) => number.to_string(),
        Value::String(text) => Time::try_from(text.clone()).map_or_else(|_| text.clone(), ago),
        Value::Array(items) if items.is_empty() => "-".to_owned(),
        Value::Array(items) => items
            .iter()
            .map(format_value)
            .collect::<Vec<_>>()
            .join(", "),
        Value::Object(object) if object.is_empty() => "-".to_owned(),
        Value::Object(object) => {
            let pairs = object
                .iter()
                .map(|(key, value)| format!("{key}={}", format_value(value)));
            pairs.collect::<Vec<_>>().join(" ")
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn prints_one_line_per_json_field() {
        let value = serde_json::json!({
            "status": "lost", "expect": null, "ok": true, "none": [], "one": ["a"], "two": ["a", "b"],
            "missing": [{"name": "node-1", "since": "now"}], "limits": {"body_bytes": 7},
        });
        let mut out = Vec::new();
        let mut err = Vec::new();

        show_fields(
            &mut Output {
                out: &mut out,
                err: &mut err,
                terminal: false,
            },
            &value,
        )
        .unwrap();

        let expected = [
            "status             lost",
            "expect             -",
            "ok                 yes",
            "none               -",
            "one                a",
            "two                a",
            "two                b",
            "missing.1.name     node-1",
            "missing.1.since    now",
            "limits.body_bytes  7",
        ];
        assert_eq!(
            String::from_utf8(out).unwrap().lines().collect::<Vec<_>>(),
            expected
        );
    }

    #[test]
    fn no_word_is_split_at_any_width() {
        let rows = [
            ["NAME", "ADDR", "STATUS", "ENDPOINTS"],
            [
                "ip-10-0-1-17.eu-west-1.compute.internal",
                "[2001:db8::17]:7946",
                "alive, web failing (status 503)",
                "api=10.0.1.17:8443, web=10.0.1.17:8080",
            ],
        ]
        .map(|row| row.map(str::to_owned).to_vec());

        for width in 20..200 {
            let text = format_to_fit(&rows, width);

            let words = Vec::from_iter(text.split_whitespace());
            for word in rows.iter().flatten().flat_map(|cell| cell.split(' ')) {
                assert!(words.contains(&word), "{word} at {width}:\n{text}");
            }
            // Below 52 columns, the name alone does not fit beside its label.
            let fits = text.lines().all(|line| line.len() <= usize::from(width));
            assert!(fits || width < 52, "{width}:\n{text}");
        }
    }

    #[test]
    fn wraps_cells_on_narrow_terminal() {
        let rows = [vec!["field".to_owned(), "words that do not fit".to_owned()]];

        let width: u16 = 20;
        let text = format_aligned(&rows, Some(width));
        assert!(text.lines().count() > 1, "{text}");
        assert!(
            text.lines().all(|line| line.len() <= usize::from(width)),
            "{text}"
        );

        assert_eq!(format_aligned(&rows, None), "field  words that do not fit");
    }
}

//! Formats responses as aligned tables, or as one line per JSON field. On a terminal, output wraps to fit its width.

use std::io::{self, Write};

use chronik_core::escape::shown;
use comfy_table::{ContentArrangement, Table, presets};
use serde_json::Value;

use super::{Output, relative_time::ago};
use crate::api::Time;

/// The width assumed if the terminal does not report one.
const DEFAULT_WIDTH: u16 = 80;

/// Writes rows with aligned columns, separated by two spaces.
pub(crate) fn write(out: &mut dyn Write, rows: &[Vec<String>]) -> io::Result<()> {
    writeln!(out, "{}", format_aligned(rows, None))
}

/// Writes rows with aligned columns to standard output, wrapping long cells on a terminal.
pub(crate) fn show(output: &mut Output<'_>, rows: &[Vec<String>]) -> io::Result<()> {
    let width = if output.terminal { Some(width()) } else { None };
    writeln!(output.out, "{}", format_aligned(rows, width))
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

/// Lays out `rows` without borders, and with control characters escaped. With a `width`, long cells wrap to fit it.
fn format_aligned(rows: &[Vec<String>], width: Option<u16>) -> String {
    let mut table = Table::new();
    table.load_preset(presets::NOTHING);
    if let Some(width) = width {
        table
            .set_content_arrangement(ContentArrangement::Dynamic)
            .set_width(width);
    }

    for row in rows {
        table.add_row(row.iter().map(|cell| shown(cell)));
    }
    for column in table.column_iter_mut() {
        column.set_padding((0, 2));
    }
    table.trim_fmt()
}

/// Writes a JSON object as one line per field, naming nested fields by their dotted path.
pub(crate) fn show_fields(output: &mut Output<'_>, value: &Value) -> io::Result<()> {
    let mut rows = Vec::new();
    flatten_fields("", value, &mut rows);
    show(output, &rows)
}

/// Adds a row of path and value for each leaf of `value`. The items of an array of objects are numbered from 1;
/// those of any other array share its path.
fn flatten_fields(path: &str, value: &Value, rows: &mut Vec<Vec<String>>) {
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
                rows.push(vec![path.to_owned(), format_value(item)]);
            }
        }
        Value::Object(_)
        | Value::Array(_)
        | Value::Null
        | Value::Bool(_)
        | Value::Number(_)
        | Value::String(_) => {
            rows.push(vec![path.to_owned(), format_value(value)]);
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

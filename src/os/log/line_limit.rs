//! Limits the length of a log line, whatever list or input its event quotes.

use std::borrow::Cow;

use chronik_providers::text::abridged;
use serde_json::{Map, Value};

/// Half of the 16 KiB at which container runtimes split a line.
const MAX_LINE_BYTES: usize = 8 << 10;
/// Limit on each field of a JSON line that is too long. An event quotes its input in a few fields at most.
const MAX_FIELD_BYTES: usize = MAX_LINE_BYTES / 4;

/// Cuts out the middle of a long line, which keeps its subject and its fix. A JSON line is cut within its fields, so
/// that it stays valid.
pub(super) fn shortened(line: &str) -> Cow<'_, str> {
    if line.len() <= MAX_LINE_BYTES {
        return line.into();
    }
    let Ok(fields) = serde_json::from_str::<Map<String, Value>>(line) else {
        return abridged(line, MAX_LINE_BYTES);
    };

    let mut event = Value::Object(fields);
    shorten_strings(&mut event);
    event.to_string().into()
}

fn shorten_strings(value: &mut Value) {
    match value {
        Value::String(text) => *text = abridged(text, MAX_FIELD_BYTES).into_owned(),
        Value::Array(items) => items.iter_mut().for_each(shorten_strings),
        Value::Object(fields) => fields.values_mut().for_each(shorten_strings),
        Value::Null | Value::Bool(_) | Value::Number(_) => {}
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn text_is_cut_in_the_middle_only_beyond_the_limit() {
        let longest = "x".repeat(MAX_LINE_BYTES);
        assert_eq!(shortened(&longest), longest);

        let half = "x".repeat(MAX_LINE_BYTES / 2 - 1);
        assert_eq!(
            shortened(&format!("<{longest}>")),
            format!("<{half}…{half}>")
        );
    }

    #[test]
    fn json_keeps_every_field() {
        let event = |text: &str| json!({"count": 3, "addrs": text, "spans": [{"spec": text}]});
        let line = event(&"\"".repeat(300_000)).to_string();

        let read: Value = serde_json::from_str(&shortened(&line)).unwrap();

        let half = "\"".repeat(MAX_FIELD_BYTES / 2);
        assert_eq!(read, event(&format!("{half}…{half}")));
    }
}

//! etcd's configuration file, read and written without changing the meaning of any value.
//!
//! etcd reads YAML 1.1, in which `off` is a boolean and `010` is octal, and YAML 1.2 emitters add or drop quotes around
//! such values. Scalars are therefore held as source text: verbatim if they were unquoted, and as JSON strings
//! otherwise.

use std::collections::BTreeMap;

use saphyr_parser::{Event, Parser, ScalarStyle, StrInput};
use serde_json::{Map, Value};

/// The maximum nesting depth, which limits recursion. etcd's settings are three levels deep.
const MAX_DEPTH: usize = 32;
const NULLS: &[&str] = &["", "~", "null", "Null", "NULL"];

/// The top-level settings. As in etcd, keys are case-insensitive and the last duplicate wins.
#[derive(Debug)]
pub(crate) struct EtcdYamlDocument(Map<String, Value>);

impl EtcdYamlDocument {
    /// Parses the first document of `text`.
    pub(crate) fn parse(text: &str) -> Result<Self, String> {
        let root = parse_node(&mut Parser::new_from_str(text), &mut BTreeMap::new(), 0)?;
        let settings = match root {
            None | Some(Value::Null) => Map::new(),
            Some(Value::Object(settings)) => settings,
            Some(_) => return Err("expected `key: value` lines".to_owned()),
        };

        let lowercased = settings
            .into_iter()
            .map(|(key, value)| (key.to_lowercase(), value));
        Ok(Self(lowercased.collect()))
    }

    /// Returns the value of a key, unless it is null or empty. A list is joined with commas.
    pub(crate) fn get(&self, key: &str) -> Option<String> {
        let value = self.0.get(key)?;
        // etcd 3.6 nests the discovery endpoints in `discovery-config`.
        let value = value.get("endpoints").unwrap_or(value);
        let items: Vec<String> = items(value).iter().filter_map(scalar).collect();
        Some(items.join(",")).filter(|text| !text.is_empty())
    }

    /// Returns a scalar in the mapping `section`, unless it is null or empty.
    pub(crate) fn get_nested(&self, section: &str, key: &str) -> Option<String> {
        scalar(self.0.get(section)?.get(key)?).filter(|text| !text.is_empty())
    }

    /// Sets a key to a string, or to `true` if there is no value.
    pub(crate) fn set(&mut self, key: &str, value: Option<&str>) {
        self.0.insert(
            key.to_owned(),
            value.map_or_else(|| "true".to_owned(), quote).into(),
        );
    }

    pub(crate) fn remove(&mut self, key: &str) {
        self.0.shift_remove(key);
    }

    pub(crate) fn render(self) -> String {
        format!("---{}\n", render_block(&Value::Object(self.0), "\n"))
    }
}

/// Reads the next node; `None` at the end of a collection or of the input.
///
/// `anchors` collects the values that later aliases can refer to, by the parser's anchor id. `depth` is the number of
/// collections around the node.
fn parse_node<'a>(
    parser: &mut Parser<'a, StrInput<'a>>,
    anchors: &mut BTreeMap<usize, Value>,
    depth: usize,
) -> Result<Option<Value>, String> {
    if depth > MAX_DEPTH {
        return Err("values are nested too deeply".to_owned());
    }
    let Some(next) = parser.next() else {
        return Ok(None);
    };
    let (event, _) = next.map_err(|error| error.to_string())?;

    let (anchor, value) = match event {
        Event::Nothing | Event::StreamStart | Event::DocumentStart(..) => {
            return parse_node(parser, anchors, depth);
        }
        Event::StreamEnd | Event::DocumentEnd | Event::SequenceEnd | Event::MappingEnd => {
            return Ok(None);
        }
        Event::Alias(anchor) => {
            // The parser rejects an unknown anchor, so a missing value belongs to a collection that is still open.
            let value = anchors.get(&anchor).ok_or("an alias refers to itself")?;
            (anchor, value.clone())
        }
        Event::Scalar(text, style, anchor, tag) => {
            // A scalar tagged `!!str` is held in quotes, so that it stays a string. One with any other tag is held as
            // plain text, from which etcd infers the type.
            let is_plain = match tag {
                Some(tag) => tag.suffix != "str",
                None => style == ScalarStyle::Plain,
            };
            (anchor, scalar_source(&text, is_plain))
        }
        Event::SequenceStart(anchor, ..) => {
            let children = parse_children(parser, anchors, depth + 1)?;
            (anchor, Value::Array(children))
        }
        Event::MappingStart(anchor, ..) => {
            let children = parse_children(parser, anchors, depth + 1)?;
            (anchor, build_mapping(&children))
        }
    };

    anchors.insert(anchor, value.clone());
    Ok(Some(value))
}

/// Reads the nodes up to the end of the current collection.
fn parse_children<'a>(
    parser: &mut Parser<'a, StrInput<'a>>,
    anchors: &mut BTreeMap<usize, Value>,
    depth: usize,
) -> Result<Vec<Value>, String> {
    let mut children = Vec::new();
    while let Some(child) = parse_node(parser, anchors, depth)? {
        children.push(child);
    }
    Ok(children)
}

/// Returns a scalar as it is held: null, its verbatim text if it is plain, or else a JSON string.
fn scalar_source(text: &str, is_plain: bool) -> Value {
    if !is_plain || text.contains('\n') {
        return quote(text).into();
    }
    if NULLS.contains(&text) {
        return Value::Null;
    }
    text.into()
}

/// Builds a mapping from alternating keys and values, and expands merge keys.
fn build_mapping(children: &[Value]) -> Value {
    let mut map = Map::new();
    for [key, value] in children.as_chunks().0 {
        if key == "<<" {
            // The first of several merged mappings takes precedence, so it is applied last.
            for merged in items(value).iter().rev().filter_map(Value::as_object) {
                map.extend(merged.clone());
            }
        } else {
            map.insert(scalar(key).unwrap_or_default(), value.clone());
        }
    }
    Value::Object(map)
}

/// Renders `value` as the YAML text that follows `key:` or `-`. `newline` includes the indentation.
fn render_block(value: &Value, newline: &str) -> String {
    let render_entry = |head: &str, child| {
        let child = render_block(child, &format!("{newline}  "));
        format!("{newline}{head}{child}")
    };

    match value {
        Value::String(source) => format!(" {source}"),
        Value::Array(items) if !items.is_empty() => {
            items.iter().map(|item| render_entry("-", item)).collect()
        }
        Value::Object(map) if !map.is_empty() => map
            .iter()
            .map(|(key, value)| render_entry(&render_key(key), value))
            .collect(),
        // The JSON of null and of an empty collection is also valid YAML.
        Value::Null | Value::Bool(_) | Value::Number(_) | Value::Array(_) | Value::Object(_) => {
            format!(" {value}")
        }
    }
}

/// Renders a key with its colon, in quotes if necessary.
fn render_key(key: &str) -> String {
    let is_plain_char = |char: char| char.is_ascii_alphanumeric() || char == '-';
    if !key.is_empty() && key.chars().all(is_plain_char) {
        format!("{key}:")
    } else {
        quote(key) + ":"
    }
}

fn items(value: &Value) -> &[Value] {
    value
        .as_array()
        .map_or(std::slice::from_ref(value), Vec::as_slice)
}

fn quote(text: &str) -> String {
    Value::from(text).to_string()
}

fn scalar(value: &Value) -> Option<String> {
    value
        .as_str()
        .map(|source| serde_json::from_str(source).unwrap_or_else(|_| source.to_owned()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn values_keep_their_yaml_1_1_meaning() {
        let text = "proxy: 'off'\ncount: 010\nclient: &tls {auto-tls: yes}\npeer:\n  <<: *tls\nName: a\nName: b\n";
        assert_eq!(
            EtcdYamlDocument::parse(text).unwrap().render(),
            "---\nproxy: \"off\"\ncount: 010\nclient:\n  auto-tls: yes\npeer:\n  auto-tls: yes\nname: b\n"
        );
    }

    #[test]
    fn empty_values_are_unset() {
        for text in [
            "",
            "# comment",
            "---\n",
            "wal-dir:",
            "wal-dir: ''",
            "{\"wal-dir\": null}",
        ] {
            assert_eq!(
                EtcdYamlDocument::parse(text).unwrap().get("wal-dir"),
                None,
                "{text}"
            );
        }
    }

    #[test]
    fn other_formats_are_rejected() {
        for text in [
            "ETCD_NAME=a",
            "- a",
            "a: [",
            "a: &a [*a]",
            &"- ".repeat(10_000),
        ] {
            assert!(EtcdYamlDocument::parse(text).is_err(), "{text}");
        }
    }
}

//! Parses documents that list addresses, whether written by hand, by other programs, or in Prometheus format.

use std::{collections::BTreeSet, num::NonZeroU16};

use serde_json::Value;

use crate::{
    address::{self, Address, AddressFault},
    failure::Failure,
    resolve_hosts::HostNameResolver,
    sanitize::one_line_excerpt,
    seeds::{Coverage, Seeds},
    text,
    validate_poll_results::MAX_ADDRS,
};

/// Size limit of an address list from a file or command: [`MAX_ADDRS`] names of the maximum length, which is 253.
pub(crate) const MAX_DOCUMENT_BYTES: usize = 4 << 20;

/// Limit on the values in a JSON document, which take many times their size in memory. Allows one Prometheus group with
/// a few labels for each address.
const MAX_JSON_VALUES: usize = 8 * MAX_ADDRS;

/// Number of invalid entries that get a warning of their own.
const MAX_REPORTED: usize = 8;

/// Removes the credentials from an entry that a message quotes.
pub(crate) type Redact<'a> = &'a (dyn Fn(&str) -> String + Sync);

/// Parses a seed file's contents without resolving host names. Returns a warning for each invalid entry, or a single
/// message if the whole file is unusable.
#[cfg(feature = "file")]
pub(crate) fn problems(document: &[u8]) -> Vec<String> {
    match ParsedAddressList::read(document, &str::to_owned) {
        Ok(list) => list.warnings,
        Err(problem) => vec![problem],
    }
}

/// Parses an address list from a file, a command or an HTTP endpoint, and resolves the names in it. If `port` is set,
/// it overrides the port of every address. An invalid entry or unresolvable name is only a warning, unless no address
/// is left.
///
/// # Errors
/// Returns a message that completes "the document ".
pub(crate) async fn seeds(
    document: &[u8],
    port: Option<NonZeroU16>,
    names: &HostNameResolver,
    redact: Redact<'_>,
) -> Result<Seeds, Failure> {
    let ParsedAddressList {
        mut addrs,
        warnings,
        is_truncated,
        ..
    } = ParsedAddressList::read(document, redact)?;
    // Only a JSON list without entries gets here empty. It is valid, but `look_up` would fail for lack of addresses.
    if addrs.is_empty() {
        return Ok(Seeds::default());
    }

    if port.is_some() {
        for addr in &mut addrs {
            addr.port = port;
        }
    }

    let found = names.look_up(&addrs).await;
    let explain = |fault: &str| format!("lists no address that can be resolved: {fault}");
    let mut lookup = found.map_err(|error| error.map_message(explain))?;

    lookup.warnings.splice(..0, warnings);
    if is_truncated {
        lookup.coverage = lookup.coverage.max(Coverage::Unresolved);
    }
    Ok(lookup)
}

/// The addresses parsed from a seed file or a command's output.
#[derive(Debug, Default, PartialEq, Eq)]
struct ParsedAddressList {
    /// The valid addresses, in document order.
    addrs: Vec<Address>,
    /// One-line warnings about entries that are not valid addresses.
    warnings: Vec<String>,
    /// The text of each entry in `addrs`, used to skip duplicates.
    seen: BTreeSet<String>,
    /// Number of entries that are not valid addresses.
    invalid: usize,
    /// The first [`MAX_REPORTED`] of those entries.
    reported: Vec<InvalidEntry>,
    /// True if the list has more than [`MAX_ADDRS`] addresses.
    is_truncated: bool,
}

/// An entry that is not a valid address.
#[derive(Debug, PartialEq, Eq)]
struct InvalidEntry {
    text: String,
    line: Option<usize>,
    fault: AddressFault,
}

impl ParsedAddressList {
    /// Parses a document: lines of addresses or DNS records, a JSON list of addresses, or Prometheus groups with
    /// `targets`.
    ///
    /// # Errors
    /// Fails if there is no valid address, with a message that completes "the document ". `[]` is not an error, but an
    /// empty document is, because it may be half written or come from a program that failed.
    fn read(document: &[u8], redact: Redact<'_>) -> Result<Self, String> {
        let text = text::decode_commented(document).map_err(|e| format!("cannot be read: {e}"))?;

        let mut list = Self::default();
        if is_json(&text) {
            let entry_count = list.add_json(&parse_json(&text)?)?;
            if entry_count == 0 {
                return Ok(list);
            }
        } else {
            // A list that is not JSON may be in brackets too, as in `[a, b]`.
            for (line, number) in address::without_brackets(&text).lines().zip(1..) {
                list.add_line(line, number);
                if list.is_truncated {
                    break;
                }
            }
        }
        for entry in &list.reported {
            list.warnings.push(entry.warning(redact));
        }
        list.warn_about_limits();

        if !list.addrs.is_empty() {
            return Ok(list);
        }
        if list.warnings.is_empty() {
            return Err("lists no address".to_owned());
        }
        Err(format!("lists no address: {}", list.warnings.join("; ")))
    }

    /// Adds a warning for each limit that the document has exceeded.
    fn warn_about_limits(&mut self) {
        if self.invalid > MAX_REPORTED {
            let unreported = self.invalid - MAX_REPORTED;
            self.warnings
                .push(format!("{unreported} more entries are not addresses"));
        }
        if self.is_truncated {
            self.warnings.push(format!(
                "more than {MAX_ADDRS} addresses: only the first {MAX_ADDRS} are used"
            ));
        }
    }

    /// Adds the addresses on one line, which is either a DNS record or a list of addresses.
    fn add_line(&mut self, line: &str, number: usize) {
        let line = without_comment(line);
        // The longest DNS record that is recognised has eight fields.
        let fields: Vec<_> = line.split_whitespace().take(9).collect();
        let is_number = |field: &&str| field.parse::<u16>().is_ok();

        match fields[..] {
            // An SRV record from `dig +short`, `dig` or `host`. The target `.` means that the service is not offered.
            [priority, weight, port, target]
            | [_, _, "IN", "SRV", priority, weight, port, target]
            | [_, "has", "SRV", "record", priority, weight, port, target]
                if [priority, weight, port].iter().all(is_number) =>
            {
                if target != "." {
                    self.add_entry(&format!("{target}:{port}"), Some(number));
                }
            }
            [_, _, "IN", "A" | "AAAA", ip]
            | [_, "has", "address", ip]
            | [_, "has", "IPv6", "address", ip] => {
                self.add_entry(ip, Some(number));
            }
            // `dig` prints these records along with the answer. They hold no seed, and deserve no warning.
            [_, _, "IN", "CNAME" | "NS", _] => {}
            // The dashes are those of a YAML list.
            _ => {
                for entry in address::split_list(line) {
                    if !matches!(entry, "-" | "---") {
                        self.add_entry(entry, Some(number));
                    }
                }
            }
        }
    }

    /// Adds the addresses from a JSON list, and returns the number of entries, valid or not.
    fn add_json(&mut self, list: &Value) -> Result<usize, String> {
        let wrong_shape = "is JSON, but not a list of addresses: write [\"10.0.0.1:7946\"], or \
                           Prometheus' [{\"targets\": […]}]";

        let mut entry_count = 0;
        for item in list.as_array().ok_or(wrong_shape)? {
            // An item is either a Prometheus group or a single address.
            let targets = match item.as_object() {
                Some(group) => match group.get("targets") {
                    Some(Value::Array(targets)) => targets.as_slice(),
                    // Go encodes an empty list as null.
                    Some(Value::Null) => continue,
                    _ => return Err(wrong_shape.to_owned()),
                },
                None => std::slice::from_ref(item),
            };

            for target in targets {
                let entry = target.as_str().ok_or(wrong_shape)?;
                self.add_entry(entry.trim(), None);
                entry_count += 1;
            }
        }
        Ok(entry_count)
    }

    /// Adds one address or URL, unless it is invalid, a duplicate, or over the limit.
    fn add_entry(&mut self, entry: &str, line: Option<usize>) {
        if self.is_truncated {
            return;
        }

        let entry = address::authority(entry);
        let addr = match entry.parse() {
            Ok(addr) => addr,
            Err(fault) => {
                self.record_invalid(entry, line, fault);
                return;
            }
        };

        if self.seen.contains(entry) {
            return;
        }
        if self.addrs.len() == MAX_ADDRS {
            self.is_truncated = true;
            return;
        }
        self.seen.insert(entry.to_owned());
        self.addrs.push(addr);
    }

    /// Counts an entry that is not an address, and keeps it if it is among the first [`MAX_REPORTED`].
    fn record_invalid(&mut self, entry: &str, line: Option<usize>, fault: AddressFault) {
        self.invalid += 1;
        if self.invalid > MAX_REPORTED {
            return;
        }

        self.reported.push(InvalidEntry {
            text: entry.to_owned(),
            line,
            fault,
        });
    }
}

impl InvalidEntry {
    fn warning(&self, redact: Redact<'_>) -> String {
        let place = match self.line {
            Some(line) => format!("line {line}: "),
            None => String::new(),
        };
        let problem = if address::parse_port(&self.text).is_ok() {
            "is a number, not an address: write a port as HOST:PORT".to_owned()
        } else {
            self.fault.to_string()
        };

        // Redact before truncating, because a truncated credential would not be recognised.
        let excerpt = one_line_excerpt(&redact(&self.text));
        format!("{place}`{excerpt}` {problem}")
    }
}

/// Removes a comment: from `#` or ` //` to the end of the line, or a whole line that begins with `//` or, as in `dig`,
/// with `;`.
fn without_comment(line: &str) -> &str {
    let mut line = line.trim_start();
    if line.starts_with(';') || line.starts_with("//") {
        return "";
    }

    for marker in ["#", " //", "\t//"] {
        if let Some((before, _)) = line.split_once(marker) {
            line = before;
        }
    }
    line
}

fn parse_json(text: &str) -> Result<Value, String> {
    // The values are counted before they are allocated, by the punctuation that precedes them.
    let estimated_values = text
        .bytes()
        .filter(|byte| matches!(byte, b',' | b'[' | b'{'))
        .count();
    if estimated_values > MAX_JSON_VALUES {
        return Err(format!(
            "has more than the limit of {MAX_JSON_VALUES} JSON values"
        ));
    }

    serde_json::from_str(text).map_err(|e| format!("is not valid JSON: {e}"))
}

/// Returns true if a document looks like JSON. A leading `[` is not enough, because it may begin an IPv6 address.
fn is_json(text: &str) -> bool {
    let text = text.trim_start();
    let next = text.strip_prefix('[').map(str::trim_start);
    text.starts_with('{') || next.is_some_and(|next| next.starts_with(['"', '{', '[', ']']))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the addresses, each as `HOST` or `HOST:PORT`, and the warnings.
    fn parse_addrs_and_warnings(document: &str) -> Result<(Vec<String>, Vec<String>), String> {
        let listed = ParsedAddressList::read(document.as_bytes(), &str::to_owned)?;
        let shown = |addr: &Address| match addr.port {
            Some(port) if addr.host.to_string().contains(':') => format!("[{}]:{port}", addr.host),
            Some(port) => format!("{}:{port}", addr.host),
            None => addr.host.to_string(),
        };
        Ok((listed.addrs.iter().map(shown).collect(), listed.warnings))
    }

    #[test]
    fn parses_every_supported_list_format() {
        let expected = ["10.0.0.1:7946", "node-2.example.com", "[fd00::1]:1"];

        for document in [
            "10.0.0.1:7946\nnode-2.example.com\n[fd00::1]:1\n",
            "# servers\r\n10.0.0.1:7946,node-2.example.com # two\r\n\r\n\t[fd00::1]:1",
            "10.0.0.1:7946 node-2.example.com [fd00::1]:1",
            "\u{feff}10.0.0.1:7946\rnode-2.example.com;[fd00::1]:1\r10.0.0.1:7946",
            "\"10.0.0.1:7946\"\n'node-2.example.com'\n\"[fd00::1]:1\"\n",
            "['10.0.0.1:7946', 'node-2.example.com', '[fd00::1]:1']\n",
            "---\n- 10.0.0.1:7946 // one\n// 10.0.0.9\n- node-2.example.com\n- '[fd00::1]:1'\n",
            "http://10.0.0.1:7946/\nhttps://me:secret@node-2.example.com/path\ntcp://[fd00::1]:1\n",
            ";; no reply from 10.0.0.53#53\n0 5 7946 10.0.0.1\n0 0 0 .\nnode-2.example.com\n[fd00::1]:1",
            r#"["10.0.0.1:7946", "node-2.example.com", "[fd00::1]:1"]"#,
            "[\n  {\"targets\": [\"10.0.0.1:7946\", \"node-2.example.com\"], \"labels\": {\"env\": \"prod\"}},\n  \
             {\"targets\": [\"[fd00::1]:1\"]}\n]\n",
        ] {
            let (addrs, warnings) = parse_addrs_and_warnings(document).expect(document);

            assert_eq!(addrs, expected, "{document}");
            assert!(warnings.is_empty(), "{document}: {warnings:?}");
        }
    }

    #[test]
    fn leading_bracket_of_an_ipv6_address_does_not_start_json() {
        let (addrs, warnings) = parse_addrs_and_warnings("[fd00::1]:1").unwrap();

        assert_eq!(addrs, ["[fd00::1]:1"]);
        assert!(warnings.is_empty(), "{warnings:?}");
    }

    #[test]
    fn empty_json_list_gives_neither_addresses_nor_warnings() {
        for empty in [
            "[]",
            " [ ]\n",
            r#"[{"targets": []}]"#,
            r#"[{"targets": null}]"#,
        ] {
            assert_eq!(
                parse_addrs_and_warnings(empty),
                Ok((vec![], vec![])),
                "{empty}"
            );
        }
    }

    /// The lines are the output of `dig` and `host`.
    #[test]
    fn extracts_target_from_dns_records() {
        for (line, addr) in [
            ("0 5 8301 node-2.test.", "node-2.test.:8301"),
            (
                "_a._udp.test.\t30\tIN\tSRV\t0 5 8301 node-2.test.",
                "node-2.test.:8301",
            ),
            (
                "_a._udp.test has SRV record 0 5 8301 node-2.test.",
                "node-2.test.:8301",
            ),
            (
                "a.test. 30 IN CNAME b.test.\nb.test. 30 IN A 10.0.0.1",
                "10.0.0.1",
            ),
            ("a.test has IPv6 address fd00::1", "fd00::1"),
        ] {
            let (addrs, warnings) = parse_addrs_and_warnings(line).expect(line);

            assert_eq!(addrs, [addr], "{line}");
            assert!(warnings.is_empty(), "{line}: {warnings:?}");
        }
    }

    #[test]
    fn truncates_long_list_with_warning() {
        let document: String = (1..=20_000).map(|port| format!("a:{port} ")).collect();

        let (addrs, warnings) = parse_addrs_and_warnings(&document).unwrap();

        assert_eq!(addrs.len(), MAX_ADDRS);
        assert_eq!(addrs.last().unwrap().as_str(), "a:16384");
        assert_eq!(
            warnings,
            ["more than 16384 addresses: only the first 16384 are used"]
        );
    }

    #[test]
    fn reports_the_first_eight_invalid_entries_and_counts_the_rest() {
        let host_and_100_numbers = format!("a{}", " 8301".repeat(100));

        let (_, warnings) = parse_addrs_and_warnings(&host_and_100_numbers).unwrap();

        // Each number is invalid. The first `MAX_REPORTED` (8) get a warning each, and a last one counts the other 92.
        assert_eq!(
            warnings[0],
            "line 1: `8301` is a number, not an address: write a port as HOST:PORT"
        );
        assert_eq!(
            warnings[MAX_REPORTED..],
            ["92 more entries are not addresses"]
        );
    }

    #[test]
    fn rejects_json_with_too_many_values() {
        let json = format!("[{}\"a\"]", "\"a\",".repeat(MAX_JSON_VALUES));

        assert_eq!(
            parse_addrs_and_warnings(&json).unwrap_err(),
            "has more than the limit of 131072 JSON values"
        );
    }

    #[test]
    fn skips_invalid_entry_with_warning() {
        let bad_port = "has a bad port: a port is a number from 1 to 65535";

        let (addrs, warnings) =
            parse_addrs_and_warnings("10.0.0.1\n\n10.0.0.2:x 10.0.0.3\n").unwrap();
        assert_eq!(addrs, ["10.0.0.1", "10.0.0.3"]);
        assert_eq!(warnings, [format!("line 3: `10.0.0.2:x` {bad_port}")]);

        // A JSON entry has no line number.
        let (_, warnings) = parse_addrs_and_warnings(r#"["a", "b:0"]"#).unwrap();
        assert_eq!(warnings, [format!("`b:0` {bad_port}")]);
    }

    #[test]
    fn rejects_document_without_valid_addresses() {
        for (document, fault) in [
            ("", "lists no address"),
            ("# nothing yet\n", "lists no address"),
            (
                "a:x",
                "lists no address: line 1: `a:x` has a bad port: a port is a number from 1 to 65535",
            ),
            (
                r#"["10.0.0.1""#,
                "is not valid JSON: EOF while parsing a list at line 1 column 11",
            ),
            (
                r#"{"targets": ["a"]}"#,
                "is JSON, but not a list of addresses: write [\"10.0.0.1:7946\"], or Prometheus' [{\"targets\": […]}]",
            ),
        ] {
            assert_eq!(
                parse_addrs_and_warnings(document),
                Err(fault.to_owned()),
                "{document}"
            );
        }

        for document in ["[1]", "[[]]", r#"[{"a": 1}]"#] {
            assert!(parse_addrs_and_warnings(document).is_err(), "{document}");
        }
    }

    #[test]
    fn rejects_document_that_is_not_utf8() {
        let no_redaction = str::to_owned;

        let error = ParsedAddressList::read(b"a\nb\xff", &no_redaction).unwrap_err();

        assert!(error.contains("line 2 is not valid UTF-8"), "{error}");
    }

    #[test]
    fn eighth_invalid_entry_still_has_a_warning_of_its_own() {
        let (_, warnings) = parse_addrs_and_warnings(&format!("a{}", " 8301".repeat(8))).unwrap();

        let warning = "line 1: `8301` is a number, not an address: write a port as HOST:PORT";
        assert_eq!(warnings, [warning; 8]);
    }

    #[test]
    fn json_list_of_only_invalid_entries_is_not_an_empty_list() {
        assert_eq!(
            parse_addrs_and_warnings(r#"["b:0"]"#).unwrap_err(),
            "lists no address: `b:0` has a bad port: a port is a number from 1 to 65535"
        );
    }

    #[test]
    fn accepts_json_with_exactly_the_limit_of_values() {
        let json = format!("[{}\"a\"]", "\"a\",".repeat(MAX_JSON_VALUES - 1));

        assert_eq!(parse_addrs_and_warnings(&json).unwrap().0, ["a"]);
    }
}

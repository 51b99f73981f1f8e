//! Parses an environment file as systemd.exec(5) describes it, and explains each line that has no effect.
//!
//! Unlike the agent's other files, this one is not decoded from UTF-16 or stripped of a byte order mark, because the
//! unit would then run with other settings than `--check` has verified.

use std::collections::BTreeMap;

/// A file with more is of the wrong kind.
const MAX_WARNINGS: usize = 50;
const BYTE_ORDER_MARK: &[u8] = b"\xef\xbb\xbf";

/// What systemd takes from an environment file.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct EnvironmentFile {
    /// The assignments that take effect.
    pub variables: BTreeMap<String, String>,
    /// What systemd ignores, or reads differently than it looks. No warning quotes the file, which holds secrets.
    pub warnings: Vec<String>,
}

pub(super) fn parse(bytes: &[u8]) -> EnvironmentFile {
    let mut parser = Parser {
        rest: bytes,
        line: 1,
        assigned_in: BTreeMap::new(),
        file: EnvironmentFile::default(),
    };

    let is_usable = !bytes.contains(&0) && parser.read_all().is_some();
    if !is_usable {
        let line = parser.line;
        let warning = format!(
            "line {line}: systemd ignores the whole file, because it is not UTF-8 text: save it as UTF-8"
        );
        return EnvironmentFile {
            variables: BTreeMap::new(),
            warnings: vec![warning],
        };
    }

    let mut file = parser.file;
    if file.warnings.len() > MAX_WARNINGS {
        let hidden = file.warnings.len() - MAX_WARNINGS;
        file.warnings.truncate(MAX_WARNINGS);
        file.warnings
            .push(format!("later lines: {hidden} more warnings are not shown"));
    }
    file
}

struct Parser<'a> {
    rest: &'a [u8],
    line: usize,
    /// The line that has set each variable.
    assigned_in: BTreeMap<String, usize>,
    file: EnvironmentFile,
}

impl Parser<'_> {
    /// Returns `None` if an assignment is not UTF-8.
    fn read_all(&mut self) -> Option<()> {
        loop {
            self.take_while(is_space);
            match self.rest.first() {
                None => return Some(()),
                Some(b'#' | b';') => self.skip_comment(),
                Some(_) => self.read_assignment()?,
            }
        }
    }

    fn skip_comment(&mut self) {
        let comment = self.take_while(|byte| !is_line_end(byte));

        let next_line = self.rest.strip_prefix(b"\n").unwrap_or_default();
        if comment.ends_with(b"\\") && begins_with_assignment(next_line) {
            let text = "before version 254, systemd ignores the next line: remove the backslash after the comment";
            self.warn(self.line, text);
        }
    }

    fn read_assignment(&mut self) -> Option<()> {
        let line = self.line;
        // Even an equals sign begins a name.
        let mut name = Vec::from_iter(self.next_if(|_| true));
        name.extend(self.take_while(|byte| byte != b'=' && !is_line_end(byte)));
        if self.next_if(|byte| byte == b'=').is_none() {
            self.warn_ignored(line, &name, "write NAME=VALUE, or begin a comment with #");
            return Some(());
        }

        // The value may span several lines, so it is consumed even if the name is invalid.
        let (value, has_comment) = self.read_value(line);
        let value = String::from_utf8(value).ok()?;
        let name = str::from_utf8(&name).ok()?.trim_end_matches([' ', '\t']);
        if !is_valid_name(name) {
            let fix = "use only letters, digits and underscores in the name, and no digit first";
            self.warn_ignored(line, name.as_bytes(), fix);
            return Some(());
        }

        if has_comment {
            let text = format!(
                "the comment is part of the value of {name}: move it to a line of its own, or quote the value"
            );
            self.warn(line, &text);
        }
        if let Some(earlier) = self.assigned_in.insert(name.to_owned(), line) {
            let text =
                format!("this replaces the value of {name} in line {earlier}: keep only one");
            self.warn(line, &text);
        }
        self.file.variables.insert(name.to_owned(), value);
        Some(())
    }

    /// Consumes quoted parts and then the rest of the line, in which quotes are literal. Also returns whether that rest
    /// looks like it has a comment.
    fn read_value(&mut self, line: usize) -> (Vec<u8>, bool) {
        let mut value = Vec::new();
        let mut follows_space;
        loop {
            follows_space = !self
                .take_while(|byte| matches!(byte, b' ' | b'\t'))
                .is_empty();
            let Some(quote) = self.next_if(|byte| matches!(byte, b'"' | b'\'')) else {
                break;
            };
            if !self.read_quoted(quote, &mut value) {
                self.warn(
                    line,
                    "the quote is not closed, so the value includes the rest of the file: close it",
                );
            }
        }

        let rest = self.read_rest_of_line();
        let has_comment = (follows_space && rest.starts_with(b"#"))
            || rest
                .windows(2)
                .any(|pair| is_space(pair[0]) && pair[1] == b'#');
        value.extend(rest);
        (value, has_comment)
    }

    /// Appends the text up to the closing `quote` to `value`, and returns false if there is none. Only double quotes
    /// know escapes.
    fn read_quoted(&mut self, quote: u8, value: &mut Vec<u8>) -> bool {
        while let Some(byte) = self.next_if(|_| true) {
            if byte == quote {
                return true;
            }
            if quote != b'"' || byte != b'\\' {
                value.push(byte);
                continue;
            }

            match self.next_if(|next| b"\"\\`$\n".contains(&next)) {
                // The line is continued.
                Some(b'\n') => {}
                Some(escaped) => value.push(escaped),
                // Before any other character, the backslash is literal.
                None => value.push(b'\\'),
            }
        }
        false
    }

    /// Returns the rest of the line, without trailing whitespace. A backslash escapes any character.
    fn read_rest_of_line(&mut self) -> Vec<u8> {
        let mut value = Vec::new();
        let mut trimmed_len = 0;
        while let Some(byte) = self.next_if(|byte| !is_line_end(byte)) {
            if byte == b'\\' {
                if begins_with_assignment(self.rest.strip_prefix(b"\n").unwrap_or_default()) {
                    let text = "the backslash makes the next line part of this value: remove it, or quote the value";
                    self.warn(self.line, text);
                }

                // An escaped line end continues the line.
                let escaped = self.next_if(|_| true);
                value.extend(escaped.filter(|escaped| !is_line_end(*escaped)));
            } else {
                value.push(byte);
            }

            if !is_space(byte) {
                trimmed_len = value.len();
            }
        }
        value.truncate(trimmed_len);
        value
    }

    fn take_while(&mut self, accepts: impl Fn(u8) -> bool) -> Vec<u8> {
        std::iter::from_fn(|| self.next_if(&accepts)).collect()
    }

    fn next_if(&mut self, accepts: impl Fn(u8) -> bool) -> Option<u8> {
        let (&byte, rest) = self.rest.split_first()?;
        if !accepts(byte) {
            return None;
        }

        self.rest = rest;
        let begins_crlf = byte == b'\r' && rest.starts_with(b"\n");
        if is_line_end(byte) && !begins_crlf {
            self.line += 1;
        }
        Some(byte)
    }

    /// Warns about a line that begins with `start`. `fix` applies unless that shows a more specific mistake.
    fn warn_ignored(&mut self, line: usize, start: &[u8], fix: &str) {
        let fix = if start.starts_with(BYTE_ORDER_MARK) {
            "save the file without a byte order mark"
        } else if start.starts_with(b"export ") || start.starts_with(b"export\t") {
            "remove `export`"
        } else {
            fix
        };
        self.warn(line, &format!("systemd ignores this line: {fix}"));
    }

    fn warn(&mut self, line: usize, text: &str) {
        self.file.warnings.push(format!("line {line}: {text}"));
    }
}

fn is_valid_name(name: &str) -> bool {
    let is_allowed = |char: char| char.is_ascii_alphanumeric() || char == '_';
    name.chars().all(is_allowed) && !name.starts_with(|char: char| char.is_ascii_digit())
}

fn begins_with_assignment(text: &[u8]) -> bool {
    let is_in_name =
        |byte: &&u8| byte.is_ascii_uppercase() || byte.is_ascii_digit() || **byte == b'_';
    let length = text.iter().take_while(is_in_name).count();
    length > 0 && text.get(length) == Some(&b'=')
}

fn is_line_end(byte: u8) -> bool {
    matches!(byte, b'\n' | b'\r')
}

fn is_space(byte: u8) -> bool {
    matches!(byte, b' ' | b'\t') || is_line_end(byte)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Each text sets only `A`. Comments and lines that are not valid assignments are skipped.
    #[test]
    fn values_are_read_as_systemd_reads_them() {
        for (rule, text, expected) in [
            ("the line ending is dropped", "A=x/y+z==\r\n", "x/y+z=="),
            (
                "other lines are skipped, spaces are trimmed, and `$` is literal",
                "# B='\n; C=1\nexport D=1\nE\n1F=1\n  A = $x y  \n",
                "$x y",
            ),
            (
                "the last assignment wins, and an inner quote or `#` is literal",
                "A=old\nA=it's # kept",
                "it's # kept",
            ),
            (
                "single quotes keep newlines and backslashes",
                "A='{\n\"k\": \"\\n\"}'\n",
                "{\n\"k\": \"\\n\"}",
            ),
            (
                "double quotes unescape a quote and a backslash, but not `n`",
                r#"A="a\"b\\c\n " "#,
                r#"a"b\c\n "#,
            ),
            (
                "a backslash joins lines or keeps a trailing space",
                "A=a\\\nb\\ ",
                "ab ",
            ),
            ("a value may be empty", "A=", ""),
            (
                "a CR ends a comment and a line without `=`",
                "# c\rB\rA=1\r",
                "1",
            ),
            (
                "before CRLF, a backslash removes only the CR",
                "A=a\\\r\n",
                "a",
            ),
        ] {
            assert_eq!(
                parse(text.as_bytes()).variables,
                [("A".to_owned(), expected.to_owned())].into(),
                "{rule}: {text}"
            );
        }
    }

    #[test]
    fn each_ignored_line_has_a_warning_that_does_not_quote_it() {
        for (text, expected) in [
            (
                "export A=secret",
                "line 1: systemd ignores this line: remove `export`",
            ),
            (
                "\u{feff}A=secret",
                "line 1: systemd ignores this line: save the file without a byte order mark",
            ),
            (
                "\u{feff}# secret",
                "line 1: systemd ignores this line: save the file without a byte order mark",
            ),
            (
                "#\r\n\r\nsecret\r\n",
                "line 3: systemd ignores this line: write NAME=VALUE",
            ),
            (
                "#\r\rA: secret",
                "line 3: systemd ignores this line: write NAME=VALUE",
            ),
            (
                "\nA-B=secret",
                "line 2: systemd ignores this line: use only",
            ),
            (
                "=secret",
                "line 1: systemd ignores this line: write NAME=VALUE",
            ),
        ] {
            let file = parse(text.as_bytes());

            assert!(file.variables.is_empty(), "{text:?}");
            assert_eq!(file.warnings.len(), 1, "{text:?}");
            assert!(file.warnings[0].starts_with(expected), "{file:?}");
            assert!(!file.warnings[0].contains("secret"), "{file:?}");
        }
    }

    #[test]
    fn text_that_systemd_reads_differently_than_it_looks_has_a_warning() {
        for (text, expected) in [
            ("A=1\nB='x\nC=3\n", "line 2: the quote is not closed"),
            (
                "A=a\\\nB=b\n",
                "line 1: the backslash makes the next line part of this value",
            ),
            (
                "A=1\nA=2\n",
                "line 2: this replaces the value of A in line 1",
            ),
            (
                "A=1 # why\n",
                "line 1: the comment is part of the value of A",
            ),
            (
                "# why \\\nA=1\n",
                "line 1: before version 254, systemd ignores the next line",
            ),
        ] {
            let warnings = parse(text.as_bytes()).warnings;

            assert_eq!(warnings.len(), 1, "{text:?}");
            assert!(warnings[0].starts_with(expected), "{warnings:?}");
        }
    }

    #[test]
    fn only_a_comment_may_have_another_encoding() {
        let in_comment = parse(b"# caf\xe9\nA=1\n");
        let in_value = parse(b"A=1\nB=caf\xe9\n");
        let utf_16 = parse(b"A\0=\x001\0");

        assert_eq!(in_comment.variables.len(), 1);
        assert!(in_comment.warnings.is_empty());
        for file in [in_value, utf_16] {
            assert!(file.variables.is_empty());
            assert!(
                file.warnings[0].contains("systemd ignores the whole file"),
                "{file:?}"
            );
        }
    }

    #[test]
    fn warnings_are_limited() {
        let warnings = parse("x\n".repeat(100).as_bytes()).warnings;

        assert_eq!(warnings.len(), MAX_WARNINGS + 1);
        assert_eq!(
            warnings[MAX_WARNINGS],
            "later lines: 50 more warnings are not shown"
        );
    }
}

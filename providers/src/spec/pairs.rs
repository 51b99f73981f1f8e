//! Parses a spec into `key=value` pairs, and prints pairs back as text.
//!
//! The grammar is a superset of HashiCorp go-discover's. Every string that go-discover accepts gives the same pairs
//! here, unless a key or value begins with a single quote, which starts a quoted string here but is an ordinary
//! character there. Any whitespace separates pairs, not only a space.

use std::{collections::BTreeSet, fmt, iter::Peekable, str::CharIndices};

/// A key and its value, unquoted.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Pair {
    /// The key.
    pub(crate) key: String,
    /// The value. It may be a secret, so `Debug` does not show it.
    pub(crate) value: String,
}

impl fmt::Debug for Pair {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:?}=…", self.key)
    }
}

/// A syntax error in a spec. The message may name keys but never a value, which may be a secret.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum GrammarFault {
    /// A word is followed by another word or the end of the text, instead of `=`.
    #[error(
        "a word without `=`: write provider=NAME KEY=VALUE, with no flags among them, and quote \
         a value that contains spaces: KEY=\"a b\""
    )]
    MissingEquals,
    /// An `=` with nothing before it.
    #[error("`=` without a key before it: write KEY=VALUE")]
    MissingKey,
    /// An `=` with no value after it.
    #[error("`{key}` has no value: write {key}=VALUE, or {key}=\"\" for an empty one")]
    MissingValue {
        /// The key.
        key: String,
    },
    /// An `=` inside an unquoted value.
    #[error("the value of `{key}` has a `=` in it: {}", advice_for_equals(key))]
    EqualsInValue {
        /// The key.
        key: String,
    },
    /// A key that appears more than once.
    #[error("`{key}` is given twice: {}", advice_for_repetition(key))]
    DuplicateKey {
        /// The key.
        key: String,
    },
    /// A quote that is not closed.
    #[error("this quote is not closed: add another {quote} where the text ends")]
    UnbalancedQuote {
        /// The quote, `"` or `'`.
        quote: char,
    },
    /// An escape sequence that is cut off by the end of the text.
    #[error("the text ends within an escape sequence: write \\\\ for a backslash")]
    UnterminatedEscape,
    /// An unrecognised escape sequence.
    #[error(
        "unknown escape sequence: use \\\" \\\\ \\n \\r \\t \\xNN \\uNNNN, or \\\\ for a \
         backslash, or single quotes, in which nothing is escaped"
    )]
    UnknownEscape,
    /// `\xNN` sequences that do not form valid UTF-8.
    #[error("the escape sequences in this text are not valid UTF-8: use \\uNNNN")]
    NotText,
}

fn advice_for_equals(key: &str) -> String {
    match key {
        "provider" => "separate pairs with spaces: provider=NAME KEY=VALUE".to_owned(),
        _ => format!("quote it, as in {key}=\"VALUE\", or put a space before the next key"),
    }
}

/// A repeated key usually means that both values are wanted, so this says how to get them.
fn advice_for_repetition(key: &str) -> &'static str {
    match key {
        "provider" => "give each provider a spec of its own",
        "tag_key" => "write each further tag as tag.KEY=VALUE; a host must have all of them",
        "addrs" | "states" | "label_selector" | "field_selector" => "join the values with commas",
        _ => "keep one, or give a spec for each value to find the hosts of both",
    }
}

/// A syntax error and its position.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct SpecSyntaxError {
    /// The column, in characters from the start of the spec, starting at 1.
    pub(crate) column: usize,
    /// The syntax error.
    pub(crate) fault: GrammarFault,
    /// The pairs before the error.
    pub(crate) before: Vec<Pair>,
}

/// Parses pairs, in the order given. An empty text has none.
pub(crate) fn parse(text: &str) -> Result<Vec<Pair>, SpecSyntaxError> {
    let mut pairs = Vec::new();
    match read_pairs(text, &mut pairs) {
        Ok(()) => Ok(pairs),
        Err(error) => Err(SpecSyntaxError {
            before: pairs,
            ..error
        }),
    }
}

/// Parses a whole spec. It may be inside the quotes that a shell would have removed, which a Compose list, a JSON
/// array or an environment file passes on.
pub(crate) fn parse_spec(text: &str) -> Result<Vec<Pair>, SpecSyntaxError> {
    // Quoted text may parse as written and still be no spec, so that reading is trusted only if it has `provider`.
    let as_written = parse(text);
    if let Ok(pairs) = &as_written
        && pairs.iter().any(|pair| pair.key == "provider")
    {
        return as_written;
    }

    let Some(inner) = inside_outer_quotes(text) else {
        return as_written;
    };
    let without_quotes = parse_inside_quotes(text, inner);
    if without_quotes.is_ok() {
        return without_quotes;
    }

    // Neither reading gives a spec. The first one applies if the opening quote belongs to a key, as in `"tag.a b"=c`.
    // If the text parses as written, that is so unless the quote is a typographic one, which cannot quote a key.
    let is_key_quoted = match &as_written {
        Ok(_) => text.trim().starts_with(['"', '\'']),
        Err(error) => !error.before.is_empty(),
    };
    if is_key_quoted {
        as_written
    } else {
        without_quotes
    }
}

/// Parses `inner`, the part of `text` between its outer quotes. An error's column counts from the start of `text`.
fn parse_inside_quotes(text: &str, inner: &str) -> Result<Vec<Pair>, SpecSyntaxError> {
    // Inside double quotes, a shell needs the spec's own quotes to be escaped.
    let mut result = if text.trim().starts_with('"') && is_one_word(text) {
        parse(&inner.replace("\\\"", "\""))
    } else {
        parse(inner)
    };

    // The column must count the opening quote and the whitespace before it.
    if let Err(error) = &mut result {
        let indentation = text.chars().take_while(|c| c.is_whitespace()).count();
        error.column += indentation + 1;
    }
    result
}

/// Returns the text between a leading and a trailing quote of the same kind, which may be typographic.
fn inside_outer_quotes(text: &str) -> Option<&str> {
    [('"', '"'), ('\'', '\''), ('“', '”'), ('‘', '’')]
        .into_iter()
        .find_map(|(open, close)| text.trim().strip_prefix(open)?.strip_suffix(close))
}

/// Returns true if `text` is a single word, which may be quoted.
fn is_one_word(text: &str) -> bool {
    let mut lexer = SpecLexer::new(text);
    lexer.skip_whitespace();
    let word = lexer.read_word();
    let following = lexer.skip_whitespace();
    word.is_ok() && following.is_none()
}

/// Appends the pairs in `text` to `pairs`, up to the first error.
fn read_pairs(text: &str, pairs: &mut Vec<Pair>) -> Result<(), SpecSyntaxError> {
    let mut lexer = SpecLexer::new(text);
    let mut seen_keys = BTreeSet::new();
    while let Some((start, first)) = lexer.skip_whitespace() {
        if first == '=' {
            // `a=b=c` parses as the pair a=b and a stray `=c`: the value before the stray is the one to quote.
            let fault = match pairs.last() {
                Some(Pair { key, .. }) => GrammarFault::EqualsInValue { key: key.clone() },
                None => GrammarFault::MissingKey,
            };
            return Err(lexer.error_at(start, fault));
        }

        let key = lexer.read_word()?;
        let Some((_, '=')) = lexer.skip_whitespace() else {
            return Err(lexer.error_at(start, GrammarFault::MissingEquals));
        };
        lexer.chars.next();

        let has_space_after_equals = lexer.chars.peek().is_some_and(|(_, c)| c.is_whitespace());
        let value = match lexer.skip_whitespace() {
            None | Some((_, '=')) => {
                return Err(lexer.error_at(start, GrammarFault::MissingValue { key }));
            }
            Some(_) => lexer.read_word()?,
        };
        // In `a= b=c`, which an unset variable leaves behind, `b` is the next key.
        if has_space_after_equals && matches!(lexer.chars.peek(), Some((_, '='))) {
            return Err(lexer.error_at(start, GrammarFault::MissingValue { key }));
        }

        let is_new = seen_keys.insert(key.clone());
        if !is_new {
            return Err(lexer.error_at(start, GrammarFault::DuplicateKey { key }));
        }
        pairs.push(Pair { key, value });
    }
    Ok(())
}

/// Prints a pair, quoted as needed so that [`parse`] reads it back unchanged.
pub(crate) fn print(f: &mut impl fmt::Write, key: &str, value: &str) -> fmt::Result {
    print_word(f, key)?;
    f.write_char('=')?;
    print_word(f, value)
}

fn print_word(f: &mut impl fmt::Write, word: &str) -> fmt::Result {
    let needs_quotes =
        |c: char| c.is_whitespace() || c.is_control() || matches!(c, '=' | '"' | '\'' | '\\');
    if !word.is_empty() && !word.contains(needs_quotes) {
        return f.write_str(word);
    }

    f.write_char('"')?;
    for c in word.chars() {
        match c {
            '"' | '\\' => write!(f, "\\{c}")?,
            '\n' => f.write_str("\\n")?,
            '\r' => f.write_str("\\r")?,
            '\t' => f.write_str("\\t")?,
            c if c.is_control() => write!(f, "\\u{:04x}", u32::from(c))?,
            c => f.write_char(c)?,
        }
    }
    f.write_char('"')
}

struct SpecLexer<'a> {
    text: &'a str,
    chars: Peekable<CharIndices<'a>>,
}

impl<'a> SpecLexer<'a> {
    fn new(text: &'a str) -> Self {
        Self {
            text,
            chars: text.char_indices().peekable(),
        }
    }

    /// Skips whitespace, and returns the next character and its position without consuming it.
    fn skip_whitespace(&mut self) -> Option<(usize, char)> {
        while self.chars.next_if(|(_, c)| c.is_whitespace()).is_some() {}
        self.chars.peek().copied()
    }

    /// Reads a quoted or unquoted key or value. As in go-discover, a quote inside an unquoted word is an ordinary
    /// character.
    fn read_word(&mut self) -> Result<String, SpecSyntaxError> {
        if let Some((start, _)) = self.chars.next_if(|(_, c)| *c == '"') {
            return self.read_double_quoted(start);
        }
        if let Some((start, _)) = self.chars.next_if(|(_, c)| *c == '\'') {
            return self.read_single_quoted(start);
        }

        let mut word = String::new();
        while let Some((_, c)) = self.chars.next_if(|(_, c)| *c != '=' && !c.is_whitespace()) {
            word.push(c);
        }
        Ok(word)
    }

    /// Reads up to the closing quote, without escape sequences; `start` is the position of the opening one.
    fn read_single_quoted(&mut self, start: usize) -> Result<String, SpecSyntaxError> {
        let mut word = String::new();
        for (_, c) in &mut self.chars {
            if c == '\'' {
                return Ok(word);
            }
            word.push(c);
        }
        Err(self.error_at(start, GrammarFault::UnbalancedQuote { quote: '\'' }))
    }

    /// Reads up to the closing quote; `start` is the position of the opening one.
    fn read_double_quoted(&mut self, start: usize) -> Result<String, SpecSyntaxError> {
        // An escape such as `\xNN` may be one byte of a longer character.
        let mut bytes = Vec::new();
        loop {
            match self.chars.next() {
                Some((_, '"')) => {
                    return String::from_utf8(bytes)
                        .map_err(|_| self.error_at(start, GrammarFault::NotText));
                }
                Some((at, '\\')) => self.read_escape(at, &mut bytes)?,
                Some((_, c)) => bytes.extend_from_slice(c.encode_utf8(&mut [0; 4]).as_bytes()),
                None => {
                    return Err(self.error_at(start, GrammarFault::UnbalancedQuote { quote: '"' }));
                }
            }
        }
    }

    /// Reads the rest of an escape sequence, by the rules of Go's `strconv.Unquote`; `start` is the position of its
    /// backslash.
    fn read_escape(&mut self, start: usize, bytes: &mut Vec<u8>) -> Result<(), SpecSyntaxError> {
        let Some((_, c)) = self.chars.next() else {
            return Err(self.error_at(start, GrammarFault::UnterminatedEscape));
        };

        let byte = match c {
            'a' => 0x07,
            'b' => 0x08,
            'f' => 0x0c,
            'n' => b'\n',
            'r' => b'\r',
            't' => b'\t',
            'v' => 0x0b,
            '\\' => b'\\',
            '"' => b'"',
            // Two hexadecimal digits.
            'x' => self.read_byte(start, 0, 2, 16)?,
            // Three octal digits, of which this is the first.
            '0'..='7' => self.read_byte(start, u32::from(c) - u32::from('0'), 2, 8)?,
            'u' | 'U' => {
                let digit_count = if c == 'u' { 4 } else { 8 };
                let code = self.read_digits(start, 0, digit_count, 16)?;
                let c = char::from_u32(code)
                    .ok_or_else(|| self.error_at(start, GrammarFault::UnknownEscape))?;
                bytes.extend_from_slice(c.encode_utf8(&mut [0; 4]).as_bytes());
                return Ok(());
            }
            _ => return Err(self.error_at(start, GrammarFault::UnknownEscape)),
        };
        bytes.push(byte);
        Ok(())
    }

    /// Reads `count` more digits after the digit `first`, and returns the byte that they encode.
    fn read_byte(
        &mut self,
        start: usize,
        first: u32,
        count: usize,
        radix: u32,
    ) -> Result<u8, SpecSyntaxError> {
        let number = self.read_digits(start, first, count, radix)?;
        u8::try_from(number).map_err(|_| self.error_at(start, GrammarFault::UnknownEscape))
    }

    /// Reads exactly `count` digits and appends them to `number`.
    fn read_digits(
        &mut self,
        start: usize,
        mut number: u32,
        count: usize,
        radix: u32,
    ) -> Result<u32, SpecSyntaxError> {
        for _ in 0..count {
            let (_, c) = self
                .chars
                .next()
                .ok_or_else(|| self.error_at(start, GrammarFault::UnterminatedEscape))?;
            let digit = c
                .to_digit(radix)
                .ok_or_else(|| self.error_at(start, GrammarFault::UnknownEscape))?;
            number = number.wrapping_mul(radix) | digit;
        }
        Ok(number)
    }

    /// Builds the error for a fault that begins at this byte offset.
    fn error_at(&self, byte: usize, fault: GrammarFault) -> SpecSyntaxError {
        SpecSyntaxError {
            column: self.text[..byte].chars().count() + 1,
            fault,
            before: Vec::new(),
        }
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use proptest::prelude::*;

    use super::*;

    /// Returns the parsed pairs, or the error's column and message.
    fn parse_pairs(text: &str) -> Result<Vec<(String, String)>, String> {
        parse(text)
            .map(|pairs| pairs.into_iter().map(|p| (p.key, p.value)).collect())
            .map_err(|e| format!("{}: {}", e.column, e.fault))
    }

    fn assert_pairs(text: &str, pairs: &[(&str, &str)]) {
        let pairs = pairs
            .iter()
            .map(|(k, v)| (String::from(*k), String::from(*v)))
            .collect();
        assert_eq!(parse_pairs(text), Ok(pairs), "{text}");
    }

    #[test]
    fn parses_go_discover_specs_identically() {
        assert_pairs("", &[]);
        assert_pairs("key=a", &[("key", "a")]);
        assert_pairs("key=a+b key2=c/d", &[("key", "a+b"), ("key2", "c/d")]);
        assert_pairs(" key=a    key2=b ", &[("key", "a"), ("key2", "b")]);
        assert_pairs(" key = a   key2 = b ", &[("key", "a"), ("key2", "b")]);
        assert_pairs(
            r#"  "k e \\\" y" = "a \" b" key2=c"#,
            &[(r#"k e \" y"#, r#"a " b"#), ("key2", "c")],
        );
        assert_pairs(r#"secret="fpO+GU2GvEN4=""#, &[("secret", "fpO+GU2GvEN4=")]);
        assert_pairs(
            r#"a=us-(?west|east).+ b="c d""#,
            &[("a", "us-(?west|east).+"), ("b", "c d")],
        );
        assert_pairs(r#"a=b"c d=e\f"#, &[("a", "b\"c"), ("d", "e\\f")]);
        assert_pairs(r#"a="b"c=d"#, &[("a", "b"), ("c", "d")]);
        assert_pairs(r#"a="""#, &[("a", "")]);
    }

    #[test]
    fn accepts_any_whitespace_and_single_quotes() {
        assert_pairs("a=1\n\tb=2\r\n", &[("a", "1"), ("b", "2")]);
        assert_pairs(r"a='x = \n' 'b c'=''", &[("a", r"x = \n"), ("b c", "")]);
        assert_pairs("a=O'Brien", &[("a", "O'Brien")]);
        assert_pairs("a=\"two\nlines\"", &[("a", "two\nlines")]);
    }

    #[test]
    fn decodes_escape_sequences() {
        assert_pairs(
            r#"a="\a\b\f\n\r\t\v\\\"""#,
            &[("a", "\u{7}\u{8}\u{c}\n\r\t\u{b}\\\"")],
        );
        assert_pairs(
            r#"a="\x41\101\u00fc\U0001F980\xc3\xbc""#,
            &[("a", "AAü🦀ü")],
        );
    }

    #[test]
    fn syntax_errors_report_their_column() {
        // An error is shown as `COLUMN: MESSAGE`. Columns count characters, from 1.
        let assert_fault =
            |text, message: &str| assert_eq!(parse_pairs(text), Err(message.to_owned()), "{text}");

        assert_fault(
            "provider=aws foo",
            &format!("14: {}", GrammarFault::MissingEquals),
        );
        assert_fault("key key2", &format!("1: {}", GrammarFault::MissingEquals));
        assert_fault("=a", "1: `=` without a key before it: write KEY=VALUE");
        assert_fault(
            "ü=a key=",
            "5: `key` has no value: write key=VALUE, or key=\"\" for an empty one",
        );
        assert_fault(
            "key==a",
            "1: `key` has no value: write key=VALUE, or key=\"\" for an empty one",
        );
        assert_fault(
            "secret=abc= b=c",
            "11: the value of `secret` has a `=` in it: quote it, as in secret=\"VALUE\", or put a space before the next key",
        );
        assert_fault(
            "key=a  key=b",
            "8: `key` is given twice: keep one, or give a spec for each value to find the hosts of both",
        );
        assert_fault(
            "a= b=c",
            "1: `a` has no value: write a=VALUE, or a=\"\" for an empty one",
        );

        // Quotes and escape sequences.
        assert_fault(
            "key=\"a",
            "5: this quote is not closed: add another \" where the text ends",
        );
        assert_fault(
            "key='a",
            "5: this quote is not closed: add another ' where the text ends",
        );
        assert_fault(
            r#"key="a\"#,
            &format!("7: {}", GrammarFault::UnterminatedEscape),
        );
        assert_fault(
            r#"key="\u00"#,
            &format!("6: {}", GrammarFault::UnterminatedEscape),
        );

        for text in [
            r#"key="\q""#,
            r#"key="\x4""#,
            r#"key="\777""#,
            r#"key="\ud800""#,
            r#"key="\'""#,
        ] {
            assert_fault(text, &format!("6: {}", GrammarFault::UnknownEscape));
        }

        assert_fault(r#"key="\xff""#, &format!("5: {}", GrammarFault::NotText));
    }

    #[test]
    fn syntax_errors_never_include_values() {
        for text in [
            "secret=\"hunter2",
            "secret=hunter2= ",
            "secret=x hunter2",
            "secret=\"hunter2\\q\"",
        ] {
            let fault = parse_pairs(text).unwrap_err();

            assert!(!fault.contains("hunter2"), "{text}: {fault}");
        }
    }

    proptest! {
        #[test]
        fn printed_pairs_parse_back(pairs in prop::collection::btree_map(any::<String>(), any::<String>(), 0..6)) {
            let mut text = String::new();
            for (key, value) in &pairs {
                print(&mut text, key, value).unwrap();
                text.push(' ');
            }

            let read: BTreeMap<_, _> = parse_pairs(&text).unwrap().into_iter().collect();
            prop_assert_eq!(read, pairs);
        }

        #[test]
        fn arbitrary_text_does_not_panic(text in any::<String>()) {
            let _ = parse_pairs(&text);
        }
    }
}

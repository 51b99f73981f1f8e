//! Escapes untrusted text for display. Line breaks, terminal control characters, bidirectional overrides and invisible
//! characters are replaced by escape sequences.

use std::borrow::Cow;

/// Returns true if a character is safe to print in a line of text: it is visible and does not affect how other
/// characters are displayed.
pub fn is_plain(char: char) -> bool {
    !char.is_control() && !is_hidden(char)
}

/// Returns true for line and paragraph separators, bidirectional formatting characters (UAX #9), and zero-width
/// characters that are not needed to spell words.
fn is_hidden(char: char) -> bool {
    matches!(
        char,
        '\u{ad}'
            | '\u{61c}'
            | '\u{180e}'
            | '\u{200b}'
            | '\u{200e}'
            | '\u{200f}'
            | '\u{2028}'..='\u{202e}'
            | '\u{2060}'..='\u{206f}'
            | '\u{feff}'
            | '\u{fff9}'..='\u{fffb}'
            | '\u{e0000}'..='\u{e007f}'
    )
}

/// Returns the text with each control or invisible character escaped as `\u{…}`.
pub fn shown(text: &str) -> Cow<'_, str> {
    if text.chars().all(is_plain) {
        return text.into();
    }

    let mut escaped = String::new();
    for char in text.chars() {
        if is_plain(char) {
            escaped.push(char);
        } else {
            escaped.extend(char.escape_unicode());
        }
    }
    escaped.into()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn escapes_control_and_invisible_characters() {
        assert_eq!(
            shown("a\nb\u{1b}[2J\u{202e}c\u{200b}\u{9b}31m"),
            "a\\u{a}b\\u{1b}[2J\\u{202e}c\\u{200b}\\u{9b}31m"
        );

        // Emoji and some scripts need the zero-width joiner, so this text is returned as it is.
        let fine = "Zürich 東京 \u{1f469}\u{200d}\u{1f4bb} स्‍थ";
        assert!(matches!(shown(fine), Cow::Borrowed(text) if text == fine));
    }
}

//! Finds two ways of saving lines that make a function hard to read: values bound in one tuple, and conditions written as combinators.

use super::{code, without_tests};

/// Combinators that ignore their argument, and so only hide an `if`.
const HIDDEN_CONDITIONS: [&str; 2] = [".filter(|_|", ".take_if(|_|"];

/// Returns the line of each statement such as `let (a, b) = (x, y)`, outside the file's tests.
pub(super) fn find_tuple_bindings(text: &str) -> Vec<usize> {
    let code = code(without_tests(text));

    let mut lines = Vec::new();
    for (at, _) in code.match_indices("let (") {
        if binds_tuple_literal(&code[at + "let ".len()..]) {
            lines.push(line_number(&code, at));
        }
    }
    lines
}

/// Returns the line of each combinator that hides an `if`, outside the file's tests.
pub(super) fn find_hidden_conditions(text: &str) -> Vec<usize> {
    let code = code(without_tests(text));

    let mut lines = Vec::new();
    for combinator in HIDDEN_CONDITIONS {
        for (at, _) in code.match_indices(combinator) {
            lines.push(line_number(&code, at));
        }
    }
    lines
}

/// Returns true if `binding`, which starts with a tuple pattern, assigns a tuple literal to it.
fn binds_tuple_literal(binding: &str) -> bool {
    let after_pattern = after_parentheses(binding).trim_start();
    let Some(value) = after_pattern.strip_prefix('=') else {
        return false;
    };

    let value = value.trim_start();
    if !value.starts_with('(') {
        return false;
    }

    // Parentheses before a method call only group its receiver.
    !after_parentheses(value).trim_start().starts_with('.')
}

/// Returns what follows the parentheses with which `text` starts.
fn after_parentheses(text: &str) -> &str {
    let mut depth = 0;
    for (at, character) in text.char_indices() {
        match character {
            '(' => depth += 1,
            ')' => depth -= 1,
            _ => {}
        }
        if depth == 0 {
            return &text[at + 1..];
        }
    }
    ""
}

fn line_number(text: &str, at: usize) -> usize {
    text[..at].matches('\n').count() + 1
}

#[test]
fn detects_tuple_literals_but_not_returned_tuples() {
    let text = "let (a, b) = (x, y);\n\
                let (a, b) = split(x);\n\
                let (Some(a), Some(b)) =\n(f(x), y) else { return };\n\
                let (a, b) = (x + y).split();\n\
                // let (a, b) = (x, y);";

    assert_eq!(find_tuple_bindings(text), [1, 3]);
}

#[test]
fn detects_combinators_that_ignore_their_argument() {
    let text = "a.filter(|_| b);\n\
                a.filter(|a| a.b);\n\
                a.take_if(|_| b);\n\
                #[cfg(test)]\nmod tests { a.filter(|_| b); }";

    assert_eq!(find_hidden_conditions(text), [1, 3]);
}

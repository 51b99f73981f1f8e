//! Refuses a template that prints a character from a response that could break out of a quoted string, list or line in a
//! server's configuration, or that a shell would interpret. Remote nodes control the responses' texts.
//!
//! The template is rendered with harmless letters in place of those characters, which shows what it prints by itself.
//! With the real texts, it must not print more of them, however it slices, joins or filters the texts.

use std::{
    collections::BTreeSet,
    sync::{
        Arc,
        atomic::{AtomicUsize, Ordering::Relaxed},
    },
};

use minijinja::{
    Environment, Error, ErrorKind, UndefinedBehavior, Value,
    value::{Rest, Serde, ValueOrKwargs},
};
use serde_json::Value as Json;

/// The harmless letters are CJK ideographs. They have no case, and there are enough to keep different texts distinct.
const FIRST_LETTER: u32 = 0x4e00;
const LETTER_COUNT: u32 = 0x5000;

/// The language of a template's output.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Syntax {
    /// An argument, a variable or a configuration file.
    Configuration,
    /// A shell script. No filter makes text safe here, because the right quoting depends on the quotes around it.
    Shell,
}

/// The texts in the responses that have a character which is unsafe in `syntax`.
#[derive(Debug, Clone)]
pub(super) struct UnsafeTexts {
    syntax: Syntax,
    texts: BTreeSet<String>,
}

/// How many more times the template may print an unsafe text or character.
struct Allowance {
    part: String,
    count: AtomicUsize,
}

#[derive(Debug, thiserror::Error)]
#[error("unsafe text")]
struct Injection;

impl UnsafeTexts {
    pub(super) fn new(syntax: Syntax, responses: [&Json; 2]) -> Self {
        let texts = BTreeSet::new();
        let mut found = Self { syntax, texts };
        for response in responses {
            found.collect(response);
        }
        found
    }

    fn collect(&mut self, response: &Json) {
        match response {
            Json::String(text) if !self.syntax.is_safe_text(text) => {
                self.texts.insert(text.clone());
            }
            Json::Array(items) => items.iter().for_each(|item| self.collect(item)),
            Json::Object(fields) => fields.values().for_each(|field| self.collect(field)),
            Json::Null | Json::Bool(_) | Json::Number(_) | Json::String(_) => {}
        }
    }

    /// Returns the error if `template` prints an unsafe character of these texts without escaping it.
    pub(super) fn find_injection(
        &self,
        environment: &Environment<'static>,
        template: &str,
        values: &Json,
    ) -> Option<Error> {
        // Each text is checked alone, or one that the template filters out would leave its allowance to another.
        let mut groups = Vec::from_iter(self.texts.iter().map(|text| Self {
            syntax: self.syntax,
            texts: [text.clone()].into(),
        }));
        // They are also checked together, because a template may print another in place of the harmless one.
        if groups.len() > 1 {
            groups.push(self.clone());
        }

        groups
            .iter()
            .find_map(|group| group.compare_outputs(environment, template, values))
    }

    fn compare_outputs(
        &self,
        environment: &Environment<'static>,
        template: &str,
        values: &Json,
    ) -> Option<Error> {
        let syntax = self.syntax;
        let mut environment = environment.clone();
        // A harmless text may lack a part that the template splits from the real one.
        environment.set_undefined_behavior(UndefinedBehavior::Chainable);
        if syntax == Syntax::Configuration {
            self.ignore_escapes(&mut environment);
        }
        let allowances = self.allowances();

        let granted = allowances.clone();
        environment.set_formatter(move |out, state, value| {
            grant(&granted, &syntax.unescaped_text(value));
            minijinja::escape_formatter(out, state, value)
        });
        let harmless = Value::from(Serde(&self.disarm_values(values)));
        // A failure leaves smaller allowances, so it cannot hide an injection.
        environment.render_str(template, harmless).ok();

        environment.set_formatter(move |out, state, value| {
            spend(&allowances, &syntax.unescaped_text(value), syntax)?;
            minijinja::escape_formatter(out, state, value)
        });
        let real = Value::from(Serde(values));
        let error = environment.render_str(template, real).err()?;

        let cause = std::error::Error::source(&error)?;
        cause.is::<Injection>().then_some(error)
    }

    /// Makes `tojson`, and the replacement of a character with an escape sequence, give harmless text. Their results
    /// may then be joined to other text.
    fn ignore_escapes(&self, environment: &mut Environment<'static>) {
        let syntax = self.syntax;
        environment.add_filter(
            "tojson",
            move |value: Value, _options: Rest<ValueOrKwargs>| syntax.disarm(&value.to_string()),
        );

        let unsafe_texts = self.texts.clone();
        environment.add_filter("replace", move |text: String, from: String, to: String| {
            let is_one_unsafe_char = from.chars().count() == 1 && !syntax.is_safe_text(&from);
            let is_from_response = unsafe_texts.iter().any(|text| to.contains(text));
            if is_one_unsafe_char && to.chars().count() > 1 && !is_from_response {
                return text.replace(&from, &syntax.disarm(&to));
            }
            text.replace(&from, &to)
        });
    }

    /// Returns an empty allowance for each text, and for each character that could be printed in its place. The texts
    /// come first, so that an error names a whole one if possible.
    fn allowances(&self) -> Arc<[Allowance]> {
        let mut chars: BTreeSet<char> = ('\0'..='\x7f').collect();
        chars.extend(self.texts.iter().flat_map(|text| text.chars()));
        chars.retain(|char| !self.syntax.is_safe_char(*char));

        let mut parts = Vec::from_iter(self.texts.iter().cloned());
        parts.extend(chars.into_iter().map(String::from));

        let empty = |part| Allowance {
            part,
            count: AtomicUsize::new(0),
        };
        parts.into_iter().map(empty).collect()
    }

    fn disarm_values(&self, value: &Json) -> Json {
        match value {
            Json::String(text) if self.texts.contains(text) => {
                Json::String(self.syntax.disarm(text))
            }
            Json::Array(items) => items.iter().map(|item| self.disarm_values(item)).collect(),
            Json::Object(fields) => fields
                .iter()
                .map(|(key, field)| (key.clone(), self.disarm_values(field)))
                .collect(),
            Json::Null | Json::Bool(_) | Json::Number(_) | Json::String(_) => value.clone(),
        }
    }
}

fn grant(allowances: &[Allowance], printed: &str) {
    for Allowance { part, count } in allowances {
        count.fetch_add(printed.matches(part).count(), Relaxed);
    }
}

fn spend(allowances: &[Allowance], printed: &str, syntax: Syntax) -> Result<(), Error> {
    for Allowance { part, count } in allowances {
        let needed = printed.matches(part).count();
        if needed > count.load(Relaxed) {
            let message = syntax.explain(part);
            return Err(Error::new(ErrorKind::InvalidOperation, message).with_source(Injection));
        }
        count.fetch_sub(needed, Relaxed);
    }
    Ok(())
}

impl Syntax {
    fn explain(self, part: &str) -> String {
        match self {
            Self::Configuration => format!(
                "{part:?} contains characters that could inject settings into the generated \
                 configuration: append `| tojson` if the output is JSON, TOML or YAML, or give \
                 that server's agent another --node-name"
            ),
            Self::Shell => format!(
                "{part:?} contains characters that the shell would interpret: move the expression \
                 to --env NAME='{{{{ … | safe }}}}' and write \"$NAME\" in the script, or give \
                 that server's agent another --node-name"
            ),
        }
    }

    /// Returns the text that `value` prints, or nothing if a configuration's template has marked it as `safe`.
    fn unescaped_text(self, value: &Value) -> String {
        if self == Self::Configuration && value.is_safe() {
            return String::new();
        }
        value.to_string()
    }

    /// Replaces each unsafe character with one letter, so that slices keep their positions.
    fn disarm(self, text: &str) -> String {
        let harmless = |char: char| {
            if self.is_safe_char(char) {
                return char;
            }
            let letter = FIRST_LETTER + u32::from(char) % LETTER_COUNT;
            char::from_u32(letter).expect("the letters end below the surrogates")
        };
        text.chars().map(harmless).collect()
    }

    fn is_safe_text(self, text: &str) -> bool {
        text.chars().all(|char| self.is_safe_char(char))
    }

    /// Returns true if the character cannot be used for injection. Names may contain spaces, which a shell would take
    /// for the start of another argument. IPv6 addresses need the brackets.
    fn is_safe_char(self, char: char) -> bool {
        if char == ' ' {
            return self == Self::Configuration;
        }
        char.is_alphanumeric() || "-_.:/@+%[]".contains(char)
    }
}

//! Describes a change to the configuration of a running agent.

use std::fmt;

/// A flag whose value has changed.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Change {
    /// The flag, without dashes.
    pub flag: &'static str,
    /// The old value in command-line syntax, with secrets masked; empty if it was unset.
    pub was: Vec<String>,
    /// The new value, in the same form as the old one.
    pub now: Vec<String>,
    /// True if the change takes effect only after a restart.
    pub waits: bool,
}

impl fmt::Display for Change {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let shown = |values: &[String]| {
            if values.is_empty() {
                "unset".to_owned()
            } else {
                values.join(", ")
            }
        };
        let Self {
            flag,
            was,
            now,
            waits,
        } = self;
        let (was, now) = (shown(was), shown(now));
        match (waits, was == now) {
            (true, _) => write!(f, "--{flag} stays {was} until a restart, and is {now} then"),
            (false, true) => write!(f, "--{flag} is {now}, with a changed secret"),
            (false, false) => write!(f, "--{flag} is {now}, and was {was}"),
        }
    }
}

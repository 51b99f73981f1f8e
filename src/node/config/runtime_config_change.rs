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
        let flag = self.flag;
        let was = show_values(&self.was);
        let now = show_values(&self.now);

        if self.waits {
            write!(f, "--{flag} stays {was} until a restart, and is {now} then")
        } else if was == now {
            // Secrets are masked, so the two values look the same.
            write!(f, "--{flag} is {now}, with a changed secret")
        } else {
            write!(f, "--{flag} is {now}, and was {was}")
        }
    }
}

fn show_values(values: &[String]) -> String {
    if values.is_empty() {
        "unset".to_owned()
    } else {
        values.join(", ")
    }
}

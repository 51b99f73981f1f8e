//! Parses `--on EVENT=CMD`, which runs a user's command when an event occurs.

use std::{fmt, str::FromStr};

use chronik_core::string_enum::StringEnum;

use super::parse_value;
use crate::notice::{EventKind, EventName};

/// An event hook: a command that runs on every event of one type.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct EventHook {
    /// The event type that triggers the command.
    pub event: EventName,
    /// The command, for `sh -c`.
    pub command: String,
}

/// A hook for any type of event. [`EventHook`] is its public view.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct AnyEventHook {
    pub(crate) event: EventKind,
    pub(crate) command: String,
}

impl AnyEventHook {
    pub(super) fn parse(text: &str) -> Result<Self, String> {
        parse(text).map(|(event, command)| Self { event, command })
    }

    pub(super) fn of(hook: &EventHook) -> Self {
        Self {
            event: EventKind::Notice(hook.event),
            command: hook.command.clone(),
        }
    }

    pub(super) fn to_public(&self) -> Option<EventHook> {
        let EventKind::Notice(event) = self.event else {
            return None;
        };
        Some(EventHook {
            event,
            command: self.command.clone(),
        })
    }
}

impl FromStr for EventHook {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        parse(text).map(|(event, command)| Self { event, command })
    }
}

fn parse<E: StringEnum>(text: &str) -> Result<(E, String), String> {
    let pair = text
        .split_once('=')
        .filter(|(_, command)| !command.trim().is_empty());
    let (event, command) =
        pair.ok_or("is not EVENT=CMD, such as quorum-lost=/usr/local/bin/page")?;
    let event =
        parse_value::choice(event).map_err(|error| format!("names an event that {error}"))?;
    Ok((event, command.to_owned()))
}

/// Shows the event and the program, but not the arguments, which may contain secrets.
impl fmt::Display for EventHook {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        AnyEventHook::of(self).fmt(f)
    }
}

impl fmt::Display for AnyEventHook {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (program, arguments) = self
            .command
            .trim()
            .split_once(' ')
            .unwrap_or((self.command.trim(), ""));
        let more = if arguments.is_empty() { "" } else { " …" };
        write!(f, "{}={program}{more}", self.event.word())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parses_hook_and_hides_its_arguments() {
        let hook: EventHook = "quorum-lost=curl -H token=x https://page".parse().unwrap();
        assert_eq!(
            (hook.event, hook.to_string().as_str()),
            (EventName::QuorumLost, "quorum-lost=curl …")
        );
        assert_eq!(
            "quorum-lots=x"
                .parse::<EventHook>()
                .unwrap_err()
                .split(": ")
                .last(),
            Some("did you mean `quorum-lost`?")
        );
        assert!(
            "quorum-lost".parse::<EventHook>().is_err()
                && "quorum-lost= ".parse::<EventHook>().is_err()
        );
    }
}

//! Parses `--on EVENT=CMD`, which runs a user's command when an event occurs.

use std::{fmt, str::FromStr};

use chronik_core::string_enum::StringEnum;

use super::parse_value;
use crate::notice::{Event, EventName, user_event};

/// Serf's names for the events that have another one here.
const SERF_NAMES: [(&str, &str); 4] = [
    ("member-join", "member-joined"),
    ("member-leave", "member-left"),
    ("member-update", "member-updated"),
    ("member-reap", "member-removed"),
];

/// A command that runs on the events that it lists. It is parsed from `EVENT,EVENT=COMMAND`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct EventHook {
    filters: Vec<EventFilter>,
    pub(crate) command: String,
}

/// One element of a hook's list of events.
#[derive(Debug, Clone, PartialEq, Eq)]
enum EventFilter {
    All,
    Kind(EventName),
    UserEvent(String),
}

impl EventHook {
    pub(crate) fn matches(&self, event: &Event) -> bool {
        match &event.user {
            Some(received) => self.matches_user_event(&received.event.name),
            None => self.matches_kind(event.kind),
        }
    }

    pub(crate) fn matches_user_event(&self, name: &str) -> bool {
        let by_name = EventFilter::UserEvent(name.to_owned());
        self.matches_kind(EventName::User) || self.filters.contains(&by_name)
    }

    fn matches_kind(&self, kind: EventName) -> bool {
        self.filters.contains(&EventFilter::All) || self.filters.contains(&EventFilter::Kind(kind))
    }
}

impl EventFilter {
    fn parse(text: &str) -> Result<Self, String> {
        if text == "*" {
            return Ok(Self::All);
        }
        if let Some(name) = text.strip_prefix("user:") {
            user_event::check_name(name)
                .map_err(|error| format!("cannot match, because {error}"))?;
            return Ok(Self::UserEvent(name.to_owned()));
        }
        if let Some((_, ours)) = SERF_NAMES.iter().find(|(serf, _)| *serf == text) {
            return Err(format!("names Serf's event `{text}`: write `{ours}`"));
        }
        parse_value::choice(text)
            .map(Self::Kind)
            .map_err(|error| format!("names an event that {error}"))
    }
}

impl fmt::Display for EventFilter {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::All => f.write_str("*"),
            Self::Kind(kind) => f.write_str(kind.word()),
            Self::UserEvent(name) => write!(f, "user:{name}"),
        }
    }
}

impl FromStr for EventHook {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let (events, command) = text
            .split_once('=')
            .filter(|(_, command)| !command.trim().is_empty())
            .ok_or("is not EVENT=CMD, such as quorum-lost=/usr/local/bin/page")?;
        let filters = events.split(',').map(str::trim).map(EventFilter::parse);
        Ok(Self {
            filters: filters.collect::<Result<_, _>>()?,
            command: command.to_owned(),
        })
    }
}

/// Shows the events and the program, but not the arguments, which may contain secrets.
impl fmt::Display for EventHook {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (program, arguments) = self
            .command
            .trim()
            .split_once(' ')
            .unwrap_or((self.command.trim(), ""));
        let more = if arguments.is_empty() { "" } else { " …" };
        let events: Vec<_> = self.filters.iter().map(ToString::to_string).collect();
        write!(f, "{}={program}{more}", events.join(","))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn list_selects_types_and_user_events() {
        let hook = str::parse::<EventHook>("member-updated, user:deploy=run a,b=c").unwrap();

        assert_eq!(hook.to_string(), "member-updated,user:deploy=run …");
        assert!(hook.matches_kind(EventName::MemberUpdated));
        assert!(hook.matches_user_event("deploy"));
        assert!(!hook.matches_user_event("deploy-db"));
    }

    /// A hook has the form `EVENT,EVENT=COMMAND`.
    #[test]
    fn invalid_list_is_refused() {
        let with_serf_name = "user,member-reap=x";
        let with_unnamed_user_event = "user:=x";
        let with_empty_entry = "user,=x";

        for (text, expected) in [
            (with_serf_name, "write `member-removed`"),
            (with_unnamed_user_event, "not a valid event name"),
            (with_empty_entry, "is not one of"),
        ] {
            let error = str::parse::<EventHook>(text).unwrap_err();

            assert!(error.contains(expected), "{text}: {error}");
        }
    }

    #[test]
    fn parses_hook_and_hides_its_arguments() {
        let hook: EventHook = "quorum-lost=curl -H token=x https://page".parse().unwrap();

        assert!(hook.matches_kind(EventName::QuorumLost));
        assert_eq!(hook.to_string(), "quorum-lost=curl …");
    }

    #[test]
    fn suggests_correction_for_misspelt_event() {
        let error = "quorum-lots=x".parse::<EventHook>().unwrap_err();

        assert_eq!(
            error.split(": ").last(),
            Some("did you mean `quorum-lost`?")
        );
    }

    #[test]
    fn hook_needs_a_command() {
        assert!("quorum-lost".parse::<EventHook>().is_err());
        assert!("quorum-lost= ".parse::<EventHook>().is_err());
    }
}

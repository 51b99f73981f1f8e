//! Encodes [`ReservedTag::VoterNotes`], a list of words such as `terminated=ID`. A healthy cluster without a
//! server has none.

use std::collections::BTreeMap;

use super::{evidence::Departure, identity::RefusalKind};
use crate::{
    membership::{Member, ReservedTag},
    node::NodeId,
};

/// The word for each kind of evidence.
const DEPARTURE_WORDS: [(Departure, &str); 6] = [
    (Departure::Terminated, "terminated"),
    (Departure::NewAgent, "new_agent"),
    (Departure::ShuttingDown, "shutting_down"),
    (Departure::Retired, "retired"),
    (Departure::Namesake, "namesake"),
    (Departure::Unlisted, "unlisted"),
];

const REFUSAL_WORDS: [(RefusalKind, &str); 4] = [
    (RefusalKind::OtherCluster, "other_cluster"),
    (RefusalKind::OtherDirectory, "other_directory"),
    (RefusalKind::InUse, "in_use"),
    (RefusalKind::Replaced, "replaced"),
];

/// The reason why no new voter list can be started.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum Obstacle {
    #[error("the missing voters are not confirmed as terminated")]
    VotersMayReturn,
    #[error("the host {0} exists, but has no live agent")]
    SilentHost(String),
    #[error("no provider lists the host of {0}")]
    UnlistedMember(NodeId),
    #[error("the hosts have changed")]
    HostsChanged,
    #[error("the platform does not list its hosts")]
    NoInventory,
    #[error("not every agent has consented")]
    NoConsent,
}

/// What an agent tells the others, beside its list of voters.
#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct Notes {
    /// True if this voter has given out the decision to bootstrap, on which a server may have started.
    pub(super) has_polled: bool,
    /// True while this voter's server waits for the choice of a creator.
    pub(super) awaits_creator: bool,
    /// The ordinal of the data that this host has, while it waits for that data's seat.
    pub(super) heir_of: Option<u32>,
    /// Set if this host's server has presented data that may not start here.
    pub(super) refusal: Option<RefusalKind>,
    /// The voters that this voter takes for permanently gone.
    pub(super) gone: BTreeMap<NodeId, Departure>,
    /// True if a voter is missing, and this one runs with `--replace-failed never`.
    pub(super) keeps_voters: bool,
    /// True if this agent is leaving permanently.
    pub(super) is_retiring: bool,
    /// True if this host is new, and the platform does not list it yet.
    pub(super) awaits_listing: bool,
    /// True if this new agent is at a full seat's address, and its server has asked for a seat without reporting data.
    pub(super) has_asked: bool,
    /// What keeps this agent from starting a new list.
    pub(super) obstacle: Option<Obstacle>,
}

impl Notes {
    pub(super) fn of(member: &Member) -> Self {
        Self::decode(ReservedTag::VoterNotes.of(&member.tags).unwrap_or_default())
    }

    /// Returns `None` if there is nothing to tell.
    pub(super) fn encode(&self) -> Option<String> {
        let mut words = Vec::new();
        for (id, departure) in &self.gone {
            if let Some((_, word)) = DEPARTURE_WORDS.iter().find(|(it, _)| it == departure) {
                words.push(format!("{word}={id}"));
            }
        }

        if self.has_polled {
            words.push("started".to_owned());
        }
        if self.awaits_creator {
            words.push("awaits_creator".to_owned());
        }
        words.extend(self.heir_of.map(|ordinal| format!("heir_of={ordinal}")));
        if let Some((_, word)) = REFUSAL_WORDS
            .iter()
            .find(|(it, _)| Some(*it) == self.refusal)
        {
            words.push(format!("refused={word}"));
        }
        if self.keeps_voters {
            words.push("keeps_voters".to_owned());
        }
        if self.is_retiring {
            words.push("retiring".to_owned());
        }
        if self.awaits_listing {
            words.push("awaits_listing".to_owned());
        }
        if self.has_asked {
            words.push("asked".to_owned());
        }
        words.extend(self.obstacle.as_ref().map(encode_obstacle));

        if words.is_empty() {
            return None;
        }
        Some(words.join(" "))
    }

    /// Ignores the words of later releases.
    fn decode(text: &str) -> Self {
        let mut notes = Self::default();
        for word in text.split_whitespace() {
            let (key, value) = word.split_once('=').unwrap_or((word, ""));
            if let Some((departure, _)) = DEPARTURE_WORDS.iter().find(|(_, it)| *it == key) {
                notes.add_gone(value, *departure);
            }
            match key {
                "started" => notes.has_polled = true,
                "awaits_creator" => notes.awaits_creator = true,
                "heir_of" => notes.heir_of = value.parse().ok(),
                "refused" => {
                    let refusal = REFUSAL_WORDS.iter().find(|(_, it)| *it == value);
                    notes.refusal = refusal.map(|(kind, _)| *kind);
                }
                "keeps_voters" => notes.keeps_voters = true,
                "retiring" => notes.is_retiring = true,
                "awaits_listing" => notes.awaits_listing = true,
                "asked" => notes.has_asked = true,
                _ => notes.obstacle = decode_obstacle(key, value).or(notes.obstacle),
            }
        }
        notes
    }

    fn add_gone(&mut self, id: &str, departure: Departure) {
        if let Ok(id) = id.parse() {
            self.gone.insert(id, departure);
        }
    }
}

fn encode_obstacle(obstacle: &Obstacle) -> String {
    match obstacle {
        Obstacle::VotersMayReturn => "voters_may_return".to_owned(),
        Obstacle::SilentHost(instance) => format!("silent_host={instance}"),
        Obstacle::UnlistedMember(id) => format!("unlisted_member={id}"),
        Obstacle::HostsChanged => "hosts_changed".to_owned(),
        Obstacle::NoInventory => "no_inventory".to_owned(),
        Obstacle::NoConsent => "no_consent".to_owned(),
    }
}

fn decode_obstacle(key: &str, value: &str) -> Option<Obstacle> {
    match key {
        "voters_may_return" => Some(Obstacle::VotersMayReturn),
        "silent_host" => Some(Obstacle::SilentHost(value.to_owned())),
        "unlisted_member" => value.parse().ok().map(Obstacle::UnlistedMember),
        "hosts_changed" => Some(Obstacle::HostsChanged),
        "no_inventory" => Some(Obstacle::NoInventory),
        "no_consent" => Some(Obstacle::NoConsent),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_word_is_read_and_written_unchanged() {
        let id = NodeId::try_from([1; 16]).unwrap();
        for text in [
            format!("terminated={id} keeps_voters"),
            format!("retired={id} retiring"),
            format!("unlisted={id} awaits_listing"),
            format!("unlisted_member={id}"),
            "silent_host=aws:i-1".to_owned(),
            "started awaits_creator heir_of=7 refused=in_use".to_owned(),
            "asked".to_owned(),
            "voters_may_return".to_owned(),
            "hosts_changed".to_owned(),
            "no_inventory".to_owned(),
            "no_consent".to_owned(),
        ] {
            assert_eq!(Notes::decode(&text).encode(), Some(text));
        }
    }

    #[test]
    fn unknown_and_malformed_words_are_ignored() {
        let notes = Notes::decode("no_consent later=1 terminated=nobody =");

        assert_eq!(notes.encode().as_deref(), Some("no_consent"));
    }
}

//! Defines the evidence that a member is gone, and what each kind permits.
//!
//! All of it counts only while the member's agent is down. An agent that is merely down is no evidence: its host may be
//! stopped, slow or cut off.

use minicbor::{Decode, Encode};
use serde::{Deserialize, Serialize};
use sha2::{Digest as _, Sha256};

use crate::{
    membership::{Member, Membership, ReservedTag},
    node::NodeId,
};

/// Marks an instance in [`ReservedTag::Terminated`] that is only shutting down.
const SHUTTING_DOWN_MARK: &str = "~";

/// The evidence that a member is gone, the strongest first.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Departure {
    /// The cloud confirms that its instance is terminated.
    Terminated,
    /// A complete inventory of the place where it had found itself lacks its host.
    Vanished,
    /// A new agent runs on its instance, at its address.
    NewAgent,
    /// The cloud is terminating its instance. That cannot be undone, but the server may not have stopped yet.
    ShuttingDown,
    /// It has run `leave --for-good`. Its server may still run.
    Retired,
    /// A new agent has its name and its address, and no cloud says whether that is the same host.
    Namesake,
    /// No provider has listed it for the time of `--replace-failed`.
    Unlisted,
}

/// A step that is safe only if a member is gone.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Consequence {
    /// A live majority gives its seat to another host. A mistake costs only the seat.
    MoveSeat,
    /// Its data resumes under another agent. A mistake makes two servers act as one member.
    ResumeData,
    /// The remaining hosts start a new list without it. A mistake makes two quorums.
    StartList,
    /// Its disk no longer counts as a copy of the data. A mistake advises an operator to create a second cluster.
    DiscountCopy,
    /// The agents stop waiting for data that only its server may have.
    GiveUpData,
}

/// The values of an agent's [`ReservedTag::Instance`] and [`ReservedTag::Scope`].
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, Encode, Decode)]
pub struct Host {
    #[n(0)]
    pub instance: String,
    #[n(1)]
    pub scope: Option<String>,
}

impl Host {
    pub fn of(member: &Member) -> Option<Self> {
        Some(Self {
            instance: ReservedTag::Instance.of(&member.tags)?.to_owned(),
            scope: ReservedTag::Scope.of(&member.tags).map(str::to_owned),
        })
    }

    /// Returns the host to store for a voter, given the cloud's `evidence` about instances.
    ///
    /// An agent announces none while the cloud does not list it, as on an instance that is shutting down, so the stored
    /// one stays. If that is terminated while the agent is alive, however, the agent has moved, and its next outage
    /// must not pass for a termination.
    pub fn to_store(
        announced: Option<Self>,
        stored: Option<Self>,
        is_alive: bool,
        evidence: impl Fn(&str) -> Option<Departure>,
    ) -> Option<Self> {
        let host = announced.or(stored)?;
        let has_moved = is_alive && evidence(&host.instance) == Some(Departure::Terminated);
        (!has_moved).then_some(host)
    }
}

impl Departure {
    /// The table of what each kind of evidence permits.
    pub fn permits(self, consequence: Consequence) -> bool {
        use Consequence::{DiscountCopy, GiveUpData, MoveSeat, ResumeData, StartList};

        let permitted: &[Consequence] = match self {
            Self::Terminated => &[MoveSeat, ResumeData, StartList, DiscountCopy, GiveUpData],
            Self::Vanished | Self::NewAgent => &[MoveSeat, ResumeData, StartList],
            Self::ShuttingDown => &[MoveSeat, DiscountCopy],
            Self::Retired | Self::Namesake | Self::Unlisted => &[MoveSeat],
        };
        permitted.contains(&consequence)
    }

    /// Returns the strongest evidence that gossip has about the node `id`, or `None` while its agent is up. `host` is
    /// where it last ran, if that is known.
    pub(crate) fn in_gossip(
        id: NodeId,
        host: Option<&Host>,
        membership: &Membership,
    ) -> Option<Self> {
        let member = membership.members.get(&id);
        if member.is_some_and(|member| member.status.is_active()) {
            return None;
        }

        let from_cloud = host.and_then(|host| Self::of_instance(&host.instance, membership));
        let from_agents = membership
            .active()
            .filter_map(|agent| Self::shown_by(agent, member, host));
        from_agents.chain(from_cloud).min()
    }

    /// Returns what the live members have learned from the cloud about `instance`.
    pub fn of_instance(instance: &str, membership: &Membership) -> Option<Self> {
        let tags = membership
            .active()
            .filter_map(|other| ReservedTag::Terminated.of(&other.tags));
        Self::confirmed(instance, tags)
    }

    /// Returns what the values of [`ReservedTag::Terminated`] in `tags` say about `instance`.
    pub fn confirmed<'a>(instance: &str, tags: impl Iterator<Item = &'a str>) -> Option<Self> {
        let wanted = digest(instance);
        let entries = tags.flat_map(|tag| tag.split(','));

        let evidence = entries.filter_map(|entry| match entry.strip_suffix(&wanted)? {
            "" => Some(Self::Terminated),
            SHUTTING_DOWN_MARK => Some(Self::ShuttingDown),
            _ => None,
        });
        evidence.min()
    }

    /// Returns the entry for `instance` in [`ReservedTag::Terminated`].
    pub fn confirmation(self, instance: &str) -> String {
        match self {
            Self::ShuttingDown => format!("{SHUTTING_DOWN_MARK}{}", digest(instance)),
            Self::Terminated
            | Self::Vanished
            | Self::NewAgent
            | Self::Retired
            | Self::Namesake
            | Self::Unlisted => digest(instance),
        }
    }

    /// Returns what the live `agent` shows about a node that is down, and that ran on `host`.
    pub(super) fn shown_by(
        agent: &Member,
        down: Option<&Member>,
        host: Option<&Host>,
    ) -> Option<Self> {
        let at_address = down.filter(|down| down.addr == agent.addr);
        let Some(host) = host else {
            let is_namesake = at_address.is_some_and(|down| down.name == agent.name);
            let is_in_cloud = ReservedTag::Instance.of(&agent.tags).is_some();
            return (is_namesake && !is_in_cloud).then_some(Self::Namesake);
        };

        if ReservedTag::Instance.of(&agent.tags) != Some(&host.instance) {
            return None;
        }
        // Of several agents on an instance, only the one with the listed port has a scope.
        let scope = ReservedTag::Scope.of(&agent.tags);
        let has_listed_port = scope.is_some() && scope == host.scope.as_deref();
        (at_address.is_some() || has_listed_port).then_some(Self::NewAgent)
    }
}

/// Shortens a text for a tag, such as an instance's name, which has over a hundred characters on Azure. Results are stored.
pub fn digest(text: &str) -> String {
    let mut prefix = [0; 8];
    prefix.copy_from_slice(&Sha256::digest(text)[..8]);
    format!("{:016x}", u64::from_be_bytes(prefix))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn digest_is_the_beginning_of_sha_256() {
        assert_eq!(digest("abc"), "ba7816bf8f01cfea");
    }

    #[test]
    fn each_kind_of_evidence_permits_only_what_it_proves() {
        use Consequence::{DiscountCopy, GiveUpData, MoveSeat, ResumeData, StartList};
        use Departure::{
            Namesake, NewAgent, Retired, ShuttingDown, Terminated, Unlisted, Vanished,
        };

        let all = [
            Terminated,
            Vanished,
            NewAgent,
            ShuttingDown,
            Retired,
            Namesake,
            Unlisted,
        ];
        let permitting = |step| Vec::from_iter(all.into_iter().filter(|it| it.permits(step)));

        assert_eq!(permitting(MoveSeat), all);
        assert_eq!(permitting(ResumeData), [Terminated, Vanished, NewAgent]);
        assert_eq!(permitting(StartList), [Terminated, Vanished, NewAgent]);
        assert_eq!(permitting(DiscountCopy), [Terminated, ShuttingDown]);
        assert_eq!(permitting(GiveUpData), [Terminated]);
    }

    #[test]
    fn termination_outranks_the_shutdown_before_it() {
        let shutting_down = Departure::ShuttingDown.confirmation("aws:a");
        let terminated = Departure::Terminated.confirmation("aws:a");
        let other = Departure::Terminated.confirmation("aws:b");
        let evidence = |tags: &[&str]| Departure::confirmed("aws:a", tags.iter().copied());

        assert_eq!(evidence(&[&other]), None);
        assert_eq!(
            evidence(&[&format!("{other},{shutting_down}")]),
            Some(Departure::ShuttingDown)
        );
        assert_eq!(
            evidence(&[&shutting_down, &terminated]),
            Some(Departure::Terminated)
        );
    }

    /// An entry that equals the plain digest lets the agents give up data.
    #[test]
    fn only_a_termination_is_announced_as_the_plain_digest() {
        assert_eq!(Departure::Terminated.confirmation("aws:a"), digest("aws:a"));
        assert_ne!(
            Departure::ShuttingDown.confirmation("aws:a"),
            digest("aws:a")
        );
    }
}

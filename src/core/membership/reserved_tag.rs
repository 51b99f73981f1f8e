//! Lists the tags that an agent sets itself. `Machine::set_tag` publishes them next to the operator's.

use crate::node::{TagKey, Tags};

macro_rules! reserved_tags {
    ($($(#[$doc:meta])* $name:ident = $key:literal,)*) => {
        /// A tag that an agent sets itself. Agents pass on those that they do not know.
        #[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
        #[expect(missing_docs, reason = "`gossip/PROTOCOL.md` describes every tag")]
        pub enum ReservedTag {
            $($(#[$doc])* $name,)*
        }

        impl ReservedTag {
            /// Every reserved tag.
            pub const ALL: &[Self] = &[$(Self::$name,)*];

            /// Returns the tag's key.
            pub const fn name(self) -> &'static str {
                match self {
                    $(Self::$name => $key,)*
                }
            }
        }
    };
}

reserved_tags! {
    /// Set by an agent without a vote or data that reaches no voter of its cluster.
    Adrift = "chronik.adrift",
    /// Two of the agent's seeds, by which the others can tell whether it shares theirs.
    Anchors = "chronik.anchors",
    /// The way in which each failing check of `--endpoint-check` fails.
    CheckFailures = "chronik.check_failures",
    /// How other agents can run the checks of `--endpoint-check` while this agent is absent.
    CheckSpecs = "chronik.check_specs",
    /// The results of `--endpoint-check`.
    Checks = "chronik.checks",
    /// What is wrong on the agent's host.
    Condition = "chronik.condition",
    Datacenter = "chronik.datacenter",
    /// The progress of `clone detach` on this copy.
    Detach = "chronik.detach",
    /// Set by an agent that `eject` stops. Its server runs and restarts without it.
    Ejected = "chronik.ejected",
    /// The IP addresses of the endpoints that name another host.
    EndpointIps = "chronik.endpoint_ips",
    /// The user events that the agent has recently sent, as JSON.
    Events = "chronik.events",
    /// The id that a migrated node had before ids were derived from keys.
    FormerId = "former_id",
    /// The code of a fault in the data that keeps the server from starting.
    Held = "chronik.held",
    /// The agent's host if its address does not name it, as in a pod.
    Host = "chronik.host",
    /// The agent's cloud instance, as `PROVIDER:ID`.
    Instance = "chronik.instance",
    /// The ids of the agents that are being ejected, once this agent has stored that.
    KnownEjections = "chronik.known_ejections",
    /// The maintenance window, as `VERSION:SECONDS`.
    Maintenance = "chronik.maintenance",
    /// The id of a gossip key that the agent will use once every member has it.
    PendingKey = "chronik.pending_key",
    /// How far the server's data has advanced.
    Position = "chronik.position",
    /// The host's report for a recovery from the store, as JSON.
    Recovery = "chronik.recovery",
    /// Some of the members that the agent ignores, because its providers do not list them.
    Refused = "chronik.refused",
    /// A digest of where an agent with `--replace-voters` looks for hosts, if it finds its own and can list them all.
    Scope = "chronik.scope",
    /// The seats of the list in [`Self::Succession`].
    Seats = "chronik.seats",
    /// The public ids of the secrets that the host uses and trusts.
    Secrets = "chronik.secrets",
    /// The digests of the provider specs that share an API quota, each followed by `!` while its provider fails.
    Seeds = "chronik.seeds",
    /// The server's leadership or lag. A follower in good health has none.
    Server = "chronik.server",
    /// The running settings of an adopted server, as JSON.
    Settings = "chronik.settings",
    /// The voters that the agents of a cluster without a server have agreed on.
    Succession = "chronik.succession",
    /// Whether an agent with `--replace-voters` is ready to take a vote, or is stopping.
    Successor = "chronik.successor",
    /// The digests of the instances that the agent has found to be gone.
    Terminated = "chronik.terminated",
    /// The member's `Standing`. It is not gossiped: each agent adds it to its own list.
    Trust = "chronik.trust",
    /// What the agent knows about missing voters, while the agents keep their list.
    VoterNotes = "chronik.voter_notes",
    /// A request for fewer voters. A running voter is removed only if all voters' agents make it, so neither a
    /// half-finished rollout nor an older agent can shrink the cluster.
    Voters = "chronik.voters",
    /// The latest members that an agent that polls for the others has found in its providers' lists.
    Vouched = "chronik.vouched",
}

impl ReservedTag {
    /// Returns this tag's value among a member's `tags`.
    pub fn of(self, tags: &Tags) -> Option<&str> {
        tags.iter()
            .find(|(key, _)| key.as_str() == self.name())
            .map(|(_, value)| value.as_str())
    }

    /// Sets or removes this tag in `tags`.
    pub fn write(self, tags: &mut Tags, value: Option<&str>) {
        let key = self.name().parse().expect("a reserved key is valid");
        match value {
            Some(value) => tags.insert(key, value.to_owned()),
            None => tags.remove(&key),
        };
    }

    /// Returns true if `key` has the prefix that is reserved for this and later releases.
    pub fn has_prefix(key: &TagKey) -> bool {
        key.as_str().starts_with("chronik.")
    }

    /// Returns true for a tag that means nothing to an operator.
    pub fn is_internal(key: &TagKey) -> bool {
        Self::has_prefix(key) && key.as_str() != Self::Datacenter.name()
    }

    /// Returns true for a tag on which agents act. It has priority where space is short.
    pub(crate) fn is_essential(key: &TagKey) -> bool {
        key.as_str() == "zone" || Self::ALL.iter().any(|tag| tag.name() == key.as_str())
    }
}

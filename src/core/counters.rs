//! The counters of an agent, for metrics and diagnosis.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// The definition of one counter, as exposed by the API and the metrics endpoint.
#[derive(Debug, Clone, Copy)]
pub struct Counter {
    /// The name of the field in JSON; the metric is `chronik_agent_NAME_total`.
    pub name: &'static str,
    /// The help text of the metric.
    pub help: &'static str,
    /// Accessor that reads this counter's value.
    pub value: fn(&Counters) -> u64,
}

/// Generates [`Counters`] and its lookup table from one list of fields, each with its documentation and its metric's
/// help text.
macro_rules! counters {
    ($($(#[$doc:meta])+ $name:ident: $help:literal,)+) => {
        /// The agent's counters, accumulated since startup.
        #[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
        pub struct Counters {
            $($(#[$doc])+ pub $name: u64,)+
        }

        impl Counters {
            /// The definitions of all counters, in declaration order.
            pub const TABLE: &'static [Counter] = &[
                $(Counter { name: stringify!($name), help: $help, value: |counters| counters.$name },)+
            ];
        }
    };
}

counters! {
    /// UDP datagrams received.
    datagrams_in: "Datagrams received.",
    /// UDP datagrams sent.
    datagrams_out: "Datagrams sent.",
    /// Bytes received in UDP datagrams.
    bytes_in: "Bytes in the datagrams received.",
    /// Bytes sent in UDP datagrams.
    bytes_out: "Bytes in the datagrams sent.",
    /// TCP exchanges initiated by peers.
    exchanges_in: "TCP exchanges initiated by peers.",
    /// TCP exchanges initiated by this node.
    exchanges_out: "TCP exchanges initiated by this agent.",
    /// Packets and frames rejected because they were unrecognised, truncated or from another cluster.
    refused: "Packets and frames refused.",
    /// Rejected packets and frames that came from another cluster.
    foreign: "Refused packets and frames that came from another cluster.",
    /// Rejected packets and frames that no key could decrypt, or that were unencrypted although encryption is required.
    undecryptable: "Refused packets and frames that no gossip key of this agent could decrypt.",
    /// Datagrams dropped as possible replays: either they were seen before, or their sender is neither known to the
    /// replay protection nor an active member.
    replayed: "Datagrams dropped as possible replays.",
    /// TCP requests that were challenged to prove that they are not replays.
    challenged: "TCP requests that were challenged to prove that they are not replays.",
    /// Messages that were truncated or not sent because their destination address had never responded. This limit
    /// prevents UDP amplification attacks.
    withheld: "Messages that were truncated or not sent because the destination address had not yet responded.",
    /// Times that this node rejoined the cluster because other members had declared it failed.
    renewals: "Times this agent rejoined with a new incarnation after being declared failed.",
    /// Times that this process detected that it had been paused or starved of CPU.
    stalls: "Times the process was paused or starved of CPU.",
    /// Suspicions that this node opened against other members.
    suspicions: "Times this agent suspected a member of having failed.",
    /// Number of outdated member table entries that incremental updates missed and a periodic full comparison found. A
    /// value above 0 indicates a bug in the agent.
    overlooked: "Outdated entries in the gossip member list that only a periodic full check found; a value above 0 indicates a bug.",
}

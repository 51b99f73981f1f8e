//! Items of earlier releases that have since been moved, renamed or removed, kept so that their users still compile.
//!
//! Each submodule is re-exported by the module that had its items. A module that imports a moved item for its own use
//! re-exports it there instead, because a private import would hide the name. The core has a file like this one.

use std::ops::DerefMut;

use chronik_core::string_enum::StringEnum;
use clap::{ValueEnum, builder::PossibleValue};

use crate::{
    config::{
        Config, ConfigBuilder, ConfigError, Host, LogFormat, Options, Profile, sources::Sources,
    },
    net::advertise::{AdvertiseError, Advertised},
};

pub(crate) mod agent {
    pub use crate::agent::AgentExit as Ended;
}

pub(crate) mod api {
    pub use crate::api::{
        BootstrapOverview as Founding, ForgetResponse as ForgetAnswer, JoinResponse as JoinAnswer,
        LeaveResponse as LeaveAnswer, LocalAgentInfo as Myself, RemovedMember as Gone,
        UnavailableVoter as Missing, bootstrap as founding, directives as words,
    };
}

pub(crate) mod api_bootstrap {
    use chronik_core::bootstrap::{Certificate, ClusterId};
    use schemars::JsonSchema;
    use serde::{Deserialize, Serialize};

    use crate::api::{
        bootstrap::{DecisionName, Founder, Voter},
        directives::OperatorDirectives,
    };

    pub use crate::api::bootstrap::{
        LocalClusterRole as Me, OverrideResponse as OverrideAnswer, ResetScope as Forgotten,
    };

    // These two cannot gain fields. The agent and its commands use `BootstrapResponse`, which has them all.

    /// The bootstrap decision for the local server. Returned by `GET /v1/bootstrap`, `PUT /v1/server` and `PUT
    /// /v1/bootstrap/established`.
    #[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
    pub struct Bootstrap {
        /// The change index for long polling. It increases whenever the bootstrap state changes.
        pub index: u64,
        /// The decision: what the local server should do.
        pub decision: DecisionName,
        /// The id of the cluster known to this agent; null if it knows none yet.
        pub cluster_id: Option<ClusterId>,
        /// True once a server has reported that the cluster has formed.
        pub established: bool,
        /// The version of the latest known voter list; 0 until a server reports one.
        pub config_index: u64,
        /// The local server's role in the cluster; absent if the decision is `wait` or `conflict`.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        pub me: Option<Me>,
        /// The cluster's initial members, sorted by member number (`ordinal`). Absent if the decision is `wait` or
        /// `conflict`, so that no server uses them by mistake.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        pub founders: Option<Vec<Founder>>,
        /// The current voters; absent if the decision is `wait` or `conflict`.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        pub voters: Option<Vec<Voter>>,
        /// True if an operator has directed the server to recover as the cluster's only member; otherwise absent.
        #[serde(default, skip_serializing_if = "std::ops::Not::not")]
        pub recover: bool,
        /// The leader's full member list, including this server and any learners. Present only if the decision is
        /// `join` and this server has been admitted.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        pub members: Option<Vec<Voter>>,
        /// False if this server was admitted as a learner. Present only if the decision is `join` and this server
        /// has been admitted.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        pub voting: Option<bool>,
        /// The signed proof that the agents agreed on the initial members, for `chronik-agent bootstrap verify`;
        /// absent if the cluster was not formed by such an agreement.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        #[schemars(with = "Option<serde_json::Value>")]
        pub certificate: Option<Certificate>,
        /// The ids of the clusters that claim the same name, this server's first. Present only if the decision is
        /// `conflict`.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        pub clusters: Option<Vec<ClusterId>>,
        /// The manual bootstrap commands known to this agent, such as `bootstrap override`, `resolve` and `vouch`.
        #[serde(flatten)]
        pub words: OperatorDirectives,
        /// The reasons for a `wait` or `conflict` decision. With any other decision, problems that need attention.
        pub reasons: Vec<Reason>,
    }

    impl Bootstrap {
        /// Returns the messages of all reasons, joined by semicolons.
        pub fn why(&self) -> String {
            let messages: Vec<&str> = self
                .reasons
                .iter()
                .map(|reason| reason.message.as_str())
                .collect();
            messages.join("; ")
        }
    }

    /// A reason for a decision, with a machine-readable code and a message that says what to do.
    #[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
    pub struct Reason {
        /// A stable, machine-readable identifier of the reason.
        pub code: String,
        /// A human-readable explanation.
        pub message: String,
    }
}

pub(crate) mod api_configuration {
    pub use crate::api::configuration::ConfigChangeResponse as Changed;
}

pub(crate) mod api_directives {
    pub use crate::api::directives::{
        DirectiveOrigin as Said, GoneAgentDirective as Vouched, OperatorDirectives as Words,
        OverrideDirective as Offer, ResolveDirective as Resolved,
    };
}

pub(crate) mod api_keys {
    pub use crate::api::keys::KeysResponse as KeysAnswer;
}

pub(crate) mod api_voters {
    pub use crate::api::voters::{
        VoterChangeRequest as WishRequest, VoterChangeResponse as WishAnswer,
        VoterChangeStatus as VerdictName, WaitingServerEntry as Wait,
    };
}

pub(crate) mod cli {
    pub use crate::cli::{
        KeyInstallInputError as KeyFault, VerifyInputError as ProofFault, commands::bootstrap,
        commands::check as plan, commands::completions_and_man as generate,
        commands::config_and_tags as settings, commands::debug, commands::demo, commands::discover,
        commands::exec, commands::forget, commands::join_leave as act, commands::keys,
        commands::members, commands::monitor, commands::reachability, commands::rtt,
        commands::show_endpoint as show, commands::voters, commands::wait,
    };
}

pub(crate) mod cli_commands_keys {
    pub use crate::cli::commands::keys::KeyInstallInputError as KeyFault;
}

pub(crate) mod config {
    pub use crate::config::{ConfigBuilder as Draft, EventHook as Reaction};
}

pub(crate) mod config_flags {
    pub use crate::config::flags::RawFlagValues as Given;
    pub use crate::config::{Options, variable};
}

pub(crate) mod handle {
    pub use crate::handle::{
        ClusterResolution as Verdict, HandleError as NotDone,
        MembershipRpcCommand as CouncilCommand,
    };
    use chronik_core::node::NodeId;

    /// The former result of [`Handle::reset`](crate::handle::Handle::reset), which now returns the new id.
    #[derive(Debug, Clone, Copy, PartialEq, Eq)]
    pub enum Forgotten {
        /// A second cluster of the same name was forgotten.
        Rival,
        /// The agent restarts as a new node.
        Everything {
            /// The id of the new node.
            new_id: NodeId,
        },
    }
}

pub(crate) mod handle_live_config {
    pub use crate::handle::live_config::{
        ActiveConfig as InUse, ConfigUpdate as Wanted, ConfigUpdateResult as Answered,
        LiveConfig as Configuration,
    };
}

pub(crate) mod http {
    pub use crate::api::INDEX_HEADER;
}

pub(crate) mod net_transport {
    pub use crate::net::transport::{
        CompletedDial as Dialled, TcpResponse as Answer, TransportQuotas as Budgets,
    };
}

pub(crate) mod os_quota {
    pub use crate::os::quota::{Quota as Budget, QuotaReservation as Held, QuotaUsage as Use};
}

pub(crate) mod retry_join {
    pub use crate::retry_join::ProviderPoller as Source;
}

pub(crate) mod root {
    pub use crate::{
        handle::live_config as configuration,
        net::{advertise, sockets, transport},
        os::{log, quota as budget, signals as shutdown, systemd as service_manager},
        preflight as rehearsal,
        storage::{api_token as token, key_file, state_dir},
    };
    pub use chronik_core::{escape as shown, membership_rpc as council, string_enum as choice};
}

pub(crate) mod servers {
    pub use crate::servers::{
        ClusterMatch as Belonging, LogDirSettings as DataWords, PolledMemberStatus as SeenMember,
        PolledServerStatus as Seen, ServerChangeFuture as Changing, ServerDataDirs as DataPlace,
        ServerKindProperties as Facts, ServerPollFuture as Ask, ServerPollResult as Answer,
        ServerRequestError as AskError, StartBlockerFuture as Lack, UpMembersFuture as Sight,
        WaitingServerStatus as SeenWait,
    };
}

pub(crate) mod snapshot {
    pub use crate::snapshot::{
        AgentStartupInfo as About, EncryptionStatus as Secrecy, StateWriteStats as Writes,
    };
    use std::sync::OnceLock;

    use bytes::Bytes;

    pub use chronik_core::{
        bootstrap::{Server, Status as Founding},
        wire::{KeyState, MemberKeys},
    };

    /// A cache of response bodies. It is no longer part of the agent's published state (`Snapshot`).
    #[derive(Debug, Default)]
    pub struct Rendered {
        /// `GET /v1/members` without filters.
        pub members: OnceLock<Bytes>,
        /// `GET /v1/quorum`.
        pub quorum: OnceLock<Bytes>,
        /// `GET /v1/bootstrap`.
        pub founding: OnceLock<Bytes>,
    }
}

pub(crate) mod transport {
    pub use crate::net::sockets::{BindError, Datagrams, Sockets, bind};
}

impl Config {
    /// Reads the file of `--config`, if any, and validates the whole configuration.
    ///
    /// # Errors
    /// The first invalid setting.
    #[deprecated(note = "use `Sources::read` and `Sources::config`")]
    pub fn load(options: Options, host: &Host) -> Result<Self, ConfigError> {
        Sources::read(options, host.clone())?.config()
    }

    /// Returns the text that `--check` prints.
    #[deprecated(note = "use `cli::commands::check::plan`")]
    pub fn plan(&self, advertised: &Result<Advertised, AdvertiseError>) -> String {
        crate::config_summary::plan(self, advertised)
    }
}

/// Allows assignments to the settings. They are not validated, and the derived fields of `Config` are not recomputed,
/// so prefer changing a [`ConfigBuilder`] before [`Config::new`].
impl DerefMut for Config {
    fn deref_mut(&mut self) -> &mut ConfigBuilder {
        &mut self.flags
    }
}

impl Profile {
    /// Returns the name on the command line.
    #[deprecated(note = "use `StringEnum::word`")]
    pub fn name(self) -> &'static str {
        self.word()
    }
}

impl ValueEnum for Profile {
    fn value_variants<'a>() -> &'a [Self] {
        Self::ALL
    }

    fn to_possible_value(&self) -> Option<PossibleValue> {
        Some(PossibleValue::new(self.word()).help(self.meaning()))
    }
}

impl ValueEnum for LogFormat {
    fn value_variants<'a>() -> &'a [Self] {
        Self::ALL
    }

    fn to_possible_value(&self) -> Option<PossibleValue> {
        Some(PossibleValue::new(self.word()).help(self.meaning()))
    }
}

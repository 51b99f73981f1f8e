//! The items of the lower crates that this library has released, under all the paths that they have had.
//!
//! Each is listed by name, so that an item which becomes `pub` in a lower crate does not become part of this API.

/// Binds and runs the agent.
pub mod agent {
    pub use chronik_node::agent::{Agent, AgentError, AgentExit, check_metadata, run};

    // Former names.
    pub use chronik_node::agent::AgentExit as Ended;
}

/// The bodies of the HTTP API.
pub mod api {
    pub use chronik_node::api::{
        BootstrapOverview, Coordinate, Counters, Discovery, ForgetResponse, INDEX_HEADER, Info,
        Instance, JoinRequest, JoinResponse, JoinResult, LeaveResponse, Limits, LocalAgentInfo,
        Member, Members, Problem, Provider, Quorum, RemovedMember, Settings, Time,
        UnavailableVoter, VersionedMember, VersionedMembers, seconds, share,
    };

    // Former names.
    pub use self::{bootstrap as founding, directives as words};
    pub use chronik_node::api::{
        BootstrapOverview as Founding, ForgetResponse as ForgetAnswer, JoinResponse as JoinAnswer,
        LeaveResponse as LeaveAnswer, LocalAgentInfo as Myself, RemovedMember as Gone,
        UnavailableVoter as Missing,
    };

    /// `/v1/bootstrap` and `/v1/server`.
    pub mod bootstrap {
        pub use chronik_node::api::bootstrap::{
            DecisionName, Driver, EstablishedRequest, Founder, Leader, LocalClusterRole,
            OverrideRequest, OverrideResponse, ResetAnswer, ResetRequest, ResetScope,
            ResolveRequest, Server, ServerRequest, ServerState, Voter, VoterRequest, VouchRequest,
        };

        // Former names.
        pub use crate::compat::removed::{Bootstrap, Reason};
        pub use chronik_node::api::bootstrap::{
            LocalClusterRole as Me, OverrideResponse as OverrideAnswer, ResetScope as Forgotten,
        };
    }

    /// `/v1/config`.
    pub mod configuration {
        pub use chronik_node::api::configuration::{
            Change, ConfigChangeResponse, Configuration, SetRequest, Setting,
        };

        // Former names.
        pub use chronik_node::api::configuration::ConfigChangeResponse as Changed;
    }

    /// The operator directives in `/v1/bootstrap`.
    pub mod directives {
        pub use chronik_node::api::directives::{
            DirectiveOrigin, GoneAgentDirective, MissingFounder, OperatorDirectives,
            OverrideDirective, ResolveDirective,
        };

        // Former names.
        pub use chronik_node::api::directives::{
            DirectiveOrigin as Said, GoneAgentDirective as Vouched, OperatorDirectives as Words,
            OverrideDirective as Offer, ResolveDirective as Resolved,
        };
    }

    /// `/v1/keys`.
    pub mod keys {
        pub use chronik_node::api::keys::{
            Encryption, InstallRequest, KeyIdRequest, KeysResponse, MemberKeyring, Undecryptable,
        };

        // Former names.
        pub use chronik_node::api::keys::KeysResponse as KeysAnswer;
    }

    /// `/v1/notices`.
    pub mod notices {
        pub use chronik_node::api::notices::{Notice, Notices, Subject};
    }

    /// `/v1/reachability`.
    pub mod reachability {
        pub use chronik_node::api::reachability::{Origin, Reachability, Target, Transport};
    }

    /// `/v1/rtt`.
    pub mod rtt {
        pub use chronik_node::api::rtt::{Rtt, RttBasis, RttEnd};
    }

    /// `/v1/voters`.
    pub mod voters {
        pub use chronik_node::api::voters::{
            Member, RecoverRequest, VoterChangeRequest, VoterChangeResponse, VoterChangeStatus,
            Voters, VotersResponse, WaitingServerEntry,
        };

        // Former names.
        pub use chronik_node::api::voters::{
            VoterChangeRequest as WishRequest, VoterChangeResponse as WishAnswer,
            VoterChangeStatus as VerdictName, WaitingServerEntry as Wait,
        };
    }
}

/// The agent's settings.
pub mod config {
    pub use chronik_node::config::{
        Advertise, Change, Config, ConfigBuilder, ConfigError, DEFAULT_GOSSIP_PORT,
        DEFAULT_HTTP_PORT, EndpointFlag, EventHook, FLAGS, Flag, Host, HttpAddr, LEAVE_WITHIN,
        LogFormat, Options, Profile, ReapAfter, ReplaceFailed, variable, words,
    };

    // Former names.
    pub use chronik_node::config::{ConfigBuilder as Draft, EventHook as Reaction};

    /// The table of all flags.
    pub mod flags {
        pub use chronik_node::config::flags::{FLAGS, Flag, Origin, RawFlagValues, words};

        // Former names.
        pub use chronik_node::config::{Options, flags::RawFlagValues as Given, variable};
    }

    /// Merges the command line, the environment and the file.
    pub mod sources {
        pub use chronik_node::config::sources::Sources;
    }
}

/// Queries and controls the running agent.
pub mod handle {
    pub use chronik_node::handle::{
        ClusterResolution, Command, ConfigureCommand, Handle, HandleError, JoinOutcome,
        MembershipRpcCommand, Reply, Stopped, Unwritten,
    };

    // Former names.
    pub use crate::compat::removed::Forgotten;
    pub use chronik_node::handle::{
        ClusterResolution as Verdict, HandleError as NotDone,
        MembershipRpcCommand as CouncilCommand,
    };

    /// Reads and changes the settings while the agent runs.
    pub mod live_config {
        pub use chronik_node::handle::live_config::{
            ActiveConfig, ConfigUpdate, ConfigUpdateResult, LiveConfig,
        };

        // Former names.
        pub use chronik_node::handle::live_config::{
            ActiveConfig as InUse, ConfigUpdate as Wanted, ConfigUpdateResult as Answered,
            LiveConfig as Configuration,
        };
    }
}

/// The agent's published state.
pub mod snapshot {
    pub use chronik_node::snapshot::{
        AgentStartupInfo, Clock, Counters, Discovery, EncryptionStatus, ProviderReport, Snapshot,
        StateWriteStats,
    };

    // Former names.
    pub use crate::compat::removed::Rendered;
    pub use chronik_core::{
        bootstrap::{Server, Status as Founding},
        wire::{KeyState, MemberKeys},
    };
    pub use chronik_node::snapshot::{
        AgentStartupInfo as About, EncryptionStatus as Secrecy, StateWriteStats as Writes,
    };
}

/// The HTTP server.
pub mod http {
    pub use chronik_node::http::{BindError, Listener, bind, serve, try_bind};

    // Former names.
    pub use chronik_node::api::INDEX_HEADER;
}

/// The events that operators and scripts see.
pub mod notice {
    pub use chronik_node::notice::{
        EventKind, EventName, EventTemplate, History, NOTICES, Notice, NoticeRow, Subject,
        TEMPLATES, Tally,
    };
}

/// Polls the seed providers.
pub mod retry_join {
    pub use chronik_node::retry_join::{ProviderPoller, Update};

    // Former names.
    pub use chronik_node::retry_join::ProviderPoller as Source;
}

/// The drivers of the servers.
pub mod servers {
    pub use chronik_servers::{
        ClusterMatch, DataError, DatabaseUsage, DefaultEndpoint, Driver, Fault, Identity, Kind,
        Leader, LocalServerState, LogDirSettings, MemberChange, MemberHealth, PolledMemberStatus,
        PolledServerStatus, Recovery, Replication, ReportedMember, RunningSettings, Schemes,
        ServerChangeFuture, ServerDataDirs, ServerFlag, ServerKindProperties, ServerMember,
        ServerPollFuture, ServerPollResult, ServerRequestError, ServerStatus, ServerStep,
        StartBlockerFuture, StatusRefused, StepAction, TlsFiles, UpMembersFuture, Url,
        WaitingServerStatus, WriteCheck, adopted,
    };

    // Former names.
    pub use chronik_servers::{
        ClusterMatch as Belonging, LogDirSettings as DataWords, PolledMemberStatus as SeenMember,
        PolledServerStatus as Seen, ServerChangeFuture as Changing, ServerDataDirs as DataPlace,
        ServerKindProperties as Facts, ServerPollFuture as Ask, ServerPollResult as Answer,
        ServerRequestError as AskError, StartBlockerFuture as Lack, UpMembersFuture as Sight,
        WaitingServerStatus as SeenWait,
    };
}

/// The agent's sockets.
pub mod net {

    /// Chooses the address to advertise.
    pub mod advertise {
        pub use chronik_node::net::advertise::{
            AdvertiseError, Advertised, InterfaceAddr, bound_for, choose, interfaces, moved,
        };
    }

    /// Binds the gossip sockets.
    pub mod sockets {
        pub use chronik_node::net::sockets::{BindError, Datagrams, Sockets, bind, try_bind};
    }

    /// Gossip over TCP.
    pub mod transport {
        pub use chronik_node::net::transport::{
            CompletedDial, Frame, Request, TcpResponse, TransportQuotas, accept, dial,
        };

        // Former names.
        pub use chronik_node::net::{
            sockets::{BindError, Datagrams, Sockets, bind},
            transport::{
                CompletedDial as Dialled, TcpResponse as Answer, TransportQuotas as Budgets,
            },
        };
    }
}

/// Operating system services.
pub mod os {

    /// A log that never blocks the agent.
    pub mod log {
        pub use chronik_os::log::{Line, Log};

        /// The format and the levels of the log.
        pub mod subscriber {
            pub use chronik_os::log::subscriber::{Levels, begin};
        }
    }

    /// Limits on the resources that peers can consume.
    pub mod quota {
        pub use chronik_os::quota::{Quota, QuotaReservation, QuotaUsage};

        // Former names.
        pub use chronik_os::quota::{Quota as Budget, QuotaReservation as Held, QuotaUsage as Use};
    }

    /// Signals for shutdown and reload.
    pub mod signals {
        pub use chronik_os::signals::Signals;
    }

    /// Notifications to systemd.
    pub mod systemd {
        pub use chronik_os::systemd::{ServiceManager, Stage, ask_for_time};
    }
}

/// The agent's own files.
pub mod storage {

    /// The API token.
    pub mod api_token {
        pub use chronik_node::storage::api_token::{Token, TokenError};
    }

    /// The file of gossip keys.
    pub mod key_file {
        pub use chronik_node::storage::key_file::{KeyFileError, Version, read, version, write};
    }

    /// The state directory.
    pub mod state_dir {
        pub use chronik_node::storage::state_dir::{NodeRecord, StateDir, StateError};
    }
}

// Former paths of whole modules.
pub use self::{
    handle::live_config as configuration,
    net::{advertise, sockets, transport},
    os::{log, quota as budget, signals as shutdown, systemd as service_manager},
    storage::{api_token as token, key_file, state_dir},
};
pub use chronik_core::{escape as shown, membership_rpc as council, string_enum as choice};

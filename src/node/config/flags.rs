//! Defines the table of all flags. The command line, environment variables, config file keys, help text and
//! configuration are all derived from it, so they cannot drift apart.

use std::collections::BTreeSet;

use chronik_core::{
    bootstrap::InvalidFounderCount,
    node::{NodeId, Role},
    string_enum::StringEnum,
};
use chronik_providers::{Spec, SpecError};
use chronik_servers::Kind;

use super::{
    enums::{LogFormat, Profile},
    error::ConfigError,
    event_hook::EventHook,
    flag_definition::{
        FlagArity,
        FlagValueSeparator::{Comma, InVariable},
    },
    parse_value::{self, SeedAddr},
    parsed_settings::ConfigBuilder,
};
use crate::notice::EventName;

pub use super::flag_definition::{Flag, Origin, RawFlagValues};

/// Every setting, in the order of the help text.
pub const FLAGS: &[Flag] = &[
    Flag {
        name: "retry-join",
        arity: FlagArity::Many("SPEC", InVariable(';')),
        help: "Where to discover other agents, polled indefinitely: `provider=NAME key=value…` or a list of \
               addresses; `discover --help` lists the providers. Repeatable; separate values in the environment \
               variable with `;`",
        default: None,
        set: set_retry_join,
        show: |flags| to_strings(&flags.retry_join),
    },
    Flag {
        name: "join",
        arity: FlagArity::Many("ADDR", Comma),
        help: "Addresses or host names of other agents, comma-separated: short for a static --retry-join. Repeatable",
        default: None,
        set: set_join,
        show: ConfigBuilder::join_values,
    },
    Flag {
        name: "bootstrap-expect",
        arity: FlagArity::One("N"),
        help: "Number of voters that bootstrap the cluster. Without --server, a new value on every voter also \
               resizes it. An agent with --join-only or --cluster-id never bootstraps, even if this is set",
        default: Some("unset, never bootstrap"),
        set: |flags, given| given.store_optional(&mut flags.bootstrap_expect, parse_value::count),
        show: |flags| to_strings(flags.bootstrap_expect),
    },
    Flag {
        name: "founders",
        arity: FlagArity::Many("ID", Comma),
        help: "Bootstrap the cluster with exactly these nodes, instead of any --bootstrap-expect servers. Use the \
               node ids that `members` lists",
        default: None,
        set: set_founders,
        show: |flags| to_strings(flags.founders.iter().flat_map(|founders| founders.ids())),
    },
    Flag {
        name: "cluster-id",
        arity: FlagArity::One("ID"),
        help: "Join only the cluster with this id; never bootstrap",
        default: Some("any, or bootstrap one"),
        set: |flags, given| {
            given.store_optional(&mut flags.cluster_id, parse_value::parse_validated)
        },
        show: |flags| to_strings(flags.cluster_id),
    },
    Flag {
        name: "join-only",
        arity: FlagArity::Switch,
        help: "Only join a cluster that other agents bootstrap; never bootstrap",
        default: None,
        set: |flags, given| given.store_one(&mut flags.join_only, parse_value::parse_bool),
        show: |flags| to_strings(flags.join_only.then_some(true)),
    },
    Flag {
        name: "trust-network",
        arity: FlagArity::Many("CIDR", Comma),
        help: "Without a gossip key, a network whose agents may take seats and offer services although no provider \
               lists them. Repeatable",
        default: None,
        set: |flags, given| given.store_many(&mut flags.trusted_networks, parse_value::network),
        show: |flags| to_strings(&flags.trusted_networks),
    },
    Flag {
        name: "replace-voters",
        arity: FlagArity::Switch,
        help: "Until a server lists its voters, replace those that stop or fail within seconds, and not only once \
               they are permanently gone",
        default: None,
        set: |flags, given| given.store_one(&mut flags.replace_voters, parse_value::parse_bool),
        show: |flags| to_strings(flags.replace_voters.then_some(true)),
    },
    Flag {
        name: "role",
        arity: FlagArity::One("ROLE"),
        help: "`server` (a server's sidecar), or `observer`, which only gossips and answers queries",
        default: None,
        set: |flags, given| given.store_one(&mut flags.role, parse_value::choice),
        show: |flags| to_strings([flags.role.word()]),
    },
    Flag {
        name: "cluster",
        arity: FlagArity::One("NAME"),
        help: "Cluster name. Agents with different cluster names never merge",
        default: None,
        set: |flags, given| given.store_one(&mut flags.cluster, parse_value::parse_validated),
        show: |flags| to_strings([&flags.cluster]),
    },
    Flag {
        name: "node-name",
        arity: FlagArity::One("NAME"),
        help: "Human-readable name of this node; should be unique",
        default: Some("the host's name"),
        set: |flags, given| {
            given.store_optional(&mut flags.node_name, parse_value::parse_validated)
        },
        show: |flags| to_strings(&flags.node_name),
    },
    Flag {
        name: "endpoint",
        arity: FlagArity::Pairs("NAME=[HOST]:PORT", Comma),
        help: "An address of the local server to publish, such as `raft=:5001`; the host defaults to the advertised \
               address. Repeatable",
        default: None,
        set: |flags, given| given.store_many(&mut flags.endpoints, parse_value::endpoint),
        show: |flags| to_strings(&flags.endpoints),
    },
    Flag {
        name: "endpoint-check",
        arity: FlagArity::Pairs("NAME=tcp|http[s]:/PATH", Comma),
        help: "Check that endpoint every two seconds, and leave it out of DNS answers while it fails. Options follow \
               after spaces: port=PORT, address=HOST:PORT (a local one, which is not announced), timeout=DURATION, \
               server_name=NAME, announce=true|false, copy=true|FILE (it shows a complete copy of the data), and ca_file=FILE, \
               without which HTTPS verifies no certificate. Repeatable",
        default: None,
        set: |flags, given| {
            given
                .store_many(&mut flags.member.endpoint_checks, str::parse)
                .map_err(ConfigError::mask_check)
        },
        show: |flags| to_strings(&flags.member.endpoint_checks),
    },
    Flag {
        name: "server",
        arity: FlagArity::One("KIND[=URL]|hooks=DIR|api"),
        help: "Kind and URL of the local server. The kinds are {server_kinds}; `hooks` runs programs in a directory. \
               The agent then publishes the server's endpoints and polls it for its members. With `api`, the server \
               reports them itself",
        default: Some(
            "none: the agents decide how the server starts, but do not repair its cluster",
        ),
        set: |flags, given| given.store_optional(&mut flags.server, str::parse),
        show: |flags| to_strings(&flags.server),
    },
    Flag {
        name: "tls-ca-file",
        arity: FlagArity::One("FILE"),
        help: "CA certificate and key (PEM) from which this host issues and renews its own certificates. Turns on mutual \
               TLS for etcd",
        default: None,
        set: |flags, given| given.store_optional(&mut flags.tls.ca_file, parse_value::file_name),
        show: |flags| to_strings(flags.tls.ca_file.iter().map(|path| path.display())),
    },
    Flag {
        name: "tls-name",
        arity: FlagArity::Many("NAME", Comma),
        help: "Additional DNS name or IP address for the server's certificate, such as a load balancer's. Repeatable",
        default: None,
        set: |flags, given| {
            given.store_many(
                &mut flags.tls.names,
                chronik_servers::pki::settings::parse_name,
            )
        },
        show: |flags| to_strings(&flags.tls.names),
    },
    Flag {
        name: "tls-lifetime",
        arity: FlagArity::One("DURATION"),
        help: "How long this host's certificates are valid. They are renewed after a third of that time",
        default: Some("7days"),
        set: |flags, given| {
            given.store_one(&mut flags.tls.lifetime, |text| text.to_owned().try_into())
        },
        show: |flags| vec![flags.tls.lifetime.into()],
    },
    Flag {
        name: "tls-allow-plain",
        arity: FlagArity::Switch,
        help: "Let etcd accept connections without TLS too, while a running cluster moves to --tls-ca-file",
        default: None,
        set: |flags, given| given.store_one(&mut flags.tls.allows_plain, parse_value::parse_bool),
        show: |flags| to_strings(flags.tls.allows_plain.then_some(true)),
    },
    Flag {
        name: "server-ca-file",
        arity: FlagArity::One("FILE"),
        help: "CA certificates (PEM) that verify the local server, if --server has an https, tls or rediss URL",
        default: None,
        set: |flags, given| given.store_optional(&mut flags.server_tls.ca, parse_value::file_name),
        show: |flags| to_strings(flags.server_tls.ca.iter().map(|path| path.display())),
    },
    Flag {
        name: "server-cert-file",
        arity: FlagArity::One("FILE"),
        help: "Client certificate (PEM), with its chain, that the agent presents to the local server",
        default: None,
        set: |flags, given| {
            given.store_optional(&mut flags.server_tls.cert, parse_value::file_name)
        },
        show: |flags| to_strings(flags.server_tls.cert.iter().map(|path| path.display())),
    },
    Flag {
        name: "server-key-file",
        arity: FlagArity::One("FILE"),
        help: "Private key (PEM) for --server-cert-file",
        default: None,
        set: |flags, given| given.store_optional(&mut flags.server_tls.key, parse_value::file_name),
        show: |flags| to_strings(flags.server_tls.key.iter().map(|path| path.display())),
    },
    Flag {
        name: "server-secret-file",
        arity: FlagArity::One("FILE"),
        help: "File containing the local server's admin credential. It must be private (mode 0600 or 0640)",
        default: None,
        set: |flags, given| {
            given.store_optional(&mut flags.server_tls.secret, parse_value::file_name)
        },
        show: |flags| to_strings(flags.server_tls.secret.iter().map(|path| path.display())),
    },
    Flag {
        name: "etcd-enable-auth",
        arity: FlagArity::Switch,
        help: "If etcd's authentication is off, turn it on with the root:PASSWORD in --server-secret-file",
        default: None,
        set: |flags, given| given.store_one(&mut flags.etcd_enable_auth, parse_value::parse_bool),
        show: |flags| to_strings(flags.etcd_enable_auth.then_some(true)),
    },
    Flag {
        name: "server-timeout",
        arity: FlagArity::One("DURATION"),
        help: "Time limit for one hook of --server hooks=DIR, or for one step of --server api",
        default: Some("10s"),
        set: |flags, given| {
            given.store_optional(&mut flags.server_timeout, parse_value::short_duration)
        },
        show: |flags| to_strings(Some(humantime::format_duration(flags.server_timeout()))),
    },
    Flag {
        name: "voters",
        arity: FlagArity::One("N"),
        help: "Desired number of voters, an odd number. Applies if the agents manage the server's membership \
               (--server); additional servers run as non-voters, or wait",
        default: Some(
            "all servers, or the initial cluster size if the kind of server has no non-voting members",
        ),
        set: |flags, given| given.store_optional(&mut flags.voters, parse_value::voters),
        show: |flags| to_strings(flags.voters),
    },
    Flag {
        name: "statefulset",
        arity: FlagArity::One("NAME"),
        help: "The Kubernetes StatefulSet of this pod. The desired number of voters follows its replicas, up to --voters",
        default: None,
        set: |flags, given| given.store_optional(&mut flags.statefulset, parse_value::statefulset),
        show: |flags| to_strings(&flags.statefulset),
    },
    Flag {
        name: "aws-lifecycle-hook",
        arity: FlagArity::One("NAME"),
        help: "On EC2, hold an Auto Scaling termination or a spot interruption until the cluster can do without this \
               host, then complete this lifecycle hook and stop",
        default: None,
        set: |flags, given| {
            given.store_optional(
                &mut flags.aws_hooks.termination,
                parse_value::lifecycle_hook,
            )
        },
        show: |flags| to_strings(&flags.aws_hooks.termination),
    },
    Flag {
        name: "aws-launch-hook",
        arity: FlagArity::One("NAME"),
        help: "On EC2, complete this Auto Scaling launch hook once `health --for caught-up` passes",
        default: None,
        set: |flags, given| {
            given.store_optional(&mut flags.aws_hooks.launch, parse_value::lifecycle_hook)
        },
        show: |flags| to_strings(&flags.aws_hooks.launch),
    },
    Flag {
        name: "aws-report-unhealthy",
        arity: FlagArity::Switch,
        help: "On EC2, have the Auto Scaling group terminate and replace an instance whose server cannot be repaired",
        default: None,
        set: |flags, given| {
            given.store_one(
                &mut flags.aws_hooks.reports_unhealthy,
                parse_value::parse_bool,
            )
        },
        show: |flags| to_strings(flags.aws_hooks.reports_unhealthy.then_some(true)),
    },
    Flag {
        name: "replace-failed",
        arity: FlagArity::One("DURATION|never"),
        help: "How long a voter must be down before it is replaced",
        default: Some("12s to 10m by cause; never for Chronik"),
        set: |flags, given| given.store_optional(&mut flags.replace_failed, str::parse),
        show: |flags| to_strings(flags.replace_failed),
    },
    Flag {
        name: "auto-replace",
        arity: FlagArity::Switch,
        help: "Replace a dead Chronik host without a command, if both other servers have every message. Its restarts empty the schema registry",
        default: None,
        set: |flags, given| given.store_one(&mut flags.auto_replace, parse_value::parse_bool),
        show: |flags| to_strings(flags.auto_replace.then_some(true)),
    },
    Flag {
        name: "drain-time",
        arity: FlagArity::One("DURATION"),
        help: "Time that clients and load balancers get to leave this host, in `drain` and before a maintenance turn",
        default: Some("3s"),
        set: |flags, given| {
            given.store_optional(&mut flags.member.drain_time, parse_value::short_duration)
        },
        show: |flags| to_strings(Some(humantime::format_duration(flags.drain_time()))),
    },
    Flag {
        name: "auto-defrag",
        arity: FlagArity::Switch,
        help: "Defragment etcd when that is worthwhile, one member at a time, and clear its NOSPACE alarm",
        default: None,
        set: |flags, given| given.store_one(&mut flags.auto_defrag, parse_value::parse_bool),
        show: |flags| to_strings(flags.auto_defrag.then_some(true)),
    },
    Flag {
        name: "no-periodic-comparison",
        arity: FlagArity::Switch,
        help: "Do not compare the data of etcd's members again while they agree; a new member is still compared",
        default: None,
        set: |flags, given| {
            given.store_one(&mut flags.no_periodic_comparison, parse_value::parse_bool)
        },
        show: |flags| to_strings(flags.no_periodic_comparison.then_some(true)),
    },
    Flag {
        name: "backup",
        arity: FlagArity::One("URL"),
        help: "Shared directory or bucket (s3://, gs:// or az://) that holds backups and remembers the cluster",
        default: None,
        set: |flags, given| {
            given
                .store_optional(&mut flags.backup.url, str::parse)
                .map_err(ConfigError::mask_url)
        },
        show: |flags| to_strings(&flags.backup.url),
    },
    Flag {
        name: "backup-interval",
        arity: FlagArity::One("DURATION"),
        help: "Time between backups while the data changes",
        default: Some("5m"),
        set: |flags, given| {
            given.store_one(&mut flags.backup.interval, parse_value::backup_interval)
        },
        show: |flags| to_strings(Some(humantime::format_duration(flags.backup.interval))),
    },
    Flag {
        name: "backup-retention",
        arity: FlagArity::One("DURATION"),
        help: "How long hourly and daily backups are kept",
        default: Some("7days"),
        set: |flags, given| {
            given.store_one(&mut flags.backup.retention, parse_value::backup_retention)
        },
        show: |flags| to_strings(Some(humantime::format_duration(flags.backup.retention))),
    },
    Flag {
        name: "backup-compression",
        arity: FlagArity::One("zstd|none"),
        help: "Compression of the backups",
        default: Some("zstd in a new store"),
        set: |flags, given| {
            given.store_optional(
                &mut flags.backup.compresses,
                parse_value::backup_compression,
            )
        },
        show: |flags| to_strings(flags.backup.compression()),
    },
    Flag {
        name: "backup-key-file",
        arity: FlagArity::One("FILE"),
        help: "File of age keys for the backups, one per line: the first encrypts, all decrypt. Reloaded when it changes",
        default: Some("not encrypted"),
        set: |flags, given| {
            given.store_optional(&mut flags.backup.key_file, parse_value::file_name)
        },
        show: |flags| to_strings(flags.backup.key_file.iter().map(|path| path.display())),
    },
    Flag {
        name: "backup-record-only",
        arity: FlagArity::Switch,
        help: "Accept --backup for a server that cannot be backed up. The store then only remembers the cluster",
        default: None,
        set: |flags, given| {
            given.store_one(&mut flags.backup.is_record_only, parse_value::parse_bool)
        },
        show: |flags| to_strings(flags.backup.is_record_only.then_some(true)),
    },
    Flag {
        name: "auto-recover",
        arity: FlagArity::Switch,
        help: "Rebuild the cluster from its most advanced copy once a majority is proven to be lost",
        default: None,
        set: |flags, given| {
            given.store_one(&mut flags.backup.auto_recover, parse_value::parse_bool)
        },
        show: |flags| to_strings(flags.backup.auto_recover.then_some(true)),
    },
    Flag {
        name: "restore-from",
        arity: FlagArity::One("URL|FILE"),
        help: "Create the cluster from another cluster's latest backup, or from a snapshot, if the --backup store is empty",
        default: None,
        set: |flags, given| {
            given
                .store_optional(&mut flags.backup.restore_from, str::parse)
                .map_err(ConfigError::mask_url)
        },
        show: |flags| to_strings(&flags.backup.restore_from),
    },
    Flag {
        name: "datacenter",
        arity: FlagArity::One("NAME"),
        help: "The site where this host runs. Timeouts adapt to the links between datacenters, and voters are spread \
               across them",
        default: Some("the cloud's region, if known"),
        set: |flags, given| given.store_optional(&mut flags.datacenter, parse_value::datacenter),
        show: |flags| to_strings(&flags.datacenter),
    },
    Flag {
        name: "tag",
        arity: FlagArity::Pairs("KEY=VALUE", InVariable(',')),
        help: "Free-form metadata to publish to other agents. Repeatable; separate values in the environment variable \
               with `,`",
        default: None,
        set: set_tags,
        show: |flags| {
            to_strings(
                flags
                    .tags
                    .iter()
                    .map(|(key, value)| format!("{key}={value}")),
            )
        },
    },
    Flag {
        name: "persist-tags",
        arity: FlagArity::Switch,
        help: "Keep the changes of `tags set` and `tags unset` across restarts. They override --tag",
        default: None,
        set: |flags, given| {
            given.store_one(&mut flags.member.persists_tags, parse_value::parse_bool)
        },
        show: |flags| to_strings(flags.member.persists_tags.then_some(true)),
    },
    Flag {
        name: "bind",
        arity: FlagArity::One("ADDR[:PORT]"),
        help: "Listen address for gossip, UDP and TCP on the same port",
        default: None,
        set: |flags, given| given.store_one(&mut flags.bind, parse_value::bind),
        show: |flags| to_strings([flags.bind]),
    },
    Flag {
        name: "advertise",
        arity: FlagArity::One("ADDR[:PORT]"),
        help: "Address advertised to other agents; an interface (`eth0`) or network (`10.0.0.0/8`) selects this \
               host's first address on it",
        default: Some("detected automatically, and logged"),
        set: |flags, given| given.store_optional(&mut flags.advertise, parse_value::advertise),
        show: |flags| to_strings(&flags.advertise),
    },
    Flag {
        name: "http",
        arity: FlagArity::Many("ADDR:PORT|unix:PATH", Comma),
        help: "Where the local API listens. Repeatable",
        default: None,
        set: |flags, given| given.store_many(&mut flags.http, parse_value::http),
        show: |flags| {
            let urls = to_strings(&flags.http);
            to_strings(urls.iter().map(|url| url.trim_start_matches("http://")))
        },
    },
    Flag {
        name: "http-allow-host",
        arity: FlagArity::Many("NAME", Comma),
        help: "Additional host name that the local API accepts in requests, such as the one that a metrics collector \
               uses. Repeatable",
        default: None,
        set: |flags, given| given.store_many(&mut flags.http_allow_hosts, parse_value::web_host),
        show: |flags| to_strings(&flags.http_allow_hosts),
    },
    Flag {
        name: "http-token-file",
        arity: FlagArity::One("FILE"),
        help: "File containing the API token on one line. Write requests require the token; if --http is not a \
               loopback address, so do reads, except /livez and /readyz",
        default: Some("none; changes need root or the agent's user"),
        set: |flags, given| {
            given.store_optional(&mut flags.http_token_file, parse_value::file_name)
        },
        show: |flags| to_strings(flags.http_token_file.iter().map(|path| path.display())),
    },
    Flag {
        name: "metrics",
        arity: FlagArity::One("ADDR:PORT"),
        help: "An additional listen address that serves only /metrics, /livez, /readyz, /v1/health and /v1/servers, and \
               needs no token",
        default: None,
        set: |flags, given| given.store_optional(&mut flags.metrics, parse_value::metrics),
        show: |flags| to_strings(flags.metrics),
    },
    Flag {
        name: "dns",
        arity: FlagArity::One("ADDR:PORT"),
        help: "Answer DNS queries for the live members and the usable servers at this address, in the zone CLUSTER.internal",
        default: None,
        set: |flags, given| given.store_optional(&mut flags.dns, parse_value::dns),
        show: |flags| to_strings(flags.dns),
    },
    Flag {
        name: "state-dir",
        arity: FlagArity::One("DIR"),
        help: "Directory for the agent's identity and persistent state",
        default: Some("/var/lib/chronik-agent as root, else $XDG_STATE_HOME/chronik-agent"),
        set: |flags, given| given.store_optional(&mut flags.state_dir, parse_value::directory),
        show: |flags| to_strings(flags.state_dir.iter().map(|path| path.display())),
    },
    Flag {
        name: "encrypt-key-file",
        arity: FlagArity::One("FILE"),
        help: "File of gossip encryption keys from `keygen`, one per line: the first encrypts, all decrypt. Reloaded \
               when it changes and on SIGHUP",
        default: Some("not encrypted"),
        set: |flags, given| {
            given.store_optional(&mut flags.encrypt_key_file, parse_value::file_name)
        },
        show: |flags| to_strings(flags.encrypt_key_file.iter().map(|path| path.display())),
    },
    Flag {
        name: "require-encryption",
        arity: FlagArity::Switch,
        help: "Refuse to start without --encrypt-key-file",
        default: None,
        set: |flags, given| given.store_one(&mut flags.require_encryption, parse_value::parse_bool),
        show: |flags| to_strings(flags.require_encryption.then_some(true)),
    },
    Flag {
        name: "profile",
        arity: FlagArity::One("PROFILE"),
        help: "Protocol timing: `local`, `lan` or `wan`",
        default: None,
        set: |flags, given| given.store_one(&mut flags.profile, parse_value::choice),
        show: |flags| to_strings([flags.profile.word()]),
    },
    Flag {
        name: "probe-interval",
        arity: FlagArity::One("DURATION"),
        help: "Time between this agent's probes, from 300ms to 1s, as in the `lan` profile. A shorter one detects a \
               silent host sooner, with more traffic",
        default: None,
        set: |flags, given| {
            given.store_optional(
                &mut flags.member.probe_interval,
                parse_value::probe_interval,
            )
        },
        show: |flags| to_strings(flags.member.probe_interval.map(humantime::format_duration)),
    },
    Flag {
        name: "reap-failed",
        arity: FlagArity::One("DURATION"),
        help: "How long a failed member stays in the member list; use the same value on every node",
        default: None,
        set: |flags, given| given.store_one(&mut flags.reap_failed, str::parse),
        show: |flags| to_strings([flags.reap_failed]),
    },
    Flag {
        name: "reap-left",
        arity: FlagArity::One("DURATION"),
        help: "How long a member that has left stays in the member list; use the same value on every node",
        default: None,
        set: |flags, given| given.store_one(&mut flags.reap_left, str::parse),
        show: |flags| to_strings([flags.reap_left]),
    },
    Flag {
        name: "log-format",
        arity: FlagArity::One("FORMAT"),
        help: "Logs on standard error: `text` or `json`",
        default: None,
        set: |flags, given| given.store_one(&mut flags.log_format, parse_value::choice),
        show: |flags| to_strings([flags.log_format.word()]),
    },
    Flag {
        name: "log-level",
        arity: FlagArity::One("LEVEL"),
        help: "`error`, `warn`, `info`, `debug`, `trace`, `off`, or directives such as `info,chronik_agent=debug`",
        default: None,
        set: |flags, given| given.store_one(&mut flags.log_level, parse_value::log_level),
        show: |flags| to_strings([&flags.log_level]),
    },
    Flag {
        name: "on",
        arity: FlagArity::Many("EVENT=CMD", InVariable(';')),
        help: "Shell command to run on events, such as `quorum-lost=/usr/local/bin/page`. EVENT is a list such as \
               `member-joined,user:deploy`, or `*`. The command receives each event as one line of JSON on standard \
               input. Repeatable; separate values in the environment variable with `;`",
        default: None,
        set: |flags, given| given.store_many(&mut flags.reactions, str::parse::<EventHook>),
        show: |flags| to_strings(&flags.reactions),
    },
];

/// Returns the values that a flag accepts, or an empty list if they are not a fixed set.
pub fn words(name: &str) -> Vec<&'static str> {
    fn all<T: StringEnum>() -> Vec<&'static str> {
        T::ALL.iter().map(|choice| choice.word()).collect()
    }
    match name {
        "role" => all::<Role>(),
        "profile" => all::<Profile>(),
        "log-format" => all::<LogFormat>(),
        "log-level" => vec!["error", "warn", "info", "debug", "trace", "off"],
        "server" => [all::<Kind>(), vec![chronik_servers::ServerFlag::API]].concat(),
        "on" => all::<EventName>(),
        "join-only" | "require-encryption" | "aws-report-unhealthy" => vec!["true", "false"],
        _ => vec![],
    }
}

/// Headings of the help text, each with the first flag below it.
const HEADINGS: [(&str, &str); 11] = [
    ("retry-join", "Discovery"),
    ("bootstrap-expect", "Bootstrapping a cluster"),
    ("role", "This node"),
    ("server", "The local server"),
    ("tls-ca-file", "The server's TLS and credentials"),
    ("server-timeout", "Voters and repair"),
    ("backup", "Backups"),
    ("datacenter", "Addresses and tags"),
    ("http", "The local API"),
    ("state-dir", "Files, keys, timing and logging"),
    ("on", "Events"),
];

/// Returns the help heading under which a flag appears.
pub(super) fn heading(name: &str) -> &'static str {
    const DEFAULT: &str = "Running the agent";

    let mut current = DEFAULT;
    for flag in FLAGS {
        if let Some((_, heading)) = HEADINGS.iter().find(|(first, _)| *first == flag.name) {
            current = heading;
        }
        if flag.name == name {
            return current;
        }
    }
    DEFAULT
}

/// Looks up a flag by name.
pub(super) fn find_flag(name: &str) -> Option<&'static Flag> {
    FLAGS.iter().find(|flag| flag.name == name)
}

fn to_strings<T: ToString>(values: impl IntoIterator<Item = T>) -> Vec<String> {
    values.into_iter().map(|value| value.to_string()).collect()
}

fn set_join(flags: &mut ConfigBuilder, given: &RawFlagValues) -> Result<(), ConfigError> {
    let seeds = given.parse_all(parse_value::seed_addr)?;

    flags.join.clear();
    flags.join_names.clear();
    for seed in seeds {
        match seed {
            SeedAddr::Ip(ip, Some(port)) => flags.join.push((ip, port).into()),
            SeedAddr::Ip(_, None) | SeedAddr::Name(..) => flags.join_names.push(seed.to_string()),
        }
    }
    Ok(())
}

/// Parses the `--retry-join` specs. An error gives a spec's position instead of its text, which may contain secrets.
fn set_retry_join(flags: &mut ConfigBuilder, given: &RawFlagValues) -> Result<(), ConfigError> {
    let mut specs = Vec::new();
    for (index, text) in given.values.iter().enumerate() {
        let spec = Spec::parse(text).map_err(|error| spec_error(given, index, error))?;
        specs.push(spec);
    }

    flags.retry_join = specs;
    Ok(())
}

/// Explains why the `--retry-join` value at `index` is invalid. A mistake in the list comes before the spec's own `error`.
fn spec_error(given: &RawFlagValues, index: usize, error: SpecError) -> ConfigError {
    let number = index + 1;
    let origin = given.origin();

    match list_mistake(&given.values[index], given.values.get(index + 1)) {
        Some(problem) => {
            ConfigError::Together(format!("--retry-join number {number}{origin} {problem}"))
        }
        None => ConfigError::Spec {
            number,
            origin,
            error,
        },
    }
}

/// Explains the invalid spec `text` if the list of specs is at fault. `next` is the following item.
fn list_mistake(text: &str, next: Option<&String>) -> Option<&'static str> {
    if !text.contains("provider=") {
        return None;
    }

    if text.trim_start().starts_with('[') {
        return Some(
            "is a list: write the spec without brackets; \
             in the variable, separate several specs with `;`",
        );
    }

    let is_continued = next.is_some_and(|next| next.contains('=') && !next.contains("provider"));
    if is_continued {
        return Some(
            "continues in the next value: put a provider and its keys in one string, \
             separated by spaces",
        );
    }
    None
}

/// Parses `--founders`, and rejects a repeated id or an invalid count. An empty list leaves the setting unchanged.
fn set_founders(flags: &mut ConfigBuilder, given: &RawFlagValues) -> Result<(), ConfigError> {
    let mut founders = BTreeSet::new();
    for id in given.parse_all(|id| parse_value::parse_validated::<NodeId>(id.trim()))? {
        if !founders.insert(id) {
            let problem = format!("--founders {id} is given twice; name each founder once");
            return Err(ConfigError::Together(problem));
        }
    }
    if founders.is_empty() {
        return Ok(());
    }

    let refused =
        |error: InvalidFounderCount| ConfigError::Together(format!("--founders: {error}"));
    flags.founders = Some(founders.try_into().map_err(refused)?);
    Ok(())
}

fn set_tags(flags: &mut ConfigBuilder, given: &RawFlagValues) -> Result<(), ConfigError> {
    for (key, value) in given.parse_all(parse_value::tag)? {
        if flags.tags.contains_key(&key) {
            return Err(ConfigError::Together(format!(
                "--tag {key}={value}: `{key}` is given twice; give each tag one value"
            )));
        }
        flags.tags.insert(key, value);
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::flag_definition::Origin;

    const ID: &str = "0191b3a0-0000-7000-8000-000000000001";

    /// Sample values for each flag, in the form in which the flag displays them.
    const SAMPLES: &[(&str, &[&str])] = &[
        (
            "retry-join",
            &[
                "provider=static addrs=10.0.0.9",
                "provider=static addrs=a,b:1",
            ],
        ),
        ("join", &["10.0.0.1:7946", "[::1]:9"]),
        ("bootstrap-expect", &["3"]),
        ("founders", &[ID]),
        ("cluster-id", &[ID]),
        ("join-only", &["true"]),
        ("trust-network", &["10.1.0.0/16"]),
        ("replace-voters", &["true"]),
        ("role", &["observer"]),
        ("cluster", &["blue"]),
        ("node-name", &["box"]),
        ("endpoint", &["raft=:5001", "kafka=db1.example.com:9092"]),
        ("endpoint-check", &["raft=tcp", "kafka=http:/ready"]),
        ("server", &["etcd=http://127.0.0.1:4001"]),
        ("tls-ca-file", &["/ca.pem"]),
        ("tls-name", &["*.example.com", "::1"]),
        ("tls-lifetime", &["2m"]),
        ("tls-allow-plain", &["true"]),
        ("server-ca-file", &["/ca"]),
        ("server-cert-file", &["/cert"]),
        ("server-key-file", &["/key"]),
        ("server-secret-file", &["/secret"]),
        ("etcd-enable-auth", &["true"]),
        ("server-timeout", &["30s"]),
        ("voters", &["5"]),
        ("statefulset", &["etcd"]),
        ("aws-lifecycle-hook", &["chronik-agent"]),
        ("aws-launch-hook", &["chronik-launch"]),
        ("aws-report-unhealthy", &["true"]),
        ("replace-failed", &["never"]),
        ("auto-replace", &["true"]),
        ("drain-time", &["15s"]),
        ("auto-defrag", &["true"]),
        ("no-periodic-comparison", &["true"]),
        ("backup", &["s3://backups/etcd"]),
        ("backup-interval", &["1m"]),
        ("backup-retention", &["30days"]),
        ("backup-compression", &["none"]),
        ("backup-key-file", &["/b"]),
        ("backup-record-only", &["true"]),
        ("auto-recover", &["true"]),
        ("restore-from", &["/backups/production"]),
        ("datacenter", &["eu-central-1"]),
        ("tag", &["rack=", "zone=a=b"]),
        ("persist-tags", &["true"]),
        ("bind", &["[::]:1"]),
        ("advertise", &["eth0:9"]),
        ("http", &["127.0.0.1:1", "unix:/x"]),
        ("http-allow-host", &["node-1.example.com"]),
        ("http-token-file", &["/t"]),
        ("metrics", &["0.0.0.0:7948"]),
        ("dns", &["127.0.0.1:8600"]),
        ("state-dir", &["/state"]),
        ("encrypt-key-file", &["/k"]),
        ("require-encryption", &["true"]),
        ("profile", &["wan"]),
        ("probe-interval", &["1s"]),
        ("reap-failed", &["2h"]),
        ("reap-left", &["10m"]),
        ("log-format", &["json"]),
        ("log-level", &["chronik_agent=debug,info"]),
        (
            "on",
            &["quorum-lost=/usr/local/bin/page", "decision=logger"],
        ),
    ];

    #[test]
    fn every_flag_round_trips_and_sets_only_its_own_field() {
        // `SAMPLES` must have values for every flag, in the same order.
        let names: Vec<_> = FLAGS.iter().map(|flag| flag.name).collect();
        assert_eq!(
            names,
            SAMPLES.iter().map(|(name, _)| *name).collect::<Vec<_>>()
        );

        for (flag, (_, sample)) in FLAGS.iter().zip(SAMPLES) {
            let mut flags = ConfigBuilder::default();
            let given = RawFlagValues {
                flag: flag.name,
                values: to_strings(*sample),
                origin: Origin::Flag,
            };

            (flag.set)(&mut flags, &given).unwrap();

            assert_eq!(flag.show(&flags), *sample, "{}", flag.name);
            assert_ne!(
                flag.show(&ConfigBuilder::default()),
                *sample,
                "{} has a sample like its default",
                flag.name
            );

            for other in FLAGS.iter().filter(|other| other.name != flag.name) {
                let changed = format!("{} changes {}", flag.name, other.name);
                assert_eq!(
                    other.show(&flags),
                    other.show(&ConfigBuilder::default()),
                    "{changed}"
                );
            }
        }
    }

    #[test]
    fn empty_list_keeps_the_default() {
        for flag in FLAGS
            .iter()
            .filter(|flag| matches!(flag.arity, FlagArity::Many(..) | FlagArity::Pairs(..)))
        {
            let mut flags = ConfigBuilder::default();
            let given = RawFlagValues {
                flag: flag.name,
                values: Vec::new(),
                origin: Origin::Flag,
            };

            (flag.set)(&mut flags, &given).unwrap();

            assert_eq!(
                flag.show(&flags),
                flag.show(&ConfigBuilder::default()),
                "{}",
                flag.name
            );
        }
    }

    #[test]
    fn defaults_are_shown_in_the_help() {
        let help = |name: &str| find_flag(name).unwrap().help();

        assert!(help("bind").ends_with("on the same port [default: 0.0.0.0:7946]"));
        assert!(help("http").ends_with(" [default: 127.0.0.1:7947]"));
        assert!(help("log-level").ends_with(" [default: info]"));
        assert!(help("node-name").ends_with(" [default: the host's name]"));
        assert!(!help("join-only").contains("default"));
        assert!(!help("tag").contains("default"));
    }

    #[test]
    fn variable_is_named_after_its_flag() {
        assert_eq!(
            find_flag("retry-join").unwrap().variable(),
            "CHRONIK_AGENT_RETRY_JOIN"
        );
    }
}

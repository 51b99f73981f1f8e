//! Checks that settings are consistent with each other. Each error names the flags and a fix.

use std::{net::SocketAddr, num::NonZeroU16};

use chronik_core::node::{MAX_ENDPOINTS, MAX_TAGS, Role};

use super::{
    address::HttpAddr, enums::Profile, error::ConfigError, parsed_settings::ConfigBuilder,
};

/// Limit on a repeated flag that has none of its own, the same as on the addresses of `--join`. A value may cost a task,
/// a socket or a comparison for each request.
const MAX_VALUES: usize = 256;

/// Runs all consistency checks on the settings.
pub(super) fn check(flags: &ConfigBuilder) -> Result<(), ConfigError> {
    check_counts(flags)?;
    check_founders(flags)?;
    check_role(flags)?;
    check_single_server(flags)?;
    check_endpoints(flags)?;
    check_server(flags)?;
    check_replace_voters(flags)?;
    check_auto_replace(flags)?;
    check_probe_interval(flags)?;
    check_encryption(flags)?;
    check_ports(flags)?;
    check_optional_ports(flags)?;
    check_exposure(flags)
}

fn conflict_error(message: impl Into<String>) -> Result<(), ConfigError> {
    Err(ConfigError::Together(message.into()))
}

/// Rejects flags that contradict `--founders`: a `--bootstrap-expect` with a different count, `--join-only` and
/// `--cluster-id`. The last two stop this node from bootstrapping, so the other founders would wait for its vote in
/// vain.
///
/// Without `--founders`, `--bootstrap-expect` may be combined with those two flags. It describes the whole cluster, and
/// servers that only join may share a config file with the others.
fn check_founders(flags: &ConfigBuilder) -> Result<(), ConfigError> {
    let Some(founders) = &flags.founders else {
        return Ok(());
    };

    let named = founders.ids().len();
    if let Some(expect) = flags.bootstrap_expect
        && usize::from(expect.get()) != named
    {
        return conflict_error(format!(
            "--founders names {named} servers, but --bootstrap-expect is {expect}: \
             leave out --bootstrap-expect"
        ));
    }

    if let Some(id) = flags.cluster_id {
        return conflict_error(format!(
            "--founders bootstraps a new cluster, but --cluster-id {id} joins an existing one and \
             never bootstraps: leave out one of them"
        ));
    }

    if flags.join_only {
        return conflict_error(
            "--founders bootstraps a new cluster, but --join-only disables bootstrapping: \
             leave out --join-only, since an agent that is not in --founders only joins anyway",
        );
    }
    Ok(())
}

/// Rejects the flags for bootstrapping on an observer.
fn check_role(flags: &ConfigBuilder) -> Result<(), ConfigError> {
    let flag = match (&flags.founders, flags.bootstrap_expect) {
        (Some(_), _) => "--founders",
        (None, Some(_)) => "--bootstrap-expect",
        (None, None) => return Ok(()),
    };
    match flags.role {
        Role::Server => Ok(()),
        Role::Observer => conflict_error(format!(
            "{flag} is for servers, but this agent is an observer: \
             leave it out, or leave out --role observer"
        )),
    }
}

/// Rejects `--bootstrap-expect 1` together with `--join` or `--retry-join`, unless the agent may only join. Such an
/// agent would immediately bootstrap a cluster of its own, without waiting for the listed agents.
fn check_single_server(flags: &ConfigBuilder) -> Result<(), ConfigError> {
    let only_joins = flags.join_only || flags.cluster_id.is_some();
    let has_seeds = !flags.retry_join.is_empty() || !flags.join_values().is_empty();
    if flags.bootstrap_expect == Some(NonZeroU16::MIN) && has_seeds && !only_joins {
        return conflict_error(
            "--bootstrap-expect 1 bootstraps a single-node cluster immediately, but --join or \
             --retry-join lists other agents: leave out the seeds, or set --bootstrap-expect \
             to the number of servers (3, for instance)",
        );
    }
    Ok(())
}

/// Checks the number of values of each repeated flag. Those of `--join` and `--founders` are checked by their types.
fn check_counts(flags: &ConfigBuilder) -> Result<(), ConfigError> {
    for (flag, given, max) in [
        ("endpoint", flags.endpoints.len(), MAX_ENDPOINTS),
        (
            "endpoint-check",
            flags.member.endpoint_checks.len(),
            MAX_ENDPOINTS,
        ),
        ("tag", flags.tags.len(), MAX_TAGS),
        ("retry-join", flags.retry_join.len(), MAX_VALUES),
        ("on", flags.reactions.len(), MAX_VALUES),
        ("http", flags.http.len(), MAX_VALUES),
        ("http-allow-host", flags.http_allow_hosts.len(), MAX_VALUES),
        ("tls-name", flags.tls.names.len(), MAX_VALUES),
        ("trust-network", flags.trusted_networks.len(), MAX_VALUES),
    ] {
        if given <= max {
            continue;
        }

        let fix = if flag == "retry-join" {
            "give fewer, or list the addresses in a file for `provider=file path=FILE`"
        } else {
            "give fewer"
        };
        return conflict_error(format!(
            "--{flag} is given {given} times, but the maximum is {max}: {fix}"
        ));
    }
    Ok(())
}

/// Checks that no endpoint is given twice.
fn check_endpoints(flags: &ConfigBuilder) -> Result<(), ConfigError> {
    for (index, endpoint) in flags.endpoints.iter().enumerate() {
        let earlier = &flags.endpoints[..index];
        if earlier.iter().any(|other| other.name == endpoint.name) {
            return conflict_error(format!(
                "--endpoint {endpoint}: `{}` is given twice; give each endpoint one address",
                endpoint.name
            ));
        }
    }
    Ok(())
}

/// Checks that each `--endpoint-check` names one of the endpoints, and that no endpoint has two checks. Call it once
/// the endpoints of `--server` have been added.
pub(super) fn check_endpoint_checks(flags: &ConfigBuilder) -> Result<(), ConfigError> {
    for (index, check) in flags.member.endpoint_checks.iter().enumerate() {
        let name = &check.endpoint;
        let has_endpoint = flags
            .endpoints
            .iter()
            .any(|endpoint| endpoint.name == *name);
        if !has_endpoint {
            return conflict_error(format!(
                "--endpoint-check {check}: there is no endpoint `{name}`; \
                 add one with --endpoint {name}=:PORT"
            ));
        }

        let earlier = &flags.member.endpoint_checks[..index];
        if earlier.iter().any(|other| other.endpoint == *name) {
            return conflict_error(format!(
                "--endpoint-check {check}: `{name}` is given twice; give each endpoint one check"
            ));
        }
    }
    Ok(())
}

/// Rejects `--auto-replace` where it could never act.
fn check_auto_replace(flags: &ConfigBuilder) -> Result<(), ConfigError> {
    if !flags.auto_replace {
        return Ok(());
    }

    let server = flags.server.as_ref();
    if !server.is_some_and(|server| server.kind().properties().has_pinned_data) {
        return conflict_error(
            "--auto-replace needs --server chronik: leave it out for other servers, which are \
             replaced without it, and use --replace-voters without a server",
        );
    }
    if flags.encrypt_key_file.is_none() {
        return conflict_error(
            "--auto-replace needs a gossip key, or any host could take a voter's place: \
             add --encrypt-key-file",
        );
    }
    if flags
        .replace_failed
        .is_some_and(|timeout| timeout.0.is_none())
    {
        return conflict_error(
            "--auto-replace contradicts --replace-failed never: leave one of them out",
        );
    }
    Ok(())
}

/// Rejects `--probe-interval` with the `wan` profile, whose round trips need a longer one than the flag allows.
fn check_probe_interval(flags: &ConfigBuilder) -> Result<(), ConfigError> {
    if let Some(interval) = flags.member.probe_interval
        && flags.profile == Profile::Wan
    {
        return conflict_error(format!(
            "--probe-interval {} is too short for --profile wan, which probes every 2s: \
             leave out one of them",
            humantime::format_duration(interval)
        ));
    }
    Ok(())
}

/// Rejects `--replace-voters` together with `--server`, on an observer, or with `--bootstrap-expect` below 3.
fn check_replace_voters(flags: &ConfigBuilder) -> Result<(), ConfigError> {
    if !flags.replace_voters {
        return Ok(());
    }

    if let Some(server) = &flags.server {
        return conflict_error(format!(
            "--replace-voters is for a cluster without a server, but --server {server} sets one: \
             use --replace-failed instead"
        ));
    }
    if flags.role == Role::Observer {
        return conflict_error(
            "--replace-voters lets this host become a voter, but it is an observer: \
             leave it out, or leave out --role observer",
        );
    }

    if let Some(expected) = flags.bootstrap_expect
        && expected.get() < 3
    {
        return conflict_error(format!(
            "--replace-voters needs a majority that outlives a voter, \
             but --bootstrap-expect is {expected}: use 3 or more"
        ));
    }
    Ok(())
}

/// Checks `--server` and its TLS settings. An observer has no local server, so it cannot use `--server`.
fn check_server(flags: &ConfigBuilder) -> Result<(), ConfigError> {
    let files = &flags.server_tls;

    if let Some(server) = &flags.server {
        if flags.role == Role::Observer {
            return conflict_error(format!(
                "--server {server} sets a local server, but an observer has none: \
                 leave it out, or leave out --role observer"
            ));
        }
        if server.is_secure() && !cfg!(feature = "tls") {
            return conflict_error(format!(
                "--server {server} needs TLS, which this build does not have: \
                 build it with --features tls"
            ));
        }
        if server.is_secure() && files.ca.is_none() {
            return conflict_error(format!(
                "--server {server} needs --server-ca-file FILE with the CA certificates that \
                 verify the server"
            ));
        }
    }

    if files.cert.is_some() != files.key.is_some() {
        return conflict_error(
            "--server-cert-file and --server-key-file go together: give both, or none",
        );
    }
    Ok(())
}

fn check_encryption(flags: &ConfigBuilder) -> Result<(), ConfigError> {
    if flags.require_encryption && flags.encrypt_key_file.is_none() {
        return conflict_error(
            "--require-encryption needs --encrypt-key-file: \
             make a key with `chronik-agent keygen`, or leave out --require-encryption",
        );
    }
    Ok(())
}

/// Rejects an API address that collides with the gossip TCP port. Port 0 means any free port, so it never collides.
fn check_ports(flags: &ConfigBuilder) -> Result<(), ConfigError> {
    let bind = flags.bind;
    for http in &flags.http {
        if let HttpAddr::Tcp(addr) = http
            && addr.port() == bind.port()
            && addr.port() != 0
            && (addr.ip() == bind.ip() || has_wildcard(*addr, bind))
        {
            return conflict_error(format!(
                "--http {addr} and --bind {bind} use the same port: change the port of one of them"
            ));
        }
    }
    Ok(())
}

/// Rejects `--metrics` or `--dns` on the port of another listener. Port 0 means any free port, so it never collides.
/// An IPv4 and an IPv6 listener on the same port are accepted, because whether they collide depends on the host.
fn check_optional_ports(flags: &ConfigBuilder) -> Result<(), ConfigError> {
    let mut listeners = Vec::new();
    for http in &flags.http {
        if let HttpAddr::Tcp(addr) = http {
            listeners.push(("http", *addr));
        }
    }
    listeners.push(("bind", flags.bind));

    for (flag, addr) in [("metrics", flags.metrics), ("dns", flags.dns)] {
        let Some(addr) = addr.filter(|addr| addr.port() != 0) else {
            continue;
        };

        let collision = listeners.iter().find(|(_, other)| collides(addr, *other));
        if let Some((name, other)) = collision {
            return conflict_error(format!(
                "--{flag} {addr} and --{name} {other} use the same port: \
                 change the port of one of them"
            ));
        }
        listeners.push((flag, addr));
    }
    Ok(())
}

/// Returns true if two listeners of the same address family would need the same port.
fn collides(one: SocketAddr, other: SocketAddr) -> bool {
    let is_same_port = one.port() == other.port() && one.is_ipv4() == other.is_ipv4();
    is_same_port && (one == other || has_wildcard(one, other))
}

/// Returns true if either address stands for every interface.
fn has_wildcard(one: SocketAddr, other: SocketAddr) -> bool {
    one.ip().is_unspecified() || other.ip().is_unspecified()
}

/// Requires a token if the API is reachable from other hosts.
fn check_exposure(flags: &ConfigBuilder) -> Result<(), ConfigError> {
    let exposed = flags.http.iter().find(|http| http.is_exposed());
    match (exposed, &flags.http_token_file) {
        (Some(HttpAddr::Tcp(addr)), None) => conflict_error(format!(
            "--http {addr} is not a loopback address, so other hosts could make changes without a \
             token: give --http-token-file FILE, or listen on 127.0.0.1:{} or unix:PATH",
            addr.port()
        )),
        _ => Ok(()),
    }
}

//! Checks that settings are consistent with each other. Each error names the flags and a fix.

use std::{net::SocketAddr, num::NonZeroU16};

use chronik_core::node::{MAX_ENDPOINTS, MAX_TAGS, Role};

use super::{
    address::HttpAddr,
    error::ConfigError,
    parsed_settings::{ConfigBuilder, ParsedFlags},
};
use crate::servers::{ServerFlag, TlsFiles};

/// Runs all consistency checks on the settings.
pub(super) fn check(draft: &ParsedFlags) -> Result<(), ConfigError> {
    check_founders(draft)?;
    check_role(draft)?;
    check_single_server(draft)?;
    check_endpoints(draft)?;
    check_server(draft)?;
    check_replace_voters(draft)?;
    check_encryption(draft)?;
    check_ports(draft)?;
    check_optional_ports(draft)?;
    check_exposure(draft)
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
fn check_founders(draft: &ConfigBuilder) -> Result<(), ConfigError> {
    let Some(founders) = &draft.founders else {
        return Ok(());
    };
    let named = founders.ids().len();
    if let Some(expect) = draft
        .bootstrap_expect
        .filter(|expect| usize::from(expect.get()) != named)
    {
        return conflict_error(format!(
            "--founders names {named} servers, but --bootstrap-expect is {expect}: leave out --bootstrap-expect"
        ));
    }
    if let Some(id) = draft.cluster_id {
        return conflict_error(format!(
            "--founders bootstraps a new cluster, but --cluster-id {id} joins an existing one and never bootstraps: \
             leave out one of them"
        ));
    }
    if draft.join_only {
        return conflict_error(
            "--founders bootstraps a new cluster, but --join-only disables bootstrapping: leave out --join-only, \
             since an agent that is not in --founders only joins anyway",
        );
    }
    Ok(())
}

fn check_role(draft: &ConfigBuilder) -> Result<(), ConfigError> {
    let flag = match (&draft.founders, draft.bootstrap_expect) {
        (Some(_), _) => "--founders",
        (None, Some(_)) => "--bootstrap-expect",
        (None, None) => return Ok(()),
    };
    match draft.role {
        Role::Server => Ok(()),
        Role::Observer => conflict_error(format!(
            "{flag} is for servers, but this agent is an observer: leave it out, or leave out --role observer"
        )),
    }
}

/// Rejects `--bootstrap-expect 1` together with `--join` or `--retry-join`, unless the agent may only join. Such an
/// agent would immediately bootstrap a cluster of its own, without waiting for the listed agents.
fn check_single_server(draft: &ConfigBuilder) -> Result<(), ConfigError> {
    let joins = draft.join_only || draft.cluster_id.is_some();
    let has_seeds = !draft.retry_join.is_empty() || !draft.join.is_empty();
    if draft.bootstrap_expect == Some(NonZeroU16::MIN) && has_seeds && !joins {
        return conflict_error(
            "--bootstrap-expect 1 bootstraps a single-node cluster immediately, but --join or --retry-join lists other \
             agents: leave out the seeds, or set --bootstrap-expect to the number of servers (3, for instance)",
        );
    }
    Ok(())
}

fn check_endpoints(draft: &ConfigBuilder) -> Result<(), ConfigError> {
    for (flag, given, max) in [
        ("--endpoint", draft.endpoints.len(), MAX_ENDPOINTS),
        ("--tag", draft.tags.len(), MAX_TAGS),
    ] {
        if given > max {
            return conflict_error(format!(
                "{flag} is given {given} times, but the maximum is {max}: give fewer"
            ));
        }
    }
    for (at, endpoint) in draft.endpoints.iter().enumerate() {
        if draft
            .endpoints
            .iter()
            .take(at)
            .any(|earlier| earlier.name == endpoint.name)
        {
            return conflict_error(format!(
                "--endpoint {endpoint}: `{}` is given twice; give each endpoint one address",
                endpoint.name
            ));
        }
    }
    Ok(())
}

/// Checks that each `--endpoint-check` names one of the endpoints. Call it once those of `--server` have been added.
pub(super) fn check_endpoint_checks(draft: &ParsedFlags) -> Result<(), ConfigError> {
    for (at, check) in draft.endpoint_checks.iter().enumerate() {
        let name = &check.endpoint;
        if draft
            .endpoints
            .iter()
            .all(|endpoint| endpoint.name != *name)
        {
            return conflict_error(format!(
                "--endpoint-check {check}: there is no endpoint `{name}`; add one with --endpoint {name}=:PORT"
            ));
        }
        if draft.endpoint_checks[..at]
            .iter()
            .any(|earlier| earlier.endpoint == *name)
        {
            return conflict_error(format!(
                "--endpoint-check {check}: `{name}` is given twice; give each endpoint one check"
            ));
        }
    }
    Ok(())
}

fn check_replace_voters(draft: &ParsedFlags) -> Result<(), ConfigError> {
    if !draft.replace_voters {
        return Ok(());
    }
    if let Some(server) = &draft.server {
        return conflict_error(format!(
            "--replace-voters is for a cluster without a server, but --server {server} sets one: use --replace-failed instead"
        ));
    }
    if draft.role == Role::Observer {
        return conflict_error(
            "--replace-voters lets this host become a voter, but it is an observer: leave it out, or leave out --role observer",
        );
    }
    if let Some(expected) = draft.bootstrap_expect
        && expected.get() < 3
    {
        return conflict_error(format!(
            "--replace-voters needs a majority that outlives a voter, but --bootstrap-expect is {expected}: use 3 or more"
        ));
    }
    Ok(())
}

/// Checks `--server` and its TLS settings. An observer has no local server, so it cannot use `--server`.
fn check_server(draft: &ConfigBuilder) -> Result<(), ConfigError> {
    let TlsFiles {
        ca,
        cert,
        key,
        secret: _,
    } = &draft.server_tls;
    let is_secure = draft.server.as_ref().is_some_and(ServerFlag::is_secure);
    match (&draft.server, draft.role) {
        (Some(server), Role::Observer) => conflict_error(format!(
            "--server {server} sets a local server, but an observer has none: leave it out, or leave out --role \
             observer"
        )),
        (Some(server), Role::Server) if is_secure && !cfg!(feature = "tls") => {
            conflict_error(format!(
                "--server {server} needs TLS, which this build does not have: build it with --features tls"
            ))
        }
        (Some(server), Role::Server) if is_secure && ca.is_none() => conflict_error(format!(
            "--server {server} needs --server-ca-file FILE with the CA certificates that verify the server"
        )),
        _ if cert.is_some() != key.is_some() => conflict_error(
            "--server-cert-file and --server-key-file go together: give both, or none",
        ),
        _ => Ok(()),
    }
}

fn check_encryption(draft: &ConfigBuilder) -> Result<(), ConfigError> {
    if draft.require_encryption && draft.encrypt_key_file.is_none() {
        return conflict_error(
            "--require-encryption needs --encrypt-key-file: make a key with `chronik-agent keygen`, or leave out \
             --require-encryption",
        );
    }
    Ok(())
}

/// Rejects an API address that collides with the gossip TCP port. Port 0 means any free port, so it never collides.
fn check_ports(draft: &ConfigBuilder) -> Result<(), ConfigError> {
    let bind = draft.bind;
    let overlaps = |addr: &SocketAddr| {
        addr.ip() == bind.ip() || addr.ip().is_unspecified() || bind.ip().is_unspecified()
    };
    for http in &draft.http {
        if let HttpAddr::Tcp(addr) = http
            && addr.port() == bind.port()
            && addr.port() != 0
            && overlaps(addr)
        {
            return conflict_error(format!(
                "--http {addr} and --bind {bind} use the same port: change the port of one of them"
            ));
        }
    }
    Ok(())
}

/// Rejects `--metrics` or `--dns` on the port of another listener. Across address families, that depends on the host.
fn check_optional_ports(draft: &ParsedFlags) -> Result<(), ConfigError> {
    let api = draft.http.iter().filter_map(|it| {
        if let HttpAddr::Tcp(addr) = it {
            Some(("http", *addr))
        } else {
            None
        }
    });
    let mut taken = Vec::from_iter(api.chain([("bind", draft.bind)]));
    for (flag, addr) in [("metrics", draft.metrics), ("dns", draft.dns)] {
        let Some(addr) = addr.filter(|addr| addr.port() != 0) else {
            continue;
        };
        let collides = |other: SocketAddr| {
            (other.port(), other.is_ipv4()) == (addr.port(), addr.is_ipv4())
                && (other == addr || other.ip().is_unspecified() || addr.ip().is_unspecified())
        };
        if let Some((name, other)) = taken.iter().find(|(_, other)| collides(*other)) {
            return conflict_error(format!(
                "--{flag} {addr} and --{name} {other} use the same port: change the port of one of them"
            ));
        }
        taken.push((flag, addr));
    }
    Ok(())
}

/// Requires a token if the API is reachable from other hosts.
fn check_exposure(draft: &ConfigBuilder) -> Result<(), ConfigError> {
    let exposed = draft.http.iter().find(|http| http.is_exposed());
    match (exposed, &draft.http_token_file) {
        (Some(HttpAddr::Tcp(addr)), None) => conflict_error(format!(
            "--http {addr} is not a loopback address, so other hosts could make changes without a token: give \
             --http-token-file FILE, or listen on 127.0.0.1:{} or unix:PATH",
            addr.port()
        )),
        _ => Ok(()),
    }
}

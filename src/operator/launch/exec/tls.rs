//! With `--tls-ca-file`, issues the server's certificate before it starts, and renews it while it runs.

use std::{convert::Infallible, time::Duration};

use chronik_core::node::Endpoints;
use futures_util::future::join_all;
use serde_json::{Value, json};
use tokio::{
    process::Command,
    task::spawn_blocking,
    time::{sleep, timeout},
};

use super::{
    decision::Decision,
    local_server::{LocalServer, now},
};
use crate::{
    api::bootstrap::DecisionName,
    cli::{api_flags::ApiFlags, output::Output},
    pki::{
        authority::{find_anchor, read_certificates},
        certificate::{Certificate, HOST_NAME, key_ids},
        finding::{Finding, TlsReport},
        host::{HostCertificate, server_names},
    },
    servers::{
        Kind, TlsFiles,
        capabilities::StartingMember,
        launch::{error::ExecError, setting_origin::config_error},
        presented_chain,
    },
};

const RELOAD_TIMEOUT: Duration = Duration::from_secs(30);
const START_CHECK_INTERVAL: Duration = Duration::from_millis(500);
const REPORT_TIMEOUT: Duration = Duration::from_secs(2);

/// The certificate of a server that is starting or running.
pub(super) struct ServerTls {
    /// It keeps the CAs that the server has loaded.
    certificate: HostCertificate,
    plain: Option<Finding>,
    pub(super) template_variables: Vec<(&'static str, Value)>,
}

/// Returns `None` without automatic TLS.
fn host_certificate(server: &LocalServer, endpoints: &Endpoints) -> Option<HostCertificate> {
    let (settings, config) = (&server.settings.tls, &server.info.config);
    let local = server
        .flag()
        .and_then(|it| Some(it.address()?.rsplit_once(':')?.0.to_owned()));
    let mut names = server_names(&config.cluster, endpoints);
    names.extend(
        settings
            .names
            .iter()
            .cloned()
            .chain(local)
            .chain([config.node_name.to_string()]),
    );
    // Any other server would go on presenting its first certificate.
    let is_reloaded = server.managed_tls().is_some() || server.configuration.tls_reload.is_some();
    let dir = std::path::absolute(&server.dirs.dir).unwrap_or_else(|_| server.dirs.dir.clone());
    Some(HostCertificate::new(
        settings.ca_file.clone()?,
        dir,
        names,
        is_reloaded.then_some(settings.lifetime.0),
    ))
}

/// Provides a certificate for the checks before the start, some of which connect to other servers.
pub(super) fn ensure_certificate(server: &LocalServer) {
    let Some(mut certificate) = host_certificate(server, &Endpoints::new()) else {
        return;
    };
    if !certificate.is_usable(now()) {
        // The start reports a failure.
        certificate.refresh(|_| true, now());
        return;
    }
    // After a rotation that this host has missed, the others reject its certificate.
    let [last, chain] = [0, 1].map(|at| read_certificates(&certificate.files()[at]));
    certificate.kept.clone_from(&last);
    certificate.refresh(
        |ca| ca.is_trusted_by(&last) && find_anchor(ca.certificates(), &chain).is_none(),
        now(),
    );
}

/// Returns true if a server with `--tls-allow-plain` has come up without serving its plain clients.
pub(super) async fn has_started_badly(server: &LocalServer) -> bool {
    let Some(managed) = server
        .managed_tls()
        .filter(|_| server.settings.tls.allows_plain)
    else {
        return false;
    };
    loop {
        sleep(START_CHECK_INTERVAL).await;
        if let Some(is_lost) = managed.has_lost_plain_clients().await {
            return is_lost;
        }
    }
}

impl ServerTls {
    /// Issues a certificate with a new key. If that fails, one that is still valid will do.
    pub(super) async fn prepare(
        server: &LocalServer,
        endpoints: &Endpoints,
        decision: &Decision,
    ) -> Result<Option<Self>, ExecError> {
        let Some(mut certificate) = host_certificate(server, endpoints) else {
            return Ok(None);
        };
        let last = read_certificates(&certificate.files()[0]);
        certificate.kept = still_needed(&last, server, decision).await;
        // With an unrelated CA, the server would be cut off from the running voters.
        let accepts_any = certificate.kept.is_empty() || !certificate.is_usable(now());
        let (_, finding) = certificate.refresh(|it| accepts_any || it.is_trusted_by(&last), now());
        if let Some(finding) = finding.filter(|_| !certificate.is_usable(now())) {
            let (_, cause, fix) = finding.explain(server.info.config.node_name.as_str());
            return Err(config_error(cause, &fix));
        }
        certificate.kept = read_certificates(&certificate.files()[0]);
        let allows_plain = server.settings.tls.allows_plain;
        let [ca, cert, key] = certificate.files().map(|it| it.display().to_string());
        let files =
            json!({"ca_file": ca, "cert_file": cert, "key_file": key, "allow_plain": allows_plain});
        let mut tls = Self {
            certificate,
            plain: None,
            template_variables: vec![("auto_tls", files)],
        };
        if let Some(managed) = server.managed_tls() {
            let is_new = decision.response.decision == DecisionName::Bootstrap;
            let voters = &if is_new {
                Vec::new()
            } else {
                decision.voter_endpoints()
            };
            let member = StartingMember {
                dirs: &server.dirs,
                endpoints,
                voters,
                files: &server.tls_files(),
                allows_plain,
            };
            let schemes = managed.settle_schemes(&member).await;
            tls.template_variables.extend([
                (
                    "scheme",
                    json!(if schemes.plain.is_some() {
                        "http"
                    } else {
                        "https"
                    }),
                ),
                ("peer_schemes", json!(schemes.listed)),
                ("peer_url_updated", json!("true")),
            ]);
            tls.plain = if allows_plain {
                Some(Finding::PlainAllowed)
            } else {
                schemes.plain.map(Finding::from)
            };
        }
        Ok(Some(tls))
    }

    /// Renews the certificate of the server with the process id `pid`, and reports to the agent.
    pub(super) async fn renew(
        mut self,
        server: &LocalServer,
        pid: u32,
        api: &ApiFlags,
        output: &mut Output<'_>,
    ) -> Infallible {
        let (mut needs_reload, mut last) = (false, Vec::new());
        loop {
            let (mut certificate, trusted) =
                (self.certificate.clone(), self.certificate.kept.clone());
            // A hung disk must not keep signals from reaching the server.
            let refreshed = spawn_blocking(move || {
                let result = certificate.refresh(|it| it.is_trusted_by(&trusted), now());
                (result, certificate)
            });
            let mut findings = Vec::new();
            if let Ok(((is_renewed, finding), certificate)) = refreshed.await {
                (self.certificate, needs_reload) = (certificate, needs_reload || is_renewed);
                let is_retired = self.certificate.trusts_retired_ca();
                findings.extend(finding.or(is_retired.then_some(Finding::RetiredCaTrusted)));
            }
            if needs_reload && let Some(command) = &server.configuration.tls_reload {
                let failure = reload(command, pid).await.err();
                needs_reload = failure.is_some();
                findings.extend(failure.map(Finding::ReloadFailed));
            }
            findings.extend(self.plain.clone());
            for finding in findings.iter().filter(|it| !last.contains(*it)) {
                let (_, message, fix) = finding.explain(server.info.config.node_name.as_str());
                writeln!(output.err, "chronik-agent: warning: {message}; {fix}").ok();
            }
            last.clone_from(&findings);
            if let Ok(client) = api.client() {
                let report = TlsReport {
                    findings,
                    trusted: key_ids(&self.certificate.kept),
                };
                timeout(
                    REPORT_TIMEOUT,
                    Box::pin(client.put::<Value>("/v1/server/tls", &report)),
                )
                .await
                .ok();
            }
            sleep(server.settings.tls.lifetime.check_interval()).await;
        }
    }
}

/// Returns those of the `last` CAs without which the CA file would reject a running voter.
async fn still_needed(
    last: &[Certificate],
    server: &LocalServer,
    decision: &Decision,
) -> Vec<Certificate> {
    let next = server
        .settings
        .tls
        .ca_file
        .as_deref()
        .map(read_certificates)
        .unwrap_or_default();
    if last.iter().all(|it| next.contains(it)) {
        return Vec::new();
    }
    let (voters, files) = (decision.voter_endpoints(), server.tls_files());
    let has_greeting = server.flag().is_some_and(|it| it.kind() == Kind::Nats);
    let chains = voters
        .iter()
        .flat_map(Endpoints::values)
        .map(|it| presented_chain(it, &files, has_greeting));
    let mut rejected = Vec::from_iter(join_all(chains).await.into_iter().flatten());
    rejected.retain(|chain| find_anchor(&next, chain).is_none());
    last.iter()
        .filter(|it| {
            rejected
                .iter()
                .any(|chain| find_anchor(last, chain) == Some(it))
        })
        .cloned()
        .collect()
}

/// Returns true if the voter serves clients under a CA from a rotation that this host has missed, and rejects this host.
///
/// Its cluster cannot be read then. That it serves at all shows that it has found a quorum without this host, because etcd
/// completes no handshake on its client port before that.
pub(super) async fn serves_under_newer_ca(
    server: &LocalServer,
    name: &str,
    endpoints: &Endpoints,
) -> bool {
    let (Some(own), Some(peers)) = (
        host_certificate(server, &Endpoints::new()),
        server.peer_inspection(),
    ) else {
        return false;
    };
    let [ca, cert, key] = own.files();
    let mut trusted = server
        .settings
        .tls
        .ca_file
        .as_deref()
        .map(read_certificates)
        .unwrap_or_default();
    trusted.extend(read_certificates(&ca));
    let Some(newest) = trusted.iter().map(|it| it.validity.not_before).max() else {
        return false;
    };

    let own_name = server.info.config.node_name.as_str();
    let is_named_after_host = read_certificates(&cert)
        .first()
        .is_some_and(|it| it.has_name(own_name));
    let files = TlsFiles {
        ca: Some(ca),
        cert: Some(cert),
        key: Some(key),
        secret: None,
    };

    let Some((_, address)) = endpoints
        .iter()
        .find(|(key, _)| key.as_str().ends_with("client"))
    else {
        return false;
    };
    let chain = presented_chain(address, &files, false)
        .await
        .unwrap_or_default();
    let Some((leaf, issuers)) = chain.split_first() else {
        return false;
    };

    // A rotated CA is always in the chain, signed by its predecessor.
    let is_newer = leaf.subject.contains(HOST_NAME)
        && issuers.iter().any(|it| it.validity.not_before > newest);
    // An unrelated deployment that has taken over the address has another host name.
    let is_same_host = !is_named_after_host || leaf.has_name(name);

    // In the middle of a rotation, the voter still accepts this host.
    is_newer && is_same_host && peers.rejects_certificate(endpoints, &files).await
}

async fn reload(script: &str, pid: u32) -> Result<(), String> {
    let mut command = Command::new("/bin/sh");
    command
        .args(["-c", script])
        .env("SERVER_PID", pid.to_string())
        .kill_on_drop(true);
    match timeout(RELOAD_TIMEOUT, command.status())
        .await
        .map_err(|_| "it timed out")?
    {
        Ok(status) if status.success() => Ok(()),
        Ok(status) => Err(status.to_string()),
        Err(error) => Err(error.to_string()),
    }
}

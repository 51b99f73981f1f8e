//! With `--tls-ca-file`, issues the server's certificate before it starts, and renews it while it runs.

use std::time::Duration;

use chronik_core::node::Endpoints;
use chronik_node::api::bootstrap::DecisionName;
use chronik_rules::launch::Reply;
use chronik_servers::{
    EndpointRole, Kind, TlsFiles,
    capabilities::StartingMember,
    launch::{error::ExecError, setting_origin::config_error},
    pki::{
        authority::{descends_from, find_anchor, read_certificates},
        certificate::{Certificate, HOST_NAME, key_ids},
        finding::{Finding, TlsReport},
        host::{HostCertificate, server_names},
    },
    presented_chain,
};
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
use crate::cli::{api_flags::ApiFlags, output::Output};

const RELOAD_TIMEOUT: Duration = Duration::from_secs(30);
const START_CHECK_INTERVAL: Duration = Duration::from_millis(500);
const REPORT_TIMEOUT: Duration = Duration::from_secs(2);

/// The certificate of a server that is starting or running.
pub(super) struct ServerTls {
    /// It keeps the CAs that the server has loaded.
    certificate: HostCertificate,
    /// The finding to report if the server allows or still uses plain connections.
    plain: Option<Finding>,
    pub(super) template_variables: Vec<(&'static str, Value)>,
}

/// Describes the server's certificate, with its names and lifetime, and issues nothing. Returns `None` without
/// automatic TLS.
fn host_certificate(server: &LocalServer, endpoints: &Endpoints) -> Option<HostCertificate> {
    let settings = &server.info.config.tls;
    let config = &server.info.config;
    let ca_file = settings.ca_file.clone()?;

    let mut names = server_names(&config.cluster, endpoints);
    names.extend(settings.names.iter().cloned());
    if let Some(flag) = server.flag()
        && let Some(address) = flag.address()
        && let Some((host, _port)) = address.rsplit_once(':')
    {
        names.push(host.to_owned());
    }
    names.push(config.node_name.to_string());

    // A server that cannot load a renewed certificate gets no lifetime, so its certificate lasts as long as the CA.
    let is_reloaded = server.managed_tls().is_some() || server.configuration.tls_reload.is_some();
    let lifetime = is_reloaded.then_some(settings.lifetime.0);
    let dir = std::path::absolute(&server.dirs.dir).unwrap_or_else(|_| server.dirs.dir.clone());
    Some(HostCertificate::new(ca_file, dir, names, lifetime))
}

/// Returns the CAs that the server was last given to trust.
fn stored_cas(certificate: &HostCertificate) -> Vec<Certificate> {
    let [ca_path, _, _] = certificate.files();
    read_certificates(&ca_path)
}

/// Returns the CAs that `--tls-ca-file` holds now.
fn configured_cas(server: &LocalServer) -> Vec<Certificate> {
    match &server.info.config.tls.ca_file {
        Some(file) => read_certificates(file),
        None => Vec::new(),
    }
}

/// Provides a certificate for the checks before the start, some of which connect to other servers.
///
/// If there is no usable certificate, one is issued. A usable one is replaced only if the configured CA is a successor
/// of the stored ones and no longer covers it.
pub(super) fn ensure_certificate(server: &LocalServer) {
    let Some(mut certificate) = host_certificate(server, &Endpoints::new()) else {
        return;
    };
    if !certificate.is_usable(now()) {
        // Any CA is accepted. A failure is ignored here, because `ServerTls::prepare` reports it before the start.
        certificate.refresh(|_| true, now());
        return;
    }

    // After a rotation that this host has missed, the others reject its certificate.
    let [ca_path, cert_path, _] = certificate.files();
    let last = read_certificates(&ca_path);
    let chain = read_certificates(&cert_path);
    certificate.kept.clone_from(&last);
    certificate.refresh(
        |ca| ca.is_trusted_by(&last) && find_anchor(ca.certificates(), &chain).is_none(),
        now(),
    );
}

/// Returns true if a server with `--tls-allow-plain` has come up without serving its plain clients.
pub(super) async fn has_started_badly(server: &LocalServer) -> bool {
    let Some(managed) = server.managed_tls() else {
        return false;
    };
    if !server.info.config.tls.allows_plain {
        return false;
    }

    loop {
        sleep(START_CHECK_INTERVAL).await;
        if let Some(is_lost) = managed.has_lost_plain_clients().await {
            return is_lost;
        }
    }
}

impl ServerTls {
    /// Issues a certificate with a new key. If that fails, one that is still valid will do. Returns `None` without
    /// automatic TLS.
    pub(super) async fn prepare(
        server: &LocalServer,
        endpoints: &Endpoints,
        decision: &Decision,
    ) -> Result<Option<Self>, ExecError> {
        let Some(mut certificate) = host_certificate(server, endpoints) else {
            return Ok(None);
        };
        let last = stored_cas(&certificate);
        certificate.kept = still_needed(&last, server, decision).await;

        // If a running voter still needs one of the last CAs, an unrelated CA would cut the server off from it. Such a
        // CA is therefore accepted only if no voter does, or if there is no usable certificate to fall back on.
        let accepts_any = certificate.kept.is_empty() || !certificate.is_usable(now());
        // A renewal is always due here, because `certificate` has issued nothing yet.
        let (_, finding) = certificate.refresh(|ca| accepts_any || ca.is_trusted_by(&last), now());
        if let Some(finding) = finding
            && !certificate.is_usable(now())
        {
            let (_, cause, fix) = finding.explain(server.info.config.node_name.as_str());
            return Err(config_error(cause, &fix));
        }
        // The server is about to load these CAs, and trusts them until its next start, whatever happens to the CA file.
        certificate.kept = stored_cas(&certificate);

        let allows_plain = server.info.config.tls.allows_plain;
        let [ca, cert, key] = certificate.files().map(|path| path.display().to_string());
        let files =
            json!({"ca_file": ca, "cert_file": cert, "key_file": key, "allow_plain": allows_plain});
        let mut tls = Self {
            certificate,
            plain: None,
            template_variables: vec![("auto_tls", files)],
        };
        tls.settle_schemes(server, endpoints, decision).await;
        Ok(Some(tls))
    }

    /// If the driver manages TLS, has it choose the schemes of the peer URLs, and passes them to the templates.
    async fn settle_schemes(
        &mut self,
        server: &LocalServer,
        endpoints: &Endpoints,
        decision: &Decision,
    ) {
        let Some(managed) = server.managed_tls() else {
            return;
        };

        let allows_plain = server.info.config.tls.allows_plain;
        let is_new_cluster = decision.response.decision == DecisionName::Bootstrap;
        // With a `bootstrap` decision, the driver gets no voters to ask for their schemes.
        let voters = if is_new_cluster {
            Vec::new()
        } else {
            decision.voter_endpoints()
        };
        let member = StartingMember {
            dirs: &server.dirs,
            endpoints,
            voters: &voters,
            files: &server.tls_files(),
            allows_plain,
        };
        // The driver first moves a member with a plain peer port to TLS, if that is safe.
        let schemes = managed.settle_schemes(&member).await;

        let own_scheme = if schemes.plain.is_some() {
            "http"
        } else {
            "https"
        };
        self.template_variables.extend([
            ("scheme", json!(own_scheme)),
            ("peer_schemes", json!(schemes.listed)),
            // This skips the check against the peer scheme in the data, which that move may have made outdated.
            ("peer_url_updated", json!("true")),
        ]);
        self.plain = if allows_plain {
            Some(Finding::PlainAllowed)
        } else {
            schemes.plain.map(Finding::from)
        };
    }

    /// Renews the certificate of the server with the process id `pid`, and reports to the agent.
    pub(super) async fn renew(
        mut self,
        server: &LocalServer,
        pid: u32,
        api: &ApiFlags,
        output: &mut Output<'_>,
    ) -> ! {
        let mut needs_reload = false;
        let mut previous_findings = Vec::new();
        loop {
            let mut findings = Vec::new();
            let is_renewed = self.refresh(&mut findings).await;
            needs_reload |= is_renewed;

            // A reload that fails is repeated in the next round.
            if needs_reload && let Some(command) = &server.configuration.tls_reload {
                match reload(command, pid).await {
                    Ok(()) => needs_reload = false,
                    Err(why) => findings.push(Finding::ReloadFailed(why)),
                }
            }
            if let Some(plain) = &self.plain {
                findings.push(plain.clone());
            }

            for finding in &findings {
                if !previous_findings.contains(finding) {
                    let (_, message, fix) = finding.explain(server.info.config.node_name.as_str());
                    writeln!(output.err, "chronik-agent: warning: {message}; {fix}").ok();
                }
            }
            previous_findings.clone_from(&findings);

            self.report(findings, api).await;
            sleep(server.info.config.tls.lifetime.check_interval()).await;
        }
    }

    /// Renews the certificate if that is due, and adds any problem to `findings`. Returns true if it was renewed.
    async fn refresh(&mut self, findings: &mut Vec<Finding>) -> bool {
        let mut certificate = self.certificate.clone();
        // `kept` holds the CAs that the running server has loaded. A new CA is used only if those trust it.
        let trusted = self.certificate.kept.clone();
        // A hung disk must not keep signals from reaching the server.
        let refreshing = spawn_blocking(move || {
            let (is_renewed, finding) = certificate.refresh(|ca| ca.is_trusted_by(&trusted), now());
            (certificate, is_renewed, finding)
        });
        let Ok((certificate, is_renewed, finding)) = refreshing.await else {
            return false;
        };
        self.certificate = certificate;

        // A retired CA is one that the CA file has dropped, but that the server trusts until it restarts.
        let trusts_retired_ca = self.certificate.trusts_retired_ca();
        if let Some(finding) = finding {
            findings.push(finding);
        } else if trusts_retired_ca {
            findings.push(Finding::RetiredCaTrusted);
        }
        is_renewed
    }

    /// Sends `findings` and the trusted CAs to the agent, if it responds.
    async fn report(&self, findings: Vec<Finding>, api: &ApiFlags) {
        let Ok(client) = api.client() else {
            return;
        };
        let report = TlsReport {
            findings,
            trusted: key_ids(&self.certificate.kept),
        };
        let request = Box::pin(client.put::<Value>("/v1/server/tls", &report));
        timeout(REPORT_TIMEOUT, request).await.ok();
    }
}

/// Returns those of the `last` CAs without which the CA file would reject a running voter.
async fn still_needed(
    last: &[Certificate],
    server: &LocalServer,
    decision: &Decision,
) -> Vec<Certificate> {
    let next = configured_cas(server);
    // If the CA file has dropped none of them, no voter needs to be asked.
    if last.iter().all(|ca| next.contains(ca)) {
        return Vec::new();
    }

    let voters = decision.voter_endpoints();
    let files = server.tls_files();
    // NATS sends a line before the TLS handshake. A voter that presents no chain, as when it is down, keeps no CA.
    let has_greeting = server.flag().is_some_and(|flag| flag.kind() == Kind::Nats);
    let handshakes = voters
        .iter()
        .flat_map(Endpoints::values)
        .map(|address| presented_chain(address, &files, has_greeting));
    let chains = join_all(handshakes).await;

    let rejected_chains: Vec<_> = chains
        .into_iter()
        .flatten()
        .filter(|chain| find_anchor(&next, chain).is_none())
        .collect();
    last.iter()
        .filter(|ca| {
            rejected_chains
                .iter()
                .any(|chain| find_anchor(last, chain) == Some(ca))
        })
        .cloned()
        .collect()
}

/// Returns [`Reply::NewerCa`] if a server with the voter's name serves clients under a later CA, and rejects this host.
///
/// Its cluster cannot be read then. That it serves at all shows that it has found a quorum without this host, because etcd
/// completes no handshake on its client port before that.
pub(super) async fn find_newer_ca(
    server: &LocalServer,
    name: &str,
    endpoints: &Endpoints,
) -> Option<Reply> {
    let own = host_certificate(server, &Endpoints::new())?;
    let peers = server.peer_inspection()?;

    let [ca, cert, key] = own.files();
    let mut trusted = configured_cas(server);
    trusted.extend(read_certificates(&ca));
    let newest = trusted.iter().map(|ca| ca.validity.not_before).max()?;

    let own_name = server.info.config.node_name.as_str();
    // If this host's own certificate lacks its name, the voter's cannot be expected to have one either.
    let is_named_after_host = read_certificates(&cert)
        .first()
        .is_some_and(|leaf| leaf.has_name(own_name));
    let files = TlsFiles {
        ca: Some(ca),
        cert: Some(cert),
        key: Some(key),
        secret: None,
    };

    let address = EndpointRole::Client.address(endpoints)?;
    let has_greeting = false;
    let chain = presented_chain(address, &files, has_greeting).await?;
    let (leaf, issuers) = chain.split_first()?;

    // `HOST_NAME` is the CommonName of every host's certificate. A rotated CA is always in the chain, signed by its
    // predecessor.
    let is_newer = leaf.subject.contains(HOST_NAME)
        && issuers
            .iter()
            .any(|issuer| issuer.validity.not_before > newest);
    let is_same_host = !is_named_after_host || leaf.has_name(name);

    // In the middle of a rotation, the voter still accepts this host.
    let excludes_this_host =
        is_newer && is_same_host && peers.rejects_certificate(endpoints, &files).await;
    excludes_this_host.then(|| Reply::NewerCa {
        is_descendant: descends_from(issuers, &trusted),
    })
}

async fn reload(script: &str, pid: u32) -> Result<(), String> {
    let mut command = Command::new("/bin/sh");
    command
        .args(["-c", script])
        .env("SERVER_PID", pid.to_string())
        .kill_on_drop(true);

    let Ok(result) = timeout(RELOAD_TIMEOUT, command.status()).await else {
        return Err("it timed out".to_owned());
    };
    match result {
        Ok(status) if status.success() => Ok(()),
        Ok(status) => Err(status.to_string()),
        Err(error) => Err(error.to_string()),
    }
}

//! Renews the agent's own certificate, and watches the expiry of all that this host depends on.

use std::{
    collections::BTreeMap,
    sync::Arc,
    time::{Duration, Instant},
};

use chronik_core::{membership::Member, node::Endpoints};
use chronik_os::clock::{now, wall_time};
use chronik_servers::{
    Kind, ServerFlag, TlsFiles,
    capabilities::ManagedTls,
    pki::{
        authority::{Authority, find_anchor, read_certificates},
        certificate::{Certificate, unix_seconds},
        finding::{Finding, TlsReport, TlsState, Watched},
        fingerprints::{Secret, UNKNOWN},
        host::HostCertificate,
    },
    presented_chain,
};
use futures_util::future::join_all;
use tokio::{task::spawn_blocking, time::sleep};

use crate::{config::Config, handle::Handle};

/// The time between handshakes without automatic TLS, while nothing is wrong. A port that rejects the agent's
/// certificate logs each one.
const PROBE_INTERVAL: Duration = Duration::from_mins(10);
/// How long a report of `exec` holds.
const REPORT_TTL: Duration = Duration::from_secs(45);
/// The number of other servers whose certificates are checked.
const MAX_PEERS: usize = 5;
const SERVER: &str = "server";
const PEER: &str = "peer";

struct CertificateWatch {
    handle: Handle,
    config: Arc<Config>,
    server: ServerFlag,
    managed: Option<Arc<dyn ManagedTls>>,
    /// The agent's certificate with automatic TLS; `None` without it.
    own: Option<HostCertificate>,
    /// The chains of the local server's ports by role, and when they were read.
    presented: BTreeMap<&'static str, (Instant, Vec<Certificate>)>,
}

/// Renews the agent's certificate and publishes the state of this host's certificates, at intervals. Returns at once if
/// there is no certificate to watch.
pub(crate) async fn watch(handle: Handle, config: Arc<Config>) {
    let settings = config.tls.clone();
    let Some(server) = config.server.clone() else {
        return;
    };
    // `managed` exists for a kind of server that supports automatic TLS, whether or not that is turned on.
    let managed = server.managed_tls(&config.server_tls);
    let may_use_tls = server.is_secure() || managed.is_some() || settings.ca_file.is_some();
    if !cfg!(feature = "tls") || !may_use_tls {
        return;
    }

    let own = settings.ca_file.map(|ca_file| {
        HostCertificate::new(
            ca_file,
            config.state_dir.clone(),
            Vec::new(),
            Some(settings.lifetime.0),
        )
    });
    let mut watch = CertificateWatch {
        handle,
        config,
        server,
        managed,
        own,
        presented: BTreeMap::new(),
    };

    loop {
        if let Some(tls) = watch.check().await {
            watch
                .handle
                .operator
                .tls
                .state
                .update(|state| state.tls = tls);
        }
        sleep(settings.lifetime.check_interval()).await;
    }
}

/// The certificates on this host's disk, after any renewal.
struct LocalCertificates {
    own: Option<HostCertificate>,
    authority_ids: Option<Vec<String>>,
    /// A problem with the renewal.
    finding: Option<Finding>,
    /// The CAs that the agent trusts.
    trusted: Vec<Certificate>,
    /// The agent's chain.
    agent: Vec<Certificate>,
}

impl LocalCertificates {
    /// Renews `own` if that is due, and reads its files, or else the configured `files`. This blocks. `served` is the
    /// local server's chain, or empty if that is not known or the port has no TLS.
    fn refresh(mut own: Option<HostCertificate>, files: TlsFiles, served: &[Certificate]) -> Self {
        let mut finding = None;
        let mut ca_file = files.ca;
        let mut cert_file = files.cert;
        if let Some(own) = &mut own {
            finding = renew(own, served);
            let [ca, cert, _key] = own.files();
            ca_file = Some(ca);
            cert_file = Some(cert);
        }

        Self {
            authority_ids: own.as_ref().and_then(HostCertificate::authority_ids),
            own,
            finding,
            trusted: ca_file
                .as_deref()
                .map(read_certificates)
                .unwrap_or_default(),
            agent: cert_file
                .as_deref()
                .map(read_certificates)
                .unwrap_or_default(),
        }
    }
}

/// Renews the agent's certificate if that is due. The CA file signs only if it is usable and the local server accepts
/// it. Otherwise the CA that last signed in this process goes on signing, if there is one.
///
/// `served` is the chain that the local server presents, which the CA must cover. If it is empty, the CA must be
/// trusted by the CAs that were stored with the agent's current certificate, unless that is missing or not valid now.
/// Returns what is wrong with the CA file or the renewal, if anything.
fn renew(own: &mut HostCertificate, served: &[Certificate]) -> Option<Finding> {
    // While the server is down, it is not known whether `exec` will take an unrelated CA.
    let last_trusted = if own.is_usable(wall_time()) {
        let [ca_file, ..] = own.files();
        Some(read_certificates(&ca_file))
    } else {
        None
    };
    let is_accepted = |ca: &Authority| {
        if served.is_empty() {
            last_trusted
                .as_ref()
                .is_none_or(|last| ca.is_trusted_by(last))
        } else {
            find_anchor(ca.certificates(), served).is_some()
        }
    };

    let (_is_renewed, finding) = own.refresh(is_accepted, wall_time());
    finding
}

impl CertificateWatch {
    /// Renews the agent's certificate if that is due, and assesses all certificates. Returns `None` if the blocking
    /// task fails.
    async fn check(&mut self) -> Option<TlsState> {
        self.probe_local_server().await;
        let served = self.presented.get(SERVER).or(self.presented.get(PEER));
        let served = served.map(|(_, chain)| chain.clone());

        let own = self.own.clone();
        let files = self.config.server_tls.clone();
        let chain = served.clone().unwrap_or_default();
        let refreshing = spawn_blocking(move || LocalCertificates::refresh(own, files, &chain));
        let LocalCertificates {
            own,
            authority_ids,
            finding,
            trusted,
            agent,
        } = refreshing.await.ok()?;
        self.own = own;

        let mut findings = Vec::from_iter(finding);
        let is_automatic = self.own.is_some();
        if is_automatic {
            let report = self.recent_report();
            self.publish_ids(authority_ids, report.as_ref(), served.is_some());

            // An empty chain means that the port has answered without TLS. Without a report of `exec`, automatic TLS is
            // then not in use.
            let serves_plain_text = served.is_some_and(|chain| chain.is_empty());
            if let Some(report) = report {
                findings.extend(report.findings);
            } else if serves_plain_text {
                findings.push(Finding::NotInUse);
            }

            // The other servers' certificates are fetched only if they could explain a problem here.
            let suspects_peers =
                !self.has_leader() || findings.contains(&Finding::RetiredCaTrusted);
            if suspects_peers
                && !trusted.is_empty()
                && let Some(mismatch) = self.check_peers(&trusted).await
            {
                // The mismatch replaces the advice to restart, because a restart would not end the trust in a retired
                // CA that a peer still uses.
                findings.retain(|finding| *finding != Finding::RetiredCaTrusted);
                findings.push(mismatch);
            }
        }

        Some(TlsState::assess(
            self.config.node_name.as_str(),
            self.expiries(&trusted, &agent),
            &findings,
            is_automatic,
            unix_seconds(wall_time()),
        ))
    }

    /// Returns the last report of `exec`, unless it has expired.
    fn recent_report(&self) -> Option<TlsReport> {
        let (at, report) = self.handle.operator.tls.launcher.borrow().clone()?;
        (now() < at + REPORT_TTL).then_some(report)
    }

    fn has_leader(&self) -> bool {
        let snapshot = self.handle.snapshot();
        let server = snapshot.server.as_ref();
        server.is_some_and(|server| server.answers && server.leader.is_some())
    }

    /// Publishes the fingerprints of this host's CAs, and of those that its running server has loaded.
    fn publish_ids(&self, own: Option<Vec<String>>, report: Option<&TlsReport>, is_serving: bool) {
        let own = own.unwrap_or_else(|| vec![UNKNOWN.to_owned()]);
        let snapshot = self.handle.snapshot();
        let may_be_running =
            is_serving || snapshot.server.as_ref().is_none_or(|server| server.answers);

        // Without a usable report of `exec`, a server that may be running has unknown CAs, and a stopped one has none.
        let loaded = match report.filter(|report| !report.trusted.is_empty()) {
            Some(report) => report.trusted.clone(),
            None if may_be_running => vec![UNKNOWN.to_owned()],
            None => Vec::new(),
        };

        self.handle.operator.tls.state.update(|state| {
            state.fingerprints.set(Secret::Ca, own);
            state.fingerprints.loaded = loaded;
        });
    }

    /// Updates the chains that the local server presents on its client and peer ports.
    async fn probe_local_server(&mut self) {
        let snapshot = self.handle.snapshot();
        let is_automatic = self.own.is_some();
        let has_tls = self.server.is_secure() || (is_automatic && self.managed.is_some());
        let answers = snapshot
            .server
            .as_ref()
            .is_some_and(|server| server.answers);

        // Automatic TLS has one certificate for both ports, but before its first leader, etcd serves only its peers.
        // Otherwise the peer port may have TLS even if the client port has none. A known chain is then probed again, so
        // that it is dropped once the server is gone.
        let needs_peer = if is_automatic {
            !self.presented.contains_key(SERVER)
        } else {
            answers || has_tls || self.presented.contains_key(PEER)
        };
        if !needs_peer {
            self.presented.remove(PEER);
        }

        let mut ports = Vec::new();
        if has_tls && let Some(address) = self.server.address() {
            ports.push((SERVER, address));
        }
        if needs_peer
            && let Some(myself) = snapshot.myself()
            && let Some(address) = self.peer_address(&myself.endpoints)
        {
            ports.push((PEER, address));
        }

        for (role, address) in ports {
            // With automatic TLS, the chain is read at every check, because it decides which CA the renewal accepts.
            let may_skip = !is_automatic && answers && self.is_recent_and_valid(role);
            if may_skip {
                continue;
            }

            // If the handshake fails although the server responds, the last chain is kept.
            let has_greeting = self.server.kind() == Kind::Nats;
            let chain = presented_chain(&address, &self.config.server_tls, has_greeting).await;
            if let Some(chain) = chain {
                self.presented.insert(role, (now(), chain));
            } else if !answers {
                self.presented.remove(role);
            }
        }
    }

    /// Returns true if the chain of `role` was read within [`PROBE_INTERVAL`], and none of it is close to its expiry.
    fn is_recent_and_valid(&self, role: &str) -> bool {
        let Some((read_at, chain)) = self.presented.get(role) else {
            return false;
        };
        let is_far_from_expiry = |certificate: &Certificate| {
            unix_seconds(wall_time()) < certificate.validity.expiry(None).warn_at
        };
        now() < *read_at + PROBE_INTERVAL && chain.iter().all(is_far_from_expiry)
    }

    /// Looks for another server whose certificate this host would reject.
    async fn check_peers(&self, trusted: &[Certificate]) -> Option<Finding> {
        let snapshot = self.handle.snapshot();
        let checks: Vec<_> = snapshot
            .membership
            .active_servers()
            .filter(|peer| peer.id != snapshot.about.id)
            .take(MAX_PEERS)
            .map(|peer| self.check_peer(peer, trusted))
            .collect();

        join_all(checks).await.into_iter().flatten().next()
    }

    /// Returns a finding if the peer presents a certificate from an untrusted CA, or one that is not valid now.
    async fn check_peer(&self, peer: &Member, trusted: &[Certificate]) -> Option<Finding> {
        let address = self.peer_address(&peer.endpoints)?;
        let has_greeting = false;
        let chain = presented_chain(&address, &self.config.server_tls, has_greeting).await?;
        let is_valid = chain.first()?.validity.contains(unix_seconds(wall_time()));

        if find_anchor(trusted, &chain).is_none() {
            Some(Finding::ForeignPeer(peer.name.to_string()))
        } else if !is_valid {
            Some(Finding::OutdatedPeer(peer.name.to_string()))
        } else {
            None
        }
    }

    fn peer_address(&self, endpoints: &Endpoints) -> Option<String> {
        self.managed
            .as_ref()?
            .peer_address(endpoints)
            .map(str::to_owned)
    }

    /// Returns the certificate of each role that ends first. Of the `trusted` CAs, only those in use count.
    fn expiries(&self, trusted: &[Certificate], agent: &[Certificate]) -> Vec<Watched> {
        let mut chains: Vec<(&'static str, &[Certificate])> = Vec::new();
        for (role, (_, chain)) in &self.presented {
            // With `--peer-auto-tls`, etcd verifies nothing.
            let is_self_signed = matches!(&chain[..], [only] if only.is_self_signed);
            if *role == PEER && is_self_signed {
                continue;
            }
            chains.push((*role, &chain[..]));
        }
        chains.push(("agent", agent));

        let anchors: Vec<_> = chains
            .iter()
            .filter_map(|(_, chain)| find_anchor(trusted, chain))
            .cloned()
            .collect();
        chains.push(("ca", &anchors));

        let mut watched = Vec::new();
        for (role, chain) in chains {
            let Some(first_to_end) = chain
                .iter()
                .min_by_key(|certificate| certificate.validity.not_after)
            else {
                continue;
            };
            // A certificate that the agent or `exec` renews gets its warning once half of `lifetime` is left.
            let is_renewed_automatically = self.own.is_some() && role != "ca";
            let lifetime = if is_renewed_automatically {
                Some(self.config.tls.lifetime.0.as_secs())
            } else {
                None
            };
            watched.push(Watched {
                role,
                subject: first_to_end.subject.clone(),
                expiry: first_to_end.validity.expiry(lifetime),
            });
        }
        watched
    }
}

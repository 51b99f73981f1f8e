//! Renews the agent's own certificate, and watches the expiry of all that this host depends on.

use std::{
    collections::BTreeMap,
    sync::Arc,
    time::{Duration, Instant},
};

use chronik_core::node::Endpoints;
use futures_util::future::join_all;
use tokio::{task::spawn_blocking, time::sleep};

use crate::{
    config::Config,
    fingerprints::{Secret, UNKNOWN},
    handle::Handle,
    os::clock::{now, wall_time},
    pki::{
        authority::{Authority, find_anchor, read_certificates},
        certificate::{Certificate, unix_seconds},
        finding::{Finding, TlsReport, TlsState, Watched},
        host::HostCertificate,
    },
    servers::{Kind, ServerFlag, capabilities::ManagedTls, presented_chain},
};

/// The time between handshakes while nothing is wrong. A port that rejects the agent's certificate logs each one.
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
    own: Option<HostCertificate>,
    /// The chains of the local server's ports by role, and when they were read.
    presented: BTreeMap<&'static str, (Instant, Vec<Certificate>)>,
}

/// Returns at once if there is no certificate to watch.
pub(crate) async fn watch(handle: Handle, config: Arc<Config>) {
    let settings = config.flags.tls.clone();
    let managed = config
        .server
        .as_ref()
        .and_then(|it| it.managed_tls(&config.server_tls));
    let may_use_tls =
        |it: &ServerFlag| it.is_secure() || managed.is_some() || settings.ca_file.is_some();
    let Some(server) = config
        .server
        .clone()
        .filter(|it| cfg!(feature = "tls") && may_use_tls(it))
    else {
        return;
    };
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

impl CertificateWatch {
    async fn check(&mut self) -> Option<TlsState> {
        self.probe_local_server().await;
        let served = self
            .presented
            .get(SERVER)
            .or(self.presented.get(PEER))
            .map(|(_, chain)| chain.clone());
        let (mut own, files, chain) = (
            self.own.clone(),
            self.config.server_tls.clone(),
            served.clone().unwrap_or_default(),
        );
        let refreshed = spawn_blocking(move || {
            // While the server is down, it is not known whether `exec` will take an unrelated CA.
            let last = own
                .as_ref()
                .filter(|it| it.is_usable(wall_time()))
                .map(|it| read_certificates(&it.files()[0]));
            let is_accepted = |ca: &Authority| {
                if chain.is_empty() {
                    last.as_ref().is_none_or(|last| ca.is_trusted_by(last))
                } else {
                    find_anchor(ca.certificates(), &chain).is_some()
                }
            };
            let finding = own
                .as_mut()
                .and_then(|it| it.refresh(is_accepted, wall_time()).1);
            let [ca, cert, _] = own
                .as_ref()
                .map_or([files.ca, files.cert, None], |it| it.files().map(Some));
            let ids = own.as_ref().and_then(HostCertificate::authority_ids);
            (
                own,
                ids,
                finding,
                [ca, cert].map(|it| it.as_deref().map(read_certificates).unwrap_or_default()),
            )
        });
        let (own, ids, finding, [trusted, agent]) = refreshed.await.ok()?;
        self.own = own;
        let mut findings = Vec::from_iter(finding);
        if self.own.is_some() {
            let report = self
                .handle
                .operator
                .tls
                .launcher
                .borrow()
                .clone()
                .filter(|(at, _)| now() < *at + REPORT_TTL);
            self.publish_ids(ids, report.as_ref().map(|(_, it)| it), served.is_some());
            let is_plain = served.is_some_and(|it| it.is_empty());
            findings.extend(report.map_or(
                Vec::from_iter(is_plain.then_some(Finding::NotInUse)),
                |(_, it)| it.findings,
            ));
            let has_leader = self
                .handle
                .snapshot()
                .server
                .as_ref()
                .is_some_and(|it| it.answers && it.leader.is_some());
            if (!has_leader || findings.contains(&Finding::RetiredCaTrusted))
                && !trusted.is_empty()
                && let Some(mismatch) = self.check_peers(&trusted).await
            {
                // A restart would not end that trust.
                findings.retain(|it| *it != Finding::RetiredCaTrusted);
                findings.push(mismatch);
            }
        }
        let (name, certificates) = (
            self.config.node_name.as_str(),
            self.expiries(&trusted, &agent),
        );
        Some(TlsState::assess(
            name,
            certificates,
            &findings,
            self.own.is_some(),
            unix_seconds(wall_time()),
        ))
    }

    fn publish_ids(&self, own: Option<Vec<String>>, report: Option<&TlsReport>, is_serving: bool) {
        let own = own.unwrap_or_else(|| vec![UNKNOWN.to_owned()]);
        let is_running = is_serving
            || self
                .handle
                .snapshot()
                .server
                .as_ref()
                .is_none_or(|it| it.answers);
        let loaded = match report {
            Some(it) if !it.trusted.is_empty() => it.trusted.clone(),
            // An earlier release's `exec` only compares them with the file.
            Some(it) if it.findings.contains(&Finding::RetiredCaTrusted) => {
                vec!["retired".to_owned()]
            }
            Some(it) if it.findings.is_empty() => own.clone(),
            Some(_) | None => Vec::from_iter(is_running.then(|| UNKNOWN.to_owned())),
        };
        self.handle.operator.tls.state.update(|state| {
            state.fingerprints.set(Secret::Ca, own);
            state.fingerprints.loaded = loaded;
        });
    }

    async fn probe_local_server(&mut self) {
        let (snapshot, is_automatic) = (self.handle.snapshot(), self.own.is_some());
        let has_tls = self.server.is_secure() || is_automatic && self.managed.is_some();
        let answers = snapshot.server.as_ref().is_some_and(|it| it.answers);
        // Automatic TLS has one certificate for both ports, but before its first leader, etcd serves only its peers.
        let needs_peer = if is_automatic {
            !self.presented.contains_key(SERVER)
        } else {
            answers || has_tls || self.presented.contains_key(PEER)
        };
        if !needs_peer {
            self.presented.remove(PEER);
        }
        let peer = snapshot.myself().filter(|_| needs_peer);
        let ports = [
            (SERVER, self.server.address().filter(|_| has_tls)),
            (PEER, peer.and_then(|it| self.peer_address(&it.endpoints))),
        ];
        for (role, address) in ports
            .into_iter()
            .filter_map(|(role, address)| Some((role, address?)))
        {
            let is_calm = |(at, chain): &(Instant, Vec<Certificate>)| {
                now() < *at + PROBE_INTERVAL
                    && chain
                        .iter()
                        .all(|it| unix_seconds(wall_time()) < it.validity.expiry(None).warn_at)
            };
            if is_automatic || !answers || !self.presented.get(role).is_some_and(is_calm) {
                match presented_chain(
                    &address,
                    &self.config.server_tls,
                    self.server.kind() == Kind::Nats,
                )
                .await
                {
                    Some(chain) => self.presented.insert(role, (now(), chain)),
                    None if answers => None,
                    None => self.presented.remove(role),
                };
            }
        }
    }

    /// Looks for another server whose certificate this host would reject.
    async fn check_peers(&self, trusted: &[Certificate]) -> Option<Finding> {
        let snapshot = self.handle.snapshot();
        let mut checks = Vec::new();
        for peer in snapshot
            .membership
            .active_servers()
            .filter(|it| it.id != snapshot.about.id)
            .take(MAX_PEERS)
        {
            checks.push(async {
                let chain = presented_chain(
                    &self.peer_address(&peer.endpoints)?,
                    &self.config.server_tls,
                    false,
                )
                .await?;
                let is_valid = chain.first()?.validity.contains(unix_seconds(wall_time()));
                match find_anchor(trusted, &chain) {
                    None => Some(Finding::ForeignPeer(peer.name.to_string())),
                    Some(_) => (!is_valid).then(|| Finding::OutdatedPeer(peer.name.to_string())),
                }
            });
        }
        join_all(checks).await.into_iter().flatten().next()
    }

    fn peer_address(&self, endpoints: &Endpoints) -> Option<String> {
        self.managed
            .as_ref()?
            .peer_address(endpoints)
            .map(str::to_owned)
    }

    /// Returns the certificate of each role that ends first. Of the `trusted` CAs, only those in use count.
    fn expiries(&self, trusted: &[Certificate], agent: &[Certificate]) -> Vec<Watched> {
        let presented = self
            .presented
            .iter()
            .map(|(role, (_, chain))| (*role, &chain[..]));
        // With `--peer-auto-tls`, etcd verifies nothing.
        let verified = presented.filter(|it| !matches!(it, (PEER, [only]) if only.is_self_signed));
        let mut chains = Vec::from_iter(verified.chain([("agent", agent)]));
        let anchors = Vec::from_iter(
            chains
                .iter()
                .filter_map(|(_, chain)| find_anchor(trusted, chain))
                .cloned(),
        );
        chains.push(("ca", &anchors));
        let lifetime = self
            .own
            .as_ref()
            .map(|_| self.config.flags.tls.lifetime.0.as_secs());
        let watched = chains.into_iter().filter_map(|(role, chain)| {
            let first = chain.iter().min_by_key(|it| it.validity.not_after)?;
            let expiry = first.validity.expiry(lifetime.filter(|_| role != "ca"));
            Some(Watched {
                role,
                subject: first.subject.clone(),
                expiry,
            })
        });
        watched.collect()
    }
}

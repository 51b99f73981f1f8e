//! Runs the probes that the view asks for, on the hosts of members whose agents are absent.

use std::{io, net::IpAddr, sync::Arc};

use chronik_core::view::{
    announced_check::{HttpCheck, NEUTRAL_PATH},
    probe::{Probe, ProbeId, ProbeKind, ProbeOutcome},
};
use chronik_os::clock::now;
use chronik_servers::connect_for_check;
use hyper::StatusCode;
use tokio::{
    io::{AsyncReadExt as _, AsyncWriteExt as _},
    net::TcpStream,
    sync::{OnceCell, mpsc},
    task::JoinSet,
    time::timeout,
};

use super::http_request;
use crate::net::{half_open, transport};

/// Further probes wait with their outcomes until the event loop has read these.
const MAX_QUEUED_OUTCOMES: usize = 256;

pub(crate) type ProbeReport = (ProbeId, ProbeOutcome);

#[derive(Debug)]
pub(crate) struct Prober {
    context: Arc<Context>,
    tasks: JoinSet<()>,
    pub(crate) reports: mpsc::Receiver<ProbeReport>,
}

#[derive(Debug)]
struct Context {
    /// The source address of gossip. Services are probed from the default one, as clients would connect.
    gossip_ip: IpAddr,
    /// Set once half-open probes are known to work. A failed test is repeated, because a pause can cause that.
    half_open_works: OnceCell<()>,
    reports: mpsc::Sender<ProbeReport>,
}

impl Prober {
    pub(crate) fn new(gossip_ip: IpAddr) -> Self {
        let (sender, reports) = mpsc::channel(MAX_QUEUED_OUTCOMES);
        let context = Context {
            gossip_ip,
            half_open_works: OnceCell::new(),
            reports: sender,
        };

        Self {
            context: Arc::new(context),
            tasks: JoinSet::new(),
            reports,
        }
    }

    pub(crate) fn start(&mut self, probe: Probe) {
        while self.tasks.try_join_next().is_some() {}

        let context = self.context.clone();
        self.tasks.spawn(async move {
            let outcome = context.run(&probe).await.unwrap_or_else(|failure| failure);
            tracing::trace!(addr = %probe.addr, ?outcome, "probed the host of an absent member");
            context.report(&probe, outcome).await;
        });
    }
}

impl Context {
    /// Returns an error if no connection is established.
    async fn run(&self, probe: &Probe) -> Result<ProbeOutcome, ProbeOutcome> {
        match &probe.kind {
            ProbeKind::Agent => {
                let stream = connect(probe, transport::connect(probe.addr, self.gossip_ip)).await?;
                Ok(self.await_response(probe, wait_for_close(stream)).await)
            }
            ProbeKind::Http { check, host } if cfg!(feature = "tls") || !check.uses_tls => {
                let stream = connect(probe, TcpStream::connect(probe.addr)).await?;
                let response = async {
                    match Box::pin(request(stream, check, host)).await {
                        Ok(status) => ProbeOutcome::Status(status.as_u16()),
                        Err(_) => ProbeOutcome::Closed,
                    }
                };
                Ok(self.await_response(probe, response).await)
            }
            ProbeKind::Port | ProbeKind::Http { .. } => self.test_port(probe).await,
        }
    }

    async fn test_port(&self, probe: &Probe) -> Result<ProbeOutcome, ProbeOutcome> {
        let started = now();
        connect(probe, half_open::probe(probe.addr)).await?;
        let is_in_time = started.elapsed() < probe.rtt + half_open::UNSEEN_TIME;
        self.report(probe, ProbeOutcome::Connected).await;

        let self_test = async || half_open::is_supported().await.then_some(()).ok_or(());
        let is_supported = self
            .half_open_works
            .get_or_try_init(self_test)
            .await
            .is_ok();
        Ok(ProbeOutcome::Open {
            was_seen: !is_supported || !is_in_time,
        })
    }

    async fn await_response(
        &self,
        probe: &Probe,
        response: impl Future<Output = ProbeOutcome>,
    ) -> ProbeOutcome {
        self.report(probe, ProbeOutcome::Connected).await;

        let outcome = timeout(probe.response_timeout(), response).await;
        outcome.unwrap_or(ProbeOutcome::Hung)
    }

    async fn report(&self, probe: &Probe, outcome: ProbeOutcome) {
        // This fails only once the event loop has ended.
        self.reports.send((probe.id, outcome)).await.ok();
    }
}

async fn connect<T>(
    probe: &Probe,
    attempt: impl Future<Output = io::Result<T>>,
) -> Result<T, ProbeOutcome> {
    match timeout(probe.connect_timeout(), attempt).await {
        Ok(Ok(connection)) => Ok(connection),
        Ok(Err(error)) if error.kind() == io::ErrorKind::ConnectionRefused => {
            Err(ProbeOutcome::Refused)
        }
        Ok(Err(_)) | Err(_) => Err(ProbeOutcome::Unreachable),
    }
}

/// Ends the stream, and waits for any reaction.
async fn wait_for_close(mut stream: TcpStream) -> ProbeOutcome {
    stream.shutdown().await.ok();
    stream.read_u8().await.ok();
    ProbeOutcome::Closed
}

/// Accepts any certificate, because the check's `ca_file` is on the member's host.
async fn request(stream: TcpStream, check: &HttpCheck, host: &str) -> Result<StatusCode, String> {
    let path = check.path.as_deref().unwrap_or(NEUTRAL_PATH);
    if !check.uses_tls {
        return http_request::get(stream, host, path).await;
    }

    let without_port = host.rsplit_once(':').map_or(host, |(name, _port)| name);
    let server_name = check.server_name.as_deref().unwrap_or(without_port);
    let stream = connect_for_check(stream, server_name, None).await?;
    http_request::get(stream, host, path).await
}

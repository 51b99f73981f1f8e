//! Binds the sockets of the API, the metrics and DNS.

use crate::{
    agent::error::AgentError,
    config::Config,
    http,
    net::advertise::{self, ListenAddrs},
};

/// The sockets on which the agent serves its clients.
#[derive(Debug)]
pub(super) struct ClientListeners {
    pub(super) http: Vec<http::Listener>,
    #[cfg(feature = "dns")]
    pub(super) dns: Option<crate::dns::DnsServer>,
}

pub(super) async fn bind_listeners(config: &Config) -> Result<ClientListeners, AgentError> {
    let addrs = ListenAddrs::of(config, &advertise::interfaces()?);
    let mut listeners = http::bind(&addrs.http).await?;
    if let Some(addr) = addrs.metrics {
        listeners.push(http::bind_metrics(addr).await?);
    }
    Ok(ClientListeners {
        http: listeners,
        #[cfg(feature = "dns")]
        dns: crate::dns::DnsServer::bind(addrs.dns).await?,
    })
}

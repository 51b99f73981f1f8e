//! Implements `provider=exec`, which runs a command that prints addresses. This supports any cloud that has a
//! command-line tool.

use std::{num::NonZeroU16, sync::Arc, time::Duration};

use async_trait::async_trait;
use tokio::process::Command;

use crate::{
    address_list,
    discover::{Cadence, Discover},
    failure::Failure,
    redact::mask,
    registration::{Registration, Source},
    resolve_hosts::HostNameResolver,
    seeds::{DiscoverError, Seeds},
    spec::{
        error::SpecError,
        keys::{Keys, Schema},
    },
    subprocess,
};

const NAME: &str = "exec";

/// This provider's entry in the registry.
pub(crate) const REGISTRATION: Registration = Registration {
    schema: &Schema {
        provider: NAME,
        keys: &["command", "port"],
        secrets: &[],
    },
    read: |keys| Ok(Arc::new(ExecSourceSpec::read(keys)?)),
};

/// Timeout for the command. It leaves enough of a poll for resolving the names that it prints.
const COMMAND_TIMEOUT: Duration = Duration::from_secs(10);

/// Poll intervals. The command may call a cloud API whose rate limit all agents share, so it runs about once a minute
/// across the whole cluster once the agents have found each other.
const CADENCE: Cadence = Cadence {
    floor: Duration::from_secs(15),
    settled: Duration::from_secs(60),
    rationed: true,
};

/// The validated values of an `exec` spec.
#[derive(Clone)]
struct ExecSourceSpec {
    command: String,
    /// A port that overrides the port of every address.
    port: Option<NonZeroU16>,
}

impl ExecSourceSpec {
    fn read(mut keys: Keys) -> Result<Self, SpecError> {
        let command = keys.take_required("command", "command=\"cat /etc/seeds\"")?;
        Ok(Self {
            command,
            port: keys.take_port()?,
        })
    }
}

impl Source for ExecSourceSpec {
    fn connect(&self, default_port: u16) -> Result<Box<dyn Discover>, SpecError> {
        Ok(Box::new(Provider {
            spec: self.clone(),
            resolver: HostNameResolver::new(default_port),
        }))
    }
}

/// The `exec` provider, ready to be polled.
struct Provider {
    spec: ExecSourceSpec,
    resolver: HostNameResolver,
}

impl Provider {
    async fn poll(&self) -> Result<Seeds, Failure> {
        let mut shell = Command::new("sh");
        shell.args(["-c", &self.spec.command]);
        let printed = subprocess::run(
            shell,
            &[],
            COMMAND_TIMEOUT,
            address_list::MAX_DOCUMENT_BYTES,
        )
        .await;
        let printed = printed.map_err(|fault| format!("the command failed: {fault}"))?;

        let seeds = address_list::seeds(&printed, self.spec.port, &self.resolver, &mask).await;
        seeds.map_err(|error| error.map_message(|fault| format!("the command's output {fault}")))
    }
}

#[async_trait]
impl Discover for Provider {
    async fn discover(&self) -> Result<Seeds, DiscoverError> {
        // Command-line tools may print their credentials when those are rejected.
        self.poll()
            .await
            .map_err(|error| error.map_message(mask).in_provider(NAME))
    }

    fn cadence(&self) -> Cadence {
        CADENCE
    }
}

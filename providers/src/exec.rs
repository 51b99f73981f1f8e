//! `provider=exec`: a command that prints addresses. It opens every cloud that has a command line.

use std::{num::NonZeroU16, sync::Arc, time::Duration};

use async_trait::async_trait;

use crate::{
    command,
    discovery::{Cadence, Discover, DiscoverError, FailureKind, Seeds},
    hosts::Names,
    listed,
    masking::mask,
    registration::{Registration, Source},
    spec::{
        error::SpecError,
        keys::{Keys, Schema},
    },
};

const NAME: &str = "exec";

/// The provider, as the registry lists it.
pub(crate) const REGISTRATION: Registration = Registration {
    schema: &Schema { provider: NAME, keys: &["command", "port"], secrets: &[] },
    read: |keys| Ok(Arc::new(Program::read(keys)?)),
};

/// Time for the command. It leaves a poll enough for names that have to be looked up.
const TIME: Duration = Duration::from_secs(10);

/// The command may ask a cloud, whose limit on calls all agents share; hence about one run a minute in the whole cluster, once
/// its agents have met.
const CADENCE: Cadence =
    Cadence { floor: Duration::from_secs(15), settled: Duration::from_secs(60), rationed: true };

/// The values of a spec.
#[derive(Clone)]
struct Program {
    command: String,
    /// The port of all addresses, in place of theirs.
    port: Option<NonZeroU16>,
}

impl Program {
    fn read(mut keys: Keys) -> Result<Self, SpecError> {
        let command = keys.take_required("command", "command=\"cat /etc/seeds\"")?;
        Ok(Self { command, port: keys.take_port()? })
    }
}

impl Source for Program {
    fn connect(&self, default_port: u16) -> Result<Box<dyn Discover>, SpecError> {
        Ok(Box::new(Provider { program: self.clone(), names: Names::new(default_port) }))
    }
}

/// The provider, ready to be asked.
struct Provider {
    program: Program,
    names: Names,
}

impl Provider {
    async fn poll(&self) -> Result<Seeds, String> {
        let printed = command::run(&self.program.command, TIME, listed::LIMIT).await;
        let printed = printed.map_err(|fault| format!("the command {fault}"))?;
        let seeds = listed::seeds(&printed, self.program.port, &self.names).await;
        seeds.map_err(|fault| format!("what the command prints {fault}"))
    }
}

#[async_trait]
impl Discover for Provider {
    async fn discover(&self) -> Result<Seeds, DiscoverError> {
        let seeds = self.poll().await;
        // A command line tells of its keys when they are refused.
        let fail = |fault: String| DiscoverError {
            provider: NAME,
            kind: FailureKind::Unavailable,
            message: mask(&fault),
        };
        seeds.map_err(fail)
    }

    fn cadence(&self) -> Cadence {
        CADENCE
    }
}

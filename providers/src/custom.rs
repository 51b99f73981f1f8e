//! Adapts a provider that an embedding program has registered to the interface of the built-in ones.

use std::{collections::BTreeMap, fmt, num::NonZeroU16, sync::Arc};

use crate::{
    discover::Discover,
    registration::Source,
    secret::SecretSource,
    spec::{
        error::SpecError,
        keys::{Keys, Schema},
    },
};

/// The values of a spec, as a registered provider receives them. `Debug` shows only the keys.
pub struct Options {
    values: BTreeMap<&'static str, String>,
    port: u16,
}

impl Options {
    /// Returns the value of a key, unless it is missing or empty. A secret given as `env:NAME` or `file:PATH` has been
    /// read.
    #[must_use]
    pub fn get(&self, key: &str) -> Option<&str> {
        self.values.get(key).map(String::as_str)
    }

    /// Returns the port for seeds that have none: the key `port` if the provider accepts it, or else the gossip port.
    #[must_use]
    pub fn port(&self) -> u16 {
        self.port
    }
}

impl fmt::Debug for Options {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_set().entries(self.values.keys()).finish()
    }
}

type Factory = dyn Fn(&Options) -> Result<Box<dyn Discover>, String> + Send + Sync;

/// A registered provider.
#[derive(Clone)]
pub(crate) struct CustomProvider {
    pub(crate) schema: Schema,
    pub(crate) connect: Arc<Factory>,
}

impl CustomProvider {
    /// Takes the values of a spec. Only the port and the form of each secret are validated here. The secrets are read,
    /// and the registered provider checks the values, when the source connects.
    pub(crate) fn read(&self, mut keys: Keys) -> Result<Arc<dyn Source>, SpecError> {
        let port = keys.take_port()?;

        // The secrets are taken first, so that they are not among the plain values.
        let mut secrets = BTreeMap::new();
        for key in self.schema.secrets {
            if let Some(source) = SecretSource::take(&mut keys, key)? {
                secrets.insert(*key, source);
            }
        }

        let mut values = BTreeMap::new();
        for key in self.schema.keys {
            if let Some(value) = keys.take_optional(key) {
                values.insert(*key, value);
            }
        }

        Ok(Arc::new(CustomSource {
            provider: self.clone(),
            values,
            secrets,
            port,
        }))
    }
}

struct CustomSource {
    provider: CustomProvider,
    values: BTreeMap<&'static str, String>,
    secrets: BTreeMap<&'static str, SecretSource>,
    port: Option<NonZeroU16>,
}

impl Source for CustomSource {
    fn connect(&self, default_port: u16) -> Result<Box<dyn Discover>, SpecError> {
        let mut values = self.values.clone();
        for (key, source) in &self.secrets {
            values.insert(key, source.read(key)?.expose().to_owned());
        }

        let options = Options {
            values,
            port: self.port.map_or(default_port, NonZeroU16::get),
        };
        let provider = self.provider.schema.provider;
        (self.provider.connect)(&options)
            .map_err(|problem| SpecError::Conflict { provider, problem })
    }
}

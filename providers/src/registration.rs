//! Defines [`Registration`], a provider's entry in the registry: the keys that it accepts, and the [`Source`] that it
//! builds from their values.

use std::sync::Arc;

use crate::{
    discover::Discover,
    spec::{
        error::SpecError,
        keys::{Keys, Schema},
    },
};

/// A provider's entry in the registry.
pub(crate) struct Registration {
    /// The keys that the provider accepts.
    pub(crate) schema: &'static Schema,
    /// A function that validates the key-value pairs of a `provider=NAME KEY=VALUE…` spec for this provider. It opens
    /// no file and does not use the network.
    pub(crate) read: fn(Keys) -> Result<Arc<dyn Source>, SpecError>,
}

/// The validated values of one spec, from which a provider can be created.
pub(crate) trait Source: Send + Sync {
    /// Creates a provider that is ready to be polled. Reads secrets, but does not use the network.
    ///
    /// `default_port` is used for seeds that have no port.
    ///
    /// # Errors
    /// Returns [`SpecError::Secret`] if a secret cannot be read.
    fn connect(&self, default_port: u16) -> Result<Box<dyn Discover>, SpecError>;

    /// Implements [`Spec::check_files`](crate::Spec::check_files).
    fn check_files(&self) -> Result<Vec<String>, String> {
        Ok(Vec::new())
    }
}

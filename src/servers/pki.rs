//! Automatic TLS: the cluster's CA, and the certificates that each host issues for itself.

pub mod authority;
pub mod certificate;
#[cfg(feature = "tls")]
pub mod export;
pub mod finding;
pub mod fingerprints;
pub mod host;
mod pem;
pub mod settings;
#[cfg(test)]
#[cfg(feature = "tls")]
mod tests;
#[cfg_attr(not(feature = "tls"), path = "pki/without_tls.rs")]
pub(crate) mod x509;

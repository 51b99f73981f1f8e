//! Selects the trusted CA certificates as other AWS tools do: the bundle named by `AWS_CA_BUNDLE` or the profile's
//! `ca_bundle`, or else the system's.

use aws_config::{ConfigLoader, provider_config::ProviderConfig};
use aws_smithy_http_client::{
    Builder,
    tls::{Provider, TlsContext, TrustStore, rustls_provider::CryptoMode},
};
use aws_smithy_runtime_api::client::http::SharedHttpClient;
use rustls_pki_types::{CertificateDer, pem::PemObject};

use super::{env_and_profile::Settings, error::AwsPollError};
use crate::{environment::env_var, seeds::FailureKind};

/// The TLS trust settings. Holds a dedicated HTTP client if a custom CA bundle is configured.
pub(crate) struct AwsCaBundle {
    client: Option<SharedHttpClient>,
    /// Location of the CA bundle in use, for error messages about untrusted certificates.
    pub(crate) location: String,
}

impl AwsCaBundle {
    /// Reads and validates the custom CA bundle, if one is configured.
    pub(crate) fn read(settings: &Settings) -> Result<Self, AwsPollError> {
        let Some((setting, path)) = custom_bundle_path(settings) else {
            return Ok(Self {
                client: None,
                location: "/etc/ssl/certs/ca-certificates.crt".to_owned(),
            });
        };

        let pem = read_valid_bundle(&path).map_err(|problem| {
            AwsPollError::new(
                FailureKind::Rejected,
                &format!("{setting}: {path} {problem}"),
            )
        })?;
        Ok(Self {
            client: Some(client(pem)?),
            location: format!("{setting}={path}"),
        })
    }

    /// Makes an SDK configuration use the custom CA bundle, if there is one.
    pub(crate) fn apply(&self, loader: ConfigLoader) -> ConfigLoader {
        match &self.client {
            Some(client) => loader.http_client(client.clone()),
            None => loader,
        }
    }

    /// Makes a credential provider configuration use the custom CA bundle, if there is one.
    pub(crate) fn configure(&self, config: ProviderConfig) -> ProviderConfig {
        match &self.client {
            Some(client) => config.with_http_client(client.clone()),
            None => config,
        }
    }
}

/// Returns the name of the setting that selects a custom CA bundle, and the bundle's path.
fn custom_bundle_path(settings: &Settings) -> Option<(&'static str, String)> {
    if let Some(path) = env_var("AWS_CA_BUNDLE") {
        return Some(("AWS_CA_BUNDLE", path));
    }
    let path = settings.value("ca_bundle")?;
    Some(("ca_bundle of the profile", path.to_owned()))
}

/// Reads a PEM file and checks its certificates, because the SDK panics on an invalid bundle.
fn read_valid_bundle(path: &str) -> Result<Vec<u8>, String> {
    let pem = crate::text::read_bytes(std::path::Path::new(path), crate::text::PEM_LIMIT)
        .map_err(|e| format!("cannot be read: {e}"))?;

    let certificates = CertificateDer::pem_slice_iter(&pem)
        .collect::<Result<Vec<_>, _>>()
        .map_err(|e| format!("is not a valid certificate bundle: {e}"))?;
    if certificates.is_empty() {
        return Err("has no certificate in it".to_owned());
    }

    for (certificate, position) in certificates.iter().zip(1..) {
        if webpki::anchor_from_trusted_cert(certificate).is_err() {
            return Err(format!(
                "has an unreadable certificate at position {position}"
            ));
        }
    }
    Ok(pem)
}

fn client(pem: Vec<u8>) -> Result<SharedHttpClient, AwsPollError> {
    let store = TrustStore::empty().with_pem_certificate(pem);
    let context = TlsContext::builder().with_trust_store(store).build();
    let context = context.map_err(|e| AwsPollError::new(FailureKind::Rejected, &e.to_string()))?;
    let provider = Provider::Rustls(CryptoMode::AwsLc);
    Ok(Builder::new()
        .tls_provider(provider)
        .tls_context(context)
        .build_https())
}

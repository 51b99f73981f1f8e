//! Selects Azure credentials: a client secret, a workload identity, or the machine's managed identity.

use std::sync::Arc;

use async_trait::async_trait;
use azure_core::{
    cloud::CloudConfiguration,
    credentials::TokenCredential,
    http::{ClientOptions, Transport},
};
use azure_identity::{
    ClientAssertionCredentialOptions, ClientSecretCredential, ClientSecretCredentialOptions,
    ManagedIdentityCredential, ManagedIdentityCredentialOptions, UserAssignedId,
    WorkloadIdentityCredential, WorkloadIdentityCredentialOptions,
};
use reqwest::Client;

use crate::{
    clouds::{api, token::TokenSource},
    environment::env_var,
    error_chain::format_error_chain,
    secret::{Secret, SecretSource},
    spec::{REDACTED, error::SpecError, keys::Keys},
};

const SECRET_KEY: &str = "secret_access_key";

/// The credentials that the spec or the environment names.
#[derive(Debug, Clone)]
pub(super) struct AzureIdentity {
    tenant: Option<String>,
    client: Option<String>,
    secret: Option<SecretSource>,
}

impl AzureIdentity {
    /// Takes each value from the spec, or else from go-discover's variable, or else from the Azure SDK's. A secret
    /// needs both a tenant and a client: without them, one in the spec is an error, and one in the environment is
    /// ignored.
    pub(super) fn take(keys: &mut Keys) -> Result<Self, SpecError> {
        let tenant = keys
            .take_optional("tenant_id")
            .or_else(|| env_var("ARM_TENANT_ID"))
            .or_else(|| env_var("AZURE_TENANT_ID"));
        let client = keys
            .take_optional("client_id")
            .or_else(|| env_var("ARM_CLIENT_ID"))
            .or_else(|| env_var("AZURE_CLIENT_ID"));

        let mut secret = SecretSource::take(keys, SECRET_KEY)?;
        let can_use_secret = tenant.is_some() && client.is_some();
        if secret.is_some() && !can_use_secret {
            let problem = "secret_access_key cannot be used alone: add tenant_id and client_id";
            return Err(keys.conflict(problem));
        }
        if secret.is_none() && can_use_secret {
            let variable = ["ARM_CLIENT_SECRET", "AZURE_CLIENT_SECRET"]
                .into_iter()
                .find(|name| env_var(name).is_some());
            secret = variable.map(|name| SecretSource::Env(name.to_owned()));
        }

        Ok(Self {
            tenant,
            client,
            secret,
        })
    }

    pub(super) fn read_secret(&self) -> Result<Option<Secret>, SpecError> {
        self.secret
            .as_ref()
            .map(|secret| secret.read(SECRET_KEY))
            .transpose()
    }

    /// Returns the source of tokens for the API at `audience`.
    pub(super) fn token_source(&self, audience: &str) -> Result<Arc<dyn TokenSource>, String> {
        let secret = self.read_secret().map_err(|error| error.to_string())?;
        let credential = self.credential(audience, secret.as_ref())?;
        Ok(Arc::new(Tokens {
            credential,
            scope: format!("{audience}/.default"),
            secret,
        }))
    }

    /// Selects the first way to sign in that is configured: a client secret, a workload identity, or else the
    /// machine's managed identity.
    fn credential(
        &self,
        audience: &str,
        secret: Option<&Secret>,
    ) -> Result<Arc<dyn TokenCredential>, String> {
        let describe = |error: azure_core::Error| {
            let cause = format_error_chain(&error);
            format!("cannot use the Azure credentials: {cause}")
        };

        if let Some(tenant) = &self.tenant
            && let Some(client) = &self.client
            && let Some(secret) = secret
        {
            let options = ClientSecretCredentialOptions {
                client_options: client_options(api::client()?, audience),
            };
            let secret = secret.expose().to_owned().into();
            let credential =
                ClientSecretCredential::new(tenant, client.clone(), secret, Some(options))
                    .map_err(describe)?;
            return Ok(credential);
        }

        if env_var("AZURE_FEDERATED_TOKEN_FILE").is_some() {
            let options = WorkloadIdentityCredentialOptions {
                credential_options: ClientAssertionCredentialOptions {
                    client_options: client_options(api::client()?, audience),
                },
                client_id: self.client.clone(),
                tenant_id: self.tenant.clone(),
                ..Default::default()
            };
            let credential = WorkloadIdentityCredential::new(Some(options)).map_err(describe)?;
            return Ok(credential);
        }

        let options = ManagedIdentityCredentialOptions {
            user_assigned_id: self.client.clone().map(UserAssignedId::ClientId),
            client_options: client_options(api::client_without_proxy()?, audience),
        };
        let credential = ManagedIdentityCredential::new(Some(options)).map_err(describe)?;
        Ok(credential)
    }
}

/// Makes the Azure library send its requests through `client`, to the sign-in service for `audience`.
fn client_options(client: Client, audience: &str) -> ClientOptions {
    // The library reads this variable only if it is given no cloud.
    let cloud = if env_var("AZURE_AUTHORITY_HOST").is_some() {
        None
    } else {
        national_cloud(audience)
    };

    ClientOptions {
        transport: Some(Transport::new(Arc::new(client))),
        cloud: cloud.map(Arc::new),
        ..ClientOptions::default()
    }
}

/// Returns the national cloud whose API is at `audience`. Each has its own sign-in service.
fn national_cloud(audience: &str) -> Option<CloudConfiguration> {
    match audience {
        "https://management.usgovcloudapi.net" => Some(CloudConfiguration::AzureGovernment),
        "https://management.chinacloudapi.cn" => Some(CloudConfiguration::AzureChina),
        _ => None,
    }
}

/// Returns the secrets that the platform provides for signing in, so that they can be masked in errors.
fn platform_secrets() -> impl Iterator<Item = Secret> {
    let mut sources = Vec::new();
    if let Some(path) = env_var("AZURE_FEDERATED_TOKEN_FILE") {
        sources.push(SecretSource::File(path.into()));
    }
    sources.push(SecretSource::Env("IDENTITY_HEADER".to_owned()));

    sources
        .into_iter()
        .filter_map(|source| source.read(SECRET_KEY).ok())
}

struct Tokens {
    credential: Arc<dyn TokenCredential>,
    scope: String,
    /// The client secret, to mask it in errors.
    secret: Option<Secret>,
}

impl Tokens {
    /// Replaces every secret that is used to sign in, because an error may quote the request.
    fn mask_secrets(&self, mut text: String) -> String {
        if let Some(secret) = &self.secret {
            text = text.replace(secret.expose(), REDACTED);
        }
        for secret in platform_secrets() {
            text = text.replace(secret.expose(), REDACTED);
        }
        text
    }
}

#[async_trait]
impl TokenSource for Tokens {
    async fn token(&self) -> Result<Secret, String> {
        match self.credential.get_token(&[&self.scope], None).await {
            Ok(token) => Ok(Secret::new(token.token.secret().to_owned())),
            Err(error) => {
                let cause = self.mask_secrets(format_error_chain(&error));
                Err(format!(
                    "no token for Azure: assign a managed identity to the machine, or check \
                     tenant_id, client_id and secret_access_key ({cause})"
                ))
            }
        }
    }
}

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
    /// Takes each value from the spec, or else from go-discover's variable, or else from the Azure SDK's.
    pub(super) fn take(keys: &mut Keys) -> Result<Self, SpecError> {
        let variable = |name: &str| {
            ["ARM", "AZURE"]
                .map(|prefix| format!("{prefix}_{name}"))
                .into_iter()
        };
        let mut value = |key, name| {
            keys.take_optional(key)
                .or_else(|| variable(name).find_map(|it| env_var(&it)))
        };
        let (tenant, client) = (
            value("tenant_id", "TENANT_ID"),
            value("client_id", "CLIENT_ID"),
        );
        let given = SecretSource::take(keys, SECRET_KEY)?;
        let is_complete = tenant.is_some() && client.is_some();
        if given.is_some() && !is_complete {
            return Err(keys
                .conflict("secret_access_key cannot be used alone: add tenant_id and client_id"));
        }
        let inherited =
            variable("CLIENT_SECRET").find(|name| is_complete && env_var(name).is_some());
        Ok(Self {
            tenant,
            client,
            secret: given.or(inherited.map(SecretSource::Env)),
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
        let Self { tenant, client, .. } = self.clone();
        // The library reads this variable only if it is given no cloud.
        let cloud = national_cloud(audience).filter(|_| env_var("AZURE_AUTHORITY_HOST").is_none());
        let options = |client: Client| ClientOptions {
            transport: Some(Transport::new(Arc::new(client))),
            cloud: cloud.map(Arc::new),
            ..ClientOptions::default()
        };
        let credential: azure_core::Result<Arc<dyn TokenCredential>> =
            match (&tenant, &client, &secret) {
                (Some(tenant), Some(client), Some(secret)) => {
                    let options = ClientSecretCredentialOptions {
                        client_options: options(api::client()?),
                    };
                    let secret = secret.expose().to_owned().into();
                    ClientSecretCredential::new(tenant, client.clone(), secret, Some(options))
                        .map(|it| it as _)
                }
                _ if env_var("AZURE_FEDERATED_TOKEN_FILE").is_some() => {
                    let options = WorkloadIdentityCredentialOptions {
                        credential_options: ClientAssertionCredentialOptions {
                            client_options: options(api::client()?),
                        },
                        client_id: client,
                        tenant_id: tenant,
                        ..Default::default()
                    };
                    WorkloadIdentityCredential::new(Some(options)).map(|it| it as _)
                }
                _ => {
                    let options = ManagedIdentityCredentialOptions {
                        user_assigned_id: client.map(UserAssignedId::ClientId),
                        client_options: options(api::client_without_proxy()?),
                    };
                    ManagedIdentityCredential::new(Some(options)).map(|it| it as _)
                }
            };
        let credential = credential.map_err(|error| {
            format!(
                "cannot use the Azure credentials: {}",
                format_error_chain(&error)
            )
        })?;
        Ok(Arc::new(Tokens {
            credential,
            scope: format!("{audience}/.default"),
            secret,
        }))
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
    let file = env_var("AZURE_FEDERATED_TOKEN_FILE").map(|path| SecretSource::File(path.into()));
    let sources = file
        .into_iter()
        .chain([SecretSource::Env("IDENTITY_HEADER".to_owned())]);
    sources.filter_map(|source| source.read(SECRET_KEY).ok())
}

struct Tokens {
    credential: Arc<dyn TokenCredential>,
    scope: String,
    /// The client secret, to mask it in errors.
    secret: Option<Secret>,
}

#[async_trait]
impl TokenSource for Tokens {
    async fn token(&self) -> Result<Secret, String> {
        let token = self.credential.get_token(&[&self.scope], None).await.map_err(|error| {
            let mask = |text: String, secret: Secret| text.replace(secret.expose(), REDACTED);
            format!(
                "no token for Azure: assign a managed identity to the machine, or check tenant_id, client_id and \
                 secret_access_key ({})",
                self.secret.clone().into_iter().chain(platform_secrets()).fold(format_error_chain(&error), mask)
            )
        })?;
        Ok(Secret::new(token.token.secret().to_owned()))
    }
}

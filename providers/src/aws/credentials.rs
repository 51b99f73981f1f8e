//! Resolves AWS credentials by trying each source in the standard AWS order. Each source has its own timeout and is
//! named in errors, so that an unresponsive STS is not reported as an EC2 failure.

use std::time::Duration;

use aws_config::{
    Region, ecs::EcsCredentialsProvider, imds::credentials::ImdsCredentialsProvider,
    profile::ProfileFileCredentialsProvider, provider_config::ProviderConfig,
    web_identity_token::WebIdentityTokenCredentialsProvider,
};
use aws_credential_types::{
    credential_fn::provide_credentials_fn,
    provider::{ProvideCredentials, SharedCredentialsProvider, error::CredentialsError},
};
use aws_runtime::env_config::file::EnvConfigFileKind;
use aws_sdk_ec2::config::Credentials;
use tokio::time::timeout;

use super::{
    ca_bundle::AwsCaBundle,
    credential_process,
    env_and_profile::{self, ProfileName, Settings},
    error::AwsPollError,
    metadata::MetadataClient,
    proxy,
    spec::{self, AccessKeys, Service},
};
use crate::{
    environment::env_var, error_chain::format_error_chain, seeds::FailureKind,
    spec::error::SpecError,
};

/// Timeout for one credential source. It leaves enough of a 15 s poll for the EC2 calls.
const SOURCE_TIMEOUT: Duration = Duration::from_secs(8);

/// Prefix that the SDK puts before the reason why a source has no credentials. It is stripped because it adds nothing.
const NOT_ENABLED: &str = "the credential provider was not enabled: ";

/// Part of the SDK's error for a kind of profile that it was built without. Only the interactive logins are left out.
const NEEDS_FEATURE: &str = "requires following cargo feature";

/// Error codes from STS and the container credential services that indicate a configuration mistake.
const REJECTION_CODES: [&str; 6] = [
    "AccessDenied",
    "InvalidIdentityToken",
    "InvalidClientTokenId",
    "SignatureDoesNotMatch",
    "ExpiredToken",
    "ValidationError",
];

/// The result from one credential source: the credentials, or the reason why it has none.
type CredentialLookup = Result<Credentials, String>;

/// The context needed to query the credential sources.
pub(crate) struct CredentialSources<'a> {
    /// The settings from the environment and the AWS profile.
    pub(crate) settings: &'a Settings,
    /// The region, for STS.
    pub(crate) region: Region,
    /// The trusted CA certificates.
    pub(crate) trust: &'a AwsCaBundle,
    /// The instance metadata client.
    pub(crate) metadata: MetadataClient,
    /// The AWS service that the credentials are for.
    pub(crate) service: Service,
}

/// Resolves credentials from the source that the spec selects.
pub(crate) async fn find(
    given: &spec::Credentials,
    sources: &CredentialSources<'_>,
) -> Result<Credentials, AwsPollError> {
    match given {
        spec::Credentials::Keys(keys) => {
            read(keys).map_err(|e| AwsPollError::new(FailureKind::Rejected, &e.to_string()))
        }
        // The default chain would prefer keys in the environment, even when given a profile name.
        spec::Credentials::Profile(name) => match sources.profile().await? {
            Ok(credentials) => Ok(credentials),
            Err(reason) => Err(profile_error(name, &reason)),
        },
        spec::Credentials::Chain => sources.first_available().await,
    }
}

/// Reads the parts of an access key from the spec, environment variables or files.
pub(crate) fn read(keys: &AccessKeys) -> Result<Credentials, SpecError> {
    let id = keys.id.read("access_key_id")?;
    let secret = keys.secret.read("secret_access_key")?;
    let token = match &keys.token {
        Some(source) => Some(source.read("session_token")?.expose().to_owned()),
        None => None,
    };

    Ok(Credentials::new(
        id.expose(),
        secret.expose(),
        token,
        None,
        "retry-join spec",
    ))
}

fn profile_error(name: &str, reason: &str) -> AwsPollError {
    let message = format!(
        "the profile `{name}` provides no credentials: check the AWS configuration files ({reason})"
    );
    AwsPollError::new(FailureKind::Rejected, &message)
}

/// Replaces the SDK's advice to enable a Cargo feature, which a user cannot follow.
fn reword_profile_error(error: AwsPollError, name: &str) -> AwsPollError {
    if !error.message.contains(NEEDS_FEATURE) {
        return error;
    }

    let message = format!(
        "the profile `{name}` needs an interactive login (SSO), which is not supported: give it \
         or its source profile access keys or a credential_process instead"
    );
    AwsPollError::new(error.kind, &message)
}

impl CredentialSources<'_> {
    /// Tries each source in the standard order, and returns the first credentials found.
    async fn first_available(&self) -> Result<Credentials, AwsPollError> {
        // A source without credentials is skipped, and a partly set key is only noted. If any other source is
        // configured but fails, its error ends the search.
        let partial_key = match read_env_credentials() {
            Ok(credentials) => return Ok(credentials),
            Err(problem) => problem,
        };

        let profile_failure = match self.profile().await? {
            Ok(credentials) => return Ok(credentials),
            Err(reason) => reason,
        };

        if let Some(credentials) = self.web_identity().await? {
            return Ok(credentials);
        }
        if let Some(credentials) = self.container().await? {
            return Ok(credentials);
        }

        let metadata_failure = match self.instance_metadata().await? {
            Ok(credentials) => return Ok(credentials),
            Err(reason) => reason,
        };

        Err(self.no_credentials_error(partial_key, profile_failure, &metadata_failure))
    }

    /// Loads the credentials of this EC2 instance's role.
    async fn instance_metadata(&self) -> Result<CredentialLookup, AwsPollError> {
        query_source("instance metadata", &self.instance_provider()).await
    }

    /// Returns the provider of the instance's role, which uses no proxy. If the settings allow no metadata client, it
    /// fails with the reason.
    fn instance_provider(&self) -> SharedCredentialsProvider {
        match self.metadata.clone() {
            Ok(client) => {
                let builder = ImdsCredentialsProvider::builder().configure(&self.config());
                SharedCredentialsProvider::new(builder.imds_client(client).build())
            }
            Err(problem) => SharedCredentialsProvider::new(provide_credentials_fn(move || {
                let error = CredentialsError::invalid_configuration(problem.clone());
                std::future::ready(Err(error))
            })),
        }
    }

    /// Builds the error for when no source has AWS credentials. The message quotes the failure of the source that the
    /// user apparently meant to use: a partly set access key or a named profile. Otherwise it quotes the
    /// failure of instance metadata, which is tried last.
    fn no_credentials_error(
        &self,
        partial_key: Option<String>,
        profile_failure: String,
        metadata_failure: &str,
    ) -> AwsPollError {
        if let Some(problem) = partial_key {
            let message = format!("{problem}, and no other source has credentials");
            return AwsPollError::new(FailureKind::Rejected, &message);
        }

        let reason = match &self.settings.profile {
            ProfileName::Named(_) => profile_failure,
            ProfileName::Default => add_hop_limit_hint(metadata_failure),
        };
        let permission = self.service.permission();
        let message = format!(
            "no credentials in the spec, the AWS_* environment, a profile, a web identity, ECS or \
             instance metadata: give the instance a role that allows {permission} ({reason})"
        );
        AwsPollError::new(FailureKind::Rejected, &message)
    }

    /// Lets the SDK load the credentials of the AWS profile.
    async fn profile(&self) -> Result<CredentialLookup, AwsPollError> {
        let profiles = self.settings.profiles.as_ref().map_err(|problem| {
            let message = format!("the AWS configuration files cannot be parsed: {problem}");
            AwsPollError::new(FailureKind::Rejected, &message)
        })?;
        let overrides = credential_process::overrides(profiles);
        let files =
            env_and_profile::files().with_contents(EnvConfigFileKind::Credentials, overrides);

        let name = self.settings.profile.as_str();
        let provider = ProfileFileCredentialsProvider::builder()
            .configure(&self.config())
            .profile_files(files.build())
            .profile_name(name)
            // The SDK's own providers for `credential_source` would use the proxy.
            .with_custom_provider("Ec2InstanceMetadata", self.instance_provider())
            .with_custom_provider("EcsContainer", self.container_provider())
            .build();

        let source_name = if self.settings.has_role() {
            let sts = self.settings.describe_sts();
            format!("{sts}, called to assume the role of the profile `{name}`,")
        } else {
            format!("the profile `{name}`")
        };
        let lookup = query_source(&source_name, &provider).await;
        lookup.map_err(|error| reword_profile_error(error, name))
    }

    /// Loads credentials for a role through a web identity token file, such as EKS gives to a service account.
    async fn web_identity(&self) -> Result<Option<Credentials>, AwsPollError> {
        let Some(path) = env_var("AWS_WEB_IDENTITY_TOKEN_FILE") else {
            return Ok(None);
        };
        if env_var("AWS_ROLE_ARN").is_none() {
            let message =
                format!("AWS_WEB_IDENTITY_TOKEN_FILE={path} also needs a role: set AWS_ROLE_ARN");
            return Err(AwsPollError::new(FailureKind::Rejected, &message));
        }
        check_file("AWS_WEB_IDENTITY_TOKEN_FILE", &path)?;

        let provider = WebIdentityTokenCredentialsProvider::builder()
            .configure(&self.config())
            .build();
        let source_name = format!(
            "{}, called with the token from AWS_WEB_IDENTITY_TOKEN_FILE,",
            self.settings.describe_sts()
        );
        query_source(&source_name, &provider).await.map(Result::ok)
    }

    /// Loads the credentials of an ECS task or an EKS pod.
    async fn container(&self) -> Result<Option<Credentials>, AwsPollError> {
        let Some(url) = container_url() else {
            return Ok(None);
        };
        if let Some(path) = env_var("AWS_CONTAINER_AUTHORIZATION_TOKEN_FILE") {
            check_file("AWS_CONTAINER_AUTHORIZATION_TOKEN_FILE", &path)?;
        }

        let source_name = format!("the container's credential service at {url}");
        query_source(&source_name, &self.container_provider())
            .await
            .map(Result::ok)
    }

    /// Returns the provider of the container's role. It uses a proxy only with TLS, which hides the keys from it.
    fn container_provider(&self) -> EcsCredentialsProvider {
        let mut config = self.config();
        if !container_url().is_some_and(|url| url.starts_with("https:")) {
            config = config.with_http_client(proxy::client_without_proxy());
        }
        EcsCredentialsProvider::builder().configure(&config).build()
    }

    fn config(&self) -> ProviderConfig {
        let variant = self.settings.sts_variant();
        let config = ProviderConfig::without_region().with_region(Some(self.region.clone()));
        self.trust.configure(
            config
                .with_use_dual_stack(Some(variant.dual_stack))
                .with_use_fips(Some(variant.fips)),
        )
    }
}

/// Returns the URL of the container's credential service. The SDK reads the same variables itself.
fn container_url() -> Option<String> {
    match env_var("AWS_CONTAINER_CREDENTIALS_RELATIVE_URI") {
        Some(path) => Some(format!("http://169.254.170.2{path}")),
        None => env_var("AWS_CONTAINER_CREDENTIALS_FULL_URI"),
    }
}

/// Reads the access key from the environment. The error is `None` if no part of it is set, and otherwise names what is
/// missing.
fn read_env_credentials() -> Result<Credentials, Option<String>> {
    let id = env_var("AWS_ACCESS_KEY_ID");
    let secret = env_var("AWS_SECRET_ACCESS_KEY").or_else(|| env_var("SECRET_ACCESS_KEY"));
    let token = env_var("AWS_SESSION_TOKEN");

    let (set, missing) = match (id, secret, &token) {
        (Some(id), Some(secret), _) => {
            let token = token.map(|token| token.trim().to_owned());
            return Ok(Credentials::new(
                id.trim(),
                secret.trim(),
                token,
                None,
                "environment",
            ));
        }
        (None, None, None) => return Err(None),
        (Some(_), None, _) => ("AWS_ACCESS_KEY_ID", "AWS_SECRET_ACCESS_KEY"),
        (None, Some(_), _) => ("AWS_SECRET_ACCESS_KEY", "AWS_ACCESS_KEY_ID"),
        (None, None, Some(_)) => (
            "AWS_SESSION_TOKEN",
            "AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY",
        ),
    };
    Err(Some(format!(
        "{set} is set, but the credentials are incomplete: set {missing} too"
    )))
}

/// Queries one credential source. Fails if the source is configured but does not supply credentials.
async fn query_source(
    source_name: &str,
    provider: &impl ProvideCredentials,
) -> Result<CredentialLookup, AwsPollError> {
    let Ok(response) = timeout(SOURCE_TIMEOUT, provider.provide_credentials()).await else {
        let message = format!(
            "{source_name} returned no credentials within {SOURCE_TIMEOUT:?}: is there a route to \
             it?"
        );
        return Err(AwsPollError::new(FailureKind::Unavailable, &message));
    };
    let error = match response {
        Ok(credentials) => return Ok(Ok(credentials)),
        Err(error) => error,
    };

    // A source that is not configured is no failure: the caller may try the next one.
    let details = format_error_chain(&error);
    if matches!(error, CredentialsError::CredentialsNotLoaded(_)) {
        let reason = details.trim_start_matches(NOT_ENABLED).to_owned();
        return Ok(Err(reason));
    }

    let (kind, problem) = if matches!(error, CredentialsError::InvalidConfiguration(_)) {
        (FailureKind::Rejected, "is misconfigured")
    } else if REJECTION_CODES.iter().any(|code| details.contains(code)) {
        (FailureKind::Rejected, "refused the request")
    } else {
        (FailureKind::Unavailable, "returned no credentials")
    };
    let message = match credential_process::failure_in(&details) {
        Some(failure) => failure.to_owned(),
        None => format!("{source_name} {problem} ({details})"),
    };
    Err(AwsPollError::new(kind, &message))
}

/// Appends a hint to an instance metadata error if it is a timeout. The usual cause is that the instance's metadata hop
/// limit is too low for a container, which needs 2.
pub(crate) fn add_hop_limit_hint(reason: &str) -> String {
    if reason.contains("timeout") || reason.contains("timed out") {
        return format!(
            "{reason}; in a container, the instance's metadata hop limit \
             (HttpPutResponseHopLimit) must be 2"
        );
    }
    reason.to_owned()
}

/// Checks that the file named by an environment variable is readable.
fn check_file(variable: &str, path: &str) -> Result<(), AwsPollError> {
    let unreadable = |e| {
        AwsPollError::new(
            FailureKind::Rejected,
            &format!("{variable}={path} cannot be read: {e}"),
        )
    };
    crate::text::read_bytes(std::path::Path::new(path), crate::text::SECRET_LIMIT)
        .map(drop)
        .map_err(unreadable)
}

//! Resolves AWS credentials by trying each source in the standard AWS order. Each source has its own timeout and is
//! named in errors, so that an unresponsive STS is not reported as an EC2 failure.

use std::time::Duration;

use aws_config::{
    BehaviorVersion, Region, ecs::EcsCredentialsProvider,
    imds::credentials::ImdsCredentialsProvider, profile::ProfileFileCredentialsProvider,
    provider_config::ProviderConfig, sts::AssumeRoleProvider,
    web_identity_token::WebIdentityTokenCredentialsProvider,
};
use aws_credential_types::provider::{ProvideCredentials, error::CredentialsError};
use aws_sdk_ec2::config::Credentials;
use tokio::time::timeout;

use super::{
    ca_bundle::AwsCaBundle,
    credential_process,
    env_and_profile::{ProfileCredentialSource, ProfileName, Role, Settings},
    error::AwsPollError,
    metadata::MetadataClient,
    proxy,
    spec::{self, AccessKeys, Service},
};
use crate::{
    discover::FailureKind, environment::env_var, error_chain::format_error_chain,
    spec::error::SpecError,
};

/// Timeout for one credential source. It leaves enough of a 15 s poll for the EC2 calls.
const SOURCE_TIMEOUT: Duration = Duration::from_secs(8);

/// Prefix that the SDK puts before the reason why a source has no credentials. It is stripped because it adds nothing.
const NOT_ENABLED: &str = "the credential provider was not enabled: ";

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
    let token = keys
        .token
        .as_ref()
        .map(|token| token.read("session_token"))
        .transpose()?;
    let token = token.map(|token| token.expose().to_owned());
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

impl CredentialSources<'_> {
    /// Tries each source in the standard order, and returns the first credentials found.
    async fn first_available(&self) -> Result<Credentials, AwsPollError> {
        let half = match read_env_credentials() {
            Ok(credentials) => return Ok(credentials),
            Err(half) => half,
        };
        let profile = match self.profile().await? {
            Ok(credentials) => return Ok(credentials),
            Err(reason) => reason,
        };
        if let Some(credentials) = self.web_identity().await? {
            return Ok(credentials);
        }
        if let Some(credentials) = self.container().await? {
            return Ok(credentials);
        }
        let client = self
            .metadata
            .clone()
            .map_err(|it| AwsPollError::new(FailureKind::Rejected, &it))?;
        let provider = ImdsCredentialsProvider::builder()
            .configure(&self.config())
            .imds_client(client)
            .build();
        let metadata = match query_source("instance metadata", &provider).await? {
            Ok(credentials) => return Ok(credentials),
            Err(reason) => reason,
        };
        Err(self.no_credentials_error(half, profile, &metadata))
    }

    /// Builds the error for when no source has AWS credentials. The message quotes the failure of the source that the
    /// user apparently meant to use: a partly set access key (`half`) or a named profile. Otherwise it quotes the
    /// failure of instance metadata, which is tried last.
    fn no_credentials_error(
        &self,
        half: Option<String>,
        profile: String,
        metadata: &str,
    ) -> AwsPollError {
        if let Some(half) = half {
            return AwsPollError::new(
                FailureKind::Rejected,
                &format!("{half}, and no other source has credentials"),
            );
        }
        let reason = match &self.settings.profile {
            ProfileName::Named(_) => profile,
            ProfileName::Default => add_hop_limit_hint(metadata),
        };
        let permission = self.service.permission();
        let message = format!(
            "no credentials in the spec, the AWS_* environment, a profile, a web identity, ECS or instance metadata: give the \
             instance a role that allows {permission}"
        );
        AwsPollError::new(FailureKind::Rejected, &format!("{message} ({reason})"))
    }

    /// Loads credentials from the AWS profile. Most profiles are left to the SDK. A `credential_process` command is run
    /// by this crate instead, because the SDK would not kill a command that hangs.
    async fn profile(&self) -> Result<CredentialLookup, AwsPollError> {
        let name = self.settings.profile.as_str();
        if let Err(broken) = &self.settings.profiles {
            let message = format!("the AWS configuration files cannot be parsed: {broken}");
            return Err(AwsPollError::new(FailureKind::Rejected, &message));
        }
        match self.settings.credential_source() {
            Some(ProfileCredentialSource::Process {
                command,
                profile,
                roles,
            }) => {
                let source_name = format!("the credential_process of the profile `{profile}`");
                let printed = credential_process::run(&command).await;
                let printed = printed.map_err(|e| {
                    AwsPollError::new(FailureKind::Unavailable, &format!("{source_name} {e}"))
                })?;
                self.assume_roles(printed, &roles).await.map(Ok)
            }
            Some(ProfileCredentialSource::Login { profile }) => {
                let message = format!(
                    "the profile `{profile}` needs an interactive login (SSO), which is not supported: give it \
                     a role or access keys"
                );
                Err(AwsPollError::new(FailureKind::Rejected, &message))
            }
            None => {
                let provider = ProfileFileCredentialsProvider::builder()
                    .configure(&self.config())
                    .profile_files(self.settings.files.clone())
                    .profile_name(name)
                    .build();
                let source_name = if self.settings.has_role() {
                    format!(
                        "{}, called to assume the role of the profile `{name}`,",
                        self.settings.describe_sts()
                    )
                } else {
                    format!("the profile `{name}`")
                };
                query_source(&source_name, &provider).await
            }
        }
    }

    /// Assumes each role in turn through STS, starting from `credentials`.
    async fn assume_roles(
        &self,
        mut credentials: Credentials,
        roles: &[Role],
    ) -> Result<Credentials, AwsPollError> {
        for role in roles {
            let loader = aws_config::defaults(BehaviorVersion::latest())
                .region(self.region.clone())
                .no_credentials();
            let variant = self.settings.sts_variant();
            let loader = loader
                .use_dual_stack(variant.dual_stack)
                .use_fips(variant.fips);
            let config = self.trust.apply(loader).load().await;
            let mut provider = AssumeRoleProvider::builder(&role.arn).configure(&config);
            if let Some(name) = &role.session_name {
                provider = provider.session_name(name);
            }
            if let Some(id) = &role.external_id {
                provider = provider.external_id(id);
            }
            let source_name = format!(
                "{}, called to assume the role {},",
                self.settings.describe_sts(),
                role.arn
            );
            let provider = provider.build_from_provider(credentials).await;
            credentials = query_source(&source_name, &provider)
                .await?
                .map_err(|reason| profile_error(&role.arn, &reason))?;
        }
        Ok(credentials)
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
        let relative = env_var("AWS_CONTAINER_CREDENTIALS_RELATIVE_URI");
        let url = match (relative, env_var("AWS_CONTAINER_CREDENTIALS_FULL_URI")) {
            (Some(path), _) => format!("http://169.254.170.2{path}"),
            (None, Some(url)) => url,
            (None, None) => return Ok(None),
        };
        if let Some(path) = env_var("AWS_CONTAINER_AUTHORIZATION_TOKEN_FILE") {
            check_file("AWS_CONTAINER_AUTHORIZATION_TOKEN_FILE", &path)?;
        }
        let config = self.config();
        let config = if url.starts_with("https:") {
            config
        } else {
            config.with_http_client(proxy::client_without_proxy())
        };
        let provider = EcsCredentialsProvider::builder().configure(&config).build();
        query_source(
            &format!("the container's credential service at {url}"),
            &provider,
        )
        .await
        .map(Result::ok)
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

/// Reads the access key from the environment. If it is only partly set, the error names the missing variable.
fn read_env_credentials() -> Result<Credentials, Option<String>> {
    let id = env_var("AWS_ACCESS_KEY_ID");
    let secret = env_var("AWS_SECRET_ACCESS_KEY").or_else(|| env_var("SECRET_ACCESS_KEY"));
    let token = env_var("AWS_SESSION_TOKEN");
    let half = |set, missing| {
        Err(Some(format!(
            "{set} is set, but the credentials are incomplete: set {missing} too"
        )))
    };
    match (id, secret, &token) {
        (Some(id), Some(secret), _) => {
            let [id, secret] = [id, secret].map(|half| half.trim().to_owned());
            let token = token.map(|token| token.trim().to_owned());
            Ok(Credentials::new(id, secret, token, None, "environment"))
        }
        (Some(_), None, _) => half("AWS_ACCESS_KEY_ID", "AWS_SECRET_ACCESS_KEY"),
        (None, Some(_), _) => half("AWS_SECRET_ACCESS_KEY", "AWS_ACCESS_KEY_ID"),
        (None, None, Some(_)) => half(
            "AWS_SESSION_TOKEN",
            "AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY",
        ),
        (None, None, None) => Err(None),
    }
}

/// Queries one credential source. Fails if the source is configured but does not supply credentials.
#[expect(
    clippy::wildcard_enum_match_arm,
    reason = "the SDK may add kinds of failure"
)]
async fn query_source(
    source_name: &str,
    provider: &impl ProvideCredentials,
) -> Result<CredentialLookup, AwsPollError> {
    use FailureKind::{Rejected, Unavailable};
    let fail =
        |kind, message: &str| Err(AwsPollError::new(kind, &format!("{source_name} {message}")));
    let Ok(answer) = timeout(SOURCE_TIMEOUT, provider.provide_credentials()).await else {
        return fail(
            Unavailable,
            &format!("returned no credentials within {SOURCE_TIMEOUT:?}: is there a route to it?"),
        );
    };
    let error = match answer {
        Ok(credentials) => return Ok(Ok(credentials)),
        Err(error) => error,
    };
    let text = format_error_chain(&error);
    match error {
        CredentialsError::CredentialsNotLoaded(_) => {
            Ok(Err(text.trim_start_matches(NOT_ENABLED).to_owned()))
        }
        CredentialsError::InvalidConfiguration(_) => {
            fail(Rejected, &format!("is misconfigured ({text})"))
        }
        _ if REJECTION_CODES.iter().any(|code| text.contains(code)) => {
            fail(Rejected, &format!("refused the request ({text})"))
        }
        _ => fail(Unavailable, &format!("returned no credentials ({text})")),
    }
}

/// Appends a hint to an instance metadata error if it is a timeout. The usual cause is that the instance's metadata hop
/// limit is too low for a container, which needs 2.
pub(crate) fn add_hop_limit_hint(reason: &str) -> String {
    if reason.contains("timeout") || reason.contains("timed out") {
        return format!(
            "{reason}; in a container, the instance's metadata hop limit (HttpPutResponseHopLimit) must be 2"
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

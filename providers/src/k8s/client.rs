//! Creates a client for the Kubernetes API, and turns its errors into messages that name the fix.

use std::{error::Error, path::Path, time::Duration};

use kube::{
    Client, Config,
    config::{KubeConfigOptions, Kubeconfig, KubeconfigError},
};

use crate::{
    sanitize::one_line,
    seeds::{DiscoverError, FailureKind},
};

/// The provider's name.
pub(super) const NAME: &str = "k8s";
/// Timeout for a request that is not a watch.
pub(super) const REQUEST_TIMEOUT: Duration = Duration::from_secs(10);

/// Creates a client from the given kubeconfig, or else from the default kubeconfig or the pod's service account. The
/// client rereads a service account's token after it is rotated.
pub(super) async fn connect(kubeconfig: Option<&Path>) -> Result<Client, DiscoverError> {
    let rejected = |message| failure(FailureKind::Rejected, message);
    let mut config = match kubeconfig {
        Some(path) => {
            let file = read_kubeconfig(path).map_err(rejected)?;
            let config = Config::from_custom_kubeconfig(file, &KubeConfigOptions::default()).await;
            config.map_err(|error| rejected(describe_kubeconfig_error(path, &error)))?
        }
        None => Config::infer().await.map_err(|_| {
            rejected(
                "found neither a valid kubeconfig nor a service account token: in a pod, set \
                 automountServiceAccountToken; elsewhere, set KUBECONFIG"
                    .to_owned(),
            )
        })?,
    };

    // The callers retry, and must see an outage without delay.
    config.default_retry = false;
    Client::try_from(config)
        .map_err(|error| rejected(format!("cannot use the credentials: {}", cause(&error))))
}

pub(super) fn read_kubeconfig(path: &Path) -> Result<Kubeconfig, String> {
    Kubeconfig::read_from(path).map_err(|error| describe_kubeconfig_error(path, &error))
}

fn describe_kubeconfig_error(path: &Path, error: &KubeconfigError) -> String {
    // A parse error quotes the file, which may contain a token.
    let problem = if matches!(error, KubeconfigError::Parse(_)) {
        "invalid YAML".to_owned()
    } else {
        cause(error)
    };
    format!(
        "{} is not a valid kubeconfig ({problem}): check it with `kubectl config view`",
        path.display()
    )
}

/// An API request, described in the terms of an RBAC rule.
#[derive(Debug, Clone, Copy)]
pub(super) struct Access<'a> {
    pub(super) verb: &'static str,
    pub(super) resource: &'static str,
    pub(super) namespace: &'a str,
}

impl Access<'_> {
    /// Runs the request with a timeout.
    pub(super) async fn request<T>(
        self,
        request: impl Future<Output = kube::Result<T>>,
    ) -> Result<T, DiscoverError> {
        let Ok(response) = tokio::time::timeout(REQUEST_TIMEOUT, request).await else {
            let seconds = REQUEST_TIMEOUT.as_secs();
            return Err(self.unavailable(&format!("no response within {seconds} s")));
        };
        response.map_err(|error| self.explain(&error))
    }

    /// Describes why the request failed, and how to fix that.
    pub(super) fn explain(self, error: &kube::Error) -> DiscoverError {
        let kube::Error::Api(status) = error else {
            return self.unavailable(&cause(error));
        };
        let Self {
            verb,
            resource,
            namespace,
        } = self;

        let (kind, fix) = match status.code {
            401 => (FailureKind::Rejected, "renew the credentials".to_owned()),
            403 => (
                FailureKind::Rejected,
                format!("bind a Role with the verb `{verb}` on `{resource}`"),
            ),
            400 | 404 | 422 => (
                FailureKind::Rejected,
                "check the names and selectors".to_owned(),
            ),
            429 => (
                FailureKind::Throttled,
                "the request is retried later".to_owned(),
            ),
            _ => return self.unavailable(&status.message),
        };

        let problem = &status.message;
        let message =
            format!("cannot {verb} {resource} in namespace {namespace} ({problem}): {fix}");
        failure(kind, message)
    }

    fn unavailable(self, problem: &str) -> DiscoverError {
        let Self {
            verb,
            resource,
            namespace,
        } = self;

        let fix = if problem.contains("CaUsedAsEndEntity") {
            "the API server's certificate is marked as a CA, so give it one with CA:FALSE"
        } else if problem.contains("invalid peer certificate") {
            "give the API server a current certificate for this address, from the CA in the \
             credentials"
        } else {
            "check that the API server is up and that no NetworkPolicy blocks it"
        };
        let message =
            format!("cannot {verb} {resource} in namespace {namespace} ({problem}): {fix}");
        failure(FailureKind::Unavailable, message)
    }
}

pub(super) fn failure(kind: FailureKind, message: String) -> DiscoverError {
    DiscoverError {
        provider: NAME,
        kind,
        message: one_line(&message),
    }
}

/// Returns the innermost error's message. The outer ones only name the layers of the HTTP client.
fn cause(error: &(dyn Error + 'static)) -> String {
    error.source().map_or_else(|| error.to_string(), cause)
}

/// Returns true if `name` can be the name of a namespace or a StatefulSet, and is therefore safe in a URL path.
pub(super) fn is_object_name(name: &str) -> bool {
    let is_allowed =
        |byte: u8| byte.is_ascii_lowercase() || byte.is_ascii_digit() || b"-.".contains(&byte);
    name.starts_with(|first: char| first.is_ascii_alphanumeric()) && name.bytes().all(is_allowed)
}

//! Finds Google credentials, and the project of the machine that the agent runs on.

use std::path::{Path, PathBuf};

use async_trait::async_trait;
use google_cloud_auth::credentials::{
    AccessTokenCredentials, Builder, external_account, impersonated, service_account, user_account,
};
use hyper_util::client::proxy::matcher::Matcher;
use reqwest::Url;
use serde_json::Value;

use crate::{
    clouds::{
        api::{self, Api},
        retry_after::Pauses,
        token::TokenSource,
    },
    environment::env_var,
    error_chain::format_error_chain,
    secret::Secret,
    text,
};

const SCOPES: [&str; 1] = ["https://www.googleapis.com/auth/compute.readonly"];

/// Returns the Application Default Credentials, or those in `file`. Of the types of file, only a service account key is
/// limited to `SCOPES`; the others keep their default scopes.
pub(super) fn find(file: Option<&Path>) -> Result<AccessTokenCredentials, String> {
    let named = file.map(read_file).transpose()?;
    if let Some(json) = named.clone().or_else(read_default_file) {
        refuse_proxied_source(&json, &Matcher::from_env())?;
    }

    let built = match named {
        None => Builder::default()
            .with_scopes(SCOPES)
            .build_access_token_credentials(),
        Some(json) => match json["type"].as_str().unwrap_or_default() {
            "service_account" => service_account::Builder::new(json)
                .with_access_specifier(service_account::AccessSpecifier::from_scopes(SCOPES))
                .build_access_token_credentials(),
            "authorized_user" => user_account::Builder::new(json).build_access_token_credentials(),
            "external_account" => {
                external_account::Builder::new(json).build_access_token_credentials()
            }
            "impersonated_service_account" => {
                impersonated::Builder::new(json).build_access_token_credentials()
            }
            _ => {
                return Err(
                    "credentials_file has no supported `type`: use a service account key"
                        .to_owned(),
                );
            }
        },
    };

    built.map_err(|error| {
        let cause = format_error_chain(&error);
        format!(
            "cannot load the credentials ({cause}): check credentials_file or \
             GOOGLE_APPLICATION_CREDENTIALS"
        )
    })
}

/// Returns the file of the Application Default Credentials. The library reports one that is invalid.
fn read_default_file() -> Option<Value> {
    let path = match env_var("GOOGLE_APPLICATION_CREDENTIALS") {
        Some(path) => PathBuf::from(path),
        None => {
            Path::new(&env_var("HOME")?).join(".config/gcloud/application_default_credentials.json")
        }
    };
    read_file(&path).ok()
}

/// Fails if an external account would get its token from a plain HTTP service, such as another cloud's metadata, through
/// a proxy. The library offers no way to bypass that.
fn refuse_proxied_source(json: &Value, proxies: &Matcher) -> Result<(), String> {
    let sources = [
        &json["credential_source"],
        &json["source_credentials"]["credential_source"],
    ];
    let fields = sources.into_iter().filter_map(Value::as_object).flatten();

    for (_, value) in fields {
        if let Some(Ok(url)) = value.as_str().map(Url::parse)
            && url.scheme() == "http"
            && let Ok(uri) = url.as_str().parse()
            && proxies.intercept(&uri).is_some()
        {
            let host = url.host_str().unwrap_or_default();
            return Err(format!(
                "the proxy would see the token from the credential_source {host}: add {host} to NO_PROXY"
            ));
        }
    }
    Ok(())
}

/// Reads a credentials file. An error does not quote it.
pub(super) fn read_file(path: &Path) -> Result<Value, String> {
    let shown = path.display();
    let text = text::read(path, text::SECRET_LIMIT)
        .map_err(|error| format!("{shown} cannot be read: {error}"))?;
    serde_json::from_str(&text)
        .map_err(|_| format!("{shown} is not JSON: use a service account key"))
}

#[async_trait]
impl TokenSource for AccessTokenCredentials {
    async fn token(&self) -> Result<Secret, String> {
        let token = self.access_token().await.map_err(|error| {
            let cause = format_error_chain(&error);
            format!(
                "no token for GCE: attach a service account to the instance, or set \
                 credentials_file ({cause})"
            )
        })?;
        Ok(Secret::new(token.token))
    }
}

/// Asks the metadata server for this machine's project.
pub(super) async fn own_project() -> Result<String, String> {
    let host =
        env_var("GCE_METADATA_HOST").unwrap_or_else(|| "metadata.google.internal".to_owned());
    let api = Api {
        pauses: Pauses::default(),
        client: api::client_without_proxy()?,
        name: "the metadata server",
        permission: "access to it",
        base: Url::parse(&format!("http://{host}"))
            .map_err(|_| format!("GCE_METADATA_HOST={host} is not HOST:PORT"))?,
        token: None,
        header: Some(("Metadata-Flavor", "Google".to_owned())),
    };

    let url = api.url(&["computeMetadata", "v1", "project", "project-id"], &[]);
    let body = api.get(url).await.map_err(|error| {
        format!(
            "the project is unknown: add project_name=PROJECT ({})",
            error.message
        )
    })?;
    Ok(String::from_utf8_lossy(&body).trim().to_owned())
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn plain_credential_source_is_refused_behind_a_proxy() {
        let proxy = || Matcher::builder().all("http://127.0.0.1:3128");
        let account = json!({"credential_source": {"url": "http://169.254.169.254/token"}});
        let impersonated = json!({"source_credentials": account});

        for json in [&account, &impersonated] {
            let error = refuse_proxied_source(json, &proxy().build_lossy()).unwrap_err();
            assert!(
                error.ends_with("add 169.254.169.254 to NO_PROXY"),
                "{error}"
            );

            let exempt = proxy().no("169.254.169.254").build_lossy();
            assert_eq!(refuse_proxied_source(json, &exempt), Ok(()));
        }
    }
}

//! Implements `--etcd-enable-auth`, which creates etcd's root user and turns authentication on.

use std::time::Duration;

use crate::{
    client::{http::Client, tls::TlsFiles, url::Url},
    driver::{CHANGE_TIMEOUT, Fault, ServerRequestError},
    etcd::client::{
        authenticated_client::{Session, is_refusal},
        messages::{
            ADD_USER, ENABLE_AUTH, Empty, EtcdMemberListResponse, GRANT_ROLE, GrantRequest, LIST,
            LOGIN, LoginRequest, SET_PASSWORD, STATUS, Status,
        },
        peer_client::{EtcdPeerClient, read_versions},
    },
};

/// Short, because a new cluster serves anyone until an attempt succeeds.
const RETRY_INTERVAL: Duration = Duration::from_millis(500);
/// The user and the role without which etcd does not enable authentication.
const ROOT: &str = "root";

/// Returns once the etcd at `url` requires authentication. A failure is logged once until it changes, and is retried.
/// Every step can be repeated, also by several agents at once.
pub async fn enable_auth(url: Url, files: TlsFiles) {
    let session = Session::new(Client::new(url, files));
    let mut reported = None;

    while let Err(error) = attempt(&session).await {
        // The login also fails while the server is starting or joining, which the polls report.
        if error.path != LOGIN.grpc && reported.as_ref() != Some(&error.fault) {
            tracing::warn!(%error, "cannot enable etcd's authentication yet");
            reported = Some(error.fault);
        }
        tokio::time::sleep(RETRY_INTERVAL).await;
    }
    tracing::info!("etcd's authentication is enabled");
}

/// Creates the root user with the agent's password, grants it the root role and enables authentication. Does nothing if
/// authentication is already enabled, even if etcd rejects that password.
async fn attempt(session: &Session) -> Result<(), ServerRequestError> {
    let secret = session.secret()?;
    let Some((ROOT, password)) = secret.as_deref().and_then(|secret| secret.split_once(':')) else {
        let problem = "with --etcd-enable-auth, the file must contain root:PASSWORD";
        return Err(session.client.fault("", Fault::Secret(problem.to_owned())));
    };
    let user = LoginRequest {
        name: ROOT.to_owned(),
        password: password.to_owned(),
    };

    if is_enabled(session, &user).await? {
        return Ok(());
    }
    check_versions(session).await?;

    if let Err(error) = session.call::<Empty>(ADD_USER, &user, CHANGE_TIMEOUT).await {
        if !is_refusal(&error, "already exists") {
            return Err(error);
        }
        // The root user already exists, possibly with another password, which would lock the agents out.
        session
            .call::<Empty>(SET_PASSWORD, &user, CHANGE_TIMEOUT)
            .await?;
    }

    let grant = GrantRequest {
        user: ROOT.to_owned(),
        role: ROOT.to_owned(),
    };
    session
        .call::<Empty>(GRANT_ROLE, &grant, CHANGE_TIMEOUT)
        .await?;
    session
        .call::<Empty>(ENABLE_AUTH, &Empty {}, CHANGE_TIMEOUT)
        .await?;
    Ok(())
}

/// Finds out whether authentication is enabled, by trying to log in as `user`.
async fn is_enabled(session: &Session, user: &LoginRequest) -> Result<bool, ServerRequestError> {
    let Err(error) = session.send::<Empty>(LOGIN, user, CHANGE_TIMEOUT).await else {
        return Ok(true);
    };

    if is_refusal(&error, "authentication is not enabled") {
        return Ok(false);
    }
    // A rejected password also shows that etcd checks passwords.
    if matches!(error.fault, Fault::Secret(_)) {
        return Ok(true);
    }
    Err(error)
}

/// Fails if the local member is newer than 3.4 while another member, or the cluster version, is still 3.4. Since 3.5,
/// etcd replicates only a password's hash. A 3.4 member ignores that, and would give root an empty password.
async fn check_versions(session: &Session) -> Result<(), ServerRequestError> {
    let local: Status = session.call(STATUS, &Empty {}, CHANGE_TIMEOUT).await?;
    let list: EtcdMemberListResponse = session.call(LIST, &Empty {}, CHANGE_TIMEOUT).await?;

    let peers = EtcdPeerClient::new(session.client.clone());
    let members = peers.record(list.members);
    let members: Vec<_> = members.iter().collect();
    // Every member is asked afresh at its peer port. One that does not answer is left out, so only the cluster version
    // can reveal that it runs 3.4.
    let max_age = Duration::ZERO;
    let mut versions = peers.versions(&members, max_age).await;
    if let Some(reported) = read_versions(&session.client).await {
        versions.push(reported.cluster);
    }

    let is_3_4 = |version: &String| version.starts_with("3.4.");
    if !is_3_4(&local.version) && versions.iter().any(is_3_4) {
        let problem = "another member runs etcd 3.4: upgrade it, or pass --etcd-enable-auth to a \
                       3.4 voter's agent";
        return Err(session.client.fault("", Fault::refused(problem)));
    }
    Ok(())
}

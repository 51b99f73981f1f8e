//! Authenticated calls to the local etcd's client port.

use std::time::Duration;

use hyper::{
    HeaderMap,
    header::{HeaderName, HeaderValue},
};
use prost::Message;
use serde::{Serialize, de::DeserializeOwned};
use tokio::{sync::watch, time::timeout};

use crate::{
    client::{
        http::{Client, sensitive_header_value},
        url::Url,
    },
    driver::{Fault, ServerRequestError},
    etcd::client::{
        grpc,
        messages::{LOGIN, Login, LoginRequest, Method},
    },
};

/// Timeout of a login, which costs etcd a bcrypt hash and a Raft entry.
const LOGIN_TIMEOUT: Duration = Duration::from_millis(2_500);

/// Errors about the caller's identity. They share their gRPC codes with unrelated errors, so only the text identifies
/// them.
const AUTH_ERRORS: [&str; 8] = [
    "user name is empty",
    "user name not found",
    "invalid auth token",
    "revision of auth store is old",
    "permission denied",
    "authentication failed",
    // The maintenance methods pass on the auth store's own wording.
    "auth: user not found",
    "auth: revision in header is old",
];

/// A client that logs in when etcd asks for it, and keeps the token.
#[derive(Debug)]
pub(crate) struct Session {
    pub(crate) client: Client,
    token: watch::Sender<Option<HeaderValue>>,
}

impl Session {
    pub(crate) fn new(client: Client) -> Self {
        Self {
            client,
            token: watch::Sender::new(None),
        }
    }

    /// Calls the etcd API `method`. If etcd replies with an authentication error, logs in and calls it again. `limit`
    /// is the timeout for each attempt.
    ///
    /// The first attempt is made without logging in, because no login is needed if authentication is disabled, if the
    /// client certificate names the user, or if the previous token is still valid.
    pub(crate) async fn call<R: Message + Default + DeserializeOwned>(
        &self,
        method: Method,
        request: &(impl Message + Serialize),
        limit: Duration,
    ) -> Result<R, ServerRequestError> {
        self.with_login(|| self.send(method, request, limit)).await
    }

    /// Like [`Self::call`], for a method without arguments that returns a stream. The gateway is not used.
    pub(crate) async fn open(
        &self,
        method: Method,
        limit: Duration,
    ) -> Result<grpc::Response, ServerRequestError> {
        let open = || Box::pin(grpc::open(&self.client, method.grpc, self.metadata(), &[]));
        self.with_login(|| self.attempt(method, limit, open()))
            .await
    }

    /// Calls `send`. If etcd rejects the caller and the agent has a password, logs in and calls it again.
    async fn with_login<R, F: Future<Output = Result<R, ServerRequestError>>>(
        &self,
        send: impl Fn() -> F,
    ) -> Result<R, ServerRequestError> {
        let rejection = match send().await {
            Err(error) if needs_login(&error) => error,
            result => return result,
        };
        let Some(secret) = self.secret()? else {
            return Err(rejection);
        };

        self.log_in(&secret).await?;
        send().await
    }

    /// Reads the agent's `USER:PASSWORD`, if it has one.
    pub(crate) fn secret(&self) -> Result<Option<String>, ServerRequestError> {
        self.client
            .secret()
            .map_err(|fault| self.client.fault("", fault))
    }

    /// Calls `method` on another member. If that requires a user, logs in to the local member and sends only the token,
    /// which is valid on all members. The token must be new, because each member expires those that it has not seen used.
    pub(crate) async fn call_at<R: Message + Default + DeserializeOwned>(
        &self,
        url: Url,
        method: Method,
        request: &(impl Message + Serialize),
        limit: Duration,
    ) -> Result<R, ServerRequestError> {
        let would_expose_token = self.client.url().is_secure && !url.is_secure;
        let remote = Self::new(Client::new(url, self.client.tls().clone()));

        let rejection = match remote.send(method, request, limit).await {
            Err(error) if needs_login(&error) => error,
            result => return result,
        };
        // A token that was obtained over TLS is never sent over a plain connection.
        if would_expose_token {
            return Err(rejection);
        }
        let Some(secret) = self.secret()? else {
            return Err(rejection);
        };

        // A separate session, so that polls do not keep this token from expiring.
        let local = Self::new(self.client.clone());
        local.log_in(&secret).await?;
        let token = local.token.send_replace(None);

        remote.token.send_replace(token);
        remote.send(method, request, limit).await
    }

    /// Logs in with `secret`, which is `USER:PASSWORD`, and stores the token. Succeeds without a token if
    /// authentication is disabled.
    async fn log_in(&self, secret: &str) -> Result<(), ServerRequestError> {
        let login_error = |fault| self.client.fault(LOGIN.grpc, fault);
        let Some((name, password)) = secret.split_once(':') else {
            let problem = "the file must contain USER:PASSWORD".to_owned();
            return Err(login_error(Fault::Secret(problem)));
        };
        let request = LoginRequest {
            name: name.to_owned(),
            password: password.to_owned(),
        };

        let error = match self.send(LOGIN, &request, LOGIN_TIMEOUT).await {
            Ok(Login { token }) => {
                let token = sensitive_header_value(&token).map_err(login_error)?;
                self.token.send_replace(Some(token));
                return Ok(());
            }
            Err(error) => error,
        };

        // After `auth disable`, some versions of etcd reject a leftover token, which leads to this login. That token
        // has been discarded, so the caller's retry works without one.
        if is_refusal(&error, "authentication is not enabled") {
            return Ok(());
        }
        // A login follows a response from etcd, so its timeout is reported as a refusal and not as a silent server.
        if matches!(error.fault, Fault::Silent(_)) {
            return Err(login_error(Fault::refused("the login timed out")));
        }
        Err(error)
    }

    /// Calls `method` once, with the current token.
    pub(crate) async fn send<R: Message + Default + DeserializeOwned>(
        &self,
        method: Method,
        request: &(impl Message + Serialize),
        limit: Duration,
    ) -> Result<R, ServerRequestError> {
        let exchange = Box::pin(self.exchange(method, request, limit));
        self.attempt(method, limit, exchange).await
    }

    /// Returns true if etcd has asked for a login, and has not rejected the token since.
    pub(crate) fn is_logged_in(&self) -> bool {
        self.token.borrow().is_some()
    }

    fn metadata(&self) -> HeaderMap {
        let mut metadata = HeaderMap::new();
        if let Some(token) = &*self.token.borrow() {
            metadata.insert(HeaderName::from_static("token"), token.clone());
        }
        metadata
    }

    /// Runs `exchange` with a timeout, and discards the token if it may be the cause of a failure.
    async fn attempt<R>(
        &self,
        method: Method,
        limit: Duration,
        exchange: impl Future<Output = Result<R, Fault>>,
    ) -> Result<R, ServerRequestError> {
        let result = match timeout(limit, exchange).await {
            Ok(result) => result.map_err(classify),
            Err(_) => Err(Fault::Silent(limit)),
        };

        // A token names a Raft index. A member that was restored to an earlier index blocks on it instead of rejecting
        // it.
        if matches!(result, Err(Fault::Secret(_) | Fault::Silent(_))) {
            self.token.send_replace(None);
        }
        result.map_err(|fault| self.client.fault(method.grpc, fault))
    }

    /// Sends a request over gRPC, or through the JSON gateway on a port without gRPC: `--listen-client-http-urls`, or
    /// an HTTP/1 proxy.
    ///
    /// Repeating a call whose connection broke is safe: etcd refuses or ignores a membership change that it has already
    /// made.
    async fn exchange<R: Message + Default + DeserializeOwned>(
        &self,
        method: Method,
        request: &(impl Message + Serialize),
        limit: Duration,
    ) -> Result<R, Fault> {
        let token = self.token.borrow().clone();
        let mut metadata = self.metadata();
        if method.grpc == LOGIN.grpc {
            // Makes a member without a leader fail the login immediately.
            metadata.insert("hasleader", HeaderValue::from_static("true"));
        }

        // The gRPC call has no timeout of its own. The caller applies `limit` to this whole function.
        let encoded = request.encode_to_vec();
        match grpc::call(&self.client, method.grpc, metadata, &encoded).await {
            Ok(response) => return R::decode(response).map_err(Fault::not_understood),
            // The port may serve only the gateway.
            Err(Fault::Broken(_)) => {}
            Err(fault) => return Err(fault),
        }

        let client = match token {
            Some(token) => self.client.with_token(token),
            None => self.client.clone(),
        };
        let body = serde_json::to_vec(request).map_err(Fault::not_understood)?;
        let reply = client
            .send(method.gateway, Some(body.into()), limit)
            .await
            .map_err(|error| error.fault)?;
        serde_json::from_slice(&reply.body).map_err(Fault::not_understood)
    }
}

/// Returns true if etcd refused a request with a message that contains `text`.
pub(crate) fn is_refusal(error: &ServerRequestError, text: &str) -> bool {
    matches!(&error.fault, Fault::Refused(message) if message.contains(text))
}

/// Turns etcd's generic refusal into a more specific error, based on its message: authentication failed, the member has
/// no leader, or the member is stopping. Other errors are returned unchanged.
///
/// An authentication error makes the session discard its token, and `call` then logs in. A missing leader or a stop,
/// unlike a refusal, counts against the member's health.
fn classify(fault: Fault) -> Fault {
    let Fault::Refused(message) = &fault else {
        return fault;
    };

    // "not capable" lasts until the first leader has set the cluster version.
    if message == "etcdserver: no leader" || message == "etcdserver: not capable" {
        return Fault::Leaderless;
    }
    if message == "etcdserver: server stopped" {
        return Fault::Broken(message.clone());
    }
    if AUTH_ERRORS.iter().any(|text| message.contains(text)) {
        return Fault::Secret(format!(
            "{message}; the agent needs USER:PASSWORD of an etcd user with the root role"
        ));
    }
    fault
}

fn needs_login(error: &ServerRequestError) -> bool {
    matches!(error.fault, Fault::Secret(_))
}

//! The `reconfig` request, sent in its own session over the client protocol (`zookeeper.jute`: length-prefixed frames
//! of big-endian fields).

use super::client::ZooKeeperClient;
use crate::{
    client::line_protocol::LineConnection,
    driver::{Fault, ServerRequestError},
};

/// Name of the request, for errors.
pub(super) const RECONFIGURE: &str = "reconfig";
const OP_CLOSE: i32 = -11;
const OP_SET_DATA: i32 = 5;
const OP_RECONFIGURE: i32 = 16;
const OP_AUTHENTICATE: i32 = 100;
const XID_AUTHENTICATE: i32 = -4;
/// The reply code for success.
const CODE_OK: i32 = 0;
/// The reply code for a request that expects another version.
const CODE_BAD_VERSION: i32 = -103;
/// Session timeout, after which the server expires a session whose connection was lost.
const SESSION_MS: i32 = 6_000;

/// One membership change, which ZooKeeper applies atomically.
#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct Reconfiguration {
    /// Configuration lines of the members to add or update.
    pub(super) joining: Option<String>,
    /// Ids of the members to remove.
    pub(super) leaving: Option<String>,
    /// All lines of the new configuration. If set, ZooKeeper ignores `joining` and `leaving`.
    pub(super) members: Option<String>,
    /// The expected configuration version. The change fails if the current version differs.
    pub(super) version: u64,
}

impl Reconfiguration {
    fn frame(&self) -> Frame {
        let Self {
            joining,
            leaving,
            members,
            version,
        } = self;

        // Every request begins with its number in the session and its operation.
        Frame::default()
            .int(1)
            .int(OP_RECONFIGURE)
            .text(joining.as_deref())
            .text(leaving.as_deref())
            .text(members.as_deref())
            .long(*version)
    }
}

/// Applies `change`; `password` is that of the user `super`.
pub(super) async fn reconfigure(
    client: &ZooKeeperClient,
    password: Option<&str>,
    change: &Reconfiguration,
) -> Result<(), ServerRequestError> {
    send(client, password, change.frame())
        .await
        .and_then(check_reply_code)
        .map_err(|fault| client.fault(RECONFIGURE, fault))
}

/// Checks that reconfiguration is enabled and permitted, with requests that must fail on their impossible version.
///
/// `reconfig` checks the version before the permission to write the configuration node, and `setData` after it
/// (`PrepRequestProcessor`).
pub(super) async fn check_allowed(
    client: &ZooKeeperClient,
    password: Option<&str>,
) -> Result<(), ServerRequestError> {
    let change = Reconfiguration {
        version: i64::MIN.cast_unsigned(),
        ..Reconfiguration::default()
    };
    // The fields are: request number, operation, path, data, expected version.
    let write = Frame::default()
        .int(1)
        .int(OP_SET_DATA)
        .text(Some("/zookeeper/config"))
        .text(None)
        .int(i32::MIN);

    let to_error = |fault| client.fault(RECONFIGURE, fault);
    for request in [change.frame(), write] {
        let code = send(client, password, request).await.map_err(to_error)?;
        if code != CODE_BAD_VERSION {
            check_reply_code(code).map_err(to_error)?;
        }
    }
    Ok(())
}

/// Sends `request` in a new session. Returns the code of its reply, or that of the login if the login fails.
async fn send(
    client: &ZooKeeperClient,
    password: Option<&str>,
    request: Frame,
) -> Result<i32, Fault> {
    let mut stream = client.connect().await?;
    // The fields are: protocol version, last transaction seen, timeout, session id, session password, read-only flag.
    let greeting = Frame::default()
        .int(0)
        .long(0)
        .int(SESSION_MS)
        .long(0)
        .bytes(&[0; 16])
        .flag(false);
    exchange(&mut stream, greeting).await?;

    if let Some(password) = password {
        let login = Frame::default()
            .int(XID_AUTHENTICATE)
            .int(OP_AUTHENTICATE)
            .int(0)
            .text(Some("digest"))
            .bytes(format!("super:{password}").as_bytes());
        let reply = exchange(&mut stream, login).await?;
        let code = reply_code(&reply)?;
        if code != CODE_OK {
            return Ok(code);
        }
    }

    let reply = exchange(&mut stream, request).await?;

    // Ignore errors: the server expires the session anyway.
    let close = Frame::default().int(2).int(OP_CLOSE);
    exchange(&mut stream, close).await.ok();
    reply_code(&reply)
}

/// A builder for a message in ZooKeeper's wire format.
#[derive(Debug, Default)]
struct Frame(Vec<u8>);

impl Frame {
    fn raw(mut self, bytes: &[u8]) -> Self {
        self.0.extend_from_slice(bytes);
        self
    }

    fn int(self, value: i32) -> Self {
        self.raw(&value.to_be_bytes())
    }

    fn long(self, value: u64) -> Self {
        self.raw(&value.to_be_bytes())
    }

    fn flag(self, value: bool) -> Self {
        self.raw(&[u8::from(value)])
    }

    fn bytes(self, bytes: &[u8]) -> Self {
        let length = i32::try_from(bytes.len()).unwrap_or(i32::MAX);
        self.int(length).raw(bytes)
    }

    fn text(self, text: Option<&str>) -> Self {
        match text {
            Some(text) => self.bytes(text.as_bytes()),
            None => self.int(-1),
        }
    }
}

/// Sends a frame and reads the reply.
async fn exchange(stream: &mut LineConnection, frame: Frame) -> Result<Vec<u8>, Fault> {
    let with_length = Frame::default().bytes(&frame.0);
    stream.send_bytes(&with_length.0).await?;

    // The reply's length has four bytes, most significant first.
    let mut length = 0;
    for byte in stream.bytes(4).await? {
        length = (length << 8) | u64::from(byte);
    }
    stream.bytes(length).await
}

/// Returns a reply's error code, which follows the request number and the transaction id.
fn reply_code(reply: &[u8]) -> Result<i32, Fault> {
    let code = reply.get(12..).and_then(|rest| rest.first_chunk::<4>());
    let code = code.ok_or_else(|| Fault::not_understood("the reply has no error code"))?;
    Ok(i32::from_be_bytes(*code))
}

/// Turns any reply code but success into a fault that explains it. A rejected login or a missing permission becomes
/// `Fault::Secret`, which tells the caller that only the operator can fix it.
fn check_reply_code(code: i32) -> Result<(), Fault> {
    let refused = |error: &str| Err(Fault::refused(error));
    let denied = |error: &str| {
        Err(Fault::Secret(format!(
            "{error}: the file must hold the password that matches superDigest in zoo.cfg"
        )))
    };

    match code {
        CODE_OK => Ok(()),
        -8 => refused("BadArguments: the new configuration is invalid"),
        -13 => {
            refused("NewConfigNoQuorum: no majority of the new configuration follows the leader")
        }
        -14 => refused("ReconfigInProgress: another change is in progress"),
        -102 => denied("NoAuth"),
        CODE_BAD_VERSION => refused("BadVersion: the configuration has changed"),
        -115 => denied("AuthFailed"),
        -123 => refused("ReconfigDisabled: set `reconfigEnabled=true` in zoo.cfg"),
        -124 => refused(
            "SessionClosedRequireAuth: add x509 or digest to `enforce.auth.schemes` in zoo.cfg",
        ),
        code => refused(&format!("error {code}")),
    }
}

//! Makes a restored database accept the agent's credential, without which no other member could be added.
//!
//! etcd itself creates the user and grants the role. Only the password's hash is written directly, because 3.4 has no
//! request that takes one. Members that join receive the whole database, since a restored log begins with a snapshot.

use std::{fs, io, path::Path};

use data_encoding::{BASE64, HEXLOWER};
use prost::Message;
use sha2::{Digest as _, Sha256};
use tokio::sync::watch;

use crate::{
    client::http::Client,
    etcd::data::{
        database,
        log_tail::{REQUEST_HEADER, message},
    },
    snapshots::Login,
};

/// The role that the agent needs, and a user who has it whenever authentication is enabled.
const ROOT: &str = "root";
const USERS: &[u8] = b"authUsers";
/// etcd's default.
const BCRYPT_COST: u32 = 10;
/// Fields of `InternalRaftRequest`.
const ENABLE_AUTH: u32 = 1000;
const DISABLE_AUTH: u32 = 1011;
const ADD_USER: u32 = 1100;
const DELETE_USER: u32 = 1101;
const GRANT_ROLE: u32 = 1104;

/// Part of `authpb.User`.
#[derive(Message)]
struct User {
    #[prost(bytes = "vec", tag = "2")]
    hash: Vec<u8>,
    #[prost(string, repeated, tag = "3")]
    roles: Vec<String>,
    /// The only option is `no_password`.
    #[prost(bytes = "vec", tag = "4")]
    options: Vec<u8>,
}

/// The digest of the latest secret, and its login. A hash is slow to compute, and different each time.
#[derive(Debug, Default)]
pub(crate) struct LoginReader(watch::Sender<Option<([u8; 32], Login)>>);

impl LoginReader {
    /// Returns the agent's credential: its user and the hash of its password if it has one, or else the user in the
    /// client certificate that it presents. With neither, returns `Login::None`.
    pub(crate) async fn read(&self, client: &Client) -> io::Result<Login> {
        let secret = client
            .secret()
            .map_err(|fault| io::Error::other(client.fault("", fault)))?;
        let Some(secret) = secret else {
            return certificate_login(client);
        };

        // The password's bcrypt hash is slow to compute and salted, so the login is reused until the secret changes.
        let digest: [u8; 32] = Sha256::digest(&secret).into();
        let cached = self.0.borrow().clone();
        if let Some((cached_digest, login)) = cached
            && cached_digest == digest
        {
            return Ok(login);
        }

        let Some((user, password)) = secret.split_once(':') else {
            return Err(io::Error::other(
                "--server-secret-file must contain USER:PASSWORD",
            ));
        };
        let password = password.to_owned();
        let hash = tokio::task::spawn_blocking(|| bcrypt::hash(password, BCRYPT_COST))
            .await?
            .map_err(|error| io::Error::other(format!("cannot hash the password ({error})")))?;

        let login = Login::Password {
            user: user.to_owned(),
            hash,
        };
        self.0.send_replace(Some((digest, login.clone())));
        Ok(login)
    }
}

/// Returns the user that the client's certificate names, if it presents one.
fn certificate_login(client: &Client) -> io::Result<Login> {
    if !client.url().is_secure {
        return Ok(Login::None);
    }
    let Some(path) = &client.tls().cert else {
        return Ok(Login::None);
    };

    let pem = fs::read_to_string(path)
        .map_err(|error| io::Error::other(format!("cannot read {} ({error})", path.display())))?;
    match common_name(&pem) {
        Some(user) => Ok(Login::Certificate { user }),
        None => Ok(Login::None),
    }
}

/// Returns the requests after which the database at `path` has the agent's user, ready for [`set_password`].
///
/// There are none if authentication is disabled, or if the user already has the root role and can be kept. A kept user
/// without that role is granted it. A user who is missing is created. One whose password cannot be overwritten is
/// deleted and created again, with its roles and a placeholder password.
pub(crate) fn requests(path: &Path, login: &Login) -> io::Result<Vec<Vec<u8>>> {
    if !is_enabled(path)? {
        return Ok(Vec::new());
    }
    let (name, hash) = match login {
        Login::Password { user, hash } => (user, Some(hash)),
        Login::Certificate { user } => (user, None),
        Login::None => {
            return Err(io::Error::other(
                "the data has authentication enabled, but the agent has no credential: give every \
                 agent --server-secret-file with USER:PASSWORD, which the restore then sets",
            ));
        }
    };
    let grant = |role: &str| request(GRANT_ROLE, &[name, role]);

    let existing = user(path, name)?;
    if let Some(user) = &existing {
        // `set_password` overwrites the hash in place, so the old one must have the same length, and the user must not
        // have the `no_password` option. A login by certificate needs no password, so any user can be kept.
        let can_be_kept = match hash {
            Some(hash) => user.options.is_empty() && user.hash.len() == hash.len(),
            None => true,
        };
        if can_be_kept {
            if user.roles.iter().any(|role| role == ROOT) {
                return Ok(Vec::new());
            }
            return Ok(vec![grant(ROOT)]);
        }
    }

    // A user without a password cannot be given one, and root can be deleted only while authentication is disabled.
    // If the user is missing, its deletion fails in the replay without affecting the later requests.
    let placeholder = HEXLOWER.encode(&rand::random::<[u8; 24]>());
    let mut requests = vec![
        request(DISABLE_AUTH, &[]),
        request(DELETE_USER, &[name]),
        request(ADD_USER, &[name, &placeholder]),
    ];
    for role in existing.unwrap_or_default().roles {
        requests.push(grant(&role));
    }
    requests.push(grant(ROOT));
    requests.push(request(ENABLE_AUTH, &[]));
    Ok(requests)
}

/// Stores the agent's password in the restored database at `path`. Writes nothing if the login has no password or
/// authentication is disabled. Fails if the database lacks the agent's user.
pub(crate) fn set_password(path: &Path, login: &Login) -> io::Result<()> {
    // The caller has tried to have etcd apply these requests. If any are still needed, they have not taken effect.
    if !requests(path, login)?.is_empty() {
        return Err(io::Error::other(
            "etcd did not create the agent's user: check --server-secret-file",
        ));
    }

    if let Login::Password { user: name, hash } = login
        && is_enabled(path)?
        && let Some(user) = user(path, name)?
    {
        database::overwrite(path, USERS, name.as_bytes(), &user.hash, hash.as_bytes())?;
    }
    Ok(())
}

fn is_enabled(path: &Path) -> io::Result<bool> {
    Ok(database::get(path, b"auth", b"authEnabled")?.is_some_and(|flag| flag == [1]))
}

fn user(path: &Path, name: &str) -> io::Result<Option<User>> {
    let Some(encoded) = database::get(path, USERS, name.as_bytes())? else {
        return Ok(None);
    };
    Ok(Some(User::decode(&encoded[..])?))
}

/// Encodes a request by root whose fields are `texts`.
fn request(kind: u32, texts: &[&str]) -> Vec<u8> {
    // The header's first field is the request id, and its second the user name.
    let header = message(&[1], &[(2, &ROOT.into())]);

    let texts: Vec<Vec<u8>> = texts.iter().map(|text| text.as_bytes().to_vec()).collect();
    let fields: Vec<_> = (1..).zip(&texts).collect();
    let body = message(&[], &fields);

    message(&[], &[(REQUEST_HEADER, &header), (kind, &body)])
}

/// Returns the CommonName of the first certificate's subject (RFC 5280, section 4.1). Like Go, it takes the last one.
fn common_name(pem: &str) -> Option<String> {
    const SEQUENCE: u8 = 0x30;
    /// The encoded object identifier 2.5.4.3.
    const COMMON_NAME: [u8; 5] = [0x06, 3, 0x55, 4, 3];

    let (_, after_marker) = pem.split_once("-----BEGIN CERTIFICATE-----")?;
    let (lines, _) = after_marker.split_once('-')?;
    let base64: String = lines.split_whitespace().collect();
    let der = BASE64.decode(base64.as_bytes()).ok()?;

    let (_, certificate) = der_values(&der).next()?;
    let (_, signed_part) = der_values(certificate).next()?;
    // The subject follows the algorithm, the issuer and the validity.
    let (_, subject) = der_values(signed_part)
        .filter(|(tag, _)| *tag == SEQUENCE)
        .nth(3)?;

    let encoded_name = der_values(subject)
        .flat_map(|(_, set)| der_values(set))
        .filter_map(|(_, attribute)| attribute.strip_prefix(&COMMON_NAME))
        .last()?;
    let (_, name) = der_values(encoded_name).next()?;
    String::from_utf8(name.to_vec()).ok()
}

/// Iterates over the tags and contents of consecutive DER values.
fn der_values(mut bytes: &[u8]) -> impl Iterator<Item = (u8, &[u8])> {
    std::iter::from_fn(move || {
        let (&[tag, first_length_byte], rest) = bytes.split_first_chunk()?;

        // A byte above 0x80 says how many further bytes hold the length. Any other is the length itself.
        let further_bytes = first_length_byte.saturating_sub(0x80);
        let (length_bytes, rest) = rest.split_at_checked(further_bytes.into())?;
        let length = if length_bytes.is_empty() {
            usize::from(first_length_byte)
        } else {
            length_bytes
                .iter()
                .fold(0, |length, byte| (length << 8) | usize::from(*byte))
        };

        let (contents, rest) = rest.split_at_checked(length)?;
        bytes = rest;
        Some((tag, contents))
    })
}

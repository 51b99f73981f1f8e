//! Implements `keys`, which lists and changes the gossip encryption keys of all members.

use std::{
    io,
    path::{Path, PathBuf},
    time::Duration,
};

use bytes::Bytes;
use chronik_core::wire::Keyring;
use chronik_node::api::keys::{InstallRequest, KeyIdRequest, KeysResponse};
use chronik_os::private_file;
use chronik_providers::text::{self, SECRET_LIMIT};
use clap::{Args, Subcommand};
use zeroize::Zeroizing;

use crate::cli::{
    api_flags::ApiFlags,
    error::CliError,
    output::{Outcome, Output, table},
};

pub(crate) use crate::cli::error::KeyInstallInputError;

/// The flags of `keys`.
#[derive(Debug, Args)]
pub(crate) struct KeysArgs {
    #[command(subcommand)]
    what: KeysSubcommand,
}

/// The subcommands of `keys`.
#[derive(Debug, Subcommand)]
enum KeysSubcommand {
    /// List the ids of every member's keys
    List {
        #[command(flatten)]
        at: ApiFlags,
    },
    /// Install a new key on every member
    ///
    /// Members accept gossip encrypted with the new key, but do not encrypt with it until you run `keys use`.
    Install {
        #[command(flatten)]
        at: ApiFlags,
        /// File containing the key, as printed by `keygen`; or env:NAME, or - for standard input
        #[arg(value_name = "FILE")]
        file: PathBuf,
    },
    /// Make every member encrypt with this key
    ///
    /// The key must already be installed on all members.
    Use {
        #[command(flatten)]
        at: ApiFlags,
        /// Id of the key, as shown by `keys list`
        #[arg(value_name = "ID")]
        id: String,
    },
    /// Remove a key from every member
    ///
    /// Members that have no other key are locked out of the cluster.
    Remove {
        #[command(flatten)]
        at: ApiFlags,
        /// Id of the key, as shown by `keys list`
        #[arg(value_name = "ID")]
        id: String,
    },
}

/// Lists or changes the gossip keys of all members, and prints each member's keyring. The outcome is `Failed` unless
/// every member that has not left, even a failed one, has responded without a problem and applied any change.
pub(crate) async fn run(args: KeysArgs, output: &mut Output<'_>) -> Result<Outcome, CliError> {
    let (at, path, body) = match args.what {
        KeysSubcommand::List { at } => (at, "/v1/keys", None),
        KeysSubcommand::Install { at, file } => {
            let key = read_single_key(&file).map_err(|error| CliError::Key { file, error })?;
            let body = json(&InstallRequest {
                key: key.to_string(),
            });
            (at, "/v1/keys/install", Some(body))
        }
        KeysSubcommand::Use { at, id } => (at, "/v1/keys/use", Some(json(&KeyIdRequest { id }))),
        KeysSubcommand::Remove { at, id } => {
            (at, "/v1/keys/remove", Some(json(&KeyIdRequest { id })))
        }
    };

    let client = at.client()?;
    let response = match body {
        None => client.get(path, Duration::ZERO).await?,
        Some(body) => {
            client
                .post_bytes(path, Bytes::copy_from_slice(&body))
                .await?
        }
    };
    let response: KeysResponse = client.parse(path, &response)?;

    show(&response, output)?;
    Ok(if response.done {
        Outcome::Done
    } else {
        Outcome::Failed
    })
}

/// Prints one row per member. `sends` is the id of the key that it encrypts with, and is absent if it did not respond.
fn show(response: &KeysResponse, output: &mut Output<'_>) -> io::Result<()> {
    let head = ["NAME", "ADDRESS", "PRIMARY", "INSTALLED", "PROBLEM"]
        .map(str::to_owned)
        .to_vec();

    let rows = response.members.iter().map(|member| {
        let name = member
            .name
            .as_ref()
            .map_or_else(|| member.id.to_string(), ToString::to_string);
        let sends = member.sends.clone().unwrap_or_default();
        let problem = member.error.clone().unwrap_or_default();
        vec![
            name,
            member.addr.to_string(),
            sends,
            member.keys.join(" "),
            problem,
        ]
    });

    let rows: Vec<_> = std::iter::once(head).chain(rows).collect();
    table::show_sorted(output, rows, 0)
}

/// Serialises a request into a buffer that is wiped on drop, because it may hold a key.
fn json<T: serde::Serialize>(request: &T) -> Zeroizing<Vec<u8>> {
    Zeroizing::new(serde_json::to_vec(request).expect("requests contain only strings"))
}

/// Reads the only key in `file`, which may also be `-` for standard input or `env:NAME` for a variable. Fails if there
/// are several keys, because `keys install` installs one.
fn read_single_key(file: &Path) -> Result<Zeroizing<String>, KeyInstallInputError> {
    let bytes = if file == Path::new("-") {
        private_file::read_from(io::stdin().lock(), SECRET_LIMIT)?
    } else if let Some(value) = private_file::read_variable(file) {
        value?
    } else {
        private_file::read_from(text::open(file)?, SECRET_LIMIT)?
    };

    let text = Zeroizing::new(text::decode_commented(&bytes)?);
    let keyring = Keyring::parse(&text)?;
    let count = keyring.ids().count();
    if count > 1 {
        return Err(KeyInstallInputError::Several(count));
    }
    Ok(keyring.sending().to_text())
}

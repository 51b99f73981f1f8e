//! Defines `--from`, with which a command reads backups itself instead of through the agent.

use std::path::PathBuf;

use chronik_backup::{
    KeyFile,
    backup_state::timestamp,
    source::{OpenedSource, RestoreSource},
};
use chronik_core::node::ClusterName;
use chronik_node::api::Time;
use clap::{Args, ValueHint};
use serde::Deserialize;

use crate::cli::{
    client::{Client, ClientError},
    output::relative_time::is_in_future,
};

#[derive(Debug, Args)]
pub(super) struct SourceFlag {
    /// Read from this store, cluster folder or snapshot file, with your own credentials; nothing is written there
    #[arg(long, value_name = "URL|FILE", value_hint = ValueHint::AnyPath)]
    from: Option<String>,
}

impl SourceFlag {
    /// clap would quote a rejected value, which may contain a secret.
    pub(super) fn parse(&self) -> Result<Option<RestoreSource>, String> {
        self.from
            .as_deref()
            .map(str::parse)
            .transpose()
            .map_err(|why| format!("--from {why}"))
    }
}

#[derive(Debug, Args)]
pub(super) struct KeyFlag {
    /// File of age keys that decrypt the backups in --from [default: the agent's]
    #[arg(long, value_name = "FILE", requires = "from")]
    backup_key_file: Option<PathBuf>,
}

impl KeyFlag {
    pub(super) fn or_agents(&self, agent: &AgentSettings) -> KeyFile {
        KeyFile::of_command(
            self.backup_key_file
                .clone()
                .or_else(|| agent.backup_key_file.clone()),
        )
    }
}

/// The agent's flags that say where its backups are and what they hold.
#[derive(Deserialize)]
pub(super) struct AgentSettings {
    pub(super) cluster: ClusterName,
    pub(super) server: Option<String>,
    pub(super) backup: Option<String>,
    backup_key_file: Option<PathBuf>,
}

impl AgentSettings {
    pub(super) async fn read(client: &Client) -> Result<Self, ClientError> {
        #[derive(Deserialize)]
        struct Info {
            config: AgentSettings,
        }
        Ok(client.get_json::<Info>("/v1/info").await?.config)
    }
}

impl Default for AgentSettings {
    fn default() -> Self {
        Self {
            cluster: "chronik"
                .parse()
                .expect("the default cluster name is valid"),
            server: None,
            backup: None,
            backup_key_file: None,
        }
    }
}

pub(super) fn describe(source: &OpenedSource) -> String {
    let time = timestamp(source.unix_ms);
    let doubt = if is_in_future(Time(time)) {
        ", which is in the future"
    } else {
        ""
    };
    format!(
        "{} ({}, dated {time:.0}{doubt})",
        source.description,
        size(source.bytes)
    )
}

pub(super) fn size(bytes: u64) -> String {
    match bytes {
        ..0x10_0000 => format!("{} KiB", bytes.div_ceil(1024)),
        _ => format!("{:.1} MiB", bytes as f64 / f64::from(1 << 20)),
    }
}

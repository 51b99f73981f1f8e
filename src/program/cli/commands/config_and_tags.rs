//! Implements `config` and `tags`, which show and change a running agent's configuration.

use std::{collections::BTreeMap, time::Duration};

use bytes::Bytes;
use chronik_core::node::TagKey;
use chronik_node::api::configuration::{ConfigChangeResponse, Configuration, SetRequest};
use clap::{Args, Subcommand};

use crate::cli::{
    api_flags::ApiFlags,
    error::CliError,
    output::{Format, Outcome, Output, table},
};

/// The flags of `config`.
#[derive(Debug, Args)]
pub(crate) struct ConfigArgs {
    #[command(subcommand)]
    act: ConfigSubcommand,
}

/// The subcommands of `config`.
#[derive(Debug, Subcommand)]
enum ConfigSubcommand {
    /// Show each setting, its source and any change that needs a restart
    Show {
        #[command(flatten)]
        at: ApiFlags,
        /// Output format
        #[arg(long, value_enum, default_value = "table")]
        format: Format,
    },
    /// Reload the configuration file, as SIGHUP does
    ///
    /// Prints what has changed. If the file is invalid, nothing changes and the command exits with code 1.
    Reload {
        #[command(flatten)]
        at: ApiFlags,
    },
    /// Change the log level until the agent restarts
    Set {
        #[command(flatten)]
        at: ApiFlags,
        /// Log level, filter such as `info,chronik_core::gossip=debug`, or `configured` to restore the configured
        /// level
        #[arg(long, value_name = "LEVEL")]
        log_level: String,
    },
}

/// The flags of `tags`.
#[derive(Debug, Args)]
pub(crate) struct TagsArgs {
    #[command(subcommand)]
    act: TagsSubcommand,
}

/// The subcommands of `tags`.
#[derive(Debug, Subcommand)]
enum TagsSubcommand {
    /// Set tags on the agent
    ///
    /// Tags are visible to all members. They last until the agent restarts, unless it has --persist-tags.
    Set {
        #[command(flatten)]
        at: ApiFlags,
        /// Tags to set
        #[arg(required = true, value_name = "KEY=VALUE", value_parser = parse_tag)]
        tags: Vec<(TagKey, String)>,
    },
    /// Remove tags from the agent
    Unset {
        #[command(flatten)]
        at: ApiFlags,
        /// Keys of the tags to remove
        #[arg(required = true, value_name = "KEY", value_parser = parse_tag_key)]
        tags: Vec<TagKey>,
    },
}

fn parse_tag(text: &str) -> Result<(TagKey, String), String> {
    let (key, value) = text
        .split_once('=')
        .ok_or("write KEY=VALUE, such as zone=a")?;
    Ok((parse_tag_key(key)?, value.to_owned()))
}

fn parse_tag_key(text: &str) -> Result<TagKey, String> {
    text.parse().map_err(|error| format!("{error}"))
}

pub(crate) async fn config(args: ConfigArgs, output: &mut Output<'_>) -> Result<Outcome, CliError> {
    match args.act {
        ConfigSubcommand::Show { at, format } => show(&at, format, output).await,
        ConfigSubcommand::Reload { at } => {
            let client = at.client()?;
            let path = "/v1/config/reload";
            let response = client.post_bytes(path, Bytes::new()).await?;
            print_changes(&client.parse(path, &response)?, output)
        }
        ConfigSubcommand::Set { at, log_level } => {
            let request = SetRequest {
                log_level: Some(log_level),
                ..SetRequest::default()
            };
            set(&at, &request, output).await
        }
    }
}

pub(crate) async fn tags(args: TagsArgs, output: &mut Output<'_>) -> Result<Outcome, CliError> {
    // In the request, a tag without a value is removed.
    let (at, tags): (_, BTreeMap<_, _>) = match args.act {
        TagsSubcommand::Set { at, tags } => {
            let changes = tags.into_iter().map(|(key, value)| (key, Some(value)));
            (at, changes.collect())
        }
        TagsSubcommand::Unset { at, tags } => {
            let changes = tags.into_iter().map(|key| (key, None));
            (at, changes.collect())
        }
    };

    let request = SetRequest {
        tags,
        ..SetRequest::default()
    };
    set(&at, &request, output).await
}

async fn set(
    at: &ApiFlags,
    request: &SetRequest,
    output: &mut Output<'_>,
) -> Result<Outcome, CliError> {
    print_changes(&at.client()?.post("/v1/config/set", request).await?, output)
}

fn print_changes(
    changed: &ConfigChangeResponse,
    output: &mut Output<'_>,
) -> Result<Outcome, CliError> {
    for change in &changed.changes {
        writeln!(output.out, "{}", change.text)?;
    }
    if changed.changes.is_empty() {
        writeln!(output.out, "nothing has changed")?;
    }
    Ok(Outcome::Done)
}

/// Prints each setting with its origin and any value that awaits a restart, or the agent's response unchanged for JSON.
async fn show(at: &ApiFlags, format: Format, output: &mut Output<'_>) -> Result<Outcome, CliError> {
    let client = at.client()?;
    let path = "/v1/config";
    // This is no long poll, so the timeout needs no extra time.
    let response = client.get(path, Duration::ZERO).await?;
    if format == Format::Json {
        output.out.write_all(&response.body)?;
        return Ok(Outcome::Done);
    }

    let Configuration { settings, .. } = client.parse(path, &response)?;
    let shown = |values: &[String]| {
        if values.is_empty() {
            "-".to_owned()
        } else {
            values.join(", ")
        }
    };

    let mut rows = vec![["FLAG", "VALUE", "FROM"].map(str::to_owned).to_vec()];
    for setting in settings {
        let mut origin = setting.origin;
        if let Some(next) = &setting.after_restart {
            origin += &format!("; {} after a restart", shown(next));
        }
        rows.push(vec![setting.flag, shown(&setting.values), origin]);
    }
    table::show(output, &rows)?;
    Ok(Outcome::Done)
}

//! Collects the names and settings of an adopted cluster for the templates, from what the agents announce.

use std::path::PathBuf;

use chronik_node::api;
use chronik_servers::{
    RunningSettings,
    launch::{config_file, data_dir::DataDir},
    running_settings::{Announcement, FILE_COMMENT, SERVER_NAME, Values},
};

use crate::cli::{client::Client, error::CliError, output::wait_progress::WaitProgress};

pub(super) const SERVERS_PATH: &str = "/v1/members?role=server";

/// Returns the result of [`of`] for the agent's present members.
pub(super) async fn collect(
    client: &Client,
    decision: &api::bootstrap::BootstrapResponse,
    previous: Option<&[PathBuf]>,
    waiting: &mut WaitProgress<'_, '_>,
) -> Result<Values, CliError> {
    let servers = if adopted_voters(decision).is_some() {
        servers(client, waiting).await?
    } else {
        Vec::new()
    };
    Ok(of(&servers, decision, previous))
}

/// Returns the voters of an adopted cluster, which is one without founders.
fn adopted_voters(
    decision: &api::bootstrap::BootstrapResponse,
) -> Option<&[api::bootstrap::AddressedVoter]> {
    let is_adopted = decision.founders.as_ref().is_none_or(Vec::is_empty);
    if is_adopted {
        decision.voters.as_deref()
    } else {
        None
    }
}

/// Returns the template variable `running`: the settings with which an adopted cluster runs, or none for any other
/// cluster. `previous` lists the generated files of a server that has data, and is `None` for an empty one.
pub(super) fn of(
    servers: &[api::Member],
    decision: &api::bootstrap::BootstrapResponse,
    previous: Option<&[PathBuf]>,
) -> Values {
    let Some(voters) = adopted_voters(decision) else {
        return Values::new();
    };
    let common = most_common_settings(servers, voters);
    let Some(previous) = previous else {
        return common.unwrap_or_default();
    };

    // A server with data falls back on what it last ran with, and keeps the settings that are its own.
    let mut values = common
        .or_else(|| read_comment(previous))
        .unwrap_or_default();
    values.extend(local(servers).own);
    values
}

/// Returns the cluster-wide settings that most voters announce. In a tie, the last voter wins.
fn most_common_settings(
    servers: &[api::Member],
    voters: &[api::bootstrap::AddressedVoter],
) -> Option<Values> {
    let announced: Vec<Values> = servers
        .iter()
        .filter(|server| voters.iter().any(|voter| voter.id == Some(server.id)))
        .map(|server| Announcement::of(&server.tags).settings.shared)
        .filter(|values| !values.is_empty())
        .collect();

    announced
        .iter()
        .max_by_key(|one| announced.iter().filter(|other| other == one).count())
        .cloned()
}

/// Makes the name under which the server ran its id, if `exec` has never started it.
pub(super) async fn keep_name(
    client: &Client,
    data: &DataDir,
    waiting: &mut WaitProgress<'_, '_>,
) -> Result<(), CliError> {
    if data.is_named_by_operator()
        && let Some(name) = local(&servers(client, waiting).await?).own.get(SERVER_NAME)
    {
        data.set_server_id(name)?;
    }
    Ok(())
}

async fn servers(
    client: &Client,
    waiting: &mut WaitProgress<'_, '_>,
) -> Result<Vec<api::Member>, CliError> {
    let list: api::Members = waiting
        .retry(async || client.get_json(SERVERS_PATH).await)
        .await?;
    Ok(list.members)
}

fn local(servers: &[api::Member]) -> RunningSettings {
    servers
        .iter()
        .find(|server| server.myself)
        .map(|me| Announcement::of(&me.tags).settings)
        .unwrap_or_default()
}

fn read_comment(files: &[PathBuf]) -> Option<Values> {
    files.iter().find_map(|file| {
        let text = config_file::read_previous(file);
        let json = text
            .lines()
            .find_map(|line| line.strip_prefix(FILE_COMMENT))?;
        serde_json::from_str(json).ok()
    })
}

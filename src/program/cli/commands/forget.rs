//! Implements `forget`, which removes a failed or left member from the agents' member lists.

use chronik_core::{node::NodeId, suggestion::Suggestion};
use chronik_node::api;
use clap::Args;

use super::bootstrap::affected_nodes_text::describe_directive_scope;
use crate::cli::{
    api_flags::ApiFlags,
    client::Client,
    confirm::ask_confirmation,
    error::CliError,
    output::{Outcome, Output},
};

/// The flags of `forget`.
#[derive(Debug, Args)]
pub(crate) struct ForgetArgs {
    #[command(flatten)]
    at: ApiFlags,
    /// Id or name of the member; if several share the name, all failed or left ones are removed
    #[arg(value_name = "NODE")]
    node: String,
    /// Skip the confirmation prompt
    #[arg(long)]
    yes: bool,
}

/// Runs `forget`, which removes the failed or left members with the given name or id, after confirmation.
pub(crate) async fn run(args: ForgetArgs, output: &mut Output<'_>) -> Result<Outcome, CliError> {
    let client = args.at.client()?;
    let found = match find(&client, &args.node).await? {
        Ok(found) => found,
        Err(why) => {
            writeln!(output.err, "{why}")?;
            return Ok(Outcome::Failed);
        }
    };

    for (_, name) in &found {
        writeln!(
            output.err,
            "This removes {name} from the member list until it is seen alive again, \
             and discards the server status and voter list that it published."
        )?;
    }
    writeln!(
        output.err,
        "If all voters of a cluster are forgotten, the cluster is abandoned: \
         a new one can be bootstrapped in its place."
    )?;
    if !ask_confirmation(args.yes, output)? {
        return Ok(Outcome::Failed);
    }

    for (id, name) in found {
        let path = format!("/v1/members/{id}");
        // The agent may refuse, for example if the node is alive or unknown. That ends the command with an error.
        let response: api::ForgetResponse = client.delete(&path).await?;
        // Without gossip encryption, this takes effect on this agent only, and the scope lists where to repeat it.
        writeln!(
            output.out,
            "{name} is forgotten{}",
            describe_directive_scope(&client).await?
        )?;
        if response.counts {
            writeln!(
                output.err,
                "The node may have voted in the bootstrap, so it still counts \
                 towards the bootstrap quorum until you declare it permanently gone: {}",
                Suggestion::Vouch(&id.to_string())
            )?;
        }
    }
    Ok(Outcome::Done)
}

/// Returns the id of the voter `name`. An agent that has restarted lists no member for a voter that has been gone since.
async fn find_voter(client: &Client, name: &str) -> Option<NodeId> {
    let status: api::status::ClusterStatus = client.get_json("/v1/status").await.ok()?;
    status.voters.iter().find(|voter| voter.name == name)?.id
}

/// Resolves an id or name to the members to forget, each with a display label. The inner error explains an unknown or
/// ambiguous name.
async fn find(
    client: &Client,
    node: &str,
) -> Result<Result<Vec<(NodeId, String)>, String>, CliError> {
    let members: api::Members = client.get_json("/v1/members").await?;
    let given_id = node.parse::<NodeId>().ok();
    // The given id may be one that a member had earlier.
    let current_id = given_id.map(|id| api::former_id::resolve(&members, id));
    let matching: Vec<&api::Member> = members
        .members
        .iter()
        .filter(|member| member.name.as_str() == node || Some(member.id) == current_id)
        .collect();

    if matching.is_empty() {
        // A node that is no longer a member may still be known through its server's reports.
        if let Some(id) = given_id {
            return Ok(Ok(vec![(id, id.to_string())]));
        }
        if let Some(id) = find_voter(client, node).await {
            return Ok(Ok(vec![(id, format!("{node} ({id})"))]));
        }
        return Ok(Err(format!(
            "no member is called {node:?}: `chronik-agent members` lists their names and ids"
        )));
    }

    let label = |member: &api::Member| format!("{} ({})", member.name, member.id);
    // A single match is returned even if it is alive. The agent then refuses to forget it, and says why.
    if let [member] = matching[..] {
        return Ok(Ok(vec![(member.id, label(member))]));
    }

    // Rebuilt hosts keep their names, so select all failed or left predecessors of the live member.
    let inactive: Vec<_> = matching
        .iter()
        .filter(|member| !member.status.is_active())
        .map(|member| (member.id, label(member)))
        .collect();
    if !inactive.is_empty() {
        return Ok(Ok(inactive));
    }

    let labels: Vec<String> = matching.into_iter().map(label).collect();
    Ok(Err(format!(
        "several members are called {node:?}: specify one of them by id: {}",
        labels.join(", ")
    )))
}

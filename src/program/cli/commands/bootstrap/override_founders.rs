//! Implements `bootstrap override`, with which an operator chooses a new cluster's founders. Every founder must accept
//! the override.

use std::collections::BTreeSet;

use chronik_core::{bootstrap::ClusterId, node::NodeId, suggestion::Suggestion};
use chronik_node::api::{
    self,
    bootstrap::{BootstrapResponse, OverrideRequest, OverrideResponse},
};
use clap::Args;

use crate::cli::{
    api_flags::ApiFlags,
    client::Client,
    confirm::ask_confirmation,
    error::CliError,
    output::{Outcome, Output},
};

/// The flags of `bootstrap override`.
#[derive(Debug, Args)]
pub(crate) struct OverrideArgs {
    #[command(flatten)]
    at: ApiFlags,
    /// Node ids of the initial cluster members, as in `members --format wide`
    #[arg(long, required = true, value_delimiter = ',', value_name = "ID,…")]
    founders: Vec<NodeId>,
    /// Bootstrap even if a cluster has already formed or a server has already been started
    #[arg(long)]
    i_will_lose_data: bool,
    /// Skip the confirmation prompt
    #[arg(long)]
    yes: bool,
}

/// Runs `bootstrap override`, which forces a new cluster with the given founders, after confirmation.
pub(crate) async fn run(args: OverrideArgs, output: &mut Output<'_>) -> Result<Outcome, CliError> {
    let client = args.at.client()?;
    let members: api::Members = client.get_json("/v1/members").await?;

    let founders: Vec<String> = args
        .founders
        .iter()
        .map(|id| founder_label(&members, *id))
        .collect();
    let known = client.peek_bootstrap().await?;
    let replaced = describe_replaced_clusters(&known, &[]);
    let about_servers = if known.has_only_agents() {
        ""
    } else {
        "; a server that was started in another cluster stays in that cluster until you move its \
         data directory aside"
    };
    writeln!(
        output.err,
        "This bootstraps a new cluster{replaced}: its initial members are {}. \
         It takes effect once each of them has accepted it{about_servers}.",
        founders.join(", ")
    )?;
    if !ask_confirmation(args.yes, output)? {
        return Ok(Outcome::Failed);
    }

    let response = send_override(&client, &args).await?;
    let reported: Vec<ClusterId> = response
        .missing
        .iter()
        .flat_map(|missing| missing.knows.clone())
        .collect();
    if reported.is_empty() {
        return report_override_result(&response, output);
    }

    // Some founders know clusters that the override did not name. Abandoning those needs a second confirmation.
    print_missing_founders(&response, output)?;
    writeln!(
        output.err,
        "If you repeat the override, it also abandons the clusters that these servers reported, \
         including their data, and bootstraps a new cluster{}.",
        describe_replaced_clusters(&client.peek_bootstrap().await?, &reported)
    )?;
    // `--yes` was given before these clusters were shown, so it does not cover them.
    if args.yes {
        writeln!(output.err, "to confirm, run the same command again")?;
        return Ok(Outcome::Failed);
    }
    if !ask_confirmation(false, output)? {
        return Ok(Outcome::Failed);
    }

    // The request is the same, but the agent makes a new override, which replaces every cluster that it knows by now.
    let response = send_override(&client, &args).await?;
    report_override_result(&response, output)
}

fn founder_label(members: &api::Members, id: NodeId) -> String {
    let current_id = api::former_id::resolve(members, id);
    match members
        .members
        .iter()
        .find(|member| member.id == current_id)
    {
        Some(member) => format!("{} ({id})", member.name),
        None => format!("{id} (unknown)"),
    }
}

/// Returns the phrase " in place of cluster …" for a forced bootstrap (`bootstrap override`). It lists the clusters
/// that would be given up: those that this agent knows, and those in `reported`, which the new cluster's initial
/// members know. The phrase is empty if there are none.
fn describe_replaced_clusters(known: &BootstrapResponse, reported: &[ClusterId]) -> String {
    let mut all: BTreeSet<ClusterId> = reported.iter().copied().collect();
    if let Some(id) = known.cluster_id {
        all.insert(id);
    }
    if let Some(conflicting) = &known.clusters {
        all.extend(conflicting);
    }
    // The clusters of earlier overrides are replaced too, whether or not their founders have accepted them.
    for directive in &known.words.overrides {
        all.insert(directive.cluster_id);
    }

    if all.is_empty() {
        return String::new();
    }
    let all: Vec<String> = all.iter().map(ToString::to_string).collect();
    format!(" in place of cluster {}", all.join(" and of "))
}

async fn send_override(client: &Client, args: &OverrideArgs) -> Result<OverrideResponse, CliError> {
    let founders = args.founders.iter().map(ToString::to_string).collect();
    let request = OverrideRequest {
        founders,
        i_will_lose_data: args.i_will_lose_data,
    };
    Ok(client.post("/v1/bootstrap/override", &request).await?)
}

fn print_missing_founders(
    response: &OverrideResponse,
    output: &mut Output<'_>,
) -> Result<(), CliError> {
    for missing in &response.missing {
        let why = missing.why.as_deref().unwrap_or("has not answered");
        writeln!(output.err, "{} {why}", missing.name)?;
    }
    Ok(())
}

/// Prints the state of an override. The outcome is `Done` if all founders have accepted it or only need the command
/// repeated on their nodes. Otherwise it is `Failed` if any has replied without accepting, even if only to ask for
/// that repetition, and `TimedOut` if all the missing ones are silent.
fn report_override_result(
    response: &OverrideResponse,
    output: &mut Output<'_>,
) -> Result<Outcome, CliError> {
    if response.complete {
        writeln!(
            output.out,
            "cluster {} will be bootstrapped",
            response.cluster_id
        )?;
        return Ok(Outcome::Done);
    }

    print_missing_founders(response, output)?;
    let id = response.cluster_id;
    // `unsaid` means that the founder, which has no gossip key, trusts only an override given to its own agent.
    let only_needs_repeating = response.missing.iter().all(|missing| missing.unsaid);
    if only_needs_repeating {
        writeln!(
            output.out,
            "cluster {id} will be bootstrapped once the same command \
             has been run on those nodes too"
        )?;
        return Ok(Outcome::Done);
    }

    writeln!(
        output.err,
        "cluster {id} will be bootstrapped once these initial members accept it too; \
         until then, the others wait: check their agents, or cancel the override \
         with {}",
        Suggestion::Reset(&id.to_string())
    )?;
    let is_refused = response.missing.iter().any(|missing| missing.why.is_some());
    Ok(if is_refused {
        Outcome::Failed
    } else {
        Outcome::TimedOut
    })
}

//! Converts operator directives to their API form: bootstrap overrides, kept or retired clusters, and agents declared
//! gone.

use chronik_core::{
    bootstrap::{
        Author, AuthorName, DirectiveAction, DirectiveSummary, OverrideProposal, OverrideReply,
    },
    node::NodeId,
};

use crate::api::{Time, directives as schema};

/// Converts a bootstrap override, a list of founders that an operator has set by hand, to its API form. The override is
/// complete once every founder has accepted it.
pub(crate) fn to_api_override(proposal: &OverrideProposal) -> schema::OverrideDirective {
    let initial_config = &proposal.initial_config;

    let mut missing = Vec::new();
    for founder in initial_config.founders().iter() {
        // Only founders that have not accepted have an entry. It holds their reply, if there is one.
        let Some(reply) = proposal.missing.get(&founder.id) else {
            continue;
        };
        // `Unnamed` is a refusal: the founder knows of these clusters, and the override does not say that it ends them.
        let known_clusters = if let Some(OverrideReply::Unnamed(clusters)) = reply {
            clusters.iter().copied().collect()
        } else {
            Vec::new()
        };
        missing.push(schema::MissingFounder {
            id: founder.id,
            name: founder.name.clone(),
            why: reply.as_ref().map(ToString::to_string),
            // Without a gossip key, a founder accepts only an override that was issued at its own agent.
            unsaid: *reply == Some(OverrideReply::Unsaid),
            knows: known_clusters,
        });
    }

    let operator = initial_config.operator().cloned().unwrap_or_default();
    schema::OverrideDirective {
        cluster_id: initial_config.id(),
        said: to_directive_origin(initial_config.ballot().node, &operator.by),
        founders: initial_config.ids().collect(),
        ends: operator.overrides.into_iter().collect(),
        complete: proposal.missing.is_empty(),
        missing,
    }
}

/// Returns operators' declarations that an agent is permanently gone, in their API form.
pub(crate) fn gone_agent_directives(
    directives: &[DirectiveSummary],
) -> Vec<schema::GoneAgentDirective> {
    let vouched = |directive: &DirectiveSummary| {
        Some(schema::GoneAgentDirective {
            gone: directive.said.gone()?.to_string(),
            said: to_directive_origin(directive.node, &directive.by),
        })
    };
    directives.iter().filter_map(vouched).collect()
}

/// Returns operators' choices to keep or give up clusters, in their API form.
pub(crate) fn resolve_directives(directives: &[DirectiveSummary]) -> Vec<schema::ResolveDirective> {
    let mut resolutions = Vec::new();
    for directive in directives {
        let (keep, given_up) = match &directive.said {
            DirectiveAction::Keep { kept, given_up } => {
                (Some(*kept), given_up.iter().copied().collect())
            }
            // The operator has abandoned this cluster without choosing one to keep.
            DirectiveAction::Over(id) => (None, vec![*id]),
            // These concern agents, not clusters.
            DirectiveAction::GoneId(_)
            | DirectiveAction::GoneAddr(_)
            | DirectiveAction::Forgotten(_) => continue,
        };

        resolutions.push(schema::ResolveDirective {
            keep,
            given_up,
            said: to_directive_origin(directive.node, &directive.by),
        });
    }
    resolutions
}

fn to_directive_origin(node: NodeId, author: &Author) -> schema::DirectiveOrigin {
    let at = i64::try_from(author.at_ms)
        .ok()
        .and_then(|ms| jiff::Timestamp::from_millisecond(ms).ok());
    schema::DirectiveOrigin {
        said_at: node,
        by: author.by.as_ref().map(|AuthorName(name)| name.clone()),
        at: Time(at.unwrap_or_default()),
    }
}

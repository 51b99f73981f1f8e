//! Converts operator directives to their API form: bootstrap overrides, kept or retired clusters, and agents declared
//! gone.

use chronik_core::{
    bootstrap::{
        Author, AuthorName, DirectiveAction, DirectiveSummary, OverrideProposal, OverrideReply,
    },
    node::NodeId,
};

use crate::api::{Time, directives as schema};

/// Converts a bootstrap override to its API form.
pub(crate) fn to_api_override(proposal: &OverrideProposal) -> schema::OverrideDirective {
    let initial_config = &proposal.founding;
    let missing = initial_config.founders().iter().filter_map(|founder| {
        let reply = proposal.missing.get(&founder.id)?.as_ref();
        let knows = reply.map(|reply| {
            if let OverrideReply::Unnamed(clusters) = reply {
                clusters.clone()
            } else {
                [].into()
            }
        });
        Some(schema::MissingFounder {
            id: founder.id,
            name: founder.name.clone(),
            why: reply.map(ToString::to_string),
            unsaid: reply == Some(&OverrideReply::Unsaid),
            knows: knows.unwrap_or_default().into_iter().collect(),
        })
    });
    let operator = initial_config.operator().cloned().unwrap_or_default();
    schema::OverrideDirective {
        cluster_id: initial_config.id(),
        said: to_directive_origin(initial_config.ballot().node, &operator.by),
        founders: initial_config.ids().collect(),
        ends: operator.overrides.into_iter().collect(),
        complete: proposal.missing.is_empty(),
        missing: missing.collect(),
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
    let resolved = |directive: &DirectiveSummary| {
        let (keep, given_up) = match &directive.said {
            DirectiveAction::Keep { kept, given_up } => {
                (Some(*kept), given_up.iter().copied().collect())
            }
            DirectiveAction::Over(id) => (None, vec![*id]),
            DirectiveAction::GoneId(_)
            | DirectiveAction::GoneAddr(_)
            | DirectiveAction::Forgotten(_) => {
                return None;
            }
        };
        Some(schema::ResolveDirective {
            keep,
            given_up,
            said: to_directive_origin(directive.node, &directive.by),
        })
    };
    directives.iter().filter_map(resolved).collect()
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

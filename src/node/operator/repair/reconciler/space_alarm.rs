//! With `--auto-defrag`, explains and clears etcd's NOSPACE alarm.

use chronik_core::membership::Membership;
use chronik_rules::planner::{Evidence, ServerView};
use chronik_servers::{ServerPollResult, ServerRequestError, WriteCheck};

use crate::{config::Config, operator::space::state::auto_defrag};

/// Leaves the steps that the agents take out of the fix for refused writes.
pub(super) fn explain(writes: WriteCheck, poll: &ServerPollResult, config: &Config) -> WriteCheck {
    let is_refused = matches!(writes, WriteCheck::Refused { .. });
    let voters = poll.members.iter().filter(|member| member.votes).count();
    if !is_refused || voters < chronik_rules::defrag::MIN_VOTERS {
        return writes;
    }

    let Some(server) = auto_defrag(config) else {
        return writes;
    };
    server.describe_alarm(poll).unwrap_or(writes)
}

/// Returns true if each member that answers has an agent. The alarm stays until all of those have reported room.
pub(super) fn has_all_agents(view: &ServerView, evidence: &Evidence, agents: &Membership) -> bool {
    let mut running = view
        .members
        .iter()
        .filter(|(id, _)| evidence.answering.contains(*id));
    running.all(|(_, member)| agents.active().any(|agent| Some(agent.id) == member.node))
}

pub(super) async fn clear(config: &Config) -> Result<(), ServerRequestError> {
    let Some(server) = auto_defrag(config) else {
        return Ok(());
    };

    let result = server.clear_alarm().await;
    match &result {
        Ok(true) => tracing::info!("cleared the NOSPACE alarm, because every member has room"),
        Ok(false) => {}
        Err(error) => tracing::warn!(%error, "cannot clear the NOSPACE alarm"),
    }
    result.map(drop)
}

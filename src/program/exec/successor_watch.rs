//! Looks for a newer cluster while the server runs, as [`SuccessorWatch`] directs.

use std::{collections::BTreeSet, sync::Arc, time::Duration};

use chronik_rules::launch::successors::SuccessorWatch;
use chronik_servers::Identity;
use tokio::{sync::watch, task::spawn_blocking, time::sleep};

use super::{
    bounded_write,
    local_server::LocalServer,
    voter_check::{self, OtherVoter},
};

const CHECK_INTERVAL: Duration = Duration::from_secs(2);
/// How long a hung disk may keep the server running.
const WRITE_TIMEOUT: Duration = Duration::from_secs(2);

/// What the launcher last heard from its agent.
#[derive(Debug, Clone)]
pub(super) struct AgentView {
    pub(super) voters: Vec<OtherVoter>,
    /// See [`SuccessorWatch`]. An agent that objects has the server stopped itself.
    pub(super) is_supervised: bool,
}

/// Asks the other voters which cluster they serve, whenever [`SuccessorWatch`] finds that due. Returns the reason to stop the
/// server once one of them serves a newer cluster. Never returns if this kind of server cannot be asked.
pub(super) async fn watch(
    server: Arc<LocalServer>,
    mut agent: watch::Receiver<AgentView>,
) -> String {
    if server.peer_inspection().is_none() {
        return std::future::pending().await;
    }

    let mut successor_watch = SuccessorWatch::default();
    let mut identity = None;
    loop {
        // The voters are asked while the agent is absent, and until each has been seen in this server's cluster.
        let is_due = |view: &AgentView| {
            let names = view.voters.iter().map(|voter| &*voter.name);
            successor_watch.is_due(names, view.is_supervised)
        };
        let Ok(view) = agent.wait_for(is_due).await.map(|view| view.clone()) else {
            return std::future::pending().await;
        };

        // A server that has started empty gets its identity later.
        if identity.is_none() {
            let server = server.clone();
            identity = spawn_blocking(move || server.data.identity())
                .await
                .ok()
                .flatten();
        }

        if let Some(me) = &identity {
            let successor = check_voters(&server, me, &view, &mut successor_watch).await;
            if let Some(name) = successor {
                return format!("{name} runs another cluster, as after a recovery");
            }
        }
        sleep(CHECK_INTERVAL).await;
    }
}

/// Asks the other voters once. Returns the name of one that serves a newer cluster, after storing it beside the data.
async fn check_voters(
    server: &LocalServer,
    me: &Identity,
    view: &AgentView,
    successor_watch: &mut SuccessorWatch,
) -> Option<String> {
    let answers = voter_check::ask(server, Some(me), &view.voters).await;
    // While the agent supervises the server, this ignores a voter that was already seen in this cluster, because the
    // agent would hear of its recovery through gossip.
    let successor = successor_watch.observe(&answers, view.is_supervised)?;

    // This also deletes the resume record.
    let dir = server.dirs.dir.clone();
    let cluster = me.group.clone();
    let remember =
        move || voter_check::remember(&dir, &cluster, &answers, &BTreeSet::new()).map(drop);
    bounded_write::record("what the other voters show", WRITE_TIMEOUT, remember).await;
    Some(successor)
}

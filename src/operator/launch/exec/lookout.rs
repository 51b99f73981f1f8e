//! Looks for a newer cluster while the server runs, as [`Lookout`] directs.

use std::{
    collections::BTreeSet,
    io::{self, Write as _},
    sync::Arc,
    time::Duration,
};

use chronik_core::launch::{
    Answer,
    successors::{Lookout, Replaced, VoterAnswer},
};
use tokio::{
    sync::watch,
    task::spawn_blocking,
    time::{sleep, timeout},
};

use super::{
    local_server::LocalServer,
    voter_check::{self, OtherVoter},
};
use crate::{os::atomic_file, servers::launch::data_dir::EJECTED_FILE};

const CHECK_INTERVAL: Duration = Duration::from_secs(2);
/// How long a hung disk may keep the server running.
const WRITE_TIMEOUT: Duration = Duration::from_secs(2);

/// What the launcher last heard from its agent.
#[derive(Debug, Clone)]
pub(super) struct AgentView {
    pub(super) voters: Vec<OtherVoter>,
    /// True if the agent responds and can decide. If it objects, it has the server stopped itself.
    pub(super) is_supervised: bool,
}

/// Returns only if the server must stop, with the reason.
pub(super) async fn watch(server: Arc<LocalServer>, mut agent: watch::Receiver<AgentView>) -> String {
    if server.peer_inspection().is_none() {
        return std::future::pending().await;
    }

    let mut lookout = Lookout::default();
    let mut identity = None;
    loop {
        let is_due = |it: &AgentView| lookout.is_due(it.voters.iter().map(|it| &*it.name), it.is_supervised);
        let Ok(view) = agent.wait_for(is_due).await.map(|it| it.clone()) else {
            return std::future::pending().await;
        };

        // A server that has started empty gets its identity later.
        if identity.is_none() {
            let server = server.clone();
            identity = spawn_blocking(move || server.data.identity()).await.ok().flatten();
        }
        if let Some(me) = &identity {
            let mut answers = voter_check::ask(&server, Some(me), &view.voters).await;
            disregard_former_members(&server, &view.voters, &mut answers);

            if let Some(replaced) = lookout.observe(&answers, view.is_supervised) {
                let reason = format!("{} runs another cluster, as after a recovery", replaced.by);
                let cluster = me.group.clone();
                let stored = spawn_blocking(move || store(&server, &cluster, &answers, &replaced));
                timeout(WRITE_TIMEOUT, stored).await.ok();
                return reason;
            }
        }
        sleep(CHECK_INTERVAL).await;
    }
}

/// Without an agent, the list of voters ages. A host that the cluster has since removed may serve any other.
fn disregard_former_members(server: &LocalServer, voters: &[OtherVoter], answers: &mut [VoterAnswer]) {
    for (voter, found) in voters.iter().zip(answers) {
        if found.answer != Answer::Successor {
            continue;
        }

        let members = server.peer_inspection().map(|it| it.stored_members(&server.dirs)).unwrap_or_default();
        let is_member = members.iter().any(|(_, it)| voter_check::share_address(it, &voter.endpoints));
        if !members.is_empty() && !is_member {
            found.answer = Answer::Unrelated;
        }
    }
}

fn store(server: &LocalServer, cluster: &str, answers: &[VoterAnswer], replaced: &Replaced) {
    let dir = &server.dirs.dir;
    let mut result = voter_check::remember(dir, cluster, answers, &BTreeSet::new()).map(drop);
    if replaced.may_have_writes {
        result = result.and(atomic_file::replace(&dir.join(EJECTED_FILE), b"", 0o644));
    }

    if let Err(error) = result {
        writeln!(io::stderr(), "chronik-agent: warning: cannot record the newer cluster: {error}").ok();
    }
}

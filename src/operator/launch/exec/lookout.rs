//! Looks for a newer cluster while the server runs, as [`Lookout`] directs.

use std::{
    collections::BTreeSet,
    fs,
    io::{self, Write as _},
    path::Path,
    sync::Arc,
    time::Duration,
};

use chronik_rules::launch::{Answer, successors::Lookout};
use tokio::{
    sync::watch,
    task::spawn_blocking,
    time::{sleep, timeout},
};

use super::{
    local_server::LocalServer,
    voter_check::{self, OtherVoter},
};
use crate::{
    os::atomic_file,
    servers::{Identity, launch::data_dir::EJECTED_FILE},
};

const CHECK_INTERVAL: Duration = Duration::from_secs(2);
/// How long a hung disk may keep the server running.
const WRITE_TIMEOUT: Duration = Duration::from_secs(2);
/// Tells the lookout's marker from that of `eject`, which is empty and must stay.
const MARKER: &[u8] = b"ran without its agent\n";

/// What the launcher last heard from its agent.
#[derive(Debug, Clone)]
pub(super) struct AgentView {
    pub(super) voters: Vec<OtherVoter>,
    /// See [`Lookout`]. An agent that objects has the server stopped itself.
    pub(super) is_supervised: bool,
}

/// Asks the other voters which cluster they serve, whenever [`Lookout`] finds that due. Returns the reason to stop the
/// server once one of them serves a newer cluster. Never returns if this kind of server cannot be asked.
pub(super) async fn watch(
    server: Arc<LocalServer>,
    mut agent: watch::Receiver<AgentView>,
) -> String {
    if server.peer_inspection().is_none() {
        return std::future::pending().await;
    }

    let mut lookout = Lookout::default();
    let mut identity = None;
    loop {
        // The voters are asked while the agent is absent, and until each has been seen in this server's cluster.
        let is_due = |view: &AgentView| {
            let names = view.voters.iter().map(|voter| &*voter.name);
            lookout.is_due(names, view.is_supervised)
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
            let successor = check_voters(&server, me, &view, &mut lookout).await;
            if let Some(name) = successor {
                return format!("{name} runs another cluster, as after a recovery");
            }
        }
        sleep(CHECK_INTERVAL).await;
    }
}

/// Asks the other voters once. If one serves a newer cluster, or if the agent is absent, updates the files beside the
/// data that guard the next start. Returns the name of a voter that serves a newer cluster.
async fn check_voters(
    server: &LocalServer,
    me: &Identity,
    view: &AgentView,
    lookout: &mut Lookout,
) -> Option<String> {
    let answers = voter_check::ask(server, Some(me), &view.voters).await;
    // While the agent supervises the server, this ignores a voter that was already seen in this cluster, because the
    // agent would hear of its recovery through gossip.
    let successor = lookout.observe(&answers, view.is_supervised);

    let dir = server.dirs.dir.clone();
    let must_keep = lookout.may_have_unshared_writes();
    if successor.is_some() {
        let cluster = me.group.clone();
        write(move || {
            // `remember` stores the successor and deletes the resume record. If the data may have writes that the newer
            // cluster lacks, the marker keeps it from being moved aside, and is written even if `remember` has failed.
            let remembered = voter_check::remember(&dir, &cluster, &answers, &BTreeSet::new());
            if must_keep {
                keep_data(&dir, true)?;
            }
            remembered.map(drop)
        })
        .await;
        return successor;
    }

    // Without an agent, the marker is set while the server may have writes that the others lack. This removes it only
    // once every voter lists this server again, even if it is from an earlier run. An agent that returns and confirms
    // the server has it removed too.
    let has_all_voters = answers
        .iter()
        .all(|voter| voter.answer == Answer::ListsServer);
    if !view.is_supervised && (must_keep || has_all_voters) {
        write(move || keep_data(&dir, must_keep)).await;
    }
    None
}

/// Sets or removes the marker that keeps the data from being moved aside.
pub(super) fn keep_data(dir: &Path, must_keep: bool) -> io::Result<()> {
    let path = dir.join(EJECTED_FILE);
    match fs::read(&path) {
        Err(_) if must_keep => atomic_file::replace(&path, MARKER, 0o644),
        Ok(content) if content == MARKER && !must_keep => fs::remove_file(&path),
        Ok(_) | Err(_) => Ok(()),
    }
}

async fn write(change: impl FnOnce() -> io::Result<()> + Send + 'static) {
    if let Ok(Ok(Err(error))) = timeout(WRITE_TIMEOUT, spawn_blocking(change)).await {
        writeln!(
            io::stderr(),
            "chronik-agent: warning: cannot record what the other voters show: {error}"
        )
        .ok();
    }
}

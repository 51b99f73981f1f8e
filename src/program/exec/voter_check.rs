//! Asks the other voters' servers which cluster they serve, and stores what [`Successors`] must remember.

use std::{collections::BTreeSet, fs, io, path::Path, time::Duration};

use chronik_core::node::Endpoints;
use chronik_os::atomic_file;
use chronik_rules::launch::{
    Reply,
    successors::{Successors, VoterAnswer},
};
use chronik_servers::{Identity, launch::data_dir::SUCCESSORS_FILE, port_check, server_addresses};
use futures_util::future::join_all;
use serde::{Deserialize, Serialize};
use tokio::time::timeout;

use super::{decision::Decision, local_server::LocalServer, resume_record::ResumeRecord, tls};

/// How long a voter may take to answer before its ports are checked. etcd logs each of those bare connections.
const PORT_CHECK_DELAY: Duration = Duration::from_millis(300);
/// How long a voter that accepts the connection may take to answer.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(2);
const VERSION: u32 = 2;
/// The first version, which stored any server that had a voter's name.
const UNIDENTIFIED_VERSION: u32 = 1;
const MODE: u32 = 0o600;

#[derive(Debug, Clone)]
pub(super) struct OtherVoter {
    pub(super) name: String,
    pub(super) endpoints: Endpoints,
}

#[derive(Debug, Serialize, Deserialize)]
struct Stored {
    version: u32,
    /// The cluster of the data to which the evidence applies.
    cluster: String,
    voters: Successors,
}

/// Returns the voters other than the local server.
pub(super) fn other_voters(server: &LocalServer, decision: &Decision) -> Vec<OtherVoter> {
    let response = &decision.response;
    let mut voters = Vec::new();
    for voter in response.voters.iter().flatten() {
        if voter.id == Some(server.info.id) {
            continue;
        }

        // A voter without a name is known by its first address.
        let name = match &voter.name {
            Some(name) => Some(name.to_string()),
            None => voter.endpoints.values().next().cloned(),
        };
        if let Some(name) = name {
            voters.push(OtherVoter {
                name,
                endpoints: voter.endpoints.clone(),
            });
        }
    }

    // Without a reported voter list, as under a wrong --cluster, the agent knows only the voters that it can reach, so
    // the members that the local data lists are added. A server that is told to recover alone has given those up.
    if response.config_index == 0
        && !response.recover
        && let Some(peers) = server.peer_inspection()
    {
        for (name, endpoints) in peers.stored_members(&server.dirs) {
            let mut listed = response.voters.iter().flatten();
            let is_listed = listed.any(|voter| share_address(&voter.endpoints, &endpoints));
            if !is_listed {
                voters.push(OtherVoter { name, endpoints });
            }
        }
    }

    voters.retain(|voter| voter.name != server.info.config.node_name.as_str());
    voters
}

/// Asks all `voters` at once. `me` is the identity in the local data, if the driver can read one.
pub(super) async fn ask(
    server: &LocalServer,
    me: Option<&Identity>,
    voters: &[OtherVoter],
) -> Vec<VoterAnswer> {
    let requests = voters
        .iter()
        .map(|voter| Box::pin(ask_voter(server, me, voter)));
    let replies = join_all(requests).await;
    let own_cluster = me.and_then(|me| me.group.parse().ok());

    voters
        .iter()
        .zip(replies)
        .map(|(voter, reply)| VoterAnswer {
            name: voter.name.clone(),
            answer: reply.classify(own_cluster),
        })
        .collect()
}

/// Connects to those of `endpoints` at which this kind of server listens.
pub(super) async fn check_ports(server: &LocalServer, endpoints: &Endpoints) -> Reply {
    let kind = server.flag().map(|flag| flag.kind());
    port_check::check(server_addresses(kind, endpoints)).await
}

/// Asks one voter's server for its cluster and members, and compares them with `me`, the identity in the local data. If
/// there is no such identity, or this kind of server cannot be asked, only the voter's ports are checked.
async fn ask_voter(server: &LocalServer, me: Option<&Identity>, voter: &OtherVoter) -> Reply {
    let check_port = || check_ports(server, &voter.endpoints);
    let Some(me) = me else {
        return check_port().await;
    };
    let Some(peers) = server.peer_inspection() else {
        return check_port().await;
    };

    let mut request = Box::pin(timeout(
        ANSWER_TIMEOUT,
        peers.members_at(&voter.endpoints, &server.command),
    ));
    let early_result = timeout(PORT_CHECK_DELAY, &mut request).await;
    let is_pending = early_result.is_err();
    let mut listed = early_result.ok().and_then(Result::ok).flatten();

    // Without a prompt answer, the ports show whether the voter is running at all.
    if listed.is_none() {
        let port = check_port().await;
        if !port.is_listening() {
            return port;
        }
        if is_pending {
            listed = request.await.ok().flatten();
        }
    }

    let Some((cluster, members)) = listed else {
        let newer_ca = tls::find_newer_ca(server, &voter.name, &voter.endpoints).await;
        return newer_ca.unwrap_or(Reply::Open);
    };

    // An adopted server keeps its own name, which need not be its agent's. Names matter only in another cluster.
    let mut names = vec![voter.name.clone()];
    if cluster != me.group {
        for (name, endpoints) in peers.stored_members(&server.dirs) {
            if share_address(&endpoints, &voter.endpoints) {
                names.push(name);
            }
        }
    }

    let Ok(cluster) = cluster.parse() else {
        return Reply::Open;
    };
    Reply::Members {
        cluster,
        has_local_server: members.iter().any(|listed| listed.member == me.member),
        has_voter_name: members.iter().any(|listed| names.contains(&listed.name)),
    }
}

fn share_address(one: &Endpoints, other: &Endpoints) -> bool {
    one.values()
        .any(|address| other.values().any(|candidate| candidate == address))
}

/// Returns the stored successors of `cluster`: the voters that were last seen serving a newer cluster, and that keep
/// the local server from starting. The set is empty if the file is missing or is about another cluster.
pub(super) fn load(dir: &Path, cluster: &str) -> io::Result<Successors> {
    let bytes = match fs::read(dir.join(SUCCESSORS_FILE)) {
        Ok(bytes) => bytes,
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(Successors::default()),
        Err(error) => return Err(error),
    };

    let stored: Stored = serde_json::from_slice(&bytes)?;
    // Such a file may be about a neighbour. The resume record was deleted when it was written, so the server still
    // waits for its agent's decision.
    if stored.version == UNIDENTIFIED_VERSION {
        return Ok(Successors::default());
    }
    if stored.version != VERSION {
        return Err(io::Error::other(format!(
            "it has the unknown version {}",
            stored.version
        )));
    }
    Ok(if stored.cluster == cluster {
        stored.voters
    } else {
        Successors::default()
    })
}

/// Updates the stored successors, the voters seen serving a newer cluster, from `answers`, and returns the result. The
/// set is cleared if one of its voters turns out to be in `cluster`, or no longer shows a newer cluster and is among
/// `agreeing`, the voters whose agents are in contact. Any successor revokes the resume record, so that the server
/// cannot restart without its agent.
pub(super) fn remember(
    dir: &Path,
    cluster: &str,
    answers: &[VoterAnswer],
    agreeing: &BTreeSet<String>,
) -> io::Result<Successors> {
    let stored = load(dir, cluster)?;
    let mut voters = stored.clone();
    voters.observe(answers, agreeing);

    if voters.first().is_none() {
        // A file that cannot be deleted is judged again before the next start.
        fs::remove_file(dir.join(SUCCESSORS_FILE)).ok();
        return Ok(voters);
    }

    // This comes first, because it needs no free space.
    ResumeRecord::revoke(dir);
    if voters != stored {
        let record = Stored {
            version: VERSION,
            cluster: cluster.to_owned(),
            voters: voters.clone(),
        };
        atomic_file::replace(
            &dir.join(SUCCESSORS_FILE),
            &serde_json::to_vec(&record)?,
            MODE,
        )?;
    }
    Ok(voters)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn file_of_version_1_holds_no_server_back() {
        let dir = Path::new(env!("CARGO_MANIFEST_DIR"))
            .join("tests/golden/state/auxiliary-files/successors-1");

        assert_eq!(load(&dir, "cdf818194e3a8c32").unwrap().first(), None);
    }

    #[test]
    fn file_of_version_2_applies_only_to_its_cluster() {
        let dir = Path::new(env!("CARGO_MANIFEST_DIR"))
            .join("tests/golden/state/auxiliary-files/successors-2");

        assert_eq!(load(&dir, "cdf818194e3a8c32").unwrap().first(), Some("h3"));
        assert_eq!(load(&dir, "1f").unwrap().first(), None);
    }
}

//! Supports any other server through user-supplied hook programs. The `members` program in the hooks directory queries
//! the server and prints the result as JSON.

pub(super) mod descriptor;

use std::{
    collections::BTreeMap,
    fs,
    path::{Path, PathBuf},
    time::Duration,
};

use chronik_providers::text;
use rustix::fs::{Access, access};
use serde::{Deserialize, Serialize};
use tokio::process::Command;

use super::{
    driver::{
        DataError, Driver, Fault, Identity, MemberChange, SERVER_POLL_TIMEOUT, ServerChangeFuture,
        ServerDataDirs, ServerMember, ServerPollFuture, ServerPollResult, ServerRequestError,
    },
    kind::Kind,
    subprocess,
};
use crate::{admission, bootstrap::InitialConfig, node::Endpoints};

const MEMBERS: &str = "members";
const ADMIT: &str = "admit";
const REMOVE: &str = "remove";
/// The membership changes available through hooks. Learners are not supported, because no hook promotes a member.
const CAPABILITIES: admission::ReconfigCapabilities =
    admission::ReconfigCapabilities { learner_room: 0, can_swap: false, admits_beside_the_dead: true };
/// Timeout for one hook program. The rest of the poll timeout is reserved for terminating it.
const HOOK_TIMEOUT: Duration = SERVER_POLL_TIMEOUT.saturating_sub(Duration::from_millis(500));
/// Maximum size of a hook's output. A list of a hundred members with long names takes a tenth of this.
const MAX_OUTPUT_BYTES: usize = 256 << 10;

/// The driver that runs the hook programs for the local server.
#[derive(Debug)]
struct Hooks {
    dir: PathBuf,
    own: Endpoints,
}

/// The JSON document that each hook receives on standard input.
#[derive(Debug, Default, Serialize)]
struct ServerHookInput<'a> {
    endpoints: BTreeMap<&'a str, &'a str>,
    /// For `remove`: the member to remove.
    #[serde(skip_serializing_if = "Option::is_none")]
    member: Option<&'a str>,
    /// For `admit`: the joining server's human-readable name.
    #[serde(skip_serializing_if = "Option::is_none")]
    name: Option<&'a str>,
    /// For `admit`: the joining server's peer address.
    #[serde(skip_serializing_if = "Option::is_none")]
    address: Option<&'a str>,
    /// For `admit`: the joining server's numeric id, if members have them.
    #[serde(skip_serializing_if = "Option::is_none")]
    number: Option<u16>,
}

/// The JSON document that the `members` hook prints on standard output.
#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
struct MembersHookOutput {
    /// The cluster id, if the server was configured with it. If empty, the server is assumed to be in the agent's
    /// cluster.
    #[serde(default)]
    group: String,
    /// This server's own member id.
    member: String,
    #[serde(default)]
    version: Option<String>,
    #[serde(default)]
    leader: Option<String>,
    #[serde(default)]
    index: Option<u64>,
    members: Vec<MembersHookEntry>,
    #[serde(default)]
    troubles: Vec<String>,
}

#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
struct MembersHookEntry {
    member: String,
    #[serde(default)]
    name: String,
    address: String,
    #[serde(default = "votes")]
    votes: bool,
    /// The member's numeric id, for servers that need small integer ids.
    #[serde(default)]
    number: Option<u16>,
    /// Whether the member is up; `None` if the server does not say.
    #[serde(default)]
    up: Option<bool>,
}

fn votes() -> bool {
    true
}

/// Checks that `members` is executable, and also the optional programs that exist.
fn check(dir: &Path) -> Result<(), String> {
    let optional = [ADMIT, REMOVE].map(|program| dir.join(program)).into_iter().filter(|path| path.exists());
    for path in [dir.join(MEMBERS)].into_iter().chain(optional) {
        let regular = fs::metadata(&path).and_then(|metadata| text::require_regular(&metadata));
        let executable = regular.and_then(|()| Ok(access(&path, Access::EXEC_OK)?));
        executable.map_err(|error| format!("hook {} is not executable: {error}", path.display()))?;
    }
    Ok(())
}

impl Hooks {
    /// Creates a driver for the hooks in `dir`, for an agent that advertises `own`.
    fn new(dir: PathBuf, own: &Endpoints) -> Self {
        Self { dir, own: own.clone() }
    }

    async fn members(&self) -> Result<ServerPollResult, ServerRequestError> {
        let output = self.run(MEMBERS, ServerHookInput::default()).await?;
        let parsed = text::decode(&output).and_then(|output| Ok(serde_json::from_str(&output)?));
        let found: MembersHookOutput =
            parsed.map_err(|error| self.fault(MEMBERS, Fault::NotUnderstood(error.to_string())))?;
        let member = |listed: MembersHookEntry| ServerMember {
            member: listed.member,
            name: listed.name,
            addresses: vec![listed.address],
            votes: listed.votes,
            number: listed.number,
            has_run: None,
            is_up: listed.up,
        };
        Ok(ServerPollResult {
            identity: Identity { group: found.group, member: found.member },
            version: found.version,
            leader: found.leader,
            index: found.index,
            list_version: None,
            members: found.members.into_iter().map(member).collect(),
            troubles: found.troubles,
        })
    }

    async fn change_members(&self, change: &MemberChange) -> Result<(), ServerRequestError> {
        match change {
            MemberChange::Admit { name, address, number, .. } => {
                let request = ServerHookInput {
                    name: Some(name),
                    address: Some(address),
                    number: *number,
                    ..ServerHookInput::default()
                };
                self.run(ADMIT, request).await.map(|_| ())
            }
            MemberChange::Remove { member, .. } => {
                let request = ServerHookInput { member: Some(member), ..ServerHookInput::default() };
                self.run(REMOVE, request).await.map(|_| ())
            }
            MemberChange::Promote { .. } | MemberChange::Swap { .. } | MemberChange::Move { .. } => {
                let problem = "hooks cannot promote a member or change its address".to_owned();
                Err(self.fault("", Fault::Program(problem)))
            }
        }
    }

    async fn run(&self, program: &str, request: ServerHookInput<'_>) -> Result<Vec<u8>, ServerRequestError> {
        let endpoints = self.own.iter().map(|(name, address)| (name.as_str(), address.as_str())).collect();
        let input = serde_json::to_vec(&ServerHookInput { endpoints, ..request })
            .expect("strings and numbers always serialise");
        let result =
            subprocess::run(Command::new(self.dir.join(program)), &input, HOOK_TIMEOUT, MAX_OUTPUT_BYTES)
                .await;
        result.map_err(|failure| self.fault(program, failure.into()))
    }

    fn fault(&self, program: &str, fault: Fault) -> ServerRequestError {
        ServerRequestError { place: self.place(), path: format!("/{program}"), fault }
    }
}

impl Driver for Hooks {
    fn kind(&self) -> Kind {
        Kind::Hooks
    }

    fn place(&self) -> String {
        self.dir.display().to_string()
    }

    fn look(&self, place: &ServerDataDirs) -> Result<Option<Identity>, DataError> {
        let problem =
            "with --server hooks=DIR, the agent cannot tell which server the data belongs to".to_owned();
        Err(DataError { path: place.dir.clone(), problem })
    }

    /// Returns the values that the `members` hook may print as its cluster identifier if the server belongs to the
    /// cluster bootstrapped from `initial_config`. These are that cluster's id, and the empty string for servers that
    /// do not name their cluster.
    fn founded_as(&self, initial_config: &InitialConfig) -> Vec<String> {
        vec![initial_config.id().to_string(), String::new()]
    }

    fn ask(&self) -> ServerPollFuture<'_> {
        Box::pin(self.members())
    }

    /// Enables membership changes if the `admit` and `remove` hooks both exist. This is checked on each call, so newly
    /// installed hooks take effect immediately.
    fn ability(&self) -> Option<admission::ReconfigCapabilities> {
        let is_there = |program: &&str| self.dir.join(program).exists();
        [ADMIT, REMOVE].iter().all(is_there).then_some(CAPABILITIES)
    }

    fn change<'a>(&'a self, change: &'a MemberChange, _: Option<u64>) -> ServerChangeFuture<'a> {
        Box::pin(self.change_members(change))
    }
}

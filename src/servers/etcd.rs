//! The driver for etcd 3.4 and later.

mod backup;
mod capabilities;
mod client;
pub(super) mod data;
pub(super) mod descriptor;
mod maintenance;
pub(super) mod security;
pub(super) mod settings;
mod status;

use std::{collections::BTreeMap, path::PathBuf, time::Duration};

use chronik_core::{
    bootstrap::{InitialConfig, ServerId},
    node::Endpoints,
    server_version::MinorVersion,
};
use chronik_rules::{admission, planner::unused_spelling};
use futures_util::future::BoxFuture;
use prost::Message;
use serde::Serialize;
use tokio::sync::watch;

use self::{
    client::authenticated_client::{Session, is_refusal},
    client::messages::{
        ADD, AddRequest, Empty, MOVE_LEADER, MemberRequest, Method, MoveLeaderRequest, PROMOTE,
        REMOVE, UPDATE, hex,
    },
    client::peer_client::{EtcdPeerClient, other_members},
    status::local_member::LocalEtcdMember,
};
use super::{
    client::http::Client,
    driver::{
        CHANGE_TIMEOUT, DataError, Driver, Fault, Identity, MemberChange, PROBE_TIMEOUT,
        SERVER_POLL_TIMEOUT, ServerChangeFuture, ServerDataDirs, ServerMember, ServerPollFuture,
        ServerPollResult, ServerRequestError, UpMembersFuture,
    },
    health_check_results::{DatabaseUsage, MemberHealth, WriteCheck},
    kind::Kind,
    running_settings::{RunningSettings, SERVER_NAME, SettingsFuture},
};
use crate::default_endpoints::etcd::PEER;

/// The membership changes that every supported etcd version allows: at most one learner, one change at a time, and no
/// new member while a voter is disconnected. Versions 3.5.30 and 3.6.11 relax the last rule, but still refuse a new
/// member if one of three voters is down.
const CAPABILITIES: admission::ReconfigCapabilities = admission::ReconfigCapabilities {
    learner_room: 1,
    can_swap: false,
    admits_beside_the_dead: false,
};

/// The space that etcd preallocates for its write-ahead log: the current segment and the next.
const WAL_BYTES: u64 = 2 * 64_000_000;

/// The driver of one etcd member.
#[derive(Debug)]
struct Etcd {
    version: status::cluster_version::ClusterVersionReader,
    local: LocalEtcdMember,
}

impl Etcd {
    /// Creates a driver for the member at `client`, whose agent advertises `own`.
    fn new(client: Client, own: &Endpoints) -> Self {
        let address = PEER.of(own).map(|(_, address)| address.to_owned());
        Self {
            version: Default::default(),
            local: LocalEtcdMember {
                peers: EtcdPeerClient::new(client.clone()),
                session: Session::new(client),
                address,
                data_version: Default::default(),
                reported_id: Default::default(),
                served_at: Default::default(),
                is_leaderless: Default::default(),
                database_bytes: watch::Sender::new(None),
            },
        }
    }

    /// Submits one membership change to etcd. The agent calls this only while its member leads. So if the member to
    /// remove is the local one, this transfers the leadership instead and then fails, and the new leader's agent
    /// removes it.
    async fn change_members(&self, change: &MemberChange) -> Result<(), ServerRequestError> {
        let poll = self.local.read_from_api().await?;

        match change {
            MemberChange::Admit { address, votes, .. } => {
                let request = AddRequest {
                    peer_urls: vec![self.local.peers.url(address)],
                    is_learner: !votes,
                };
                self.submit(ADD, &request).await
            }
            MemberChange::Promote { member } => {
                let request = self.member_request(member, Vec::new())?;
                self.submit(PROMOTE, &request).await
            }
            MemberChange::Remove { member, .. } => {
                // A leader that removes itself from a cluster of two can stop before the other member learns of the
                // commit.
                if *member == poll.identity.member {
                    let leader = self.transfer_leadership(&poll).await?;
                    return Err(self.refusal(&format!(
                        "leadership moved to {}, whose agent will remove this member",
                        leader.name
                    )));
                }

                let request = self.member_request(member, Vec::new())?;
                self.submit(REMOVE, &request).await
            }
            MemberChange::Swap { .. } => Err(self.refusal("etcd cannot make two changes at once")),
            MemberChange::Move { member, address } => {
                // Some etcd versions drop the learner flag when they update a member's address.
                let is_learner = poll
                    .members
                    .iter()
                    .any(|listed| listed.member == *member && !listed.votes);
                if is_learner && !self.can_move_learner(&poll) {
                    return Err(self.refusal(
                        "a member's etcd version may mark a learner with a new address as a voter",
                    ));
                }

                let listed = poll.members.iter().flat_map(|member| &member.addresses);
                let listed = Vec::from_iter(listed.map(String::as_str));
                let url = self.local.peers.url(&unused_spelling(address, &listed));
                let request = self.member_request(member, vec![url])?;
                self.submit(UPDATE, &request).await
            }
        }
    }

    /// Builds a request about `member`, an id in hexadecimal. `peer_urls` is empty except in an update of its address.
    fn member_request(
        &self,
        member: &str,
        peer_urls: Vec<String>,
    ) -> Result<MemberRequest, ServerRequestError> {
        let id = self.parse_id(member)?;
        Ok(MemberRequest { id, peer_urls })
    }

    /// Transfers leadership from the local member to a running voter, and returns that voter.
    async fn transfer_leadership<'a>(
        &self,
        poll: &'a ServerPollResult,
    ) -> Result<&'a ServerMember, ServerRequestError> {
        let health = self.probe(poll).await;
        let Some(target) = successor(poll, &health) else {
            return Err(self.refusal("cannot transfer leadership: no other voter is running"));
        };

        self.move_leader(&target.member).await?;
        Ok(target)
    }

    async fn move_leader(&self, member: &str) -> Result<(), ServerRequestError> {
        let target = self.parse_id(member)?;
        self.submit(MOVE_LEADER, &MoveLeaderRequest { target })
            .await
    }

    async fn submit(
        &self,
        method: Method,
        request: &(impl Message + Serialize),
    ) -> Result<(), ServerRequestError> {
        self.local
            .session
            .call(method, request, CHANGE_TIMEOUT)
            .await
            .map(|Empty {}| ())
    }

    fn parse_id(&self, member: &str) -> Result<u64, ServerRequestError> {
        u64::from_str_radix(member, 16)
            .map_err(|_| self.refusal(&format!("invalid member id {member:?}")))
    }

    fn refusal(&self, problem: &str) -> ServerRequestError {
        self.local.error("", Fault::refused(problem))
    }

    /// Limits the total time of an operation that takes several requests.
    fn with_timeout<'a, T: 'a>(
        &'a self,
        limit: Duration,
        operation: BoxFuture<'a, Result<T, ServerRequestError>>,
    ) -> BoxFuture<'a, Result<T, ServerRequestError>> {
        Box::pin(async move {
            let result = tokio::time::timeout(limit, operation).await;
            result.unwrap_or_else(|_| Err(self.local.error("", Fault::Silent(limit))))
        })
    }
}

/// Chooses the voter to transfer leadership to: the next running voter after the local member, in id order. Repeated
/// transfers therefore reach every running voter.
///
/// If no other voter is known to be up, one whose health is unknown is chosen. That is safe, because Raft abandons a
/// transfer to a member that does not catch up.
fn successor<'a>(poll: &'a ServerPollResult, health: &MemberHealth) -> Option<&'a ServerMember> {
    let me = &poll.identity.member;
    let mut other_voters: Vec<&ServerMember> = poll
        .members
        .iter()
        .filter(|member| member.votes && member.member != *me)
        .collect();

    // Begin after the local member and wrap around: `false` sorts first, so the lower ids come last.
    other_voters.sort_by_key(|&voter| (voter.member < *me, &voter.member));

    let first_up = other_voters
        .iter()
        .find(|voter| health.up.contains(&voter.member));
    // A voter's health is unknown if its peer port listens, but rejects the agent or is not understood.
    let first_unknown = other_voters
        .iter()
        .find(|voter| health.unknown.contains_key(&voter.member));
    first_up.or(first_unknown).copied()
}

/// Returns the local member's entry in the member list of `poll`.
fn own_entry(poll: &ServerPollResult) -> Option<&ServerMember> {
    poll.members
        .iter()
        .find(|member| member.member == poll.identity.member)
}

/// Returns true if `MemberUpdate` preserves the learner flag in this etcd version.
fn can_update_learner(version: &str) -> bool {
    let numbers: Vec<u32> = version
        .split('.')
        .map_while(|part| part.parse().ok())
        .collect();
    match numbers[..] {
        [3, 5, patch] => patch >= 31,
        // Tuples compare field by field, as versions do.
        [major, minor, patch] => (major, minor, patch) >= (3, 6, 12),
        _ => false,
    }
}

/// Returns the directory of etcd's write-ahead log.
fn wal_dir(place: &ServerDataDirs) -> PathBuf {
    place
        .log_dir
        .clone()
        .unwrap_or_else(|| place.dir.join("member/wal"))
}

impl Driver for Etcd {
    fn observe_local_id(&self, id: Option<&ServerId>) {
        self.local.reported_id.send_replace(id.cloned());
    }

    fn kind(&self) -> Kind {
        Kind::Etcd
    }

    fn place(&self) -> String {
        self.local.session.client.url().to_string()
    }

    fn look(&self, place: &ServerDataDirs) -> Result<Option<Identity>, DataError> {
        let ids = data::wal::identity(&wal_dir(place))?;
        Ok(ids.map(|ids| Identity {
            group: hex(ids.cluster),
            member: hex(ids.member),
        }))
    }

    /// Returns the write-ahead log directory. etcd writes its first log elsewhere, and then renames it into place
    /// atomically.
    fn first_filled(&self, place: &ServerDataDirs) -> PathBuf {
        wal_dir(place)
    }

    fn last_entry(&self, place: &ServerDataDirs) -> Result<Option<u64>, DataError> {
        data::wal::last_entry(&wal_dir(place))
    }

    /// Returns the ids that a cluster founded from `initial_config` can have: one for `http` and one for `https` peer
    /// URLs. Returns none if a founder has no peer endpoint.
    fn founded_as(&self, initial_config: &InitialConfig) -> Vec<String> {
        let mut peer_addresses = Vec::new();
        for founder in initial_config.founders().iter() {
            let Some((_, address)) = PEER.of(&founder.endpoints) else {
                return Vec::new();
            };
            peer_addresses.push(address);
        }

        // The cluster id depends on the scheme of the peer URLs, which the initial configuration does not include.
        // The template passes the agents' cluster id to etcd as its cluster token.
        let token = initial_config.id().to_string();
        let mut cluster_ids = Vec::new();
        for scheme in ["http", "https"] {
            let urls = peer_addresses
                .iter()
                .map(|address| format!("{scheme}://{address}"));
            cluster_ids.push(hex(data::cluster_id::compute_cluster_id(urls, &token)));
        }
        cluster_ids
    }

    /// Returns the settings that an adopted cluster keeps: this member's name, and the peer URL scheme, which all
    /// members share. Each is empty if the member list does not give it.
    fn running_settings<'a>(&'a self, poll: &'a ServerPollResult) -> SettingsFuture<'a> {
        let me = own_entry(poll);
        let name = me.map_or("", |me| &me.name);
        let peer_url = me
            .and_then(|me| me.addresses.first())
            .map(|address| self.local.peers.url(address))
            .unwrap_or_default();
        let peer_scheme = peer_url.split(':').next().unwrap_or_default();

        let settings = RunningSettings::default()
            .own(SERVER_NAME, name)
            .shared("peer_scheme", peer_scheme);
        Box::pin(std::future::ready(Ok(settings)))
    }

    fn check_adoption<'a>(
        &'a self,
        poll: &'a ServerPollResult,
        _: &'a Endpoints,
    ) -> BoxFuture<'a, Result<(), String>> {
        // A joining member must list every peer URL of every member, and the agents announce only one.
        let result = if let Some(me) = own_entry(poll)
            && me.addresses.len() > 1
        {
            Err(format!(
                "etcd has several peer URLs; keep one with \
                 `etcdctl member update {} --peer-urls=URL`",
                me.member
            ))
        } else {
            Ok(())
        };
        Box::pin(std::future::ready(result))
    }

    fn ask(&self) -> ServerPollFuture<'_> {
        self.ask_among(&[])
    }

    fn ask_among<'a>(&'a self, known: &'a [ServerId]) -> ServerPollFuture<'a> {
        self.with_timeout(SERVER_POLL_TIMEOUT, Box::pin(self.local.read_state(known)))
    }

    fn ability(&self) -> Option<admission::ReconfigCapabilities> {
        Some(CAPABILITIES)
    }

    fn sight<'a>(&'a self, poll: &'a ServerPollResult) -> UpMembersFuture<'a> {
        Box::pin(async { self.probe(poll).await.up })
    }

    fn probe<'a>(&'a self, poll: &'a ServerPollResult) -> BoxFuture<'a, MemberHealth> {
        let Identity { group, member: me } = &poll.identity;
        let others = other_members(poll);
        Box::pin(async move {
            let mut health = self.local.peers.probe(group, &others).await;
            health.up.insert(me.clone());
            health
        })
    }

    fn check_writes<'a>(&'a self, poll: &'a ServerPollResult) -> BoxFuture<'a, WriteCheck> {
        Box::pin(status::progress::check_writes(&self.local, poll))
    }

    fn acknowledgements<'a>(
        &'a self,
        poll: &'a ServerPollResult,
    ) -> BoxFuture<'a, BTreeMap<String, bool>> {
        Box::pin(async {
            let answers = tokio::time::timeout(
                PROBE_TIMEOUT,
                status::progress::acknowledgements(&self.local, poll),
            );
            answers.await.ok().flatten().unwrap_or_default()
        })
    }

    fn cluster_version(&self) -> BoxFuture<'_, Option<MinorVersion>> {
        Box::pin(self.version.read(&self.local))
    }

    fn has_comparable_index(&self) -> bool {
        true
    }

    fn data_version(&self) -> Option<u64> {
        Some(*self.local.data_version.borrow())
    }

    fn data_bytes(&self) -> Option<u64> {
        self.local
            .database_bytes
            .borrow()
            .map(|bytes| bytes.saturating_add(WAL_BYTES))
    }

    fn quota_usage(&self) -> BoxFuture<'_, Option<DatabaseUsage>> {
        Box::pin(async {
            let database = maintenance::space::read(&self.local.session.client)
                .await
                .ok()?;
            let percent = database.percent()?;
            Some(DatabaseUsage { percent })
        })
    }

    fn hand_over<'a>(
        &'a self,
        _: &'a ServerPollResult,
        successor: &'a str,
    ) -> Option<ServerChangeFuture<'a>> {
        let transfer = self.move_leader(successor);
        Some(self.with_timeout(CHANGE_TIMEOUT, Box::pin(transfer)))
    }

    fn request_leadership<'a>(
        &'a self,
        poll: &'a ServerPollResult,
    ) -> Option<ServerChangeFuture<'a>> {
        Some(self.with_timeout(
            CHANGE_TIMEOUT,
            Box::pin(maintenance::takeover::request(&self.local, poll)),
        ))
    }

    fn can_move_learner(&self, poll: &ServerPollResult) -> bool {
        // Every member applies the update, so each one needs a version that preserves the learner flag. A voter of
        // unknown version prevents the move. A learner of unknown version does not, because one that has moved cannot
        // be asked.
        let has_fix = |member: &ServerMember| match self.local.peers.known_version(member) {
            Some(version) => can_update_learner(&version),
            None => !member.votes,
        };
        poll.version.as_deref().is_some_and(can_update_learner)
            && other_members(poll).into_iter().all(has_fix)
    }

    /// Transfers leadership if etcd refused a membership change with "unhealthy cluster".
    ///
    /// An etcd leader can wrongly keep a peer marked as inactive, if a request to it times out after it has
    /// reconnected. The leader then refuses changes indefinitely. Only that leader has the mark, so a new leader
    /// accepts the change.
    fn clear_stuck_leader<'a>(
        &'a self,
        poll: &'a ServerPollResult,
        refusal: &ServerRequestError,
    ) -> Option<ServerChangeFuture<'a>> {
        if !is_refusal(refusal, "unhealthy cluster") {
            return None;
        }

        let transfer = async { self.transfer_leadership(poll).await.map(|_| ()) };
        Some(self.with_timeout(CHANGE_TIMEOUT, Box::pin(transfer)))
    }

    fn change<'a>(&'a self, change: &'a MemberChange, _: Option<u64>) -> ServerChangeFuture<'a> {
        self.with_timeout(CHANGE_TIMEOUT, Box::pin(self.change_members(change)))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn learner_is_updated_only_on_versions_with_the_fix() {
        for version in ["3.5.31", "3.6.12", "3.7.1"] {
            assert!(can_update_learner(version), "{version}");
        }
        for version in ["3.4.45", "3.5.30", "3.6.11", "3.7.0-alpha.0", ""] {
            assert!(!can_update_learner(version), "{version}");
        }
    }

    #[test]
    fn leadership_goes_to_the_next_running_voter() {
        let members = r#"[{"id":1},{"id":2},{"id":3,"isLearner":true},{"id":4}]"#;
        let members: Vec<client::messages::Member> = serde_json::from_str(members).unwrap();
        let poll = ServerPollResult {
            identity: Identity {
                group: "a".to_owned(),
                member: "2".to_owned(),
            },
            version: None,
            leader: None,
            index: None,
            list_version: None,
            members: members.into_iter().map(ServerMember::from).collect(),
            troubles: vec![],
        };
        for (up, unknown, expected) in [
            ("1234", "", Some("4")),
            ("123", "4", Some("1")),
            ("2", "13", Some("1")),
            ("23", "", None),
        ] {
            let up = up.chars().map(String::from).collect();
            let unknown = unknown
                .chars()
                .map(|id| (id.to_string(), String::new()))
                .collect();
            let found = successor(&poll, &MemberHealth { up, unknown });
            assert_eq!(found.map(|voter| voter.member.as_str()), expected);
        }
    }
}

//! Reads where the streams and consumers are, including the streams that only stopped servers hold.

use std::{
    collections::{BTreeMap, BTreeSet},
    fmt,
    time::Duration,
};

use chronik_rules::admission::{Placement, Redundancy, ReplicaGroup};
use serde::de::IgnoredAny;
use serde_json::json;
use tokio::time::sleep;

use super::{
    connection::{Connection, JSZ, REQUEST_TIMEOUT},
    handshake::Dialer,
    members::{member_id, members_not_down},
    nkey_auth::User,
    replication_check::{AssetName, Inventory},
    stream_names::{self, KnownStreams, WATCHED},
};
use crate::driver::{Fault, ServerPollResult};

/// How long followers get to reach the position that their leader reported. It allows for several round trips and a
/// disk write.
const CATCH_UP_TIME: Duration = Duration::from_millis(200);

/// The state that is kept from one reading of the placement to the next.
#[derive(Default)]
pub(super) struct PlacementReader {
    /// The connection that is subscribed to [`WATCHED`]. It is taken out while in use, so a timeout discards it.
    watch: Option<Connection>,
    known: KnownStreams,
}

impl PlacementReader {
    /// Returns true if `server` was running at the last reading.
    pub(super) fn has_reported(&self, server: &str) -> bool {
        self.known.reporters.contains(server)
    }

    /// Returns where the replicas of all streams and consumers are, and which of them are current.
    pub(super) async fn read(
        &mut self,
        dialer: &Dialer,
        user: Option<&User>,
        poll: &ServerPollResult,
    ) -> Result<Placement, Fault> {
        // `known` tracks which streams exist, for accounts whose streams cannot be listed while a server is down. This
        // reading counts as failed until it is recorded. `invalidate` forgets the streams if a request may have been
        // missed.
        self.known.begin_inventory();
        if self.read_requests(dialer, user).await.is_err() {
            self.known.invalidate();
        }

        let server = &mut Connection::open(dialer, user).await?;
        if poll.leader.is_none() {
            // There is no placement without a leader. This only decides whether the known streams can still be trusted.
            self.check_contact(server).await?;
            return Err(Fault::Leaderless);
        }

        let running = members_not_down(&poll.members);
        let names_by_id: BTreeMap<_, _> = poll
            .members
            .iter()
            .map(|member| (member_id(&member.member), member.member.clone()))
            .collect();
        let ids = names_by_id.keys().cloned().collect();

        // Followers of a busy stream always trail their leader, so after a problem a second inventory decides. It is
        // measured against the leaders' positions in the first.
        let first = inventory(server, &running).await?;
        let latest = if first.first_problem(&first, &ids).is_some() {
            sleep(CATCH_UP_TIME).await;
            &inventory(server, &running).await?
        } else {
            &first
        };
        // The inventory names servers by peer id, which `map` turns into member names.
        let groups = latest.groups(&first, ids.len());
        let problem = latest.first_problem(&first, &ids);
        let mut placement = Placement::new(groups, problem).map(|id| names_by_id.get(id).cloned());

        let visible = latest.streams();
        let reporters = running.iter().map(|name| (*name).to_owned()).collect();
        self.known.record_inventory(&visible, reporters, ids.len());

        let down: BTreeSet<_> = names_by_id
            .into_values()
            .filter(|name| !running.contains(name.as_str()))
            .collect();
        if !down.is_empty() {
            self.add_stopped_streams(&mut placement, server, dialer, latest, &visible, &down)
                .await;
        }
        Ok(placement)
    }

    /// Adds the streams that exist but are not `visible` on a running server, and so must be on the servers in `down`.
    /// If an account's streams cannot be listed, those tracked from the watched requests are used. If these are unknown
    /// too, `placement` marks the servers in `down` as possibly holding unlisted data, and gives the reason.
    async fn add_stopped_streams(
        &self,
        placement: &mut Placement,
        server: &mut Connection,
        dialer: &Dialer,
        inventory: &Inventory,
        visible: &BTreeSet<AssetName>,
        down: &BTreeSet<String>,
    ) {
        for account in &inventory.accounts {
            let listed = stream_names::list(server, dialer, account).await.ok();
            let Some(existing) = listed.as_ref().or(self.tracked_streams()) else {
                placement.unlisted.clone_from(down);
                placement.pending = Some(format!(
                    "cannot list the streams of account {account} on stopped servers; import its \
                     $JS.API.STREAM.NAMES into the system account, as the manual's NATS page shows"
                ));
                continue;
            };
            for name in existing.difference(visible) {
                if name.account == *account {
                    placement.groups.push(group_on_stopped_servers(name, down));
                }
            }
        }
    }

    /// Returns the streams that may exist according to the watched requests; `None` if a request may have been missed.
    fn tracked_streams(&self) -> Option<&BTreeSet<AssetName>> {
        if self.watch.is_some() {
            self.known.names()
        } else {
            None
        }
    }

    /// Records the requests to create, restore or delete a stream that have arrived since the last call. Subscribes to
    /// them first if there is no working subscription.
    async fn read_requests(&mut self, dialer: &Dialer, user: Option<&User>) -> Result<(), Fault> {
        if let Some(mut watch) = self.watch.take()
            && let Ok(requests) = watch.flush().await
        {
            for request in &requests {
                self.known.record_request(request);
            }
            self.watch = Some(watch);
            return Ok(());
        }

        // Requests may have been missed while there was no subscription.
        self.known.invalidate();
        let mut watch = Connection::open(dialer, user).await?;
        watch.subscribe(&WATCHED).await?;
        for request in &watch.flush().await? {
            self.known.record_request(request);
        }
        self.watch = Some(watch);
        Ok(())
    }

    /// Forgets the streams if the local server may be cut off from a majority that creates more.
    async fn check_contact(&mut self, server: &mut Connection) -> Result<(), Fault> {
        let servers = self.known.reporters.iter().map(String::as_str).collect();
        let replies = server
            .gather::<IgnoredAny>(JSZ, &json!({}), &servers, REQUEST_TIMEOUT)
            .await?;

        let reaches_majority = replies.len() > self.known.members / 2;
        if !reaches_majority {
            self.known.invalidate();
        }
        Ok(())
    }
}

/// Describes a stream that only the servers in `down` hold, so that none of its replicas is current.
fn group_on_stopped_servers(stream: &AssetName, down: &BTreeSet<String>) -> ReplicaGroup {
    // NATS does not say which of several stopped servers hold a stream, so the group is described as needing all of
    // them. With only one stopped server, the stream has its single replica there.
    let redundancy = if down.len() == 1 {
        Redundancy::Movable
    } else {
        Redundancy::Replicated(down.len())
    };
    ReplicaGroup::new(
        stream.to_string(),
        redundancy,
        down.clone(),
        BTreeSet::new(),
    )
}

/// Lists the streams and consumers that the `running` servers hold, in all accounts.
pub(super) async fn inventory(
    server: &mut Connection,
    running: &BTreeSet<&str>,
) -> Result<Inventory, Fault> {
    let options = json!({
        "accounts": true,
        "streams": true,
        "consumer": true,
        "config": true,
        // The default limit is 1024 accounts.
        "limit": i32::MAX,
    });
    let reports = server
        .gather(JSZ, &options, running, REQUEST_TIMEOUT)
        .await?;
    Inventory::new(reports, running).map_err(Fault::Refused)
}

impl fmt::Debug for PlacementReader {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("PlacementReader")
            .field("known", &self.known)
            .finish_non_exhaustive()
    }
}

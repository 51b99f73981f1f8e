//! Reads where the streams and consumers are, including the streams that only stopped servers hold.

use std::{
    collections::{BTreeMap, BTreeSet},
    fmt,
    time::Duration,
};

use chronik_core::admission::{Placement, Redundancy, ReplicaGroup};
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
use crate::servers::driver::{Fault, ServerPollResult};

/// How long followers get to reach the position that their leader reported. It allows for several round trips and a
/// disk write.
const CATCH_UP_TIME: Duration = Duration::from_millis(200);

/// The state that is kept from one reading of the placement to the next.
#[derive(Default)]
pub(super) struct PlacementReader {
    /// The connection that is subscribed to [`WATCHED`]. It is taken while in use, so a timeout discards it.
    watch: Option<Connection>,
    known: KnownStreams,
}

impl PlacementReader {
    /// Returns true if `server` was running at the last reading.
    pub(super) fn has_reported(&self, server: &str) -> bool {
        self.known.reporters.contains(server)
    }

    pub(super) async fn read(
        &mut self,
        dialer: &Dialer,
        user: Option<&User>,
        poll: &ServerPollResult,
    ) -> Result<Placement, Fault> {
        self.known.begin_inventory();
        if self.read_requests(dialer, user).await.is_err() {
            self.known.invalidate();
        }
        let server = &mut Connection::open(dialer, user).await?;
        if poll.leader.is_none() {
            self.check_contact(server).await?;
            return Err(Fault::Leaderless);
        }
        let running = members_not_down(&poll.members);
        let names: BTreeMap<_, _> = poll
            .members
            .iter()
            .map(|it| (member_id(&it.member), it.member.clone()))
            .collect();
        let ids = names.keys().cloned().collect();
        let first = inventory(server, &running).await?;
        let latest = if first.first_problem(&first, &ids).is_some() {
            sleep(CATCH_UP_TIME).await;
            &inventory(server, &running).await?
        } else {
            &first
        };
        let mut placement = Placement::new(
            latest.groups(&first, ids.len()),
            latest.first_problem(&first, &ids),
        )
        .map(|id| names.get(id).cloned());
        let visible = latest.streams();
        self.known.record_inventory(
            &visible,
            running.iter().map(|it| (*it).to_owned()).collect(),
            ids.len(),
        );
        let down: BTreeSet<_> = names
            .into_values()
            .filter(|name| !running.contains(name.as_str()))
            .collect();
        if down.is_empty() {
            return Ok(placement);
        }
        // NATS does not say which of several stopped servers hold a stream.
        let redundancy = if down.len() == 1 {
            Redundancy::Movable
        } else {
            Redundancy::Replicated(down.len())
        };
        let hidden = |name: &AssetName| {
            ReplicaGroup::new(name.to_string(), redundancy, down.clone(), BTreeSet::new())
        };
        for account in &latest.accounts {
            let listed = stream_names::list(server, dialer, account).await.ok();
            let Some(all) = listed
                .as_ref()
                .or(self.known.names().filter(|_| self.watch.is_some()))
            else {
                placement.unlisted.clone_from(&down);
                placement.pending = Some(format!(
                    "cannot list the streams of account {account} on stopped servers; import its $JS.API.STREAM.NAMES \
                     into the system account, as the manual's NATS page shows"
                ));
                continue;
            };
            placement.groups.extend(
                all.difference(&visible)
                    .filter(|it| it.account == *account)
                    .map(hidden),
            );
        }
        Ok(placement)
    }

    /// Records the requests since the last call.
    async fn read_requests(&mut self, dialer: &Dialer, user: Option<&User>) -> Result<(), Fault> {
        if let Some(mut watch) = self.watch.take()
            && let Ok(requests) = watch.flush().await
        {
            requests
                .iter()
                .for_each(|request| self.known.record_request(request));
            self.watch = Some(watch);
            return Ok(());
        }
        self.known.invalidate();
        let mut watch = Connection::open(dialer, user).await?;
        watch.subscribe(&WATCHED).await?;
        watch
            .flush()
            .await?
            .iter()
            .for_each(|request| self.known.record_request(request));
        self.watch = Some(watch);
        Ok(())
    }

    /// Forgets the streams if the local server may be cut off from a majority that creates more.
    async fn check_contact(&mut self, server: &mut Connection) -> Result<(), Fault> {
        let servers = self.known.reporters.iter().map(String::as_str).collect();
        let replies = server
            .gather::<IgnoredAny>(JSZ, &json!({}), &servers, REQUEST_TIMEOUT)
            .await?;
        if replies.len() <= self.known.members / 2 {
            self.known.invalidate();
        }
        Ok(())
    }
}

/// Lists the streams and consumers that the `running` servers hold, in all accounts.
pub(super) async fn inventory(
    server: &mut Connection,
    running: &BTreeSet<&str>,
) -> Result<Inventory, Fault> {
    // The default limit is 1024 accounts.
    let options = json!({"accounts": true, "streams": true, "consumer": true, "config": true, "limit": i32::MAX});
    Inventory::new(
        server
            .gather(JSZ, &options, running, REQUEST_TIMEOUT)
            .await?,
        running,
    )
    .map_err(Fault::Refused)
}

impl fmt::Debug for PlacementReader {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("PlacementReader")
            .field("known", &self.known)
            .finish_non_exhaustive()
    }
}

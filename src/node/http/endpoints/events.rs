//! Handles `GET /v1/events`, which streams changes as Server-Sent Events.
//!
//! Apart from notices, events are the difference between the current state and the state last sent to the client. A
//! slow client receives fewer, coalesced events, but never out of order. Clients in the same state share one encoding.

use std::{pin::pin, sync::Arc, time::Duration};

use axum::{
    body::Body,
    extract::State,
    http::{HeaderMap, Uri},
    response::{IntoResponse, Response},
};
use bytes::Bytes;
use chronik_core::membership::{Member, Membership, Metadata, ReservedTag};
use futures_util::{StreamExt as _, stream};
use tokio::sync::OwnedSemaphorePermit;

use super::{bootstrap, local_server::parse_bool, members, quorum};
use crate::{
    api::{RemovedMember, notices},
    http::{
        request::query::Query,
        response::{cache::CacheKey, json::json, problem::Problem},
        state::Api,
    },
    snapshot::Snapshot,
};

/// Tells a disconnected client to reconnect after a second.
const RETRY_FIELD: &str = "retry: 1000\n\n";
const KEEP_ALIVE_COMMENT: &str = ":\n\n";
/// The interval between keep-alive comments on an idle stream, so that both ends detect a dead connection.
const KEEP_ALIVE_INTERVAL: Duration = Duration::from_secs(15);

/// Handles `GET /v1/events`, a stream of changes. The stream holds a long-poll permit, and gets 503 if none is free.
pub(crate) async fn get(
    State(api): State<Api>,
    uri: Uri,
    headers: HeaderMap,
) -> Result<Response, Problem> {
    let query = Query::parse(&uri, &["servers"])?;
    let lists_servers = parse_bool("servers", query.one("servers")?)?;
    if query.poll()?.is_some() {
        let detail = "`/v1/events` is a stream and does not support long polling: \
                      send `Last-Event-ID` instead of `index`";
        return Err(Problem::bad_request(detail.to_owned()));
    }
    let permit = api.acquire_long_poll_permit()?;
    api.handle.channels.has_clients.send_replace(true);

    let snapshot = api.handle.snapshot();
    let mut cursor = SseCursor::from_last_event_id(&headers, &snapshot);
    // The event id has no place for the verdict, the planners' assessment of the cluster. Only its changes from now on
    // are sent.
    cursor.verdict = api.handle.verdict_index();
    cursor.is_complete = snapshot.view.is_complete();
    let subscriber = SseSubscriber {
        api,
        cursor,
        lists_servers,
        _permit: permit,
    };

    let events = stream::unfold(subscriber, async |mut subscriber: SseSubscriber| {
        let events = subscriber.next().await?;
        Some((events, subscriber))
    });
    let chunks = stream::iter([Bytes::from(RETRY_FIELD)])
        .chain(events)
        .map(Ok::<_, !>);

    let response_headers = [
        ("content-type", "text/event-stream"),
        ("cache-control", "no-cache"),
        // nginx would hold events back until several kilobytes accumulate.
        ("x-accel-buffering", "no"),
    ];
    Ok((response_headers, Body::from_stream(chunks)).into_response())
}

/// A subscriber to the event stream.
struct SseSubscriber {
    api: Api,
    cursor: SseCursor,
    /// True if each `servers-changed` must carry the whole list.
    lists_servers: bool,
    _permit: OwnedSemaphorePermit,
}

impl SseSubscriber {
    /// Waits for the next events, or a keep-alive comment. Returns `None` once the HTTP server is shutting down.
    async fn next(&mut self) -> Option<Bytes> {
        let mut keep_alive = pin!(tokio::time::sleep(KEEP_ALIVE_INTERVAL));
        loop {
            let has_news = |now: &Snapshot| self.cursor.is_behind(&self.api, now);
            let snapshot = tokio::select! {
                changed = self.api.handle.wait_for(has_news) => changed.ok()?,
                () = &mut keep_alive => return Some(KEEP_ALIVE_COMMENT.into()),
                () = self.api.shared.shutdown.wait() => return None,
            };

            let events = self.catch_up(&snapshot);
            if !events.is_empty() {
                return Some(events);
            }
        }
    }

    /// Returns the events for all that has changed between the cursor and `now`, and advances the cursor.
    fn catch_up(&mut self, now: &Arc<Snapshot>) -> Bytes {
        let next = SseCursor::at(now, self.api.handle.verdict_index());
        let last = std::mem::replace(&mut self.cursor, next);

        let variant = format!("{}-{}", last.position(), self.lists_servers);
        let key = CacheKey::new("/v1/events")
            .with_variant(variant)
            .with_snapshot(now)
            .with_version(self.cursor.verdict);
        let cache = &self.api.shared.response_cache;
        cache.get(key, || self.encode_since(last, now)).bytes()
    }

    /// Encodes the events that take a client from `sent` to the cursor. Each id names what has been sent up to its event.
    fn encode_since(&self, mut sent: SseCursor, now: &Arc<Snapshot>) -> Bytes {
        let api = &self.api;
        let mut events = EventWriter::default();

        if sent.membership_index() != Some(now.membership.index) {
            let before = sent.members.replace(now.membership.clone());
            if let Some(before) = &before {
                write_member_changes(&mut events, before, now);
            }
            if before.is_none() || sent.is_complete != now.view.is_complete() {
                events.add("members", &members::cached_body(api, now).bytes());
            }

            // Only the last event carries the id, so a client that disconnects partway receives the full member list
            // again.
            events.set_last_id(&sent.event_id(now));
        }

        if sent.quorum != Some(now.quorum.index) {
            sent.quorum = Some(now.quorum.index);
            events.add("quorum", &quorum::cached_body(api, now).bytes());
            events.set_last_id(&sent.event_id(now));
        }

        if sent.bootstrap != Some(now.founding.index) {
            sent.bootstrap = Some(now.founding.index);
            let body = bootstrap::cached_body(&api.shared.response_cache, now);
            events.add("bootstrap", &body);
            events.set_last_id(&sent.event_id(now));
        }

        for notice in now.notices.new_events(sent.notice) {
            sent.notice = notice.number;
            let short = notice.without_server_list();
            let shown = match &short {
                Some(short) if !self.lists_servers => short,
                Some(_) | None => notice,
            };
            events.add("notice", &json(&notices::Event::of(shown, &now.about)));
            events.set_last_id(&sent.event_id(now));
        }

        // The verdict is the planners' assessment of the cluster. Its event carries the whole status, and has no id.
        if sent.verdict != self.cursor.verdict {
            events.add("verdict", &json(&api.handle.status()));
        }
        events.0.into()
    }
}

/// Events in the format `text/event-stream`. Unlike those of axum, their bytes can be sent to many clients.
#[derive(Default)]
struct EventWriter(Vec<u8>);

impl EventWriter {
    /// Adds an event whose data is one line of JSON, with its newline.
    fn add(&mut self, name: &str, line: &[u8]) {
        self.write(&[b"event: ", name.as_bytes(), b"\ndata: ", line, b"\n"]);
    }

    /// Gives the last event an id, if there is any event.
    fn set_last_id(&mut self, id: &str) {
        let blank_line = self.0.pop();
        if blank_line.is_some() {
            self.write(&[b"id: ", id.as_bytes(), b"\n\n"]);
        }
    }

    fn write(&mut self, parts: &[&[u8]]) {
        for part in parts {
            self.0.extend_from_slice(part);
        }
    }
}

/// The state last sent to a subscriber: the member list, and the indexes of the quorum and the bootstrap decision. A
/// part that is `None` is sent in full.
#[derive(Debug, Default)]
struct SseCursor {
    members: Option<Arc<Membership>>,
    is_complete: bool,
    quorum: Option<u64>,
    bootstrap: Option<u64>,
    /// The number of the last notice.
    notice: u64,
    verdict: u64,
}

impl SseCursor {
    /// Returns the cursor of a client that has been sent everything.
    fn at(now: &Snapshot, verdict: u64) -> Self {
        Self {
            members: Some(now.membership.clone()),
            is_complete: now.view.is_complete(),
            quorum: Some(now.quorum.index),
            bootstrap: Some(now.founding.index),
            notice: now.notices.last(),
            verdict,
        }
    }

    /// Restores the state last sent to a reconnecting client from its `Last-Event-ID`. If the agent has restarted
    /// since, the client receives the full state again.
    fn from_last_event_id(headers: &HeaderMap, now: &Snapshot) -> Self {
        let id = headers
            .get("last-event-id")
            .and_then(|id| id.to_str().ok())
            .unwrap_or_default();

        // The order is that of `event_id`.
        let mut numbers = id.split('-').map(|part| part.parse::<u64>().ok());
        let epoch = numbers.next().flatten();
        let membership = numbers.next().flatten();
        let quorum = numbers.next().flatten();
        let bootstrap = numbers.next().flatten();
        let notice = numbers.next().flatten();

        // A missing or malformed id also ends here. Such a client gets the full state, but no past notices.
        if epoch != Some(now.about.epoch.0) {
            return Self {
                notice: now.notices.last(),
                ..Self::default()
            };
        }

        // Older member lists are not kept, so a client that is behind receives the full list.
        let members = if membership == Some(now.membership.index) {
            Some(now.membership.clone())
        } else {
            None
        };
        Self {
            members,
            is_complete: false,
            quorum,
            bootstrap,
            notice: notice.unwrap_or(0).min(now.notices.last()),
            verdict: 0,
        }
    }

    fn membership_index(&self) -> Option<u64> {
        self.members.as_ref().map(|members| members.index)
    }

    /// Returns a text that is equal for two cursors exactly if their clients need the same events.
    fn position(&self) -> String {
        let indexes = [self.membership_index(), self.quorum, self.bootstrap];
        format!(
            "{indexes:?}-{}-{}-{}",
            self.is_complete, self.notice, self.verdict
        )
    }

    /// Encodes the cursor as `EPOCH-MEMBERSHIP-QUORUM-BOOTSTRAP`, followed by `-NOTICE` once there has been one.
    fn event_id(&self, now: &Snapshot) -> String {
        let membership = self.membership_index().unwrap_or_default();
        let quorum = self.quorum.unwrap_or_default();
        let bootstrap = self.bootstrap.unwrap_or_default();
        let notice = if self.notice == 0 {
            String::new()
        } else {
            format!("-{}", self.notice)
        };

        format!(
            "{}-{membership}-{quorum}-{bootstrap}{notice}",
            now.about.epoch
        )
    }

    fn is_behind(&self, api: &Api, now: &Snapshot) -> bool {
        self.membership_index() != Some(now.membership.index)
            || self.quorum != Some(now.quorum.index)
            || self.bootstrap != Some(now.founding.index)
            || self.notice != now.notices.last()
            || self.verdict != api.handle.verdict_index()
    }
}

/// Writes one event for each member that was added, changed or removed since `before`.
fn write_member_changes(events: &mut EventWriter, before: &Membership, now: &Snapshot) {
    let current = &now.membership.members;

    let new_or_changed = current.values().filter(|member| {
        let previous = before.members.get(&member.id);
        previous.is_none_or(|previous| !eq_ignoring_measurements(previous, member))
    });
    for member in members::to_api_members(now, new_or_changed) {
        events.add("member", &json(&member));
    }

    for member in before.members.values() {
        if !current.contains_key(&member.id) {
            let removed = RemovedMember {
                id: member.id,
                name: member.name.clone(),
            };
            events.add("gone", &json(&removed));
        }
    }
}

/// Returns true if two states of a member are equal, ignoring measurements such as round-trip time, which change
/// constantly.
fn eq_ignoring_measurements(one: &Member, other: &Member) -> bool {
    one.addr == other.addr
        && one.status == other.status
        && one.epoch == other.epoch
        && one.since == other.since
        && one.degraded == other.degraded
        && eq_ignoring_user_events(&one.metadata, &other.metadata)
}

/// User events are sent as notices, and are no change to their sender.
fn eq_ignoring_user_events(one: &Arc<Metadata>, other: &Arc<Metadata>) -> bool {
    let without_events = |metadata: &Metadata| {
        let mut metadata = metadata.clone();
        ReservedTag::Events.write(&mut metadata.tags, None);
        metadata
    };
    Arc::ptr_eq(one, other) || one == other || without_events(one) == without_events(other)
}

#[cfg(test)]
mod tests {
    use axum::http::HeaderName;
    use http_body_util::BodyExt as _;

    use super::*;
    use crate::{http::fixture, notice, services::server_list::ServerList};
    use chronik_core::{membership::MemberStatus, view::UsableServer};

    const NO_LAST_EVENT_ID: Option<&str> = None;

    #[derive(Debug)]
    struct ReceivedEvent {
        name: String,
        id: String,
        data: String,
    }

    async fn subscribe(api: &Api, last: Option<&str>) -> Body {
        subscribe_at("/v1/events", api, last).await
    }

    async fn subscribe_at(path: &str, api: &Api, last: Option<&str>) -> Body {
        let id = last.map(|last| {
            (
                HeaderName::from_static("last-event-id"),
                last.parse().unwrap(),
            )
        });
        let headers = id.into_iter().collect();
        let mut body = get(State(api.clone()), path.parse().unwrap(), headers)
            .await
            .unwrap()
            .into_body();
        let first = body.frame().await.unwrap().unwrap();
        assert_eq!(first.data_ref().unwrap().as_ref(), b"retry: 1000\n\n");
        body
    }

    /// Reads the next `count` events.
    async fn read_events(body: &mut Body, count: usize) -> Vec<ReceivedEvent> {
        let mut text = String::new();
        while text.matches("\n\n").count() < count {
            let frame = body.frame().await.unwrap().unwrap();
            text += std::str::from_utf8(frame.data_ref().unwrap()).unwrap();
        }
        let field = |event: &str, name: &str| {
            let line = event.lines().find_map(|line| line.strip_prefix(name));
            line.unwrap_or_default().to_owned()
        };
        let fields = |event| ReceivedEvent {
            name: field(event, "event: "),
            id: field(event, "id: "),
            data: field(event, "data: "),
        };
        text.trim_end().split("\n\n").map(fields).collect()
    }

    fn names_and_ids(events: &[ReceivedEvent]) -> Vec<[&str; 2]> {
        events
            .iter()
            .map(|event| [event.name.as_str(), event.id.as_str()])
            .collect()
    }

    /// Returns the next snapshot, in which node 2 is alive again and node 3 has been removed.
    fn with_node_2_back_and_node_3_gone(before: &Snapshot) -> Arc<Snapshot> {
        let mut membership = Membership::clone(&before.membership);
        membership.index += 1;
        membership.members.get_mut(&fixture::id(2)).unwrap().status = MemberStatus::Alive;
        membership.members.remove(&fixture::id(3));
        Snapshot {
            membership: membership.into(),
            ..fixture::snapshot(0)
        }
        .into()
    }

    /// An event's id holds the agent's epoch and the indexes of the members, quorum and bootstrap sent so far.
    #[tokio::test]
    async fn sends_full_state_then_each_change() {
        let (api, snapshots, stop) = fixture::api();
        let cache = &api.shared.response_cache;
        let initial = api.handle.snapshot();

        // A new client gets one event for each part of the state, with the body of that part's own endpoint. The sample
        // has epoch 5 and the indexes 7, 0 and 1, so the quorum event leaves the id unchanged.
        let mut body = subscribe(&api, NO_LAST_EVENT_ID).await;
        let state = read_events(&mut body, 3).await;
        assert_eq!(
            names_and_ids(&state),
            [
                ["members", "5-7-0-0"],
                ["quorum", "5-7-0-0"],
                ["bootstrap", "5-7-0-1"]
            ]
        );
        assert_eq!(
            state[0].data.as_bytes(),
            members::cached_body(&api, &initial)
                .bytes()
                .trim_ascii_end()
        );
        assert_eq!(
            state[1].data.as_bytes(),
            quorum::cached_body(&api, &initial).bytes().trim_ascii_end()
        );
        assert_eq!(
            state[2].data.as_bytes(),
            bootstrap::cached_body(cache, &initial).trim_ascii_end()
        );

        // Two members change in one snapshot, which raises the members' index to 8.
        snapshots.send_replace(with_node_2_back_and_node_3_gone(&api.handle.snapshot()));
        let changes = read_events(&mut body, 2).await;
        assert_eq!(
            names_and_ids(&changes),
            [["member", ""], ["gone", "5-8-0-1"]],
            "only the last event has an id"
        );
        assert!(changes[0].data.contains(r#""name":"node-2""#));
        assert!(changes[0].data.contains(r#""status":"alive""#));
        let gone = serde_json::json!({"id": fixture::id(3), "name": "node-3"}).to_string();
        assert_eq!(changes[1].data, gone);

        stop.send_replace(true);
        assert!(body.frame().await.is_none(), "shutdown ends the stream");
    }

    #[tokio::test]
    async fn reconnecting_client_receives_missed_changes() {
        // An event id holds the agent's epoch, then the indexes of the members, quorum and bootstrap.
        let (api, snapshots, _stop) = fixture::api();
        let initial_id = "5-7-0-1";
        let id_after_change = "5-8-0-1";

        // A client that has missed nothing gets only the changes. The last of them carries the new id.
        let mut body = subscribe(&api, Some(initial_id)).await;
        snapshots.send_replace(with_node_2_back_and_node_3_gone(&api.handle.snapshot()));
        assert_eq!(
            names_and_ids(&read_events(&mut body, 2).await),
            [["member", ""], ["gone", id_after_change]]
        );

        // The same id is now behind, so the client gets the whole list of members.
        let mut body = subscribe(&api, Some(initial_id)).await;
        assert_eq!(
            names_and_ids(&read_events(&mut body, 1).await),
            [["members", id_after_change]]
        );
    }

    #[tokio::test]
    async fn client_with_an_unusable_event_id_receives_the_full_state() {
        // The current event id is 5-7-0-1, in which 5 is the agent's epoch.
        let (api, _snapshots, _stop) = fixture::api();
        let from_earlier_epoch = "4-7-0-1";
        let full_state = ["members", "quorum", "bootstrap"];

        for last_event_id in [from_earlier_epoch, "rubbish", "5"] {
            let mut body = subscribe(&api, Some(last_event_id)).await;

            let events = read_events(&mut body, full_state.len()).await;
            let names: Vec<_> = events.iter().map(|event| event.name.as_str()).collect();
            assert_eq!(names, full_state, "{last_event_id}");
        }
    }

    #[tokio::test]
    async fn sends_each_new_notice_once_and_each_new_verdict() {
        // An event id holds the agent's epoch, then the indexes of the members, quorum and bootstrap.
        let (api, snapshots, _stop) = fixture::api();
        let current_id = "5-7-0-1";
        let mut body = subscribe(&api, Some(current_id)).await;

        // Notices are numbered from 1, and that number ends their event id. A notice about the past is not sent.
        let unchanged_members_index = 7;
        let mut next = fixture::snapshot(unchanged_members_index);
        let lost = notice::Event::new(
            &notice::VOTER_DATA_LOST,
            (next.taken, next.taken),
            vec![],
            None,
            &[],
        );
        let notices = Arc::make_mut(&mut next.notices);
        notices.add(notice::Event {
            is_past: true,
            ..lost.clone()
        });
        notices.add(lost.clone());
        notices.add(lost);

        // The operator's assessment of the cluster, its verdict, changes too. That event has no id.
        api.handle.operator.advance_verdict_index();
        snapshots.send_replace(next.into());

        let events = read_events(&mut body, 3).await;
        assert_eq!(
            names_and_ids(&events),
            [
                ["notice", "5-7-0-1-2"],
                ["notice", "5-7-0-1-3"],
                ["verdict", ""]
            ]
        );
        assert!(
            events[0].data.contains(r#""cause":"data_lost""#),
            "{events:?}"
        );

        // A client that reconnects gets only the notice that it has missed.
        let after_notice_2 = events[0].id.as_str();
        let mut body = subscribe(&api, Some(after_notice_2)).await;
        assert_eq!(
            names_and_ids(&read_events(&mut body, 1).await),
            [["notice", "5-7-0-1-3"]]
        );
    }

    #[tokio::test]
    async fn clients_in_the_same_state_share_the_bytes_of_a_change() {
        let (api, snapshots, _stop) = fixture::api();
        let mut first = subscribe(&api, Some("5-7-0-1")).await;
        let mut second = subscribe(&api, Some("5-7-0-1")).await;
        let mut newcomer = subscribe(&api, NO_LAST_EVENT_ID).await;

        snapshots.send_replace(with_node_2_back_and_node_3_gone(&api.handle.snapshot()));

        let change = next_chunk(&mut first).await;
        assert_eq!(next_chunk(&mut second).await.as_ptr(), change.as_ptr());
        assert!(change.starts_with(b"event: member\n"));
        assert!(
            next_chunk(&mut newcomer)
                .await
                .starts_with(b"event: members\n")
        );
    }

    #[tokio::test]
    async fn servers_changed_has_the_list_only_on_request() {
        const SERVERS: usize = 1_000;
        let (api, snapshots, _stop) = fixture::api();
        let mut plain = subscribe(&api, Some("5-7-0-1")).await;
        let mut listing = subscribe_at("/v1/events?servers=true", &api, Some("5-7-0-1")).await;

        let mut next = fixture::snapshot(7);
        let member = next.myself().unwrap();
        let subjects = vec![notice::Subject::of(member); SERVERS];
        let server = Arc::new(UsableServer::of(member, None));
        let list = ServerList {
            servers: vec![server; SERVERS],
            leader: None,
            stale: false,
        };
        let times = (next.taken, next.taken);
        Arc::make_mut(&mut next.notices).add(notice::Event {
            servers: Some(list.into()),
            ..notice::Event::new(&notice::SERVERS_CHANGED, times, subjects, None, &[])
        });
        snapshots.send_replace(next.into());

        let short = &read_events(&mut plain, 1).await[0].data;
        assert!(short.contains(r#""event":"servers-changed""#), "{short}");
        assert!(short.len() < 400, "{short}");

        let whole = &read_events(&mut listing, 1).await[0].data;
        let whole: serde_json::Value = serde_json::from_str(whole).unwrap();
        assert_eq!(whole["servers"].as_array().unwrap().len(), SERVERS);
        assert_eq!(whole["members"].as_array().unwrap().len(), SERVERS);
    }

    async fn next_chunk(body: &mut Body) -> Bytes {
        body.frame().await.unwrap().unwrap().into_data().unwrap()
    }

    #[tokio::test]
    async fn event_streams_count_towards_long_poll_limit() {
        let (api, _snapshots, _stop) = fixture::api();
        let limit = api.shared.limits.long_polls;

        let body = subscribe(&api, NO_LAST_EVENT_ID).await;
        assert_eq!(api.shared.long_poll_permits.available_permits(), limit - 1);

        drop(body);
        assert_eq!(api.shared.long_poll_permits.available_permits(), limit);
    }
}

//! Handles `GET /v1/members`, which lists the members, optionally filtered by status, role, tag and datacenter.

use std::{collections::BTreeMap, net::SocketAddr, sync::Arc};

use axum::{
    extract::State,
    http::{HeaderMap, Uri},
    response::Response,
};
use bytes::Bytes;
use chronik_core::{
    membership::{Coordinate, Member, MemberStatus, ReservedTag, check_results, datacenter},
    node::{ClusterName, NodeId, Role, TagKey, Tags},
    view::check_failures,
};
use serde::{Serialize, Serializer};

use crate::{
    api::{self, bootstrap::ServerState},
    http::{
        request::query::Query,
        response::{
            IndexedResponse, age, cache::CacheKey, json::json, problem::Problem,
            shared_body::SharedBody,
        },
        state::Api,
    },
    snapshot::Snapshot,
};

/// Handles `GET /v1/members`. A long poll first waits for a change.
pub(crate) async fn get(
    State(api): State<Api>,
    uri: Uri,
    headers: HeaderMap,
) -> Result<Response, Problem> {
    let query = Query::parse(&uri, &["status", "role", "tag", "datacenter"])?;
    let filter = Filter::from_query(&query)?;
    let index = |snapshot: &Snapshot| snapshot.membership.index;
    let snapshot = api.snapshot(&query, index).await?;

    let key = cache_key(&snapshot).with_query(&query);
    let render = || render_members(&snapshot, &filter);
    let body = api.shared.response_cache.get(key, render);
    Ok(IndexedResponse::new(&snapshot, index(&snapshot), body).to_response(&headers))
}

/// Returns the unfiltered JSON body of `GET /v1/members`, cached until the agent next publishes its state.
pub(crate) fn cached_body(api: &Api, snapshot: &Arc<Snapshot>) -> SharedBody {
    let render = || render_members(snapshot, &Filter::default());
    api.shared.response_cache.get(cache_key(snapshot), render)
}

fn cache_key(snapshot: &Arc<Snapshot>) -> CacheKey {
    CacheKey::new("/v1/members").with_snapshot(snapshot)
}

/// Converts the given gossip members to their API form.
pub(crate) fn to_api_members<'a>(
    snapshot: &'a Snapshot,
    members: impl Iterator<Item = &'a Member> + 'a,
) -> impl Iterator<Item = api::Member> + 'a {
    let sources = sources(snapshot);
    members.map(move |member| to_api_member(snapshot, member, &sources))
}

/// The member filter from the query string. A member must match all of its conditions.
#[derive(Debug, Default)]
struct Filter {
    /// The statuses to include; all if empty.
    statuses: Vec<MemberStatus>,
    /// The roles to include; all if empty.
    roles: Vec<Role>,
    /// Tags that a member must have, with these values.
    tags: Vec<RequiredTag>,
    /// The datacenters to include; all if empty.
    datacenters: Vec<String>,
}

/// A tag key and the value that a member must have for it.
#[derive(Debug)]
pub(crate) struct RequiredTag {
    key: TagKey,
    value: String,
}

impl RequiredTag {
    pub(crate) fn all_in(query: &Query) -> Result<Vec<Self>, Problem> {
        query.all("tag").map(Self::parse).collect()
    }

    pub(crate) fn is_in<'a>(
        &self,
        tags: impl IntoIterator<Item = (&'a TagKey, &'a String)>,
    ) -> bool {
        tags.into_iter().any(|tag| tag == (&self.key, &self.value))
    }

    fn parse(text: &str) -> Result<Self, Problem> {
        let invalid =
            || Problem::bad_request(format!("`tag={text}` is not KEY=VALUE: write tag=zone=a"));
        let (key, value) = text.split_once('=').ok_or_else(invalid)?;
        Ok(Self {
            key: key.parse().map_err(|_| invalid())?,
            value: value.to_owned(),
        })
    }
}

impl Filter {
    fn from_query(query: &Query) -> Result<Self, Problem> {
        Ok(Self {
            statuses: query.choices("status")?,
            roles: query.choices("role")?,
            tags: RequiredTag::all_in(query)?,
            datacenters: query
                .all("datacenter")
                .flat_map(|names| names.split(','))
                .map(str::to_owned)
                .collect(),
        })
    }

    fn matches(&self, member: &Member) -> bool {
        let is_in = |name: &String| datacenter::of(&member.tags) == Some(name);
        let has_tag = |tag: &RequiredTag| tag.is_in(&member.tags);

        let datacenter_matches = self.datacenters.is_empty() || self.datacenters.iter().any(is_in);
        let status_matches = self.statuses.is_empty() || self.statuses.contains(&member.status);
        let role_matches = self.roles.is_empty() || self.roles.contains(&member.role);
        datacenter_matches && status_matches && role_matches && self.tags.iter().all(has_tag)
    }
}

/// Maps each seed address to the first provider that lists it.
fn sources(snapshot: &Snapshot) -> BTreeMap<SocketAddr, &'static str> {
    let mut sources = BTreeMap::new();
    for report in snapshot.discovery.providers.iter() {
        for addr in &report.addrs {
            sources.entry(*addr).or_insert(report.provider);
        }
    }
    sources
}

/// Renders an [`api::Members`]. Building that first would take several times the memory of the response.
fn render_members(snapshot: &Snapshot, filter: &Filter) -> Bytes {
    json(&MembersBody {
        cluster: &snapshot.about.cluster,
        myself: snapshot.about.id,
        index: snapshot.membership.index,
        complete: snapshot.view.is_complete(),
        members: MatchingMembers { snapshot, filter },
    })
}

#[derive(Serialize)]
struct MembersBody<'a> {
    cluster: &'a ClusterName,
    #[serde(rename = "self")]
    myself: NodeId,
    index: u64,
    complete: bool,
    members: MatchingMembers<'a>,
}

/// Converts each member only when it is written.
struct MatchingMembers<'a> {
    snapshot: &'a Snapshot,
    filter: &'a Filter,
}

impl Serialize for MatchingMembers<'_> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let members = self.snapshot.membership.members.values();
        let shown = members.filter(|member| self.filter.matches(member));
        serializer.collect_seq(to_api_members(self.snapshot, shown))
    }
}

/// Converts a member to its API form. `sources` names the discovery provider that lists each address.
fn to_api_member(
    snapshot: &Snapshot,
    member: &Member,
    sources: &BTreeMap<SocketAddr, &'static str>,
) -> api::Member {
    let myself = member.id == snapshot.about.id;
    let last_heard_s = if myself {
        Some(0.0)
    } else {
        member.last_heard.map(|at| api::seconds(age(snapshot, at)))
    };
    let default_source = if myself { "self" } else { "gossip" };
    let source = sources.get(&member.addr).copied().unwrap_or(default_source);

    api::Member {
        id: member.id,
        name: member.name.clone(),
        addr: member.addr,
        status: member.status,
        role: member.role,
        myself,
        tags: shown_tags(member),
        endpoints: member.endpoints.clone(),
        epoch: member.epoch,
        server: member.bootstrap.server_up.map(ServerState::of),
        since: api::Time::at(&snapshot.about, member.since),
        last_heard_s,
        degraded: member.degraded,
        rtt_s: member.rtt.map(|rtt| rtt.as_secs_f64()),
        reach: member.reach,
        coordinate: member.coordinate.as_ref().map(coordinate),
        source: source.to_owned(),
        version: snapshot.versions.get(&member.id).map(ToString::to_string),
        datacenter: datacenter::of(&member.tags).map(str::to_owned),
        checks: check_results::results_of(member),
        check_failures: check_failures::of(member)
            .into_iter()
            .map(|(endpoint, kind)| (endpoint, kind.to_string()))
            .collect(),
        draining: check_results::is_draining(member),
    }
}

/// Converts a network coordinate to its API form, in seconds.
pub(crate) fn coordinate(coordinate: &Coordinate) -> api::Coordinate {
    api::Coordinate {
        position_s: coordinate.position(),
        height_s: coordinate.height(),
        error: api::share(coordinate.error()),
    }
}

/// A fleet that only lists its seeds has anchors, and its clients should see just their own tags.
fn shown_tags(member: &Member) -> Tags {
    let mut tags = member.tags.clone();
    tags.retain(|key, _| key.as_str() != ReservedTag::Anchors.name());
    tags
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::http::fixture;

    /// The expected values are those of the sample snapshot, at index 7: this agent (node-1), a failed observer with a
    /// measured round trip, and a suspect server known only from gossip. Only node-1 is given a version.
    #[test]
    fn serialises_every_member_field() {
        let snapshot = Snapshot {
            versions: Arc::new([(fixture::id(1), "1.2.3".into())].into()),
            ..fixture::snapshot(7)
        };

        let shown = serde_json::to_value(members(&snapshot, &Filter::default())).unwrap();

        let expected = serde_json::json!({
            "cluster": "chronik", "self": fixture::id(1), "index": 7, "complete": false,
            "members": [
                {"id": fixture::id(1), "name": "node-1", "addr": "10.0.0.1:7946", "status": "alive", "role": "server",
                 "self": true, "tags": {"zone": "a"}, "endpoints": {"raft": "10.0.0.1:5001"}, "epoch": 5,
                 "server": null, "since": "2026-11-22T18:00:00.000Z", "last_heard_s": 0.0,
                 "degraded": false, "rtt_s": null, "reach": null, "coordinate": null, "source": "self", "version": "1.2.3",
                 "datacenter": null},
                {"id": fixture::id(2), "name": "node-2", "addr": "10.0.0.2:7946", "status": "failed",
                 "role": "observer", "self": false, "tags": {}, "endpoints": {}, "epoch": 5,
                 "server": null, "since": "2026-11-22T18:00:01.500Z", "last_heard_s": 0.25,
                 "degraded": false, "rtt_s": 0.001, "reach": "datagram",
                 "coordinate": {"position_s": [0.003, -0.004, 0.0], "height_s": 0.001, "error": 0.2}, "source": "dns",
                 "version": null, "datacenter": null},
                {"id": fixture::id(3), "name": "node-3", "addr": "10.0.0.3:7946", "status": "suspect",
                 "role": "server", "self": false, "tags": {"zone": "b"}, "endpoints": {}, "epoch": 5,
                 "server": null, "since": "2026-11-22T17:59:59.000Z", "last_heard_s": null,
                 "degraded": false, "rtt_s": null, "reach": null, "coordinate": null, "source": "gossip", "version": null,
                 "datacenter": null},
            ],
        });
        assert_eq!(shown, expected);
    }

    #[test]
    fn member_must_match_all_filters() {
        // node-1 is a live server in zone a, node-2 a failed observer, and node-3 a suspect server in zone b.
        let snapshot = fixture::snapshot(7);

        for (filters, expected) in [
            ("status=alive,failed", vec!["node-1", "node-2"]),
            ("role=server", vec!["node-1", "node-3"]),
            ("role=server&tag=zone=b", vec!["node-3"]),
            ("tag=zone=a&tag=zone=b", vec![]),
            ("tag=none=", vec![]),
        ] {
            let query = Query::parse(
                &format!("/?{filters}").parse().unwrap(),
                &["status", "role", "tag"],
            )
            .unwrap();

            let shown = members(&snapshot, &Filter::from_query(&query).unwrap());

            let names: Vec<&str> = shown.members.iter().map(|it| it.name.as_str()).collect();
            assert_eq!(names, expected, "{filters}");
        }
    }

    /// Parses the response, and checks that the documented type renders it alike.
    fn members(snapshot: &Snapshot, filter: &Filter) -> api::Members {
        let body = render_members(snapshot, filter);
        let parsed = serde_json::from_slice(&body).unwrap();
        assert_eq!(json(&parsed), body);
        parsed
    }
}

//! Keeps the running settings of a server that the agents did not bootstrap, and checks that it can be adopted.

use std::{
    net::SocketAddr,
    path::PathBuf,
    time::{Duration, Instant},
};

use chronik_core::{escape::shown, node::Endpoints};
use chronik_os::clock::now;
use chronik_servers::{
    Driver, RunningSettings, ServerPollResult,
    launch::setting_origin::{is_loopback, split_address},
    running_settings::Announcement,
};
use tokio::time::timeout;

use super::observe::Poll;
use crate::{snapshot::Snapshot, storage::server_settings};

/// Interval between reads after the adoption. Only a reload changes the settings of a server that keeps running.
const READ_INTERVAL: Duration = Duration::from_secs(10);
/// Timeout for a read or a check, which the next poll repeats.
const READ_TIMEOUT: Duration = Duration::from_secs(2);
/// Limit on a gossiped problem, which may quote the server.
const MAX_PROBLEM_CHARS: usize = 500;

/// The local server's announcement and its stored copy.
#[derive(Debug)]
pub(super) struct SettingsWatch {
    state_dir: PathBuf,
    announced: Announcement,
    stored: RunningSettings,
    read_at: Option<Instant>,
}

impl SettingsWatch {
    pub(super) fn load(state_dir: PathBuf) -> Self {
        let stored = server_settings::load(&state_dir);
        let announced = Announcement {
            settings: stored.clone(),
            problem: None,
        };
        Self {
            state_dir,
            announced,
            stored,
            read_at: None,
        }
    }

    /// Returns the value of the reserved tag. A bootstrapped cluster has none.
    pub(super) fn tag(&self, snapshot: &Snapshot) -> Option<String> {
        if is_bootstrapped(snapshot) {
            return None;
        }
        self.announced.to_tag()
    }

    /// Records a failed poll. `problem` is given if the server runs but the agent cannot manage it, and is announced
    /// only while the agent knows neither a cluster nor a report about the server.
    pub(super) fn handle_failure(&mut self, problem: Option<&str>, snapshot: &Snapshot) {
        self.read_at = None;
        // If the server or its cluster is already known, the agent has only lost its login, which `exec` restores.
        let is_unknown = snapshot.founding.cluster.is_none() && snapshot.founding.server.is_none();
        self.set_problem(if is_unknown { problem } else { None });
    }

    /// Handles a successful poll. While no cluster is known, checks that the server can be adopted and reads its
    /// settings on every poll. In an adopted cluster, reads them every [`READ_INTERVAL`], and in a bootstrapped one
    /// never.
    pub(super) async fn handle_poll(
        &mut self,
        poll: Poll<'_>,
        own: &Endpoints,
        snapshot: &Snapshot,
    ) {
        let Poll { driver, response } = poll;
        if snapshot.founding.cluster.is_some() {
            self.set_problem(None);
            let is_recent = self.read_at.is_some_and(|at| now() - at < READ_INTERVAL);
            if is_bootstrapped(snapshot) || is_recent {
                return;
            }
        } else {
            // A check that times out leaves the last result in place.
            let checked = timeout(READ_TIMEOUT, driver.check_adoption(response, own)).await;
            if let Ok(result) = checked {
                self.set_problem(result.err().as_deref());
            }
        }

        // A server without a leader may have been started with wrong settings, so they are not read.
        if response.leader.is_none() {
            return;
        }
        self.read_at = Some(now());
        match timeout(READ_TIMEOUT, driver.running_settings(response)).await {
            Ok(Ok(settings)) => self.store(settings).await,
            result => tracing::debug!(?result, "cannot read the server's settings"),
        }
    }

    /// Announces `settings`, and saves them unless they are stored. Only their first failed write is logged.
    async fn store(&mut self, settings: RunningSettings) {
        let is_new = self.announced.settings != settings;
        self.announced.settings = settings.clone();
        if self.stored == settings {
            return;
        }

        let dir = self.state_dir.clone();
        match tokio::task::spawn_blocking(move || server_settings::save(&dir, settings)).await {
            Ok(Ok(())) => self.stored = self.announced.settings.clone(),
            Ok(Err(error)) if is_new => {
                tracing::warn!(%error, "cannot save the server's settings; retrying")
            }
            _ => {}
        }
    }

    fn set_problem(&mut self, problem: Option<&str>) {
        self.announced.problem = problem.map(|problem| {
            shown(problem)
                .to_string()
                .chars()
                .take(MAX_PROBLEM_CHARS)
                .collect()
        });
    }
}

fn is_bootstrapped(snapshot: &Snapshot) -> bool {
    snapshot
        .founding
        .cluster
        .as_ref()
        .is_some_and(|cluster| cluster.initial_config.is_some())
}

/// Gives the responding server its agent's address, if it is queried on this host and nothing else can identify it:
/// NATS may report a wildcard address, and Chronik only a number that no agent has assigned.
///
/// The wildcard addresses of other members are dropped, so that their agents' addresses are filled in.
pub(super) fn locate(
    driver: &dyn Driver,
    response: &mut ServerPollResult,
    own: &Endpoints,
    snapshot: &Snapshot,
) {
    let facts = driver.kind().properties();
    let peer_endpoint = facts.endpoints.first();
    let Some((_, announced)) = peer_endpoint.and_then(|endpoint| endpoint.of(own)) else {
        return;
    };
    let (announced_host, announced_port) = split_address(announced);

    // The driver's address is a URL or `HOST:PORT`.
    let place = driver.place();
    let (queried_host, _) = split_address(place.rsplit('/').next().unwrap_or_default());
    let is_queried_here = is_loopback(queried_host) || queried_host == announced_host;

    let mut voters = snapshot
        .founding
        .cluster
        .iter()
        .flat_map(|cluster| &cluster.voters);
    let agents_assign_numbers =
        is_bootstrapped(snapshot) || voters.any(|voter| voter.ordinal.is_some());
    let is_wildcard = |address: &String| {
        facts.is_named_by_exec
            && address
                .parse()
                .is_ok_and(|addr: SocketAddr| addr.ip().is_unspecified())
    };

    for member in &mut response.members {
        if member.member != response.identity.member {
            member.addresses.retain(|address| !is_wildcard(address));
            continue;
        }

        // The responding server cannot be identified if it lists a wildcard address with this agent's peer port, or
        // only a number that no agent has assigned.
        let is_anonymous = match member.addresses.first() {
            Some(address) => is_wildcard(address) && split_address(address).1 == announced_port,
            None => member.number.is_some() && !agents_assign_numbers,
        };
        if is_anonymous && is_queried_here {
            member.addresses = vec![announced.to_owned()];
        }
    }
}

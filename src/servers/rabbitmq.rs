//! The RabbitMQ driver. It connects to the Erlang distribution port, like `rabbitmqctl`. A node without data joins the
//! cluster automatically, so the driver only removes members and restores replicas.

mod cluster_membership;
pub(super) mod descriptor;
mod erlang_eval;
mod erlang_handshake;
mod merge_user_config;
mod replica_placement;
mod replica_planner;
mod running_settings;

use std::time::Duration;

use chronik_core::{bootstrap::InitialConfig, node::Endpoints};
use chronik_rules::admission;
use futures_util::future::{BoxFuture, join_all};
use tokio::time::timeout;

use self::{
    cluster_membership::Status, erlang_eval::Node, replica_placement::Inventory,
    replica_planner::Plan,
};
use super::{
    admin_credential,
    client::{
        tls::TlsFiles,
        url::{Url, address},
    },
    driver::{
        CHANGE_TIMEOUT, DataError, Driver, Fault, Identity, MemberChange, PROBE_TIMEOUT,
        SERVER_POLL_TIMEOUT, ServerChangeFuture, ServerDataDirs, ServerMember, ServerPollFuture,
        ServerPollResult, ServerRequestError, StartBlockerFuture,
    },
    health_check_results::{MemberHealth, WriteCheck},
    kind::Kind,
    running_settings::SettingsFuture,
};

/// The membership rules of RabbitMQ: a joining node counts towards the majority immediately, and can join while other
/// members are down.
const CAPABILITIES: admission::ReconfigCapabilities = admission::ReconfigCapabilities {
    learner_room: 0,
    can_swap: false,
    admits_beside_the_dead: true,
};

/// The local RabbitMQ node.
#[derive(Debug)]
struct RabbitMq {
    url: Url,
    tls: TlsFiles,
}

impl RabbitMq {
    /// Creates a driver for the node whose inter-node port is `url`.
    fn new(url: Url, tls: TlsFiles) -> Self {
        Self { url, tls }
    }

    fn cookie(&self) -> Result<String, Fault> {
        let Some(file) = self.tls.secret.as_ref() else {
            let problem =
                "--server-secret-file is not set; that file must contain the Erlang cookie";
            return Err(Fault::Secret(problem.to_owned()));
        };
        admin_credential::read(file)
    }

    async fn connect(&self) -> Result<Node, Fault> {
        Node::connect(&self.url, &self.tls, &self.cookie()?).await
    }

    /// Connects to the node at `address`, with the TLS settings and the cookie of the local one.
    async fn connect_to_peer(&self, address: &str) -> Result<Node, Fault> {
        let Url { host, port, .. } = Url::of_port(address).map_err(Fault::NotUnderstood)?;
        let url = Url {
            host,
            port,
            ..self.url
        };
        Node::connect(&url, &self.tls, &self.cookie()?).await
    }

    async fn peer_status(&self, address: &str) -> Result<Status, Fault> {
        let mut peer = self.connect_to_peer(address).await?;
        Status::read(&mut peer).await
    }

    /// Connects to a member that is not running. Returns its name and the error, if that leaves its state unknown.
    async fn inconclusive_probe(&self, member: &ServerMember) -> Option<(String, String)> {
        let address = member.addresses.first()?;
        let connection = request(
            address.clone(),
            PROBE_TIMEOUT,
            self.connect_to_peer(address),
        );
        match connection.await {
            Err(error) if error.fault.is_inconclusive() => {
                Some((member.member.clone(), error.to_string()))
            }
            Ok(_) | Err(_) => None,
        }
    }

    /// Polls the local node for the members and which of them are running. If the node has a problem, the result
    /// describes it and names no leader.
    async fn read_state(&self) -> Result<ServerPollResult, Fault> {
        let mut node = self.connect().await?;
        let status = Status::read(&mut node).await?;
        let own_name = node.name;

        let problem = status.problem(&own_name);
        // RabbitMQ has no cluster-wide leader. The agents use the running node whose name sorts first, if a majority
        // runs.
        let leader = match problem {
            None => status.leader().cloned(),
            Some(_) => None,
        };

        // A node that is starting, stopping or paused lists no members, so only it is reported.
        let names = if status.members.contains(&own_name) {
            status.members
        } else {
            [own_name.clone()].into()
        };
        let mut members = Vec::new();
        for name in &names {
            let is_up = status.running.contains(name) || *name == own_name;
            members.push(self.member(name, is_up));
        }

        Ok(ServerPollResult {
            members,
            identity: Identity {
                group: String::new(),
                member: own_name,
            },
            version: Some(status.version).filter(|version| !version.is_empty()),
            leader,
            index: None,
            list_version: None,
            troubles: problem.map(str::to_owned).into_iter().collect(),
        })
    }

    /// Returns the refusal for a memory or disk alarm, or `None` if there is no alarm or the local node cannot be
    /// queried. An alarm on any node blocks all publishers.
    async fn alarm(&self) -> Option<WriteCheck> {
        let mut local = self.connect().await.ok()?;
        let alarms: Vec<(String, String)> = local
            .evaluate(include_str!("rabbitmq/alarms.erl"), &())
            .await
            .ok()?;

        // Of several alarms, the alphabetically first is reported.
        let (resource, node) = alarms.into_iter().min()?;
        let fix = if resource == "memory" {
            "consume the queued messages, or raise vm_memory_high_watermark"
        } else {
            "free disk space, or lower disk_free_limit"
        };
        Some(WriteCheck::Refused {
            problem: format!("{node} has a {resource} alarm, which blocks all publishers"),
            fix: format!("on {node}, {fix}"),
        })
    }

    fn member(&self, name: &str, is_up: bool) -> ServerMember {
        let host = name.split_once('@').map_or(name, |(_, host)| host);
        ServerMember {
            member: name.to_owned(),
            name: String::new(),
            addresses: vec![address(host, self.url.port)],
            votes: true,
            number: None,
            has_run: None,
            is_up: Some(is_up),
        }
    }

    /// Returns the reason why a RabbitMQ node without data must not start yet, or `None` if it may. It must wait if
    /// none of the peers in `others` is running, or if this host's clock is behind the start time of the single node
    /// that it would join.
    ///
    /// RabbitMQ 4 joins the largest cluster that it finds, and breaks ties by start time. In both cases the node would
    /// therefore form a second cluster.
    async fn start_blocker(&self, others: &[Endpoints], now_ms: u64) -> Option<String> {
        let inter_node = &Kind::RabbitMq.properties().endpoints[0];
        let addresses: Vec<&str> = others
            .iter()
            .filter_map(|endpoints| inter_node.of(endpoints))
            .map(|(_, address)| address)
            .collect();
        // Without a peer that announces an inter-node address, as for the first founder, there is nothing to wait for.
        if addresses.is_empty() {
            return None;
        }

        let requests = addresses.iter().map(|address| {
            request(
                (*address).to_owned(),
                PROBE_TIMEOUT,
                self.peer_status(address),
            )
        });
        let results = join_all(requests).await;

        // The running peer with the largest cluster, and among those the one that started last.
        let largest = results
            .iter()
            .flatten()
            .filter(|status| !status.running.is_empty())
            .max_by_key(|status| (status.members.len(), status.started_ms));
        if let Some(peer) = largest {
            let is_clock_behind = i128::from(peer.started_ms) >= i128::from(now_ms);
            if peer.members.len() == 1 && is_clock_behind {
                let reason = "this host's clock is behind that of the RabbitMQ node that this \
                              server must join; correct the clock, or wait";
                return Some(reason.to_owned());
            }
            return None;
        }

        // No peer is known to run. One that could not be checked explains that best.
        let mut errors = results.iter().filter_map(|result| result.as_ref().err());
        if let Some(error) = errors.find(|error| error.fault.is_inconclusive()) {
            return Some(error.to_string());
        }
        Some(format!(
            "no node runs at {} yet: start RabbitMQ there, or if the host is permanently lost, \
             bootstrap without it using \
             `chronik-agent bootstrap override --founders ID,…`",
            addresses.join(" or ")
        ))
    }

    /// Reads the replicas of all queues and streams, and returns them with the connection that was used. Fails if
    /// `poll` names no leader.
    async fn inventory(&self, poll: &ServerPollResult) -> Result<(Node, Inventory), Fault> {
        if poll.leader.is_none() {
            return Err(Fault::Leaderless);
        }

        let mut node = self.connect().await?;
        let members = poll
            .members
            .iter()
            .map(|member| member.member.clone())
            .collect();
        let running = self.sight(poll).await;
        let inventory = Inventory::read(&mut node, members, &running).await?;
        Ok((node, inventory))
    }

    /// Removes the node `leaving` from the RabbitMQ cluster, in several stages that also deal with its queue and stream
    /// replicas. `may_lose_data` allows the removal although the node may hold the only current copy of a queue or
    /// stream. Each stage is planned from the cluster's current state, so calling this again resumes an interrupted
    /// removal.
    async fn remove(&self, leaving: &str, may_lose_data: bool) -> Result<(), Fault> {
        let mut node = self.connect().await?;
        loop {
            let status = Status::read(&mut node).await?;
            // `leader` is `None` unless a majority of the members is running.
            if status.leader().is_none() {
                return Err(Fault::Leaderless);
            }
            if !status.members.contains(leaving) {
                return Ok(());
            }
            // A lone node that was configured for a cluster would report a problem, and no leader, until a second one
            // joins.
            if status.members.len() <= 2 {
                let problem = "the cluster needs at least two nodes; add one first";
                return Err(Fault::Refused(problem.to_owned()));
            }

            let is_running = status.running.contains(leaving);
            let inventory = Inventory::read(&mut node, status.members, &status.running).await?;
            let plan = replica_planner::remove(&inventory, leaving, is_running, may_lose_data)
                .map_err(Fault::Refused)?;
            let result = execute(&mut node, &plan).await;

            // The local node cannot complete its own removal, in which it is stopped, so the call ends after one stage.
            // A broken connection is expected if that stage has stopped the node.
            let is_local = node.name == leaving;
            if is_local && matches!(result, Ok(()) | Err(Fault::Broken(_))) {
                let problem =
                    "the node is transferring leadership; the next leader's agent will remove it";
                return Err(Fault::Refused(problem.to_owned()));
            }
            result?;
        }
    }

    /// Runs `change` with the timeout for membership changes, and fails with "still in progress" if that expires.
    /// RabbitMQ still finishes the steps that it has already been sent.
    async fn await_change(
        &self,
        change: impl Future<Output = Result<(), Fault>>,
    ) -> Result<(), ServerRequestError> {
        let unfinished = |_| Err(Fault::Refused("the change is still in progress".to_owned()));
        timeout(CHANGE_TIMEOUT, change)
            .await
            .unwrap_or_else(unfinished)
            .map_err(|fault| self.error(fault))
    }

    fn error(&self, fault: Fault) -> ServerRequestError {
        ServerRequestError {
            place: self.place(),
            path: String::new(),
            fault,
        }
    }
}

async fn execute(node: &mut Node, plan: &Plan<'_>) -> Result<(), Fault> {
    let errors: Vec<String> = node
        .evaluate(include_str!("rabbitmq/execute.erl"), plan)
        .await?;
    match errors.into_iter().next() {
        Some(error) => Err(Fault::Refused(error)),
        None => Ok(()),
    }
}

/// Applies a time limit to a request, and names `place` in its error.
async fn request<T>(
    place: String,
    limit: Duration,
    response: impl Future<Output = Result<T, Fault>>,
) -> Result<T, ServerRequestError> {
    let result = timeout(limit, response)
        .await
        .unwrap_or(Err(Fault::Silent(limit)));
    result.map_err(|fault| ServerRequestError {
        place,
        path: String::new(),
        fault,
    })
}

impl Driver for RabbitMq {
    fn kind(&self) -> Kind {
        Kind::RabbitMq
    }

    fn place(&self) -> String {
        if self.url.is_secure {
            self.url.to_string()
        } else {
            self.url.authority()
        }
    }

    fn look(&self, place: &ServerDataDirs) -> Result<Option<Identity>, DataError> {
        let problem = "RabbitMQ's data files do not identify their cluster".to_owned();
        Err(DataError {
            path: place.dir.clone(),
            problem,
        })
    }

    /// Returns the cluster names that a RabbitMQ node may report as part of its identity: only the empty string. A node
    /// learns the real cluster name only after joining, so that name is not used.
    fn founded_as(&self, _: &InitialConfig) -> Vec<String> {
        vec![String::new()]
    }

    fn values(&self) -> Result<Vec<(&'static str, String)>, ServerRequestError> {
        let cookie = self.cookie().map_err(|fault| self.error(fault))?;
        Ok(vec![("cookie", cookie)])
    }

    fn lacks<'a>(&'a self, others: &'a [Endpoints], now_ms: u64) -> StartBlockerFuture<'a> {
        Box::pin(self.start_blocker(others, now_ms))
    }

    fn running_settings<'a>(&'a self, _: &'a ServerPollResult) -> SettingsFuture<'a> {
        let read = async { running_settings::read(self.connect().await?, self.url.port).await };
        Box::pin(request(self.place(), PROBE_TIMEOUT, read))
    }

    fn check_adoption<'a>(
        &'a self,
        _: &'a ServerPollResult,
        own: &'a Endpoints,
    ) -> BoxFuture<'a, Result<(), String>> {
        Box::pin(async { running_settings::check(self.connect().await, own).await })
    }

    fn ask(&self) -> ServerPollFuture<'_> {
        Box::pin(request(
            self.place(),
            SERVER_POLL_TIMEOUT,
            self.read_state(),
        ))
    }

    fn ability(&self) -> Option<admission::ReconfigCapabilities> {
        Some(CAPABILITIES)
    }

    /// Classifies the members as up, down or unknown. RabbitMQ reports a peer with a different cookie or TLS setting as
    /// not running, so those peers are checked directly.
    fn probe<'a>(&'a self, poll: &'a ServerPollResult) -> BoxFuture<'a, MemberHealth> {
        Box::pin(async {
            let up = self.sight(poll).await;
            let absent = poll
                .members
                .iter()
                .filter(|member| !up.contains(&member.member));
            let checks = absent.map(|member| self.inconclusive_probe(member));
            let unknown = join_all(checks).await.into_iter().flatten().collect();
            MemberHealth { up, unknown }
        })
    }

    fn check_writes<'a>(&'a self, _: &'a ServerPollResult) -> BoxFuture<'a, WriteCheck> {
        Box::pin(async {
            timeout(PROBE_TIMEOUT, self.alarm())
                .await
                .ok()
                .flatten()
                .unwrap_or_default()
        })
    }

    fn placement<'a>(
        &'a self,
        poll: &'a ServerPollResult,
    ) -> BoxFuture<'a, Result<admission::Placement, ServerRequestError>> {
        Box::pin(request(self.place(), SERVER_POLL_TIMEOUT, async {
            let (_, inventory) = self.inventory(poll).await?;
            Ok(inventory.placement())
        }))
    }

    fn restore_replicas<'a>(&'a self, _: &'a ServerPollResult) -> ServerChangeFuture<'a> {
        Box::pin(self.await_change(async {
            // An outdated member list would make the replicas of a new node look like leftovers.
            let poll = self.read_state().await?;
            let (mut node, inventory) = self.inventory(&poll).await?;
            execute(&mut node, &replica_planner::restore(&inventory)).await
        }))
    }

    fn change<'a>(&'a self, change: &'a MemberChange, _: Option<u64>) -> ServerChangeFuture<'a> {
        Box::pin(self.await_change(async {
            let (member, _) = change.as_removal()?;
            let may_lose_data = false;
            self.remove(member, may_lose_data).await
        }))
    }

    fn change_with_data_loss<'a>(
        &'a self,
        change: &'a MemberChange,
        _: Option<u64>,
    ) -> ServerChangeFuture<'a> {
        Box::pin(self.await_change(async {
            let (member, _) = change.as_removal()?;
            let may_lose_data = true;
            self.remove(member, may_lose_data).await
        }))
    }
}

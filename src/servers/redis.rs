//! Driver for Redis and Valkey with Sentinel. Members are identified by address. The master reports the connected
//! replicas, and the local Sentinel also remembers those that are down.

mod client;
pub(super) mod descriptor;
mod merge_user_config;
mod planned_failover;
mod removal;
mod replication_check;
mod replies;
mod write_check;

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use futures_util::future::{BoxFuture, join_all};

use self::{
    client::{Login, RedisClient},
    planned_failover::PlannedRedisFailover,
    replies::{Info, Role, SentinelView, split},
};
use super::{
    client::{tls::TlsFiles, url::Url},
    driver::{
        CHANGE_TIMEOUT, DataError, Driver, Fault, Identity, MemberChange, SERVER_POLL_TIMEOUT,
        ServerChangeFuture, ServerDataDirs, ServerMember, ServerPollFuture, ServerPollResult,
        ServerRequestError, UpMembersFuture,
    },
    health_check_results::{MemberHealth, Replication, WriteCheck},
    kind::{DefaultEndpoint, Kind},
};
use crate::{admission, bootstrap::InitialConfig, node::Endpoints};

const SERVER: DefaultEndpoint = DefaultEndpoint { names: &["redis"], port: 6379 };
const SENTINEL: DefaultEndpoint = DefaultEndpoint { names: &["redis-sentinel"], port: 26379 };

/// The membership rules of Redis. There are no learners: the Sentinel of a joining server votes as soon as it starts.
const CAPABILITIES: admission::ReconfigCapabilities =
    admission::ReconfigCapabilities { learner_room: 0, can_swap: false, admits_beside_the_dead: true };
const NOT_MONITORING: &str = "the local Sentinel must monitor exactly one master; restart it with sentinel/sentinel.conf from the data directory";

/// The local server and its Sentinel.
#[derive(Debug)]
struct Redis {
    server: RedisClient,
    /// The address that the agent advertises for the local Redis server, and a client for the local Sentinel. `None` if
    /// the driver is used only to render configuration templates.
    own: Option<(String, RedisClient)>,
    failover: PlannedRedisFailover,
}

impl Redis {
    /// Creates a driver for the server at `url`, whose agent announces `own`.
    fn new(url: Url, tls: TlsFiles, own: &Endpoints) -> Self {
        let server = RedisClient { url, tls };
        let sentinel = SENTINEL.of(own).and_then(|(_, address)| server.for_address(address).ok());
        let address = SERVER.of(own).map(|(_, address)| address.to_owned());
        Self { server, own: address.zip(sentinel), failover: PlannedRedisFailover::default() }
    }

    fn own(&self) -> Result<&(String, RedisClient), ServerRequestError> {
        let problem = "the agent does not announce the endpoints `redis` and `redis-sentinel`";
        self.own.as_ref().ok_or_else(|| self.server.fault(Fault::not_understood(problem)))
    }

    async fn sentinel_view(&self) -> Result<SentinelView, ServerRequestError> {
        let (_, sentinel) = self.own()?;
        sentinel.sentinel_view().await?.ok_or_else(|| sentinel.fault(Fault::refused(NOT_MONITORING)))
    }

    async fn info_at(&self, address: &str) -> Result<Info, ServerRequestError> {
        self.server.for_address(address)?.info().await
    }

    async fn read_state(&self) -> Result<ServerPollResult, ServerRequestError> {
        let (me, sentinel) = self.own()?;
        let (local, monitor) = tokio::join!(self.server.info(), sentinel.sentinel_view());
        let local = local?;
        let answer =
            |leader: Option<String>, members: Vec<ServerMember>, problem: Option<&str>| ServerPollResult {
                identity: Identity { group: String::new(), member: me.clone() },
                version: Some(local.version.clone()),
                leader,
                index: None,
                list_version: None,
                members,
                troubles: problem.map(str::to_owned).into_iter().collect(),
            };
        let alone = |problem: &str| Ok(answer(None, vec![member(me, true)], Some(problem)));
        let monitor = match monitor {
            Ok(Some(monitor)) => monitor,
            Ok(None) => return alone(NOT_MONITORING),
            Err(error) if error.fault.is_inconclusive() => return Err(error),
            Err(error) => return alone(&format!("the local Sentinel at {error}")),
        };
        let address = &monitor.master.address;
        if self.failover.is_pending() && address == me && !monitor.master.is_failing_over {
            // Sentinel has aborted the failover.
            self.failover.unpause(&self.server).await?;
        }
        let master = self.agreed_master(me, &local, address).await?;
        let up: BTreeSet<&String> =
            master.iter().flat_map(|info| info.streaming().chain([address])).collect();
        let known = monitor.replicas.iter().map(|replica| &replica.address).chain([address]);
        let all: BTreeSet<&String> = known.chain(up.iter().copied()).collect();
        if !all.contains(me) {
            return alone(
                "the local Sentinel has not discovered this server; if this persists, check both logs",
            );
        }
        let members = all.into_iter().map(|it| member(it, it == me || up.contains(it))).collect();
        let writable = master.as_ref().filter(|info| info.role == Role::Master { accepts_writes: true });
        let problem = "no master accepts writes; start a majority of the servers, each with its Sentinel";
        // Naming a leader makes the member list authoritative. A replica that died before Sentinel discovered it would
        // drop out of that list without being replaced.
        let is_settled =
            writable.is_some_and(|info| monitor.knows_replicas_of(info)) && !monitor.master.is_failing_over;
        Ok(answer(is_settled.then(|| address.clone()), members, writable.is_none().then_some(problem)))
    }

    /// Returns the `INFO` of the master at `elected`, the address that Sentinel reports, if that master is up and the
    /// local server agrees that it is the master. Otherwise returns `None`.
    ///
    /// It also repairs two cases in which Sentinel would leave the local server misconfigured: a planned failover that
    /// timed out, and a replica that still follows a dead master because Sentinel had not discovered it before the
    /// failover.
    async fn agreed_master(
        &self,
        me: &str,
        local: &Info,
        elected: &str,
    ) -> Result<Option<Info>, ServerRequestError> {
        if elected == me {
            return Ok(local.is_master().then(|| local.clone()));
        }
        if self.failover.is_pending() {
            return self.failover.finish(&self.server, split(elected)).await.map(|()| None);
        }
        let Role::Replica { master, is_linked } = &local.role else { return Ok(None) };
        if master == elected {
            return match self.info_at(elected).await {
                Err(error) if error.fault.is_inconclusive() => Err(error),
                result => Ok(result.ok()),
            };
        }
        if !is_linked {
            // Sentinel never reconfigures a replica that it had not discovered when the master died. Check both
            // servers, because during a failover it may be the local Sentinel that is out of date.
            let (old, new) = tokio::join!(self.info_at(master), self.info_at(elected));
            if old.is_err_and(|error| !error.fault.is_inconclusive())
                && new.is_ok_and(|info| info.is_master())
            {
                let (host, port) = split(elected);
                self.server.run_command(&["REPLICAOF", host, port]).await?;
                self.server.run_command(&["CONFIG", "REWRITE"]).await?;
            }
        }
        Ok(None)
    }

    /// Recovers from quorum loss by making the local Redis server the only member. If it is a replica, this starts a
    /// failover to promote it, and must be called again afterwards. Once it is the master, its Sentinel is made to
    /// forget all other servers and Sentinels.
    ///
    /// The failover raises Sentinel's configuration epoch, so a lost Sentinel that comes back cannot restore the old
    /// master.
    async fn recover(&self) -> Result<(), ServerRequestError> {
        let (_, sentinel) = self.own()?;
        let name = self.sentinel_view().await?.master.name;
        if !self.server.info().await?.is_master() {
            // The reconciler calls again after the promotion.
            return planned_failover::request_failover(sentinel, &name).await;
        }
        self.server.run_command(&["CONFIG", "SET", "min-replicas-to-write", "0"]).await?;
        self.server.run_command(&["CONFIG", "REWRITE"]).await?;
        // The master lists the replica of a dead host until `repl-timeout`, and Sentinel would rediscover it from that
        // list.
        self.server.run_command(&["CLIENT", "KILL", "TYPE", "replica"]).await?;
        sentinel.run_command(&["SENTINEL", "SET", &name, "quorum", "1"]).await?;
        sentinel.run_command(&["SENTINEL", "RESET", &name]).await.map(drop)
    }

    async fn remove(&self, change: &MemberChange) -> Result<(), ServerRequestError> {
        let refused = |problem: &str| Err(self.server.fault(Fault::refused(problem)));
        let (member, gone) = change.as_removal().map_err(|fault| self.server.fault(fault))?;
        let (me, sentinel) = self.own()?;
        let monitor = self.sentinel_view().await?;
        if monitor.master.address != *me || monitor.master.is_failing_over {
            return refused("a failover is in progress");
        }
        removal::check_others(&self.server, &monitor, member, gone).await?;
        if member == me {
            self.failover.run(&self.server, sentinel, &monitor).await?;
            return refused(
                "the master role was transferred; the new master's agent will remove this member",
            );
        }
        removal::remove((&self.server, sentinel), &monitor, member, gone).await
    }

    fn with_timeout<'a, T: 'a>(
        &'a self,
        limit: Duration,
        work: BoxFuture<'a, Result<T, ServerRequestError>>,
    ) -> BoxFuture<'a, Result<T, ServerRequestError>> {
        Box::pin(async move {
            tokio::time::timeout(limit, work).await.map_err(|_| self.server.fault(Fault::Silent(limit)))?
        })
    }
}

/// Builds the member list entry for the Redis server at `address`. Unless `is_known_up` is true, its liveness is left
/// unset for [`Driver::probe`] to determine, because the server may be running but still synchronising.
fn member(address: &str, is_known_up: bool) -> ServerMember {
    ServerMember {
        member: address.to_owned(),
        name: String::new(),
        addresses: vec![address.to_owned()],
        votes: true,
        number: None,
        has_run: None,
        is_up: is_known_up.then_some(true),
    }
}

impl Driver for Redis {
    fn kind(&self) -> Kind {
        Kind::Redis
    }

    fn place(&self) -> String {
        self.server.url.to_string()
    }

    fn look(&self, place: &ServerDataDirs) -> Result<Option<Identity>, DataError> {
        let problem = "Redis data files do not identify their server".to_owned();
        Err(DataError { path: place.dir.clone(), problem })
    }

    /// Returns the cluster names that a Redis server may report. Redis has no cluster id, so the only one is the empty
    /// string.
    fn founded_as(&self, _: &InitialConfig) -> Vec<String> {
        vec![String::new()]
    }

    fn values(&self) -> Result<Vec<(&'static str, String)>, ServerRequestError> {
        let login = self.server.login().map_err(|fault| self.server.fault(fault))?;
        let Some(Login { user, password }) = login else { return Ok(Vec::new()) };
        Ok(user.map(|user| ("acl_user", user)).into_iter().chain([("password", password)]).collect())
    }

    fn ask(&self) -> ServerPollFuture<'_> {
        self.with_timeout(SERVER_POLL_TIMEOUT, Box::pin(self.read_state()))
    }

    fn ability(&self) -> Option<admission::ReconfigCapabilities> {
        Some(CAPABILITIES)
    }

    fn go_alone(&self) -> ServerChangeFuture<'_> {
        self.with_timeout(CHANGE_TIMEOUT, Box::pin(self.recover()))
    }

    fn sight<'a>(&'a self, answer: &'a ServerPollResult) -> UpMembersFuture<'a> {
        Box::pin(async { self.probe(answer).await.up })
    }

    fn probe<'a>(&'a self, answer: &'a ServerPollResult) -> BoxFuture<'a, MemberHealth> {
        let checks = join_all(answer.members.iter().map(|member| async move {
            match member.is_up {
                Some(is_up) => Ok(is_up),
                None => self.info_at(&member.member).await.map(|_| true),
            }
        }));
        Box::pin(async move {
            let mut health = MemberHealth::default();
            for (result, member) in checks.await.into_iter().zip(&answer.members) {
                match result {
                    Ok(true) => {
                        health.up.insert(member.member.clone());
                    }
                    Err(error) if error.fault.is_inconclusive() => {
                        health.unknown.insert(member.member.clone(), error.to_string());
                    }
                    Ok(false) | Err(_) => {}
                }
            }
            health
        })
    }

    fn check_writes<'a>(&'a self, poll: &'a ServerPollResult) -> BoxFuture<'a, WriteCheck> {
        Box::pin(write_check::check(&self.server, poll))
    }

    /// Confirms the replicas that have recently acknowledged the master's writes. The others are unknown, because a
    /// replica acknowledges nothing while it loads its data.
    fn acknowledgements<'a>(&'a self, poll: &'a ServerPollResult) -> BoxFuture<'a, BTreeMap<String, bool>> {
        Box::pin(async {
            let master = self.server.info().await.ok().filter(Info::is_master);
            let answering = master.iter().flat_map(|info| info.streaming().chain([&poll.identity.member]));
            answering.map(|member| (member.clone(), true)).collect()
        })
    }

    fn placement<'a>(
        &'a self,
        poll: &'a ServerPollResult,
    ) -> BoxFuture<'a, Result<admission::Placement, ServerRequestError>> {
        Box::pin(async {
            Ok(match self.replication(poll).await? {
                Replication::Complete => admission::Placement::default(),
                Replication::Pending(detail) => admission::Placement::new(Vec::new(), Some(detail)),
            })
        })
    }

    fn replication<'a>(
        &'a self,
        _: &'a ServerPollResult,
    ) -> BoxFuture<'a, Result<Replication, ServerRequestError>> {
        let check = async { replication_check::check(&self.server, &self.sentinel_view().await?).await };
        self.with_timeout(SERVER_POLL_TIMEOUT, Box::pin(check))
    }

    fn change<'a>(&'a self, change: &'a MemberChange, _: Option<u64>) -> ServerChangeFuture<'a> {
        self.with_timeout(CHANGE_TIMEOUT, Box::pin(self.remove(change)))
    }
}

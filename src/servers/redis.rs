//! Driver for Redis and Valkey with Sentinel. Members are identified by address.

mod adoption;
mod client;
pub(super) mod descriptor;
mod empty_replica;
mod merge_user_config;
mod planned_failover;
mod removal;
mod replication_check;
mod replies;
mod restart_guard;
mod roster;
mod sentinel_repair;
mod survey;
mod write_check;

use std::{
    collections::{BTreeMap, BTreeSet},
    ffi::OsString,
    path::Path,
    sync::atomic::{AtomicBool, Ordering},
    time::Duration,
};

use chronik_core::{
    admission,
    bootstrap::{Cluster, InitialConfig},
    membership::Membership,
    node::Endpoints,
};
use futures_util::future::{BoxFuture, join_all};
use tokio::sync::watch;

use self::{
    client::{Login, RedisClient},
    planned_failover::PlannedRedisFailover,
    replies::{Info, Role, SentinelState, SentinelView, split},
    roster::{Roster, SENTINEL, SERVER},
    survey::Survey,
};
use super::{
    client::{tls::TlsFiles, url::Url},
    driver::{
        CHANGE_TIMEOUT, DataError, Driver, Fault, Identity, MemberChange, SERVER_POLL_TIMEOUT,
        ServerChangeFuture, ServerDataDirs, ServerMember, ServerPollFuture, ServerPollResult,
        ServerRequestError, StartBlockerFuture, UpMembersFuture,
    },
    health_check_results::{MemberHealth, WriteCheck},
    kind::Kind,
    running_settings::SettingsFuture,
};

/// The membership rules of Redis. There are no learners: the Sentinel of a joining server votes as soon as it starts.
const CAPABILITIES: admission::ReconfigCapabilities = admission::ReconfigCapabilities {
    learner_room: 0,
    can_swap: false,
    admits_beside_the_dead: true,
};
const NOT_MONITORING: &str = "the local Sentinel must monitor exactly one master; start the master's agent, which assigns an idle one, or remove the other masters";

/// The local server and its Sentinel.
#[derive(Debug)]
struct Redis {
    server: RedisClient,
    /// The address that the agent advertises for the local Redis server, and a client for the local Sentinel. `None` if
    /// the driver is used only to render configuration templates.
    own: Option<(String, RedisClient)>,
    failover: PlannedRedisFailover,
    roster: watch::Sender<Roster>,
    /// The Sentinel's view that the last poll was based on.
    view: watch::Sender<Option<SentinelView>>,
    has_view_changed: AtomicBool,
}

impl Redis {
    /// Creates a driver for the server at `url`, whose agent announces `own`.
    fn new(url: Url, tls: TlsFiles, own: &Endpoints) -> Self {
        let server = RedisClient { url, tls };
        let sentinel = SENTINEL
            .of(own)
            .and_then(|(_, address)| server.for_address(address).ok());
        let address = SERVER.of(own).map(|(_, address)| address.to_owned());
        Self {
            server,
            own: address.zip(sentinel),
            failover: PlannedRedisFailover::default(),
            roster: watch::Sender::default(),
            view: watch::Sender::default(),
            has_view_changed: AtomicBool::default(),
        }
    }

    fn own(&self) -> Result<&(String, RedisClient), ServerRequestError> {
        let problem = "the agent does not announce the endpoints `redis` and `redis-sentinel`";
        self.own
            .as_ref()
            .ok_or_else(|| self.server.fault(Fault::not_understood(problem)))
    }

    async fn sentinel_view(&self) -> Result<SentinelView, ServerRequestError> {
        let (_, sentinel) = self.own()?;
        sentinel
            .sentinel_state()
            .await?
            .view()
            .cloned()
            .ok_or_else(|| sentinel.fault(Fault::refused(NOT_MONITORING)))
    }

    async fn info_at(&self, address: &str) -> Result<Info, ServerRequestError> {
        self.server.for_address(address)?.info().await
    }

    async fn read_state(&self) -> Result<ServerPollResult, ServerRequestError> {
        let (me, sentinel) = self.own()?;
        let (local, monitor) = tokio::join!(self.server.info(), sentinel.sentinel_state());
        let (local, roster) = (local?, self.roster.borrow().clone());
        if !roster.voters.is_empty()
            && let Err(error) = empty_replica::update(&self.server, &local).await
        {
            tracing::debug!(%error, "cannot change the replica's priority");
        }
        let answer = |leader: Option<String>, members: Vec<ServerMember>, problem: Option<&str>| {
            ServerPollResult {
                identity: Identity {
                    group: String::new(),
                    member: me.clone(),
                },
                version: Some(local.version.clone()),
                leader,
                index: None,
                list_version: None,
                members,
                troubles: problem.map(str::to_owned).into_iter().collect(),
            }
        };
        let alone = |problem| Ok(answer(None, vec![member(me, true)], problem));
        let (own, trouble) = match monitor {
            Ok(SentinelState::Monitoring(view)) => (Some(*view), None),
            Ok(SentinelState::Idle | SentinelState::Shared) => {
                (None, Some(NOT_MONITORING.to_owned()))
            }
            Err(error) if error.fault.is_inconclusive() => return Err(error),
            Err(error) => (None, Some(format!("the local Sentinel at {error}"))),
        };
        if self.failover.is_pending()
            && own
                .as_ref()
                .is_some_and(|it| it.master.address == *me && !it.master.is_failing_over)
        {
            // Sentinel has aborted the failover.
            self.failover.unpause(&self.server).await?;
        }
        let monitor = self.latest_view(own, &roster).await;
        self.has_view_changed.fetch_or(
            self.view.send_replace(monitor.clone()) != monitor,
            Ordering::Relaxed,
        );
        let Some(monitor) = monitor else {
            return alone(trouble.as_deref());
        };
        let address = &monitor.master.address;
        let master = self.agreed_master(me, &local, address).await?;
        let up: BTreeSet<&String> = master
            .iter()
            .flat_map(|info| info.streaming().chain([address]))
            .collect();
        let all = roster.members(&monitor, master.as_ref());
        if !all.contains(me) {
            return alone(Some(
                "the master does not list this server; if this persists, check both servers' logs",
            ));
        }
        let members = all.iter().map(|it| {
            let is_up = it == me || up.contains(it);
            ServerMember {
                has_run: (!is_up && roster.has_lost_data(it)).then_some(true),
                ..member(it, is_up)
            }
        });
        let is_writable = master.as_ref().is_some_and(|info| {
            info.role
                == Role::Master {
                    accepts_writes: true,
                }
        });
        let problem =
            "no master accepts writes; start a majority of the servers, each with its Sentinel";
        // A new cluster or member is not ready before Sentinel has discovered it.
        let is_discovered = if roster.voters.is_empty() {
            all.iter().all(|it| monitor.knows(it))
        } else {
            monitor.knows(me)
        };
        let leader = (is_writable && is_discovered && !monitor.master.is_failing_over)
            .then(|| address.clone());
        Ok(answer(
            leader,
            members.collect(),
            trouble.as_deref().or((!is_writable).then_some(problem)),
        ))
    }

    /// Returns `own`, the local Sentinel's view. If that Sentinel is down or isolated, returns the latest of any voter's.
    async fn latest_view(
        &self,
        own: Option<SentinelView>,
        roster: &Roster,
    ) -> Option<SentinelView> {
        if own
            .as_ref()
            .is_some_and(|it| !it.master.is_down || it.peers.iter().any(|peer| !peer.is_silent))
        {
            return own;
        }
        let views = roster.voters.iter().map(|voter| async {
            let sentinel = self
                .server
                .for_address(&roster.hosts.get(voter.as_str())?.sentinel)
                .ok()?;
            sentinel.sentinel_state().await.ok()?.view().cloned()
        });
        join_all(views)
            .await
            .into_iter()
            .flatten()
            .chain(own)
            .max_by_key(|it| it.settings.epoch)
    }

    fn polled_view(&self) -> Result<SentinelView, ServerRequestError> {
        self.view
            .borrow()
            .clone()
            .ok_or_else(|| self.server.fault(Fault::Leaderless))
    }

    async fn survey(&self, poll: &ServerPollResult) -> Result<Survey, ServerRequestError> {
        let roster = self.roster.borrow().clone();
        Survey::take(&self.server, &roster, self.polled_view()?, poll).await
    }

    async fn read_placement(
        &self,
        poll: &ServerPollResult,
    ) -> Result<admission::Placement, ServerRequestError> {
        self.has_view_changed.store(false, Ordering::Relaxed);
        let master = self
            .server
            .for_address(&self.polled_view()?.master.address)?;
        let (survey, setting) =
            tokio::join!(self.survey(poll), master.setting("min-replicas-to-write"));
        // Where `CONFIG` is disabled, `INFO` still shows whether the setting is in use.
        let (survey, setting) = (survey?, setting.ok().and_then(|it| it.parse().ok()));
        Ok(survey.placement(if survey.master.needs_replicas {
            setting.unwrap_or(1)
        } else {
            0
        }))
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
            return self
                .failover
                .finish(&self.server, split(elected))
                .await
                .map(|()| None);
        }
        let Role::Replica { master, is_linked } = &local.role else {
            return Ok(None);
        };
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
                self.server.follow(elected).await?;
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
        let local = self.server.info().await?;
        if empty_replica::is_held(&local) {
            empty_replica::release(&self.server).await?;
        }
        if !local.is_master() {
            // The reconciler calls again after the promotion.
            return planned_failover::request_failover(sentinel, &name).await;
        }
        self.server
            .run_command(&["CONFIG", "SET", "min-replicas-to-write", "0"])
            .await?;
        self.server.run_command(&["CONFIG", "REWRITE"]).await?;
        // The master lists the replica of a dead host until `repl-timeout`, and Sentinel would rediscover it from that
        // list.
        self.server
            .run_command(&["CLIENT", "KILL", "TYPE", "replica"])
            .await?;
        sentinel
            .run_command(&["SENTINEL", "SET", &name, "quorum", "1"])
            .await?;
        sentinel
            .run_command(&["SENTINEL", "RESET", &name])
            .await
            .map(drop)
    }

    async fn remove(&self, change: &MemberChange) -> Result<(), ServerRequestError> {
        let refused = |problem: &str| Err(self.server.fault(Fault::refused(problem)));
        let (member, _) = change
            .as_removal()
            .map_err(|fault| self.server.fault(fault))?;
        let (me, sentinel) = self.own()?;
        let roster = self.roster.borrow().clone();
        let monitor = match self.sentinel_view().await {
            Err(_) if member != me => self.polled_view()?,
            own => own?,
        };
        if monitor.master.address != *me || monitor.master.is_failing_over {
            return refused("a failover is in progress");
        }
        if member == me {
            self.failover.run(&self.server, sentinel, &monitor).await?;
            return refused(
                "the master role was transferred; the new master's agent will remove this member",
            );
        }
        removal::remove(&self.server, &roster, &monitor, member).await?;
        self.roster.send_modify(|roster| roster.remove(member));
        Ok(())
    }

    fn with_timeout<'a, T: 'a>(
        &'a self,
        limit: Duration,
        work: BoxFuture<'a, Result<T, ServerRequestError>>,
    ) -> BoxFuture<'a, Result<T, ServerRequestError>> {
        Box::pin(async move {
            tokio::time::timeout(limit, work)
                .await
                .map_err(|_| self.server.fault(Fault::Silent(limit)))?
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
        Err(DataError {
            path: place.dir.clone(),
            problem,
        })
    }

    /// Returns the cluster names that a Redis server may report. Redis has no cluster id, so the only one is the empty
    /// string.
    fn founded_as(&self, _: &InitialConfig) -> Vec<String> {
        vec![String::new()]
    }

    fn values(&self) -> Result<Vec<(&'static str, String)>, ServerRequestError> {
        let login = self
            .server
            .login()
            .map_err(|fault| self.server.fault(fault))?;
        let Some(Login { user, password }) = login else {
            return Ok(Vec::new());
        };
        Ok(user
            .map(|user| ("acl_user", user))
            .into_iter()
            .chain([("password", password)])
            .collect())
    }

    fn running_settings<'a>(&'a self, _: &'a ServerPollResult) -> SettingsFuture<'a> {
        Box::pin(async {
            adoption::settings(&self.server, &self.own()?.1, self.sentinel_view().await?).await
        })
    }

    fn check_adoption<'a>(
        &'a self,
        poll: &'a ServerPollResult,
        _: &'a Endpoints,
    ) -> BoxFuture<'a, Result<(), String>> {
        Box::pin(async {
            if let Some(problem) = poll.troubles.first() {
                return Err(format!(
                    "{problem}; if Redis or Sentinel uses another address than the agent announces, set --endpoint"
                ));
            }
            self.running_settings(poll)
                .await
                .map(drop)
                .map_err(|error| error.to_string())
        })
    }

    fn restart_blocker<'a>(
        &'a self,
        dir: &'a Path,
        command: &'a [OsString],
        voters: &'a [Endpoints],
    ) -> StartBlockerFuture<'a> {
        Box::pin(restart_guard::blocker(&self.server, dir, command, voters))
    }

    fn observe_agents(&self, cluster: Option<&Cluster>, agents: &Membership) {
        self.roster
            .send_modify(|roster| roster.update(cluster, agents));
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
                        health
                            .unknown
                            .insert(member.member.clone(), error.to_string());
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
    fn acknowledgements<'a>(
        &'a self,
        poll: &'a ServerPollResult,
    ) -> BoxFuture<'a, BTreeMap<String, bool>> {
        Box::pin(async {
            let master = self.server.info().await.ok().filter(Info::is_master);
            let answering = master
                .iter()
                .flat_map(|info| info.streaming().chain([&poll.identity.member]));
            answering.map(|member| (member.clone(), true)).collect()
        })
    }

    fn placement<'a>(
        &'a self,
        poll: &'a ServerPollResult,
    ) -> BoxFuture<'a, Result<admission::Placement, ServerRequestError>> {
        self.with_timeout(SERVER_POLL_TIMEOUT, Box::pin(self.read_placement(poll)))
    }

    fn hand_over<'a>(
        &'a self,
        _: &'a ServerPollResult,
        _: &'a str,
    ) -> Option<ServerChangeFuture<'a>> {
        let failover = async {
            let ((me, sentinel), monitor) = (self.own()?, self.sentinel_view().await?);
            if monitor.master.address != *me || monitor.master.is_failing_over {
                return Err(self
                    .server
                    .fault(Fault::refused("a failover is in progress")));
            }
            self.failover.run(&self.server, sentinel, &monitor).await
        };
        Some(self.with_timeout(CHANGE_TIMEOUT, Box::pin(failover)))
    }

    fn is_placement_stale(&self) -> bool {
        self.has_view_changed.load(Ordering::Relaxed)
    }

    fn restore_replicas<'a>(&'a self, poll: &'a ServerPollResult) -> ServerChangeFuture<'a> {
        let repair = async { sentinel_repair::run(&self.server, self.survey(poll).await?).await };
        self.with_timeout(CHANGE_TIMEOUT, Box::pin(repair))
    }

    fn change<'a>(&'a self, change: &'a MemberChange, _: Option<u64>) -> ServerChangeFuture<'a> {
        self.with_timeout(CHANGE_TIMEOUT, Box::pin(self.remove(change)))
    }
}

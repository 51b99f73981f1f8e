//! Driver for Redis and Valkey with Sentinel. Members are identified by address.

mod adoption;
mod client;
pub(super) mod descriptor;
mod empty_replica;
mod merge_user_config;
mod password_check;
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
    bootstrap::{Cluster, InitialConfig},
    membership::Membership,
    node::Endpoints,
};
use chronik_rules::admission;
use futures_util::future::{BoxFuture, join_all};
use tokio::sync::watch;

use self::{
    client::{Login, RedisClient},
    planned_failover::PlannedRedisFailover,
    replies::{Info, Role, SentinelState, SentinelView, split},
    roster::Roster,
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
use crate::default_endpoints::redis::{SENTINEL, SERVER};

/// The membership rules of Redis. There are no learners: the Sentinel of a joining server votes as soon as it starts.
const CAPABILITIES: admission::ReconfigCapabilities = admission::ReconfigCapabilities {
    learner_room: 0,
    can_swap: false,
    admits_beside_the_dead: true,
};
const NOT_MONITORING: &str = "the local Sentinel must monitor exactly one master; start the \
     master's agent, which assigns an idle one, or remove the other masters";
const NOT_LISTED: &str =
    "the master does not list this server; if this persists, check both servers' logs";
const NO_WRITABLE_MASTER: &str =
    "no master accepts writes; start a majority of the servers, each with its Sentinel";

/// What the local Sentinel contributes to a poll: its view of the cluster, or else the reason why it has none.
struct LocalSentinel {
    view: Option<SentinelView>,
    problem: Option<String>,
}

impl LocalSentinel {
    /// Interprets the Sentinel's reply. An inconclusive error, such as a rejected password, leaves open whether the
    /// Sentinel works, and fails the poll. Any other error means that it is down, and becomes the problem, as does
    /// monitoring no master (`Idle`) or several (`Shared`).
    fn from_reply(
        reply: Result<SentinelState, ServerRequestError>,
    ) -> Result<Self, ServerRequestError> {
        let problem = match reply {
            Ok(SentinelState::Monitoring(view)) => {
                return Ok(Self {
                    view: Some(*view),
                    problem: None,
                });
            }
            Ok(SentinelState::Idle | SentinelState::Shared) => NOT_MONITORING.to_owned(),
            Err(error) if error.fault.is_inconclusive() => return Err(error),
            Err(error) => format!("the local Sentinel at {error}"),
        };
        Ok(Self {
            view: None,
            problem: Some(problem),
        })
    }
}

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
        let state = sentinel.sentinel_state().await?;
        let view = state.view().cloned();
        view.ok_or_else(|| sentinel.fault(Fault::refused(NOT_MONITORING)))
    }

    async fn info_at(&self, address: &str) -> Result<Info, ServerRequestError> {
        self.server.for_address(address)?.info().await
    }

    /// Polls the local server and its Sentinel. Lists only the local server if no Sentinel names a master, or if the
    /// server is not a member. The poll also repairs the local server's priority, its write pause and the master that
    /// it follows.
    async fn read_state(&self) -> Result<ServerPollResult, ServerRequestError> {
        let (own_address, sentinel) = self.own()?;
        let (local, sentinel_state) = tokio::join!(self.server.info(), sentinel.sentinel_state());
        let local = local?;
        let roster = self.roster.borrow().clone();

        // The roster has voters once the cluster has formed. From then on, an empty replica must not be promoted.
        // `update` gives such a replica priority 0 unless the user has changed the defaults, and undoes that once it
        // has data.
        if !roster.voters.is_empty()
            && let Err(error) = empty_replica::update(&self.server, &local).await
        {
            tracing::debug!(%error, "cannot change the replica's priority");
        }

        let LocalSentinel {
            view: own_view,
            problem: sentinel_problem,
        } = LocalSentinel::from_reply(sentinel_state)?;

        let is_still_master = own_view
            .as_ref()
            .is_some_and(|view| view.has_stable_master(own_address));
        if self.failover.is_pending() && is_still_master {
            // Sentinel has aborted the planned failover, so the writes that were paused for it may resume.
            self.failover.unpause(&self.server).await?;
        }

        let view = self.latest_view(own_view, &roster).await;
        self.record_view(&view);
        let Some(view) = view else {
            return Ok(local_only_result(
                own_address,
                &local,
                sentinel_problem.as_deref(),
            ));
        };

        let master = self
            .agreed_master(own_address, &local, &view.master.address)
            .await?;
        let addresses = roster.members(&view, master.as_ref());
        if !addresses.contains(own_address) {
            return Ok(local_only_result(own_address, &local, Some(NOT_LISTED)));
        }

        // No leader is reported before Sentinel has discovered the local server. While the cluster is forming, and so
        // has no recorded voters, Sentinel must have discovered every member.
        let is_discovered = if roster.voters.is_empty() {
            addresses.iter().all(|address| view.knows(address))
        } else {
            view.knows(own_address)
        };
        let is_writable = master.as_ref().is_some_and(Info::accepts_writes);
        let is_master_ready = is_writable && is_discovered && !view.master.is_failing_over;
        let leader = if is_master_ready {
            Some(view.master.address.clone())
        } else {
            None
        };

        let mut problem = sentinel_problem.as_deref();
        if problem.is_none() && !is_writable {
            problem = Some(NO_WRITABLE_MASTER);
        }

        // The local server has replied. So has the master, which lists the replicas that stream from it.
        let mut known_up = BTreeSet::from([own_address]);
        if let Some(master) = &master {
            known_up.insert(&view.master.address);
            known_up.extend(master.streaming());
        }
        Ok(ServerPollResult {
            leader,
            members: describe_members(&addresses, &known_up, &roster),
            ..local_only_result(own_address, &local, problem)
        })
    }

    /// Stores the view that this poll is based on, and marks the placement as stale if it differs from the last one.
    fn record_view(&self, view: &Option<SentinelView>) {
        let previous = self.view.send_replace(view.clone());
        if previous != *view {
            self.has_view_changed.store(true, Ordering::Relaxed);
        }
    }

    /// Returns `own`, the local Sentinel's view. If there is none, or that Sentinel hears neither from the master nor
    /// from another Sentinel, asks the voters' Sentinels too and returns the view with the highest configuration epoch.
    async fn latest_view(
        &self,
        own: Option<SentinelView>,
        roster: &Roster,
    ) -> Option<SentinelView> {
        if own.as_ref().is_some_and(|view| !view.is_isolated()) {
            return own;
        }

        let requests = roster
            .voters
            .iter()
            .map(|voter| self.view_of_voter(voter, roster));
        let mut views = join_all(requests).await;

        // Of several views with the highest epoch, the last is chosen, so the local one wins a tie.
        views.push(own);
        views
            .into_iter()
            .flatten()
            .max_by_key(|view| view.settings.epoch)
    }

    /// Asks the Sentinel beside `voter` for its view; `None` on any failure.
    async fn view_of_voter(&self, voter: &str, roster: &Roster) -> Option<SentinelView> {
        let host = roster.hosts.get(voter)?;
        let sentinel = self.server.for_address(&host.sentinel).ok()?;
        let state = sentinel.sentinel_state().await.ok()?;
        state.view().cloned()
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

    /// Surveys the members and their Sentinels, and returns which of them have the data. It takes into account how many
    /// replicas the master needs to accept writes.
    async fn read_placement(
        &self,
        poll: &ServerPollResult,
    ) -> Result<admission::Placement, ServerRequestError> {
        // A poll sets this flag to mark the placement as stale. It is cleared first, so a change during the survey
        // counts.
        self.has_view_changed.store(false, Ordering::Relaxed);

        let master = self
            .server
            .for_address(&self.polled_view()?.master.address)?;
        let (survey, setting) =
            tokio::join!(self.survey(poll), master.setting("min-replicas-to-write"));
        let survey = survey?;

        // `INFO` shows whether `min-replicas-to-write` is in use, but not its value. If `CONFIG` cannot read the value,
        // as when that command is disabled, it is assumed to be 1.
        let min_replicas = if survey.master.needs_replicas {
            setting.ok().and_then(|text| text.parse().ok()).unwrap_or(1)
        } else {
            0
        };
        Ok(survey.placement(min_replicas))
    }

    /// Returns the `INFO` of the master at `elected`, the address that Sentinel reports, if that master is up and the
    /// local server agrees that it is the master. Otherwise returns `None`.
    ///
    /// It also repairs two cases in which Sentinel would leave the local server misconfigured: a planned failover that
    /// succeeded after the agent had stopped waiting for it, and a replica that still follows a dead master because
    /// Sentinel had not discovered it before the failover.
    async fn agreed_master(
        &self,
        own_address: &str,
        local: &Info,
        elected: &str,
    ) -> Result<Option<Info>, ServerRequestError> {
        if elected == own_address {
            return Ok(local.is_master().then(|| local.clone()));
        }
        // Sentinel names another master, so the planned failover has succeeded. `finish` makes the local server a
        // replica, and ends its write pause. `local` is out of date after that.
        if self.failover.is_pending() {
            self.failover.finish(&self.server, split(elected)).await?;
            return Ok(None);
        }

        // A local server that acts as a master disagrees with Sentinel, and is left for Sentinel to reconfigure.
        let Role::Replica {
            master: followed,
            is_linked,
        } = &local.role
        else {
            return Ok(None);
        };
        if followed == elected {
            return match self.info_at(elected).await {
                Ok(info) => Ok(Some(info)),
                Err(error) if error.fault.is_inconclusive() => Err(error),
                // The master is down.
                Err(_) => Ok(None),
            };
        }

        if !is_linked {
            // Sentinel never reconfigures a replica that it had not discovered when the master died. Check both
            // servers, because during a failover it may be the local Sentinel that is out of date.
            let (old, new) = tokio::join!(self.info_at(followed), self.info_at(elected));
            let is_old_down = old.is_err_and(|error| !error.fault.is_inconclusive());
            let is_new_master = new.is_ok_and(|info| info.is_master());
            if is_old_down && is_new_master {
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

        // The poll holds an empty replica back with priority 0, with which Sentinel would never promote it.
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

    /// Removes a replica. If the member is the local master, transfers its role instead and then fails, so that the
    /// new master's agent removes it.
    async fn remove(&self, change: &MemberChange) -> Result<(), ServerRequestError> {
        let refused = |problem: &str| Err(self.server.fault(Fault::refused(problem)));
        let (member, _) = change
            .as_removal()
            .map_err(|fault| self.server.fault(fault))?;
        let (own_address, sentinel) = self.own()?;
        let roster = self.roster.borrow().clone();
        let is_local = member == own_address;

        // Only a failover needs the local Sentinel. For any other member, the last poll's view will do.
        let view = match self.sentinel_view().await {
            Ok(view) => view,
            Err(error) if is_local => return Err(error),
            Err(_) => self.polled_view()?,
        };
        // Only the master's agent removes members, so this also refuses if Sentinel names another server as the master.
        if !view.has_stable_master(own_address) {
            return refused("a failover is in progress");
        }

        if is_local {
            self.failover.run(&self.server, sentinel, &view).await?;
            return refused(
                "the master role was transferred; the new master's agent will remove this member",
            );
        }

        // This shuts down the member's server if it runs, and disconnects it. The roster then stops listing it as a
        // voter.
        removal::remove(&self.server, &roster, &view, member).await?;
        self.roster.send_modify(|roster| roster.remove(member));
        Ok(())
    }

    /// Transfers the master role from the local server to a replica.
    async fn fail_over(&self) -> Result<(), ServerRequestError> {
        let (own_address, sentinel) = self.own()?;
        let view = self.sentinel_view().await?;
        if !view.has_stable_master(own_address) {
            let fault = Fault::refused("a failover is in progress");
            return Err(self.server.fault(fault));
        }
        self.failover.run(&self.server, sentinel, &view).await
    }

    /// Returns true if `member` is up. It is asked directly if the poll has left that open.
    async fn is_up(&self, member: &ServerMember) -> Result<bool, ServerRequestError> {
        if let Some(is_up) = member.is_up {
            return Ok(is_up);
        }
        self.info_at(&member.member).await?;
        Ok(true)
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

/// Builds a poll result that names no leader and lists only the local server, whose state is `local`.
fn local_only_result(address: &str, local: &Info, problem: Option<&str>) -> ServerPollResult {
    let is_known_up = true;
    ServerPollResult {
        identity: Identity {
            group: String::new(),
            member: address.to_owned(),
        },
        version: Some(local.version.clone()),
        leader: None,
        index: None,
        list_version: None,
        members: vec![member(address, is_known_up)],
        troubles: problem.map(str::to_owned).into_iter().collect(),
    }
}

/// Builds the member list. A voter that has lost its data is marked as having run before.
fn describe_members(
    addresses: &BTreeSet<String>,
    known_up: &BTreeSet<&String>,
    roster: &Roster,
) -> Vec<ServerMember> {
    let mut members = Vec::new();
    for address in addresses {
        let is_known_up = known_up.contains(address);
        let mut entry = member(address, is_known_up);
        if !is_known_up && roster.has_lost_data(address) {
            entry.has_run = Some(true);
        }
        members.push(entry);
    }
    members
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

        let mut values = Vec::new();
        if let Some(user) = user {
            values.push(("acl_user", user));
        }
        values.push(("password", password));
        Ok(values)
    }

    fn running_settings<'a>(&'a self, _: &'a ServerPollResult) -> SettingsFuture<'a> {
        Box::pin(async {
            let (_, sentinel) = self.own()?;
            let view = self.sentinel_view().await?;
            adoption::settings(&self.server, sentinel, view).await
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
                    "{problem}; if Redis or Sentinel uses another address than the agent \
                     announces, set --endpoint"
                ));
            }

            self.running_settings(poll)
                .await
                .map(drop)
                .map_err(|error| error.to_string())
        })
    }

    fn lacks<'a>(&'a self, others: &'a [Endpoints], _: u64) -> StartBlockerFuture<'a> {
        Box::pin(password_check::blocker(&self.server, others))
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

    fn sight<'a>(&'a self, poll: &'a ServerPollResult) -> UpMembersFuture<'a> {
        Box::pin(async { self.probe(poll).await.up })
    }

    fn probe<'a>(&'a self, poll: &'a ServerPollResult) -> BoxFuture<'a, MemberHealth> {
        let checks = join_all(poll.members.iter().map(|member| self.is_up(member)));
        Box::pin(async move {
            let results = checks.await;

            let mut health = MemberHealth::default();
            for (member, result) in poll.members.iter().zip(results) {
                let address = &member.member;
                match result {
                    Ok(true) => {
                        health.up.insert(address.clone());
                    }
                    Err(error) if error.fault.is_inconclusive() => {
                        health.unknown.insert(address.clone(), error.to_string());
                    }
                    // A member that is in neither set is down.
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
            let mut confirmed = BTreeMap::new();
            if let Ok(local) = self.server.info().await
                && local.is_master()
            {
                confirmed.insert(poll.identity.member.clone(), true);
                for replica in local.streaming() {
                    confirmed.insert(replica.clone(), true);
                }
            }
            confirmed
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
        Some(self.with_timeout(CHANGE_TIMEOUT, Box::pin(self.fail_over())))
    }

    fn is_placement_stale(&self) -> bool {
        self.has_view_changed.load(Ordering::Relaxed)
    }

    fn restore_replicas<'a>(&'a self, poll: &'a ServerPollResult) -> ServerChangeFuture<'a> {
        let repair = async {
            let survey = self.survey(poll).await?;
            sentinel_repair::run(&self.server, survey).await
        };
        self.with_timeout(CHANGE_TIMEOUT, Box::pin(repair))
    }

    fn change<'a>(&'a self, change: &'a MemberChange, _: Option<u64>) -> ServerChangeFuture<'a> {
        self.with_timeout(CHANGE_TIMEOUT, Box::pin(self.remove(change)))
    }
}

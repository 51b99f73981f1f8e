//! Brings the Sentinels into line with the members. The master's agent does this for all hosts.
//!
//! Each step follows from a survey alone, so any agent finishes what another has begun.

use std::time::Duration;

use futures_util::future::join_all;
use tokio::time::{sleep, timeout};

use super::{
    client::RedisClient,
    empty_replica,
    replication_check::POLL_INTERVAL,
    replies::{SentinelState, split},
    survey::{Defect, Survey, SurveyedHost},
};
use crate::driver::ServerRequestError;

/// A quorum that is never reached. A Sentinel with it votes for others, but starts no failover itself.
const VOTE_ONLY_QUORUM: &str = "1000";
/// Sentinel's interval in milliseconds for reading the master's replicas.
const DEFAULT_INFO_PERIOD: &str = "10000";
/// The interval while it must discover one. Sentinel uses the same during a failover, so it does no harm if it stays.
const FAST_INFO_PERIOD: &str = "1000";
/// One fast interval, and time to reconnect.
const DISCOVERY_TIMEOUT: Duration = Duration::from_millis(1_500);

/// Repairs what `survey` found. A failed command on one host does not stop the repair of the others. Does nothing while
/// the master is disputed or lacks a majority of the members, because the repairs would impose that master.
pub(super) async fn run(
    client: &RedisClient,
    mut survey: Survey,
) -> Result<(), ServerRequestError> {
    if !is_master_undisputed(&survey) {
        return Ok(());
    }
    let mut results = Vec::new();

    // The surplus Sentinels, those of non-members whose servers are down, stop monitoring first, so that a reset does
    // not discover them again.
    let surplus: Vec<String> = survey
        .surplus()
        .map(|host| host.sentinel_address.clone())
        .collect();
    for host in &mut survey.outsiders {
        if !surplus.contains(&host.sentinel_address) {
            continue;
        }
        let sentinel = client.for_address(&host.sentinel_address)?;
        let result = sentinel
            .configure_sentinel(&[&["REMOVE", &survey.view.master.name]])
            .await;
        results.push(result);
        // `forget_ghosts` can forget this Sentinel in the same run if it is now idle.
        host.sentinel = sentinel.sentinel_state().await;
    }

    let repair = Repair {
        client,
        survey: &survey,
    };
    results.extend(join_all(survey.members.iter().map(|host| repair.server(host))).await);
    results.extend(join_all(survey.members.iter().map(|host| repair.sentinel(host))).await);
    results.push(repair.forget_ghosts().await);

    // The first error, if there is one.
    results.into_iter().collect()
}

/// Returns true if the master and the replicas that stream from it are a majority of the members, and no member's
/// Sentinel knows of a later failover or one in progress.
fn is_master_undisputed(survey: &Survey) -> bool {
    let followers = survey
        .members
        .iter()
        .filter(|host| survey.is_streaming(host));
    let has_majority = followers.count() + 1 >= survey.majority();

    let is_disputed = survey.member_views().any(|view| {
        let has_other_master = view.master.address != survey.view.master.address;
        let has_later_epoch = view.settings.epoch > survey.view.settings.epoch;
        view.master.is_failing_over || (has_other_master && has_later_epoch)
    });
    has_majority && !is_disputed
}

struct Repair<'a> {
    client: &'a RedisClient,
    survey: &'a Survey,
}

impl Repair<'_> {
    /// Repairs a member's Redis server, if it responds. One that follows the master is kept from being promoted while
    /// it is empty, and released once it has data, unless the user has set its priority or hidden it. Any other is
    /// pointed to the master if its own Sentinel monitors one, and a majority of the Sentinels respond, all name that
    /// master and none knows the member. That happens if the member has moved or was down when they were reset.
    /// Sentinel itself reconfigures a server that it knows.
    async fn server(&self, host: &SurveyedHost) -> Result<(), ServerRequestError> {
        let Ok(info) = &host.server else {
            return Ok(());
        };
        let server = self.client.for_address(&host.address)?;
        let master = &self.survey.view.master.address;
        if info.follows(master) {
            // The member's own agent normally does this, but it may be down.
            return empty_replica::update(&server, info).await;
        }

        let views: Vec<_> = self.survey.member_views().collect();
        let has_majority = views.len() >= self.survey.majority();
        let agree_on_master = views.iter().all(|view| view.master.address == *master);
        let is_known = views.iter().any(|view| view.knows(&host.address));
        let has_own_sentinel = host.view().is_some();
        if has_majority && agree_on_master && !is_known && has_own_sentinel {
            server.follow(master).await?;
            tracing::info!(
                member = host.address,
                "pointed a member that no Sentinel knew to the master"
            );
        }
        Ok(())
    }

    /// Repairs the defect of a member's Sentinel, if it is one that a command can repair.
    async fn sentinel(&self, host: &SurveyedHost) -> Result<(), ServerRequestError> {
        let Some(defect) = self.survey.defect(host) else {
            return Ok(());
        };

        let sentinel = || self.client.for_address(&host.sentinel_address);
        match defect {
            Defect::Unassigned => self.assign(&sentinel()?, host).await,
            Defect::OldAddress => {
                let (address, _) = split(&host.sentinel_address);
                sentinel()?
                    .configure_sentinel(&[&["CONFIG", "SET", "announce-ip", address]])
                    .await
            }
            // A reset leaves both defects. `discover` waits for the replicas and then corrects the quorum.
            Defect::MissingReplica | Defect::WrongQuorum => {
                self.discover(&sentinel()?).await.map(drop)
            }
            // The first two need the operator. The others end once the Sentinel is in contact with the rest.
            Defect::Down
            | Defect::Shared
            | Defect::OtherMaster
            | Defect::CutOff
            | Defect::MissingPeer => Ok(()),
        }
    }

    /// Makes a running Sentinel monitor the master, with the name and the timeouts that the master's Sentinel uses.
    async fn assign(
        &self,
        sentinel: &RedisClient,
        host: &SurveyedHost,
    ) -> Result<(), ServerRequestError> {
        let view = &self.survey.view;
        let name = view.master.name.as_str();
        let (master_host, master_port) = split(&view.master.address);
        let quorum = self.survey.majority().to_string();
        let monitor_command = ["MONITOR", name, master_host, master_port, &quorum];

        let login = sentinel.login().map_err(|fault| sentinel.fault(fault))?;
        let login_options = login.map(|login| login.for_sentinel()).unwrap_or_default();
        let mut set_command = vec!["SET", name];
        for (key, value) in login_options.iter().chain(&view.settings.tuning) {
            set_command.extend([*key, value]);
        }

        // The Sentinel monitors a master under another name, or an outdated one, which must go first.
        if let Some(old) = host.view() {
            sentinel
                .configure_sentinel(&[&["REMOVE", &old.master.name]])
                .await?;
        }
        sentinel
            .configure_sentinel(&[&monitor_command, &set_command])
            .await?;
        tracing::info!(
            sentinel = host.sentinel_address,
            "made a member's Sentinel monitor the master"
        );
        Ok(())
    }

    /// Resets the Sentinels that list a former member, which is the only way to make them forget it.
    ///
    /// A reset also forgets the replicas, and only a live master can name them again. So one Sentinel is reset at a
    /// time, and until it knows the replicas it cannot win an election, which it would waste.
    async fn forget_ghosts(&self) -> Result<(), ServerRequestError> {
        let survey = self.survey;
        let name = survey.view.master.name.as_str();

        // A Sentinel that was reset earlier must finish first.
        let is_discovering = |host: &SurveyedHost| {
            survey.defect(host) == Some(Defect::MissingReplica)
                && host.view().is_some_and(|view| view.replicas.is_empty())
        };
        if survey.members.iter().any(is_discovering) {
            return Ok(());
        }

        for host in &survey.members {
            // Only a Sentinel that reaches the current master and knows its replicas is reset.
            let is_working = matches!(
                survey.defect(host),
                None | Some(Defect::WrongQuorum | Defect::MissingPeer)
            );
            if !is_working {
                continue;
            }
            // A ghost is a listed Sentinel or replica that is not a member, and that a reset would not discover again.
            let Some(ghost) = host.view().and_then(|view| survey.ghost(view)) else {
                continue;
            };

            // The master may have failed since the survey.
            if !self.client.info().await?.is_master() {
                break;
            }

            let sentinel = self.client.for_address(&host.sentinel_address)?;
            sentinel
                .configure_sentinel(&[&["SET", name, "quorum", VOTE_ONLY_QUORUM], &["RESET", name]])
                .await?;
            tracing::info!(
                sentinel = host.sentinel_address,
                ghost = ghost.address,
                "reset a Sentinel that listed a non-member"
            );

            let has_discovered = self.discover(&sentinel).await?;
            // A later repair restores this Sentinel's quorum, and then resets the others.
            if !has_discovered {
                break;
            }
        }
        Ok(())
    }

    /// Waits until a Sentinel knows the replicas, and then sets its quorum. Returns false if it needs more time.
    ///
    /// With a majority of the members as its quorum, a minority cannot elect it, however few Sentinels it knows.
    async fn discover(&self, sentinel: &RedisClient) -> Result<bool, ServerRequestError> {
        // Redis 6.2 has no such command, and takes up to the default interval.
        sentinel
            .configure_sentinel(&[&["DEBUG", "info-period", FAST_INFO_PERIOD]])
            .await
            .ok();

        let is_ready = |state: SentinelState| {
            state
                .view()
                .is_some_and(|view| self.survey.knows_replicas(view))
        };
        let wait = async {
            while !sentinel.sentinel_state().await.is_ok_and(is_ready) {
                sleep(POLL_INTERVAL).await;
            }
        };
        let has_discovered = timeout(DISCOVERY_TIMEOUT, wait).await.is_ok();
        if has_discovered {
            let quorum = self.survey.majority().to_string();
            sentinel
                .configure_sentinel(&[&["SET", &self.survey.view.master.name, "quorum", &quorum]])
                .await?;
        }

        sentinel
            .configure_sentinel(&[&["DEBUG", "info-period", DEFAULT_INFO_PERIOD]])
            .await
            .ok();
        Ok(has_discovered)
    }
}

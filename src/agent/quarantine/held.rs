//! Runs a quarantine: repeats the search for the original, and carries out the `clone` commands.

use std::{net::SocketAddr, time::Duration};

use chronik_core::{
    bootstrap::{BootstrapPolicy, ClusterId, Reason, WaitCause},
    membership::{Member, ReservedTag},
    node::ClusterName,
};
use sha2::{Digest as _, Sha256};
use tokio::{sync::mpsc, time::timeout};

use super::search::Search;
use crate::{
    config::Config,
    handle::{Handle, QuarantineLink, live_config::LiveConfig},
    os::clock::now,
    snapshot::Snapshot,
    storage::location::{
        LocationRecord, Step,
        request::{CloneAction, CloneRequest, CloneTask},
        rule::{self, Evidence, Occupant, Verdict},
    },
};

/// The value of [`ReservedTag::Detach`] once the new data exists.
const READY: &str = "ready";
const TICK: Duration = Duration::from_millis(250);
/// The pause between searches grows with the wait, up to this limit.
const MAX_SEARCH_INTERVAL: Duration = Duration::from_secs(10);
/// How long a detached copy stays, so that the others can learn of it.
const FOLLOW_TIMEOUT: Duration = Duration::from_secs(15);

/// State that may be a copy.
#[derive(Debug)]
pub(crate) struct Quarantine {
    search: Search,
    record: LocationRecord,
    /// The verdict with which this run of the agent started.
    verdict: Verdict,
    must_restart: bool,
}

impl Quarantine {
    pub(super) fn new(search: Search, record: LocationRecord, verdict: Verdict) -> Self {
        Self {
            search,
            record,
            verdict,
            must_restart: false,
        }
    }

    /// Returns the name under which the copies of one cluster gossip.
    pub(crate) fn cluster_name(&self, config: &Config) -> ClusterName {
        let original = self
            .search
            .node
            .founding
            .notes
            .as_ref()
            .map(|it| it.cluster_id.to_string());
        let digest = Sha256::digest(format!(
            "{} {}",
            config.cluster,
            original.unwrap_or_default()
        ));
        let name = format!("copy-{}", data_encoding::HEXLOWER.encode(&digest[..8]));
        name.parse()
            .expect("letters, digits and a hyphen make a valid name")
    }

    /// Returns the reason why the server waits.
    pub(crate) fn reason(&self, config: &Config) -> Reason {
        let home = &self.record.home;
        let mut remedy =
            "to join the cluster at this agent's seeds without this data, run `chronik-agent clone rejoin`"
                .to_owned();
        if can_detach(config) {
            remedy.insert_str(0, "to make the copies an independent cluster, run `chronik-agent clone detach` on one of them; ");
        }
        let doubt = match self.verdict {
            Verdict::Copied | Verdict::Moved => {
                return WaitCause::STATE_COPIED.reason(&home.to_string(), &remedy);
            }
            Verdict::OtherWorkload => "this is another namespace or StatefulSet",
            Verdict::AddressInUse => "an agent or a server was found there",
            Verdict::ClusterElsewhere => {
                "its cluster was found outside this agent's seeds or gossip key"
            }
            Verdict::ListedAlive => "its peers still list it as alive",
            Verdict::SeedsUnknown => "no provider has listed a seed",
        };
        let remedy = format!("if it was moved, run `chronik-agent clone resume`; {remedy}");
        WaitCause::STATE_DISPLACED.reason(&format!("{home}, and {doubt}"), &remedy)
    }

    pub(super) async fn run(mut self: Box<Self>, handle: Handle, configuration: LiveConfig) {
        let (requests, mut requested) = mpsc::channel(1);
        let (began, mut last_search, mut last_error) = (now(), now(), None);
        while !self.must_restart {
            let task = match &self.record.step {
                Some(Step::Detach(id)) => Some(CloneTask {
                    detach: Some(id.to_string()),
                }),
                Some(Step::MoveAside) => Some(CloneTask { detach: None }),
                Some(Step::Renew { .. } | Step::Join { .. }) | None => None,
            };
            handle.quarantine.send_replace(Some(QuarantineLink {
                requests: requests.clone(),
                task,
            }));
            let request = timeout(TICK, requested.recv()).await;
            let (config, snapshot) = (configuration.now().config.clone(), handle.snapshot());
            let is_search_due =
                last_search.elapsed() >= MAX_SEARCH_INTERVAL.min(began.elapsed() / 4);
            let result = if let Ok(Some((request, reply))) = request {
                reply
                    .send(self.handle_request(request, &snapshot, &config).await)
                    .ok();
                continue;
            } else if self.record.awaits_exec() {
                self.follow_exec(&handle, &config).await
            } else if config.encrypt_key_file.is_some()
                && others(&snapshot).any(|it| ReservedTag::Detach.of(&it.tags) == Some(READY))
            {
                self.follow_detached_copy(&snapshot, &config).await
            } else if is_search_due && self.verdict != Verdict::Copied {
                last_search = now();
                self.review(&snapshot, &config).await
            } else {
                continue;
            };
            if let Some(error) = result
                .err()
                .filter(|error| last_error.as_ref() != Some(error))
            {
                tracing::warn!(error, "this copy keeps waiting");
                last_error = Some(error);
            }
        }
        handle.leave_to_move().await;
    }

    /// Searches once, and stores the findings.
    async fn look(
        &mut self,
        snapshot: &Snapshot,
        config: &Config,
    ) -> Result<(Evidence, Verdict), String> {
        let evidence = self.search.run(seeds(snapshot).as_deref()).await;
        let (findings, verdict) = rule::judge(self.record.findings, evidence);
        self.record.findings = findings;
        self.store(self.record.clone(), config)
            .await
            .map(|()| (evidence, verdict))
    }

    async fn review(&mut self, snapshot: &Snapshot, config: &Config) -> Result<(), String> {
        match self.look(snapshot, config).await?.1 {
            Verdict::Moved => return self.resume(config).await,
            // These end soon, and a restart would reset their timers.
            Verdict::ListedAlive | Verdict::SeedsUnknown => {}
            verdict @ (Verdict::Copied
            | Verdict::OtherWorkload
            | Verdict::AddressInUse
            | Verdict::ClusterElsewhere) => {
                self.must_restart = verdict != self.verdict;
            }
        }
        Ok(())
    }

    async fn resume(&mut self, config: &Config) -> Result<(), String> {
        self.store(LocationRecord::new(self.search.here.clone(), None), config)
            .await?;
        tracing::info!(from = %self.search.home, "the state was moved here");
        self.must_restart = true;
        Ok(())
    }

    async fn handle_request(
        &mut self,
        request: CloneRequest,
        snapshot: &Snapshot,
        config: &Config,
    ) -> Result<(), String> {
        let (evidence, _) = self.look(snapshot, config).await?;
        let home = &self.record.home;
        match (request.action, &self.record.step) {
            (CloneAction::Rejoin, _) => self.set_step(Step::MoveAside, config).await,
            (CloneAction::Detach, Some(Step::Detach(_))) => Ok(()),
            _ if self.record.awaits_exec() => {
                Err("this copy is already becoming a new node".to_owned())
            }
            (CloneAction::Detach, _) => {
                self.set_step(self.plan_detach(snapshot, config)?, config)
                    .await
            }
            _ if evidence.occupant == Occupant::Original || evidence.listed_alive_for.is_some() => {
                Err(format!(
                    "the original, {home}, is running, so this state was not moved"
                ))
            }
            _ if self.record.findings.saw_original && !request.i_will_lose_data => Err(format!(
                "{home} ran after this copy was made, so the copy may lack acknowledged writes: pass --i-will-lose-data \
                 only if the original can never return"
            )),
            (CloneAction::Resume, _) => self.resume(config).await,
        }
    }

    fn plan_detach(&self, snapshot: &Snapshot, config: &Config) -> Result<Step, String> {
        if !can_detach(config) {
            return Err("this server's data names its members, and the agent can rewrite that only for --server etcd: use \
                        the server's own backup and restore to fill a new cluster"
                .to_owned());
        }
        if config.encrypt_key_file.is_none() {
            return Err(
                "the other copies follow only if every agent has --encrypt-key-file".to_owned(),
            );
        }
        if let Some(other) = others(snapshot).find(|it| ReservedTag::Detach.of(&it.tags).is_some())
        {
            return Err(format!(
                "the copy at {} is already being detached, and this one will follow it",
                other.addr
            ));
        }
        self.check_separate(snapshot, config)?;
        let server = snapshot
            .founding
            .server
            .as_ref()
            .filter(|server| server.report.has_state);
        let server = server
            .ok_or("no server with data is waiting here: start it through `chronik-agent exec`")?;
        Ok(Step::Detach(server.report.server_id.clone()))
    }

    /// Checks that a new node with this configuration would stay out of the original cluster.
    fn check_separate(&self, snapshot: &Snapshot, config: &Config) -> Result<(), String> {
        if let BootstrapPolicy::Only(id) = config.admission {
            return Err(format!(
                "a new cluster is not possible while the agent has --cluster-id {id}"
            ));
        }
        let seeds = seeds(snapshot).ok_or("no provider has listed a seed yet")?;
        let has_same_name =
            self.search.node.founding.cluster_name.as_ref() == Some(&config.cluster);
        match self.search.shared_seed(&seeds).filter(|_| has_same_name) {
            Some(seed) => Err(format!(
                "the seed {seed} belongs to an existing cluster: give the copies their own --retry-join or --cluster"
            )),
            None => Ok(()),
        }
    }

    async fn follow_detached_copy(
        &mut self,
        snapshot: &Snapshot,
        config: &Config,
    ) -> Result<(), String> {
        self.look(snapshot, config).await?;
        self.check_separate(snapshot, config)?;
        self.set_step(Step::MoveAside, config).await
    }

    /// Restarts as a new node once `exec` reports that the copied data is out of the way.
    async fn follow_exec(&mut self, handle: &Handle, config: &Config) -> Result<(), String> {
        let Some(server) = handle
            .snapshot()
            .founding
            .server
            .clone()
            .map(|it| it.report)
        else {
            return Ok(());
        };
        let adopt = match &self.record.step {
            Some(Step::Detach(copied)) => {
                let cluster = |server| ClusterId::of_server_data(&config.cluster, server);
                let new = cluster(&server.server_id)
                    .filter(|id| server.has_state && Some(*id) != cluster(copied));
                handle.channels.detach.send_replace(Some(if new.is_some() {
                    READY
                } else {
                    "preparing"
                }));
                if new.is_none() {
                    return Ok(());
                }
                timeout(
                    FOLLOW_TIMEOUT,
                    handle.wait_for(|it| others(it).next().is_none()),
                )
                .await
                .ok();
                new
            }
            _ if server.has_state => return Ok(()),
            _ => None,
        };
        self.set_step(Step::Renew { adopt }, config).await?;
        tracing::info!(copy_of = %self.record.home, "this copy continues as a new node");
        self.must_restart = true;
        Ok(())
    }

    async fn set_step(&mut self, step: Step, config: &Config) -> Result<(), String> {
        let mut record = self.record.clone();
        record.step = Some(step);
        self.store(record, config).await
    }

    async fn store(&mut self, record: LocationRecord, config: &Config) -> Result<(), String> {
        let dir = config.state_dir.clone();
        let written =
            tokio::task::spawn_blocking(move || record.write(&dir).map(|()| record)).await;
        let written = written.unwrap_or_else(|error| Err(error.into()));
        self.record = written
            .map_err(|error| format!("cannot write to {} ({error})", config.state_dir.display()))?;
        Ok(())
    }
}

fn can_detach(config: &Config) -> bool {
    config
        .server
        .as_ref()
        .is_some_and(|server| server.kind().properties().detach.is_some())
}

/// Returns `None` if there are providers, but none lists a seed.
fn seeds(snapshot: &Snapshot) -> Option<Vec<SocketAddr>> {
    let providers = &snapshot.discovery.providers;
    let seeds: Vec<_> = providers
        .iter()
        .flat_map(|report| report.addrs.iter().copied())
        .collect();
    (providers.is_empty() || !seeds.is_empty()).then_some(seeds)
}

/// Returns the other copies.
fn others(snapshot: &Snapshot) -> impl Iterator<Item = &Member> {
    snapshot
        .membership
        .active()
        .filter(|member| member.id != snapshot.about.id)
}

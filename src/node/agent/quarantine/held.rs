//! Runs a quarantine: repeats the search for the original, and carries out the `clone` commands.

use std::{net::SocketAddr, time::Duration};

use chronik_core::{
    bootstrap::{BootstrapPolicy, ClusterId, Reason, ServerId, ServerReport, WaitCause},
    membership::{Member, ReservedTag},
    node::ClusterName,
};
use chronik_os::clock::now;
use tokio::{sync::mpsc, time::timeout};

use super::{copies_name::name_of_copies, search::Search};
use crate::{
    config::Config,
    handle::{Handle, QuarantineLink, live_config::LiveConfig},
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
/// The longest time for which a detached copy stays, so that the others can learn of it.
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
        let history = self.search.node.bootstrap.notes.as_ref();
        name_of_copies(&config.cluster, history.map(|history| history.cluster_id))
    }

    /// Returns the reason why the server waits.
    pub(crate) fn reason(&self, config: &Config) -> Reason {
        let mut remedy = String::new();
        if can_detach(config) {
            remedy.push_str(
                "to make the copies an independent cluster, \
                 run `chronik-agent clone detach` on one of them; ",
            );
        }
        remedy.push_str("to join the cluster at this agent's seeds without this data, ");
        // `clone rejoin` relies on `exec` to move the data, and only a driver shows that the server runs through it.
        let has_driver = config
            .server
            .as_ref()
            .is_some_and(|server| !server.is_api());
        remedy.push_str(if self.search.may_have_data(config) && !has_driver {
            "stop the agent and the server, and move --state-dir and the server's data aside"
        } else {
            "run `chronik-agent clone rejoin`"
        });

        let home = &self.record.home;
        let sign_of_copy = match self.verdict {
            // `Moved` is held back only while the copy is already becoming a new node.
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
        WaitCause::STATE_DISPLACED.reason(&format!("{home}, and {sign_of_copy}"), &remedy)
    }

    /// Serves `clone` requests and advances the quarantine until the agent must restart, and then restarts it.
    pub(super) async fn run(mut self: Box<Self>, handle: Handle, configuration: LiveConfig) {
        let (request_sender, mut requests) = mpsc::channel(1);
        let began = now();
        let mut last_search = now();
        let mut last_error = None;

        while !self.must_restart {
            // This lets the API send `clone` requests here, and shows `exec` its task.
            handle.quarantine.send_replace(Some(QuarantineLink {
                requests: request_sender.clone(),
                task: self.task_for_exec(),
            }));

            let received = timeout(TICK, requests.recv()).await;
            let config = configuration.now().config.clone();
            let snapshot = handle.snapshot();
            // The pause between searches is a quarter of the time spent in quarantine so far, up to a limit.
            let is_search_due =
                last_search.elapsed() >= MAX_SEARCH_INTERVAL.min(began.elapsed() / 4);

            if let Ok(Some((request, reply))) = received {
                let result = self.handle_request(request, &snapshot, &config).await;
                // The client may have gone.
                reply.send(result).ok();
                continue;
            }

            // No request has arrived, so take the next automatic step, if there is one. The verdict `Copied` is final,
            // so it needs further searches only if the copy may yet become a new node.
            let is_final =
                self.verdict == Verdict::Copied && self.may_have_data(&snapshot, &config);
            let result = if self.record.awaits_exec() {
                self.follow_exec(&handle, &config).await
            } else if is_other_copy_detached(&snapshot, &config) {
                self.follow_detached_copy(&snapshot, &config).await
            } else if is_search_due && !is_final {
                last_search = now();
                self.review_verdict(&snapshot, &config).await
            } else {
                continue;
            };

            // A failed step is tried again later. Its error is logged unless it equals the last one that was logged.
            if let Err(error) = result
                && last_error.as_ref() != Some(&error)
            {
                tracing::warn!(error, "this copy keeps waiting");
                last_error = Some(error);
            }
        }

        // This makes the event loop leave, after which the agent starts again in the same process.
        handle.leave_to_move().await;
    }

    /// Returns what `exec` must do with the server's data in the current step, if anything.
    fn task_for_exec(&self) -> Option<CloneTask> {
        match &self.record.step {
            Some(Step::Detach(server_id)) => Some(CloneTask {
                detach: Some(server_id.to_string()),
            }),
            Some(Step::MoveAside) => Some(CloneTask { detach: None }),
            Some(Step::Renew { .. } | Step::Join { .. }) | None => None,
        }
    }

    /// Searches once, and stores the findings.
    async fn search_once(
        &mut self,
        snapshot: &Snapshot,
        config: &Config,
    ) -> Result<(Evidence, Verdict), String> {
        let evidence = self.search.run(seeds(snapshot).as_deref()).await;
        let (findings, verdict) = rule::judge(self.record.findings, evidence);

        self.record.findings = findings;
        self.store(self.record.clone(), config).await?;
        Ok((evidence, verdict))
    }

    /// Searches again. If the state turns out to have been moved, the node resumes with its stored identity. If the
    /// search gives a lasting verdict other than the one with which this run started, the agent restarts to report that
    /// one.
    async fn review_verdict(&mut self, snapshot: &Snapshot, config: &Config) -> Result<(), String> {
        // The search also stores its findings, and fails if it cannot.
        let (evidence, verdict) = self.search_once(snapshot, config).await?;

        let mut renewal = self.search.renewal(evidence, config);
        renewal.may_have_data = self.may_have_data(snapshot, config);
        if rule::renews(verdict, evidence, renewal) {
            return self.renew(None, config).await;
        }

        match verdict {
            Verdict::Moved => self.resume(config).await?,
            // These two verdicts are temporary. They cause no restart, which would reset the time for which the
            // original has been listed as alive.
            Verdict::ListedAlive | Verdict::SeedsUnknown => {}
            Verdict::Copied
            | Verdict::OtherWorkload
            | Verdict::AddressInUse
            | Verdict::ClusterElsewhere => {
                self.must_restart = verdict != self.verdict;
            }
        }
        Ok(())
    }

    /// Returns true if the stored state or the waiting server shows that this host may have a server's data.
    fn may_have_data(&self, snapshot: &Snapshot, config: &Config) -> bool {
        let server = snapshot.founding.server.as_ref();
        self.search.may_have_data(config) || server.is_some_and(|server| server.report.has_state)
    }

    /// Records this place as the state's home, so that the agent restarts with its stored identity.
    async fn resume(&mut self, config: &Config) -> Result<(), String> {
        self.store(LocationRecord::new(self.search.here.clone(), None), config)
            .await?;
        tracing::info!(from = %self.search.home, "the state was moved here");
        self.must_restart = true;
        Ok(())
    }

    /// Carries out a `clone` command after a new search, or returns the reason for refusing it. `rejoin` and `detach`
    /// only store a step, which `exec` carries out later. `resume` records this place as the home of the state, and
    /// requests a restart with the stored identity.
    async fn handle_request(
        &mut self,
        request: CloneRequest,
        snapshot: &Snapshot,
        config: &Config,
    ) -> Result<(), String> {
        // The last search may be old, and none runs by itself once the verdict is `Copied`. `resume` needs to know
        // whether the original runs now, and `detach` whether a seed leads to an existing cluster. `rejoin` uses
        // neither. The search stores its findings even if the command is then refused, and a failed write fails every
        // command.
        let (evidence, _) = self.search_once(snapshot, config).await?;

        match request.action {
            // Without data, there is no `exec` to wait for.
            CloneAction::Rejoin if !self.may_have_data(snapshot, config) => {
                self.renew(None, config).await
            }
            // Only `rejoin` may replace a pending step, because it gives up the data whatever `exec` has done to it.
            // The other two actions need the data as it was copied, so `check_undecided` refuses them once `exec` has a
            // step.
            CloneAction::Rejoin => self.set_step(Step::MoveAside, config).await,
            CloneAction::Detach => {
                // A repeated `detach` succeeds, and keeps the pending step with the server id that it has recorded.
                let is_detaching = matches!(self.record.step, Some(Step::Detach(_)));
                if is_detaching {
                    return Ok(());
                }

                self.check_undecided()?;
                let step = self.plan_detach(snapshot, config)?;
                self.set_step(step, config).await
            }
            CloneAction::Resume => {
                self.check_undecided()?;
                // This refuses while the original runs, and without `i_will_lose_data` if it has run since the copy was
                // made.
                self.check_resume(evidence, request.i_will_lose_data)?;
                self.resume(config).await
            }
        }
    }

    /// Fails if `exec` has already been told to detach the copied data or to move it aside.
    fn check_undecided(&self) -> Result<(), String> {
        if self.record.awaits_exec() {
            return Err("this copy is already becoming a new node".to_owned());
        }
        Ok(())
    }

    /// Checks that this state may continue as the original node. That is never allowed while the original runs. If the
    /// original has run since the copy was made, it is allowed only if the operator `accepts_data_loss`.
    fn check_resume(&self, evidence: Evidence, accepts_data_loss: bool) -> Result<(), String> {
        let home = &self.record.home;

        // The original counts as running if an agent has answered with its id, or if peers list it as alive at another
        // address.
        let is_original_running =
            evidence.occupant == Occupant::Original || evidence.listed_alive_for.is_some();
        if is_original_running {
            return Err(format!(
                "the original, {home}, is running, so this state was not moved"
            ));
        }

        if self.record.findings.saw_original && !accepts_data_loss {
            return Err(format!(
                "{home} ran after this copy was made, so the copy may lack acknowledged writes: \
                 pass --i-will-lose-data only if the original can never return"
            ));
        }
        Ok(())
    }

    /// Returns the step that makes a new cluster from the local server's data, or the reason why that is impossible.
    fn plan_detach(&self, snapshot: &Snapshot, config: &Config) -> Result<Step, String> {
        if !can_detach(config) {
            return Err(
                "this server's data names its members, and the agent can rewrite that only for \
                 --server etcd: use the server's own backup and restore to fill a new cluster"
                    .to_owned(),
            );
        }
        // The other copies give up their data when a gossip tag announces the new cluster. They believe that tag only
        // with a gossip key.
        if config.encrypt_key_file.is_none() {
            return Err(
                "the other copies follow only if every agent has --encrypt-key-file".to_owned(),
            );
        }

        // Only one copy may make the new cluster. It announces that in a gossip tag.
        let detaching =
            other_copies(snapshot).find(|copy| ReservedTag::Detach.of(&copy.tags).is_some());
        if let Some(other) = detaching {
            return Err(format!(
                "the copy at {} is already being detached, and this one will follow it",
                other.addr
            ));
        }
        // This fails if the flags or the seeds could lead the new node into an existing cluster.
        self.check_separate(snapshot, config)?;

        match &snapshot.founding.server {
            Some(server) if server.report.has_state => {
                Ok(Step::Detach(server.report.server_id.clone()))
            }
            Some(_) | None => Err(
                "no server with data is waiting here: start it through `chronik-agent exec`"
                    .to_owned(),
            ),
        }
    }

    /// Checks that a new node with this configuration would stay out of the original cluster.
    fn check_separate(&self, snapshot: &Snapshot, config: &Config) -> Result<(), String> {
        // With `--cluster-id`, the new node would accept only that cluster, and never the one made from the copy.
        if let BootstrapPolicy::Only(id) = config.admission {
            return Err(format!(
                "a new cluster is not possible while the agent has --cluster-id {id}"
            ));
        }

        let seeds = seeds(snapshot).ok_or("no provider has listed a seed yet")?;
        // `shared_seed` finds a seed that has answered under the stored cluster name and this gossip key, or one that
        // has not answered but is a known address of the original cluster. Under another cluster name such a seed is
        // harmless, because agents with different names never merge.
        let has_same_name =
            self.search.node.bootstrap.cluster_name.as_ref() == Some(&config.cluster);
        if has_same_name && let Some(seed) = self.search.shared_seed(&seeds) {
            return Err(format!(
                "the seed {seed} belongs to an existing cluster: \
                 give the copies their own --retry-join or --cluster"
            ));
        }
        Ok(())
    }

    /// Has the local data moved aside, so that this node can join the cluster that another copy has made.
    async fn follow_detached_copy(
        &mut self,
        snapshot: &Snapshot,
        config: &Config,
    ) -> Result<(), String> {
        self.search_once(snapshot, config).await?;
        self.check_separate(snapshot, config)?;
        self.set_step(Step::MoveAside, config).await
    }

    /// Checks whether `exec` has carried out the pending step, which is to make a new cluster from the copied data or
    /// to move that data aside. If it has, this stores [`Step::Renew`] and requests a restart as a new node. Otherwise
    /// it returns `Ok`, and is called again at the next tick.
    async fn follow_exec(&mut self, handle: &Handle, config: &Config) -> Result<(), String> {
        // `exec` shows its progress in its reports about the server, so nothing is known before the first one.
        let Some(server) = handle.snapshot().founding.server.clone() else {
            return Ok(());
        };
        let report = server.report;

        // `adopt` is the cluster that `exec` has made from the copied data, or `None` if the data was only moved aside.
        let adopt = if let Some(Step::Detach(copied_server)) = &self.record.step {
            let Some(new_cluster) = detached_cluster(&report, copied_server, config) else {
                // This gossip tag makes the other copies refuse a `detach` of their own.
                handle.channels.detach.send_replace(Some("preparing"));
                return Ok(());
            };

            // Announce in a gossip tag that the new cluster exists. The other copies then restart to join it, so wait
            // until they have all left this quarantine, or for `FOLLOW_TIMEOUT`.
            handle.channels.detach.send_replace(Some(READY));
            let all_have_left = handle.wait_for(|snapshot| other_copies(snapshot).next().is_none());
            timeout(FOLLOW_TIMEOUT, all_have_left).await.ok();
            Some(new_cluster)
        } else {
            let is_moved_aside = !report.has_state;
            if !is_moved_aside {
                return Ok(());
            }
            None
        };

        self.renew(adopt, config).await
    }

    /// Makes the agent restart as a new node.
    async fn renew(&mut self, adopt: Option<ClusterId>, config: &Config) -> Result<(), String> {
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

    /// Writes `record` on a blocking thread, and makes it the current one only if that succeeds.
    async fn store(&mut self, record: LocationRecord, config: &Config) -> Result<(), String> {
        let dir = config.state_dir.clone();
        let write = tokio::task::spawn_blocking(move || record.write(&dir).map(|()| record));
        let written = write.await.unwrap_or_else(|error| Err(error.into()));

        self.record = written
            .map_err(|error| format!("cannot write to {} ({error})", config.state_dir.display()))?;
        Ok(())
    }
}

/// Returns the id of the cluster that `exec` has made from the data of `copied_server`, or `None` until it has.
fn detached_cluster(
    report: &ServerReport,
    copied_server: &ServerId,
    config: &Config,
) -> Option<ClusterId> {
    let current = ClusterId::of_server_data(&config.cluster, &report.server_id)?;
    let copied = ClusterId::of_server_data(&config.cluster, copied_server);

    let is_new = report.has_state && Some(current) != copied;
    is_new.then_some(current)
}

/// Returns true if another copy announces that it has made a new cluster. That is believed only with a gossip key.
fn is_other_copy_detached(snapshot: &Snapshot, config: &Config) -> bool {
    config.encrypt_key_file.is_some()
        && other_copies(snapshot).any(|copy| ReservedTag::Detach.of(&copy.tags) == Some(READY))
}

/// Returns true if the agent can make a new cluster from the data of this kind of server.
fn can_detach(config: &Config) -> bool {
    config
        .server
        .as_ref()
        .is_some_and(|server| server.kind().properties().detach.is_some())
}

/// Returns the seeds of all providers, or `None` if there are providers, but none lists a seed.
fn seeds(snapshot: &Snapshot) -> Option<Vec<SocketAddr>> {
    let providers = &snapshot.discovery.providers;
    let seeds: Vec<_> = providers
        .iter()
        .flat_map(|report| report.addrs.iter().copied())
        .collect();

    if !providers.is_empty() && seeds.is_empty() {
        return None;
    }
    Some(seeds)
}

/// Returns the other live members. Under the derived cluster name, all of them are copies.
fn other_copies(snapshot: &Snapshot) -> impl Iterator<Item = &Member> {
    snapshot
        .membership
        .active()
        .filter(|member| member.id != snapshot.about.id)
}

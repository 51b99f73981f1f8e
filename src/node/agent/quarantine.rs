//! Keeps an agent whose state was last used in another place away from its cluster, until that state is known to have been
//! moved and not copied.
//!
//! An agent in quarantine leaves its stored identity untouched. It runs under a temporary id, and gossips under a derived
//! cluster name, so it meets only other copies. It restarts in place when the verdict changes.
//!
//! The agent searches for the original, and the model-checked `storage/location/rule` gives the verdict. It also says
//! when a copy has nothing to protect, and becomes a new node by itself.

pub(super) mod copies_name;
mod held;
mod search;

use std::{
    collections::BTreeMap,
    io,
    net::{IpAddr, SocketAddr},
    path::{Path, PathBuf},
    time::Duration,
};

use chronik_core::{
    bootstrap::{BootstrapPolicy, ClusterId, EstablishedReport, NodeRecord, VoterRef},
    gossip::MemberQuery,
    signing::NodeKey,
    wire::Encryption,
};
use chronik_os::clock::now;
use futures_util::future::join_all;
use rand::{RngExt as _, rngs::StdRng};
use tokio::time::{sleep, timeout};
use zeroize::Zeroizing;

use self::search::Search;
use super::{configuration::core_settings, error::AgentError, seeds::seed_polling};
use crate::{
    config::Config,
    handle::{Handle, live_config::LiveConfig},
    net::advertise::InterfaceAddr,
    storage::{
        files, key_file,
        location::{
            Location, LocationRecord, Step,
            rule::{self, Evidence, Verdict},
        },
        state_dir::{StateDir, StateError},
    },
};

pub(super) use self::held::Quarantine;

/// How long a host searches before it concludes a move, so that an original that starts at the same time wins.
const GRACE: Duration = Duration::from_secs(3);
const RETRY_INTERVAL: Duration = Duration::from_millis(500);
const PROVIDER_TIMEOUT: Duration = Duration::from_secs(2);

/// The recorded and the current location of the state directory at startup.
pub(super) struct Arrival {
    /// The stored location record, or one that was made up because none is stored. Its `home` is the place in which the
    /// state was last used.
    record: LocationRecord,
    /// The place in which this agent is starting.
    here: Location,
    own_ips: Vec<IpAddr>,
    unix_ms: u64,
    /// The stored node, if its state may not be used here without a search for its original. `None` if the state
    /// belongs here, or if no node is stored or readable.
    displaced: Option<NodeRecord>,
}

/// How the agent may start.
#[derive(Debug)]
pub(super) enum Clearance {
    /// The agent starts normally.
    Free {
        /// The location record that the caller must store. It names the current place as the home of the state.
        record: Box<LocationRecord>,
        /// True if the state directory is taken for a copy. The node then takes a new id, unless a cluster may depend
        /// on the stored one.
        is_copy: bool,
    },
    /// In quarantine, because the stored state may be a copy.
    Held(Box<Quarantine>),
}

impl Arrival {
    /// Reads where the state was last used, and compares that with the current location. If a quarantine has ended with
    /// [`Step::Renew`], this first moves the copied identity aside, so that the agent starts as a new node.
    pub(super) fn read(
        state: &StateDir,
        config: &Config,
        addr: SocketAddr,
        interfaces: &[InterfaceAddr],
        unix_ms: u64,
    ) -> Result<Self, StateError> {
        let dir = &config.state_dir;
        let own_ips: Vec<_> = interfaces.iter().map(|interface| interface.ip).collect();
        let endpoints = core_settings::metadata(config, addr).endpoints;
        let here = Location::current(config, addr, endpoints, &own_ips);

        let mut stored = LocationRecord::read(dir);
        if let Some(record) = &stored
            && let Some(Step::Renew { adopt }) = record.step
        {
            stored = Some(renew(dir, here.clone(), adopt, unix_ms)?);
        }

        // An unreadable node counts as none here. The caller reports it when it loads the state.
        let node = state.node().ok().flatten();
        // Without a stored record, the home is inferred from the stored node. If that fails too, the state counts as
        // belonging here.
        let record = match stored {
            Some(record) => record,
            None => {
                let home = infer_home(state, node.as_ref(), &here).unwrap_or_else(|| here.clone());
                LocationRecord::new(home, None)
            }
        };

        // The state belongs here if the directory or the host is the same, the Kubernetes workload is not another one,
        // and no earlier quarantine has left a finding or a step for `exec`.
        let displaced = if record.belongs_at(&here) { None } else { node };
        Ok(Self {
            record,
            here,
            own_ips,
            unix_ms,
            displaced,
        })
    }

    pub(super) fn is_displaced(&self) -> bool {
        self.displaced.is_some()
    }

    /// Decides how the agent may start. State that belongs here starts freely. For displaced state, this searches for
    /// the original, which takes a few seconds. A node on which a cluster may depend is then held in quarantine, unless
    /// the search concludes that its state was moved, or that it can become a new node. Any other node starts freely,
    /// with a new id if it is a copy.
    pub(super) async fn decide(
        self,
        state: &StateDir,
        config: &Config,
        mut rng: StdRng,
    ) -> Result<Clearance, AgentError> {
        let Self {
            record: mut previous_record,
            here,
            own_ips,
            unix_ms,
            displaced,
        } = self;

        // A node that starts freely gets a new record, which names this place as its home and has no findings. A
        // pending step carries over, unless it is one for `exec`, which only a quarantine can carry out. A node that is
        // held keeps `previous_record`, with its old home.
        let remaining_step = if previous_record.awaits_exec() {
            None
        } else {
            previous_record.step.clone()
        };
        let record_if_free = Box::new(LocationRecord::new(here.clone(), remaining_step));
        // The fingerprint is the directory's machine id and inode. It changes when the directory is copied.
        let has_new_fingerprint = state.locations().has_moved();
        // This key gives the search an id of its own, and serves to test whether the node could change its id.
        let temporary_key = NodeKey::new(&Zeroizing::new(rng.random()));

        // The state belongs here, or there is no readable node, so there is no original to search for. `is_copy` makes
        // the caller give the node a new id, but only if no cluster may depend on the old one.
        let Some(node) = displaced else {
            return Ok(Clearance::Free {
                record: record_if_free,
                is_copy: has_new_fingerprint,
            });
        };

        // A node on which no cluster depends can simply take a new id, so it is never held back.
        let is_dispensable = node.bootstrap.afresh(temporary_key.clone()).is_some();
        if is_dispensable && has_new_fingerprint {
            return Ok(Clearance::Free {
                record: record_if_free,
                is_copy: true,
            });
        }

        // Search under the stored cluster name, which is the one that the original uses.
        let encryption = load_encryption(config, &mut rng)?;
        let stored_name = node.bootstrap.cluster_name.clone();
        let cluster = stored_name.unwrap_or_else(|| config.cluster.clone());
        // A quick search is enough if the node will not be held anyway, or if it is the same pod, of which Kubernetes
        // runs one instance at a time.
        let is_quick = is_dispensable || previous_record.home.is_same_pod(&here);
        let mut search = Search {
            query: MemberQuery::new(cluster, encryption, temporary_key.id(), here.addr),
            node,
            home: previous_record.home.clone(),
            here,
            has_new_fingerprint,
            own_ips,
            bound: config.bind.ip(),
            peers: state.peers(),
            answers: BTreeMap::new(),
            listed_alive_since: None,
        };
        let (evidence, verdict) =
            search_at_startup(&mut search, &mut previous_record, config, is_quick).await;

        // Such a node takes a new id only if its original is known to have run since the copy was made.
        if is_dispensable {
            return Ok(Clearance::Free {
                record: record_if_free,
                is_copy: verdict == Verdict::Copied,
            });
        }

        let dir = &config.state_dir;
        let renews = rule::renews(verdict, evidence, search.renewal(evidence, config));
        if renews && !previous_record.awaits_exec() {
            return start_as_new_node(dir, previous_record, search.here, unix_ms);
        }
        // If `exec` has been told to detach the server's data or to move it aside, the quarantine must finish that step
        // whatever the verdict is.
        if verdict == Verdict::Moved && !previous_record.awaits_exec() {
            tracing::info!(
                from = %previous_record.home,
                "the state was moved here, and no original was found"
            );
            return Ok(Clearance::Free {
                record: record_if_free,
                is_copy: false,
            });
        }

        // The node is held. The search has added its findings to `previous_record`. They must outlast a restart,
        // because an original that falls silent may only be rebooting.
        previous_record
            .write(dir)
            .map_err(|error| write_error(dir, error))?;
        let quarantine = Quarantine::new(search, previous_record, verdict);
        Ok(Clearance::Held(Box::new(quarantine)))
    }
}

impl Clearance {
    pub(super) fn quarantine(&self) -> Option<&Quarantine> {
        if let Self::Held(quarantine) = self {
            Some(quarantine)
        } else {
            None
        }
    }

    /// Keeps a former copy from bootstrapping an empty cluster before it has found its new one.
    pub(super) fn restrict(&self, policy: BootstrapPolicy) -> BootstrapPolicy {
        let must_join = matches!(self, Self::Free { record, .. } if record.step.is_some());
        if must_join && policy == BootstrapPolicy::Found {
            BootstrapPolicy::JoinOnly
        } else {
            policy
        }
    }

    /// Runs the quarantine, or the last step after one.
    pub(super) async fn watch(self, handle: Handle, configuration: LiveConfig) {
        match self {
            Self::Held(quarantine) => Box::pin(quarantine.run(handle, configuration)).await,
            Self::Free { record, .. } => {
                let state_dir = configuration.now().config.state_dir.clone();
                complete_join_step(record, handle, state_dir).await;
            }
        }
    }
}

/// Stores the location of a node that runs. A failure is only logged, because the node does not depend on it.
pub(super) fn store_location(record: &LocationRecord, state_dir: &Path) {
    if let Err(error) = record.write(state_dir) {
        tracing::warn!(
            %error,
            "cannot record the state directory's location; a copy of it will not be \
             recognised at startup"
        );
    }
}

/// Carries out a stored [`Step::Renew`], and returns the new record. The files of the copied identity are moved aside
/// before [`Step::Join`] is stored, so that the step is repeated after a crash in between.
fn renew(
    dir: &Path,
    here: Location,
    adopt: Option<ClusterId>,
    unix_ms: u64,
) -> Result<LocationRecord, StateError> {
    files::move_identity_aside(dir, unix_ms).map_err(|error| write_error(dir, error))?;

    let next = LocationRecord::new(here, Some(Step::Join { adopt }));
    next.write(dir).map_err(|error| write_error(dir, error))?;
    Ok(next)
}

/// Turns a copy without a server's data into a new node, which may only join.
fn start_as_new_node(
    dir: &Path,
    mut copied: LocationRecord,
    here: Location,
    unix_ms: u64,
) -> Result<Clearance, AgentError> {
    copied.step = Some(Step::Renew { adopt: None });
    copied.write(dir).map_err(|error| write_error(dir, error))?;

    let record = Box::new(renew(dir, here, None, unix_ms)?);
    tracing::info!(copy_of = %copied.home, "this copy continues as a new node");
    Ok(Clearance::Free {
        record,
        is_copy: true,
    })
}

/// Infers where a node ran before, if it has no location record but its directory has a recorded fingerprint.
fn infer_home(state: &StateDir, node: Option<&NodeRecord>, here: &Location) -> Option<Location> {
    let node = node?;
    if !state.locations().is_recorded() {
        return None;
    }
    Location::infer(&node.bootstrap, here)
}

/// Returns the gossip encryption for the search, or `None` without a key file.
pub(super) fn load_encryption(
    config: &Config,
    rng: &mut StdRng,
) -> Result<Option<Encryption>, AgentError> {
    let Some(path) = &config.encrypt_key_file else {
        return Ok(None);
    };
    let keyring = key_file::read(path)?;
    Ok(Some(Encryption {
        keyring,
        boot: rng.random(),
    }))
}

/// Repeats the search while its verdict may still change, for up to [`GRACE`], and adds the findings to `record`. A
/// search that `is_quick` polls no provider, and concludes a move at once.
async fn search_at_startup(
    search: &mut Search,
    record: &mut LocationRecord,
    config: &Config,
    is_quick: bool,
) -> (Evidence, Verdict) {
    let began = now();
    let seeds = if is_quick {
        Some(Vec::new())
    } else {
        poll_seeds(config).await
    };

    loop {
        let evidence = search.run(seeds.as_deref()).await;
        // The verdict is `Moved` if neither this search nor the earlier findings show a sign of a copy.
        let (findings, verdict) = rule::judge(record.findings, evidence);
        record.findings = findings;

        // Two verdicts are worth another search: an original that starts at the same time may still appear, and peers
        // may not have noticed yet that the original has stopped.
        let original_may_appear = verdict == Verdict::Moved && !is_quick;
        let may_change = verdict == Verdict::ListedAlive || original_may_appear;
        if !may_change || began.elapsed() >= GRACE {
            return (evidence, verdict);
        }
        sleep(RETRY_INTERVAL).await;
    }
}

fn write_error(state_dir: &Path, error: io::Error) -> StateError {
    StateError::Io {
        path: state_dir.to_owned(),
        action: "write to it",
        error,
    }
}

/// Carries out a pending [`Step::Join`]: waits until the former copy has a cluster, and then clears the step on disk.
/// That step follows a quarantine which has turned a copy into a new node, and keeps it from bootstrapping an empty
/// cluster. On an ordinary start there is no such step, and nothing happens.
async fn complete_join_step(mut record: Box<LocationRecord>, handle: Handle, state_dir: PathBuf) {
    let Some(Step::Join { adopt }) = record.step.take() else {
        return;
    };

    while handle.snapshot().founding.cluster.is_none() {
        // A detached copy adopts the cluster that was made from its data, with itself as the only voter. Any other copy
        // just waits to learn of a cluster through gossip.
        if let Some(cluster_id) = adopt {
            let voters = vec![VoterRef::Id(handle.snapshot().about.id).into()];
            let report = EstablishedReport {
                cluster_id,
                config_index: None,
                voters,
                highest_number: None,
                adopt: true,
            };
            if let Err(error) = handle.establish(report).await {
                tracing::debug!(%error, "cannot adopt the detached cluster yet");
            }
        }
        sleep(RETRY_INTERVAL).await;
    }

    // The step was taken out of `record` above, so this write clears it.
    tokio::task::spawn_blocking(move || store_location(&record, &state_dir))
        .await
        .ok();
}

/// Polls every provider once, and returns their seeds, which are empty if no provider is configured. Returns `None` if
/// the seeds are unknown: a provider cannot be created, or none of the providers lists a seed.
async fn poll_seeds(config: &Config) -> Option<Vec<SocketAddr>> {
    let reach = seed_polling::reach(config);
    let mut polls = Vec::new();
    for spec in &config.retry_join {
        let provider = spec.connect_within(reach, config.seed_port()).ok()?;
        polls.push(async move { timeout(PROVIDER_TIMEOUT, provider.discover()).await });
    }

    let mut seeds = Vec::new();
    for result in join_all(polls).await {
        // A provider that fails or times out lists nothing.
        if let Ok(Ok(listed)) = result {
            seeds.extend(listed.addrs);
        }
    }

    let has_providers = !config.retry_join.is_empty();
    if has_providers && seeds.is_empty() {
        return None;
    }
    Some(seeds)
}

//! Keeps state that has woken up in another place away from its cluster until it is known to have been moved.
//!
//! An agent in quarantine leaves its stored identity untouched. It runs under a temporary id, and gossips under a derived
//! cluster name, so it meets only other copies. It restarts in place when the verdict changes.

mod held;
mod search;

use std::{
    collections::BTreeMap,
    net::{IpAddr, SocketAddr},
    path::{Path, PathBuf},
    time::Duration,
};

use chronik_core::{
    bootstrap::{BootstrapPolicy, EstablishedReport, NodeRecord, VoterRef},
    gossip::MemberQuery,
    signing::NodeKey,
    wire::Encryption,
};
use futures_util::future::join_all;
use rand::{RngExt as _, rngs::StdRng};
use tokio::time::{sleep, timeout};
use zeroize::Zeroizing;

pub(super) use self::held::Quarantine;
use self::search::Search;
use super::{core_settings, error::AgentError, seed_polling};
use crate::{
    config::{Config, DEFAULT_GOSSIP_PORT},
    handle::{Handle, live_config::LiveConfig},
    net::advertise::InterfaceAddr,
    os::clock::now,
    storage::{
        files, key_file,
        location::{
            Location, LocationRecord, Step,
            rule::{self, Verdict},
        },
        state_dir::{StateDir, StateError},
    },
};

/// How long a host searches before it concludes a move, so that an original that starts at the same time wins.
const GRACE: Duration = Duration::from_secs(3);
const RETRY_INTERVAL: Duration = Duration::from_millis(500);
const PROVIDER_TIMEOUT: Duration = Duration::from_secs(2);

/// The state directory at startup, and the place in which it has woken up.
pub(super) struct Arrival {
    record: LocationRecord,
    here: Location,
    own_ips: Vec<IpAddr>,
    /// The node's state, if it belongs elsewhere.
    displaced: Option<NodeRecord>,
}

/// How the agent may start.
#[derive(Debug)]
pub(super) enum Clearance {
    /// With its stored state, or with a new id if it `is_copy` of a node on which nothing depends.
    Free {
        record: Box<LocationRecord>,
        is_copy: bool,
    },
    Held(Box<Quarantine>),
}

impl Arrival {
    /// Compares the recorded location with the current one, and completes a change of identity that is due.
    pub(super) fn read(
        state: &StateDir,
        config: &Config,
        (addr, interfaces): (SocketAddr, &[InterfaceAddr]),
        unix_ms: u64,
    ) -> Result<Self, StateError> {
        let (dir, own_ips) = (
            &config.state_dir,
            interfaces.iter().map(|it| it.ip).collect::<Vec<_>>(),
        );
        let here = Location::current(
            config,
            addr,
            core_settings::metadata(config, addr).endpoints,
            &own_ips,
        );
        let mut stored = LocationRecord::read(dir);
        if let Some(Step::Renew { adopt }) = stored.as_ref().and_then(|it| it.step.clone()) {
            let next = stored.insert(LocationRecord::new(
                here.clone(),
                Some(Step::Join { adopt }),
            ));
            files::move_identity_aside(dir, unix_ms)
                .and_then(|()| next.write(dir))
                .map_err(|error| StateError::Io {
                    path: dir.clone(),
                    action: "write to it",
                    error,
                })?;
        }
        let node = state.node().ok().flatten();
        let record = stored.unwrap_or_else(|| {
            let earlier = node.as_ref().filter(|_| state.locations().is_recorded());
            let home = earlier.and_then(|node| Location::infer(&node.founding, &here));
            LocationRecord::new(home.unwrap_or_else(|| here.clone()), None)
        });
        Ok(Self {
            displaced: node.filter(|_| !record.belongs_at(&here)),
            record,
            here,
            own_ips,
        })
    }

    pub(super) fn is_displaced(&self) -> bool {
        self.displaced.is_some()
    }

    /// Searches for the original of displaced state, which takes a few seconds.
    pub(super) async fn clear(
        self,
        state: &StateDir,
        config: &Config,
        mut rng: StdRng,
    ) -> Result<Clearance, AgentError> {
        let Self {
            mut record,
            here,
            own_ips,
            displaced,
        } = self;
        let step = record.step.clone().filter(|_| !record.awaits_exec());
        let (settled, has_moved) = (
            Box::new(LocationRecord::new(here.clone(), step)),
            state.locations().has_moved(),
        );
        let key = NodeKey::new(&Zeroizing::new(rng.random()));
        let is_dispensable = displaced
            .as_ref()
            .is_some_and(|node| node.founding.afresh(key.clone()).is_some());
        let Some(node) = displaced.filter(|_| !(is_dispensable && has_moved)) else {
            return Ok(Clearance::Free {
                record: settled,
                is_copy: has_moved,
            });
        };
        let keyring = config
            .encrypt_key_file
            .as_deref()
            .map(key_file::read)
            .transpose()?;
        let encryption = keyring.map(|keyring| Encryption {
            keyring,
            boot: rng.random(),
        });
        let cluster = node
            .founding
            .cluster_name
            .clone()
            .unwrap_or_else(|| config.cluster.clone());
        let is_quick = is_dispensable || record.home.is_same_pod(&here);
        let mut search = Search {
            query: MemberQuery::new(cluster, encryption, key.id(), here.addr),
            node,
            home: record.home.clone(),
            here,
            own_ips,
            bound: config.bind.ip(),
            peers: state.peers(),
            answers: BTreeMap::new(),
            listed_alive_since: None,
        };
        let began = now();
        let seeds = if is_quick {
            Some(Vec::new())
        } else {
            poll_seeds(config).await
        };
        let verdict = loop {
            let (findings, verdict) =
                rule::judge(record.findings, search.run(seeds.as_deref()).await);
            record.findings = findings;
            let may_change =
                verdict == Verdict::ListedAlive || verdict == Verdict::Moved && !is_quick;
            if !may_change || began.elapsed() >= GRACE {
                break verdict;
            }
            sleep(RETRY_INTERVAL).await;
        };
        if is_dispensable {
            return Ok(Clearance::Free {
                record: settled,
                is_copy: verdict == Verdict::Copied,
            });
        }
        if verdict == Verdict::Moved && !record.awaits_exec() {
            tracing::info!(from = %record.home, "the state was moved here, and no original was found");
            return Ok(Clearance::Free {
                record: settled,
                is_copy: false,
            });
        }
        let failed = |error| StateError::Io {
            path: config.state_dir.clone(),
            action: "write to it",
            error,
        };
        record.write(&config.state_dir).map_err(failed)?;
        Ok(Clearance::Held(Box::new(Quarantine::new(
            search, record, verdict,
        ))))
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
                join(record, handle, state_dir).await;
            }
        }
    }
}

/// Stores the location of a node that runs. A failure is only logged, because the node does not depend on it.
pub(super) fn settle(record: &LocationRecord, state_dir: &Path) {
    if let Err(error) = record.write(state_dir) {
        tracing::warn!(
            %error,
            "cannot record the state directory's location; a copy of it will not be recognised at startup"
        );
    }
}

async fn join(mut record: Box<LocationRecord>, handle: Handle, state_dir: PathBuf) {
    let Some(Step::Join { adopt }) = record.step.take() else {
        return;
    };
    while handle.snapshot().founding.cluster.is_none() {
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
    tokio::task::spawn_blocking(move || settle(&record, &state_dir))
        .await
        .ok();
}

/// Polls every provider once. Returns `None` if there are providers, but none lists a seed.
async fn poll_seeds(config: &Config) -> Option<Vec<SocketAddr>> {
    let mut polls = Vec::new();
    let reach = seed_polling::reach(config);
    for spec in &config.retry_join {
        let provider = spec.connect_within(reach, DEFAULT_GOSSIP_PORT).ok()?;
        polls.push(async move {
            timeout(PROVIDER_TIMEOUT, provider.discover())
                .await
                .ok()?
                .ok()
        });
    }
    let seeds: Vec<_> = join_all(polls)
        .await
        .into_iter()
        .flatten()
        .flat_map(|seeds| seeds.addrs)
        .collect();
    (config.retry_join.is_empty() || !seeds.is_empty()).then_some(seeds)
}

//! Holds back a new gossip key until every member has it. [`chronik_core::key_rollout`] has the rule.

use std::{collections::BTreeSet, net::SocketAddr, time::Duration};

use chronik_core::{
    gossip::{MemberQuery, QueryAnswer},
    key_rollout::{KeyRollout, KeyStep},
    wire::KeyId,
};
use chronik_os::clock::now;
use rand::{SeedableRng as _, rngs::StdRng, seq::IteratorRandom as _};

use super::{
    quarantine::load_encryption,
    system::{new_key, system_rng},
};
use crate::{
    config::Config,
    handle::Handle,
    net::member_query,
    snapshot::AgentStartupInfo,
    storage::{
        key_file::{self, KeyFileError},
        peer_ids, plain_gossip,
    },
};

const CHECK_INTERVAL: Duration = Duration::from_millis(250);
/// Interval between two attempts to find a peer that uses the key already.
const ASK_INTERVAL: Duration = Duration::from_secs(2);
/// Number of peers in one such attempt.
const ASKED_PEERS: usize = 3;

/// When a run of the agent uses its gossip key.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum KeyUse {
    AtOnce,
    /// If the key is new, the run only announces it. The caller restarts the agent after [`wait_for_rollout`].
    AfterRollout,
}

/// Returns the id of the configured key, if the agent's last run had none.
pub(super) fn new_key_id(config: &Config) -> Result<Option<KeyId>, KeyFileError> {
    let Some(path) = &config.encrypt_key_file else {
        return Ok(None);
    };
    if config.require_encryption || !plain_gossip::exists(&config.state_dir) {
        return Ok(None);
    }

    let id = key_file::read(path)?.sending().id();
    tracing::warn!(key = %id, "gossip is not encrypted until every member has been restarted with this key");
    Ok(Some(id))
}

/// Records for the next run whether this one gossips without a key.
pub(super) fn record(config: &Config, is_plain: bool) {
    if let Err(error) = plain_gossip::set(&config.state_dir, is_plain) {
        tracing::warn!(%error, "cannot record whether gossip is encrypted: make the state directory writable");
    }
}

/// Returns once the agent must restart with the key that it announces.
pub(super) async fn wait_for_rollout(handle: &Handle, config: &Config) {
    let mut rollout = KeyRollout::new(peer_ids::load_all(&config.state_dir));
    // An agent that has just started usually meets its peers first.
    let mut ask_at = now() + ASK_INTERVAL;
    loop {
        let snapshot = handle.snapshot();
        let providers = &snapshot.discovery.providers;
        let has_all_seeds = providers.iter().all(|report| report.answered.is_some());
        let seeds = BTreeSet::from_iter(providers.iter().flat_map(|it| it.addrs.iter().copied()));
        let seeds = has_all_seeds.then_some(&seeds);

        match rollout.step(snapshot.about.id, &snapshot.membership, seeds, now()) {
            KeyStep::Use => return,
            KeyStep::Ask(addrs) if now() >= ask_at => {
                if is_key_in_use(addrs, config, &snapshot.about).await {
                    return;
                }
                ask_at = now() + ASK_INTERVAL;
            }
            KeyStep::Ask(_) | KeyStep::Wait => {}
        }
        tokio::time::sleep(CHECK_INTERVAL).await;
    }
}

/// Returns true if one of a few agents among `addrs` answers a request that is encrypted with the key.
async fn is_key_in_use(
    addrs: BTreeSet<SocketAddr>,
    config: &Config,
    about: &AgentStartupInfo,
) -> bool {
    let mut rng = StdRng::from_rng(&mut system_rng());
    let Ok(encryption) = load_encryption(config, &mut rng) else {
        return false;
    };

    let cluster = config.cluster.clone();
    let mut query = MemberQuery::new(cluster, encryption, new_key().id(), about.advertised);
    let asked = addrs.into_iter().sample(&mut rng, ASKED_PEERS);
    let answers = member_query::ask(&mut query, asked, about.bound.ip()).await;
    answers
        .values()
        .any(|answer| matches!(answer, QueryAnswer::Members(_)))
}

//! Builds the state machine from the configuration, the state directory and the gossip address.

use std::{collections::BTreeMap, net::SocketAddr, sync::Arc};

use chronik_core::{
    bootstrap::NodeRecord,
    gossip::{self, Peer, Settings},
    machine::Machine,
    membership::ReservedTag,
    node::NodeId,
    string_enum::StringEnum as _,
    wire::{Encryption, KeyId},
};
use chronik_servers::Driver;
use rand::{Rng as _, SeedableRng as _, rngs::StdRng};

use crate::{
    agent::{
        address::selection::GossipBinding,
        checks::own_endpoints,
        configuration::{core_settings, key_reload},
        error::AgentError,
        pending_key::{self, KeyUse},
        seeds::seed_polling,
        state::{
            load::{StartupState, StateOnDisk, load_startup_state},
            restore::{prepare_machine, start_gossip, trust_settings},
        },
        system::{new_key, system_rng},
    },
    config::Config,
    retry_join::ProviderPoller,
    snapshot::{AgentStartupInfo, Clock},
    storage::{drain_record, peer_ids, state_dir::StateDir},
};

/// What an agent has once its state directory is locked and its gossip sockets are bound.
pub(super) struct Startup<'a> {
    pub(super) config: &'a Config,
    pub(super) state: &'a StateDir,
    pub(super) binding: &'a GossipBinding,
    pub(super) started: Clock,
}

/// The node as which the agent runs.
pub(super) struct LoadedNode {
    pub(super) record: NodeRecord,
    pub(super) settings: Settings,
    pub(super) is_draining: bool,
    /// The gossip key that the agent announces, but does not use yet.
    pub(super) pending_key: Option<KeyId>,
    on_disk: StateOnDisk,
}

/// A state machine that is ready for its first input, and what was loaded for it.
pub(super) struct PreparedMachine {
    pub(super) machine: Machine,
    pub(super) about: Arc<AgentStartupInfo>,
    /// One for each `--retry-join` spec.
    pub(super) pollers: Vec<ProviderPoller>,
    /// The ids of the cached peers.
    pub(super) remembered: BTreeMap<SocketAddr, NodeId>,
}

impl Startup<'_> {
    /// Loads the node's identity, after converting a state file from before nodes had keys, and derives the settings of
    /// its gossip.
    pub(super) fn load_node(
        &self,
        key_use: KeyUse,
        rng: &mut StdRng,
    ) -> Result<LoadedNode, AgentError> {
        let config = self.config;
        let addr = self.binding.advertised.addr;
        let clearance = &self.binding.clearance;

        let mut metadata = core_settings::metadata(config, addr);
        self.state.migrate(|old| {
            old.migrate(new_key(), &config.cluster, config.role, &metadata.endpoints)
        })?;
        let StartupState {
            node,
            previous_epoch,
            cached,
            on_disk,
        } = load_startup_state(self.state, config, clearance, self.started)?;

        // A drained host must not be listed even by its first record and snapshot.
        let is_draining = drain_record::exists(&config.state_dir);
        if is_draining {
            tracing::info!("this host is still drained, so clients are not sent to it");
            own_endpoints::mark_draining(&mut metadata);
        }

        // In quarantine, the agent gossips under a derived cluster name, so that it meets only other copies.
        let quarantine = clearance.quarantine();
        let cluster = match quarantine {
            Some(quarantine) => quarantine.cluster_name(config),
            None => config.cluster.clone(),
        };

        let may_hold_key_back =
            key_use == KeyUse::AfterRollout && quarantine.is_none() && !cached.is_empty();
        let pending_key = if may_hold_key_back {
            pending_key::new_key_id(config)?
        } else {
            None
        };

        let settings = Settings {
            cluster,
            timing: core_settings::timing(config),
            key: node.bootstrap.key.clone(),
            addr,
            epoch: node.epoch,
            former: previous_epoch,
            metadata,
            cached,
            encryption: self.load_encryption(pending_key)?,
            read_record: gossip::Record::read,
            seed: rng.next_u64(),
        };
        Ok(LoadedNode {
            record: node,
            settings,
            is_draining,
            pending_key,
            on_disk,
        })
    }

    /// Creates the state machine and the providers' pollers, and logs the start. An invalid `--retry-join` spec fails it.
    pub(super) fn create_machine(
        &self,
        node: LoadedNode,
        driver: Option<&dyn Driver>,
        rng: &mut StdRng,
    ) -> Result<PreparedMachine, AgentError> {
        let config = self.config;
        let now = self.started.instant;

        // A former copy that has yet to find its new cluster may only join one, whatever the configuration allows.
        let mut bootstrap = core_settings::bootstrap_config(config, &node.settings, driver);
        bootstrap.admission = self.binding.clearance.restrict(config.admission);

        let remembered = peer_ids::load(&config.state_dir, &node.settings.cached);
        let gossip = start_gossip(node.settings, config, &remembered, now)?;
        let mut machine = Machine::new(gossip, bootstrap, node.record, StdRng::from_rng(rng), now);
        machine.limit_trust(trust_settings(config, &remembered)?);
        if let Some(id) = node.pending_key {
            machine.set_tag(ReservedTag::PendingKey, Some(&id.to_string()), now);
        }

        let pollers = seed_polling::create_pollers(config, self.binding.sockets.addr, rng)?;
        let about = Arc::new(self.log_startup(machine.me()));
        prepare_machine(&mut machine, &about, &pollers, node.on_disk);

        Ok(PreparedMachine {
            machine,
            about,
            pollers,
            remembered,
        })
    }

    /// Loads the gossip keys unless one is pending, and records whether gossip is encrypted.
    fn load_encryption(
        &self,
        pending_key: Option<KeyId>,
    ) -> Result<Option<Encryption>, AgentError> {
        let bound = self.binding.sockets.addr;
        let encryption = match pending_key {
            Some(_) => None,
            None => key_reload::load_at_startup(self.config, bound, &mut system_rng())?,
        };

        pending_key::record(self.config, encryption.is_none());
        Ok(encryption)
    }

    /// Logs the startup message and returns the facts that stay fixed for this run.
    fn log_startup(&self, me: &Peer) -> AgentStartupInfo {
        let config = self.config;
        let bound = self.binding.sockets.addr;
        let advertised = &self.binding.advertised;

        tracing::info!(
            version = env!("CARGO_PKG_VERSION"),
            node = %me.id,
            name = %config.node_name,
            cluster = %config.cluster,
            epoch = me.epoch().0,
            %bound,
            advertised = %advertised.addr,
            because = advertised.because,
            "started"
        );
        if advertised.addr.ip().is_loopback() && bound.ip().is_unspecified() {
            tracing::warn!(
                advertised = %advertised.addr,
                "this host has no address that others could reach: \
                     assign one, and the agent will use it within seconds"
            );
        }

        AgentStartupInfo {
            id: me.id,
            epoch: me.epoch(),
            cluster: config.cluster.clone(),
            bound,
            advertised: advertised.addr,
            advertised_because: advertised.because.clone(),
            state_dir: config.state_dir.display().to_string(),
            profile: config.profile.word(),
            started: self.started,
        }
    }
}

//! Asks the providers of every `--retry-join` about instances, which are named `PROVIDER:ID`.

use std::{
    collections::BTreeMap,
    net::SocketAddr,
    sync::{Arc, OnceLock},
};

use chronik_providers::{Discover, InstanceState};

use crate::config::Config;

/// The providers of one configuration. They are set up at the first request, because most agents never make one.
pub(crate) struct CloudClient {
    config: Arc<Config>,
    providers: OnceLock<Vec<Provider>>,
}

struct Provider {
    name: &'static str,
    source: Box<dyn Discover>,
}

/// What the providers say about some instances.
#[derive(Debug, Default)]
pub(crate) struct InstanceStates {
    pub(crate) states: BTreeMap<String, InstanceState>,
    /// The error of a provider that could not be asked. Any instance that is left out may exist there.
    pub(crate) error: Option<String>,
}

impl CloudClient {
    pub(crate) fn new(config: &Arc<Config>) -> Self {
        Self {
            config: config.clone(),
            providers: OnceLock::new(),
        }
    }

    pub(super) fn is_for(&self, config: &Arc<Config>) -> bool {
        Arc::ptr_eq(&self.config, config)
    }

    /// Asks every provider of the instances' kind, because each sees only its own region, account or namespace.
    pub(crate) async fn states(&self, instances: &[String]) -> InstanceStates {
        let mut found = InstanceStates::default();
        if let Err(error) = self.providers() {
            found.error = Some(error);
        }

        for (provider, ids) in self.owners(instances) {
            match provider.source.instance_states(&ids).await {
                Ok(states) => {
                    for (id, state) in states {
                        found.add(provider.instance(&id), state);
                    }
                }
                Err(error) => found.error = Some(error.message),
            }
        }

        // Absence proves something only if every provider has been asked.
        if found.error.is_some() {
            found
                .states
                .retain(|_, state| *state != InstanceState::Absent);
        }
        found
    }

    /// Returns the address of every host that could run, each with its instance if the provider names that.
    pub(crate) async fn hosts(&self) -> Result<Vec<(SocketAddr, Option<String>)>, String> {
        let mut hosts = Vec::new();
        for provider in self.providers()? {
            let listed = provider.source.inventory().await;
            let listed = listed.map_err(|error| error.to_string())?;

            for addr in listed.addrs {
                let instance = listed.instances.get(&addr);
                hosts.push((addr, instance.map(|it| provider.instance(&it.id))));
            }
        }
        Ok(hosts)
    }

    /// Returns the volumes that are attached to each of `instances`. Those of a provider that fails are left out.
    pub(crate) async fn volumes(&self, instances: &[String]) -> BTreeMap<String, Vec<String>> {
        let mut volumes = BTreeMap::new();
        for (provider, ids) in self.owners(instances) {
            match provider.source.volumes(&ids).await {
                Ok(found) => {
                    for (id, attached) in found {
                        volumes.insert(provider.instance(&id), attached);
                    }
                }
                Err(error) => {
                    tracing::warn!(%error, "cannot record the members' volumes, which an automatic recovery needs");
                }
            }
        }
        volumes
    }

    /// Describes what is left of `instance` and its `volumes`, with `Some(None)` for nothing. Returns `None` if no
    /// provider is of the instance's kind.
    pub(crate) async fn remains(
        &self,
        instance: &str,
        volumes: &[String],
    ) -> Option<Option<String>> {
        let mut remains = None;
        for (provider, ids) in self.owners(&[instance.to_owned()]) {
            let left = match provider.source.remains(ids.first()?, volumes).await {
                Ok(left) => left,
                Err(error) => Some(format!("the cloud cannot be asked ({error})")),
            };

            // One provider that finds nothing left is enough, because that needs proof: a provider for another account
            // or region says that it cannot tell.
            if left.is_none() {
                return Some(None);
            }
            remains = Some(left);
        }
        remains
    }

    fn providers(&self) -> Result<&[Provider], String> {
        if let Some(providers) = self.providers.get() {
            return Ok(providers);
        }

        let mut providers = Vec::new();
        for spec in &self.config.retry_join {
            let source = spec.connect(self.config.seed_port());
            providers.push(Provider {
                name: spec.provider(),
                source: source.map_err(|error| error.to_string())?,
            });
        }
        Ok(self.providers.get_or_init(|| providers))
    }

    /// Returns each provider of the kind of any of `instances`, with their ids. Returns none if any cannot be set up.
    fn owners(&self, instances: &[String]) -> Vec<(&Provider, Vec<String>)> {
        let mut owners = Vec::new();
        for provider in self.providers().unwrap_or_default() {
            let ids = Vec::from_iter(instances.iter().filter_map(|it| provider.id_of(it)));
            if !ids.is_empty() {
                owners.push((provider, ids));
            }
        }
        owners
    }
}

impl Provider {
    fn instance(&self, id: &str) -> String {
        format!("{}:{id}", self.name)
    }

    fn id_of(&self, instance: &str) -> Option<String> {
        let id = instance.strip_prefix(self.name)?.strip_prefix(':')?;
        Some(id.to_owned())
    }
}

impl InstanceStates {
    /// Adds one provider's answer. Of two that differ, the one that leaves more of the instance counts.
    fn add(&mut self, instance: String, state: InstanceState) {
        let known = self.states.entry(instance).or_insert(state);
        *known = state.min(*known);
    }
}

#[cfg(test)]
mod tests {
    use chronik_providers::InstanceState::{Absent, Exists, Running, Terminated, Unknown};

    use super::*;

    #[test]
    fn answers_of_two_providers_are_merged_in_any_order() {
        for (one, other, expected) in [
            (Terminated, Running, Running),
            (Terminated, Unknown, Terminated),
            (Absent, Exists, Exists),
            (Absent, Unknown, Unknown),
        ] {
            for order in [[one, other], [other, one]] {
                let mut found = InstanceStates::default();
                for state in order {
                    found.add("aws:a".to_owned(), state);
                }

                assert_eq!(found.states["aws:a"], expected, "{order:?}");
            }
        }
    }
}

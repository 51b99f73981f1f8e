//! Implements `provider=azure`, which finds network interfaces by tag or by scale set, with go-discover's keys.

mod credentials;
mod resources;

use std::{collections::BTreeMap, sync::Arc};

use async_trait::async_trait;
use reqwest::{StatusCode, Url};

use self::{
    credentials::AzureIdentity,
    resources::{Resource, Resources},
};
use super::{
    api::{Api, ApiError},
    listing::Listing,
    provider::{self, Cloud, id_segments},
    token::TokenSource,
};
use crate::{
    discover::Presence,
    environment::env_var,
    host_state::HostState,
    registration::Registration,
    spec::{
        error::SpecError,
        keys::{Keys, Schema},
    },
};

/// This provider's entry in the registry.
pub(crate) const REGISTRATION: Registration = Registration {
    schema: &Schema {
        provider: Azure::PROVIDER,
        keys: &[
            "subscription_id",
            "tag_name",
            "tag_value",
            "resource_group",
            "vm_scale_set",
            "tenant_id",
            "client_id",
            "secret_access_key",
            // Accepted for go-discover's sake. No telemetry is sent.
            "msft_telemetry_opt_in",
            "endpoint",
            "port",
        ],
        secrets: &["secret_access_key"],
    },
    read: provider::read::<Azure>,
};

const COMPUTE_VERSION: &str = "2024-11-01";
const NETWORK_VERSION: &str = "2024-05-01";
/// The only version that lists the network interfaces of a uniform scale set.
const SCALE_SET_NETWORK_VERSION: &str = "2018-10-01";
/// The error codes with which a deleted or moved machine, scale set or resource group is reported.
const MISSING: [&str; 4] = [
    "ResourceNotFound",
    "NotFound",
    "ParentResourceNotFound",
    "ResourceGroupNotFound",
];

#[derive(Clone)]
struct Azure {
    subscription: String,
    selection: Selection,
    identity: AzureIdentity,
}

#[derive(Clone)]
enum Selection {
    /// The network interfaces with this tag.
    Tag {
        name: String,
        value: String,
    },
    ScaleSet {
        group: String,
        name: String,
    },
}

/// Virtual machines, and their power states by their paths.
#[derive(Default)]
struct Machines {
    resources: Vec<Resource>,
    power_states: BTreeMap<String, String>,
}

/// A place that holds resources: a subscription, or one of its resource groups.
#[derive(Clone, Copy)]
struct Scope<'a> {
    api: &'a Api,
    subscription: &'a str,
    group: Option<&'a str>,
}

impl Scope<'_> {
    fn url(self, path: &[&str], version: &str) -> Url {
        let mut segments = vec!["subscriptions", self.subscription];
        if let Some(group) = self.group {
            segments.extend(["resourceGroups", group]);
        }
        segments.push("providers");
        segments.extend(path);
        self.api.url(&segments, &[("api-version", version)])
    }

    /// Returns the URL of a resource of Microsoft.Compute.
    fn compute_url(self, path: &[&str]) -> Url {
        let mut segments = vec!["Microsoft.Compute"];
        segments.extend(path);
        self.url(&segments, COMPUTE_VERSION)
    }

    async fn list(self, path: &[&str], version: &str) -> Result<Vec<Resource>, ApiError> {
        self.list_at(self.url(path, version)).await
    }

    async fn list_at(self, url: Url) -> Result<Vec<Resource>, ApiError> {
        let pages = self.api.pages::<Resources>(url).await?;
        Ok(pages.into_iter().flat_map(|page| page.value).collect())
    }

    async fn interfaces(self) -> Result<Vec<Resource>, ApiError> {
        self.list(&["Microsoft.Network", "networkInterfaces"], NETWORK_VERSION)
            .await
    }

    async fn machines(self) -> Result<Vec<Resource>, ApiError> {
        self.list(&["Microsoft.Compute", "virtualMachines"], COMPUTE_VERSION)
            .await
    }

    /// Adds the power states to ordinary `machines`. Azure lists those only for the whole subscription, and may then omit
    /// the other properties.
    async fn with_power_states(self, machines: Vec<Resource>) -> Result<Machines, ApiError> {
        let subscription = Self {
            group: None,
            ..self
        };
        let mut url = subscription.compute_url(&["virtualMachines"]);
        url.query_pairs_mut().append_pair("statusOnly", "true");

        Ok(Machines {
            resources: machines,
            power_states: power_states(&self.list_at(url).await?),
        })
    }

    /// Reads a resource of Microsoft.Compute. Returns `None` if Azure states that there is none at this path.
    async fn find(self, path: &[&str]) -> Result<Option<Resource>, ApiError> {
        match self.api.json(self.compute_url(path)).await {
            Ok(resource) => Ok(Some(resource)),
            Err(error) if reports_missing_resource(&error) => Ok(None),
            Err(error) => Err(error),
        }
    }

    /// Returns true if a machine that is no longer at `path` may be in another resource group.
    async fn may_have_moved(self, path: &[&str], vm_id: &str) -> Result<bool, ApiError> {
        let subscription = Self {
            group: None,
            ..self
        };

        // Only the path of a machine in a uniform scale set has four segments.
        let &[resource_type, set_name, _, _] = path else {
            let machines = subscription.machines().await?;
            return Ok(machines.iter().any(|machine| machine.has_vm_id(vm_id)));
        };

        // The machines of a uniform scale set move only with it.
        if self.find(&[resource_type, set_name]).await?.is_some() {
            return Ok(false);
        }
        // The scale set has left this group. One of the same name anywhere in the subscription may be the moved one.
        let sets = subscription
            .list(&["Microsoft.Compute", resource_type], COMPUTE_VERSION)
            .await?;
        let suffix = format!("/{}", set_name.to_lowercase());
        Ok(sets.iter().any(|set| set.path().ends_with(&suffix)))
    }

    /// Lists the machines of a scale set. It is read as a uniform one first, and as a flexible one if Azure refuses that.
    async fn list_scale_set(self, name: &str) -> Result<Listing, ApiError> {
        let path_of = |children| {
            [
                "Microsoft.Compute",
                "virtualMachineScaleSets",
                name,
                children,
            ]
        };
        let interfaces = self
            .list(&path_of("networkInterfaces"), SCALE_SET_NETWORK_VERSION)
            .await;

        match interfaces {
            Ok(interfaces) => {
                let mut url = self.url(&path_of("virtualMachines"), COMPUTE_VERSION);
                url.query_pairs_mut().append_pair("$expand", "instanceView");
                let machines = self.list_at(url).await.map(|resources| Machines {
                    power_states: power_states(&resources),
                    resources,
                });
                join(&interfaces, machines)
            }
            Err(error) => match error.status {
                Some(StatusCode::NOT_FOUND | StatusCode::BAD_REQUEST) => {
                    self.list_flexible_scale_set(name).await
                }
                _ => Err(error),
            },
        }
    }

    /// Lists a flexible scale set, which consists of ordinary machines that refer to it.
    async fn list_flexible_scale_set(self, name: &str) -> Result<Listing, ApiError> {
        let suffix = format!("/{}", name.to_lowercase());
        let mut machines = self.machines().await?;
        machines.retain(|machine| {
            let set_path = machine.reference("virtualMachineScaleSet");
            set_path.is_some_and(|path| path.ends_with(&suffix))
        });

        if machines.is_empty() {
            // Tell an empty scale set from a wrong name.
            let url = self.compute_url(&["virtualMachineScaleSets", name]);
            self.api.get(url).await?;
            return Ok(Listing::default());
        }

        let machine_paths: Vec<_> = machines.iter().map(Resource::path).collect();
        let mut interfaces = self.interfaces().await?;
        interfaces.retain(|interface| {
            let machine_path = interface.reference("virtualMachine");
            machine_path.is_some_and(|path| machine_paths.contains(&path))
        });
        join(&interfaces, self.with_power_states(machines).await)
    }
}

/// Returns true if Azure has stated that there is no resource at the requested path.
fn reports_missing_resource(error: &ApiError) -> bool {
    let code = &error.body["error"]["code"];
    error.status == Some(StatusCode::NOT_FOUND) && MISSING.iter().any(|missing| code == missing)
}

fn power_states(machines: &[Resource]) -> BTreeMap<String, String> {
    let state_of = |machine: &Resource| Some((machine.path(), machine.power_state()?.to_owned()));
    machines.iter().filter_map(state_of).collect()
}

/// Lists the addresses of those `interfaces` that are attached, each with its machine if the machines could be read. That can fail on its own:
/// a role made for go-discover may read only interfaces, and machines come from a separate Azure service.
fn join(
    interfaces: &[Resource],
    machines: Result<Machines, ApiError>,
) -> Result<Listing, ApiError> {
    let mut listing = Listing::default();
    let machines = match machines {
        Ok(machines) => machines,
        // A 401 for the first page fails the poll, so that the credentials are renewed. After any other error,
        // including a 403, the addresses are still usable as seeds.
        Err(error) if error.status == Some(StatusCode::UNAUTHORIZED) => return Err(error),
        Err(error) => {
            let warning = format!(
                "the machines' ids, states and zones are unknown: {}",
                error.message
            );
            listing.warnings.push(warning);
            Machines::default()
        }
    };

    let resources = machines.resources.iter();
    let by_path = BTreeMap::from_iter(resources.map(|machine| (machine.path(), machine)));
    for interface in interfaces {
        // By default, an interface outlives its machine.
        let Some(path) = interface.reference("virtualMachine") else {
            continue;
        };
        let power_state = machines.power_states.get(&path);
        let power_state = power_state.map_or("unknown", String::as_str);
        let instance = by_path.get(&path).and_then(|it| it.instance(power_state));
        listing.add(interface.addresses(), instance);
    }
    Ok(listing)
}

#[async_trait]
impl Cloud for Azure {
    const PROVIDER: &'static str = "azure";
    const API: &'static str = "Azure";
    const ENDPOINT: &'static str = "https://management.azure.com";
    const PERMISSION: &'static str = "Microsoft.Network/networkInterfaces/read, \
        Microsoft.Compute/virtualMachines/read and, for a scale set, \
        Microsoft.Compute/virtualMachineScaleSets/*/read";
    const CONFIRMS_TERMINATION: bool = true;

    fn read(keys: &mut Keys) -> Result<Self, SpecError> {
        let subscription = keys
            .take_optional("subscription_id")
            .or_else(|| env_var("ARM_SUBSCRIPTION_ID"));
        let subscription =
            subscription.ok_or_else(|| keys.missing("subscription_id", "subscription_id=ID"))?;

        let values = ["tag_name", "tag_value", "resource_group", "vm_scale_set"]
            .map(|key| keys.take_optional(key));
        let selection = match values {
            [Some(name), Some(value), None, None] => Selection::Tag { name, value },
            [None, None, Some(group), Some(name)] => Selection::ScaleSet { group, name },
            _ => {
                return Err(keys.conflict(
                    "give either tag_name and tag_value, or resource_group and vm_scale_set",
                ));
            }
        };

        Ok(Self {
            subscription,
            selection,
            identity: AzureIdentity::take(keys)?,
        })
    }

    fn check_secrets(&self) -> Result<(), SpecError> {
        self.identity.read_secret().map(drop)
    }

    fn token_source(&self, endpoint: &Url) -> Result<Arc<dyn TokenSource>, String> {
        // Each national cloud has its own audience, which is the address of its API.
        let is_national = endpoint
            .domain()
            .is_some_and(|host| host.starts_with("management."));
        let origin = endpoint.origin().ascii_serialization();
        self.identity
            .token_source(if is_national { &origin } else { Self::ENDPOINT })
    }

    /// Lists the private addresses of the selected network interfaces, whether or not their machines are running.
    async fn list(&self, api: &Api) -> Result<Listing, ApiError> {
        let scope = Scope {
            api,
            subscription: &self.subscription,
            group: None,
        };

        match &self.selection {
            Selection::ScaleSet { group, name } => {
                let resource_group = Scope {
                    group: Some(group),
                    ..scope
                };
                resource_group.list_scale_set(name).await
            }
            Selection::Tag { name, value } => {
                let mut interfaces = scope.interfaces().await?;
                interfaces.retain(|interface| interface.has_tag(name, value));
                let machines = async { scope.with_power_states(scope.machines().await?).await };
                join(&interfaces, machines.await)
            }
        }
    }

    /// Reads the machine itself, because a list silently omits what the caller may not read. The search for a moved
    /// machine does need a list, so one that has moved to an unreadable group or another subscription counts as `Gone`.
    async fn presence(&self, api: &Api, id: &str) -> Result<Presence, ApiError> {
        let Some(MachineLocation { scope, path, vm_id }) = locate(api, id) else {
            return Ok(Presence::Unknown);
        };

        // The machine at this path may be a new one of the same name.
        if let Some(machine) = scope.find(&path).await? {
            if machine.vm_id().is_none() {
                return Ok(Presence::Unknown);
            }
            if machine.has_vm_id(vm_id) {
                return Ok(Presence::Exists);
            }
        }

        // The machine is not at its path any more, but it is gone only if it has not moved to another resource group.
        if scope.may_have_moved(&path, vm_id).await? {
            return Ok(Presence::Unknown);
        }
        Ok(Presence::Gone)
    }

    /// Returns true if the machine at the id's path is running, and is not a new machine of the same name.
    async fn is_running(&self, api: &Api, id: &str) -> Result<bool, ApiError> {
        let Some(MachineLocation { scope, path, vm_id }) = locate(api, id) else {
            return Ok(false);
        };

        // The power state is part of the instance view.
        let mut url = scope.compute_url(&path);
        url.query_pairs_mut().append_pair("$expand", "instanceView");

        match api.json::<Resource>(url).await {
            Ok(machine) => {
                let state =
                    HostState::of(Self::PROVIDER, machine.power_state().unwrap_or_default());
                Ok(state == HostState::Running && machine.has_vm_id(vm_id))
            }
            Err(error) if error.status == Some(StatusCode::NOT_FOUND) => Ok(false),
            Err(error) => Err(error),
        }
    }
}

/// Where a machine was when it was listed.
struct MachineLocation<'a> {
    /// The machine's resource group.
    scope: Scope<'a>,
    /// The machine's path below Microsoft.Compute.
    path: Vec<&'a str>,
    /// The machine's unique id.
    vm_id: &'a str,
}

/// Splits an instance id into the machine's resource group, its path there and its unique id.
fn locate<'a>(api: &'a Api, id: &'a str) -> Option<MachineLocation<'a>> {
    let segments = id_segments(id);
    let [subscription, group, ref names @ .., vm_id] = segments[..] else {
        return None;
    };

    let path = match *names {
        [name] => vec!["virtualMachines", name],
        [set, index] => vec!["virtualMachineScaleSets", set, "virtualMachines", index],
        _ => return None,
    };
    let scope = Scope {
        api,
        subscription,
        group: Some(group),
    };
    Some(MachineLocation { scope, path, vm_id })
}

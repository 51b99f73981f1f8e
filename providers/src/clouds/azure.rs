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
        segments.extend(
            self.group
                .into_iter()
                .flat_map(|group| ["resourceGroups", group]),
        );
        segments.push("providers");
        segments.extend(path);
        self.api.url(&segments, &[("api-version", version)])
    }

    async fn list(self, path: &[&str], version: &str) -> Result<Vec<Resource>, ApiError> {
        let pages = self.api.pages::<Resources>(self.url(path, version)).await?;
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

    /// Reads a resource of Microsoft.Compute. Returns `None` if Azure states that there is none at this path.
    async fn find(self, path: &[&str]) -> Result<Option<Resource>, ApiError> {
        let is_missing = |error: &ApiError| {
            error.status == Some(StatusCode::NOT_FOUND)
                && MISSING
                    .iter()
                    .any(|code| error.body["error"]["code"] == *code)
        };
        match self
            .api
            .json(self.url(&[&["Microsoft.Compute"], path].concat(), COMPUTE_VERSION))
            .await
        {
            Err(error) if is_missing(&error) => Ok(None),
            result => result.map(Some),
        }
    }

    /// Returns true if a machine that is no longer at `path` may be in another resource group.
    async fn may_have_moved(self, path: &[&str], vm_id: &str) -> Result<bool, ApiError> {
        let everywhere = Self {
            group: None,
            ..self
        };
        let &[kind, set, _, _] = path else {
            let machines = everywhere.machines().await?;
            return Ok(machines
                .iter()
                .filter_map(Resource::vm_id)
                .any(|it| it.eq_ignore_ascii_case(vm_id)));
        };
        // The machines of a uniform scale set move only with it.
        if self.find(&[kind, set]).await?.is_some() {
            return Ok(false);
        }
        let sets = everywhere
            .list(&["Microsoft.Compute", kind], COMPUTE_VERSION)
            .await?;
        Ok(sets
            .iter()
            .any(|it| it.path().ends_with(&format!("/{}", set.to_lowercase()))))
    }

    async fn list_scale_set(self, name: &str) -> Result<Listing, ApiError> {
        let path = |kind| ["Microsoft.Compute", "virtualMachineScaleSets", name, kind];
        match self
            .list(&path("networkInterfaces"), SCALE_SET_NETWORK_VERSION)
            .await
        {
            Ok(interfaces) => {
                return join(
                    &interfaces,
                    self.list(&path("virtualMachines"), COMPUTE_VERSION).await,
                );
            }
            Err(error)
                if matches!(
                    error.status,
                    Some(StatusCode::NOT_FOUND | StatusCode::BAD_REQUEST)
                ) => {}
            Err(error) => return Err(error),
        }
        // A flexible scale set consists of ordinary machines that refer to it.
        let suffix = format!("/{}", name.to_lowercase());
        let mut machines = self.machines().await?;
        machines.retain(|it| {
            it.reference("virtualMachineScaleSet")
                .is_some_and(|set| set.ends_with(&suffix))
        });
        if machines.is_empty() {
            // Tell an empty scale set from a wrong name.
            let url = self.url(
                &["Microsoft.Compute", "virtualMachineScaleSets", name],
                COMPUTE_VERSION,
            );
            return self.api.get(url).await.map(|_| Listing::default());
        }
        let paths: Vec<_> = machines.iter().map(Resource::path).collect();
        let mut interfaces = self.interfaces().await?;
        interfaces.retain(|it| {
            it.reference("virtualMachine")
                .is_some_and(|machine| paths.contains(&machine))
        });
        join(&interfaces, Ok(machines))
    }
}

/// Lists the addresses of `interfaces`, each with its machine if the machines could be read. A role made for go-discover
/// does not allow that, and another service provides them.
fn join(
    interfaces: &[Resource],
    machines: Result<Vec<Resource>, ApiError>,
) -> Result<Listing, ApiError> {
    let mut listing = Listing::default();
    let machines: BTreeMap<_, _> = match machines {
        Ok(machines) => machines
            .iter()
            .filter_map(|it| Some((it.path(), it.instance()?)))
            .collect(),
        Err(error) if error.status != Some(StatusCode::UNAUTHORIZED) => {
            listing.warnings.push(format!(
                "the machines' ids and zones are unknown: {}",
                error.message
            ));
            BTreeMap::new()
        }
        Err(error) => return Err(error),
    };
    for interface in interfaces {
        let machine = interface
            .reference("virtualMachine")
            .and_then(|path| machines.get(&path).cloned());
        listing.add(interface.addresses(), machine);
    }
    Ok(listing)
}

#[async_trait]
impl Cloud for Azure {
    const PROVIDER: &'static str = "azure";
    const API: &'static str = "Azure";
    const ENDPOINT: &'static str = "https://management.azure.com";
    const PERMISSION: &'static str = "Microsoft.Network/networkInterfaces/read, Microsoft.Compute/virtualMachines/read \
        and, for a scale set, Microsoft.Compute/virtualMachineScaleSets/*/read";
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

    async fn list(&self, api: &Api) -> Result<Listing, ApiError> {
        let scope = Scope {
            api,
            subscription: &self.subscription,
            group: None,
        };
        match &self.selection {
            Selection::ScaleSet { group, name } => {
                Scope {
                    group: Some(group),
                    ..scope
                }
                .list_scale_set(name)
                .await
            }
            Selection::Tag { name, value } => {
                let mut interfaces = scope.interfaces().await?;
                interfaces.retain(|interface| interface.has_tag(name, value));
                join(&interfaces, scope.machines().await)
            }
        }
    }

    /// Reads the machine itself, because a list silently omits what the caller may not read.
    async fn presence(&self, api: &Api, id: &str) -> Result<Presence, ApiError> {
        let Some((scope, path, vm_id)) = locate(api, id) else {
            return Ok(Presence::Unknown);
        };
        match scope.find(&path).await?.as_ref().map(Resource::vm_id) {
            Some(None) => return Ok(Presence::Unknown),
            Some(Some(found)) if found.eq_ignore_ascii_case(vm_id) => return Ok(Presence::Exists),
            Some(Some(_)) | None => {}
        }
        Ok(if scope.may_have_moved(&path, vm_id).await? {
            Presence::Unknown
        } else {
            Presence::Gone
        })
    }

    async fn is_running(&self, api: &Api, id: &str) -> Result<bool, ApiError> {
        let Some((scope, path, vm_id)) = locate(api, id) else {
            return Ok(false);
        };
        let mut url = scope.url(
            &[&["Microsoft.Compute"], path.as_slice()].concat(),
            COMPUTE_VERSION,
        );
        url.query_pairs_mut().append_pair("$expand", "instanceView");
        let machine = match api.json::<Resource>(url).await {
            Err(error) if error.status == Some(StatusCode::NOT_FOUND) => return Ok(false),
            result => result?,
        };
        Ok(machine.is_running()
            && machine
                .vm_id()
                .is_some_and(|it| it.eq_ignore_ascii_case(vm_id)))
    }
}

/// Splits an instance id into the machine's resource group, its path there and its unique id.
fn locate<'a>(api: &'a Api, id: &'a str) -> Option<(Scope<'a>, Vec<&'a str>, &'a str)> {
    let (subscription, group, path, vm_id) = match id_segments(id)[..] {
        [subscription, group, name, vm_id] => {
            (subscription, group, vec!["virtualMachines", name], vm_id)
        }
        [subscription, group, set, index, vm_id] => (
            subscription,
            group,
            vec!["virtualMachineScaleSets", set, "virtualMachines", index],
            vm_id,
        ),
        _ => return None,
    };
    Some((
        Scope {
            api,
            subscription,
            group: Some(group),
        },
        path,
        vm_id,
    ))
}

//! Implements `provider=gce`, which finds Compute Engine instances by network tag or label, with go-discover's keys.

mod credentials;

use std::{
    collections::{BTreeMap, BTreeSet},
    path::PathBuf,
    sync::Arc,
};

use async_trait::async_trait;
use regex_lite::Regex;
use reqwest::{StatusCode, Url};
use serde::Deserialize;
use serde_json::Value;

use super::{
    api::{Api, ApiError, Page, with_parameter},
    listing::{Listing, instance},
    provider::{self, Cloud, id_segments},
    token::TokenSource,
};
use crate::{
    discover::Presence,
    expand_path::expand_path,
    host_state::HostState,
    registration::Registration,
    seeds::{Coverage, FailureKind},
    spec::{
        error::SpecError,
        keys::{Keys, Schema},
    },
};

/// This provider's entry in the registry.
pub(crate) const REGISTRATION: Registration = Registration {
    schema: &Schema {
        provider: Gce::PROVIDER,
        keys: &[
            "project_name",
            "tag_value",
            "label_key",
            "label_value",
            "zone_pattern",
            "credentials_file",
            "endpoint",
            "port",
        ],
        secrets: &[],
    },
    read: provider::read::<Gce>,
};

/// The parts of [`AggregatedList`], which are a small fraction of a whole response.
const FIELDS: &str = "kind,nextPageToken,unreachables,items/*/warning/code,\
    items/*/instances(id,status,creationTimestamp,tags/items,networkInterfaces(name,networkIP))";

#[derive(Clone)]
struct Gce {
    project: Option<String>,
    network_tag: Option<String>,
    /// The API's filter expression for the label.
    label_filter: Option<String>,
    zones: Option<Regex>,
    credentials_file: Option<PathBuf>,
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct AggregatedList {
    /// Required, so that another service's JSON is not taken for an empty list.
    #[serde(rename = "kind")]
    _kind: String,
    /// The instances by scope, such as `zones/us-east1-b`.
    #[serde(default)]
    items: BTreeMap<String, Scope>,
    #[serde(default)]
    unreachables: Vec<String>,
    next_page_token: Option<String>,
}

#[derive(Deserialize)]
struct Scope {
    #[serde(default)]
    instances: Vec<Machine>,
    #[serde(default)]
    warning: Value,
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct Machine {
    id: String,
    status: String,
    creation_timestamp: Option<String>,
    #[serde(default)]
    tags: Tags,
    #[serde(default)]
    network_interfaces: Vec<Interface>,
}

#[derive(Default, Deserialize)]
struct Tags {
    #[serde(default)]
    items: Vec<String>,
}

#[derive(Deserialize)]
struct Interface {
    #[serde(rename = "networkIP")]
    address: Option<String>,
}

impl Page for AggregatedList {
    fn next(&self, current: &Url) -> Option<String> {
        let token = self
            .next_page_token
            .as_ref()
            .filter(|token| !token.is_empty())?;
        Some(with_parameter(current, "pageToken", token).into())
    }
}

impl Gce {
    /// Returns a warning if an outage hides instances that the spec may select.
    fn outage(&self, pages: &[AggregatedList]) -> Option<String> {
        // GCE reports an unreachable scope in a list of its own, or as a warning in that scope.
        let mut unreachable = BTreeSet::new();
        for page in pages {
            unreachable.extend(page.unreachables.iter().map(String::as_str));
            for (name, scope) in &page.items {
                if scope.warning["code"] == "UNREACHABLE" {
                    unreachable.insert(name.as_str());
                }
            }
        }

        // Only a zone that the spec excludes is known to hide nothing.
        unreachable.retain(|name| match name.rsplit_once("zones/") {
            Some((_, zone)) => self.selects_zone(zone),
            None => true,
        });
        if unreachable.is_empty() {
            return None;
        }

        let names = Vec::from_iter(unreachable).join(", ");
        Some(format!(
            "the list is partial: GCE cannot reach {names}; if no server runs there, set zone_pattern"
        ))
    }

    /// Adds a machine to `listing`, if it has the network tag and is in a selected zone. If it is not running, it is
    /// no seed, but is counted, so that an inventory of all hosts can tell that it is incomplete.
    fn add_if_selected(&self, listing: &mut Listing, project: &str, zone: &str, machine: &Machine) {
        let has_tag = self
            .network_tag
            .as_ref()
            .is_none_or(|tag| machine.tags.items.contains(tag));
        if !has_tag || !self.selects_zone(zone) {
            return;
        }

        let first_interface = machine.network_interfaces.first();
        let address = first_interface.and_then(|interface| interface.address.as_deref());
        let id = format!("{project}/{zone}/{}", machine.id);
        let instance = instance(&id, &machine.status, Some(zone));
        let created = machine.creation_timestamp.as_deref();
        listing.add_machine(Self::PROVIDER, address, instance, created);
    }

    fn selects_zone(&self, zone: &str) -> bool {
        self.zones.as_ref().is_none_or(|zones| zones.is_match(zone))
    }
}

/// Takes `label_key` and `label_value`, and returns the API's filter expression for that label.
fn label_filter(keys: &mut Keys) -> Result<Option<String>, SpecError> {
    let key = keys.take_optional("label_key");
    let value = keys.take_optional("label_value");

    match (key, value) {
        (None, None) => Ok(None),
        (Some(key), Some(value)) => {
            check_label_text(keys, "label_key", &key)?;
            check_label_text(keys, "label_value", &value)?;
            Ok(Some(format!("labels.{key}=\"{value}\"")))
        }
        _ => Err(keys.conflict("label_key and label_value belong together: give both or neither")),
    }
}

/// Fails unless `text`, the value of the spec's key `name`, has only characters that a label may have.
fn check_label_text(keys: &Keys, name: &'static str, text: &str) -> Result<(), SpecError> {
    if text
        .chars()
        .all(|c| c.is_alphanumeric() || matches!(c, '_' | '-'))
    {
        return Ok(());
    }
    let remedy = "is not valid in a label: use letters, digits, `_` and `-`";
    Err(keys.bad_value(name, text, remedy))
}

/// Takes `zone_pattern`, and compiles it so that it must match a zone's whole name.
fn zone_pattern(keys: &mut Keys) -> Result<Option<Regex>, SpecError> {
    let Some(pattern) = keys.take_optional("zone_pattern") else {
        return Ok(None);
    };
    let Ok(regex) = Regex::new(&format!("^(?:{pattern})$")) else {
        let remedy = "is not a regular expression: write one like us-east1-.*";
        return Err(keys.bad_value("zone_pattern", &pattern, remedy));
    };
    Ok(Some(regex))
}

fn credentials_file(keys: &mut Keys) -> Result<Option<PathBuf>, SpecError> {
    let Some(text) = keys.take_optional("credentials_file") else {
        return Ok(None);
    };
    let path = expand_path(&text).map_err(|e| keys.bad_value("credentials_file", &text, e))?;
    Ok(Some(path))
}

fn instance_url(api: &Api, project: &str, zone: &str, number: &str) -> Url {
    api.url(
        &[
            "compute",
            "v1",
            "projects",
            project,
            "zones",
            zone,
            "instances",
            number,
        ],
        &[],
    )
}

#[async_trait]
impl Cloud for Gce {
    const PROVIDER: &'static str = "gce";
    const API: &'static str = "GCE";
    const ENDPOINT: &'static str = "https://compute.googleapis.com";
    const PERMISSION: &'static str =
        "the permissions compute.instances.list and compute.instances.get";
    const CONFIRMS_TERMINATION: bool = true;

    fn read(keys: &mut Keys) -> Result<Self, SpecError> {
        let network_tag = keys.take_optional("tag_value");
        let label_filter = label_filter(keys)?;
        if network_tag.is_none() && label_filter.is_none() {
            return Err(keys.conflict(
                "nothing to look for: add tag_value=TAG, or label_key=KEY label_value=VALUE",
            ));
        }

        Ok(Self {
            network_tag,
            label_filter,
            zones: zone_pattern(keys)?,
            credentials_file: credentials_file(keys)?,
            project: keys.take_optional("project_name"),
        })
    }

    fn check_secrets(&self) -> Result<(), SpecError> {
        if let Some(path) = &self.credentials_file {
            credentials::read_file(path).map_err(|problem| SpecError::Secret {
                key: "credentials_file".to_owned(),
                problem,
            })?;
        }
        Ok(())
    }

    fn token_source(&self, _: &Url) -> Result<Arc<dyn TokenSource>, String> {
        Ok(Arc::new(credentials::find(
            self.credentials_file.as_deref(),
        )?))
    }

    /// Reads one paged list for all zones. The API's filters on network tags are unreliable, so those are compared
    /// here.
    async fn list(&self, api: &Api) -> Result<Listing, ApiError> {
        let project = match &self.project {
            Some(project) => project.clone(),
            None => credentials::own_project()
                .await
                .map_err(|message| ApiError::new(FailureKind::Rejected, message))?,
        };

        let mut parameters = vec![
            ("maxResults", "500"),
            ("returnPartialSuccess", "true"),
            ("fields", FIELDS),
        ];
        if let Some(filter) = self.label_filter.as_deref() {
            parameters.push(("filter", filter));
        }
        let url = api.url(
            &[
                "compute",
                "v1",
                "projects",
                &project,
                "aggregated",
                "instances",
            ],
            &parameters,
        );
        let pages = api.pages::<AggregatedList>(url).await?;

        let mut listing = Listing::default();
        if let Some(warning) = self.outage(&pages) {
            listing.warnings.push(warning);
            listing.coverage = Coverage::Outage;
        }
        for (name, scope) in pages.iter().flat_map(|page| &page.items) {
            let zone = name.trim_start_matches("zones/");
            for machine in &scope.instances {
                self.add_if_selected(&mut listing, &project, zone, machine);
            }
        }
        Ok(listing)
    }

    /// Looks up the instance `PROJECT/ZONE/NUMBER`; an id of another form is `Unknown`. Any state counts as existing,
    /// because GCE calls a stopped instance `TERMINATED`.
    async fn presence(&self, api: &Api, id: &str) -> Result<Presence, ApiError> {
        let [project, zone, number] = id_segments(id)[..] else {
            return Ok(Presence::Unknown);
        };

        let url = instance_url(api, project, zone, number);
        let Err(error) = api.json::<Machine>(url).await else {
            return Ok(Presence::Exists);
        };

        // An unknown project or zone gives the same status, but names another resource.
        let message = error.body["error"]["message"].as_str().unwrap_or_default();
        let names_instance = message.contains(&format!("/instances/{number}"));
        if error.status == Some(StatusCode::NOT_FOUND) && names_instance {
            return Ok(Presence::Gone);
        }
        Err(error)
    }

    async fn is_running(&self, api: &Api, id: &str) -> Result<bool, ApiError> {
        let [project, zone, number] = id_segments(id)[..] else {
            return Ok(false);
        };

        let url = instance_url(api, project, zone, number);
        match api.json::<Machine>(url).await {
            Ok(machine) => Ok(HostState::of(Self::PROVIDER, &machine.status) == HostState::Running),
            Err(error) if error.status == Some(StatusCode::NOT_FOUND) => Ok(false),
            Err(error) => Err(error),
        }
    }
}

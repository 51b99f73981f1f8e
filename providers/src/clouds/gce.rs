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
    discover::{FailureKind, Presence, Seeds},
    expand_path::expand_path,
    registration::Registration,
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
    items/*/instances(id,status,tags/items,networkInterfaces(name,networkIP))";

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
        let scopes = pages.iter().flat_map(|page| &page.items);
        let warned = scopes
            .filter(|(_, it)| it.warning["code"] == "UNREACHABLE")
            .map(|(name, _)| name);
        let mut hidden: BTreeSet<_> = pages
            .iter()
            .flat_map(|page| &page.unreachables)
            .chain(warned)
            .map(String::as_str)
            .collect();
        hidden.retain(|scope| {
            scope
                .rsplit_once("zones/")
                .is_none_or(|(_, zone)| self.selects_zone(zone))
        });
        (!hidden.is_empty()).then(|| {
            let names = Vec::from_iter(hidden).join(", ");
            format!(
                "{}: GCE cannot reach {names}; if no server runs there, set zone_pattern",
                Seeds::PARTIAL
            )
        })
    }

    fn selects_zone(&self, zone: &str) -> bool {
        self.zones.as_ref().is_none_or(|zones| zones.is_match(zone))
    }
}

fn label_filter(keys: &mut Keys) -> Result<Option<String>, SpecError> {
    let (key, value) = match (
        keys.take_optional("label_key"),
        keys.take_optional("label_value"),
    ) {
        (Some(key), Some(value)) => (key, value),
        (None, None) => return Ok(None),
        _ => {
            return Err(
                keys.conflict("label_key and label_value belong together: give both or neither")
            );
        }
    };
    for (name, text) in [("label_key", &key), ("label_value", &value)] {
        if !text
            .chars()
            .all(|it| it.is_alphanumeric() || matches!(it, '_' | '-'))
        {
            return Err(keys.bad_value(
                name,
                text,
                "is not valid in a label: use letters, digits, `_` and `-`",
            ));
        }
    }
    Ok(Some(format!("labels.{key}=\"{value}\"")))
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
        let (network_tag, label_filter) = (keys.take_optional("tag_value"), label_filter(keys)?);
        if network_tag.is_none() && label_filter.is_none() {
            return Err(keys.conflict(
                "nothing to look for: add tag_value=TAG, or label_key=KEY label_value=VALUE",
            ));
        }
        let zones = keys.take_optional("zone_pattern").map(|pattern| {
            let remedy = "is not a regular expression: write one like us-east1-.*";
            Regex::new(&format!("^(?:{pattern})$"))
                .map_err(|_| keys.bad_value("zone_pattern", &pattern, remedy))
        });
        let zones = zones.transpose()?;
        let file = keys.take_optional("credentials_file");
        let file = file.map(|path| {
            expand_path(&path).map_err(|e| keys.bad_value("credentials_file", &path, e))
        });
        let credentials_file = file.transpose()?;
        Ok(Self {
            project: keys.take_optional("project_name"),
            network_tag,
            label_filter,
            zones,
            credentials_file,
        })
    }

    fn check_secrets(&self) -> Result<(), SpecError> {
        let read = self
            .credentials_file
            .as_deref()
            .map(credentials::read_file)
            .transpose();
        read.map(drop).map_err(|problem| SpecError::Secret {
            key: "credentials_file".to_owned(),
            problem,
        })
    }

    fn token_source(&self, _: &Url) -> Result<Arc<dyn TokenSource>, String> {
        Ok(Arc::new(credentials::find(
            self.credentials_file.as_deref(),
        )?))
    }

    /// Makes one request for all zones. The API's filters on network tags are unreliable, so those are compared here.
    async fn list(&self, api: &Api) -> Result<Listing, ApiError> {
        let project = match &self.project {
            Some(project) => project.clone(),
            None => credentials::own_project()
                .await
                .map_err(|it| ApiError::new(FailureKind::Rejected, it))?,
        };
        let mut parameters = vec![
            ("maxResults", "500"),
            ("returnPartialSuccess", "true"),
            ("fields", FIELDS),
        ];
        parameters.extend(
            self.label_filter
                .as_deref()
                .map(|filter| ("filter", filter)),
        );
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
        let mut listing = Listing::default();
        let pages = api.pages::<AggregatedList>(url).await?;
        listing.warnings.extend(self.outage(&pages));
        for page in pages {
            for (scope, found) in &page.items {
                let zone = scope.trim_start_matches("zones/");
                let is_wanted = |machine: &&Machine| {
                    self.selects_zone(zone)
                        && self
                            .network_tag
                            .as_ref()
                            .is_none_or(|tag| machine.tags.items.contains(tag))
                };
                for machine in found.instances.iter().filter(is_wanted) {
                    if machine.status != "RUNNING" {
                        listing.stopped += 1;
                        continue;
                    }
                    let address = machine
                        .network_interfaces
                        .first()
                        .and_then(|it| it.address.as_deref());
                    let id = format!("{project}/{zone}/{}", machine.id);
                    listing.add(address, Some(instance(&id, &machine.status, Some(zone))));
                }
            }
        }
        Ok(listing)
    }

    /// Any state counts as existing, because GCE calls a stopped instance `TERMINATED`.
    async fn presence(&self, api: &Api, id: &str) -> Result<Presence, ApiError> {
        let [project, zone, number] = id_segments(id)[..] else {
            return Ok(Presence::Unknown);
        };
        let url = api.url(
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
        );
        // An unknown project or zone gives the same status, but names another resource.
        let names_instance = |body: &Value| {
            body["error"]["message"]
                .as_str()
                .is_some_and(|text| text.contains(&format!("/instances/{number}")))
        };
        match api.json::<Machine>(url).await {
            Ok(_) => Ok(Presence::Exists),
            Err(error)
                if error.status == Some(StatusCode::NOT_FOUND) && names_instance(&error.body) =>
            {
                Ok(Presence::Gone)
            }
            Err(error) => Err(error),
        }
    }

    async fn is_running(&self, api: &Api, id: &str) -> Result<bool, ApiError> {
        let [project, zone, number] = id_segments(id)[..] else {
            return Ok(false);
        };
        let url = api.url(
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
        );
        match api.json::<Machine>(url).await {
            Err(error) if error.status == Some(StatusCode::NOT_FOUND) => Ok(false),
            result => result.map(|machine| machine.status == "RUNNING"),
        }
    }
}

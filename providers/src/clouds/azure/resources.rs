//! Defines the parts of Azure Resource Manager's responses that discovery reads.

use std::collections::BTreeMap;

use reqwest::Url;
use serde::Deserialize;
use serde_json::Value;

use crate::{
    clouds::{api::Page, listing::instance},
    seeds::Instance,
};

/// One page of resources.
#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
pub(super) struct Resources {
    pub(super) value: Vec<Resource>,
    next_link: Option<String>,
}

impl Page for Resources {
    fn next(&self, _: &Url) -> Option<String> {
        self.next_link.clone()
    }
}

/// A network interface or a virtual machine.
#[derive(Deserialize)]
pub(super) struct Resource {
    id: String,
    tags: Option<BTreeMap<String, Value>>,
    zones: Option<Vec<String>>,
    #[serde(default)]
    properties: Value,
}

impl Resource {
    /// Returns the resource's path. Azure varies its case, so it is in lower case.
    pub(super) fn path(&self) -> String {
        self.id.to_lowercase()
    }

    /// Returns the path of the resource that a property refers to, in lower case.
    pub(super) fn reference(&self, property: &str) -> Option<String> {
        self.properties[property]["id"]
            .as_str()
            .map(str::to_lowercase)
    }

    pub(super) fn has_tag(&self, name: &str, value: &str) -> bool {
        self.tags
            .as_ref()
            .and_then(|tags| tags.get(name))
            .is_some_and(|tag| tag == value)
    }

    /// Returns the private addresses of a network interface.
    pub(super) fn addresses(&self) -> impl Iterator<Item = &str> {
        let configurations = self.properties["ipConfigurations"]
            .as_array()
            .into_iter()
            .flatten();
        configurations
            .filter_map(|configuration| configuration["properties"]["privateIPAddress"].as_str())
    }

    /// Returns a virtual machine's unique id, which a new machine of the same name does not share.
    pub(super) fn vm_id(&self) -> Option<&str> {
        self.properties["vmId"].as_str().filter(|id| !id.is_empty())
    }

    /// Returns true if a virtual machine has this unique id, in any case.
    pub(super) fn has_vm_id(&self, vm_id: &str) -> bool {
        self.vm_id()
            .is_some_and(|own| own.eq_ignore_ascii_case(vm_id))
    }

    /// Returns the power state of a virtual machine that was read with its instance view.
    pub(super) fn power_state(&self) -> Option<&str> {
        let mut statuses = self.properties["instanceView"]["statuses"]
            .as_array()
            .into_iter()
            .flatten();
        statuses.find_map(|status| status["code"].as_str()?.strip_prefix("PowerState/"))
    }

    /// Describes a virtual machine. Its id is `SUBSCRIPTION/GROUP/NAME/VMID`, or `SUBSCRIPTION/GROUP/SET/INDEX/VMID` in a
    /// uniform scale set.
    pub(super) fn instance(&self, power_state: &str) -> Option<Instance> {
        // The path is `/subscriptions/SUBSCRIPTION/resourceGroups/GROUP/providers/Microsoft.Compute/`, and then
        // `virtualMachines/NAME` or `virtualMachineScaleSets/SET/virtualMachines/INDEX`.
        let names = match self.id.split('/').collect::<Vec<_>>()[..] {
            ["", _, subscription, _, group, _, _, _, name] => [subscription, group, name].join("/"),
            ["", _, subscription, _, group, _, _, _, set, _, index] => {
                [subscription, group, set, index].join("/")
            }
            _ => return None,
        };

        let zone = self.zones.iter().flatten().next().map(String::as_str);
        Some(instance(
            &format!("{names}/{}", self.vm_id()?),
            power_state,
            zone,
        ))
    }
}

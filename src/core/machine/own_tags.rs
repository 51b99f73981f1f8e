//! Merges the operator's tags with the reserved ones.

use std::collections::BTreeMap;

use crate::{
    membership::ReservedTag,
    node::{MAX_TAGS, NodeId, Tags},
};

/// The cloud tag with the zone that a provider last reported. It is published as `zone` until one reports again.
pub const LAST_ZONE_TAG: &str = "chronik.last_zone";

/// The sources of this node's tags.
#[derive(Debug)]
pub(super) struct OwnTags {
    pub(super) configured: Tags,
    /// The zone that a provider reports. A configured one takes precedence.
    pub(super) zone: Option<String>,
    /// The tags copied from the host's cloud instance, its datacenter and [`LAST_ZONE_TAG`]. Configured ones take precedence.
    pub(super) cloud: Tags,
    /// These take precedence over configured tags of the same name, even if they are unset.
    pub(super) reserved: BTreeMap<ReservedTag, Option<String>>,
}

impl OwnTags {
    pub(super) fn new(configured: Tags, former_id: Option<NodeId>) -> Self {
        let former_id = former_id.map(|id| (ReservedTag::FormerId, Some(id.to_string())));
        Self {
            configured,
            zone: None,
            cloud: Tags::new(),
            reserved: former_id.into_iter().collect(),
        }
    }

    /// Returns the tags to publish. Each source overwrites those before it.
    pub(super) fn merged(&self) -> Tags {
        let mut tags = Tags::new();
        let last_zone = self
            .cloud
            .iter()
            .find(|(key, _)| key.as_str() == LAST_ZONE_TAG)
            .map(|(_, zone)| zone);
        if let Some(zone) = self.zone.as_ref().or(last_zone)
            && let Ok(key) = "zone".parse()
        {
            tags.insert(key, zone.clone());
        }
        ReservedTag::Datacenter.write(&mut tags, ReservedTag::Datacenter.of(&self.cloud));

        // Peers reject a record with too many tags.
        let room = MAX_TAGS.saturating_sub(self.configured.len());
        let copied = self
            .cloud
            .clone()
            .into_iter()
            .filter(|(key, _)| !ReservedTag::has_prefix(key))
            .filter(|(key, _)| !self.configured.contains_key(key));
        tags.extend(copied.take(room));

        tags.extend(self.configured.clone());
        for (tag, value) in &self.reserved {
            tag.write(&mut tags, value.as_deref());
        }
        tags
    }
}

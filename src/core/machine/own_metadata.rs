//! Publishes this node's endpoints, tags and bootstrap summary in its gossip record.

use std::time::Instant;

use super::{Machine, follower_summary::FollowerSummary, zone_of};
use crate::{
    bootstrap::FounderExpectation,
    escape::shown,
    gossip::{self, MetadataTooLarge},
    membership::{BootstrapSummary, Metadata, ReservedTag},
    node::{Endpoints, Tags},
};

impl Machine {
    /// Publishes this node's bootstrap summary in its gossip metadata, if it has changed.
    pub(super) fn publish_bootstrap_summary(&mut self, now: Instant) {
        let cluster = self.bootstrap.cluster();
        let cluster = cluster.filter(|_cluster| !self.withholds_cluster());
        let expectation = self.bootstrap.config().terms.as_ref();
        let mut summary = BootstrapSummary {
            cluster_id: cluster.map(|cluster| cluster.id),
            config_index: cluster.map_or(0, |cluster| cluster.config_index),
            established: cluster.is_some_and(|cluster| cluster.established),
            attestation: self.bootstrap.attestation(),
            server_up: self.server.is_up(now),
            named: expectation.and_then(FounderExpectation::named_digest),
            replicated_state: self.bootstrap.replicated_state(),
            may_vote: self.bootstrap.may_vote(),
            has_voted: self.bootstrap.has_voted(),
        };

        let own = self.gossip.own_metadata();
        // A follower withholds its changes, because every member would have to verify and forward each one.
        if self
            .bootstrap
            .is_follower(self.voters.roster.successors.as_ref())
        {
            let me = (self.gossip.me().id, own.role);
            summary =
                self.follower_summary
                    .select(me, (summary, own.bootstrap), &self.membership, now);
        } else {
            self.follower_summary = FollowerSummary::default();
        }

        if own.bootstrap != summary {
            let metadata = Metadata {
                bootstrap: summary,
                ..own.clone()
            };
            self.publish_metadata(metadata, now);
        }
    }

    /// Replaces the endpoints and tags that this node advertises. The tags that the agent has set itself are kept.
    ///
    /// # Errors
    /// Fails, changing nothing, if the metadata would be too large to gossip.
    pub fn announce(
        &mut self,
        endpoints: Endpoints,
        tags: Tags,
        now: Instant,
    ) -> Result<(), MetadataTooLarge> {
        let own = self.gossip.own_metadata();
        let metadata = Metadata {
            endpoints,
            tags,
            ..own.clone()
        };
        gossip::encode(&metadata)?;

        self.tags.configured.clone_from(&metadata.tags);
        self.publish_metadata(metadata, now);
        Ok(())
    }

    /// Sets this node's `zone` tag to the zone reported by a discovery provider, unless the tag is already set.
    pub fn note_zone(&mut self, zone: &str, now: Instant) {
        if self.tags.zone.is_none() {
            self.tags.zone = Some(shown(zone).into_owned());
            self.publish_tags(now);
        }
    }

    /// Replaces the tags that are copied from this node's cloud instance.
    pub fn set_cloud_tags(&mut self, tags: &Tags, now: Instant) {
        if self.tags.cloud != *tags {
            self.tags.cloud.clone_from(tags);
            self.publish_tags(now);
        }
    }

    /// Sets or removes a reserved tag. Characters that peers would reject are escaped.
    pub fn set_tag(&mut self, tag: ReservedTag, value: Option<&str>, now: Instant) {
        self.set_tags([(tag, value)], now);
    }

    /// Sets or removes several reserved tags in one version of this node's record, which every member has to verify.
    pub fn set_tags<'a>(
        &mut self,
        tags: impl IntoIterator<Item = (ReservedTag, Option<&'a str>)>,
        now: Instant,
    ) {
        let mut has_changed = false;
        for (tag, value) in tags {
            let value = value.map(|value| shown(value).into_owned());
            let previous = self.tags.reserved.insert(tag, value.clone());
            has_changed |= previous != Some(value);
        }

        if has_changed {
            self.publish_tags(now);
        }
    }

    /// Like [`Self::set_tags`], for tags that are derived in every refresh. Unchanged ones cost no allocation.
    pub(super) fn set_tags_if_changed<const N: usize>(
        &mut self,
        tags: [(ReservedTag, Option<&str>); N],
        now: Instant,
    ) {
        let published = &self.gossip.own_metadata().tags;
        if tags.iter().any(|(tag, value)| tag.of(published) != *value) {
            self.set_tags(tags, now);
        }
    }

    pub(super) fn publish_tags(&mut self, now: Instant) {
        self.publish_metadata(self.gossip.own_metadata().clone(), now);
    }

    /// Publishes `metadata` with the merged tags. While it is too large, tags are left out, the longest value first.
    /// The zone and the agent's own reserved tags are essential, and go last.
    ///
    /// Bootstrap is told if the endpoints or the zone have changed. If the metadata is too large even without any tag,
    /// nothing is published.
    pub(super) fn publish_metadata(&mut self, mut metadata: Metadata, now: Instant) {
        let before = self.gossip.own_metadata().clone();
        metadata.tags = self.tags.merged();

        while metadata != before {
            let Err(error) = self.gossip.set_metadata(metadata.clone(), now) else {
                break;
            };

            // The metadata is too large, so the tag with the longest value is dropped. The first part of the key ranks
            // every other tag above the essential ones, which are therefore dropped only when no other is left.
            let tags = metadata.tags.iter();
            let largest =
                tags.max_by_key(|(key, value)| (!ReservedTag::is_essential(key), value.len()));
            let Some(key) = largest.map(|(key, _)| key.clone()) else {
                return;
            };
            tracing::warn!(
                tag = %key, %error,
                "a tag is not published, to leave room for the agent's own"
            );
            metadata.tags.remove(&key);
        }

        let zone = zone_of(&metadata.tags);
        if metadata.endpoints != before.endpoints || zone != zone_of(&before.tags) {
            self.bootstrap().announce(metadata.endpoints, zone);
        } else if metadata.tags != before.tags {
            self.refresh_tracker.mark_outdated();
        }
    }
}

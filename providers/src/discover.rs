//! Defines [`Discover`], the trait through which a provider is polled, with its poll intervals.

use std::{collections::BTreeMap, time::Duration};

use async_trait::async_trait;

use crate::seeds::{DiscoverError, Seeds};

/// A source of seed addresses that is polled repeatedly.
#[async_trait]
pub trait Discover: Send + Sync {
    /// Polls the source once. The provider applies its own timeout.
    ///
    /// # Errors
    /// Returns a one-line message that says what failed and how to fix it. It never contains a secret.
    async fn discover(&self) -> Result<Seeds, DiscoverError>;

    /// Polls for an agent that has already found its peers. It may look mainly where earlier polls found hosts,
    /// because an agent that starts elsewhere calls [`Self::discover`] and finds those.
    ///
    /// # Errors
    /// As for [`Self::discover`].
    async fn refresh(&self) -> Result<Seeds, DiscoverError> {
        self.discover().await
    }

    /// Returns how the source's list comes about.
    fn list_kind(&self) -> ListKind {
        ListKind::Generated
    }

    /// Returns the intervals at which this source should be polled.
    fn cadence(&self) -> Cadence;

    /// Returns the keys that [`Self::copied_tags`] can have.
    fn copied_tag_keys(&self) -> Vec<String> {
        Vec::new()
    }

    /// Returns the tags of an instance that `copy_tags` selects, or `None` if the last successful poll did not list it.
    fn copied_tags(&self, _id: &str) -> Option<BTreeMap<String, String>> {
        None
    }

    /// Returns true if [`Self::presence`] can report an instance as gone.
    fn confirms_termination(&self) -> bool {
        false
    }

    /// Returns where the provider looks, if its spec leaves that to the host, as with a pod's own namespace.
    async fn implied_place(&self) -> Option<String> {
        None
    }

    /// Looks up instances by [`Instance::id`](crate::Instance::id), whether or not they still match the spec. An id that is missing from the
    /// result is [`Presence::Unknown`].
    ///
    /// # Errors
    /// As for [`Self::discover`].
    async fn presence(&self, _ids: &[String]) -> Result<BTreeMap<String, Presence>, DiscoverError> {
        Ok(BTreeMap::new())
    }

    /// Like [`Self::presence`], but with the states that only some clouds tell apart.
    ///
    /// # Errors
    /// As for [`Self::discover`].
    async fn instance_states(
        &self,
        ids: &[String],
    ) -> Result<BTreeMap<String, InstanceState>, DiscoverError> {
        let to_state = |presence| InstanceState::of(presence, self.confirms_termination());

        let found = self.presence(ids).await?.into_iter();
        Ok(found.map(|(id, it)| (id, to_state(it))).collect())
    }

    /// Returns, by [`Instance::id`](crate::Instance::id), opaque references to everything that could outlive a live instance with its data.
    /// They can be stored for [`Self::remains`]. The volumes of an id that is missing from the result are unknown.
    ///
    /// # Errors
    /// As for [`Self::discover`].
    async fn volumes(
        &self,
        _ids: &[String],
    ) -> Result<BTreeMap<String, Vec<String>>, DiscoverError> {
        Ok(BTreeMap::new())
    }

    /// Returns `None` only if the instance and all that [`Self::volumes`] listed for it are confirmed to be gone.
    /// Otherwise returns a clause such as `its volume vol-1 still exists`.
    ///
    /// # Errors
    /// As for [`Self::discover`].
    async fn remains(
        &self,
        _id: &str,
        _volumes: &[String],
    ) -> Result<Option<String>, DiscoverError> {
        Ok(Some(
            "the provider cannot confirm that its instance and volumes are gone".to_owned(),
        ))
    }

    /// Lists every matching host that could still run, including stopped ones, without using a cache.
    ///
    /// # Errors
    /// As for [`Self::discover`]. A provider that was made from a spec also fails if the list has a warning, because a
    /// host may then be missing.
    async fn inventory(&self) -> Result<Seeds, DiscoverError> {
        self.discover().await
    }
}

/// How a source's list comes about.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ListKind {
    /// It is part of the spec.
    Fixed,
    /// It may be written by hand, and name only some of the hosts.
    Manual,
    /// A program lists every host.
    Generated,
    /// A platform lists every host, with its instance.
    Instances,
}

/// Whether an instance still exists.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Presence {
    /// The instance exists, even if it is stopped.
    Exists,
    /// The cloud has stated that the instance is terminated or deleted. It can never run again, but its volumes can.
    Gone,
    /// The cloud has made no clear statement.
    Unknown,
}

/// What one provider says about an instance. If several are asked, the least of their answers counts.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum InstanceState {
    /// It is running.
    Running,
    /// It may be running, or may be started again.
    Exists,
    /// It is being terminated, which cannot be undone.
    ShuttingDown,
    /// It can never run again.
    Terminated,
    /// The cloud has made no clear statement.
    Unknown,
    /// It is not where this provider looks, and the platform keeps no record of what was deleted.
    Absent,
}

impl InstanceState {
    pub(crate) fn of(presence: Presence, confirms_termination: bool) -> Self {
        match presence {
            Presence::Exists => Self::Exists,
            Presence::Gone if confirms_termination => Self::Terminated,
            Presence::Gone => Self::Absent,
            Presence::Unknown => Self::Unknown,
        }
    }
}

/// A cloud's advance notice that it will terminate the local instance.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub enum TerminationNotice {
    /// The spot instance is reclaimed in two minutes.
    SpotInterruption,
    /// The instance's Auto Scaling group terminates it once its lifecycle hooks are complete.
    AutoScaling,
}

/// The intervals at which a source should be polled.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Cadence {
    /// The minimum interval, which applies even while the agent has found no peers.
    pub floor: Duration,
    /// The interval once the agent has found its peers.
    pub settled: Duration,
    /// True if all agents share one API quota, such as a cloud account's. The cluster as a whole should then make about
    /// one call per interval, rather than one per node.
    pub rationed: bool,
}

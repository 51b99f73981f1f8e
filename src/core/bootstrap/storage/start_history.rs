//! Records the local server's start history, which distinguishes a new server from one that has lost its data. The
//! history is saved before the server is given its decision.

use serde::{Deserialize, Serialize};

use crate::{
    bootstrap::{cluster::server_id::ServerId, server_report::ServerReport},
    cluster_id::ClusterId,
};

/// The placeholder server id that is stored when a caller that gave no server id was told to bootstrap. A placeholder
/// is used instead of a new [`BootstrapRecipient`] variant because the format of the state file has no other.
const ANONYMOUS: &str = "(anonymous request)";
/// The placeholder for a caller that was given its peers, rather than the decision to bootstrap.
const PEERS_REQUEST: &str = "(request for peers)";

/// The same for a caller that was also told to create the cluster.
const CREATOR: &str = "(creator)";

/// What an agent remembers about starting its local server in one cluster. It is used to tell a new server from one
/// that has lost its data.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct StartHistory {
    /// The cluster.
    pub cluster_id: ClusterId,
    /// Which local server, if any, this agent has told to initialise the cluster.
    pub told: BootstrapRecipient,
    /// True once the server has been started or has told the agent that it has data.
    pub begun: bool,
    /// The highest member number under which a local server has been started, if members are numbered.
    #[serde(default)]
    pub number: Option<u16>,
    /// True once a voter list has included this node.
    pub named: bool,
    /// True if the server joins the cluster by itself and has been started, but has not appeared in a voter list yet.
    /// An interrupted join leaves a server with data that is not a voter, and this flag keeps it from being mistaken
    /// for a removed voter.
    #[serde(default)]
    pub newcomer: bool,
    /// The server's last known progress counter.
    #[serde(default)]
    pub last_start: Option<LastStart>,
}

/// A server's progress counter: its start count or its last log index.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct LastStart {
    /// The server.
    pub server_id: ServerId,
    /// The counter's value, as stored with the server's data.
    pub number: u64,
}

/// Returns true if a progress counter is higher than `other`, or if it is the only one of the two that is known.
pub(crate) fn is_further(progress: Option<u64>, other: Option<u64>) -> bool {
    progress.is_some_and(|progress| other.is_none_or(|other| progress > other))
}

/// Which local server, if any, this agent has told to initialise a new cluster. Servers are identified by the id stored
/// with their data.
#[derive(Debug, Clone, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum BootstrapRecipient {
    /// No server has been told to initialise.
    #[default]
    Nobody,
    /// Only the server with this id has been told to initialise.
    Server(ServerId),
    /// Several servers with different ids were told to initialise, so any server is assumed to be one of them. A stored
    /// record may also have this value for a request without a server id.
    Anybody,
}

impl BootstrapRecipient {
    /// Returns the value that records a `bootstrap` decision given to a caller of unknown identity: the request had no
    /// server id, and no server had sent one before.
    pub(crate) fn anonymous() -> Self {
        Self::placeholder(ANONYMOUS)
    }

    fn peers_request() -> Self {
        Self::placeholder(PEERS_REQUEST)
    }

    fn creator() -> Self {
        Self::placeholder(CREATOR)
    }

    fn has_peers(&self) -> bool {
        *self == Self::peers_request() || *self == Self::creator()
    }

    fn placeholder(name: &str) -> Self {
        Self::Server(
            name.to_owned()
                .try_into()
                .expect("the constant is a valid server id"),
        )
    }

    /// Returns true if no server with a known id has been told to initialise the cluster. An API client that gave no
    /// server id does not count.
    fn is_unclaimed(&self) -> bool {
        *self == Self::Nobody || *self == Self::anonymous() || self.has_peers()
    }

    /// Returns true if a server other than `id` may have been told to initialise the cluster.
    fn may_be_other_than(&self, id: &ServerId) -> bool {
        let is_this_server = matches!(self, Self::Server(told) if told == id);
        !self.is_unclaimed() && !is_this_server
    }
}

/// The classification of a server without data, based on the start history.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum EmptyServerClass {
    /// The server may initialise: no local server has been started, and no other was told to initialise.
    New,
    /// The server may have initialised earlier and then lost its data.
    PossibleDataLoss,
}

impl StartHistory {
    /// Creates an empty start history for a cluster.
    pub(crate) fn new(cluster_id: ClusterId) -> Self {
        Self {
            cluster_id,
            told: BootstrapRecipient::Nobody,
            begun: false,
            number: None,
            named: false,
            newcomer: false,
            last_start: None,
        }
    }

    /// Returns true if a local server has been told to initialise, or has been started, in this cluster.
    pub(crate) fn may_have_started(&self) -> bool {
        self.begun || self.told != BootstrapRecipient::Nobody
    }

    /// Records that the server has been given its peers, and whether it was told to `create` the cluster. `has_data` is
    /// true if it has reported any.
    pub(crate) fn record_peers_given(&mut self, create: bool, has_data: bool) {
        // The creator's first start may yet fail without a write. Without data, a decision that was given out is the only
        // sign that a server may run.
        let is_still_needed = if has_data {
            self.was_told_to_create()
        } else {
            self.has_given_decision()
        };

        if create {
            self.told = BootstrapRecipient::creator();
        } else if !is_still_needed {
            self.told = BootstrapRecipient::peers_request();
        }
    }

    pub(crate) fn has_been_given_peers(&self) -> bool {
        self.told.has_peers()
    }

    /// Returns true if any caller has been given the decision to bootstrap.
    pub(crate) fn has_given_decision(&self) -> bool {
        self.told != BootstrapRecipient::Nobody && !self.told.has_peers()
    }

    /// Returns true if the server starts from its peers, and not from the decision, and has reported data.
    pub(crate) fn has_run_from_peers(&self) -> bool {
        self.told.has_peers() && self.begun
    }

    /// Returns true if the last answer that the server got without data told it to create the cluster.
    pub(crate) fn was_told_to_create(&self) -> bool {
        self.told == BootstrapRecipient::creator()
    }

    /// Records that the server has been started, with its member number if it has one. `is_newcomer` is true if it adds
    /// itself to the cluster during this start.
    pub(crate) fn record_started(&mut self, number: Option<u16>, is_newcomer: bool) {
        self.begun = true;
        self.newcomer |= is_newcomer;
        self.number = [self.number, number].into_iter().flatten().max();
    }

    /// Returns true if the local server was removed and then added again as a new member, in which case it is expected
    /// to have no data. Member numbers are never reused, so that is the case if its current `number` is higher than any
    /// that it was started with before. Returns false if it was never started with a number.
    pub(crate) fn is_readmitted(&self, number: Option<u16>) -> bool {
        match (self.number, number) {
            (Some(started_with), Some(current)) => current > started_with,
            _ => false,
        }
    }

    /// Records that the agent has told `server` to initialise the cluster. `None` means that the caller gave no server
    /// id.
    ///
    /// Such a caller may be just a person or a monitoring tool, so a server that later shows up without data is still
    /// treated as new. But the caller may also be a real server that now starts without ever reporting. The answer is
    /// therefore recorded, which keeps an operator's `bootstrap override` from replacing a cluster that may be running.
    pub(crate) fn record_recipient(&mut self, server: Option<&ServerId>) {
        let Some(id) = server else {
            if self.told == BootstrapRecipient::Nobody {
                self.told = BootstrapRecipient::anonymous();
            }
            return;
        };

        self.told = if self.told.may_be_other_than(id) {
            BootstrapRecipient::Anybody
        } else {
            BootstrapRecipient::Server(id.clone())
        };
    }

    /// Records a server's progress counter. For the same server the counter never decreases, unless `goes_back` is set.
    pub(crate) fn record_progress(&mut self, server_id: &ServerId, number: u64, goes_back: bool) {
        let floor = if goes_back {
            0
        } else {
            self.progress_of(server_id).unwrap_or(0)
        };
        self.last_start = Some(LastStart {
            server_id: server_id.clone(),
            number: number.max(floor),
        });
    }

    /// Returns the progress counter recorded for this server, if any.
    pub(crate) fn progress_of(&self, server_id: &ServerId) -> Option<u64> {
        self.last_start
            .as_ref()
            .filter(|last| last.server_id == *server_id)
            .map(|last| last.number)
    }

    /// Decides whether a server without data is new or may have lost its data.
    pub(crate) fn classify_empty_server(&self, server: &ServerReport) -> EmptyServerClass {
        let id = &server.server_id;

        // A first start may have failed before anything was written, for example because a port was in use.
        let is_unwritten = server.unwritten && self.progress_of(id).is_some();
        let may_have_written = self.begun && !is_unwritten;

        if may_have_written || self.told.may_be_other_than(id) {
            EmptyServerClass::PossibleDataLoss
        } else {
            EmptyServerClass::New
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn server(name: &str) -> ServerId {
        name.to_owned().try_into().unwrap()
    }

    fn empty_server(name: &str) -> ServerReport {
        ServerReport::blank(server(name))
    }

    /// Server `a` gets the bootstrap decision. Being empty is harmless only while it keeps its id and has not started.
    #[test]
    fn sole_recipient_of_bootstrap_decision_is_new_until_started() {
        let mut history = StartHistory::new([1; 16].into());
        assert_eq!(
            history.classify_empty_server(&empty_server("a")),
            EmptyServerClass::New
        );

        history.record_recipient(Some(&server("a")));
        assert_eq!(
            history.classify_empty_server(&empty_server("a")),
            EmptyServerClass::New
        );
        assert_eq!(
            history.classify_empty_server(&empty_server("b")),
            EmptyServerClass::PossibleDataLoss,
            "the id may have been lost with the data"
        );

        history.begun = true;
        assert_eq!(
            history.classify_empty_server(&empty_server("a")),
            EmptyServerClass::PossibleDataLoss
        );
    }

    /// A server was started and is empty. It counts as new only if it reports that the start wrote nothing
    /// (`unwritten`), under the id recorded for that start. The id alone proves nothing, because it may survive the
    /// loss of the data.
    #[test]
    fn started_server_that_wrote_nothing_is_new() {
        let no_member_number = None;
        let is_newcomer = false;
        let counter_may_decrease = false;
        let [first_start, later_start] = [1, 4];
        let id_after_first_write: ServerId = "etcd:9/8".to_owned().try_into().unwrap();
        let reports_no_write = ServerReport {
            unwritten: true,
            ..empty_server("a")
        };
        let merely_empty = empty_server("a");

        for (server, class_once_id_is_recorded) in [
            (reports_no_write, EmptyServerClass::New),
            (merely_empty, EmptyServerClass::PossibleDataLoss),
        ] {
            let mut history = StartHistory::new([1; 16].into());
            history.record_recipient(Some(&server.server_id));
            history.record_started(no_member_number, is_newcomer);
            assert_eq!(
                history.classify_empty_server(&server),
                EmptyServerClass::PossibleDataLoss,
                "the started server's id is not recorded"
            );

            // Progress is stored with the id of the server that made it.
            history.record_progress(&server.server_id, first_start, counter_may_decrease);
            assert_eq!(
                history.classify_empty_server(&server),
                class_once_id_is_recorded,
                "{server:?}"
            );

            history.record_progress(&id_after_first_write, later_start, counter_may_decrease);
            assert_eq!(
                history.classify_empty_server(&server),
                EmptyServerClass::PossibleDataLoss,
                "the server has run since"
            );
        }
    }

    /// The bootstrap decision goes to a caller without a server id, such as a monitor, before and after server `a`.
    #[test]
    fn anonymous_request_neither_claims_nor_releases_first_start() {
        let mut history = StartHistory::new([1; 16].into());

        history.record_recipient(None);
        assert!(
            history.may_have_started(),
            "a server that never reports itself may have started"
        );
        assert_eq!(
            history.classify_empty_server(&empty_server("a")),
            EmptyServerClass::New
        );

        history.record_recipient(Some(&server("a")));
        history.record_recipient(None);
        assert_eq!(history.told, BootstrapRecipient::Server(server("a")));
        assert_eq!(
            history.classify_empty_server(&empty_server("b")),
            EmptyServerClass::PossibleDataLoss
        );
    }

    /// The history records which server was told to bootstrap. Once two were, either may have started.
    #[test]
    fn recipient_becomes_anybody_only_after_second_server_id() {
        let mut history = StartHistory::new([1; 16].into());

        history.record_recipient(Some(&server("a")));
        history.record_recipient(Some(&server("a")));
        assert_eq!(history.told, BootstrapRecipient::Server(server("a")));

        history.record_recipient(Some(&server("b")));
        assert_eq!(history.told, BootstrapRecipient::Anybody);
    }
}

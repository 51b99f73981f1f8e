//! Decides what a seat says about the data beside its holder. Only the holder changes that, by a ballot.

use minicbor::{Decode, Encode};
use serde::{Deserialize, Serialize};

/// What the voters have agreed about the server of a seat's holder.
#[derive(
    Debug,
    Clone,
    Copy,
    Default,
    PartialEq,
    Eq,
    PartialOrd,
    Ord,
    Hash,
    Serialize,
    Deserialize,
    Encode,
    Decode,
)]
#[serde(rename_all = "snake_case")]
#[cbor(index_only)]
pub(crate) enum CopyState {
    /// It has not spoken, or the seats were stored without their contents.
    #[default]
    #[n(0)]
    Unknown,
    /// It has asked for its peers, and has never reported data under this ordinal.
    #[n(1)]
    Empty,
    /// It has reported data.
    #[n(2)]
    Full,
    /// It has had data under this ordinal, and no longer has. It must not start with that ordinal again.
    #[n(3)]
    Lost,
    /// A launcher has started it empty, and it has not reported data since. It is no copy, but may have written one.
    #[n(4)]
    Joining,
}

/// What the local server has last said about its data.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Hash)]
pub(super) enum LocalData {
    /// It has not said whether it has any. A plain request for the peers does not, because a person may have made it.
    #[default]
    Unreported,
    Present,
    /// It has data that does not belong to this host's seat.
    Foreign,
    Absent,
    /// It has none, and has provably written nothing since it was last allowed to start.
    Unwritten,
    /// It had none when a launcher started it under its seat's ordinal.
    Joining,
}

/// What an agent knows about its own server.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Hash)]
pub(crate) struct LocalServer {
    pub(super) data: LocalData,
    pub(super) has_asked: bool,
    /// True if it has been given its peers before.
    pub(crate) was_answered: bool,
    /// True if it has ever had data of this cluster, or has been started by a launcher.
    pub(super) has_run: bool,
    /// True if its last answer without data told it to create the cluster.
    pub(crate) was_told_to_create: bool,
    /// True if this agent has given out the decision `bootstrap`, to the server or to anyone else.
    pub(super) was_told_to_bootstrap: bool,
    /// True if it reports its data whenever it asks for its peers.
    pub(super) has_launcher: bool,
}

impl CopyState {
    /// Returns the content that follows from what the holder's `server` has said.
    pub(super) fn after(self, server: LocalServer) -> Self {
        use LocalData::{Absent, Foreign, Joining, Present, Unreported, Unwritten};

        match (server.data, self) {
            (Present, _) | (Unreported, Self::Full) => Self::Full,
            // The creator may try again without a ballot, so its seat must go on keeping others from the role.
            (Unwritten, Self::Full) if server.was_told_to_create => Self::Full,
            (Absent, Self::Full) if server.was_told_to_create && !server.has_run => Self::Full,
            (Foreign | Absent, Self::Full | Self::Joining) | (_, Self::Lost) => Self::Lost,
            (Joining, _) | (Unreported, Self::Joining) => Self::Joining,
            (Foreign, _) => Self::Unknown,
            (Absent | Unreported, Self::Unknown) if server.has_run => Self::Lost,
            (Absent | Unreported | Unwritten, _) if server.has_asked => Self::Empty,
            (Absent | Unreported | Unwritten, _) => self,
        }
    }
}

impl LocalServer {
    /// Returns true if it may be running on the decision `bootstrap`. A launcher's report shows that it is not.
    pub(super) fn may_bootstrap(self) -> bool {
        self.was_told_to_bootstrap && !self.is_empty_launcher()
    }

    pub(super) fn is_empty_launcher(self) -> bool {
        self.has_launcher && matches!(self.data, LocalData::Absent | LocalData::Unwritten)
    }

    pub(crate) fn has_any_data(self) -> bool {
        matches!(self.data, LocalData::Present | LocalData::Foreign)
    }
}

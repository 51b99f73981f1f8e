//! Records the local server's start history, which distinguishes a new server from one that has lost its data. The
//! history is saved before the server is given its decision.

use serde::{Deserialize, Serialize};

use super::{founding::ClusterId, server::ServerReport, server_id::ServerId};

/// Stands in for the server id when `bootstrap` was the response to an anonymous request. It is an id and not a variant of [`Told`]
/// so that earlier versions can read the record; they treat it as another server and wait.
const ANONYMOUS: &str = "(anonymous request)";

/// The local server's start history in one cluster.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Notes {
    /// The cluster.
    pub cluster_id: ClusterId,
    /// The server that was told to initialise.
    pub told: Told,
    /// True once the server has been started or has reported data.
    pub begun: bool,
    /// The highest member number under which a local server has been started, if members are numbered.
    #[serde(default)]
    pub number: Option<u16>,
    /// True once a voter list has included this node.
    pub named: bool,
    /// True from the first start of a server that adds itself to the cluster until it appears in a voter list. If that
    /// start is interrupted, the server has data but is unlisted, and must not be mistaken for a removed voter.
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

/// The server that was told to initialise.
#[derive(Debug, Clone, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Told {
    /// No server has been told to initialise.
    #[default]
    Nobody,
    /// Only the server with this id.
    Server(ServerId),
    /// Servers of several ids, so any server may have been told. Earlier versions also recorded an anonymous request this way.
    Anybody,
}

impl Told {
    /// Returns the placeholder for an anonymous request, made before any server had reported itself.
    pub(super) fn anonymous() -> Self {
        Self::Server(ANONYMOUS.to_owned().try_into().expect("the constant is a valid server id"))
    }

    /// Returns true if no identified server has been told to initialise.
    fn is_unclaimed(&self) -> bool {
        *self == Self::Nobody || *self == Self::anonymous()
    }
}

/// The classification of a server without data, based on the start history.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Blank {
    /// The server may initialise: no local server has been started, and no other was told to initialise.
    New,
    /// The server may have initialised earlier and then lost its data.
    Again,
}

impl Notes {
    /// Creates an empty start history for a cluster.
    pub(super) fn new(cluster_id: ClusterId) -> Self {
        Self {
            cluster_id,
            told: Told::Nobody,
            begun: false,
            number: None,
            named: false,
            newcomer: false,
            last_start: None,
        }
    }

    /// Returns true if a local server has been told to initialise, or has been started, in this cluster.
    pub(super) fn is_own(&self) -> bool {
        self.begun || self.told != Told::Nobody
    }

    /// Records that the server has been started, with its member number if it has one. `is_newcomer` is true if it adds
    /// itself to the cluster during this start.
    pub(super) fn note_begun(&mut self, number: Option<u16>, is_newcomer: bool) {
        self.begun = true;
        self.newcomer |= is_newcomer;
        self.number = self.number.max(number);
    }

    /// Returns true if `number` is higher than the member number of every earlier local start, and there was such a
    /// start. Numbers are never reused, so the server was admitted again as a new member and is expected to have no
    /// data.
    pub(super) fn is_anew(&self, number: Option<u16>) -> bool {
        self.number.is_some() && self.number < number
    }

    /// Records that a server is told to initialise; `None` is an anonymous request.
    ///
    /// An anonymous request may come from a person or a monitor, so it is no evidence that a later server has lost data. It is
    /// still recorded, because a server that never reports itself may start on it, and an override must not displace that server.
    pub(super) fn note_told(&mut self, server: Option<&ServerId>) {
        self.told = match (&self.told, server) {
            (Told::Nobody, None) => Told::anonymous(),
            (_, None) => return,
            (told, Some(id)) if told.is_unclaimed() => Told::Server(id.clone()),
            (Told::Server(told), Some(id)) if told == id => return,
            (_, Some(_)) => Told::Anybody,
        };
    }

    /// Records a server's progress counter. For the same server the counter never decreases, unless `goes_back` is set.
    pub(super) fn note_start(&mut self, server_id: &ServerId, number: u64, goes_back: bool) {
        let before = self.start_of(server_id).filter(|_| !goes_back).unwrap_or(0);
        self.last_start = Some(LastStart { server_id: server_id.clone(), number: number.max(before) });
    }

    /// Returns the progress counter recorded for this server, if any.
    pub(super) fn start_of(&self, server_id: &ServerId) -> Option<u64> {
        self.last_start.as_ref().filter(|last| last.server_id == *server_id).map(|last| last.number)
    }

    /// Decides whether a server without data is new or may have lost its data.
    pub(super) fn judge_blank(&self, server: &ServerReport) -> Blank {
        let id = &server.server_id;
        let is_told = self.told.is_unclaimed() || matches!(&self.told, Told::Server(told) if told == id);
        // A first start may have failed before anything was written, for example because a port was in use.
        let is_unwritten = server.unwritten && self.start_of(id).is_some();
        if is_told && (is_unwritten || !self.begun) { Blank::New } else { Blank::Again }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn server(name: &str) -> ServerId {
        name.to_owned().try_into().unwrap()
    }

    fn blank(name: &str) -> ServerReport {
        ServerReport::blank(server(name))
    }

    #[test]
    fn a_server_that_was_told_under_its_own_id_alone_is_new_until_it_begins() {
        let mut notes = Notes::new([1; 16].into());
        assert_eq!(notes.judge_blank(&blank("a")), Blank::New);
        notes.note_told(Some(&server("a")));
        assert_eq!(notes.judge_blank(&blank("a")), Blank::New);
        assert_eq!(notes.judge_blank(&blank("b")), Blank::Again, "its id went with its data");
        notes.begun = true;
        assert_eq!(notes.judge_blank(&blank("a")), Blank::Again);
    }

    /// The server id alone cannot show this, because it may be kept in a file that survives the loss of the data.
    #[test]
    fn a_server_that_began_and_never_wrote_anything_is_new() {
        let unwritten = ServerReport { unwritten: true, ..blank("a") };
        for (server, judged) in [(unwritten, Blank::New), (blank("a"), Blank::Again)] {
            let mut notes = Notes::new([1; 16].into());
            notes.note_told(Some(&server.server_id));
            notes.note_begun(None, false);
            assert_eq!(notes.judge_blank(&server), Blank::Again, "who knows what began");
            notes.note_start(&server.server_id, 1, false);
            assert_eq!(notes.judge_blank(&server), judged);
            notes.note_start(&"etcd:9/8".to_owned().try_into().unwrap(), 4, false);
            assert_eq!(notes.judge_blank(&server), Blank::Again, "it has run");
        }
    }

    #[test]
    fn an_anonymous_request_neither_claims_nor_releases_the_first_start() {
        let mut notes = Notes::new([1; 16].into());
        notes.note_told(None);
        assert!(notes.is_own(), "a server that never reports itself may have started");
        assert_eq!(notes.judge_blank(&blank("a")), Blank::New);
        notes.note_told(Some(&server("a")));
        notes.note_told(None);
        assert_eq!(notes.told, Told::Server(server("a")));
        assert_eq!(notes.judge_blank(&blank("b")), Blank::Again);
    }

    #[test]
    fn a_server_may_be_told_twice_and_two_servers_are_anybody() {
        let mut notes = Notes::new([1; 16].into());
        notes.note_told(Some(&server("a")));
        notes.note_told(Some(&server("a")));
        assert_eq!(notes.told, Told::Server(server("a")));
        notes.note_told(Some(&server("b")));
        assert_eq!(notes.told, Told::Anybody);
    }
}

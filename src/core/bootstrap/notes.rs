//! Notes of what was said to the server beside this agent, on disk before it is said: whether a blank one is new, or has lost its
//! data.

use serde::{Deserialize, Serialize};

use super::{founding::ClusterId, server::ServerReport, server_id::ServerId};

/// Stands in for the server id when `bootstrap` was the response to an anonymous request. It is an id and not a variant of [`Told`]
/// so that earlier versions can read the record; they treat it as another server and wait.
const ANONYMOUS: &str = "(anonymous request)";

/// Notes about the server beside this agent, in one cluster.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Notes {
    /// The cluster.
    pub cluster_id: ClusterId,
    /// The server that was told to initialise.
    pub told: Told,
    /// Set once the server has begun: it was started, or has held data.
    pub begun: bool,
    /// The highest number under which a server has begun, where it had one.
    #[serde(default)]
    pub number: Option<u16>,
    /// Set once a list of voters has named this node.
    pub named: bool,
    /// Set from the first start of a server without data until it is on a list of voters, where each puts itself there: one whose start was
    /// cut off has data, and was not taken off any list.
    #[serde(default)]
    pub newcomer: bool,
    /// The last start of the server that is known.
    #[serde(default)]
    pub last_start: Option<LastStart>,
}

/// The last start of a server, or the last entry of its log.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct LastStart {
    /// The server.
    pub server_id: ServerId,
    /// Its number, as it lies beside the data or in it.
    pub number: u64,
}

/// The server that was told to initialise.
#[derive(Debug, Clone, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Told {
    /// None.
    #[default]
    Nobody,
    /// The server of this id, and no other.
    Server(ServerId),
    /// Servers of several ids, so any server may have been told. Earlier versions also recorded an anonymous request this way.
    Anybody,
}

impl Told {
    /// The record of an anonymous request, made before any server had reported itself.
    pub(super) fn anonymous() -> Self {
        Self::Server(ANONYMOUS.to_owned().try_into().expect("the constant is a valid server id"))
    }

    /// True if no identified server has been told to initialise.
    fn is_unclaimed(&self) -> bool {
        *self == Self::Nobody || *self == Self::anonymous()
    }
}

/// The blank server that asks, by these notes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Blank {
    /// It may initialise: nothing was begun here, and no other server was told to.
    New,
    /// It may have initialised before, and lost its data since.
    Again,
}

impl Notes {
    /// The notes of a server to which nothing was said yet.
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

    /// True if a server beside this agent was told to initialise, or has begun.
    pub(super) fn is_own(&self) -> bool {
        self.begun || self.told != Told::Nobody
    }

    /// Notes that a server has begun, under this number if it has one, and whether it puts itself on the list only now.
    pub(super) fn note_begun(&mut self, number: Option<u16>, is_newcomer: bool) {
        self.begun = true;
        self.newcomer |= is_newcomer;
        self.number = self.number.max(number);
    }

    /// True if no server has begun here under `number`, though one did under an earlier one, which is given to nobody again:
    /// a blank server was admitted anew, and has lost nothing.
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

    /// Notes a start of a server; of one server the last one counts, unless it `goes_back`.
    pub(super) fn note_start(&mut self, server_id: &ServerId, number: u64, goes_back: bool) {
        let before = self.start_of(server_id).filter(|_| !goes_back).unwrap_or(0);
        self.last_start = Some(LastStart { server_id: server_id.clone(), number: number.max(before) });
    }

    /// Number of the last start of a server that is noted.
    pub(super) fn start_of(&self, server_id: &ServerId) -> Option<u64> {
        self.last_start.as_ref().filter(|last| last.server_id == *server_id).map(|last| last.number)
    }

    /// Judges a blank server.
    pub(super) fn judge_blank(&self, server: &ServerReport) -> Blank {
        let id = &server.server_id;
        let is_told = self.told.is_unclaimed() || matches!(&self.told, Told::Server(told) if told == id);
        // A first start may have failed before anything was written, such as for a port that was taken.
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

    /// Its id does not tell: that may lie in a file, and is the same where all else was lost.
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

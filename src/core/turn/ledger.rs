//! The record of the turns, and the reports that replicate it.

use minicbor::{Decode, Encode};

use crate::node::NodeId;

/// The replicated record of the turns. The greatest value wins.
#[derive(Debug, Clone, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Encode, Decode)]
#[cbor(map)]
pub struct Ledger {
    #[n(0)]
    sequence: u64,
    #[n(1)]
    pub turn: Option<Turn>,
    /// The turns whose hosts have not come back. They stop further restarts, but no longer hold off repair.
    #[n(2)]
    pub unfinished: Vec<Turn>,
}

#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Encode, Decode)]
#[cbor(map)]
pub struct Turn {
    #[n(0)]
    pub node: NodeId,
    #[n(1)]
    pub name: String,
    #[n(2)]
    pub request: Request,
    /// False for an offer.
    #[n(3)]
    pub is_granted: bool,
    /// True if the host's server was a voter or learner at the time of the offer.
    #[n(4)]
    pub was_member: bool,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Encode, Decode)]
#[cbor(map)]
pub struct Request {
    /// Differs from the host's earlier requests, so that a grant is used only once.
    #[n(0)]
    pub id: u64,
    #[n(1)]
    pub purpose: Purpose,
    #[n(2)]
    pub timeout_s: u64,
}

/// In ascending order of priority.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Encode, Decode)]
#[cbor(index_only)]
pub enum Purpose {
    /// An operator's action, which may stop the server or the whole host.
    #[n(0)]
    Restart,
    #[n(1)]
    Defragment,
}

/// What a host tells the others about turns.
#[derive(Debug, Clone, Default, PartialEq, Eq, Hash, Encode, Decode)]
#[cbor(map)]
pub struct Report {
    #[n(0)]
    pub ledger: Ledger,
    /// The request that waits for a turn, and its age in seconds.
    #[n(1)]
    pub waiting: Option<(Request, u64)>,
    /// The granted request under which the server may stop at any moment.
    #[n(2)]
    pub active: Option<Request>,
    /// The id of the last request in whose turn the server has failed. It is not in the ledger, which every voter must echo.
    #[n(3)]
    pub failed: Option<u64>,
}

impl Ledger {
    /// Returns the ledger with these contents, which supersedes this one if they differ.
    pub fn next(&self, turn: Option<Turn>, unfinished: Vec<Turn>) -> Self {
        let has_changed = turn != self.turn || unfinished != self.unfinished;
        Self {
            sequence: self.sequence.saturating_add(has_changed.into()),
            turn,
            unfinished,
        }
    }

    pub fn merge(&mut self, other: &Self) {
        if other > self {
            self.clone_from(other);
        }
    }

    /// Returns the host that has the turn or the offer of it.
    pub fn holder(&self) -> Option<NodeId> {
        self.turn.as_ref().map(|turn| turn.node)
    }

    pub fn turns(&self) -> impl Iterator<Item = &Turn> {
        self.turn.iter().chain(&self.unfinished)
    }
}

impl Report {
    /// Returns true if this host keeps its server in service until a ledger after `offer` grants it a turn.
    pub fn confirms(&self, offer: &Ledger) -> bool {
        self.ledger == *offer && self.active.is_none()
    }
}

//! Notes what the local server and an operator ask of the seats, so that the ballots follow. `start` answers them.

use std::time::{Duration, Instant};

use super::{
    CREATOR_ORDER_TIMEOUT, Succession,
    consensus::Consensus,
    copy_state::{CopyState, LocalData},
    creator::Asker,
    identity::{DataIdentity, Presented},
    intent::CreatorOrder,
    peers::{NoPeers, Peers, SeatsVersion},
    route::Route,
    view::SuccessionView,
};
use crate::bootstrap::{ClusterId, DataLoss};

/// Time for which a server counts as waiting after a request. The manual's commands repeat theirs every second.
const WAITING_TIME: Duration = Duration::from_secs(5);

impl Succession {
    /// Notes a request for the peers, even if there is no cluster to answer it. Its retries by the API do not count.
    pub(crate) fn count_request(&mut self, now: Instant) {
        self.intent.server.route.note_seat_request(now);
    }

    /// Notes that this host's server wants to start.
    pub(crate) fn note_request(&mut self, asker: Asker) {
        self.intent.server.has_asked = true;
        self.intent.server.route.has_launcher |= asker == Asker::Launcher;
    }

    /// Notes whether the server has reported without an id, as only one does that asks for its peers.
    pub(crate) fn note_report(&mut self, is_unnamed: bool, now: Instant) {
        let route = &mut self.intent.server.route;
        route.is_unnamed = is_unnamed;
        if is_unnamed {
            route.note_seat_request(now);
        }
    }

    /// Notes a request for the decision, and forgets those for the peers unless the server is still making them. A
    /// `bootstrap` that is now given out then counts. `is_new_server` is true if they cannot have been this server's.
    pub(crate) fn note_decision_request(&mut self, is_new_server: bool, now: Instant) {
        // Once a creator has begun, every server follows the seats.
        let seats = self.consensus().and_then(Consensus::seats);
        if seats.is_some_and(|seats| seats.creation.is_begun(self.is_undecided())) {
            return;
        }

        let server = &mut self.intent.server;
        if server.route.note_decision_request(now) || is_new_server {
            // A plain request is remembered, because it decides whether earlier data is refused.
            server.has_asked &= !is_new_server && !server.route.has_launcher;
            server.route = Route::default();
        }
    }

    /// Returns true if a report has shown that the server starts from its seat.
    pub(crate) fn is_seat_used(&self) -> bool {
        self.intent.server.route.uses_seat()
    }

    /// Notes whether the `answer` to a request leaves the server waiting for the choice of a creator.
    pub(crate) fn note_answer(&mut self, answer: &Result<Peers, NoPeers>, now: Instant) {
        let intent = &mut self.intent.server;
        match answer {
            Ok(_) => intent.waits_until = None,
            Err(NoPeers::Agreeing | NoPeers::AwaitingSeats(_)) if intent.route.has_server() => {
                intent.waits_until = Some(now + WAITING_TIME)
            }
            Err(_) => {}
        }
    }

    /// Returns the version of the seats, if this node knows those of the cluster `cluster_id`.
    pub(crate) fn seats_version(&self, cluster_id: ClusterId) -> Option<SeatsVersion> {
        let (id, consensus) = self.current.as_ref()?;
        let index = consensus.seats()?.index;
        (*id == cluster_id).then_some(SeatsVersion { cluster_id, index })
    }

    /// Takes the identity that comes with the local server's report, or `None` if that has none.
    pub(crate) fn present(&mut self, identity: Option<DataIdentity>, now: Instant) {
        if self.presented.map(|presented| presented.identity) != identity {
            self.presented = identity.map(|identity| Presented {
                identity,
                is_copy: false,
            });
            self.intent.server.presented_at = None;
        }
        self.intent.server.presented_at.get_or_insert(now);
        self.intent.server.is_creating = false;
        self.intent.server.joins_as = None;
        self.intent.server.has_other_directory = false;
    }

    /// Notes that the local server cannot start, because its directory is not the one that had its seat's data.
    pub(crate) fn refuse_directory(&mut self) {
        self.intent.server.has_other_directory = true;
    }

    /// Asks the voters to store that the empty local server starts with this `ordinal`.
    pub(crate) fn begin_joining(&mut self, ordinal: u32, now: Instant) {
        self.present(None, now);
        self.intent.server.joins_as = Some(ordinal);
    }

    /// Returns true if the local server was started empty, and has not reported since.
    pub(crate) fn is_joining(&self) -> bool {
        self.intent.server.joins_as.is_some()
    }

    /// Asks the voters to make the creator's seat full, or stops asking.
    pub(crate) fn set_creating(&mut self, is_creating: bool) {
        self.intent.server.is_creating = is_creating;
    }

    /// Returns true if the local server has reported data, and a ballot will shortly make its seat full.
    pub(crate) fn is_report_pending(&self, view: &SuccessionView<'_>, now: Instant) -> bool {
        self.seating(view).is_some_and(|seating| {
            let seat = seating.seats.entry_of(self.me);
            seat.is_some_and(|seat| seat.copy_state != CopyState::Full)
                && seating.local_server(now).data == LocalData::Present
                && seating.policy.has_live_majority()
                && self.may_vote(view)
        })
    }

    /// Returns true if a launcher starts the local server from its seat, which then decides whether an empty one may start.
    pub(crate) fn has_launcher(&self) -> bool {
        self.intent.server.route.has_launcher
    }

    /// Makes this node ask for the role of creator, on an operator's word that no server has data.
    pub(crate) fn order_creation(&mut self, loss: DataLoss, now: Instant) {
        let seats = self.consensus().and_then(Consensus::seats);
        self.intent.server.order = seats.map(|seats| CreatorOrder {
            replaces: seats.creation,
            loss,
            until: now + CREATOR_ORDER_TIMEOUT,
        });
        self.present(None, now);
    }

    /// Ends the requests that have been served or have lapsed, and notes if the presented data has turned out to be a copy.
    pub(super) fn review_requests(&mut self, view: &SuccessionView<'_>, now: Instant) {
        self.intent
            .server
            .waits_until
            .take_if(|until| *until <= now);

        let Some(seating) = self.seating(view) else {
            return;
        };
        let own = seating.seats.entry_of(self.me).copied();
        let creation = seating.seats.creation;
        let presented_at = self.intent.server.presented_at;
        let is_copy = presented_at.is_some_and(|at| seating.proves_copy(at, now));

        let is_empty_creator = creation.creator == Some(self.me)
            && creation.is_forced
            && own.is_some_and(|seat| seat.copy_state == CopyState::Empty && !seat.has_had_data());
        self.intent.server.order.take_if(|_order| is_empty_creator);

        if let Some(presented) = &mut self.presented {
            presented.is_copy |= is_copy;
        }
    }
}

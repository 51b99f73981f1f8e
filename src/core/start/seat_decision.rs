//! Makes the decision agree with the peers, on a host whose server may start from its seat.

use std::time::Instant;

use super::{facts::Facts, replaced_founders};
use crate::{
    bootstrap::{Decision, Group, WaitCause},
    seats::{Asker, NoPeers, Peers, Seating},
};

/// Returns as whom the local server would ask for its peers, or `None` if `decision` does not depend on the seats.
pub(super) fn asker(seating: &Seating<'_>, decision: &Decision, now: Instant) -> Option<Asker> {
    if seating.view.is_listed_by_server {
        return None;
    }

    let route = seating.intent.route;
    let has_creator = seating.seats.creation.creator.is_some();
    let depends_on_seat = if matches!(decision, Decision::Bootstrap(_)) {
        // Servers that follow the decision may have reported data, and the last founder must still initialise like them.
        let awaits_creator = route.has_server() && !seating.view.has_had_server;
        let is_asking =
            route.is_asking(now) && (has_creator || awaits_creator || route.uses_seat());
        is_asking || seating.is_creation_begun()
    } else {
        route.uses_seat() || seating.check_presented(now).is_err()
    };

    // Unlike a plain request, a server that follows the decision must not be told to join before there is data.
    let is_plain = route.is_unnamed && !route.has_launcher;
    depends_on_seat.then_some(if is_plain {
        Asker::Server
    } else {
        Asker::Launcher
    })
}

impl Facts<'_> {
    /// Returns the decision for a server that gets this `answer` about its seat.
    pub(super) fn follow_seat(
        &self,
        decision: Decision,
        answer: Result<Peers, NoPeers>,
        seating: &Seating<'_>,
    ) -> Decision {
        // A server with a progress counter obeys both routes. Any other that reports without an id reads only its peers.
        let has_no_counter = self
            .inputs
            .server()
            .is_some_and(|it| it.once && it.starts.is_none());
        let ignores_waits = seating.intent.route.is_unnamed && has_no_counter && answer.is_ok();
        let group = match decision.group() {
            Some(group) => group.clone(),
            None if ignores_waits => self.group(seating.view.cluster),
            None => return decision,
        };

        // The voters have let this start through, and the report that announces it is still one without data.
        let history = self.saved.start_history(group.cluster_id);
        let is_creating = self.inputs.is_starting()
            && self.inputs.server_is_empty()
            && history.is_some_and(|history| history.was_told_to_create());

        let group = self.with_seats(group, seating);
        match answer {
            _ if is_creating => Decision::Bootstrap(group),
            Ok(peers) if peers.create => Decision::Bootstrap(group),
            Ok(_) if self.inputs.server_holds_data() => Decision::Resume(group),
            // `join` tells a host that is no voter to wait until it is one.
            Ok(_) | Err(NoPeers::NoSeat(_) | NoPeers::SeeksNoSeat(_)) => Decision::Join(group),
            Err(reason) => Decision::Wait {
                reasons: vec![WaitCause::SEAT.reason("waits for its peers", &reason.to_string())],
            },
        }
    }

    /// Returns `group` with the present voters, under the ordinals of their seats.
    fn with_seats(&self, group: Group, seating: &Seating<'_>) -> Group {
        let ordinal_of = |id| u16::try_from(seating.seats.entry_of(id)?.ordinal).ok();

        let mut group = replaced_founders::with_successors(self, group);
        group.me.ordinal = ordinal_of(seating.me).or(group.me.ordinal);
        for voter in &mut group.voters {
            voter.ordinal = voter.id.and_then(ordinal_of).or(voter.ordinal);
        }
        group
    }
}

//! Handles the local server's requests for its seat, and the reports that go with them.

use std::time::Instant;

use super::{Machine, voter_succession::surroundings};
use crate::{
    bootstrap::DataLoss,
    seats::{Asker, CreatorRefused, NoPeers, Peers, RecordAs, SeatReport, SeatsVersion},
    start::SeatFacts,
};

impl Machine {
    /// Lends `read` what this agent knows about the seats.
    pub(super) fn with_seats<T>(&self, read: impl FnOnce(SeatFacts<'_>) -> T) -> T {
        let succession = &self.voters.succession;
        let view = surroundings!(self).view(succession);
        read(SeatFacts {
            view: view.as_ref(),
            seating: view.as_ref().and_then(|view| succession.seating(view)),
            pending_ip: self
                .seeds
                .is_address_pending
                .then(|| self.gossip.me().addr().ip()),
        })
    }

    /// Answers a request for this host's seat and peers. If the cluster needs a creator, this node applies for the role.
    /// An answer with `create` may leave only once the machine [`Self::is_durable`].
    pub fn ask_for_peers(&mut self, asker: Asker, now: Instant) -> Result<Peers, NoPeers> {
        if asker != Asker::Observer {
            self.voters.succession.count_request(now);
        }
        self.retry_for_peers(asker, now)
    }

    /// Answers the same request again, while the API waits for a ballot.
    pub fn retry_for_peers(&mut self, asker: Asker, now: Instant) -> Result<Peers, NoPeers> {
        let are_seats_open = self.with_seats(|seats| {
            let seating = seats.for_peers(&self.bootstrap, &self.start.decision);
            seating.is_ok_and(|seating| !seating.view.is_listed_by_server)
        });
        if asker == Asker::Observer || !are_seats_open {
            return self.start_for(Asker::Observer, now).peers;
        }

        self.voters.succession.note_request(asker);
        let answer = self.start_for(asker, now).peers;
        self.voters.succession.note_answer(&answer, now);
        if let Ok(peers) = &answer {
            self.bootstrap
                .record_peers_given(peers.cluster_id, peers.create, now);
        }
        self.refresh_tracker.mark_outdated();
        answer
    }

    /// Returns the version of the seats. A request that is [`NoPeers::awaited`] is worth repeating once it has changed.
    pub fn seats_version(&self) -> Option<SeatsVersion> {
        let cluster = self.bootstrap.cluster()?;
        self.voters.succession.seats_version(cluster.id)
    }

    /// Checks a report before the caller passes it to [`Self::server_attests`] or [`Self::server_begins`].
    ///
    /// # Errors
    /// Fails if the data may not start on this host. The creator's first report also fails until a ballot has made its
    /// seat full, and permanently if another host has the role. The start of an empty server that joins likewise needs a ballot.
    pub fn check_report(
        &mut self,
        seat_report: SeatReport,
        now: Instant,
    ) -> Result<RecordAs, NoPeers> {
        let SeatReport {
            report,
            identity,
            is_start,
            is_unnamed,
        } = seat_report;
        self.voters.succession.note_report(is_unnamed, now);
        self.refresh_tracker.mark_outdated();

        let starts_empty = is_start && !report.has_state;
        if starts_empty
            && let Some(identity) = identity
            && !self.bootstrap.is_about_to_create()
            && let Some(view) = surroundings!(self).view(&self.voters.succession)
            && view.cluster.id == identity.cluster_id
            && !view.is_listed_by_server
        {
            self.voters.succession.begin_joining(identity.ordinal, now);
            self.with_seats(|seats| {
                let seating = seats.seating.ok_or(NoPeers::ListedByServer)?;
                seating.check_joining(identity.ordinal)
            })?;
            return Ok(RecordAs::Report);
        }

        let has_data = report.has_state || is_start;
        let record_as = if is_start {
            RecordAs::Start
        } else {
            RecordAs::Report
        };
        let was_joining = self.voters.succession.is_joining();
        self.voters
            .succession
            .present(identity.filter(|_identity| has_data), now);

        // An identity belongs to a cluster with seats. A report of its data would have the agents wait for an adoption.
        if self.bootstrap.cluster().is_none() && has_data && identity.is_some() {
            return Err(NoPeers::NoCluster);
        }
        self.with_seats(|seats| {
            seats
                .seating
                .map_or(Ok(()), |seating| seating.check_presented(now))
        })?;
        if !has_data || !self.bootstrap.is_about_to_create() {
            // Until the caller records this report, the one from before the start would stand for a loss of the data.
            if was_joining {
                self.server_attests(report, now);
            }
            return Ok(record_as);
        }

        let checked = self.with_seats(|seats| {
            seats
                .for_server(&self.bootstrap, &self.start.decision)?
                .check_creation(now)
        });
        self.voters
            .succession
            .set_creating(checked == Err(NoPeers::Agreeing));
        checked?;
        // No other input may come between the check and the record.
        if is_start {
            self.server_begins(report, now);
        } else {
            self.server_attests(report, now);
        }
        Ok(record_as)
    }

    /// Notes that a launcher was refused because of its directory. The seat is no complete copy until the next report.
    pub fn refuse_directory(&mut self) {
        self.voters.succession.refuse_directory();
        self.refresh_tracker.mark_outdated();
    }

    /// Returns true if the local server has reported data, and the voters are about to agree that its seat is full.
    pub fn is_report_pending(&self, now: Instant) -> bool {
        let view = surroundings!(self).view(&self.voters.succession);
        view.is_some_and(|view| self.voters.succession.is_report_pending(&view, now))
    }

    /// Asks the voters to make this host the creator, on an operator's word that no server has data.
    ///
    /// # Errors
    /// Fails without a seat or a quorum. Unless `loss` allows it, it also fails if a voter has reported data, or if
    /// another live voter is the creator.
    pub fn order_creation(&mut self, loss: DataLoss, now: Instant) -> Result<(), CreatorRefused> {
        let cluster_id = self.with_seats(|seats| {
            let seating = seats.for_server(&self.bootstrap, &self.start.decision)?;
            seating
                .check_order(loss, now)
                .map(|()| seating.view.cluster.id)
        })?;

        self.voters.succession.order_creation(loss, now);
        self.bootstrap().forget_server_starts(cluster_id, now);
        Ok(())
    }
}

//! Asks the other initial members whether their servers are still empty.

use std::{collections::BTreeSet, time::Instant};

use crate::{
    bootstrap::{
        Bootstrap,
        inputs::EmptyDataCheckStatus,
        local_server::all_founders_empty_check::EmptyDataRequests,
        message::{Body, EmptyDataProbe},
        storage::start_history::EmptyServerClass,
    },
    cluster_id::ClusterId,
    node::NodeId,
};

impl Bootstrap {
    /// Starts, continues or stops asking the other initial cluster members whether their servers have no data. This is
    /// needed if the local server may have lost its data before the cluster was first known to be running: it may
    /// initialise again only if all initial members are empty.
    pub(super) fn drive_empty_data_check(&mut self, now: Instant) {
        match self.empty_data_check_target(now) {
            Some((cluster_id, founders)) => {
                self.empty_data_check
                    .start(cluster_id, founders, || self.timers.random_u32())
            }
            None => self.empty_data_check.reset(),
        }

        // Requests are due at most every 300 ms in a round. `holds` asks the receivers to delay their servers' start.
        let requests = self.empty_data_check.poll_requests(now);
        if let Some(EmptyDataRequests { number, holds, to }) = requests
            && let Some(cluster) = &self.selection.cluster
        {
            let probe = EmptyDataProbe {
                cluster_id: cluster.id,
                number,
                holds,
            };
            self.outbox.push_to_all(to, &Body::Look(probe));
        }

        let check = &self.empty_data_check;
        self.timers.wake_at(check.next_deadline(now));

        // While the check is not running, all other initial members are listed. The decision shows this list only if
        // the check has not passed.
        let unconfirmed = if check.is_running() {
            check.unconfirmed()
        } else {
            self.other_founders()
        };
        self.inputs.set_empty_data_check(EmptyDataCheckStatus {
            has_passed: check.has_passed(),
            is_start_held: check.is_start_held(now),
            unconfirmed,
        });
    }

    fn other_founders(&self) -> Vec<NodeId> {
        let Some(initial_config) = self
            .cluster()
            .and_then(|cluster| cluster.initial_config.as_ref())
        else {
            return Vec::new();
        };
        let me = self.paxos.me();
        initial_config.ids().filter(|id| *id != me).collect()
    }

    /// Returns the cluster and the initial members to ask, if the local server is a waiting initial member that may have lost
    /// its data before the cluster was established.
    fn empty_data_check_target(&self, now: Instant) -> Option<(ClusterId, BTreeSet<NodeId>)> {
        let record = self.paxos.record();
        let cluster = self.cluster()?;
        if cluster.established
            || !cluster.has_founder(record.node_id())
            || !self.inputs.is_empty_and_waiting(now)
        {
            return None;
        }

        let server = self.inputs.server()?;
        // Without a start history, no server has been started or told to initialise, so no data can have been lost.
        let history = record.start_history(cluster.id)?;
        match history.classify_empty_server(server) {
            EmptyServerClass::New => None,
            EmptyServerClass::PossibleDataLoss => {
                Some((cluster.id, self.other_founders().into_iter().collect()))
            }
        }
    }

    /// Tells another initial cluster member whether the local server has no data and is waiting to start. If that
    /// initial member is about to confirm that all initial members are empty, the local server's start is delayed
    /// briefly so that the answer stays true.
    pub(in crate::bootstrap) fn handle_empty_data_request(
        &mut self,
        from: NodeId,
        probe: EmptyDataProbe,
        now: Instant,
    ) {
        // Without a cluster, no response is sent. The peer repeats its request.
        let Some(cluster) = &self.selection.cluster else {
            return;
        };

        let is_own_forming_cluster = probe.cluster_id == cluster.id && !cluster.established;
        if is_own_forming_cluster && probe.holds && cluster.has_founder(from) {
            self.empty_data_check.record_peer_check(now);
        }

        // If this node is running the same check, the response asks the peer to delay its server's start in turn.
        let answer = EmptyDataProbe {
            holds: self.empty_data_check.is_running(),
            ..probe
        };
        let response = if is_own_forming_cluster && self.inputs.is_empty_and_waiting(now) {
            Body::Empty(answer)
        } else {
            Body::NotEmpty(answer)
        };
        self.outbox.push(from, response);
    }

    /// Records another initial cluster member's answer to whether its server has no data. If that initial member is
    /// running the same check, the local server's start is delayed briefly so that both checks can succeed.
    pub(in crate::bootstrap) fn handle_empty_data_response(
        &mut self,
        from: NodeId,
        probe: EmptyDataProbe,
        is_empty: bool,
        now: Instant,
    ) {
        let Some(cluster) = &self.selection.cluster else {
            return;
        };

        // A response about another cluster counts as "not empty", and so restarts the check.
        let is_empty = is_empty && probe.cluster_id == cluster.id;
        if is_empty && probe.holds && cluster.has_founder(from) {
            self.empty_data_check.record_peer_check(now);
        }
        self.empty_data_check
            .record_response(from, probe.number, is_empty);
    }
}

//! Provides an agent without gossip or seats, for the tests of the bootstrap and the decision.

use std::{
    collections::BTreeSet,
    ops::{Deref, DerefMut},
    time::Instant,
};

use rand::rngs::StdRng;

use super::{Start, StartGate, facts::Facts};
use crate::{bootstrap::*, node::NodeId, roster::Roster};

/// A bootstrap state machine that completes each input at once, and decides under a roster that the test sets.
#[derive(Debug)]
pub(crate) struct Agent {
    pub(crate) bootstrap: Bootstrap,
    pub(crate) roster: Roster,
    pub(crate) start: Start,
}

/// Defines methods that pass an input to the state machine, and complete it. `with` adds an argument from this agent.
macro_rules! inputs {
    ($($name:ident($($arg:ident: $type:ty),*) $(with $extra:ident)? $(-> $result:ty)?;)*) => {$(
        pub(crate) fn $name(&mut self, $($arg: $type,)* now: Instant) $(-> $result)? {
            $(let $extra = self.$extra().to_owned();)?
            let result = self.bootstrap.$name($($arg,)* $(&$extra,)? now);
            self.complete(now);
            result
        }
    )*};
}

impl Agent {
    pub(crate) fn new(config: Config, record: BootstrapRecord, now: Instant, rng: StdRng) -> Self {
        let mut bootstrap = Bootstrap::new(config, record, now, rng);
        bootstrap.finish_input(None, now);
        let roster = Roster::default();
        Self {
            start: Start::without_seats(&bootstrap, &roster, now),
            bootstrap,
            roster,
        }
    }

    pub(crate) fn decision(&self) -> &Decision {
        &self.start.decision
    }

    pub(crate) fn remarks(&self) -> &[Reason] {
        &self.start.warnings
    }

    /// Has the agent act on a change that the test has made to its fields.
    pub(crate) fn finish_input(&mut self, now: Instant) {
        self.handle_timeout(now);
    }

    fn complete(&mut self, now: Instant) {
        self.bootstrap
            .finish_input(self.roster.successors.as_ref(), now);
        self.start = Start::without_seats(&self.bootstrap, &self.roster, now);
    }

    pub(crate) fn server_attests(&mut self, report: ServerReport, now: Instant) {
        self.record_report(report, now);
    }

    pub(crate) fn handle_server_report(&mut self, report: ServerReport, now: Instant) {
        self.record_heartbeat(report, now);
        self.complete(now);
    }

    pub(crate) fn server_asks(&mut self, server_id: Option<&ServerId>, now: Instant) -> Decision {
        let decision = self.answer(server_id, now);
        self.complete(now);
        decision
    }

    pub(crate) fn server_begins(&mut self, report: ServerReport, now: Instant) -> Decision {
        let decision = self.begin(report, now);
        self.complete(now);
        decision
    }

    pub(crate) fn forget(
        &mut self,
        id: NodeId,
        last: Option<LastNodeGeneration>,
        by: Author,
        now: Instant,
    ) -> Result<bool, ForgetRefused> {
        let result = self
            .bootstrap
            .forget(id, last, by, self.roster.successors.as_ref(), now);
        self.complete(now);
        result
    }

    pub(crate) fn declare_data_moved(&mut self, now: Instant) -> bool {
        let is_claimed = self
            .bootstrap
            .declare_data_moved(self.roster.successors.as_ref(), now);
        self.complete(now);
        is_claimed
    }

    inputs! {
        handle_message(from: NodeId, message: &Message);
        handle_sightings(peer_view: PeerView);
        handle_timeout();
        handle_fault(fault: Reason);
        save_failed(why: String);
        saved(unsaved: UnsavedRecord);
        set_stopped_agents(agents: BTreeSet<NodeId>) -> bool;
        doubt(distrust: UntrustedRecord);
        established(report: &EstablishedReport) with decision -> Result<(), ReportRefused>;
        established_by(report: &EstablishedReport, by: Author) with decision -> Result<(), ReportRefused>;
        server_lists(list: Option<EstablishedReport>);
        correct_voter_list(report: &EstablishedReport, leader: NodeId);
        hear_admittance(from: NodeId, status: AdmissionStatus);
        resolve(kept: ClusterId, by: Author) -> Result<(), ResolveRefused>;
        give_up(id: ClusterId, by: Author) -> Result<(), ResolveRefused>;
        vouch(gone: GoneTarget, by: Author) -> Result<(), VouchRefused>;
        override_founders(founders: &BTreeSet<NodeId>, loss: DataLoss, by: Author) -> Result<ClusterId, OverrideRefused>;
        recover(id: ClusterId) with decision -> Result<(), ReportRefused>;
        cancel_recovery(cause: &str) -> Result<(), CancelRefused>;
        restore_recovery(request: RecoveryRequest, has_expired: bool);
    }
}

impl StartGate for Agent {
    fn parts(&mut self) -> (&mut Bootstrap, Option<&Successors>) {
        (&mut self.bootstrap, self.roster.successors.as_ref())
    }

    fn decide(&mut self, now: Instant) -> Decision {
        self.complete(now);
        self.decision().clone()
    }
}

impl Deref for Agent {
    type Target = Bootstrap;

    fn deref(&self) -> &Bootstrap {
        &self.bootstrap
    }
}

impl DerefMut for Agent {
    fn deref_mut(&mut self) -> &mut Bootstrap {
        &mut self.bootstrap
    }
}

/// Returns what the decision table alone says about `record`.
pub(crate) fn decide_from(record: &BootstrapRecord, inputs: &DecisionInputs) -> Decision {
    let facts = Facts {
        saved: record,
        inputs,
        active: &record.active_clusters(),
        successors: None,
        follows_seats: false,
    };
    facts.decision(Selection::of(record, inputs).cluster.as_ref(), &[])
}

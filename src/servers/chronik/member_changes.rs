//! Adds and removes Chronik's voters.

use std::time::Duration;

use chronik_core::node::Endpoints;
use serde_json::{Value, json};
use tokio::{
    sync::watch,
    time::{sleep, timeout},
};

use super::{
    admin_api::{ADD, AdminApi, REMOVE, REQUEST_TIMEOUT},
    raft_config_comparison::{ChronikMemberView, ChronikMemberViews, IN_A_TURN},
};
use crate::{
    driver::{Fault, MemberChange, ServerRequestError},
    kind::Kind,
};

/// Timeout for a membership change. Chronik makes it in several steps, and abandons it halfway if the client disconnects.
/// A step takes milliseconds, or up to 30 seconds without a leader.
const CHANGE_TIMEOUT: Duration = Duration::from_secs(35);
/// Interval between checks that a change was applied: two ticks of Chronik's Raft loop.
const POLL_INTERVAL: Duration = Duration::from_millis(200);
/// The smallest cluster size at which Chronik removes a member without the `force` option. In smaller clusters the
/// agent sets `force`, after checking for itself that the removal keeps quorum.
const MIN_MEMBERS_WITHOUT_FORCE: usize = 4;

/// Makes changes through the local server, which is the leader.
pub(super) struct MemberChanges<'a> {
    pub(super) api: &'a AdminApi,
    pub(super) views: &'a watch::Sender<ChronikMemberViews>,
}

impl MemberChanges<'_> {
    /// Adds or removes a voter, and waits until the leader has applied the change. Removing a node that is not a voter
    /// succeeds without a request. Any other kind of change, and an admission without a node id, is refused.
    pub(super) async fn apply(&self, change: &MemberChange) -> Result<(), ServerRequestError> {
        let view = self.api.health(REQUEST_TIMEOUT).await?;

        match change {
            MemberChange::Admit {
                endpoints,
                number: Some(id),
                ..
            } => {
                let request = self.add_request(*id, endpoints)?;
                let leaving = None;
                // `check` refuses the change if another running member could miss it, or if its voters cannot be
                // verified.
                self.check(ADD, leaving)?;
                self.commit(ADD, &request, *id).await
            }
            MemberChange::Remove { member, .. } => {
                match view.voters.iter().find(|id| id.to_string() == *member) {
                    // `remove` makes the same check, and also refuses to remove the local server.
                    Some(id) => self.remove(*id, &view).await,
                    None => Ok(()),
                }
            }
            MemberChange::Admit { number: None, .. }
            | MemberChange::Promote { .. }
            | MemberChange::Swap { .. }
            | MemberChange::Move { .. } => {
                Err(self.refusal("", "Chronik only supports adding and removing voters"))
            }
        }
    }

    /// Removes node `id` and adds it again, for an empty server at `endpoints`. That makes the leader forget how much
    /// of the Raft log the node had.
    ///
    /// The addition follows as soon as the removal is applied, because Chronik counts its voters every 30 seconds, and
    /// reassigns the partitions only if that number has changed.
    pub(super) async fn add_again(
        &self,
        id: u16,
        endpoints: &Endpoints,
    ) -> Result<(), ServerRequestError> {
        let request = self.add_request(id, endpoints)?;
        self.check(REMOVE, Some(id))?;

        // Without `force`, Chronik would move the node's replicas to the others.
        let removal = self
            .commit(REMOVE, &json!({"node_id": id, "force": true}), id)
            .await;
        if let Err(error) = removal {
            // Chronik removes a node in several steps, and can report an error after the voter is already gone. The
            // error counts only if the node is still a voter.
            let view = self.api.health(REQUEST_TIMEOUT).await?;
            if view.voters.contains(&id) {
                return Err(error);
            }
        }

        self.commit(ADD, &request, id).await
    }

    /// Removes the voter `id`, unless it is the local server or the other members are not ready for a change. `view` is
    /// the local server's current view.
    async fn remove(&self, id: u16, view: &ChronikMemberView) -> Result<(), ServerRequestError> {
        // A leader that is removed keeps leading, and commits nothing more.
        if id == view.node_id {
            let problem = format!(
                "Chronik cannot transfer leadership; to have another server elected, restart \
                 Chronik on node {id}{IN_A_TURN}"
            );
            return Err(self.refusal(REMOVE, &problem));
        }
        self.check(REMOVE, Some(id))?;

        let force = view.voters.len() < MIN_MEMBERS_WITHOUT_FORCE;
        self.commit(REMOVE, &json!({"node_id": id, "force": force}), id)
            .await
    }

    /// Builds the body of the request that adds node `id`. Fails if `endpoints` lacks one of Chronik's three addresses.
    fn add_request(&self, id: u16, endpoints: &Endpoints) -> Result<Value, ServerRequestError> {
        let address = |index: usize| match Kind::Chronik.properties().endpoints[index].of(endpoints)
        {
            Some((_, address)) => Ok(address),
            None => Err(self.refusal(
                ADD,
                "the joining agent does not advertise the raft, kafka and wal endpoints; run it \
                 with --server chronik",
            )),
        };

        // The indices are the positions of the endpoints in Chronik's descriptor.
        let raft = address(0)?;
        let kafka = address(1)?;
        let wal = address(2)?;
        Ok(json!({"node_id": id, "raft_addr": raft, "kafka_addr": kafka, "wal_addr": wal}))
    }

    /// Fails if the members, apart from the one that is `leaving`, are not ready for a change.
    fn check(&self, path: &str, leaving: Option<u16>) -> Result<(), ServerRequestError> {
        match self.views.borrow().change_blocker(leaving) {
            Some(obstacle) => Err(self.refusal(path, &format!("blocked by the agent: {obstacle}"))),
            None => Ok(()),
        }
    }

    /// Asks Chronik to add or remove node `id`, and waits until the leader has applied the change.
    ///
    /// `path` is `ADD` or `REMOVE`. On a timeout, the error says whether Chronik did not reply, or accepted the change
    /// without applying it.
    async fn commit(&self, path: &str, request: &Value, id: u16) -> Result<(), ServerRequestError> {
        let must_vote = path == ADD;

        let mut is_accepted = false;
        let applied = async {
            self.api.change(path, request, CHANGE_TIMEOUT).await?;
            is_accepted = true;

            // One failed poll must not end the wait: an admission that commits unnoticed leaves a node id without an
            // agent.
            loop {
                let view = self.api.health(REQUEST_TIMEOUT).await;
                if view.is_ok_and(|view| view.voters.contains(&id) == must_vote) {
                    return Ok(());
                }
                sleep(POLL_INTERVAL).await;
            }
        };

        if let Ok(result) = timeout(CHANGE_TIMEOUT, applied).await {
            return result;
        }
        if !is_accepted {
            return Err(self.api.fault(path, Fault::Silent(CHANGE_TIMEOUT)));
        }

        // Chronik has accepted the change, but has not applied it. While the local server is a trusted leader, the
        // polls report this as a problem until the voters change.
        self.views
            .send_modify(ChronikMemberViews::handle_uncommitted_change);
        Err(self.refusal(path, &self.views.borrow().uncommitted_change()))
    }

    fn refusal(&self, path: &str, problem: &str) -> ServerRequestError {
        self.api.fault(path, Fault::Refused(problem.to_owned()))
    }
}

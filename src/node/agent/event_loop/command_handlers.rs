//! Carries out the commands that the API and the other tasks send to the event loop.

use std::{net::SocketAddr, time::Instant};

use chronik_core::{
    bootstrap::{
        Author, AuthorName, DataLoss, Decision, EstablishedReport, GoneTarget, NodeRecord,
        ResetRefused, ServerReport,
    },
    membership::former_id,
    node::{NodeId, PersonName},
};
use chronik_servers::PolledServerStatus;
use tokio::sync::oneshot;

use super::{EventLoop, peers};
use crate::{
    handle::{ClusterResolution, Command, ConfigureCommand, HandleError, JoinOutcome, Reply},
    snapshot::Clock,
};

/// Maximum number of concurrent join requests from API clients. A request has up to 64 addresses, so this many requests
/// can fill the agent's list of 1,024 addresses to retry.
const MAX_JOINS: usize = 16;
/// Error for a join request that exceeds the concurrency limit.
const TOO_MANY_JOINS: &str =
    "not contacted: too many join requests are in progress; retry in a few seconds";

impl EventLoop {
    /// Handles one command from the API or another task. `reply_after_iteration` holds a reply until this iteration has
    /// published its state, and `reply_after_write` until the change is on disk. The latter sends an error instead if
    /// the write fails.
    pub(super) fn handle_command(&mut self, command: Command, now: Instant) {
        match command {
            Command::Leave { reply } => {
                self.replies.reply_after_leave(reply);
                if self.leaving.deadline.is_none() {
                    self.announcer
                        .withdraw_endpoints(&mut self.machine, &mut self.sources, now);
                }
                self.stop(now);
            }
            // The agent leaves and then restarts in this process, to change its address or to act on a quarantine's
            // result. A leave that has already begun is not turned into a restart.
            Command::Move => {
                self.leaving.request_restart();
                self.leave(now);
            }
            // `keyring` may be a load error, which is only reported while the current keys stay in use. The gate checks
            // that a large incoming frame is encrypted with a known key, so it must follow the keyring.
            Command::SetKeyring { keyring, reply } => {
                self.machine.set_keyring(keyring);
                self.tcp.quotas.set_gate(self.machine.gossip().gate());
                self.publisher.refresh(now);
                self.replies.reply_after_iteration(reply, ());
            }
            // Every member is asked to apply `change`, if any, and to report its keys. `None` means that gossip is not
            // encrypted.
            Command::Keys { change, reply } => match self.machine.ask_keys(change, now) {
                Some(query) => self.replies.reply_after_keys(query, reply),
                None => self.replies.reply_after_iteration(reply, None),
            },
            Command::Join { addrs, reply } => self.join(addrs, reply, now),
            Command::OfferRecord { reply } => self.offer_record(reply, now),
            // The local server reports its id, and whether it has data.
            Command::Attest { report, reply } => {
                self.handle_server_report(report, now);
                self.replies.reply_after_write(reply, Ok(()));
            }
            // This records that the local server's cluster is running, and stores its voter list.
            Command::Establish { report, reply } => {
                let by = self.author(None, now);
                let result = self.machine.established_by(&report, by, now);
                self.replies.reply_after_write(reply, result);
            }
            // `Ask` requests the bootstrap decision. `Begin` also records a start, if that decision allows one.
            Command::Ask { server_id, reply } => {
                let decision = self.machine.server_asks(server_id.as_ref(), now);
                self.reply_with_decision(reply, decision);
            }
            Command::Begin { report, reply } => {
                let decision = self.machine.server_begins(report, now);
                self.reply_with_decision(reply, decision);
            }
            // This withdraws the cluster id and the voter list that this agent has published.
            Command::Retract { reply } => {
                self.machine.bootstrap().retract(now);
                self.replies.reply_after_write(reply, Ok(()));
            }
            // The reconciler has polled the local server. No reply is expected.
            Command::See {
                seen,
                is_silent,
                list,
            } => self.handle_poll(*seen, is_silent, list, now),
            // An operator keeps one of several conflicting clusters, or abandons one.
            Command::Resolve {
                cluster_id,
                verdict,
                by,
                reply,
            } => {
                let by = self.author(by, now);
                let resolved = match verdict {
                    ClusterResolution::Keep => {
                        self.machine.bootstrap().resolve(cluster_id, by, now)
                    }
                    ClusterResolution::Over => {
                        self.machine.bootstrap().give_up(cluster_id, by, now)
                    }
                };
                self.replies.reply_after_write(reply, resolved);
            }
            // An operator declares a node or an address permanently gone, so that bootstrap no longer counts it. Here
            // and below, `current_id` translates an id from before nodes had keys.
            Command::Vouch { gone, by, reply } => {
                let by = self.author(by, now);
                let gone = if let GoneTarget::Id(id) = gone {
                    GoneTarget::Id(self.current_id(id))
                } else {
                    gone
                };
                let vouched = self.machine.bootstrap().vouch(gone, by, now);
                self.replies.reply_after_write(reply, vouched);
            }
            // An operator removes a failed or departed member. The reply is true if that node may have voted in
            // bootstrap, and so still counts there.
            Command::Forget { id, by, reply } => {
                let id = self.current_id(id);
                let by = self.author(by, now);
                let forgotten = self.machine.forget(id, by, now);
                self.replies.reply_after_write(reply, forgotten);
            }
            // An operator forces the bootstrap of a new cluster from `founders`. The reply is that cluster's id.
            Command::Override {
                founders,
                data_loss,
                by,
                reply,
            } => {
                let by = self.author(by, now);
                let founders = founders.into_iter().map(|id| self.current_id(id)).collect();
                let cluster = self
                    .machine
                    .bootstrap()
                    .override_founders(&founders, data_loss, by, now);
                self.replies.reply_after_write(reply, cluster);
            }
            Command::Reset {
                data_loss,
                by,
                reply,
            } => {
                self.reset(data_loss, self.author(by, now), reply);
            }
            Command::Configure(command) => self.handle_configure_command(command, now),
            // These are requests that involve other agents, such as surveys and an operator's membership changes.
            Command::MembershipRpc(command) => {
                self.rpc_router
                    .handle_command(command, &mut self.machine, &mut self.replies, now);
            }
            Command::Planner(message) => {
                self.rpc_router
                    .handle_planner_message(*message, &mut self.machine, now);
            }
            Command::Peers(request) => {
                peers::handle_request(request, &mut self.machine, &mut self.replies, now);
            }
            Command::Recovery(command) => self.handle_recovery(command, now),
        }
    }

    /// Offers the record with the other tasks' latest tags. A leaving agent keeps its tags, and so drops `reply`.
    fn offer_record(&mut self, reply: oneshot::Sender<()>, now: Instant) {
        if self.leaving.deadline.is_some() {
            return;
        }

        self.announcer
            .apply(&mut self.machine, &mut self.sources, now);
        match self.machine.offer_record(now) {
            Some(stamp) => self.replies.reply_after_offer(stamp, reply),
            None => self.replies.reply_after_iteration(reply, ()),
        }
    }

    /// Starts contacting `addrs`, or reports a failure for each if too many join requests are in progress.
    fn join(
        &mut self,
        addrs: Vec<SocketAddr>,
        reply: oneshot::Sender<Vec<JoinOutcome>>,
        now: Instant,
    ) {
        if self.replies.joins() >= MAX_JOINS {
            let refusals = addrs.into_iter().map(|addr| JoinOutcome {
                addr,
                error: Some(TOO_MANY_JOINS.to_owned()),
            });
            self.replies
                .reply_after_iteration(reply, refusals.collect());
            return;
        }

        let join = self.machine.join(addrs, now);
        self.replies.reply_after_join(join, reply);
    }

    /// Sends `decision` once the pending write of the state has ended. If that write fails, the client gets an error
    /// instead, unless the decision depends on no unsaved state.
    fn reply_with_decision(&mut self, reply: Reply<Decision>, decision: Decision) {
        if self.machine.bootstrap().needs_no_write(&decision) {
            self.replies.reply_after_attempt(reply, decision);
        } else {
            self.replies.reply_after_write(reply, Ok(decision));
        }
    }

    /// Translates an old node id, from before the migration to key-derived ids, into the member's current id. Any other
    /// id is returned unchanged.
    fn current_id(&self, id: NodeId) -> NodeId {
        former_id::resolve(self.machine.membership(), id)
    }

    /// Returns the author and timestamp for an operator's manual intervention, such as a bootstrap override, that is
    /// issued now.
    pub(super) fn author(&self, by: Option<PersonName>, now: Instant) -> Author {
        let moment = Clock {
            instant: now,
            wall: self.about.started.wall_at(now),
        };
        Author {
            by: by.map(AuthorName),
            at_ms: moment.unix_ms(),
        }
    }

    /// Applies a configuration change. `Announce` replaces the endpoints and tags that this node gossips, or replies
    /// with an error if they are too large. `Providers` replaces the seed providers' reports, and passes their seeds
    /// and zone to the state machine.
    fn handle_configure_command(&mut self, command: ConfigureCommand, now: Instant) {
        match command {
            ConfigureCommand::Announce {
                endpoints,
                tags,
                reply,
            } => {
                // No version of the record may have a new endpoint without the failure of its check.
                if self.leaving.deadline.is_none() {
                    self.announcer
                        .apply(&mut self.machine, &mut self.sources, now);
                }
                let announced = self.machine.announce(endpoints, tags, now);
                self.replies.reply_after_iteration(reply, announced);
            }
            ConfigureCommand::Providers { reports, reply } => {
                self.sources.providers.replace(reports);
                self.apply_provider_results(now);
                self.replies.reply_after_iteration(reply, ());
            }
        }
    }

    /// Queues the write that makes this a new node. The reply follows that write, and the agent then restarts. The
    /// reset is refused if the cluster has been reported as running and `data_loss` does not allow losing it.
    fn reset(&mut self, data_loss: DataLoss, by: Author, reply: Reply<NodeId, ResetRefused>) {
        let key = (self.new_key)();

        match self.machine.bootstrap().reset(key, data_loss, by) {
            Ok(record) => {
                let record = NodeRecord {
                    epoch: self.about.epoch,
                    bootstrap: record,
                };
                self.persister.queue_reset(record, Some(reply));
            }
            Err(refused) => {
                let error = HandleError::Refused(refused);
                self.replies.reply_after_iteration(reply, Err(error));
            }
        }
    }

    fn handle_server_report(&mut self, report: ServerReport, now: Instant) {
        // The report may come from the successor of a server that has just crashed.
        if let Some(watch) = &mut self.inputs.crash_watch {
            watch.check(&mut self.machine, now);
        }

        // The leader must not learn that a server waits to join before it learns its version.
        self.sources
            .announce_installed_version(&mut self.machine, now);
        self.machine.server_attests(report, now);
    }

    /// Passes the result of a poll of the local server to the state machine, and publishes it. `is_silent` is true if
    /// the server has failed several polls in a row, has failed one and closed its port, or is in the wrong cluster,
    /// and marks it as down. `voter_list` has the server's voters if they keep differing from the agent's.
    fn handle_poll(
        &mut self,
        status: PolledServerStatus,
        is_silent: bool,
        voter_list: Option<EstablishedReport>,
        now: Instant,
    ) {
        self.machine.server_was_polled(status.answers);
        if is_silent {
            self.machine.server_is_silent(now);
        } else if !status.answers && self.sources.is_poll_inconclusive() {
            // The poll could not tell whether the server is up, so it is announced as neither up nor down.
            self.machine.server_is_unknown(now);
        }

        // A list is given only if it keeps differing from the agents'. If it does not correct that, it causes a warning.
        let leader = status.leader.as_ref().and_then(|leader| leader.id);
        if let Some(list) = &voter_list
            && let Some(leader) = leader
        {
            self.machine
                .bootstrap()
                .correct_voter_list(list, leader, now);
        }
        self.machine.bootstrap().server_lists(voter_list, now);

        // The server's applied log index is reported in the planners' surveys, but only if it has answered this poll.
        let applied = if status.answers { status.applied } else { None };
        self.machine.membership_rpc().note_applied(applied);

        self.publisher.update_server(status, now);
    }
}

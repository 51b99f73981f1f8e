//! Handles in-process commands: passes each to the state machine and schedules its reply.

use std::{sync::Arc, time::Instant};

use tokio::sync::watch;

use super::Core;
use crate::{
    bootstrap::{DataLoss, Gone, NodeRecord, ResetRefused, Speaker, SpeakerName},
    handle::{Command, ConfigureCommand, JoinOutcome, NotDone, Reply, Verdict},
    machine::zone_of,
    membership::former_id,
    node::{NodeId, PersonName},
    servers::{LocalServerState, ServerHealth},
    snapshot::{Clock, LostVoters, Versions},
};

/// Maximum number of concurrent join requests. At 64 addresses each, they fill the list of remembered join addresses.
const MAX_JOINS: usize = 16;
/// Error for a join request that exceeds the concurrency limit.
const TOO_MANY_JOINS: &str = "not contacted: too many join requests are in progress; retry in a few seconds";

impl Core {
    /// Returns the channel on which the local server's health is published.
    pub(crate) fn server_health(&self) -> watch::Sender<ServerHealth> {
        self.publisher.server_health.clone()
    }

    /// Returns the channel on which the members' agent versions are published.
    pub(crate) fn versions(&self) -> watch::Sender<Arc<Versions>> {
        self.publisher.versions.clone()
    }

    /// Returns the channel on which confirmed data loss is published.
    pub(crate) fn data_loss(&self) -> watch::Sender<LostVoters> {
        self.publisher.data_loss.clone()
    }

    /// Handles one command.
    #[expect(clippy::too_many_lines, reason = "one table: a few lines a request")]
    pub(super) fn take_command(&mut self, command: Command, now: Instant) {
        match command {
            Command::Leave { reply } => {
                self.replies.await_goodbye(reply);
                self.leave(now);
            }
            Command::Move => {
                self.leaving.moves = self.leaving.by.is_none();
                self.leave(now);
            }
            Command::SetKeyring { keyring, reply } => {
                self.machine.set_keyring(keyring);
                self.budgets.change_gate(self.machine.gossip().gate());
                self.publisher.refresh(now);
                self.replies.await_turn(reply, ());
            }
            Command::Keys { change, reply } => match self.machine.ask_keys(change, now) {
                Some(asked) => self.replies.await_keys(asked, reply),
                None => self.replies.await_turn(reply, None),
            },
            Command::Join { addrs, reply } if self.replies.joins() >= MAX_JOINS => {
                let refuse = |addr| JoinOutcome { addr, error: Some(TOO_MANY_JOINS.to_owned()) };
                self.replies.await_turn(reply, addrs.into_iter().map(refuse).collect());
            }
            Command::Join { addrs, reply } => {
                let join = self.machine.join(addrs, now);
                self.replies.await_join(join, reply);
            }
            Command::Attest { report, reply } => {
                self.machine.server_attests(report, now);
                self.replies.await_disk(reply, Ok(()));
            }
            Command::Establish { report, reply } => {
                let taken = self.machine.bootstrap().established(&report, now);
                self.replies.await_disk(reply, taken);
            }
            Command::Ask { server_id, reply } => {
                let decision = self.machine.server_asks(server_id.as_ref(), now);
                self.replies.await_disk(reply, Ok(decision));
            }
            Command::Begin { report, reply } => {
                let decision = self.machine.server_begins(report, now);
                self.replies.await_disk(reply, Ok(decision));
            }
            Command::Retract { reply } => {
                self.machine.bootstrap().retract(now);
                self.replies.await_disk(reply, Ok(()));
            }
            Command::See { seen, is_silent, list } => {
                if is_silent {
                    self.machine.server_is_silent(now);
                } else if !seen.answers
                    && self.publisher.server_health.borrow().state == LocalServerState::Unknown
                {
                    self.machine.server_is_unknown(now);
                }
                self.machine.bootstrap().server_lists(list, now);
                self.machine.council().note_applied(seen.applied.filter(|_| seen.answers));
                self.publisher.take_server(*seen, now);
            }
            Command::Resolve { cluster_id, verdict, by, reply } => {
                let by = self.speaker(by, now);
                let resolved = match verdict {
                    Verdict::Keep => self.machine.bootstrap().resolve(cluster_id, by, now),
                    Verdict::Over => self.machine.bootstrap().give_up(cluster_id, by, now),
                };
                self.replies.await_disk(reply, resolved);
            }
            Command::Vouch { gone, by, reply } => {
                let by = self.speaker(by, now);
                let gone = if let Gone::Id(id) = gone { Gone::Id(self.current_id(id)) } else { gone };
                let vouched = self.machine.bootstrap().vouch(gone, by, now);
                self.replies.await_disk(reply, vouched);
            }
            Command::Forget { id, by, reply } => {
                let forgotten = self.machine.forget(self.current_id(id), self.speaker(by, now), now);
                self.replies.await_disk(reply, forgotten);
            }
            Command::Override { founders, data_loss, by, reply } => {
                let by = self.speaker(by, now);
                let founders = founders.into_iter().map(|id| self.current_id(id)).collect();
                let cluster = self.machine.bootstrap().override_founders(&founders, data_loss, by, now);
                self.replies.await_disk(reply, cluster);
            }
            Command::Reset { data_loss, by, reply } => {
                self.reset(data_loss, self.speaker(by, now), reply);
            }
            Command::Configure(command) => self.take_configuration(command, now),
            Command::Council(command) => {
                self.talks.take(command, &mut self.machine, &mut self.replies, now);
            }
        }
    }

    /// Maps a migrated member's former id to its current id. Other ids are returned unchanged.
    fn current_id(&self, id: NodeId) -> NodeId {
        former_id::resolve(self.machine.membership(), id)
    }

    /// Returns the author and timestamp for an operator directive issued now.
    fn speaker(&self, by: Option<PersonName>, now: Instant) -> Speaker {
        let moment = Clock { instant: now, wall: self.about.started.wall_at(now) };
        Speaker { by: by.map(SpeakerName), at_ms: moment.unix_ms() }
    }

    fn take_configuration(&mut self, command: ConfigureCommand, now: Instant) {
        match command {
            ConfigureCommand::Announce { endpoints, mut tags, reply } => {
                let zone = self.publisher.zone_of(self.machine.me().addr());
                if let (None, Some(zone), Ok(key)) = (zone_of(&tags), zone, "zone".parse()) {
                    tags.insert(key, zone);
                }
                let announced = self.machine.announce(endpoints, tags, now);
                self.replies.await_turn(reply, announced);
            }
            ConfigureCommand::Providers { reports, reply } => {
                self.publisher.set_providers(reports);
                self.follow_providers(now);
                self.replies.await_turn(reply, ());
            }
        }
    }

    fn reset(&mut self, data_loss: DataLoss, by: Speaker, reply: Reply<NodeId, ResetRefused>) {
        match self.machine.bootstrap().reset((self.new_key)(), data_loss, by) {
            Ok(founding) => {
                self.saving.start_over(NodeRecord { epoch: self.about.epoch, founding }, Some(reply))
            }
            Err(refused) => self.replies.await_turn(reply, Err(NotDone::Refused(refused))),
        }
    }
}

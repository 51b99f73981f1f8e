//! Handles the replies to this agent's TCP requests, and their failures.

use std::{net::SocketAddr, time::Instant};

use crate::{
    gossip::{
        Gossip,
        component_dispatch::GossipPhase,
        detector::Transport,
        encoding::{
            cbor,
            packet::SwimPacket,
            tcp_messages::{self, DECLINED_ERROR, EmbeddedDatagrams, Reply, Request, SharedState},
        },
        identity::generation::StateSender,
        identity_check::{
            IdentityOutcome, OTHER_CLUSTER_ERROR, OWN_ADDRESS_ERROR, UNKNOWN_NODE_ERROR,
        },
        inter_component_action::{
            Action, DialPurpose, Dissemination, OutboundRequest, SwimMessage,
        },
        join::JoinDialResult,
        keyring_rpc,
        net::{
            dial_queue::QueuedDial,
            request_content::{DialContent, Recipient},
            tcp_results::{DIAL_DROPPED_ERROR, FinishedDial},
        },
        output::{DialError, Event, ExchangeId},
        read_only_context::gossip_context,
        swim::codec::restore,
        sync::{
            anti_entropy::SyncStep,
            buckets::Buckets,
            difference::SyncDifference,
            relay::{MAX_RELAYED_PER_MERGE, MAX_UNRELAYED_SIZE},
            rumours::Rumour,
        },
    },
    node::NodeId,
    protocol_checks::PeerProtocolMismatch,
    wire::{Kind, OpenedPacket, WireError},
};

impl Gossip {
    /// Processes the response to a dial, or the error if there was no response.
    pub fn handle_reply(
        &mut self,
        exchange: ExchangeId,
        reply: Result<&mut [u8], DialError>,
        now: Instant,
    ) {
        self.end_dial(exchange, Some(reply), now);
    }

    /// Handles the end of an outbound request. `reply` is the response frame or the connection's error, or `None` if
    /// the request was dropped from the queue without being dialled, which counts as a failure.
    ///
    /// Normally the response is processed, and the outcome is reported to the component that asked for the dial. There
    /// are four exceptions, each with an early return:
    ///
    /// - The link has queued a retry, or does not know the exchange.
    /// - The request was a keyring request, whose result goes to `keyring_rpc`.
    /// - The request was a challenge to a possible duplicate of this node, whose result goes to `handle_proof`.
    /// - The request was an identity query, and the real request has now been queued.
    pub(super) fn end_dial(
        &mut self,
        exchange: ExchangeId,
        reply: Option<Result<&mut [u8], DialError>>,
        now: Instant,
    ) {
        let was_dialled = reply.is_some();
        let reply = reply.unwrap_or_else(|| Err(DialError::Failed(DIAL_DROPPED_ERROR.to_owned())));
        // If the link retries the request, this function is called again when the retry ends.
        let Some(ended) = self.parts.link.end(exchange, reply, now) else {
            return;
        };
        let FinishedDial { to, purpose, .. } = ended;

        // Whatever its purpose, a dial shows which cluster and protocol version are at the address. A request that was
        // never dialled must not count as a check of the protocol version, which bootstrap waits for.
        let mut out = Vec::new();
        let rng = self.parts.timers.rng();
        self.parts
            .joining
            .record_cluster(to, ended.other_cluster.as_deref(), rng, &mut out);
        if was_dialled {
            self.parts.joining.record_protocol(to, ended.mismatch, now);
            let is_rejected = matches!(ended.failure, Some(DialError::Refused | DialError::Closed));
            self.parts.joining.record_rejection(to, is_rejected);
        }

        // `process_response` rejects the replies to keyring requests and challenges. Each of the two has its own
        // decoder, which also handles a failed connection.
        if let DialPurpose::Keys(request_id, member_id) = purpose {
            let response = keyring_rpc::decode_response(member_id, to, ended.response);
            let keyring = self.parts.link.keyring();
            let me = self.parts.swim.me();
            self.parts
                .keyring_rpc
                .end(request_id, response, keyring, &me, &mut out);
            self.run_actions(out, now);
            return;
        }
        if purpose == DialPurpose::DuplicateCheck {
            // `out` is dropped here. It can hold only the early dials of other seeds from `record_cluster`.
            let response = ended.response.ok();
            self.parts.handle_proof(to, response.as_ref(), now);
            return;
        }

        let dial = QueuedDial {
            exchange,
            to,
            purpose,
        };
        let outcome = match self.process_response(dial, ended.recipient, ended.response, now) {
            // The peer has only identified itself. The outcome is reported when the real request ends.
            Ok(IdentityOutcome::Continues) => {
                self.run_actions(out, now);
                return;
            }
            Ok(IdentityOutcome::Finished) => Ok(()),
            Err(error) => {
                tracing::debug!(%to, %error, ?purpose, "no contact");
                Err(error)
            }
        };

        // Report the outcome to the component that asked for the dial.
        match purpose {
            DialPurpose::JoinRound => {
                let result = if outcome.is_ok() {
                    JoinDialResult::Reached
                } else {
                    JoinDialResult::Failed
                };
                self.parts.joining.record_dial_result(result);
            }
            DialPurpose::OperatorJoin(join_id) => {
                self.parts
                    .joining
                    .end_operator_dial(join_id, to, outcome, &mut out);
            }
            DialPurpose::Ping(_) | DialPurpose::Check(_) => {
                let context = gossip_context!(self.parts, now);
                let failure = ended.failure.as_ref();
                self.parts
                    .detector
                    .end_tcp_probe(purpose, failure, &context, &mut out);
            }
            DialPurpose::SyncEntries | DialPurpose::SyncDigest => {
                if outcome.is_err() {
                    self.parts
                        .anti_entropy
                        .comparison()
                        .handle_failed_sync(to, now);
                }
            }
            // A peer that refuses or declines is stopping too, so waiting would only delay a shutdown of all.
            DialPurpose::Handover => {
                let is_silent = matches!(ended.failure, Some(DialError::Unreached(_)));
                if was_dialled && !is_silent && self.parts.phase.is_leaving() {
                    self.parts.phase = GossipPhase::HANDED_OVER;
                }
            }
            DialPurpose::Offer(stamp) => {
                if outcome.is_ok() {
                    out.push(Action::Emit(Event::RecordAccepted(stamp)));
                }
            }
            // Gossip does not track the outcome of the first two, and the last two have been handled above.
            DialPurpose::Exchange
            | DialPurpose::Bootstrap
            | DialPurpose::DuplicateCheck
            | DialPurpose::Keys(..) => {}
        }

        self.run_actions(out, now);
        self.parts.finish_input(now);
    }

    /// Processes the response to a dial. The exchange continues only if the response was to an identity query, and the
    /// request that was held back is now queued.
    fn process_response(
        &mut self,
        dial: QueuedDial,
        recipient: Recipient,
        response: Result<OpenedPacket<'_>, String>,
        now: Instant,
    ) -> Result<IdentityOutcome, String> {
        let response = response?;
        if self.parts.phase != GossipPhase::Running {
            return Err("this agent is leaving".to_owned());
        }

        let expected = match recipient {
            Recipient::Anyone => None,
            Recipient::Identified(id) => Some(id),
            // The request was an identity query. If the node is accepted, the `held` request is queued.
            Recipient::Unidentified(held) => {
                return self.parts.handle_identity(dial, *held, &response, now);
            }
        };
        self.process_reply(&dial, expected, &response, now)?;
        Ok(IdentityOutcome::Finished)
    }

    /// Processes the response to a request that was sent to `to`. Fails with a message if the response is malformed,
    /// declines the request, or comes from a node with which member lists may not be exchanged.
    ///
    /// `expected` is the node that named itself at `to` before the request was sent, if any. If there is one, a state
    /// from any other node is merged only if that node is known or has been introduced (see `join::introduction`).
    fn process_reply(
        &mut self,
        dial: &QueuedDial,
        expected: Option<NodeId>,
        opened: &OpenedPacket<'_>,
        now: Instant,
    ) -> Result<(), String> {
        let QueuedDial { to, purpose, .. } = *dial;
        if opened.kind != Kind::Reply {
            return Err(WireError::Foreign.to_string());
        }
        let reply: Reply = cbor::read(&opened.payload).map_err(|error| error.to_string())?;

        match reply {
            Reply::Ack => Ok(()),
            Reply::Same => {
                self.parts.anti_entropy.record_match(&self.parts.timing);
                Ok(())
            }
            Reply::Declined => Err(DECLINED_ERROR.to_owned()),
            Reply::OtherCluster => {
                self.parts.joining.mark_foreign(to);
                Err(OTHER_CLUSTER_ERROR.to_owned())
            }
            // `end_dial` handles the requests that have these replies, so here they answer the wrong request.
            Reply::Keys(_) | Reply::Proof(_) => Err(WireError::Foreign.to_string()),
            Reply::Swim(EmbeddedDatagrams(datagrams)) => {
                if datagrams.is_empty() {
                    self.handle_ignored_probe(to, purpose, now);
                }
                for datagram in &datagrams {
                    self.process_embedded_datagram(datagram, now);
                }
                Ok(())
            }
            // The digests differ, so the sync goes on with an exchange of the differing entries.
            Reply::Differ(their_hashes, sender, buckets, their_failed) => {
                self.require_introduction(to, sender, now)?;

                let their_hashes = tcp_messages::get_hashes(&their_hashes);
                let me = self.parts.swim.me().id;
                let buckets = Buckets::decode(buckets);
                let members = &self.parts.members;
                let mut difference = SyncDifference::find(&their_hashes, buckets, members, me);
                if let Some(failed) = their_failed {
                    let failed = tcp_messages::get_hashes(&failed);
                    difference.add_missed_leaves(&failed, &their_hashes, buckets, members);
                }
                self.resolve_difference(dial, sender, difference, now);
                Ok(())
            }
            Reply::State(state) => {
                let state = self
                    .parts
                    .decode_state(state)
                    .map_err(|error| error.to_string())?;

                if self
                    .parts
                    .members
                    .is_outdated(&state.sender, &state.records)
                {
                    let mismatch = PeerProtocolMismatch::Older;
                    self.parts.joining.record_protocol(to, Some(mismatch), now);
                    return Err(mismatch.explain());
                }

                let is_unexpected = expected.is_some_and(|id| id != state.sender.id);
                if is_unexpected {
                    self.require_introduction(to, state.sender.id, now)?;
                }
                // The reply in a sync has only the requested entries.
                let is_offer = matches!(purpose, DialPurpose::Offer(_));
                if purpose != DialPurpose::SyncEntries && !is_offer {
                    let me = self.parts.swim.me();
                    self.parts
                        .local_key
                        .clock_refusals
                        .check_reply(&me, &state, now);
                }
                // A peer that lists this node as failed takes nothing, and answers with its members.
                let is_declined = is_offer && !state.members.is_empty();
                self.process_state_reply(to, state, now)?;
                (!is_declined).ok_or_else(|| DECLINED_ERROR.to_owned())
            }
        }
    }

    /// Fails unless member lists may be exchanged with the node `id`, which has answered at `addr`.
    fn require_introduction(
        &mut self,
        addr: SocketAddr,
        id: NodeId,
        now: Instant,
    ) -> Result<(), String> {
        let context = gossip_context!(self.parts, now);
        let is_accepted = self.parts.joining.accept(addr, id, &context);
        if is_accepted {
            Ok(())
        } else {
            Err(UNKNOWN_NODE_ERROR.to_owned())
        }
    }

    /// Handles an empty response to a TCP probe. An agent is running at `to`, but it probably lacks this node's signed
    /// record. Until it has that record, it ignores this node's probes and suspicions, and cannot refute them.
    fn handle_ignored_probe(&mut self, to: SocketAddr, purpose: DialPurpose, now: Instant) {
        let is_isolated = gossip_context!(self.parts, now).isolated_for().is_some();
        if is_isolated {
            // This node hears from nobody, so its peers have probably restarted and no longer know it. A state exchange
            // introduces it again.
            self.exchange_after_rejection(to, now);
            return;
        }

        // Otherwise it is enough to send this node's signed record to the probed member.
        let me = self.parts.swim.me();
        if let DialPurpose::Ping(peer) | DialPurpose::Check(peer) = purpose
            && let Some(record) = self.parts.members.record(&me.id).cloned()
        {
            let message = SwimMessage::item(Rumour::Metadata(me, record).encode());
            self.run_actions([Action::Send(peer, message)], now);
        }
    }

    /// Processes a SWIM datagram embedded in a TCP response.
    fn process_embedded_datagram(&mut self, datagram: &[u8], now: Instant) {
        let Some(opened) = self.parts.link.open_embedded(datagram) else {
            return;
        };
        let Some(message) = restore(&opened.payload, &self.parts.swim.me()) else {
            self.parts.link.count_refused();
            return;
        };

        match SwimPacket::open(&message) {
            Ok(Some(packet)) => self.process_packet(&packet, Transport::Stream, now),
            // The message is for another identity.
            Ok(None) => {}
            Err(_) => self.parts.link.count_refused(),
        }
    }

    /// Merges the membership state that the node at `to` sent in response to a request. If that node has more entries
    /// to send, requests them.
    ///
    /// Fails if the state comes from this node itself, or from another process that claims this node's id.
    fn process_state_reply(
        &mut self,
        to: SocketAddr,
        state: SharedState,
        now: Instant,
    ) -> Result<(), String> {
        let sender_id = state.sender.id;
        let addr = state.sender.addr();
        let is_partial = state.is_partial;

        // A joining node does not gossip the members that it learns, because they already know each other.
        let is_joining = self.parts.swim.is_alone();
        let dissemination = if is_joining {
            Dissemination::LocalOnly
        } else {
            Dissemination::Gossiped
        };

        let digest_before = self.parts.members.digest();
        let sender_kind = self.parts.merge_state(state, dissemination, now);
        self.parts.dispatch(now);

        match sender_kind {
            // Joining remembers that an agent has answered at `to`, and whether it advertises another address.
            StateSender::Peer => self.parts.joining.mark_answered(to, addr),
            StateSender::Myself => {
                self.parts.joining.mark_own(to);
                return Err(OWN_ADDRESS_ERROR.to_owned());
            }
            StateSender::Duplicate => {
                return Err(format!(
                    "the agent at {addr} has this node's id: challenging it to prove that it \
                     holds this node's key"
                ));
            }
        }

        // Continue a sync that takes several exchanges, unless this reply changed nothing. If it does not continue but
        // the state was incomplete, a new comparison of digests finds the entries that were left out.
        let has_changed = self.parts.members.digest() != digest_before;
        // A selective node goes through all batches, because live members may follow the departed ones that it refuses.
        let is_selective = self.parts.members.is_selective();
        let mut next_step = self
            .parts
            .anti_entropy
            .next_step(to, has_changed || is_selective);
        if next_step.is_none() && is_partial {
            next_step = Some(SyncStep::CompareAgain);
        }
        match next_step {
            Some(SyncStep::Fetch(wanted)) => {
                let difference = SyncDifference::wanting(wanted);
                self.send_entries((to, Some(sender_id)), &difference, now);
                self.sync_soon_after(&difference, now);
            }
            Some(SyncStep::CompareAgain) if is_selective && !has_changed => {}
            // Use the advertised address, because a new connection to `to` might reach another node.
            Some(SyncStep::CompareAgain) => self.run_actions([Action::sync(addr)], now),
            None => {}
        }

        // An early sync fetches what this state lacked, and delivers a change that this node has made since its request.
        if is_joining || (is_selective && has_changed) {
            self.run_actions([Action::SyncSoon], now);
        }
        Ok(())
    }

    /// Starts the second step of a sync, on the connection of the first.
    fn resolve_difference(
        &mut self,
        dial: &QueuedDial,
        recipient: NodeId,
        mut difference: SyncDifference,
        now: Instant,
    ) {
        // One request asks for one batch of the missing entries. `first_batch` saves the rest for later requests.
        difference.wanted = self
            .parts
            .anti_entropy
            .first_batch(dial.to, difference.wanted);

        let next = QueuedDial {
            purpose: DialPurpose::SyncEntries,
            ..*dial
        };
        let content = DialContent::encode(&self.entries_request(&difference, now));
        self.parts
            .link
            .continue_request(next, content, Recipient::Identified(recipient));
        self.sync_soon_after(&difference, now);
    }

    /// Sends a peer the entries that it lacks, and requests those that this node lacks.
    ///
    /// `recipient` is the node that has just named itself at `to`. If it is `None`, an identity query may have to come
    /// first.
    pub(super) fn send_entries(
        &mut self,
        (to, recipient): (SocketAddr, Option<NodeId>),
        difference: &SyncDifference,
        now: Instant,
    ) {
        let dial = Action::Dial {
            to,
            request: OutboundRequest::Entries(self.entries_request(difference, now), recipient),
            purpose: DialPurpose::SyncEntries,
        };
        self.run_actions([dial], now);
    }

    pub(in crate::gossip) fn entries_request(
        &self,
        difference: &SyncDifference,
        now: Instant,
    ) -> Request {
        let offered = self
            .parts
            .state_of(&difference.lacking, &difference.lacking_statuses);

        // The first list has every wanted entry, and the second repeats those that need no record.
        let statuses = &difference.wanted_statuses;
        let wanted = tcp_messages::put_hashes(difference.wanted.iter().chain(statuses).copied());
        let statuses =
            (!statuses.is_empty()).then(|| tcp_messages::put_hashes(statuses.iter().copied()));

        let lineage = self
            .parts
            .joining
            .lineage(&gossip_context!(self.parts, now));
        let offered = offered.encode().checked().with_lineage(&lineage);
        Request::SyncEntries(offered, wanted, statuses)
    }

    /// Brings the next sync forward if `difference` suggests that more is missing.
    fn sync_soon_after(&mut self, difference: &SyncDifference, now: Instant) {
        // If each side lacks the same small number of entries, those are probably two versions of the same members'
        // entries, whose changes are still being spread. One more is a join that is being relayed. A large cluster nearly
        // always has some, so they do not bring the next sync forward.
        let relayed_joins = usize::from(self.parts.detector.is_delivery_reliable());
        let is_large = self.parts.swim.size() > MAX_UNRELAYED_SIZE;
        let are_changes_in_flight = is_large
            && difference.only_ours.abs_diff(difference.only_theirs) <= relayed_joins
            && difference.only_theirs <= MAX_RELAYED_PER_MERGE;

        // Nor do statuses, while they are being gossiped.
        let has_only_statuses = difference.lacking.is_empty() && difference.wanted.is_empty();
        let are_statuses_in_flight =
            is_large && has_only_statuses && self.parts.swim.backlog().updates > 0;

        // Nor does a difference that may lie in the departed members alone, unless the reply brings news.
        let members = &self.parts.members;
        let mut offered = difference.lacking.union(&difference.lacking_statuses);
        let may_last = members.is_selective() && !offered.any(|id| members.is_active(id));

        if !are_changes_in_flight && !are_statuses_in_flight && !may_last {
            self.run_actions([Action::SyncSoon], now);
        }
    }
}

//! Passes the requests about the seats to the state machine.

use std::time::Instant;

use chronik_core::{machine::Machine, seats::Asker};

use super::pending_replies::PendingReplies;
use crate::handle::{HandleError, peers_link::PeersRequest};

pub(super) fn handle_request(
    request: PeersRequest,
    machine: &mut Machine,
    replies: &mut PendingReplies,
    now: Instant,
) {
    match request {
        PeersRequest::Ask {
            asker,
            is_retry,
            reply,
        } => {
            let answer = if is_retry {
                machine.retry_for_peers(asker, now)
            } else {
                machine.ask_for_peers(asker, now)
            };
            match answer {
                Ok(peers) if peers.create && asker != Asker::Observer && !machine.is_durable() => {
                    replies.reply_after_write(reply, Ok(peers));
                }
                answer => {
                    replies.reply_after_iteration(reply, answer.map_err(HandleError::Refused))
                }
            }
        }
        PeersRequest::CheckReport { report, reply } => {
            let checked = machine
                .check_report(*report, now)
                .map_err(HandleError::Refused);
            replies.reply_after_iteration(reply, checked);
        }
        PeersRequest::RefuseDirectory { reply } => {
            machine.refuse_directory();
            replies.reply_after_iteration(reply, Ok(()));
        }
        PeersRequest::IsReportPending { reply } => {
            replies.reply_after_iteration(reply, Ok(machine.is_report_pending(now)));
        }
        PeersRequest::OrderCreation { loss, reply } => {
            replies.reply_after_write(reply, machine.order_creation(loss, now));
        }
        PeersRequest::RenewVoters { reply } => {
            let renewed = machine.renew_voters(now).map_err(HandleError::Refused);
            replies.reply_after_iteration(reply, renewed);
        }
        PeersRequest::DeclareDataMoved { reply } => {
            replies.reply_after_write(reply, Ok(machine.declare_data_moved(now)));
        }
    }
}

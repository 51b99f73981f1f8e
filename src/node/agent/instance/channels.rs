//! Creates the queues between the event loop and the other tasks.

use chronik_core::wire::KeyChange;
use tokio::sync::mpsc;

use crate::{
    agent::{
        checks::crash_watch::CrashWatch,
        configuration::key_reload,
        event_loop::{EventLoopInputs, EventLoopOutputs, membership_rpc},
        seeds::provider_updates::ProviderUpdates,
    },
    handle::{Command, operator_requests::QueuedChangeRequest, peers_link::PeersLink},
    net::{sockets::Datagrams, transport},
    retry_join::SeedUpdate,
};

/// Capacity of each channel between tasks. A sender waits if the channel is full.
const CHANNEL_CAPACITY: usize = 256;

/// The other tasks' ends of the queues.
pub(super) struct TaskEnds {
    pub(super) commands: mpsc::Sender<Command>,
    pub(super) peers: PeersLink,
    pub(super) requests: mpsc::Sender<transport::Request>,
    pub(super) updates: mpsc::Sender<SeedUpdate>,
    pub(super) change_requests: mpsc::Receiver<QueuedChangeRequest>,
    pub(super) changed_keys: mpsc::Receiver<KeyChange>,
}

/// Returns the event loop's ends of the queues, and the other tasks'.
pub(super) fn connect(
    datagrams: Datagrams,
    crash_watch: Option<CrashWatch>,
) -> (EventLoopInputs, EventLoopOutputs, TaskEnds) {
    let (command_tx, command_rx) = mpsc::channel(CHANNEL_CAPACITY);
    let (request_tx, request_rx) = mpsc::channel(CHANNEL_CAPACITY);
    let (update_tx, update_rx) = mpsc::channel(CHANNEL_CAPACITY);
    let (change_tx, change_rx) = mpsc::channel(membership_rpc::MAX_QUEUED_REQUESTS);
    let (key_change_tx, key_change_rx) = mpsc::channel(key_reload::MAX_QUEUED_CHANGES);
    let (peers, seats) = PeersLink::new(command_tx.clone());

    let inputs = EventLoopInputs {
        datagrams,
        commands: command_rx,
        requests: request_rx,
        provider_updates: ProviderUpdates::new(update_rx),
        crash_watch,
    };
    let outputs = EventLoopOutputs {
        key_changes: key_change_tx,
        change_requests: change_tx,
        seats,
    };
    let task_ends = TaskEnds {
        commands: command_tx,
        peers,
        requests: request_tx,
        updates: update_tx,
        change_requests: change_rx,
        changed_keys: key_change_rx,
    };
    (inputs, outputs, task_ends)
}

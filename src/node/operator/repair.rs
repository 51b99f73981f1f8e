//! Polls the local server, and grows and repairs its cluster's membership.

pub(super) mod change_events;
pub(super) mod change_request;
pub(crate) mod ejections;
pub(crate) mod endpoint;
pub(crate) mod history_store;
mod own_contact;
pub(crate) mod reconciler;
mod serverless;
pub(super) mod state;
pub(super) mod survivor;
pub(crate) mod unmanaged_ports;

//! Sends requests to etcd's client and peer ports.

pub(super) mod authenticated_client;
pub(super) mod grpc;
pub(super) mod messages;
pub(super) mod peer_client;

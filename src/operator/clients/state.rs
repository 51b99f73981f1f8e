//! Holds the list of servers that clients should use.

use std::sync::Arc;

use crate::{
    operator::published::{Changes, Published},
    services::server_list::ShownServers,
};

#[derive(Debug)]
pub(crate) struct Clients {
    pub(super) servers: Published<ShownServers>,
}

impl Clients {
    pub(crate) fn new(changes: &Changes) -> Self {
        Self {
            servers: Published::new(changes),
        }
    }

    pub(crate) fn servers(&self) -> Arc<ShownServers> {
        self.servers.get()
    }
}

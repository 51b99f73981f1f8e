//! Supplies the current zone. It is replaced by the first query after a change, so an agent without clients pays nothing.

use std::{net::IpAddr, sync::Arc};

use chronik_core::view::View;
use tokio::sync::watch;

use super::{
    record::normalize_name,
    zone::{Contents, Zone},
};
use crate::handle::Handle;

#[derive(Debug)]
pub(super) struct ZoneSource {
    pub(super) origin: String,
    own_ip: IpAddr,
    handle: Handle,
    latest: watch::Sender<Option<BuiltZone>>,
}

/// A zone, and all that it was built from.
#[derive(Debug)]
struct BuiltZone {
    view: Arc<View>,
    servers_index: u64,
    zone: Arc<Zone>,
}

impl ZoneSource {
    pub(super) fn new(own_ip: IpAddr, handle: Handle) -> Self {
        let origin = format!("{}.internal", handle.snapshot().about.cluster);
        Self {
            origin: normalize_name(&origin),
            own_ip,
            handle,
            latest: watch::Sender::default(),
        }
    }

    pub(super) fn zone(&self) -> Arc<Zone> {
        let snapshot = self.handle.snapshot();
        let view = snapshot.view.clone();
        let servers = &snapshot.servers;
        if let Some(built) = &*self.latest.borrow()
            && Arc::ptr_eq(&built.view, &view)
            && built.servers_index == servers.index
        {
            return Arc::clone(&built.zone);
        }

        let contents = Contents {
            view: view.clone(),
            servers: servers.list.clone().ok(),
            // Serial numbers wrap.
            serial: snapshot.membership.index as u32,
        };
        let zone = Arc::new(Zone::new(&self.origin, self.own_ip, contents));

        self.latest.send_replace(Some(BuiltZone {
            view,
            servers_index: servers.index,
            zone: Arc::clone(&zone),
        }));
        zone
    }
}

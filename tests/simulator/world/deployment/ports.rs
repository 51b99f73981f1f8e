//! Models what answers at a host's address: its server, or a neighbour that has taken the address over.

use chronik_core::bootstrap::ServerId;
use chronik_rules::{
    launch::{EtcdClusterId, Reply},
    survivors,
};

use super::{
    CLUSTERS_PER_SITE, Deployment, Lifecycle,
    faults::FaultKind,
    operator::Mutant,
    raft::{self, ClusterNumber},
};
use crate::world::HostIndex;

const UNRELATED: EtcdClusterId = EtcdClusterId(0x5eed_0000_0700_0001);
/// The id of a member of that cluster.
const STRANGE_MEMBER: &str = "5eed";

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Neighbour {
    /// A web server, a proxy without a backend, or an etcd that rejects the certificate.
    Program,
    /// Another deployment's etcd.
    Etcd,
    /// The same, with the name of the host that it follows.
    Namesake,
    /// The same, with its own CA, which it has rotated recently.
    RotatedNamesake,
    /// A proxy that forwards to the server of this host.
    ProxyTo(HostIndex),
}

impl Neighbour {
    /// Those that have nothing to do with the deployment.
    pub(crate) const STRANGERS: [Self; 4] = [
        Self::Program,
        Self::Etcd,
        Self::Namesake,
        Self::RotatedNamesake,
    ];
}

/// Returns the id of a model cluster. Those of one site are recovered from each other.
pub(super) fn etcd_id(cluster: ClusterNumber) -> EtcdClusterId {
    let site = u64::from(cluster / CLUSTERS_PER_SITE);
    let mut id = EtcdClusterId((site + 1) << 32);
    for generation in 0..cluster % CLUSTERS_PER_SITE {
        id = id.successor(generation.into());
    }
    id
}

impl Deployment {
    /// Gives the address of `host` to `neighbour` whenever that host is off or gone.
    pub(crate) fn reuse_address(&mut self, host: HostIndex, neighbour: Neighbour) {
        self.note(format_args!("{neighbour:?} gets the address of n{host}"));
        self.hosts[host].neighbour = Some(neighbour);
    }

    /// Returns the cluster of the host's data.
    pub(crate) fn etcd_cluster(&self, host: HostIndex) -> Option<EtcdClusterId> {
        let data = self.raft.servers[host].data.as_ref()?;
        Some(etcd_id(raft::cluster_of(data.member)))
    }

    /// Returns what `host` finds at the peer port of `peer`.
    pub(super) fn reply(&self, host: HostIndex, peer: HostIndex) -> Reply {
        self.neighbour_reply(host, peer)
            .unwrap_or_else(|| self.server_reply(host, peer))
    }

    /// Returns what the agent on `host` finds at the address of `peer`, where it also tries the client port.
    pub(super) fn reply_to_agent(&self, host: HostIndex, peer: HostIndex) -> Reply {
        if !self.suffers(host, &[FaultKind::OnlyClientPorts]) {
            return self.reply(host, peer);
        }

        let neighbour = if self.is_vacant(peer) {
            self.hosts[peer].neighbour
        } else {
            None
        };
        let shown = match neighbour {
            Some(Neighbour::Program) => return Reply::Open,
            Some(Neighbour::Etcd | Neighbour::Namesake | Neighbour::RotatedNamesake) => {
                Some((STRANGE_MEMBER.to_owned(), Vec::new()))
            }
            Some(Neighbour::ProxyTo(backend)) => self.member_ids(backend),
            None => self.member_ids(peer),
        };
        let Some((member, peers)) = shown else {
            return Reply::Silent;
        };
        if self.is_mutant(Mutant::NoMemberIds) {
            return Reply::Open;
        }

        let machine = self.world.machine(host);
        let known = survivors::known_servers(machine.bootstrap_status());
        let Some(cluster) = survivors::cluster_by_member_ids(&member, &peers, &known) else {
            return Reply::Open;
        };
        let id: ServerId = format!("etcd:{cluster}/{member}").try_into().unwrap();
        survivors::client_port_reply(&id, machine.membership(), machine.bootstrap_status())
    }

    /// Returns the ids that a running server shows without a password: its own, and those of the members that it reaches.
    fn member_ids(&self, host: HostIndex) -> Option<(String, Vec<String>)> {
        if !self.has_server(host) {
            return None;
        }

        let (_, members) = self.raft.applied_configuration(host)?;
        let peers = members
            .iter()
            .filter(|(id, seat)| seat.host != host && self.raft.reaches(host, **id, seat.host))
            .map(|(id, _)| id.to_string());
        Some((self.raft.data(host).member.to_string(), peers.collect()))
    }

    fn is_vacant(&self, host: HostIndex) -> bool {
        self.hosts[host].lifecycle == Lifecycle::Gone || self.suffers(host, &[FaultKind::PowerCut])
    }

    /// Returns `None` unless `host` reaches a neighbour at the address of `peer`.
    pub(super) fn neighbour_reply(&self, host: HostIndex, peer: HostIndex) -> Option<Reply> {
        let neighbour = self.hosts[peer].neighbour?;
        if !self.is_vacant(peer) || self.is_cut(host, peer) {
            return None;
        }

        Some(match neighbour {
            Neighbour::ProxyTo(backend) if self.has_server(backend) => {
                self.server_reply(host, backend)
            }
            Neighbour::Program | Neighbour::ProxyTo(_) => Reply::Open,
            Neighbour::Etcd | Neighbour::Namesake => Reply::Members {
                cluster: UNRELATED,
                has_local_server: false,
                has_voter_name: neighbour == Neighbour::Namesake,
            },
            Neighbour::RotatedNamesake => Reply::NewerCa {
                is_descendant: false,
            },
        })
    }

    fn server_reply(&self, host: HostIndex, peer: HostIndex) -> Reply {
        if !self.hosts_connect(host, peer) {
            return Reply::Silent;
        }
        if !self.has_server(peer) {
            return Reply::Closed;
        }
        if self.raft.servers[peer].is_hung {
            return Reply::Open;
        }
        if self.has_other_secrets(host, peer) {
            let is_newer = self.suffers(host, &[FaultKind::OldSecrets]) && self.raft.answers(peer);
            if is_newer && !self.is_mutant(Mutant::RejectionIsSilence) {
                return Reply::NewerCa {
                    is_descendant: true,
                };
            }
            return Reply::Open;
        }

        let Some(mut cluster) = self.etcd_cluster(peer) else {
            return Reply::Open;
        };
        let mut has_local_server = false;
        if self.etcd_cluster(host) == Some(cluster) {
            let Some((_, members)) = self.raft.applied_configuration(peer) else {
                return Reply::Open;
            };
            has_local_server = members.contains_key(&self.raft.data(host).member);
        } else if self.is_mutant(Mutant::NoLineage) {
            cluster = UNRELATED;
        }
        Reply::Members {
            cluster,
            has_local_server,
            has_voter_name: true,
        }
    }
}

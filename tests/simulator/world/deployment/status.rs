//! Collects a host's facts for the shipped status function, and gossips what only that host knows.

use chronik_core::membership::ReservedTag;
use chronik_core::{bootstrap::Attestation, membership_rpc::ReportedServerState, view::View};
use chronik_rules::{
    launch::{Obstacle, ObstacleKind},
    status::{self, Backups, Contact, Facts, LocalServer, Probe, Settings, Status},
    survivors::{self, Outlived, Position},
};

use super::{Deployment, ServerKind, faults::FaultKind, operator::Mutant};
use crate::world::HostIndex;

impl Deployment {
    /// Returns what `status` shows on a host whose agent runs.
    pub(crate) fn assess(&mut self, host: HostIndex) -> Status {
        let verdict = self.status(host).map(|(_, verdict)| verdict);
        let committed_at = self
            .world
            .machine_mut(host)
            .unwrap()
            .membership_rpc()
            .replica()
            .state()
            .committed_at();
        let (machine, now, has_server) = (
            self.world.machine(host),
            self.world.now,
            host < self.hosts.len(),
        );
        let (me, membership) = (machine.me().id, machine.membership());
        let is_lost = |peer: &HostIndex| {
            self.agents_connect(host, *peer)
                && membership
                    .members
                    .get(&self.node_id(*peer))
                    .is_some_and(|it| it.bootstrap.attestation == Attestation::Empty)
                && self.world.machine(*peer).account(now).server == ReportedServerState::Lost
        };
        let controller = self
            .hosts
            .get(host)
            .and_then(|it| it.recovery.controller.as_ref());
        let name = format!("n{host}");
        let notes = self
            .hosts
            .get(host)
            .map(|it| it.space.defragmenter.notes(&name, now));
        let expiry = self
            .suffers(host, &[FaultKind::ExpiredCertificate])
            .then(|| {
                status::Problem::new(status::Code::CertificateExpired, Some(&name), "expired")
            });
        status::assess(&Facts {
            me,
            now,
            membership,
            bootstrap: machine.bootstrap_status(),
            quorum: machine.quorum(),
            roster: machine.roster(),
            encryption: &machine.secrecy(),
            verdict: verdict
                .as_ref()
                .filter(|it| !machine.quorum().stale || it.author == me || !it.is_writable),
            leadership: status::Leadership {
                committed_at,
                claimed_leader: None,
            },
            data_lost: self
                .voters()
                .into_iter()
                .filter(is_lost)
                .map(|peer| self.node_id(peer))
                .collect(),
            server: has_server.then(|| self.local_server(host)),
            launcher: status::Launcher {
                obstacle: if has_server {
                    self.reported_obstacle(host)
                } else {
                    None
                },
                is_launching: has_server && self.is_launching(host),
            },
            backups: controller.map(|it| Backups {
                state: it.state(),
                has_snapshots: true,
                unix_ms: self.unix_ms(),
            }),
            contact: Contact::new(&View::default()),
            settings: Settings {
                repairs: self.setup.repairs,
                ..Settings::default()
            },
            standalone: notes.into_iter().flatten().chain(expiry).collect(),
        })
    }

    pub(super) fn announce_condition(&mut self, host: HostIndex, status: &Status) {
        let server = self.local_server(host);
        let committed = self.raft.servers[host]
            .data
            .as_ref()
            .map(|data| data.applied as u64);
        let server = survivors::LocalServer {
            is_checked: true,
            has_leader: server.has_leader,
            leader: server.leader,
            committed: if self.operator.mutant == Some(Mutant::EqualPositions) {
                Some(1)
            } else {
                committed
            },
            obstacle: self.reported_obstacle(host).map(|it| it.kind),
            outlived: &Outlived::default(),
        };
        let position = Position::own(self.world.machine(host), server);
        self.set_tag(host, ReservedTag::Position, position.map(Position::encode));
        self.set_tag(
            host,
            ReservedTag::Condition,
            status.condition.as_ref().map(status::Condition::encode),
        );
    }

    fn reported_obstacle(&self, host: HostIndex) -> Option<Obstacle> {
        let obstacle = self.obstacle(host)?;
        if self.operator.mutant == Some(Mutant::HiddenObstacles) {
            return None;
        }
        if self.operator.mutant == Some(Mutant::ObstaclesAsDamage) {
            return Some(Obstacle {
                kind: ObstacleKind::DataUnreadable,
                ..obstacle
            });
        }
        Some(obstacle)
    }

    fn local_server(&self, host: HostIndex) -> LocalServer {
        let (responds, is_etcd) = (
            self.answers_in_known_cluster(host),
            self.setup.kind == ServerKind::Etcd,
        );
        LocalServer {
            recovery: if is_etcd {
                survivors::Support::Ranked
            } else {
                survivors::Support::None
            },
            recovers_on_start: is_etcd,
            has_readable_data: is_etcd,
            peer_endpoints: &["raft"],
            probe: if responds { Probe::Up } else { Probe::Down },
            responds,
            has_leader: responds && self.raft.process(host).leader.is_some(),
            leader: self.raft.leader_of(host).map(|leader| self.node_id(leader)),
            unmanaged: self.hosts[host].alone.unmanaged.clone(),
            ..LocalServer::default()
        }
    }
}

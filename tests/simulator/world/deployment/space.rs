//! Models each server's database file and quota, and drives the defragmenter as `operator/space/task` does.

use std::time::Duration;

use chronik_rules::defrag::{self, Database, Defragmenter, Inputs, Launcher, Method};

use super::{Deployment, faults::FaultKind, oracle::Property, raft};
use crate::world::HostIndex;

pub(crate) const QUOTA: u64 = 2_000_000_000;
const DEFRAG_TIME: Duration = Duration::from_secs(4);

/// The faults during which a member applies no write, and so raises no alarm.
const OUTAGES: [FaultKind; 4] = [
    FaultKind::HostLoss,
    FaultKind::Isolation,
    FaultKind::PowerCut,
    FaultKind::ServerStop,
];

/// One host's database. It is modelled only once a scenario has stored data.
#[derive(Default)]
pub(crate) struct Space {
    pub(crate) database: Database,
    pub(crate) is_disk_short: bool,
    /// True if every defragmentation fails.
    pub(crate) is_failing: bool,
    pub(crate) attempts: usize,
    pub(super) defragmenter: Defragmenter,
    /// The end of the defragmentation in progress.
    ends_at: Option<Duration>,
    /// True if the running agent has started it.
    is_awaited: bool,
}

impl Deployment {
    pub(crate) fn space(&mut self, host: HostIndex) -> &mut Space {
        &mut self.hosts[host].space
    }

    /// Stores data unless the alarm is raised, and returns true if that succeeds. Free pages are reused.
    pub(crate) fn store_data(&mut self, bytes: u64) -> bool {
        if !self.raft.is_out_of_space {
            for host in 0..self.hosts.len() {
                let is_member = raft::member_at(self.raft.configuration(), host).is_some();
                let is_running = !self.suffers(host, &OUTAGES);
                let database = &mut self.hosts[host].space.database;
                (database.quota_bytes, database.used_bytes) =
                    (Some(QUOTA), database.used_bytes + bytes);
                database.file_bytes =
                    database
                        .used_bytes
                        .max(if is_member { database.file_bytes } else { 0 });
                self.raft.has_quota_alarm |= is_running && database.file_bytes >= QUOTA;
            }
        }
        self.raft.is_out_of_space |= self.raft.has_quota_alarm;
        !self.raft.is_out_of_space
    }

    /// Deletes and compacts all but `kept` bytes.
    pub(crate) fn compact(&mut self, kept: u64) {
        for database in self.hosts.iter_mut().map(|host| &mut host.space.database) {
            (database.used_bytes, database.compacted) =
                (database.used_bytes.min(kept), database.compacted + 1);
        }
    }

    /// Starts a defragmentation, during which the server makes no progress.
    pub(crate) fn defragment(&mut self, host: HostIndex, time: Duration) {
        self.note(format_args!("n{host} defragments"));
        self.space(host).ends_at = Some(self.now + time);
    }

    pub(super) fn restart_defragmenter(&mut self, host: HostIndex) {
        self.space(host).defragmenter = self
            .setup
            .mutant
            .map_or_else(Defragmenter::default, Defragmenter::without);
        self.space(host).is_awaited = false;
    }

    pub(super) fn clear_space_alarm(&mut self) {
        if std::mem::take(&mut self.raft.has_quota_alarm) {
            self.note("the alarm is cleared");
            self.raft.is_out_of_space = false;
            if self
                .raft
                .configuration()
                .values()
                .filter(|it| !self.suffers(it.host, &OUTAGES))
                .any(|it| self.hosts[it.host].space.database.file_bytes >= QUOTA)
            {
                self.violate(
                    Property::SafeDefrag,
                    "the alarm was cleared although a running member is full",
                );
            }
        }
    }

    pub(super) fn run_database(&mut self, host: HostIndex) {
        let (is_hung, is_stopped) = (
            self.suffers(host, &[FaultKind::HungDisk]),
            self.raft.servers[host].process.is_none(),
        );
        let space = &mut self.hosts[host].space;
        if space.database.quota_bytes.is_none() {
            return;
        }
        if space
            .ends_at
            .take_if(|end| is_stopped || *end <= self.now && !is_hung)
            .is_some()
        {
            let result = if is_stopped || space.is_failing {
                Err("I/O error".to_owned())
            } else {
                Ok(())
            };
            if result.is_ok() {
                space.database.file_bytes = space.database.used_bytes;
            }
            if std::mem::take(&mut space.is_awaited) {
                space.defragmenter.finish(result, self.world.now);
            }
        }
        space.database.is_defragmenting = space.ends_at.is_some();
        space.database.is_leader = self.raft.leader == Some(host);
        self.raft.servers[host].is_hung = is_hung || space.ends_at.is_some();
        if self.has_agent(host) && self.now.subsec_nanos() == 0 {
            self.run_defragmenter(host);
        }
    }

    fn run_defragmenter(&mut self, host: HostIndex) {
        let (me, now, verdict) = (
            self.node_id(host),
            self.world.now,
            self.status(host).map(|(_, it)| it),
        );
        let is_needed = self.seems_needed(host);
        let super::Host { space, turn, .. } = &mut self.hosts[host];
        space.defragmenter.update_turn(turn, is_needed, now);
        let free_bytes = if space.is_disk_short {
            space.database.used_bytes / 2
        } else {
            2 * QUOTA
        };
        let method = space.defragmenter.advance(&Inputs {
            me,
            is_enabled: true,
            database: self.raft.answers(host).then_some(space.database),
            launcher: Some(&Launcher {
                free_bytes,
                tool_error: None,
                is_defragmenting: false,
            }),
            verdict: verdict.as_ref(),
            has_turn: turn.is_granted(defrag::OWNER),
            now,
        });
        let Some(method) = method else { return };
        (space.attempts, space.is_awaited) = (space.attempts + 1, true);
        let faults = [
            (space.database.is_leader, "on the leader"),
            (space.database.has_snapshot, "during a snapshot"),
            (space.is_disk_short, "without disk space"),
            (
                self.hosts.iter().any(|it| it.space.ends_at.is_some()),
                "beside another",
            ),
            (
                self.voters().contains(&host) != (method == Method::Online),
                "by the wrong method",
            ),
        ];
        for (_, fault) in faults.iter().filter(|(holds, _)| *holds) {
            self.violate(
                Property::SafeDefrag,
                &format!("a defragmentation began {fault}"),
            );
        }
        self.defragment(host, DEFRAG_TIME);
    }
}

//! Drives the rules of disaster recovery as `src/agent/backup` and `exec` do with `--auto-recover`.

use std::{collections::BTreeMap, time::Duration};

use chronik_core::{
    bootstrap::{Author, ClusterId, WaitCause},
    disaster_recovery::{
        ClusterRecord, DataCopy, Duty, Evidence, Hold, HostReport, LocalHost, Peer, RECORD_POLL_INTERVAL,
        RecordedMember, Restoration, ServerState, Staged, Step, StoreAccess, Task,
    },
    membership::Member,
    node::NodeId,
};

use super::{
    Deployment,
    raft::{self, ClusterNumber, MemberId},
    server_id,
};
use crate::sim::HostIndex;

const REPORT_TAG: &str = "chronik.recovery";
/// How long a launcher's report holds.
const REPORT_TTL: Duration = Duration::from_secs(5);
/// The interval between reads of the record while the server is held back.
const RETRY_INTERVAL: Duration = Duration::from_secs(2);
/// How long replaced data stays in place while the new cluster has no backup.
const FIRST_BACKUP_TIMEOUT: Duration = Duration::from_secs(60);

#[derive(Default)]
pub(super) struct HostRecovery {
    /// The copy in the agent's state directory.
    pub(super) record: Option<ClusterRecord>,
    /// The journal in the data directory.
    pub(super) staged: Option<(Staged, ClusterNumber)>,
    record_since: Duration,
    read_at: Duration,
    access: StoreAccess,
    /// The time of the waiting launcher's last report under the known record.
    inspected_at: Option<Duration>,
    duty: Duty,
    pub(super) step: Option<Step>,
}

impl Deployment {
    /// Holds back an agent that has just started, and discards what is not on its disks.
    pub(super) fn restart_recovery(&mut self, host: HostIndex) {
        let HostRecovery { record, staged, .. } = std::mem::take(&mut self.hosts[host].recovery);
        self.hosts[host].recovery =
            HostRecovery { record, staged, record_since: self.now, ..HostRecovery::default() };
        self.apply_record(host, &BTreeMap::new());
    }

    pub(super) fn run_recovery(&mut self, host: HostIndex) {
        let agents = self.world.machine(host).membership().active();
        let peers: BTreeMap<_, _> = agents.map(|agent| (agent.id, peer(agent))).collect();
        let state = &self.hosts[host].recovery;
        let interval = if state.duty.hold.is_some() { RETRY_INTERVAL } else { RECORD_POLL_INTERVAL };
        let is_behind = peers.values().any(|it| it.report.token > state.record.as_ref().map(|it| it.token));
        if is_behind || state.access != StoreAccess::Read || self.now >= state.read_at + interval {
            self.read_record(host);
        }
        if self.reaches_store(host) {
            let is_first = self.raft.leader.is_some_and(|leader| leader == host || !self.has_agent(leader));
            if is_first && self.is_serving(host) {
                self.keep_record(host);
                self.back_up_if_due(host);
            }
            self.take_step(host, peers.clone());
        }
        self.apply_record(host, &peers);
    }

    pub(super) fn read_record(&mut self, host: HostIndex) {
        let (is_reached, latest) = (self.reaches_store(host), self.store.records.last());
        let state = &mut self.hosts[host].recovery;
        state.access = if is_reached { StoreAccess::Read } else { StoreAccess::Failed };
        state.read_at = self.now;
        if is_reached && state.record.as_ref() != latest {
            (state.record, state.record_since, state.inspected_at) = (latest.cloned(), self.now, None);
        }
    }

    fn keep_record(&mut self, host: HostIndex) {
        let previous = self.hosts[host].recovery.record.as_ref();
        let members = self.server_view(host).members.into_values().map(|it| {
            let known = || previous?.members.iter().find(|known| known.name == it.name)?.node;
            let node = it.node.or_else(known);
            let place = node.map(|_| it.name.clone());
            RecordedMember { host: place.clone(), instance: place, ..member(node, it.name, it.is_voter) }
        });
        let cluster = self.world.machine(host).founding().cluster.as_ref().unwrap();
        let ids = (cluster.id, derived_id(self.raft.data(host).member));
        let next = ClusterRecord::of_running_cluster(previous, ids, &[].into(), members.collect());
        if let Some(next) = next.filter(|next| cluster.established && previous != Some(next)) {
            self.write_record(host, next);
        }
    }

    fn take_step(&mut self, host: HostIndex, peers: BTreeMap<NodeId, Peer>) {
        let state = &self.hosts[host].recovery;
        let Some(record) = &state.record else { return };
        let cluster = self.world.machine(host).founding().cluster.iter();
        let voters = cluster.filter(|it| record.is_current(it.id)).flat_map(|it| &it.voters);
        let read_at = self.world.now - (self.now - state.record_since);
        let is_heard = |node: &NodeId| self.world.machine(host).gossip().last_heard(*node) > Some(read_at);
        let evidence = Evidence {
            record,
            record_age: self.now - state.record_since,
            me: self.node_id(host),
            heard: peers.keys().copied().filter(is_heard).collect(),
            peers,
            voters: voters.map(|voter| member(voter.id, voter.to_string(), true)).collect(),
            backups: self.store.backups.iter().map(|(backup, _)| backup.clone()).collect(),
            census: self.census(host),
            unix_ms: self.now.as_millis().try_into().unwrap(),
        };
        let step = evidence.next_step(state.staged.as_ref().map(|(staged, _)| staged));
        if let Step::Close(record) | Step::End(record) = &step {
            self.write_record(host, record.clone());
        }
        self.hosts[host].recovery.step = Some(step);
    }

    fn apply_record(&mut self, host: HostIndex, peers: &BTreeMap<NodeId, Peer>) {
        let (state, cluster) = (&self.hosts[host].recovery, &self.world.machine(host).founding().cluster);
        let record = state.record.as_ref();
        let is_served = |record: &ClusterRecord| {
            let is_backed_up = self.store.backups.iter().any(|(it, _)| it.cluster_id == record.cluster_id);
            (is_backed_up || self.now > state.record_since + FIRST_BACKUP_TIMEOUT)
                && peers.values().any(|peer| peer.report.is_serving(record))
        };
        let local = LocalHost {
            node: self.node_id(host),
            cluster_id: cluster.as_ref().map(|cluster| cluster.id),
            is_cluster_confirmed: cluster.as_ref().is_some_and(|cluster| cluster.established),
            report: self.observe_host(host),
            staged: state.inspected_at.and(state.staged.clone()).map(|(staged, _)| staged),
            access: state.access,
            is_record_served: record.is_some_and(is_served),
            is_replaced_in_gossip: self
                .world
                .decision(host)
                .reasons()
                .iter()
                .any(|it| it.code() == "cluster_given_up"),
        };
        let (duty, report) = (local.duty(record), local.report(record));
        let replaced = record.map(ClusterRecord::replaced).unwrap_or_default();
        let cause = duty.hold.map(|hold| match hold {
            Hold::StoreUnread => WaitCause::STORE_UNREAD,
            Hold::ClusterExists => WaitCause::CLUSTER_EXISTS,
            Hold::Recovering => WaitCause::RECOVERING,
            Hold::Replaced => WaitCause::CLUSTER_REPLACED,
        });
        self.world.drive_machine(host, |machine, now| {
            machine.bootstrap().set_hold(cause.map(|cause| cause.reason("", "wait")), now);
            machine.bootstrap().replace_clusters(&replaced, duty.adopt, &Author::default(), now);
        });
        self.set_tag(host, REPORT_TAG, serde_json::to_string(&report).ok());
        if duty.task == Some(Task::Stop) && !self.raft.servers[host].is_hung {
            self.raft.servers[host].process = None;
        }
        self.hosts[host].recovery.duty = duty;
    }

    fn observe_host(&self, host: HostIndex) -> HostReport {
        let raft::Server { data, process, .. } = &self.raft.servers[host];
        let server = match self.hosts[host].recovery.inspected_at {
            _ if self.is_serving(host) => ServerState::Serving,
            _ if process.is_some() => ServerState::Running,
            _ if data.is_none() && self.world.decision(host).group().is_some() => ServerState::Unknown,
            Some(at) if self.now < at + REPORT_TTL => ServerState::Stopped,
            Some(_) | None => ServerState::Unknown,
        };
        let data = data.as_ref().map(|data| DataCopy {
            cluster_id: derived_id(data.member),
            index: (server == ServerState::Stopped).then_some(data.applied as u64),
            log_end: None,
            is_unreadable: data.is_corrupt,
        });
        HostReport { host: Some(format!("n{host}")), server, data, ..HostReport::default() }
    }

    fn is_serving(&self, host: HostIndex) -> bool {
        let cluster = self.world.machine(host).founding().cluster.as_ref();
        self.answers_in_known_cluster(host)
            && self.raft.process(host).leader.is_some()
            && cluster.is_some_and(|cluster| cluster.has_voter(self.node_id(host)))
    }

    /// Lets the waiting launcher report, and carry out its task.
    pub(super) fn advance_recovery(&mut self, host: HostIndex) {
        let state = &mut self.hosts[host].recovery;
        state.inspected_at = Some(self.now);
        match (state.duty.task.take(), state.step.clone(), state.staged.clone()) {
            (Some(Task::Install(_)), _, Some((staged, cluster))) => {
                self.note(format_args!("n{host} installs the restored data"));
                self.raft.install(cluster, host);
                self.hosts[host].recovery.staged = Some((Staged { is_installed: true, ..staged }, cluster));
            }
            (Some(Task::MoveAside), ..) => {
                self.note(format_args!("n{host} moves the replaced data aside"));
                self.clear_data_dir(host);
            }
            (None, Some(Step::Stage(wanted)), staged)
                if staged.as_ref().is_none_or(|(it, _)| it.restoration != wanted) =>
            {
                self.stage(host, wanted);
            }
            _ => {}
        }
    }

    fn stage(&mut self, host: HostIndex, restoration: Restoration) {
        let backup = self.store.backups.iter().find(|(it, _)| Some(&it.id) == restoration.backup.as_ref());
        let on_disk = self.raft.servers[host].data.as_ref().map(|_| self.writes_on(host));
        let Some(writes) = backup.map(|(_, writes)| *writes).or(on_disk) else { return };
        self.note(format_args!("n{host} stages {writes} writes: {restoration:?}"));
        let cluster = self.store.inherited.keys().next_back().unwrap_or(&self.raft.cluster) + 1;
        self.store.inherited.insert(cluster, writes);
        let cluster_id = derived_id(raft::first_member(cluster)).unwrap();
        let staged = Staged { restoration, cluster_id, is_installed: false };
        self.hosts[host].recovery.staged = Some((staged, cluster));
    }
}

/// Returns the cluster id that agents derive from a member's data.
pub(super) fn derived_id(member: MemberId) -> Option<ClusterId> {
    ClusterId::of_server_data(&"chronik".parse().unwrap(), &server_id(member))
}

fn member(node: Option<NodeId>, name: String, votes: bool) -> RecordedMember {
    RecordedMember { node, name, votes, ..RecordedMember::default() }
}

fn peer(agent: &Member) -> Peer {
    let tag = agent.tags.iter().find(|(key, _)| key.as_str() == REPORT_TAG);
    let report = tag.map(|(_, text)| serde_json::from_str(text).unwrap()).unwrap_or_default();
    Peer { name: agent.name.to_string(), instance: Some(agent.name.to_string()), report }
}

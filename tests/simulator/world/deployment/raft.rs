//! Models a Raft server such as etcd: a log on each disk, elections, commit by majority, learners and membership
//! changes. It advances in ticks, and a message that can be delivered takes less than one.

use std::{
    collections::{BTreeMap, BTreeSet},
    net::SocketAddr,
    time::Duration,
};

use super::ServerKind;
use crate::world::{HostIndex, Simulation};

/// The model's time step.
pub(crate) const TICK: Duration = Duration::from_millis(250);
/// etcd's default election timeout.
const ELECTION_TIMEOUT: Duration = Duration::from_secs(1);
/// How long etcd's strict reconfiguration check wants a voter to have been connected.
const HEALTH_INTERVAL: Duration = Duration::from_secs(5);
/// Entries that a lagging member copies in a tick. A busy client writes one.
const CATCH_UP_RATE: usize = 20;
/// Each cluster has its own range of member ids, so the members of two clusters ignore each other.
const IDS_PER_CLUSTER: MemberId = 1_000;

/// A member's id, which is never reused.
pub(super) type MemberId = u16;
/// Distinguishes a restored cluster from the one that it replaces.
pub(super) type ClusterNumber = u16;
/// The members of the cluster.
pub(super) type Configuration = BTreeMap<MemberId, Seat>;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Seat {
    pub(super) host: HostIndex,
    pub(super) is_voter: bool,
    /// The ordinal, if the server needs one.
    pub(super) number: Option<u16>,
    /// The registered peer address.
    pub(super) address: SocketAddr,
    /// True if that is spelled with a zero before its port.
    pub(super) is_respelled: bool,
}

#[derive(Clone, Copy, PartialEq, Eq)]
struct Entry {
    term: u32,
    /// The configuration that holds once this entry is applied, as an index into [`Raft::configurations`].
    version: usize,
}

/// The contents of a data directory.
pub(super) struct Data {
    pub(super) member: MemberId,
    /// Empty until a new member has received its snapshot.
    log: Vec<Entry>,
    pub(super) applied: usize,
    term: u32,
    pub(super) is_corrupt: bool,
}

#[derive(Default)]
pub(super) struct Process {
    pub(super) leader: Option<MemberId>,
    /// The last contact with the leader or, for the leader, with a majority.
    heard_at: Duration,
    connected_at: Duration,
    /// Like etcd, the server answers no client until it has first reached a leader.
    is_serving: bool,
    /// The end of the write in progress, and the length of the log after it.
    writing: Option<(Duration, usize)>,
}

#[derive(Default)]
pub(super) struct Server {
    pub(super) data: Option<Data>,
    pub(super) process: Option<Process>,
    /// True if the disk hangs. The server then answers with its last state, and takes no part in Raft.
    pub(super) is_hung: bool,
    /// The time that a follower's write takes.
    pub(super) write_delay: Duration,
    /// The host's address, if it no longer has its first one.
    pub(super) moved_to: Option<SocketAddr>,
}

/// The servers of all hosts.
pub(super) struct Raft {
    pub(super) servers: Vec<Server>,
    kind: ServerKind,
    snapshot_time: Duration,
    /// The pairs of servers that cannot connect, in both orders.
    pub(super) cuts: BTreeSet<(HostIndex, HostIndex)>,
    /// True while the NOSPACE alarm is raised.
    pub(super) is_out_of_space: bool,
    /// True if a full database has raised it, and not a fault.
    pub(super) has_quota_alarm: bool,
    /// The members that have joined under their id.
    pub(super) has_run: BTreeSet<MemberId>,
    /// Every configuration that was ever proposed.
    pub(super) configurations: Vec<Configuration>,
    /// Every entry that a leader has committed.
    committed: Vec<Entry>,
    /// True if a leader has committed a log that lacks such an entry.
    has_diverged: bool,
    /// The current cluster.
    pub(super) cluster: ClusterNumber,
    /// True if the leader of a replaced cluster has reached a majority.
    pub(super) has_second_cluster: bool,
    /// The leader of a replaced cluster that reached a majority in the last tick.
    pub(super) replaced_leader: Option<HostIndex>,
    /// The server that reached a majority in the last tick.
    pub(super) leader: Option<HostIndex>,
    term: u32,
    now: Duration,
}

impl Seat {
    /// Returns the address as the server lists it.
    pub(super) fn listed_address(&self) -> String {
        let zero = if self.is_respelled { "0" } else { "" };
        format!("{}:{zero}{}", self.address.ip(), self.address.port())
    }
}

impl Data {
    pub(super) fn last_index(&self) -> usize {
        self.log.len()
    }

    fn position(&self) -> (Option<u32>, usize) {
        (self.log.last().map(|entry| entry.term), self.log.len())
    }
}

impl Raft {
    /// Creates the servers, none of which runs or has data.
    pub(super) fn new(
        hosts: usize,
        kind: ServerKind,
        snapshot_time: Duration,
        cluster: ClusterNumber,
    ) -> Self {
        Self {
            servers: (0..hosts).map(|_| Server::default()).collect(),
            kind,
            snapshot_time,
            cuts: BTreeSet::new(),
            is_out_of_space: false,
            has_quota_alarm: false,
            has_run: BTreeSet::new(),
            configurations: vec![Configuration::new()],
            committed: vec![Entry {
                term: 0,
                version: 0,
            }],
            has_diverged: false,
            cluster,
            has_second_cluster: false,
            replaced_leader: None,
            leader: None,
            term: 0,
            now: Duration::ZERO,
        }
    }

    /// Returns the seat of a voter without an ordinal, at the host's present address.
    fn voter_seat(&self, host: HostIndex) -> Seat {
        let moved_to = self.servers[host].moved_to;
        Seat {
            host,
            is_voter: true,
            number: None,
            address: moved_to.unwrap_or(Simulation::addr_of(host)),
            is_respelled: false,
        }
    }

    /// Initialises the data of one of the `founders`.
    pub(super) fn bootstrap(
        &mut self,
        host: HostIndex,
        founders: &[HostIndex],
        is_unnumbered: bool,
    ) {
        let has_numbers = self.kind != ServerKind::Etcd && !is_unnumbered;
        let seats = (first_member(self.cluster)..)
            .zip(founders)
            .map(|(id, host)| {
                (
                    id,
                    Seat {
                        number: has_numbers.then_some(id),
                        ..self.voter_seat(*host)
                    },
                )
            });
        self.configurations[0] = seats.collect();
        let member = member_at(&self.configurations[0], host).unwrap();
        let log = self.committed[..1].to_vec();
        self.servers[host].data = Some(Data {
            member,
            log,
            applied: 1,
            term: 0,
            is_corrupt: false,
        });
    }

    /// Makes `cluster`, whose only voter is on `host`, the current one. The old servers keep running.
    pub(super) fn replace_cluster(&mut self, cluster: ClusterNumber, host: HostIndex) {
        self.committed = vec![Entry {
            term: 0,
            version: self.configurations.len(),
        }];
        let seat = self.voter_seat(host);
        self.configurations
            .push([(first_member(cluster), seat)].into());
        (self.cluster, self.leader) = (cluster, None);
    }

    /// Makes the server on `host` the only voter, as `--force-new-cluster` does, and stops it.
    pub(super) fn force_new_cluster(&mut self, host: HostIndex) {
        let (member, version) = (self.data(host).member, self.configurations.len());
        let seat = self.voter_seat(host);
        self.configurations.push([(member, seat)].into());
        let data = self.data_mut(host);
        data.log.truncate(data.applied);
        data.applied += 1;
        self.append(host, Some(version));
        (self.committed, self.servers[host].process) = (self.data(host).log.clone(), None);
    }

    /// Initialises the data of a restored cluster's first member.
    pub(super) fn install(&mut self, cluster: ClusterNumber, host: HostIndex) {
        let member = first_member(cluster);
        let version = self
            .configurations
            .iter()
            .position(|it| it.contains_key(&member))
            .unwrap();
        let log = vec![Entry { term: 0, version }];
        self.servers[host].data = Some(Data {
            member,
            log,
            applied: 1,
            term: 0,
            is_corrupt: false,
        });
    }

    /// Initialises the data of a joining server, if the cluster lists a member at its address. Only etcd
    /// refuses a member that has run before.
    pub(super) fn join(&mut self, host: HostIndex) {
        let is_reached = self
            .leader
            .or(self.suspended_voter())
            .is_some_and(|peer| self.connects(host, peer));
        let member = member_at(self.configuration(), host).filter(|id| {
            is_reached && !(self.kind == ServerKind::Etcd && self.has_run.contains(id))
        });
        self.servers[host].data = member.map(|member| Data {
            member,
            log: Vec::new(),
            applied: 0,
            term: 0,
            is_corrupt: false,
        });
    }

    /// Returns the host of a single voter that has added a second one, and cannot lead until that one runs.
    pub(super) fn suspended_voter(&self) -> Option<HostIndex> {
        let before = &self.configurations[self.version().checked_sub(1)?];
        let first = before.values().next().filter(|_| before.len() == 1)?.host;
        let is_second_new = self.voters().any(|(id, _)| !self.has_run.contains(&id));
        (is_second_new && self.kind == ServerKind::WithoutLearners && self.answers(first))
            .then_some(first)
    }

    /// Starts a server. It exits at once unless it has intact data.
    pub(super) fn start(&mut self, host: HostIndex) {
        let server = &mut self.servers[host];
        let process = Process {
            heard_at: self.now,
            connected_at: self.now,
            ..Process::default()
        };
        server.process = server
            .data
            .as_ref()
            .is_some_and(|data| !data.is_corrupt)
            .then_some(process);
    }

    /// Advances by one tick, in which a client writes once if `is_writing`.
    pub(super) fn tick(&mut self, is_writing: bool) {
        self.now += TICK;
        self.replaced_leader = None;
        self.leader = None;
        let count = self.servers.len();
        // The rotation stands for randomised election timeouts.
        let first = usize::try_from(self.now.as_secs()).unwrap();
        for host in (first..first + count).map(|host| host % count) {
            if !self.is_active(host) {
                continue;
            }
            if self.now > self.process(host).heard_at + ELECTION_TIMEOUT {
                self.process_mut(host).leader = None;
                self.campaign(host);
            }
            if self.leads(host) {
                self.lead(host, is_writing && !self.is_out_of_space);
            }
            let member = self.data(host).member;
            let is_removed =
                cluster_of(member) == self.cluster && !self.configuration().contains_key(&member);
            if is_removed && self.voters().any(|(id, peer)| self.reaches(host, id, peer)) {
                self.servers[host].process = None;
            }
        }
    }

    fn campaign(&mut self, host: HostIndex) {
        let data = self.data(host);
        let Some((_, members)) = self.applied_configuration(host) else {
            return;
        };
        let grants = |id, peer| {
            self.reaches(host, id, peer)
                && self.process(peer).leader.is_none()
                && self.data(peer).position() <= data.position()
        };
        if members.get(&data.member).is_some_and(|me| me.is_voter) && self.is_quorum(host, grants) {
            self.elect(host);
        }
    }

    fn elect(&mut self, host: HostIndex) {
        self.term += 1;
        self.data_mut(host).term = self.term;
        self.append(host, None);
        self.process_mut(host).leader = Some(self.data(host).member);
        self.process_mut(host).heard_at = self.now;
    }

    fn append(&mut self, host: HostIndex, version: Option<usize>) {
        let Data { log, term, .. } = self.data_mut(host);
        log.push(Entry {
            term: *term,
            version: version.unwrap_or(log[log.len() - 1].version),
        });
    }

    fn lead(&mut self, host: HostIndex, is_writing: bool) {
        let (_, members) = self.applied_configuration(host).unwrap();
        let reached = members
            .iter()
            .filter(|(id, seat)| self.reaches(host, **id, seat.host));
        let reached: Vec<_> = reached.map(|(_, seat)| seat.host).collect();
        let term = self.data(host).term;
        if !reached.contains(&host) || reached.iter().any(|peer| self.data(*peer).term > term) {
            self.process_mut(host).leader = None;
            return;
        }
        if is_writing {
            self.append(host, None);
        }
        reached
            .iter()
            .filter(|peer| **peer != host)
            .for_each(|peer| self.replicate(host, *peer));
        let stored = |peer| {
            if reached.contains(&peer) {
                self.data(peer).log.len()
            } else {
                0
            }
        };
        let is_committed =
            |length: &usize| *length > 0 && self.is_quorum(host, |_, peer| stored(peer) >= *length);
        let length = reached
            .iter()
            .map(|peer| stored(*peer))
            .filter(is_committed)
            .max();
        if self.is_quorum(host, |_, peer| reached.contains(&peer)) {
            self.process_mut(host).heard_at = self.now;
        }
        let Some(length) = length else { return };
        if cluster_of(self.data(host).member) != self.cluster {
            self.has_second_cluster = true;
            self.replaced_leader = Some(host);
            return;
        }
        self.leader = Some(host);
        let Data { log, applied, .. } = self.servers[host].data.as_mut().unwrap();
        if length > *applied && log[length - 1].term == term {
            let known = self.committed.len();
            self.has_diverged |= log.get(known - 1) != self.committed.last();
            self.committed
                .extend(log.get(known..length).unwrap_or_default());
            *applied = length;
        }
        let commit = *applied;
        for peer in reached {
            let data = self.data_mut(peer);
            data.applied = data.applied.max(commit.min(data.log.len()));
            if data.applied > 0 && !std::mem::replace(&mut self.process_mut(peer).is_serving, true)
            {
                self.has_run.insert(self.data(peer).member);
            }
        }
    }

    fn replicate(&mut self, leader: HostIndex, follower: HostIndex) {
        let [leader, follower] = self.servers.get_disjoint_mut([leader, follower]).unwrap();
        let (from, to) = (
            leader.data.as_ref().unwrap(),
            follower.data.as_mut().unwrap(),
        );
        let process = follower.process.as_mut().unwrap();
        if process.leader.replace(from.member) != Some(from.member) || to.term != from.term {
            (process.writing, process.connected_at) = (None, self.now);
        }
        (process.heard_at, to.term) = (self.now, from.term);
        while to
            .log
            .last()
            .is_some_and(|last| from.log.get(to.log.len() - 1) != Some(last))
        {
            to.log.pop();
        }
        let write = match follower.write_delay {
            delay if to.log.is_empty() => (self.now + delay + self.snapshot_time, from.applied),
            Duration::ZERO => (self.now, from.log.len().min(to.log.len() + CATCH_UP_RATE)),
            delay => (self.now + delay, from.log.len()),
        };
        process.writing.get_or_insert(write);
        if let Some((_, length)) = process.writing.take_if(|(end, _)| *end <= self.now) {
            to.log.extend(&from.log[to.log.len()..length]);
        }
    }

    /// Returns true if the voters that `agree` are a majority in `host`'s configuration. A server that can swap members
    /// needs a majority of a pending configuration too.
    fn is_quorum(&self, host: HostIndex, agrees: impl Fn(MemberId, HostIndex) -> bool) -> bool {
        let Data { log, applied, .. } = self.data(host);
        let (current, pending) = (log[applied - 1].version, log[log.len() - 1].version);
        let is_joint = self.kind == ServerKind::ZooKeeper && pending != current;
        is_majority(&self.configurations[current], &agrees)
            && (!is_joint || is_majority(&self.configurations[pending], &agrees))
    }

    /// Appends an entry that changes no data through `host`'s server, and returns its index.
    pub(super) fn write(&mut self, host: HostIndex) -> Option<usize> {
        let leader = self.leader_of(host)?;
        self.append(leader, None);
        Some(self.data(leader).last_index())
    }

    /// Proposes a configuration to the `leader`. Returns the version that it will have.
    pub(super) fn propose(
        &mut self,
        leader: HostIndex,
        new: Configuration,
    ) -> Result<usize, &'static str> {
        let (version, old) = self.applied_configuration(leader).unwrap();
        let Data {
            log, applied, term, ..
        } = self.data(leader);
        if log[log.len() - 1].version != version || log[applied - 1].term != *term {
            return Err("another change is in progress");
        }
        self.check_change(leader, old, &new)?;
        self.configurations.push(new);
        self.append(leader, Some(self.configurations.len() - 1));
        Ok(self.configurations.len() - 1)
    }

    fn check_change(
        &self,
        leader: HostIndex,
        old: &Configuration,
        new: &Configuration,
    ) -> Result<(), &'static str> {
        let is_connected = |id, peer| {
            // The connections of a server with a hung disk stay open.
            self.runs(id, peer)
                && self.connects(leader, peer)
                && (peer == leader || self.now >= self.process(peer).connected_at + HEALTH_INTERVAL)
        };
        if new.len() - voters(new).count() > self.kind.abilities().changes.unwrap().learner_room {
            return Err("too many learner members in cluster");
        }
        if self.kind == ServerKind::ZooKeeper
            && !is_majority(new, |id, peer| self.reaches(leader, id, peer))
        {
            return Err("no quorum of the new configuration is connected");
        }
        let mut new_voters =
            voters(new).filter(|(id, _)| old.get(id).is_none_or(|seat| !seat.is_voter));
        if self.kind == ServerKind::WithoutProgress
            && new_voters.any(|(id, peer)| !self.works(id, peer))
        {
            return Err("the learner has not caught up");
        }
        if self.kind != ServerKind::Etcd {
            return Ok(());
        }
        let urls = BTreeSet::from_iter(new.values().map(Seat::listed_address));
        if urls.len() < new.len() {
            return Err("Peer URLs already exists");
        }
        let removes_live =
            voters(old).any(|(id, peer)| !new.contains_key(&id) && is_connected(id, peer));
        if new.len() > old.len() && !voters(old).all(|(id, peer)| is_connected(id, peer))
            || removes_live && !is_majority(new, is_connected)
        {
            return Err("unhealthy cluster");
        }
        let stored = |peer: HostIndex| self.servers[peer].data.as_ref().map_or(0, Data::last_index);
        let mut promoted =
            voters(new).filter(|(id, _)| old.get(id).is_some_and(|seat| !seat.is_voter));
        if promoted.any(|(_, peer)| stored(peer) * 10 < stored(leader) * 9) {
            return Err("can only promote a learner member which is in sync with leader");
        }
        Ok(())
    }

    /// Asks the leader that `host` follows to hand over to the voter `to`.
    pub(super) fn move_leadership(
        &mut self,
        host: HostIndex,
        to: MemberId,
    ) -> Result<(), &'static str> {
        let leader = self
            .leader_of(host)
            .filter(|leader| self.leader == Some(*leader))
            .ok_or("no leader")?;
        let (_, peer) = self
            .voters()
            .find(|(id, _)| *id == to)
            .ok_or("bad leader transferee")?;
        if !self.reaches(leader, to, peer)
            || self.data(peer).position() < self.data(leader).position()
        {
            return Err("request timed out");
        }
        self.process_mut(leader).leader = None;
        if self.is_quorum(peer, |id, voter| self.reaches(peer, id, voter)) {
            self.elect(peer);
        }
        Ok(())
    }

    /// Returns an id that no member has had.
    pub(super) fn unused_id(&self) -> MemberId {
        self.configurations
            .iter()
            .flat_map(BTreeMap::keys)
            .max()
            .unwrap()
            + 1
    }

    /// Returns the version of the committed configuration.
    pub(super) fn version(&self) -> usize {
        self.committed[self.committed.len() - 1].version
    }

    /// Returns the committed configuration.
    pub(super) fn configuration(&self) -> &Configuration {
        &self.configurations[self.version()]
    }

    /// Returns the voters of the committed configuration.
    pub(super) fn voters(&self) -> impl Iterator<Item = (MemberId, HostIndex)> {
        voters(self.configuration())
    }

    /// Returns the configuration that a server has applied, with its version.
    pub(super) fn applied_configuration(&self, host: HostIndex) -> Option<(usize, &Configuration)> {
        let data = self.servers[host].data.as_ref()?;
        let version = data.log.get(data.applied.checked_sub(1)?)?.version;
        Some((version, &self.configurations[version]))
    }

    /// Returns the leader to which `host`'s server can forward a request.
    pub(super) fn leader_of(&self, host: HostIndex) -> Option<HostIndex> {
        let id = self.servers[host].process.as_ref()?.leader?;
        let leader = self.configuration().get(&id)?.host;
        (self.is_active(host) && self.reaches(host, id, leader) && self.leads(leader))
            .then_some(leader)
    }

    /// Returns true if the member replicates from a leader that has a majority.
    pub(super) fn works(&self, id: MemberId, host: HostIndex) -> bool {
        self.leader
            .is_some_and(|leader| self.reaches(leader, id, host))
            && self.answers(host)
    }

    /// Returns true if a write that needs this member must wait for more than a tick.
    pub(super) fn is_catching_up(&self, host: HostIndex) -> bool {
        self.leader.is_some_and(|leader| {
            self.data(host).last_index() + CATCH_UP_RATE < self.data(leader).last_index()
        })
    }

    /// Returns the time that a new member still needs for its snapshot, as of its last contact with the leader.
    pub(super) fn snapshot_time_left(&self, host: HostIndex) -> Option<Duration> {
        let process = self.servers[host]
            .process
            .as_ref()
            .filter(|_| self.data(host).log.is_empty())?;
        Some(process.writing?.0.saturating_sub(process.heard_at))
    }

    /// Returns true if the server responds to clients.
    pub(super) fn answers(&self, host: HostIndex) -> bool {
        self.servers[host]
            .process
            .as_ref()
            .is_some_and(|process| process.is_serving)
    }

    /// Returns true if `host` has intact data of the member.
    pub(super) fn holds(&self, id: MemberId, host: HostIndex) -> bool {
        self.servers[host]
            .data
            .as_ref()
            .is_some_and(|data| data.member == id && !data.is_corrupt)
    }

    /// Returns true if a committed entry was overwritten, or is in no intact data directory.
    pub(super) fn has_lost_writes(&self) -> bool {
        let is_complete = |data: &Data| {
            !data.is_corrupt && data.log.get(self.committed.len() - 1) == self.committed.last()
        };
        self.has_diverged
            || !self
                .servers
                .iter()
                .filter_map(|server| server.data.as_ref())
                .any(is_complete)
    }

    /// Returns true if the member `id` on `peer` responds to Raft messages from `host`.
    pub(super) fn reaches(&self, host: HostIndex, id: MemberId, peer: HostIndex) -> bool {
        self.is_active(peer) && self.holds(id, peer) && self.connects(host, peer)
    }

    pub(super) fn runs(&self, id: MemberId, host: HostIndex) -> bool {
        self.servers[host].process.is_some() && self.holds(id, host)
    }

    /// Returns false if the host is a member, and is listed at an address that it no longer has.
    pub(super) fn is_registered(&self, host: HostIndex) -> bool {
        let Some(address) = self.servers[host].moved_to else {
            return true;
        };
        let mut seats = self.configuration().values();
        seats.all(|seat| seat.host != host || seat.address == address)
    }

    /// As in etcd, messages pass both ways if either server can dial the other.
    fn connects(&self, host: HostIndex, peer: HostIndex) -> bool {
        let has_address = host == peer || self.is_registered(host) || self.is_registered(peer);
        has_address && !self.cuts.contains(&(host, peer))
    }

    fn is_active(&self, host: HostIndex) -> bool {
        self.servers[host].process.is_some() && !self.servers[host].is_hung
    }

    fn leads(&self, host: HostIndex) -> bool {
        self.process(host).leader == Some(self.data(host).member)
    }

    pub(super) fn data(&self, host: HostIndex) -> &Data {
        self.servers[host].data.as_ref().unwrap()
    }

    fn data_mut(&mut self, host: HostIndex) -> &mut Data {
        self.servers[host].data.as_mut().unwrap()
    }

    pub(super) fn process(&self, host: HostIndex) -> &Process {
        self.servers[host].process.as_ref().unwrap()
    }

    fn process_mut(&mut self, host: HostIndex) -> &mut Process {
        self.servers[host].process.as_mut().unwrap()
    }
}

pub(super) fn cluster_of(member: MemberId) -> ClusterNumber {
    member / IDS_PER_CLUSTER
}

pub(super) fn first_member(cluster: ClusterNumber) -> MemberId {
    cluster * IDS_PER_CLUSTER + 1
}

pub(super) fn member_at(members: &Configuration, host: HostIndex) -> Option<MemberId> {
    members
        .iter()
        .find(|(_, seat)| seat.host == host)
        .map(|(id, _)| *id)
}

pub(super) fn voters(members: &Configuration) -> impl Iterator<Item = (MemberId, HostIndex)> {
    members
        .iter()
        .filter(|(_, seat)| seat.is_voter)
        .map(|(id, seat)| (*id, seat.host))
}

pub(super) fn is_majority(
    members: &Configuration,
    agrees: impl Fn(MemberId, HostIndex) -> bool,
) -> bool {
    voters(members)
        .map(|(id, host)| if agrees(id, host) { 1 } else { -1 })
        .sum::<i32>()
        > 0
}

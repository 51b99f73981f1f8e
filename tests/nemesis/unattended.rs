//! Runs unattended scenarios: the agents have their default repair settings, and no operator command is issued. After
//! each phase the cluster must regain its full fault tolerance, and at the end each voter must have every acknowledged
//! write.

use std::{collections::BTreeSet, path::Path, sync::mpsc, time::Duration};

use rand::{SeedableRng as _, rngs::StdRng, seq::IndexedRandom as _};
use serde_json::Value;

use crate::{
    background_threads::{BackgroundThreads, Pace},
    fault_schedule::{FaultTarget, NemesisFault, ScheduledFault},
    history::poll_agent,
    host::NemesisHost,
    http::request_etcd,
    obedient_operator::ObedientOperator,
    repair_times,
    run::NemesisRun,
    unattended_scenario::{
        HostFault, Interruption, UnattendedPhase, UnattendedScenario, VictimRole,
    },
    writes::{self, AcknowledgedWrite},
};

/// Timeout for a phase. The longest default wait that applies is two minutes, for a learner that is down.
pub(crate) const PHASE_TIMEOUT_MS: u64 = 240_000;
/// The default of `--replace-failed`, which extends the timeout if a host is lost and there is no spare.
const REPLACE_FAILED_MS: u64 = 600_000;
/// Time for which the cluster must stay healthy before a phase ends. It exceeds the agents' polling interval.
pub(crate) const STABLE_MS: u64 = 3_000;
const CHECK_INTERVAL_MS: u64 = 1_000;
const SUPERVISION_INTERVAL: Duration = Duration::from_millis(200);

/// Runs a scenario in its own directory; on failure, prints the violations and the history.
pub(crate) fn run_scenario(scenario: &UnattendedScenario, place: &Path) {
    print!("{scenario}");
    let (events, incoming) = mpsc::sync_channel(10_000);
    let mut cluster = UnattendedCluster::new(NemesisRun::new(&scenario.schedule, place, incoming));
    let threads = BackgroundThreads::start(&cluster.run, &events, Pace::SLOW);
    let outcome = cluster.run_phases(scenario);
    let writes = threads.stop();
    let mut findings =
        outcome.map_or_else(|finding| vec![finding], |()| cluster.check_writes(&writes));
    findings.extend(cluster.run.record().find_split_brain(&writes));
    cluster
        .run
        .finish(scenario, "0 commands", writes.len(), findings);
}

pub(crate) struct UnattendedCluster<'a> {
    pub(crate) run: NemesisRun<'a>,
    /// The hosts that have been started and have not failed permanently.
    pub(crate) live_hosts: BTreeSet<usize>,
    used_hosts: usize,
    /// The faults that have not ended.
    faults: Vec<PendingFault>,
    pub(crate) operator: Option<ObedientOperator>,
    rng: StdRng,
}

struct PendingFault {
    host: usize,
    step: ScheduledFault,
    has_begun: bool,
    /// The host until whose removal the fault lasts, instead of for the step's duration.
    awaits_removal: Option<usize>,
}

/// The hosts of etcd's members.
#[derive(Debug)]
pub(crate) struct MemberHosts {
    voters: BTreeSet<usize>,
    learners: BTreeSet<usize>,
}

impl<'a> UnattendedCluster<'a> {
    pub(crate) fn new(mut run: NemesisRun<'a>) -> Self {
        run.nodes
            .iter_mut()
            .for_each(|node| node.hold(FaultTarget::Both));
        let rng = StdRng::seed_from_u64(run.schedule.seed);
        Self {
            run,
            live_hosts: BTreeSet::new(),
            used_hosts: 0,
            faults: Vec::new(),
            operator: None,
            rng,
        }
    }

    /// Bootstraps the cluster and runs the phases, up to the first from which it does not recover.
    fn run_phases(&mut self, scenario: &UnattendedScenario) -> Result<(), String> {
        (0..scenario.schedule.expect).for_each(|_| self.start_new_host());
        let mut members = self.await_recovery(PHASE_TIMEOUT_MS, 0)?.0;
        if scenario.has_spare {
            self.start_new_host();
            members = self.await_recovery(PHASE_TIMEOUT_MS, STABLE_MS)?.0;
        }
        for phase in &scenario.phases {
            let (begin, has_spare) = (self.run.at(), !members.learners.is_empty());
            let loses_host = matches!(phase.faults[0], HostFault::Replace | HostFault::Return(_));
            let timeout = PHASE_TIMEOUT_MS
                + if loses_host && !has_spare {
                    REPLACE_FAILED_MS
                } else {
                    0
                };
            self.schedule_faults(phase, &members);
            let repaired_at;
            (members, repaired_at) = self.await_recovery(timeout, STABLE_MS)?;
            println!(
                "{}",
                repair_times::line(phase, has_spare, repaired_at - begin)
            );
        }
        Ok(())
    }

    pub(crate) fn start_new_host(&mut self) {
        let host = self.used_hosts;
        self.used_hosts += 1;
        self.run.nodes[host].release(FaultTarget::Both);
        self.live_hosts.insert(host);
        self.run.note(host, "a new host");
    }

    /// Chooses the hosts for a phase's faults and disturbances, and schedules them.
    fn schedule_faults(&mut self, phase: &UnattendedPhase, members: &MemberHosts) {
        let (at, hosts) = (self.run.at(), self.run.nodes.len());
        let mut unaffected: Vec<usize> = self.live_hosts.iter().copied().collect();
        let leader = members.voters.iter().copied().find(|host| is_leader(*host));
        let mut preferred = match phase.victim {
            VictimRole::Leader => leader,
            VictimRole::Follower => None,
            VictimRole::Spare => members.learners.first().copied(),
        };
        let peer = |host| {
            *leader
                .iter()
                .chain(&members.voters)
                .find(|other| **other != host)
                .unwrap()
        };
        for fault in &phase.faults {
            let is_follower = |host: &usize| members.voters.contains(host) && Some(*host) != leader;
            let followers: Vec<usize> = unaffected.iter().copied().filter(is_follower).collect();
            let host = preferred
                .take()
                .unwrap_or(*followers.choose(&mut self.rng).unwrap());
            unaffected.retain(|other| *other != host);
            if let Some(leader) = leader.filter(|_| phase.kills_leader_agent) {
                unaffected.retain(|other| *other != leader);
                let fault = NemesisFault::Down {
                    host: leader,
                    part: FaultTarget::Agent,
                    term: false,
                };
                let step = ScheduledFault {
                    at_ms: at,
                    for_ms: 0,
                    fault,
                };
                self.faults.push(PendingFault {
                    host: leader,
                    step,
                    has_begun: false,
                    awaits_removal: Some(host),
                });
            }
            match *fault {
                HostFault::Outage {
                    how: Interruption::LateMount,
                    for_ms,
                } if !self.run.nodes[host].disks.is_volume_recorded() => {
                    self.schedule(
                        host,
                        NemesisFault::Down {
                            host,
                            part: FaultTarget::Both,
                            term: false,
                        },
                        at,
                        Some(for_ms),
                    );
                }
                HostFault::Outage { how, for_ms } => {
                    self.schedule(host, how.on(host, peer(host), hosts), at, Some(for_ms))
                }
                HostFault::Lose { part, for_ms } => {
                    self.schedule(host, NemesisFault::Wipe { host, part }, at, Some(for_ms));
                }
                HostFault::Replace => {
                    let fault = Interruption::Crash(FaultTarget::Both).on(host, peer(host), hosts);
                    self.run.begin_step(
                        host,
                        &ScheduledFault {
                            at_ms: at,
                            for_ms: 0,
                            fault,
                        },
                    );
                    self.live_hosts.remove(&host);
                    self.start_new_host();
                }
                HostFault::Return(how) => {
                    self.schedule(host, how.on(host, peer(host), hosts), at, None);
                    if members.learners.is_empty() {
                        self.start_new_host();
                    }
                }
            }
        }
        for disturbance in &phase.disturbances {
            let host = *unaffected.choose(&mut self.rng).unwrap();
            let fault = disturbance.how.on(host, peer(host), hosts);
            self.schedule(
                host,
                fault,
                at + disturbance.at_ms,
                Some(disturbance.for_ms),
            );
        }
    }

    /// Schedules a fault. Without a duration, it lasts until the host has been removed.
    pub(crate) fn schedule(
        &mut self,
        host: usize,
        fault: NemesisFault,
        at_ms: u64,
        for_ms: Option<u64>,
    ) {
        let step = ScheduledFault {
            at_ms,
            for_ms: for_ms.unwrap_or(0),
            fault,
        };
        self.faults.push(PendingFault {
            host,
            step,
            has_begun: false,
            awaits_removal: for_ms.is_none().then_some(host),
        });
    }

    /// Keeps the processes running and applies the scheduled faults for one check interval.
    fn advance(&mut self) {
        let until = self.run.at() + CHECK_INTERVAL_MS;
        while self.run.at() < until {
            let (at, run) = (self.run.at(), &mut self.run);
            self.faults.retain_mut(|fault| {
                if !fault.has_begun && at >= fault.step.at_ms {
                    fault.has_begun = true;
                    run.begin_step(fault.host, &fault.step);
                    return true;
                }
                let is_over =
                    fault.awaits_removal.is_none() && at >= fault.step.at_ms + fault.step.for_ms;
                if is_over {
                    run.end_step(fault.host, &fault.step);
                }
                !is_over
            });
            self.run.supervise();
            self.run.wait_for_event(SUPERVISION_INTERVAL);
        }
    }

    /// Waits until all faults have ended and every live host has been a working member for `stable_ms`. Returns the
    /// members, and the time at which the voters were first complete.
    pub(crate) fn await_recovery(
        &mut self,
        timeout_ms: u64,
        stable_ms: u64,
    ) -> Result<(MemberHosts, u64), String> {
        let deadline = self.run.at() + timeout_ms;
        let (mut repaired_at, mut healthy_since) = (None, None);
        loop {
            self.advance();
            if let Some(operator) = &mut self.operator {
                let host = *Vec::from_iter(&self.live_hosts)
                    .choose(&mut self.rng)
                    .copied()
                    .unwrap();
                operator.act(&mut self.run, host)?;
            }
            let checked = self.members().and_then(|members| {
                let is_member =
                    |host| members.voters.contains(&host) || members.learners.contains(&host);
                for fault in &mut self.faults {
                    fault.awaits_removal.take_if(|host| !is_member(*host));
                }
                self.check_voters(&members)?;
                let repaired_at = *repaired_at.get_or_insert(self.run.at());
                self.check_settled(&members)?;
                Ok((members, repaired_at))
            });
            let at = self.run.at();
            healthy_since = checked.is_ok().then(|| healthy_since.unwrap_or(at));
            match checked {
                Ok(recovered) if healthy_since.is_some_and(|since| at >= since + stable_ms) => {
                    self.run
                        .note(0, format!("the cluster has recovered: {:?}", recovered.0));
                    return Ok(recovered);
                }
                Err(problem) if at > deadline => {
                    return Err(format!(
                        "no recovery within {} s: {problem}",
                        timeout_ms / 1_000
                    ));
                }
                Ok(_) | Err(_) => {}
            }
        }
    }

    fn is_interrupted(&self, host: usize) -> bool {
        self.faults
            .iter()
            .any(|fault| fault.host == host && fault.has_begun)
    }

    /// Reads etcd's current member list through any server that has a leader.
    fn members(&self) -> Result<MemberHosts, String> {
        let mut hosts = self
            .live_hosts
            .iter()
            .filter(|host| !self.is_interrupted(**host));
        let list = hosts
            .find_map(|host| {
                ask_etcd(*host, "/v3/cluster/member/list", r#"{"linearizable":true}"#).ok()
            })
            .ok_or("no server returns the member list")?;
        let host_of = |member: &Value| {
            let has_url = |host: &usize| member["peerURLs"][0] == NemesisHost::peer_url(*host);
            (0..self.used_hosts)
                .find(has_url)
                .unwrap_or_else(|| panic!("unknown member: {member}"))
        };
        let members = list["members"].as_array().unwrap();
        let (learners, voters): (Vec<_>, Vec<_>) =
            members.iter().partition(|it| it["isLearner"] == true);
        Ok(MemberHosts {
            voters: voters.into_iter().map(host_of).collect(),
            learners: learners.into_iter().map(host_of).collect(),
        })
    }

    /// Checks for full fault tolerance: the target number of voters, each with a working server and a healthy agent.
    fn check_voters(&self, members: &MemberHosts) -> Result<(), String> {
        let target = self.run.schedule.expect;
        if members.voters.len() != target {
            return Err(format!("expected {target} voters: {members:?}"));
        }
        let is_away =
            |host: &&usize| !self.live_hosts.contains(host) || self.is_interrupted(**host);
        if let Some(host) = members.voters.iter().find(is_away) {
            return Err(format!(
                "host {host} is down but still a voter: {members:?}"
            ));
        }
        for host in &members.voters {
            // The key does not exist, but a linearizable read needs a server that is in step with the leader.
            ask_etcd(*host, "/v3/kv/range", r#"{"key":"AA=="}"#)?;
        }
        for host in &members.voters {
            let status = poll_agent(&self.run.nodes[*host].socket())
                .map_err(|error| format!("the agent of host {host} does not answer: {error}"))?;
            if status.decision != "resume"
                || !status.reasons.is_empty()
                || status.quorum.alive.len() != target
            {
                return Err(format!("the agent of host {host} reports {status:?}"));
            }
        }
        Ok(())
    }

    /// Checks that no fault remains, and that the live hosts that do not vote are running learners.
    fn check_settled(&self, members: &MemberHosts) -> Result<(), String> {
        if let Some(fault) = self.faults.first() {
            return Err(format!("a fault has not ended: {:?}", fault.step));
        }
        let spares = &self.live_hosts - &members.voters;
        if members.learners != spares {
            return Err(format!("expected the learners {spares:?}: {members:?}"));
        }
        for host in spares {
            let status = ask_etcd(host, "/v3/maintenance/status", "{}")?;
            if status["isLearner"] != true || status["leader"].is_null() {
                return Err(format!(
                    "the spare on host {host} is not following a leader: {status}"
                ));
            }
        }
        Ok(())
    }

    /// Checks that the cluster is still healthy, and that each voter has all acknowledged writes.
    pub(crate) fn check_writes(&mut self, writes: &[AcknowledgedWrite]) -> Vec<String> {
        if writes.is_empty() {
            return vec!["no write was acknowledged".to_owned()];
        }
        let voters = match self.await_recovery(PHASE_TIMEOUT_MS, 0) {
            Ok((members, _)) => members.voters,
            Err(finding) => return vec![finding],
        };
        let check = |host: usize| match writes::read(host) {
            Ok((cluster, keys)) => writes::find_lost(host, writes, &cluster, &keys),
            Err(error) => Some(format!("the etcd of host {host} does not answer: {error}")),
        };
        voters.into_iter().filter_map(check).collect()
    }
}

fn is_leader(host: usize) -> bool {
    ask_etcd(host, "/v3/maintenance/status", "{}")
        .is_ok_and(|it| it["leader"] == it["header"]["member_id"])
}

/// Returns the body of a successful response from a host's etcd.
fn ask_etcd(host: usize, path: &str, body: &str) -> Result<Value, String> {
    match request_etcd(NemesisHost::client_addr(host), path, body) {
        Ok((200, answer)) => Ok(answer),
        other => Err(format!(
            "the etcd of host {host} answers {path} with {other:?}"
        )),
    }
}

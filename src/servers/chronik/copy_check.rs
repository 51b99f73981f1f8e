//! Compares the local server's partitions with their leaders', after its start and then every minute. `copy_rule` judges
//! each one.

use std::{collections::BTreeMap, path::PathBuf, time::Duration};

use chronik_core::{node::Endpoints, shared_state::server_start::CopyDoubt};
use chronik_os::clock::now;
use tokio::{task::spawn_blocking, time::sleep};

use super::{
    admin_api::{AdminApi, Partition, STATUS_TIMEOUT, Status},
    copy_rule::{self, Offsets, Outcome, Witnesses},
    kafka::{EARLIEST, KafkaPort, LATEST, NextMessage},
    kafka_port, log_files,
    versions::{NEWEST_TESTED, Version},
};
use crate::{default_endpoints::chronik::KAFKA, driver::Fault};

const ROUND_INTERVAL: Duration = Duration::from_mins(1);
const PASS_INTERVAL: Duration = Duration::from_millis(500);
/// The pauses as multiples of the time for a pass, which grows with the number of files.
const ROUND_PAUSE_FACTOR: u32 = 100;
const PASS_PAUSE_FACTOR: u32 = 4;
const MAX_ROUND_INTERVAL: Duration = Duration::from_hours(1);
/// The passes in a row that must find the same gap. The servers append, truncate and elect during a pass.
const GAP_PASSES: u32 = 5;
/// The same for a comparison that does not work. The copy may then count unchecked, so they outlast a server's restart.
const IMPOSSIBLE_PASSES: u32 = 40;

pub(super) struct CopyCheck {
    pub(super) me: u16,
    pub(super) local: AdminApi,
    /// The voters at the server's start.
    pub(super) voters: BTreeMap<u16, Endpoints>,
    pub(super) dir: PathBuf,
}

/// The result of a pass, from best to worst.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
enum Finding {
    Whole,
    /// The server is still copying, or a partition's leader is down.
    Open,
    /// The servers run, but the comparison does not work, for this reason.
    Impossible(String),
    /// It names the missing messages.
    Gap(String),
}

/// The end of each partition's log on its leader when the round began. A busy follower never reaches the present one.
type Targets = BTreeMap<(String, u32), i64>;

/// The two copies of a partition.
struct Pair<'a> {
    partition: &'a Partition,
    leader: &'a KafkaPort,
    local: &'a KafkaPort,
}

impl CopyCheck {
    /// Passes the doubt about the copy to `publish` after each round. `version` is that of the running server.
    pub(super) async fn run(
        &self,
        version: Option<Version>,
        publish: impl Fn(Option<CopyDoubt>),
    ) -> ! {
        let mut doubt = Some(CopyDoubt::Uncompared);
        loop {
            let (finding, took) = Box::pin(self.round()).await;
            doubt = revise(doubt, finding, version);
            publish(doubt.clone());
            sleep((took * ROUND_PAUSE_FACTOR).clamp(ROUND_INTERVAL, MAX_ROUND_INTERVAL)).await;
        }
    }

    /// Makes passes until one finds the copy whole, or a bad result is confirmed. Also returns how long the last took.
    async fn round(&self) -> (Finding, Duration) {
        let mut targets = Targets::new();
        let mut last = Finding::Open;
        let mut repeats = 0;
        loop {
            let began = now();
            let finding = match &self.local.status(STATUS_TIMEOUT).await {
                Ok(status) => self.pass(status, &mut targets).await,
                Err(_) => Finding::Open,
            };
            let took = now() - began;

            repeats = if finding == last { repeats + 1 } else { 1 };
            let is_final = match finding {
                Finding::Whole => true,
                Finding::Open => false,
                Finding::Impossible(_) => repeats >= IMPOSSIBLE_PASSES,
                Finding::Gap(_) => repeats >= GAP_PASSES,
            };
            if is_final {
                return (finding, took);
            }
            last = finding;
            sleep((took * PASS_PAUSE_FACTOR).clamp(PASS_INTERVAL, ROUND_INTERVAL)).await;
        }
    }

    async fn pass(&self, status: &Status, targets: &mut Targets) -> Finding {
        // A server that follows no leader may not know all its partitions.
        if status.leader_id.is_none() {
            return Finding::Open;
        }

        let mut by_leader = BTreeMap::<u16, Vec<&Partition>>::new();
        for partition in &status.partitions {
            if let Some(leader) = partition.leader
                && partition.replicas.contains(&self.me)
            {
                by_leader.entry(leader).or_default().push(partition);
            }
        }

        let mut worst = Finding::Whole;
        for (id, partitions) in by_leader {
            let Some(leader) = self.running_server(id, status).await else {
                worst = worst.max(Finding::Open);
                continue;
            };
            let finding = Box::pin(self.compare(&leader, &partitions, targets)).await;
            worst = worst.max(
                finding
                    .unwrap_or_else(|fault| Finding::Impossible(format!("a Kafka port {fault}"))),
            );
        }
        worst
    }

    /// Returns the Kafka port of node `id`, if that answers at the address in `status`.
    async fn running_server(&self, id: u16, status: &Status) -> Option<KafkaPort> {
        if id == self.me {
            return Some(self.port_of(id, &self.local));
        }

        let peer = self.local.peer(status.address_of(id)?).ok()?;
        peer.identify(id).await.ok()?;
        Some(self.port_of(id, &peer))
    }

    /// A voter that was added since the start is assumed to use the same port as this one.
    fn port_of(&self, id: u16, api: &AdminApi) -> KafkaPort {
        let endpoints = self.voters.get(&id).or(self.voters.get(&self.me));
        KafkaPort::beside(api, endpoints.map_or(KAFKA.port, kafka_port))
    }

    /// Compares `partitions`, which have one leader. That can be the local server, whose files must then show its messages.
    async fn compare(
        &self,
        leader: &KafkaPort,
        partitions: &[&Partition],
        targets: &mut Targets,
    ) -> Result<Finding, Fault> {
        let local = self.port_of(self.me, &self.local);
        let leader_ends = leader.offsets(partitions, LATEST).await?;
        let positions = local.offsets(partitions, LATEST).await?;

        let dir = self.dir.clone();
        let owned = Vec::from_iter(partitions.iter().copied().cloned());
        let reading = spawn_blocking(move || {
            let held = owned.iter().map(|it| log_files::held_offsets(&dir, it));
            held.collect::<Result<Vec<_>, _>>()
        });
        let held = match reading.await.unwrap_or_else(|error| Err(error.into())) {
            Ok(held) => held,
            Err(error) => {
                return Ok(Finding::Impossible(format!(
                    "its files cannot be read ({error})"
                )));
            }
        };

        // The starts come last, because each server expires old messages by itself, and moves its start first.
        let leader_starts = leader.offsets(partitions, EARLIEST).await?;
        let local_starts = local.offsets(partitions, EARLIEST).await?;

        let mut worst = Finding::Whole;
        for (&partition, held) in partitions.iter().zip(held) {
            let start = leader_starts
                .of(partition)?
                .max(local_starts.of(partition)?);
            let end = leader_ends.of(partition)?;
            let key = (partition.topic.clone(), partition.partition);
            let offsets = Offsets {
                wanted: start..end.min(*targets.entry(key).or_insert(end)),
                position: positions.of(partition)?,
                held,
            };

            let pair = Pair {
                partition,
                leader,
                local: &local,
            };
            let outcome = copy_rule::judge(offsets, &pair).await?;
            worst = worst.max(Finding::of(partition, outcome));
        }
        Ok(worst)
    }
}

impl Finding {
    fn of(partition: &Partition, outcome: Outcome) -> Self {
        let name = partition.name();
        match outcome {
            Outcome::Whole => Self::Whole,
            Outcome::Behind => Self::Open,
            Outcome::Hidden => Self::Impossible(format!(
                "its data directory does not show all messages of {name}"
            )),
            Outcome::Gap(offsets) => Self::Gap(format!(
                "the offsets {} to {} of {name}",
                offsets.start,
                offsets.end - 1
            )),
        }
    }
}

impl Witnesses for Pair<'_> {
    async fn next_on_leader(&self, offset: i64) -> Result<NextMessage, Fault> {
        self.leader.next_message(self.partition, offset).await
    }

    async fn local_offset_at(&self, timestamp: i64) -> Result<i64, Fault> {
        let offsets = self.local.offsets(&[self.partition], timestamp).await?;
        offsets.of(self.partition)
    }
}

/// Returns the doubt that remains after a round. Where no comparison works, the in-sync replicas decide alone, but only
/// in a version that is known to leave no gap when it is killed.
fn revise(
    doubt: Option<CopyDoubt>,
    finding: Finding,
    version: Option<Version>,
) -> Option<CopyDoubt> {
    let has_gap = matches!(doubt, Some(CopyDoubt::Gap(_)));
    let is_tested = version.is_some_and(|version| version <= NEWEST_TESTED);
    match finding {
        Finding::Whole => None,
        Finding::Gap(messages) => Some(CopyDoubt::Gap(messages)),
        Finding::Open => doubt,
        Finding::Impossible(_) if has_gap => doubt,
        Finding::Impossible(_) if is_tested => None,
        Finding::Impossible(why) => Some(CopyDoubt::Incomparable(why)),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_whole_copy_ends_the_doubt_about_a_gap_or_a_newer_version() {
        let gap = || Some(CopyDoubt::Gap(String::new()));
        let uncompared = || Some(CopyDoubt::Uncompared);
        let incomparable = || Some(CopyDoubt::Incomparable(String::new()));
        let impossible = || Finding::Impossible(String::new());

        for (before, finding, version, after) in [
            (uncompared(), Finding::Whole, "2.24.0", None),
            (uncompared(), impossible(), "2.23.11", None),
            (uncompared(), impossible(), "2.23.12", incomparable()),
            (None, impossible(), "dev", incomparable()),
            (None, Finding::Gap(String::new()), "2.20.7", gap()),
            (gap(), impossible(), "2.23.11", gap()),
            (gap(), Finding::Whole, "2.23.11", None),
        ] {
            let case = format!("{before:?}, {finding:?}, {version}");
            assert_eq!(
                revise(before, finding, Version::parse(version)),
                after,
                "{case}"
            );
        }
    }
}

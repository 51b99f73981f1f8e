//! Turns differences between snapshots into notices for operators. Membership changes are debounced, so that a network
//! partition produces one log line.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    time::{Duration, Instant},
};

use chronik_core::{
    bootstrap::{ClusterId, Decision, Reason},
    membership::{Member, MemberStatus, Membership, ReservedTag},
    node::{NodeId, TagKey},
    quorum::{Missing, Quorum, QuorumStatus},
    status::{Code, Progress, ServerStatus, Status},
};

use super::datacenter_notices::DatacenterOutages;
use crate::{
    notice::{self, Event, Subject, Tally},
    os::kubernetes,
    snapshot::{Discovery, LostVoters, ProviderReport, Snapshot},
};

/// Debounce delay before membership and quorum changes are logged as events. Members on one host or network fail within
/// a second of each other.
const DEBOUNCE_DELAY: Duration = Duration::from_secs(1);
/// Maximum delay before membership and quorum changes are logged as events, even if more keep arriving.
const MAX_DEBOUNCE_DELAY: Duration = Duration::from_secs(5);
/// How long the event about lost data waits for the planner's advice. It covers an election and two verdicts.
const ADVICE_TIMEOUT: Duration = Duration::from_secs(15);
/// Grace period after startup during which a missing quorum is not reported, because peers are still being discovered.
const STARTUP_GRACE: Duration = Duration::from_secs(5);
/// Number of consecutive failures after which a provider is reported as down.
const PROVIDER_FAILURE_THRESHOLD: u32 = 3;

/// A tracker that turns changes in the agent's state into events for operators. It holds the last reported state, and
/// the timing of unreported changes.
#[derive(Debug)]
pub(super) struct SnapshotDiffer {
    /// Time at which the agent started or the cluster first formed, whichever is later.
    started: Instant,
    members: Arc<Membership>,
    /// The voters that were unavailable when the last event was logged.
    missing: Vec<Missing>,
    /// Start of the current loss of quorum, if an event has been logged for it.
    quorum_lost_since: Option<Instant>,
    /// Times of the first and last membership or quorum changes that have not been logged as events yet.
    changes: Option<(Instant, Instant)>,
    /// The providers reported as down, keyed by spec, with the start of each outage.
    providers_down: BTreeMap<String, Instant>,
    /// The voters whose data loss is known, each with the time by which to log it, unless it has been logged.
    data_lost: BTreeMap<NodeId, Option<Instant>>,
    /// The voters that have already been logged as held back.
    held_back: BTreeSet<NodeId>,
    outages: DatacenterOutages,
    /// The number of working voters, while the verdict shows a quorum that gossip does not.
    hidden_quorum: Option<usize>,
}

/// The members whose status changed, grouped by new status.
#[derive(Debug, Default)]
struct MemberStatusChanges {
    joined: Vec<Subject>,
    left: Vec<Subject>,
    failed: Vec<Subject>,
    updated: Vec<Subject>,
    removed: Vec<Subject>,
    /// Time of the earliest of these status changes.
    since: Option<Instant>,
}

impl SnapshotDiffer {
    /// Creates a tracker that logs changes relative to the snapshot `first`.
    pub(super) fn new(first: &Snapshot) -> Self {
        Self {
            started: first.taken,
            members: first.membership.clone(),
            missing: Vec::new(),
            quorum_lost_since: None,
            changes: None,
            providers_down: BTreeMap::new(),
            data_lost: BTreeMap::new(),
            held_back: BTreeSet::new(),
            outages: DatacenterOutages::default(),
            hidden_quorum: None,
        }
    }

    /// Returns a notice for each voter that has lost its data, once the planner has said what can be done.
    fn data_loss_notices(&mut self, next: &Snapshot, status: &Status) -> Vec<Event> {
        let (before, now) = (std::mem::take(&mut self.data_lost), next.taken);
        let lost = status
            .voters
            .iter()
            .filter(|voter| voter.server == ServerStatus::DataLost);
        let notices = lost.filter_map(|voter| {
            let member = next.membership.members.get(&voter.id?)?;
            let due = before
                .get(&member.id)
                .copied()
                .unwrap_or(Some(now + ADVICE_TIMEOUT));
            let due = self.data_lost.entry(member.id).or_insert(due);
            let problem = status
                .problems
                .iter()
                .find(|it| it.code == Code::DataLost && it.node.as_ref() == Some(&voter.name))?;
            // An automatic repair may be over within seconds.
            let is_repair_off = status
                .problems
                .iter()
                .any(|it| matches!(it.code, Code::RepairOff | Code::Maintenance));
            let awaits_leader = next.server.is_some() && status.failures_tolerated.is_none();
            let may_wait = (is_repair_off || awaits_leader)
                && problem.next.is_none()
                && problem.advice.len() == 1;
            due.take_if(|due| *due <= now || !may_wait)?;
            let fix = [(
                "fix",
                kubernetes::platform()
                    .describe(&problem.advice)
                    .unwrap_or_default(),
            )];
            Some(Event::new(
                &notice::VOTER_DATA_LOST,
                (now, now),
                vec![subject(member)],
                None,
                &fix,
            ))
        });
        notices.collect()
    }

    /// Returns a notice for each voter whose server is newly held back.
    fn held_back_notices(&mut self, next: &Snapshot, status: &Status) -> Vec<Event> {
        let held = || {
            status
                .voters
                .iter()
                .filter_map(|voter| voter.id.zip(voter.held))
        };
        let reported = std::mem::replace(&mut self.held_back, held().map(|(id, _)| id).collect());
        let notices = held()
            .filter(|(id, _)| !reported.contains(id))
            .filter_map(|(id, held)| {
                let missing = next
                    .quorum
                    .missing
                    .iter()
                    .find(|missing| missing.id == Some(id))?;
                let subject = Subject {
                    remark: "",
                    ..missing_voter_subject(missing, &next.quorum, &next.membership)
                };
                let reason = [("reason", held.predicate.to_owned())];
                Some(Event::new(
                    &notice::VOTER_HELD_BACK,
                    (next.taken, next.taken),
                    vec![subject],
                    None,
                    &reason,
                ))
            });
        notices.collect()
    }

    /// Compares the agent state `next` with its predecessor `last`, and returns the notices that are now due.
    pub(super) fn diff(&mut self, last: &Snapshot, next: &Snapshot, status: &Status) -> Vec<Event> {
        let now = next.taken;
        let mut notices = [
            self.data_loss_notices(next, status),
            self.held_back_notices(next, status),
        ]
        .concat();
        if last.founding.index != next.founding.index {
            if is_established(next) && !is_established(last) {
                // Restart the grace period, because servers come up one at a time, as agents do.
                self.started = now;
            }
            notices.extend(decision_notices(
                &last.founding.decision,
                &next.founding.decision,
                now,
            ));
        }
        if last.discovery.index != next.discovery.index {
            notices.extend(self.provider_notices(&next.discovery, now));
        }
        let changed = last.membership.index != next.membership.index
            && !MemberStatusChanges::between(&last.membership, &next.membership, next.about.id)
                .is_empty();
        let hidden_before =
            std::mem::replace(&mut self.hidden_quorum, hidden_quorum(&next.quorum, status));
        if changed
            || hidden_before != self.hidden_quorum
            || quorum_differs(&last.quorum, &next.quorum)
        {
            let first = self.changes.map_or(now, |(first, _)| first);
            self.changes = Some((first, now));
        }
        // Wait for a pending data loss check, so that the log does not first advise starting that server.
        let is_checking = || {
            next.quorum.has_quorum()
                && !LostVoters::candidates(next)
                    .iter()
                    .all(|id| self.data_lost.contains_key(id))
        };
        let is_spreading = || self.outages.is_spreading(&self.members, &next.membership);
        let is_due = |(first, last): (Instant, Instant)| {
            now >= first + MAX_DEBOUNCE_DELAY
                || now >= last + DEBOUNCE_DELAY && !is_checking() && !is_spreading()
        };
        let is_early = !next.quorum.has_quorum()
            && self.missing.is_empty()
            && now < self.started + STARTUP_GRACE;
        if self.changes.is_some_and(is_due) && !is_early && !next.leaving {
            notices.extend(self.flush_changes(next, status));
        }
        notices
    }

    /// Returns notices for all membership and quorum changes since the previous call.
    fn flush_changes(&mut self, next: &Snapshot, status: &Status) -> Vec<Event> {
        let now = next.taken;
        let since = self.changes.take().map_or(now, |(first, _)| first);
        let before = std::mem::replace(&mut self.members, next.membership.clone());
        let MemberStatusChanges {
            mut joined,
            left,
            mut failed,
            updated,
            removed,
            since: moved,
        } = MemberStatusChanges::between(&before, &next.membership, next.about.id);
        let moved = (now, moved.unwrap_or(since));
        let datacenters = self
            .outages
            .update(&next.membership, (&mut joined, &mut failed), moved);
        let quorum_notice = self.quorum_notice(next, status, since);
        // If the quorum notice already names all failed members, their own notice is logged only at debug level.
        let is_named = |subject: &Subject| {
            quorum_notice
                .iter()
                .any(|notice| notice.subjects.iter().any(|named| named.id == subject.id))
        };
        let is_covered = !failed.is_empty() && failed.iter().all(is_named);
        let about = |row, subjects: Vec<Subject>| {
            (!subjects.is_empty()).then(|| Event::new(row, moved, subjects, None, &[]))
        };
        let failed = about(&notice::FAILED, failed).map(|notice| Event {
            level: if is_covered {
                tracing::Level::DEBUG
            } else {
                notice.level
            },
            ..notice
        });
        let members = [
            about(&notice::JOINED, joined),
            about(&notice::LEFT, left),
            failed,
            about(&notice::UPDATED, updated),
            about(&notice::REMOVED, removed),
        ];
        datacenters
            .into_iter()
            .chain(members.into_iter().flatten())
            .chain(quorum_notice)
            .collect()
    }

    /// Returns a notice if quorum was lost or regained, or if a voter became unavailable while quorum holds.
    fn quorum_notice(
        &mut self,
        next: &Snapshot,
        assessed: &Status,
        since: Instant,
    ) -> Option<Event> {
        let (now, quorum) = (next.taken, &next.quorum);
        let before = std::mem::replace(&mut self.missing, missing_voters(quorum));
        let (status, alive) = self
            .hidden_quorum
            .map_or((quorum.status, quorum.voters_alive), |it| {
                (QuorumStatus::Quorate, it)
            });
        let tally = Tally {
            voters: quorum.voters,
            alive,
            required: quorum.required,
        };
        let build_notice = |row, missing: &[&Missing], since, more: &[(&str, String)]| {
            let subjects = missing
                .iter()
                .map(|missing| missing_voter_subject(missing, quorum, &next.membership));
            let steps =
                assessed.first_steps(&Vec::from_iter(missing.iter().map(|it| it.name.as_str())));
            let fix = kubernetes::platform()
                .describe(&steps)
                .map(|fix| ("fix", fix));
            Event::new(
                row,
                (now, since),
                subjects.collect(),
                Some(tally),
                &[more, fix.as_slice()].concat(),
            )
        };
        let has_agent = |missing: &&Missing| {
            missing.status.is_some_and(|status| status.is_active()) && !quorum.stale
        };
        let has_lost_data = |missing: &&Missing| {
            missing
                .id
                .is_some_and(|id| self.data_lost.contains_key(&id) || self.held_back.contains(&id))
        };
        let is_cut_off =
            |missing: &&Missing| missing.id.is_some_and(|id| self.outages.contains(id));
        match (status, self.quorum_lost_since) {
            (QuorumStatus::Lost, None) => {
                let all: Vec<&Missing> = self.missing.iter().collect();
                let since = all
                    .iter()
                    .filter_map(|missing| missing.since)
                    .max()
                    .unwrap_or(since);
                self.quorum_lost_since = Some(since);
                let row = match (all.is_empty(), quorum.stale) {
                    (true, _) => &notice::QUORUM_UNKNOWN,
                    (false, true) => &notice::QUORUM_NOT_VISIBLE,
                    (false, false) if all.iter().any(has_lost_data) => &notice::QUORUM_DATA_LOST,
                    (false, false) if all.iter().all(has_agent) => {
                        &notice::QUORUM_LOST_SERVERS_UNRESPONSIVE
                    }
                    (false, false) if all.iter().any(is_cut_off) => &notice::QUORUM_CUT_OFF,
                    (false, false) => &notice::QUORUM_LOST,
                };
                Some(build_notice(
                    row,
                    &all,
                    since,
                    &[("reason", quorum.reasons.join("; "))],
                ))
            }
            (QuorumStatus::Quorate, Some(lost)) => {
                self.quorum_lost_since = None;
                Some(build_notice(
                    &notice::QUORUM_RESTORED,
                    &[],
                    now,
                    &[("lasted", format_elapsed(lost, now))],
                ))
            }
            (QuorumStatus::Quorate, None) => {
                let is_new =
                    |missing: &&Missing| !before.iter().any(|known| known.name == missing.name);
                let has_failed = |missing: &&Missing| missing.status != Some(MemberStatus::Left);
                let mut new: Vec<&Missing> = self
                    .missing
                    .iter()
                    .filter(is_new)
                    .filter(has_failed)
                    .collect();
                // Data loss has its own notice, and restarting the server would not help.
                new.retain(|missing| !has_lost_data(missing));
                let since = new
                    .iter()
                    .filter_map(|missing| missing.since)
                    .min()
                    .unwrap_or(since);
                let row = if new.iter().all(has_agent) {
                    &notice::VOTER_SERVER_UNRESPONSIVE
                } else if new.iter().all(is_cut_off) {
                    &notice::VOTER_CUT_OFF
                } else {
                    &notice::VOTER_FAILED
                };
                (!new.is_empty()).then(|| build_notice(row, &new, since, &[]))
            }
            (QuorumStatus::Forming | QuorumStatus::Conflict | QuorumStatus::Lost, _) => None,
        }
    }

    /// Returns notices for providers that keep failing or have recovered.
    fn provider_notices(&mut self, discovery: &Discovery, now: Instant) -> Vec<Event> {
        self.providers_down.retain(|spec, _| {
            discovery
                .providers
                .iter()
                .any(|report| report.spec == *spec)
        });
        let mut notices = Vec::new();
        for report in &discovery.providers {
            let ProviderReport {
                provider,
                spec,
                failures,
                error,
                addrs,
                answered,
                ..
            } = report;
            let provider = ("provider", (*provider).to_owned());
            match (self.providers_down.get(spec).copied(), error) {
                (None, Some(error)) if *failures >= PROVIDER_FAILURE_THRESHOLD => {
                    let since = answered.unwrap_or(self.started);
                    self.providers_down.insert(spec.clone(), since);
                    let counts = [
                        ("failures", failures.to_string()),
                        ("known", addrs.len().to_string()),
                    ];
                    let more = [&[provider, ("reason", error.clone())], &counts[..]].concat();
                    notices.push(Event::new(
                        &notice::PROVIDER_FAILED,
                        (now, since),
                        vec![],
                        None,
                        &more,
                    ));
                }
                (Some(since), None) => {
                    self.providers_down.remove(spec);
                    let more = [provider, ("lasted", format_elapsed(since, now))];
                    notices.push(Event::new(
                        &notice::PROVIDER_RECOVERED,
                        (now, now),
                        vec![],
                        None,
                        &more,
                    ));
                }
                (None, _) | (Some(_), Some(_)) => {}
            }
        }
        notices
    }
}

/// Returns the number of working voters, if the servers have a quorum although too few of their agents are alive.
fn hidden_quorum(quorum: &Quorum, status: &Status) -> Option<usize> {
    let working = status
        .voters
        .iter()
        .filter(|voter| voter.progress == Some(Progress::Current))
        .count();
    (quorum.status == QuorumStatus::Lost
        && status.is_writable == Some(true)
        && working >= quorum.required)
        .then_some(working)
}

fn is_established(snapshot: &Snapshot) -> bool {
    snapshot
        .founding
        .cluster
        .as_ref()
        .is_some_and(|cluster| cluster.established)
}

impl MemberStatusChanges {
    /// Returns the members, other than `me`, that joined, restarted, left or failed. Becoming suspect does not count.
    /// Also returns the members that were updated or removed.
    fn between(before: &Membership, after: &Membership, me: NodeId) -> Self {
        let mut changed = Self::default();
        for member in after.members.values().filter(|member| member.id != me) {
            let known = before.members.get(&member.id);
            let was = known.map(|known| (known.status.is_active(), known.status, known.epoch));
            let list = match (was, member.status) {
                (Some((true, _, epoch)), MemberStatus::Alive | MemberStatus::Suspect)
                    if epoch == member.epoch =>
                {
                    continue;
                }
                (Some((_, status, _)), now) if status == now && !now.is_active() => continue,
                // Ignore a member that had already failed or left when this node first learned of it.
                (None, MemberStatus::Failed | MemberStatus::Left) => continue,
                (_, MemberStatus::Alive | MemberStatus::Suspect) => &mut changed.joined,
                (_, MemberStatus::Failed) => &mut changed.failed,
                (_, MemberStatus::Left) => &mut changed.left,
            };
            list.push(subject(member));
            changed.since = changed.since.into_iter().chain([member.since]).min();
        }

        for known in before.members.values() {
            match after.members.get(&known.id) {
                Some(member) if is_updated(known, member) => changed.updated.push(subject(member)),
                Some(_) => {}
                None => changed.removed.push(subject(known)),
            }
        }
        changed
    }

    fn is_empty(&self) -> bool {
        self.since.is_none() && self.updated.is_empty() && self.removed.is_empty()
    }
}

/// Returns true if a member has changed what it offers to clients. A restart is reported as a join instead.
fn is_updated(before: &Member, after: &Member) -> bool {
    fn visible_tags(member: &Member) -> impl Iterator<Item = (&TagKey, &String)> {
        let is_visible = |key: &TagKey| {
            !ReservedTag::is_internal(key) || key.as_str() == ReservedTag::Checks.name()
        };
        member.tags.iter().filter(move |(key, _)| is_visible(key))
    }

    if before.epoch != after.epoch || Arc::ptr_eq(&before.metadata, &after.metadata) {
        return false;
    }
    before.endpoints != after.endpoints || !visible_tags(before).eq(visible_tags(after))
}

fn subject(member: &Member) -> Subject {
    Subject {
        id: Some(member.id),
        name: member.name.to_string(),
        addr: Some(member.addr),
        status: Some(member.status),
        remark: "",
    }
}

fn missing_voter_subject(missing: &Missing, quorum: &Quorum, membership: &Membership) -> Subject {
    let member = missing.id.and_then(|id| membership.members.get(&id));
    let remark = match missing.status {
        Some(MemberStatus::Failed) => "",
        Some(MemberStatus::Left) => "it left",
        Some(MemberStatus::Alive | MemberStatus::Suspect) if quorum.stale => "",
        Some(MemberStatus::Alive | MemberStatus::Suspect) => "its server is unresponsive",
        None => "not seen since this agent started",
    };
    let name = missing.name.clone();
    Subject {
        id: missing.id,
        name,
        addr: member.map(|member| member.addr),
        status: missing.status,
        remark,
    }
}

/// Returns the unavailable voters. The list is empty while the cluster is forming or in conflict.
fn missing_voters(quorum: &Quorum) -> Vec<Missing> {
    match quorum.status {
        QuorumStatus::Quorate | QuorumStatus::Lost => quorum.missing.clone(),
        QuorumStatus::Forming | QuorumStatus::Conflict => Vec::new(),
    }
}

fn quorum_differs(one: &Quorum, other: &Quorum) -> bool {
    let names = |quorum: &Quorum| -> BTreeSet<String> {
        missing_voters(quorum)
            .into_iter()
            .map(|missing| missing.name)
            .collect()
    };
    one.index != other.index && (one.status != other.status || names(one) != names(other))
}

/// Returns the operator notices for a change in the decision on how the local server should start: one if the kind of
/// decision or its cluster changed, and one for each new conflict.
fn decision_notices(before: &Decision, after: &Decision, now: Instant) -> Vec<Event> {
    if before == after {
        return Vec::new();
    }
    let mut notices = Vec::new();
    let (name, cluster) = summarize_decision(after);
    if summarize_decision(before) != (name, cluster) {
        let cluster = cluster
            .map(|id| format!(", cluster {id}"))
            .unwrap_or_default();
        let more = [("decision", name.to_owned()), ("cluster", cluster)];
        notices.push(Event::new(
            &notice::DECISION,
            (now, now),
            vec![],
            None,
            &more,
        ));
    }
    if let Decision::Conflict(conflict) = after {
        let known = match before {
            Decision::Conflict(before) => before.reasons.as_slice(),
            Decision::Wait { .. }
            | Decision::Bootstrap(_)
            | Decision::Resume(_)
            | Decision::Join(_) => &[],
        };
        let is_new = |reason: &&Reason| !known.contains(reason);
        notices.extend(conflict.reasons.iter().filter(is_new).map(|reason| {
            let more = [
                ("reason", reason.sentence()),
                ("remedy", reason.remedy()),
                ("code", reason.code().to_owned()),
            ];
            Event::new(&notice::CONFLICT, (now, now), vec![], None, &more)
        }));
    }
    notices
}

/// Returns the name of a bootstrap decision, such as `wait` or `join`, and the id of the cluster that it refers to, if
/// any.
fn summarize_decision(decision: &Decision) -> (&'static str, Option<ClusterId>) {
    match decision {
        Decision::Wait { .. } => ("wait", None),
        Decision::Bootstrap(group) => ("bootstrap", Some(group.cluster_id)),
        Decision::Resume(group) => ("resume", Some(group.cluster_id)),
        Decision::Join(group) => ("join", Some(group.cluster_id)),
        Decision::Conflict(_) => ("conflict", None),
    }
}

/// Formats the time since `since` in whole seconds, with a minimum of one.
fn format_elapsed(since: Instant, now: Instant) -> String {
    let seconds = now.saturating_duration_since(since).as_secs().max(1);
    humantime::format_duration(Duration::from_secs(seconds)).to_string()
}

//! Turns differences between snapshots into notices for operators. Membership changes are debounced, so that a network
//! partition produces one log line.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    time::{Duration, Instant},
};

use chronik_core::{
    bootstrap::{ClusterId, Decision, Reason},
    membership::{MemberStatus, Membership},
    node::NodeId,
    quorum::{Missing, Quorum, QuorumStatus},
    view::member_events::{self, MemberChange},
};
use chronik_rules::status::{Advice, Code, Problem, Progress, ServerStatus, Status, Task};

use super::datacenter_notices::DatacenterOutages;
use crate::{
    notice::{self, Event, EventTemplate, Subject, Tally},
    platform,
    snapshot::{Discovery, LostVoters, Snapshot},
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
pub(crate) struct SnapshotDiffer {
    /// Time at which the agent started or the cluster first formed, whichever is later.
    started: Instant,
    /// The membership at the time of the last notices about members.
    members: Arc<Membership>,
    /// The voters that were unavailable when the last event was logged.
    missing: Vec<Missing>,
    /// Start of the current loss of quorum, if an event has been logged for it.
    quorum_lost_since: Option<Instant>,
    /// Times of the first and last membership or quorum changes that have not been logged as events yet.
    changes: Option<(Instant, Instant)>,
    /// The providers reported as down, keyed by spec, with the start of each outage.
    providers_down: BTreeMap<String, Instant>,
    /// The voters that are known to have lost their data, each with the state of the notice about that.
    data_lost: BTreeMap<NodeId, DataLossNotice>,
    /// The voters that have already been logged as held back.
    held_back: BTreeSet<NodeId>,
    outages: DatacenterOutages,
    /// The number of working voters, while the verdict shows a quorum that gossip does not.
    hidden_quorum: Option<usize>,
}

/// The state of the notice about one voter's data loss.
#[derive(Debug, Clone, Copy)]
enum DataLossNotice {
    /// The notice may wait for the planner's advice until this time.
    DueBy(Instant),
    Logged,
}

/// The members whose status changed, grouped by new status.
#[derive(Debug, Default)]
struct MemberStatusChanges {
    joined: Vec<Subject>,
    left: Vec<Subject>,
    failed: Vec<Subject>,
    updated: Vec<Subject>,
    removed: Vec<Subject>,
    /// Time of the earliest change in `joined`, `left` and `failed`, or `None` if there was none.
    since: Option<Instant>,
}

impl SnapshotDiffer {
    /// Creates a tracker that logs changes relative to the snapshot `first`.
    pub(crate) fn new(first: &Snapshot) -> Self {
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

    /// Returns a notice for each voter that has lost its data and has not been reported yet. The notice includes a fix,
    /// so it waits until the status lists the problem, and for up to [`ADVICE_TIMEOUT`] for the planner's advice.
    fn data_loss_notices(&mut self, next: &Snapshot, status: &Status) -> Vec<Event> {
        let now = next.taken;
        // The map is rebuilt, so that a voter that has data again is forgotten.
        let before = std::mem::take(&mut self.data_lost);

        let mut notices = Vec::new();
        for voter in &status.voters {
            if voter.server != ServerStatus::DataLost {
                continue;
            }
            let Some(member) = voter.id.and_then(|id| next.membership.members.get(&id)) else {
                continue;
            };

            let known = before.get(&member.id).copied();
            let notice_state = self
                .data_lost
                .entry(member.id)
                .or_insert(known.unwrap_or(DataLossNotice::DueBy(now + ADVICE_TIMEOUT)));
            let DataLossNotice::DueBy(deadline) = *notice_state else {
                continue;
            };

            // The fix comes from the problem that the status lists for this voter. Until there is one, the notice
            // waits.
            let problem = status.problems.iter().find(|problem| {
                problem.code == Code::DataLost && problem.node.as_ref() == Some(&voter.name)
            });
            let Some(problem) = problem else {
                continue;
            };
            // The notice waits for a missing plan only while repair is off or the cluster is unavailable. At any other
            // time it is logged at once, because an automatic repair could end during the wait.
            if now < deadline && awaits_advice(problem, next, status) {
                continue;
            }

            *notice_state = DataLossNotice::Logged;
            let fix = platform::current().describe(&problem.advice);
            notices.push(Event::new(
                &notice::VOTER_DATA_LOST,
                (now, now),
                vec![Subject::of(member)],
                None,
                &[("fix", fix.unwrap_or_default())],
            ));
        }
        notices
    }

    /// Returns a notice for each voter whose server is newly held back.
    fn held_back_notices(&mut self, next: &Snapshot, status: &Status) -> Vec<Event> {
        // The set is rebuilt, so that a voter is reported again if it is held back a second time.
        let reported = std::mem::take(&mut self.held_back);

        let mut notices = Vec::new();
        for voter in &status.voters {
            // `held` is the reason why the voter's agent does not let its server start.
            let Some((id, fault)) = voter.id.zip(voter.held) else {
                continue;
            };
            self.held_back.insert(id);
            if reported.contains(&id) {
                continue;
            }

            let missing = next
                .quorum
                .missing
                .iter()
                .find(|missing| missing.id == Some(id));
            // The status sets `held` only for a missing voter, so this lookup is expected to succeed. A voter that is
            // not found gets no notice, and still counts as reported.
            let Some(missing) = missing else {
                continue;
            };
            let subject = Subject {
                remark: "",
                ..missing_voter_subject(missing, &next.quorum, &next.membership)
            };
            notices.push(Event::new(
                &notice::VOTER_HELD_BACK,
                (next.taken, next.taken),
                vec![subject],
                None,
                &[("reason", fault.predicate.to_owned())],
            ));
        }
        notices
    }

    /// Compares the agent state `next` with its predecessor `last`, and returns the notices that are now due.
    pub(crate) fn diff(&mut self, last: &Snapshot, next: &Snapshot, status: &Status) -> Vec<Event> {
        let now = next.taken;
        // These come first, because they update the sets from which the notices about the quorum are chosen.
        let mut notices = self.data_loss_notices(next, status);
        notices.extend(self.held_back_notices(next, status));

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

        // Changes to the members and the quorum are only noted here, and reported once they have settled.
        let have_members_changed = last.membership.index != next.membership.index
            && !member_events::between(&last.membership, &next.membership, next.about.id)
                .is_empty();
        // This is the number of working voters if the servers have a quorum although too few of their agents are alive.
        let hidden = hidden_quorum(&next.quorum, status);
        let has_quorum_changed =
            hidden != self.hidden_quorum || quorum_differs(&last.quorum, &next.quorum);
        self.hidden_quorum = hidden;
        if have_members_changed || has_quorum_changed {
            let first = self.changes.map_or(now, |(first, _)| first);
            self.changes = Some((first, now));
        }

        // Just after the start, a missing quorum is not reported, because peers are still being discovered. That holds
        // only while no voter has been recorded as missing.
        let is_starting = next.quorum.status == QuorumStatus::Lost
            && self.missing.is_empty()
            && now < self.started + STARTUP_GRACE;
        if self.are_changes_due(next) && !is_starting && !next.leaving {
            notices.extend(self.flush_changes(next, status));
        }
        notices
    }

    /// Returns true if there are unreported changes that have settled, or have waited as long as they may.
    fn are_changes_due(&self, next: &Snapshot) -> bool {
        let Some((first_change, last_change)) = self.changes else {
            return false;
        };
        if next.taken >= first_change + MAX_DEBOUNCE_DELAY {
            return true;
        }
        if next.taken < last_change + DEBOUNCE_DELAY {
            return false;
        }

        // While a voter may still turn out to have lost its data, the changes wait. The log would otherwise first
        // advise starting that server. The candidates are the voters whose servers have no data according to gossip.
        let is_checking_data_loss = next.quorum.has_quorum()
            && LostVoters::candidates(next)
                .iter()
                .any(|id| !self.data_lost.contains_key(id));
        // The changes also wait while an outage or a recovery has reached only part of a datacenter, so that it gets
        // one notice.
        !is_checking_data_loss && !self.outages.is_spreading(&self.members, &next.membership)
    }

    /// Returns notices for all membership and quorum changes since the previous call.
    fn flush_changes(&mut self, next: &Snapshot, status: &Status) -> Vec<Event> {
        let now = next.taken;
        let first_change = self.changes.take().map_or(now, |(first, _)| first);
        let before = std::mem::replace(&mut self.members, next.membership.clone());
        let mut members = MemberStatusChanges::between(&before, &next.membership, next.about.id);
        let times = (now, members.since.unwrap_or(first_change));

        // The members that a datacenter's notice names are taken out of the lists.
        let mut notices = self.outages.update(
            &next.membership,
            &mut members.joined,
            &mut members.failed,
            times,
        );
        let quorum_notice = self.quorum_notice(next, status, first_change);

        // If the quorum notice already names all failed members, their own notice is logged only at debug level.
        let mut failed_template = notice::FAILED;
        if let Some(quorum_notice) = &quorum_notice
            && names_all(quorum_notice, &members.failed)
        {
            failed_template.level = tracing::Level::DEBUG;
        }

        for (template, subjects) in [
            (notice::JOINED, members.joined),
            (notice::LEFT, members.left),
            (failed_template, members.failed),
            (notice::UPDATED, members.updated),
            (notice::REMOVED, members.removed),
        ] {
            if !subjects.is_empty() {
                notices.push(Event::new(&template, times, subjects, None, &[]));
            }
        }
        notices.sort_by_key(Event::member_change);
        for notice in &mut notices {
            notice.attach_members(&next.membership, &before);
        }

        if let Some(quorum_notice) = quorum_notice {
            notices.push(quorum_notice);
        }
        notices
    }

    /// Returns a notice if quorum was lost or regained, or if a voter became unavailable while quorum holds.
    fn quorum_notice(
        &mut self,
        next: &Snapshot,
        status: &Status,
        first_change: Instant,
    ) -> Option<Event> {
        let missing_before = std::mem::replace(&mut self.missing, missing_voters(&next.quorum));
        // If the servers are known to have a quorum, it counts as held, although too few of their agents are alive.
        let quorum_status = if self.hidden_quorum.is_some() {
            QuorumStatus::Quorate
        } else {
            next.quorum.status
        };

        match (quorum_status, self.quorum_lost_since) {
            (QuorumStatus::Lost, None) => Some(self.note_quorum_lost(next, status, first_change)),
            (QuorumStatus::Quorate, Some(lost_since)) => {
                self.quorum_lost_since = None;
                let now = next.taken;
                let lasted = [("lasted", format_elapsed(lost_since, now))];
                Some(self.voters_notice(&notice::QUORUM_RESTORED, &[], now, &lasted, next, status))
            }
            (QuorumStatus::Quorate, None) => {
                self.voter_failure_notice(&missing_before, next, status, first_change)
            }
            // The loss has been reported already, or the cluster is still forming or in conflict.
            (QuorumStatus::Forming | QuorumStatus::Conflict | QuorumStatus::Lost, _) => None,
        }
    }

    /// Records the start of a loss of quorum, and returns the notice that fits its cause.
    fn note_quorum_lost(
        &mut self,
        next: &Snapshot,
        status: &Status,
        first_change: Instant,
    ) -> Event {
        let quorum = &next.quorum;
        // The loss is dated to the latest failure among the missing voters, or to `first_change` if none has been seen.
        let last_failure = self.missing.iter().filter_map(|voter| voter.since).max();
        let since = last_failure.unwrap_or(first_change);
        self.quorum_lost_since = Some(since);

        let missing: Vec<&Missing> = self.missing.iter().collect();
        // The first cause that applies chooses the wording: no voter is known to be missing, this node's view is
        // outdated after a pause or an isolation, a voter's data is unusable, only servers are down, or a datacenter is
        // cut off.
        let template = if missing.is_empty() {
            &notice::QUORUM_UNKNOWN
        } else if quorum.stale {
            &notice::QUORUM_NOT_VISIBLE
        } else if missing.iter().any(|voter| self.has_unusable_data(voter)) {
            &notice::QUORUM_DATA_LOST
        } else if missing.iter().all(|voter| has_live_agent(voter, quorum)) {
            &notice::QUORUM_LOST_SERVERS_UNRESPONSIVE
        } else if missing.iter().any(|voter| self.is_cut_off(voter)) {
            &notice::QUORUM_CUT_OFF
        } else {
            &notice::QUORUM_LOST
        };

        let reason = [("reason", quorum.reasons.join("; "))];
        self.voters_notice(template, &missing, since, &reason, next, status)
    }

    /// Returns a notice for the voters that have failed while quorum holds, unless they were missing before.
    fn voter_failure_notice(
        &self,
        missing_before: &[Missing],
        next: &Snapshot,
        status: &Status,
        first_change: Instant,
    ) -> Option<Event> {
        let mut failed = Vec::new();
        for voter in &self.missing {
            let is_new = !missing_before.iter().any(|known| known.name == voter.name);
            let has_left = voter.status == Some(MemberStatus::Left);
            // A voter that has left has not failed, and gets the ordinary notice about leaving. Lost or held-back data
            // has its own notice, and restarting the server would not help.
            if is_new && !has_left && !self.has_unusable_data(voter) {
                failed.push(voter);
            }
        }
        if failed.is_empty() {
            return None;
        }

        // The template chooses the fix: start the servers if all their agents run, none if all are in an unreachable
        // datacenter, whose own notice has one, and otherwise start the agents.
        let template = if failed
            .iter()
            .all(|voter| has_live_agent(voter, &next.quorum))
        {
            &notice::VOTER_SERVER_UNRESPONSIVE
        } else if failed.iter().all(|voter| self.is_cut_off(voter)) {
            &notice::VOTER_CUT_OFF
        } else {
            &notice::VOTER_FAILED
        };

        let first_failure = failed.iter().filter_map(|voter| voter.since).min();
        let since = first_failure.unwrap_or(first_change);
        Some(self.voters_notice(template, &failed, since, &[], next, status))
    }

    /// Builds a notice about `voters`, with the quorum's counts and any fix that the status advises for them.
    fn voters_notice(
        &self,
        template: &EventTemplate,
        voters: &[&Missing],
        since: Instant,
        placeholders: &[(&str, String)],
        next: &Snapshot,
        status: &Status,
    ) -> Event {
        let quorum = &next.quorum;
        let subjects = voters
            .iter()
            .map(|voter| missing_voter_subject(voter, quorum, &next.membership))
            .collect();
        let tally = Tally {
            voters: quorum.voters,
            alive: self.hidden_quorum.unwrap_or(quorum.voters_alive),
            required: quorum.required,
        };

        let names: Vec<&str> = voters.iter().map(|voter| voter.name.as_str()).collect();
        let mut placeholders = placeholders.to_vec();
        // There is a fix only if the status has advice for every one of these voters.
        let mut steps = status.first_steps(&names);
        let are_agents_down = template.cause == notice::VOTER_FAILED.cause;
        if steps.is_empty() && are_agents_down && status.has_only_agents {
            // The template's own fix would also start the servers.
            let hosts = voters.iter().map(|voter| voter.name.clone()).collect();
            steps.push(Advice::On(Task::StartAgent, hosts));
        }
        if let Some(fix) = platform::current().describe(&steps) {
            placeholders.push(("fix", fix));
        }

        Event::new(
            template,
            (next.taken, since),
            subjects,
            Some(tally),
            &placeholders,
        )
    }

    /// Returns true if the voter's server has lost its data, or is held back because of it.
    fn has_unusable_data(&self, voter: &Missing) -> bool {
        voter
            .id
            .is_some_and(|id| self.data_lost.contains_key(&id) || self.held_back.contains(&id))
    }

    /// Returns true if the voter was lost in the outage of its datacenter.
    fn is_cut_off(&self, voter: &Missing) -> bool {
        voter.id.is_some_and(|id| self.outages.contains(id))
    }

    /// Returns notices for providers that keep failing or have recovered.
    fn provider_notices(&mut self, discovery: &Discovery, now: Instant) -> Vec<Event> {
        // Forget the providers that a reload has removed.
        let reports = &discovery.providers;
        self.providers_down
            .retain(|spec, _| reports.iter().any(|report| report.spec == *spec));

        let mut notices = Vec::new();
        for report in reports {
            let provider = ("provider", report.provider.to_owned());
            let down_since = self.providers_down.get(&report.spec).copied();

            match (down_since, &report.error) {
                (None, Some(error)) if report.failures >= PROVIDER_FAILURE_THRESHOLD => {
                    // The outage is dated to the last successful poll, if there was one.
                    let since = report.answered.unwrap_or(self.started);
                    self.providers_down.insert(report.spec.clone(), since);

                    let placeholders = [
                        provider,
                        ("reason", error.clone()),
                        ("failures", report.failures.to_string()),
                        ("known", report.addrs.len().to_string()),
                    ];
                    let template = &notice::PROVIDER_FAILED;
                    notices.push(Event::new(
                        template,
                        (now, since),
                        vec![],
                        None,
                        &placeholders,
                    ));
                }
                (Some(since), None) => {
                    self.providers_down.remove(&report.spec);

                    let placeholders = [provider, ("lasted", format_elapsed(since, now))];
                    let template = &notice::PROVIDER_RECOVERED;
                    notices.push(Event::new(
                        template,
                        (now, now),
                        vec![],
                        None,
                        &placeholders,
                    ));
                }
                // The provider works, has not failed often enough yet, or has already been reported as down.
                (None, _) | (Some(_), Some(_)) => {}
            }
        }
        notices
    }
}

/// Returns true if the notice about the data loss `problem` may wait for the planner to say more.
fn awaits_advice(problem: &Problem, next: &Snapshot, status: &Status) -> bool {
    // The notice waits only while repair is off, or while the cluster is unavailable and has no leader to make a plan.
    // Otherwise an automatic repair may be over within seconds, and the loss would never be logged.
    let is_repair_off = status
        .problems
        .iter()
        .any(|other| matches!(other.code, Code::RepairOff | Code::Maintenance));
    let awaits_leader = next.server.is_some() && status.failures_tolerated.is_none();
    let has_no_plan_yet = problem.next.is_none() && problem.advice.len() == 1;

    (is_repair_off || awaits_leader) && has_no_plan_yet
}

/// Returns true if every one of `members` is a subject of `notice`.
fn names_all(notice: &Event, members: &[Subject]) -> bool {
    members
        .iter()
        .all(|member| notice.subjects.iter().any(|named| named.id == member.id))
}

/// Returns true if a missing voter's agent is known to run, so that only its server can be at fault.
fn has_live_agent(voter: &Missing, quorum: &Quorum) -> bool {
    voter.status.is_some_and(|status| status.is_active()) && !quorum.stale
}

/// Returns the number of working voters, if the servers have a quorum although too few of their agents are alive.
fn hidden_quorum(quorum: &Quorum, status: &Status) -> Option<usize> {
    let working = status
        .voters
        .iter()
        .filter(|voter| voter.progress == Some(Progress::Current))
        .count();
    let servers_have_quorum = status.is_writable == Some(true) && working >= quorum.required;

    if quorum.status == QuorumStatus::Lost && servers_have_quorum {
        Some(working)
    } else {
        None
    }
}

fn is_established(snapshot: &Snapshot) -> bool {
    snapshot
        .founding
        .cluster
        .as_ref()
        .is_some_and(|cluster| cluster.established)
}

impl MemberStatusChanges {
    /// Sorts the differences between two member lists into the groups for which notices are logged.
    fn between(before: &Membership, after: &Membership, me: NodeId) -> Self {
        let mut changed = Self::default();
        for (change, member) in member_events::between(before, after, me) {
            // A member that has a successor departs before gossip says so.
            let (list, status) = match change {
                MemberChange::Left => (&mut changed.left, MemberStatus::Left),
                MemberChange::Failed => (&mut changed.failed, MemberStatus::Failed),
                MemberChange::Removed => (&mut changed.removed, member.status),
                MemberChange::Joined => (&mut changed.joined, member.status),
                MemberChange::Updated => (&mut changed.updated, member.status),
            };
            list.push(Subject {
                status: Some(status),
                ..Subject::of(member)
            });

            // The notices are dated to the earliest change of status.
            let has_new_status = before
                .members
                .get(&member.id)
                .is_none_or(|known| known.since != member.since);
            if has_new_status && changed.since.is_none_or(|earliest| member.since < earliest) {
                changed.since = Some(member.since);
            }
        }
        changed
    }
}

/// Describes a missing voter for a notice. The remark follows its name in the text, and is empty if its agent has
/// simply failed. A missing voter with a live agent has an unresponsive server, unless the view is `stale`: this node
/// was then paused or cut off, and cannot tell.
fn missing_voter_subject(missing: &Missing, quorum: &Quorum, membership: &Membership) -> Subject {
    let member = missing.id.and_then(|id| membership.members.get(&id));
    let remark = match missing.status {
        Some(MemberStatus::Failed) => "",
        Some(MemberStatus::Left) => "it left",
        Some(MemberStatus::Alive | MemberStatus::Suspect) if quorum.stale => "",
        Some(MemberStatus::Alive | MemberStatus::Suspect) => "its server is unresponsive",
        None => "not seen since this agent started",
    };

    Subject {
        id: missing.id,
        name: missing.name.clone(),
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

/// Returns true if the quorum's status or its missing voters differ.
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
        let cluster = match cluster {
            Some(id) => format!(", cluster {id}"),
            None => String::new(),
        };
        let placeholders = [("decision", name.to_owned()), ("cluster", cluster)];
        notices.push(Event::new(
            &notice::DECISION,
            (now, now),
            vec![],
            None,
            &placeholders,
        ));
    }

    let known_conflicts = conflict_reasons(before);
    for reason in conflict_reasons(after) {
        if known_conflicts.contains(reason) {
            continue;
        }
        let placeholders = [
            ("reason", reason.sentence()),
            ("remedy", reason.remedy()),
            ("code", reason.code().to_owned()),
        ];
        notices.push(Event::new(
            &notice::CONFLICT,
            (now, now),
            vec![],
            None,
            &placeholders,
        ));
    }
    notices
}

/// Returns the reasons of a conflict, and none for any other decision.
fn conflict_reasons(decision: &Decision) -> &[Reason] {
    match decision {
        Decision::Conflict(conflict) => conflict.reasons.as_slice(),
        Decision::Wait { .. }
        | Decision::Bootstrap(_)
        | Decision::Resume(_)
        | Decision::Join(_) => &[],
    }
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

#[cfg(test)]
mod tests;

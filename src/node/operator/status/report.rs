//! Collects the facts for the core's status function, and converts its result to the API's form.

use std::{
    collections::BTreeMap,
    time::{Duration, Instant},
};

use chronik_backup::backup_state::{describe_recovery, timestamp};
use chronik_core::{membership::ReservedTag, view::View};
use chronik_rules::{
    planner::NextStep,
    status::{
        self, Backups, Code, Contact, Facts, LocalServer, Probe, ProbedMember, Problem, Settings,
        Status,
    },
};
use chronik_servers::{
    Kind, LocalServerState, PolledServerStatus, Recovery, ServerFlag,
    launch::data_dir::unix_ms,
    pki::{
        finding::Finding,
        fingerprints::{self, Fingerprints},
    },
};

use super::{
    assessed::{Basis, StatusReport, TimedFacts},
    loopback_endpoints, old_backups, providers, stray_hosts,
};
use crate::{
    api::{
        Time,
        backup::{BackupEntry, BackupStatus, LastRecovery, RecoveryTag},
        failure_domains::{self, FailureDomain},
        status::{
            AgentCounts, ClusterStatus, NextAction, ProviderStatus, SeatCopies, StatusProblem,
            StatusView, VoterStatus,
        },
    },
    operator::{backup::state::BackupLink, repair::state::RepairState, state::OperatorState},
    platform,
    services::server_list::claimed_leader,
    snapshot::Snapshot,
};

/// Everything that the agent has published.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Sources<'a> {
    pub(crate) snapshot: &'a Snapshot,
    pub(crate) view: &'a View,
    pub(crate) state: &'a OperatorState,
    /// One copy for the whole assessment.
    pub(crate) repair: &'a RepairState,
}

pub(super) fn assess(state: &OperatorState, snapshot: &Snapshot, now: Instant) -> StatusReport {
    assess_with_view(state, snapshot, &snapshot.view, now)
}

pub(super) fn assess_with_view(
    state: &OperatorState,
    snapshot: &Snapshot,
    view: &View,
    now: Instant,
) -> StatusReport {
    let basis = Basis {
        change_count: state.change_count(),
        backup: state.backup.link.as_ref().map(BackupLink::changes_from_now),
        timed: timed_facts(state, snapshot, now),
    };
    let sources = Sources {
        snapshot,
        view,
        state,
        repair: &state.repair.get(),
    };

    let status = sources.assess(&basis.timed);
    StatusReport {
        basis,
        response: sources.describe(&status),
        status,
    }
}

/// Reads all that depends on `now`. The other facts tell the time by the snapshot.
pub(super) fn timed_facts(state: &OperatorState, snapshot: &Snapshot, now: Instant) -> TimedFacts {
    let host = state.launch.host();
    TimedFacts {
        obstacle: host.obstacle(now),
        is_launching: host.is_launching(state.turns.is_supervised(now), now),
        leave_obstacle: state.launch.leave_obstacle(now),
        maintenance_end: state.turns.window().until(now),
        defrag_notes: state.space.defragmenter().notes(&own_name(snapshot), now),
    }
}

fn own_name(snapshot: &Snapshot) -> String {
    snapshot
        .myself()
        .map_or_else(|| snapshot.about.id.to_string(), |me| me.name.to_string())
}

impl Sources<'_> {
    /// Collects the agent's facts, and has the core assess the cluster's health from them.
    fn assess(self, timed: &TimedFacts) -> Status {
        let Self {
            snapshot,
            view,
            state,
            repair,
        } = self;
        let inputs = state.status.get();
        let backup_link = state.backup.link.as_ref();
        let store = backup_link.map(|link| link.state().clone());

        status::assess(&Facts {
            me: snapshot.about.id,
            now: snapshot.taken,
            membership: &snapshot.membership,
            bootstrap: &snapshot.founding,
            quorum: &snapshot.quorum,
            roster: &inputs.roster,
            encryption: &snapshot.encryption,
            verdict: repair.verdict.current.as_ref().map(|(verdict, _)| verdict),
            leadership: status::Leadership {
                committed_at: repair.shared.committed_at(),
                claimed_leader: claimed_leader(&snapshot.membership),
            },
            data_lost: repair.data_loss.voters(snapshot),
            server: snapshot
                .server
                .as_deref()
                .map(|seen| local_server(seen, repair)),
            launcher: status::Launcher {
                obstacle: timed.obstacle.clone(),
                is_launching: timed.is_launching,
            },
            backups: store.as_ref().map(|state| Backups {
                state,
                has_snapshots: backup_link.is_some_and(|link| link.snapshots.is_some()),
                unix_ms: unix_ms(),
            }),
            contact: Contact {
                view,
                silent_seeds: snapshot.silent_seeds(),
                unreachable: &inputs.unreachable,
                is_unreached: inputs.is_unreached,
                trust: inputs.trust.clone(),
                renewal_refusal: inputs.renewal_refusal.clone(),
            },
            settings: Settings {
                platform: platform::current(),
                has_providers: !snapshot.discovery.providers.is_empty(),
                repairs: !inputs.is_repair_off,
                statefulset: inputs
                    .statefulset
                    .clone()
                    .zip(state.cloud.get().ordinals.clone()),
            },
            standalone: self.standalone_problems(timed),
        })
    }

    /// Returns the problems and notes that the shell finds itself, and that the core only passes on.
    fn standalone_problems(self, timed: &TimedFacts) -> Vec<Problem> {
        let Self {
            snapshot,
            state,
            repair,
            ..
        } = self;
        let me = own_name(self.snapshot);

        let mut problems = providers::problems(snapshot);
        for (subject, error) in &repair.unsaved {
            let message = format!("{me} cannot store {subject}: {error}");
            let fix =
                "free space in its --state-dir or repair that disk, before the agent restarts";
            problems.push(Problem::new(Code::StateUnsaved, Some(&me), message).with_fix(fix));
        }

        problems.extend(state.status.get().notes.clone());
        problems.extend(state.tls.get().tls.problems.clone());
        problems.extend(state.tls.get().secret_notes.clone());
        problems.extend(self.failing_handlers());
        problems.extend(self.auto_scaling_notes());
        problems.extend(stray_hosts::note(snapshot));
        problems.extend(loopback_endpoints::problem(&snapshot.membership));
        problems.extend(self.lagging_hosts());
        problems.extend(timed.defrag_notes.clone());

        if let Some(why) = &timed.leave_obstacle {
            let message = format!("{me} is waiting to leave the cluster: {why}");
            problems.push(Problem::note(Code::LeavePending, Some(&me), message));
        }
        if let Some(end) = timed.maintenance_end {
            let end = Time::at(&snapshot.about, end).0;
            let message = format!(
                "maintenance mode is on until {end:.0}, so no voter is replaced automatically"
            );
            let fix = "to end it sooner, run `chronik-agent maintenance off`";
            problems.push(Problem::note(Code::Maintenance, None, message).with_fix(fix));
        }
        problems.extend(self.recovered_note());
        if let Some(link) = &state.backup.link {
            let note = old_backups::note(&link.store, &link.state(), &link.listing().backups);
            problems.extend(note);
        }
        problems
    }

    /// Describes the last recovery, unless another has begun. That one may bring back the writes that the note calls lost.
    fn recovered_note(self) -> Option<Problem> {
        let link = self.state.backup.link.as_ref()?;
        if link.state().record.as_ref()?.order.is_some() {
            return None;
        }

        let recovery = self.last_recovery()?;
        Some(Problem::note(Code::Recovered, None, recovery.message))
    }

    /// A handler's output may contain a secret, so only the log has it.
    fn failing_handlers(self) -> Vec<Problem> {
        let me = own_name(self.snapshot);
        let fix = "correct the error that this agent's log shows; the problem ends with the next \
                   successful run, or with a restart of the agent";

        let mut problems = Vec::new();
        for hook in self.state.status.get().failing_handlers.values() {
            let message = format!("the last run of the handler --on {hook} has failed");
            problems.push(Problem::new(Code::HandlerFailing, Some(&me), message).with_fix(fix));
        }
        problems
    }

    /// These are only notes, because rollouts wait for a healthy cluster, and one may bring the corrected setting.
    fn auto_scaling_notes(self) -> Vec<Problem> {
        let me = own_name(self.snapshot);
        let fix = "if this persists, check the --aws-* flags against the group's hooks, and the \
                   instance's role";

        let mut notes = Vec::new();
        for (action, error) in &self.state.cloud.get().group_failures {
            let message = format!("{me} cannot {action}: {error}");
            notes.push(Problem::note(Code::AutoScalingFailed, Some(&me), message).with_fix(fix));
        }

        for (hook, obstacle) in &self.state.cloud.get().held_hooks {
            let message = format!("{me} holds the lifecycle hook {hook}: {}", obstacle.message);
            let by_hand = "cancel the instance refresh, or replace the server by hand, as \"When no \
                           replacement would follow\" in autoscaling.md describes";
            let fix = match &obstacle.fix {
                Some(fix) => format!("{fix}; otherwise {by_hand}"),
                None => by_hand.to_owned(),
            };
            notes.push(Problem::note(Code::HookHeld, Some(&me), message).with_fix(fix));
        }
        notes
    }

    /// Returns the problems of hosts whose secrets differ, or whose servers still trust a retired CA.
    ///
    /// Includes the server's members whose agents are down or locked out, because their servers may still be running.
    fn lagging_hosts(self) -> Vec<Problem> {
        let snapshot = self.snapshot;
        let is_listed = |id| {
            let mut listed = snapshot.server.iter().flat_map(|server| &server.members);
            listed.any(|member| member.id == Some(id))
        };

        let mut by_tag = BTreeMap::<_, Vec<_>>::new();
        for member in snapshot.membership.members.values() {
            let may_be_running = member.status.is_active() || is_listed(member.id);
            if may_be_running && let Some(tag) = ReservedTag::Secrets.of(&member.tags) {
                by_tag.entry(tag).or_default().push(member.name.as_str());
            }
        }
        let hosts: Vec<_> = by_tag
            .into_iter()
            .map(|(tag, names)| (Fingerprints::decode(tag), names))
            .collect();

        // A restart helps only once the files agree.
        let differences = fingerprints::differences(&hosts);
        if !differences.is_empty() {
            return differences;
        }

        // This host is left out, because its own certificate check reports the retired CA unless it has a worse fault.
        let me = own_name(self.snapshot);
        let needing_restart = hosts
            .iter()
            .filter(|(ids, _)| ids.needs_restart())
            .flat_map(|(_, names)| names);
        let mut notes = Vec::new();
        for name in needing_restart {
            if *name != me {
                let (code, message, fix) = Finding::RetiredCaTrusted.explain(name);
                notes.push(Problem::note(code, Some(name), message).with_fix(fix));
            }
        }
        notes
    }

    /// Converts the status to the API's form.
    fn describe(self, status: &Status) -> ClusterStatus {
        let Self {
            snapshot, state, ..
        } = self;
        let author = self
            .repair
            .verdict
            .current
            .as_ref()
            .and_then(|(verdict, _)| snapshot.membership.members.get(&verdict.author));

        let providers = snapshot
            .discovery
            .providers
            .iter()
            .map(|report| ProviderStatus {
                provider: report.provider.to_owned(),
                seeds: report.answered.map(|_| report.addrs.len()),
                failures: report.failures,
            });
        let voters = status.voters.iter().map(|voter| VoterStatus {
            name: voter.name.clone(),
            id: voter.id,
            agent: voter.agent,
            server: voter.server,
            progress: voter.progress,
            leader: voter.is_leader,
            available: voter.is_available,
            down_since: voter.down_since.map(|at| Time::at(&snapshot.about, at)),
        });
        let problems = status.problems.iter().map(|problem| StatusProblem {
            code: problem.code.as_str().to_owned(),
            cause: problem
                .cause
                .as_ref()
                .map(|cause| cause.as_str().to_owned()),
            degrades: problem.degrades,
            node: problem.node.clone(),
            message: problem.message.clone(),
            fix: platform::current().describe(&problem.advice),
            next_action: problem.next.clone().and_then(|next| self.next_action(next)),
        });

        let roster = &snapshot.roster;
        let has_seats = roster.source == chronik_core::mode::VoterSource::Agents;

        ClusterStatus {
            index: state.status.index(),
            cluster: snapshot.about.cluster.clone(),
            cluster_id: snapshot.founding.cluster.as_ref().map(|cluster| cluster.id),
            node: own_name(self.snapshot),
            health: status.health,
            summary: status.summary.clone(),
            failures_tolerated: status.failures_tolerated,
            writable: status.is_writable,
            view: StatusView {
                voter_source: Some(state.status.get().roster.source),
                agents_only: status.has_only_agents,
                partial: status.partial_reason.is_some(),
                partial_reason: status.partial_reason.map(str::to_owned),
                checked_by: author.map(|author| author.name.to_string()),
            },
            local_progress: status.local_progress,
            failure_domains: self.failure_domains(status),
            voters: voters.collect(),
            copies: has_seats.then(|| SeatCopies::of(&roster.list.copies, snapshot.about.id)),
            backup: self
                .state
                .backup
                .link
                .as_ref()
                .map(|link| self.backup_status(link)),
            counts: AgentCounts {
                agents: status.counts.known,
                agents_alive: status.counts.alive,
            },
            discovery: providers.collect(),
            problems: problems.collect(),
        }
    }

    /// Converts the planner's next step, whose due time counts from the verdict, to the API's form.
    fn next_action(self, step: NextStep) -> Option<NextAction> {
        let (_, observed_at) = self.repair.verdict.current.as_ref()?;
        let due = observed_at.checked_add(Duration::from_millis(step.due_in_ms))?;

        Some(NextAction {
            action: step.action,
            due: Time::at(&self.snapshot.about, due),
            cause: Some(step.cause),
            delay: step.delay,
        })
    }

    /// Returns the voters' locations, and whether the quorum would survive the loss of each. With a verdict, only the
    /// voters that the status finds dependable count as alive. Without one, the result is based on the snapshot alone.
    fn failure_domains(self, status: &Status) -> Vec<FailureDomain> {
        if self.repair.verdict.current.is_none() {
            return failure_domains::of(self.snapshot);
        }

        let current = || status.voters.iter().filter(|voter| voter.is_dependable());
        let tolerated = if status.failures_tolerated.is_some() {
            current().count().checked_sub(self.snapshot.quorum.required)
        } else {
            None
        };
        let is_alive = |id| current().any(|voter| voter.id == Some(id));
        failure_domains::with_liveness(self.snapshot, is_alive, tolerated)
    }

    /// Describes the backup store, the latest backup and any recovery for the status.
    fn backup_status(self, link: &BackupLink) -> BackupStatus {
        let last_recovery = self.last_recovery();
        let state = link.state();
        let listing = link.listing();
        let record = state.record.as_ref();

        let recorded_cluster_id = record.map(|record| record.cluster_id);
        let known_cluster = self.snapshot.founding.cluster.as_ref();
        let cluster_id = known_cluster
            .map(|cluster| cluster.id)
            .or(recorded_cluster_id);

        // The host that lists the store announces the latest backup to the others.
        let watcher = state
            .watcher
            .and_then(|node| self.snapshot.membership.members.get(&node));
        let tag = watcher.and_then(|member| ReservedTag::Recovery.of(&member.tags));
        let announced = tag.and_then(|tag| serde_json::from_str::<RecoveryTag>(tag).ok()?.latest);

        // A store that can be read still counts as down if it failed the last upload and this agent's backups are
        // failing.
        let refuses_backups = listing.is_refusing && state.backup_error.is_some();
        // This holds when and why the agents gave up the latest recovery.
        let given_up = record.and_then(|record| record.given_up.clone());
        BackupStatus {
            supported: link.snapshots.is_some(),
            store_up: state.store_error.is_none() && !refuses_backups,
            latest: announced.or_else(|| listing.latest(cluster_id?).map(BackupEntry::from)),
            overdue: state.is_overdue,
            conflict: state.conflict.is_some(),
            recorded_cluster_id,
            recovering: record.is_some_and(|record| record.order.is_some()),
            cancelled: given_up.map(|(_, why)| why),
            last_recovery,
        }
    }

    /// Returns the latest recovery in the store's record, unless the store belongs to another cluster.
    fn last_recovery(self) -> Option<LastRecovery> {
        let state = self.state.backup.link.as_ref()?.state();
        if state.conflict.is_some() {
            return None;
        }

        let recovery = state.record.as_ref()?.last_recovery.as_ref()?;
        Some(LastRecovery {
            at: Time(timestamp(recovery.unix_ms)),
            automatic: recovery.requested_at.is_none(),
            backup: recovery.backup.clone().map(|(id, _)| id),
            undo_backup: recovery.undo_backup.clone(),
            message: format!("the cluster was recovered {}", describe_recovery(recovery)),
        })
    }
}

/// Converts the last poll of the local server to the input of the core's status function.
fn local_server(seen: &PolledServerStatus, repair: &RepairState) -> LocalServer {
    let health = &repair.server_health;
    let kind = seen
        .server
        .parse::<ServerFlag>()
        .ok()
        .map(|server| server.kind());
    let facts = kind.map(Kind::properties);

    let leader = seen.leader.as_ref();
    let members = seen.members.iter().map(|listed| {
        // `unknown` has the members that could not be checked, which count as neither up nor down.
        let is_known = !health.unknown.contains_key(&listed.member);
        ProbedMember {
            id: listed.id,
            name: listed.name.clone(),
            address: listed.address.clone(),
            is_up: is_known.then_some(listed.up),
            is_leader: leader.is_some_and(|leader| leader.member == listed.member),
        }
    });

    // Timeouts leave the state `Unknown` at first, and make it `Down` if they last.
    let probe = match health.state {
        LocalServerState::Up => Probe::Up,
        LocalServerState::Down if health.has_timed_out => Probe::Hung,
        LocalServerState::Down if health.is_stalled => Probe::Stalled,
        LocalServerState::Down => Probe::Down,
        LocalServerState::WrongCluster => Probe::WrongCluster,
        LocalServerState::Unknown if health.has_timed_out => Probe::Slow,
        LocalServerState::Unknown if health.is_login_refused => Probe::LoginRefused,
        LocalServerState::Unknown => Probe::Inconclusive,
        _ => Probe::Inconclusive,
    };

    LocalServer {
        recovery: kind.map(Kind::recovery_support).unwrap_or_default(),
        recovers_on_start: facts
            .is_some_and(|facts| matches!(facts.recovery_method, Some(Recovery::Start))),
        has_readable_data: facts.is_some_and(|facts| facts.data.is_some()),
        has_pinned_data: facts.is_some_and(|facts| facts.has_pinned_data),
        peer_endpoints: facts
            .and_then(|facts| facts.endpoints.first())
            .map(|endpoint| endpoint.names)
            .unwrap_or_default(),
        probe,
        responds: seen.answers,
        has_leader: seen.leader.is_some(),
        leader: seen.leader.as_ref().and_then(|leader| leader.id),
        members: members.collect(),
        errors: seen.troubles.clone(),
        replication_pending: health.replication_pending.clone(),
        waits: seen
            .waits
            .iter()
            .map(|wait| (wait.name.clone(), wait.code, wait.message.clone()))
            .collect(),
        unmanaged: repair.absent.unmanaged.clone(),
    }
}

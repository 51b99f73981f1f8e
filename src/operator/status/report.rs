//! Collects the facts for the core's status function, and converts its result to the API's form.

use std::{collections::BTreeMap, time::Duration};

use chronik_core::{
    membership::{Member, MemberStatus, ReservedTag},
    planner::NextStep,
    status::{
        self, Backups, Code, Facts, LocalServer, Probe, ProbedMember, Problem, Settings, Status,
    },
};

use crate::{
    api::{
        Time,
        backup::{BackupEntry, BackupStatus, LastRecovery, RecoveryTag},
        failure_domains::{self, FailureDomain},
        status::{
            AgentCounts, ClusterStatus, NextAction, ProviderStatus, StatusProblem, StatusView,
            VoterStatus,
        },
    },
    backup_state::{describe_recovery, timestamp},
    fingerprints::{self, Fingerprints},
    operator::{backup::state::BackupLink, repair::state::RepairState, state::OperatorState},
    os::{clock::now, kubernetes},
    pki::finding::Finding,
    server_list::claimed_leader,
    servers::{
        Kind, LocalServerState, PolledServerStatus, Recovery, ServerFlag, launch::data_dir::unix_ms,
    },
    snapshot::{ProviderReport, Snapshot},
};

/// Number of consecutive failed polls after which a seed provider that once worked makes the cluster `degraded`.
const PROVIDER_FAILURES: u32 = 3;

/// Everything that the agent has published.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Sources<'a> {
    pub(crate) snapshot: &'a Snapshot,
    pub(crate) state: &'a OperatorState,
    /// One copy for the whole assessment.
    pub(crate) repair: &'a RepairState,
}

/// Returns the response to `GET /v1/status`.
pub(crate) fn current(state: &OperatorState, snapshot: &Snapshot) -> ClusterStatus {
    let sources = Sources {
        snapshot,
        state,
        repair: &state.repair.get(),
    };
    sources.describe(&sources.assess())
}

impl Sources<'_> {
    pub(crate) fn assess(self) -> Status {
        let (
            Self {
                snapshot, state, ..
            },
            about,
        ) = (self, &self.snapshot.about);
        let store = self
            .state
            .backup
            .link
            .as_ref()
            .map(|link| link.state().clone());
        let seeds = snapshot
            .discovery
            .providers
            .iter()
            .filter(|_| !snapshot.joined)
            .flat_map(|report| &report.addrs)
            .copied();
        status::assess(&Facts {
            me: about.id,
            now: snapshot.taken,
            membership: &snapshot.membership,
            bootstrap: &snapshot.founding,
            quorum: &snapshot.quorum,
            encryption: &snapshot.encryption,
            verdict: self
                .repair
                .verdict
                .current
                .as_ref()
                .map(|(verdict, _)| verdict),
            committed_at: self.repair.shared.committed_at(),
            claimed_leader: claimed_leader(&snapshot.membership),
            data_lost: self.repair.data_loss.voters(snapshot),
            server: snapshot
                .server
                .as_deref()
                .map(|seen| local_server(seen, self.repair)),
            obstacle: state.launch.host().obstacle(now()),
            backups: store.as_ref().map(|state| Backups {
                state,
                has_snapshots: self
                    .state
                    .backup
                    .link
                    .as_ref()
                    .is_some_and(|it| it.snapshots.is_some()),
                unix_ms: unix_ms(),
            }),
            silent_seeds: seeds
                .filter(|addr| ![about.advertised, about.bound].contains(addr))
                .collect(),
            settings: Settings {
                platform: kubernetes::platform(),
                has_providers: !snapshot.discovery.providers.is_empty(),
                repairs: !state.status.get().is_repair_off,
                statefulset: state
                    .status
                    .get()
                    .statefulset
                    .clone()
                    .zip(state.cloud.get().replicas),
            },
            standalone: self.standalone_problems(),
        })
    }

    fn standalone_problems(self) -> Vec<Problem> {
        let (
            Self {
                snapshot, state, ..
            },
            me,
        ) = (self, self.own_name());
        let leave = state.launch.leave_obstacle(now()).map(|why| {
            Problem::note(
                Code::LeavePending,
                Some(&me),
                format!("{me} is waiting to leave the cluster: {why}"),
            )
        });
        let maintenance = state.turns.window().until(now()).map(|end| {
            let end = Time::at(&snapshot.about, end).0;
            let message = format!(
                "maintenance mode is on until {end:.0}, so no voter is replaced automatically"
            );
            Problem::note(Code::Maintenance, None, message)
                .with_fix("to end it sooner, run `chronik-agent maintenance off`")
        });
        let recovered = self
            .last_recovery()
            .map(|it| Problem::note(Code::Recovered, None, it.message));
        let unsaved = self.repair.unsaved.iter().map(|(subject, error)| {
            Problem::new(
                Code::StateUnsaved,
                Some(&me),
                format!("{me} cannot store {subject}: {error}"),
            )
            .with_fix(
                "free space in its --state-dir or repair that disk, before the agent restarts",
            )
        });
        let providers = snapshot
            .discovery
            .providers
            .iter()
            .filter_map(provider_problem);
        providers
            .chain(unsaved)
            .chain(state.status.get().notes.clone())
            .chain(state.tls.get().tls.problems.clone())
            .chain(state.tls.get().secret_notes.clone())
            .chain(self.lagging_hosts())
            .chain(self.unreachable_members())
            .chain(state.space.defragmenter().notes(&me, now()))
            .chain([leave, maintenance, recovered].into_iter().flatten())
            .collect()
    }

    fn unreachable_members(self) -> Vec<Problem> {
        let unreachable = &self.state.status.get().unreachable;
        let members = unreachable
            .iter()
            .filter_map(|id| self.snapshot.membership.members.get(id));

        let problem = |member: &Member| {
            let Member { addr, metadata, .. } = member;
            let name = metadata.name.as_str();
            let message = format!(
                "{name} sends messages, but this host cannot reach it at its address {addr}"
            );
            Problem::new(Code::MemberUnreachable, Some(name), message).with_fix(format!(
                "start the agent of {name} with an --advertise address that the others can reach, or open that port for \
                 UDP and TCP"
            ))
        };
        members.map(problem).collect()
    }

    /// Includes the server's members whose agents are down or locked out, because their servers may still be running.
    fn lagging_hosts(self) -> Vec<Problem> {
        let snapshot = self.snapshot;
        let is_listed = |id| {
            snapshot
                .server
                .iter()
                .flat_map(|it| &it.members)
                .any(|it| it.id == Some(id))
        };
        let mut by_tag = BTreeMap::<_, Vec<_>>::new();
        for member in snapshot
            .membership
            .members
            .values()
            .filter(|it| it.status.is_active() || is_listed(it.id))
        {
            if let Some(tag) = ReservedTag::Secrets.of(&member.tags) {
                by_tag.entry(tag).or_default().push(member.name.as_str());
            }
        }
        let hosts = Vec::from_iter(
            by_tag
                .into_iter()
                .map(|(tag, names)| (Fingerprints::decode(tag), names)),
        );
        let (mut problems, me) = (fingerprints::differences(&hosts), self.own_name());
        // A restart helps only once the files agree. Each host reports this itself too, unless it has a worse fault.
        if problems.is_empty() {
            let stale = hosts
                .iter()
                .filter(|(ids, _)| ids.needs_restart())
                .flat_map(|(_, names)| names);
            problems.extend(stale.filter(|name| **name != me).map(|name| {
                let (code, message, fix) = Finding::RetiredCaTrusted.explain(name);
                Problem::note(code, Some(name), message).with_fix(fix)
            }));
        }
        problems
    }

    pub(crate) fn describe(self, status: &Status) -> ClusterStatus {
        let Self {
            snapshot, state, ..
        } = self;
        let author = self
            .repair
            .verdict
            .current
            .as_ref()
            .and_then(|(it, _)| snapshot.membership.members.get(&it.author));
        let members = || snapshot.membership.members.values();
        let providers = snapshot
            .discovery
            .providers
            .iter()
            .map(|report| ProviderStatus {
                provider: report.provider.to_owned(),
                seeds: report.answered.map(|_| report.addrs.len()),
                failures: report.failures,
            });
        let voters = status.voters.iter().map(|it| VoterStatus {
            name: it.name.clone(),
            id: it.id,
            agent: it.agent,
            server: it.server,
            progress: it.progress,
            leader: it.is_leader,
            available: it.is_available,
            down_since: it.down_since.map(|at| Time::at(&snapshot.about, at)),
        });
        let problems = status.problems.iter().map(|it| StatusProblem {
            code: it.code.as_str().to_owned(),
            cause: it.cause.as_ref().map(|cause| cause.as_str().to_owned()),
            degrades: it.degrades,
            node: it.node.clone(),
            message: it.message.clone(),
            fix: kubernetes::platform().describe(&it.advice),
            next_action: it.next.clone().and_then(|next| self.next_action(next)),
        });
        ClusterStatus {
            index: state.status.get().index,
            cluster: snapshot.about.cluster.clone(),
            cluster_id: snapshot.founding.cluster.as_ref().map(|cluster| cluster.id),
            node: self.own_name(),
            health: status.health,
            summary: status.summary.clone(),
            failures_tolerated: status.failures_tolerated,
            writable: status.is_writable,
            view: StatusView {
                partial: status.partial_reason.is_some(),
                partial_reason: status.partial_reason.map(str::to_owned),
                checked_by: author.map(|author| author.name.to_string()),
            },
            local_progress: status.local_progress,
            failure_domains: self.failure_domains(status),
            voters: voters.collect(),
            backup: self
                .state
                .backup
                .link
                .as_ref()
                .map(|link| self.backup_status(link)),
            counts: AgentCounts {
                agents: members()
                    .filter(|member| member.status != MemberStatus::Left)
                    .count(),
                agents_alive: members().filter(|member| member.status.is_active()).count(),
            },
            discovery: providers.collect(),
            problems: problems.collect(),
        }
    }

    fn next_action(
        self,
        NextStep {
            action,
            cause,
            due_in_ms,
            delay,
            ..
        }: NextStep,
    ) -> Option<NextAction> {
        let (_, observed) = self.repair.verdict.current.as_ref()?;
        let due = Time::at(
            &self.snapshot.about,
            observed.checked_add(Duration::from_millis(due_in_ms))?,
        );
        Some(NextAction {
            action,
            due,
            cause: Some(cause),
            delay,
        })
    }

    /// With a verdict, only current voters count as alive.
    fn failure_domains(self, status: &Status) -> Vec<FailureDomain> {
        if self.repair.verdict.current.is_none() {
            return failure_domains::of(self.snapshot);
        }
        let current = || status.voters.iter().filter(|it| it.is_dependable());
        let surplus = status
            .failures_tolerated
            .and(current().count().checked_sub(self.snapshot.quorum.required));
        failure_domains::with_liveness(
            self.snapshot,
            |id| current().any(|it| it.id == Some(id)),
            surplus,
        )
    }

    fn backup_status(self, link: &BackupLink) -> BackupStatus {
        let last_recovery = self.last_recovery();
        let (state, listing) = (link.state(), link.listing());
        let recorded_cluster_id = state.record.as_ref().map(|record| record.cluster_id);
        let cluster_id = self
            .snapshot
            .founding
            .cluster
            .as_ref()
            .map(|cluster| cluster.id)
            .or(recorded_cluster_id);
        let watcher = state
            .watcher
            .and_then(|node| self.snapshot.membership.members.get(&node));
        let tag = watcher.and_then(|member| ReservedTag::Recovery.of(&member.tags));
        let announced = tag.and_then(|tag| serde_json::from_str::<RecoveryTag>(tag).ok()?.latest);
        BackupStatus {
            supported: link.snapshots.is_some(),
            store_up: state.store_error.is_none()
                && !(listing.is_refusing && state.backup_error.is_some()),
            latest: announced.or_else(|| listing.latest(cluster_id?).map(BackupEntry::from)),
            overdue: state.is_overdue,
            conflict: state.conflict.is_some(),
            recorded_cluster_id,
            recovering: state
                .record
                .as_ref()
                .is_some_and(|record| record.order.is_some()),
            cancelled: state
                .record
                .as_ref()
                .and_then(|record| Some(record.given_up.clone()?.1)),
            last_recovery,
        }
    }

    fn last_recovery(self) -> Option<LastRecovery> {
        let state = self.state.backup.link.as_ref()?.state();
        let it = state.record.as_ref()?.last_recovery.as_ref()?;
        state.conflict.is_none().then(|| LastRecovery {
            at: Time(timestamp(it.unix_ms)),
            automatic: it.requested_at.is_none(),
            backup: it.backup.clone().map(|(id, _)| id),
            undo_backup: it.undo_backup.clone(),
            message: format!("the cluster was recovered {}", describe_recovery(it)),
        })
    }

    fn own_name(self) -> String {
        self.snapshot.myself().map_or_else(
            || self.snapshot.about.id.to_string(),
            |me| me.name.to_string(),
        )
    }
}

fn local_server(seen: &PolledServerStatus, repair: &RepairState) -> LocalServer {
    let health = &repair.server_health;
    let kind = seen
        .server
        .parse::<ServerFlag>()
        .ok()
        .map(|server| server.kind());
    let (recovery, kind) = (
        kind.map(Kind::recovery_support).unwrap_or_default(),
        kind.map(Kind::facts),
    );
    let members = seen.members.iter().map(|it| ProbedMember {
        id: it.id,
        name: it.name.clone(),
        address: it.address.clone(),
        is_up: (!health.unknown.contains_key(&it.member)).then_some(it.up),
        is_leader: seen
            .leader
            .as_ref()
            .is_some_and(|leader| leader.member == it.member),
    });
    LocalServer {
        recovery,
        recovers_on_start: kind.is_some_and(|it| matches!(it.recovery, Some(Recovery::Start))),
        has_readable_data: kind.is_some_and(|it| it.data.is_some()),
        peer_endpoints: kind
            .and_then(|it| it.endpoints.first())
            .map(|it| it.names)
            .unwrap_or_default(),
        probe: match health.state {
            LocalServerState::Up => Probe::Up,
            LocalServerState::Unknown if health.has_timed_out => Probe::Slow,
            LocalServerState::Down if health.has_timed_out => Probe::Hung,
            LocalServerState::Down => Probe::Down,
            LocalServerState::WrongCluster => Probe::WrongCluster,
            LocalServerState::Unknown if health.is_login_refused => Probe::LoginRefused,
            LocalServerState::Unknown => Probe::Inconclusive,
        },
        responds: seen.answers,
        has_leader: seen.leader.is_some(),
        leader: seen.leader.as_ref().and_then(|leader| leader.id),
        members: members.collect(),
        errors: seen.troubles.clone(),
        replication_pending: health.replication_pending.clone(),
        waits: seen
            .waits
            .iter()
            .map(|it| (it.name.clone(), it.code, it.message.clone()))
            .collect(),
        unmanaged: repair.absent.unmanaged.clone(),
    }
}

fn provider_problem(report: &ProviderReport) -> Option<Problem> {
    let message = format!(
        "provider {} is failing: {}",
        report.provider,
        report.error.as_ref()?
    );
    let is_lasting = report.failures >= PROVIDER_FAILURES || report.answered.is_none();
    let problem = if is_lasting {
        Problem::new
    } else {
        Problem::note
    };
    Some(
        problem(Code::ProviderFailed, None, message)
            .with_fix("fix the cause; the provider is retried automatically"),
    )
}

//! Handles `GET /metrics`, in Prometheus text format 0.0.4 or, if the client accepts it, OpenMetrics.

use std::{fmt, sync::Arc, time::Duration};

use axum::{
    extract::State,
    http::{
        HeaderMap,
        header::{ACCEPT, CONTENT_TYPE, VARY},
    },
    response::{IntoResponse, Response},
};
use chronik_core::{
    admission::RepairCause,
    counters::{Counter, Counters},
    membership::MemberStatus,
    planner::Verdict,
    quorum::QuorumStatus,
    status::Code,
    string_enum::StringEnum as _,
};
use prometheus_client::{
    collector::Collector,
    encoding::{
        DescriptorEncoder, EncodeCounterValue, EncodeGaugeValue, EncodeLabelSet, prometheus_text,
        text,
    },
    metrics::MetricType,
    registry::Registry,
};

use super::bootstrap;
use crate::{
    api::{
        Time,
        backup::BackupStatus,
        bootstrap::DecisionName,
        status::{ClusterStatus, Health},
    },
    backup_state::timestamp,
    disk_space::VolumeSpace,
    handle::server_metrics::ServerMetrics,
    http::state::Api,
    notice::EventKind,
    os::{log, process_stats::ProcessStats, quota::QuotaUsage},
    pki::finding::{TlsState, Watched},
    servers::{PolledServerStatus, launch::data_dir::unix_ms},
    snapshot::Snapshot,
};

/// The content types of the two metrics formats.
const OPEN_METRICS: &str = "application/openmetrics-text; version=1.0.0; charset=utf-8";
const PROMETHEUS: &str = "text/plain; version=0.0.4; charset=utf-8";
/// The empty label set, for a metric with a single sample.
const NO_LABELS: [(&str, &str); 0] = [];

pub(crate) async fn get(State(api): State<Api>, headers: HeaderMap) -> Response {
    let accepts = headers
        .get_all(ACCEPT)
        .iter()
        .filter_map(|value| value.to_str().ok());
    let is_open = accepts
        .into_iter()
        .any(|value| value.contains("application/openmetrics-text"));
    let snapshot = api.handle.snapshot();
    let view = AgentMetricsCollector {
        has_heartbeat: api.shared.last_report.is_fresh_heartbeat(&snapshot),
        status: api.handle.status(&snapshot),
        server: api.handle.server_metrics(),
        snapshot,
        unread_quota: api.shared.unread_quota.usage(),
        config_loads: api.shared.configuration.now().readings,
    };
    let mut registry = Registry::default();
    registry.register_collector(Box::new(ProcessMetricsCollector(ProcessStats::current())));
    let agent = registry.sub_registry_with_prefix("chronik_agent");
    agent.register_collector(Box::new(view));
    api.shared.requests.register(agent);
    let mut page = String::new();
    let (written, kind) = if is_open {
        (text::encode(&mut page, &registry), OPEN_METRICS)
    } else {
        (prometheus_text::encode(&mut page, &registry), PROMETHEUS)
    };
    written.expect("writing to a String does not fail");
    (
        [(CONTENT_TYPE, kind), (VARY, "accept")],
        declare_summary(&page),
    )
        .into_response()
}

/// Changes the declared type of the round-trip time metric from gauge to summary.
///
/// Only a summary may have a `quantile` label, and prometheus-client cannot encode one. In both text formats, its
/// quantile samples look like those of a gauge. `_sum` and `_count` are omitted: they must be cumulative, and these are
/// current values.
fn declare_summary(page: &str) -> String {
    page.replacen(
        "\n# TYPE chronik_agent_rtt_seconds gauge\n",
        "\n# TYPE chronik_agent_rtt_seconds summary\n",
        1,
    )
}

/// An encoder that writes gauges and counters to the metrics response.
struct MetricsPageWriter<'e>(DescriptorEncoder<'e>);

impl MetricsPageWriter<'_> {
    /// Writes a gauge with one sample per label set.
    fn gauge<L: EncodeLabelSet, V: EncodeGaugeValue>(
        &mut self,
        name: &str,
        help: &str,
        samples: impl IntoIterator<Item = (L, V)>,
    ) -> fmt::Result {
        let mut metric = self
            .0
            .encode_descriptor(name, help, None, MetricType::Gauge)?;
        samples
            .into_iter()
            .try_for_each(|(labels, value)| metric.encode_family(&labels)?.encode_gauge(&value))
    }

    /// Writes a counter with one sample per label set. The encoder appends `_total` to the name.
    fn counter<L: EncodeLabelSet, V: EncodeCounterValue>(
        &mut self,
        name: &str,
        help: &str,
        samples: impl IntoIterator<Item = (L, V)>,
    ) -> fmt::Result {
        let mut metric = self
            .0
            .encode_descriptor(name, help, None, MetricType::Counter)?;
        samples.into_iter().try_for_each(|(labels, value)| {
            metric
                .encode_family(&labels)?
                .encode_counter::<[(&str, &str); 0], V, f64>(&value, None)
        })
    }
}

/// The collector for the standard Prometheus `process_*` metrics: CPU time, memory and file descriptors.
#[derive(Debug)]
struct ProcessMetricsCollector(Option<ProcessStats>);

impl Collector for ProcessMetricsCollector {
    fn encode(&self, encoder: DescriptorEncoder<'_>) -> fmt::Result {
        let (Self(Some(process)), mut page) = (self, MetricsPageWriter(encoder)) else {
            return Ok(());
        };
        let seconds = process.cpu_time.as_secs_f64();
        page.counter(
            "process_cpu_seconds",
            "CPU time used by this process, in seconds.",
            [(NO_LABELS, seconds)],
        )?;
        page.gauge(
            "process_resident_memory_bytes",
            "Resident memory of this process, in bytes.",
            [(NO_LABELS, process.resident_bytes)],
        )?;
        page.gauge(
            "process_open_fds",
            "Open file descriptors of this process.",
            [(NO_LABELS, process.open_fds)],
        )
    }
}

/// The collector for the agent's own metrics, taken from its state at one moment.
#[derive(Debug)]
struct AgentMetricsCollector {
    snapshot: Arc<Snapshot>,
    status: ClusterStatus,
    server: ServerMetrics,
    /// True if the local server has sent a heartbeat recently, even if only one.
    has_heartbeat: bool,
    /// The usage of the API's quota on unread responses.
    unread_quota: QuotaUsage,
    /// Number of times that the configuration was read.
    config_loads: u64,
}

impl Collector for AgentMetricsCollector {
    fn encode(&self, encoder: DescriptorEncoder<'_>) -> fmt::Result {
        let (page, snapshot) = (&mut MetricsPageWriter(encoder), &*self.snapshot);
        write_agent_metrics(page, snapshot)?;
        write_member_metrics(page, snapshot)?;
        write_health_metrics(page, &self.status)?;
        write_version_metrics(page, self.server.verdict.as_ref(), &self.status)?;
        write_quorum_metrics(page, snapshot)?;
        write_bootstrap_metrics(page, snapshot)?;
        write_server_metrics(page, snapshot, self.has_heartbeat)?;
        write_space_metrics(page, &self.server)?;
        write_tls_metrics(page, &self.server.tls)?;
        write_backup_metrics(page, self.status.backup.as_ref())?;
        write_discovery_metrics(page, snapshot)?;
        write_quota_metrics(page, || snapshot.budgets.iter().chain([&self.unread_quota]))?;
        write_event_and_io_metrics(page, snapshot)?;
        let help = "Number of times the configuration was loaded, including at startup.";
        page.counter("config_readings", help, [(NO_LABELS, self.config_loads)])?;
        let count = |cause: &RepairCause| {
            (
                [("cause", cause.code())],
                self.server.repairs.get(cause).copied().unwrap_or(0),
            )
        };
        page.counter(
            "repairs",
            "Voters that this agent removed in an automatic repair, by cause.",
            RepairCause::ALL.iter().map(count),
        )?;
        write_counter_metrics(page, snapshot)
    }
}

fn write_tls_metrics(page: &mut MetricsPageWriter<'_>, tls: &TlsState) -> fmt::Result {
    let times = |time: fn(&Watched) -> u64| {
        tls.certificates
            .iter()
            .map(move |it| ([("certificate", it.role)], time(it) as f64))
    };
    let help =
        "When a certificate expires: that of the server, its peer port, the agent or their CA.";
    page.gauge(
        "certificate_expiry_timestamp_seconds",
        help,
        times(|it| it.expiry.at),
    )?;
    let help = "From when the status warns of that expiry.";
    page.gauge(
        "certificate_warning_timestamp_seconds",
        help,
        times(|it| it.expiry.warn_at),
    )
}

fn write_space_metrics(page: &mut MetricsPageWriter<'_>, server: &ServerMetrics) -> fmt::Result {
    page.gauge(
        "server_quota_used_ratio",
        "Size of the local database as a fraction of the quota at which writes stop; etcd only.",
        server
            .database
            .and_then(|it| Some((NO_LABELS, it.percent()? as f64 / 100.0))),
    )?;
    let volumes = |bytes: fn(&VolumeSpace) -> u64| {
        // The encoder does not escape label values.
        server.volumes.iter().map(move |it| {
            (
                [("path", it.path.replace(['"', '\\', '\n'], "?"))],
                bytes(it) as f64,
            )
        })
    };
    let help = "Free space on the volume of the server's data or the agent's state.";
    page.gauge("disk_free_bytes", help, volumes(|it| it.free_bytes))?;
    let help = "Size of the volume of the server's data or the agent's state.";
    page.gauge("disk_size_bytes", help, volumes(|it| it.size_bytes))
}

fn write_agent_metrics(page: &mut MetricsPageWriter<'_>, snapshot: &Snapshot) -> fmt::Result {
    let (about, myself) = (&snapshot.about, snapshot.myself());
    let labels = [
        ("cluster", about.cluster.to_string()),
        (
            "name",
            myself.map(|me| me.name.to_string()).unwrap_or_default(),
        ),
        ("node_id", about.id.to_string()),
        ("profile", about.profile.to_owned()),
        (
            "role",
            myself.map(|me| me.role.to_string()).unwrap_or_default(),
        ),
        ("version", env!("CARGO_PKG_VERSION").to_owned()),
    ];
    page.gauge(
        "info",
        "Always 1; the labels say which agent this is.",
        [(labels, 1_u32)],
    )?;
    let help = "When the agent started, in seconds since the Unix epoch.";
    page.gauge(
        "start_time_seconds",
        help,
        [(NO_LABELS, unix_seconds(snapshot, about.started.instant))],
    )?;
    let help = "Whether the agent has ever been in contact with another one.";
    page.gauge("joined", help, [(NO_LABELS, u32::from(snapshot.joined))])
}

/// Converts an instant to seconds since the Unix epoch, with millisecond precision.
fn unix_seconds(snapshot: &Snapshot, at: std::time::Instant) -> f64 {
    #[expect(
        clippy::cast_precision_loss,
        reason = "exact for the next 200,000 years"
    )]
    let ms = Time::at(&snapshot.about, at).0.as_millisecond() as f64;
    ms / 1000.0
}

fn write_member_metrics(page: &mut MetricsPageWriter<'_>, snapshot: &Snapshot) -> fmt::Result {
    use MemberStatus::{Alive, Failed, Left, Suspect};
    let members = || snapshot.membership.members.values();
    let count = |status| members().filter(|member| member.status == status).count();
    let counts = [Alive, Suspect, Failed, Left]
        .map(|status| ([("status", status.to_string())], count(status)));
    page.gauge("members", "Members known to this agent, by status.", counts)?;
    let help = "Number of membership changes visible to API clients.";
    page.gauge(
        "membership_index",
        help,
        [(NO_LABELS, snapshot.membership.index)],
    )?;
    let mut rtts: Vec<Duration> = members().filter_map(|member| member.rtt).collect();
    rtts.sort_unstable();
    let help = "Quantiles of the latest round-trip time to each member. There is no sum or count.";
    let quantiles = [("0.5", 5), ("0.9", 9), ("1", 10)]
        .into_iter()
        .filter_map(|(name, tenths)| {
            let at = (rtts.len() * tenths).div_ceil(10).checked_sub(1)?;
            Some(([("quantile", name)], rtts[at].as_secs_f64()))
        });
    page.gauge("rtt_seconds", help, quantiles)?;
    let help = "This agent's estimate of the error in its round-trip time predictions; absent before the first probe.";
    let own = snapshot.myself().and_then(|member| member.coordinate);
    page.gauge(
        "coordinate_error",
        help,
        own.map(|own| (NO_LABELS, (own.error() * 1000.0).round() / 1000.0)),
    )
}

fn write_health_metrics(page: &mut MetricsPageWriter<'_>, status: &ClusterStatus) -> fmt::Result {
    use Health::{Degraded, Forming, Healthy, Unavailable};
    let all = [
        (Healthy, "healthy"),
        (Degraded, "degraded"),
        (Forming, "forming"),
        (Unavailable, "unavailable"),
    ];
    let all = all.map(|(health, name)| ([("health", name)], u32::from(status.health == health)));
    page.gauge(
        "health",
        "1 for the health that the status command shows, 0 for the others.",
        all,
    )?;
    let help =
        "Whether the health rests on incomplete evidence, so that other agents may disagree.";
    page.gauge(
        "health_partial",
        help,
        [(NO_LABELS, u32::from(status.view.partial))],
    )?;
    let help = "Further hosts that can fail without the loss of quorum; absent without a cluster.";
    let tolerated = status
        .failures_tolerated
        .or((status.health == Unavailable).then_some(0));
    page.gauge(
        "failures_tolerated",
        help,
        tolerated.map(|count| (NO_LABELS, count)),
    )?;
    let help = "Whether the cluster accepts writes; absent if unknown.";
    page.gauge(
        "writable",
        help,
        status
            .writable
            .map(|writable| (NO_LABELS, u32::from(writable))),
    )
}

fn write_version_metrics(
    page: &mut MetricsPageWriter<'_>,
    verdict: Option<&Verdict>,
    status: &ClusterStatus,
) -> fmt::Result {
    let versions = verdict.into_iter().flat_map(Verdict::members_by_version);
    let counts = versions.map(|(version, names)| ([("version", version)], names.len()));
    page.gauge(
        "server_versions",
        "Voters and spares that run each version of the server.",
        counts,
    )?;
    let cluster =
        verdict.and_then(|it| Some(([("version", it.cluster_version?.to_string())], 1_u32)));
    let help = "1 if the cluster version is known; the label holds it. etcd only.";
    page.gauge("cluster_version_info", help, cluster)?;
    let codes = status
        .problems
        .iter()
        .map(|it| Code::named(it.cause.as_ref().unwrap_or(&it.code)));
    let count = codes
        .filter(|code| *code == Code::IncompatibleVersion)
        .count();
    let help = "Servers that the status names as too old or too new for the cluster.";
    page.gauge("servers_incompatible", help, [(NO_LABELS, count)])
}

fn write_quorum_metrics(page: &mut MetricsPageWriter<'_>, snapshot: &Snapshot) -> fmt::Result {
    use QuorumStatus::{Conflict, Forming, Lost, Quorate};
    let quorum = &snapshot.quorum;
    let statuses = [
        (Forming, "forming"),
        (Quorate, "quorate"),
        (Lost, "lost"),
        (Conflict, "conflict"),
    ];
    let statuses =
        statuses.map(|(status, name)| ([("status", name)], u32::from(quorum.status == status)));
    page.gauge(
        "quorum_status",
        "1 for the current quorum status, 0 for the others.",
        statuses,
    )?;
    for (name, help, value) in [
        (
            "voters",
            "Voters in the cluster, or the expected number before bootstrap.",
            quorum.voters,
        ),
        (
            "voters_alive",
            "Voters that are alive.",
            quorum.voters_alive,
        ),
        (
            "voters_required",
            "Voters that must be alive for a majority.",
            quorum.required,
        ),
        (
            "quorum_stale",
            "Whether the quorum status may be outdated: this agent was paused or hears from no other member.",
            usize::from(quorum.stale),
        ),
    ] {
        page.gauge(name, help, [(NO_LABELS, value)])?;
    }
    let lost = snapshot.notices.quorum_away(snapshot.taken).as_secs_f64();
    page.counter(
        "quorum_lost_seconds",
        "Total time without a quorum.",
        [(NO_LABELS, lost)],
    )
}

fn write_bootstrap_metrics(page: &mut MetricsPageWriter<'_>, snapshot: &Snapshot) -> fmt::Result {
    let overview = bootstrap::summary(&snapshot.founding);
    let decisions = DecisionName::ALL.iter().map(|decision| {
        (
            [("decision", decision.as_str())],
            u32::from(overview.decision == *decision),
        )
    });
    page.gauge(
        "bootstrap_decision",
        "1 for the current bootstrap decision, 0 for the others.",
        decisions,
    )?;
    let codes = bootstrap::reason_codes(&snapshot.founding)
        .into_iter()
        .map(|code| ([("code", code)], 1_u32));
    page.gauge(
        "bootstrap_reason",
        "1 for each current reason for a bootstrap wait, conflict or fault.",
        codes,
    )?;
    let cluster = overview
        .cluster_id
        .map(|id| ([("cluster_id", id.to_string())], 1_u32));
    page.gauge(
        "cluster_info",
        "1 if a cluster is known; the label holds its id.",
        cluster,
    )?;
    let is_conflict = overview.decision == DecisionName::Conflict;
    for (name, help, value) in [
        (
            "conflict",
            "Whether there is a split brain, or another agent has this agent's id.",
            is_conflict.into(),
        ),
        (
            "established",
            "Whether a server has reported that the cluster exists.",
            overview.established.into(),
        ),
        (
            "config_index",
            "Index of the latest known voter configuration.",
            overview.config_index,
        ),
    ] {
        page.gauge(name, help, [(NO_LABELS, value)])?;
    }
    Ok(())
}

/// Writes the local server's metrics. Samples with unknown values are omitted.
fn write_server_metrics(
    page: &mut MetricsPageWriter<'_>,
    snapshot: &Snapshot,
    has_heartbeat: bool,
) -> fmt::Result {
    let up = snapshot
        .myself()
        .and_then(|member| member.founding.server_up);
    let up = up.or(has_heartbeat.then_some(true)).map(u64::from);
    let seen = snapshot.server.as_deref();
    let answering = seen.filter(|seen| seen.answers);
    let leads = |seen: &PolledServerStatus| {
        seen.leader
            .as_ref()
            .is_some_and(|leader| leader.id == Some(snapshot.about.id))
    };
    let troubles = seen.map(|seen| seen.troubles.len() as u64);
    for (name, help, value) in [
        (
            "server_up",
            "Whether the local server sends heartbeats or responds; absent if unknown.",
            up,
        ),
        (
            "server_has_leader",
            "Whether the local server sees a leader, as polled through --server.",
            answering.map(|seen| seen.leader.is_some().into()),
        ),
        (
            "server_leads",
            "Whether the local server is the leader, as polled through --server.",
            answering.map(|seen| leads(seen).into()),
        ),
        (
            "server_applied_index",
            "Applied index of the local server, as polled through --server.",
            seen.and_then(|seen| seen.applied),
        ),
        (
            "server_troubles",
            "Number of problems that this agent sees in the local server.",
            troubles,
        ),
    ] {
        page.gauge(name, help, value.map(|value| (NO_LABELS, value)))?;
    }
    Ok(())
}

fn write_discovery_metrics(page: &mut MetricsPageWriter<'_>, snapshot: &Snapshot) -> fmt::Result {
    // Label each provider by its position among the --retry-join flags, because the spec itself may be long.
    let reports = || (1_u32..).zip(&snapshot.discovery.providers);
    let labels = |number: u32, provider| {
        [
            ("provider", String::from(provider)),
            ("number", number.to_string()),
        ]
    };
    let polls = reports().map(|(number, report)| (labels(number, report.provider), report.polls));
    page.counter(
        "provider_polls",
        "Number of times the provider was polled.",
        polls,
    )?;
    let failures =
        reports().map(|(number, report)| (labels(number, report.provider), report.failures));
    page.gauge(
        "provider_failures",
        "Consecutive failed polls of the discovery provider.",
        failures,
    )?;
    let addrs =
        reports().map(|(number, report)| (labels(number, report.provider), report.addrs.len()));
    page.gauge(
        "provider_addrs",
        "Addresses found by the seed provider's last successful poll.",
        addrs,
    )?;
    let answered = reports().filter_map(|(number, report)| {
        Some((
            labels(number, report.provider),
            unix_seconds(snapshot, report.answered?),
        ))
    });
    page.gauge(
        "provider_answered_seconds",
        "Time of the provider's last successful poll, in seconds since the Unix epoch.",
        answered,
    )?;
    let took = reports().filter_map(|(number, report)| {
        Some((labels(number, report.provider), report.took?.as_secs_f64()))
    });
    page.gauge(
        "provider_poll_seconds",
        "Duration of the discovery provider's last poll, in seconds.",
        took,
    )
}

fn write_backup_metrics(
    page: &mut MetricsPageWriter<'_>,
    status: Option<&BackupStatus>,
) -> fmt::Result {
    let age = |taken: Time| {
        timestamp(unix_ms())
            .duration_since(taken.0)
            .as_secs_f64()
            .max(0.0)
    };
    page.gauge(
        "backup_age_seconds",
        "Age of the latest intact backup. It grows for up to a day while the data is unchanged.",
        status.and_then(|it| Some((NO_LABELS, age(it.latest.as_ref()?.taken)))),
    )?;
    let help = "1 if changes have gone without a backup for over two intervals.";
    page.gauge(
        "backup_overdue",
        help,
        status.map(|it| (NO_LABELS, i64::from(it.overdue))),
    )?;
    let help =
        "1 if the backup store belongs to another cluster, so that this one is not backed up.";
    page.gauge(
        "backup_conflict",
        help,
        status.map(|it| (NO_LABELS, i64::from(it.conflict))),
    )?;
    let help =
        "1 if the backup store's record can be read and written, and backups are not refused.";
    page.gauge(
        "backup_store_up",
        help,
        status.map(|it| (NO_LABELS, i64::from(it.store_up))),
    )?;
    page.gauge(
        "last_recovery_timestamp_seconds",
        "Time at which the cluster was last rebuilt from one copy, in seconds since the Unix epoch.",
        status.and_then(|it| Some((NO_LABELS, it.last_recovery.as_ref()?.at.0.as_second()))),
    )
}

fn write_quota_metrics<'a, I: Iterator<Item = &'a QuotaUsage>>(
    page: &mut MetricsPageWriter<'_>,
    all: impl Fn() -> I,
) -> fmt::Result {
    let name = |quota: &QuotaUsage| [("budget", quota.name)];
    let help = "Amount that peers and clients now use of the limited resource named in the `budget` label.";
    page.gauge(
        "budget_used",
        help,
        all().map(|quota| (name(quota), quota.used)),
    )?;
    let help = "Limit on the resource named in the budget label.";
    page.gauge(
        "budget_limit",
        help,
        all().map(|quota| (name(quota), quota.limit)),
    )?;
    let refused = all().map(|quota| (name(quota), quota.refused));
    let help = "Times a peer or API client was refused because the resource named in the budget label was at its limit.";
    page.counter("budget_refused", help, refused)
}

/// Writes the counters for operator events, log lines and state file writes.
fn write_event_and_io_metrics(
    page: &mut MetricsPageWriter<'_>,
    snapshot: &Snapshot,
) -> fmt::Result {
    let notices = EventKind::ALL.iter().map(|event| {
        (
            [("event", event.word())],
            snapshot.notices.count_kind(*event),
        )
    });
    page.counter(
        "notices",
        "Events reported to operators, such as members joining, failing or leaving.",
        notices,
    )?;
    let lines =
        log::lines().map(|(level, lines)| ([("level", level.as_str().to_lowercase())], lines));
    page.counter(
        "log_lines",
        "Lines in the log of this process, by level.",
        lines,
    )?;
    let writes = snapshot.writes;
    page.counter(
        "state_writes",
        "Writes of this agent's state file.",
        [(NO_LABELS, writes.ended)],
    )?;
    page.counter(
        "state_writes_failed",
        "Failed writes of the state file.",
        [(NO_LABELS, writes.failed)],
    )?;
    page.counter(
        "state_write_seconds",
        "Total time spent writing the state file.",
        [(NO_LABELS, writes.took.as_secs_f64())],
    )
}

fn write_counter_metrics(page: &mut MetricsPageWriter<'_>, snapshot: &Snapshot) -> fmt::Result {
    let is_encrypted = !snapshot.encryption.keys.is_empty();
    page.gauge(
        "encrypted",
        "Whether gossip is encrypted.",
        [(NO_LABELS, u32::from(is_encrypted))],
    )?;
    for Counter { name, help, value } in Counters::TABLE {
        page.counter(name, help, [(NO_LABELS, value(&snapshot.counters))])?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::http::fixture;

    #[test]
    fn output_matches_golden_file() {
        let view = AgentMetricsCollector {
            snapshot: Arc::new(fixture::snapshot(7)),
            status: fixture::api().0.handle.status(&fixture::snapshot(7)),
            has_heartbeat: false,
            unread_quota: QuotaUsage {
                name: "api_bytes",
                used: 0,
                limit: 9,
                refused: 2,
            },
            config_loads: 1,
            server: ServerMetrics {
                repairs: [(RepairCause::DataLost, 2)].into(),
                ..ServerMetrics::default()
            },
        };
        let mut registry = Registry::with_prefix("chronik_agent");
        registry.register_collector(Box::new(view));
        let mut text = String::new();
        prometheus_text::encode(&mut text, &registry).unwrap();
        // Ignore the log line counter, which other tests also increment.
        let lines = text
            .lines()
            .filter(|line| !line.starts_with("chronik_agent_log_lines_total"));
        let text: String = lines.map(|line| format!("{line}\n")).collect();
        let expected = include_str!("metrics.txt").replace("VERSION", env!("CARGO_PKG_VERSION"));
        assert_eq!(declare_summary(&text), expected);
    }
}

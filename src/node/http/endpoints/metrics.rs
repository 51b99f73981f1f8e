//! Handles `GET /metrics`, in Prometheus text format 0.0.4 or, if the client accepts it, OpenMetrics.

use std::{collections::BTreeMap, fmt, sync::Arc, time::Duration};

use axum::{
    extract::State,
    http::{
        HeaderMap,
        header::{ACCEPT, CONTENT_TYPE, VARY},
    },
    response::{IntoResponse, Response},
};
use chronik_backup::backup_state::timestamp;
use chronik_core::{
    counters::{Counter, Counters},
    membership::MemberStatus,
    quorum::QuorumStatus,
    shared_state::RepairCause,
    string_enum::StringEnum as _,
};
use chronik_os::{log, process_stats::ProcessStats, quota::QuotaUsage};
use chronik_rules::{planner::Verdict, status::Code};
use chronik_servers::{
    launch::data_dir::unix_ms,
    pki::finding::{TlsState, Watched},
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
    handle::server_metrics::ServerMetrics,
    http::{response::cache::CacheKey, state::Api},
    notice::EventName,
    services::check_summary::ServiceHealth,
    snapshot::Snapshot,
    storage::disk_space::VolumeSpace,
};

/// The prefix of all metrics but the standard ones of the process.
const PREFIX: &str = "chronik_agent";
/// The empty label set, for a metric with a single sample.
const NO_LABELS: [(&str, &str); 0] = [];

pub(crate) async fn get(State(api): State<Api>, headers: HeaderMap) -> Response {
    let wants_open_metrics = headers
        .get_all(ACCEPT)
        .iter()
        .filter_map(|value| value.to_str().ok())
        .any(|value| value.contains("application/openmetrics-text"));
    let format = if wants_open_metrics {
        Format::OpenMetrics
    } else {
        Format::Prometheus
    };

    let assessed = api.handle.assessed_status();
    let snapshot = &assessed.snapshot;
    let status = &assessed.report.response;
    let has_heartbeat = api.shared.last_report.is_fresh_heartbeat(snapshot);

    // The revision covers the snapshot, and the operator's state.
    let key = CacheKey::new("/metrics")
        .with_variant(format.content_type())
        .with_version(assessed.revision)
        .with_version(has_heartbeat);
    let of_cluster = api.shared.response_cache.get(key, || {
        let registry = agent_registry(ClusterMetricsCollector {
            snapshot: snapshot.clone(),
            status: status.clone(),
            server: api.handle.server_metrics(),
            has_heartbeat,
        });
        declare_summary(&format.encode(&registry)).into()
    });

    let mut of_process = Registry::default();
    of_process.register_collector(Box::new(ProcessMetricsCollector(ProcessStats::current())));

    let of_activity = agent_registry(ActivityMetricsCollector {
        snapshot: snapshot.clone(),
        backup: status.backup.clone(),
        repairs: api.handle.server_metrics().repairs,
        unread_quota: api.shared.unread_quota.usage(),
        config_loads: api.shared.configuration.now().readings,
    });
    let mut of_requests = Registry::with_prefix(PREFIX);
    api.shared.requests.register(&mut of_requests);

    let page = [
        format.encode(&of_process).as_bytes(),
        format.encode(&of_requests).as_bytes(),
        &of_cluster.bytes(),
        format.encode(&of_activity).as_bytes(),
        format.end().as_bytes(),
    ]
    .concat();
    let response_headers = [(CONTENT_TYPE, format.content_type()), (VARY, "accept")];
    (response_headers, page).into_response()
}

fn agent_registry(collector: impl Collector) -> Registry {
    let mut registry = Registry::with_prefix(PREFIX);
    registry.register_collector(Box::new(collector));
    registry
}

#[derive(Debug, Clone, Copy)]
enum Format {
    OpenMetrics,
    Prometheus,
}

impl Format {
    fn content_type(self) -> &'static str {
        match self {
            Self::OpenMetrics => "application/openmetrics-text; version=1.0.0; charset=utf-8",
            Self::Prometheus => "text/plain; version=0.0.4; charset=utf-8",
        }
    }

    /// Encodes one part of a page.
    fn encode(self, registry: &Registry) -> String {
        let mut part = String::new();
        let written = match self {
            Self::OpenMetrics => text::encode_registry(&mut part, registry),
            Self::Prometheus => prometheus_text::encode(&mut part, registry),
        };
        written.expect("writing to a String does not fail");
        part
    }

    /// Returns what follows the last part.
    fn end(self) -> &'static str {
        match self {
            Self::OpenMetrics => "# EOF\n",
            Self::Prometheus => "",
        }
    }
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
        for (labels, value) in samples {
            metric.encode_family(&labels)?.encode_gauge(&value)?;
        }
        Ok(())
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
        for (labels, value) in samples {
            metric
                .encode_family(&labels)?
                .encode_counter::<[(&str, &str); 0], V, f64>(&value, None)?;
        }
        Ok(())
    }
}

/// The collector for the standard Prometheus `process_*` metrics: CPU time, memory and file descriptors.
#[derive(Debug)]
struct ProcessMetricsCollector(Option<ProcessStats>);

impl Collector for ProcessMetricsCollector {
    fn encode(&self, encoder: DescriptorEncoder<'_>) -> fmt::Result {
        // There are no statistics if `/proc` cannot be read.
        let Some(process) = &self.0 else {
            return Ok(());
        };
        let mut page = MetricsPageWriter(encoder);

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

/// The collector for the metrics that follow from one assessment of the status. Some of them read every member.
#[derive(Debug)]
struct ClusterMetricsCollector {
    snapshot: Arc<Snapshot>,
    status: ClusterStatus,
    server: ServerMetrics,
    /// True if the local server has sent a heartbeat recently, even if only one.
    has_heartbeat: bool,
}

impl Collector for ClusterMetricsCollector {
    fn encode(&self, encoder: DescriptorEncoder<'_>) -> fmt::Result {
        let page = &mut MetricsPageWriter(encoder);
        let snapshot = &*self.snapshot;

        write_agent_metrics(page, snapshot)?;
        write_member_metrics(page, snapshot)?;
        write_service_metrics(page, snapshot)?;
        write_health_metrics(page, &self.status)?;
        write_version_metrics(page, self.server.verdict.as_ref(), &self.status)?;
        write_quorum_metrics(page, snapshot)?;
        write_bootstrap_metrics(page, snapshot)?;
        write_server_metrics(page, snapshot, self.has_heartbeat)?;
        write_space_metrics(page, &self.server)?;
        write_tls_metrics(page, &self.server.tls)
    }
}

/// The collector for the agent's own work. Some of these metrics change with every request, and none reads the members.
#[derive(Debug)]
struct ActivityMetricsCollector {
    snapshot: Arc<Snapshot>,
    backup: Option<BackupStatus>,
    repairs: BTreeMap<RepairCause, u64>,
    /// The usage of the API's quota on unread responses.
    unread_quota: QuotaUsage,
    /// Number of times that the configuration was read.
    config_loads: u64,
}

impl Collector for ActivityMetricsCollector {
    fn encode(&self, encoder: DescriptorEncoder<'_>) -> fmt::Result {
        let page = &mut MetricsPageWriter(encoder);
        let snapshot = &*self.snapshot;
        let mut quotas: Vec<&QuotaUsage> = snapshot.budgets.iter().collect();
        quotas.push(&self.unread_quota);

        write_backup_metrics(page, self.backup.as_ref())?;
        write_discovery_metrics(page, snapshot)?;
        write_quota_metrics(page, &quotas)?;
        write_event_and_io_metrics(page, snapshot)?;

        let help = "Number of times the configuration was loaded, including at startup.";
        page.counter("config_readings", help, [(NO_LABELS, self.config_loads)])?;

        write_repair_metrics(page, &self.repairs)?;
        write_counter_metrics(page, snapshot)
    }
}

fn write_repair_metrics(
    page: &mut MetricsPageWriter<'_>,
    counts: &BTreeMap<RepairCause, u64>,
) -> fmt::Result {
    let help = "Voters that this agent removed in an automatic repair, by cause.";
    let repairs = RepairCause::ALL.iter().map(|cause| {
        let count = counts.get(cause).copied().unwrap_or(0);
        ([("cause", cause.code())], count)
    });
    page.counter("repairs", help, repairs)
}

fn write_tls_metrics(page: &mut MetricsPageWriter<'_>, tls: &TlsState) -> fmt::Result {
    let labels = |certificate: &Watched| [("certificate", certificate.role)];

    let help =
        "When a certificate expires: that of the server, its peer port, the agent or their CA.";
    let expiries = tls
        .certificates
        .iter()
        .map(|certificate| (labels(certificate), certificate.expiry.at as f64));
    page.gauge("certificate_expiry_timestamp_seconds", help, expiries)?;

    let help = "From when the status warns of that expiry.";
    let warnings = tls
        .certificates
        .iter()
        .map(|certificate| (labels(certificate), certificate.expiry.warn_at as f64));
    page.gauge("certificate_warning_timestamp_seconds", help, warnings)
}

fn write_space_metrics(page: &mut MetricsPageWriter<'_>, server: &ServerMetrics) -> fmt::Result {
    let help =
        "Size of the local database as a fraction of the quota at which writes stop; etcd only.";
    let percent = server.database.and_then(|database| database.percent());
    let ratio = percent.map(|percent| (NO_LABELS, percent as f64 / 100.0));
    page.gauge("server_quota_used_ratio", help, ratio)?;

    // The encoder does not escape label values.
    let labels = |volume: &VolumeSpace| [("path", volume.path.replace(['"', '\\', '\n'], "?"))];

    let help = "Free space on the volume of the server's data or the agent's state.";
    let free = server
        .volumes
        .iter()
        .map(|volume| (labels(volume), volume.free_bytes as f64));
    page.gauge("disk_free_bytes", help, free)?;

    let help = "Size of the volume of the server's data or the agent's state.";
    let sizes = server
        .volumes
        .iter()
        .map(|volume| (labels(volume), volume.size_bytes as f64));
    page.gauge("disk_size_bytes", help, sizes)
}

fn write_agent_metrics(page: &mut MetricsPageWriter<'_>, snapshot: &Snapshot) -> fmt::Result {
    let about = &snapshot.about;
    let myself = snapshot.myself();
    let name = myself.map(|me| me.name.to_string()).unwrap_or_default();
    let role = myself.map(|me| me.role.to_string()).unwrap_or_default();

    let help = "Always 1; the labels say which agent this is.";
    let labels = [
        ("cluster", about.cluster.to_string()),
        ("name", name),
        ("node_id", about.id.to_string()),
        ("profile", about.profile.to_owned()),
        ("role", role),
        ("version", env!("CARGO_PKG_VERSION").to_owned()),
    ];
    page.gauge("info", help, [(labels, 1_u32)])?;

    let help = "When the agent started, in seconds since the Unix epoch.";
    let started = unix_seconds(snapshot, about.started.instant);
    page.gauge("start_time_seconds", help, [(NO_LABELS, started)])?;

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

fn write_service_metrics(page: &mut MetricsPageWriter<'_>, snapshot: &Snapshot) -> fmt::Result {
    let health = ServiceHealth::of(&snapshot.membership);

    let mut counts = Vec::new();
    for (endpoint, hosts) in &health.endpoints {
        for (state, count) in [
            ("usable", hosts.usable),
            ("failing", hosts.failing),
            ("draining", hosts.draining),
        ] {
            counts.push(([("endpoint", endpoint.as_str()), ("state", state)], count));
        }
    }
    let help =
        "Live members that have an endpoint, by its name and state: usable, failing or draining.";
    page.gauge("endpoints", help, counts)?;

    let help = "Live members that are draining.";
    page.gauge("members_draining", help, [(NO_LABELS, health.draining)])
}

fn write_member_metrics(page: &mut MetricsPageWriter<'_>, snapshot: &Snapshot) -> fmt::Result {
    use MemberStatus::{Alive, Failed, Left, Suspect};
    let members = || snapshot.membership.members.values();

    let count = |status| members().filter(|member| member.status == status).count();
    let counts = [Alive, Suspect, Failed, Left]
        .map(|status| ([("status", status.to_string())], count(status)));
    page.gauge("members", "Members known to this agent, by status.", counts)?;

    let help = "Index of the member list; it rises with each change, and jumps at a restart.";
    page.gauge(
        "membership_index",
        help,
        [(NO_LABELS, snapshot.membership.index)],
    )?;

    let mut rtts: Vec<Duration> = members().filter_map(|member| member.rtt).collect();
    rtts.sort_unstable();
    let help = "Quantiles of the latest round-trip time to each member. There is no sum or count.";
    let mut quantiles = Vec::new();
    if !rtts.is_empty() {
        for (name, tenths) in [("0.5", 5), ("0.9", 9), ("1", 10)] {
            // The nearest-rank method, which counts from 1.
            let rank = (rtts.len() * tenths).div_ceil(10);
            quantiles.push(([("quantile", name)], rtts[rank - 1].as_secs_f64()));
        }
    }
    page.gauge("rtt_seconds", help, quantiles)?;

    let help = "This agent's estimate of the error in its round-trip time predictions; \
                absent before the first probe.";
    let coordinate = snapshot.myself().and_then(|member| member.coordinate);
    let error = coordinate.map(|own| (NO_LABELS, (own.error() * 1000.0).round() / 1000.0));
    page.gauge("coordinate_error", help, error)
}

fn write_health_metrics(page: &mut MetricsPageWriter<'_>, status: &ClusterStatus) -> fmt::Result {
    use Health::{Degraded, Forming, Healthy, Unavailable};

    let help = "1 for the health that the status command shows, 0 for the others.";
    let names = [
        (Healthy, "healthy"),
        (Degraded, "degraded"),
        (Forming, "forming"),
        (Unavailable, "unavailable"),
    ];
    let samples =
        names.map(|(health, name)| ([("health", name)], u32::from(status.health == health)));
    page.gauge("health", help, samples)?;

    let help = "Problems that the status command shows, by code. Notes are not counted.";
    let mut counts = BTreeMap::<&str, usize>::new();
    for problem in status.problems.iter().filter(|problem| problem.degrades) {
        // A code from a later release could be any text.
        let is_plain = |char: char| char.is_ascii_alphanumeric() || char == '_';
        if problem.code.chars().all(is_plain) {
            *counts.entry(&problem.code).or_default() += 1;
        }
    }
    let samples = counts
        .into_iter()
        .map(|(code, count)| ([("code", code)], count));
    page.gauge("problems", help, samples)?;

    let help =
        "Whether the health rests on incomplete evidence, so that other agents may disagree.";
    let partial = u32::from(status.view.partial);
    page.gauge("health_partial", help, [(NO_LABELS, partial)])?;

    let help = "Further hosts that can fail without the loss of quorum; absent without a cluster.";
    // An unavailable cluster tolerates no failure, so it gets 0 instead of no sample.
    let mut tolerated = status.failures_tolerated;
    if tolerated.is_none() && status.health == Unavailable {
        tolerated = Some(0);
    }
    let tolerated = tolerated.map(|count| (NO_LABELS, count));
    page.gauge("failures_tolerated", help, tolerated)?;

    let help = "Whether the cluster accepts writes; absent if unknown.";
    let writable = status
        .writable
        .map(|writable| (NO_LABELS, u32::from(writable)));
    page.gauge("writable", help, writable)
}

/// Writes the servers' versions. Without a `verdict`, the planners' assessment of the cluster, the first two metrics
/// have no samples.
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

    let help = "1 if the cluster version is known; the label holds it. etcd only.";
    let cluster_version = verdict.and_then(|verdict| verdict.cluster_version);
    let sample = cluster_version.map(|version| ([("version", version.to_string())], 1_u32));
    page.gauge("cluster_version_info", help, sample)?;

    let help = "Servers that the status names as too old or too new for the cluster.";
    // A problem has a `cause` only if its `code` has several meanings, and the cause is then the more specific one.
    let count = status
        .problems
        .iter()
        .map(|problem| Code::named(problem.cause.as_ref().unwrap_or(&problem.code)))
        .filter(|code| *code == Code::IncompatibleVersion)
        .count();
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

    let help = "Voters in the cluster, or the expected number before bootstrap.";
    page.gauge("voters", help, [(NO_LABELS, quorum.voters)])?;

    let help = "Voters that are alive.";
    page.gauge("voters_alive", help, [(NO_LABELS, quorum.voters_alive)])?;

    let help = "Voters that must be alive for a majority.";
    page.gauge("voters_required", help, [(NO_LABELS, quorum.required)])?;

    let help = "Whether the quorum status may be outdated: \
                this agent was paused or hears from no other member.";
    let stale = usize::from(quorum.stale);
    page.gauge("quorum_stale", help, [(NO_LABELS, stale)])?;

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

    let help = "Whether there is a split brain, or another agent has this agent's id.";
    let conflict = u64::from(overview.decision == DecisionName::Conflict);
    page.gauge("conflict", help, [(NO_LABELS, conflict)])?;

    let help = "Whether a server has reported that the cluster exists.";
    let established = u64::from(overview.established);
    page.gauge("established", help, [(NO_LABELS, established)])?;

    let help = "Index of the latest known voter configuration.";
    page.gauge("config_index", help, [(NO_LABELS, overview.config_index)])
}

/// Writes the local server's metrics. Samples with unknown values are omitted.
fn write_server_metrics(
    page: &mut MetricsPageWriter<'_>,
    snapshot: &Snapshot,
    has_heartbeat: bool,
) -> fmt::Result {
    let sample = |value: Option<u64>| value.map(|value| (NO_LABELS, value));
    let polled = snapshot.server.as_deref();
    let responding = polled.filter(|server| server.answers);

    let help = "Whether the local server sends heartbeats or responds; absent if unknown.";
    let mut is_up = snapshot
        .myself()
        .and_then(|member| member.bootstrap.server_up);
    // The gossiped value needs repeated heartbeats, but one is enough for display.
    if is_up.is_none() && has_heartbeat {
        is_up = Some(true);
    }
    page.gauge("server_up", help, sample(is_up.map(u64::from)))?;

    let help = "Whether the local server sees a leader, as polled through --server.";
    let has_leader = responding.map(|server| u64::from(server.leader.is_some()));
    page.gauge("server_has_leader", help, sample(has_leader))?;

    let help = "Whether the local server is the leader, as polled through --server.";
    let leads = responding.map(|server| {
        let leader_id = server.leader.as_ref().and_then(|leader| leader.id);
        u64::from(leader_id == Some(snapshot.about.id))
    });
    page.gauge("server_leads", help, sample(leads))?;

    let help = "Applied index of the local server, as polled through --server.";
    let applied = polled.and_then(|server| server.applied);
    page.gauge("server_applied_index", help, sample(applied))?;

    let help = "Number of problems that this agent sees in the local server.";
    let troubles = polled.map(|server| server.troubles.len() as u64);
    page.gauge("server_troubles", help, sample(troubles))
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

/// Writes the backup metrics. Without `--backup`, `status` is `None` and they have no samples.
fn write_backup_metrics(
    page: &mut MetricsPageWriter<'_>,
    status: Option<&BackupStatus>,
) -> fmt::Result {
    let help =
        "Age of the latest intact backup. It grows for up to a day while the data is unchanged.";
    let latest = status.and_then(|status| status.latest.as_ref());
    let age = latest.map(|backup| {
        let age = timestamp(unix_ms()).duration_since(backup.taken.0);
        (NO_LABELS, age.as_secs_f64().max(0.0))
    });
    page.gauge("backup_age_seconds", help, age)?;

    let help = "1 if changes have gone without a backup for over two intervals.";
    let overdue = status.map(|status| (NO_LABELS, i64::from(status.overdue)));
    page.gauge("backup_overdue", help, overdue)?;

    let help =
        "1 if the backup store belongs to another cluster, so that this one is not backed up.";
    let conflict = status.map(|status| (NO_LABELS, i64::from(status.conflict)));
    page.gauge("backup_conflict", help, conflict)?;

    let help =
        "1 if the backup store's record can be read and written, and backups are not refused.";
    let store_up = status.map(|status| (NO_LABELS, i64::from(status.store_up)));
    page.gauge("backup_store_up", help, store_up)?;

    let help = "Time at which the cluster was last rebuilt from one copy, \
                in seconds since the Unix epoch.";
    let last_recovery = status.and_then(|status| status.last_recovery.as_ref());
    let recovered_at = last_recovery.map(|recovery| (NO_LABELS, recovery.at.0.as_second()));
    page.gauge("last_recovery_timestamp_seconds", help, recovered_at)
}

fn write_quota_metrics(page: &mut MetricsPageWriter<'_>, quotas: &[&QuotaUsage]) -> fmt::Result {
    let labels = |quota: &QuotaUsage| [("budget", quota.name)];

    let help = "Amount that peers and clients now use of the limited resource \
                named in the `budget` label.";
    let used = quotas.iter().map(|quota| (labels(quota), quota.used));
    page.gauge("budget_used", help, used)?;

    let help = "Limit on the resource named in the budget label.";
    let limits = quotas.iter().map(|quota| (labels(quota), quota.limit));
    page.gauge("budget_limit", help, limits)?;

    let help = "Times a peer or API client was refused because the resource \
                named in the budget label was at its limit.";
    let refused = quotas.iter().map(|quota| (labels(quota), quota.refused));
    page.counter("budget_refused", help, refused)
}

/// Writes the counters for operator events, log lines and state file writes.
fn write_event_and_io_metrics(
    page: &mut MetricsPageWriter<'_>,
    snapshot: &Snapshot,
) -> fmt::Result {
    let notices = EventName::ALL
        .iter()
        .map(|event| ([("event", event.word())], snapshot.notices.count(*event)));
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
        let snapshot = Arc::new(fixture::snapshot(7));
        let of_cluster = agent_registry(ClusterMetricsCollector {
            snapshot: snapshot.clone(),
            status: fixture::api().0.handle.status(),
            server: ServerMetrics::default(),
            has_heartbeat: false,
        });
        let of_activity = agent_registry(ActivityMetricsCollector {
            snapshot,
            backup: None,
            repairs: [(RepairCause::DataLost, 2)].into(),
            unread_quota: QuotaUsage {
                name: "api_bytes",
                used: 0,
                limit: 9,
                refused: 2,
            },
            config_loads: 1,
        });

        let parts = [of_cluster, of_activity].map(|part| Format::Prometheus.encode(&part));
        let text = parts.concat();

        // Ignore the log line counter, which other tests also increment.
        let lines = text
            .lines()
            .filter(|line| !line.starts_with("chronik_agent_log_lines_total"));
        let text: String = lines.map(|line| format!("{line}\n")).collect();
        let expected = include_str!("metrics.txt").replace("VERSION", env!("CARGO_PKG_VERSION"));
        // `declare_summary` changes the declared type of the round-trip metric from gauge to summary.
        assert_eq!(declare_summary(&text), expected);
    }
}

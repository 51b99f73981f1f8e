//! Measures the running etcd's database.

use chronik_rules::defrag::Database;

use crate::{
    client::http::Client,
    driver::{Fault, ServerRequestError},
    etcd::status::{
        local_member::{METRICS, READ_TIMEOUT},
        status_from_metrics::{Metrics, number},
    },
};

const RAFT_SNAPSHOTS: [&str; 3] = [
    "etcd_network_snapshot_send_inflights_total",
    "etcd_network_snapshot_receive_inflights_total",
    "etcd_server_snapshot_apply_in_progress_total",
];

/// Reads the metrics. Unlike `Status`, they need no login, which a learner lacks, and do not wait for a defragmentation.
pub(crate) async fn read(client: &Client) -> Result<Database, ServerRequestError> {
    let metrics = client.get_prefix(METRICS, READ_TIMEOUT).await?;
    parse(&String::from_utf8_lossy(&metrics)).ok_or_else(|| {
        let fault = Fault::not_understood("etcd's database metrics are missing");
        client.fault(METRICS, fault)
    })
}

/// Extracts the state of the database from etcd's metrics; `None` if a required metric is missing.
fn parse(text: &str) -> Option<Database> {
    let version: Vec<u32> = Metrics::parse(text)?
        .version
        .split(['.', '-'])
        .map_while(|part| part.parse().ok())
        .collect();

    let has_raft_snapshot = RAFT_SNAPSHOTS.iter().any(|name| sum(text, name, "") > 0.0);
    let downloads = |name| sum(text, name, r#"grpc_method="Snapshot""#);
    let has_download =
        downloads("grpc_server_started_total") > downloads("grpc_server_handled_total");

    Some(Database {
        file_bytes: number(text, "etcd_mvcc_db_total_size_in_bytes")?,
        used_bytes: number(text, "etcd_mvcc_db_total_size_in_use_in_bytes")?,
        // A negative quota disables the limit, and `number` returns `None` for it.
        quota_bytes: number(text, "etcd_server_quota_backend_bytes"),
        compacted: number(text, "etcd_debugging_mvcc_compact_revision").unwrap_or(0),
        is_leader: number(text, "etcd_server_is_leader")? == 1,
        is_defragmenting: number(text, "etcd_disk_defrag_inflight") == Some(1),
        has_snapshot: has_raft_snapshot || has_download,
        // A defragmentation can corrupt the data in these versions, which lack etcd's pull requests 11613 and 14733.
        // They include the versions in which an alarm query is unsafe.
        is_version_unsafe: matches!(version[..], [3, 4, ..4] | [3, 5, ..6]),
        // In these versions, it can do so if a Raft snapshot arrives meanwhile.
        has_snapshot_race: matches!(version[..], [3, 4, ..38] | [3, 5, ..23] | [3, 6, ..5]),
    })
}

/// Adds up the samples whose line begins with `name` and contains `label`.
fn sum(text: &str, name: &str, label: &str) -> f64 {
    text.lines()
        .filter(|line| line.starts_with(name) && line.contains(label))
        .filter_map(|line| line.rsplit(' ').next()?.parse::<f64>().ok())
        .sum()
}

#[cfg(test)]
mod tests {
    use super::*;

    const TEXT: &str = r#"etcd_debugging_mvcc_compact_revision -1
etcd_mvcc_db_total_size_in_bytes 1.6e+07
etcd_mvcc_db_total_size_in_use_in_bytes 20480
etcd_network_snapshot_receive_inflights_total{From="b2"} 0
etcd_network_snapshot_send_inflights_total{To="b2"} 0
etcd_server_has_leader 1
etcd_server_id{server_id="a1"} 1
etcd_server_is_leader 0
etcd_server_proposals_applied_total 9
etcd_server_quota_backend_bytes -1
etcd_server_snapshot_apply_in_progress_total 0
etcd_server_version{server_version="3.5.6"} 1
grpc_server_handled_total{grpc_code="Canceled",grpc_method="Snapshot"} 1
grpc_server_handled_total{grpc_code="OK",grpc_method="Snapshot"} 2
grpc_server_started_total{grpc_method="Snapshot"} 3
grpc_server_started_total{grpc_method="Watch"} 8"#;

    #[test]
    fn every_kind_of_snapshot_and_an_unsafe_version_are_noticed() {
        let idle = Database {
            file_bytes: 16_000_000,
            used_bytes: 20_480,
            has_snapshot_race: true,
            ..Database::default()
        };
        assert_eq!(parse(TEXT), Some(idle));
        for line in TEXT
            .lines()
            .filter(|line| line.contains("_snapshot_") || line.ends_with(" 3"))
        {
            let busy = TEXT.replace(line, &format!("{line}1"));
            assert_eq!(
                parse(&busy),
                Some(Database {
                    has_snapshot: true,
                    ..idle
                }),
                "{line}"
            );
        }
        assert_eq!(
            parse(&TEXT.replace("3.5.6", "3.5.5")),
            Some(Database {
                is_version_unsafe: true,
                ..idle
            })
        );
        for versions in [
            ["3.4.37", "3.4.38"],
            ["3.5.22", "3.5.23"],
            ["3.6.4", "3.6.5"],
            ["3.6.0-rc.1", "3.7.0"],
        ] {
            let found =
                versions.map(|it| parse(&TEXT.replace("3.5.6", it)).unwrap().has_snapshot_race);
            assert_eq!(found, [true, false], "{versions:?}");
        }
    }
}

//! Reads a member's state from `/metrics`, as a fallback when `Status` requires a login that the member cannot process.

use chronik_core::bootstrap::ServerId;
use chronik_rules::survivors::cluster_by_member_ids;

/// The metrics that replace etcd's `Status` response if the agent cannot log in. They name neither the cluster nor the
/// leader.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct Metrics {
    pub(crate) member: String,
    pub(crate) version: String,
    pub(crate) has_leader: bool,
    pub(crate) applied: u64,
    /// Members that this one has been connected to since it started.
    peers: Vec<String>,
}

impl Metrics {
    /// Parses the Prometheus text format; `None` if a metric is missing.
    pub(crate) fn parse(text: &str) -> Option<Self> {
        Some(Self {
            member: label_values(text, "etcd_server_id", "server_id").pop()?,
            version: label_values(text, "etcd_server_version", "server_version").pop()?,
            has_leader: number(text, "etcd_server_has_leader")? == 1,
            applied: number(text, "etcd_server_proposals_applied_total")?,
            peers: label_values(text, "etcd_network_active_peers", "Remote"),
        })
    }

    /// Infers this etcd member's cluster id, which its metrics do not include, from the server ids that agents have
    /// reported.
    pub(crate) fn cluster(&self, known: &[ServerId]) -> Option<String> {
        cluster_by_member_ids(&self.member, &self.peers, known)
    }
}

/// Returns the value of `label` in each sample of the metric `name`.
fn label_values(text: &str, name: &str, label: &str) -> Vec<String> {
    let opening = format!("{label}=\"");
    let value_in = |line: &str| {
        let labels = line.strip_prefix(name)?.strip_prefix('{')?;
        let (_, rest) = labels.split_once(&opening)?;
        let (value, _) = rest.split_once('"')?;
        Some(value.to_owned())
    };
    text.lines().filter_map(value_in).collect()
}

/// Returns the value of a metric without labels, if it is a natural number.
pub(crate) fn number(text: &str, name: &str) -> Option<u64> {
    let value = text
        .lines()
        .find_map(|line| line.strip_prefix(name)?.strip_prefix(' '))?;
    // Large values have an exponent. An f64 displays without one.
    value.parse::<f64>().ok()?.to_string().parse().ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    const TEXT: &str = r#"etcd_network_active_peers{Local="a1",Remote="b2"} 1
etcd_server_has_leader 1
etcd_server_id{server_id="a1"} 1
etcd_server_proposals_applied_total 1.2345678e+07
etcd_server_version{server_version="3.5.30"} 1"#;

    #[test]
    fn every_server_metric_is_required() {
        let (member, version, peers) =
            ("a1".to_owned(), "3.5.30".to_owned(), vec!["b2".to_owned()]);
        let expected = Metrics {
            member,
            version,
            has_leader: true,
            applied: 12_345_678,
            peers,
        };
        assert_eq!(Metrics::parse(TEXT), Some(expected));
        for line in TEXT.lines().skip(1) {
            assert_eq!(Metrics::parse(&TEXT.replace(line, "")), None, "{line}");
        }
    }

    #[test]
    fn cluster_id_is_inferred_only_from_connected_peers() {
        let cluster = |known: &[&str]| {
            let known: Vec<ServerId> = known
                .iter()
                .map(|id| (*id).to_owned().try_into().unwrap())
                .collect();
            Metrics::parse(TEXT).unwrap().cluster(&known)
        };
        assert_eq!(cluster(&["etcd:1/b2", "etcd:2/c3"]).as_deref(), Some("1"));
        assert_eq!(cluster(&["etcd:2/c3"]), None);
        assert_eq!(cluster(&["etcd:1/b2", "etcd:2/a1"]), None);
    }
}

//! Checks that etcd commits, and which members answer the leader.

use std::{collections::BTreeMap, time::Duration};

use tokio::time::{sleep, timeout};

use super::{
    authenticated_client::is_refusal,
    local_member::{LocalEtcdMember, METRICS},
    messages::{ALARM, Empty, LIST, ListRequest},
    peer_client::other_members,
    status_from_metrics::Metrics,
};
use crate::servers::{
    driver::{CHANGE_TIMEOUT, Fault, PROBE_TIMEOUT, ServerPollResult},
    health_check_results::WriteCheck,
};

/// Timeout for a commit: twice etcd's default election timeout.
pub(super) const COMMIT_TIMEOUT: Duration = Duration::from_secs(2);
/// Time for a member to answer the leader. It allows for a disk write and an intercontinental round trip.
const ANSWER_TIME: Duration = Duration::from_millis(400);
/// Versions that do not record an alarm query as applied, and cannot restart if their last snapshot ends with one
/// (etcd pull request 14429).
const UNSAFE_ALARM_QUERY: [&str; 2] = ["3.5.3", "3.5.4"];

const CORRUPT_FIX: &str = "find the member that differs with `etcdctl endpoint hashkv --cluster`, stop it and move its \
                           data directory aside, then run `etcdctl alarm disarm`";
const COMPACT: &str = "run `etcdctl compact --physical REVISION` with the revision from `etcdctl endpoint status -w json`";

/// Who defragments the members and clears a NOSPACE alarm.
#[derive(Debug, Clone, Copy)]
pub(super) enum SpaceFix {
    Agents,
    Operator,
    /// `etcdctl defrag --cluster` fails on a spare, which would raise the alarm again.
    OperatorWithSpare,
}

pub(super) async fn check_writes(local: &LocalEtcdMember, poll: &ServerPollResult) -> WriteCheck {
    if *local.is_leaderless.borrow() {
        return WriteCheck::TimedOut;
    }
    let result = commit(local, poll, COMMIT_TIMEOUT).await;
    let fix = if poll.members.iter().all(|it| it.votes) {
        SpaceFix::Operator
    } else {
        SpaceFix::OperatorWithSpare
    };
    // An alarm cannot be disarmed without a quorum.
    alarm(&poll.troubles, fix)
        .filter(|_| result != WriteCheck::TimedOut)
        .unwrap_or(result)
}

/// Commits a Raft entry that changes neither a key nor the revision, by listing the alarms. Every member must store it,
/// so a hung disk shows as lag even in an idle cluster.
pub(super) async fn commit(
    local: &LocalEtcdMember,
    poll: &ServerPollResult,
    limit: Duration,
) -> WriteCheck {
    // The probes keep these up to date.
    let others = local
        .peers
        .versions(&other_members(poll), Duration::MAX)
        .await;
    let is_unsafe = |version: &String| UNSAFE_ALARM_QUERY.contains(&version.as_str());
    // The session's own timeout must not expire: it would discard the token, and a login needs a commit too.
    let request = async {
        if poll.version.as_ref().is_none_or(is_unsafe) || others.iter().any(is_unsafe) {
            local
                .session
                .send(LIST, &ListRequest { linearizable: true }, CHANGE_TIMEOUT)
                .await
        } else {
            local.session.send(ALARM, &Empty {}, CHANGE_TIMEOUT).await
        }
    };
    match timeout(limit, request).await {
        Ok(Ok(Empty {})) => WriteCheck::Committed,
        // etcd has "too many requests" if it is far behind in applying its log.
        Ok(Err(error))
            if error.fault == Fault::Leaderless || is_refusal(&error, "too many requests") =>
        {
            WriteCheck::TimedOut
        }
        Ok(Err(_)) => WriteCheck::Unknown,
        Err(_) => WriteCheck::TimedOut,
    }
}

/// Describes the most serious alarm that makes etcd reject writes.
pub(super) fn alarm(troubles: &[String], fix: SpaceFix) -> Option<WriteCheck> {
    let steps = match fix {
        SpaceFix::Agents => {
            "unless you just have; the agents then defragment each member and clear the alarm"
        }
        SpaceFix::Operator => "then `etcdctl defrag --cluster` and `etcdctl alarm disarm`",
        SpaceFix::OperatorWithSpare => {
            "then `etcdctl defrag` on each voter; stop the spare, run `etcdutl defrag --data-dir DIR` as its user \
             (etcdctl in 3.4) and start it; then run `etcdctl alarm disarm`"
        }
    };
    let space_fix =
        format!("{COMPACT}, {steps}; if the database stays full, delete keys or raise the quota");
    let alarms = [
        (
            "CORRUPT",
            "its members' data differs",
            CORRUPT_FIX.to_owned(),
        ),
        (
            "NOSPACE",
            "its database has reached --quota-backend-bytes",
            space_fix,
        ),
    ];
    let (name, meaning, fix) = alarms
        .into_iter()
        .find(|(name, ..)| troubles.iter().any(|trouble| trouble.contains(name)))?;
    Some(WriteCheck::Refused {
        problem: format!("etcd has a {name} alarm: {meaning}"),
        fix,
    })
}

/// Returns whether each member sends the local leader any Raft message while an entry is replicated. The entry makes
/// the result independent of `--heartbeat-interval`.
///
/// A member that cannot hear the leader still asks it for a vote, at most once per election timeout. So there are two
/// rounds, which together are shorter than the default timeout, and a member that is heard in only one is omitted.
pub(super) async fn acknowledgements(
    local: &LocalEtcdMember,
    poll: &ServerPollResult,
) -> Option<BTreeMap<String, bool>> {
    let me = poll
        .leader
        .as_ref()
        .filter(|leader| **leader == poll.identity.member)?;
    let sample = async || {
        let text = local
            .session
            .client
            .get_prefix(METRICS, PROBE_TIMEOUT)
            .await
            .ok()?;
        received_bytes(&String::from_utf8_lossy(&text), me)
    };
    let round = async || {
        let (write, ()) = tokio::join!(commit(local, poll, ANSWER_TIME), sleep(ANSWER_TIME));
        Some((write == WriteCheck::Committed, sample().await?))
    };
    let (start, (_, middle), (has_committed, end)) =
        (sample().await?, round().await?, round().await?);
    let answers = |id: &String| match (middle.get(id) > start.get(id), end.get(id) > middle.get(id))
    {
        (true, true) => Some(true),
        // Without a commit, the silence may be the leader's own fault.
        (false, false) if has_committed => Some(id == me),
        _ => None,
    };
    Some(
        poll.members
            .iter()
            .filter_map(|it| Some((it.member.clone(), answers(&it.member)?)))
            .collect(),
    )
}

/// Returns the bytes of Raft messages received from each member; `None` unless the metrics are those of `leader` and
/// it still leads. The transport's keep-alives, which continue on a hung disk, are counted under the id 0.
fn received_bytes(metrics: &str, leader: &str) -> Option<BTreeMap<String, f64>> {
    if Metrics::parse(metrics)?.member != leader
        || !metrics
            .lines()
            .any(|line| line == "etcd_server_is_leader 1")
    {
        return None;
    }
    let prefix = "etcd_network_peer_received_bytes_total{From=\"";
    let parse = |sample: &str| {
        let (member, bytes) = sample.split_once("\"} ")?;
        Some((member.to_owned(), bytes.parse().ok()?))
    };
    let samples: Option<BTreeMap<_, _>> = metrics
        .lines()
        .filter_map(|line| line.strip_prefix(prefix))
        .map(parse)
        .collect();
    // A renamed metric must not make every member look silent.
    samples.filter(|samples| !samples.is_empty())
}

#[cfg(test)]
mod tests {
    use super::*;

    const TEXT: &str = r#"etcd_network_peer_received_bytes_total{From="b2"} 1.2345678e+07
etcd_server_has_leader 1
etcd_server_id{server_id="a1"} 1
etcd_server_is_leader 1
etcd_server_proposals_applied_total 9
etcd_server_version{server_version="3.5.30"} 1"#;

    #[test]
    fn only_complete_metrics_of_the_leader_count() {
        assert_eq!(
            received_bytes(TEXT, "a1"),
            Some([("b2".to_owned(), 12_345_678.0)].into())
        );
        assert_eq!(received_bytes(TEXT, "b2"), None);
        for line in TEXT.lines() {
            assert_eq!(
                received_bytes(&TEXT.replace(line, ""), "a1"),
                None,
                "{line}"
            );
        }
    }

    #[test]
    fn corruption_is_reported_before_lack_of_space() {
        let troubles = [
            "it has no leader",
            "memberID:7 alarm:NOSPACE ",
            "alarm:CORRUPT ",
        ]
        .map(str::to_owned);
        assert_eq!(alarm(&troubles[..1], SpaceFix::Agents), None);
        for (count, name) in [(2, "NOSPACE"), (3, "CORRUPT")] {
            let found = alarm(&troubles[..count], SpaceFix::Agents);
            assert!(
                matches!(found, Some(WriteCheck::Refused { problem, .. }) if problem.contains(name))
            );
        }
    }
}

//! Checks that etcd commits, and which members answer the leader.

use std::{collections::BTreeMap, time::Duration};

use tokio::time::{sleep, timeout};

use crate::{
    driver::{CHANGE_TIMEOUT, Fault, PROBE_TIMEOUT, ServerPollResult},
    etcd::{
        client::{
            authenticated_client::is_refusal,
            messages::{ALARM, Empty, LIST, ListRequest},
            peer_client::other_members,
        },
        status::{
            local_member::{LocalEtcdMember, METRICS},
            status_from_metrics::Metrics,
        },
    },
    health_check_results::WriteCheck,
};

/// Timeout for a commit: twice etcd's default election timeout.
pub(crate) const COMMIT_TIMEOUT: Duration = Duration::from_secs(2);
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
pub(crate) enum SpaceFix {
    Agents,
    Operator,
    /// `etcdctl defrag --cluster` fails on a spare, which would raise the alarm again.
    OperatorWithSpare,
}

/// Checks whether the cluster accepts writes, by committing an entry through the local member. An alarm that makes etcd
/// reject writes is reported instead of the result, unless the commit has timed out.
pub(crate) async fn check_writes(local: &LocalEtcdMember, poll: &ServerPollResult) -> WriteCheck {
    // Nothing commits without a leader, so no request is sent.
    if *local.is_leaderless.borrow() {
        return WriteCheck::TimedOut;
    }

    let result = commit(local, poll, COMMIT_TIMEOUT).await;
    // A timeout takes precedence over an alarm, because the alarm cannot be disarmed without a quorum.
    if result == WriteCheck::TimedOut {
        return result;
    }

    // The advice for a NOSPACE alarm differs if there is a learner, which `etcdctl defrag --cluster` cannot handle.
    let fix = if poll.members.iter().all(|member| member.votes) {
        SpaceFix::Operator
    } else {
        SpaceFix::OperatorWithSpare
    };
    alarm(&poll.troubles, fix).unwrap_or(result)
}

/// Commits a Raft entry that changes neither a key nor the revision, by listing the alarms. Every member must store it,
/// so a hung disk shows as lag even in an idle cluster.
///
/// If a member's version makes the alarm query unsafe, or the local version is unknown, a linearizable read of the
/// member list is used instead.
pub(crate) async fn commit(
    local: &LocalEtcdMember,
    poll: &ServerPollResult,
    limit: Duration,
) -> WriteCheck {
    // The probes keep the cached versions up to date, so a cached version of any age is accepted.
    let other_versions = local
        .peers
        .versions(&other_members(poll), Duration::MAX)
        .await;
    let is_unsafe = |version: &String| UNSAFE_ALARM_QUERY.contains(&version.as_str());
    let is_alarm_query_unsafe =
        poll.version.as_ref().is_none_or(is_unsafe) || other_versions.iter().any(is_unsafe);

    // The session's own timeout must not expire: it would discard the token, and a login needs a commit too.
    let request = async {
        if is_alarm_query_unsafe {
            let request = ListRequest { linearizable: true };
            local.session.send(LIST, &request, CHANGE_TIMEOUT).await
        } else {
            local.session.send(ALARM, &Empty {}, CHANGE_TIMEOUT).await
        }
    };
    let error = match timeout(limit, request).await {
        Ok(Ok(Empty {})) => return WriteCheck::Committed,
        Ok(Err(error)) => error,
        Err(_) => return WriteCheck::TimedOut,
    };

    // etcd has "too many requests" if it is far behind in applying its log. Like a missing leader, that stalls writes.
    // Any other error, such as a refused login, says nothing about them.
    if error.fault == Fault::Leaderless || is_refusal(&error, "too many requests") {
        WriteCheck::TimedOut
    } else {
        WriteCheck::Unknown
    }
}

/// Describes the most serious alarm that makes etcd reject writes. `fix` selects the advice for NOSPACE. A spare is a
/// learner, which holds the data but has no vote.
pub(crate) fn alarm(troubles: &[String], fix: SpaceFix) -> Option<WriteCheck> {
    let has_alarm = |name: &str| troubles.iter().any(|trouble| trouble.contains(name));
    if has_alarm("CORRUPT") {
        return Some(WriteCheck::Refused {
            problem: "etcd has a CORRUPT alarm: its members' data differs".to_owned(),
            fix: CORRUPT_FIX.to_owned(),
        });
    }
    if !has_alarm("NOSPACE") {
        return None;
    }

    let steps = match fix {
        SpaceFix::Agents => {
            "unless you just have; the agents then defragment each member and clear the alarm"
        }
        SpaceFix::Operator => "then `etcdctl defrag --cluster` and `etcdctl alarm disarm`",
        SpaceFix::OperatorWithSpare => {
            "then `etcdctl defrag` on each voter; stop the spare, run \
             `etcdutl defrag --data-dir DIR` as its user (etcdctl in 3.4) and start it; then run \
             `etcdctl alarm disarm`"
        }
    };
    let problem = "etcd has a NOSPACE alarm: its database has reached --quota-backend-bytes";
    Some(WriteCheck::Refused {
        problem: problem.to_owned(),
        fix: format!(
            "{COMPACT}, {steps}; if the database stays full, delete keys or raise the quota"
        ),
    })
}

/// Returns whether each member sends the local leader any Raft message while an entry is replicated. The entry makes
/// the result independent of `--heartbeat-interval`.
///
/// A member that cannot hear the leader still asks it for a vote, at most once per election timeout. So there are two
/// rounds, which together are shorter than the default timeout, and a member that is heard in only one is omitted.
///
/// A member that is heard in neither round is reported as silent only if the second entry was committed. Returns `None`
/// if the local member does not lead, or its metrics cannot be read.
pub(crate) async fn acknowledgements(
    local: &LocalEtcdMember,
    poll: &ServerPollResult,
) -> Option<BTreeMap<String, bool>> {
    let me = &poll.identity.member;
    if poll.leader.as_ref() != Some(me) {
        return None;
    }

    let at_start = read_received_bytes(local, me).await?;
    replicate_entry(local, poll).await;
    let after_first = read_received_bytes(local, me).await?;
    let has_committed = replicate_entry(local, poll).await;
    let after_second = read_received_bytes(local, me).await?;

    let mut answers = BTreeMap::new();
    for member in &poll.members {
        let id = &member.member;
        let heard_in_first = has_grown(id, &at_start, &after_first);
        let heard_in_second = has_grown(id, &after_first, &after_second);

        if heard_in_first && heard_in_second {
            answers.insert(id.clone(), true);
        }
        // Without a commit, the silence may be the leader's own fault.
        if !heard_in_first && !heard_in_second && has_committed {
            // The leader sends itself no messages, so it is never heard, but the commit shows that it works. Any other
            // member is silent.
            answers.insert(id.clone(), id == me);
        }
    }
    Some(answers)
}

/// Proposes an entry, and waits for the whole time that members have to answer. Returns true if it was committed.
async fn replicate_entry(local: &LocalEtcdMember, poll: &ServerPollResult) -> bool {
    let (write, ()) = tokio::join!(commit(local, poll, ANSWER_TIME), sleep(ANSWER_TIME));
    write == WriteCheck::Committed
}

async fn read_received_bytes(
    local: &LocalEtcdMember,
    leader: &str,
) -> Option<BTreeMap<String, f64>> {
    let client = &local.session.client;
    let metrics = client.get_prefix(METRICS, PROBE_TIMEOUT).await.ok()?;
    received_bytes(&String::from_utf8_lossy(&metrics), leader)
}

/// Returns true if the counter of `member` has appeared or increased between two samples.
fn has_grown(member: &str, before: &BTreeMap<String, f64>, after: &BTreeMap<String, f64>) -> bool {
    let Some(bytes) = after.get(member) else {
        return false;
    };
    before.get(member).is_none_or(|earlier| bytes > earlier)
}

/// Returns the bytes of Raft messages received from each member; `None` unless the metrics are those of `leader` and
/// it still leads. The transport's keep-alives, which continue on a hung disk, are counted under the id 0.
fn received_bytes(metrics: &str, leader: &str) -> Option<BTreeMap<String, f64>> {
    const PREFIX: &str = "etcd_network_peer_received_bytes_total{From=\"";

    let is_same_member = Metrics::parse(metrics)?.member == leader;
    let still_leads = metrics
        .lines()
        .any(|line| line == "etcd_server_is_leader 1");
    if !is_same_member || !still_leads {
        return None;
    }

    let mut bytes_by_member = BTreeMap::new();
    for sample in metrics.lines().filter_map(|line| line.strip_prefix(PREFIX)) {
        let (member, bytes) = sample.split_once("\"} ")?;
        bytes_by_member.insert(member.to_owned(), bytes.parse().ok()?);
    }

    // A renamed metric must not make every member look silent.
    if bytes_by_member.is_empty() {
        return None;
    }
    Some(bytes_by_member)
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

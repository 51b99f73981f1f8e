//! Compares the status of many situations with `tests/golden/status.txt`. `UPDATE_PAGES=1` rewrites that file.

mod variants;

use std::fmt::Write as _;

use chronik_core::{
    bootstrap::{Attestation, Decision, Reason, WaitCause},
    membership::Metadata,
    node::Role,
    wire::{ForeignSender, WireError},
};
use chronik_rules::{
    disaster_recovery::{ClusterRecord, ControllerState, Hold, Order, Recovered},
    survivors::Listener,
};
use chronik_servers::{LocalServerState, PolledServerStatus, launch::data_dir::unix_ms};

use super::*;
use crate::operator::{
    backup::state::{BackupLink, Backups},
    state::OperatorState,
};

/// The view of node-1, one of three voters with etcd and a gossip key.
struct Case {
    snapshot: Snapshot,
    verdict: Option<Verdict>,
    backup: Option<ControllerState>,
    lost: Vec<u8>,
    /// The peer addresses that answer without an agent.
    listening: Vec<(String, Listener)>,
}

impl Case {
    fn new() -> Self {
        let mut snapshot = cluster();
        Arc::make_mut(&mut snapshot.membership)
            .members
            .values_mut()
            .for_each(|it| it.since -= Duration::from_secs(20));
        let server = PolledServerStatus::unasked("etcd=http://127.0.0.1:2379".to_owned(), None);
        snapshot.server = Some(Arc::new(PolledServerStatus {
            answers: true,
            ..server
        }));
        snapshot.encryption.keys.push("01234567".parse().unwrap());
        let case = Self {
            snapshot,
            verdict: Some(verdict(MemberState::Current, None)),
            backup: None,
            lost: vec![],
            listening: vec![],
        };
        (1..=3).fold(case, |case, node| {
            case.edit(node, |it| it.bootstrap.server_up = Some(true))
        })
    }

    fn edit(mut self, node: u8, edit: impl FnOnce(&mut Metadata)) -> Self {
        let member = Arc::make_mut(&mut self.snapshot.membership)
            .members
            .get_mut(&fixture::id(node))
            .unwrap();
        edit(Arc::make_mut(&mut member.metadata));
        self
    }

    fn tag(self, node: u8, key: &str, value: &str) -> Self {
        self.edit(node, |it| {
            _ = it.tags.insert(key.parse().unwrap(), value.to_owned())
        })
    }

    fn stopped(mut self, nodes: &[u8]) -> Self {
        self.verdict = (nodes == [3]).then(|| verdict(MemberState::Down, None));
        Arc::make_mut(self.snapshot.server.as_mut().unwrap()).answers &= !nodes.contains(&1);
        let case = (1..=3).fold(self, |case, node| case.tag(node, "chronik.position", "7"));
        nodes.iter().fold(case, |case, node| {
            case.edit(*node, |it| it.bootstrap.server_up = Some(false))
        })
    }

    fn failed(mut self, nodes: &[u8]) -> Self {
        let members = &mut Arc::make_mut(&mut self.snapshot.membership).members;
        nodes.iter().for_each(|it| {
            members.get_mut(&fixture::id(*it)).unwrap().status = MemberStatus::Failed
        });
        self.stopped(nodes)
    }

    fn lost(self, nodes: &[u8]) -> Self {
        let case = Self {
            lost: nodes.to_vec(),
            ..self.stopped(nodes)
        };
        nodes.iter().fold(case, |case, node| {
            case.edit(*node, |it| it.bootstrap.attestation = Attestation::Empty)
                .tag(*node, "chronik.position", "no_data")
        })
    }

    fn isolated(mut self) -> Self {
        Arc::make_mut(&mut self.snapshot.quorum).stale = true;
        Self {
            verdict: None,
            ..self
        }
    }

    fn forming(mut self) -> Self {
        Arc::make_mut(&mut self.snapshot.founding)
            .cluster
            .as_mut()
            .unwrap()
            .established = false;
        self
    }

    fn waiting(mut self, reason: Reason) -> Self {
        Arc::make_mut(&mut self.snapshot.founding).decision = Decision::Wait {
            reasons: vec![reason],
        };
        self
    }

    fn found(self, state: MemberState, code: &str) -> Self {
        let mut verdict = verdict(state, Some(code));
        (verdict.findings[0].message, verdict.findings[0].fix) =
            ("(finding)".to_owned(), Some("(its fix)".to_owned()));
        Self {
            verdict: Some(verdict),
            ..self
        }
    }

    fn planned(mut self) -> Self {
        let [member, action, cause] =
            ["node-3", "replace node-3 with node-4", "host_failed"].map(str::to_owned);
        self.verdict.as_mut().unwrap().next = Some(NextStep {
            member,
            action,
            cause,
            due_in_ms: 5_000,
            delay: None,
        });
        self
    }

    fn replaceable(mut self) -> Self {
        self.verdict.as_mut().unwrap().replaceable = Some(vec!["node-3".to_owned()]);
        self
    }

    /// Adds node-4, whose server has no data.
    fn with_newcomer(mut self) -> Self {
        let members = &mut Arc::make_mut(&mut self.snapshot.membership).members;
        let mut newcomer = members[&fixture::id(1)].clone();
        (newcomer.id, newcomer.addr) = (fixture::id(4), "10.0.0.4:7946".parse().unwrap());
        members.insert(newcomer.id, newcomer);
        self.edit(4, |it| {
            (it.name, it.bootstrap.attestation) = ("node-4".parse().unwrap(), Attestation::Empty)
        })
    }

    /// Makes the check of the writes time out, this long after the last commit.
    fn timed_out(self, seconds: u64) -> Self {
        let mut case = self.found(MemberState::Unknown, "writes_failing");
        let verdict = case.verdict.as_mut().unwrap();
        (verdict.is_writable, verdict.commit_age_ms) = (false, Some(seconds * 1_000));
        case
    }

    fn moved(mut self, nodes: &[u8]) -> Self {
        for node in nodes {
            let at = |net| [("peer".parse().unwrap(), format!("10.0.{net}.{node}:2380"))].into();
            let voters = &mut Arc::make_mut(&mut self.snapshot.founding)
                .cluster
                .as_mut()
                .unwrap()
                .voters;
            voters
                .iter_mut()
                .find(|it| it.id == Some(fixture::id(*node)))
                .unwrap()
                .endpoints = at(0);
            self = self.edit(*node, |it| it.endpoints = at(1));
        }
        self.stopped(&[1, 2, 3])
    }

    /// Makes node-3 the only voter, as a pending `voters recover` there does.
    fn recovery_pending(mut self) -> Self {
        let bootstrap = Arc::make_mut(&mut self.snapshot.founding);
        let cluster = bootstrap.cluster.as_mut().unwrap();
        cluster.voters.retain(|it| it.id == Some(fixture::id(3)));
        let cluster_id = cluster.id;

        let condition = "start_delayed `voters recover` is under way";
        self.stopped(&[1, 2, 3])
            .tag(3, "chronik.condition", condition)
            .waiting(Reason::RemovedVoter { cluster_id })
    }

    /// Lets the other voters run with a gossip key that this host lacks.
    fn locked_out(mut self) -> Self {
        for node in [2, 3] {
            let address = format!("10.0.0.{node}:2380");
            self.listening.push((address.clone(), Listener::Identified));
            self = self.edit(node, |it| {
                it.endpoints = [("peer".parse().unwrap(), address)].into()
            });
        }

        self.snapshot.encryption.stranger = Some(ForeignSender {
            from: self.snapshot.membership.members[&fixture::id(3)].addr,
            why: WireError::UnknownKey("89abcdef".parse().unwrap()),
            at: self.snapshot.taken,
        });
        self.failed(&[2, 3])
    }

    /// Gives node-3's host a new agent without data.
    fn reinstalled(self) -> Self {
        let at_old_address = |it: &mut Metadata| {
            it.name = "node-3".parse().unwrap();
            it.endpoints = [("peer".parse().unwrap(), "10.0.0.3:2380".to_owned())].into();
        };
        self.failed(&[3])
            .with_newcomer()
            .edit(3, at_old_address)
            .edit(4, at_old_address)
    }

    /// Makes this the view of the observer node-4.
    fn observed(self) -> Self {
        let mut case = self.with_newcomer().edit(4, |it| {
            it.role = Role::Observer;
            it.tags.clear();
        });

        let members = &mut Arc::make_mut(&mut case.snapshot.membership).members;
        members.get_mut(&fixture::id(4)).unwrap().status = MemberStatus::Alive;
        Arc::get_mut(&mut case.snapshot.about).unwrap().id = fixture::id(4);
        case.snapshot.server = None;
        case
    }

    fn with_web(mut self) -> Self {
        for node in 1..=3 {
            self = self.edit(node, |it| {
                it.endpoints
                    .insert("web".parse().unwrap(), format!("10.0.0.{node}:80"));
            });
        }
        self
    }

    fn keyless(mut self) -> Self {
        self.snapshot.encryption.keys.clear();
        self
    }

    fn store(self, edit: impl FnOnce(&mut ControllerState)) -> Self {
        let record: ClusterRecord = serde_json::from_value(serde_json::json!({
            "version": 1, "token": 1, "cluster_id": self.snapshot.founding.cluster.as_ref().unwrap().id, "generations": [], "members": [],
        }))
        .unwrap();
        let mut state = ControllerState {
            record: Some(record),
            ..ControllerState::default()
        };
        edit(&mut state);
        Self {
            backup: Some(state),
            ..self.tag(1, "chronik.recovery", "{}")
        }
    }

    fn status(self) -> ClusterStatus {
        let (api, snapshot) = self.into_agent();
        status(&api, &snapshot)
    }

    fn into_agent(self) -> (Api, Snapshot) {
        let Self {
            mut snapshot,
            verdict,
            backup,
            lost,
            listening,
        } = self;
        let unheard = snapshot
            .quorum
            .stale
            .then(|| [2, 3].map(fixture::id).into());
        snapshot.quorum = Quorum::assess(
            &snapshot.membership,
            &snapshot.founding,
            None,
            unheard.as_ref(),
            None,
        )
        .into();
        let (mut api, ..) = fixture::api();
        let store =
            chronik_backup::BackupStore::open(&"/store".parse().unwrap(), &snapshot.about.cluster);
        let snapshots = "etcd"
            .parse::<chronik_servers::ServerFlag>()
            .unwrap()
            .snapshots(&Default::default());
        let link = backup
            .map(|state| BackupLink::new(store, snapshots, state, tokio::sync::mpsc::channel(1).0));
        Arc::make_mut(&mut api.handle).operator = OperatorState::new(Backups { link }).into();
        let answers = snapshot.server.as_ref().is_some_and(|it| it.answers);
        let state = if answers {
            LocalServerState::Up
        } else {
            LocalServerState::Down
        };
        api.handle
            .operator
            .repair
            .update(|it| it.server_health.state = state);
        api.handle.operator.repair.update(|it| {
            it.data_loss
                .confirmed
                .extend(lost.into_iter().map(fixture::id))
        });
        api.handle
            .operator
            .repair
            .update(|it| it.shared.latest = verdict.clone().map(|it| (it, snapshot.taken)));
        api.handle
            .operator
            .repair
            .update(|it| it.verdict.current = verdict.map(|it| (it, snapshot.taken)));
        api.handle
            .operator
            .repair
            .update(|it| it.absent.unmanaged.listening.extend(listening));
        (api, snapshot)
    }
}

fn cases() -> Vec<(&'static str, Case)> {
    let new = Case::new;
    let condition = |case: Case, nodes: &[u8], text| {
        nodes.iter().fold(case, |case, node| {
            case.tag(*node, "chronik.condition", text)
        })
    };
    let recovering = WaitCause::RECOVERING.reason("", "wait");
    vec![
        ("healthy", new()),
        (
            "no verdict",
            Case {
                verdict: None,
                ..new()
            },
        ),
        ("no gossip key", new().keyless()),
        ("server stopped", new().stopped(&[3])),
        ("host failed", new().failed(&[3])),
        (
            "host failed, another waits",
            new().failed(&[3]).with_newcomer(),
        ),
        ("host failed, repair planned", new().failed(&[3]).planned()),
        (
            "host failed, only copy",
            new().failed(&[3]).found(MemberState::Down, "only_copy"),
        ),
        (
            "leader's agent failed",
            new()
                .failed(&[3])
                .found(MemberState::Unverified, "leader_agent_down"),
        ),
        (
            "peer port blocked",
            Case {
                verdict: Some(verdict(MemberState::Down, None)),
                ..new()
            },
        ),
        (
            "stalled",
            new().found(MemberState::Stalled, "voter_stalled").planned(),
        ),
        (
            "finding of a later release",
            new().found(MemberState::Current, "something_new"),
        ),
        ("healthy voter is to be removed", new().planned()),
        (
            "one volume missing",
            new()
                .stopped(&[3])
                .found(MemberState::Down, "volume_missing"),
        ),
        (
            "two volumes missing",
            condition(new().stopped(&[2, 3]), &[2, 3], "volume_missing /data"),
        ),
        (
            "one host failed, one disk full",
            condition(new().failed(&[2]).stopped(&[2, 3]), &[3], "disk_full /data"),
        ),
        (
            "data unreadable",
            condition(new().stopped(&[3]), &[3], "data_unreadable bad checksum"),
        ),
        (
            "server starting",
            condition(new().stopped(&[3]), &[3], "server_starting"),
        ),
        (
            "state disk full",
            condition(new(), &[3], "fault no space left"),
        ),
        (
            "outdated data",
            new()
                .stopped(&[3])
                .tag(3, "chronik.held", "server_state_old"),
        ),
        ("one disk lost", new().lost(&[3]).replaceable()),
        (
            "one disk lost, repair planned",
            new().lost(&[3]).replaceable().planned(),
        ),
        ("two disks lost", new().lost(&[2, 3])),
        ("all disks lost", new().lost(&[1, 2, 3])),
        ("all servers stopped", new().stopped(&[1, 2, 3])),
        ("write check timed out", new().timed_out(14)),
        ("write checks keep timing out", new().timed_out(15)),
        (
            "two servers have just stopped",
            new().stopped(&[2, 3]).timed_out(1),
        ),
        (
            "two servers slow",
            condition(new().timed_out(5), &[2, 3], "server_slow"),
        ),
        (
            "two servers hung",
            condition(new().stopped(&[2, 3]), &[2, 3], "server_slow"),
        ),
        (
            "certificate expired",
            condition(new(), &[3], "certificate_expired (detail)"),
        ),
        (
            "all servers stopped, one address changed",
            new().moved(&[3]),
        ),
        ("all addresses changed", new().moved(&[1, 2, 3])),
        (
            "all addresses changed, with a store",
            new().moved(&[1, 2, 3]).store(|it| it.can_restore = true),
        ),
        (
            "all addresses changed, one host failed",
            new().moved(&[1, 2, 3]).failed(&[3]).stopped(&[1, 2]),
        ),
        ("two hosts failed", new().failed(&[2, 3])),
        (
            "old majority runs",
            new().tag(3, "chronik.position", "second_cluster"),
        ),
        ("isolated", new().isolated()),
        (
            "datacenter lost",
            new()
                .failed(&[3])
                .failed(&[2])
                .tag(2, "chronik.datacenter", "b")
                .tag(3, "chronik.datacenter", "b"),
        ),
        ("forming", new().forming().stopped(&[2, 3])),
        ("founders gone", new().forming().failed(&[2, 3])),
        (
            "restored snapshot",
            new()
                .stopped(&[1, 2, 3])
                .waiting(Reason::ServerBehind { shows: 7, known: 9 }),
        ),
        (
            "two hosts failed, with a store",
            new()
                .failed(&[2, 3])
                .store(|it| (it.can_restore, it.waiting) = (true, Some("(no proof)".to_owned()))),
        ),
        (
            "two EC2 instances failed",
            new().failed(&[2, 3]).tag(1, "chronik.instance", "aws:i-1"),
        ),
        (
            "two hosts and the store failed",
            new()
                .failed(&[2, 3])
                .store(|it| it.store_error = Some("(error)".to_owned())),
        ),
        (
            "recovering",
            new()
                .stopped(&[1, 2, 3])
                .waiting(recovering)
                .store(|it| it.hold = Some(Hold::Recovering)),
        ),
        (
            "recovered",
            new().store(|it| it.record.as_mut().unwrap().last_recovery = Some(recovered())),
        ),
        (
            "old cluster runs",
            new().store(|it| {
                (it.replaced_servers, it.is_overdue) = (vec!["node-9".to_owned()], true)
            }),
        ),
    ]
}

fn cases_with_one_cause() -> Vec<(&'static str, Case)> {
    let new = Case::new;
    let cancelled_at = |unix_ms| {
        new().store(|it| it.record.as_mut().unwrap().given_up = Some((unix_ms, "(why)".to_owned())))
    };
    let recovering_again = new().stopped(&[1, 2, 3]).store(|it| {
        it.hold = Some(Hold::Recovering);
        let record = it.record.as_mut().unwrap();
        record.last_recovery = Some(recovered());
        record.order = Some(Order::default());
    });

    let mut behind_firewall = new().locked_out();
    behind_firewall.snapshot.encryption.stranger = None;

    vec![
        ("recovery pending on another host", new().recovery_pending()),
        ("recovering again", recovering_again),
        ("recovery cancelled", cancelled_at(unix_ms())),
        ("recovery cancelled long ago", cancelled_at(0)),
        ("missed a rotation", new().locked_out()),
        ("gossip port blocked", behind_firewall),
        ("host reinstalled", new().reinstalled()),
        (
            "one host reinstalled, one failed",
            new().reinstalled().failed(&[2]),
        ),
        (
            "observer, two hosts failed",
            new().failed(&[2, 3]).observed(),
        ),
        (
            "observer, all hosts failed",
            new().failed(&[1, 2, 3]).observed(),
        ),
        (
            "old backups not deleted",
            new().store(|it| {
                it.backup_error = Some("(error)".to_owned());
                it.has_only_expiry_failed = true;
            }),
        ),
        (
            "last backup failed",
            new().store(|it| it.backup_error = Some("(error)".to_owned())),
        ),
        (
            "endpoint fails its check",
            new()
                .tag(1, "chronik.checks", "api=passing,web=failing")
                .with_web(),
        ),
        (
            "drained host has stopped its service",
            new()
                .tag(2, "chronik.checks", "web=failing,chronik.host=draining")
                .with_web(),
        ),
    ]
}

fn recovered() -> Recovered {
    Recovered {
        is_local: false,
        unix_ms: 1_795_360_000_000,
        requested_at: None,
        host: "node-1".to_owned(),
        backup: None,
        index: None,
        undo_backup: None,
        last_known: None,
    }
}

#[test]
fn status_matches_the_golden_file() {
    let mut text = String::new();
    for (name, case) in cases().into_iter().chain(cases_with_one_cause()) {
        write_status(&mut text, name, case.status());
    }
    assert_golden("status.txt", &text);
}

#[test]
fn voter_that_fails_after_it_got_the_right_key_is_not_blamed_for_its_key() {
    let blames_the_key = |heard_after_rejection: bool| {
        let mut case = Case::new().locked_out();
        let now = case.snapshot.taken;
        let sender = case.snapshot.encryption.stranger.as_mut().unwrap();
        sender.at = now - Duration::from_secs(10);

        let silence = Duration::from_secs(if heard_after_rejection { 5 } else { 15 });
        let members = &mut Arc::make_mut(&mut case.snapshot.membership).members;
        members.get_mut(&fixture::id(3)).unwrap().last_heard = Some(now - silence);

        format!("{:?}", case.status()).contains("another gossip key")
    };

    assert!(blames_the_key(false));
    assert!(!blames_the_key(true));
}

fn write_status(text: &mut String, name: &str, status: ClusterStatus) {
    let ClusterStatus {
        health,
        summary,
        writable,
        failures_tolerated,
        view,
        voters,
        problems,
        ..
    } = status;
    let servers: Vec<_> = voters.iter().map(|it| it.server).collect();
    writeln!(text, "# {name}\n{health:?}: {summary}").unwrap();
    writeln!(
        text,
        "{servers:?}, writable {writable:?}, tolerates {failures_tolerated:?}, partial {}",
        view.partial
    )
    .unwrap();
    for it in problems {
        let labels: Vec<_> = [Some(it.code), it.cause, it.node]
            .into_iter()
            .flatten()
            .collect();
        writeln!(
            text,
            "{} {}: {}",
            if it.degrades { "Problem" } else { "Note" },
            labels.join(" "),
            it.message
        )
        .unwrap();
        text.extend(
            it.next_action
                .map(|next| format!("  Next: {} at {}\n", next.action, next.due)),
        );
        text.extend(it.fix.map(|fix| format!("  Fix: {fix}\n")));
    }
}

#[track_caller]
fn assert_golden(file: &str, text: &str) {
    let path = format!("{}/../../tests/golden/{file}", env!("CARGO_MANIFEST_DIR"));
    if std::env::var_os("UPDATE_PAGES").is_some() {
        std::fs::write(&path, text).unwrap();
    }
    assert!(
        std::fs::read_to_string(path).unwrap() == text,
        "rerun with UPDATE_PAGES=1, and review the difference"
    );
}

//! Compares rarer situations with the files in `tests/golden/status`, which also have the hosts, the condition that this
//! agent announces, and the health checks that fail. The local poll shows no lag unless a case says so,
//! so a check fails only on what it takes from the status.

use chronik_core::{
    membership::{Member, Reach},
    seats::{
        Copies, DataProblem, Departure, Holder, ListState, Obstacle, RefusalKind, RenewalRefused,
    },
    string_enum::StringEnum as _,
};
use chronik_rules::{catch_up::CatchUp, status::HostHealth};
use chronik_servers::{Leader, PolledMemberStatus, ServerHealth, WaitingServerStatus};

use super::*;
use crate::{
    api::health::{HealthCheck, HealthEvidence},
    operator::{clients::health::health_evidence, status::report},
};

/// A case, with the inputs that are not part of a snapshot.
struct Variant {
    case: Case,
    probe: Option<ServerHealth>,
    catch_up: CatchUp,
    unreachable: Vec<u8>,
    renewal_refusal: Option<RenewalRefused>,
}

#[test]
fn status_with_a_driver_matches_its_golden_file() {
    let new = || Case::new().led_by(1);

    assert_variants(
        "driver.txt",
        [
            ("healthy", new()),
            ("follower", Case::new().led_by(2)),
            (
                "voter behind",
                new().found(MemberState::Behind, "voter_behind"),
            ),
            (
                "voter stalled",
                new().found(MemberState::Stalled, "voter_stalled"),
            ),
            (
                "voter unverified",
                new().found(MemberState::Unverified, "voter_unverified"),
            ),
            (
                "data has one copy",
                new().found(MemberState::Current, "unreplicated_data"),
            ),
            (
                "too few voters",
                new().found(MemberState::Current, "below_target"),
            ),
            (
                "zones uneven",
                new()
                    .found(MemberState::Current, "zone_imbalance")
                    .planned(),
            ),
            ("writes fail", new().timed_out(60)),
            ("write check timed out", new().timed_out(1)),
            (
                "down in its turn",
                new()
                    .stopped(&[3])
                    .found(MemberState::Down, "maintenance_turn"),
            ),
            (
                "disk full in its turn",
                new()
                    .stopped(&[3])
                    .found(MemberState::Down, "maintenance_turn")
                    .reporting(3, "disk_full /data"),
            ),
            ("stopped and replaceable", new().stopped(&[3]).replaceable()),
            (
                "start refused",
                new().stopped(&[3]).reporting(3, "start_refused (why)"),
            ),
            (
                "start delayed",
                new().stopped(&[3]).reporting(3, "start_delayed (why)"),
            ),
            (
                "crash loop",
                new().stopped(&[3]).reporting(3, "crash_loop (why)"),
            ),
            ("defragmenting", new().reporting(3, "defragmenting (where)")),
            (
                "down to defragment",
                new().stopped(&[3]).reporting(3, "defragmenting (where)"),
            ),
            ("slow voter", new().reporting(3, "server_slow (why)")),
            (
                "disk nearly full",
                new().reporting(3, "disk_nearly_full (how)"),
            ),
            (
                "diverged data",
                new().tag(3, "chronik.position", "diverged"),
            ),
            (
                "agent suspect",
                new().member(3, |it| it.status = MemberStatus::Suspect),
            ),
            ("agent flapping", new().member(3, |it| it.degraded = true)),
            (
                "agent left, server up",
                new().member(3, |it| it.status = MemberStatus::Left),
            ),
            (
                "one host over TCP",
                new().member(3, |it| it.reach = Some(Reach::Stream)),
            ),
            (
                "all hosts reached indirectly",
                new()
                    .member(2, |it| it.reach = Some(Reach::Others))
                    .member(3, |it| it.reach = Some(Reach::Others)),
            ),
            (
                "key pending",
                new().tag(1, "chronik.pending_key", "89abcdef"),
            ),
            (
                "spare failed",
                new()
                    .with_newcomer()
                    .member(4, |it| it.status = MemberStatus::Failed),
            ),
            (
                "spare's disk full",
                new()
                    .failed(&[3])
                    .with_newcomer()
                    .reporting(4, "disk_full /data"),
            ),
            (
                "spare has this address",
                new()
                    .with_newcomer()
                    .member(4, |it| it.addr = "10.0.0.1:7946".parse().unwrap()),
            ),
            (
                "observer's handler fails",
                new()
                    .with_observer()
                    .reporting(4, "handler_failing (which)"),
            ),
            (
                "observer's disk full",
                new().with_observer().reporting(4, "disk_full /data"),
            ),
            (
                "no verdict, leader known",
                Case::new().stopped(&[2, 3]).led_by(1),
            ),
            ("two hosts left", Case::new().failed(&[2, 3]).left(&[2, 3])),
            (
                "two hosts failed, just started",
                Case::new().failed(&[2, 3]).just_started(),
            ),
            (
                "two hosts failed, one waits",
                Case::new().failed(&[2, 3]).with_newcomer(),
            ),
            (
                "one host failed, one stopped",
                Case::new().failed(&[2]).stopped(&[2, 3]),
            ),
            (
                "one host failed, one crashes",
                Case::new()
                    .failed(&[2])
                    .stopped(&[2, 3])
                    .reporting(3, "crash_loop (why)"),
            ),
            (
                "one host failed, one disk lost",
                Case::new().failed(&[2]).lost(&[3]).stopped(&[2, 3]),
            ),
            (
                "founders gone, two wait",
                Case::new()
                    .forming()
                    .failed(&[2, 3])
                    .with_newcomer()
                    .with_spares(&[5])
                    .edit(5, |it| it.bootstrap.attestation = Attestation::Empty),
            ),
            (
                "all moved, one disk full",
                Case::new()
                    .moved(&[1, 2, 3])
                    .reporting(3, "disk_full /data"),
            ),
            (
                "all moved, one crashes",
                Case::new()
                    .moved(&[1, 2, 3])
                    .reporting(3, "crash_loop (why)"),
            ),
            (
                "all moved, one held back",
                Case::new()
                    .moved(&[1, 2, 3])
                    .tag(3, "chronik.held", "server_state_old"),
            ),
            (
                "all moved, one disk lost",
                Case::new().moved(&[1, 2, 3]).lost(&[3]).stopped(&[1, 2, 3]),
            ),
            ("one founder gone", Case::new().forming().failed(&[3])),
            (
                "store of another cluster",
                new().store(|it| it.conflict = Some([9; 16].into())),
            ),
            ("backup overdue", new().store(|it| it.is_overdue = true)),
        ]
        .map(|(name, case)| (name, case.into())),
    );
}

#[test]
fn status_of_a_troubled_local_server_matches_its_golden_file() {
    let health = |state| ServerHealth {
        state,
        ..ServerHealth::default()
    };
    let silent = |probe| Variant {
        probe: Some(probe),
        ..Case::new()
            .server(|it| {
                it.answers = false;
                it.troubles = vec!["(error)".to_owned()];
            })
            .into()
    };
    let timed_out = |state| ServerHealth {
        has_timed_out: true,
        ..health(state)
    };
    let waiting = |code| {
        Case::new().led_by(1).with_spares(&[4]).server(|it| {
            it.waits = vec![WaitingServerStatus {
                id: fixture::id(4),
                name: "node-4".to_owned(),
                code,
                message: "(why)".to_owned(),
            }];
        })
    };
    let delayed = |case: Case| {
        case.waiting(Reason::RemovedVoter {
            cluster_id: [7; 16].into(),
        })
    };
    let mut slow_founder = silent(timed_out(LocalServerState::Unknown));
    slow_founder.case = slow_founder.case.forming();

    assert_variants(
        "local_server.txt",
        [
            ("down", silent(health(LocalServerState::Down))),
            ("inconclusive", silent(health(LocalServerState::Unknown))),
            (
                "in another cluster",
                silent(health(LocalServerState::WrongCluster)),
            ),
            ("hung", silent(timed_out(LocalServerState::Down))),
            ("slow", silent(timed_out(LocalServerState::Unknown))),
            ("slow while forming", slow_founder),
            (
                "stalled",
                silent(ServerHealth {
                    is_stalled: true,
                    ..health(LocalServerState::Down)
                }),
            ),
            (
                "login refused",
                silent(ServerHealth {
                    is_login_refused: true,
                    ..health(LocalServerState::Unknown)
                }),
            ),
            (
                "catching up",
                Variant {
                    catch_up: CatchUp::Pending,
                    ..Case::new().led_by(1).into()
                },
            ),
            (
                "replication pending",
                Variant {
                    probe: Some(ServerHealth {
                        replication_pending: Some("(what)".to_owned()),
                        ..health(LocalServerState::Up)
                    }),
                    ..Case::new().led_by(1).into()
                },
            ),
            (
                "no leader",
                Case {
                    verdict: None,
                    ..Case::new()
                }
                .into(),
            ),
            ("data lost", Case::new().lost(&[1]).into()),
            ("start delayed", delayed(Case::new().stopped(&[1])).into()),
            (
                "start delayed, but running",
                delayed(Case::new().led_by(1)).into(),
            ),
            (
                "start delayed without a server",
                delayed(Case::new().with_seats().without_data()).into(),
            ),
            ("a server waits", waiting("enough_voters").into()),
            ("a removed server waits", waiting("removed_voter").into()),
            ("a server waits for a voter", waiting("voter_down").into()),
        ],
    );
}

#[test]
fn status_of_seats_matches_its_golden_file() {
    let new = || Case::new().with_seats();
    let down = || new().unseen(&[3]);
    let lost = || new().unseen(&[2, 3]);
    let gone =
        |case: Case, departure| case.list(|it| _ = it.gone.insert(fixture::id(3), departure));
    let problem = |problem| new().list(|it| it.data_problem = Some(problem));
    let refused = |kind| new().list(|it| it.refused_data.push(("node-3".to_owned(), kind)));
    let restarted = |seconds| {
        let case = new();
        let at = case.snapshot.taken - Duration::from_secs(seconds);
        case.list(|it| it.restarted_at = Some(at))
    };
    let eager_with = |obstacle| {
        lost()
            .without_data()
            .eager()
            .tag(1, "chronik.scope", "group")
            .list(|it| it.obstacle = obstacle)
    };
    let name = || "node-3".to_owned();

    assert_variants(
        "seats.txt",
        [
            ("healthy", new()),
            ("only agents", new().without_data()),
            ("holder down", down()),
            ("holder down, one waits", down().with_spares(&[4])),
            (
                "holder down, a client runs",
                down().with_spares(&[4]).edit(4, |it| it.expect = None),
            ),
            (
                "holder down, 90 s",
                down()
                    .with_spares(&[4])
                    .list(|it| it.replace_after = Some(Duration::from_secs(90))),
            ),
            (
                "holder down, never replaced",
                down().with_spares(&[4]).list(|it| it.replace_after = None),
            ),
            (
                "holder down, another refuses",
                down().list(|it| it.refused_by.push("node-2".to_owned())),
            ),
            (
                "last copy down",
                down().list(|it| _ = it.last_copies.insert(fixture::id(3))),
            ),
            ("holder terminated", gone(down(), Departure::Terminated)),
            (
                "holder shutting down, one waits",
                gone(down().with_spares(&[4]), Departure::ShuttingDown),
            ),
            ("holder retired", gone(down(), Departure::Retired)),
            ("holder has a new agent", gone(down(), Departure::NewAgent)),
            ("agent down", down().without_data()),
            (
                "agent replaced on its host",
                gone(down().without_data(), Departure::NewAgent),
            ),
            ("eager, agent down", down().without_data().eager()),
            (
                "eager, agent down, one waits",
                down().without_data().with_spares(&[4]).eager(),
            ),
            ("eager, full holder down", down().with_spares(&[4]).eager()),
            (
                "holder held back",
                new()
                    .tag(3, "chronik.held", "server_state_old")
                    .edit(3, |it| it.bootstrap.server_up = Some(false)),
            ),
            ("holder's disk full", new().reporting(3, "disk_full /data")),
            ("vacancy", new().with_vacancy()),
            ("vacancy, one waits", new().with_vacancy().with_spares(&[4])),
            (
                "vacancy, heir waits",
                new()
                    .with_vacancy()
                    .with_spares(&[4])
                    .list(|it| it.awaited_heirs.push(fixture::id(4))),
            ),
            ("majority down", lost()),
            ("majority of agents down", lost().without_data()),
            (
                "majority down, one terminated",
                gone(lost(), Departure::Terminated),
            ),
            ("eager, majority down", lost().without_data().eager()),
            (
                "eager, majority with data down",
                lost().eager().list(|it| it.has_had_server = true),
            ),
            ("eager, listed", eager_with(None)),
            (
                "eager, a host is silent",
                eager_with(Some(Obstacle::SilentHost("aws:i-2".to_owned()))),
            ),
            (
                "eager, a member is unlisted",
                eager_with(Some(Obstacle::UnlistedMember(fixture::id(1)))),
            ),
            ("restarted just under an hour ago", restarted(3599)),
            ("restarted an hour ago", restarted(3600)),
            ("rival list", new().list(|it| it.rivals.push(name()))),
            (
                "silent seat",
                problem(DataProblem::SilentSeats(vec![name()])),
            ),
            (
                "no creator",
                problem(DataProblem::NoCreator { is_awaited: false }),
            ),
            ("all data lost", problem(DataProblem::AllLost)),
            (
                "copy missing",
                problem(DataProblem::MissingCopies {
                    empty: vec![name()],
                    creator: None,
                })
                .list(|it| it.copies.holders[2].is_reported = false),
            ),
            (
                "own copy missing",
                problem(DataProblem::MissingCopies {
                    empty: vec!["node-1".to_owned()],
                    creator: None,
                })
                .list(|it| it.copies.holders[0].is_reported = false),
            ),
            ("data refused", refused(RefusalKind::InUse)),
        ]
        .map(|(name, case)| (name, case.into())),
    );
}

#[test]
fn status_of_refused_commands_matches_its_golden_file() {
    let refused = |refusal| Variant {
        renewal_refusal: Some(refusal),
        ..Case::new().with_seats().unseen(&[2, 3]).into()
    };
    let unreachable = |node, case: Case| Variant {
        unreachable: vec![node],
        ..case.into()
    };
    let with_spare = || Case::new().with_seats().with_spares(&[4]);

    assert_variants(
        "refused_commands.txt",
        [
            ("no hosts", refused(RenewalRefused::NoHosts(3))),
            ("still running", refused(RenewalRefused::StillRunning)),
            (
                "server unreported",
                refused(RenewalRefused::UnreportedServer("node-4".to_owned())),
            ),
            (
                "listed by a server",
                refused(RenewalRefused::ListedByServer),
            ),
            ("voter unreachable", unreachable(3, with_spare())),
            ("spare unreachable", unreachable(4, with_spare())),
            (
                "successor unreachable",
                unreachable(4, with_spare().unseen(&[3])),
            ),
        ],
    );
}

impl From<Case> for Variant {
    fn from(case: Case) -> Self {
        Self {
            case,
            probe: None,
            catch_up: CatchUp::Done,
            unreachable: Vec::new(),
            renewal_refusal: None,
        }
    }
}

impl Case {
    fn member(mut self, node: u8, edit: impl FnOnce(&mut Member)) -> Self {
        let members = &mut Arc::make_mut(&mut self.snapshot.membership).members;
        edit(members.get_mut(&fixture::id(node)).unwrap());
        self
    }

    fn server(mut self, edit: impl FnOnce(&mut PolledServerStatus)) -> Self {
        edit(Arc::make_mut(self.snapshot.server.as_mut().unwrap()));
        self
    }

    fn list(mut self, edit: impl FnOnce(&mut ListState)) -> Self {
        edit(&mut self.snapshot.roster.list);
        self
    }

    fn reporting(self, node: u8, condition: &str) -> Self {
        self.tag(node, "chronik.condition", condition)
    }

    fn led_by(mut self, leader: u8) -> Self {
        for member in self.verdict.iter_mut().flat_map(|it| &mut it.members) {
            member.is_leader = member.node == Some(fixture::id(leader));
        }

        let listed = |node: u8| PolledMemberStatus {
            member: node.to_string(),
            name: format!("node-{node}"),
            id: Some(fixture::id(node)),
            address: None,
            votes: true,
            up: true,
        };
        self.server(|it| {
            it.members = [1, 2, 3].map(listed).into();
            it.leader = Some(Leader {
                member: leader.to_string(),
                id: Some(fixture::id(leader)),
                name: None,
            });
        })
    }

    fn left(self, nodes: &[u8]) -> Self {
        nodes.iter().fold(self, |case, node| {
            case.member(*node, |it| it.status = MemberStatus::Left)
        })
    }

    /// Fails these agents, without any news of their servers.
    fn unseen(self, nodes: &[u8]) -> Self {
        nodes.iter().fold(self, |case, node| {
            case.member(*node, |it| it.status = MemberStatus::Failed)
                .list(|it| it.copies.holders[usize::from(node - 1)].is_live = false)
        })
    }

    fn just_started(self) -> Self {
        let now = self.snapshot.taken;
        self.member(1, |it| it.since = now)
    }

    /// Adds hosts whose servers have said nothing.
    fn with_spares(mut self, nodes: &[u8]) -> Self {
        for node in nodes {
            let members = &mut Arc::make_mut(&mut self.snapshot.membership).members;
            let mut spare = members[&fixture::id(1)].clone();
            spare.id = fixture::id(*node);
            spare.addr = ([10, 0, 0, *node], 7946).into();
            members.insert(spare.id, spare);

            self = self.edit(*node, |it| {
                it.name = format!("node-{node}").parse().unwrap();
                it.bootstrap = Default::default();
                it.endpoints.clear();
                it.tags.clear();
            });
        }
        self
    }

    fn with_observer(self) -> Self {
        self.with_spares(&[4])
            .edit(4, |it| it.role = Role::Observer)
    }

    /// Removes the driver, and gives each voter a full seat.
    fn with_seats(mut self) -> Self {
        self.snapshot.server = None;
        self.verdict = None;
        self.snapshot.roster.source = VoterSource::Agents;
        for node in 1..=3 {
            self = self.edit(node, |it| {
                it.role = Role::Server;
                it.expect = Some(3.try_into().unwrap());
                it.endpoints.clear();
                it.bootstrap.server_up = None;
                it.bootstrap.attestation = Attestation::HoldsData;
            });
        }

        let holder = |node: u8| Holder {
            id: fixture::id(node),
            name: format!("node-{node}"),
            ordinal: node.into(),
            is_live: true,
            is_full: true,
            is_reported: true,
            is_refused: false,
            has_failing_check: false,
            is_certain: true,
            planned_stop: None,
        };
        self.forming().list(|it| {
            it.target_size = 3;
            it.replace_after = Some(Duration::from_secs(600));
            it.full = [1, 2, 3].map(fixture::id).into();
            it.copies = Copies {
                wanted: 3,
                has_data: true,
                holders: [1, 2, 3].map(holder).into(),
            };
        })
    }

    fn without_data(mut self) -> Self {
        for node in 1..=3 {
            self = self.edit(node, |it| it.bootstrap.attestation = Attestation::Silent);
        }
        self.list(|it| {
            it.full.clear();
            it.copies.has_data = false;
        })
    }

    fn with_vacancy(mut self) -> Self {
        let cluster = &mut Arc::make_mut(&mut self.snapshot.founding).cluster;
        cluster.as_mut().unwrap().voters.pop();
        let members = &mut Arc::make_mut(&mut self.snapshot.membership).members;
        members.remove(&fixture::id(3));
        self.list(|it| _ = it.copies.holders.pop())
    }

    /// Runs every agent with `--replace-voters`.
    fn eager(self) -> Self {
        let count = self.snapshot.membership.members.len();
        (1..).take(count).fold(self, |case, node| {
            case.tag(node, "chronik.successor", "ready")
        })
    }
}

#[track_caller]
fn assert_variants<const N: usize>(file: &str, variants: [(&str, Variant); N]) {
    let mut text = String::new();
    for (name, variant) in variants {
        write_variant(&mut text, name, variant);
    }
    assert_golden(&format!("status/{file}"), &text);
}

fn write_variant(text: &mut String, name: &str, variant: Variant) {
    let (api, snapshot) = variant.case.into_agent();
    let operator = &api.handle.operator;
    let unreachable = variant.unreachable.into_iter().map(fixture::id);
    operator.status.set_roster(&snapshot.roster);
    operator.status.set_unreachable(unreachable.collect());
    operator.status.set_renewal_refusal(variant.renewal_refusal);
    operator.repair.update(|it| it.catch_up = variant.catch_up);
    if let Some(probe) = variant.probe {
        operator.repair.update(|it| it.server_health = probe);
    }
    write_status(text, name, status(&api, &snapshot));

    let assessed = report::assess(operator, &snapshot, now()).status;
    for host in &assessed.hosts {
        if host.health != HostHealth::Ok || host.is_waiting || !host.remarks.is_empty() {
            let remarks = Vec::from_iter(host.remarks.iter().map(ToString::to_string));
            let waiting = if host.is_waiting { " waiting" } else { "" };
            let role = host.role.word();
            writeln!(
                text,
                "Host {}: {role}{waiting}, {:?} {remarks:?}",
                host.name, host.health
            )
            .unwrap();
        }
    }
    if let Some(condition) = assessed.condition {
        writeln!(text, "Condition: {}", condition.encode()).unwrap();
    }

    let evidence = HealthEvidence {
        is_voter: true,
        status: status(&api, &snapshot),
        ..health_evidence(&api.handle, &snapshot)
    };
    let mut failures = Vec::<(Vec<&str>, Vec<String>)>::new();
    for check in HealthCheck::ALL {
        let Err(reasons) = evidence.check(*check) else {
            continue;
        };
        match failures.iter_mut().find(|(_, same)| *same == reasons) {
            Some((checks, _)) => checks.push(check.word()),
            None => failures.push((vec![check.word()], reasons)),
        }
    }
    for (checks, reasons) in failures {
        writeln!(text, "Fails {}: {}", checks.join(", "), reasons.join("; ")).unwrap();
    }
}

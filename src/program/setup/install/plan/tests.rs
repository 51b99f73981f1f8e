//! Runs plans against a model of the host.

use chronik_core::wire::Key;
use chronik_os::clock::wall_time;
use chronik_servers::pki::fingerprints::Fingerprints;

use super::{
    super::{
        host::UnitState,
        rotation::{self, Host, Lag, ROTATED},
    },
    *,
};

const STARTED: UnitState = UnitState {
    is_enabled: true,
    is_running: true,
};

#[test]
fn second_run_completes_an_interrupted_one() {
    let secrets = secrets(1);
    let store = Some(StoreDirectory {
        path: "/mnt/a \"b\" %h".into(),
        uid: 794,
        user: None,
    });
    for blank in [
        HostState::default(),
        debian(),
        HostState { store, ..debian() },
        chronik(),
    ] {
        let complete = run(blank.clone(), &secrets, usize::MAX);
        for count in 0..=steps(&blank, &secrets).unwrap().len() {
            let resumed = run(run(blank.clone(), &secrets, count), &secrets, usize::MAX);
            assert!(
                resumed.files == complete.files && resumed.agent.is_running,
                "after {count} steps"
            );
            assert!(
                steps(&resumed, &secrets).unwrap().is_empty(),
                "after {count} steps"
            );
        }
    }
}

#[test]
fn data_and_settings_of_another_installation_are_refused() {
    let drop_in = "/etc/systemd/system/etcd.service.d/own.conf";
    for (host, expected) in [
        (
            HostState {
                data: DataState::Used,
                ..debian()
            },
            "/var/lib/etcd holds data",
        ),
        (
            HostState {
                has_private_data: true,
                ..debian()
            },
            "/var/lib/private/etcd holds data",
        ),
        (
            HostState {
                data: DataState::Mounted,
                ..debian()
            },
            "is a mount point",
        ),
        (
            HostState {
                data: DataState::Empty,
                ..debian()
            },
            "another etcd",
        ),
        (
            HostState {
                busy_port: Some(2379),
                ..HostState::default()
            },
            "another etcd",
        ),
        (
            HostState {
                has_agent_state: true,
                ..debian()
            },
            "an agent has run",
        ),
        (
            with(debian(), DEBIAN_SETTINGS, "ETCD_DATA_DIR=/srv"),
            DEBIAN_SETTINGS,
        ),
        (with(debian(), ETCD_UNIT, PACKAGED_ETCD_UNIT), ETCD_UNIT),
        (with(debian(), ETCD_UNIT, ""), "masked"),
        (with(debian(), drop_in, "ExecStart="), drop_in),
        (
            with(debian(), ENVIRONMENT, "CHRONIK_AGENT_SERVER=nats"),
            ENVIRONMENT,
        ),
        (
            with(debian(), CONFIG, "cluster = 'other'"),
            "overwrites no settings",
        ),
        (
            with(debian(), GOSSIP_KEY, &secrets(2).gossip.to_text()),
            GOSSIP_KEY,
        ),
        (with(debian(), CA, &secrets(2).authority.to_pem()), CA),
        (
            with(debian(), BACKUP_KEY, &secrets(2).backup_keys),
            BACKUP_KEY,
        ),
        (
            HostState {
                data: DataState::Used,
                ..chronik()
            },
            "/var/lib/chronik holds data",
        ),
        (
            HostState {
                server_unit: STARTED,
                ..chronik()
            },
            "another Chronik",
        ),
        (
            HostState {
                busy_port: Some(9092),
                ..chronik()
            },
            "port 9092 is in use",
        ),
        (
            HostState {
                has_agent_state: true,
                ..chronik()
            },
            "an agent has run",
        ),
        (
            with(chronik(), CHRONIK_UNIT, PACKAGED_CHRONIK_UNIT),
            CHRONIK_UNIT,
        ),
        (
            with(chronik(), CHRONIK_UNIT, ""),
            "systemctl unmask chronik`",
        ),
        (
            with(chronik(), CONFIG, "server = 'etcd'"),
            "overwrites no settings",
        ),
        (
            with(chronik(), GOSSIP_KEY, &secrets(2).gossip.to_text()),
            GOSSIP_KEY,
        ),
    ] {
        let refusal = steps(&host, &secrets(1)).err().unwrap_or_default();
        assert!(refusal.contains(expected), "{expected}: {refusal}");
    }
}

#[test]
fn chronik_gets_a_user_and_an_admin_key_but_no_ca_or_backup_key() {
    let (secrets, moved) = (
        secrets(1),
        HostState {
            data: DataState::Identified,
            has_agent_state: true,
            ..chronik()
        },
    );
    for host in [chronik(), moved] {
        assert_eq!(
            Vec::from_iter(steps(&host, &secrets).unwrap().iter().map(Step::to_string)),
            [
                "create the group chronik-agent",
                "create the group chronik-agent-api",
                "create the group chronik",
                "create the user chronik-agent",
                "create the user chronik",
                "write /etc/chronik-agent/key (root:chronik-agent, 0640)",
                "write /etc/chronik-agent/secret (chronik-agent:chronik, 0440)",
                "write /etc/chronik-agent/token (chronik-agent:chronik-agent-api, 0440)",
                "write /etc/chronik-agent/env (root:chronik-agent, 0640)",
                "write /etc/chronik-agent.toml (root:chronik-agent, 0640)",
                "write /etc/systemd/system/chronik.service (root:root, 0644)",
                "enable and start chronik-agent and chronik",
            ]
        );
    }
    let host = run(with(chronik(), ADMIN_KEY, "own"), &secrets, usize::MAX);
    assert_eq!(host.text(ADMIN_KEY), Some("own"));
    let unit = host.text(CHRONIK_UNIT).unwrap();
    assert!(
        unit.contains("=/a exec --attest %S/chronik -- /s start\n"),
        "{unit}"
    );
    assert!(
        unit.contains("\nSupplementaryGroups=chronik-agent-api\n"),
        "{unit}"
    );
}

#[test]
fn settings_that_the_server_cannot_use_are_refused() {
    let given = |flag, value: &str| FileSettings::from([(flag, vec![value.to_owned()])]);
    for (flag, expected) in [
        ("backup", "Chronik has no backups: leave out --backup"),
        (
            "auto-recover",
            "Chronik has no backups: leave out --auto-recover",
        ),
        ("tls-ca-file", "Chronik has no TLS: leave out --tls-ca-file"),
        (
            "server-secret-file",
            "setup chooses --server-secret-file itself",
        ),
    ] {
        assert!(
            settings(Server::Chronik, &given(flag, "x"))
                .unwrap_err()
                .starts_with(expected),
            "{flag}"
        );
    }
    assert_eq!(
        Server::given(&given("server", "Chronik")),
        Ok(Some(Server::Chronik))
    );
    for (value, shown) in [("nats", "nats:"), ("chronik=http://a:b@c", "chronik=…:")] {
        assert!(
            Server::given(&given("server", value))
                .unwrap_err()
                .contains(shown),
            "{value}"
        );
    }
}

#[test]
fn volume_of_the_same_cluster_is_accepted() {
    let (own, host) = (
        secrets(1),
        HostState {
            has_private_data: true,
            has_agent_state: true,
            ..debian()
        },
    );
    let host = with(host, DATA_CA_BUNDLE, &own.authority.bundle());
    assert!(steps(&host, &own).is_ok() && steps(&host, &secrets(2)).is_err());
}

#[test]
fn new_settings_bring_access_to_their_backup_directory() {
    let (secrets, store) = (
        secrets(1),
        Some(StoreDirectory {
            path: "/mnt/b".into(),
            uid: 794,
            user: None,
        }),
    );
    let mut host = HostState {
        store,
        ..run(debian(), &secrets, usize::MAX)
    };
    host.files.remove(CONFIG);
    let host = run(host, &secrets, usize::MAX);
    assert!(
        host.text(AGENT_DROP_IN).unwrap().contains("/mnt/b") && host.store.unwrap().user.is_some()
    );
}

#[test]
fn gossip_key_rotates_only_step_by_step() {
    let [old, new] = [1, 2].map(|seed| secrets(seed).gossip.to_text().to_string());
    let stages = [
        old.clone(),
        format!("{old}{new}"),
        format!("{new}{old}"),
        new,
    ];
    for (from, installed) in stages.iter().enumerate() {
        for (to, next) in stages.iter().enumerate() {
            let next = Secrets {
                gossip: Keyring::parse(next).unwrap(),
                ..secrets(1)
            };
            let is_accepted = steps(&with(debian(), GOSSIP_KEY, installed), &next).is_ok();
            assert_eq!(is_accepted, from.abs_diff(to) <= 1, "{from} to {to}");
        }
    }
}

#[test]
fn host_catches_up_from_any_revision_and_never_goes_back() {
    for scope in [
        &ROTATED[..],
        &[Secret::Gossip],
        &[Secret::Ca],
        &[Secret::Backup],
    ] {
        let files = revisions(scope);
        for (from, installed) in files.iter().enumerate() {
            let host = run(debian(), installed, usize::MAX);
            assert!(
                files[..from]
                    .iter()
                    .all(|older| steps(&host, older).is_err()),
                "{scope:?} {from}"
            );
            for later in &files[from..] {
                let complete = run(debian(), later, usize::MAX);
                for count in 0..4 {
                    assert!(
                        run(run(host.clone(), later, count), later, usize::MAX).files
                            == complete.files
                    );
                }
            }
        }
        assert!(
            steps(
                &run(debian(), &secrets(9), usize::MAX),
                files.last().unwrap()
            )
            .is_err()
        );
    }
}

#[test]
fn each_revision_works_with_the_hosts_and_the_saved_copy_of_the_previous_one() {
    let is_safe = |old: &Secrets, new: &Secrets| {
        let reads =
            |one: &Secrets, other: &Secrets| one.gossip.get(other.gossip.sending().id()).is_some();
        reads(old, new)
            && reads(new, old)
            && new.authority.can_follow(&old.authority)
            && old
                .backup_keys
                .contains(new.backup_keys.lines().next().unwrap())
            && old
                .backup_keys
                .lines()
                .all(|key| new.backup_keys.contains(key))
            && old.admin_key() == new.admin_key()
    };
    let files = revisions(&ROTATED);
    assert!(files.windows(2).all(|pair| is_safe(&pair[0], &pair[1])));
    let (leaked, replaced) = (&files[0], files[3].fingerprints());
    assert!(
        leaked
            .all_ids()
            .all(|(secret, id)| !replaced.of(secret).contains(&id))
    );

    // Mutants: a step is skipped, the new backup key encrypts at once, or it comes last.
    assert!(!is_safe(leaked, &files[2]) && !is_safe(&files[1], &files[3]));
    let (old, new) = (&*leaked.backup_keys, keys::generate().to_string());
    for keys in [format!("{new}\n{old}"), format!("{old}{new}\n")] {
        assert!(!is_safe(
            leaked,
            &Secrets {
                backup_keys: keys.into(),
                ..files[1].clone()
            }
        ));
    }
}

#[test]
fn rotation_waits_for_every_host_that_it_would_cut_off() {
    let files = revisions(&ROTATED);
    let tag = |at: usize, more: &str| {
        Some(format!(
            "{} {more}",
            files[at].fingerprints().encode().unwrap()
        ))
    };
    for (tag, is_up, alone, if_excused) in [
        (tag(3, ""), true, None, None),
        (tag(2, ""), true, Some(Lag::Behind), Some(Lag::Behind)),
        (tag(0, ""), true, Some(Lag::Behind), Some(Lag::Behind)),
        (tag(4, ""), false, Some(Lag::Ahead), Some(Lag::Ahead)),
        (
            tag(3, "s=old"),
            true,
            Some(Lag::Restart),
            Some(Lag::Restart),
        ),
        (
            tag(3, "b=other"),
            true,
            Some(Lag::Foreign(Secret::Backup)),
            Some(Lag::Foreign(Secret::Backup)),
        ),
        (tag(3, "c=?"), true, Some(Lag::Unknown), None),
        (tag(3, "s=?"), true, Some(Lag::Unknown), None),
        (None, true, Some(Lag::Unknown), None),
        (tag(0, ""), false, Some(Lag::Down), None),
    ] {
        let host = |name: &str, is_up, ids| Host {
            name: name.into(),
            is_up,
            is_voter: true,
            ids,
        };
        let current = |name| host(name, true, Some(files[3].fingerprints()));
        let hosts = [
            host("a", is_up, tag.as_deref().map(Fingerprints::decode)),
            current("b"),
            current("c"),
        ];
        let lag = |hosts: &[Host], without: &[String]| {
            rotation::survey(&files[3], &ROTATED.into(), hosts, without)
                .blocking
                .first()
                .map(|it| it.0)
        };
        assert_eq!(
            (lag(&hosts, &[]), lag(&hosts, &["a".into()])),
            (alone, if_excused),
            "{tag:?}"
        );
        assert!(
            is_up || lag(&hosts[..2], &["a".into()]).is_some(),
            "half of the voters cannot be skipped"
        );
    }
}

/// Returns a new file, and the file after each step of two rotations.
fn revisions(scope: &[Secret]) -> Vec<Secrets> {
    let mut files = vec![secrets(1)];
    for seed in [2, 3] {
        let (scope, key) = (
            scope.iter().copied().collect(),
            Key::new([seed; Key::LEN].into()),
        );
        let first = rotation::begin(files.last().unwrap(), &scope, key, wall_time()).unwrap();
        files.extend(std::iter::successors(Some(first), |file| {
            let file = Secrets::parse(&file.to_text()).unwrap();
            Some(rotation::advance(&file, rotation::next_step(&file)?).unwrap())
        }));
    }
    files
}

fn secrets(seed: u8) -> Secrets {
    Secrets::generate(Key::new([seed; Key::LEN].into()), &[]).unwrap()
}

/// A host on which both packages were just installed.
fn debian() -> HostState {
    let host = HostState {
        agent_ids: Some((100, 100)),
        groups: [(AGENT, Vec::new()), (API_GROUP, Vec::new())].into(),
        server_unit: STARTED,
        busy_port: Some(2379),
        data: DataState::Unused,
        ..HostState::default()
    };
    with(
        with(host, CONFIG, EXAMPLE_CONFIG),
        DEBIAN_SETTINGS,
        "# ETCD_NAME=\"default\"\n",
    )
}

fn chronik() -> HostState {
    let programs = ["/a", "/s"].map(str::to_owned);
    HostState {
        server: Server::Chronik,
        programs,
        data: DataState::Empty,
        ..HostState::default()
    }
}

fn with(mut host: HostState, path: &str, text: &str) -> HostState {
    host.files.insert(
        path.into(),
        FileState {
            text: text.to_owned().into(),
            owner: "root:root".into(),
            mode: 0o600,
        },
    );
    host
}

fn steps(host: &HostState, secrets: &Secrets) -> Result<Vec<Step>, String> {
    let given = [("retry-join", vec!["a,b,c".to_owned()])].into();
    plan(
        &Request {
            given: &given,
            secrets,
            client: "client",
            token: "token",
        },
        host,
    )
}

/// Carries out the first `count` steps.
fn run(mut host: HostState, secrets: &Secrets, count: usize) -> HostState {
    for step in steps(&host, secrets).unwrap().into_iter().take(count) {
        match step {
            Step::RetireDebianEtcd => {
                (host.data, host.server_unit, host.busy_port) = Default::default();
            }
            Step::CreateGroup(group) => assert!(host.groups.insert(group, Vec::new()).is_none()),
            Step::CreateUser(CHRONIK) => {
                assert!(!std::mem::replace(&mut host.has_chronik_user, true))
            }
            Step::CreateUser(_) => assert!(host.agent_ids.replace((100, 100)).is_none()),
            Step::SetUserId(_) => host.store.as_mut().unwrap().user = Some(AGENT.into()),
            Step::JoinCaGroup => host.groups.get_mut(CA_GROUP).unwrap().push(AGENT.into()),
            Step::Write(path, file) => host.files.extend([(path.to_owned(), file)]),
            Step::Start(_) => {
                (host.agent, host.server_unit) = (STARTED, STARTED);
                (host.has_agent_state, host.has_private_data) = (true, true);
            }
        }
    }
    host
}

//! Tests of how each server's own configuration is merged with the decision, or refused.

use std::{fs, os::unix::fs::PermissionsExt as _};

use chronik_servers::launch::setting_origin;
use clap::FromArgMatches as _;
use serde_json::json;

use super::*;

const CLUSTER: &str = "--name=a --initial-advertise-peer-urls=http://10.0.0.1:2380 \
    --initial-cluster=a=http://10.0.0.1:2380,b=http://10.0.0.2:2380 --initial-cluster-token=c1 --initial-cluster-state=new";
const QUORUM_PEER: &str = "java -cp zk.jar org.apache.zookeeper.server.quorum.QuorumPeerMain";

#[test]
fn etcd_merges_config_file_privately_however_it_is_specified() {
    let host = ServerConfigFixture::new(Kind::Etcd);
    let own = "name: x\nlisten-peer-urls: https://0.0.0.0:2380\nlisten-client-urls: http://[::1]:2379,https://[::]:2379\n";
    for (command, expected) in [
        ("etcd --config-file ~/own", "etcd --config-file "),
        ("etcd -config-file=~/own", "etcd -config-file="),
        ("ETCD_CONFIG_FILE=~/own etcd", "etcd --config-file="),
        (
            "env ETCD_CONFIG_FILE=~/own etcd",
            "env ETCD_CONFIG_FILE=~/own etcd --config-file=",
        ),
        (
            "sudo -u etcd etcd --config-file x --config-file ~/own",
            "sudo -u etcd etcd --config-file x --config-file ",
        ),
    ] {
        assert_eq!(
            host.start(command, own),
            format!("{expected}~/data/.chronik-etcd.yml")
        );
        assert_eq!(
            host.read("data/.chronik-etcd.yml"),
            "---\nname: \"a\"\nlisten-peer-urls: https://0.0.0.0:2380\nlisten-client-urls: http://[::1]:2379,https://[::]:2379\n\
             initial-advertise-peer-urls: \"https://10.0.0.1:2380\"\n\
             initial-cluster: \"a=https://10.0.0.1:2380,b=https://10.0.0.2:2380\"\ninitial-cluster-token: \"c1\"\n\
             initial-cluster-state: \"new\"\ndata-dir: \"~/data\"\nadvertise-client-urls: \"https://10.0.0.1:2379\"\n"
        );
        assert_eq!(host.read("own"), own);
    }
    let mode = fs::metadata(host.dir.join("data/.chronik-etcd.yml"))
        .unwrap()
        .permissions()
        .mode();
    assert_eq!(mode & 0o777, 0o600);
}

#[test]
fn etcd_flags_pass_through_wrappers() {
    let host = ServerConfigFixture::new(Kind::Etcd);
    for (command, expected) in [
        (
            "env ETCD_NAME=x ETCD_DATA_DIR=~/data/ etcd",
            "env ETCD_DATA_DIR=~/data/ etcd",
        ),
        (
            "sh -ec 'ulimit -n 9999; exec etcd \"$@\"'",
            "sh -ec ulimit -n 9999; exec etcd \"$@\" sh",
        ),
        (
            "docker run image etcd --data-dir /inside",
            "docker run image etcd --data-dir /inside",
        ),
        (
            "wrapper --initial-cluster x=http://x:1",
            "wrapper --initial-cluster x=http://x:1",
        ),
    ] {
        assert_eq!(host.start(command, ""), format!("{expected} {CLUSTER}"));
    }
}

#[test]
fn etcd_directories_follow_etcd_precedence() {
    let host = ServerConfigFixture::new(Kind::Etcd);
    for (command, data, wal) in [
        (
            "etcd --data-dir /a -data-dir=/b --wal-dir /w",
            "/b",
            Some("/w"),
        ),
        ("ETCD_DATA_DIR=/e ETCD_WAL_DIR=/w etcd", "/e", Some("/w")),
        (
            "ETCD_WAL_DIR=/w etcd --data-dir /a --config-file ~/own",
            "/f",
            None,
        ),
    ] {
        let (configuration, words) = host.parse(command, "data-dir: /f");
        assert_eq!(configuration.data_dir(&words).unwrap(), Some(data.into()));
        let names = Kind::Etcd.properties().data.unwrap();
        assert_eq!(
            configuration.log_dir(&words, names).unwrap(),
            wal.map(PathBuf::from)
        );
    }
}

#[test]
fn etcd_conflicting_setting_is_rejected_and_named() {
    let file = "etcd --config-file ~/own";
    ServerConfigFixture::new(Kind::Etcd).assert_rejects(&[
        (
            file,
            "data-dir: /other",
            "`data-dir` in ~/own is \"/other\"",
        ),
        (
            file,
            "Force-New-Cluster: yes",
            "`force-new-cluster` in ~/own",
        ),
        (
            file,
            "discovery-srv: example.com",
            "`discovery-srv` in ~/own",
        ),
        (
            file,
            "initial-cluster: x=http://10.9.9.9:2380",
            "`initial-cluster` in ~/own",
        ),
        (
            file,
            "ETCD_NAME=x",
            "--config-file is \"~/own\", which is not valid YAML",
        ),
        (
            "ETCD_INITIAL_CLUSTER_STATE=existing etcd",
            "",
            "ETCD_INITIAL_CLUSTER_STATE",
        ),
        ("ETCD_DATA_DIR=~/data/default etcd", "", "ETCD_DATA_DIR"),
        (
            "etcd --force-new-cluster --debug",
            "",
            "--force-new-cluster",
        ),
        ("sh -c 'etcd --data-dir ~/data'", "", "the shell script"),
        (
            "~/own",
            "#!/bin/sh\nexec /usr/bin/etcd\n",
            "the shell script",
        ),
        (
            "sh ~/own",
            "exec etcd --config-file /etc/etcd.yml \"$@\"\n",
            "--config-file",
        ),
        (
            "docker run image etcd --config-file /etcd.yml",
            "",
            "--config-file",
        ),
    ]);
}

#[test]
fn etcd_with_data_resumes_despite_its_original_bootstrap_settings() {
    let mut host = ServerConfigFixture::new(Kind::Etcd);
    host.has_data = true;
    host.start(
        "etcd --config-file ~/own",
        "discovery-srv: example.com\ninitial-cluster: x=http://x:1\n",
    );
    let merged = host.read("data/.chronik-etcd.yml");
    assert!(
        !merged.contains("discovery") && merged.contains("state: \"existing\""),
        "{merged}"
    );
    let started = host.start(
        "etcd --discovery-srv example.com -discovery-endpoints=http://x --debug",
        "",
    );
    assert!(
        started.contains("etcd --debug") && !started.contains("discovery"),
        "{started}"
    );
    host.assert_rejects(&[(
        "ETCD_FORCE_NEW_CLUSTER=1 etcd",
        "",
        "ETCD_FORCE_NEW_CLUSTER",
    )]);
}

#[test]
fn chronik_listens_in_the_family_that_it_advertises() {
    for (addr, host, expected) in [
        ("10.0.0.1", "10.0.0.", "0.0.0.0"),
        ("10.0.0.1", "host-", "0.0.0.0"),
        ("10.0.0.1", "fd00::", "[::]"),
        ("[fd00::1]", "10.0.0.", "0.0.0.0"),
        ("[fd00::1]", "host-", "[::]"),
        ("[fd00::1]", "fd00::", "[::]"),
    ] {
        let fixture = ServerConfigFixture {
            addr,
            host,
            ..ServerConfigFixture::new(Kind::Chronik)
        };
        let plan = fixture.plan("chronik-server start", "").unwrap();
        let file: toml::Table = plan.files[0].text.parse().unwrap();
        for (name, port) in [("kafka", 9092), ("wal", 9291), ("raft", 5001)] {
            assert_eq!(
                file["bind"][name].as_str(),
                Some(&*format!("{expected}:{port}")),
                "{addr} {host}"
            );
        }
        let api = plan.launch.variable("CHRONIK_BIND").map(|it| it.value);
        assert_eq!(
            api.as_deref(),
            (expected == "[::]").then_some(expected),
            "{addr} {host}"
        );
        let own = fixture
            .plan("CHRONIK_BIND=own chronik-server start", "")
            .unwrap();
        assert_eq!(own.launch.variable("CHRONIK_BIND").unwrap().value, "own");
    }
}

#[test]
fn bind_takes_ipv6_with_or_without_brackets() {
    for (kind, command, expected) in [
        (
            Kind::Chronik,
            "chronik-server start",
            "kafka = \"[fd00::1]:9092\"",
        ),
        (Kind::Nats, "nats-server", "listen: \"[fd00::1]:4222\""),
        (Kind::ZooKeeper, QUORUM_PEER, "participant;[fd00::1]:"),
    ] {
        for bind in ["fd00::1", "[fd00::1]"] {
            let fixture = ServerConfigFixture {
                set: vec![("bind", bind)],
                ..ServerConfigFixture::new(kind)
            };
            let files = fixture.plan(command, "").unwrap().files;
            assert!(
                files.iter().any(|file| file.text.contains(expected)),
                "{bind}: {files:?}"
            );
        }
    }
}

#[test]
fn rabbitmq_node_needs_a_name_on_ipv6() {
    let fixture = ServerConfigFixture {
        host: "fd00::",
        ..ServerConfigFixture::new(Kind::RabbitMq)
    };
    let error = fixture.plan("rabbitmq-server", "").unwrap_err().to_string();
    assert!(
        error.contains("[fd00::1]") && error.contains("--endpoint rabbitmq=HOSTNAME:25672"),
        "{error}"
    );
}

#[test]
fn file_that_the_server_opens_cannot_be_a_variable() {
    for (kind, command, key) in [
        (Kind::Redis, "redis-server", "tls_key_file"),
        (Kind::ZooKeeper, QUORUM_PEER, "key_store"),
    ] {
        let fixture = ServerConfigFixture {
            set: vec![(key, "env:KEY")],
            ..ServerConfigFixture::new(kind)
        };
        let error = fixture.plan(command, "").unwrap_err().to_string();
        assert!(
            error.contains("env:KEY") && error.ends_with("reads only files; give a path"),
            "{error}"
        );
    }
}

#[test]
fn nats_includes_generated_and_user_files() {
    let (host, file) = (ServerConfigFixture::new(Kind::Nats), "nats-server -c ~/own");
    assert_eq!(
        host.start("nats-server -js", ""),
        "nats-server -js --config ~/data/nats.conf"
    );
    assert_eq!(
        host.start(
            file,
            "include data/nats.conf\nD = '~/data'\njetstream: {store_dir: $D}"
        ),
        file
    );
    let own = "# cluster {}\nhttp: 0.0.0.0:8222 // port: 1\nleafnodes { remotes [{url: \"a\\\"]\"}], port: 7422 }";
    assert_eq!(
        host.start("nats-server --config=~/own", own),
        "nats-server --config=~/data/nats.conf.merged"
    );
    assert_eq!(
        host.read("data/nats.conf.merged").replace("../", ""),
        "include \"..~/data/nats.conf\"\ninclude \"..~/own\"\n"
    );
    host.assert_rejects(&[
        (file, "host: 127.0.0.1\nport: 4222", "`host` in ~/own"),
        (
            file,
            "include data/nats.conf\njetstream { max_mem: 1G }",
            "`jetstream` in ~/own replaces",
        ),
        (
            file,
            "cluster { name: other, routes: [nats://x:1] }",
            "`cluster.name` in ~/own",
        ),
        (file, "{\"server_name\":\"x\"}", "`server_name` in ~/own"),
        (file, "include own", "~/own is nested too deeply"),
        ("nats-server -sd /other", "", "-sd"),
        ("nats-server --routes nats://x:1", "", "--routes"),
        (
            "nats-server --cluster nats://u:secret@x:1",
            "",
            "--cluster has port 1, but",
        ),
        ("nats-server -p 4333", "", "-p"),
        ("sh -c nats-server", "", "the shell script"),
    ]);
}

#[test]
fn new_nats_cluster_needs_authentication() {
    let mut host = ServerConfigFixture::new(Kind::Nats);
    let file = "nats-server -c ~/own";
    let any_client = "the new NATS cluster would accept any client";
    let any_route = "the new NATS cluster would accept any route";
    host.assert_rejects(&[(file, "accounts { $SYS { users: [] } }", any_client)]);

    host.has_secret = false;
    let accounts = "accounts { $SYS { users: [] }, A { users: [] } }";
    host.assert_rejects(&[
        ("nats-server", "", any_client),
        (file, "authorization { users: [] }", any_client),
        (file, "tls { verify: false }", any_client),
        (file, "tls { verify: true }", any_route),
        (file, accounts, any_route),
    ]);

    fs::write(host.dir.join("data/routes.conf"), "tls { ca_file: a }").unwrap();
    host.set = vec![("cluster_include", "routes.conf")];
    assert_eq!(
        host.start(file, accounts),
        "nats-server -c ~/data/nats.conf.merged"
    );

    for (set, joins) in [(vec![("authentication", "own")], false), (vec![], true)] {
        host.set = set;
        host.joins = joins;
        host.start("nats-server", "");
        assert!(!host.read("data/nats.conf").contains("password"));
    }
}

#[test]
fn nats_data_keeps_its_password_and_syncing() {
    let settings = |host: &ServerConfigFixture| {
        host.start("nats-server", "");
        let text = host.read("data/nats.conf");
        [
            "user: app, password: \"007\"",
            "nats://route:007@",
            "sync_interval: always",
        ]
        .map(|setting| text.contains(setting))
    };
    let mut host = ServerConfigFixture::new(Kind::Nats);
    assert_eq!(settings(&host), [true; 3]);
    host.has_data = true;
    assert_eq!(settings(&host), [true; 3]);
    fs::remove_file(host.dir.join("data/nats.conf")).unwrap();
    assert_eq!(settings(&host), [true; 3]);

    host.has_secret = false;
    host.assert_rejects(&[("nats-server", "", "~/data/nats.conf has a password")]);

    host.has_secret = true;
    fs::write(
        host.dir.join("data/nats.conf"),
        "jetstream { store_dir: a }",
    )
    .unwrap();
    for _ in 0..2 {
        assert_eq!(settings(&host), [false; 3]);
    }
}

#[test]
fn new_redis_cluster_needs_a_password() {
    let mut host = ServerConfigFixture::new(Kind::Redis);
    let command = "redis-server ~/data/redis.conf";
    host.start(command, "");
    let text = host.read("data/redis.conf");
    assert!(text.contains("\nappendfsync always\n"), "{text}");
    assert!(!text.contains("protected-mode"), "{text}");

    host.has_secret = false;
    let error = host.plan(command, "").unwrap_err().to_string();
    assert!(
        error.contains("give the agent --server-secret-file"),
        "{error}"
    );

    for (set, joins) in [(vec![("authentication", "own")], false), (vec![], true)] {
        host.set = set;
        host.joins = joins;
        host.start(command, "");
        assert!(
            host.read("data/redis.conf")
                .contains("\nprotected-mode no\n")
        );
    }
}

#[test]
fn redis_merged_file_is_kept_once_server_has_data() {
    let (mut host, file) = (ServerConfigFixture::new(Kind::Redis), "redis-server ~/own");
    host.assert_rejects(&[
        (file, "dir /other", "`dir` in ~/own"),
        (file, "SLAVEOF x 1", "`SLAVEOF` in ~/own"),
        (file, "requirepass other", "`requirepass` in ~/own differs"),
        (
            file,
            "include ~/data/redis.conf\ncluster-enabled yes",
            "`cluster-enabled` in ~/own",
        ),
        ("valkey-server ~/data/redis.conf --port 1", "", "--port"),
        (
            "redis-server --daemonize no",
            "",
            "Redis would not read ~/data/redis.conf",
        ),
    ]);
    assert_eq!(host.start(file, "include ~/data/*.conf"), file);
    let own = "bind 10.0.0.1\ndir ./\nrequirepass \"007\"\nmaxmemory 1gb";
    assert_eq!(host.start(file, own), "redis-server ~/data/redis.conf");
    let merged = host.read("data/redis.conf");
    assert!(
        merged.contains(own) && merged.contains("appendonly yes") && !merged.contains("bind *"),
        "{merged}"
    );
    host.has_data = true;
    assert_eq!(
        host.start(file, "maxmemory 2gb"),
        "redis-server ~/data/redis.conf"
    );
    assert_eq!(host.read("data/redis.conf"), merged);
    host.assert_rejects(&[("redis-server ~/own --replicaof x 1", "", "--replicaof")]);
    fs::write(host.dir.join("data/redis.conf"), "appendonly yes").unwrap();
    assert_eq!(
        host.start(file, "port 7000"),
        file,
        "a server that predates merging keeps its own file"
    );
}

#[test]
fn zookeeper_starts_from_merged_file() {
    let (mut host, file) = (
        ServerConfigFixture::new(Kind::ZooKeeper),
        "zkServer.sh start-foreground ~/own",
    );
    assert_eq!(
        host.start(QUORUM_PEER, ""),
        format!("{QUORUM_PEER} ~/data/zoo.cfg")
    );
    let own = "tickTime : 500\nclientPort=2379\n4lw.commands.whitelist=ruok,\\\n  mntr";
    assert_eq!(
        host.start(file, own),
        "zkServer.sh start-foreground ~/data/zoo.cfg"
    );
    let merged = host.read("data/zoo.cfg");
    for part in [
        "\ntickTime=500\n",
        "whitelist=ruok,mntr,srvr,conf",
        "\nserver.2=10.0.0.2:",
    ] {
        assert!(merged.contains(part), "{part} is not in {merged}");
    }
    host.assert_rejects(&[
        (
            &format!("{QUORUM_PEER} ~/own"),
            "dataDir=/other",
            "`dataDir` in ~/own",
        ),
        (
            "zkServer.sh --config ~ start-foreground own",
            "server.1=x:1:2",
            "`server.1` in ~/own",
        ),
        (file, "reconfigEnabled=false", "`reconfigEnabled` in ~/own"),
        (file, "clientPort=1", "`clientPort` in ~/own"),
    ]);
    host.has_data = true;
    assert_eq!(host.start(file, "dataDir=~/data\nserver.1=x:1:2"), file);
    let own = "dataLogDir=~/log\nserver.1=x:1:2";
    host.assert_rejects(&[(file, own, "`dataLogDir` in ~/own")]);
    fs::create_dir_all(host.dir.join("log/version-2")).unwrap();
    assert_eq!(host.start(file, own), file);
}

#[test]
fn rabbitmq_env_file_and_conf_d_are_checked() {
    let host = ServerConfigFixture::new(Kind::RabbitMq);
    let file = "RABBITMQ_CONF_ENV_FILE=~/own rabbitmq-server";
    fs::write(
        host.dir.join("main.conf"),
        "listeners.tcp = none\ncluster_formation.peer_discovery_backend = dns",
    )
    .unwrap();
    host.start(
        file,
        "NODENAME=overridden\nCONFIG_FILE=~/main # without the extension",
    );
    let merged = host.read("data/rabbitmq.conf");
    assert!(
        merged.starts_with("listeners.tcp = none\n# Cluster") && !merged.contains("tcp.default"),
        "{merged}"
    );
    host.assert_rejects(&[
        (
            file,
            "export RABBITMQ_NODENAME='rabbit@x'",
            "`RABBITMQ_NODENAME` in ~/own",
        ),
        (file, "MNESIA_DIR=/other", "`MNESIA_DIR` in ~/own"),
        (
            file,
            "RABBITMQ_CONFIG_FILE=~/main",
            "`RABBITMQ_CONFIG_FILE` in ~/own",
        ),
        (
            file,
            "CONFIG_FILES=~/*.conf",
            "`cluster_formation.peer_discovery_backend` in ~/main.conf",
        ),
        (
            "ADVANCED_CONFIG_FILE=~/own rabbitmq-server",
            "[{rabbit, [{cluster_nodes, {[], disc}}]}].",
            "`cluster_nodes`",
        ),
        (
            "RABBITMQ_ERLANG_COOKIE=other rabbitmq-server",
            "",
            "RABBITMQ_ERLANG_COOKIE differs",
        ),
        ("sudo -u rabbitmq rabbitmq-server", "", "sudo"),
    ]);
    fs::create_dir_all(host.dir.join("data/rabbit@old/msg_stores")).unwrap();
    host.assert_rejects(&[(
        file,
        "",
        "RABBITMQ_NODENAME is \"rabbit@10.0.0.1\", but the data in ~/data/rabbit@old",
    )]);
}

#[test]
fn rabbitmq_classic_file_is_named_in_a_warning() {
    let mut host = ServerConfigFixture::new(Kind::RabbitMq);
    let command = "RABBITMQ_CONF_ENV_FILE=~/own rabbitmq-server";
    let own = "CONFIG_FILE=~/main";
    assert_eq!(host.plan(command, own).unwrap().warning, None);

    fs::write(host.dir.join("main.config"), "[].").unwrap();
    for has_data in [false, true] {
        host.has_data = has_data;
        let warning = host.plan(command, own).unwrap().warning.unwrap();
        assert!(
            host.shorten(&warning)
                .starts_with("RabbitMQ will not read ~/main.config"),
            "{warning}"
        );
    }

    let as_advanced = "CONFIG_FILE=~/main\nADVANCED_CONFIG_FILE=~/main.config";
    assert_eq!(host.plan(command, as_advanced).unwrap().warning, None);
}

#[test]
fn own_file_in_a_container_is_named_in_a_warning() {
    for (kind, server, generated) in [
        (
            Kind::Chronik,
            "chronik-server start --config",
            "cluster.toml",
        ),
        (Kind::Nats, "nats-server -c", "nats.conf"),
        (Kind::ZooKeeper, QUORUM_PEER, "zoo.cfg"),
    ] {
        let host = ServerConfigFixture::new(kind);
        let command = format!("docker run image {server} /inside/own.cfg");
        let warning = host.plan(&command, "").unwrap().warning.unwrap();
        assert!(
            warning.starts_with("/inside/own.cfg is inside a container"),
            "{warning}"
        );
        assert_eq!(host.start(&command, ""), command);

        let command = format!("docker run image {server} ~/data/{generated}");
        assert_eq!(host.plan(&command, "").unwrap().warning, None);
    }
}

#[test]
fn chronik_starts_from_merged_file() {
    let (host, file) = (
        ServerConfigFixture::new(Kind::Chronik),
        "chronik-server start -c ~/own",
    );
    let own = "replication_factor = 1\n[bind]\nkafka = '10.0.0.1:9092'";
    assert_eq!(
        host.start(file, own),
        "chronik-server start -c ~/data/cluster.toml"
    );
    let merged: serde_json::Value = toml::from_str(&host.read("data/cluster.toml")).unwrap();
    assert_eq!(
        merged["bind"],
        json!({"kafka": "10.0.0.1:9092", "wal": "0.0.0.0:9291", "raft": "0.0.0.0:5001"})
    );
    assert_eq!(
        (&merged["replication_factor"], &merged["peers"][1]["id"]),
        (&json!(1), &json!(2))
    );
    host.assert_rejects(&[
        (file, "node_id = 7", "`node_id` in ~/own"),
        (
            "CHRONIK_CONFIG=~/own chronik-server start",
            "data_dir = '/other'",
            "`data_dir` in ~/own",
        ),
        (
            "CHRONIK_NODE_ID=7 chronik-server start",
            "",
            "CHRONIK_NODE_ID",
        ),
        (
            "CHRONIK_ADMIN_API_KEY=other chronik-server start",
            "",
            "CHRONIK_ADMIN_API_KEY differs",
        ),
    ]);
}

#[test]
fn server_that_differs_from_its_adopted_cluster_is_rejected() {
    let nodes =
        |names, port, scheme| json!({"node_names": names, "dist_port": port, "scheme": scheme});
    let (nats, rabbitmq) = (
        (Kind::Nats, "nats-server -c ~/own"),
        (Kind::RabbitMq, "rabbitmq-server"),
    );
    for ((kind, command), has_data, running, cause) in [
        (
            (Kind::Etcd, "etcd"),
            false,
            json!({"peer_scheme": "https"}),
            "the adopted cluster has https",
        ),
        (
            nats,
            false,
            json!({"domain": "hub"}),
            "the adopted cluster has `jetstream.domain: hub`",
        ),
        (
            nats,
            false,
            json!({"required": "cluster.tls"}),
            "the adopted cluster has `cluster.tls`",
        ),
        (
            nats,
            true,
            json!({"server_name": "n1"}),
            "NATS ran as \"n1\"",
        ),
        (
            nats,
            true,
            json!({}),
            "the agent has not seen this NATS server",
        ),
        (
            rabbitmq,
            false,
            nodes("short", "25672", "amqp"),
            "the adopted cluster uses short",
        ),
        (
            rabbitmq,
            false,
            nodes("long", "1", "amqp"),
            "the adopted cluster uses long node names and port 1",
        ),
        (
            rabbitmq,
            false,
            nodes("long", "25672", "amqps"),
            "the adopted cluster accepts only TLS",
        ),
    ] {
        let mut host = ServerConfigFixture::new(kind);
        (host.has_data, host.running) = (has_data, Some(running));
        host.assert_rejects(&[(command, "jetstream { store_dir: '~/data' }", cause)]);
    }
}

#[test]
fn known_server_needs_cluster_settings_from_somewhere() {
    let host = ServerConfigFixture::new(Kind::Etcd);
    let is_refused = |command: &str, own: &str, has_data| {
        let (mut configuration, words) = host.parse(command, own);
        configuration.attested = Some(ReportedDataDir {
            dir: host.dir.join("data"),
            is_exact: false,
        });
        configuration
            .require_cluster_settings(&words, has_data)
            .map_or(Some(true), |warning| warning.map(|_| false))
    };
    fs::write(
        host.dir.join("included"),
        "cluster { routes = [nats://b:6222] }",
    )
    .unwrap();
    // Each command is refused or warned about with the first text in place of `@`, and accepted with the second.
    for (command, own, without, with) in [
        (
            "etcd @",
            "",
            "--initial-cluster-state new",
            "--initial-cluster a=x,b=y",
        ),
        (
            "sudo -u etcd nice etcd @",
            "",
            "--name={{node.name}}",
            "--discovery-srv=example.org",
        ),
        ("ETCD_INITIAL_CLUSTER=@ etcd", "", "", "a=x,b=y"),
        (
            "FLAGS=@ sh -c 'exec etcd $FLAGS'",
            "",
            "--name=a",
            "--initial-cluster=a=x",
        ),
        (
            "ETCD_CONFIG_FILE=~/own etcd",
            "@initial-cluster: a=x",
            "# ",
            "",
        ),
        (
            "~/own",
            "#!/bin/sh\nexec etcd @",
            "",
            "--initial-cluster $(list)",
        ),
        ("docker run @ image etcd", "", "", "--env-file x"),
        ("@ etcd", "", "env", "patroni --dcs"),
        (
            "nats-server -c ~/own",
            "@",
            "port: 4222",
            "include included",
        ),
        ("valkey-server ~/own", "@", "port 6379", "replicaof b 6379"),
        ("redis-server @", "", "", "'{{ founders[0].name }}'"),
        (
            "zkServer.sh start-foreground ~/own",
            "@",
            "tickTime=1",
            "server.12=b:2888:3888",
        ),
        (
            &format!("{QUORUM_PEER} ~/own"),
            "@",
            "",
            "dynamicConfigFile=x",
        ),
        (
            "RABBITMQ_CONFIG_FILE=~/own rabbitmq-server",
            "@",
            "",
            "cluster_formation.peer_discovery_backend = dns",
        ),
        (
            "chronik-server start --config=~/own",
            "@",
            "node_id = 1",
            "[[peers]]",
        ),
    ] {
        let refuses = |text, has_data| {
            is_refused(
                &command.replace('@', text),
                &own.replace('@', text),
                has_data,
            )
        };
        assert_eq!(
            [
                refuses(without, false),
                refuses(with, false),
                refuses(without, true)
            ],
            [
                Some(
                    !["redis", "valkey", "rabbitmq"]
                        .iter()
                        .any(|it| command.contains(it))
                ),
                None,
                Some(false)
            ],
            "{command}"
        );
    }
    fs::write(host.dir.join("data/nats.conf"), "").unwrap();
    assert_eq!(
        is_refused("nats-server", "", true),
        Some(true),
        "it has run with a generated file"
    );
}

#[test]
fn etcd_peer_listener_on_loopback_is_named() {
    let host = ServerConfigFixture::new(Kind::Etcd);
    for (command, is_named) in [
        ("etcd", true),
        ("etcd --listen-peer-urls http://127.0.0.1:2380", true),
        (
            "etcd --listen-peer-urls http://127.0.0.1:2380,http://10.0.0.1:2380",
            false,
        ),
        ("wrapper", false),
    ] {
        assert_eq!(
            host.plan(command, "").unwrap().warning.is_some(),
            is_named,
            "{command}"
        );
    }
}

/// A test host that is the first of two founders. In commands, files and results, `~` stands for its directory, and
/// `~/own` is the user's configuration file.
struct ServerConfigFixture {
    kind: Kind,
    dir: PathBuf,
    _temp: tempfile::TempDir,
    has_data: bool,
    /// True if the agent has a `--server-secret-file`.
    has_secret: bool,
    /// True if a server without data joins a cluster that the agents have bootstrapped.
    joins: bool,
    /// The running settings, if the cluster is adopted.
    running: Option<serde_json::Value>,
    /// The agent's own IP address.
    addr: &'static str,
    /// The endpoints' host, without the server's number.
    host: &'static str,
    set: Vec<(&'static str, &'static str)>,
}

impl ServerConfigFixture {
    fn new(kind: Kind) -> Self {
        let temp = tempfile::tempdir().unwrap();
        let dir = setting_origin::resolve(temp.path());
        fs::create_dir_all(dir.join("data")).unwrap();
        Self {
            kind,
            dir,
            _temp: temp,
            has_data: false,
            has_secret: true,
            joins: false,
            running: None,
            addr: "10.0.0.1",
            host: "10.0.0.",
            set: Vec::new(),
        }
    }

    fn parse(&self, command: &str, own: &str) -> (ServerConfigArgs, Vec<OsString>) {
        let expand = |text: &str| text.replace('~', self.dir.to_str().unwrap());
        fs::write(self.dir.join("own"), expand(own)).unwrap();
        let matches =
            ServerConfigArgs::augment_args(clap::Command::new("exec")).get_matches_from(["exec"]);
        let mut configuration = ServerConfigArgs::from_arg_matches(&matches).unwrap();
        let words = shlex::split(&expand(command)).unwrap();
        configuration.env = words
            .iter()
            .map_while(|word| parse_key_value(word).ok())
            .collect();
        configuration.set = self
            .set
            .iter()
            .map(|(key, value)| ((*key).to_owned(), (*value).to_owned()))
            .collect();
        let words = words[configuration.env.len()..]
            .iter()
            .map(OsString::from)
            .collect();
        (configuration, words)
    }

    fn plan(&self, command: &str, own: &str) -> Result<ServerLaunchPlan, ExecError> {
        let (mut configuration, words) = self.parse(command, own);
        let mut secrets = Vec::new();
        if self.has_secret {
            let keys = ["password", "route_password", "cookie", "api_key"];
            secrets.extend(keys.map(|key| (key, "007".to_owned())));
        }
        configuration.apply_defaults(Some(self.kind), &self.dir.join("data"), secrets);
        configuration.set_reported_data_dir(
            &words,
            &self.dir.join("data"),
            self.kind.properties().data.is_some(),
        )?;
        let servers = [(1, "a"), (2, "b")].map(|(ordinal, name)| {
            let endpoints = self.kind.properties().endpoints.iter().chain(Kind::Etcd.properties().endpoints);
            let host = format!("{}{ordinal}", self.host);
            let host = if host.contains(':') { format!("[{host}]") } else { host };
            let endpoints: serde_json::Value =
                endpoints.map(|it| (it.names[0], format!("{host}:{}", it.port))).collect();
            json!({"ordinal": ordinal, "id": name, "name": name, "endpoints": endpoints, "cluster": "main",
                "addr": format!("{}:7946", self.addr), "server": {"server_id": name}, "driver": {"user": "UABC"}})
        });
        let mut decision = json!({"decision": if self.has_data { "resume" } else { "bootstrap" }, "cluster_id": "c1",
            "me": {"founder": true, "voter": true, "ordinal": 1}, "founders": servers, "voters": servers});
        if self.joins {
            decision["decision"] = json!("join");
            decision["members"] = json!(servers);
        }
        if let Some(running) = &self.running {
            decision["decision"] = json!(if self.has_data { "resume" } else { "join" });
            (decision["founders"], decision["running"]) = (json!([]), running.clone());
        }
        configuration.plan(
            &TemplateRenderer::new(decision, servers[0].clone(), configuration.set()),
            &words,
            self.has_data,
        )
    }

    /// Writes the files and returns the final command line.
    fn start(&self, command: &str, own: &str) -> String {
        let plan = self
            .plan(command, own)
            .unwrap_or_else(|error| panic!("{command}: {error}"));
        plan.files.iter().for_each(|file| file.write().unwrap());
        self.shorten(&plan.launch.argv.join(OsStr::new(" ")).to_string_lossy())
    }

    /// Asserts that each case is rejected. A case is a command, the user's configuration file and the expected start of
    /// the error.
    fn assert_rejects(&self, cases: &[(&str, &str, &str)]) {
        for (command, own, cause) in cases {
            let error = self
                .plan(command, own)
                .err()
                .map(|error| self.shorten(&error.to_string()));
            let expected = format!("cannot start the server: {cause}");
            assert!(
                error.as_ref().is_some_and(|it| it.starts_with(&expected)),
                "{command}, {own}: {error:?}"
            );
        }
    }

    fn read(&self, name: &str) -> String {
        self.shorten(&fs::read_to_string(self.dir.join(name)).unwrap())
    }

    fn shorten(&self, text: &str) -> String {
        text.replace(self.dir.to_str().unwrap(), "~")
    }
}

//! Registers etcd: its `--server` address, default ports, driver, template and demo.

use std::{ffi::OsString, path::Path, sync::Arc};

use super::{
    Etcd,
    backup::{restore, snapshots::EtcdSnapshots},
    capabilities::EtcdAccess,
    maintenance::defrag::EtcdDefrag,
    settings::merge_user_config,
};
use crate::{
    admin_credential,
    client::{http::Client, url::Url},
    default_endpoints,
    descriptor::{
        AddressSyntax, Capabilities, Demo, DemoAddresses, Descriptor, Detach, Properties,
        RecoveryProperties,
    },
    error::Fault,
    kind::{LogDirSettings, Recovery},
    launch::built_in_template::{BuiltInTemplate, ClusterSettings},
};

pub(crate) static DESCRIPTOR: Descriptor<Url> = Descriptor {
    properties: Properties {
        endpoints: default_endpoints::etcd::ALL,
        default_url: Some("http://127.0.0.1:2379"),
        data: Some(LogDirSettings {
            log_dir: "wal_dir",
            log_dir_variable: "ETCD_WAL_DIR",
        }),
        recovery_method: Some(Recovery::Start),
        check_secret,
        is_fully_replicated: true,
        restarts_without_agent: true,
        serves_if_login_refused: true,
        recovery: RecoveryProperties {
            has_committed_index: true,
            works_without_store: true,
            // A learner keeps naming its leader, and with `--force-new-cluster` it panics with "removed all voters".
            learner_restore: Some(
                "move the contents of its data directory DIR, and of any --wal-dir, to OLD, run \
                 `etcdutl snapshot restore OLD/member/snap/db --skip-hash-check --data-dir DIR \
                 --name NAME --initial-cluster NAME=PEER_URL --initial-advertise-peer-urls PEER_URL` \
                 as etcd's user and with the same --wal-dir",
            ),
        },
        detach: Some(Detach {
            prepare: restore::prepare_detached,
            install: restore::install,
        }),
        package_subdir: Some("default"),
        templates: &[TEMPLATE],
        demo: Some(DEMO),
        ..Properties::new("etcd", "etcd 3.4 or later")
    },
    address: AddressSyntax::url(str::parse),
    capabilities: Capabilities {
        snapshots: |url, _, tls| {
            Some(Arc::new(EtcdSnapshots::new(Client::new(
                url.clone(),
                tls.clone(),
            ))))
        },
        defrag: Some(|url, tls| Arc::new(EtcdDefrag::new(Client::new(url, tls)))),
        managed_tls: Some(|url, tls| Arc::new(EtcdAccess { url, tls })),
        peer_inspection: Some(|url, tls| Arc::new(EtcdAccess { url, tls })),
        start_guard: None,
    },
    new_driver: |url, endpoints, tls, _| {
        Box::new(Etcd::new(Client::new(url.clone(), tls.clone()), endpoints))
    },
};

const TEMPLATE: BuiltInTemplate = BuiltInTemplate {
    programs: &["etcd"],
    cluster_settings: ClusterSettings {
        names: &[
            "initial-cluster",
            "discovery",
            "discovery-srv",
            "discovery-endpoints",
            "grpc-proxy",
            "gateway",
        ],
        default_files: &[],
    },
    configure: merge_user_config::configure,
    merged_files: &[merge_user_config::MERGED_FILE_NAME],
    join_instructions: Some(include_str!("templates/etcd.join")),
    set_defaults: merge_user_config::set_default_scheme,
    read_directories: Some(merge_user_config::read_directories),
    ..BuiltInTemplate::new("etcd", include_str!("templates/etcd.args"))
};

const DEMO: Demo = Demo {
    program: "etcd",
    agent_flags: demo_agent_flags,
    arguments: demo_arguments,
};

fn check_secret(path: &Path) -> Result<(), Fault> {
    if admin_credential::read(path)?.contains(':') {
        return Ok(());
    }
    Err(Fault::Secret(format!(
        "{}: the file must contain USER:PASSWORD",
        path.display()
    )))
}

fn demo_agent_flags(DemoAddresses { client, peer }: DemoAddresses) -> Vec<String> {
    vec![
        format!("--server=etcd=http://{client}"),
        format!("--endpoint=peer={peer}"),
        format!("--endpoint=client={client}"),
    ]
}

fn demo_arguments(DemoAddresses { client, peer }: DemoAddresses, data_dir: &Path) -> Vec<OsString> {
    let client_url = OsString::from(format!("http://{client}"));
    let peer_url = OsString::from(format!("http://{peer}"));
    vec![
        "--data-dir".into(),
        data_dir.into(),
        "--listen-client-urls".into(),
        client_url.clone(),
        "--advertise-client-urls".into(),
        client_url,
        "--listen-peer-urls".into(),
        peer_url,
    ]
}

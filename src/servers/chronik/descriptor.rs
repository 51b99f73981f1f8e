//! Registers Chronik: its `--server` address, default ports, driver and template.

use std::sync::Arc;

use super::{
    Chronik,
    admin_api::AdminApi,
    default_data_dir,
    failover::{FAILOVER_SECONDS, FAILOVER_VARIABLE},
    merge_user_config,
    replacement_settings::LEADER_REBALANCE,
    start_guard::ChronikStartGuard,
};
use crate::{
    client::url::Url,
    default_endpoints,
    descriptor::{AddressSyntax, Capabilities, Descriptor, Properties},
    launch::built_in_template::{BuiltInTemplate, ClusterSettings},
};

pub(crate) static DESCRIPTOR: Descriptor<Url> = Descriptor {
    properties: Properties {
        // Chronik's default ports. It derives the API port from the node id unless one is set, so `exec` sets it.
        endpoints: default_endpoints::chronik::ALL,
        default_url: Some("http://127.0.0.1:6092"),
        is_missed: true,
        templates: &[TEMPLATE],
        has_pinned_data: true,
        reads_peers_once: true,
        ..Properties::new("chronik", "Chronik 2.12 or later")
    },
    address: AddressSyntax::url(str::parse),
    capabilities: Capabilities {
        start_guard: Some(|url, tls| Arc::new(ChronikStartGuard::new(AdminApi::local(url, tls)))),
        ..Capabilities::NONE
    },
    new_driver: |url, endpoints, tls, _| {
        Box::new(Chronik::new(
            AdminApi::local(url.clone(), tls.clone()),
            endpoints,
        ))
    },
};

/// Keeps a server with an empty Raft log from founding a cluster of its own. One that joined may have stopped before it
/// received the log, so it also gets this when it resumes. Chronik ignores it with a log, and before 2.17.
const CLUSTER_JOIN: &str = "{% set founded = founders | default([]) | map(attribute='id') | list %}\
                            {{ 'true' if decision == 'join' or founded and node.id not in founded else '' }}";

const TEMPLATE: BuiltInTemplate = BuiltInTemplate {
    output: Some("cluster.toml"),
    programs: &["chronik-server"],
    cluster_settings: ClusterSettings {
        names: &["peers"],
        default_files: &[],
    },
    configure: merge_user_config::configure,
    is_always_rewritten: true,
    variables: &[
        ("CHRONIK_UNIFIED_API_PORT", "{{ api_port | default }}"),
        // The API's listener, which the other agents query at the host of the Raft address.
        (
            "CHRONIK_BIND",
            "{{ '[::]' if wildcard(node, endpoint(node, 'raft')) == '[::]' else '' }}",
        ),
        ("CHRONIK_ADMIN_API_KEY", "{{ api_key | default }}"),
        ("CHRONIK_CLUSTER_JOIN", CLUSTER_JOIN),
        (FAILOVER_VARIABLE, FAILOVER_SECONDS),
        (
            LEADER_REBALANCE,
            "{{ 'false' if auto_replace is defined else '' }}",
        ),
    ],
    join_instructions: Some(include_str!("templates/chronik.join")),
    choose_data_dir: Some(default_data_dir::choose),
    ..BuiltInTemplate::new("chronik", include_str!("templates/chronik.toml"))
};

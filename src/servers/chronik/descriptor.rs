//! Registers Chronik: its `--server` address, default ports, driver and template.

use super::{Chronik, KEY_HEADER, RAFT, default_data_dir, merge_user_config};
use crate::servers::{
    client::{http::Client, url::Url},
    descriptor::{AddressSyntax, Capabilities, Descriptor, Properties},
    kind::{DefaultEndpoint, ServerKindProperties},
    launch::built_in_template::{BuiltInTemplate, ClusterSettings},
};

pub(in crate::servers) static DESCRIPTOR: Descriptor<Url> = Descriptor {
    properties: Properties {
        templates: &[TEMPLATE],
        has_pinned_data: true,
        ..Properties::new("chronik", "Chronik 2.10 or later", FACTS)
    },
    address: AddressSyntax::url(str::parse),
    capabilities: Capabilities::NONE,
    new_driver: |url, endpoints, tls, _| {
        Box::new(Chronik::new(Client::new(url.clone(), tls.clone()).with_secret(KEY_HEADER), endpoints))
    },
};

/// Chronik's default ports. It derives the API port from the node id unless one is set, so `exec` sets it.
const FACTS: ServerKindProperties = ServerKindProperties {
    endpoints: &[
        RAFT,
        DefaultEndpoint { names: &["kafka"], port: 9092 },
        DefaultEndpoint { names: &["wal"], port: 9291 },
    ],
    default_url: Some("http://127.0.0.1:6092"),
    data: None,
    is_named_by_exec: false,
    takes_place_itself: false,
    is_missed: true,
    recovery: None,
};

const TEMPLATE: BuiltInTemplate = BuiltInTemplate {
    output: Some("cluster.toml"),
    programs: &["chronik-server"],
    cluster_settings: ClusterSettings { names: &["peers"], default_files: &[] },
    configure: merge_user_config::configure,
    is_always_rewritten: true,
    variables: &[
        ("CHRONIK_UNIFIED_API_PORT", "{{ api_port | default }}"),
        // The API's listener, which the other agents query at the host of the Raft address.
        ("CHRONIK_BIND", "{{ '[::]' if wildcard(node, endpoint(node, 'raft')) == '[::]' else '' }}"),
        ("CHRONIK_ADMIN_API_KEY", "{{ api_key | default }}"),
    ],
    join_instructions: Some(include_str!("templates/chronik.join")),
    choose_data_dir: Some(default_data_dir::choose),
    ..BuiltInTemplate::new("chronik", include_str!("templates/chronik.toml"))
};

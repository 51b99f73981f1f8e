//! Registers Redis: its `--server` address, default ports, driver and templates.

use super::{Redis, client::Login, merge_user_config};
use crate::{
    client::url::{Schemes, Url},
    default_endpoints,
    descriptor::{AddressSyntax, Capabilities, Descriptor, Properties},
    kind::Recovery,
    launch::built_in_template::{BuiltInTemplate, ClusterSettings},
};

pub(crate) static DESCRIPTOR: Descriptor<Url> = Descriptor {
    properties: Properties {
        // The ports of the server and of its Sentinel.
        endpoints: default_endpoints::redis::ALL,
        default_url: Some("redis://127.0.0.1:6379"),
        takes_place_itself: true,
        recovery_method: Some(Recovery::Running),
        check_secret: |path| Login::read(path).map(drop),
        templates: &[SERVER_TEMPLATE, SENTINEL_TEMPLATE],
        ..Properties::new("redis", "Redis with Sentinel, 6.2 or later")
    },
    address: AddressSyntax::url(|text| Url::read(text, SCHEMES)),
    capabilities: Capabilities::NONE,
    new_driver: |url, endpoints, tls, _| Box::new(Redis::new(url.clone(), tls.clone(), endpoints)),
};

const SCHEMES: Schemes = Schemes {
    plain: "redis",
    secure: "rediss",
    port: 6379,
};

const SERVER_FILE: &str = "redis.conf";
const SENTINEL_FILE: &str = "sentinel/sentinel.conf";

const SERVER_TEMPLATE: BuiltInTemplate = BuiltInTemplate {
    output: Some(SERVER_FILE),
    programs: &["redis-server", "valkey-server"],
    set_defaults: |_, _, renderer| merge_user_config::detect_own_file(renderer, SERVER_FILE),
    cluster_settings: ClusterSettings {
        names: &[
            "replicaof",
            "slaveof",
            "cluster-enabled",
            "masterauth",
            "primaryauth",
            "min-replicas-to-write",
            "replica-announce-ip",
            "sentinel",
        ],
        default_files: &[],
    },
    configure: merge_user_config::configure,
    is_rewritten_on_recovery: false,
    holds_secret: true,
    ..BuiltInTemplate::new("redis", include_str!("templates/redis.conf"))
};

const SENTINEL_TEMPLATE: BuiltInTemplate = BuiltInTemplate {
    // Sentinel rewrites its file constantly. Directly in the data directory, that would look like a write by Redis.
    output: Some(SENTINEL_FILE),
    set_defaults: |_, _, renderer| merge_user_config::detect_own_file(renderer, SENTINEL_FILE),
    is_rewritten_on_recovery: false,
    holds_secret: true,
    ..BuiltInTemplate::new("sentinel", include_str!("templates/sentinel.conf"))
};

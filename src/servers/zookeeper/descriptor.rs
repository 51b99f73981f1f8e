//! Registers ZooKeeper: its `--server` address, default ports, driver and template.

use super::{ZooKeeper, client::SCHEMES, merge_user_config};
use crate::{
    client::url::Url,
    default_endpoints,
    descriptor::{AddressSyntax, Capabilities, Descriptor, Properties},
    kind::{LogDirSettings, Recovery},
    launch::built_in_template::{BuiltInTemplate, ClusterSettings},
};

pub(crate) static DESCRIPTOR: Descriptor<Url> = Descriptor {
    properties: Properties {
        endpoints: default_endpoints::zookeeper::ALL,
        default_url: Some("127.0.0.1:2181"),
        // The first snapshot is written to the data directory, even if the log is elsewhere.
        data: Some(LogDirSettings {
            log_dir: "data_log_dir",
            log_dir_variable: "ZOO_DATA_LOG_DIR",
        }),
        recovery_method: Some(Recovery::Start),
        is_fully_replicated: true,
        templates: &[TEMPLATE],
        ..Properties::new("zookeeper", "ZooKeeper 3.5 or later")
    },
    address: AddressSyntax::host_port(parse_address),
    capabilities: Capabilities::NONE,
    new_driver: |url, _, tls, _| Box::new(ZooKeeper::new(url.clone(), tls.clone())),
};

const TEMPLATE: BuiltInTemplate = BuiltInTemplate {
    output: Some("zoo.cfg"),
    programs: &[
        "org.apache.zookeeper.server.quorum.QuorumPeerMain",
        "zkServer.sh",
    ],
    cluster_settings: ClusterSettings {
        names: &["server.", "dynamicconfigfile", "zoo-servers"],
        default_files: &["/etc/zookeeper/conf", "../conf"],
    },
    configure: merge_user_config::configure,
    holds_secret: true,
    initial_files: &[("myid", "{{ me.ordinal }}\n")],
    ..BuiltInTemplate::new("zookeeper", include_str!("templates/zookeeper.cfg"))
};

/// Parses the address in `--server zookeeper=ADDRESS`.
fn parse_address(text: &str) -> Result<Url, String> {
    match text.strip_prefix("tls://") {
        Some(address) => Ok(Url {
            schemes: SCHEMES,
            is_secure: true,
            ..Url::of_port(address)?
        }),
        None => Url::of_port(text),
    }
}

//! Registers RabbitMQ: its `--server` address, default ports, driver and template.

use super::{RabbitMq, merge_user_config};
use crate::{
    client::url::{Schemes, Url},
    default_endpoints,
    descriptor::{AddressSyntax, Capabilities, Descriptor, Properties},
    launch::built_in_template::{BuiltInTemplate, ClusterSettings},
};

pub(crate) static DESCRIPTOR: Descriptor<Url> = Descriptor {
    properties: Properties {
        // The endpoints are the inter-node port and the client port.
        endpoints: default_endpoints::rabbitmq::ALL,
        default_url: Some("127.0.0.1:25672"),
        takes_place_itself: true,
        templates: &[TEMPLATE],
        ..Properties::new("rabbitmq", "RabbitMQ 3.10 or later")
    },
    address: AddressSyntax::host_port(parse_address),
    capabilities: Capabilities::NONE,
    new_driver: |url, _, tls, _| Box::new(RabbitMq::new(url.clone(), tls.clone())),
};

/// The schemes of the inter-node port. An address without a scheme means plain text.
const SCHEMES: Schemes = Schemes {
    plain: "tcp",
    secure: "tls",
    port: 25672,
};

const TEMPLATE: BuiltInTemplate = BuiltInTemplate {
    output: Some("rabbitmq.conf"),
    programs: &["rabbitmq-server"],
    cluster_settings: ClusterSettings {
        names: &[
            "peer-discovery-backend",
            "classic-config.nodes.",
            "cluster-nodes",
            "join-cluster",
        ],
        default_files: &["/etc/rabbitmq", "/etc/rabbitmq/conf.d", "../etc/rabbitmq"],
    },
    configure: merge_user_config::configure,
    is_always_rewritten: true,
    variables: &[
        (
            "RABBITMQ_NODENAME",
            "{{ running.node_prefix | default('rabbit') }}@{{ host(endpoint(node, 'rabbitmq')) }}",
        ),
        (
            "RABBITMQ_USE_LONGNAME",
            "{{ '.' in host(endpoint(node, 'rabbitmq')) }}",
        ),
        (
            "RABBITMQ_DIST_PORT",
            "{{ port(endpoint(node, 'rabbitmq')) if running.dist_port is defined else '' }}",
        ),
        ("RABBITMQ_MNESIA_BASE", "{{ data_dir | default }}"),
        ("RABBITMQ_ERLANG_COOKIE", "{{ cookie | default }}"),
    ],
    ..BuiltInTemplate::new("rabbitmq", include_str!("templates/rabbitmq.conf"))
};

fn parse_address(text: &str) -> Result<Url, String> {
    if text.contains("://") {
        Url::read(text, SCHEMES)
    } else {
        Url::of_port(text)
    }
}

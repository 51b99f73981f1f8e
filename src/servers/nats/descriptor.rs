//! Registers NATS: its `--server` address, default ports, driver and template.

use super::{Nats, merge_user_config};
use crate::{
    client::url::{Schemes, Url},
    default_endpoints,
    descriptor::{AddressSyntax, Capabilities, Descriptor, Properties},
    launch::built_in_template::{BuiltInTemplate, ClusterSettings},
};

pub(crate) static DESCRIPTOR: Descriptor<Url> = Descriptor {
    properties: Properties {
        // Members are identified by their client port; the second port carries cluster routes.
        endpoints: default_endpoints::nats::ALL,
        default_url: Some("nats://127.0.0.1:4222"),
        is_named_by_exec: true,
        takes_place_itself: true,
        templates: &[TEMPLATE],
        ..Properties::new("nats", "NATS with JetStream, 2.9 or later")
    },
    address: AddressSyntax::url(|text| Url::read(text, SCHEMES)),
    capabilities: Capabilities::NONE,
    new_driver: |url, _, tls, key| Box::new(Nats::new(url.clone(), tls.clone(), key)),
};

const SCHEMES: Schemes = Schemes {
    plain: "nats",
    secure: "tls",
    port: 4222,
};

const TEMPLATE: BuiltInTemplate = BuiltInTemplate {
    output: Some("nats.conf"),
    programs: &["nats-server"],
    cluster_settings: ClusterSettings {
        names: &["routes", "cluster", "cluster-listen"],
        default_files: &[],
    },
    configure: merge_user_config::configure,
    is_always_rewritten: true,
    holds_secret: true,
    ..BuiltInTemplate::new("nats", merge_user_config::TEMPLATE)
};

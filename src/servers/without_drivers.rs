//! Stands in for the six built-in drivers in a build without the feature `drivers`.
//!
//! Each kind keeps its variant, its name and its default endpoints, but cannot be selected.

use super::{
    client::url::Url,
    descriptor::{AddressSyntax, Capabilities, Descriptor, Properties},
    kind::DefaultEndpoint,
};

macro_rules! define_absent {
    ($($module:ident),*) => {
        $(pub(crate) mod $module {
            pub(crate) mod descriptor {
                use crate::{client::url::Url, default_endpoints, descriptor::Descriptor, without_drivers::absent};

                pub(crate) static DESCRIPTOR: Descriptor<Url> =
                    absent(stringify!($module), default_endpoints::$module::ALL);
            }
        })*
    };
}

define_absent!(chronik, etcd, nats, rabbitmq, redis, zookeeper);

const fn absent(name: &'static str, endpoints: &'static [DefaultEndpoint]) -> Descriptor<Url> {
    Descriptor {
        properties: Properties {
            endpoints,
            ..Properties::new(name, "Not in this build")
        },
        address: AddressSyntax::url(|_| Err("needs a build with the `drivers` feature".to_owned())),
        capabilities: Capabilities::NONE,
        new_driver: |_, _, _, _| unreachable!("the settings refuse a kind without a driver"),
    }
}

//! Registers the `hooks` kind: its directory in `--server`, and its driver.

use std::path::PathBuf;

use chronik_os::spelling::{absolute_path, is_path};

use super::{DEFAULT_SERVER_TIMEOUT, hooks_driver, programs::check, snapshots};
use crate::{
    descriptor::{AddressSyntax, Capabilities, Descriptor, Properties},
    kind::ServerKindProperties,
};

pub(crate) static DESCRIPTOR: Descriptor<PathBuf> = Descriptor {
    properties: Properties {
        is_status_optional: true,
        ..Properties::new(
            "hooks",
            "Any other server, using hook programs in a directory",
            FACTS,
        )
    },
    address: AddressSyntax {
        parse: parse_directory,
        format: |dir| dir.display().to_string(),
        uses_tls: |_| false,
        check: |dir| {
            if dir.as_os_str().is_empty() {
                Ok(())
            } else {
                check(dir)
            }
        },
    },
    capabilities: Capabilities {
        snapshots: |dir, endpoints, _| snapshots::of(dir, endpoints),
        ..Capabilities::NONE
    },
    new_driver: |dir, endpoints, _, _| {
        hooks_driver(dir, endpoints, Default::default(), DEFAULT_SERVER_TIMEOUT)
    },
};

/// The static properties of a server managed through hooks. There are no defaults: the agent knows only what the hooks
/// report.
const FACTS: ServerKindProperties = ServerKindProperties {
    endpoints: &[],
    default_url: None,
    data: None,
    is_named_by_exec: false,
    takes_place_itself: false,
    is_missed: false,
    recovery: None,
};

fn parse_directory(text: &str) -> Result<PathBuf, String> {
    if is_path(text) {
        absolute_path(text)
    } else {
        Err("needs a directory: write hooks=/etc/chronik-agent/hooks or hooks=./hooks".to_owned())
    }
}

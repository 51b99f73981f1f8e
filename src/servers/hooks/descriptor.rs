//! Registers the `hooks` kind: its directory in `--server`, and its driver.

use std::path::PathBuf;

use chronik_os::spelling::{absolute_path, is_path};

use super::{DEFAULT_SERVER_TIMEOUT, hooks_driver, programs::check, snapshots};
use crate::descriptor::{AddressSyntax, Capabilities, Descriptor, Properties};

pub(crate) static DESCRIPTOR: Descriptor<PathBuf> = Descriptor {
    properties: Properties {
        is_status_optional: true,
        ..Properties::new(
            "hooks",
            "Any other server, using hook programs in a directory",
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

fn parse_directory(text: &str) -> Result<PathBuf, String> {
    if is_path(text) {
        absolute_path(text)
    } else {
        Err("needs a directory: write hooks=/etc/chronik-agent/hooks or hooks=./hooks".to_owned())
    }
}

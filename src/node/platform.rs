//! Tells what kind of host the agent runs on, which decides how its advice is worded.

use chronik_os::{kubernetes, systemd};
use chronik_rules::status::Platform;

pub(crate) fn current() -> Platform {
    if kubernetes::is_in_pod() {
        Platform::Pod
    } else if systemd::is_service() {
        Platform::Host
    } else {
        Platform::Other
    }
}

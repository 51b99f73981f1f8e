//! Maps each platform's states of a host to the four that the agent tells apart.
//!
//! The manual has the same table, with links to the platforms' documentation. A test compares the two.

use HostState::{NotRunning, Running, Terminated, Unknown};

/// What a platform says about a host.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum HostState {
    /// It is running.
    Running,
    /// It is stopped, or is being stopped, started or deleted.
    NotRunning,
    /// It can never run again.
    Terminated,
    /// It may be running.
    Unknown,
}

/// The state of a pod that Kubernetes has evicted, and whose node no longer reports on it.
#[cfg(any(test, feature = "k8s"))]
pub(crate) const LOST_POD: &str = "Lost";

/// The states of each provider, in lower case. Any other is [`Unknown`].
const STATES: &[(&str, HostState, &[&str])] = &[
    ("aws", Running, &["running"]),
    ("aws", NotRunning, &["stopping", "stopped", "shutting-down"]),
    ("aws", Terminated, &["terminated"]),
    ("azure", Running, &["running"]),
    (
        "azure",
        NotRunning,
        &[
            "creating",
            "starting",
            "stopping",
            "stopped",
            "deallocating",
            "deallocated",
        ],
    ),
    ("digitalocean", Running, &["active"]),
    ("digitalocean", NotRunning, &["new", "off", "archive"]),
    ("gce", Running, &["running", "pending_stop"]),
    (
        "gce",
        NotRunning,
        &[
            "pending",
            "provisioning",
            "staging",
            "stopping",
            "stopped",
            "suspending",
            "suspended",
            "deprovisioning",
            "terminated",
        ],
    ),
    ("hcloud", Running, &["running"]),
    (
        "hcloud",
        NotRunning,
        &[
            "initializing",
            "starting",
            "stopping",
            "off",
            "rebuilding",
            "deleting",
        ],
    ),
    ("k8s", Running, &["pending", "running"]),
    ("k8s", NotRunning, &["lost"]),
    ("k8s", Terminated, &["succeeded", "failed"]),
    ("linode", Running, &["running"]),
    (
        "linode",
        NotRunning,
        &[
            "provisioning",
            "booting",
            "shutting_down",
            "offline",
            "stopped",
            "rebuilding",
            "restoring",
            "deleting",
            "billing_suspension",
        ],
    ),
];

impl HostState {
    /// Interprets an [`Instance::state`](crate::Instance::state) from `provider`. A custom provider lists only running hosts.
    pub fn of(provider: &str, state: &str) -> Self {
        let mut rows = STATES
            .iter()
            .filter(|(name, ..)| *name == provider)
            .peekable();
        if rows.peek().is_none() {
            return Running;
        }

        let is_state = |name: &&str| name.eq_ignore_ascii_case(state);
        let row = rows.find(|(.., names)| names.iter().any(is_state));
        row.map_or(Unknown, |(_, state, _)| *state)
    }

    /// Returns true unless the platform says that the host does not run.
    pub fn may_run(self) -> bool {
        matches!(self, Running | Unknown)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MANUAL: &str = include_str!("../../docs/reference/providers.md");

    #[test]
    fn each_state_means_what_the_manual_says() {
        let (_, section) = MANUAL.split_once("## Host states").unwrap();
        let rows = section.lines().skip_while(|line| !line.starts_with("| [`"));
        let mut checked = 0;

        for row in rows.take_while(|line| line.starts_with("| [`")) {
            let cells = Vec::from_iter(row.split('|').skip(1));
            let provider = code_spans(cells[0])[0];
            for (cell, expected) in cells[1..]
                .iter()
                .zip([Running, NotRunning, Terminated, Unknown])
            {
                for state in code_spans(cell) {
                    assert_eq!(
                        HostState::of(provider, state),
                        expected,
                        "{provider}: {state}"
                    );
                    checked += usize::from(expected != Unknown);
                }
            }
        }

        let rows: usize = STATES.iter().map(|(.., names)| names.len()).sum();
        assert_eq!(checked, rows);
    }

    #[test]
    fn new_state_is_unknown_and_a_custom_provider_lists_running_hosts() {
        assert_eq!(HostState::of("gce", "HIBERNATING"), Unknown);
        assert_eq!(HostState::of("k8s", LOST_POD), NotRunning);
        assert_eq!(HostState::of("inventory", ""), Running);
    }

    fn code_spans(text: &str) -> Vec<&str> {
        text.split('`').skip(1).step_by(2).collect()
    }
}

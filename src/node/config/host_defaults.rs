//! Reads the host properties that some defaults depend on, such as the hostname and the agent's user.

use std::path::PathBuf;

/// The host and environment properties of this process, read once.
#[derive(Debug, Clone, Default)]
pub struct Host {
    /// The hostname.
    pub name: String,
    /// True if the agent runs as root.
    pub is_root: bool,
    /// `$XDG_STATE_HOME`, if it is an absolute path, as its specification demands.
    pub xdg_state_home: Option<PathBuf>,
    /// `$HOME`.
    pub home: Option<PathBuf>,
    /// Names of all non-empty environment variables.
    pub variables: Vec<String>,
    /// The ordinal of the first pod of this pod's StatefulSet. It is 0 until the agent has asked Kubernetes.
    pub start_ordinal: u32,
}

impl Host {
    /// Reads the properties of the current host and process.
    pub fn here() -> Self {
        let path = |name: &str| {
            std::env::var_os(name)
                .map(PathBuf::from)
                .filter(|path| path.is_absolute())
        };
        Self {
            name: rustix::system::uname()
                .nodename()
                .to_string_lossy()
                .into_owned(),
            is_root: rustix::process::geteuid().is_root(),
            xdg_state_home: path("XDG_STATE_HOME"),
            home: path("HOME"),
            variables: std::env::vars_os()
                .filter(|(_, value)| !value.is_empty())
                .map(|(name, _)| name.to_string_lossy().into_owned())
                .collect(),
            start_ordinal: 0,
        }
    }

    /// Returns the default state directory, or `None` for a non-root user with neither `$XDG_STATE_HOME` nor `$HOME`.
    pub(super) fn state_dir(&self) -> Option<PathBuf> {
        if self.is_root {
            return Some(PathBuf::from("/var/lib/chronik-agent"));
        }
        let state_home = self
            .xdg_state_home
            .clone()
            .or_else(|| Some(self.home.as_ref()?.join(".local/state")))?;
        Some(state_home.join("chronik-agent"))
    }
}

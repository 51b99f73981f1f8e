//! Names the owners of the turns in which `exec` restarts its server.
//!
//! The name has the id of the launch to end. A turn is stored with its owner, so it causes one restart at most, even if
//! the agent restarts meanwhile.

#[derive(Debug, Clone, Copy)]
pub enum RestartOwner {
    Command,
    AutoReplace,
    NewCommand,
}

impl RestartOwner {
    pub fn name(self, launch: u32) -> String {
        format!("{}{launch}", self.prefix())
    }

    /// Returns the launch that the turn of `owner` is to end, or `None` for any other turn.
    pub(crate) fn launch_of(owner: &str) -> Option<u32> {
        [Self::Command, Self::AutoReplace, Self::NewCommand]
            .into_iter()
            .find_map(|kind| owner.strip_prefix(kind.prefix())?.parse().ok())
    }

    fn prefix(self) -> &'static str {
        match self {
            Self::Command => "maintenance restart, launch ",
            Self::AutoReplace => "--auto-replace, launch ",
            Self::NewCommand => "exec with new peers, launch ",
        }
    }
}

//! Asks systemd about a unit.

use std::{path::Path, process::Command};

/// The drop-in with which `eject` takes `exec` out of etcd's unit. While it exists, the agent does not start.
pub const EJECTED: &str = "/etc/systemd/system/etcd.service.d/zz-plain.conf";
/// Exists while `eject` stops the agent, which then tells the other members why it leaves.
pub const EJECTING: &str = "/run/chronik-agent.ejecting";

/// The output of `systemctl show`.
pub struct UnitProperties(pub String);

impl UnitProperties {
    /// Returns `None` if systemd does not run or does not have this unit.
    pub fn read(unit: &str) -> Option<Self> {
        if !Path::new("/run/systemd/system").is_dir() {
            return None;
        }
        let output = Command::new("systemctl")
            .args(["show", unit])
            .output()
            .ok()?;

        let properties = Self(String::from_utf8_lossy(&output.stdout).into());
        let is_loaded = properties.get("LoadState") == "loaded";
        is_loaded.then_some(properties)
    }

    /// A property with commands occurs once for each.
    pub fn all(&self) -> impl Iterator<Item = (&str, &str)> {
        self.0.lines().filter_map(|line| line.split_once('='))
    }

    /// Returns an empty string for a property that is not set.
    pub fn get(&self, name: &str) -> &str {
        self.all()
            .find(|(key, _)| *key == name)
            .map_or("", |(_, value)| value)
    }
}

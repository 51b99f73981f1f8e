//! Indexes the groups of one part of the zone by name.

use std::{collections::BTreeMap, sync::Arc};

use chronik_core::view::{UsableMember, UsableServer};

use super::{group::Group, record::Record};

/// The groups by the labels before the origin. Those are in lower case, with a dot after each.
#[derive(Debug, Default)]
pub(super) struct Names(BTreeMap<String, Group>);

impl Names {
    pub(super) fn add_member(&mut self, name: &str, member: &UsableMember) {
        if member.is_draining {
            // Its names still exist, as they do while its checks fail.
            self.group(name);
        } else {
            self.add_host(name, &member.server);
        }
    }

    pub(super) fn add_host(&mut self, name: &str, host: &Arc<UsableServer>) {
        let group = self.group(name);
        group.add_endpoints(host);
        // A client that asks for addresses does not say which service it wants, so any failing check excludes the host.
        if !host.has_failing_check {
            group.add_address(host.ip);
        }
    }

    /// Returns a group, which is created if necessary. So are its parents: a name exists if there is anything below it (RFC 8020).
    pub(super) fn group(&mut self, name: &str) -> &mut Group {
        let name = name.to_ascii_lowercase();

        let mut child = name.as_str();
        while let Some((_, parent)) = child.split_once('.')
            && !self.0.contains_key(parent)
        {
            self.0.insert(parent.to_owned(), Group::default());
            child = parent;
        }
        self.0.entry(name).or_default()
    }

    /// Returns the records of `name`, or `None` if it does not exist.
    pub(super) fn records(&self, name: &str, origin: &str) -> Option<&[Record]> {
        // The closest group owns the name. The origin's is the last to be tried.
        let mut parent = name;
        loop {
            if let Some(group) = self.0.get(parent) {
                let prefix = name.strip_suffix(parent)?;
                return group.records(prefix, origin);
            }
            parent = parent.split_once('.')?.1;
        }
    }

    #[cfg(test)]
    pub(super) fn count(&self) -> usize {
        self.0.len()
    }
}

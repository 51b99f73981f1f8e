//! Holds the names below `node.` or `tag.`, of which every member has its own. A query builds only those that share the
//! next label with it.

use std::{collections::BTreeMap, sync::OnceLock};

use chronik_core::view::{self, UsableMember};

use super::{names::Names, record::Record};

#[derive(Debug, Clone, Copy)]
pub(super) enum Parent {
    Node,
    Tag,
}

#[derive(Debug)]
pub(super) struct Branches {
    parent: Parent,
    /// The branches by the label before the parent's.
    by_label: BTreeMap<String, Branch>,
}

#[derive(Debug, Default)]
struct Branch {
    /// The positions of the members that have a name here.
    members: Vec<usize>,
    names: OnceLock<Names>,
}

impl Branches {
    pub(super) fn new(parent: Parent, members: &[UsableMember]) -> Self {
        let mut by_label = BTreeMap::<String, Branch>::new();
        for (position, member) in members.iter().enumerate() {
            let mut add = |name: &str| {
                let label = last_label(name).to_ascii_lowercase();
                let positions = &mut by_label.entry(label).or_default().members;
                if positions.last() != Some(&position) {
                    positions.push(position);
                }
            };

            match parent {
                Parent::Node => add(member.name.as_str()),
                Parent::Tag => member.tags.iter().for_each(|(key, _)| add(key.as_str())),
            }
        }
        Self { parent, by_label }
    }

    /// Returns the records of `name`, which is the parent or below it. `members` are those given to [`Self::new`].
    pub(super) fn records(
        &self,
        name: &str,
        members: &[UsableMember],
        origin: &str,
    ) -> Option<&[Record]> {
        let Some(label) = name.rsplit_terminator('.').nth(1) else {
            // A name exists if there is anything below it (RFC 8020).
            return if self.by_label.is_empty() {
                None
            } else {
                Some(&[])
            };
        };

        let branch = self.by_label.get(label)?;
        let names = branch.names.get_or_init(|| {
            let mut hosts = BTreeMap::<String, Vec<&UsableMember>>::new();
            for position in &branch.members {
                let member = &members[*position];
                for name in self.parent.names_of(member, label) {
                    let name = name.to_ascii_lowercase();
                    hosts.entry(name).or_default().push(member);
                }
            }

            let mut names = Names::default();
            for (name, hosts) in hosts {
                for member in view::offered(hosts.into_iter()) {
                    // This name stands for the host, whatever the state of its services.
                    if matches!(self.parent, Parent::Node) {
                        names.group(&name).add_address(member.ip);
                    }
                    names.add_member(&name, &member);
                }
            }
            names
        });
        names.records(name, origin)
    }

    #[cfg(test)]
    pub(super) fn built(&self) -> impl Iterator<Item = &Names> {
        let branches = self.by_label.values();
        branches.filter_map(|branch| branch.names.get())
    }
}

impl Parent {
    /// Returns the names of `member` below this parent that have `label` before the parent's.
    fn names_of(self, member: &UsableMember, label: &str) -> Vec<String> {
        match self {
            Self::Node => vec![format!("{}.node.", member.name)],
            Self::Tag => member
                .tags
                .iter()
                .filter(|(key, _)| last_label(key.as_str()).eq_ignore_ascii_case(label))
                .flat_map(|(key, value)| [format!("{key}.tag."), format!("{value}.{key}.tag.")])
                .collect(),
        }
    }
}

fn last_label(name: &str) -> &str {
    name.rsplit_once('.').map_or(name, |(_, label)| label)
}

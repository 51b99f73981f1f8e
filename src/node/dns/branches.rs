//! Holds the names below `node.` or `tag.`, of which every member has its own. A query builds only those that share the
//! next label with it.

use std::{collections::BTreeMap, sync::OnceLock};

use chronik_core::view::UsableMember;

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
            let mut names = Names::default();
            for position in &branch.members {
                match self.parent {
                    Parent::Node => add_node(&mut names, &members[*position]),
                    Parent::Tag => add_tags(&mut names, &members[*position], label),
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

fn add_node(names: &mut Names, member: &UsableMember) {
    // This name stands for the host, whatever the state of its services.
    let name = format!("{}.node.", member.name);
    names.group(&name).add_address(member.ip);
    names.add_member(&name, member);
}

/// Adds the names of the tags whose keys end with `label`.
fn add_tags(names: &mut Names, member: &UsableMember, label: &str) {
    for (key, value) in member.tags.iter() {
        if last_label(key.as_str()).eq_ignore_ascii_case(label) {
            names.add_member(&format!("{key}.tag."), member);
            names.add_member(&format!("{value}.{key}.tag."), member);
        }
    }
}

fn last_label(name: &str) -> &str {
    name.rsplit_once('.').map_or(name, |(_, label)| label)
}

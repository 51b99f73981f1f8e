//! Plans the next steps of a node removal or a replica repair from an inventory. Performs no I/O.

use std::collections::BTreeMap;

use serde::Serialize;

use super::replica_placement::{Group, GroupKind, Inventory};

/// The input of execute.erl: phases of concurrent steps. A phase starts only if all earlier steps succeeded.
pub(super) type Plan<'a> = Vec<Vec<Step<'a>>>;

/// The smallest number of replicas with which a queue or stream keeps its quorum when one replica stops.
const FAULT_TOLERANT_SIZE: usize = 3;

#[derive(Debug, Serialize)]
pub(super) struct Step<'a> {
    action: Action,
    node: &'a str,
    group: Option<&'a Group>,
    /// A description of this step, for logs and error messages.
    description: String,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize)]
#[serde(rename_all = "snake_case")]
enum Action {
    Add,
    Delete,
    Transfer,
    DrainAndStop,
    ConfirmStopped,
    Forget,
}

/// Plans the repair of RabbitMQ's queues and streams: deleting replicas on nodes that are no longer members, and adding
/// missing replicas. The plan has at most one step for each queue or stream, because Raft allows only one membership
/// change at a time.
pub(super) fn restore(inventory: &Inventory) -> Plan<'_> {
    let mut placement = Placement::new(inventory);
    let mut steps = Vec::new();
    for group in &inventory.groups {
        if let Some(removed_node) = group.replicas.difference(&inventory.members).next() {
            // The deletion needs a majority of the replicas to be in sync without that node.
            if group.tolerates_loss_of(removed_node) {
                steps.push(Step::new(Action::Delete, removed_node, Some(group)));
            }
        } else if inventory.needs_replica(group) {
            steps.extend(placement.add(group));
        }
    }
    vec![steps]
}

/// Plans the next stage of removing `node`, or explains why that is unsafe. Call it again with a new inventory after
/// each stage.
///
/// The stages are: move the groups that would lose their majority; transfer the node's leaderships and stop it; delete
/// its replicas; and forget it. `may_lose_data` allows the removal although the node has a classic queue, or is stopped
/// and a group has no majority without it.
pub(super) fn remove<'a>(
    inventory: &'a Inventory,
    node: &'a str,
    is_running: bool,
    may_lose_data: bool,
) -> Result<Plan<'a>, String> {
    let mut affected = Vec::new();
    for group in &inventory.groups {
        let may_be_on_node = group.replicas.contains(node) || group.has_unknown_replicas();
        if !may_be_on_node {
            continue;
        }

        // Forgetting the node deletes its classic queues, and leaves a group that has no majority as it is.
        let has_lost_majority = !is_running && !group.tolerates_loss_of(node);
        let is_stranded = group.kind == GroupKind::ClassicQueue || has_lost_majority;
        if !is_stranded {
            affected.push(group);
        } else if !may_lose_data {
            return Err(format!("{node} may hold the only current copy of {group}"));
        }
    }

    // The groups that would have no majority without the node must be moved first.
    let at_risk: Vec<&Group> = affected
        .iter()
        .copied()
        .filter(|group| !group.tolerates_loss_of(node))
        .collect();
    if let Some(group) = at_risk.first() {
        let plan = evacuate(inventory, &at_risk, node);
        if plan.iter().all(Vec::is_empty) {
            return Err(format!(
                "{group} has no majority of in-sync replicas without {node}; start its nodes and \
                 let them catch up"
            ));
        }
        return Ok(plan);
    }

    // Streams and their coordinator change in separate phases, because a stream's change needs a stable coordinator.
    let (coordinator, queues): (Vec<&Group>, Vec<&Group>) = affected
        .iter()
        .partition(|group| group.kind == GroupKind::Coordinator);
    let node_phase = |action| vec![Step::new(action, node, None)];

    if is_running {
        return Ok(vec![
            transfer_all(&queues, node),
            transfer_all(&coordinator, node),
            node_phase(Action::DrainAndStop),
        ]);
    }
    if !affected.is_empty() {
        return Ok(vec![
            node_phase(Action::ConfirmStopped),
            delete_all(&queues, node),
            delete_all(&coordinator, node),
        ]);
    }

    // The node is forgotten last, as in RabbitMQ 4.3, so an interrupted removal remains visible.
    Ok(vec![
        node_phase(Action::ConfirmStopped),
        node_phase(Action::Forget),
    ])
}

fn transfer_all<'a>(groups: &[&'a Group], from: &'a str) -> Vec<Step<'a>> {
    groups
        .iter()
        .filter_map(|&group| transfer(group, from))
        .collect()
}

fn delete_all<'a>(groups: &[&'a Group], node: &'a str) -> Vec<Step<'a>> {
    groups
        .iter()
        .map(|&group| Step::new(Action::Delete, node, Some(group)))
        .collect()
}

/// Plans the next step of moving replicas off the running `node`, for `groups` that would lose their quorum when it
/// stops. Only a fully synchronised group is changed; to be at risk, it must have at most two replicas now. The plan's
/// phases are empty if no group can be changed.
fn evacuate<'a>(inventory: &'a Inventory, groups: &[&'a Group], node: &'a str) -> Plan<'a> {
    let mut placement = Placement::new(inventory);
    let mut preparations = Vec::new();
    let mut deletions = Vec::new();
    for &group in groups {
        // A group is changed only while all its replicas are in sync.
        if group.in_sync != group.replicas {
            continue;
        }

        // A group with a replica to spare gives up the one on `node`. Any other small group grows first.
        if group.replicas.len() > inventory.target(group) {
            preparations.extend(transfer(group, node));
            deletions.push(Step::new(Action::Delete, node, Some(group)));
        } else if group.replicas.len() < FAULT_TOLERANT_SIZE {
            preparations.extend(placement.add(group));
        }
    }
    vec![preparations, deletions]
}

/// Plans the transfer of the leadership of `group` to another in-sync replica, if `from` has it.
fn transfer<'a>(group: &'a Group, from: &'a str) -> Option<Step<'a>> {
    if group.leader.as_deref() != Some(from) {
        return None;
    }
    let successor = group.survivors(from).next()?;
    Some(Step::new(Action::Transfer, successor, Some(group)))
}

/// The replica count of each available node.
struct Placement<'a>(BTreeMap<&'a str, usize>);

impl<'a> Placement<'a> {
    fn new(inventory: &'a Inventory) -> Self {
        let mut loads = BTreeMap::new();
        for node in &inventory.available {
            let groups = inventory.groups.iter();
            let load = groups.filter(|group| group.replicas.contains(node)).count();
            loads.insert(node.as_str(), load);
        }
        Self(loads)
    }

    /// Plans a new replica of the queue or stream `group`, on the available node that has the fewest replicas. Returns
    /// `None` if no node is free, or if a majority of the existing replicas is not in sync.
    fn add(&mut self, group: &'a Group) -> Option<Step<'a>> {
        let has_majority = group.in_sync.len() * 2 > group.replicas.len();
        if !has_majority {
            return None;
        }

        let candidates = self
            .0
            .iter_mut()
            .filter(|(node, _)| !group.replicas.contains(**node));
        let (node, load) = candidates.min_by_key(|(_, load)| **load)?;
        *load += 1;
        Some(Step::new(Action::Add, node, Some(group)))
    }
}

impl<'a> Step<'a> {
    fn new(action: Action, node: &'a str, group: Option<&'a Group>) -> Self {
        let name = group.map(Group::to_string).unwrap_or_default();
        let description = match action {
            Action::Add => format!("add a replica of {name} on {node}"),
            Action::Delete => format!("delete the replica of {name} on {node}"),
            Action::Transfer => format!("transfer the leadership of {name} to {node}"),
            Action::DrainAndStop => format!("drain and stop {node}"),
            Action::ConfirmStopped => format!("confirm that {node} has stopped"),
            Action::Forget => format!("forget {node}"),
        };
        Self {
            action,
            node,
            group,
            description,
        }
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::{
        GroupKind::{ClassicQueue, Coordinator, QuorumQueue, Stream},
        *,
    };

    #[test]
    fn replicas_are_restored_to_the_configured_count() {
        for (kind, size, members, replicas, expected) in [
            (Stream, None, "abc", "ab", "Add c"),
            (Stream, None, "abcde", "abc", "Add d"),
            (Stream, None, "ab", "ab", ""),
            (Stream, Some(1), "abc", "a", ""),
            (Coordinator, None, "abd", "abc", "Delete c"),
            (QuorumQueue, None, "abc", "a", "Add b"),
            (QuorumQueue, Some(2), "abc", "ab", ""),
            (QuorumQueue, None, "abcde", "abc", ""),
            (QuorumQueue, None, "abcde", "abcd", "Add e"),
        ] {
            let inventory = inventory(members, vec![group(kind, size, replicas, replicas)]);
            assert_eq!(summary(&restore(&inventory)), expected, "{inventory:?}");
            assert_eq!(
                inventory.placement().pending.is_none(),
                expected.is_empty(),
                "{inventory:?}"
            );
        }
    }

    #[test]
    fn lagging_replica_is_pending_only_on_available_node() {
        let mut inventory = inventory("abc", vec![group(Stream, None, "abc", "ab")]);
        let pending = Some(r#"stream "q" in vhost "/" has not caught up on c"#.to_owned());
        assert_eq!(inventory.placement().pending, pending);
        inventory.available.remove("c");
        assert_eq!(inventory.placement().pending, None);
    }

    #[test]
    fn removal_proceeds_in_stages() {
        for (group, is_running, expected) in [
            (group(Stream, Some(1), "a", "a"), true, Some("Add b")),
            (
                group(Stream, Some(1), "ab", "ab"),
                true,
                Some("Transfer b, Delete a"),
            ),
            (group(QuorumQueue, Some(2), "ab", "ab"), true, Some("Add c")),
            (
                group(Stream, None, "abc", "abc"),
                true,
                Some("Transfer b, DrainAndStop a"),
            ),
            (
                group(Stream, None, "abc", "bc"),
                false,
                Some("ConfirmStopped a, Delete a"),
            ),
            (
                group(Stream, None, "bc", "bc"),
                false,
                Some("ConfirmStopped a, Forget a"),
            ),
            (group(ClassicQueue, None, "a", ""), true, None),
            (group(Coordinator, None, "bc", ""), false, None),
        ] {
            let inventory = inventory("abc", vec![group]);
            let plan = remove(&inventory, "a", is_running, false).ok();
            assert_eq!(
                plan.as_ref().map(summary).as_deref(),
                expected,
                "{inventory:?}"
            );
        }
    }

    #[test]
    fn plans_never_lose_quorum_or_last_replica() {
        assert_eq!(unsafe_step(false), None);
        assert_ne!(unsafe_step(true), None, "the mutant must be caught");
    }

    /// Checks every assignment of absent, lagging and in-sync replicas to five nodes. The mutant treats every replica
    /// as in sync.
    fn unsafe_step(is_mutant: bool) -> Option<String> {
        for (state, size) in
            (0..3_u32.pow(5)).flat_map(|state| (1..=5).map(move |size| (state, size)))
        {
            let at_least = |level| -> String {
                (0..)
                    .zip("abcde".chars())
                    .filter(|(n, _)| state / 3_u32.pow(*n) % 3 >= level)
                    .map(|it| it.1)
                    .collect()
            };
            let (replicas, in_sync) = (at_least(1), at_least(2));
            let survivors = in_sync.replace('a', "").len();
            let reported = if is_mutant { &replicas } else { &in_sync };
            let [before, after] = ["abcde", "bcde"].map(|members| {
                inventory(
                    members,
                    vec![group(Stream, Some(size), &replicas, reported)],
                )
            });
            let plans = [
                remove(&before, "a", true, false),
                remove(&before, "a", false, false),
                Ok(restore(&after)),
            ];
            for step in plans.iter().flatten().flatten().flatten() {
                let is_safe = match step.action {
                    Action::Delete => survivors * 2 > replicas.len() - 1,
                    Action::DrainAndStop => {
                        !replicas.contains('a') || survivors * 2 > replicas.len()
                    }
                    Action::Forget => !replicas.contains('a'),
                    Action::Transfer => in_sync.contains(step.node),
                    Action::Add => !replicas.contains(step.node),
                    Action::ConfirmStopped => true,
                };
                if !is_safe {
                    return Some(format!(
                        "{step:?} with replicas {replicas}, in sync {in_sync}"
                    ));
                }
            }
        }
        None
    }

    fn nodes(letters: &str) -> BTreeSet<String> {
        letters.chars().map(String::from).collect()
    }

    fn group(kind: GroupKind, size: Option<usize>, replicas: &str, in_sync: &str) -> Group {
        let (replicas, in_sync) = (nodes(replicas), nodes(in_sync));
        let leader = in_sync.first().cloned();
        Group {
            kind,
            vhost: "/".into(),
            name: "q".into(),
            size,
            leader,
            replicas,
            in_sync,
            error: None,
        }
    }

    fn inventory(members: &str, groups: Vec<Group>) -> Inventory {
        Inventory {
            members: nodes(members),
            available: nodes(members),
            default_quorum_size: 3,
            groups,
        }
    }

    fn summary(plan: &Plan<'_>) -> String {
        let steps: Vec<_> = plan
            .iter()
            .flatten()
            .map(|step| format!("{:?} {}", step.action, step.node))
            .collect();
        steps.join(", ")
    }
}

//! Decides which agent a member belongs to if the server reuses member ids, as one that names members by address does.

/// Returns the agent of an existing member, or `None` for a new one, which belongs to the agent at its address.
///
/// `holder` is the agent that last reported data under the member's id, and whether it is alive. `recorded` is the voter
/// at the member's address in the agents' list. A reinstalled host gets the member only after a list without that voter.
pub(super) fn owner<Id>(holder: Option<(Id, bool)>, recorded: Option<Id>) -> Option<Id> {
    match holder {
        Some((id, is_alive)) if is_alive => Some(id),
        Some(_) | None => recorded,
    }
}

#[cfg(test)]
mod model_check {
    use std::collections::BTreeSet;

    type Rule = fn(Option<(u8, bool)>, Option<u8>) -> Option<u8>;

    /// One address, with a new agent after each loss of the agent's state.
    #[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
    struct World {
        agent: u8,
        has_data: bool,
        /// Set while the server's cluster lists the member. True once it has voted.
        listed: Option<bool>,
        holder: Option<u8>,
        recorded: Option<u8>,
    }

    fn successors(it: World, rule: Rule) -> Result<Vec<World>, &'static str> {
        let owner = rule(it.holder.map(|id| (id, id == it.agent)), it.recorded).unwrap_or(it.agent);
        let is_new_voter = it.listed.is_some() && it.recorded == Some(it.agent) && !it.has_data;
        if is_new_voter && it.listed == Some(true) {
            return Err("an empty server takes an old vote");
        }
        if owner != it.agent
            && (it.listed == Some(false) && it.recorded.is_none() || it.holder == Some(it.agent))
        {
            return Err("a server is locked out");
        }
        let steps = [
            // The leader's agent reports the list, removes the member, or adds it after a report without it.
            (
                true,
                World {
                    recorded: it.listed.map(|_| owner),
                    ..it
                },
            ),
            (true, World { listed: None, ..it }),
            (
                it.listed.is_none() && it.recorded.is_none() && !it.has_data,
                World {
                    listed: Some(false),
                    ..it
                },
            ),
            // The server starts, is polled, or restarts and announces the id in its data directory instead.
            (
                is_new_voter,
                World {
                    has_data: true,
                    listed: Some(true),
                    ..it
                },
            ),
            (
                it.has_data,
                World {
                    holder: Some(it.agent),
                    ..it
                },
            ),
            (it.holder == Some(it.agent), World { holder: None, ..it }),
            // The agent loses its state, or the host is reinstalled.
            (
                it.agent < 3,
                World {
                    agent: it.agent + 1,
                    ..it
                },
            ),
            (
                it.agent < 3,
                World {
                    agent: it.agent + 1,
                    has_data: false,
                    ..it
                },
            ),
        ];
        Ok(steps
            .into_iter()
            .filter_map(|(is_enabled, next)| is_enabled.then_some(next))
            .collect())
    }

    fn explore(rule: Rule) -> Result<(), &'static str> {
        let (mut seen, mut queue) = (BTreeSet::new(), vec![World::default()]);
        while let Some(world) = queue.pop() {
            queue.extend(
                successors(world, rule)?
                    .into_iter()
                    .filter(|next| seen.insert(*next)),
            );
        }
        Ok(())
    }

    #[test]
    fn reinstalled_host_joins_only_as_a_new_member() {
        assert_eq!(explore(super::owner), Ok(()));
        assert_eq!(
            explore(|holder, _| super::owner(holder, None)),
            Err("an empty server takes an old vote")
        );
        assert_eq!(
            explore(|holder, recorded| holder.map(|it| it.0).or(recorded)),
            Err("a server is locked out")
        );
        assert_eq!(
            explore(|_, recorded| recorded),
            Err("a server is locked out")
        );
    }
}

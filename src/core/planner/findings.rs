//! Puts the result of a round into words: the verdict, with each problem and its fix.

use super::{
    data_findings::DataFindings, divergence::Divergence, inputs::WriteCheck, intent,
    observation::Observer,
};
use crate::{
    admission::{
        AgentServerState, ClusterMemberEntry, ClusterObservation, Decider, Hold,
        MembershipWaitReason, OperatorRequest, RepairCause, RequestEvaluation, Scheduled, Timeout,
        VoterCount,
    },
    bootstrap::ServerId,
    problem_code::Code,
    shared_state::{
        TIMEOUT_GRACE, millis,
        verdict::{Finding, MemberState, MemberVerdict, NextStep, Verdict},
    },
};

/// The result of one round.
pub(super) struct Findings<'a> {
    pub(super) observer: Observer<'a>,
    pub(super) observation: &'a ClusterObservation,
    pub(super) decider: &'a Decider,
    /// The removal or replacement that is due first.
    pub(super) next: Option<&'a Scheduled>,
    /// True if no agent can make changes, because the leader has none.
    pub(super) is_stuck: bool,
    pub(super) of_turns: Vec<Finding>,
    pub(super) divergence: Option<&'a Divergence<'a>>,
    /// True while it is open whether a new voter holds the same data as the others.
    pub(super) is_comparing: bool,
}

fn kept_for_data(voter: &str, hold: &Hold) -> Finding {
    let verb = if matches!(hold, Hold::Takeover { .. }) {
        "replaced"
    } else {
        "removed"
    };
    let message = format!(
        "{voter} is not {verb} automatically, because {}",
        hold.problem()
    );
    Finding::problem(
        &Code::named(hold.code()),
        Some(voter),
        message,
        Some(&hold.remedy()),
    )
    .into_remark()
}

impl Findings<'_> {
    pub(super) fn verdict(&self) -> Verdict {
        let Observer {
            inputs,
            evidence,
            progress,
        } = self.observer;
        let members = &self.observation.list.members;
        let outage = self.outage();
        // Gossip on an isolated host declares no failures, so an outage is certain only if the other agents respond.
        let is_witness = |node| outage.is_none() || evidence.reports.contains_key(&node);
        let member = |(id, it): (&ServerId, &ClusterMemberEntry)| MemberVerdict {
            name: it.name.clone(),
            node: it.node,
            is_voter: it.is_voter,
            is_leader: inputs.server.leader.as_ref() == Some(id),
            state: progress.reported_state(id, inputs),
            version: None,
            has_agent: it
                .node
                .is_some_and(|node| inputs.is_active(node) && is_witness(node)),
        };
        let mut verdict = Verdict {
            author: inputs.me,
            cluster_version: None,
            members: members.iter().map(member).collect(),
            is_writable: outage.is_none(),
            commit_age_ms: outage.as_ref().and_then(|_| self.commit_age_ms()),
            findings: Vec::new(),
            data_tolerance: None,
            replaceable: self.replaceable(),
            next: self.next_step().filter(|_| !self.is_stuck),
        };
        let data = DataFindings {
            inputs,
            observation: self.observation,
            placement: &evidence.placement,
        };
        let by_voters = verdict.assess(inputs.agents).failures_tolerated;
        verdict.data_tolerance = data.failures_tolerated();
        let colocated = Vec::from_iter(verdict.colocated_voters(inputs.agents)).join(", ");
        let shared_host = (!colocated.is_empty()).then(|| {
            let message =
                format!("{colocated} each share a host with another voter, and fail with it");
            Finding::problem(
                &Code::SharedHost,
                None,
                message,
                Some("run each voter on a host of its own"),
            )
            .into_remark()
        });
        let differences = self
            .divergence
            .iter()
            .flat_map(|it| it.findings(|id| progress.state(id) == MemberState::Current));
        verdict
            .findings
            .extend(outage.into_iter().chain(differences));
        verdict
            .findings
            .extend(members.iter().filter_map(|(id, it)| self.member(id, it)));
        verdict.findings.extend(
            [
                self.unmanaged_leader(),
                self.size().filter(|_| inputs.has_leader()),
                self.layout(),
                self.open_comparison().filter(|_| verdict.is_writable),
                shared_host,
            ]
            .into_iter()
            .flatten(),
        );
        verdict.findings.extend(
            self.observation
                .voters()
                .filter_map(|(id, it)| self.obstacle(id, it)),
        );
        verdict.findings.extend(
            data.findings(by_voters)
                .into_iter()
                .chain(self.forgetful_servers()),
        );
        verdict.findings.extend_from_slice(&self.of_turns);
        verdict
    }

    fn commit_age_ms(&self) -> Option<u64> {
        let Observer {
            inputs,
            evidence,
            progress,
        } = self.observer;
        let is_refused = matches!(evidence.writes, WriteCheck::Refused { .. });
        let age = inputs
            .now
            .saturating_duration_since(inputs.shared.committed_at().max(progress.advanced_after)?);
        (!is_refused && age < TIMEOUT_GRACE).then(|| millis(age))
    }

    fn open_comparison(&self) -> Option<Finding> {
        self.is_comparing.then(|| {
            let message = "the voters' data is being compared".to_owned();
            Finding::problem(
                &Code::HealthUnconfirmed,
                None,
                message,
                Some("wait for the result"),
            )
        })
    }

    /// Names the running servers that know less of the data than others do. It is only a note, because it also shows for
    /// a moment when data is created.
    fn forgetful_servers(&self) -> Vec<Finding> {
        let Observer {
            inputs, evidence, ..
        } = self.observer;
        let placement = &evidence.placement;
        if !placement.is_single_copy() {
            return Vec::new();
        }

        let groups = |member: &ClusterMemberEntry| match member.node? {
            node if node == inputs.me => placement.known_groups(),
            node => self.observer.host(node)?.server?.data_groups,
        };
        let running = || {
            self.observation
                .list
                .members
                .values()
                .filter(|it| it.is_up())
        };
        let most = running().filter_map(groups).max();
        // Long lists are read rarely, so the hosts' counts can be minutes apart.
        if most.is_some_and(|most| most > 100) {
            return Vec::new();
        }

        let describe = |ClusterMemberEntry { name, .. }: &ClusterMemberEntry| {
            let message = format!(
                "the server of {name} does not know where all data is, so its share may be unreadable, and a client can make it \
                 reassign the rest"
            );
            let fix =
                format!("if this persists, restart it through `exec` on {name}, which tells it");
            Finding::problem(&Code::DataUnavailable, Some(name), message, Some(&fix)).into_remark()
        };
        running()
            .filter(|it| groups(it).is_some_and(|known| Some(known) < most))
            .map(describe)
            .collect()
    }

    /// Returns why writes fail, if they do.
    fn outage(&self) -> Option<Finding> {
        let Observer {
            inputs,
            evidence,
            progress,
        } = self.observer;
        let fix = Some(
            "check that a majority of the voters is running, can reach each other and can write to disk",
        );
        let may_work = self
            .observation
            .voters()
            .filter(|(id, it)| it.is_up() || progress.state(id) == MemberState::Unknown);
        let has_majority = may_work.count() > self.observation.voters().count() / 2;
        match &evidence.writes {
            WriteCheck::Refused { problem: why, fix } => Some(Finding::problem(
                &Code::WritesFailing,
                None,
                format!("the cluster refuses writes: {why}"),
                Some(fix),
            )),
            WriteCheck::Committed => None,
            _ if !inputs.has_leader() => Some(Finding::problem(
                &Code::NoLeader,
                None,
                "the cluster has no leader".to_owned(),
                fix,
            )),
            WriteCheck::Unknown if has_majority => None,
            WriteCheck::Unknown | WriteCheck::TimedOut => Some(Finding::problem(
                &Code::WritesFailing,
                None,
                "writes do not reach a majority of the voters".to_owned(),
                fix,
            )),
        }
    }

    fn member(&self, id: &ServerId, member: &ClusterMemberEntry) -> Option<Finding> {
        let name = &member.name;
        let check = format!("check the disk, the network and the server's log on {name}");
        let is_volume_missing = member
            .node
            .and_then(|node| self.observer.host(node))
            .is_some_and(|it| it.is_volume_missing);
        let (code, message, fix) = match self
            .observer
            .progress
            .reported_state(id, self.observer.inputs)
        {
            MemberState::Current => return None,
            _ if is_volume_missing => (
                &Code::VolumeMissing,
                format!("the data volume of {name} is not mounted"),
                format!("mount it on {name}; the server then starts by itself"),
            ),
            _ if !member.is_voter && self.decider.facts.is_in_maintenance(member) => return None,
            _ if !member.is_voter => (
                &Code::SpareNotReady,
                format!(
                    "learner {name} is not keeping up with the leader, so it cannot replace a voter"
                ),
                format!("if this persists, {check}"),
            ),
            MemberState::Down => return None,
            MemberState::Stalled => (
                &Code::VoterStalled,
                format!("the server of {name} responds, but does not replicate"),
                check,
            ),
            MemberState::Behind => (
                &Code::VoterBehind,
                format!("the server of {name} lags behind the leader"),
                format!("if this persists, {check}"),
            ),
            MemberState::Unverified | MemberState::Unknown => (
                &Code::VoterUnverified,
                format!("cannot confirm that the server of {name} replicates"),
                format!("if this persists, read the logs of the agent and the server on {name}"),
            ),
        };
        Some(Finding {
            degrades: member.is_voter,
            ..Finding::problem(code, Some(name), message, Some(&fix))
        })
    }

    fn obstacle(&self, id: &ServerId, voter: &ClusterMemberEntry) -> Option<Finding> {
        let is_down = matches!(
            self.observer
                .progress
                .reported_state(id, self.observer.inputs),
            MemberState::Down | MemberState::Stalled
        ) && !self.decider.facts.is_in_maintenance(voter);
        // Without a leader nothing is removed, and the placement is unknown as a matter of course.
        let hold = self
            .decider
            .data_hold(id, self.observation, self.observer.inputs.now);
        if let Some(hold) = hold.filter(|_| is_down && self.observer.inputs.has_leader()) {
            return Some(kept_for_data(&voter.name, &hold));
        }
        let why = is_down.then(|| {
            self.decider
                .obstacle(id, self.observation, self.observer.inputs.now)
        })??;
        Some(
            Finding::problem(
                &Code::RepairBlocked,
                Some(&voter.name),
                format!("{} is not being replaced, because {why}", voter.name),
                None,
            )
            .into_remark(),
        )
    }

    /// Evaluates `voters replace` for each voter that is down, so that the status advises it only if it would be accepted.
    fn replaceable(&self) -> Option<Vec<String>> {
        let Observer {
            inputs, progress, ..
        } = self.observer;
        if self.is_stuck || !inputs.has_leader() || inputs.server.abilities.changes.is_none() {
            return None;
        }
        let is_accepted = |id: &ServerId| {
            let result = self.decider.clone().request(
                &OperatorRequest::Replace(id.clone()),
                self.observation,
                inputs.now,
            );
            matches!(result, Ok(Ok(RequestEvaluation::Does(_))))
        };
        let voters = self.observation.voters().filter(|(id, _)| {
            progress.reported_state(id, inputs) == MemberState::Down && is_accepted(id)
        });
        Some(Vec::from_iter(voters.map(|(_, voter)| voter.name.clone())))
            .filter(|names| !names.is_empty())
    }

    /// Returns the names of the servers that run as learners or wait to be added.
    fn joiners(&self) -> Vec<&str> {
        let joiners = self.observation.agents.iter().filter(|(node, agent)| {
            match self.observation.member_of(**node) {
                Some((_, member)) => !member.is_voter,
                None => matches!(
                    agent.server,
                    AgentServerState::Waiting | AgentServerState::Lost
                ),
            }
        });
        joiners
            .filter(|(_, agent)| agent.is_alive())
            .map(|(_, agent)| agent.name.as_str())
            .collect()
    }

    fn unmanaged_leader(&self) -> Option<Finding> {
        let leader = self
            .observer
            .inputs
            .server
            .leader
            .as_ref()
            .filter(|_| self.is_stuck)?;
        let name = &self.observation.list.members.get(leader)?.name;
        let message = format!(
            "the leader, {name}, has no working agent, and no other agent can change the members"
        );
        Some(Finding::problem(
            &Code::LeaderAgentDown,
            Some(name),
            message,
            Some(&format!("start the agent on {name}, with --server")),
        ))
    }

    fn size(&self) -> Option<Finding> {
        let (inputs, voters) = (self.observer.inputs, self.observation.voters().count());
        // An even size tolerates no more failures than the odd one below it.
        let desired = inputs
            .desired
            .voters
            .map(VoterCount::get)
            .or_else(|| Some(intent::recorded_size(inputs)?.checked_sub(1)? | 1))?;
        if voters < desired {
            return Some(Finding::problem(
                &Code::BelowTarget,
                None,
                format!("the cluster has {voters} of its {desired} voters"),
                Some(&self.growth_advice(desired - voters)),
            ));
        }
        let servers = self
            .observation
            .agents
            .values()
            .filter(|it| it.is_alive() && it.server != AgentServerState::Unknown);
        (inputs.desired.voters.is_some() && desired == 1 && servers.count() >= 3).then(|| {
            let message =
                "with --voters 1 the cluster tolerates no failure, although it has hosts for three voters"
                    .to_owned();
            Finding::problem(
                &Code::SingleVoter,
                None,
                message,
                Some("set --voters 3 on every agent, unless one voter is intended"),
            )
        })
    }

    /// Every host shows this advice, so it must make sense on the host that it names.
    fn growth_advice(&self, missing: usize) -> String {
        if let Some(name) = self.second_voter() {
            return format!(
                "run `chronik-agent voters add {name}`; writes pause until its server has started"
            );
        }

        let (_, holds) = self
            .decider
            .waits(None, self.observation, self.observer.inputs.now);
        let held = holds
            .iter()
            .find_map(|(node, hold)| Some((&self.observation.agents.get(node)?.name, hold)));
        if let Some((name, hold)) = held {
            return format!("{name} is waiting to join, because {hold}");
        }

        let joiners = self.joiners();
        if joiners.len() >= missing {
            return format!(
                "enough hosts are joining; if this persists, read the server's log on {}",
                joiners[0]
            );
        }
        "start another host with an agent and a server, or set --voters to the size that you want"
            .to_owned()
    }

    /// Returns the name of a server that waits for an operator to add it to a single voter without learners.
    fn second_voter(&self) -> Option<&str> {
        self.observer.inputs.server.abilities.changes?;
        let (outcome, _) = self
            .decider
            .waits(None, self.observation, self.observer.inputs.now);
        let waiting = outcome
            .waits
            .iter()
            .filter(|(_, why)| **why == MembershipWaitReason::SingleVoter);
        waiting
            .filter_map(|(node, _)| Some(self.observation.agents.get(node)?.name.as_str()))
            .min()
    }

    fn layout(&self) -> Option<Finding> {
        if let Some((voter, hold)) = self
            .decider
            .layout_hold(self.observation, self.observer.inputs.now)
        {
            return Some(kept_for_data(&voter, &hold));
        }
        let (member, cause) = self
            .next?
            .candidate
            .removes
            .as_ref()
            .filter(|(_, cause)| cause.is_layout_change())?;
        let message = if *cause == RepairCause::ScaleDown {
            "the cluster has more voters than --voters"
        } else {
            "the voters are not spread evenly across datacenters or zones"
        };
        Some(
            Finding::problem(
                &Code::named(cause.code()),
                Some(&member.name),
                message.to_owned(),
                None,
            )
            .into_remark(),
        )
    }

    fn next_step(&self) -> Option<NextStep> {
        let Scheduled { candidate, due, .. } = self.next?;
        let (member, cause) = candidate.removes.as_ref()?;
        let action = match &candidate.replacement {
            Some(replacement) if *replacement == member.name => {
                format!("add {member} again as a new member")
            }
            Some(replacement) => format!("replace {member} with {replacement}"),
            None => format!("remove {member}"),
        };
        let delay = match candidate.wait {
            Timeout::None | Timeout::Short(_) => None,
            Timeout::Long(why) => Some(why.to_owned()),
            Timeout::Extended => {
                Some("another voter is down or missing, which suggests a bad rollout".to_owned())
            }
        };
        let due_in_ms = millis(due.saturating_duration_since(self.observer.inputs.now));
        Some(NextStep {
            member: member.name.clone(),
            action,
            cause: cause.code().to_owned(),
            due_in_ms,
            delay,
        })
    }
}

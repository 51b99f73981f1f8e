//! Notices that a container bridge hides the advertised address, and finds the address of the host to use instead.

use std::{
    collections::BTreeSet,
    net::{IpAddr, SocketAddr},
    time::Instant,
};

use chronik_core::{gossip::Timing, machine::Machine};

use crate::{
    net::outer_address::{Evidence, OwnNetworks},
    snapshot::ProviderReport,
};

/// Number of probes for whose time the agent waits for a direct one before it moves. A member gets one in each period,
/// once the news of its join has spread.
const PROBES_BEFORE_MOVE: u32 = 6;
/// The same before `status` reports the lack of probes. Another datacenter may probe only in one period of eight.
const PROBES_BEFORE_REPORT: u32 = 60;

/// What to do about the advertised address.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum BridgeVerdict {
    Stay,
    /// The agent has just started for the first time, in another network than all instances.
    Unverified,
    /// The agent moves soon, unless a peer reaches it first.
    Undecided,
    Move(SocketAddr),
    /// No peer reaches the agent, and it has no better address.
    Unreached,
}

impl BridgeVerdict {
    /// Returns true if the agent must not become an initial member yet, because its address is likely to change.
    pub(crate) fn delays_bootstrap(self) -> bool {
        matches!(self, Self::Undecided | Self::Move(_))
    }

    /// Returns true if clients must not be sent to the present address.
    pub(crate) fn withholds_endpoints(self) -> bool {
        self.delays_bootstrap() || self == Self::Unverified
    }
}

/// The watch of an agent that has chosen one of its own addresses. Call [`Self::update`] at least once a second.
#[derive(Debug)]
pub(crate) struct BridgeWatch {
    networks: OwnNetworks,
    may_move: bool,
    /// The outer addresses that this process has tested in vain.
    rejected: Vec<SocketAddr>,
    is_first_start: bool,
    is_direct: bool,
    /// The time of the first seeds.
    listed_at: Option<Instant>,
    candidate_since: Option<Instant>,
    unprobed_since: Option<Instant>,
}

impl BridgeWatch {
    pub(crate) fn new(
        networks: OwnNetworks,
        may_move: bool,
        is_first_start: bool,
        rejected: Vec<SocketAddr>,
    ) -> Self {
        Self {
            networks,
            may_move,
            rejected,
            is_first_start,
            is_direct: false,
            listed_at: None,
            candidate_since: None,
            unprobed_since: None,
        }
    }

    pub(crate) fn update(
        &mut self,
        machine: &Machine,
        providers: &[ProviderReport],
        now: Instant,
    ) -> BridgeVerdict {
        if self.is_direct || providers.iter().all(|report| report.addrs.is_empty()) {
            return BridgeVerdict::Stay;
        }

        let gossip = machine.gossip();
        let instances = providers.iter().flat_map(|report| report.instances.keys());
        let seeds = providers.iter().flat_map(|report| &report.addrs);
        let (own_seeds, other_seeds): (BTreeSet<_>, _) = gossip
            .alias_seeds()
            .into_iter()
            .partition(|addr| gossip.is_own(*addr));
        let evidence = Evidence {
            networks: &self.networks,
            seeds: &Vec::from_iter(seeds.copied()),
            instances: &Vec::from_iter(instances.copied()),
            own_seeds: &own_seeds,
            callers: gossip.callers(),
            peers: &peer_ips(machine, &other_seeds),
        };

        self.is_direct = evidence.is_direct();
        if self.is_direct {
            return BridgeVerdict::Stay;
        }
        let candidate = evidence
            .candidates()
            .find(|addr| self.may_move && !self.rejected.contains(addr));
        let lacks_probes = evidence.lacks_probes();
        let is_apart = evidence.is_apart_from_instances();
        let timing = gossip.timing();
        let verdict = self.decide(candidate, lacks_probes, timing, now);

        // The join can be faster than the connection that leads back.
        let is_early =
            now < *self.listed_at.get_or_insert(now) + timing.time_for_probes(PROBES_BEFORE_MOVE);
        let may_be_hidden = self.is_first_start && is_early && is_apart;
        if verdict == BridgeVerdict::Stay && may_be_hidden {
            return BridgeVerdict::Unverified;
        }
        verdict
    }

    fn decide(
        &mut self,
        candidate: Option<SocketAddr>,
        lacks_probes: bool,
        timing: &Timing,
        now: Instant,
    ) -> BridgeVerdict {
        self.candidate_since = candidate.map(|_| self.candidate_since.unwrap_or(now));
        self.unprobed_since = lacks_probes.then(|| self.unprobed_since.unwrap_or(now));
        let has_lasted = |since: Option<Instant>, probes: u32| {
            since.is_some_and(|since| now >= since + timing.time_for_probes(probes))
        };

        match candidate {
            Some(addr) if has_lasted(self.candidate_since, PROBES_BEFORE_MOVE) => {
                BridgeVerdict::Move(addr)
            }
            Some(_) => BridgeVerdict::Undecided,
            None if has_lasted(self.unprobed_since, PROBES_BEFORE_REPORT) => {
                BridgeVerdict::Unreached
            }
            None => BridgeVerdict::Stay,
        }
    }
}

/// Returns the addresses of the other live members. Agents that are all behind bridges soon declare each other failed,
/// so without such a member, it returns the `seeds` at which they answer.
fn peer_ips(machine: &Machine, seeds: &BTreeSet<SocketAddr>) -> Vec<IpAddr> {
    let me = machine.me().id;
    let others = machine.membership().active().filter(|it| it.id != me);

    let ips: Vec<_> = others.map(|member| member.addr.ip()).collect();
    if ips.is_empty() {
        return seeds.iter().map(SocketAddr::ip).collect();
    }
    ips
}

#[cfg(test)]
mod tests {
    use chronik_os::clock::now;

    use super::{BridgeVerdict::*, *};

    #[test]
    fn moves_and_reports_only_after_the_cause_has_lasted() {
        let host: SocketAddr = "10.0.0.1:7946".parse().unwrap();
        let period = std::time::Duration::from_secs(1);
        let timing = Timing {
            probe_period: period,
            probe_deadline: period,
            ..Timing::LAN
        };
        let start = now();
        let mut watch = BridgeWatch::new(OwnNetworks::default(), true, false, Vec::new());

        for (second, candidate, lacks_probes, expected) in [
            (0, Some(host), false, Undecided),
            (2, None, false, Stay),
            (3, Some(host), true, Undecided),
            (8, Some(host), true, Undecided),
            (9, Some(host), true, Move(host)),
            (62, None, true, Stay),
            (63, None, true, Unreached),
            (64, None, false, Stay),
            (65, None, true, Stay),
        ] {
            let verdict = watch.decide(candidate, lacks_probes, &timing, start + period * second);

            assert_eq!(verdict, expected, "second {second}");
        }
    }
}

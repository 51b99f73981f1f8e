//! Timing profiles of the gossip protocol, with the derivation of each value.

use std::{num::NonZeroU8, time::Duration};

use crate::backoff::Backoff;

/// The intervals and timeouts of the gossip protocol.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Timing {
    /// Interval between probes that are answered, each of one member. Detecting a silent host takes half a period until
    /// the probe, `probe_deadline` until the suspicion starts, and then the suspicion timeout.
    pub probe_period: Duration,
    /// Time after which an unanswered probe has failed. The next probe then follows at once, so a node that meets loss or
    /// failures probes at this interval. It is at most the probe period.
    pub probe_deadline: Duration,
    /// Timeout for a direct ack, until the failure detector has measured enough round trips to derive its own. It
    /// covers the p99 round-trip time plus at least 60 ms of scheduling delay in virtual machines. It is at most a
    /// third of the probe deadline, so that indirect acks arrive in time.
    pub probe_rtt: Duration,
    /// How long a suspected member has to refute before it is declared failed, once other members have confirmed the
    /// suspicion. This plus the probe deadline must exceed any pause that should not count as a failure.
    ///
    /// Unlike in SWIM and memberlist, it does not grow with the cluster, because the suspect is notified directly
    /// instead of through gossip.
    pub suspicion: Duration,
    /// The suspicion timeout that applies if other members confirm the suspicion and TCP connections to the suspect's
    /// host also time out. It only has to outlast brief network and machine outages, because the host of a merely
    /// stalled process still accepts connections.
    pub unreached: Duration,
    /// Interval between gossip rounds, each of which sends rumours to three members.
    pub gossip_period: Duration,
    /// Steady-state interval between anti-entropy syncs with a random member, as in memberlist. Each sync takes ten TCP
    /// packets.
    pub compare_period: Duration,
    /// Interval at which the cluster as a whole dials each failed member and each seed that is not a member.
    pub heal_period: Duration,
    /// Backoff between join rounds while this node has no other members.
    pub join_backoff: Backoff,
    /// Delay before an attempt to join the cluster dials more addresses. Each batch of addresses is twice as large as
    /// the previous one.
    pub widen_after: Duration,
    /// Time after which a failed member is removed from the member table.
    pub reap_failed: Duration,
    /// Time after which a member that left gracefully is removed from the member table.
    pub reap_left: Duration,
}

/// Default retention of failed and departed members: one day, so that operators still see an evening failure the next
/// morning.
pub const REAPED_AFTER: Duration = Duration::from_secs(24 * 60 * 60);

impl Timing {
    /// The profile for one data centre. It tolerates a process stall of about a second (300 + 800 ms) and a host outage
    /// of about half a second (300 + 400 ms). All members learn of an unresponsive host within two seconds.
    /// Shorter values detect it sooner, but declare briefly paused processes failed.
    pub const LAN: Self = Self {
        probe_period: Duration::from_secs(1),
        probe_deadline: Duration::from_millis(300),
        probe_rtt: Duration::from_millis(100),
        suspicion: Duration::from_millis(800),
        unreached: Duration::from_millis(400),
        gossip_period: Duration::from_millis(100),
        compare_period: Duration::from_secs(30),
        heal_period: Duration::from_secs(1),
        join_backoff: Backoff::new(Duration::from_millis(500), Duration::from_secs(3)),
        widen_after: Duration::from_millis(50),
        reap_failed: REAPED_AFTER,
        reap_left: REAPED_AFTER,
    };

    /// The profile for a single host: like the LAN profile but faster, for round trips well below a millisecond.
    pub const LOCAL: Self = Self {
        probe_period: Duration::from_millis(200),
        probe_deadline: Duration::from_millis(200),
        probe_rtt: Duration::from_millis(60),
        suspicion: Duration::from_millis(600),
        gossip_period: Duration::from_millis(50),
        heal_period: Duration::from_millis(500),
        join_backoff: Backoff::new(Duration::from_millis(250), Duration::from_secs(2)),
        ..Self::LAN
    };

    /// The profile for several data centres, with round trips of up to 300 ms and packet loss.
    pub const WAN: Self = Self {
        probe_period: Duration::from_secs(2),
        probe_deadline: Duration::from_secs(2),
        probe_rtt: Duration::from_millis(600),
        suspicion: Duration::from_secs(8),
        // Routes between data centres take seconds to recover.
        unreached: Duration::from_secs(8),
        gossip_period: Duration::from_millis(300),
        heal_period: Duration::from_secs(5),
        join_backoff: Backoff::new(Duration::from_secs(1), Duration::from_secs(15)),
        widen_after: Duration::from_millis(300),
        ..Self::LAN
    };

    /// Returns the interval at which a suspect is notified of the suspicion: at least twice before a confirmed
    /// suspicion times out.
    pub(super) fn notify_interval(&self) -> Duration {
        self.suspicion / 3
    }

    /// Returns the short time that a suspected member gets to refute when there is strong evidence that it has failed,
    /// such as its host refusing connections from two nodes. It is enough for one notification and the reply.
    pub(super) fn refute_timeout(&self) -> Duration {
        self.gossip_period * 3 / 2
    }

    /// Returns how long a node must receive no messages at all before it considers itself cut off from the other
    /// members. At least four probes and their retries fit into it, so packet loss rarely causes so long a silence.
    pub(super) fn isolation_timeout(&self) -> Duration {
        self.probe_deadline * 8
    }

    /// Returns the time in which a node has sent this number of `probes` without an answer, counted from the last answer.
    pub fn time_for_probes(&self, probes: u32) -> Duration {
        self.probe_period + self.probe_deadline * probes.saturating_sub(1)
    }

    /// Returns the length of a process pause above which this node may have missed acks.
    pub fn stall(&self) -> Duration {
        self.probe_deadline.max(Duration::from_millis(500))
    }
}

/// Returns how many times each node retransmits a rumour in a cluster of `size` nodes: `2 ln N`, plus five to allow for
/// packet loss. The size is taken to be at least 30, in case the cluster grows while the rumour is queued.
///
/// A rumour sent `x` times misses a given node with probability about `e^-x`. The SWIM engine's default count is too
/// low: it leaves 6 of 1,000 nodes unaware of a join. Digests do not allow a lower count, because they do not reveal a
/// missed refutation. Across a broken link, that would get a healthy member declared failed.
pub(super) fn transmissions(size: usize) -> NonZeroU8 {
    let size = f64::from(u32::try_from(size.max(30)).unwrap_or(u32::MAX));
    // At most 2 ln 2^32 + 5 = 50.
    #[expect(
        clippy::cast_possible_truncation,
        clippy::cast_sign_loss,
        reason = "between 12 and 50"
    )]
    let count = (2.0 * size.ln() + 5.0).ceil() as u8;
    NonZeroU8::new(count).unwrap_or(NonZeroU8::MIN)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A rumour is sent `2 ln N + 5` times, rounded up, where N is the cluster size but at least 30.
    #[test]
    fn retransmissions_grow_with_cluster_size() {
        for (cluster_size, expected) in [(1, 12), (3, 12), (10, 12), (100, 15), (1_000, 19)] {
            assert_eq!(
                transmissions(cluster_size).get(),
                expected,
                "{cluster_size} members"
            );
        }
    }

    /// The direct probe takes one round trip to time out, and an indirect probe takes two more.
    #[test]
    fn indirect_ack_arrives_before_the_probe_deadline() {
        for timing in [Timing::LOCAL, Timing::LAN, Timing::WAN] {
            assert!(timing.probe_rtt * 3 <= timing.probe_deadline, "{timing:?}");
            assert!(timing.probe_deadline <= timing.probe_period, "{timing:?}");
        }
    }
}

//! The SWIM protocol engine, built on the [foca](https://docs.rs/foca/2.0.0) crate. Only `foca_adapter` and
//! `foca_traits` name foca. The rest of gossip uses the types in `member`, `message` and `timer`, which are converted
//! at the boundary without allocating.
//!
//! # What foca does
//!
//! - It holds the member table and applies SWIM's precedence rules to alive, suspect and down updates.
//! - It owns this node's incarnation number, and raises it to refute a suspicion.
//! - It disseminates membership updates and our rumours: it queues them, piggybacks them on outgoing messages a limited
//!   number of times, and sends periodic gossip to random members.
//! - It acknowledges pings, and relays indirect probes for other members.
//! - It notifies a sender that it has been marked down, and renews this node's identity when an update declares it
//!   down.
//! - It requests the timers that drive probing and gossip, and numbers and encodes each probe's ping.
//!
//! # What we add
//!
//! | Subject | foca alone | Here |
//! |---|---|---|
//! | Probe target | The next member of a shuffled list | `detector` chooses it, and the adapter redirects foca's ping |
//! | Probe result | A direct ping, then indirect pings | The adapter feeds foca a fake ack, so foca's probe succeeds. `detector` tracks the real probe, sends the indirect pings and retries over TCP |
//! | Probe timing | Fixed | Follows measured round-trip times, and slows down while this node is unhealthy (Lifeguard) |
//! | Suspicion | One fixed timer on the probing node | `detector` shortens the timeout as other members confirm (Lifeguard), and notifies the suspect directly. It fires foca's timer only for a suspicion that was not refuted |
//! | Incoming updates | All are applied | `encoding::packet` drops redundant and unproven updates, and hands failure declarations to `detector` |
//! | Joining | Announce and feed messages over UDP | These are refused. `join` exchanges the full state over TCP |
//! | Missed updates | No full-state sync | Periodic anti-entropy (push/pull) sync |
//! | Partitions | Optional announcements to down members, after which both sides renew their identities | `sync::partition_recovery` picks one side to rejoin |
//! | Reaping | One timeout for all down members | `members::retention` limits their age and number, and keeps voters |
//! | Identity | Any type that implements its trait | A generation counts only if the node's key has signed its epoch and address |
//! | Wire format | A pluggable codec, with no checksum or encryption | `codec`, inside a checksummed or encrypted envelope |
//!
//! Metadata, signed leave messages and network coordinates are also ours. foca carries them as opaque items.
//!
//! # Workarounds
//!
//! | foca alone | Workaround |
//! |---|---|
//! | A refuted suspicion still makes a healthy node change its identity | Refuted suspicions never reach foca |
//! | One prober and one lost datagram can declare a failure | Other nodes confirm, and a ping is repeated over TCP |
//! | Random probe targets can leave a member unprobed for a second | The detector schedules the targets |
//! | Failure is final, so healing a partition renews every node on both sides | Only one side renews: the one without a quorum, or else the one that has recently heard from fewer members. On a tie, the side with the lowest node id stays |
//! | A failure report is believed at once, even from an isolated node | It counts only after a suspicion that could have been refuted. An isolated node discards its own |
//! | A suspect that missed the notification stays suspect | It is notified again when it is next heard |
//! | A node that is alone stays idle | Seeds, remembered peers and failed members are dialled indefinitely |
//! | Rumours can miss a node | More retransmissions, anti-entropy, and metadata that introduces its owner |
//! | A node renews one step at a time against its own later identity | The epoch jumps past it once |
//! | An oversized rumour stays queued | Rumours have a size limit; larger metadata is fetched over TCP |
//! | A node that has left rejoins when it hears of its own failure | No input reaches foca after leaving |
//! | Timers that fire after a pause fail healthy members | Input is read first, and expired suspicions are restarted |
//! | A quick restart looks like a rename | The member view is reconciled with foca's identities, not built from notifications |
//!
//! # Upgrading foca
//!
//! The version is pinned, because the adapter relies on behaviour that foca's API does not promise:
//!
//! - An ack with the right sender and probe number ends a probe, even though its ping went to another member.
//! - The token in the latest probe timer is the current one, and a suspicion timer that we build with it is accepted.
//! - A message is a header, a 16-bit update count, the updates, and items with 16-bit length prefixes. We also read and
//!   write this layout ourselves, and it is part of the wire protocol.
//!
//! After an upgrade, run `tests/simulator/scenarios/foca_workarounds.rs` and `tests/simulator/scenarios/partition_recovery.rs`, which
//! reproduce the behaviours that we work around, and `tests/simulator/scenarios/traffic_hash.rs`, which detects any change in
//! the simulator's traffic.

pub(super) mod codec;
pub(super) mod foca_adapter;
mod foca_traits;
pub(super) mod member;
pub(super) mod message;
pub(super) mod timer;

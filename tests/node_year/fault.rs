//! Faults injected into a simulated cluster, and the failure declarations that each can explain.

use crate::sim::Node;

/// A fault that lasts for a while.
#[derive(Debug, Clone)]
pub(super) enum Fault {
    /// The given fraction of all datagrams is lost.
    Loss(f64),
    /// A process is paused.
    Pause(Node),
    /// A process is killed, and started again when the fault is over.
    Crash(Node),
    /// A process is killed and started again at once.
    Restart(Node),
    /// These members are cut off from the others.
    Partition(Vec<Node>),
    /// The member's outgoing packets are dropped.
    Mute(Node),
    /// The member's incoming packets are dropped.
    Deaf(Node),
    /// The member leaves gracefully, and rejoins when the fault ends.
    Leave(Node),
    /// All processes are killed at once, and restarted.
    Blackout,
}

impl Fault {
    pub(super) fn name(&self) -> &'static str {
        match self {
            Self::Loss(_) => "loss",
            Self::Pause(_) => "pause",
            Self::Crash(_) => "crash",
            Self::Restart(_) => "restart",
            Self::Partition(_) => "partition",
            Self::Mute(_) => "mute",
            Self::Deaf(_) => "deaf",
            Self::Leave(_) => "leave",
            Self::Blackout => "blackout",
        }
    }

    /// Returns the members that the fault targets.
    pub(super) fn faulty(&self) -> Vec<Node> {
        match self {
            Self::Loss(_) | Self::Blackout => vec![],
            Self::Pause(node)
            | Self::Crash(node)
            | Self::Restart(node)
            | Self::Mute(node)
            | Self::Deaf(node)
            | Self::Leave(node) => vec![*node],
            Self::Partition(side) => side.clone(),
        }
    }

    /// Returns true if the fault explains why `observer` declares `subject` failed. A pause does not excuse the paused
    /// member for declaring others failed.
    pub(super) fn explains(&self, observer: Node, subject: Node) -> bool {
        match self {
            Self::Loss(_) | Self::Leave(_) => false,
            Self::Pause(node) | Self::Crash(node) | Self::Restart(node) => subject == *node,
            Self::Mute(node) | Self::Deaf(node) => subject == *node || observer == *node,
            Self::Partition(_) => true,
            Self::Blackout => true,
        }
    }
}

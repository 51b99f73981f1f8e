//! Faults injected into a simulated cluster, and the failure declarations that each can explain.

use crate::world::HostIndex;

/// A fault that lasts for a while.
#[derive(Debug, Clone)]
pub(super) enum SoakFault {
    /// The given fraction of all datagrams is lost.
    Loss(f64),
    /// A process is paused.
    Pause(HostIndex),
    /// A process is killed, and started again when the fault is over.
    Crash(HostIndex),
    /// A process is killed and started again at once.
    Restart(HostIndex),
    /// These members are cut off from the others.
    Partition(Vec<HostIndex>),
    /// The member's outgoing packets are dropped.
    EgressLoss(HostIndex),
    /// The member's incoming packets are dropped.
    IngressLoss(HostIndex),
    /// The member leaves gracefully, and rejoins when the fault ends.
    Leave(HostIndex),
    /// All processes are killed at once, and restarted.
    Blackout,
}

impl SoakFault {
    pub(super) fn name(&self) -> &'static str {
        match self {
            Self::Loss(_) => "loss",
            Self::Pause(_) => "pause",
            Self::Crash(_) => "crash",
            Self::Restart(_) => "restart",
            Self::Partition(_) => "partition",
            Self::EgressLoss(_) => "mute",
            Self::IngressLoss(_) => "deaf",
            Self::Leave(_) => "leave",
            Self::Blackout => "blackout",
        }
    }

    /// Returns the members that the fault targets.
    pub(super) fn faulty(&self) -> Vec<HostIndex> {
        match self {
            Self::Loss(_) | Self::Blackout => vec![],
            Self::Pause(node)
            | Self::Crash(node)
            | Self::Restart(node)
            | Self::EgressLoss(node)
            | Self::IngressLoss(node)
            | Self::Leave(node) => vec![*node],
            Self::Partition(side) => side.clone(),
        }
    }

    /// Returns true if the fault explains why `observer` declares `subject` failed. A pause does not excuse the paused
    /// member for declaring others failed.
    pub(super) fn explains(&self, observer: HostIndex, subject: HostIndex) -> bool {
        match self {
            Self::Loss(_) | Self::Leave(_) => false,
            Self::Pause(node) | Self::Crash(node) | Self::Restart(node) => subject == *node,
            Self::EgressLoss(node) | Self::IngressLoss(node) => {
                subject == *node || observer == *node
            }
            Self::Partition(_) => true,
            Self::Blackout => true,
        }
    }
}

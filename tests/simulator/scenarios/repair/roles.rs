//! Names the hosts of a deployment with three voters, by the role that each has when a scenario begins.

use crate::world::HostIndex;

pub(super) const LEADER: HostIndex = 0;
pub(super) const FOLLOWER: HostIndex = 1;
pub(super) const OTHER_FOLLOWER: HostIndex = 2;
pub(super) const FOUNDERS: [HostIndex; 3] = [LEADER, FOLLOWER, OTHER_FOLLOWER];
/// The first spare of a deployment that has one.
pub(super) const SPARE: HostIndex = 3;
/// The first host that is added to a deployment without spares.
pub(super) const NEWCOMER: HostIndex = 3;

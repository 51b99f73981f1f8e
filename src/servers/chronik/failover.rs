//! The time after which Chronik moves a silent server's partitions. `exec` sets it, and the guards' waits follow from it.
//!
//! A failover picks the first replica that was last stored as in sync, whether or not it has the last messages. Chronik's
//! own default of five seconds is shorter than a restart, and than the 15 that it needs to drop an empty replica from that
//! set.

use std::{ffi::OsStr, time::Duration};

pub(super) const FAILOVER_VARIABLE: &str = "CHRONIK_FAILOVER_LIVENESS_SECS";
pub(super) const FAILOVER_SECONDS: &str = "30";
pub(super) const FAILOVER_TIME: Duration = match u64::from_str_radix(FAILOVER_SECONDS, 10) {
    Ok(seconds) => Duration::from_secs(seconds),
    Err(_) => unreachable!(),
};

/// Returns the time that this value of the variable sets, if Chronik accepts it.
pub(super) fn parse(value: &OsStr) -> Option<Duration> {
    let seconds: u32 = value.to_str()?.trim().parse().ok()?;
    Some(Duration::from_secs(seconds.into()))
}

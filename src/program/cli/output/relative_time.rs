//! Formats timestamps as human-readable ages, such as `3m 20s ago`.

use std::time::{Duration, SystemTime};

use chronik_node::api::Time;

/// Formats the time elapsed since `time` in its two largest units, such as `12s`, `3m 20s` or `5days 2h`.
pub(crate) fn age(time: Time) -> String {
    format_short_duration(since(time))
}

/// Returns the absolute difference between `time` and now.
pub(crate) fn since(time: Time) -> Duration {
    now().0.duration_since(time.0).unsigned_abs()
}

/// Formats `time` as `12s ago`, or as `in 12s` if it is in the future.
pub(crate) fn ago(time: Time) -> String {
    if time > now() {
        format!("in {}", age(time))
    } else {
        format!("{} ago", age(time))
    }
}

/// Formats `time` as `in 12s`, or as `now` if it has passed.
pub(crate) fn until(time: Time) -> String {
    if time > now() {
        ago(time)
    } else {
        "now".to_owned()
    }
}

/// Returns true if `time` is further ahead than clocks normally differ.
pub(crate) fn is_in_future(time: Time) -> bool {
    time > now() && since(time) > Duration::from_secs(60)
}

/// Formats a duration in its two largest units.
fn format_short_duration(duration: Duration) -> String {
    let text = humantime::format_duration(Duration::from_secs(duration.as_secs())).to_string();
    text.split(' ').take(2).collect::<Vec<_>>().join(" ")
}

#[expect(
    clippy::disallowed_methods,
    reason = "the CLI is outside the sans-IO core"
)]
fn now() -> Time {
    // The conversion fails only for a clock outside the years -9999 to 9999.
    Time(SystemTime::now().try_into().unwrap_or_default())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn formats_age_in_two_largest_units() {
        for (seconds, text) in [(0, "0s"), (12, "12s"), (200, "3m 20s"), (90_061, "1day 1h")] {
            assert_eq!(
                format_short_duration(Duration::from_secs(seconds)),
                text,
                "{seconds} s"
            );
        }
    }
}

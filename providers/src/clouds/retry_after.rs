//! Reads the header `Retry-After`, and remembers between polls which requests must wait.

use std::{collections::BTreeMap, time::Duration};

use azure_core::time::parse_rfc7231;
use reqwest::header::{DATE, HeaderMap, RETRY_AFTER};
use tokio::{sync::watch, time::Instant};

/// The longest delay that is honoured, so that one wrong header cannot end discovery.
const MAX_DELAY_SECONDS: u64 = 600;

/// Returns the delay that a response asks for. A date is compared with the server's clock, because ours may differ.
pub(super) fn parse(headers: &HeaderMap) -> Option<Duration> {
    let retry_after = headers.get(RETRY_AFTER)?.to_str().ok()?;
    let seconds = match retry_after.parse::<u64>() {
        Ok(seconds) => seconds,
        Err(_) => {
            let server_time = headers.get(DATE)?.to_str().ok()?;
            u64::try_from(unix_time(retry_after)? - unix_time(server_time)?).ok()?
        }
    };
    Some(Duration::from_secs(seconds.min(MAX_DELAY_SECONDS)))
}

/// Converts an HTTP date to seconds since the Unix epoch.
fn unix_time(date: &str) -> Option<i64> {
    Some(parse_rfc7231(date).ok()?.unix_timestamp())
}

/// The URL paths that must not be requested yet, each with the end of the pause and its cause. Other paths stay usable,
/// because Azure limits each of its services separately. Clones share the state.
#[derive(Debug, Clone, Default)]
pub(super) struct Pauses(watch::Sender<BTreeMap<String, (Instant, String)>>);

impl Pauses {
    pub(super) fn start(&self, path: &str, delay: Duration, cause: &str) {
        self.0.send_modify(|pauses| {
            pauses.retain(|_, (end, _)| now() < *end);
            pauses.insert(path.to_owned(), (now() + delay, cause.to_owned()));
        });
    }

    /// Returns the cause of the pause, if `path` is paused.
    pub(super) fn cause(&self, path: &str) -> Option<String> {
        self.0
            .borrow()
            .get(path)
            .filter(|(end, _)| now() < *end)
            .map(|(_, cause)| cause.clone())
    }
}

#[expect(clippy::disallowed_methods, reason = "a poll is not given the time")]
fn now() -> Instant {
    Instant::now()
}

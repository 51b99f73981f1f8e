//! Keeps a lifecycle hook from timing out while its instance waits for a copy of the data.

use std::time::Duration;

use chronik_providers::Ec2Lifecycle;
use tokio::time::sleep;

use crate::handle::Handle;

/// Shorter than the least heartbeat timeout that Auto Scaling allows, which is 30 s.
const INTERVAL: Duration = Duration::from_secs(10);

/// Extends `hook` while the state of this instance ends with `state`, and `is_useful` says that waiting can help.
pub(super) async fn send(
    handle: &Handle,
    hook: &str,
    state: &str,
    is_useful: impl Fn() -> bool,
) -> ! {
    let attempts = Attempts {
        handle,
        action: format!("send a heartbeat for the lifecycle hook {hook}"),
    };

    loop {
        sleep(INTERVAL).await;
        if is_useful() {
            let result = Box::pin(extend(hook, state)).await;
            handle
                .operator
                .cloud
                .record_attempt(&attempts.action, &result);
        }
    }
}

async fn extend(hook: &str, state: &str) -> Result<(), String> {
    Ec2Lifecycle::new().await?.extend_hook(hook, state).await
}

/// Takes the last failure out of the status when the hook no longer needs heartbeats.
struct Attempts<'a> {
    handle: &'a Handle,
    action: String,
}

impl Drop for Attempts<'_> {
    fn drop(&mut self) {
        self.handle
            .operator
            .cloud
            .record_attempt(&self.action, &Ok(()));
    }
}

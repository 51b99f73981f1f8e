//! Runs the event hooks configured with `--on`. Each event is written to the command's standard input as one line of
//! JSON.

use std::time::Duration;

use chronik_core::string_enum::StringEnum as _;
use futures_util::future::join_all;
use tokio::process::Command;

use crate::{
    api::notices, config::event_hook::AnyEventHook, handle::Handle, notice::Event,
    servers::run_program,
};

/// Timeout for one run of a hook command.
const HOOK_TIMEOUT: Duration = Duration::from_secs(30);
/// Size limit of a hook command's output, which is discarded.
const MAX_OUTPUT_BYTES: usize = 64 << 10;

/// Runs each hook command on its events, until the agent stops.
pub(crate) async fn run_hooks(hooks: Vec<AnyEventHook>, handle: Handle) {
    if hooks.is_empty() {
        std::future::pending::<()>().await;
    }
    join_all(hooks.into_iter().map(|hook| run_hook(hook, handle.clone()))).await;
}

/// Runs one hook command on each matching event, one run at a time, until the agent stops. Events that occur during a
/// run are passed together, in order, to the next run, unless the bounded history has dropped them by then. A failed
/// run is logged and not repeated.
async fn run_hook(hook: AnyEventHook, handle: Handle) {
    let is_match = |event: &Event| event.kind == hook.event;
    let mut last_handled = 0;

    loop {
        let next_match =
            handle.wait_for(|snapshot| snapshot.notices.new_events(last_handled).any(is_match));
        let Ok(snapshot) = next_match.await else {
            return;
        };

        let mut input = String::new();
        for event in snapshot
            .notices
            .new_events(last_handled)
            .filter(|event| is_match(event))
        {
            let event = notices::Event::of(event, &snapshot.about);
            let json =
                serde_json::to_string(&event).expect("texts and numbers serialise infallibly");
            input.push_str(&json);
            input.push('\n');
        }
        last_handled = snapshot.notices.last();

        let mut shell = Command::new("sh");
        shell.args(["-c", &hook.command]);
        let result = run_program(shell, input.as_bytes(), HOOK_TIMEOUT, MAX_OUTPUT_BYTES).await;
        if let Err(failure) = result {
            tracing::warn!(
                event = hook.event.word(),
                "the command of --on {hook} failed: {failure}"
            );
        }
    }
}

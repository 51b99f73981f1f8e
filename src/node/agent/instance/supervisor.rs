//! Ends an agent's tasks once one of them has ended.

use tokio::{sync::watch, task::JoinSet};

use crate::agent::{
    error::AgentError,
    event_loop::{AgentExit, EventLoop},
};

/// A task that has ended.
pub(super) enum FinishedTask {
    EventLoop(Box<EventLoop>, AgentExit),
    Api,
    /// Any other task, with its name for the error message.
    Other(&'static str),
}

/// Waits for the first task to end, and then stops the others. It is an error unless that task is the event loop.
pub(super) async fn supervise(
    tasks: &mut JoinSet<FinishedTask>,
    api_stop: &watch::Sender<bool>,
) -> Result<AgentExit, AgentError> {
    let first = tasks.join_next().await.transpose()?;
    api_stop.send_replace(true);

    let exit = match first {
        Some(FinishedTask::EventLoop(event_loop, exit)) => {
            // Drop the event loop only now. Dropping it ends the other tasks, and one of them could appear to have
            // exited first.
            drop(event_loop);
            exit
        }
        Some(FinishedTask::Api) => return Err(AgentError::TaskEnded("API")),
        Some(FinishedTask::Other(task)) => return Err(AgentError::TaskEnded(task)),
        None => return Err(AgentError::TaskEnded("only")),
    };

    // Only the API has work to finish: its in-flight responses, which take at most a second.
    while let Some(task) = tasks.join_next().await.transpose()? {
        if matches!(task, FinishedTask::Api) {
            break;
        }
    }

    // The agent may restart in this process and bind the same addresses, so the sockets must be closed first.
    tasks.shutdown().await;
    Ok(exit)
}

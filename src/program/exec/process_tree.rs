//! Kills a process together with its descendants. A wrapper script cannot pass SIGKILL on to the server.

use std::fs;

use rustix::process::{Pid, Signal, kill_process};

/// Kills the descendants first, because they cannot be found once their parent is gone.
pub(super) fn kill(process: Pid) {
    for child in children(process) {
        kill(child);
    }
    // It may just have exited.
    kill_process(process, Signal::KILL).ok();
}

fn children(process: Pid) -> Vec<Pid> {
    let Ok(threads) = fs::read_dir(format!("/proc/{}/task", process.as_raw_pid())) else {
        return Vec::new();
    };

    let mut children = Vec::new();
    for thread in threads.flatten() {
        let list = fs::read_to_string(thread.path().join("children")).unwrap_or_default();
        let ids = list.split_whitespace().filter_map(|id| id.parse().ok());
        children.extend(ids.filter_map(Pid::from_raw));
    }
    children
}

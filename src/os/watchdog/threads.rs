//! Reads the scheduler state of this process's threads from `/proc`, and the CPU time that they have used.

use std::{collections::BTreeSet, fs, path::Path, time::Duration};

use rustix::time::{ClockId, clock_gettime};

/// A thread's id in `/proc`.
pub(super) type ThreadId = u32;

/// What the other threads of this process are doing. Without `/proc`, all of them appear to be asleep.
#[derive(Debug, Default, Clone)]
pub(super) struct ThreadSample {
    /// The threads that are running or waiting for a CPU, including those that a cgroup throttles.
    pub(super) runnable: BTreeSet<ThreadId>,
    /// The threads in uninterruptible sleep, in which the kernel waits for a disk or a file system.
    pub(super) uninterruptible: BTreeSet<ThreadId>,
    /// CPU time of the whole process since it started.
    pub(super) cpu_time: Duration,
}

impl ThreadSample {
    /// Samples every thread except the calling one.
    pub(super) fn take() -> Self {
        let cpu_time = clock_gettime(ClockId::ProcessCPUTime);
        let mut sample = Self {
            cpu_time: cpu_time.try_into().unwrap_or_default(),
            ..Self::default()
        };
        let Ok(entries) = fs::read_dir("/proc/self/task") else {
            return sample;
        };

        let ids = entries.filter_map(|entry| id_in(&entry.ok()?.path()));
        for id in ids.filter(|id| *id != current_id()) {
            // The thread may have ended since it was listed.
            let stat = fs::read_to_string(format!("/proc/self/task/{id}/stat")).unwrap_or_default();
            match state_in(&stat) {
                Some('R') => sample.runnable.insert(id),
                Some('D') => sample.uninterruptible.insert(id),
                _ => continue,
            };
        }
        sample
    }
}

/// Returns the calling thread's id, or zero without `/proc`. Unlike `gettid`, this is also right if `/proc` belongs to
/// another PID namespace.
pub(super) fn current_id() -> ThreadId {
    thread_local! {
        static ID: Option<ThreadId> = id_in(&fs::read_link("/proc/thread-self").unwrap_or_default());
    }
    ID.with(|id| id.unwrap_or_default())
}

fn id_in(path: &Path) -> Option<ThreadId> {
    path.file_name()?.to_str()?.parse().ok()
}

/// Returns the state in a `stat` file. It follows the thread's name, which may contain any character.
fn state_in(stat: &str) -> Option<char> {
    let (_, fields) = stat.rsplit_once(") ")?;
    fields.chars().next()
}

#[cfg(test)]
mod tests {
    use std::{hint, thread};

    use super::*;

    #[test]
    fn state_follows_the_last_parenthesis() {
        assert_eq!(state_in("7 (a) R (b) D 1 7 7"), Some('D'));
        assert_eq!(state_in(""), None);
    }

    #[test]
    fn sample_has_a_spinning_thread_but_not_the_caller() {
        let spinning = current_id();
        let sampler = thread::spawn(move || {
            // The other thread can sleep briefly, such as in a page fault.
            let mut samples = std::iter::repeat_with(ThreadSample::take).take(10_000);
            let sample = samples.find(|sample| sample.runnable.contains(&spinning));
            (current_id(), sample.unwrap())
        });

        while !sampler.is_finished() {
            hint::spin_loop();
        }

        let (caller, sample) = sampler.join().unwrap();
        assert!(!sample.runnable.contains(&caller));
        assert!(sample.cpu_time > Duration::ZERO);
    }
}

//! Reads this process's resource usage from `/proc`.

use std::{fs, time::Duration};

use rustix::param::{clock_ticks_per_second, page_size};

/// The resource usage of a process.
#[derive(Debug, Clone, Copy, Default, PartialEq)]
pub struct ProcessStats {
    /// CPU time in user and kernel mode.
    pub cpu_time: Duration,
    /// Resident memory in bytes.
    pub resident_bytes: u64,
    /// Open file descriptors.
    pub open_fds: u64,
}

impl ProcessStats {
    /// Returns this process's current resource usage, or `None` if `/proc` is unavailable.
    pub fn current() -> Option<Self> {
        let stat = fs::read_to_string("/proc/self/stat").ok()?;
        let descriptors = fs::read_dir("/proc/self/fd").ok()?.count();
        // Exclude the descriptor that is used to list the directory.
        Some(Self {
            open_fds: u64::try_from(descriptors).ok()?.saturating_sub(1),
            ..Self::parse(&stat)?
        })
    }

    /// Parses `/proc/PID/stat` (proc_pid_stat(5)). The command name may contain any character, so parsing starts at the
    /// third field, after the last closing parenthesis.
    fn parse(stat: &str) -> Option<Self> {
        let (_, fields) = stat.rsplit_once(") ")?;
        let fields: Vec<u64> = fields
            .split_whitespace()
            .map(|field| field.parse().unwrap_or_default())
            .collect();

        let user_ticks = fields.get(11)?;
        let kernel_ticks = fields.get(12)?;
        let resident_pages = fields.get(21)?;

        let ticks = u32::try_from(user_ticks + kernel_ticks).unwrap_or(u32::MAX);
        let ticks_per_second = u32::try_from(clock_ticks_per_second()).ok()?;
        Some(Self {
            cpu_time: Duration::from_secs(1) * ticks / ticks_per_second,
            resident_bytes: resident_pages * u64::try_from(page_size()).ok()?,
            // This file has no such count, so `current` fills it in.
            open_fds: 0,
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parses_proc_stat_fields() {
        // The process is named `a) b`. It has used 250 user and 50 system ticks, and has 500 resident pages.
        let stat =
            "7 (a) b) S 1 7 7 0 -1 4194560 900 0 0 0 250 50 0 0 20 0 3 0 99 4096000 500 1844 0";

        let read = ProcessStats::parse(stat).unwrap();

        assert_eq!(read.resident_bytes, 500 * page_size() as u64);
        assert_eq!(
            read.cpu_time,
            Duration::from_secs(300) / u32::try_from(clock_ticks_per_second()).unwrap()
        );
    }

    #[test]
    fn rejects_truncated_proc_stat() {
        assert!(ProcessStats::parse("7 (a) S").is_none());
    }

    #[test]
    fn current_process_has_memory_and_open_files() {
        let now = ProcessStats::current().unwrap();

        assert!(now.resident_bytes > 0, "{now:?}");
        assert!(now.open_fds > 2, "{now:?}");
    }
}

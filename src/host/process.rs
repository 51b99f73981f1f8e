//! Reads this process's resource usage from `/proc`.

use std::{fs, time::Duration};

use rustix::param::{clock_ticks_per_second, page_size};

/// The resource usage of a process.
#[derive(Debug, Clone, Copy, Default, PartialEq)]
pub(crate) struct Process {
    /// CPU time in user and kernel mode.
    pub(crate) processors: Duration,
    /// Resident memory in bytes.
    pub(crate) resident: u64,
    /// Open file descriptors.
    pub(crate) descriptors: u64,
}

impl Process {
    /// Returns this process's current resource usage, or `None` if `/proc` is unavailable.
    pub(crate) fn now() -> Option<Self> {
        let stat = fs::read_to_string("/proc/self/stat").ok()?;
        let descriptors = fs::read_dir("/proc/self/fd").ok()?.count();
        // Exclude the descriptor that is used to list the directory.
        Some(Self { descriptors: u64::try_from(descriptors).ok()?.saturating_sub(1), ..Self::read(&stat)? })
    }

    /// Parses `/proc/PID/stat` (proc_pid_stat(5)). The command name may contain any character, so parsing starts at the
    /// third field, after the last closing parenthesis.
    fn read(stat: &str) -> Option<Self> {
        let (_, fields) = stat.rsplit_once(") ")?;
        let fields: Vec<u64> =
            fields.split_whitespace().map(|field| field.parse().unwrap_or_default()).collect();
        let (user, kernel, pages) = (fields.get(11)?, fields.get(12)?, fields.get(21)?);
        let ticks = u32::try_from(user + kernel).unwrap_or(u32::MAX);
        Some(Self {
            processors: Duration::from_secs(1) * ticks / u32::try_from(clock_ticks_per_second()).ok()?,
            resident: pages * u64::try_from(page_size()).ok()?,
            descriptors: 0,
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_fields_are_those_of_the_kernel() {
        let stat = "7 (a) b) S 1 7 7 0 -1 4194560 900 0 0 0 250 50 0 0 20 0 3 0 99 4096000 500 1844 0";
        let read = Process::read(stat).unwrap();
        assert_eq!(read.resident, 500 * page_size() as u64);
        assert_eq!(
            read.processors,
            Duration::from_secs(300) / u32::try_from(clock_ticks_per_second()).unwrap()
        );
        assert!(Process::read("7 (a) S").is_none());
        let now = Process::now().unwrap();
        assert!(now.resident > 0 && now.descriptors > 2, "{now:?}");
    }
}

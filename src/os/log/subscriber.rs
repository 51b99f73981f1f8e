//! Sets up the log format (terminal, journal or JSON) and a level filter that can change at run time.

use std::{
    fmt,
    io::{self, IsTerminal as _},
    sync::Arc,
};

use tracing::{Level, Subscriber};
use tracing_subscriber::{
    filter::{LevelFilter, Targets, filter_fn},
    layer::SubscriberExt as _,
    registry::LookupSpan,
    reload,
    util::SubscriberInitExt as _,
};

use super::{Log, crate_targets};

/// A handle for changing the log level at run time.
#[derive(Clone)]
pub struct Levels(Arc<dyn Fn(Targets) + Send + Sync>);

impl Levels {
    /// Replaces the active log level filter.
    pub fn set(&self, levels: &Targets) {
        (self.0)(levels.clone());
    }
}

impl fmt::Debug for Levels {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Levels")
    }
}

/// The kind of destination that standard error is connected to.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum LogDestination {
    /// A terminal that shows colours.
    ColourTerminal,
    /// The systemd journal, which adds its own timestamps and expects a priority prefix on each line.
    Journal,
    /// A file, a pipe or a plain terminal.
    Plain,
}

impl LogDestination {
    fn detect() -> Self {
        let variable = |name| {
            std::env::var_os(name)
                .unwrap_or_default()
                .to_string_lossy()
                .into_owned()
        };
        let device =
            rustix::fs::fstat(io::stderr()).map(|file| format!("{}:{}", file.st_dev, file.st_ino));

        Self::from_environment(
            io::stderr().is_terminal(),
            &device.unwrap_or_default(),
            [
                &variable("JOURNAL_STREAM"),
                &variable("NO_COLOR"),
                &variable("TERM"),
            ],
        )
    }

    /// Detects where standard error goes, from the values of `JOURNAL_STREAM`, `NO_COLOR` and `TERM`. It is the systemd
    /// journal only if `JOURNAL_STREAM` equals `device`, which identifies standard error; the variable alone is not
    /// enough, because child processes inherit it (systemd.exec(5)). A non-empty `NO_COLOR` disables colours.
    fn from_environment(
        is_terminal: bool,
        device: &str,
        [journal, no_color, term]: [&str; 3],
    ) -> Self {
        if !journal.is_empty() && journal == device {
            Self::Journal
        } else if is_terminal && no_color.is_empty() && term != "dumb" {
            Self::ColourTerminal
        } else {
            Self::Plain
        }
    }
}

/// Installs the process-wide logger on standard error.
///
/// # Errors
/// Fails if the writer thread cannot be spawned.
pub fn begin(is_json: bool, levels: &Targets) -> io::Result<(Log, Levels)> {
    let destination = LogDestination::detect();
    let log = Log::on_standard_error(
        destination == LogDestination::ColourTerminal,
        destination == LogDestination::Journal,
    )?;

    let lines = tracing_subscriber::fmt()
        .with_max_level(LevelFilter::TRACE)
        .with_writer(log.clone())
        // Internal errors would be printed by a macro that panics if standard error is closed.
        .log_internal_errors(false)
        .with_ansi(destination == LogDestination::ColourTerminal);

    let levels = match (is_json, destination) {
        (true, _) => install_with_filter(lines.json().flatten_event(true).finish(), levels),
        (false, LogDestination::Journal) => {
            install_with_filter(lines.without_time().with_level(false).finish(), levels)
        }
        (false, LogDestination::ColourTerminal | LogDestination::Plain) => {
            install_with_filter(lines.finish(), levels)
        }
    };
    Ok((log, levels))
}

/// Makes `lines` the global subscriber, behind a level filter that the returned handle can replace.
fn install_with_filter<S>(lines: S, levels: &Targets) -> Levels
where
    S: Subscriber + for<'a> LookupSpan<'a> + Send + Sync,
{
    // At debug and trace level, the AWS SDK logs requests with session tokens and key ids. Always suppress those.
    let hide_aws_secrets =
        filter_fn(|event| !event.target().starts_with("aws_") || *event.level() <= Level::INFO);
    // `translate` makes a filter that names former module paths apply to the current ones.
    let (level_filter, handle) = reload::Layer::new(crate_targets::translate(levels));
    // These clients log every retry or credential lookup. The agent reports a failure once, with its fix.
    let hide_clients = filter_fn(|event| {
        !["kube_", "object_store", "aws_config::profile::credentials"]
            .iter()
            .any(|name| event.target().starts_with(name))
    });

    lines
        .with(hide_aws_secrets)
        .with(hide_clients)
        .with(level_filter)
        .init();

    // A reload fails only if the subscriber was dropped, and it lives as long as the process.
    Levels(Arc::new(move |levels| {
        drop(handle.reload(crate_targets::translate(&levels)))
    }))
}

#[cfg(test)]
mod tests {
    use super::*;

    const TERMINAL: bool = true;
    const NO_TERMINAL: bool = false;
    const UNSET: &str = "";

    /// Child processes inherit `JOURNAL_STREAM`, so its presence alone proves nothing.
    #[test]
    fn logs_to_journal_only_if_journal_stream_names_the_device_of_stderr() {
        let journal_stream = "9:71";
        let no_color = UNSET;

        for (stderr_device, is_terminal, term, expected) in [
            ("9:71", NO_TERMINAL, UNSET, LogDestination::Journal),
            ("9:72", TERMINAL, "xterm", LogDestination::ColourTerminal),
        ] {
            let variables = [journal_stream, no_color, term];

            let detected = LogDestination::from_environment(is_terminal, stderr_device, variables);

            assert_eq!(detected, expected, "{stderr_device}");
        }
    }

    #[test]
    fn colour_needs_a_capable_terminal_without_no_color() {
        let journal_stream = UNSET;
        let stderr_device = "";

        for (is_terminal, no_color, term, expected) in [
            (TERMINAL, UNSET, "xterm", LogDestination::ColourTerminal),
            (TERMINAL, "1", "xterm", LogDestination::Plain),
            (TERMINAL, UNSET, "dumb", LogDestination::Plain),
            (NO_TERMINAL, UNSET, "xterm", LogDestination::Plain),
        ] {
            let variables = [journal_stream, no_color, term];

            let detected = LogDestination::from_environment(is_terminal, stderr_device, variables);

            assert_eq!(detected, expected, "terminal: {is_terminal}, {variables:?}");
        }
    }
}

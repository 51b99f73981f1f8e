//! Writes the log to standard error without ever blocking or crashing the agent, even if the disk is full, a pipe is
//! closed or not being read, or the terminal has hung up or is stopped. A dedicated thread writes the lines. Lines that
//! cannot be written are dropped and counted, and the count is logged once writing works again.

mod crate_targets;
mod line_limit;
pub mod subscriber;

use std::{
    io::{self, Write},
    sync::{
        Arc,
        atomic::{AtomicU64, AtomicUsize, Ordering},
        mpsc::{Receiver, Sender, SyncSender, channel, sync_channel},
    },
    thread,
    time::Duration,
};

use chronik_core::escape::shown;
use tracing::{Level, Metadata};
use tracing_subscriber::fmt::MakeWriter;

/// Memory overhead of a queued line, in bytes.
const LINE_OVERHEAD: usize = 64;
/// Maximum size of the log queue in bytes: minutes of heavy logging, yet little memory for a server host.
const MAX_QUEUED_BYTES: usize = 1 << 20;
/// Timeout for flushing queued lines at exit. Any working disk is faster.
const FLUSH_TIMEOUT: Duration = Duration::from_millis(500);

/// Process-wide counts of log lines per level, from error to trace.
static LINE_COUNTS: [AtomicU64; 5] = [const { AtomicU64::new(0) }; 5];

/// Returns the number of lines that this process has logged at each level.
pub fn lines() -> impl Iterator<Item = (Level, u64)> {
    let levels = [
        Level::ERROR,
        Level::WARN,
        Level::INFO,
        Level::DEBUG,
        Level::TRACE,
    ];
    levels
        .into_iter()
        .zip(&LINE_COUNTS)
        .map(|(level, lines)| (level, lines.load(Ordering::Relaxed)))
}

/// A non-blocking writer of log lines to standard error.
#[derive(Debug, Clone)]
pub struct Log(Arc<Queue>);

#[derive(Debug)]
struct Queue {
    lines: Sender<Entry>,
    /// Bytes in the queue.
    queued_bytes: Arc<AtomicUsize>,
    /// Number of lines dropped since the last successful write.
    dropped: Arc<AtomicU64>,
    /// True for a colour terminal, where control characters must be left unescaped.
    has_colours: bool,
    /// True for the systemd journal, which reads each line's priority from a prefix (sd-daemon(3)).
    has_priorities: bool,
}

#[derive(Debug)]
enum Entry {
    Line(Vec<u8>),
    /// A marker that is acknowledged once all earlier lines have been written.
    Flush(SyncSender<()>),
}

impl Log {
    /// Creates a log on standard error. Fails if the writer thread cannot be spawned.
    fn on_standard_error(has_colours: bool, has_priorities: bool) -> io::Result<Self> {
        Self::with_sink(io::stderr(), has_colours, has_priorities)
    }

    fn with_sink(
        sink: impl Write + Send + 'static,
        has_colours: bool,
        has_priorities: bool,
    ) -> io::Result<Self> {
        let (lines, entries) = channel();
        let queue = Queue {
            lines,
            queued_bytes: Arc::default(),
            dropped: Arc::default(),
            has_colours,
            has_priorities,
        };

        let queued_bytes = queue.queued_bytes.clone();
        let dropped = queue.dropped.clone();
        thread::Builder::new()
            .name("log".to_owned())
            .spawn(move || write_lines(sink, &entries, &queued_bytes, &dropped))?;
        Ok(Self(Arc::new(queue)))
    }

    /// Waits for the queued lines to be written, with a short timeout so that a blocked log cannot delay exit.
    pub fn flush(&self) {
        let (written, wait) = sync_channel(1);
        if self.0.lines.send(Entry::Flush(written)).is_ok() {
            wait.recv_timeout(FLUSH_TIMEOUT).ok();
        }
    }

    /// Queues a line, or counts it as dropped if the queue is full.
    fn enqueue(&self, line: Vec<u8>) {
        let size = line.len() + LINE_OVERHEAD;
        let queued = self.0.queued_bytes.fetch_add(size, Ordering::Relaxed) + size;

        let is_sent = queued <= MAX_QUEUED_BYTES && self.0.lines.send(Entry::Line(line)).is_ok();
        if !is_sent {
            self.0.queued_bytes.fetch_sub(size, Ordering::Relaxed);
            self.0.dropped.fetch_add(1, Ordering::Relaxed);
        }
    }
}

/// Runs the writer thread, until every sender of `entries` is gone.
fn write_lines(
    mut sink: impl Write,
    entries: &Receiver<Entry>,
    queued_bytes: &AtomicUsize,
    dropped: &AtomicU64,
) {
    while let Ok(entry) = entries.recv() {
        match entry {
            Entry::Line(line) => {
                queued_bytes.fetch_sub(line.len() + LINE_OVERHEAD, Ordering::Relaxed);

                // Lines that were lost earlier are reported ahead of this one. If the write fails, the count is put
                // back.
                let dropped_before = dropped.swap(0, Ordering::Relaxed);
                let warning = if dropped_before > 0 {
                    dropped_lines_warning(dropped_before)
                } else {
                    String::new()
                };

                // A failed write may leave a partial line, and there is nowhere to report the error.
                let written = sink
                    .write_all(warning.as_bytes())
                    .and_then(|()| sink.write_all(&line));
                if written.is_err() {
                    dropped.fetch_add(dropped_before + 1, Ordering::Relaxed);
                }
            }
            Entry::Flush(written) => {
                sink.flush().ok();
                written.send(()).ok();
            }
        }
    }
}

/// Returns a warning about dropped lines. It is JSON, which is readable in either log format.
fn dropped_lines_warning(lost: u64) -> String {
    format!(
        "{{\"level\":\"WARN\",\"message\":\"{lost} log lines were lost: \
         they could not be written\"}}\n"
    )
}

/// A buffer for one log line, which is queued for writing on drop.
#[derive(Debug)]
pub struct Line {
    log: Log,
    /// The priority prefix for the systemd journal.
    priority: &'static str,
    bytes: Vec<u8>,
}

impl Write for Line {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.bytes.extend_from_slice(bytes);
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// Queues the event as exactly one line of limited length, even if it quotes untrusted text that contains newlines.
impl Drop for Line {
    fn drop(&mut self) {
        let text = String::from_utf8_lossy(&self.bytes);
        let text = line_limit::shortened(text.strip_suffix('\n').unwrap_or(&text));
        // `shown` escapes every control character, which would break the colour codes of a terminal.
        let line = if self.log.0.has_colours {
            text.replace(['\n', '\r'], " ").into()
        } else {
            shown(&text)
        };
        let line = format!("{}{}\n", self.priority, line.trim_start());
        self.log.enqueue(line.into_bytes());
    }
}

impl<'a> MakeWriter<'a> for Log {
    type Writer = Line;

    fn make_writer(&'a self) -> Line {
        Line {
            log: self.clone(),
            priority: "",
            bytes: Vec::new(),
        }
    }

    fn make_writer_for(&'a self, metadata: &Metadata<'_>) -> Line {
        // The index selects the counter in `LINE_COUNTS`. The prefix is the syslog priority, for the systemd journal.
        let (index, priority) = match *metadata.level() {
            Level::ERROR => (0, "<3>"),
            Level::WARN => (1, "<4>"),
            Level::INFO => (2, "<6>"),
            Level::DEBUG => (3, "<7>"),
            Level::TRACE => (4, "<7>"),
        };
        LINE_COUNTS[index].fetch_add(1, Ordering::Relaxed);

        let priority = if self.0.has_priorities { priority } else { "" };
        Line {
            log: self.clone(),
            priority,
            bytes: Vec::new(),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A sink that passes each write to the test, and blocks until the test receives it.
    struct BlockingSink(SyncSender<String>);

    impl Write for BlockingSink {
        fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
            let text = String::from_utf8_lossy(bytes).into_owned();
            self.0
                .send(text)
                .map_err(|_| io::Error::from(io::ErrorKind::BrokenPipe))?;
            Ok(bytes.len())
        }

        fn flush(&mut self) -> io::Result<()> {
            Ok(())
        }
    }

    /// Returns a log without colours or priorities.
    fn plain_log(sink: BlockingSink) -> Log {
        Log::with_sink(sink, false, false).unwrap()
    }

    #[test]
    fn blocked_sink_drops_and_counts_lines_without_blocking() {
        const SENT: usize = 32;
        const QUEUE_CAPACITY: usize = 8;
        let (sink, read) = sync_channel(0);
        let log = plain_log(BlockingSink(sink));
        let long = "x".repeat(MAX_QUEUED_BYTES / QUEUE_CAPACITY - LINE_OVERHEAD);

        // Nothing reads from the sink yet, so it blocks.
        for _ in 0..SENT {
            log.enqueue(long.clone().into_bytes());
        }
        log.flush();

        // Each line either arrives whole, or is counted in a warning that begins with the number of lost lines.
        let mut whole = 0;
        let mut lost = 0;
        while whole + lost < SENT {
            let text = read.recv_timeout(Duration::from_secs(10)).unwrap();
            if text == long {
                whole += 1;
            } else if let Some((_, warning)) = text.split_once(r#""message":""#) {
                let (count, _) = warning.split_once(" log lines were lost").unwrap();
                lost += count.parse::<usize>().unwrap();
            }
        }

        // The writer may have taken up to two lines off the queue before it blocked.
        assert!(
            (QUEUE_CAPACITY..=QUEUE_CAPACITY + 2).contains(&whole),
            "{whole} went through, {lost} were lost"
        );
    }

    #[test]
    fn event_with_control_characters_stays_on_one_line() {
        let (sink, read) = sync_channel(8);
        let log = plain_log(BlockingSink(sink));

        log.make_writer()
            .write_all(b"INFO name=\x1b[2J\nINFO forged\n")
            .unwrap();
        log.flush();

        let text: String = read.try_iter().collect();
        assert_eq!(text, "INFO name=\\u{1b}[2J\\u{a}INFO forged\n");
    }

    #[test]
    fn failing_sink_counts_dropped_lines_without_panicking() {
        // The sink forwards each write to a channel, so every write fails once the receiver is gone.
        let (sender, receiver) = sync_channel(0);
        drop(receiver);
        let failing_sink = BlockingSink(sender);
        let log = plain_log(failing_sink);

        for _ in 0..3 {
            log.enqueue(b"a line\n".to_vec());
        }
        log.flush();

        assert_eq!(log.0.dropped.load(Ordering::Relaxed), 3);
    }
}

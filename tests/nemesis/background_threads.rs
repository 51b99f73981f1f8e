//! Runs a program's background threads: one poller for each agent, and one writer for each server.

use std::{
    sync::mpsc::{self, Sender, SyncSender},
    thread::{self, JoinHandle},
    time::Duration,
};

use crate::{
    history::{HistoryEvent, watch},
    host::NemesisHost,
    run::NemesisRun,
    writes::{self, AcknowledgedWrite},
};

/// The intervals at which each agent is polled and each server is written to.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Pace {
    poll: Duration,
    write: Duration,
}

impl Pace {
    pub(crate) const FAST: Self = Self {
        poll: Duration::from_millis(150),
        write: Duration::from_millis(100),
    };
    /// For runs that mostly wait for timers, so that many can share a core.
    pub(crate) const SLOW: Self = Self {
        poll: Duration::from_secs(2),
        write: Duration::from_secs(1),
    };
}

/// Threads that poll and write until they are told to stop.
pub(crate) struct BackgroundThreads {
    pollers: Vec<(Sender<()>, JoinHandle<()>)>,
    writers: Vec<(Sender<()>, JoinHandle<Vec<AcknowledgedWrite>>)>,
}

impl BackgroundThreads {
    pub(crate) fn start(
        run: &NemesisRun<'_>,
        events: &SyncSender<HistoryEvent>,
        pace: Pace,
    ) -> Self {
        let begin = run.begin;
        let watch = |node: &NemesisHost| {
            let ((stop, stopped), events) = (mpsc::channel(), events.clone());
            let (host, socket) = (node.host, node.socket());
            (
                stop,
                thread::spawn(move || watch(host, &socket, begin, pace.poll, &stopped, &events)),
            )
        };
        let write = |node: &NemesisHost| {
            let ((stop, stopped), host) = (mpsc::channel(), node.host);
            (
                stop,
                thread::spawn(move || writes::write(host, begin, pace.write, &stopped)),
            )
        };
        Self {
            pollers: run.nodes.iter().map(watch).collect(),
            writers: run.nodes.iter().map(write).collect(),
        }
    }

    pub(crate) fn stop(self) -> Vec<AcknowledgedWrite> {
        let (stops, watching): (Vec<_>, Vec<_>) = self.pollers.into_iter().unzip();
        drop(stops);
        let (stops, writing): (Vec<_>, Vec<_>) = self.writers.into_iter().unzip();
        drop(stops);
        watching
            .into_iter()
            .for_each(|thread| thread.join().unwrap());
        let mut writes: Vec<AcknowledgedWrite> = writing
            .into_iter()
            .flat_map(|thread| thread.join().unwrap())
            .collect();
        writes.sort_by_key(|write| write.at);
        writes
    }
}

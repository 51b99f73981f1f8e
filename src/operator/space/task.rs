//! Watches the local server's database, and carries out the decisions of the [`Defragmenter`].

use std::{sync::Arc, time::Duration};

use chronik_core::{
    defrag::{self, Database, Defragmenter, Inputs, Method},
    planner::POLL_INTERVAL,
};
use tokio::time::sleep;

use crate::{
    handle::{Handle, live_config::LiveConfig},
    os::clock::now,
    servers::{Fault, capabilities::Defrag},
};

/// The metrics are a large page, so they are read only once in this many polls while all is well.
const IDLE_POLLS: u32 = 5;
/// From this share of the quota on, they are read at every poll.
const WATCHED_PERCENT: u64 = 25;
/// The interval around a turn, for which other hosts may be waiting.
const TURN_INTERVAL: Duration = Duration::from_millis(250);

struct DatabaseWatch {
    server: Arc<dyn Defrag>,
    handle: Handle,
    configuration: LiveConfig,
}

/// Returns at once unless the server can be defragmented.
pub(crate) async fn watch(handle: Handle, configuration: LiveConfig) {
    let config = configuration.now().config.clone();
    let Some(server) = config
        .server
        .as_ref()
        .and_then(|it| it.defrag(&config.server_tls))
    else {
        return;
    };
    let watch = DatabaseWatch {
        server,
        handle,
        configuration,
    };
    loop {
        watch.pause().await;
        if let Some(method) = watch.observe().await {
            watch.defragment(method).await;
        }
    }
}

impl DatabaseWatch {
    /// Waits until the next reading is due.
    async fn pause(&self) {
        let (start, state) = (now(), &self.handle.operator);
        loop {
            sleep(if state.space.defragmenter().wants_turn() {
                TURN_INTERVAL
            } else {
                POLL_INTERVAL
            })
            .await;
            self.update(|_| ());
            let is_quiet =
                |it: Database| !it.is_defragmenting && it.percent() < Some(WATCHED_PERCENT);
            let is_calm = self.database().is_some_and(is_quiet)
                && state
                    .repair
                    .get()
                    .verdict
                    .current
                    .as_ref()
                    .is_some_and(|(it, _)| it.is_writable)
                && self
                    .handle
                    .snapshot()
                    .server
                    .as_ref()
                    .is_some_and(|it| it.answers);
            if state.turns.turn().is_granted(defrag::OWNER)
                || now() >= start + POLL_INTERVAL * if is_calm { IDLE_POLLS } else { 1 }
            {
                return;
            }
        }
    }

    async fn observe(&self) -> Option<Method> {
        let (turn, repair) = (
            self.handle.operator.turns.turn(),
            self.handle.operator.repair.get(),
        );
        let reading = self.server.read().await;
        let launcher = self.handle.operator.space.launcher().launcher(now());
        let inputs = Inputs {
            me: self.handle.snapshot().about.id,
            is_enabled: self.configuration.now().config.flags.auto_defrag,
            has_turn: reading.is_ok() && turn.is_granted(defrag::OWNER),
            database: match reading {
                // A compaction that waits for a defragmentation blocks the metrics too.
                Err(error) if matches!(error.fault, Fault::Silent(_)) => {
                    self.database().filter(|it| it.is_defragmenting)
                }
                reading => reading.ok(),
            },
            launcher: launcher.as_ref(),
            verdict: repair.verdict.current.as_ref().map(|(verdict, _)| verdict),
            now: now(),
        };
        let mut method = None;
        self.update(|it| method = it.advance(&inputs));
        method
    }

    async fn defragment(&self, method: Method) {
        let (
            start,
            Database {
                file_bytes,
                used_bytes,
                ..
            },
        ) = (now(), self.database().unwrap_or_default());
        tracing::info!(file_bytes, used_bytes, "defragmenting the database");
        let result = match method {
            Method::Online => self
                .server
                .defragment()
                .await
                .map_err(|error| error.to_string()),
            Method::Offline => self.order_launcher().await,
        };
        match &result {
            Ok(()) => tracing::info!(took = ?now() - start, "defragmented the database"),
            Err(error) => tracing::warn!(error, "cannot defragment the database"),
        }
        self.update(|it| it.finish(result, now()));
    }

    async fn order_launcher(&self) -> Result<(), String> {
        let (link, mut result) = (&self.handle.operator.space.launcher, None);
        link.send_modify(|it| it.order_defrag());
        loop {
            sleep(TURN_INTERVAL).await;
            link.send_modify(|it| result = it.poll_result(now()));
            if let Some(result) = result {
                return result;
            }
        }
    }

    fn database(&self) -> Option<Database> {
        self.handle.operator.space.defragmenter().database()
    }

    fn update(&self, change: impl FnOnce(&mut Defragmenter)) {
        let (snapshot, state) = (self.handle.snapshot(), &self.handle.operator);
        let is_needed = state
            .repair
            .get()
            .shared
            .depends_on(snapshot.about.id, &snapshot.membership);
        state.space.defragmenter.update(|defragmenter| {
            change(defragmenter);
            state
                .turns
                .follow_defragmenter(defragmenter, is_needed, now());
        });
    }
}

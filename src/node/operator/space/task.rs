//! Watches the local server's database, and carries out the decisions of the [`Defragmenter`].

use std::{sync::Arc, time::Duration};

use chronik_os::clock::now;
use chronik_rules::{
    defrag::{self, Database, Defragmenter, Inputs, Method},
    planner::POLL_INTERVAL,
};
use chronik_servers::{Fault, capabilities::Defrag};
use tokio::time::sleep;

use crate::handle::{Handle, live_config::LiveConfig};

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

/// Reads the database's size at intervals, and defragments it when that is due. Returns at once unless the server can
/// be defragmented. The readings continue without `--auto-defrag`.
pub(crate) async fn watch(handle: Handle, configuration: LiveConfig) {
    let config = configuration.now().config.clone();
    let Some(server) = config
        .server
        .as_ref()
        .and_then(|server| server.defrag(&config.server_tls))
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
    /// Waits until the next reading is due, which is sooner once this host has its maintenance turn. That is the
    /// planner's permission for one host at a time to pause its server.
    async fn pause(&self) {
        let start = now();
        let state = &self.handle.operator;

        loop {
            let wants_turn = state.space.defragmenter().wants_turn();
            sleep(if wants_turn {
                TURN_INTERVAL
            } else {
                POLL_INTERVAL
            })
            .await;
            // Without a change, this only keeps the maintenance turn up to date.
            self.update(|_| ());

            let polls = if self.is_calm() { IDLE_POLLS } else { 1 };
            let has_turn = state.turns.turn().is_granted(defrag::OWNER);
            if has_turn || now() >= start + POLL_INTERVAL * polls {
                return;
            }
        }
    }

    /// Returns true if the database has been read, is far from its quota and is not being defragmented, the planner's
    /// latest verdict says that writes commit, and the server responds.
    fn is_calm(&self) -> bool {
        let Some(database) = self.database() else {
            return false;
        };
        let is_filling = database
            .percent()
            .is_some_and(|percent| percent >= WATCHED_PERCENT);
        if database.is_defragmenting || is_filling {
            return false;
        }

        let repair = self.handle.operator.repair.get();
        let is_writable = repair
            .verdict
            .current
            .as_ref()
            .is_some_and(|(verdict, _)| verdict.is_writable);
        let snapshot = self.handle.snapshot();
        is_writable
            && snapshot
                .server
                .as_ref()
                .is_some_and(|server| server.answers)
    }

    /// Reads the database's size, and passes it to the defragmenter. Returns the method if it is time to defragment.
    async fn observe(&self) -> Option<Method> {
        let turn = self.handle.operator.turns.turn();
        let repair = self.handle.operator.repair.get();
        let reading = self.server.read().await;
        let launcher = self.handle.operator.space.launcher().launcher(now());

        // `turn` was copied before the reading, so a reading that counts for the turn is never older than its grant.
        let has_turn = reading.is_ok() && turn.is_granted(defrag::OWNER);
        let database = match reading {
            // A compaction that waits for a defragmentation blocks the metrics too. So after a timeout, the last
            // reading is kept if it shows a defragmentation.
            Err(error) if matches!(error.fault, Fault::Silent(_)) => {
                self.database().filter(|last| last.is_defragmenting)
            }
            reading => reading.ok(),
        };
        let inputs = Inputs {
            me: self.handle.snapshot().about.id,
            is_enabled: self.configuration.now().config.auto_defrag,
            has_turn,
            database,
            launcher: launcher.as_ref(),
            verdict: repair.verdict.current.as_ref().map(|(verdict, _)| verdict),
            now: now(),
        };

        let mut method = None;
        self.update(|defragmenter| method = defragmenter.advance(&inputs));
        method
    }

    /// Defragments a voter online or a learner offline, as `method` says, and reports the result to the defragmenter.
    /// That ends the attempt, and after a failure delays the next one.
    async fn defragment(&self, method: Method) {
        let start = now();
        let Database {
            file_bytes,
            used_bytes,
            ..
        } = self.database().unwrap_or_default();
        tracing::info!(file_bytes, used_bytes, "defragmenting the database");

        let result = match method {
            Method::Online => self
                .server
                .defragment()
                .await
                .map_err(|error| error.to_string()),
            // An offline defragmentation needs the server stopped, which only `exec` can do.
            Method::Offline => self.order_launcher().await,
        };

        match &result {
            Ok(()) => tracing::info!(took = ?now() - start, "defragmented the database"),
            Err(error) => tracing::warn!(error, "cannot defragment the database"),
        }
        self.update(|defragmenter| defragmenter.finish(result, now()));
    }

    /// Asks `exec` to defragment the stopped server's database, and waits for the result.
    async fn order_launcher(&self) -> Result<(), String> {
        let link = &self.handle.operator.space.launcher;
        link.send_modify(|launcher| launcher.order_defrag());

        loop {
            sleep(TURN_INTERVAL).await;
            let mut result = None;
            link.send_modify(|launcher| result = launcher.poll_result(now()));
            if let Some(result) = result {
                return result;
            }
        }
    }

    fn database(&self) -> Option<Database> {
        self.handle.operator.space.defragmenter().database()
    }

    /// Applies `change` to the defragmenter, and makes this host's maintenance turn follow the result.
    fn update(&self, change: impl FnOnce(&mut Defragmenter)) {
        let snapshot = self.handle.snapshot();
        let state = &self.handle.operator;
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

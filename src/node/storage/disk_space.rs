//! Describes the space on this host's volumes, and what the agent and `exec` tell each other about it.

use std::{
    collections::BTreeMap,
    path::{self, Path},
    time::{Duration, Instant},
};

use chronik_rules::defrag::Launcher;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// A volume with this much room is not nearly full, however large it is.
const AMPLE_BYTES: u64 = 1 << 30;
/// How long a report holds. It is repeated every second.
const REPORT_TTL: Duration = Duration::from_secs(15);

/// The sizes in bytes of the copies that were moved aside, by path.
pub type OldCopies = BTreeMap<String, u64>;

/// The space on the volume of one directory.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct VolumeSpace {
    /// The directory's absolute path.
    pub(crate) path: String,
    /// The space that an unprivileged process can still use.
    pub(crate) free_bytes: u64,
    /// The size of the volume.
    pub(crate) size_bytes: u64,
}

/// The request of `PUT /v1/server/space`.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct SpaceReport {
    /// The server's data directory, and then any log directory.
    pub volumes: Vec<VolumeSpace>,
    /// The sizes in bytes of the copies that were moved aside, by path; null if they were not listed this time.
    pub old_copies: Option<OldCopies>,
    /// The size of the files in those directories, without the old copies. It is measured every 10 s.
    pub stored_bytes: Option<u64>,
    /// How far the launcher has got with a defragmentation; null if it has not begun one.
    pub defrag: Option<DefragStage>,
    /// The reason why the defragmentation has failed, or why one would.
    pub error: Option<String>,
}

/// The progress of a launcher's defragmentation.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum DefragStage {
    /// The server is stopped, and the tool runs.
    Running,
    /// The tool has exited.
    Finished,
}

/// The response to `PUT /v1/server/space`.
#[derive(Debug, Default, Serialize, Deserialize, JsonSchema)]
pub struct SpaceInstruction {
    /// True if the launcher must stop the server, defragment its database and start it again.
    pub defragment: bool,
}

/// The exchange with `exec`. It changes every second, so it is kept apart from the state that wakes other tasks.
#[derive(Debug, Default)]
pub(crate) struct LauncherSpace {
    report: Option<(Instant, SpaceReport)>,
    pub(crate) old_copies: OldCopies,
    order: Order,
}

/// The order to defragment the stopped server.
#[derive(Debug, Default, PartialEq, Eq)]
enum Order {
    #[default]
    None,
    /// It waits for the next report, whose response carries it.
    Pending,
    /// `exec` has received it.
    Delivered,
    Ended(Result<(), String>),
}

impl VolumeSpace {
    /// Returns `None` if `dir` is out of reach, or its file system reports no size.
    pub fn of(dir: &Path) -> Option<Self> {
        let space = rustix::fs::statvfs(dir)
            .ok()
            .filter(|space| space.f_blocks > 0)?;
        Some(Self {
            path: path::absolute(dir).ok()?.display().to_string(),
            free_bytes: space.f_bavail.saturating_mul(space.f_frsize),
            size_bytes: space.f_blocks.saturating_mul(space.f_frsize),
        })
    }

    /// The alert `ChronikAgentDiskNearlyFull` has the same thresholds.
    pub(crate) fn is_nearly_full(&self) -> bool {
        self.free_bytes < AMPLE_BYTES.min(self.size_bytes / 10)
    }
}

impl LauncherSpace {
    /// Stores a report from `exec`, follows the progress of a defragmentation in it, and returns what `exec` must do.
    pub(crate) fn handle_report(
        &mut self,
        mut report: SpaceReport,
        now: Instant,
    ) -> SpaceInstruction {
        // An order is sent only once. The report that fetches it predates it, so only later ones show its progress.
        let defragment = self.order == Order::Pending;
        if defragment {
            self.order = Order::Delivered;
        } else if self.order == Order::Delivered {
            self.order = match report.defrag {
                Some(DefragStage::Running) => Order::Delivered,
                Some(DefragStage::Finished) => match report.error.take() {
                    Some(error) => Order::Ended(Err(error)),
                    None => Order::Ended(Ok(())),
                },
                // `exec` sends its ordinary reports again without a result, as after a restart or a lost message.
                None => Order::Ended(Err("`exec` was interrupted".to_owned())),
            };
        }

        if let Some(copies) = report.old_copies.take() {
            self.old_copies = copies;
        }
        self.report = Some((now, report));
        SpaceInstruction { defragment }
    }

    pub(crate) fn report(&self, now: Instant) -> Option<&SpaceReport> {
        self.report
            .as_ref()
            .filter(|(at, _)| now < *at + REPORT_TTL)
            .map(|(_, report)| report)
    }

    pub(crate) fn launcher(&self, now: Instant) -> Option<Launcher> {
        let report = self.report(now)?;
        Some(Launcher {
            free_bytes: report.volumes.first()?.free_bytes,
            tool_error: report.error.clone(),
            is_defragmenting: report.defrag == Some(DefragStage::Running),
        })
    }

    pub(crate) fn order_defrag(&mut self) {
        self.order = Order::Pending;
    }

    /// Returns the result of the order once there is one, and then withdraws the order.
    pub(crate) fn poll_result(&mut self, now: Instant) -> Option<Result<(), String>> {
        let result = if let Order::Ended(result) = &self.order {
            result.clone()
        } else if self.report(now).is_none() {
            Err("`exec` has stopped reporting".to_owned())
        } else {
            return None;
        };

        self.order = Order::None;
        Some(result)
    }
}

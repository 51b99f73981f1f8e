//! Follows the attempts at each step, so that one which keeps failing is reported and does not hold up its own remedy.

use std::{
    fmt,
    ops::Range,
    time::{Duration, Instant},
};

use crate::admission::{Change, Scheduled};

/// Time after which a step that is still being attempted counts as failing. etcd routinely refuses changes for five
/// seconds after a member connects.
const FAILING_AFTER: Duration = Duration::from_secs(10);
/// Time without another attempt after which a step that is not scheduled counts as no longer wanted.
const FORGET_AFTER: Duration = Duration::from_secs(20);
/// The most steps that are followed. That is enough for every member of a large cluster to have a new address.
const MAX_STEPS: usize = 16;
/// The most bytes of an error that are kept. The verdict carries them to every agent, and a hook may print anything.
const MAX_ERROR_BYTES: usize = 512;

const NO_EFFECT: &str = "the server accepts the request, but nothing changes";

/// Something that an agent asks its server to do until it has happened.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum AwaitedStep {
    /// A membership change.
    Change(Change),
    /// The transfer of the leadership before the leader's maintenance turn.
    HandOver,
    /// The end of a full database's alarm.
    ClearAlarm,
    /// The restoration of missing replicas.
    RestoreReplicas,
}

/// Why an attempt has failed.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct StepError {
    /// The server's or the driver's words.
    pub message: String,
    /// True if no retry can succeed, as with a missing password. Such an error is reported at once.
    pub needs_operator: bool,
}

/// The recent attempts of one agent.
#[derive(Debug, Default)]
pub struct Attempts(Vec<Series>);

/// The consecutive attempts at one step.
#[derive(Debug)]
struct Series {
    step: AwaitedStep,
    /// From the start of the first attempt to the end of the last.
    time: Range<Instant>,
    is_repeated: bool,
    /// `None` if the server has accepted the last attempt.
    error: Option<StepError>,
}

impl Attempts {
    /// Records an attempt at `step` that took `time`.
    pub fn record(
        &mut self,
        step: AwaitedStep,
        result: Result<(), StepError>,
        mut time: Range<Instant>,
    ) {
        let position = self.0.iter().position(|series| series.step == step);
        let earlier = position.map(|position| self.0.remove(position));

        // These two are repeated as a matter of course, so only an error says that they fail.
        let is_routine = matches!(step, AwaitedStep::ClearAlarm | AwaitedStep::RestoreReplicas);
        if is_routine && result.is_ok() {
            return;
        }

        // A step that is accepted at last gets the usual time to take effect.
        let earlier = earlier.filter(|earlier| result.is_err() || earlier.error.is_none());
        if let Some(earlier) = &earlier {
            time.start = earlier.time.start;
        }

        let series = Series {
            step,
            time,
            is_repeated: earlier.is_some(),
            error: result.err().map(StepError::into_bounded),
        };
        self.0.insert(position.unwrap_or(self.0.len()), series);
        if self.0.len() > MAX_STEPS {
            self.0.remove(0);
        }
    }

    /// Describes the failure of `step`, if it keeps failing.
    pub fn problem(&self, step: &AwaitedStep) -> Option<String> {
        self.find(step)?.problem()
    }

    /// Describes a membership change that the server keeps refusing.
    pub fn refused_change(&self) -> Option<String> {
        self.0
            .iter()
            .filter(|series| matches!(series.step, AwaitedStep::Change(_)))
            .filter(|series| series.error.is_some())
            .find_map(Series::problem)
    }

    /// Returns the steps that keep failing, each with its description.
    pub(super) fn failing(&self) -> impl Iterator<Item = (&AwaitedStep, String)> {
        self.0
            .iter()
            .filter_map(|series| Some((&series.step, series.problem()?)))
    }

    /// Forgets the steps that have taken effect or are no longer attempted. `may_be_wanted` rules out the others.
    pub(super) fn forget_finished(
        &mut self,
        schedule: &[Scheduled],
        may_be_wanted: impl Fn(&AwaitedStep) -> bool,
        now: Instant,
    ) {
        self.0.retain(|series| {
            let is_recent = now < series.time.end + FORGET_AFTER;
            let is_open = match &series.step {
                AwaitedStep::Change(change) => {
                    // A change that an operator has requested is not in the schedule.
                    let is_scheduled = schedule.iter().any(|it| it.candidate.change == *change);
                    is_scheduled || (is_recent && series.error.is_some())
                }
                AwaitedStep::HandOver | AwaitedStep::ClearAlarm | AwaitedStep::RestoreReplicas => {
                    is_recent
                }
            };
            is_open && may_be_wanted(&series.step)
        });
    }

    /// Returns the change to attempt among those that are `due`, which are in order of preference.
    ///
    /// An address update that keeps failing takes turns with the next change, which may be the removal of a dead member
    /// that has the address. No other change gives way, because those after it may count on its success.
    pub(super) fn choose<'a>(&self, due: &'a [Scheduled]) -> Option<&'a Scheduled> {
        let mut contenders = Vec::new();
        for scheduled in due {
            let change = &scheduled.candidate.change;
            let series = self.find(&AwaitedStep::Change(change.clone()));
            contenders.push((scheduled, series.map(|series| series.time.end)));

            let is_move = matches!(change, Change::UpdateAddress { .. });
            if !is_move || !series.is_some_and(Series::is_failing) {
                break;
            }
        }

        // A change that has not been attempted has no time, and `None` sorts first.
        let (scheduled, _) = contenders
            .into_iter()
            .min_by_key(|(_, attempted_at)| *attempted_at)?;
        Some(scheduled)
    }

    fn find(&self, step: &AwaitedStep) -> Option<&Series> {
        self.0.iter().find(|series| series.step == *step)
    }
}

impl Series {
    fn is_failing(&self) -> bool {
        let has_lasted = self.time.end >= self.time.start + FAILING_AFTER;
        match &self.error {
            Some(error) => has_lasted || error.needs_operator,
            None => has_lasted && self.is_repeated,
        }
    }

    fn problem(&self) -> Option<String> {
        if !self.is_failing() {
            return None;
        }

        let error = self.error.as_ref();
        let why = error.map_or(NO_EFFECT, |error| error.message.as_str());
        Some(format!("the leader cannot {}: {why}", self.step))
    }
}

impl StepError {
    fn into_bounded(self) -> Self {
        let mut message = self.message.replace(char::is_control, " ");
        message.truncate(message.floor_char_boundary(MAX_ERROR_BYTES));
        Self { message, ..self }
    }
}

impl fmt::Display for AwaitedStep {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Change(change) => write!(f, "{change}"),
            Self::HandOver => f.write_str("transfer its leadership"),
            Self::ClearAlarm => f.write_str("clear the NOSPACE alarm"),
            Self::RestoreReplicas => f.write_str("restore the replicas"),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const STEP: AwaitedStep = AwaitedStep::HandOver;

    #[test]
    fn error_is_reported_once_it_has_lasted_and_until_the_step_is_accepted() {
        let start = start();
        let later = start + FAILING_AFTER;
        let mut attempts = Attempts::default();

        attempts.record(STEP, Err(error("busy")), start..start);
        assert_eq!(attempts.problem(&STEP), None);

        attempts.record(STEP, Err(error("still busy")), later..later);
        assert_eq!(
            attempts.problem(&STEP).as_deref(),
            Some("the leader cannot transfer its leadership: still busy")
        );

        attempts.record(STEP, Ok(()), later..later);
        assert_eq!(attempts.problem(&STEP), None);
    }

    #[test]
    fn slow_success_is_no_failure_but_a_slow_error_is() {
        let start = start();
        for (result, is_reported) in [(Ok(()), false), (Err(error("timed out")), true)] {
            let mut attempts = Attempts::default();

            attempts.record(STEP, result, start..start + FAILING_AFTER);

            assert_eq!(attempts.problem(&STEP).is_some(), is_reported);
        }
    }

    #[test]
    fn repeated_restoration_of_replicas_is_no_failure() {
        let start = start();
        let mut attempts = Attempts::default();

        for at in [start, start + FAILING_AFTER] {
            attempts.record(AwaitedStep::RestoreReplicas, Ok(()), at..at);
        }

        assert_eq!(attempts.failing().count(), 0);
    }

    #[test]
    fn error_that_needs_an_operator_is_reported_at_once_in_one_short_line() {
        let start = start();
        let error = StepError {
            message: "a\n".repeat(MAX_ERROR_BYTES),
            needs_operator: true,
        };
        let mut attempts = Attempts::default();

        attempts.record(STEP, Err(error), start..start);

        let shortened = "a ".repeat(MAX_ERROR_BYTES / 2);
        let expected = format!("the leader cannot {STEP}: {shortened}");
        assert_eq!(attempts.problem(&STEP), Some(expected));
    }

    #[test]
    fn step_that_is_no_longer_attempted_is_forgotten() {
        let start = start();
        let end = start + FAILING_AFTER;
        let mut attempts = Attempts::default();
        attempts.record(STEP, Err(error("busy")), start..end);

        attempts.forget_finished(&[], |_| true, end + FORGET_AFTER / 2);
        assert_eq!(attempts.failing().count(), 1);

        attempts.forget_finished(&[], |_| true, end + FORGET_AFTER);
        assert_eq!(attempts.failing().count(), 0);
    }

    fn error(message: &str) -> StepError {
        StepError {
            message: message.to_owned(),
            needs_operator: false,
        }
    }

    #[expect(
        clippy::disallowed_methods,
        reason = "tests need an arbitrary start time"
    )]
    fn start() -> Instant {
        Instant::now()
    }
}

//! Summarises repeated measurements, some of which may have been stopped at a time limit.

use std::fmt;

/// One measured value.
#[derive(Debug, Clone, Copy)]
pub(super) struct Sample {
    pub(super) value: f64,
    /// True if the measurement was stopped, so that `value` is only a lower bound.
    pub(super) censored: bool,
}

impl Sample {
    pub(super) fn exact(value: f64) -> Self {
        Self {
            value,
            censored: false,
        }
    }
}

impl fmt::Display for Sample {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            f,
            "{}{}",
            if self.censored { "over " } else { "" },
            format_number(self.value)
        )
    }
}

/// The median and the worst of several samples, a single sample, or nothing.
#[derive(Debug)]
pub(super) struct Summary(Vec<Sample>);

impl Summary {
    pub(super) fn of(samples: impl Iterator<Item = Sample>) -> Self {
        let mut samples: Vec<_> = samples.collect();
        samples.sort_by(|a, b| {
            a.censored
                .cmp(&b.censored)
                .then(a.value.total_cmp(&b.value))
        });
        if let all @ [_, .., worst] = samples.as_slice() {
            let (low, high) = (all[(all.len() - 1) / 2], all[all.len() / 2]);
            let median = Sample {
                value: f64::midpoint(low.value, high.value),
                censored: high.censored,
            };
            return Self(vec![median, *worst]);
        }
        Self(samples)
    }

    /// Divides median by median and worst by worst, up to the first divisor that is zero or censored.
    pub(super) fn ratio_to(&self, other: &Self) -> Self {
        let pairs = self
            .0
            .iter()
            .zip(&other.0)
            .take_while(|(_, by)| !by.censored && by.value > 0.0);
        Self(
            pairs
                .map(|(sample, by)| Sample {
                    value: sample.value / by.value,
                    ..*sample
                })
                .collect(),
        )
    }
}

impl fmt::Display for Summary {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.0.as_slice() {
            [] => f.write_str("-"),
            [only] => write!(f, "{only}"),
            [median, .., worst] => write!(f, "{median} / {worst}"),
        }
    }
}

/// Formats a number with about three significant digits. Whole numbers have no decimals.
pub(super) fn format_number(value: f64) -> String {
    let decimals = match value {
        _ if value.fract() == 0.0 => 0,
        100.0.. => 0,
        10.0.. => 1,
        1.0.. => 2,
        _ => 3,
    };
    format!("{value:.decimals$}")
}

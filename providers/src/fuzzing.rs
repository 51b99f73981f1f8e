//! Implements the fuzz targets in `fuzz/`: spec parsing, and the handling of DNS and EC2 responses. Compiled only for
//! fuzzing and tests; not part of the library's API.

#[cfg(test)]
#[path = "../../fuzz/replay.rs"]
mod replay;

#[cfg(feature = "aws")]
use crate::aws;
#[cfg(feature = "dns")]
use crate::dns;
use crate::{
    registry::Spec,
    seeds::{DiscoverError, Seeds},
    spec::{REDACTED, error::SpecError},
};

/// A fuzz target: a function that takes one input and panics if it finds a bug.
pub type Target = fn(&[u8]);

/// All fuzz targets, each with the name of its corpus.
pub const TARGETS: &[(&str, Target)] = &[
    ("spec", spec),
    #[cfg(feature = "dns")]
    ("dns", dns),
    #[cfg(feature = "aws")]
    ("ec2", ec2),
];

/// Fuzzes spec parsing. Asserts that a valid spec survives printing and reparsing unless it contains a secret, and that
/// an error has a message and a column within the input.
pub fn spec(data: &[u8]) {
    let Ok(text) = std::str::from_utf8(data) else {
        return;
    };
    match Spec::parse(text) {
        Ok(spec) => {
            let printed = spec.to_string();
            match Spec::parse(&printed) {
                Ok(again) => assert!(again == spec && again.to_string() == printed, "{printed}"),
                Err(error) => assert!(printed.contains(REDACTED), "{printed}: {error}"),
            }
        }
        Err(error) => assert!(!error.to_string().is_empty() && has_valid_column(&error, text)),
    }
}

fn has_valid_column(error: &SpecError, text: &str) -> bool {
    let SpecError::Grammar { column, .. } = error else {
        return true;
    };
    (1..=text.chars().count() + 1).contains(column)
}

/// Asserts that each warning or error of a poll is a single line of bounded length, whatever the response contained.
#[cfg_attr(
    not(any(feature = "dns", feature = "aws")),
    expect(dead_code, reason = "only dns and aws parse responses")
)]
fn assert_lines(answer: &Result<Seeds, DiscoverError>) {
    let is_line =
        |text: &str| !text.is_empty() && !text.contains(char::is_control) && text.len() < 16_384;
    match answer {
        Ok(seeds) => seeds
            .warnings
            .iter()
            .for_each(|warning| assert!(is_line(warning), "{warning:?}")),
        Err(error) => assert!(is_line(&error.message), "{error:?}"),
    }
}

/// Fuzzes DNS response handling: an SRV lookup if the first byte is odd, and a host lookup otherwise.
#[cfg(feature = "dns")]
pub fn dns(data: &[u8]) {
    let (kind, answers) = match data {
        [first, rest @ ..] if first % 2 == 1 => (dns::fuzzing::FuzzLookupKind::Service, rest),
        [_, rest @ ..] => (dns::fuzzing::FuzzLookupKind::Host, rest),
        [] => (dns::fuzzing::FuzzLookupKind::Host, data),
    };
    assert_lines(&dns::fuzzing::look_up_with_responses(kind, answers));
}

/// Fuzzes EC2 response handling, with pages separated by zero bytes. Also parses the whole input as ECS task metadata.
#[cfg(feature = "aws")]
pub fn ec2(data: &[u8]) {
    assert_lines(&aws::fuzzing::poll_with_responses(data));
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn fuzz_targets_pass_on_corpus_and_mutations() {
        // Each target runs on the inputs in `fuzz/corpus/NAME` and on seeded mutations of them. The replay fails if the
        // target panics or is too slow on any input.
        for (corpus_name, fuzz_target) in TARGETS {
            replay::replay(corpus_name, *fuzz_target);
        }
    }
}

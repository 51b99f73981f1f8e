//! Network coordinates: points in a space in which distance is round-trip time.

use std::time::Duration;

/// Number of Euclidean dimensions, not counting the height. Three dimensions plus a height model Internet latencies
/// about as well as more dimensions do (Dabek et al., "Vivaldi", SIGCOMM 2004, section 5.4).
pub const DIMENSIONS: usize = 3;

/// Maximum distance from the origin along any axis, in microseconds. A round trip halfway around the world takes a
/// tenth of this.
const MAX_DISTANCE_US: i32 = 2_000_000;
/// Resolution of the height in microseconds, chosen so that it fits in two bytes. This allows an access link latency of
/// up to 655 ms.
const HEIGHT_UNIT_US: u32 = 10;
/// Scale factor of the error estimate, chosen so that it fits in one byte.
const ERROR_UNITS: f64 = 255.0;
const US_PER_SECOND: f64 = 1e6;

/// A node's Vivaldi network coordinate, as gossiped and displayed. Two coordinates give an estimate of the round-trip
/// time between their nodes. The fields are integers, so no value can be infinite or NaN.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Coordinate {
    position_us: [i32; DIMENSIONS],
    height_units: u16,
    error_units: u8,
}

/// The error returned for a coordinate that is not finite or is out of range.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error(
    "invalid network coordinate (used to estimate round-trip times): not finite, or over 2 s from the origin"
)]
pub struct ImpossibleCoordinate;

impl Coordinate {
    /// Length of [`Self::to_bytes`], in bytes.
    pub const LEN: usize = DIMENSIONS * 3 + 2 + 1;

    /// Creates a coordinate from a position and a height, both in seconds. `error` is the expected error of its
    /// estimates, as a fraction of the round-trip time.
    ///
    /// # Errors
    /// Fails if a value is not finite or is out of range.
    pub fn new(
        position: [f64; DIMENSIONS],
        height: f64,
        error: f64,
    ) -> Result<Self, ImpossibleCoordinate> {
        let position_us = position.map(|seconds| seconds * US_PER_SECOND);
        let height_units = height * US_PER_SECOND / f64::from(HEIGHT_UNIT_US);

        // NaN fails every range check.
        let is_position_valid = position_us
            .iter()
            .all(|us| us.abs() <= f64::from(MAX_DISTANCE_US));
        let is_height_valid = (0.0..=f64::from(u16::MAX)).contains(&height_units);
        let is_error_valid = (0.0..=1.0).contains(&error);
        if !is_position_valid || !is_height_valid || !is_error_valid {
            return Err(ImpossibleCoordinate);
        }

        #[expect(
            clippy::cast_possible_truncation,
            clippy::cast_sign_loss,
            reason = "the ranges are checked"
        )]
        Ok(Self {
            position_us: position_us.map(|us| us.round() as i32),
            height_units: height_units.round() as u16,
            error_units: (error * ERROR_UNITS).round() as u8,
        })
    }

    /// Returns the position along each axis, in seconds.
    pub fn position(&self) -> [f64; DIMENSIONS] {
        self.position_us.map(|us| f64::from(us) / US_PER_SECOND)
    }

    /// Returns the height in seconds: the latency between the node and the network core, which is added to each of its
    /// round trips.
    pub fn height(&self) -> f64 {
        f64::from(self.height_units) * f64::from(HEIGHT_UNIT_US) / US_PER_SECOND
    }

    /// Returns the node's own estimate of its coordinate's error, as a fraction of the round-trip time. It is 1 if the
    /// node has no measurements.
    pub fn error(&self) -> f64 {
        f64::from(self.error_units) / ERROR_UNITS
    }

    /// Returns the estimated round-trip time between the two nodes.
    pub fn round_trip(&self, other: &Self) -> Duration {
        let separation = distance(&self.position(), &other.position());
        Duration::from_secs_f64(separation + self.height() + other.height())
    }

    /// Encodes the coordinate compactly: three bytes per dimension, two for the height and one for the error.
    pub fn to_bytes(&self) -> [u8; Self::LEN] {
        let [[_, a, b, c], [_, d, e, f], [_, g, h, i]] = self.position_us.map(i32::to_be_bytes);
        let [high, low] = self.height_units.to_be_bytes();
        [a, b, c, d, e, f, g, h, i, high, low, self.error_units]
    }

    /// Decodes the output of [`Self::to_bytes`].
    ///
    /// # Errors
    /// Fails if the coordinate is too far from the origin.
    pub fn from_bytes(bytes: &[u8; Self::LEN]) -> Result<Self, ImpossibleCoordinate> {
        let [a, b, c, d, e, f, g, h, i, high, low, error_units] = *bytes;
        // The arithmetic shift sign-extends each 24-bit value.
        let position_us = [[a, b, c], [d, e, f], [g, h, i]]
            .map(|[a, b, c]| i32::from_be_bytes([a, b, c, 0]) >> 8);
        if position_us.iter().any(|us| us.abs() > MAX_DISTANCE_US) {
            return Err(ImpossibleCoordinate);
        }
        Ok(Self {
            position_us,
            height_units: u16::from_be_bytes([high, low]),
            error_units,
        })
    }
}

/// Returns the Euclidean distance between two positions, in seconds.
pub fn distance(one: &[f64; DIMENSIONS], other: &[f64; DIMENSIONS]) -> f64 {
    one.iter()
        .zip(other)
        .map(|(a, b)| (a - b).powi(2))
        .sum::<f64>()
        .sqrt()
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn arbitrary_bytes_round_trip_or_are_rejected(bytes: [u8; Coordinate::LEN]) {
            match Coordinate::from_bytes(&bytes) {
                Ok(coordinate) => {
                    prop_assert_eq!(coordinate.to_bytes(), bytes);

                    let rebuilt = Coordinate::new(coordinate.position(), coordinate.height(), coordinate.error());
                    prop_assert_eq!(rebuilt, Ok(coordinate));

                    // The round trip to itself is twice the height, which is at most 655 ms.
                    prop_assert!(coordinate.round_trip(&coordinate) < Duration::from_secs(2));
                }
                Err(ImpossibleCoordinate) => {
                    // An axis is a signed 24-bit number of microseconds. Beyond two seconds, its top byte is in this range.
                    let is_too_far = |axis: &[u8]| (0x1e..=0xe1).contains(&axis[0]);
                    prop_assert!(bytes.chunks(3).take(3).any(is_too_far));
                }
            }
        }
    }

    /// An axis ranges from -2 to 2 s, the height from 0 to 0.655 s, and the error from 0 to 1.
    #[test]
    fn rejects_non_finite_and_out_of_range_values() {
        let new = |axis, height, error| Coordinate::new([0.0, axis, 0.0], height, error);
        assert!(new(-1.9, 0.6, 1.0).is_ok());

        for axis in [f64::NAN, f64::INFINITY, f64::NEG_INFINITY, 2.1, -2.1, 1e300] {
            assert_eq!(new(axis, 0.0, 0.0), Err(ImpossibleCoordinate), "{axis}");
        }
        for height in [f64::NAN, f64::INFINITY, -0.1, 0.7] {
            assert_eq!(new(0.0, height, 0.0), Err(ImpossibleCoordinate), "{height}");
        }
        for error in [f64::NAN, f64::INFINITY, -0.1, 1.1] {
            assert_eq!(new(0.0, 0.0, error), Err(ImpossibleCoordinate), "{error}");
        }

        // The encoding of an axis, a signed 24-bit number, can exceed that range.
        let highest_x = [0x7f, 0xff, 0xff, 0, 0, 0, 0, 0, 0, 0, 0, 0];
        assert_eq!(
            Coordinate::from_bytes(&highest_x),
            Err(ImpossibleCoordinate)
        );
        let lowest_y = [0, 0, 0, 0x80, 0, 0, 0, 0, 0, 0, 0, 0];
        assert_eq!(Coordinate::from_bytes(&lowest_y), Err(ImpossibleCoordinate));
    }

    #[test]
    fn accepts_coordinate_at_maximum_distance() {
        // The first axis takes three bytes, and all other fields are zero.
        let [_, bytes @ ..] = MAX_DISTANCE_US.to_be_bytes();
        let farthest: Vec<u8> = bytes.into_iter().chain([0; Coordinate::LEN - 3]).collect();

        assert!(Coordinate::from_bytes(farthest.as_slice().try_into().unwrap()).is_ok());
    }

    #[test]
    fn round_trip_is_distance_plus_both_heights() {
        let error = 0.1;
        let at = |position, height| Coordinate::new(position, height, error).unwrap();
        let one = at([0.003, 0.0, 0.0], 0.001);
        let other = at([0.0, -0.004, 0.0], 0.002);

        // The positions are 5 ms apart, and the heights add 1 ms and 2 ms.
        assert_eq!(one.round_trip(&other), Duration::from_millis(8));
        assert_eq!(other.round_trip(&one), Duration::from_millis(8));
    }
}

//! CBOR encoding of requests, replies and metadata. Fields are numbered, and unknown fields are skipped.

use minicbor::{Decode, Encode};

/// An error decoding a frame.
#[derive(Debug, thiserror::Error)]
#[error("cannot be decoded: {0}")]
pub(crate) struct FrameError(String);

impl FrameError {
    pub(crate) fn new(problem: impl Into<String>) -> Self {
        Self(problem.into())
    }
}

/// Decodes a value that this or another version of the agent encoded with `write`.
pub(crate) fn read<'b, T: Decode<'b, ()>>(bytes: &'b [u8]) -> Result<T, FrameError> {
    minicbor::decode(bytes).map_err(|error| FrameError(error.to_string()))
}

/// Encodes a value as CBOR.
pub(crate) fn write<T: Encode<()>>(value: &T) -> Vec<u8> {
    minicbor::to_vec(value).expect("writing to a vector cannot fail")
}

//! See `chronik_node::fuzzing::record`.
#![no_main]

libfuzzer_sys::fuzz_target!(|data: &[u8]| chronik_node::fuzzing::record(data));

//! Provides the fuzz target for state directory records. Built only for fuzzing and tests; the other targets are in the
//! core crate.

#[cfg(test)]
#[path = "../../fuzz/replay.rs"]
mod replay;

/// Parses `data` as a state directory record, both as it is and with a valid checksum added.
pub fn record(data: &[u8]) {
    crate::storage::state_dir::fuzzing::record(data);
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn record_corpus_replays_without_panic() {
        // Parses each input in fuzz/corpus/record, and mutations of them, as a state record. A panic or a slow run
        // fails the test.
        replay::replay("record", record);
    }
}

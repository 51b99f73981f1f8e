//! Processes the bootstrap state machine's inputs: updates the record, queues messages and recomputes the decision.

mod decisions;
mod directives;
mod empty_data;
mod recoveries;
mod server_reports;
mod state_sync;
mod surroundings;

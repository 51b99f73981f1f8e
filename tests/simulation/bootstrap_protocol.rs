//! Simulates many bootstrap state machines over a network that drops, duplicates and reorders messages.

mod cluster;
mod scenario;

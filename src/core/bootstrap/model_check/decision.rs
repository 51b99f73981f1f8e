//! Model check of the decision table for founders: runs the production state machine through every interleaving of
//! three founders of one cluster.
//!
//! A founder's model state ([`state::FounderModelState`]) is small: its start history, whether it knows that the
//! cluster is established, the progress of its check that all founders are empty, its server process and its disk. For
//! each step, [`adapter`] expands that state into a complete [`Bootstrap`](crate::bootstrap::Bootstrap), applies the
//! input through the same calls that the agent uses, and translates the result back. No other module translates. The
//! search therefore covers all of the machine's behaviour except its timers: a wait or a hold may end at any moment.
//! [`state_completeness`] checks the translation against a long-lived machine.
//!
//! Kinds of servers:
//!
//! | kind | behaviour |
//! |---|---|
//! | `E` | started by `exec` |
//! | `p` | reports itself, then polls; loses its id with its data |
//! | `H` | like `p`, but starts on the response to its heartbeat |
//! | `P` | may start on an anonymous response, and reports its data before it votes |
//! | `L` | like `P`, but may vote before its first report; unsafe |
//! | `k` | keeps its id when it loses its data, and reports its data before it votes |
//! | `K` | like `k`, but may vote before it reports its data; unsafe |
//! | `U` | never reports itself; unsafe |
//!
//! A server with a driver is `E` or `p`. An instance may also have readers: people and monitors that request the
//! decision anonymously at any time.

mod adapter;
mod cases;
mod final_outcomes;
mod search;
mod state;
mod state_completeness;
mod transitions;

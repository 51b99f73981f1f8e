//! The exhaustive check of the table of what a founder's server is told: every interleaving of three founders of one cluster, each
//! step of which the shipped machine takes.
//!
//! A founder's state is small ([`founder::Founder`]): its notes, whether it knows that the group exists, its look, its process and
//! its disk. For each step it is translated into a whole [`Bootstrap`](super::Bootstrap) with a real record, real notes and a
//! real look; the input is given to that by the calls that the shell uses, and what it holds afterwards is translated back
//! ([`agent`], the only translation). So the search sees all that the machine does, and none of its clocks: a wait ends, and a hold
//! ends, at any moment. [`conformance`] holds the translation against machines that live on.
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
//! A server with a driver is `E` or `p`. An instance may also have readers: people and monitors that request the decision
//! anonymously at any time.

mod agent;
mod conformance;
mod ends;
mod founder;
mod instances;
mod search;
mod steps;

//! Input handling: the `handle_*` methods turn datagrams, requests, replies and timers into actions for the dispatch
//! loop.

mod datagrams;
mod replies;
mod requests;
mod timers;

//! Migration from `record 1`, the state format in which node ids were random and nothing was signed.
//!
//! A migrated node has a new key, and therefore a new id. Its report carries its former id and the initial
//! configuration that it knew (`origin`). Stored configurations and voter lists may go on using former ids, which are
//! translated when they are read (`former_ids`). Paxos votes are kept, so an unfinished ballot continues under the new
//! ids.

pub(crate) mod former_ids;
pub(crate) mod id_replacement;
mod record;
pub(crate) mod report_fields;

pub use self::record::LegacyRecord;

//! Migration from `record 1`, the state format in which node ids were random and nothing was signed.
//!
//! A migrated node has a new key, and therefore a new id. Its report carries its former id and the initial configuration that it
//! knew (`origin`). Stored configurations and voter lists may go on using former ids, which are translated when they are read
//! (`former_ids`). Paxos votes are kept, so an unfinished ballot continues under the new ids.

pub(super) mod former_ids;
pub(super) mod origin;
pub(super) mod progress;
mod record;

pub use self::record::LegacyRecord;

//! The agent's own files: the state directory, the gossip key file and the API token. Also the free disk space.

pub mod api_token;
pub mod cluster_record;
pub(crate) mod data_dir_record;
pub mod disk_space;
pub(crate) mod drain_record;
pub mod ejected_members;
pub(crate) mod files;
pub(crate) mod held_turn;
pub mod key_file;
pub mod location;
pub(crate) mod membership_history;
pub(crate) mod outlived_voters;
pub(crate) mod peer_ids;
pub(crate) mod plain_gossip;
pub(crate) mod removal_record;
pub(crate) mod server_settings;
pub(crate) mod server_user;
pub mod state_dir;
pub(crate) mod succession_record;
pub(crate) mod tag_records;
pub(crate) mod trusted_ids;
pub(crate) mod user_events;
pub(crate) mod volume_record;

//! Describes the members' services for the configuration, the API and the status. `core/view` decides which are usable.

pub(crate) mod check_announcement;
pub mod check_definition;
pub(crate) mod check_secrets;
pub(crate) mod check_summary;
pub(crate) mod own_checks;
pub mod server_list;
pub(crate) mod stray_hosts;

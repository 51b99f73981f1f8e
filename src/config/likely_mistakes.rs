//! Finds settings that are valid, but probably do not mean what was intended.

use std::time::Duration;

use super::{flags::FLAGS, parsed_settings::ParsedFlags, raw_values::Options};
use crate::servers::ServerFlag;

pub(super) fn find(given: &Options, draft: &ParsedFlags) -> Vec<String> {
    let mut found = Vec::new();
    for flag in FLAGS {
        let Some(raw) = given.get(flag.name) else { continue };
        let mut warn = |problem: &str| found.push(format!("--{}{} {problem}", flag.name, raw.origin()));
        let value = flag.show_parsed(draft).join(",");
        if draft.backup.url.is_none()
            && ["backup-interval", "backup-retention", "backup-compression"].contains(&flag.name)
        {
            warn("has no effect, and no backups are taken: add --backup URL");
        }
        if flag.value_name().starts_with("DURATION") && raw.values.iter().any(|it| it.trim().ends_with('M')) {
            warn(&format!("has the ambiguous unit `M`, and is read as {value}: write `min` or `months`"));
        } else if flag.name == "backup-retention" && draft.backup.retention < Duration::from_hours(1) {
            warn(&format!(
                "is {value}, which is less than an hour: `m` means minutes; for months, write `months`"
            ));
        }
        if flag.name == "server"
            && draft.server.as_ref().is_some_and(ServerFlag::is_api)
            && draft.endpoints.is_empty()
        {
            warn("is api, but the other servers learn no address of this one: add --endpoint NAME=:PORT");
        }
    }
    found
}

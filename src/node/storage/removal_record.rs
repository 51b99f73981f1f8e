//! Records that the local server was removed from its cluster while it was running. Such a removal is deliberate, so
//! the server does not rejoin automatically. The record holds `--voters` at that time, or `null`.

use std::io;

use chronik_rules::admission::VoterCount;

use super::files::REMOVED;
use crate::config::Config;

/// What the record says, for a report of a failed write.
pub(crate) const SUBJECT: &str = "whether its server was removed on request";

pub(crate) fn write(config: &Config) -> io::Result<()> {
    REMOVED.write(&config.state_dir, &config.voters.map(VoterCount::get))?;
    tracing::info!("the local server was removed while running, and will not rejoin automatically");
    Ok(())
}

/// Returns true if a removal is recorded.
pub(crate) fn exists(config: &Config) -> bool {
    REMOVED.path(&config.state_dir).exists()
}

/// Returns true if a recorded removal keeps the server out of the cluster. Raising `--voters` afterwards asks for more
/// servers, and so ends that.
pub(crate) fn is_in_effect(config: &Config) -> bool {
    let record = REMOVED.read_with(&config.state_dir, |bytes| {
        Ok(serde_json::from_slice::<Option<usize>>(bytes)?)
    });
    let voters_at_removal = match record {
        Ok(Some(voters)) => voters,
        Ok(None) => return false,
        // A file that cannot be read still records a removal.
        Err(_) => return true,
    };

    let is_voters_raised = match (voters_at_removal, config.voters) {
        (Some(before), Some(now)) => now.get() > before,
        // If `--voters` was not set then, or is not set now, nothing counts as a raise.
        (None, _) | (_, None) => false,
    };
    !is_voters_raised
}

/// Deletes the record, once the server is a member again or its removal turns out to have been automatic.
pub(crate) fn clear(config: &Config) -> io::Result<()> {
    REMOVED.remove(&config.state_dir)
}

#[cfg(test)]
mod tests {
    use std::path::Path;

    use super::*;
    use crate::config::{ConfigBuilder, Host};

    /// A removed server does not rejoin by itself, unless the operator asks for more voters than at the time of the
    /// removal.
    #[test]
    fn released_record_keeps_server_out_until_voters_is_raised() {
        let fixtures = Path::new(env!("CARGO_MANIFEST_DIR"))
            .join("../../tests/golden/state/auxiliary-files/d1215ab");

        // Both fixtures record that this host's server was removed. `removed-with-voters` was written with --voters 3,
        // so 5 is a raise. `removed` was written without --voters, so no value counts as a raise.
        for (case, voters, stays_out) in [
            ("removed", None, true),
            ("removed", Some(5), true),
            ("removed-with-voters", None, true),
            ("removed-with-voters", Some(3), true),
            ("removed-with-voters", Some(5), false),
        ] {
            let settings = ConfigBuilder {
                state_dir: Some(fixtures.join(case)),
                ..ConfigBuilder::default()
            };
            let mut config = Config::new(
                settings,
                &Host {
                    name: "box".to_owned(),
                    ..Host::default()
                },
            )
            .unwrap();
            config.flags.voters = voters.map(|count: u16| count.try_into().unwrap());

            assert!(exists(&config), "{case} must record a removal");
            let keeps_server_out = is_in_effect(&config);
            assert_eq!(
                keeps_server_out, stays_out,
                "{case} with --voters {voters:?}"
            );
        }
    }
}

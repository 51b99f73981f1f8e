//! The data directory of a Chronik server that relies on the template's own default, `./data`.

use std::{
    fs, io,
    path::{Path, PathBuf},
};

use crate::launch::{config_file::read_previous, data_dir};

const DEFAULT_DATA_DIR: &str = "./data";

/// Chooses the data directory to report to the agent and pass to the template, given the one named on the command line.
///
/// In the first release `--attest` did not change the template's default. A server that was set up that way keeps its
/// data in `./data`, and must not be restarted on the `--attest` directory, where it would find none.
///
/// `file` is the template's output from the previous start, and `outputs` are all generated files, which are not data.
/// The second result is a note for the user, which is set only if `./data` overrides the named directory.
pub(super) fn choose(
    named: Option<PathBuf>,
    file: &Path,
    outputs: &[PathBuf],
) -> (PathBuf, Option<String>) {
    let Some(named) = named else {
        return (DEFAULT_DATA_DIR.into(), None);
    };
    if !uses_default(file) || !has_data_only_in_default(&named, outputs) {
        return (named, None);
    }

    let file = file.display();
    let named = named.display();
    let note = format!(
        "using the data in {DEFAULT_DATA_DIR}, the directory set in {file}: pass --attest \
         {DEFAULT_DATA_DIR}, or delete that file to use {named}"
    );
    (DEFAULT_DATA_DIR.into(), Some(note))
}

/// Returns true if the configuration file from the previous start names the default data directory.
fn uses_default(file: &Path) -> bool {
    let table = read_previous(file).parse::<toml::Table>().ok();
    table.is_some_and(|table| {
        table.get("data_dir").and_then(toml::Value::as_str) == Some(DEFAULT_DATA_DIR)
    })
}

/// Returns true if Chronik's data is in its default directory and not in `named`, the directory given on the command
/// line. Returns false if both have data, so that data which the user has copied to `named` is used.
fn has_data_only_in_default(named: &Path, outputs: &[PathBuf]) -> bool {
    let Ok(default) = fs::canonicalize(DEFAULT_DATA_DIR) else {
        return false;
    };

    let is_named_unused = match fs::canonicalize(named) {
        Ok(named) => {
            if named == default {
                return false;
            }
            // A parent of the default directory would seem to have data merely by containing it.
            let contains_default = default.starts_with(&named);
            contains_default || matches!(data_dir::has_data(&named, outputs), Ok(false))
        }
        Err(error) => error.kind() == io::ErrorKind::NotFound,
    };
    is_named_unused && matches!(data_dir::has_data(&default, outputs), Ok(true))
}

//! Tabulates the commit, the profile and the machine with which each part was measured.

use std::{fs, path::Path};

use super::{
    raw::Row,
    tables::{line, machine_names, table},
};

/// Returns the table for the file `provenance.txt` in `folder`.
///
/// # Errors
/// If the file cannot be read, has an invalid line, or lacks a part that has results.
pub(super) fn parts(folder: &Path, rows: &[Row]) -> Result<String, String> {
    let file = folder.join("provenance.txt");
    let shown = file.display();
    let text = fs::read_to_string(&file).map_err(|error| format!("{shown}: {error}"))?;

    let mut parts = Vec::new();
    let mut lines = Vec::new();
    for (number, entry) in (1..).zip(text.lines()) {
        let [part, commit, date, profile] = Vec::from_iter(entry.split(' '))[..] else {
            return Err(format!(
                "{shown}, line {number}: write `PART COMMIT DATE PROFILE`"
            ));
        };
        let machine = machine_names(rows.iter().filter(|row| row.part() == part));
        let cells = [
            format!("`{commit}`"),
            date.to_owned(),
            format!("`{profile}`"),
            machine,
        ];
        parts.push(part);
        lines.push(line(&format!("`{part}`"), cells));
    }

    if let Some(row) = rows.iter().find(|row| !parts.contains(&row.part())) {
        return Err(format!("{shown} has no line for `{}`", row.part()));
    }
    Ok(table(
        &["Part", "Commit", "Date", "Profile", "Machine"],
        lines,
    ))
}

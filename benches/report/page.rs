//! Renders the performance page by filling the placeholders of `template.txt` from the raw results.

mod raw;
mod tables;

use std::{collections::BTreeSet, fs, path::Path};

use self::raw::Row;

/// Path of the generated page, relative to the repository root.
pub(crate) const PATH: &str = "docs/performance.md";

/// Returns the text of the page.
///
/// # Errors
/// If a file cannot be read or a raw result is invalid. The error names the file.
pub(crate) fn render(root: &Path) -> Result<String, String> {
    let folder = root.join("docs/performance");
    let rows = raw::read(&folder)?;
    // `benches/measure` records the measured commit in this file.
    let provenance = folder.join("provenance.txt");
    let provenance =
        fs::read_to_string(&provenance).map_err(|error| format!("{}: {error}", provenance.display()))?;
    let machines: BTreeSet<_> = rows.iter().filter_map(Row::machine).collect();
    let serf = rows.iter().find(|row| row.agent() == "serf");
    let placeholders = [
        ("{provenance}", provenance),
        ("{machine}", Vec::from_iter(machines).join("; ")),
        ("{load}", tables::load_range(&rows)),
        ("{serf}", serf.map_or("-", |row| row.text("version")).to_owned()),
        ("{comparison}", tables::comparison(&rows)),
        ("{bootstrap}", tables::bootstrap_time(&rows)),
        ("{faults}", tables::faults(&rows)),
        ("{denial_of_service}", tables::denial_of_service(&rows)),
        ("{cluster_sizes}", tables::cluster_sizes(&rows)),
        ("{timeouts}", tables::timeouts(&rows)),
        ("{stalls}", tables::stalls(&rows)),
    ];
    let template = include_str!("template.txt").to_owned();
    Ok(placeholders.iter().fold(template, |page, (name, text)| page.replace(name, text.trim_end())))
}

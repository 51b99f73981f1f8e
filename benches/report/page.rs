//! Renders the performance page by filling the placeholders of `template.txt` from the raw results.

mod interfaces;
mod provenance;
mod raw;
mod samples;
mod tables;
mod targets;

use std::path::Path;

/// Path of the generated page, relative to the repository root.
pub(crate) const PATH: &str = "docs/performance.md";

/// Returns the text of the page.
///
/// # Errors
/// If a file cannot be read or a raw result is invalid. The error names the file.
pub(crate) fn render(root: &Path) -> Result<String, String> {
    fill(root, include_str!("template.txt"))
}

/// Replaces the placeholders in `template`.
///
/// # Errors
/// As for [`render`].
pub(crate) fn fill(root: &Path, template: &str) -> Result<String, String> {
    let folder = root.join("docs/performance");
    let rows = raw::read(&folder)?;
    let machines = tables::machines(&rows);
    let parts = provenance::parts(&folder, &rows)?;

    // This part repeats scenarios of the others, under other conditions.
    let (target_rows, rows): (Vec<_>, Vec<_>) =
        rows.into_iter().partition(|row| row.part() == "targets");
    let interface_run = rows.iter().find(|row| row.is("peers", "interfaces"));
    let serf = rows.iter().find(|row| row.agent() == "serf");
    let placeholders = [
        ("{machines}", machines),
        ("{parts}", parts),
        ("{targets}", targets::comparison(&target_rows)),
        ("{interfaces}", interfaces::costs(&rows)?),
        (
            "{interface_peers}",
            interface_run
                .map_or("Serf and Consul", |row| row.text("peers"))
                .to_owned(),
        ),
        ("{join_machine}", tables::machine_of(&rows, "join")),
        ("{bootstrap_machine}", tables::machine_of(&rows, "founding")),
        ("{datacenters_machine}", tables::machine_of(&rows, "wan_")),
        (
            "{denial_of_service_machine}",
            tables::machine_of(&rows, "siege"),
        ),
        (
            "{serf}",
            serf.map_or("-", |row| row.text("version")).to_owned(),
        ),
        ("{comparison}", tables::comparison(&rows)),
        ("{fleets}", tables::fleets(&rows)),
        ("{storms}", tables::storms(&rows)),
        ("{synthetic}", tables::synthetic(&rows)),
        (
            "{synthetic_machine}",
            tables::machine_of(&rows, "synthetic"),
        ),
        ("{requests}", tables::requests(&rows)),
        ("{installed_build}", tables::installed_build(&rows)),
        ("{replacements}", tables::replacements(&rows)),
        ("{bare_join}", tables::bare_join(&rows)),
        ("{round_trips}", tables::round_trips(&rows)),
        ("{datacenters}", tables::datacenters(&rows)),
        ("{lan_baseline}", tables::lan_baseline(&rows)),
        ("{bootstrap}", tables::bootstrap_time(&rows)),
        ("{faults}", tables::faults(&rows)),
        ("{denial_of_service}", tables::denial_of_service(&rows)),
    ];
    Ok(placeholders
        .iter()
        .fold(template.to_owned(), |page, (name, text)| {
            page.replace(name, text.trim_end())
        }))
}

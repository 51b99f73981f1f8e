//! Checks the rule for every combination of a volume's layout, the way in which `exec` runs, and the volume's fate.
//! Each mutant ignores one part of the record, and must be caught.

use std::path::Path;

use super::{DirLocation, Volume, locate_in};

const DIR: &str = "/srv/my db/data";
const ESCAPED_DIR: &str = r"/srv/my\040db/data";
const ROOT_DEVICE: &str = "8:1";
/// The mounted directory of the volume, its mount point, and the resulting path of the data in the volume.
const LAYOUTS: [(&str, &str, &str); 4] = [
    ("/", ESCAPED_DIR, "/"),
    ("/", r"/srv/my\040db", "/data"),
    ("/", "/srv", r"/my\040db/data"),
    ("/bound", ESCAPED_DIR, "/bound"),
];

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Sandbox {
    None,
    StateDirectory,
    /// A `StateDirectory` whose parent is hidden by a tmpfs.
    DynamicUser,
    Container,
}
const SANDBOXES: [Sandbox; 4] = [
    Sandbox::None,
    Sandbox::StateDirectory,
    Sandbox::DynamicUser,
    Sandbox::Container,
];

/// Returns what `exec` sees if the volume is `device`, or is not mounted.
fn observe(
    (root, point, path): (&str, &str, &str),
    sandbox: Sandbox,
    device: Option<&str>,
) -> DirLocation {
    let volume = device
        .map(|device| format!("2 1 {device} {root} {point}"))
        .unwrap_or_default();
    let host = format!("{volume}\n1 0 {ROOT_DEVICE} / /");
    let (top, device, path) =
        device.map_or((1, ROOT_DEVICE, ESCAPED_DIR), |device| (2, device, path));
    let bind = format!("{device} {path} {ESCAPED_DIR}");
    let table = match sandbox {
        Sandbox::None => host,
        Sandbox::StateDirectory => format!("{host}\n3 {top} {bind}"),
        Sandbox::DynamicUser => {
            let below = if point == ESCAPED_DIR { 1 } else { top };
            format!("{host}\n3 {below} 0:9 / /srv/my\\040db\n4 3 {bind}")
        }
        Sandbox::Container => format!("5 4 0:7 / /\n6 5 {bind}"),
    };
    locate_in(&table, Path::new(DIR)).unwrap()
}

fn counterexample(mutate: fn(&mut Volume, &DirLocation)) -> Option<String> {
    let pairs = SANDBOXES
        .iter()
        .flat_map(|first| SANDBOXES.map(|second| (*first, second)));
    for (first, second) in
        pairs.filter(|(a, b)| (*a == Sandbox::Container) == (*b == Sandbox::Container))
    {
        // From inside a container, the loss of a bind mount on the host looks like another volume.
        for layout in LAYOUTS
            .into_iter()
            .filter(|(root, ..)| first != Sandbox::Container || *root == "/")
        {
            for before in [None, Some("8:2")] {
                for after in [None, Some("8:2"), Some("8:3")] {
                    let now = observe(layout, second, after);
                    let mut record = Volume::of(&observe(layout, first, before), Some(ROOT_DEVICE));
                    record.iter_mut().for_each(|volume| mutate(volume, &now));
                    if record.is_some_and(|it| it.is_missing(&now))
                        != (before.is_some() && after.is_none())
                    {
                        return Some(format!(
                            "{layout:?}: {first:?} on {before:?}, then {second:?} on {after:?}"
                        ));
                    }
                }
            }
        }
    }
    None
}

#[test]
fn volume_is_missing_exactly_if_none_is_mounted_in_its_place() {
    assert_eq!(counterexample(|_, _| {}), None);
}

#[test]
fn every_mutant_is_caught() {
    assert!(counterexample(|volume, _| volume.path_in_volume = None).is_some());
    assert!(
        counterexample(|volume, now| volume.mount_point.clone_from(&now.mount_point)).is_some()
    );
}

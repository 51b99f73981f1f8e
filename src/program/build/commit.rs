//! The commit that the sources come from.

use std::{fs, path::Path, process::Command};

/// Returns the commit of the package in `root`, and tells cargo which files change with it. Returns `None` if the
/// sources are neither a packaged crate nor a git checkout, or if git is not installed.
///
/// Only a release build names the commit of a checkout, because each new commit then recompiles the package.
pub(crate) fn find(root: &Path, is_release: bool) -> Option<String> {
    let record = root.join(".cargo_vcs_info.json");
    if record.exists() {
        rerun_if_changed(&record);
        from_vcs_info(&fs::read_to_string(record).ok()?)
    } else if is_release {
        from_checkout(root)
    } else {
        None
    }
}

/// Reads the file that `cargo package` writes. Two string fields do not justify compiling a JSON parser for the build
/// host.
fn from_vcs_info(json: &str) -> Option<String> {
    let field = |name| json.split('"').skip_while(|part| *part != name).nth(2);

    // A package below the root of its repository was copied into another project, whose commit this is.
    if field("path_in_vcs") != Some("") {
        return None;
    }
    field("sha1").map(str::to_owned)
}

fn from_checkout(root: &Path) -> Option<String> {
    let locate =
        |name: &str| git(root, &["rev-parse", "--git-path", name]).map(|path| root.join(path));
    rerun_if_changed(&locate("HEAD")?);
    rerun_if_changed(&locate("reftable")?);
    if let Some(branch) = git(root, &["symbolic-ref", "HEAD"]) {
        // A packed branch has no file until its next commit, so its directory is watched instead.
        rerun_if_changed(locate(&branch)?.ancestors().find(|path| path.exists())?);
    }
    git(root, &["rev-parse", "--verify", "HEAD"])
}

/// Runs git on the repository whose root is `root`. `--git-dir` stops it from searching the parent directories.
fn git(root: &Path, arguments: &[&str]) -> Option<String> {
    let output = Command::new("git")
        .current_dir(root)
        .arg("--git-dir=.git")
        .args(arguments)
        .output()
        .ok()?;
    let text = String::from_utf8(output.stdout).ok()?;
    output.status.success().then(|| text.trim_end().to_owned())
}

/// Skips a missing path, for which cargo would rebuild the package every time.
fn rerun_if_changed(path: &Path) {
    if path.exists() {
        println!("cargo::rerun-if-changed={}", path.display());
    }
}

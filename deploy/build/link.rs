//! Function order of a release build. `order.ld` groups the functions that a running agent uses. They are a quarter of the code, but
//! the kernel maps at least 64 KiB around each, so scattered over the program they would make nearly all of it resident.

use std::{env, fs, path::PathBuf, process::Command};

use crate::variable;

const ORDER: &str = "deploy/link/order.ld";

/// Passes the linker script to the linker of a release build, if that linker supports it.
pub(crate) fn order_functions() {
    println!("cargo::rerun-if-changed={ORDER}");
    if variable("PROFILE") != "release" {
        return;
    }
    let argument = format!("-T{}/{ORDER}", variable("CARGO_MANIFEST_DIR"));
    if links_with(&argument) {
        println!("cargo::rustc-link-arg-bins={argument}");
    } else {
        println!(
            "cargo::warning=this linker cannot read {ORDER}: the agent works the same, with more resident memory; lld and GNU ld can"
        );
    }
}

/// True if the linker of this build links an empty program with `argument`. gold and mold know too little of linker scripts.
fn links_with(argument: &str) -> bool {
    let source = PathBuf::from(variable("OUT_DIR")).join("empty.rs");
    let mut rustc = Command::new(variable("RUSTC"));
    rustc
        .arg(&source)
        .args(["--out-dir", &variable("OUT_DIR"), "--target", &variable("TARGET")])
        .args(variable("CARGO_ENCODED_RUSTFLAGS").split_terminator('\x1f'))
        .args(env::var("RUSTC_LINKER").map(|linker| format!("-Clinker={linker}")))
        .arg(format!("-Clink-arg={argument}"));
    fs::write(&source, "fn main() {}").is_ok() && rustc.output().is_ok_and(|ran| ran.status.success())
}

//! Compiles `filter/` into the shared library that the guard carries in itself. Cargo cannot embed one target in another.

use std::env;
use std::ffi::OsString;
use std::path::Path;
use std::process::Command;

fn main() {
    println!("cargo::rerun-if-changed=filter");
    let variable = |name| env::var_os(name).expect("Cargo sets it for build scripts");
    let mut rustc = Command::new(variable("RUSTC"));
    rustc.args(["filter/lib.rs", "--edition=2024", "--crate-type=cdylib"]);
    rustc.args(["-Copt-level=s", "-Clto", "-Cpanic=abort", "-Cstrip=symbols"]);
    // It names no C library and no version of a symbol, so it takes that of any image.
    rustc.arg("-Clink-arg=-nostdlib");
    rustc.arg("--target").arg(variable("TARGET"));
    if let Some(linker) = env::var_os("RUSTC_LINKER") {
        rustc.arg(OsString::from_iter(["-Clinker=".into(), linker]));
    }
    let library = Path::new(&variable("OUT_DIR")).join("filter.so");
    let status = rustc.arg("-o").arg(library).status();
    assert!(
        status.is_ok_and(|status| status.success()),
        "the standby's filter does not compile"
    );
}

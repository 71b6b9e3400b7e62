//! Cargo's build script. In the profile `small` it packs the relocations, which saves 200 kB.
//!
//! Only glibc 2.36 and newer can load such a program, and old linkers lack the option. So the
//! script first links and runs an empty program with it.

use std::path::Path;
use std::process::Command;
use std::{env, fs, io};

const OPTION: &str = "-Wl,-z,pack-relative-relocs";

fn main() {
    println!("cargo::rerun-if-changed=scripts/build.rs");
    let is_native = variable("HOST") == variable("TARGET");
    if variable("OPT_LEVEL") == "s" && is_native && option_works().unwrap_or(false) {
        println!("cargo::rustc-link-arg-bins={OPTION}");
    }
}

fn option_works() -> io::Result<bool> {
    let program = Path::new(&variable("OUT_DIR")).join("probe");
    let source = program.with_extension("rs");
    fs::write(&source, "fn main() {}")?;
    let mut rustc = Command::new(variable("RUSTC"));
    rustc.args(variable("CARGO_ENCODED_RUSTFLAGS").split_terminator('\x1f'));
    rustc.args(env::var("RUSTC_LINKER").map(|linker| format!("-Clinker={linker}")));
    rustc.arg(format!("-Clink-arg={OPTION}")).arg(source).arg("-o").arg(&program);
    Ok(rustc.output()?.status.success() && Command::new(program).output()?.status.success())
}

fn variable(name: &str) -> String {
    env::var(name).unwrap_or_default()
}

//! The paths of the programs under test.
//!
//! These are the programs that Cargo built with the tests, unless `TEST_PROGRAMS` specifies another
//! directory.

use std::sync::LazyLock;

pub(crate) fn server_program() -> &'static str {
    static PATH: LazyLock<String> =
        LazyLock::new(|| path_of("quorlited", env!("CARGO_BIN_EXE_quorlited")));
    &PATH
}

pub(crate) fn client_program() -> &'static str {
    static PATH: LazyLock<String> =
        LazyLock::new(|| path_of("quorlite", env!("CARGO_BIN_EXE_quorlite")));
    &PATH
}

fn path_of(name: &str, built: &str) -> String {
    match std::env::var("TEST_PROGRAMS") {
        Ok(dir) => format!("{dir}/{name}"),
        Err(_) => built.to_owned(),
    }
}

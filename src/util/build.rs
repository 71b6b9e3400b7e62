//! How this program was compiled.

/// False for a plain `cargo build` or `cargo run`.
pub(crate) const IS_OPTIMISED: bool = !matches!(env!("QUORLITE_OPT_LEVEL").as_bytes(), b"0");

/// Completes a sentence that begins with the name of an unoptimised program.
pub(crate) const UNOPTIMISED_NOTICE: &str = "is an unoptimised build, which is several times \
    slower; for production and benchmarks, build it with `cargo build --release`";

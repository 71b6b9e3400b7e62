//! Constants that describe how this program was compiled.

/// False for a plain `cargo build` or `cargo run`.
pub(crate) const IS_OPTIMISED: bool = !matches!(env!("QUORLITE_OPT_LEVEL").as_bytes(), b"0");

/// True for the `release` profile and for the profiles that inherit from it.
pub(crate) const IS_RELEASE: bool = matches!(env!("QUORLITE_PROFILE").as_bytes(), b"release");

/// True if `scripts/build-static` has used profile-guided optimisation.
pub(crate) const IS_TRAINED: bool = option_env!("QUORLITE_TRAINED").is_some();

/// Completes a sentence that begins with the name of an unoptimised program.
pub(crate) const UNOPTIMISED_NOTICE: &str = "is an unoptimised build, which is several times \
    slower; for production and benchmarks, build it with `cargo build --release`";

//! Reading a command line and running a node as two steps.

use std::ffi::OsString;

use crate::config::{self, Config, Failure, FlagValues, Parsed, ServerArguments};
use crate::server::{self, ServerError};

impl Config {
    /// Parses the arguments, excluding the program name.
    pub fn from_arguments(
        arguments: impl IntoIterator<Item = OsString>,
    ) -> Result<Parsed, Failure> {
        config::parse(&Vec::from_iter(arguments)).map(|(parsed, _)| parsed)
    }
}

/// Runs a node until SIGTERM or SIGINT. Fails if the node cannot start.
pub fn run(config: &Config) -> Result<(), ServerError> {
    server::serve(config, &FlagValues::default(), None).map(drop)
}

/// Like [`run`], and obeys the flags for which `Config` has no field.
#[doc(hidden)]
pub fn run_with_flags(
    config: &Config,
    arguments: impl Iterator<Item = OsString>,
) -> Result<(), ServerError> {
    let arguments =
        ServerArguments::read(arguments).map_err(|failure| ServerError(failure.text))?;
    server::serve_and_restart(config, &arguments.values)
}

//! The released API that parses a command line and runs a node in two separate steps.
//!
//! The public `Config` cannot gain fields for newer flags. `Config::from_arguments` therefore
//! remembers the command line for each data directory, and `run` parses the newer flags from it
//! again.

use std::collections::BTreeMap;
use std::ffi::OsString;
use std::path::PathBuf;
use std::sync::Mutex;

use crate::common::config::{self, Config, Failure, Parsed, ServerArguments};
use crate::common::os;
use crate::server::{self, RunMode, ServerError};

/// The last command line that was parsed for each data directory. `Config` has no fields for the
/// newer flags, and adding one would break the programs that construct it.
static COMMAND_LINES: Mutex<BTreeMap<PathBuf, Vec<OsString>>> = Mutex::new(BTreeMap::new());

impl Config {
    /// Parses the arguments, excluding the program name.
    pub fn from_arguments(
        arguments: impl IntoIterator<Item = OsString>,
    ) -> Result<Parsed, Failure> {
        let arguments = Vec::from_iter(arguments);
        let (parsed, _) = config::parse(&arguments)?;
        if let Parsed::Start(config) = &parsed {
            os::lock(&COMMAND_LINES).insert(config.folder.clone(), arguments);
        }
        Ok(parsed)
    }
}

/// Runs a node until SIGTERM or SIGINT. Fails if the node cannot start.
///
/// Flags for which `Config` has no field, such as `-memory-max`, come from the command line that
/// `Config::from_arguments` parsed for this data directory. Therefore pass the final directory to
/// that function.
pub fn run(config: &Config) -> Result<(), ServerError> {
    let given = os::lock(&COMMAND_LINES).get(&config.folder).cloned().unwrap_or_default();
    let arguments =
        ServerArguments::read(given.into_iter()).map_err(|failure| ServerError(failure.text))?;
    server::serve(config, &arguments.values, RunMode::Foreground).map(drop)
}

/// Like [`run`], but reads the flags that `Config` has no field for from `arguments`. The node may
/// restart the program.
#[doc(hidden)]
pub fn run_with_flags(
    config: &Config,
    arguments: impl Iterator<Item = OsString>,
) -> Result<(), ServerError> {
    let arguments =
        ServerArguments::read(arguments).map_err(|failure| ServerError(failure.text))?;
    server::serve_and_restart(config, &arguments.values)
}

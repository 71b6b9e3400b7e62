//! The entry point of `quorlited`: parses the arguments, then runs a node or a maintenance command
//! such as `init`, `adopt` or `rescue`.

use std::ffi::OsString;
use std::fmt::Display;
use std::io::{self, Write as _};
use std::process::ExitCode;

use super::setup::SetupDir;
use super::{adopt, restart, serve_and_restart, setup};
use crate::common::config::{Parsed, logging, remembered};
use crate::common::os;
use crate::common::util::build::{IS_OPTIMISED, UNOPTIMISED_NOTICE};
use crate::engine;
use crate::node;
use crate::replication::inspect;

/// Exit code when a part of a log could not be rescued.
const INCOMPLETE: u8 = 3;

/// Runs the command line of this process. Only `quorlited` should call this.
#[doc(hidden)]
pub fn run_program() -> ExitCode {
    let arguments: Vec<OsString> = std::env::args_os().skip(1).collect();
    // One of these words alone is a data directory only if it exists.
    if let [word] = &arguments[..]
        && let Some(word @ ("adopt" | "init" | "join" | "rekey" | "version")) = word.to_str()
        && !os::fs::is_present(word.as_ref())
    {
        let text =
            format!("see quorlited -help, or write ./{word} for a data directory of that name\n");
        return print_and_exit((2, text));
    }
    match arguments.split_first().filter(|(_, rest)| !rest.is_empty()) {
        Some((word, rest)) if word == "adopt" => print_and_exit(adopt(rest)),
        Some((word, rest)) if word == "init" || word == "join" => {
            print_and_exit(setup::set_up(word, rest))
        }
        Some((word, rest)) if word == "rekey" => print_and_exit(setup::rekey(rest)),
        _ => run_parsed(setup_to_start(&arguments).as_ref()),
    }
}

/// The setup directory (from `init` or `join`) of the data directory in `arguments`, if it has one.
fn setup_to_start(arguments: &[OsString]) -> Option<SetupDir> {
    let (_, words) = remembered::split(arguments).ok()??;
    if let [directory] = words.as_slice() { SetupDir::find(directory.as_ref()) } else { None }
}

fn run_parsed(setup: Option<&SetupDir>) -> ExitCode {
    // Repair the setup files before parsing, because one of them holds flags. If a file stays
    // damaged, startup reports it.
    let warnings = setup.and_then(|setup| setup.spare().restore_damaged().ok()).unwrap_or_default();
    let loss = || setup.and_then(SetupDir::lost_file_error);
    let (parsed, flags) = match restart::command_line() {
        Ok(read) => read,
        Err(failure) => {
            return loss().map_or_else(|| print_and_exit((failure.code, failure.text)), fail);
        }
    };
    match parsed {
        Parsed::Start(config) => {
            // Configure the allocator now, because the first thread starts before the memory budget
            // is installed. Its arena would remain, and half of all threads would use it.
            let machine = os::MachineMemory::read();
            let budget = flags.limit("memory-max").unwrap_or(u64::MAX);
            os::limit_arenas_for(budget.saturating_add(budget / 3).min(machine.bytes), &machine);
            os::keep_little_free_memory();
            logging::start(config.raft_log_level, os::wall_clock);
            if !IS_OPTIMISED {
                log::info!("this server {UNOPTIMISED_NOTICE}");
            }
            warnings.iter().for_each(|warning| log::warn!("{warning}"));
            let served =
                serve_and_restart(&config, &flags).inspect_err(|error| log::error!("{error}"));
            if served.is_err()
                && let Some(error) = loss()
            {
                log::error!("{error}");
            }
            log::logger().flush();
            if served.is_ok() { ExitCode::SUCCESS } else { ExitCode::FAILURE }
        }
        Parsed::Log { folder, json } => {
            let form = if json { inspect::Form::Json } else { inspect::Form::Text };
            inspect::print(&folder, form, &mut io::stdout().lock()).unwrap_or_else(fail)
        }
        Parsed::Forget { folder } => {
            node::forget(&folder).map_or_else(fail, |text| print_and_exit((0, text)))
        }
        Parsed::Rescue { folder, file } => match node::rescue(&folder, &file) {
            Ok(rescued) => {
                print_and_exit((if rescued.is_whole { 0 } else { INCOMPLETE }, rescued.text))
            }
            Err(error) => fail(error),
        },
        Parsed::Help(text) => print_and_exit((0, text)),
        Parsed::Manual(text) => match io::stdout().write_all(text.as_bytes()) {
            Err(error) if error.kind() != io::ErrorKind::BrokenPipe => {
                fail(format!("cannot write the output: {error}"))
            }
            Ok(()) | Err(_) => ExitCode::SUCCESS,
        },
        Parsed::Version => print_and_exit((0, version())),
    }
}

fn fail(error: impl Display) -> ExitCode {
    print_and_exit((1, format!("{error}\n")))
}

fn print_and_exit((code, text): (u8, String)) -> ExitCode {
    // An error on stderr cannot be reported anywhere.
    io::stderr().write_all(text.as_bytes()).ok();
    ExitCode::from(code)
}

/// One line: name, version, system, the SQLite that is built in, and the commit.
fn version() -> String {
    format!(
        "quorlited {} {} {} sqlite{} (commit {})\n",
        env!("CARGO_PKG_VERSION"),
        std::env::consts::OS,
        std::env::consts::ARCH,
        engine::run::connection::sqlite_version(),
        env!("QUORLITE_COMMIT")
    )
}

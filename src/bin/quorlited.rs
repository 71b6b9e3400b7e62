//! The server's entry point: parses the arguments, then runs a node or a subcommand.

use std::io::{self, Write as _};
use std::process::ExitCode;

use quorlite::config::{Config, Parsed, logging};
use quorlite::{db, inspect, node, os, server};

/// Exit code when a part of a log could not be rescued.
const INCOMPLETE: u8 = 3;

fn main() -> ExitCode {
    let arguments: Vec<_> = std::env::args_os().skip(1).collect();
    // A lone "adopt" is a data directory of that name.
    if arguments.len() > 1 && arguments[0] == "adopt" {
        let (code, text) = server::adopt(&arguments[1..]);
        return end(code, &text);
    }
    // So is a lone "init" or "join".
    if arguments.len() > 1 && (arguments[0] == "init" || arguments[0] == "join") {
        let (code, text) = server::set_up(&arguments[0], &arguments[1..]);
        return end(code, &text);
    }
    let arguments = match server::arguments() {
        Ok(arguments) => arguments,
        Err(failure) => return end(failure.code, &failure.text),
    };
    let (code, text) = match Config::from_arguments(arguments.clone()) {
        Ok(Parsed::Start(config)) => {
            os::keep_little_free_memory();
            logging::start(config.raft_log_level, os::wall_clock);
            match server::run_with_flags(&config, arguments.into_iter()) {
                Ok(()) => return ExitCode::SUCCESS,
                Err(error) => {
                    log::error!("{error}");
                    return ExitCode::FAILURE;
                }
            }
        }
        Ok(Parsed::Log { folder, json }) => {
            let form = if json { inspect::Form::Json } else { inspect::Form::Text };
            match inspect::print(&folder, form, &mut io::stdout().lock()) {
                Ok(code) => return code,
                Err(error) => (1, format!("{error}\n")),
            }
        }
        Ok(Parsed::Forget { folder }) => match node::forget(&folder) {
            Ok(text) => (0, text),
            Err(error) => (1, format!("{error}\n")),
        },
        Ok(Parsed::Rescue { folder, file }) => match node::rescue(&folder, &file) {
            Ok(rescued) => (if rescued.is_whole { 0 } else { INCOMPLETE }, rescued.text),
            Err(error) => (1, format!("{error}\n")),
        },
        Ok(Parsed::Help(text)) => (0, text),
        Ok(Parsed::Manual(text)) => match io::stdout().write_all(text.as_bytes()) {
            Err(error) if error.kind() != io::ErrorKind::BrokenPipe => {
                (1, format!("cannot write the output: {error}\n"))
            }
            Ok(()) | Err(_) => (0, String::new()),
        },
        Ok(Parsed::Version) => (0, version()),
        Err(failure) => (failure.code, failure.text),
    };
    end(code, &text)
}

fn end(code: u8, text: &str) -> ExitCode {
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
        db::connection::sqlite_version(),
        env!("QUORLITE_COMMIT")
    )
}

//! The `script` command, which runs the statements of a file in one server session, split as SQLite
//! splits them. `quorlite sqlite3` uses the same runner with different error rules.
//!
//! `Script` is the frontend of `client::runner` for both commands.
//!
//! | file         | purpose                                               |
//! |--------------|-------------------------------------------------------|
//! | this file    | the options and the state of a script                 |
//! | `frontend`   | receives the items of the input, and prints results   |
//! | `commands`   | dispatches the dot-commands                           |
//! | `as_sqlite3` | `quorlite sqlite3`                                    |

mod as_sqlite3;
mod commands;
mod frontend;

use super::level::ReadLevelOptions;
use super::printing::PrintOptions;
use super::source::{InputFile, SharedProgress};
use super::sqlite3::bindings::ScriptParameters;
use super::sqlite3::modes::OutputMode;
use super::sqlite3::redirect::Redirect;
use super::sqlite3::time_zone::ZoneCheck;
use super::sqlite3::tuning::Tuning;
use crate::client::failure::Failure;
use crate::client::output::RowStyle;
use crate::client::runner::{Runner, Syntax};
use crate::client::sender::OnceOptions;
use crate::client::session::Session;
use crate::engine::sql::lost_state::RequestScan;

pub(in crate::client) use as_sqlite3::Sqlite3Command;

/// Help text below the options.
const DETAILS: &str = "\
Runs the file in one session, as `sqlite3 -bail` does: temporary tables,
pragmas, savepoints and last_insert_rowid() last until the end of the file.

The script stops at the first error, reports FILE:LINE and exits with status 1.
Earlier statements stay committed, but each transaction is atomic. A transaction
that is left open is rolled back, with status 1.

The script starts with the cluster's setting of foreign keys, and
PRAGMA foreign_keys applies only to the rest of the script.
With --transaction, ON never makes DROP TABLE cascade: see `help compatibility`.
Pragmas that only tune a local file, such as journal_mode, are skipped.
The dot-commands of `quorlite sqlite3` are accepted; --format overrides .mode.

Example: quorlite script --transaction migration.sql";

#[derive(Debug, clap::Args)]
#[command(after_help = DETAILS, mut_arg("once", |once| once.requires("transaction")))]
pub(in crate::client) struct ScriptCommand {
    /// The file; - is standard input
    file: String,
    /// Run the file as one transaction, ignoring any BEGIN and COMMIT in it
    #[arg(long)]
    transaction: bool,
    #[command(flatten)]
    once: OnceOptions,
    /// Continue after an error outside a transaction; the exit status is still 1
    #[arg(long, conflicts_with = "transaction")]
    keep_going: bool,
    #[command(flatten)]
    levels: ReadLevelOptions,
    #[command(flatten)]
    printing: PrintOptions,
}

/// How many statements have taken effect, and up to which line. This is reported if a signal
/// interrupts the script.
#[derive(Clone, Copy, Default)]
struct ScriptProgress {
    statements: usize,
    line: u64,
}

type ScriptRunner<'s> = Runner<'s, Script>;

/// The state of a running script, apart from that of the runner.
#[derive(Default)]
struct Script {
    /// Whether the script runs as `quorlite sqlite3`.
    is_sqlite3: bool,
    is_read_only: bool,
    time_zone: ZoneCheck,
    /// The line of the latest statement or dot-command.
    line: u64,
    style: RowStyle,
    mode: OutputMode,
    /// Whether rows are printed by `mode` (the output modes of `sqlite3`) instead of by `style`
    /// (`--format`).
    has_mode: bool,
    redirect: Redirect,
    /// The values set with `.parameter`.
    parameters: ScriptParameters,
    /// The values of the pragmas that only tune a local file, which the client emulates.
    tuning: Tuning,
    /// The progress that has been committed.
    committed: ScriptProgress,
    /// The progress including the statements of the open transaction.
    executed: ScriptProgress,
    has_quit: bool,
    /// The argument of `.exit`.
    exit_status: Option<i32>,
    /// The progress bar.
    progress: SharedProgress,
}

impl ScriptCommand {
    pub(in crate::client) fn run(&self, session: &mut Session) -> Result<(), Failure> {
        let style = self.printing.style(session)?;
        let mut url_parameters = self.levels.parameters()?;
        self.printing.add_to(&mut url_parameters);
        let source = InputFile::open(&self.file, session.terminal)?;
        let progress = source.show(session.terminal, "running");
        let mut runner = Runner::new(session, Script { style, progress, ..Script::default() });
        (runner.send_options.url_parameters, runner.keeps_going) =
            (url_parameters, self.keep_going);
        runner.unused_state = Some(RequestScan::default());
        runner.use_key(&self.once);
        if self.transaction {
            runner.wrap_in_transaction();
        }
        // Set the name here too, so that errors after the end of the input still report the file.
        runner.input.name.clone_from(&source.name);
        let ran = runner.run(source.into_input(Syntax::Script)).and_then(|()| runner.end_input());
        runner.finish_script(ran).map_err(|failure| self.once.advise(failure))
    }
}

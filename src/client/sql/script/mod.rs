//! `script` runs the statements of a file, split as SQLite splits them.
//!
//! Only one request is in memory at a time. It normally holds one statement or a whole `BEGIN ...
//! COMMIT`, because a transaction cannot span requests.

use super::batch::Batch;
use super::complain;
use super::levels::Levels;
use super::printing::{self, Printing};
use super::source::{self, Shown, Source};
use crate::client::connection::Effect;
use crate::client::failure::{Failure, Status};
use crate::client::interrupt;
use crate::client::output::{Printer, Style};
use crate::client::results::{End, Outcome};
use crate::client::session::Session;
use crate::client::sql_text::SqlText;
use crate::db::part::foreign_keys;
use crate::db::scan;
use crate::db::splitter::Statements;

/// Size limit of a transaction. The server needs about three times a request's size in memory and
/// rejects requests over 256 MiB. `restore` streams larger files.
const TRANSACTION_BYTES_MAX: usize = 64 << 20;

/// Batch limits with `--keep-going`. Larger batches are no faster.
const SHARED_STATEMENTS_MAX: usize = 256;
const SHARED_BYTES_MAX: usize = 1 << 20;

/// Help text below the options.
const DETAILS: &str = "\
Stops at the first error, with FILE:LINE and status 1: what came before it is done. What stands
between BEGIN and COMMIT is sent as one transaction: all of it is done or nothing, up to 64 MiB.
A PRAGMA foreign_keys holds for the rest of the script, and for nobody else.
A larger file that must be all or nothing is for `restore`, which runs SQL of any size at once.
";

#[derive(Debug, clap::Args)]
#[command(after_help = DETAILS)]
pub(in crate::client) struct Script {
    /// The file; - is standard input
    file: String,
    /// Run the file as one transaction, ignoring any BEGIN and COMMIT in it
    #[arg(long)]
    transaction: bool,
    /// Continue after an error; the exit status is still 1
    #[arg(long, conflicts_with = "transaction")]
    keep_going: bool,
    #[command(flatten)]
    levels: Levels,
    #[command(flatten)]
    printing: Printing,
}

/// The kind of a statement.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Part {
    Begin,
    Commit,
    Rollback,
    /// Sent alone, because a disallowed pragma fails the whole request.
    Pragma,
    /// Changes nothing.
    Select,
    Work,
}

/// The script's progress, reported on a signal.
#[derive(Clone, Copy, Default)]
struct Done {
    statements: usize,
    line: u64,
}

/// The state of a running script.
struct Runner<'a> {
    script: &'a Script,
    session: &'a mut Session,
    style: Style,
    asked: Vec<String>,
    name: String,
    batch: Batch,
    /// The line of the BEGIN that has no COMMIT yet.
    begun: Option<u64>,
    /// The last `PRAGMA foreign_keys = ...`. It is prepended to later writes, because the server
    /// applies it to one request only.
    foreign_keys: Option<String>,
    /// Whether the batch starts with that pragma.
    is_led: bool,
    done: Done,
    has_failed: bool,
    progress: Shown,
}

impl Script {
    pub(in crate::client) fn run(&self, session: &mut Session) -> Result<(), Failure> {
        let style = self.printing.style(session)?;
        let mut asked = Vec::new();
        self.levels.add_to(&mut asked)?;
        self.printing.add_to(&style, &mut asked);
        let source = Source::open(&self.file)?;
        let progress = source.show(session.terminal, "running");
        let mut runner = Runner {
            script: self,
            session,
            style,
            asked,
            name: source.name.clone(),
            batch: Batch::default(),
            begun: None,
            foreign_keys: None,
            is_led: false,
            done: Done::default(),
            has_failed: false,
            progress,
        };
        let mut text = SqlText::new(source);
        let mut statements = Statements::new(&mut text);
        loop {
            let next = statements.next();
            let line = statements.line();
            let unreadable = |error| source::unreadable(&format!("{}:{line}", runner.name), &error);
            let Some(sql) = next.map_err(unreadable)? else { break };
            runner.take(&sql, line)?;
        }
        runner.finish()
    }
}

impl Runner<'_> {
    fn take(&mut self, sql: &str, line: u64) -> Result<(), Failure> {
        match (part(sql), self.begun) {
            (Part::Begin | Part::Commit, _) if self.script.transaction => Ok(()),
            (Part::Rollback, _) if self.script.transaction => {
                let text = "ROLLBACK is not allowed in a script run with --transaction";
                Err(self.at(line, &Failure::refused(text)))
            }
            (Part::Begin, None) => {
                self.send(Effect::Some)?;
                self.begun = Some(line);
                Ok(())
            }
            (Part::Begin, Some(_)) => {
                let text = "cannot start a transaction within a transaction";
                self.fail(line, text)
            }
            (Part::Commit, Some(_)) => {
                let sent = self.send(Effect::Some);
                self.begun = None;
                sent
            }
            (Part::Rollback, Some(_)) => {
                self.batch.clear();
                self.is_led = false;
                self.begun = None;
                Ok(())
            }
            (Part::Commit | Part::Rollback, None) => {
                self.fail(line, "no transaction is active: there was no BEGIN")
            }
            (part @ (Part::Pragma | Part::Select | Part::Work), _) => self.work(part, sql, line),
        }
    }

    fn work(&mut self, part: Part, sql: &str, line: u64) -> Result<(), Failure> {
        if self.script.transaction || self.begun.is_some() {
            return self.gather(sql, line);
        }
        if part == Part::Pragma && foreign_keys(sql).is_some() {
            // Prepend it to later requests. Sent alone, it would affect all clients.
            self.foreign_keys = Some(sql.to_owned());
            return self.send(Effect::Some);
        }
        let needs_keys = part == Part::Work && self.foreign_keys.is_some() && can_be_led(sql);
        if self.script.keep_going && part != Part::Pragma && !needs_keys {
            self.batch.push(sql, "", line);
            let is_full =
                self.batch.len() >= SHARED_STATEMENTS_MAX || self.batch.bytes() >= SHARED_BYTES_MAX;
            return if is_full { self.send(Effect::Some) } else { Ok(()) };
        }
        self.send(Effect::Some)?;
        if needs_keys {
            self.lead(line);
        }
        self.batch.push(sql, "", line);
        self.send(if part == Part::Select { Effect::None } else { Effect::Some })
    }

    /// Starts the batch with the current `foreign_keys` pragma, if any.
    fn lead(&mut self, line: u64) {
        if let Some(pragma) = &self.foreign_keys {
            self.batch.push(pragma, "", line);
            self.is_led = true;
        }
    }

    /// Adds to a transaction.
    fn gather(&mut self, sql: &str, line: u64) -> Result<(), Failure> {
        if self.batch.is_empty() {
            self.lead(line);
        }
        self.batch.push(sql, "", line);
        if self.batch.bytes() <= TRANSACTION_BYTES_MAX {
            return Ok(());
        }
        let text = format!(
            "a transaction of more than {} MiB is too large for one request, and nothing of it was \
             sent: `quorlite restore` runs a file of any size, all of it or nothing",
            TRANSACTION_BYTES_MAX >> 20
        );
        Err(self.at(line, &Failure::refused(text)))
    }

    /// Sends the batch and prints the results.
    fn send(&mut self, effect: Effect) -> Result<(), Failure> {
        if self.batch.is_empty() {
            return Ok(());
        }
        let mut batch = std::mem::take(&mut self.batch);
        let mut asked = self.asked.clone();
        let is_led = std::mem::take(&mut self.is_led);
        let is_transaction = self.script.transaction || self.begun.is_some();
        if is_transaction || is_led {
            asked.push("transaction".to_owned());
        }
        let parts = match batch.stream(self.session, "db/request", &asked, effect) {
            Ok(parts) => parts,
            Err(failure) => return self.fail_all_of(&batch, &failure),
        };
        let mut printer = Printer::default();
        // A transaction may still fail in a later part.
        let mut done = self.done;
        for part in parts {
            let part = match part {
                Ok(part) => part,
                Err(failure) => return self.fail_all_of(&batch, &failure),
            };
            let results = match part.results_of(batch.len()) {
                Ok(results) => results,
                Err(failure) => return self.fail_all_of(&batch, &failure),
            };
            if (is_transaction || is_led)
                && let Some((place, why)) = results.failure()
            {
                let what =
                    if is_transaction { " (nothing of the transaction was done)" } else { "" };
                return self.fail(batch.line(place), &format!("{why}{what}"));
            }
            for (place, outcome) in results.numbered().filter(|(place, _)| *place > 0 || !is_led) {
                if self.print(&mut printer, outcome, batch.line(place))? && effect == Effect::Some {
                    done = Done { statements: done.statements + 1, line: batch.line(place) };
                }
                if !(is_transaction || is_led) || results.place.end == End::WithResponse {
                    self.done = done;
                }
            }
        }
        self.note_done();
        Ok(())
    }

    /// Prints a result, or a part of one. Returns whether its statement has now succeeded.
    fn print(
        &mut self,
        printer: &mut Printer,
        outcome: &Outcome<'_>,
        line: u64,
    ) -> Result<bool, Failure> {
        match outcome {
            Outcome::Rows(rows) => {
                self.progress.borrow_mut().take();
                printing::print_rows(self.session, printer, &self.style, rows)?;
                Ok(!rows.goes_on)
            }
            Outcome::Done(done) => {
                printing::print_seconds(self.session, done.seconds);
                Ok(true)
            }
            Outcome::Failed(why) => self.fail(line, why).map(|()| false),
        }
    }

    fn note_done(&self) {
        let Done { statements, line } = self.done;
        let (is, name) = (if statements == 1 { " is" } else { "s are" }, &self.name);
        interrupt::note_written(format!(
            "{name}: {statements} statement{is} done, up to line {line}"
        ));
    }

    fn finish(mut self) -> Result<(), Failure> {
        if let Some(line) = self.begun {
            let text = "this BEGIN has no COMMIT: nothing of the transaction was sent";
            return Err(self.at(line, &Failure::refused(text)));
        }
        self.send(Effect::Some)?;
        if self.has_failed { Err(Failure::silent(Status::Refused)) } else { Ok(()) }
    }

    /// Handles the error of one statement.
    fn fail(&mut self, line: u64, why: &str) -> Result<(), Failure> {
        let failure = self.at(line, &Failure::refused(why));
        self.give_up(failure)
    }

    /// Handles the error of a whole request, naming its line range.
    fn fail_all_of(&mut self, batch: &Batch, failure: &Failure) -> Result<(), Failure> {
        let (first, last) = (batch.line(0), batch.line(usize::MAX));
        let text = if first == last {
            failure.text.clone()
        } else {
            format!("lines {first} to {last}: {}", failure.text)
        };
        let failure = self.at(first, &Failure::new(failure.status, text));
        self.give_up(failure)
    }

    /// Returns the failure. With `--keep-going`, an SQL error or refusal is only printed.
    fn give_up(&mut self, failure: Failure) -> Result<(), Failure> {
        if !self.script.keep_going || failure.status != Status::Refused {
            return Err(failure);
        }
        complain(failure);
        self.has_failed = true;
        Ok(())
    }

    fn at(&self, line: u64, failure: &Failure) -> Failure {
        Failure::new(failure.status, format!("{}:{line}: {}", self.name, failure.text))
    }
}

/// Whether a statement can run in a transaction, which prepending the pragma requires.
fn can_be_led(sql: &str) -> bool {
    let alone = ["ATTACH", "DETACH", "VACUUM"];
    !scan::words(sql, 1)
        .iter()
        .any(|first| alone.iter().any(|word| first.eq_ignore_ascii_case(word)))
}

fn part(sql: &str) -> Part {
    let words = scan::words(sql, 3);
    let is = |place: usize, word: &str| {
        words.get(place).is_some_and(|found| found.eq_ignore_ascii_case(word))
    };
    // ROLLBACK TO a savepoint ends nothing.
    let is_partial = is(1, "TO") || (is(1, "TRANSACTION") && is(2, "TO"));
    match words.first().map(|word| word.to_ascii_uppercase()).as_deref() {
        Some("BEGIN") => Part::Begin,
        Some("COMMIT" | "END") => Part::Commit,
        Some("ROLLBACK") if !is_partial => Part::Rollback,
        Some("PRAGMA") => Part::Pragma,
        Some("SELECT" | "VALUES") => Part::Select,
        _ => Part::Work,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn brackets_are_told_from_work() {
        for (sql, expected) in [
            ("/* x */ begin immediate;", Part::Begin),
            ("COMMIT TRANSACTION;", Part::Commit),
            ("end;", Part::Commit),
            ("ROLLBACK;", Part::Rollback),
            ("ROLLBACK TRANSACTION TO x;", Part::Work),
            ("rollback to x;", Part::Work),
            ("-- BEGIN\nSELECT 1;", Part::Select),
            ("PRAGMA user_version", Part::Pragma),
            ("INSERT INTO t VALUES('BEGIN');", Part::Work),
        ] {
            assert_eq!(part(sql), expected, "{sql}");
        }
    }
}

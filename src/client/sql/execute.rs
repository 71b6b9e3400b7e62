//! The `execute` command, which runs SQL that writes and prints what each statement changed.
//!
//! The runner (`client::runner`) sends the SQL as one request, which is one log entry. It uses a
//! session only for an input that is too large for that, or that writes `sqlite_schema`.

use std::io::Write as _;
use std::time::Duration;

use super::parameters::ParameterOptions;
use super::printing::{self, PrintOptions};
use super::source;
use crate::client::command_line::values::read_duration;
use crate::client::failure::Failure;
use crate::client::output::{Printer, RowFormat, RowStyle};
use crate::client::runner::{Delivery, ErrorPlace, Frontend, RunError, RunResult, Runner};
use crate::client::sender::results::{Rows, WriteCounts};
use crate::client::sender::{InputStatement, OnceOptions, PendingStatement, SqlRoute};
use crate::client::session::Session;
use crate::common::util::words::counted;
use crate::engine::sql::class::StatementClass;
use crate::engine::sql::splitter::Splitter;

/// Help text below the options.
const DETAILS: &str = "\
Prints what each statement changed, and any RETURNING rows. With json or jsonl, the summary is an
object such as {\"last_insert_id\":4,\"rows_affected\":1}. With csv, tsv, list and insert, it goes
to standard error.

Statements run in order. The first error stops them, and rolls back an open transaction. Earlier
statements stay committed unless you specify --transaction.
Pragmas, temporary tables and last_insert_rowid() end with the command. To enforce foreign keys for
all clients, run `quorlite settings set fk true`.

  quorlite execute 'INSERT INTO users(name, zip) VALUES(?, ?)' Ann 01234
  quorlite execute --transaction 'DELETE FROM a; DELETE FROM b'
  quorlite execute --once=invoice-1042 'UPDATE accounts SET due = due - 100 WHERE id = 7'
";

#[derive(Debug, clap::Args)]
#[command(after_help = DETAILS)]
pub(in crate::client) struct ExecuteCommand {
    /// The SQL; if omitted or -, it is read from standard input
    sql: Option<String>,
    #[command(flatten)]
    parameters: ParameterOptions,
    /// Run all statements in one transaction
    #[arg(long)]
    transaction: bool,
    /// Continue after an error outside a transaction; the exit status is still 1
    #[arg(long, conflicts_with = "transaction")]
    keep_going: bool,
    #[command(flatten)]
    once: OnceOptions,
    /// Queue the write and return before it is applied; SQL errors are reported only with --wait
    #[arg(long, conflicts_with_all = ["transaction", "once", "keep_going"])]
    queue: bool,
    /// With --queue: wait until the write is applied
    #[arg(long, requires = "queue")]
    wait: bool,
    /// Run even if the server's disk is full, in order to delete rows
    #[arg(long, conflicts_with = "queue")]
    use_reserve: bool,
    /// How long to wait for the queue, or for the leader when the request is forwarded
    #[arg(long, value_name = "DURATION", value_parser = read_duration)]
    timeout: Option<Duration>,
    #[command(flatten)]
    printing: PrintOptions,
}

/// The frontend of `execute`, which refers to statements by their number.
struct Summaries {
    style: RowStyle,
    is_wrapped: bool,
    /// The number of statements that have been read.
    count: usize,
}

impl ExecuteCommand {
    pub(in crate::client) fn run(&self, session: &mut Session) -> Result<(), Failure> {
        self.once.check(self.sql.as_deref(), !self.parameters.is_empty())?;
        let style = self.printing.style(session)?;
        let front = Summaries { style, is_wrapped: self.transaction, count: 0 };
        let mut runner = Runner::new(session, front);
        self.configure(&mut runner);
        let ran = self.run_input(&mut runner);
        runner.finish(ran).map_err(|failure| self.once.advise(failure))?;
        let Some(number) = runner.sequence_number else { return Ok(()) };
        let (format, object) =
            (runner.front.style.format, format!("{{\"sequence_number\":{number}}}"));
        print_summary(runner.session, format, &format!("sequence number {number}"), &object)
    }

    fn configure(&self, runner: &mut Runner<'_, Summaries>) {
        let features = [
            (self.queue, "--queue"),
            (self.use_reserve, "--use-reserve"),
            (!self.parameters.is_empty(), "a parameter"),
        ];
        let feature = features.iter().find(|(is_on, _)| *is_on);
        runner.delivery =
            feature.map_or(Delivery::RequestIfItFits, |(_, name)| Delivery::Request(name));
        runner.use_key(&self.once);
        if self.transaction {
            runner.wrap_in_transaction();
        }
        (runner.keeps_going, runner.sender.stream.is_short_lived) = (self.keep_going, true);
        runner.send_options.route = SqlRoute::Execute;
        let url_parameters = &mut runner.send_options.url_parameters;
        url_parameters.extend(self.parameters.url_parameter());
        self.printing.add_to(url_parameters);
        let flags = [(self.queue, "queue"), (self.wait, "wait"), (self.use_reserve, "use_reserve")];
        url_parameters
            .extend(flags.iter().filter(|(is_on, _)| *is_on).map(|(_, name)| (*name).to_owned()));
        url_parameters.extend(self.timeout.map(|time| format!("timeout={}ns", time.as_nanos())));
    }

    fn run_input(&self, runner: &mut Runner<'_, Summaries>) -> RunResult {
        let sql = self.sql.as_deref();
        // A pragma that the runner would skip gets the server's refusal if it was typed alone.
        let is_verbatim = !self.transaction
            && source::typed(sql).is_some_and(|sql| Splitter::pieces(sql).len() == 1);
        let mut mismatch = None;
        let mut add = |statement: InputStatement| {
            runner.front.count += 1;
            if self.parameters.is_empty() {
                mismatch = mismatch.take().or_else(|| self.parameters.check(&statement.sql).err());
            }
            let was_one_request = runner.delivery != Delivery::Session;
            match mismatch {
                Some(_) => {}
                None if is_verbatim => runner.push(statement)?,
                None => runner.add(statement)?,
            }
            if was_one_request && runner.delivery == Delivery::Session {
                let text = "this does not fit one request, so it runs as with `script`";
                runner.session.terminal.remark(text);
            }
            Ok(())
        };
        if self.parameters.is_empty() {
            source::split(sql, &mut add)?;
        } else {
            let mut statements = source::statements(sql)?;
            if self.queue && statements.len() > 1 {
                return Err(
                    Failure::usage("with --queue, parameters need a single statement").into()
                );
            }
            self.parameters.distribute(&mut statements)?;
            statements.into_iter().try_for_each(add)?;
        }
        mismatch.map_or_else(|| runner.end_input(), |failure| Err(failure.into()))
    }
}

impl Frontend for Summaries {
    fn print_rows(
        runner: &mut Runner<'_, Self>,
        printer: &mut Printer,
        _: PendingStatement,
        rows: &Rows<'_>,
    ) -> Result<(), Failure> {
        printing::print_rows(runner.session, printer, &runner.front.style, rows)
    }

    fn print_counts(
        runner: &mut Runner<'_, Self>,
        statement: PendingStatement,
        counts: WriteCounts,
    ) -> Result<(), Failure> {
        // In a session, INSERTs share their results.
        if runner.delivery != Delivery::Session {
            let (class, format) = (statement.class, runner.front.style.format);
            let (sentence, object) = (summary_text(class, counts), summary_json(class, counts));
            print_summary(runner.session, format, &sentence, &object)?;
            if class == StatementClass::Query {
                runner.session.terminal.remark("its rows are printed by \"quorlite query\"");
            }
        }
        printing::print_seconds(runner.session, counts.seconds);
        Ok(())
    }

    fn locate(runner: &Runner<'_, Self>, error: &mut RunError, place: ErrorPlace) {
        let (Summaries { is_wrapped, count, .. }, ErrorPlace { line, last_line, .. }) =
            (&runner.front, place);
        let prefix = match error {
            RunError::Sql(_) if *count > 1 || *is_wrapped => format!("statement {line}: "),
            RunError::Other(_) if runner.delivery == Delivery::Session => {
                format!("statements {line} to {last_line}: ")
            }
            RunError::Sql(_) | RunError::Other(_) => String::new(),
        };
        let note = match (place.is_undone, is_wrapped) {
            (true, true) => " (nothing was done)",
            (true, false) => " (nothing of the transaction was done)",
            (false, _) => "",
        };
        let failure = error.failure();
        failure.text = format!("{prefix}{}{note}", failure.text);
    }
}

/// Prints the change summary, on stderr if it would corrupt the output format.
fn print_summary(
    session: &mut Session,
    format: RowFormat,
    sentence: &str,
    object: &str,
) -> Result<(), Failure> {
    match format {
        RowFormat::Json | RowFormat::Jsonl => writeln!(session.output, "{object}")?,
        RowFormat::Table | RowFormat::Line if session.terminal.is_quiet => {}
        RowFormat::Table | RowFormat::Line => writeln!(session.output, "{sentence}")?,
        RowFormat::Csv | RowFormat::Tsv | RowFormat::List | RowFormat::Insert => {
            session.terminal.remark(sentence);
        }
    }
    Ok(())
}

/// Returns the affected rows and the last insert id. `None` unless the statement changes rows.
fn changes(class: StatementClass, counts: WriteCounts) -> Option<(i64, Option<i64>)> {
    let rows = counts.rows_affected.unwrap_or(0);
    let id = if class == StatementClass::Insert && rows > 0 { counts.last_insert_id } else { None };
    class.changes_rows().then_some((rows, id))
}

fn summary_text(class: StatementClass, counts: WriteCounts) -> String {
    let Some((rows, id)) = changes(class, counts) else { return "done".to_owned() };
    let id = id.map_or_else(String::new, |id| format!(", last insert ID {id}"));
    format!("{} affected{id}", counted(rows, "row"))
}

fn summary_json(class: StatementClass, counts: WriteCounts) -> String {
    let Some((rows, id)) = changes(class, counts) else { return "{}".to_owned() };
    let id = id.map_or_else(String::new, |id| format!("\"last_insert_id\":{id},"));
    format!("{{{id}\"rows_affected\":{rows}}}")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn summarises_changes_as_text_and_json() {
        let counts =
            |id, rows| WriteCounts { last_insert_id: id, rows_affected: rows, seconds: None };
        let sentence = |sql, done| summary_text(StatementClass::from_sql(sql), done);
        let object = |sql, done| summary_json(StatementClass::from_sql(sql), done);
        let both = counts(Some(4), Some(1));
        assert_eq!(sentence("/* */ insert into t", both), "1 row affected, last insert ID 4");
        assert_eq!(sentence("UPDATE t", both), "1 row affected");
        assert_eq!(sentence("DELETE FROM t", counts(Some(4), None)), "0 rows affected");
        assert_eq!(sentence("INSERT OR IGNORE INTO t", counts(Some(4), None)), "0 rows affected");
        assert_eq!(sentence("CREATE TABLE t(a)", both), "done");
        assert_eq!(object("REPLACE INTO t", both), r#"{"last_insert_id":4,"rows_affected":1}"#);
        assert_eq!(object("DELETE FROM t", counts(Some(4), None)), r#"{"rows_affected":0}"#);
        assert_eq!(object("DROP TABLE t", both), "{}");
    }
}

//! `history`: the statements that changed the database, newest first.

use std::io::{self, Write};

use serde_json::{Value, json};

use super::failure::{Failure, Status};
use super::past::Origin;
use super::session::Session;
use super::terminal::warn;
use crate::backup::{Moment, local_time, parse_time};

/// Characters of a statement that a line shows. `--json` shows all.
const SHOWN_MAX: usize = 200;

/// Help text below the options.
const DETAILS: &str = "\
A node knows the recent entries, and an archive the older ones. To get the state before a statement,
give its entry to --before of query or restore. See: quorlite help archive";

#[derive(Debug, clap::Args)]
#[command(after_help = DETAILS)]
pub(super) struct History {
    /// Only statements that name this table
    #[arg(long, value_name = "NAME")]
    table: Option<String>,
    /// Only statements that hold this text in their SQL or parameters, in any case
    #[arg(long, value_name = "TEXT")]
    grep: Option<String>,
    /// Only statements since this time: 1h, 10:42 or '2026-12-18 10:42'
    #[arg(long, value_name = "TIME", value_parser = parse_time)]
    since: Option<i64>,
    /// Print at most this many statements; 0 prints all
    #[arg(short = 'n', long, value_name = "N", default_value_t = 50)]
    limit: u64,
    /// Print one JSON object a line
    #[arg(long)]
    json: bool,
    #[command(flatten)]
    origin: Origin,
}

impl History {
    pub(super) fn run(&self, session: &mut Session) -> Result<(), Failure> {
        if self.origin.is_given() {
            self.read_archive(u64::MAX, 0, session)
        } else {
            self.ask_node(session)
        }
    }

    fn ask_node(&self, session: &mut Session) -> Result<(), Failure> {
        let (mut printed, mut next) = (0, 0);
        loop {
            let answer = session.client.get(&format!("db/history?index={next}"))?.successful()?;
            let page: Value = serde_json::from_slice(&answer.bytes()?).unwrap_or_default();
            for change in page["changes"].as_array().ok_or_else(Failure::not_of_this_api)? {
                if !self.take(change, &mut printed, session)? {
                    return Ok(());
                }
            }
            next = page["next"].as_u64().unwrap_or(0);
            if page["more"] != true {
                break;
            }
        }
        if next > 0 && Origin::is_in_environment() {
            return self.read_archive(next, printed, session);
        }
        if next > 0 {
            session.output.flush()?;
            session.terminal.remark(format_args!(
                "the node no longer has the entries up to {next}; --from CONFIG reads an archive"
            ));
        }
        Ok(())
    }

    /// Lists the statements from entry `last` backwards.
    fn read_archive(
        &self,
        last: u64,
        mut printed: u64,
        session: &mut Session,
    ) -> Result<(), Failure> {
        let (mut is_whole, mut goes_on) = (true, Ok(true));
        self.origin.open(Moment::Latest)?.history(&mut |change| {
            is_whole &= change.is_ok();
            match change {
                Ok(change) if change["entry"].as_u64() > Some(last) => {}
                Ok(change) => goes_on = self.take(&change, &mut printed, session),
                Err(why) => warn(format_args!("the history is not complete: {why}")),
            }
            matches!(goes_on, Ok(true))
        })?;
        goes_on?;
        session.output.flush()?;
        if is_whole { Ok(()) } else { Err(Failure::silent(Status::BadFile)) }
    }

    /// Prints a statement if it is wanted. Returns whether older ones may be wanted too.
    fn take(&self, change: &Value, printed: &mut u64, session: &mut Session) -> io::Result<bool> {
        let time = change["unix_ms"].as_i64().unwrap_or(0);
        if self.since.is_some_and(|since| time < since) {
            return Ok(false);
        }
        let sql = change["sql"].as_str().unwrap_or_default();
        let text = match &change["parameters"] {
            Value::Array(none) if none.is_empty() => sql.to_owned(),
            parameters => format!("{sql}  {parameters}"),
        };
        let holds = |part: &String| text.to_lowercase().contains(&part.to_lowercase());
        if !self.grep.iter().all(holds) || !self.table.iter().all(|table| names(sql, table)) {
            return Ok(true);
        }
        if self.json {
            let mut change = change.clone();
            change["time"] = json!(local_time(time).replace(' ', "T"));
            writeln!(session.output, "{change}")?;
        } else {
            if *printed == 0 {
                write_line(&mut session.output, ["entry", "time", "user", "rows", "statement"])?;
            }
            let unknown = if change["failed"] == true { "failed" } else { "-" };
            let rows = change["rows"].as_u64().map_or(unknown.to_owned(), |rows| rows.to_string());
            let (entry, user) = (change["entry"].to_string(), change["user"].as_str());
            let cells = [&entry, &local_time(time), user.unwrap_or("-"), &rows, &short(&text)];
            write_line(&mut session.output, cells)?;
        }
        *printed += 1;
        if *printed == self.limit {
            session.output.flush()?;
            session
                .terminal
                .remark(format_args!("these are the newest {printed}; -n 0 prints all"));
        }
        Ok(*printed != self.limit)
    }
}

fn write_line(output: &mut dyn Write, [entry, time, user, rows, sql]: [&str; 5]) -> io::Result<()> {
    writeln!(output, "{entry:>8}  {time:<29}  {user:<8} {rows:>6}  {sql}")
}

/// Puts a statement on one line of limited length.
fn short(text: &str) -> String {
    let line = text.split_whitespace().collect::<Vec<_>>().join(" ");
    match line.char_indices().nth(SHOWN_MAX) {
        Some((end, _)) => format!("{}...", &line[..end]),
        None => line,
    }
}

/// Whether the table's name stands in the SQL as a whole word. A load concerns every table.
fn names(sql: &str, table: &str) -> bool {
    let (sql, table) = (sql.to_ascii_lowercase(), table.to_ascii_lowercase());
    let is_word = |letter: char| letter.is_alphanumeric() || letter == '_';
    let is_whole = |(at, _): (usize, &str)| {
        !sql[..at].ends_with(is_word) && !sql[at + table.len()..].starts_with(is_word)
    };
    sql.starts_with("-- a file ") || sql.match_indices(&table).any(is_whole)
}

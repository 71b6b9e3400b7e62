//! The dot-command `.import`, which follows the rules of `sqlite3` and not those of
//! `quorlite import`: every field is inserted as text, and a row that fails is reported and
//! skipped.
//!
//! As in `sqlite3`, the command itself fails only if the last row fails. In a transaction of
//! `script`, any row that fails rolls the transaction back. Unlike in `sqlite3`, the mode `ascii`
//! keeps a row whose first field is empty.

use std::io::{self, Read};
use std::process::{Command, Stdio};

use super::catalog::columns;
use super::context::DotContext;
use super::modes::{ModeKind, OutputMode};
use super::records::LenientReader;
use super::words::{check_no_options, expected, integer, take_flag, take_option};
use crate::client::failure::{Failure, Status};
use crate::client::sender::InputStatement;
use crate::client::sender::results::StatementReply;
use crate::client::sql::record_limit::COLUMNS_MAX;
use crate::common::os::fs::File;
use crate::engine::export::dump::literal;
use crate::engine::sql::schema_sql::quote_name;

/// The approximate size of the SQL in one request. The server holds that SQL and a result for each
/// row in memory.
const REQUEST_BYTES: usize = 64 << 10;

/// `sqlite3` puts this many columns on a line of a table that it creates.
const COLUMNS_PER_LINE: usize = 4;

struct DotImport<'w> {
    reader: LenientReader<'w>,
    file: &'w str,
    skips_empty_lines: bool,
    /// The table's name, quoted for SQL.
    target: String,
    /// The number of columns. 0 until the table exists.
    width: usize,
}

pub(in crate::client::sql) fn import(
    context: &mut DotContext<'_>,
    words: &[String],
) -> Result<(), Failure> {
    let mut words = words.to_vec();
    let skipped = take_option(&mut words, "skip").map_or(0, |count| integer(&count));
    let db = take_option(&mut words, "schema");
    let (separators, is_csv) = dialect(context.mode, &mut words)?;
    check_no_options(&words)?;
    let [file, table] = &words[..] else { return Err(expected(".import FILE TABLE")) };
    let failed = |error: io::Error| Failure::unreadable(file, &error);
    let mut child = None;
    let source: Box<dyn Read> = if let Some(command) = file.strip_prefix('|') {
        let started = Command::new("/bin/sh").args(["-c", command]).stdout(Stdio::piped()).spawn();
        Box::new(child.insert(started.map_err(failed)?).stdout.take().expect("it is piped"))
    } else {
        Box::new(File::open(file).map_err(failed)?)
    };
    let reader = LenientReader::new(source, file, separators, is_csv);
    let prefix = db.as_ref().map_or(String::new(), |db| quote_name(db) + ".");
    let width = columns(context, table, db.as_deref())?.len();
    let target = prefix + &quote_name(table);
    let skips_empty_lines = context.mode.kind == ModeKind::Ascii;
    let ran = DotImport { reader, file, skips_empty_lines, target, width }.run(context, skipped);
    if let Some(mut child) = child {
        child.wait().map_err(failed)?;
    }
    ran
}

/// Returns the field and record separators, and whether fields may be quoted. Without `--csv` or
/// `--ascii`, the current output mode decides.
fn dialect(mode: &mut OutputMode, words: &mut Vec<String>) -> Result<([u8; 2], bool), Failure> {
    if take_flag(words, "csv") {
        return Ok((*b",\n", true));
    }
    if take_flag(words, "ascii") {
        return Ok((*b"\x1f\x1e", false));
    }
    let [between, after] = &mut mode.separators;
    // As in `sqlite3`, CRLF is changed to LF, and that also affects later output.
    if mode.kind == ModeKind::Csv && between.len() == 1 && after == b"\r\n" {
        after.remove(0);
    }
    match (&between[..], &after[..]) {
        (&[between], &[after]) => Ok(([between, after], mode.kind != ModeKind::Ascii)),
        _ => {
            Err(Failure::refused(".import needs separators of one byte: set them with .separator"))
        }
    }
}

impl DotImport<'_> {
    fn run(mut self, context: &mut DotContext<'_>, skipped: i32) -> Result<(), Failure> {
        for _ in 0..skipped {
            if self.record()?.is_empty() {
                break;
            }
        }
        if self.width == 0 {
            context.execute(&self.create_table()?)?;
        }
        let was_open = context.sender.stream.is_open;
        let mut stored = self.insert_all(context);
        if !was_open && context.sender.stream.is_open {
            stored = stored.and_then(|has_last| context.execute("COMMIT").map(|()| has_last));
            if stored.is_err()
                && context.sender.stream.is_open
                && context.execute("ROLLBACK").is_err()
            {
                *context.keeps_going = false;
            }
        }
        // `sqlite3` derives its status from the last row alone.
        let text = format!("the last row of {} was not stored", self.file);
        if stored? { Ok(()) } else { Err(Failure::refused(text)) }
    }

    fn record(&mut self) -> Result<Vec<Vec<u8>>, Failure> {
        self.reader.record().map_err(|error| Failure::unreadable(self.file, &error))
    }

    /// Reads the header, and returns the statement that creates its table.
    fn create_table(&mut self) -> Result<String, Failure> {
        let (mut names, file) = (Vec::new(), self.file);
        for field in self.record()? {
            let not_utf8 =
                |_| Failure::usage(format!("the header of {file} is not UTF-8: convert it"));
            names.push(if field.is_empty() {
                "?".into()
            } else {
                String::from_utf8(field).map_err(not_utf8)?
            });
        }
        if names.is_empty() {
            return Err(Failure::refused(format!("{file} is empty, so it names no columns")));
        }
        if names.len() > COLUMNS_MAX {
            let count = names.len();
            let text =
                format!("{file} names {count} columns, and a table has at most {COLUMNS_MAX}");
            return Err(Failure::refused(text));
        }
        self.width = names.len();
        let mut sql = format!("CREATE TABLE {}(\n", self.target);
        for (index, name) in distinct(&names).iter().enumerate() {
            if *name != names[index] {
                self.reader.warn(1, &format!("a repeated column is renamed to {name:?}"));
            }
            if index > 0 {
                sql += if index % COLUMNS_PER_LINE == 0 { ",\n " } else { ", " };
            }
            sql += &(quote_name(name) + " TEXT");
        }
        Ok(sql + ")")
    }

    /// Inserts the rows in a transaction. Returns whether the last row was stored.
    fn insert_all(&mut self, context: &mut DotContext<'_>) -> Result<bool, Failure> {
        let mut has_last = true;
        let is_all_or_nothing = context.is_all_or_nothing;
        let mut inserts = Vec::new();
        loop {
            if inserts.is_empty() {
                inserts = self.next_inserts()?;
            }
            if inserts.is_empty() {
                return Ok(has_last);
            }
            if !context.sender.stream.is_open {
                context.execute("BEGIN IMMEDIATE")?;
            }
            let (replies, count) = context.send(&inserts, !is_all_or_nothing)?;
            replies.read(&mut |index, reply| {
                has_last = !matches!(reply, StatementReply::Failed(_));
                let StatementReply::Failed(error) = reply else { return Ok(()) };
                let (failure, line) = (error.failure(), inserts[index].line);
                if is_all_or_nothing {
                    return Err(Failure::new(
                        failure.status,
                        format!("{}:{line}: {error}", self.file),
                    ));
                } else if failure.status != Status::Refused {
                    return Err(failure);
                }
                self.reader.warn(line, &format!("the row is left out: {error}"));
                Ok(())
            })??;
            inserts.drain(..count);
            if !context.sender.stream.is_open {
                return Err(Failure::refused("an error has rolled back the rows before it"));
            }
        }
    }

    /// Reads the rows for one request, and returns their INSERTs. The list is empty at the end of
    /// the input.
    fn next_inserts(&mut self) -> Result<Vec<InputStatement>, Failure> {
        let (mut inserts, mut bytes) = (Vec::new(), 0);
        while bytes < REQUEST_BYTES {
            let (line, fields) = (self.reader.line, self.record()?);
            match &fields[..] {
                [] => break,
                [only] if only.is_empty() && self.skips_empty_lines => continue,
                _ => {}
            }
            let (field_count, width) = (fields.len(), self.width);
            if field_count != width {
                let rest = if field_count < width { "NULL" } else { "left out" };
                self.reader.warn(
                    line,
                    &format!("fields: {field_count}, columns: {width}; the rest is {rest}"),
                );
            }
            let mut sql = format!("INSERT INTO {} VALUES", self.target).into_bytes();
            for index in 0..width {
                sql.push(if index == 0 { b'(' } else { b',' });
                match fields.get(index) {
                    Some(field) => literal::push_text(&mut sql, field),
                    None => sql.extend_from_slice(b"NULL"),
                }
            }
            sql.push(b')');
            bytes += sql.len();
            let sql = String::from_utf8(sql).expect("other bytes are written in hexadecimal");
            inserts.push(InputStatement::new(sql, line));
        }
        Ok(inserts)
    }
}

/// Makes column names unique by appending its position to each repeated name, with as many leading
/// zeros as are needed for all names to differ.
fn distinct(names: &[String]) -> Vec<String> {
    let repeats = |all: &[String], name: &str| {
        all.iter().filter(|other| other.eq_ignore_ascii_case(name)).nth(1).is_some()
    };
    let (mut renamed, mut zeros) = (names.to_vec(), String::new());
    while renamed.iter().any(|name| repeats(&renamed, name)) {
        for (index, name) in names.iter().enumerate() {
            if repeats(names, name) {
                renamed[index] = format!("{name}_{zeros}{}", index + 1);
            }
        }
        zeros.push('0');
    }
    renamed
}

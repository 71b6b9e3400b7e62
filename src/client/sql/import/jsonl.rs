//! Turns JSON objects into INSERT statements for `import`. Each object is a line of JSON Lines or
//! an element of an array, and its keys are column names.
//!
//! Values keep their JSON types, and strings are never converted, so that the output of
//! `query --format jsonl --stored` can be imported without any change.

use std::fmt;
use std::io::{self, BufRead as _, BufReader, Read as _};
use std::ops::Range;

use serde::de::{Deserialize, Deserializer, MapAccess, Visitor};
use serde_json::value::RawValue;

use super::array::{ArraySplitter, BadArray};
use super::detect::DecodedText;
use super::non_finite;
use super::numbers::NumberParser;
use super::options::{ImportCommand, LineRanges};
use super::rows::{self, ImportHeader, RowReader, TargetColumns};
use super::stamp::ArrivalStamp;
use super::types::{ValueConverter, loses_digits};
use crate::client::failure::Failure;
use crate::client::output::{CellValue, insert_head};
use crate::client::sql::record_limit::{self, CHECK_INTERVAL_BYTES};
use crate::client::sql::source;
use crate::common::util::holes;
use crate::engine::db::dump::literal;

/// Yields the objects of a JSON file as INSERT statements.
pub(super) struct JsonRows {
    source: BufReader<DecodedText>,
    /// `None` for JSON Lines.
    array: Option<ArraySplitter>,
    inserts: JsonInserts,
    skipped: LineRanges,
    /// The first row, which is read early for its keys.
    first: Option<(Vec<u8>, u64)>,
    /// The partial line, if the input paused in the middle of a line.
    unfinished: Vec<u8>,
}

/// Turns one object at a time into a statement. It is used both for whole files and by `--follow`.
pub(super) struct JsonInserts {
    /// The file name for messages.
    name: String,
    table: String,
    types: ValueConverter,
    is_array: bool,
    /// The line on which the latest object begins, or 0 before the first.
    pub(super) line: u64,
    /// The keys of the latest object.
    pub(super) names: Vec<String>,
    /// The column of each key.
    columns: Vec<String>,
    /// The byte range of each value in the latest statement.
    spans: Vec<Range<usize>>,
    /// The start of the INSERT for these keys, up to the first value.
    head: Vec<u8>,
    /// The column of `--stamp`. It is listed last, and the caller appends its value.
    pub(super) stamp: Option<ArrivalStamp>,
}

impl JsonRows {
    /// Reads the first object, whose keys serve as the header.
    pub(super) fn open(
        import: &ImportCommand,
        target: &TargetColumns,
        text: DecodedText,
        array: Option<ArraySplitter>,
    ) -> Result<(JsonRows, ImportHeader), Failure> {
        refuse_csv_option(import, if array.is_some() { "a JSON array" } else { "JSON Lines" })?;
        let mut types = ValueConverter::new(NumberParser::new(None, true), import.misfits);
        types.set_columns(target.as_deref().ok());
        let inserts = JsonInserts::new(import, import.input_name(), types);
        let mut objects = JsonRows {
            source: BufReader::new(text),
            inserts: JsonInserts { is_array: array.is_some(), ..inserts },
            array,
            skipped: import.skipped(),
            first: None,
            unfinished: Vec::new(),
        };
        objects.first = objects.next()?;
        let inserts = &objects.inserts;
        if import.create && inserts.names.is_empty() {
            return Err(
                inserts.bad_line("--create needs the names of the columns in the first object")
            );
        }
        let (names, notes) = (inserts.names.clone(), inserts.types.notes());
        let start = ImportHeader { names, line: inserts.line, notes, header_warning: None };
        Ok((objects, start))
    }

    /// Returns `Ok(None)` if `error` only means that a pipe has no more data for now, and a failure
    /// otherwise.
    fn pause_or_fail(&self, error: &io::Error) -> Result<Option<(Vec<u8>, u64)>, Failure> {
        let is_pause = error.kind() == io::ErrorKind::WouldBlock;
        if is_pause { Ok(None) } else { Err(source::unreadable(&self.inserts.name, error)) }
    }
}

/// Fails if an option was given that applies only to CSV. `what` describes the input's format in
/// the message.
pub(super) fn refuse_csv_option(import: &ImportCommand, what: &str) -> Result<(), Failure> {
    let Some(option) = import.csv_option() else { return Ok(()) };
    Err(Failure::usage(format!(
        "{} is {what}, and {option} is for CSV: leave it out, or read the file as CSV with \
         --separator",
        import.input_name()
    )))
}

impl JsonInserts {
    pub(super) fn new(import: &ImportCommand, name: &str, types: ValueConverter) -> Self {
        Self {
            name: name.to_owned(),
            table: import.table.clone(),
            types,
            is_array: false,
            line: 0,
            names: Vec::new(),
            columns: Vec::new(),
            spans: Vec::new(),
            head: Vec::new(),
            stamp: None,
        }
    }

    pub(super) fn statement(&mut self, line: &[u8]) -> Result<Vec<u8>, Failure> {
        let line = std::str::from_utf8(line)
            .map_err(|_| self.bad_line(super::options::not_utf8("the line is")))?;
        let replaced;
        let mut nans = 0;
        let JsonRow { keys, values } = match serde_json::from_str(line.trim_end()) {
            Ok(row) => row,
            Err(_) if holes::has_hole(line.as_bytes()) => {
                return Err(self.bad_line(holes::DamagedLine));
            }
            Err(_) => {
                (replaced, nans) = non_finite::replace_words(line.trim_end());
                serde_json::from_str(&replaced).map_err(|error| self.parse_failure(&error))?
            }
        };
        self.spans.clear();
        if keys.is_empty() && self.stamp.is_none() {
            let table = literal::quote_name(&self.table);
            return Ok(format!("INSERT INTO {table} DEFAULT VALUES;\n").into_bytes());
        }
        if keys != self.names || self.head.is_empty() {
            self.set_keys(keys)?;
        }
        let mut statement = self.head.clone();
        for (index, raw) in values.into_iter().enumerate() {
            statement.extend_from_slice(if index == 0 { b"" } else { b"," });
            let start = statement.len();
            self.cell(index, raw)?.push_literal(&mut statement);
            self.spans.push(start..statement.len());
        }
        statement.extend_from_slice(b");\n");
        self.types.notes().borrow_mut().nulls += nans;
        Ok(statement)
    }

    /// The columns of the latest statement, each with the position of its value in that statement.
    pub(super) fn values(&self) -> Vec<(String, Range<usize>)> {
        self.columns.iter().cloned().zip(self.spans.iter().cloned()).collect()
    }

    fn parse_failure(&self, error: &serde_json::Error) -> Failure {
        let what = error.to_string();
        let what = what.rsplit_once(" at line ").map_or(&*what, |(what, _)| what);
        let reason = if self.is_array {
            format!("{what}: each element of the array must be one whole object")
        } else {
            let at = error.column();
            format!("{what} at byte {at}: each line of JSON Lines must be one whole object")
        };
        rows::bad_line(&self.name, self.line + error.line().saturating_sub(1) as u64, reason)
    }

    /// Maps `keys` to columns, and rebuilds the start of the INSERT.
    fn set_keys(&mut self, keys: Vec<String>) -> Result<(), Failure> {
        for (index, key) in keys.iter().enumerate() {
            // SQLite would silently use only one of two columns with the same name.
            if keys[..index].iter().any(|other| other.eq_ignore_ascii_case(key)) {
                return Err(self.bad_line(format!("two keys name the column {key:?}: remove one")));
            }
        }
        self.head.clear();
        self.columns = self.types.map_fields(&keys);
        let mut names = self.columns.clone();
        if let Some(stamp) = &self.stamp {
            stamp.push_name(&mut names).map_err(|error| self.bad_line(error))?;
        }
        self.head = insert_head(&self.table, &names);
        self.names = keys;
        Ok(())
    }

    /// Converts the value of the key at `index` for its column. Fails if the value does not suit
    /// the column.
    fn cell<'r>(&self, index: usize, raw: &'r RawValue) -> Result<CellValue<'r>, Failure> {
        let (json, key) = (raw.get(), &self.names[index]);
        // Only the API writes blobs as arrays. In a file, an array is a nested value.
        let cell =
            if json.starts_with('[') { CellValue::Other(json) } else { CellValue::from_json(raw) };
        let text = match &cell {
            // Pass the number as text, because SQLite would round the digits of a numeric literal.
            CellValue::Number(digits) if self.types.is_text(index) => {
                return Ok(CellValue::Other(digits));
            }
            CellValue::Number(digits) if loses_digits(digits) => {
                return Err(self.bad_line(format!(
                    "{key:?} is an integer of more than 64 bits, and would lose digits: import it \
                     into a column of type TEXT"
                )));
            }
            CellValue::Other(_) if json.starts_with('"') => {
                return Err(
                    self.bad_line(format!("{key:?} has half of a surrogate pair: correct it"))
                );
            }
            CellValue::Text(text) => text.as_ref(),
            CellValue::Other(text) => text,
            CellValue::Number(digits) if self.types.is_date(index) => digits,
            CellValue::Null
            | CellValue::Boolean(_)
            | CellValue::Number(_)
            | CellValue::Bytes(_)
            | CellValue::Blob(_) => {
                return Ok(cell);
            }
        };
        let is_kept = self
            .types
            .keeps_string(index, text, self.line)
            .map_err(|error| self.bad_line(error))?;
        Ok(if is_kept { cell } else { CellValue::Null })
    }

    fn bad_line(&self, reason: impl fmt::Display) -> Failure {
        rows::bad_line(&self.name, self.line.max(1), reason)
    }
}

impl RowReader for JsonRows {
    fn lines_done(&self) -> u64 {
        self.array.as_ref().map_or(self.inserts.line, ArraySplitter::lines_done)
    }

    fn next(&mut self) -> Result<Option<(Vec<u8>, u64)>, Failure> {
        if let Some(first) = self.first.take() {
            return Ok(Some(first));
        }
        if let Some(array) = &mut self.array {
            let element = array.next(&mut self.source, &self.skipped);
            self.inserts.line = array.line;
            return match element {
                Ok(text) => text
                    .map(|text| Ok((self.inserts.statement(&text)?, self.inserts.line)))
                    .transpose(),
                Err(BadArray::File(error)) => self.pause_or_fail(&error),
                Err(error) => Err(self.inserts.bad_line(error)),
            };
        }
        loop {
            let mut chunk = self.source.by_ref().take(CHECK_INTERVAL_BYTES as u64);
            match chunk.read_until(b'\n', &mut self.unfinished) {
                Err(error) => return self.pause_or_fail(&error),
                Ok(1..) if !self.unfinished.ends_with(b"\n") => {
                    let Self { inserts: JsonInserts { name, line, .. }, unfinished, .. } = self;
                    record_limit::check(unfinished.len())
                        .map_err(|error| rows::bad_line(name, *line + 1, error))?;
                    continue;
                }
                Ok(_) => {}
            }
            let line = std::mem::take(&mut self.unfinished);
            if line.is_empty() {
                return Ok(None);
            }
            self.inserts.line += 1;
            if !self.skipped.has(self.inserts.line) && !line.trim_ascii().is_empty() {
                return Ok(Some((self.inserts.statement(&line)?, self.inserts.line)));
            }
        }
    }
}

/// The members of a JSON object, in their order and with any duplicates.
#[derive(Default)]
struct JsonRow<'a> {
    keys: Vec<String>,
    values: Vec<&'a RawValue>,
}

impl<'a> Deserialize<'a> for JsonRow<'a> {
    fn deserialize<D: Deserializer<'a>>(source: D) -> Result<JsonRow<'a>, D::Error> {
        source.deserialize_map(JsonRow::default())
    }
}

impl<'a> Visitor<'a> for JsonRow<'a> {
    type Value = JsonRow<'a>;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("an object")
    }

    fn visit_map<M: MapAccess<'a>>(mut self, mut members: M) -> Result<JsonRow<'a>, M::Error> {
        while let Some((key, value)) = members.next_entry()? {
            self.keys.push(key);
            self.values.push(value);
        }
        Ok(self)
    }
}

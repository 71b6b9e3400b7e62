//! Records as INSERT statements.

use std::borrow::Cow;
use std::cell::RefCell;
use std::rc::Rc;

use super::csv::{Bad, Reader, Record};
use super::form::{self, Text};
use super::numbers::{self, Numbers};
use super::types::{Odd, Types};
use super::{EmptyRows, Import, columns};
use crate::client::failure::{Failure, Status};
use crate::client::session::Session;
use crate::client::sql::source::{self, Source};
use crate::db::dump::literal;

/// The rows of a file.
pub(super) struct Rows {
    reader: Reader<Text>,
    record: Record,
    /// The file name for messages.
    name: String,
    null: String,
    is_tsv: bool,
    is_spaced: bool,
    /// The quoted table name.
    table: String,
    /// `INSERT INTO "t"("a","b") VALUES(`
    head: Vec<u8>,
    /// Fields that every row must have, once that is known.
    width: Option<usize>,
    /// The names of the columns, where they were given.
    names: Vec<String>,
    types: Types,
    empty_rows: Option<EmptyRows>,
    create: Option<String>,
    /// The line of the names, while no row has been read.
    untried: Option<u64>,
}

/// A buffer of statements to send.
#[derive(Debug, Default)]
pub(super) struct Gathered {
    /// The statements, each ending in `;` and a newline.
    text: String,
    /// The end offset and source line of each statement.
    ends: Vec<(usize, u64)>,
}

impl Rows {
    /// Opens the file and reads its header.
    pub(super) fn open(import: &Import, session: &mut Session) -> Result<Rows, Failure> {
        let source = Source::open(&import.file)?;
        source.show(session.terminal, "importing");
        let name = source.name.clone();
        let (reader, sample) = form::open(import, source)?;
        let mut rows = Rows {
            reader,
            record: Record::default(),
            name,
            null: match import.null.as_str() {
                "" if import.tsv => "\\N".to_owned(),
                null => null.to_owned(),
            },
            is_tsv: import.tsv,
            is_spaced: sample.is_spaced(),
            table: literal::quote_name(&import.table),
            head: Vec::new(),
            width: None,
            names: import.columns.clone(),
            types: Types::new(Numbers::new(import.decimal, sample.has_points())),
            empty_rows: import.empty_rows,
            create: None,
            untried: None,
        };
        rows.width = (!rows.names.is_empty()).then_some(rows.names.len());
        if !import.no_header {
            rows.read_header()?;
        }
        if import.create && rows.names.is_empty() {
            let text = "--create needs the names of the columns: a header line, or --columns";
            return Err(Failure::usage(text));
        }
        rows.untried = (!rows.names.is_empty()).then_some(rows.record.line.max(1));
        rows.head = head(&import.table, &rows.names);
        rows.create = import.create.then(|| create(&import.table, &rows.names));
        let names = usize::from(!import.no_header);
        let asked = rows.types.ask(session, &import.table, &rows.names);
        // A write-only user cannot read the column types. Fail only if numbers need conversion.
        let is_foreign =
            |field: &[u8]| numbers::is_foreign(field, import.decimal, sample.has_points());
        let has_foreign = |row: Record| row.fields().any(|(field, _)| is_foreign(field));
        match asked {
            // The import itself would wait and fail in the same way.
            Err(failure) if matches!(failure.status, Status::Unreachable | Status::NotReady) => {
                return Err(failure);
            }
            Err(Failure { status, text }) if sample.rows(names).any(has_foreign) => {
                let what =
                    "cannot see which columns hold numbers, and some have a comma or a point";
                let text = format!("{text} ({what}; --decimal as-is leaves numbers unchanged)");
                return Err(Failure { status, text });
            }
            Ok(()) => sample.rows(names).for_each(|row| rows.types.learn(&row)),
            Err(_) => {}
        }
        if !import.no_header && !import.columns.is_empty() {
            rows.doubt_header(session);
        }
        Ok(rows)
    }

    /// Returns the running count of values that do not fit their column type.
    pub(super) fn odd(&self) -> Rc<RefCell<Odd>> {
        self.types.odd()
    }

    /// Takes the names from the first line, unless others were given.
    fn read_header(&mut self) -> Result<(), Failure> {
        loop {
            if !self.read()? {
                let text = format!("{} is empty: it should begin with the names", self.name);
                return Err(Failure::new(Status::BadFile, text));
            }
            if !self.record.is_blank() {
                break;
            }
        }
        if self.names.is_empty() {
            let names = columns::names(&self.record);
            self.names = names.map_err(|why| self.bad(self.record.line, &why))?;
            self.width = Some(self.record.len());
        }
        Ok(())
    }

    /// Warns if the skipped header line looks like data.
    fn doubt_header(&self, session: &Session) {
        let fields = self.record.fields().enumerate();
        let mut texts = fields.filter_map(|(place, (field, _))| {
            std::str::from_utf8(field).ok().map(|text| (place, text))
        });
        if let Some((_, value)) = texts.find(|(place, text)| self.types.is_value(*place, text)) {
            let (name, line) = (&self.name, self.record.line);
            session.terminal.remark(format_args!(
                "{name}:{line}: this line was taken for names and left out, but {value:?} looks \
                 like a value: with --no-header it is a row"
            ));
        }
    }

    /// Returns the pending CREATE TABLE statement, if any.
    pub(super) fn create(&self) -> Option<&str> {
        self.create.as_deref()
    }

    /// For a file without rows, returns a no-op INSERT that validates the table and column names.
    pub(super) fn trial(&self) -> Option<(u64, String)> {
        let line = self.untried?;
        let names: Vec<String> = self.names.iter().map(|name| literal::quote_name(name)).collect();
        let (table, nulls) = (&self.table, vec!["NULL"; names.len()].join(","));
        Some((line, format!("INSERT INTO {table}({}) SELECT {nulls} WHERE 0", names.join(","))))
    }

    /// Records that the table was created.
    pub(super) fn created(&mut self) {
        self.create = None;
    }

    /// Adds the next row; false at the end.
    pub(super) fn next(&mut self, gathered: &mut Gathered) -> Result<bool, Failure> {
        loop {
            if !self.read()? {
                return Ok(false);
            }
            let is_single = self.width.is_none_or(|width| width == 1);
            if is_empty(&self.record, is_single) && self.empty_rows.is_none() && !self.is_tsv {
                let text = "all fields of the row are empty: --empty-rows skip leaves such rows out, \
                            and --empty-rows keep makes them rows of NULL";
                let line = self.record.line;
                // An apparent single column may be a title above a wider table.
                while self.record.is_blank() && self.read()? {}
                if !is_single || self.record.len() <= 1 || self.record.is_empty() {
                    return Err(self.bad(line, text));
                }
            }
            if is_row(&self.record, is_single, self.empty_rows) {
                break;
            }
        }
        self.untried = None;
        let line = self.record.line;
        let width = *self.width.get_or_insert(self.record.len());
        if self.record.len() != width {
            let mut text = format!("a row of {} fields among rows of {width}", self.record.len());
            if width == 1 {
                text.push_str(": is there a title above the header, or is --separator wrong?");
            }
            return Err(self.bad(line, &text));
        }
        let statement = self.statement().map_err(|why| self.bad(line, &why))?;
        gathered.push(&String::from_utf8(statement).expect("every part of it is UTF-8"), line);
        Ok(true)
    }

    /// The record as SQL.
    fn statement(&mut self) -> Result<Vec<u8>, String> {
        let mut statement = self.head.clone();
        for (place, (field, is_quoted)) in self.record.fields().enumerate() {
            let number = place + 1;
            if !self.names.is_empty() && place >= self.names.len() {
                if field.is_empty() {
                    continue;
                }
                let what = "has a value, and its column has no name";
                return Err(format!("field {number} {what}: is there a title above the header?"));
            }
            let is_shifted = self.is_spaced && !is_quoted;
            let field = if is_shifted { field.trim_ascii_start() } else { field };
            statement.extend_from_slice(if place == 0 { b"" } else { b"," });
            // Some programs quote every field. Only a TSV tells empty text from NULL for certain.
            let is_nothing = field.is_empty() && !self.is_tsv && self.types.is_number(place);
            if is_nothing || (!is_quoted && field == self.null.as_bytes()) {
                statement.extend_from_slice(b"NULL");
                continue;
            }
            let Ok(text) = std::str::from_utf8(field) else {
                return Err(super::not_utf8(&format!("field {number} is")));
            };
            if text == "\\N" && !is_quoted && !self.is_tsv {
                let what = "is \\N, which is NULL in some files";
                let which = "say --tsv if \"query --format tsv\" wrote it, else --null '\\N'";
                return Err(format!("field {number} {what}: {which}"));
            }
            let text = if self.is_tsv { unescaped(text) } else { text.into() };
            let read = self.types.read(place, &text, self.record.line)?;
            literal::push_text(&mut statement, read.as_bytes());
        }
        statement.extend_from_slice(b");\n");
        Ok(statement)
    }

    fn read(&mut self) -> Result<bool, Failure> {
        self.reader.next(&mut self.record).map_err(|bad| match bad {
            Bad::Record(line, why) => self.bad(line, why),
            Bad::File(error) => source::unreadable(&self.name, &error),
        })
    }

    /// Returns the failure for a malformed line.
    fn bad(&self, line: u64, why: &str) -> Failure {
        Failure::new(Status::BadFile, format!("{}:{line}: {why}", self.name))
    }

    /// Returns the failure for a row that the server rejected.
    pub(super) fn at(&self, line: u64, why: &str) -> Failure {
        Failure::refused(format!("{}:{line}: {why}", self.name))
    }

    /// Whether an empty line is a row.
    pub(super) fn is_single(&self) -> bool {
        self.width == Some(1)
    }

    /// The file name for messages.
    pub(super) fn name(&self) -> &str {
        &self.name
    }
}

impl Gathered {
    fn push(&mut self, statement: &str, line: u64) {
        self.text.push_str(statement);
        self.ends.push((self.text.len(), line));
    }

    pub(super) fn bytes(&self) -> usize {
        self.text.len()
    }

    pub(super) fn len(&self) -> usize {
        self.ends.len()
    }

    pub(super) fn text(&self) -> &str {
        &self.text
    }

    /// Each statement with the line of its row.
    pub(super) fn statements(&self) -> impl Iterator<Item = (u64, &str)> {
        let mut start = 0;
        self.ends.iter().map(move |&(end, line)| {
            let statement = &self.text[start..end];
            start = end;
            (line, statement.trim_end())
        })
    }

    pub(super) fn clear(&mut self) {
        self.text.clear();
        self.ends.clear();
    }
}

/// Reverses the escaping of `query --format tsv`.
fn unescaped(field: &str) -> Cow<'_, str> {
    if !field.contains('\\') {
        return field.into();
    }
    let mut text = String::with_capacity(field.len());
    let mut letters = field.chars();
    while let Some(letter) = letters.next() {
        text.push(match letter {
            '\\' => match letters.next() {
                Some('t') => '\t',
                Some('n') => '\n',
                Some('r') => '\r',
                Some(other) => other,
                None => '\\',
            },
            letter => letter,
        });
    }
    text.into()
}

/// Whether all fields of a row are empty. A blank line counts only in a one-column file, because
/// editors often leave blank lines at the end.
fn is_empty(record: &Record, is_single: bool) -> bool {
    record.is_empty() || (is_single && record.is_blank())
}

fn is_row(record: &Record, is_single: bool, empty_rows: Option<EmptyRows>) -> bool {
    match is_empty(record, is_single) {
        true => empty_rows != Some(EmptyRows::Skip),
        false => !record.is_blank(),
    }
}

fn head(table: &str, columns: &[String]) -> Vec<u8> {
    let mut head = b"INSERT INTO ".to_vec();
    literal::push_name(&mut head, table);
    for (place, name) in columns.iter().enumerate() {
        head.push(if place == 0 { b'(' } else { b',' });
        literal::push_name(&mut head, name);
    }
    head.extend_from_slice(if columns.is_empty() { b" VALUES(" } else { b") VALUES(" });
    head
}

fn create(table: &str, columns: &[String]) -> String {
    let columns: Vec<String> =
        columns.iter().map(|name| literal::quote_name(name) + " TEXT").collect();
    format!("CREATE TABLE IF NOT EXISTS {}({})", literal::quote_name(table), columns.join(","))
}

/// Rereads the file to find the line of `row`, counted from 1.
pub(super) fn line_of(import: &Import, row: u64, is_single: bool) -> Option<u64> {
    let (mut reader, _) = form::open(import, Source::open(&import.file).ok()?).ok()?;
    let mut record = Record::default();
    let mut needs_header = !import.no_header;
    let mut left = row;
    while reader.next(&mut record).ok()? {
        if needs_header {
            needs_header = record.is_blank();
        } else if is_row(&record, is_single, import.empty_rows) {
            left -= 1;
            if left == 0 {
                return Some(record.line);
            }
        }
    }
    None
}

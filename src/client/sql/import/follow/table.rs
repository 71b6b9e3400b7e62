//! The target table of `import --follow`, and the ways in which a CSV line can map to its columns.
//!
//! A stream is parsed line by line, so its separator may still be unknown, and without a header a
//! line may or may not include the primary key. Each possibility is a *reading* (`CsvReading`), and
//! the parser picks the reading that fits the line. This module lists the readings, and has the
//! heuristics that distinguish a header from a row.
//!
//! Throughout, the parameter `detected` is the separator that the stream has established, if any.

use std::cell::Cell;
use std::collections::BTreeSet;

use super::{outage, requests};
use crate::client::failure::{Failure, Status};
use crate::client::output::insert_head;
use crate::client::session::Session;
use crate::client::sql::import::columns;
use crate::client::sql::import::csv::{CsvDialect, CsvRecord};
use crate::client::sql::import::detect::SEPARATORS;
use crate::client::sql::import::numbers::{self, Decimal, NumberParser};
use crate::client::sql::import::options::ImportCommand;
use crate::client::sql::import::pipe::Pipe;
use crate::client::sql::import::record::{self, CsvInserts};
use crate::client::sql::import::stamp::ArrivalStamp;
use crate::client::sql::import::types::ValueConverter;
use crate::client::terminal;
use crate::engine::db::dump::literal;

/// The table's columns, fetched once at the start, and the state that lasts for the whole import.
pub(super) struct FollowedTable<'i> {
    pub(super) import: &'i ImportCommand,
    pub(super) pipe: &'i Pipe,
    pub(super) types: ValueConverter,
    pub(super) stamp: Option<ArrivalStamp>,
    /// The INTEGER PRIMARY KEY, which SQLite can fill itself.
    id: Option<String>,
    /// The error that prevented reading the table's columns. It is cleared by the first row.
    schema_error: Cell<Option<Failure>>,
    /// Whether any row has arrived without a field for the id (index 0), and with one (index 1).
    id_uses: Cell<[bool; 2]>,
    /// The kinds of notes that `report_new_notes` has reported.
    reported: Cell<[bool; 4]>,
    /// Whether the user was told that a number like `1.234` was read as thousands.
    pub(super) has_reported_thousands: Cell<bool>,
}

/// One way to read a line: a separator, and the mapping of the resulting fields to columns.
pub(super) struct CsvReading {
    pub(super) separator: u8,
    pub(super) inserts: CsvInserts,
}

impl<'i> FollowedTable<'i> {
    pub(super) fn fetch(
        import: &'i ImportCommand,
        session: &mut Session,
        pipe: &'i Pipe,
    ) -> Result<Self, Failure> {
        let table = literal::literal_of(import.table.as_str());
        let sql = format!("SELECT name, type, '' || pk FROM pragma_table_info({table})");
        let (rows, schema_error) =
            match outage::retry(session, pipe, |session| requests::query::<3>(session, &sql)) {
                Ok(rows) => (rows, None),
                Err(error) if error.status == Status::Interrupted => return Err(error),
                Err(error) => (Vec::new(), Some(error)),
            };
        let id = match rows
            .iter()
            .filter(|[.., key_position]| key_position != "0")
            .collect::<Vec<_>>()[..]
        {
            [[name, declared, _]] if declared.eq_ignore_ascii_case("INTEGER") => Some(name.clone()),
            _ => None,
        };
        let columns: Vec<_> =
            rows.into_iter().map(|[name, declared, _]| (name, declared)).collect();
        let stamp =
            import.stamp.as_ref().map(|column| ArrivalStamp::new(column, &columns)).transpose()?;
        let mut types = ValueConverter::new(NumberParser::new(None, true), import.misfits);
        types.set_columns(schema_error.is_none().then_some(&columns[..]));
        let (id_uses, reported, has_reported_thousands) = Default::default();
        Ok(Self {
            import,
            pipe,
            types,
            stamp,
            id,
            schema_error: Cell::new(schema_error),
            id_uses,
            reported,
            has_reported_thousands,
        })
    }

    /// Returns the possible separators: the one from the options, or else `detected`, or else all
    /// candidates.
    pub(super) fn separators(&self, detected: Option<u8>) -> Vec<u8> {
        let known = self.import.separator.or(self.import.tsv.then_some(b'\t')).or(detected);
        known.map_or_else(
            || SEPARATORS.map(|(separator, _)| separator).to_vec(),
            |separator| vec![separator],
        )
    }

    /// The decimal sign, if an option or the separator leaves no choice.
    pub(super) fn fixed_decimal(&self, separator: u8) -> Option<Decimal> {
        self.import.decimal.or((self.import.tsv || separator == b',').then_some(Decimal::Point))
    }

    pub(super) fn dialect(&self, separator: u8, line: u64) -> CsvDialect {
        CsvDialect { separator, is_tsv: self.import.tsv, ends_in_return: false, first_line: line }
    }

    /// Splits `line` into fields. Returns `None` if it is not valid CSV with this separator.
    pub(super) fn record(&self, line: &[u8], separator: u8) -> Option<CsvRecord> {
        CsvRecord::from_line(line, self.dialect(separator, 0)).ok()
    }

    /// Parses `line` as a header, using the separator that matches `column_names` best. Returns the
    /// number of names that are columns, and the first name that is not.
    pub(super) fn match_names(
        &self,
        line: &[u8],
        detected: Option<u8>,
        column_names: &[&str],
    ) -> (usize, Option<String>) {
        let matches = self.separators(detected).into_iter().filter_map(|separator| {
            let names = columns::names(&self.record(line, separator)?).ok()?;
            let (known, others): (Vec<_>, Vec<_>) =
                names.into_iter().partition(|name| columns::is_column(name, column_names));
            Some((known.len(), others.into_iter().next()))
        });
        let best = matches.rev().max_by_key(|(count, other)| (other.is_none(), *count));
        best.unwrap_or_else(|| (0, Some(String::from_utf8_lossy(line).into_owned())))
    }

    /// Whether two fields each begin with the same letter as some column. This cheap test avoids
    /// `match_names` for most rows.
    pub(super) fn may_be_header(
        &self,
        line: &[u8],
        detected: Option<u8>,
        column_names: &[&str],
    ) -> bool {
        let first = |text: &[u8]| {
            text.iter().find(|byte| byte.is_ascii_alphanumeric()).map(u8::to_ascii_lowercase)
        };
        let separators = self.separators(detected);
        let mut fields = line.split(|byte| separators.contains(byte)).map(first);
        let mut has_next = || {
            fields.any(|initial| column_names.iter().any(|name| first(name.as_bytes()) == initial))
        };
        has_next() && has_next()
    }

    /// Whether the line looks like a header: at least two fields, and at least half of all, are the
    /// names of different columns. No other field may begin with a digit, because a row that
    /// contains such words also has a time or a number.
    pub(super) fn is_like_header(
        &self,
        line: &[u8],
        detected: Option<u8>,
        column_names: &[&str],
    ) -> bool {
        let mut records = self
            .separators(detected)
            .into_iter()
            .filter_map(|separator| self.record(line, separator));
        records.any(|record| {
            // Count only fields with a letter, because a column may be called `1` and a row may
            // hold that number.
            let words = record.texts().filter(|(_, text)| text.contains(char::is_alphabetic));
            let matched: BTreeSet<&str> = words
                .filter_map(|(_, text)| columns::find_column(text.trim(), column_names))
                .collect();
            let is_value = |text: &str| {
                text.starts_with(|first: char| first.is_ascii_digit())
                    && !columns::is_column(text, column_names)
            };
            !record.texts().any(|(_, text)| is_value(text.trim()))
                && matched.len() > 1
                && matched.len() * 2 >= record.filled().count()
        })
    }

    /// Returns the ways to read the lines below `header`. The list is empty if the header has no
    /// usable names.
    pub(super) fn readings(
        &self,
        header: &[u8],
        detected: Option<u8>,
    ) -> Result<Vec<CsvReading>, Failure> {
        let (given, all) = (&self.import.columns, self.types.names());
        // Each candidate has a rank, and only those that suit the header best are kept.
        let mut candidates = Vec::new();
        for separator in self.separators(detected) {
            let record = self.record(header, separator).unwrap_or_default();
            if !given.is_empty() {
                candidates.push((
                    (record.len() == given.len(), false),
                    separator,
                    given.clone(),
                    given.len(),
                ));
            } else if self.import.no_header {
                for names in self.headerless_column_lists()? {
                    let width = names.len();
                    candidates.push(((true, true), separator, names, width));
                }
            } else if let Ok(names) = columns::names(&record)
                && !names.is_empty()
            {
                let are_known = names.iter().all(|name| columns::is_column(name, &all));
                candidates.push(((are_known, record.len() > 1), separator, names, record.len()));
            }
        }
        let best = candidates.iter().map(|(rank, ..)| *rank).max();
        let first = self.separators(detected)[0];
        // With a single column, there is no reason to consider any separator but the default.
        let has_first = candidates
            .iter()
            .any(|(rank, separator, ..)| Some(*rank) == best && *separator == first);
        candidates.retain(|(rank, separator, _, width)| {
            Some(*rank) == best && (*width > 1 || *separator == first || !has_first)
        });
        candidates
            .iter()
            .map(|(_, separator, names, width)| self.reading(*separator, names, *width))
            .collect()
    }

    /// Returns the possible column lists for a line without a header: the table's columns without
    /// the INTEGER PRIMARY KEY, and with it.
    fn headerless_column_lists(&self) -> Result<Vec<Vec<String>>, Failure> {
        let mut all: Vec<String> = self.types.names().into_iter().map(str::to_owned).collect();
        all.retain(|name| self.stamp.as_ref().is_none_or(|stamp| stamp.column != *name));
        if all.is_empty() {
            let context = "without a table that it can read, --follow";
            return Err(record::names_needed(if self.import.create {
                "--create"
            } else {
                context
            }));
        }
        let mut others = all.clone();
        others.retain(|name| Some(name) != self.id.as_ref());
        Ok(if others.is_empty() || others == all { vec![all] } else { vec![others, all] })
    }

    fn reading(
        &self,
        separator: u8,
        names: &[String],
        width: usize,
    ) -> Result<CsvReading, Failure> {
        let mut inserts = CsvInserts::new(self.import, self.types.clone());
        inserts.types.numbers = NumberParser::new(self.fixed_decimal(separator), true);
        (inserts.names, inserts.width) = (inserts.types.map_fields(names), Some(width));
        let mut names = inserts.names.clone();
        if let Some(stamp) = &self.stamp {
            stamp.push_name(&mut names).map_err(|error| Failure::usage(error.to_string()))?;
        }
        inserts.head = insert_head(&self.import.table, &names);
        Ok(CsvReading { separator, inserts })
    }

    /// Fails if the first row has numbers that need conversion while the column types are unknown.
    /// Warns once if only some rows have a field for the id.
    pub(super) fn check_row(
        &self,
        input: &str,
        row: &CsvRecord,
        names: &[String],
    ) -> Result<(), Failure> {
        if let Some(schema_error) = self.schema_error.take()
            && row
                .fields()
                .any(|(field, _)| numbers::needs_conversion(field, self.import.decimal, true))
        {
            return Err(record::types_needed(&schema_error));
        }
        let (Some(id), true) = (&self.id, self.import.no_header) else { return Ok(()) };
        let mut uses = self.id_uses.get();
        uses[usize::from(names.contains(id))] = true;
        if self.id_uses.replace(uses) != uses && uses == [true; 2] {
            terminal::print_error(format_args!(
                "{input}:{}: only some lines have a field for {id:?}, so a damaged line may be \
                 stored in the wrong columns: name the fields with --columns",
                row.line
            ));
        }
        Ok(())
    }

    /// Prints the import's notes whenever a new kind of note appears, because the end of the import
    /// may be months away.
    pub(super) fn report_new_notes(&self, session: &Session) {
        let notes = self.types.notes();
        let notes = notes.borrow();
        let kinds =
            [notes.is_unchecked, notes.nulls > 0, notes.count > 0, notes.first_nul_line.is_some()];
        if self.reported.replace(kinds) != kinds {
            self.import.report(session, &notes);
        }
    }
}

//! The table that a stream fills, and the ways in which a line of CSV can be one of its rows.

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
use crate::db::dump::literal;

pub(super) struct FollowedTable<'i> {
    pub(super) import: &'i ImportCommand,
    pub(super) pipe: &'i Pipe,
    pub(super) types: ValueConverter,
    pub(super) stamp: Option<ArrivalStamp>,
    /// The INTEGER PRIMARY KEY, which SQLite can fill itself.
    id: Option<String>,
    /// Why the columns are unknown, until the first row.
    unread: Cell<Option<Failure>>,
    /// Whether rows have come without and with a field for the id.
    id_uses: Cell<[bool; 2]>,
    reported: Cell<[bool; 4]>,
    /// Whether the user was told that a number like `1.234` was read as thousands.
    pub(super) has_reported_thousands: Cell<bool>,
}

/// One way to read a line.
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
        let (rows, unread) =
            match outage::outlast(session, pipe, |it| requests::query::<3>(it, &sql)) {
                Ok(rows) => (rows, None),
                Err(why) if why.status == Status::Interrupted => return Err(why),
                Err(why) => (Vec::new(), Some(why)),
            };
        let id = match rows.iter().filter(|[.., place]| place != "0").collect::<Vec<_>>()[..] {
            [[name, declared, _]] if declared.eq_ignore_ascii_case("INTEGER") => Some(name.clone()),
            _ => None,
        };
        let columns: Vec<_> =
            rows.into_iter().map(|[name, declared, _]| (name, declared)).collect();
        let stamp = import.stamp.as_ref().map(|it| ArrivalStamp::new(it, &columns)).transpose()?;
        let mut types = ValueConverter::new(NumberParser::new(None, true), import.misfits);
        types.set_columns(unread.is_none().then_some(&columns[..]));
        let (id_uses, reported, has_reported_thousands) = Default::default();
        Ok(Self {
            import,
            pipe,
            types,
            stamp,
            id,
            unread: Cell::new(unread),
            id_uses,
            reported,
            has_reported_thousands,
        })
    }

    /// The separators that are possible, if the stream has shown this one or none.
    pub(super) fn separators(&self, shown: Option<u8>) -> Vec<u8> {
        let known = self.import.separator.or(self.import.tsv.then_some(b'\t')).or(shown);
        known.map_or_else(|| SEPARATORS.map(|(it, _)| it).to_vec(), |it| vec![it])
    }

    /// The decimal sign, if an option or the separator leaves no choice.
    pub(super) fn fixed_decimal(&self, separator: u8) -> Option<Decimal> {
        self.import.decimal.or((self.import.tsv || separator == b',').then_some(Decimal::Point))
    }

    pub(super) fn dialect(&self, separator: u8, line: u64) -> CsvDialect {
        CsvDialect { separator, is_tsv: self.import.tsv, ends_in_return: false, first_line: line }
    }

    pub(super) fn record(&self, line: &[u8], separator: u8) -> Option<CsvRecord> {
        CsvRecord::of_line(line, self.dialect(separator, 0)).ok()
    }

    /// Takes a line for a header, with the separator that finds the most of `all` columns. Returns
    /// their count, and the first name that is no column.
    pub(super) fn match_names(
        &self,
        line: &[u8],
        shown: Option<u8>,
        all: &[&str],
    ) -> (usize, Option<String>) {
        let matches = self.separators(shown).into_iter().filter_map(|separator| {
            let names = columns::names(&self.record(line, separator)?).ok()?;
            let (known, others): (Vec<_>, Vec<_>) =
                names.into_iter().partition(|name| columns::is_column(name, all));
            Some((known.len(), others.into_iter().next()))
        });
        let best = matches.rev().max_by_key(|(count, other)| (other.is_none(), *count));
        best.unwrap_or_else(|| (0, Some(String::from_utf8_lossy(line).into_owned())))
    }

    /// Whether two fields begin with the letter of a column. It spares most rows `match_names`.
    pub(super) fn may_be_header(&self, line: &[u8], shown: Option<u8>, all: &[&str]) -> bool {
        let first = |text: &[u8]| {
            text.iter().find(|it| it.is_ascii_alphanumeric()).map(u8::to_ascii_lowercase)
        };
        let separators = self.separators(shown);
        let mut fields = line.split(|sign| separators.contains(sign)).map(first);
        let mut has_next = || fields.any(|it| all.iter().any(|name| first(name.as_bytes()) == it));
        has_next() && has_next()
    }

    /// Whether at least two fields, and half of all, name different columns. A row may hold such
    /// words too, but also a time or a number.
    pub(super) fn is_like_header(&self, line: &[u8], shown: Option<u8>, all: &[&str]) -> bool {
        let mut records = self.separators(shown).into_iter().filter_map(|it| self.record(line, it));
        records.any(|record| {
            // A column may be called 1, and a row may hold that number.
            let words = record.texts().filter(|(_, text)| text.contains(char::is_alphabetic));
            let named: BTreeSet<&str> =
                words.filter_map(|(_, text)| columns::find_column(text.trim(), all)).collect();
            let is_value = |text: &str| {
                text.starts_with(|first: char| first.is_ascii_digit())
                    && !columns::is_column(text, all)
            };
            !record.texts().any(|(_, text)| is_value(text.trim()))
                && named.len() > 1
                && named.len() * 2 >= record.filled().count()
        })
    }

    /// The ways to read the lines below `header`. There is none if that has no usable names.
    pub(super) fn readings(
        &self,
        header: &[u8],
        shown: Option<u8>,
    ) -> Result<Vec<CsvReading>, Failure> {
        let (given, all) = (&self.import.columns, self.types.names());
        // Each has a rank, and only those that suit the header best are kept.
        let mut ways = Vec::new();
        for separator in self.separators(shown) {
            let record = self.record(header, separator).unwrap_or_default();
            if !given.is_empty() {
                ways.push((
                    (record.len() == given.len(), false),
                    separator,
                    given.clone(),
                    given.len(),
                ));
            } else if self.import.no_header {
                for names in self.own_orders()? {
                    let width = names.len();
                    ways.push(((true, true), separator, names, width));
                }
            } else if let Ok(names) = columns::names(&record)
                && !names.is_empty()
            {
                let are_known = names.iter().all(|name| columns::is_column(name, &all));
                ways.push(((are_known, record.len() > 1), separator, names, record.len()));
            }
        }
        let best = ways.iter().map(|(rank, ..)| *rank).max();
        let first = self.separators(shown)[0];
        // A single column gives no reason for another separator than the usual one.
        let has_first = ways.iter().any(|(rank, it, ..)| Some(*rank) == best && *it == first);
        ways.retain(|(rank, it, _, width)| {
            Some(*rank) == best && (*width > 1 || *it == first || !has_first)
        });
        ways.iter()
            .map(|(_, separator, names, width)| self.reading(*separator, names, *width))
            .collect()
    }

    /// The columns of a line without a header: with the id, and without it.
    fn own_orders(&self) -> Result<Vec<Vec<String>>, Failure> {
        let mut all: Vec<String> = self.types.names().into_iter().map(str::to_owned).collect();
        all.retain(|name| self.stamp.as_ref().is_none_or(|stamp| stamp.column != *name));
        if all.is_empty() {
            let unread = "without a table that it can read, --follow";
            return Err(record::names_needed(if self.import.create { "--create" } else { unread }));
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
        (inserts.names, inserts.width) = (inserts.types.choose(names), Some(width));
        let mut names = inserts.names.clone();
        if let Some(stamp) = &self.stamp {
            stamp.push_name(&mut names).map_err(|why| Failure::usage(why.to_string()))?;
        }
        inserts.head = insert_head(&self.import.table, &names);
        Ok(CsvReading { separator, inserts })
    }

    /// Fails if the first row needs types that are unknown. Warns once if only some rows have an id.
    pub(super) fn check_row(
        &self,
        input: &str,
        row: &CsvRecord,
        names: &[String],
    ) -> Result<(), Failure> {
        if let Some(unread) = self.unread.take()
            && row.fields().any(|(it, _)| numbers::needs_conversion(it, self.import.decimal, true))
        {
            return Err(record::types_needed(&unread));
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

    /// The end may be months away, so each kind of note is also reported when it is new.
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

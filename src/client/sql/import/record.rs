//! Turns one CSV record into an INSERT statement with literal values, for `import` with and without
//! `--follow`.
//!
//! This is where a field becomes NULL, a converted number or text. The module also has the checks
//! that compare a record with the column types, to distinguish a row from a header or a total.

use super::columns;
use super::csv::CsvRecord;
use super::layout::{self, ColumnSums};
use super::options::ImportCommand;
use super::types::{ConversionError, ValueConverter};
use crate::client::failure::Failure;
use crate::client::screen::unescaped;
use crate::common::util::holes::{self, DamagedLine};
use crate::engine::db::dump::literal;

/// The escapes of `query --format tsv`.
const TSV_ESCAPES: [(char, char); 3] = [('t', '\t'), ('n', '\n'), ('r', '\r')];

/// Builds the INSERT statements for CSV records with one fixed mapping of fields to columns.
pub(super) struct CsvInserts {
    /// The unquoted text that stands for NULL (`--null`).
    null: String,
    pub(super) is_tsv: bool,
    /// Whether each separator is followed by a space that is not data.
    pub(super) is_spaced: bool,
    /// The start of every INSERT, up to the first value.
    pub(super) head: Vec<u8>,
    /// The number of fields that every row must have, once it is known.
    pub(super) width: Option<usize>,
    /// The column names from the header or `--columns`. Empty if there are none.
    pub(super) names: Vec<String>,
    pub(super) types: ValueConverter,
    /// The running sums of the columns, for recognising totals.
    pub(super) sums: ColumnSums,
}

/// Why a record cannot become a row. Fields are counted from 1.
#[derive(Debug, thiserror::Error)]
pub(super) enum CsvRowError {
    #[error("a row of {0} fields among rows of {1}")]
    Width(usize, usize),
    #[error(
        "field {0} has a value, and its column has no name: is there a title above the header?"
    )]
    Unnamed(usize),
    #[error("{}", super::options::not_utf8(&format!("field {} is", .0)))]
    NotUtf8(usize),
    #[error(
        "field {0} is \\N, which is NULL in some files: say --tsv if \"query --format tsv\" wrote \
         it, else --null '\\N'"
    )]
    MaybeNull(usize),
    #[error(transparent)]
    Damaged(#[from] DamagedLine),
    #[error(transparent)]
    Value(#[from] ConversionError),
}

impl CsvInserts {
    pub(super) fn new(import: &ImportCommand, types: ValueConverter) -> Self {
        Self {
            null: match import.null.as_str() {
                "" if import.tsv => "\\N".to_owned(),
                null => null.to_owned(),
            },
            is_tsv: import.tsv,
            is_spaced: false,
            head: Vec::new(),
            width: (!import.columns.is_empty()).then_some(import.columns.len()),
            names: import.columns.clone(),
            types,
            sums: ColumnSums::default(),
        }
    }

    /// Returns the INSERT for `record`.
    pub(super) fn statement(&mut self, record: &CsvRecord) -> Result<Vec<u8>, CsvRowError> {
        if record.fields().any(|(field, is_quoted)| !is_quoted && holes::has_hole(field)) {
            return Err(DamagedLine.into());
        }
        let width = *self.width.get_or_insert(record.len());
        if record.len() != width {
            return Err(CsvRowError::Width(record.len(), width));
        }
        let mut statement = self.head.clone();
        for (index, (field, is_quoted)) in record.fields().enumerate() {
            let number = index + 1;
            if !self.names.is_empty() && index >= self.names.len() {
                if field.is_empty() {
                    continue;
                }
                return Err(CsvRowError::Unnamed(number));
            }
            let has_padding = self.is_spaced && !is_quoted;
            let field = if has_padding { field.trim_ascii_start() } else { field };
            statement.extend_from_slice(if index == 0 { b"" } else { b"," });
            // A blank field in a numeric column is NULL even if it is quoted, because some programs
            // quote every field. Only TSV reliably distinguishes empty text from NULL.
            let is_blank_number =
                field.trim_ascii().is_empty() && !self.is_tsv && self.types.is_number(index);
            if is_blank_number || (!is_quoted && field == self.null.as_bytes()) {
                statement.extend_from_slice(b"NULL");
                continue;
            }
            let text = std::str::from_utf8(field).map_err(|_| CsvRowError::NotUtf8(number))?;
            if text == "\\N" && !is_quoted && !self.is_tsv {
                return Err(CsvRowError::MaybeNull(number));
            }
            if holes::has_run(field) {
                self.types.notes().borrow_mut().first_nul_line.get_or_insert(record.line);
            }
            let text = if self.is_tsv { unescaped(text, &TSV_ESCAPES) } else { text.into() };
            match self.types.read(index, &text, record.line)? {
                Some(read) => literal::push_text(&mut statement, read.as_bytes()),
                None => statement.extend_from_slice(b"NULL"),
            }
        }
        statement.extend_from_slice(b");\n");
        Ok(statement)
    }

    /// Yields the fields of numeric columns that are not NULL, each with its index.
    pub(super) fn numbers<'r>(
        &self,
        record: &'r CsvRecord,
    ) -> impl Iterator<Item = (usize, &'r str)> {
        let fields = record.texts().map(|(index, text)| (index, text.trim_ascii_start()));
        fields.filter(|(index, text)| self.types.is_number(*index) && *text != self.null)
    }

    /// Whether the record has the right number of fields, and a number or NULL in each numeric
    /// column.
    pub(super) fn fits(&self, record: &CsvRecord) -> bool {
        let fits = |(index, (field, _)): (usize, (&[u8], bool))| {
            let text = String::from_utf8_lossy(field.trim_ascii());
            let is_null = text.is_empty() || text == self.null;
            is_null || !self.types.is_number(index) || self.types.is_value(index, &text)
        };
        self.width == Some(record.len()) && record.fields().enumerate().all(fits)
    }

    /// Returns the first field that is a number in a numeric column, which suggests that the record
    /// is not a header.
    pub(super) fn first_value<'r>(&self, record: &'r CsvRecord) -> Option<&'r str> {
        record.texts().find(|(index, text)| self.types.is_value(*index, text)).map(|field| field.1)
    }

    /// With `--columns`, the first line is discarded as the header. Returns a warning if that line,
    /// `record`, does not look like a header.
    pub(super) fn header_warning(&self, name: &str, record: &CsvRecord) -> Option<String> {
        let prefix = format!("{name}:{}: this line was taken for names and left out", record.line);
        if let Some(value) = self.first_value(record) {
            return Some(format!(
                "{prefix}, but {value:?} looks like a value: with --no-header it is a row"
            ));
        }
        let names: Vec<_> = self.names.iter().map(String::as_str).collect();
        let has_name = record.texts().any(|(_, text)| columns::is_column(text.trim(), &names));
        (!has_name && record.filled().next().is_some()).then(|| {
            format!("{prefix}: with --no-header it is a row, unless --skip-lines leaves it out")
        })
    }

    /// Whether a record that is labelled like a total really is a total.
    pub(super) fn is_true_total(&self, record: &CsvRecord) -> bool {
        // The label is not enough, because a company may be called Total. Such a row fits the table
        // and holds no sum.
        let is_misfit = |(index, text): (usize, &str)| {
            self.types.is_number(index) && layout::is_total_label(text.as_bytes())
        };
        self.sums.count_in(record) > 0
            || self.width.is_some_and(|width| width != record.len())
            || record.texts().any(is_misfit)
    }
}

pub(super) fn names_needed(feature: &str) -> Failure {
    Failure::usage(format!("{feature} needs the names of the columns: a header line, or --columns"))
}

pub(super) fn header_needed(name: &str) -> Failure {
    Failure::bad_file(format!("{name} is empty: it should begin with the names"))
}

/// Returns the failure for numbers that need conversion when the column types could not be read
/// because of `schema_error`.
pub(super) fn types_needed(schema_error: &Failure) -> Failure {
    let what = "cannot see which columns hold numbers, and some have a comma or a point";
    let text = format!("{schema_error} ({what}; --decimal as-is leaves numbers unchanged)");
    Failure::new(schema_error.status, text)
}

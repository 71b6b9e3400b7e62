//! Recognises the lines that reports and spreadsheets add around the data in an imported CSV file:
//! a title above the header, and totals below the rows.
//!
//! A title is found by looking for a later record that resembles the header. A total is recognised
//! by a label such as `Total`, and by comparing its fields with running sums of the columns. These
//! are heuristics, so a row is never skipped unless an option requests it.

use super::columns::find_column;
use super::csv::CsvRecord;
use super::detect::FileSample;
use super::options::{ImportCommand, LineRanges};

/// The number of records that are searched for the header. Reports rarely have a longer preamble.
const TITLE_RECORDS_MAX: usize = 30;

/// Words that label a total in common European languages.
const TOTAL_WORDS: [&str; 12] = [
    "total",
    "totals",
    "subtotal",
    "sum",
    "summe",
    "gesamt",
    "gesamtergebnis",
    "somme",
    "suma",
    "totale",
    "totaal",
    "summa",
];

/// The relative tolerance between a total and the computed sum, because the rows may show rounded
/// numbers.
const ROUNDING: f64 = 1e-4;

/// Lines above the header.
pub(super) struct Title {
    /// The first line of the title.
    pub(super) line: u64,
    header_line: u64,
    /// Whether the file would also be valid with a single column.
    may_be_column: bool,
}

/// Detects a title above the header. `columns` are the table's column names, or empty if they are
/// unknown.
pub(super) fn title(
    import: &ImportCommand,
    sample: &FileSample,
    columns: &[&str],
) -> Option<Title> {
    if import.no_header || import.tsv {
        return None;
    }
    let is_column = |field: &[u8]| find_column(&String::from_utf8_lossy(field), columns).is_some();
    let is_header = |record: &CsvRecord| record.filled().all(is_column);
    let mut readings = sample.parse_with_each_separator();
    let detected = readings.next()?;
    if is_header(detected.first()?) {
        return None;
    }
    let has_equal_widths = detected.iter().all(|record| record.len() == detected[0].len());
    let is_settled = import.separator.is_some() || (has_equal_widths && detected[0].len() > 1);
    let may_be_column = has_equal_widths && detected[0].len() == 1 && columns.is_empty();
    let others = if is_settled { None } else { Some(readings) };
    [detected].into_iter().chain(others.into_iter().flatten()).find_map(|records| {
        let is_header_at = |index: &usize| match (columns, &import.columns[..]) {
            ([], []) => has_header_shape(&records, *index),
            // With `--columns` the first line may be anything, and a single word below it may be a
            // value, so the header must have at least two names.
            (_, given) => {
                is_header(&records[*index])
                    && (given.is_empty() || records[*index].filled().count() > 1)
            }
        };
        let index = (1..records.len().min(TITLE_RECORDS_MAX)).find(is_header_at)?;
        Some(Title { line: records[0].line, header_line: records[index].line, may_be_column })
    })
}

/// Whether the record at `index` looks like a header: it has no numbers, has more filled fields
/// than any record above it, and has as many fields as nearly all records below it.
fn has_header_shape(records: &[CsvRecord], index: usize) -> bool {
    let (above, header, below) = (&records[..index], &records[index], &records[index + 1..]);
    let names = header.filled().count();
    let is_word = |field: &[u8]| number(field, b'.').is_none();
    let is_title = |record: &CsvRecord| {
        record.filled().count() < names
            && (record.len() < header.len() || record.filled().count() == 1)
    };
    let same_width = below.iter().filter(|record| record.len() == header.len()).count();
    // The last record may be a total or a note.
    header.filled().all(is_word)
        && above.iter().all(is_title)
        && same_width > 0
        && same_width + 1 >= below.len()
}

impl Title {
    /// Returns the message that suggests how to skip the title.
    pub(super) fn explain(&self, skipped: &LineRanges) -> String {
        let Title { line, header_line, may_be_column } = *self;
        let skip = skipped.option_with(line..=header_line - 1);
        let other = if may_be_column { ", and --separator , reads a single column" } else { "" };
        format!(
            "this looks like a title, and the names of the columns are on line {header_line}: \
             {skip} leaves it out{other}"
        )
    }
}

/// Whether the first non-blank field is the label of a total.
pub(super) fn has_total_label(record: &CsvRecord) -> bool {
    record.filled().next().is_some_and(is_total_label)
}

/// Whether a field is like `Total:`, `Grand total` or `Total (12 rows)`.
pub(super) fn is_total_label(field: &[u8]) -> bool {
    let words = field.split(|byte| byte.is_ascii() && !byte.is_ascii_alphanumeric());
    let is_total =
        |word: &[u8]| TOTAL_WORDS.iter().any(|label| label.as_bytes().eq_ignore_ascii_case(word));
    words.filter(|word| !word.is_empty()).take(2).any(is_total)
}

/// The possible decimal separators. A file may not reveal which it uses, so both are tried.
const DECIMAL_SIGNS: [u8; 2] = *b".,";

/// Running sums of the columns, against which a suspected total is compared.
#[derive(Debug, Default)]
pub(super) struct ColumnSums {
    /// For each column, a sum for each of `DECIMAL_SIGNS`.
    columns: Vec<[ColumnSum; 2]>,
    rows: u64,
    /// Whether the first field of some row was empty.
    has_gap: bool,
}

#[derive(Clone, Copy, Debug, Default)]
struct ColumnSum {
    /// The sum of all rows.
    all: f64,
    /// The sum of the rows since the last total, for recognising subtotals.
    group: f64,
}

impl ColumnSums {
    pub(super) fn is_empty(&self) -> bool {
        self.rows == 0
    }

    pub(super) fn add(&mut self, record: &CsvRecord) {
        self.rows += 1;
        self.has_gap |= begins_empty(record);
        self.columns.resize(record.len(), Default::default());
        for (sums, (field, _)) in self.columns.iter_mut().zip(record.fields()) {
            for (sum, sign) in sums.iter_mut().zip(DECIMAL_SIGNS) {
                let Some(number) = number(field, sign) else { continue };
                *sum = ColumnSum { all: sum.all + number, group: sum.group + number };
            }
        }
    }

    pub(super) fn end_group(&mut self) {
        self.columns.iter_mut().flatten().for_each(|sum| sum.group = 0.0);
    }

    /// Counts the fields that hold the sum of their column.
    pub(super) fn count_in(&self, record: &CsvRecord) -> usize {
        let is_near = |number: f64, sum: f64| (number - sum).abs() < sum.abs() * ROUNDING;
        let is_sum = |(sums, (field, _)): &(&[ColumnSum; 2], (&[u8], bool))| {
            sums.iter().zip(DECIMAL_SIGNS).any(|(sum, sign)| {
                number(field, sign)
                    .is_some_and(|value| is_near(value, sum.all) || is_near(value, sum.group))
            })
        };
        self.columns.iter().zip(record.fields()).filter(is_sum).count()
    }

    /// Whether the record is a total without a label: it holds nothing but sums, and is the first
    /// record that begins with an empty field.
    pub(super) fn is_bare_total(&self, record: &CsvRecord) -> bool {
        // Require two earlier rows, because the second row may equal the first by chance.
        let may_be = self.rows > 1 && !self.has_gap && begins_empty(record);
        may_be && self.count_in(record) == record.filled().count().max(1)
    }
}

fn begins_empty(record: &CsvRecord) -> bool {
    record.fields().next().is_some_and(|(field, _)| field.is_empty())
}

/// Parses a number leniently, ignoring currency signs and thousands separators.
fn number(field: &[u8], decimal_sign: u8) -> Option<f64> {
    let (mut digits, mut divisor, mut sign) = (None, None, 1.0);
    for &byte in field {
        match byte {
            b'0'..=b'9' => {
                digits = Some(digits.unwrap_or(0.0) * 10.0 + f64::from(byte - b'0'));
                divisor = divisor.map(|divisor| divisor * 10.0);
            }
            b'-' if digits.is_none() => sign = -1.0,
            _ if byte == decimal_sign => divisor = Some(1.0),
            _ if byte.is_ascii_alphabetic() || b"-:/".contains(&byte) => return None,
            _ => {}
        }
    }
    Some(sign * digits? / divisor.unwrap_or(1.0))
}

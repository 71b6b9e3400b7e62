//! Recognises the lines that reports and spreadsheets add around the data in a CSV file: a title
//! above the header, units below it, and totals below the rows.
//!
//! A title is found by looking for a later record that resembles the header. A total is recognised
//! by a label such as `Total`, and by comparing its fields with running sums of the columns. These
//! are heuristics, so such a line is reported unless an option says what to do with it.

use super::csv::CsvRecord;
use super::detect::Reading;
use super::options::ImportCommand;
use super::table::Table;

/// The number of records that are searched for the header. Reports rarely have a longer preamble.
const TITLE_RECORDS_MAX: usize = 30;

/// Words that label a total in common European languages.
const TOTAL_WORDS: [&str; 14] = [
    "total",
    "totals",
    "subtotal",
    "sum",
    "summe",
    "gesamt",
    "gesamtsumme",
    "zwischensumme",
    "gesamtergebnis",
    "somme",
    "suma",
    "totale",
    "totaal",
    "summa",
];

/// Words that stand for a missing number, and are not units.
const MISSING_WORDS: [&str; 9] = ["", "-", "?", "n/a", "na", "nan", "none", "null", "\\N"];

/// The relative tolerance between a total and the computed sum, because the rows may show rounded
/// numbers.
const ROUNDING: f64 = 1e-4;

/// Returns the message for a title above the header, if there is one. `chosen` is the likeliest of
/// `readings`, but the title may have misled that choice.
pub(super) fn title(
    import: &ImportCommand,
    table: &Table,
    chosen: &Reading,
    readings: &[Reading],
) -> Option<String> {
    let is_header = |record: &CsvRecord| record.filled().all(|name| table.has(name));
    let first = *filled_records(chosen).first()?;
    if import.tsv || is_header(first) {
        return None;
    }
    let is_even = filled_records(chosen).iter().all(|record| record.len() == first.len());
    let others = if is_even && first.len() > 1 { &[] } else { readings };
    let header_line = [chosen].into_iter().chain(others).find_map(|reading| {
        let records = filled_records(reading);
        let is_header_at = |index: &usize| match (table.exists(), &import.columns[..]) {
            (false, []) => has_header_shape(&records, *index),
            // With `--columns` the first line may be anything, and a single word below it may be a
            // value, so the header must have at least two names.
            (_, given) => {
                let record = records[*index];
                is_header(record) && (given.is_empty() || record.filled().count() > 1)
            }
        };
        (1..records.len().min(TITLE_RECORDS_MAX)).find(is_header_at).map(|at| records[at].line)
    })?;
    let skip = import.skip_option(first.line..=header_line - 1);
    let may_be_column = is_even && first.len() == 1 && !table.exists();
    let other = if may_be_column { ", and --separator , reads a single column" } else { "" };
    Some(format!(
        "this looks like a title, and the names of the columns are on line {header_line}: {skip} \
         leaves it out{other}"
    ))
}

fn filled_records(reading: &Reading) -> Vec<&CsvRecord> {
    reading.records.iter().filter(|record| record.filled().next().is_some()).collect()
}

/// Whether the record at `index` looks like a header: it has no numbers, has more filled fields
/// than any record above it, and has as many fields as nearly all records below it.
fn has_header_shape(records: &[&CsvRecord], index: usize) -> bool {
    let (above, header, below) = (&records[..index], records[index], &records[index + 1..]);
    let names = header.filled().count();
    let is_title = |record: &&CsvRecord| {
        let count = record.filled().count();
        // The upper line of a heading has gaps under the cells that span several columns.
        let has_gap = record.trimmed().skip_while(|name| !name.is_empty()).any(|n| !n.is_empty());
        count < names && (record.len() < header.len() || count == 1 || has_gap)
    };
    let same_width = below.iter().filter(|record| record.len() == header.len()).count();
    // The last record may be a total or a note.
    header.filled().all(|field| numbers(field).is_none())
        && above.iter().all(is_title)
        && same_width > 0
        && same_width + 1 >= below.len()
}

/// Whether a field begins like a number, a price, a date or a time.
pub(super) fn begins_with_digit(field: &str) -> bool {
    field
        .trim_start_matches(['-', '+', '$', '\u{20ac}', '\u{a3}', '\u{a5}'])
        .starts_with(|first: char| first.is_ascii_digit())
}

/// Whether `first`, which has no number, is a line of units: it has a word above a column of
/// numbers. Returns `None` if that is possible, but `below` has too few rows to tell.
pub(super) fn holds_units(first: &CsvRecord, below: &[CsvRecord]) -> Option<bool> {
    let is_missing =
        |field: &str| MISSING_WORDS.iter().any(|word| word.eq_ignore_ascii_case(field));
    // For each field that may be a unit, the count of the numbers below it.
    let mut counts: Vec<_> =
        first.trimmed().map(|field| (!is_missing(field)).then_some(0)).collect();
    for record in below.iter().filter(|record| record.len() == first.len()) {
        for (count, field) in counts.iter_mut().zip(record.trimmed()) {
            if !is_missing(field) {
                *count = count.filter(|_| numbers(field).is_some()).map(|count| count + 1);
            }
        }
    }
    // Columns of names have no unit, so a gap is evidence too.
    let needed = if first.trimmed().any(is_missing) { 1 } else { 2 };
    match counts.into_iter().flatten().max() {
        Some(count) if count >= needed => Some(true),
        Some(_) if below.len() < needed => None,
        Some(_) | None => Some(false),
    }
}

/// Whether a field is like `Total:`, `Grand total` or `Total (12 rows)`.
pub(super) fn is_total_label(field: &str) -> bool {
    let words = field.as_bytes().split(|byte| byte.is_ascii() && !byte.is_ascii_alphanumeric());
    let is_total =
        |word: &[u8]| TOTAL_WORDS.iter().any(|label| label.as_bytes().eq_ignore_ascii_case(word));
    // This runs for each row, whose first field is usually a number or a date.
    field.bytes().any(|byte| byte.is_ascii_alphabetic())
        && words.filter(|word| !word.is_empty()).take(2).any(is_total)
}

/// Running sums of the columns, against which a suspected total is compared.
#[derive(Debug, Default)]
pub(super) struct ColumnSums {
    /// For each column, a sum for each result of `numbers`.
    columns: Vec<[ColumnSum; 2]>,
    pub(super) rows: u64,
    /// Whether the first field of some row was empty.
    has_gap: bool,
    /// Whether some field began like a number, which a header never does.
    pub(super) has_digits: bool,
}

#[derive(Clone, Copy, Debug, Default)]
struct ColumnSum {
    /// The sum of all rows.
    all: f64,
    /// The sum of the rows since the last total, for recognising subtotals.
    group: f64,
}

impl ColumnSums {
    pub(super) fn add(&mut self, record: &CsvRecord) {
        self.rows += 1;
        self.has_gap |= begins_empty(record);
        self.has_digits = self.has_digits || record.filled().any(begins_with_digit);
        self.columns.resize(record.len(), Default::default());
        for (sums, (field, _)) in self.columns.iter_mut().zip(record.fields()) {
            let Some(numbers) = numbers(field) else { continue };
            for (sum, number) in sums.iter_mut().zip(numbers) {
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
        let is_sum = |(sums, field): &(&[ColumnSum; 2], &str)| {
            let mut pairs = numbers(field).into_iter().flatten().zip(*sums);
            pairs.any(|(value, sum)| is_near(value, sum.all) || is_near(value, sum.group))
        };
        self.columns.iter().zip(record.trimmed()).filter(is_sum).count()
    }

    /// Whether the record is a total without a known label: all its numbers are sums, and it is the first
    /// record that begins with an empty field.
    pub(super) fn is_bare_total(&self, record: &CsvRecord) -> bool {
        // Require two earlier rows, because the second row may equal the first by chance.
        let may_be = self.rows > 1 && !self.has_gap && begins_empty(record);
        may_be && self.count_in(record) == record.filled().filter_map(numbers).count().max(1)
    }
}

fn begins_empty(record: &CsvRecord) -> bool {
    record.fields().next().is_some_and(|(field, _)| field.is_empty())
}

/// Parses a number leniently, ignoring currency signs and thousands separators. Returns its value
/// with a decimal point and with a decimal comma, because a file may not reveal which it uses.
#[inline]
fn numbers(field: &str) -> Option<[f64; 2]> {
    const SCALES: [f64; 10] = [1.0, 1e-1, 1e-2, 1e-3, 1e-4, 1e-5, 1e-6, 1e-7, 1e-8, 1e-9];
    let (mut digits, mut count, mut sign, mut signs) = (0_i64, 0, 1.0, [None; 2]);
    // This runs for each field, and most numbers consist only of digits.
    let mut rest = field.as_bytes();
    while let [digit @ b'0'..=b'9', tail @ ..] = rest
        && count < 18
    {
        (digits, count, rest) = (digits * 10 + i64::from(digit - b'0'), count + 1, tail);
    }
    if rest.is_empty() {
        return (count > 0).then_some([digits as f64; 2]);
    }
    for &byte in rest {
        match byte {
            // Further digits would overflow, and are not significant.
            b'0'..=b'9' if count == 18 => {}
            b'0'..=b'9' => (digits, count) = (digits * 10 + i64::from(byte - b'0'), count + 1),
            b'-' if count == 0 => sign = -1.0,
            b'.' => signs[0] = Some(count),
            b',' => signs[1] = Some(count),
            b'-' | b':' | b'/' | b'a'..=b'z' | b'A'..=b'Z' => return None,
            _ => {}
        }
    }
    let value = |before: Option<usize>| {
        let places = count - before.unwrap_or(count);
        sign * digits as f64 * SCALES[places / 2] * SCALES[places - places / 2]
    };
    (count > 0).then(|| [value(signs[0]), value(signs[1])])
}

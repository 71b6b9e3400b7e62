//! Chooses the decimal separator (the *sign*) of ambiguous numbers like `1.234` for
//! `import --follow`, in a stream whose fields are not separated by commas.
//!
//! As in the import of a whole file, unambiguous numbers such as `987,5` decide, including those in
//! a sample of the following lines. A stream differs in two ways, because it cannot be corrected
//! and imported again:
//!
//! * An unambiguous number is always accepted, and the majority of the recent ones decides. Each
//!   column has its own majority. A column without a majority follows the other columns, if they
//!   agree, except that their points never make thousands of a comma between semicolons.
//! * Without evidence, a point is assumed to be a decimal point, and a comma between semicolons to
//!   be a decimal comma. The user is warned, and is told if later numbers contradict the
//!   assumption.
//!
//! A garbled line must not multiply the other measurements by 1000. For example, a voltmeter that
//! prints `3.301` never provides evidence, so a single `3,3` would be the majority. One number
//! therefore does not decide for a long sample, and only several in a row overturn an assumption.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use super::table::{CsvReading, FollowedTable};
use crate::client::sql::import::csv::CsvRecord;
use crate::client::sql::import::numbers::{BadNumber, Decimal, SeparatorHint};
use crate::client::terminal;

/// The bound on a column's lead (see `DecimalSigns::leads`). With this value a majority survives
/// two garbled numbers in a row, but can still flip when the device is replaced.
const LEAD_MAX: i8 = 3;

/// A single unambiguous line in a sample decides for at most this many ambiguous lines, because it
/// may be garbled.
const DECIDED_BY_ONE_MAX: usize = 10;

/// The evidence about decimal separators that a stream has provided so far. For a file, it is
/// stored with the read position.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct DecimalSigns {
    #[serde(default, rename = "sign")]
    assumed: AssumedSign,
    /// For each column, the number of decimal points minus the number of decimal commas.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    leads: BTreeMap<String, i8>,
}

/// The sign with which an ambiguous number was stored for lack of evidence.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
enum AssumedSign {
    #[default]
    Nothing,
    #[serde(rename = "AssumedPoint")]
    Point,
    Comma,
}

/// A CSV row, and the context that is needed to choose the decimal separators of its numbers.
#[derive(Clone, Copy)]
pub(super) struct RowContext<'r> {
    pub(super) table: &'r FollowedTable<'r>,
    /// The name of the input for messages.
    pub(super) input: &'r str,
    pub(super) reading: &'r CsvReading,
    pub(super) record: &'r CsvRecord,
}

/// A field of a numeric column that contains a point or a comma.
struct RowNumber<'r> {
    index: usize,
    column: &'r str,
    text: &'r str,
    hint: SeparatorHint,
}

impl<'r> RowContext<'r> {
    /// Returns the numbers that contain a point or a comma, or nothing if the row has the wrong
    /// number of fields.
    fn numbers(self) -> Vec<RowNumber<'r>> {
        let inserts = &self.reading.inserts;
        if inserts.width != Some(self.record.len()) {
            return Vec::new();
        }
        let numbers = inserts.numbers(self.record).filter_map(|(index, text)| {
            let (column, hint) = (inserts.names.get(index)?, SeparatorHint::from_number(text));
            (hint != SeparatorHint::Nothing).then_some(RowNumber { index, column, text, hint })
        });
        numbers.collect()
    }

    fn warn(self, number: &RowNumber<'_>, what: &str) {
        terminal::print_error(format_args!(
            "{}:{}: the number {:?} {what}: give --decimal comma or --decimal point to specify the \
             decimal separator",
            self.input, self.record.line, number.text
        ));
    }
}

impl DecimalSigns {
    /// Returns the decimal sign of each field that needs one. `sample` returns the lines after the
    /// row, and is only called if they are needed.
    pub(super) fn choose(
        &mut self,
        row: RowContext<'_>,
        sample: &dyn Fn() -> Vec<u8>,
    ) -> Result<Vec<Option<Decimal>>, BadNumber> {
        if row.table.fixed_decimal(row.reading.separator).is_some() {
            return Ok(Vec::new());
        }
        let numbers = row.numbers();
        self.count(&numbers);
        self.check_assumption(row, &numbers);
        let is_undecided = |number: &RowNumber<'_>| {
            !matches!(number.hint, SeparatorHint::Decimal(_))
                && (!self.leads.contains_key(number.column)
                    || self.majority(number.column, None).is_none())
        };
        if self.assumed == AssumedSign::Nothing && numbers.iter().any(is_undecided) {
            self.count_sample(row, &numbers, &sample());
        }
        let mut signs = vec![None; row.record.len()];
        for number in &numbers {
            signs[number.index] = Some(self.sign(row, number)?);
        }
        Ok(signs)
    }

    /// Warns if decimal commas appear after numbers like `1.234` were stored as fractions. Drops
    /// the assumption of a decimal point after several decimal commas in a row.
    fn check_assumption(&mut self, row: RowContext<'_>, numbers: &[RowNumber<'_>]) {
        if self.assumed != AssumedSign::Point {
            return;
        }
        for number in numbers {
            let Some(lead) = self.leads.get_mut(number.column).filter(|lead| **lead < 0) else {
                continue;
            };
            if number.hint == SeparatorHint::AmbiguousPoint {
                *lead = 0;
                continue;
            }
            if *lead == -LEAD_MAX {
                self.assumed = AssumedSign::Nothing;
            }
            let has_reported =
                std::mem::replace(&mut row.table.pipe.state().counts.has_misread_numbers, true);
            if !has_reported {
                let what = "has a decimal comma, but numbers like 1.234 are stored with a decimal \
                            point, so check those rows";
                row.warn(number, what);
            }
        }
    }

    /// Counts each unambiguous number as a vote in its column.
    fn count(&mut self, numbers: &[RowNumber<'_>]) {
        for number in numbers {
            let SeparatorHint::Decimal(sign) = number.hint else { continue };
            let vote = if sign == Decimal::Comma { -1 } else { 1 };
            let lead = self.leads.entry(number.column.to_owned()).or_default();
            *lead = lead.saturating_add(vote).clamp(-LEAD_MAX, LEAD_MAX);
        }
    }

    /// Counts the votes in `sample`, the lines after the row. The row's own `numbers` have been
    /// counted already.
    fn count_sample(&mut self, row: RowContext<'_>, numbers: &[RowNumber<'_>], sample: &[u8]) {
        let before = self.leads.clone();
        let (mut unambiguous, mut ambiguous) = (0, 0);
        let skipped = row.table.import.skipped();
        let lines = sample.split_inclusive(|byte| *byte == b'\n');
        for (line, number) in lines.zip(row.record.line + 1..) {
            if let Some(line) = line.strip_suffix(b"\n")
                && !skipped.has(number)
                && let Some(record) = row.table.record(line, row.reading.separator)
            {
                let numbers = RowContext { record: &record, ..row }.numbers();
                let is_unambiguous =
                    |number: &RowNumber<'_>| matches!(number.hint, SeparatorHint::Decimal(_));
                unambiguous += usize::from(numbers.iter().any(is_unambiguous));
                ambiguous += usize::from(!numbers.iter().all(is_unambiguous));
                self.count(&numbers);
            }
        }
        if unambiguous == 1 && ambiguous > DECIDED_BY_ONE_MAX {
            self.leads = before;
        }
        // An entry also records that the column has been sampled.
        for number in numbers {
            self.leads.entry(number.column.to_owned()).or_default();
        }
    }

    /// Returns the sign that leads in `column`, or else the sign on which all other columns agree,
    /// unless that is `unconvincing`.
    fn majority(&self, column: &str, unconvincing: Option<Decimal>) -> Option<Decimal> {
        let sign = |lead: &i8| match lead {
            ..0 => Some(Decimal::Comma),
            0 => None,
            1.. => Some(Decimal::Point),
        };
        self.leads.get(column).and_then(sign).or_else(|| {
            let mut signs = self.leads.values().filter_map(sign);
            let agreed = signs.next().filter(|first| signs.all(|other| other == *first));
            agreed.filter(|agreed| Some(*agreed) != unconvincing)
        })
    }

    /// Returns the decimal separator for one number. Fails if the number is ambiguous and no
    /// assumption may be made.
    fn sign(&mut self, row: RowContext<'_>, number: &RowNumber<'_>) -> Result<Decimal, BadNumber> {
        let (written, assumption) = match number.hint {
            SeparatorHint::Decimal(sign) => return Ok(sign),
            SeparatorHint::AmbiguousComma => (Decimal::Comma, AssumedSign::Comma),
            SeparatorHint::AmbiguousPoint | SeparatorHint::Nothing => {
                (Decimal::Point, AssumedSign::Point)
            }
        };
        // Loggers often put a timestamp like `1799044300.25` before a meter's `1,234`.
        let assumes_comma = written == Decimal::Comma
            && row.reading.separator == b';'
            && self.assumed == AssumedSign::Nothing;
        let unconvincing = assumes_comma.then_some(Decimal::Point);
        if self.assumed == assumption {
            return Ok(written);
        } else if let Some(sign) = self.majority(number.column, unconvincing) {
            if sign != written && !row.table.has_reported_thousands.replace(true) {
                row.warn(number, "is read as thousands, because of the other numbers");
            }
            return Ok(sign);
        }
        let may_assume = written == Decimal::Point || row.reading.separator == b';';
        if self.assumed != AssumedSign::Nothing || !may_assume {
            return Err(BadNumber::Ambiguous(number.text.into()));
        }
        row.warn(number, "may have decimals or thousands, and is read with decimals");
        self.assumed = assumption;
        Ok(written)
    }
}

#[cfg(test)]
mod tests {
    use super::super::line_layout::LineLayout;

    #[test]
    fn a_position_without_leads_is_read_and_written_unchanged() {
        let json = r#"{"header":"n;a","separator":59,"is_spaced":false,"is_json":false,"proofs_missing":0,"sign":"AssumedPoint","skipped":{"checksums":{"1":7}}}"#;
        let layout: LineLayout = serde_json::from_str(json).unwrap();
        assert_eq!(serde_json::to_string(&layout).unwrap(), json);
    }
}

//! The reasons for refusing a field, and the messages that name the remedy.

use super::numbers::Sign;
use crate::common::util::words;

/// The number of characters of a value that a message shows, which is enough to find the value in
/// its line.
const SHOWN_CHARACTERS_MAX: usize = 40;

const CHOOSE_SIGN: &str = "specify the decimal separator with --decimal comma or --decimal point";

const OR_STORE: &str =
    "or store such values as NULL with --misfits null, or as text with --misfits keep";

/// A field that cannot be stored. The caller adds the file and the line to the message.
#[derive(Debug, thiserror::Error)]
#[error("{}", self.message())]
pub(in crate::client::sql::import) struct Misfit {
    column: String,
    value: String,
    pub(super) problem: Problem,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Problem {
    /// The field has two readings, and the other rows have not been examined yet.
    Undecided,
    /// A number such as `1,234`.
    AmbiguousNumber,
    /// A number such as `3.301`, in a file that has one such as `3,3` on `line`.
    DoubtfulThousands {
        line: u64,
    },
    /// A number with the decimal separator `sign`, in a file that has the other one on `line`.
    MixedNumbers {
        sign: Sign,
        line: u64,
    },
    /// A number with a decimal comma or with thousands, in a stream.
    LocalisedInStream {
        follows_points: bool,
    },
    /// A number with the decimal separator `sign`, which `--decimal` rules out.
    AgainstOption {
        sign: Sign,
    },
    /// A possible number, where neither the format nor the column's type shows that it is one.
    NumberOrText,
    /// A field such as `"2,50"`, in a file that may be an export.
    QuotedNumber,
    /// A field that `--tsv` would read differently, in a file that may be an export.
    MaybeTsv,
    TooManyDigits,
    /// Text such as `007`, for a column such as `STRING` that SQLite treats as numeric.
    LosesSpelling,
    NotNumber,
    NotBoolean,
    NotBlob,
    /// A field such as `\x01ff`, for a column of text.
    BlobOrText,
    NotDate,
    AmbiguousDate,
    MixedDates,
    /// A number that may be a spreadsheet's count of days.
    DayCount,
    /// Text that would be converted if the format did not mark it as text.
    MarkedAsText {
        remedy: &'static str,
    },
    MaybeNull,
    HalfSurrogate,
}

impl Problem {
    /// Whether `--misfits` applies. It does not if the value may be valid and only its reading is
    /// open, except for dates.
    pub(super) fn is_mismatch(self) -> bool {
        !matches!(
            self,
            Problem::Undecided
                | Problem::AmbiguousNumber
                | Problem::DoubtfulThousands { .. }
                | Problem::MixedNumbers { .. }
                | Problem::LocalisedInStream { .. }
                | Problem::NumberOrText
                | Problem::QuotedNumber
                | Problem::MaybeTsv
                | Problem::TooManyDigits
                | Problem::LosesSpelling
                | Problem::MaybeNull
                | Problem::HalfSurrogate
        )
    }
}

impl Misfit {
    pub(super) fn new(column: &str, value: &str, problem: Problem) -> Misfit {
        Misfit { column: column.to_owned(), value: shortened(value), problem }
    }

    /// Whether the caller must examine all rows, and then convert the field again.
    pub(in crate::client::sql::import) fn is_undecided(&self) -> bool {
        self.problem == Problem::Undecided
    }

    /// Whether later lines will probably be refused too until the user adds an option, so that
    /// `--follow` should stop instead of skipping them all.
    pub(in crate::client::sql::import) fn needs_option(&self) -> bool {
        matches!(
            self.problem,
            Problem::AmbiguousNumber
                | Problem::DoubtfulThousands { .. }
                | Problem::MixedNumbers { .. }
                | Problem::LocalisedInStream { follows_points: false }
                | Problem::NumberOrText
                | Problem::QuotedNumber
                | Problem::AmbiguousDate
        )
    }

    fn is_not(&self, kind: &str, remedy: &str) -> String {
        let Misfit { column, value, .. } = self;
        format!("column {column:?} holds {kind}, and {value:?} is not one: {remedy}, {OR_STORE}")
    }

    fn may_be_exported(&self) -> String {
        let Misfit { column, value, .. } = self;
        format!(
            "{value:?} in column {column:?} may be a number, or text that \"query --format csv\" \
             has exported. For a number, {CHOOSE_SIGN}. For an exact copy, export with \
             --format jsonl and import with --misfits keep"
        )
    }

    fn may_be_tsv(&self) -> String {
        let Misfit { column, value, .. } = self;
        format!(
            "{value:?} in column {column:?} can be read in two ways: say --tsv if \"query \
             --format tsv\" wrote the file, else --separator tab"
        )
    }

    fn may_be_null(&self) -> String {
        format!(
            "column {:?} has \\N, which is NULL in some files: say --tsv if \"query \
             --format tsv\" wrote it, else --null '\\N'",
            self.column
        )
    }

    fn message(&self) -> String {
        let Misfit { column, value, problem } = self;
        match *problem {
            Problem::Undecided => format!("{value:?} can be read in two ways"),
            Problem::AmbiguousNumber => {
                format!("the number {value:?} may have decimals or thousands: {CHOOSE_SIGN}")
            }
            Problem::DoubtfulThousands { line } => format!(
                "the number {value:?} may have decimals or thousands, and line {line} has another \
                 decimal separator: {CHOOSE_SIGN}"
            ),
            Problem::MixedNumbers { sign, line } => format!(
                "the number {value:?} fits --decimal {sign}, but a number on line {line} fits \
                 --decimal {}: correct the file, or give one of these options and store the other \
                 numbers as NULL with --misfits null",
                sign.other()
            ),
            Problem::LocalisedInStream { .. } => format!(
                "the number {value:?} comes from a stream, which cannot be examined in advance: \
                 {CHOOSE_SIGN}"
            ),
            Problem::AgainstOption { sign } => format!(
                "the number {value:?} contradicts --decimal {}: it fits --decimal {sign}. Correct \
                 the file or the option, {OR_STORE}",
                sign.other()
            ),
            Problem::NumberOrText => format!(
                "{value:?} may be a number or text in column {column:?}: store numbers with \
                 --decimal point or --decimal comma, or text with --decimal as-is"
            ),
            Problem::QuotedNumber => self.may_be_exported(),
            Problem::MaybeTsv => self.may_be_tsv(),
            Problem::TooManyDigits => format!(
                "{value:?} is an integer of more than 64 bits, and would lose digits in column \
                 {column:?}: import it into a TEXT column"
            ),
            Problem::LosesSpelling => format!(
                "SQLite would turn {value:?} into a number in column {column:?}: import it into a \
                 TEXT column"
            ),
            Problem::NotNumber => self.is_not("numbers", "correct the file"),
            Problem::NotBoolean => self.is_not("booleans", "write 1 or 0"),
            Problem::NotBlob => {
                self.is_not("blobs", r#"write \x01ff in CSV or {"$blob":"Af8="} in JSON"#)
            }
            Problem::BlobOrText => format!(
                "column {column:?} holds text, and \"{value}\" may be a blob: import it into a BLOB \
                 column, or store it as text with --misfits keep"
            ),
            Problem::NotDate => self.is_not("dates", "write it like 2024-11-23, with the century"),
            Problem::AmbiguousDate => format!(
                "the date {value:?} in column {column:?} may begin with the day or the month: \
                 specify which with --date-order dmy or --date-order mdy"
            ),
            Problem::MixedDates => format!(
                "the date {value:?} has day and month in another order than earlier dates in column \
                 {column:?}: correct the file, {OR_STORE}"
            ),
            Problem::DayCount => format!(
                "column {column:?} holds dates, and {value} may be a spreadsheet's count of days: \
                 format the cells as dates before saving, or store the number with --misfits keep"
            ),
            Problem::MarkedAsText { remedy } => format!(
                "{value:?} is quoted or otherwise marked as text, so it is not converted for column \
                 {column:?}: {remedy}, {OR_STORE}"
            ),
            Problem::MaybeNull => self.may_be_null(),
            Problem::HalfSurrogate => format!("{column:?} has half a surrogate pair: correct it"),
        }
    }
}

pub(in crate::client::sql::import) fn shortened(text: &str) -> String {
    words::shortened(text, SHOWN_CHARACTERS_MAX)
}

//! The command-line options and help text of `import`, and the parsers for their values.

use std::ops::RangeInclusive;
use std::str::FromStr;

use encoding_rs::{Encoding, UTF_8};

use super::text::StartCheck;
use super::values::ValueOptions;
use crate::client::command_line::values::BadValue;
use crate::common::text::Charset;

/// Help text below the options.
const DETAILS: &str = "\
By default, an import is atomic. More than 4 MiB of SQL is streamed to /db/load, which requires the
`load` permission. With --batch, the `execute` permission is enough, but the batches before an error
remain committed.

With --follow, each line from a pipe is stored as one row within a second, exactly once and in
order. During an outage, lines are buffered in memory. An invalid line, or the value of a JSON key
that has no column, is reported and skipped, and the final exit status is then 7. If no line fits
the table, the import stops. With --follow or --batch, a signal makes the import store what it has
read from a pipe, or print the lines that it could not store. With --follow, a named pipe that is
given as FILE stays open while its writers come and go.

With --follow, a FILE is read as it grows. Its position is stored with the rows, so the import
resumes at the right line after a restart or a rotation. This also requires the `query` permission.

VALUES_HELP

CSV files saved by a spreadsheet need no conversion: semicolons, tabs and a byte order mark are
recognised. Ambiguous input is refused, and the error suggests the option that resolves it. A title
above the header, a line of units and a total row are also refused.

JSON input is an array of objects, or JSON Lines with one object per line. Keys are column names,
and values keep their types. The output of `query --format jsonl` is imported exactly.

Column names are matched ignoring case, and spaces, - and _ are equivalent: \"Sold On\" matches
sold_on.

Example: quorlite import --create sales.csv sales
         quorlite import --on-conflict update prices.csv prices
         sensor | quorlite import --follow --stamp at - readings
         quorlite import --follow /var/log/meter.csv meter";

#[derive(Clone, Debug, clap::Args)]
#[command(after_help = DETAILS.replace("VALUES_HELP", super::values::HELP))]
pub(in crate::client) struct ImportCommand {
    /// The file; - is standard input
    #[arg(value_name = "FILE")]
    pub(super) file: String,
    /// The table to import into
    pub(super) table: String,
    /// The target column of each field, in order, instead of the names in the first line [default:
    /// the first line]
    #[arg(long, value_name = "NAME,...", value_delimiter = ',')]
    pub(super) columns: Vec<String>,
    /// The first line is data; without --columns, fields follow the table's column order
    #[arg(long)]
    pub(super) no_header: bool,
    /// Create the table if it does not exist, with TEXT columns, or an untyped column for each JSON
    /// key
    #[arg(long)]
    pub(super) create: bool,
    /// How to treat a row whose primary or unique key is already in the table [default: refuse it]
    #[arg(long, value_name = "WHAT")]
    pub(super) on_conflict: Option<ConflictPolicy>,
    /// The field separator; tab or \t for a tab [default: detected, else a comma]
    #[arg(long, value_name = "CHARACTER", value_parser = read_separator)]
    pub(super) separator: Option<u8>,
    /// Read the format of `query --format tsv`: tabs, no quotes, \N for NULL, and the escapes \t,
    /// \n, \r and \\
    #[arg(long, conflicts_with = "separator")]
    pub(super) tsv: bool,
    /// The encoding, such as windows-1252 or utf-16le. A byte order mark overrides it, except with
    /// --follow [default: utf-8]
    #[arg(long, value_name = "NAME", value_parser = read_encoding)]
    encoding: Option<&'static Encoding>,
    #[command(flatten)]
    pub(super) values: ValueOptions,
    /// How to treat rows whose fields are all empty, such as cleared spreadsheet rows, or empty
    /// lines in a one-column file
    #[arg(long, value_name = "WHAT")]
    pub(super) empty_rows: Option<RowPolicy>,
    /// How to treat rows that look like a total of the rows above
    #[arg(long, value_name = "WHAT")]
    pub(super) total_rows: Option<RowPolicy>,
    /// Skip these lines of the file, such as a title or units: 1-3,5
    #[arg(long, value_name = "LINES")]
    skip_lines: Option<LineRanges>,
    /// Commit this many rows per transaction, or fewer when a pipe pauses
    #[arg(long, value_name = "ROWS", value_parser = clap::value_parser!(u32).range(1..))]
    pub(super) batch: Option<u32>,
    /// Store each line of a pipe or a growing file as it arrives, exactly once, even across outages
    #[arg(long)]
    pub(super) follow: bool,
    /// With --follow: store each line's arrival time in this column, as Unix seconds, or as UTC
    /// text in a text or date column
    #[arg(long, value_name = "COLUMN", requires = "follow")]
    pub(super) stamp: Option<String>,
    /// With --follow: the name under which the position in FILE is stored [default: derived from
    /// this machine and the path]
    #[arg(long, value_name = "NAME", requires = "follow")]
    pub(super) source: Option<String>,
    /// With --follow: the line at which to continue after an error about a changed FILE or table.
    /// The error shows the VERSION, and the option has no effect once the position has moved on
    #[arg(long, value_name = "LINE@VERSION", requires = "follow")]
    pub(super) resume_at: Option<ResumePoint>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
pub(super) enum RowPolicy {
    /// Skip the row
    Skip,
    /// Insert it like any other row
    Keep,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
pub(super) enum ConflictPolicy {
    /// Set the imported columns of the stored row, and keep its other columns
    Update,
    /// Keep the stored row
    Ignore,
}

/// The value of `--resume-at`.
#[derive(Clone, Debug)]
pub(super) struct ResumePoint {
    pub(super) line: u64,
    pub(super) version: String,
}

impl FromStr for ResumePoint {
    type Err = BadValue;

    fn from_str(text: &str) -> Result<Self, BadValue> {
        let point = text.split_once('@').and_then(|(line, version)| {
            let line = line.parse().ok().filter(|line| *line > 0)?;
            Some(Self { line, version: version.to_owned() })
        });
        point
            .ok_or(BadValue::Not("a line and a version from an error message, such as 41@5f3a9c01"))
    }
}

fn read_separator(text: &str) -> Result<u8, BadValue> {
    match text.as_bytes() {
        _ if text == "tab" || text == "\\t" => Ok(b'\t'),
        [byte] if byte.is_ascii() && !matches!(byte, b'"' | b'\n' | b'\r') => Ok(*byte),
        _ => Err(BadValue::Not("a single ASCII character other than a quote or a line end")),
    }
}

/// Looks up an encoding by its WHATWG label (<https://encoding.spec.whatwg.org>).
fn read_encoding(text: &str) -> Result<&'static Encoding, BadValue> {
    Encoding::for_label_no_replacement(text.as_bytes()).ok_or(BadValue::Encoding)
}

impl ImportCommand {
    /// The file name for messages.
    pub(super) fn input_name(&self) -> &str {
        if self.file == "-" { "stdin" } else { &self.file }
    }

    /// Whether the rows are committed in several transactions.
    pub(super) fn is_in_batches(&self) -> bool {
        self.follow || self.batch.is_some()
    }

    /// Returns how a regular file, or else a stream, is decoded. A device's noise may look like the
    /// byte order mark of UTF-16, after which `--follow` would never see a line end.
    pub(super) fn charset(&self, is_file: bool) -> Charset {
        let encoding = self.encoding.unwrap_or(UTF_8);
        if self.follow && (self.encoding.is_some() || !is_file) {
            Charset::Fixed(encoding)
        } else {
            Charset::BomOr(encoding)
        }
    }

    pub(super) fn start_check(&self, is_file: bool) -> StartCheck {
        match (self.follow, is_file || self.encoding.is_some()) {
            (false, _) => StartCheck::Format,
            (true, false) => StartCheck::Utf16,
            (true, true) => StartCheck::Nothing,
        }
    }

    pub(super) fn given_separator(&self) -> Option<u8> {
        self.separator.or(self.tsv.then_some(b'\t'))
    }

    /// Whether `--skip-lines` includes this line.
    pub(super) fn skips(&self, line: u64) -> bool {
        self.skipped().iter().any(|range| range.contains(&line))
    }

    fn skipped(&self) -> &[RangeInclusive<u64>] {
        self.skip_lines.as_ref().map_or(&[], |ranges| &ranges.0)
    }

    /// Returns the `--skip-lines` option that also skips `more`, for use in a hint.
    pub(super) fn skip_option(&self, more: RangeInclusive<u64>) -> String {
        let written = |range: &RangeInclusive<u64>| match (range.start(), range.end()) {
            (first, last) if first >= last => first.to_string(),
            (first, last) => format!("{first}-{last}"),
        };
        let all: Vec<String> = self.skipped().iter().chain([&more]).map(written).collect();
        format!("--skip-lines {}", all.join(","))
    }

    /// Returns the name of an option that was given and applies only to CSV, if there is one.
    pub(super) fn csv_option(&self) -> Option<&'static str> {
        let options = [
            (!self.columns.is_empty(), "--columns"),
            (self.no_header, "--no-header"),
            (self.empty_rows.is_some(), "--empty-rows"),
            (self.total_rows.is_some(), "--total-rows"),
        ];
        let given = options.into_iter().find_map(|(is_given, name)| is_given.then_some(name));
        given.or(self.values.csv_option())
    }
}

/// Line numbers, written as in `1-3,5`. The first line is 1.
#[derive(Clone, Debug)]
struct LineRanges(Vec<RangeInclusive<u64>>);

impl FromStr for LineRanges {
    type Err = BadValue;

    fn from_str(text: &str) -> Result<LineRanges, BadValue> {
        let range = |text: &str| {
            let (first, last) = text.split_once('-').unwrap_or((text, text));
            let range = first.trim().parse().ok()?..=last.trim().parse().ok()?;
            (*range.start() > 0 && !range.is_empty()).then_some(range)
        };
        let ranges: Option<_> = text.split(',').map(range).collect();
        ranges
            .map(LineRanges)
            .ok_or(BadValue::Not("a list of lines such as 1-3,5; the first line is 1"))
    }
}

//! Reads the names in a CSV header, and recognises a new header among the rows of a followed
//! stream. A logger writes one when it restarts, possibly with other columns.

use super::context::{Context, InputLayout};
use super::csv::{CsvRecord, CsvSplitter};
use super::detect::SEPARATORS;
use super::layout::begins_with_digit;
use super::text::Line;

#[derive(Debug, thiserror::Error)]
pub(super) enum BadHeader {
    #[error("column {0} has no name: remove it, or give the names with --columns")]
    Unnamed(usize),
    #[error("the header has a NUL byte: remove it, or give the names with --columns")]
    Nul,
}

/// Returns the column names. Drops unnamed trailing columns, because spreadsheets export every
/// column that was ever used.
pub(super) fn names(header: &CsvRecord) -> Result<Vec<String>, BadHeader> {
    if header.has_nul() {
        return Err(BadHeader::Nul);
    }
    let name = |(field, is_quoted): (&str, bool)| {
        let name = if is_quoted { field } else { field.trim_ascii() };
        (is_quoted || !name.is_empty()).then(|| name.to_owned())
    };
    let mut names: Vec<_> = header.fields().map(name).collect();
    names.truncate(names.iter().rposition(Option::is_some).map_or(1, |last| last + 1));
    names
        .into_iter()
        .zip(1..)
        .map(|(name, number)| name.ok_or(BadHeader::Unnamed(number)))
        .collect()
}

/// Returns the separator and the fields of `line`, if it is a header in a followed stream that has
/// had one before.
///
/// A header has no field that begins with a digit, whereas a row of a log has a time or a number.
/// At least two of its fields, and at least half of all, are the names of different columns. On the
/// first line of a file, one name is enough.
pub(super) fn from_later_line(context: &Context, line: Line<'_>) -> Option<(u8, CsvRecord)> {
    let (import, table) = (&context.import, &context.table);
    if !import.follow || import.no_header {
        return None;
    }
    let given = import.given_separator();
    let is_separator = |letter: char| {
        let is_it = |separator: u8| letter == char::from(separator);
        given.map_or_else(|| SEPARATORS.iter().any(|(other, _)| is_it(*other)), is_it)
    };
    let mut words = str::from_utf8(line.text).ok()?.split(is_separator);
    let is_value = |word: &str| begins_with_digit(word) && !table.has(word);
    if words.any(|word| is_value(word.trim_matches([' ', '"']))) {
        return None;
    }
    let all = SEPARATORS.map(|(separator, _)| separator);
    let candidates = given.as_ref().map_or(&all[..], std::slice::from_ref).iter().rev();
    let scored = candidates.filter_map(|separator| {
        let record = CsvSplitter::new(import, *separator).read_line(line)?;
        let mut known: Vec<_> =
            record.filled().filter_map(|name| Some(table.find(name)?.name)).collect();
        known.sort();
        known.dedup();
        let is_header = match line.number {
            1 => !known.is_empty(),
            _ => known.len() > 1 && known.len() * 2 >= record.filled().count(),
        };
        is_header.then_some((known.len(), *separator, record))
    });
    scored.max_by_key(|(known, ..)| *known).map(|(_, separator, record)| (separator, record))
}

/// Whether `line` is a fragment of the current header, or a truncated line directly followed by it.
pub(super) fn is_piece(layout: &InputLayout, line: &str) -> bool {
    let is_new_column = |before: &str| {
        before.starts_with(char::is_alphabetic)
            && before.bytes().last().is_some_and(|byte| layout.separator == Some(byte))
    };
    layout.header.as_ref().is_some_and(|header| {
        let before = line.strip_suffix(header.as_str());
        header.contains(line) || before.is_some_and(|before| !is_new_column(before))
    })
}

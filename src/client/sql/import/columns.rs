//! Reads column names from the header line of an imported file, and matches them to the columns of
//! the table. Matching is tolerant, so that the header `Sold On` finds the column `sold_on`.

use super::csv::CsvRecord;
use super::options::not_utf8;

/// Implicit columns, which a table can have without declaring them.
const IMPLICIT_COLUMNS: [&str; 4] = ["rowid", "_rowid_", "oid", "docid"];

#[derive(Debug, thiserror::Error)]
pub(super) enum BadHeader {
    #[error("{}", not_utf8("the names are"))]
    NotUtf8,
    #[error("column {0} has no name: give the names with --columns")]
    Unnamed(usize),
    #[error("two columns have the name {0:?}: give other names with --columns")]
    SameName(String),
}

/// Returns the column names, and fails on missing or duplicate ones. Drops unnamed trailing
/// columns, because spreadsheets export every column that was ever used.
pub(super) fn names(header: &CsvRecord) -> Result<Vec<String>, BadHeader> {
    let mut names: Vec<String> = Vec::new();
    let fields: Vec<(&[u8], bool)> = header.fields().collect();
    let is_named =
        |(field, is_quoted): &(&[u8], bool)| *is_quoted || !field.trim_ascii().is_empty();
    let named_count = fields.iter().rposition(is_named).map_or(fields.len(), |last| last + 1);
    for (index, field) in fields[..named_count].iter().enumerate() {
        let name = std::str::from_utf8(field.0).or(Err(BadHeader::NotUtf8))?;
        if !is_named(field) {
            return Err(BadHeader::Unnamed(index + 1));
        }
        let name = if field.1 { name } else { name.trim_matches([' ', '\t']) };
        // SQLite would silently use only one of two columns with the same name.
        if names.iter().any(|other| other.eq_ignore_ascii_case(name)) {
            return Err(BadHeader::SameName(name.to_owned()));
        }
        names.push(name.to_owned());
    }
    Ok(names)
}

/// Returns the column called `name`, or else the only column that differs from it just in case,
/// whitespace, `-` and `_`. The name of an implicit column such as `rowid` must match exactly,
/// apart from case.
pub(super) fn find_column<'c>(name: &str, columns: &[&'c str]) -> Option<&'c str> {
    let is_named = |column: &&str| column.eq_ignore_ascii_case(name);
    if let Some(exact) = columns.iter().copied().find(is_named) {
        return Some(exact);
    }
    if IMPLICIT_COLUMNS.iter().any(is_named) {
        return None;
    }
    let is_gap = |letter: char| letter.is_whitespace() || "-_".contains(letter);
    let normalise = |name: &str| name.to_lowercase().replace(is_gap, "");
    let mut similar = columns.iter().copied().filter(|column| normalise(column) == normalise(name));
    let first = similar.next()?;
    let is_ambiguous = similar.next().is_some();
    if is_ambiguous { None } else { Some(first) }
}

/// Whether `name` matches one of `columns` or an implicit column, so that an INSERT can fill it.
pub(super) fn is_column(name: &str, columns: &[&str]) -> bool {
    find_column(name, columns).is_some()
        || IMPLICIT_COLUMNS.iter().any(|column| column.eq_ignore_ascii_case(name))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::client::sql::import::csv::{CsvDialect, CsvReader};

    fn read(line: &str) -> Result<Vec<String>, BadHeader> {
        let dialect =
            CsvDialect { separator: b',', is_tsv: false, ends_in_return: false, first_line: 1 };
        let mut record = CsvRecord::default();
        CsvReader::new(line.as_bytes(), dialect).next(&mut record).unwrap();
        names(&record)
    }

    #[test]
    fn trims_names_and_rejects_missing_or_duplicate_ones() {
        assert_eq!(read("id, name ,\" a\",, \n").unwrap(), ["id", "name", " a"]);
        assert_eq!(read("\"\"").unwrap(), [""]);
        assert!(read(",a,b").unwrap_err().to_string().contains("column 1 has no name"));
        assert!(read("a,b,A").unwrap_err().to_string().contains("\"A\""));
    }

    #[test]
    fn matches_a_column_only_if_unambiguous() {
        let columns = ["sold_on", "\u{e4}ra", "a_b", "ab", "row_id", "price"];
        for (name, column) in [
            ("Sold On", Some("sold_on")),
            ("soldOn", Some("sold_on")),
            ("\u{c4}ra", Some("\u{e4}ra")),
            ("AB", Some("ab")),
            ("A B", None),
            ("Row ID", Some("row_id")),
            ("rowid", None),
            ("Price %", None),
        ] {
            assert_eq!(find_column(name, &columns), column, "{name}");
        }
    }
}

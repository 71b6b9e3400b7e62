//! Classifies a column by its declared type, so that `import` and the CSV export agree on what a
//! field means.
//!
//! CSV has no types, so `import` interprets a field according to its column: `t` in a `BOOLEAN`
//! column is 1, and `7` in a column without a type is an integer. A column may also hold such a
//! value as text. The export then quotes it, and `import` does not interpret it.

/// What a column holds, by its declared type.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ColumnKind {
    Number,
    Text,
    Blob,
    Boolean,
    Date,
    /// No type or `ANY`: SQLite stores each value as it is given.
    Untyped,
    /// A type such as `UUID`, which is meant for text although SQLite gives it numeric affinity.
    Textual,
    /// Any other type, such as `NUM` or `ENUM`, which may be meant for numbers or for text.
    Unknown,
}

/// Maps substrings of a declared type to a kind. The first match wins, as in SQLite's rules for
/// affinity (`https://sqlite.org/datatype3.html`, section 3.1).
const KINDS: [(&[&str], ColumnKind); 9] = [
    (&["POINT", "INTERVAL"], ColumnKind::Unknown),
    (&["INT"], ColumnKind::Number),
    (&["CHAR", "CLOB", "TEXT"], ColumnKind::Text),
    (&["BLOB", "BYTEA", "BINARY"], ColumnKind::Blob),
    (&["REAL", "FLOA", "DOUB"], ColumnKind::Number),
    (&["BOOL"], ColumnKind::Boolean),
    (&["DATE", "TIMESTAMP"], ColumnKind::Date),
    (&["TIME", "STRING", "JSON", "XML", "UUID", "GUID"], ColumnKind::Textual),
    (&["NUMERIC", "NUMBER", "DECIMAL", "MONEY", "CURRENCY"], ColumnKind::Number),
];

impl ColumnKind {
    pub(crate) fn from_declared(declared: &str) -> ColumnKind {
        let declared = declared.to_ascii_uppercase();
        if declared.is_empty() || declared == "ANY" {
            return ColumnKind::Untyped;
        }
        let is_in_name = |part: &&str| declared.contains(part);
        let known = KINDS.iter().find(|(parts, _)| parts.iter().any(is_in_name));
        known.map_or(ColumnKind::Unknown, |(_, kind)| *kind)
    }

    /// Classifies a column of a result. `is_untyped` distinguishes a table's column without a type
    /// from an expression.
    pub(crate) fn of_result(declared: &str, is_untyped: bool) -> ColumnKind {
        if declared.is_empty() && !is_untyped {
            ColumnKind::Text
        } else {
            ColumnKind::from_declared(if is_untyped { "" } else { declared })
        }
    }

    /// Whether `import` might store something other than `text` if it read `text` without quotes.
    pub(crate) fn may_reinterpret(self, text: &[u8]) -> bool {
        text.starts_with(b"\\x")
            || match self {
                ColumnKind::Text | ColumnKind::Textual => false,
                ColumnKind::Number | ColumnKind::Blob | ColumnKind::Boolean => true,
                ColumnKind::Date => !is_sqlite_date(text),
                ColumnKind::Untyped => is_sqlite_number(text),
                ColumnKind::Unknown => {
                    !text.iter().any(u8::is_ascii_alphabetic) && !is_sqlite_date(text)
                }
            }
    }
}

/// Whether SQLite would convert `text` to a number in a numeric column.
pub(crate) fn is_sqlite_number(text: &[u8]) -> bool {
    let text = text.trim_ascii();
    // Rust also parses words such as `inf`.
    matches!(text.last(), Some(b'0'..=b'9' | b'.'))
        && str::from_utf8(text).is_ok_and(|text| text.parse::<f64>().is_ok())
}

/// Whether `text` has a form that SQLite's date functions read, from `2024-11-23` to
/// `2024-11-23T14:05:06.789+01:00`.
pub(crate) fn is_sqlite_date(text: &[u8]) -> bool {
    let Some(rest) = after(text, b"0000-00-00") else { return false };
    let Some(rest) = after(rest, b" 00:00").or_else(|| after(rest, b"T00:00")) else {
        return rest.is_empty();
    };
    let mut zone = after(rest, b":00").unwrap_or(rest);
    if let Some(fraction) = after(zone, b".0") {
        zone = &fraction[fraction.iter().take_while(|byte| byte.is_ascii_digit()).count()..];
    }
    let zones: [&[u8]; 4] = [b"", b"Z", b"+00:00", b"-00:00"];
    zones.into_iter().any(|form| after(zone, form).is_some_and(<[u8]>::is_empty))
}

/// Returns the rest of `text` if it starts with `form`, in which `0` stands for any digit.
fn after<'t>(text: &'t [u8], form: &[u8]) -> Option<&'t [u8]> {
    let (start, rest) = text.split_at_checked(form.len())?;
    let is_alike =
        |(byte, form): (&u8, &u8)| byte == form || (*form == b'0' && byte.is_ascii_digit());
    start.iter().zip(form).all(is_alike).then_some(rest)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn classifies_declared_types() {
        for (declared, kind) in [
            ("INTEGER", ColumnKind::Number),
            ("double precision", ColumnKind::Number),
            ("DECIMAL(10,2)", ColumnKind::Number),
            ("MONEY", ColumnKind::Number),
            ("currency", ColumnKind::Number),
            ("CHARINT", ColumnKind::Number),
            ("boolean", ColumnKind::Boolean),
            ("DATETIME", ColumnKind::Date),
            ("VARCHAR(10)", ColumnKind::Text),
            ("CLOB", ColumnKind::Text),
            ("bytea", ColumnKind::Blob),
            ("STRING", ColumnKind::Textual),
            ("TIME", ColumnKind::Textual),
            ("", ColumnKind::Untyped),
            ("any", ColumnKind::Untyped),
            ("ENUM", ColumnKind::Unknown),
        ] {
            assert_eq!(ColumnKind::from_declared(declared), kind, "{declared}");
        }
    }

    #[test]
    fn ordinary_text_needs_no_quotes() {
        for (declared, text, expected) in [
            ("TEXT", "12", false),
            ("TEXT", "\\x00", true),
            ("", "Ann", false),
            ("", "inf", false),
            ("", "00501", true),
            ("REAL", "1 234", true),
            ("BOOLEAN", "t", true),
            ("DATE", "2024-11-23", false),
            ("DATE", "2024-11-23T14:05:06.789+01:00", false),
            ("DATE", "2024-11-23 9:05", true),
            ("DATE", "23.11.2024", true),
            ("ENUM", "red", false),
        ] {
            let kind = ColumnKind::from_declared(declared);
            assert_eq!(kind.may_reinterpret(text.as_bytes()), expected, "{declared} {text}");
        }
    }
}

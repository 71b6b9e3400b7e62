//! File name patterns with time fields, such as `app-%Y%m%d.db`. Does no I/O.
//!
//! A pattern produces the name of a new backup, and recognises earlier backups for `--keep`. Every
//! field has a fixed width, so all matching names have the same length. The names of sidecars
//! (`FILE.json`) and temporary files are longer and therefore never match.

use std::ffi::{OsStr, OsString};
use std::os::unix::ffi::{OsStrExt as _, OsStringExt as _};

use jiff::Timestamp;

/// A `%` field: its letter, number of digits, minimum value and maximum value.
type TimeField = (u8, usize, u32, u32);

const FIELDS: [TimeField; 6] = [
    (b'Y', 4, 0, 9999),
    (b'm', 2, 1, 12),
    (b'd', 2, 1, 31),
    (b'H', 2, 0, 23),
    (b'M', 2, 0, 59),
    (b'S', 2, 0, 60),
];

/// Whether `text` contains a time field.
pub(super) fn mentions_fields(text: &OsStr) -> bool {
    let mut pairs = text.as_bytes().windows(2);
    pairs.any(|pair| pair[0] == b'%' && FIELDS.iter().any(|field| field.0 == pair[1]))
}

#[derive(Clone, Debug, PartialEq, Eq)]
enum PatternPart {
    Literal(u8),
    TimeField(TimeField),
}

/// A pattern for backup file names.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct FileNamePattern {
    /// The original text, used to name temporary files.
    pub(super) text: OsString,
    parts: Vec<PatternPart>,
}

/// A `%` sequence that is not a known field.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub(super) enum BadField {
    #[error("%{}", .0.escape_ascii())]
    Unknown(u8),
    #[error("a % at the end")]
    Unfinished,
}

impl FileNamePattern {
    /// Parses `%Y %m %d %H %M %S` and `%%`.
    pub(super) fn parse(text: &OsStr) -> Result<FileNamePattern, BadField> {
        let mut parts = Vec::new();
        let mut bytes = text.as_bytes().iter();
        while let Some(&byte) = bytes.next() {
            if byte != b'%' {
                parts.push(PatternPart::Literal(byte));
                continue;
            }
            match bytes.next() {
                Some(b'%') => parts.push(PatternPart::Literal(b'%')),
                Some(&letter) => {
                    let field = FIELDS.into_iter().find(|field| field.0 == letter);
                    parts.push(PatternPart::TimeField(field.ok_or(BadField::Unknown(letter))?));
                }
                None => return Err(BadField::Unfinished),
            }
        }
        Ok(FileNamePattern { text: text.to_owned(), parts })
    }

    /// Returns a pattern for exactly this name, without interpreting `%`.
    pub(super) fn literal(name: &OsStr) -> FileNamePattern {
        let parts = name.as_bytes().iter().map(|&byte| PatternPart::Literal(byte)).collect();
        FileNamePattern { text: name.to_owned(), parts }
    }

    /// Whether the pattern contains a time field.
    pub(super) fn has_fields(&self) -> bool {
        self.parts.iter().any(|part| matches!(part, PatternPart::TimeField(_)))
    }

    /// The name of a backup made at this time.
    pub(super) fn name(&self, at: Timestamp) -> OsString {
        let mut name = Vec::new();
        for part in &self.parts {
            match *part {
                PatternPart::Literal(byte) => name.push(byte),
                PatternPart::TimeField((letter, ..)) => {
                    name.extend(at.strftime(&[b'%', letter]).to_string().bytes());
                }
            }
        }
        OsString::from_vec(name)
    }

    /// Whether `name` matches the pattern.
    pub(super) fn matches(&self, name: &OsStr) -> bool {
        let mut rest = name.as_bytes();
        let take = |part: &PatternPart| match *part {
            PatternPart::Literal(byte) => rest.split_off_first() == Some(&byte),
            PatternPart::TimeField((_, digits, least, greatest)) => {
                rest.split_off(..digits).is_some_and(|text| {
                    let value =
                        text.iter().fold(0, |value, digit| value * 10 + u32::from(digit & 15));
                    text.iter().all(u8::is_ascii_digit) && (least..=greatest).contains(&value)
                })
            }
        };
        self.parts.iter().all(take) && rest.is_empty()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn pattern(text: &str) -> FileNamePattern {
        FileNamePattern::parse(OsStr::new(text)).unwrap()
    }

    #[test]
    fn patterns_expand_the_time_and_match_their_own_names() {
        let at = Timestamp::from_second(1_700_000_005).unwrap();
        let daily = pattern("app-%Y%m%d.100%%.db");
        assert_eq!(daily.name(at), "app-20231114.100%.db");
        assert_eq!(pattern("%H:%M:%S").name(at), "22:13:25");
        assert!(daily.has_fields() && !pattern("a%%b").has_fields());
        for name in ["app-20231114.100%.db", "app-00000101.100%.db"] {
            assert!(daily.matches(OsStr::new(name)), "{name}");
        }
        let others = ["app-20231314.100%.db", "app-2023111.100%.db", "app-2023111x.100%.db", ""];
        for name in others.into_iter().chain(["app-20231114.100%.db.json", "xapp-20231114.100%.db"])
        {
            assert!(!daily.matches(OsStr::new(name)), "{name}");
        }
    }

    #[test]
    fn unknown_fields_are_rejected() {
        assert_eq!(FileNamePattern::parse(OsStr::new("a%j")).unwrap_err().to_string(), "%j");
        assert!(FileNamePattern::parse(OsStr::new("a%")).is_err());
        assert_eq!(FileNamePattern::literal(OsStr::new("a%Y")).name(Timestamp::UNIX_EPOCH), "a%Y");
    }
}

//! Recognises zip, tar and other formats that the user must extract or decrypt before loading, so
//! that the error for such an upload can name the command to run.
//!
//! This is unrelated to the log archive that is used for point-in-time recovery.

use std::fmt;

use crate::common::encrypt::is_encrypted;

/// Number of leading bytes needed to recognise a format.
pub(super) const HEAD_BYTES: usize = 512;

/// An unsupported archive or compression format.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Archive {
    /// Offset of the magic bytes.
    offset: usize,
    magic: &'static [u8],
    /// Completes the phrase "the file is ...".
    name: &'static str,
    /// The shell command that extracts it.
    command: &'static str,
}

const ARCHIVES: &[Archive] = &[
    Archive { offset: 0, magic: b"PK\x03\x04", name: "a zip archive", command: "unzip FILE" },
    Archive { offset: 257, magic: b"ustar", name: "a tar archive", command: "tar xf FILE" },
    Archive { offset: 0, magic: b"7z\xbc\xaf\x27\x1c", name: "a 7z archive", command: "7z x FILE" },
    Archive { offset: 0, magic: b"Rar!\x1a\x07", name: "a rar archive", command: "unrar x FILE" },
    Archive { offset: 0, magic: b"\xfd7zXZ\0", name: "packed by xz", command: "xz -d FILE" },
    Archive { offset: 0, magic: b"BZh", name: "packed by bzip2", command: "bzip2 -d FILE" },
];

/// An age-encrypted file. It has no magic bytes here because [`is_encrypted`] detects it.
const ENCRYPTED: Archive =
    Archive { offset: 0, magic: b"", name: "encrypted", command: "age -d -i KEY FILE" };

impl Archive {
    /// Detects the format from a file's first bytes.
    pub(super) fn detect(head: &[u8]) -> Option<Archive> {
        let has_magic = |archive: &&Archive| {
            head.get(archive.offset..).is_some_and(|rest| rest.starts_with(archive.magic))
        };
        ARCHIVES.iter().find(has_magic).copied().or(is_encrypted(head).then_some(ENCRYPTED))
    }
}

impl fmt::Display for Archive {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if *self == ENCRYPTED {
            let Archive { name, command, .. } = self;
            let client = "quorlite restore --identity KEY FILE";
            return write!(f, "{name}: load it with `{client}`, or send the output of `{command}`");
        }
        write!(f, "{}: unpack it with `{}`, and send the extracted file", self.name, self.command)
    }
}

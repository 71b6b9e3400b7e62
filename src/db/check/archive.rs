//! Recognises archives and packed files that must be unpacked before they can be loaded.

use std::fmt;

/// Bytes of a file that tell.
pub(super) const HEAD_BYTES: usize = 512;

/// A kind of archive or packed file that is not unpacked here.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Archive {
    /// Where its mark is,
    at: usize,
    /// the mark,
    mark: &'static [u8],
    /// its name with an article,
    name: &'static str,
    /// and what unpacks it.
    command: &'static str,
}

const ARCHIVES: &[Archive] = &[
    Archive { at: 0, mark: b"PK\x03\x04", name: "a zip archive", command: "unzip FILE" },
    Archive { at: 257, mark: b"ustar", name: "a tar archive", command: "tar xf FILE" },
    Archive { at: 0, mark: b"7z\xbc\xaf\x27\x1c", name: "a 7z archive", command: "7z x FILE" },
    Archive { at: 0, mark: b"Rar!\x1a\x07", name: "a rar archive", command: "unrar x FILE" },
    Archive { at: 0, mark: b"\xfd7zXZ\0", name: "packed by xz", command: "xz -d FILE" },
    Archive { at: 0, mark: b"BZh", name: "packed by bzip2", command: "bzip2 -d FILE" },
];

impl Archive {
    /// What a file is that begins like this.
    pub(super) fn of(head: &[u8]) -> Option<Archive> {
        let has = |archive: &&Archive| {
            head.get(archive.at..).is_some_and(|rest| rest.starts_with(archive.mark))
        };
        ARCHIVES.iter().find(has).copied()
    }
}

impl fmt::Display for Archive {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}: unpack it with `{}`, and send what was in it", self.name, self.command)
    }
}

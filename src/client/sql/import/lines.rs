//! Cuts the input of `--follow` into whole lines, and counts the lines of any pipe.

/// A longer line is left out, so that input without line ends cannot fill the memory.
const LINE_BYTES_MAX: usize = 1 << 20;

/// Passes on only whole lines. Devices end them with CR, LF or both, and all become LF.
#[derive(Default)]
pub(super) struct LineSplitter {
    line: Vec<u8>,
    count: u64,
    is_after_return: bool,
}

#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub(super) enum BadLine {
    #[error("the line is longer than {} MiB: import it without --follow", LINE_BYTES_MAX >> 20)]
    Long,
    #[error("{0:?} has no line end, so it may be cut short")]
    Unended(String),
}

impl LineSplitter {
    /// Returns the lines that `piece` completes, and the bad ones by their numbers. An empty piece
    /// is the end. A long line becomes an empty one, so that the later lines keep their numbers.
    pub(super) fn split(&mut self, piece: &[u8]) -> (Vec<u8>, Vec<(u64, BadLine)>) {
        let (mut lines, mut bad) = (Vec::new(), Vec::new());
        if piece.is_empty() {
            match self.line.trim_ascii() {
                [] => {}
                // The parser can tell whether an object is whole.
                [b'{', .., b'}'] => return self.split(b"\n"),
                _ if self.line.len() > LINE_BYTES_MAX => bad.push((self.count + 1, BadLine::Long)),
                rest => {
                    let text = String::from_utf8_lossy(rest).into_owned();
                    bad.push((self.count + 1, BadLine::Unended(text)));
                }
            }
        }
        for &byte in piece {
            match (std::mem::replace(&mut self.is_after_return, byte == b'\r'), byte) {
                (true, b'\n') => {}
                (_, b'\r' | b'\n') => {
                    self.count += 1;
                    if self.line.len() > LINE_BYTES_MAX {
                        self.line.clear();
                        bad.push((self.count, BadLine::Long));
                    }
                    lines.append(&mut self.line);
                    lines.push(b'\n');
                }
                _ if self.line.len() > LINE_BYTES_MAX => {}
                _ => self.line.push(byte),
            }
        }
        (lines, bad)
    }
}

/// What became of the lines of a pipe.
#[derive(Default)]
pub(super) struct LineCounts {
    /// Rows in the table.
    pub(super) stored: u64,
    /// Lines that were reported and left out.
    pub(super) bad: u64,
    /// Rows that were reported because nobody can find out whether they are stored.
    pub(super) unknown: u64,
    /// All lines up to this one are stored or reported.
    pub(super) settled: u64,
    /// The last line of a request that has no answer yet.
    pub(super) in_doubt: u64,
    line_feeds: u64,
    returns: u64,
    is_within_line: bool,
}

impl LineCounts {
    pub(super) fn add(&mut self, text: &[u8]) {
        for &byte in text {
            self.line_feeds += u64::from(byte == b'\n');
            self.returns += u64::from(byte == b'\r');
            self.is_within_line = !matches!(byte, b'\n' | b'\r');
        }
    }

    /// The last line of which something was read.
    pub(super) fn read(&self) -> u64 {
        let ended = if self.line_feeds == 0 { self.returns } else { self.line_feeds };
        ended + u64::from(self.is_within_line)
    }

    pub(super) fn summary(&self, table: &str) -> String {
        let mut text = format!("rows that are in {table}: {}", self.stored);
        for (what, count) in [("bad lines", self.bad), ("rows of unknown outcome", self.unknown)] {
            if count > 0 {
                text += &format!("; {what}: {count}");
            }
        }
        let sent = self.settled.max(self.in_doubt);
        for (what, before, last) in
            [("may or may not be stored", self.settled, sent), ("are lost", sent, self.read())]
        {
            if last > before {
                text += &format!("; lines that {what}: {} ({}-{last})", last - before, before + 1);
            }
        }
        text
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_whole_lines_pass_and_all_keep_their_numbers() {
        let mut splitter = LineSplitter::default();
        assert_eq!(splitter.split(b"a\rb\r"), (b"a\nb\n".to_vec(), vec![]));
        assert_eq!(splitter.split(b"\nc"), (vec![], vec![]));
        assert_eq!(splitter.split(&vec![b'x'; 2 * LINE_BYTES_MAX]), (vec![], vec![]));
        assert_eq!(splitter.split(b"\nd\n18."), (b"\nd\n".to_vec(), vec![(3, BadLine::Long)]));
        assert_eq!(splitter.split(b""), (vec![], vec![(5, BadLine::Unended("18.".to_owned()))]));
    }
}

//! Wraps standard output, and escapes control characters if it is a terminal.
//!
//! Values, names and errors may contain untrusted escape sequences that could hide rows, change the
//! window title or inject commands. A terminal receives them in a visible form such as `\u{1b}`,
//! whereas files and pipes get the raw bytes. The client's own colours are written as Unicode
//! noncharacters, which `Screen` converts to ANSI sequences after escaping.

use std::borrow::Cow;
use std::fmt;
use std::io::{self, BufWriter, IsTerminal, Write};

pub(crate) use crate::common::text::escaped;

/// Switches to red.
pub(crate) const RED: &str = "\u{fdd1}";
/// Switches to cyan.
pub(crate) const CYAN: &str = "\u{fdd2}";
/// Resets the colour.
pub(crate) const PLAIN: &str = "\u{fdd0}";

/// Buffered standard output that escapes control characters for a terminal.
#[derive(Debug)]
pub(crate) struct Screen<W: Write> {
    sink: BufWriter<W>,
    is_terminal: bool,
    /// An incomplete UTF-8 sequence from the last write.
    partial_char: Vec<u8>,
}

impl<W: Write + IsTerminal> Screen<W> {
    pub(crate) fn new(sink: W) -> Screen<W> {
        let is_terminal = sink.is_terminal();
        Screen { sink: BufWriter::new(sink), is_terminal, partial_char: Vec::new() }
    }
}

impl<W: Write> Screen<W> {
    pub(crate) fn is_terminal(&self) -> bool {
        self.is_terminal
    }

    fn show(&mut self, text: &str) -> io::Result<()> {
        let mut text = escaped(text.into(), is_control_code);
        for (marker, sequence) in [(PLAIN, "\x1b[0m"), (RED, "\x1b[31m"), (CYAN, "\x1b[36m")] {
            if text.contains(marker) {
                text = text.replace(marker, sequence).into();
            }
        }
        self.sink.write_all(text.as_bytes())
    }
}

impl<W: Write> Write for Screen<W> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        if !self.is_terminal {
            return self.sink.write(bytes);
        }
        let mut all = std::mem::take(&mut self.partial_char);
        all.extend_from_slice(bytes);
        let mut rest = &all[..];
        while let Err(error) = std::str::from_utf8(rest) {
            let (text, after) = rest.split_at(error.valid_up_to());
            self.show(&String::from_utf8_lossy(text))?;
            let Some(length) = error.error_len() else {
                self.partial_char = after.to_vec();
                return Ok(bytes.len());
            };
            self.show("\u{fffd}")?;
            rest = &after[length..];
        }
        self.show(&String::from_utf8_lossy(rest))?;
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        self.sink.flush()
    }
}

/// Escapes a message for any destination, because logs are also read on terminals.
pub(crate) fn message(text: impl fmt::Display) -> String {
    escaped(text.to_string().into(), is_control_code).into_owned()
}

/// Decodes backslash escapes by the table `meanings`. An escaped character that is not in the table
/// represents itself.
pub(crate) fn unescaped<'t>(text: &'t str, meanings: &[(char, char)]) -> Cow<'t, str> {
    if !text.contains('\\') {
        return text.into();
    }
    let decode =
        |letter| meanings.iter().find(|pair| pair.0 == letter).map_or(letter, |pair| pair.1);
    let (mut plain, mut letters) = (String::with_capacity(text.len()), text.chars());
    while let Some(letter) = letters.next() {
        plain.push(if letter == '\\' { letters.next().map_or(letter, decode) } else { letter });
    }
    plain.into()
}

/// Whether this is a control character other than newline and tab.
pub(crate) fn is_control_code(letter: char) -> bool {
    letter.is_control() && !matches!(letter, '\n' | '\t')
}

#[cfg(test)]
mod tests {
    use super::*;

    fn shown(is_terminal: bool, pieces: &[&[u8]]) -> String {
        let mut screen =
            Screen { sink: BufWriter::new(Vec::new()), is_terminal, partial_char: Vec::new() };
        for piece in pieces {
            screen.write_all(piece).unwrap();
        }
        String::from_utf8(screen.sink.into_inner().unwrap()).unwrap()
    }

    #[test]
    fn a_terminal_gets_no_escape_sequences_except_our_colours() {
        let text = format!("{CYAN}a{PLAIN}\tZ\u{fc}\n\u{1b}]0;x\u{7}\u{9b}2J\r");
        let expected = "\u{1b}[36ma\u{1b}[0m\tZ\u{fc}\n\\u{1b}]0;x\\u{7}\\u{9b}2J\\r";
        assert_eq!(shown(true, &[text.as_bytes()]), expected);
        let bytes: Vec<&[u8]> = text.as_bytes().chunks(1).collect();
        assert_eq!(shown(true, &bytes), expected);
        assert_eq!(shown(true, &[b"a\xffb\xe2\x82", b"c"]), "a\u{fffd}b\u{fffd}c");
    }

    #[test]
    fn a_file_gets_every_byte() {
        assert_eq!(shown(false, &[b"\x1b[2J\r\n"]), "\u{1b}[2J\r\n");
    }

    #[test]
    fn messages_escape_control_characters() {
        assert_eq!(message("no table \u{1b}[2J\nx"), "no table \\u{1b}[2J\nx");
    }
}

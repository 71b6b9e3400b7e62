//! Splits a dot-command into words (SQLite: cli.html, "Rules for dot-commands"), parses its options
//! and arguments, and builds the failures for wrong ones.

use crate::client::failure::Failure;
use crate::client::terminal;

/// Splits a line into words. A backslash begins an escape, except inside single quotes.
pub(in crate::client::sql) fn split(line: &str) -> Result<Vec<String>, Failure> {
    let (mut words, mut rest) = (Vec::new(), line.as_bytes().trim_ascii());
    while let Some(&first) = rest.first() {
        let is_quoted = matches!(first, b'\'' | b'"');
        rest = &rest[usize::from(is_quoted)..];
        let ends = |byte: u8| if is_quoted { byte == first } else { byte.is_ascii_whitespace() };
        let mut word = Vec::new();
        while let Some(&byte) = rest.split_off_first()
            && !ends(byte)
        {
            let has_next = rest.first().is_some_and(|next| is_quoted || !ends(*next));
            let escapes = byte == b'\\' && first != b'\'' && has_next;
            word.push(if escapes { take_escape(&mut rest) } else { byte });
        }
        let word = String::from_utf8(word);
        words.push(word.map_err(|_| unsupported("an argument that is not UTF-8"))?);
        rest = rest.trim_ascii_start();
    }
    Ok(words)
}

/// Consumes what follows a backslash, which is one character or up to three octal digits, and
/// returns the byte that it stands for.
fn take_escape(rest: &mut &[u8]) -> u8 {
    let digits = rest.iter().take(3).take_while(|byte| matches!(byte, b'0'..=b'7')).count();
    let (escape, after) = rest.split_at(digits.max(1));
    *rest = after;
    if digits > 0 {
        return escape.iter().fold(0, |sum, digit| (sum << 3) | (digit - b'0'));
    }
    // These letters stand for the bytes 7 to 13.
    let control = b"abtnvfr".iter().zip(7..).find(|(letter, _)| **letter == escape[0]);
    control.map_or(escape[0], |(_, byte)| byte)
}

/// Parses an on/off argument. Like `sqlite3`, warns about any other word and treats it as "off".
pub(in crate::client::sql) fn boolean(word: &str) -> bool {
    match (word.to_ascii_lowercase().as_str(), word.parse::<u64>()) {
        (_, Ok(number)) => number != 0,
        ("on" | "yes", _) => true,
        ("off" | "no", _) => false,
        _ => {
            terminal::warn(format!("{word:?} is neither on nor off, so it counts as off"));
            false
        }
    }
}

/// Parses the number at the start of `word`. As in `sqlite3`, returns 0 if there is none.
pub(super) fn integer(word: &str) -> i32 {
    let rest = word.trim_start_matches(|letter: char| matches!(letter, '0'..='9' | '-' | '+'));
    word[..word.len() - rest.len()].parse().unwrap_or(0)
}

/// Removes an option without a value, and returns whether it was there.
pub(super) fn take_flag(words: &mut Vec<String>, name: &str) -> bool {
    find_option(words, name).map(|index| words.remove(index)).is_some()
}

/// Removes an option, and returns its value.
pub(super) fn take_option(words: &mut Vec<String>, name: &str) -> Option<String> {
    let index = find_option(words, name).filter(|index| index + 1 < words.len())?;
    words.remove(index);
    Some(words.remove(index))
}

fn find_option(words: &[String], name: &str) -> Option<usize> {
    words.iter().position(|word| matches!(word.strip_suffix(name), Some("-" | "--")))
}

/// Returns the failure for a feature that SQLite's shell may support, but Quorlite does not. As a
/// usage failure, it ends the script.
pub(in crate::client::sql) fn unsupported(what: &str) -> Failure {
    Failure::usage(format!("{what} is not supported: see `quorlite help sqlite3`"))
}

/// Returns the failure for arguments that SQLite's shell also refuses. `pattern` shows the correct
/// usage.
pub(in crate::client::sql) fn expected(pattern: &str) -> Failure {
    Failure::refused(format!("wrong arguments: write {pattern}"))
}

/// Fails if `words` contains an option. Callers first remove the options that they support.
pub(in crate::client::sql) fn check_no_options(words: &[String]) -> Result<(), Failure> {
    let option = words.iter().find(|word| word.starts_with('-'));
    option.map_or(Ok(()), |option| Err(unsupported(&format!("the option {option}"))))
}

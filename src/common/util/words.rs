//! Formats counts and long texts for messages.

use std::fmt::Display;

/// Formats a number and a noun, which is put in the plural if needed: `1 row`, `2 rows`.
pub(crate) fn counted(number: impl Display, noun: &str) -> String {
    let number = number.to_string();
    format!("{number} {noun}{}", if number == "1" { "" } else { "s" })
}

/// Cuts a text after `characters_max` characters, and marks the cut with `...`.
pub(crate) fn shortened(text: &str, characters_max: usize) -> String {
    match text.char_indices().nth(characters_max) {
        Some((end, _)) => format!("{}...", &text[..end]),
        None => text.to_owned(),
    }
}

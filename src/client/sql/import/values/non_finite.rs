//! Lets `import` accept the words that programs print in JSON for numbers that are not finite.
//!
//! JSON has no syntax for such numbers, but C prints `nan`, `-nan` and `inf`, and Python prints
//! `NaN` and `Infinity`. As in SQLite, NaN becomes NULL, and infinity is written as `9e999`.

/// Returns `json` with such words replaced outside of strings, and the number of NaNs among them.
pub(in crate::client::sql::import) fn replace_words(json: &str) -> (String, u64) {
    let is_in_word = |letter: char| letter.is_ascii_alphanumeric() || "+-.".contains(letter);
    let (mut replaced, mut nans) = (String::with_capacity(json.len()), 0);
    let (mut rest, mut is_quoted, mut is_escaped) = (json, false, false);
    while let Some(letter) = rest.chars().next() {
        if is_quoted || !is_in_word(letter) {
            is_quoted ^= letter == '"' && !is_escaped;
            is_escaped = is_quoted && !is_escaped && letter == '\\';
            replaced.push(letter);
            rest = &rest[letter.len_utf8()..];
            continue;
        }
        let word;
        (word, rest) = rest.split_at(rest.find(|next| !is_in_word(next)).unwrap_or(rest.len()));
        let is_name = word.ends_with(|last: char| last.is_ascii_alphabetic());
        replaced += match word.parse::<f64>().ok().filter(|_| is_name) {
            Some(number) if number.is_nan() => {
                nans += 1;
                "null"
            }
            Some(number) if number < 0.0 => "-9e999",
            Some(_) => "9e999",
            None => word,
        };
    }
    (replaced, nans)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_whole_words_outside_of_strings_are_replaced() {
        let json = r#"{"nan":nan,"a\"inf\\":[-nan, NaN,inf,-Infinity],"b":nano,"c":1e999}"#;
        let valid = r#"{"nan":null,"a\"inf\\":[null, null,9e999,-9e999],"b":nano,"c":1e999}"#;
        assert_eq!(replace_words(json), (valid.to_owned(), 3));
    }
}

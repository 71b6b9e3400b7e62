//! Parses byte sizes such as `4096`, `100M` or `10MB`, for the server and the client.

/// Parses digits with an optional unit K, M, G or T, in either case. These are powers of 1024, also
/// when written as `MB` or `MiB`. Returns `None` for invalid input or overflow.
pub fn parse(text: &str) -> Option<u64> {
    let digits = text.trim_end_matches(|letter: char| letter.is_ascii_alphabetic());
    let shift = match text[digits.len()..].to_ascii_uppercase().as_str() {
        "" | "B" => 0,
        "K" | "KB" | "KIB" => 10,
        "M" | "MB" | "MIB" => 20,
        "G" | "GB" | "GIB" => 30,
        "T" | "TB" | "TIB" => 40,
        _ => return None,
    };
    digits.parse::<u64>().ok()?.checked_mul(1 << shift)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sizes_are_powers_of_1024() {
        for (text, expected) in [
            ("0", Some(0)),
            ("4096", Some(4096)),
            ("2K", Some(2048)),
            ("3m", Some(3 << 20)),
            ("1g", Some(1 << 30)),
            ("2T", Some(2 << 40)),
            ("18446744073709551615", Some(u64::MAX)),
            ("18446744073709551616", None),
            ("99999999999T", None),
            ("", None),
            ("K", None),
            ("-1", None),
            ("1 G", None),
            ("1.5G", None),
            ("1KB", Some(1024)),
            ("10MiB", Some(10 << 20)),
            ("7B", Some(7)),
            ("1BB", None),
            ("1P", None),
            ("1\u{212a}", None),
        ] {
            assert_eq!(parse(text), expected, "{text:?}");
        }
    }
}

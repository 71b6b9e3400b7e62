//! Encodes and decodes bytes as hexadecimal digits.

/// Returns two lower-case digits per byte, as `sha256sum` prints them.
pub(crate) fn encode(bytes: &[u8]) -> String {
    let digit = |nibble: u8| char::from(b"0123456789abcdef"[usize::from(nibble)]);
    bytes.iter().flat_map(|byte| [digit(byte >> 4), digit(byte & 15)]).collect()
}

/// Reads pairs of digits in either case.
pub(crate) fn decode(digits: &str) -> Option<Vec<u8>> {
    let nibble = |digit: u8| u8::try_from(char::from(digit).to_digit(16)?).ok();
    let (pairs, []) = digits.as_bytes().as_chunks::<2>() else { return None };
    pairs.iter().map(|[high, low]| Some(nibble(*high)? << 4 | nibble(*low)?)).collect()
}

/// Parses a SHA-256 that is used as a file name. Only lower case is accepted, so that each file has
/// exactly one name.
pub(crate) fn sha256(name: &str) -> Option<[u8; 32]> {
    let is_name = name.len() == 64 && !name.bytes().any(|byte| byte.is_ascii_uppercase());
    if is_name { decode(name)?.try_into().ok() } else { None }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_whole_pairs_of_digits_are_read() {
        assert_eq!(encode(&[0, 0x0a, 0xff]), "000aff");
        assert_eq!(decode("000aFF"), Some(vec![0, 0x0a, 0xff]));
        assert_eq!(decode(""), Some(Vec::new()));
        for text in ["0", "0g", "+1", " 1", "\u{e9}"] {
            assert_eq!(decode(text), None, "{text}");
        }
        assert_eq!(sha256(&"ab".repeat(32)), Some([0xab; 32]));
        assert_eq!([sha256(&"aB".repeat(32)), sha256(&"ab".repeat(31))], [None; 2]);
    }
}

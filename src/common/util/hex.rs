//! Encodes and decodes bytes as hexadecimal digits.

/// The two digits of each byte. Tables are used because blobs of many megabytes pass through here.
type DigitPairs = [[u8; 2]; 256];

static LOWER_PAIRS: DigitPairs = digit_pairs(*b"0123456789abcdef");
static UPPER_PAIRS: DigitPairs = digit_pairs(*b"0123456789ABCDEF");

/// The entry of `VALUES` for a byte that is not a digit. It has all the bits of the valid entries.
const NO_DIGIT: u8 = 0xff;

/// The value of each byte as a digit.
static VALUES: [u8; 256] = {
    let (mut values, mut value) = ([NO_DIGIT; 256], 0u8);
    while value < 16 {
        values[LOWER_PAIRS[value as usize][1] as usize] = value;
        values[UPPER_PAIRS[value as usize][1] as usize] = value;
        value += 1;
    }
    values
};

const fn digit_pairs(digits: [u8; 16]) -> DigitPairs {
    let (mut pairs, mut byte) = ([[0; 2]; 256], 0);
    while byte < pairs.len() {
        pairs[byte] = [digits[byte >> 4], digits[byte & 15]];
        byte += 1;
    }
    pairs
}

/// Returns two lower-case digits per byte, as `sha256sum` prints them.
pub(crate) fn encode(bytes: &[u8]) -> String {
    let mut digits = Vec::new();
    push_lower(&mut digits, bytes);
    String::from_utf8(digits).expect("digits are ASCII")
}

/// Appends two lower-case digits per byte.
pub(crate) fn push_lower(out: &mut Vec<u8>, bytes: &[u8]) {
    push(out, bytes, &LOWER_PAIRS);
}

/// Appends two upper-case digits per byte, as in a literal of SQL.
pub(crate) fn push_upper(out: &mut Vec<u8>, bytes: &[u8]) {
    push(out, bytes, &UPPER_PAIRS);
}

fn push(out: &mut Vec<u8>, bytes: &[u8], pairs: &DigitPairs) {
    let start = out.len();
    out.resize(start + 2 * bytes.len(), 0);
    for (pair, byte) in out[start..].as_chunks_mut::<2>().0.iter_mut().zip(bytes) {
        *pair = pairs[usize::from(*byte)];
    }
}

/// Reads pairs of digits in either case.
pub(crate) fn decode(digits: &str) -> Option<Vec<u8>> {
    let (pairs, []) = digits.as_bytes().as_chunks::<2>() else { return None };
    let (mut bytes, mut seen_bits) = (vec![0; pairs.len()], 0);
    for (byte, [high, low]) in bytes.iter_mut().zip(pairs) {
        let (high, low) = (VALUES[usize::from(*high)], VALUES[usize::from(*low)]);
        seen_bits |= high | low;
        *byte = high << 4 | low;
    }
    (seen_bits != NO_DIGIT).then_some(bytes)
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
    fn every_byte_is_written_and_read_in_both_cases() {
        for byte in 0..=u8::MAX {
            let mut digits = b"00".to_vec();
            push_lower(&mut digits, &[byte]);
            push_upper(&mut digits, &[byte]);
            let expected = format!("00{byte:02x}{byte:02X}");
            assert_eq!(digits, expected.as_bytes());
            assert_eq!(decode(&expected), Some(vec![0, byte, byte]));
            let letter = char::from(byte);
            for text in [format!("{letter}0ff"), format!("ff0{letter}")] {
                assert_eq!(decode(&text).is_some(), letter.is_ascii_hexdigit(), "{text:?}");
            }
        }
    }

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

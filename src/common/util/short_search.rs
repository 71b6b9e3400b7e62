//! Finds a byte that is probably near, such as the end of a field.
//!
//! For a few bytes, a call of `memchr` costs more than the search, and a loop over the bytes ends
//! with a mispredicted branch. Comparing eight bytes at a time in a register avoids both.

const ONES: u64 = u64::from_ne_bytes([1; 8]);

/// Returns the position of the first byte of `text` that is one of `wanted`.
#[inline]
pub(crate) fn find_any<const N: usize>(wanted: [u8; N], text: &[u8]) -> Option<usize> {
    let (words, rest) = text.as_chunks::<8>();
    for (index, word) in words.iter().enumerate() {
        let word = u64::from_le_bytes(*word);
        // The subtraction sets the top bit of each zero byte. Its borrow can also mark later bytes,
        // but never an earlier one.
        let mark = |marks: u64, byte: u8| {
            let difference = word ^ (ONES * u64::from(byte));
            marks | (difference.wrapping_sub(ONES) & !difference)
        };
        let marks = wanted.into_iter().fold(0, mark) & (ONES << 7);
        if marks != 0 {
            return Some(8 * index + marks.trailing_zeros() as usize / 8);
        }
    }
    rest.iter().position(|byte| wanted.contains(byte)).map(|at| 8 * words.len() + at)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_first_wanted_byte_is_found_among_any_others() {
        for filler in 0..=u8::MAX {
            for (at, byte) in (0..20).flat_map(|at| [(at, 0), (at, b','), (at, 0xff), (at, 1)]) {
                let mut text = [filler; 20];
                text[at] = byte;
                let expected = memchr::memchr3(0, b',', 0xff, &text);
                assert_eq!(find_any([0, b',', 0xff], &text), expected, "{text:?}");
            }
        }
    }
}

//! Chooses the part sizes of a multipart upload.
//!
//! One part at a time is buffered for retries. Services accept 10,000 parts of 5 MiB to 5 GiB, and
//! some (Cloudflare R2) require all but the last to be equal. If the length is known, parts are
//! equal and as small as possible. Otherwise, as with compression, they grow after the first 39
//! GiB.

/// The smallest part size. A smaller copy is sent in a single PUT.
pub(super) const PART_BYTES_MIN: u64 = 8 << 20;

/// The largest part that services accept.
const PART_BYTES_MAX: u64 = 5 << 30;

/// Maximum number of parts in an upload.
pub(super) const PARTS_MAX: u64 = 10_000;

/// The largest object of most services.
const OBJECT_BYTES_MAX: u64 = 5 << 40;

/// Number of equal parts at the start of an upload of unknown length.
const EQUAL_PARTS: u64 = 5_000;

/// Number of later parts between doublings of the size. This fits 6 TiB into `PARTS_MAX` parts.
const PARTS_A_SIZE: u64 = 500;

#[derive(Debug, PartialEq, Eq, thiserror::Error)]
#[error("a copy of more than 5 TiB cannot be one object")]
pub(super) struct TooLarge;

/// The size of part `number`, counted from 1. Fails if the copy is too large for one object.
pub(super) fn part_bytes(number: u64, total: Option<u64>) -> Result<u64, TooLarge> {
    match total {
        Some(total) if total > OBJECT_BYTES_MAX => Err(TooLarge),
        Some(total) => Ok(PART_BYTES_MIN.max(total.div_ceil(PARTS_MAX))),
        None if number > PARTS_MAX => Err(TooLarge),
        None if number <= EQUAL_PARTS => Ok(PART_BYTES_MIN),
        None => {
            let doubled = (number - EQUAL_PARTS).div_ceil(PARTS_A_SIZE);
            Ok((PART_BYTES_MIN << doubled).min(PART_BYTES_MAX))
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_copy_up_to_the_largest_object_fits_into_the_parts() {
        let whole = |total: Option<u64>| {
            let sizes = (1..=PARTS_MAX).map(|number| part_bytes(number, total).unwrap());
            let (mut sum, mut needed) = (0, 0);
            for size in sizes {
                assert!(size <= PART_BYTES_MAX, "{total:?}: {size}");
                needed += u64::from(sum < total.unwrap_or(OBJECT_BYTES_MAX));
                sum += size;
            }
            (sum, needed)
        };
        for total in [1, PART_BYTES_MIN, 100 << 30, OBJECT_BYTES_MAX] {
            let (sum, needed) = whole(Some(total));
            assert!(sum >= total && needed <= PARTS_MAX, "{total}: {sum} {needed}");
        }
        assert_eq!(part_bytes(1, Some(100 << 30)).unwrap(), 10_737_419);
        assert!(whole(None).0 >= OBJECT_BYTES_MAX, "{}", whole(None).0);
        assert_eq!(part_bytes(EQUAL_PARTS, None), Ok(PART_BYTES_MIN));
        assert_eq!(part_bytes(EQUAL_PARTS + 1, None), Ok(2 * PART_BYTES_MIN));
        assert!(part_bytes(1, Some(OBJECT_BYTES_MAX + 1)).is_err());
    }
}

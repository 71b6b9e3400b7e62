//! Repeatable `random()` and `randomblob()`, for SQL that runs more than once: log entries of
//! format 1, which hold SQL, and writes to a standalone file. Ordinary writes run once, on the
//! leader, and use SQLite's own functions.
//!
//! The generator is SplitMix64 (Steele, Lea and Flood, "Fast splittable pseudorandom number
//! generators", OOPSLA 2014), reseeded from each request's `Stamp`. A value depends only on that
//! seed and the number of earlier draws. Never use these values for secrets.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use rusqlite::functions::FunctionFlags;
use rusqlite::{Connection, Error, Result, ffi};

/// The increment of SplitMix64: the odd integer nearest to 2^64 divided by the golden ratio.
const GOLDEN_GAMMA: u64 = 0x9e37_79b9_7f4a_7c15;

/// The state shared between the overridden SQL functions and the code that runs requests.
#[derive(Default)]
pub(in crate::engine) struct SeededRandom {
    state: AtomicU64,
}

impl SeededRandom {
    /// Starts the sequence of one request.
    pub(in crate::engine) fn seed(&self, seed: u64) {
        self.state.store(seed, Ordering::Relaxed);
    }

    fn next(&self) -> u64 {
        let state = self.state.fetch_add(GOLDEN_GAMMA, Ordering::Relaxed);
        mix(state.wrapping_add(GOLDEN_GAMMA))
    }

    fn bytes(&self, count: usize) -> Vec<u8> {
        let mut bytes = Vec::with_capacity(count + 8);
        while bytes.len() < count {
            bytes.extend_from_slice(&self.next().to_le_bytes());
        }
        bytes.truncate(count);
        bytes
    }
}

/// The SplitMix64 finalizer: every input bit affects every output bit. Stored checksums depend on
/// it.
pub(in crate::engine) fn mix(mut bits: u64) -> u64 {
    bits = (bits ^ (bits >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
    bits = (bits ^ (bits >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
    bits ^ (bits >> 31)
}

/// Overrides the built-in functions. The overrides are marked innocuous, so defaults and triggers
/// in an untrusted schema can still call them.
pub(super) fn install(
    connection: &Connection,
    generator: &Arc<SeededRandom>,
    blob_bytes_max: i64,
) -> Result<()> {
    let flags = FunctionFlags::SQLITE_UTF8 | FunctionFlags::SQLITE_INNOCUOUS;
    let source = Arc::clone(generator);
    connection
        .create_scalar_function("random", 0, flags, move |_| Ok(source.next().cast_signed()))?;
    let source = Arc::clone(generator);
    connection.create_scalar_function("randomblob", 1, flags, move |context| {
        let length = match context.get_raw(0) {
            rusqlite::types::ValueRef::Integer(length) => length,
            // The cast saturates, as SQLite's does.
            #[expect(clippy::cast_possible_truncation, reason = "saturates, which is meant")]
            rusqlite::types::ValueRef::Real(length) => length as i64,
            rusqlite::types::ValueRef::Text(text) => leading_integer(text),
            rusqlite::types::ValueRef::Null | rusqlite::types::ValueRef::Blob(_) => 0,
        };
        if length > blob_bytes_max {
            return Err(Error::SqliteFailure(ffi::Error::new(ffi::SQLITE_TOOBIG), None));
        }
        Ok(source.bytes(usize::try_from(length.max(1)).unwrap_or(1)))
    })
}

fn leading_integer(text: &[u8]) -> i64 {
    let digits = text.trim_ascii_start().iter().take_while(|byte| byte.is_ascii_digit());
    digits.fold(0_i64, |sum, digit| sum.saturating_mul(10).saturating_add(i64::from(digit - b'0')))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_sequence_is_splitmix64() {
        let generator = SeededRandom::default();
        generator.seed(1_234_567);
        // The first outputs for this seed, as published with other implementations.
        assert_eq!(generator.next(), 6_457_827_717_110_365_317);
        assert_eq!(generator.next(), 3_203_168_211_198_807_973);
    }

    #[test]
    fn blobs_have_the_requested_length() {
        let connection = Connection::open_in_memory().unwrap();
        install(&connection, &Arc::new(SeededRandom::default()), 100).unwrap();
        let length = |sql: &str| connection.query_row(sql, [], |row| row.get::<_, i64>(0));
        assert_eq!(length("SELECT length(randomblob(17))").unwrap(), 17);
        assert_eq!(length("SELECT length(randomblob('9x'))").unwrap(), 9);
        assert_eq!(length("SELECT length(randomblob(-4))").unwrap(), 1);
        assert_eq!(length("SELECT length(randomblob(NULL))").unwrap(), 1);
        assert!(length("SELECT length(randomblob(101))").is_err());
    }
}

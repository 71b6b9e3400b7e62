//! Random numbers and names from the kernel. In tests, a simulation replaces them with seeded
//! values.

#[cfg(test)]
use super::simulated;

/// An unpredictable random number.
pub fn random_u64() -> u64 {
    let mut bytes = [0; 8];
    fill_random(&mut bytes);
    u64::from_le_bytes(bytes)
}

/// Length of a [`random_name`].
pub const RANDOM_NAME_BYTES: usize = 32;

/// A unique random name of 32 hexadecimal digits.
pub fn random_name() -> String {
    format!("{:016x}{:016x}", random_u64(), random_u64())
}

/// Fills a buffer of at most 256 bytes with unpredictable random data.
pub fn fill_random(bytes: &mut [u8]) {
    #[cfg(test)]
    if simulated::is_set() {
        return simulated::fill(bytes);
    }
    let filled = rustix::rand::getrandom(&mut *bytes, rustix::rand::GetRandomFlags::empty());
    // Small requests are always filled completely once the system has booted (getrandom(2)).
    assert!(filled == Ok(bytes.len()), "the system gives no random bytes: {filled:?}");
}
